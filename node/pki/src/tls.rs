//! TLS for both listeners and the peer channel. It proves that the other side holds the key of its certificate, and
//! does not check permissions.
//!
//! | port | versions | client certificate | ALPN |
//! | --- | --- | --- | --- |
//! | client | 1.3, and 1.2 if `tls.tls12` is set | requested, optional | h2, http/1.1 |
//! | peer | 1.3 | required | h2 |
//!
//! A certificate proves only one thing here: the other side holds its key. Chains, names and dates are not checked.
//! Other modules look up the owner by thumbprint on every request. Therefore:
//!
//! 1. The handshake signature is verified by rustls, for both TLS 1.2 and 1.3 ([`verifier`]).
//! 2. Sessions are never resumed, and early data is not accepted: a resumed session would skip step 1.
//! 3. Only the first certificate in the chain is the identity ([`PeerCertificate::of`]).
//!
//! Not supported: certificate authorities, host names, key logs, session tickets.

pub mod acme;
mod command;
mod identity;
mod signature;
mod verifier;

use std::{fmt, sync::Arc};

use rookery_base::names::Thumbprint;
use rustls::{
    ClientConfig, CommonState, NoKeyLog, ServerConfig, SupportedProtocolVersion,
    client::Resumption, crypto::CryptoProvider, server::NoServerSessionStorage,
};

pub use self::{
    command::run_for_identity,
    identity::{CurrentIdentity, IdentityError, TlsIdentity, expected_name, read_private_file},
    signature::{SchemeSignature, is_signed},
    verifier::{AnyCertificate, PinnedCertificate},
};

/// Whether a handshake requires a client certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientCertificate {
    /// Requested, but anonymous connections are accepted (client port).
    Optional,
    /// Required (peer port).
    Required,
}

/// The TLS versions that a listener supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Versions {
    /// TLS 1.3 only.
    Tls13,
    /// TLS 1.3, and TLS 1.2 for clients that support nothing newer.
    Tls12And13,
}

impl Versions {
    fn supported(self) -> &'static [&'static SupportedProtocolVersion] {
        const TLS13: &[&SupportedProtocolVersion] = &[&rustls::version::TLS13];
        const BOTH: &[&SupportedProtocolVersion] =
            &[&rustls::version::TLS13, &rustls::version::TLS12];
        match self {
            Self::Tls13 => TLS13,
            Self::Tls12And13 => BOTH,
        }
    }
}

/// The ALPN name of a peer's control connection. It carries HTTP/2 too, but the listener serves it on the control thread.
pub const CONTROL_PROTOCOL: &[u8] = b"rookery-control";

/// The application protocols that a listener supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Alpn {
    /// gRPC only.
    H2,
    /// gRPC, and the control connections of peers.
    H2AndControl,
    /// gRPC, and web pages for browsers.
    H2AndHttp1,
}

impl Alpn {
    fn protocols(self) -> Vec<Vec<u8>> {
        match self {
            Self::H2 => vec![b"h2".to_vec()],
            Self::H2AndControl => vec![b"h2".to_vec(), CONTROL_PROTOCOL.to_vec()],
            Self::H2AndHttp1 => vec![b"h2".to_vec(), b"http/1.1".to_vec()],
        }
    }
}

/// Returns the cryptography provider for all handshakes: aws-lc with its default suites (AES-GCM, ChaCha20-Poly1305;
/// X25519MLKEM768 first).
#[must_use]
pub fn provider() -> Arc<CryptoProvider> {
    static PROVIDER: std::sync::OnceLock<Arc<CryptoProvider>> = std::sync::OnceLock::new();
    PROVIDER.get_or_init(|| Arc::new(rustls::crypto::aws_lc_rs::default_provider())).clone()
}

/// Returns the configuration of the client listener.
///
/// # Errors
/// Same as for [`server_config`].
pub fn client_port_config(
    identity: &Arc<CurrentIdentity>,
    tls12: bool,
) -> Result<Arc<ServerConfig>, rustls::Error> {
    let versions = if tls12 { Versions::Tls12And13 } else { Versions::Tls13 };
    server_config(identity, ClientCertificate::Optional, versions, Alpn::H2AndHttp1)
}

/// Returns the configuration of the peer listener.
///
/// # Errors
/// Same as for [`server_config`].
pub fn peer_port_config(
    identity: &Arc<CurrentIdentity>,
) -> Result<Arc<ServerConfig>, rustls::Error> {
    server_config(identity, ClientCertificate::Required, Versions::Tls13, Alpn::H2AndControl)
}

/// Returns the server configuration for handshakes. A new certificate in `identity` is used for all subsequent
/// handshakes.
///
/// # Errors
/// Fails if the provider has no cipher suite for these versions.
pub fn server_config(
    identity: &Arc<CurrentIdentity>,
    certificate: ClientCertificate,
    versions: Versions,
    alpn: Alpn,
) -> Result<Arc<ServerConfig>, rustls::Error> {
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(versions.supported())?
        .with_client_cert_verifier(Arc::new(AnyCertificate::new(certificate)))
        .with_cert_resolver(identity.clone());
    config.alpn_protocols = alpn.protocols();
    // A resumed session does not prove that the client holds the key. Sessions established with revoked certificates
    // would also stay usable.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config.max_early_data_size = 0;
    config.key_log = Arc::new(NoKeyLog);
    Ok(Arc::new(config))
}

/// Returns the client configuration for handshakes with a peer. It presents `identity`, and accepts only peers that
/// hold the key of an `expected` certificate.
///
/// # Errors
/// Fails if the provider has no cipher suite for TLS 1.3.
pub fn pinned_client_config(
    identity: Arc<TlsIdentity>,
    expected: &[Thumbprint],
) -> Result<Arc<ClientConfig>, rustls::Error> {
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(Versions::Tls13.supported())?
        .dangerous() // Compares the exact certificate instead of checking a chain.
        .with_custom_certificate_verifier(Arc::new(PinnedCertificate::new(expected)))
        .with_client_cert_resolver(identity);
    config.alpn_protocols = Alpn::H2.protocols();
    config.resumption = Resumption::disabled();
    config.enable_early_data = false;
    config.enable_sni = true; // The name selects one of the peer's certificates; it is not a host name.
    config.key_log = Arc::new(NoKeyLog);
    Ok(Arc::new(config))
}

/// The certificate for which the other side has proven key possession. An extension of every request of a peer.
#[derive(Clone)]
pub struct PeerCertificate {
    /// SHA-256 of the certificate.
    pub thumbprint: Thumbprint,
    /// The certificate exactly as received.
    pub der: Arc<[u8]>,
}

impl PeerCertificate {
    /// Returns the certificate from a completed handshake, or `None` if the other side sent none.
    #[must_use]
    pub fn of(connection: &CommonState) -> Option<Self> {
        // Key possession is proven only for the first certificate. The other side can send anything as the rest of the
        // chain.
        let leaf = connection.peer_certificates()?.first()?;
        Some(Self { thumbprint: Thumbprint::of(leaf), der: leaf.as_ref().into() })
    }
}

impl fmt::Debug for PeerCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.thumbprint.fmt(f)
    }
}

/// Returns the thumbprint of the other side's leaf certificate, or `None` if it sent none.
#[must_use]
pub fn leaf_thumbprint(connection: &CommonState) -> Option<Thumbprint> {
    Some(Thumbprint::of(connection.peer_certificates()?.first()?))
}

#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
