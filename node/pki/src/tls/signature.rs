//! Signatures outside of a handshake: statements that a node signs with the key of its certificate.

use rustls::SignatureScheme;
use rustls_pki_types::CertificateDer;

use super::{TlsIdentity, provider};

/// A signature and its scheme.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SchemeSignature {
    /// TLS SignatureScheme (RFC 8446, section 4.2.3).
    pub scheme: u32,
    /// The signature in TLS encoding.
    pub signature: Vec<u8>,
}

/// The supported signature schemes, preferred ones first, for every kind of key that a certificate may have.
const SCHEMES: &[SignatureScheme] = &[
    SignatureScheme::ECDSA_NISTP256_SHA256,
    SignatureScheme::ECDSA_NISTP384_SHA384,
    SignatureScheme::ECDSA_NISTP521_SHA512,
    SignatureScheme::ED25519,
    SignatureScheme::RSA_PSS_SHA256,
];

impl TlsIdentity {
    /// Signs a message. To prevent reuse of the signature, the message must begin with a domain separator: a line that
    /// is not used by any other message type or by TLS.
    ///
    /// # Errors
    /// Fails if the key supports none of the schemes.
    pub fn sign(&self, message: &[u8]) -> Result<SchemeSignature, rustls::Error> {
        let unfit = || {
            rustls::Error::General(
                "the key does not support any of the accepted signature schemes".to_owned(),
            )
        };
        let signer = self.signing_key().choose_scheme(SCHEMES).ok_or_else(unfit)?;
        let signature = signer.sign(message)?;
        Ok(SchemeSignature { scheme: u32::from(u16::from(signer.scheme())), signature })
    }
}

/// Returns whether the holder of the certificate's key signed the message. Ignores the certificate's dates and names.
#[must_use]
pub fn is_signed(certificate: &[u8], message: &[u8], signed: &SchemeSignature) -> bool {
    let Ok(scheme) = u16::try_from(signed.scheme) else { return false };
    let scheme = SignatureScheme::from(scheme);
    if !SCHEMES.contains(&scheme) {
        return false;
    }
    let certificate = CertificateDer::from(certificate);
    let Ok(certificate) = webpki::EndEntityCert::try_from(&certificate) else { return false };
    let provider = provider();
    let algorithms = provider.signature_verification_algorithms.mapping.iter();
    algorithms
        .filter(|(of, _)| *of == scheme)
        .flat_map(|(_, algorithms)| *algorithms)
        .any(|it| certificate.verify_signature(*it, message, &signed.signature).is_ok())
}
