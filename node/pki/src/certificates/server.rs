//! Reads a node's certificate and private key from PEM or PKCS#12.

use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use zeroize::Zeroizing;

use crate::{
    certificates::{InputError, bounded, parse::x509, pem, pkcs12},
    limits,
};

/// A certificate chain and its private key, which is zeroized when dropped.
pub struct ServerIdentity {
    /// Certificates in DER, the node's own first; at most [`limits::CERTIFICATE_CHAIN_MAX`].
    pub chain: Vec<Vec<u8>>,
    /// Private key in DER: PKCS#8, SEC1 or PKCS#1.
    pub key: Zeroizing<Vec<u8>>,
}

/// Reads a certificate and its key from PEM, or from PKCS#12 with its password (empty for none).
///
/// The TLS setup checks that the key belongs to the certificate. The caller must zeroize `content`.
///
/// # Errors
/// Fails if the file cannot be decoded or decrypted, has no certificate or too many, or does not have exactly one
/// private key.
pub fn server_identity(content: &[u8], password: &str) -> Result<ServerIdentity, InputError> {
    bounded(content, limits::UPLOAD_BYTES_MAX)?;
    let identity = match content.first() {
        Some(0x30) => from_pkcs12(content, password)?,
        Some(_) | None => from_pem(content)?,
    };
    let count_max = limits::CERTIFICATE_CHAIN_MAX;
    match identity.chain.len() {
        0 => Err(pem::no_certificate(content)),
        count if count > count_max => Err(InputError::ChainTooLong { count, count_max }),
        _ => Ok(identity),
    }
}

fn from_pem(content: &[u8]) -> Result<ServerIdentity, InputError> {
    let mut chain = Vec::new();
    let mut keys: Vec<Zeroizing<Vec<u8>>> = Vec::new();
    for section in pem::sections(content) {
        if let Some(certificate) = section.certificate() {
            chain.push(certificate?);
        } else if matches!(section.label, b"PRIVATE KEY" | b"RSA PRIVATE KEY" | b"EC PRIVATE KEY") {
            // A key that is encrypted in the legacy format has headers, and cannot be decoded.
            keys.push(Zeroizing::new(section.decode().ok_or(InputError::NoPrivateKey)?));
        }
    }
    match (keys.pop(), keys.is_empty()) {
        (Some(key), true) => Ok(ServerIdentity { chain, key }),
        (Some(_), false) => Err(InputError::SeveralPrivateKeys),
        (None, _) if chain.is_empty() => Err(pem::no_certificate(content)),
        (None, _) => Err(InputError::NoPrivateKey),
    }
}

fn from_pkcs12(content: &[u8], password: &str) -> Result<ServerIdentity, InputError> {
    let (contents, key) = pkcs12::read_with_key(content, Some(password))?;
    let der = PrivateKeyDer::try_from(key.as_slice())
        .map_err(|_| InputError::Pkcs12("the private key is not PKCS#8"))?;
    let public = rustls::crypto::aws_lc_rs::sign::any_supported_type(&der)
        .ok()
        .and_then(|key| key.public_key().map(|public| public.to_vec()))
        .ok_or(InputError::Pkcs12("the private key type is not supported for TLS"))?;
    Ok(ServerIdentity { chain: chain_of(&public, contents.certificates)?, key })
}

/// Builds the chain for a public key: its certificate first, then any issuers found in `certificates`. Issuers are
/// matched by name.
fn chain_of(public: &[u8], mut certificates: Vec<Vec<u8>>) -> Result<Vec<Vec<u8>>, InputError> {
    let mut own = None;
    for (place, der) in certificates.iter().enumerate() {
        if x509(der)?.public_key().raw == public {
            own = own.or(Some(place));
        }
    }
    let mut chain = vec![certificates.swap_remove(own.ok_or(InputError::KeyMismatch)?)];
    while let Some(last) = chain.last() {
        let last = x509(last)?;
        if last.subject().as_raw() == last.issuer().as_raw() {
            break;
        }
        let issuer = last.issuer().as_raw().to_vec();
        let is_issuer =
            |der: &Vec<u8>| x509(der).is_ok_and(|other| other.subject().as_raw() == issuer);
        let Some(place) = certificates.iter().position(is_issuer) else { break };
        // Each issuer is removed from the list, so this loop ends even if the chain is circular.
        chain.push(certificates.swap_remove(place));
    }
    Ok(chain)
}

/// Returns whether the certificate is valid for `host`, a DNS name or IP address that clients connect to (RFC 9525).
#[must_use]
pub fn covers_host(der: &[u8], host: &str) -> bool {
    let der = CertificateDer::from(der);
    let Ok(certificate) = webpki::EndEntityCert::try_from(&der) else { return false };
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let Ok(name) = ServerName::try_from(host) else { return false };
    certificate.verify_is_valid_for_subject_name(&name).is_ok()
}
