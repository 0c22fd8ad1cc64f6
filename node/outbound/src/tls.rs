//! The TLS configuration for a destination. It never contains the node's own certificate, which is a Cluster Admin
//! wherever it is registered.

use std::sync::Arc;

use rookery_base::names::Thumbprint;
use rookery_pki::{
    certificates::{self, ServerIdentity},
    tls::provider,
};
use rookery_proto::task::v1::{TlsSettings, tls_settings::Trust};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
    client::{
        Resumption, WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{verify_tls12_signature, verify_tls13_signature},
    sign::{CertifiedKey, SingleCertAndKey},
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject as _};

use crate::Error;

const MALFORMED: Error = Error::Invalid("the TLS settings are missing or malformed");

/// Returns the configuration for these settings, or `None` for plaintext.
pub(crate) fn config(settings: &TlsSettings) -> Result<Option<Arc<ClientConfig>>, Error> {
    let mut roots = RootCertStore::empty();
    match &settings.trust {
        Some(Trust::Ca(content)) => {
            for der in certificates::authorities(content).map_err(|_| MALFORMED)? {
                roots.add(CertificateDer::from(der)).map_err(|_| MALFORMED)?;
            }
        }
        Some(Trust::PublicRoots(true)) => roots.roots = webpki_roots::TLS_SERVER_ROOTS.to_vec(),
        Some(Trust::Pin(text)) => {
            let pin = text.parse::<Thumbprint>().map_err(|_| MALFORMED)?;
            return with_verifier(Arc::new(Pinned(Some(pin)))).map(Some);
        }
        Some(Trust::Plaintext(true)) => return Ok(None),
        Some(Trust::PublicRoots(false) | Trust::Plaintext(false)) | None => return Err(MALFORMED),
    }
    let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider());
    let verifier: Arc<WebPkiServerVerifier> = verifier.build().map_err(|_| MALFORMED)?;
    with_verifier(verifier).map(Some)
}

/// Returns the configuration for gRPC with the certificate of a connection string. The key is in PEM.
pub(crate) fn grpc_config(
    settings: &TlsSettings,
    certificate: &[u8],
    key: &[u8],
) -> Result<Arc<ClientConfig>, Error> {
    let mut config = Arc::unwrap_or_clone(config(settings)?.ok_or(MALFORMED)?);
    let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| MALFORMED)?;
    let chain = vec![CertificateDer::from(certificate.to_vec())];
    let key = CertifiedKey::from_der(chain, key, &provider()).map_err(|_| MALFORMED)?;
    config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(key));
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Arc::new(config))
}

/// Adds a client certificate to a configuration.
pub(crate) fn with_login(
    config: Arc<ClientConfig>,
    login: &ServerIdentity,
) -> Result<Arc<ClientConfig>, Error> {
    const MISMATCH: Error =
        Error::Invalid("the private key is not supported, or does not belong to the certificate");
    let key = PrivateKeyDer::try_from(login.key.as_slice()).map_err(|_| MISMATCH)?.clone_key();
    let chain = login.chain.iter().cloned().map(CertificateDer::from).collect();
    let key = CertifiedKey::from_der(chain, key, &provider()).map_err(|_| MISMATCH)?;
    let mut config = Arc::unwrap_or_clone(config);
    config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(key));
    Ok(Arc::new(config))
}

/// Returns a configuration that accepts every certificate. Nothing confidential may be sent with it.
pub(crate) fn unverified_config() -> Result<Arc<ClientConfig>, Error> {
    with_verifier(Arc::new(Pinned(None)))
}

fn with_verifier(verifier: Arc<dyn ServerCertVerifier>) -> Result<Arc<ClientConfig>, Error> {
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|_| MALFORMED)?
        .dangerous() // The only way to pass a verifier, even that of rustls.
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

/// Accepts one certificate, or all if there is no pin. The server must always hold the key. Unlike the verifier for
/// peers, it accepts the long chains of public servers.
#[derive(Debug)]
struct Pinned(Option<Thumbprint>);

impl ServerCertVerifier for Pinned {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        _rest: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if self.0.is_some_and(|pin| pin != Thumbprint::of(leaf)) {
            return Err(CertificateError::ApplicationVerificationFailure.into());
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = provider().signature_verification_algorithms;
        verify_tls12_signature(message, leaf, signature, &algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = provider().signature_verification_algorithms;
        verify_tls13_signature(message, leaf, signature, &algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}
