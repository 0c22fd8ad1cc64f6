//! Handshake checks: each side must hold the key of its certificate. Servers accept any certificate, clients only
//! expected ones.

use std::{error::Error as StdError, fmt, sync::Arc};

use rookery_base::names::Thumbprint;
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::{verify_tls12_signature, verify_tls13_signature},
    server::{
        ParsedCertificate,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use super::{ClientCertificate, provider};
use crate::limits;

/// Why a certificate was refused.
#[derive(thiserror::Error)]
enum CertificateFault {
    #[error("the certificate is {0} bytes; at most {max} are accepted", max = limits::CERTIFICATE_BYTES_MAX)]
    TooLarge(usize),
    #[error("the chain has {0} certificates; at most {max} are accepted", max = limits::CERTIFICATE_CHAIN_MAX)]
    ChainTooLong(usize),
    #[error("the certificate thumbprint is {have}, not the expected {expected}")]
    NotPinned { have: String, expected: String },
}

/// rustls prints the cause of an error with `Debug`. This implementation prints a readable sentence instead.
impl fmt::Debug for CertificateFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

fn refused(why: CertificateFault) -> Error {
    let source: Arc<dyn StdError + Send + Sync> = Arc::new(why);
    Error::InvalidCertificate(CertificateError::Other(OtherError(source)))
}

/// Checks the number, size and encoding of the certificates before anything is hashed or parsed further.
fn well_formed(leaf: &CertificateDer<'_>, rest: &[CertificateDer<'_>]) -> Result<(), Error> {
    if rest.len() + 1 > limits::CERTIFICATE_CHAIN_MAX {
        return Err(refused(CertificateFault::ChainTooLong(rest.len() + 1)));
    }
    for certificate in std::iter::once(leaf).chain(rest) {
        if certificate.len() > limits::CERTIFICATE_BYTES_MAX {
            return Err(refused(CertificateFault::TooLarge(certificate.len())));
        }
    }
    ParsedCertificate::try_from(leaf)?;
    Ok(())
}

/// Server side: accepts any well-formed certificate if the client holds its key.
#[derive(Debug)]
pub struct AnyCertificate {
    certificate: ClientCertificate,
}

impl AnyCertificate {
    /// Creates a verifier for optional or required client certificates.
    #[must_use]
    pub fn new(certificate: ClientCertificate) -> Self {
        Self { certificate }
    }
}

impl ClientCertVerifier for AnyCertificate {
    fn client_auth_mandatory(&self) -> bool {
        self.certificate == ClientCertificate::Required
    }

    /// Returns an empty list. If it contained issuers, clients would not offer certificates from other issuers.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        well_formed(leaf, rest)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = provider().signature_verification_algorithms;
        verify_tls12_signature(message, leaf, signature, &algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = provider().signature_verification_algorithms;
        verify_tls13_signature(message, leaf, signature, &algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}

/// Client side: accepts only the expected certificates of a node. The server name is not checked.
#[derive(Debug)]
pub struct PinnedCertificate {
    expected: Vec<Thumbprint>,
}

impl PinnedCertificate {
    /// Creates a verifier that accepts only these certificates.
    #[must_use]
    pub fn new(expected: &[Thumbprint]) -> Self {
        Self { expected: expected.to_vec() }
    }
}

impl ServerCertVerifier for PinnedCertificate {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        well_formed(leaf, rest)?;
        let have = Thumbprint::of(leaf);
        if self.expected.contains(&have) {
            return Ok(ServerCertVerified::assertion());
        }
        let expected: Vec<_> = self.expected.iter().map(Thumbprint::short).collect();
        Err(refused(CertificateFault::NotPinned {
            have: have.short(),
            expected: expected.join(" or "),
        }))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = provider().signature_verification_algorithms;
        verify_tls12_signature(message, leaf, signature, &algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = provider().signature_verification_algorithms;
        verify_tls13_signature(message, leaf, signature, &algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}
