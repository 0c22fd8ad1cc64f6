//! Issues client and node certificates, and a CA certificate to sign them when no other CA is available.
//!
//! New keys are ECDSA P-256. Serial numbers are 16 random bytes (RFC 5280 section 4.1.2.2 allows 20). Certificates have
//! only the key usages that they need. Certificates contain neither clearance nor grants: those are in the registry.

use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SerialNumber, SubjectPublicKeyInfo,
};
use rookery_base::names::Timestamp;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject as _};

use crate::{
    certificates::{Error, Secret, SigningRequest, parse::x509, pem},
    limits,
};

/// Maximum length of a common name (RFC 5280, ub-common-name). Longer names are truncated, which is safe because they
/// do not identify the holder.
const COMMON_NAME_CHARS_MAX: usize = 64;
/// Last second of the year 9999, the latest date that X.509 can express.
const LAST_SECOND: i64 = 253_402_300_799;

/// Contents of a new certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IssueRequest {
    /// The common name; truncated to 64 characters.
    pub common_name: String,
    /// Start of validity. Backdate it, e.g. by one week, to allow for clients and servers whose clocks are behind.
    pub not_before: Timestamp,
    /// End of validity.
    pub not_after: Timestamp,
}

/// A new certificate and its private key.
#[derive(Debug)]
pub struct IssuedCertificate {
    /// The certificate.
    pub der: Vec<u8>,
    /// Its private key, PKCS#8 in PEM.
    pub key_pem: Secret,
}

/// Issues a client certificate with digitalSignature and clientAuth. The issuer does not need to be a CA, because trust
/// comes only from registration.
///
/// # Errors
/// Fails if a name or date is invalid, the issuer cannot sign, or the random number generator fails.
pub fn issue_client(
    request: &IssueRequest,
    issuer_der: &[u8],
    issuer_key_pem: &str,
) -> Result<IssuedCertificate, Error> {
    signed(client_params(request)?, &issuer(issuer_der, issuer_key_pem)?)
}

/// Issues a client certificate for the key in a signing request. All other fields of the signing request are ignored.
///
/// # Errors
/// Same as for [`issue_client`].
pub fn issue_for_request(
    request: &IssueRequest,
    signing_request: &SigningRequest,
    issuer_der: &[u8],
    issuer_key_pem: &str,
) -> Result<Vec<u8>, Error> {
    let key = SubjectPublicKeyInfo::from_der(signing_request.public_key()).map_err(Error::Issue)?;
    let issuer = issuer(issuer_der, issuer_key_pem)?;
    let certificate = client_params(request)?.signed_by(&key, &issuer).map_err(Error::Issue)?;
    Ok(certificate.der().to_vec())
}

fn client_params(request: &IssueRequest) -> Result<CertificateParams, Error> {
    let mut params = params(request, Vec::new())?;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    Ok(params)
}

/// Issues a node certificate for host names and IP addresses, with digitalSignature, serverAuth and clientAuth.
///
/// # Errors
/// Same as for [`issue_client`]; also if a name is neither a DNS name nor an IP address, or if there are no names or
/// too many.
pub fn issue_node(
    request: &IssueRequest,
    names: &[String],
    issuer_der: &[u8],
    issuer_key_pem: &str,
) -> Result<IssuedCertificate, Error> {
    if names.is_empty() || names.len() > limits::NODE_CERTIFICATE_NAMES_MAX {
        let max = limits::NODE_CERTIFICATE_NAMES_MAX;
        return Err(Error::Request(format!("a node certificate must have 1 to {max} host names")));
    }
    names.iter().try_for_each(|name| host(name))?;
    let mut params = params(request, names.to_vec())?;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    signed(params, &issuer(issuer_der, issuer_key_pem)?)
}

/// Issues a self-signed CA certificate with keyCertSign and cRLSign. Its path length is 0, so it can only sign leaf
/// certificates.
///
/// # Errors
/// Fails if a name or date is invalid, or the random number generator fails.
pub fn issue_ca(request: &IssueRequest) -> Result<IssuedCertificate, Error> {
    let mut params = params(request, Vec::new())?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.use_authority_key_identifier_extension = false;
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let key = new_key()?;
    let certificate = params.self_signed(&key).map_err(Error::Issue)?;
    Ok(IssuedCertificate { der: certificate.der().to_vec(), key_pem: key_pem(&key) })
}

fn params(request: &IssueRequest, names: Vec<String>) -> Result<CertificateParams, Error> {
    let request_error = |why: rcgen::Error| Error::Request(why.to_string());
    let mut params = CertificateParams::new(names).map_err(request_error)?;
    params.distinguished_name = common_name(&request.common_name)?;
    if request.not_after <= request.not_before {
        return Err(Error::Request(
            "the certificate would expire before it becomes valid".to_owned(),
        ));
    }
    // rcgen's date type comes from a crate that is not a direct dependency, so build dates as offsets from the epoch.
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    params.not_before = epoch + since_1970(request.not_before)?;
    params.not_after = epoch + since_1970(request.not_after)?;
    params.serial_number = Some(serial()?);
    // Key identifiers distinguish a leaf from a self-signed certificate with the same name.
    params.is_ca = IsCa::ExplicitNoCa;
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}

/// Checks that a name is a DNS name, possibly with a wildcard as its first label, or an IP address.
fn host(name: &str) -> Result<(), Error> {
    let plain = name.strip_prefix("*.").unwrap_or(name);
    match ServerName::try_from(plain) {
        Ok(_) => Ok(()),
        Err(_) => Err(Error::Request(format!("{name:?} is not a valid host name or IP address"))),
    }
}

fn common_name(name: &str) -> Result<DistinguishedName, Error> {
    let name: String = name.trim().chars().take(COMMON_NAME_CHARS_MAX).collect();
    if name.is_empty() || name.chars().any(char::is_control) {
        return Err(Error::Request(
            "the common name must not be empty or contain control characters".to_owned(),
        ));
    }
    let mut distinguished = DistinguishedName::new();
    distinguished.push(DnType::CommonName, name);
    Ok(distinguished)
}

fn since_1970(at: Timestamp) -> Result<Duration, Error> {
    let seconds = at.0.div_euclid(1_000);
    if !(0..=LAST_SECOND).contains(&seconds) {
        return Err(Error::Request(
            "the validity period must be between the years 1970 and 9999".to_owned(),
        ));
    }
    Ok(Duration::from_secs(seconds.unsigned_abs()))
}

fn serial() -> Result<SerialNumber, Error> {
    let mut bytes = [0_u8; 16];
    getrandom::fill(&mut bytes).map_err(Error::Random)?;
    // Sets the upper bits, so that the number is positive, not zero, and always 16 bytes long.
    bytes[0] = bytes[0] & 0x7f | 0x40;
    Ok(SerialNumber::from_slice(&bytes))
}

fn new_key() -> Result<KeyPair, Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(Error::Issue)
}

fn key_pem(key: &KeyPair) -> Secret {
    pem("PRIVATE KEY", key.serialized_der())
}

fn signed(
    params: CertificateParams,
    issuer: &Issuer<'_, KeyPair>,
) -> Result<IssuedCertificate, Error> {
    let key = new_key()?;
    let certificate = params.signed_by(&key, issuer).map_err(Error::Issue)?;
    Ok(IssuedCertificate { der: certificate.der().to_vec(), key_pem: key_pem(&key) })
}

/// Returns the issuer after checking that its certificate and its key match.
fn issuer(der: &[u8], key_pem: &str) -> Result<Issuer<'static, KeyPair>, Error> {
    let because = |why: &str| Error::Issuer(why.to_owned());
    let key = PrivateKeyDer::from_pem_slice(key_pem.as_bytes())
        .map_err(|_| because("the private key is encrypted or not in PEM format"))?;
    let key = KeyPair::try_from(&key)
        .map_err(|_| because("the private key is malformed or of an unsupported type"))?;
    let certificate = x509(der).map_err(|why| Error::Issuer(why.to_string()))?;
    if certificate.public_key().subject_public_key.data.as_ref() != key.public_key_raw() {
        return Err(because("the certificate and private key do not match"));
    }
    Issuer::from_ca_cert_der(&CertificateDer::from(der), key)
        .map_err(|why| Error::Issuer(why.to_string()))
}
