//! Certificate requests (PKCS#10, RFC 2986). The requester keeps the private key and gets a certificate for the public
//! key.
//!
//! Only the key is taken from a request. Its subject, extensions and attributes are ignored: the administrator decides
//! what the certificate contains.

use x509_parser::{
    certification_request::X509CertificationRequest, error::X509Error, prelude::FromDer as _,
};

use crate::{
    certificates::{
        InputError, bounded, der, parse::Key, pem, registrable::check_key, upload::is_private_key,
    },
    limits,
};

/// A request whose signature proves that the requester holds the private key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SigningRequest {
    /// SubjectPublicKeyInfo in DER.
    public_key: Vec<u8>,
    /// The key's algorithm and size, such as "ECDSA P-256".
    key_algorithm: String,
}

impl SigningRequest {
    /// Reads a request in PEM or DER and checks its signature. Accepts the same keys as certificate registration: ECDSA
    /// P-256 and P-384, Ed25519, 2048- to 8192-bit RSA with an exponent of 65537 or more.
    ///
    /// # Errors
    /// Fails if the request is missing or malformed, its key is unusable, or its signature is invalid.
    pub fn parse(bytes: &[u8]) -> Result<Self, InputError> {
        bounded(bytes, limits::CERTIFICATE_REQUEST_BYTES_MAX)?;
        if bytes.first() == Some(&0x30) {
            return Self::from_der(bytes);
        }
        Self::from_der(&from_pem(bytes)?)
    }

    fn from_der(bytes: &[u8]) -> Result<Self, InputError> {
        if is_private_key(bytes) && !is_request(bytes) {
            return Err(InputError::PrivateKey);
        }
        der::check(bytes)
            .map_err(|_| InputError::Request("the data is not a single complete DER value"))?;
        let (_, request) = X509CertificationRequest::from_der(bytes)
            .map_err(|_| InputError::Request("the ASN.1 structure is not PKCS#10"))?;
        let public_key = &request.certification_request_info.subject_pki;
        let key = Key::of(public_key);
        check_key(&key)?;
        request.verify_signature().map_err(|error| {
            let unsupported = matches!(error, X509Error::SignatureUnsupportedAlgorithm);
            if unsupported { InputError::RequestAlgorithm } else { InputError::RequestSignature }
        })?;
        Ok(Self { public_key: public_key.raw.to_vec(), key_algorithm: key.to_string() })
    }

    /// Returns the public key as a SubjectPublicKeyInfo in DER.
    #[must_use]
    pub fn public_key(&self) -> &[u8] {
        &self.public_key
    }

    /// Returns the key's algorithm and size, such as "ECDSA P-256".
    #[must_use]
    pub fn key_algorithm(&self) -> &str {
        &self.key_algorithm
    }
}

fn from_pem(bytes: &[u8]) -> Result<Vec<u8>, InputError> {
    let mut private_key = false;
    for section in pem::sections(bytes) {
        private_key |= section.label.ends_with(b"PRIVATE KEY");
        // Windows uses the label `NEW CERTIFICATE REQUEST`.
        if [&b"CERTIFICATE REQUEST"[..], b"NEW CERTIFICATE REQUEST"].contains(&section.label) {
            return section.decode().ok_or(InputError::Request("the PEM encoding is invalid"));
        }
    }
    Err(if private_key { InputError::PrivateKey } else { InputError::NoRequest })
}

/// Returns whether the value begins like a request: `SEQUENCE { SEQUENCE …`. A private key begins with
/// `SEQUENCE { INTEGER …`.
fn is_request(bytes: &[u8]) -> bool {
    der::split_value(bytes).is_ok_and(|(_, content, _)| content.first() == Some(&0x30))
}
