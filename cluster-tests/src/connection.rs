//! TLS connections and gRPC channels to one node, with a chosen certificate.
//!
//! A connection accepts only the certificate of one node, so that a test knows which node responded. Host names are not
//! checked.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use anyhow::{Context as _, Result};
use hyper_util::rt::TokioIo;
use rustls::{
    ClientConfig, DigitallySignedStruct, SignatureScheme,
    client::{
        ResolvesClientCert,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{CryptoProvider, aws_lc_rs, verify_tls12_signature, verify_tls13_signature},
    sign::CertifiedKey,
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream};
use tonic::transport::{Channel, Endpoint};

use crate::identity::Identity;

/// Maximum duration of one call in a test.
pub const CALL_LIMIT: Duration = Duration::from_secs(20);
const CONNECT_LIMIT: Duration = Duration::from_secs(10);

/// A verifier that accepts only one server certificate, and checks that the server has its private key.
#[derive(Debug)]
struct PinnedVerifier {
    certificate: CertificateDer<'static>,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for PinnedVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if certificate.as_ref() == self.certificate.as_ref() {
            Ok(ServerCertVerified::assertion())
        } else {
            Err(rustls::Error::General("not the node that the test asked for".to_owned()))
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signature, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

/// A resolver that always presents the given client certificate, even if the key does not match it or the server asks
/// for different issuers or signature schemes.
#[derive(Debug)]
struct FixedResolver(Arc<CertifiedKey>);

impl ResolvesClientCert for FixedResolver {
    fn resolve(&self, _hints: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.0))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// TLS options of a test client.
#[derive(Clone)]
pub struct Tls {
    /// ALPN protocols to offer. May be empty.
    pub alpn: Vec<Vec<u8>>,
    /// TLS versions to offer.
    pub versions: Vec<&'static rustls::SupportedProtocolVersion>,
    /// Whether to store TLS sessions for resumption.
    pub resumption: bool,
    /// Whether to send early data (0-RTT) if the session allows it.
    pub early_data: bool,
}

impl Default for Tls {
    fn default() -> Self {
        Self {
            alpn: vec![b"h2".to_vec()],
            versions: vec![&rustls::version::TLS13],
            resumption: false,
            early_data: false,
        }
    }
}

impl Tls {
    /// Returns the rustls configuration of a client that pins `server` and presents `identity`.
    ///
    /// # Errors
    /// The key cannot be loaded.
    pub fn config(
        &self,
        server: &CertificateDer<'static>,
        identity: Option<&Identity>,
    ) -> Result<ClientConfig> {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let pinned =
            PinnedVerifier { certificate: server.clone(), provider: Arc::clone(&provider) };
        let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&self.versions)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(pinned));
        let mut config = match identity {
            None => builder.with_no_client_auth(),
            Some(identity) => {
                let key = provider.key_provider.load_private_key(identity.key.clone_key())?;
                let presents =
                    FixedResolver(Arc::new(CertifiedKey::new(identity.chain.clone(), key)));
                builder.with_client_cert_resolver(Arc::new(presents))
            }
        };
        config.alpn_protocols = self.alpn.clone();
        config.enable_early_data = self.early_data;
        if !self.resumption {
            config.resumption = rustls::client::Resumption::disabled();
        }
        Ok(config)
    }
}

/// Opens a TLS connection to `address`.
///
/// # Errors
/// The connection fails, or the server refuses the handshake. In TLS 1.3, the client learns that its certificate was
/// refused only when it reads from the connection.
pub async fn connect(
    address: SocketAddr,
    config: Arc<ClientConfig>,
) -> Result<TlsStream<TcpStream>, std::io::Error> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    TlsConnector::from(config).connect(ServerName::IpAddress(address.ip().into()), stream).await
}

/// Returns a gRPC channel to `address`. It connects on the first call and reconnects if the connection closes.
///
/// # Errors
/// The key cannot be loaded.
pub fn channel(
    address: SocketAddr,
    server: &CertificateDer<'static>,
    identity: Option<&Identity>,
) -> Result<Channel> {
    let config = Arc::new(Tls::default().config(server, identity)?);
    let connector = tower::service_fn(move |_: http::Uri| {
        let config = Arc::clone(&config);
        async move { connect(address, config).await.map(TokioIo::new) }
    });
    Ok(endpoint(address)?.connect_with_connector_lazy(connector))
}

/// Returns a gRPC channel over the Unix socket `path`.
///
/// # Errors
/// Does not fail in practice, because the placeholder address is valid.
pub fn unix_channel(path: &std::path::Path) -> Result<Channel> {
    let path = path.to_owned();
    let connector = tower::service_fn(move |_: http::Uri| {
        let path = path.clone();
        async move { tokio::net::UnixStream::connect(path).await.map(TokioIo::new) }
    });
    Ok(endpoint(([127, 0, 0, 1], 1).into())?.connect_with_connector_lazy(connector))
}

fn endpoint(address: SocketAddr) -> Result<Endpoint> {
    // The scheme has no effect: the connector always uses TLS.
    let endpoint = Endpoint::from_shared(format!("http://{address}")).context("an address")?;
    Ok(endpoint.connect_timeout(CONNECT_LIMIT).timeout(CALL_LIMIT))
}
