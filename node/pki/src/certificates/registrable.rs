//! Decides whether a certificate may be registered. Certificates that would cause errors or confusion later are refused
//! up front, with an explanation.

use rookery_base::names::Timestamp;
use rustls_pki_types::CertificateDer;
use x509_parser::{
    certificate::X509Certificate,
    error::X509Error,
    extensions::{ExtendedKeyUsage, ParsedExtension},
};

use crate::certificates::{
    InputError, ParsedCertificate,
    parse::{Key, x509},
};

/// Largest RSA modulus that the TLS library accepts, in bits.
const RSA_BITS_MAX: usize = 8_192;

/// The purpose of a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Usage {
    /// The certificate authenticates a client.
    Client,
    /// The certificate authenticates a node as a server. When the node connects to a peer as a client, the peer
    /// identifies it by the thumbprint and ignores the usages in the certificate.
    Node,
}

/// Checks that a certificate may be registered at the time `at`.
///
/// Accepted keys: ECDSA P-256 and P-384, Ed25519, 2048- to 8192-bit RSA with an exponent of 65537 or more. Serial
/// numbers, names and far-future dates are not checked, because nothing depends on them.
///
/// # Errors
/// Returns the error from the first check that fails. The order is: version, unique IDs, key, dates, CA, key usage, extended key
/// usage, critical extensions, self-signature, and whether the TLS library can parse the certificate.
pub fn check_registrable(
    parsed: &ParsedCertificate,
    usage: Usage,
    at: Timestamp,
) -> Result<(), InputError> {
    let x509 = x509(&parsed.der)?;
    let version = x509.version().0;
    if version != 2 {
        return Err(InputError::Version(version.saturating_add(1)));
    }
    if x509.issuer_uid.is_some() || x509.subject_uid.is_some() {
        return Err(InputError::UniqueId);
    }
    check_key(&Key::of(x509.public_key()))?;
    dates(parsed, at)?;
    extensions(&x509)?;
    usages(&x509, usage)?;
    self_signature(&x509)?;
    let der = CertificateDer::from(parsed.der.as_slice());
    webpki::EndEntityCert::try_from(&der).map_err(|why| InputError::Tls(why.to_string()))?;
    Ok(())
}

/// Checks that a key is strong enough and that TLS connections can use it.
pub(super) fn check_key(key: &Key) -> Result<(), InputError> {
    match key {
        Key::P256 | Key::P384 | Key::Ed25519 => Ok(()),
        Key::Rsa { bits, .. } if *bits < 2_048 => {
            Err(InputError::WeakKey(format!("{bits}-bit RSA")))
        }
        Key::Rsa { bits, .. } if *bits > RSA_BITS_MAX => {
            Err(InputError::UnsupportedKey(format!("RSA {bits}")))
        }
        Key::Rsa { exponent: Some(e), .. } if *e < 65_537 || e % 2 == 0 => {
            Err(InputError::WeakKey(format!("RSA with exponent {e}")))
        }
        Key::Rsa { exponent: Some(e), .. } if *e < 1 << 33 => Ok(()),
        Key::Rsa { .. } => Err(InputError::MalformedKey("the RSA exponent is out of range")),
        Key::Malformed { why, .. } => Err(InputError::MalformedKey(why)),
        Key::Other(name) => Err(InputError::UnsupportedKey(name.clone())),
    }
}

fn dates(parsed: &ParsedCertificate, at: Timestamp) -> Result<(), InputError> {
    if parsed.not_after < parsed.not_before {
        Err(InputError::Dates)
    } else if parsed.not_after < at {
        Err(InputError::Expired(parsed.not_after))
    } else {
        Ok(())
    }
}

/// Refuses duplicate and malformed extensions, and critical ones that the handshake would not understand.
fn extensions(x509: &X509Certificate<'_>) -> Result<(), InputError> {
    let all = x509.extensions();
    for (place, extension) in all.iter().enumerate() {
        let oid = extension.oid.to_id_string();
        if all.iter().take(place).any(|earlier| earlier.oid == extension.oid) {
            return Err(InputError::Extension(oid));
        }
        if extension.parsed_extension().error().is_some() {
            return Err(InputError::Extension(oid));
        }
        // The extensions that the TLS library understands: key usage, alternative names, basic constraints, name
        // constraints, CRL points, extended key usage.
        let understood = ["15", "17", "19", "30", "31", "37"];
        let known = oid.strip_prefix("2.5.29.").is_some_and(|last| understood.contains(&last));
        if extension.critical && !known {
            return Err(InputError::CriticalExtension(oid));
        }
    }
    Ok(())
}

fn usages(x509: &X509Certificate<'_>, usage: Usage) -> Result<(), InputError> {
    let unreadable = |_: X509Error| InputError::Extension("2.5.29.15, 19 or 37".to_owned());
    if x509.basic_constraints().map_err(unreadable)?.is_some_and(|found| found.value.ca) {
        return Err(InputError::Authority);
    }
    let key_usage = x509.key_usage().map_err(unreadable)?;
    if key_usage.is_some_and(|found| !found.value.digital_signature()) {
        return Err(InputError::KeyUsage);
    }
    let extended = x509.extended_key_usage().map_err(unreadable)?;
    extended.map_or(Ok(()), |found| purpose(found.value, usage))
}

fn purpose(extended: &ExtendedKeyUsage<'_>, usage: Usage) -> Result<(), InputError> {
    let (named, word) = match usage {
        Usage::Client => (extended.client_auth, "clientAuth"),
        Usage::Node => (extended.server_auth, "serverAuth"),
    };
    if named || extended.any { Ok(()) } else { Err(InputError::ExtendedKeyUsage(word)) }
}

/// Checks the signature of a certificate that names itself as its issuer. If its own key did not sign it, the file is
/// damaged.
///
/// Subject and issuer can have the same name by coincidence. Then the key identifiers differ, and nothing is checked:
/// signatures from other issuers do not matter, because trust comes only from registration.
fn self_signature(x509: &X509Certificate<'_>) -> Result<(), InputError> {
    if x509.subject().as_raw() != x509.issuer().as_raw() || signed_by_another(x509) {
        return Ok(());
    }
    match x509.verify_signature(None) {
        Ok(()) => Ok(()),
        Err(X509Error::SignatureUnsupportedAlgorithm) => {
            Err(InputError::Tls("it is self-signed with an unsupported algorithm".to_owned()))
        }
        Err(_) => Err(InputError::SelfSignature),
    }
}

fn signed_by_another(x509: &X509Certificate<'_>) -> bool {
    let mut issuers = None;
    let mut own = None;
    for extension in x509.iter_extensions() {
        if let ParsedExtension::AuthorityKeyIdentifier(found) = extension.parsed_extension() {
            issuers = found.key_identifier.as_ref().map(|id| id.0);
        }
        if let ParsedExtension::SubjectKeyIdentifier(found) = extension.parsed_extension() {
            own = Some(found.0);
        }
    }
    matches!((issuers, own), (Some(issuers), Some(own)) if issuers != own)
}
