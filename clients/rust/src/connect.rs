//! Connections: TCP and TLS with timeouts, and the HTTP/2 channel on top.

use std::{path::PathBuf, sync::Arc, time::Duration};

use http::Uri;
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::{TlsConnector, client::TlsStream};
use tonic::transport::{Channel, Endpoint};

/// Timeout for name resolution and the TCP connection.
const TCP_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for the TLS handshake.
const TLS_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between HTTP/2 keepalive pings. Nodes accept pings at this rate.
const KEEPALIVE: Duration = Duration::from_secs(10);
/// A connection is closed if a ping is not acknowledged within this time.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Stream and connection receive window, large enough for a page of documents.
const WINDOW_BYTES: u32 = 4 * 1024 * 1024;

/// Server verification settings.
#[derive(Clone)]
pub(crate) struct Trust {
    /// TLS configuration with the trust anchors and the client's certificate.
    pub(crate) tls: Arc<ClientConfig>,
    /// The name expected in server certificates, if it differs from the host in the address.
    pub(crate) server_name: Option<String>,
    /// Description of the expected CA, for error messages.
    pub(crate) ca: Arc<str>,
}

/// A connection failure. No part of the request was sent.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// The address is not `host:port`.
    #[error("invalid address {0:?}: expected host:port")]
    Address(String),
    /// The TCP connection failed.
    #[error("cannot connect to {address}: {source}")]
    Tcp {
        /// The node address, as `host:port`.
        address: String,
        /// The cause.
        #[source]
        source: std::io::Error,
    },
    /// A certificate was rejected, or the other side does not speak TLS.
    #[error("{0}")]
    Tls(String),
    /// The connection timed out.
    #[error("connection to {address} timed out after {seconds} s ({step})")]
    Timeout {
        /// The node address, as `host:port`.
        address: String,
        /// The step that timed out: "TCP" or "TLS".
        step: &'static str,
        /// The timeout in seconds.
        seconds: u64,
    },
}

/// Returns a channel to one node. It connects on first use and reconnects if the connection drops.
pub(crate) fn channel(address: &str, trust: &Trust) -> Result<Channel, Error> {
    let bad = || Error::Address(address.to_owned());
    // The endpoint uses http because TLS is handled by this module rather than by tonic. The requests themselves have
    // an https origin.
    let origin: Uri = format!("https://{address}").parse().map_err(|_| bad())?;
    let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(|_| bad())?;
    let (host, port) = (origin.host(), origin.port_u16());
    let (Some(host), Some(_)) = (host, port) else { return Err(bad()) };
    let host = trust.server_name.as_deref().unwrap_or(host);
    let bare = host.trim_start_matches('[').trim_end_matches(']').to_owned();
    let name = ServerName::try_from(bare).map_err(|_| bad())?;
    let (target, trust): (Arc<str>, _) = (Arc::from(address), trust.clone());
    let service = tower::service_fn(move |_: Uri| {
        let (trust, name, target) = (trust.clone(), name.clone(), Arc::clone(&target));
        async move { connect(&target, &trust, name).await.map(TokioIo::new) }
    });
    Ok(tuned(endpoint).origin(origin).connect_with_connector_lazy(service))
}

/// Returns a channel to a Unix socket.
pub(crate) fn unix_channel(path: PathBuf) -> Channel {
    let service = tower::service_fn(move |_: Uri| {
        let path = path.clone();
        async move { UnixStream::connect(path).await.map(TokioIo::new) }
    });
    tuned(Endpoint::from_static("http://admin.socket")).connect_with_connector_lazy(service)
}

fn tuned(endpoint: Endpoint) -> Endpoint {
    endpoint
        .http2_keep_alive_interval(KEEPALIVE)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
}

async fn connect(
    address: &str,
    trust: &Trust,
    name: ServerName<'static>,
) -> Result<TlsStream<TcpStream>, Error> {
    let timeout = |step, limit: Duration| Error::Timeout {
        address: address.to_owned(),
        step,
        seconds: limit.as_secs(),
    };
    let tcp = tokio::time::timeout(TCP_TIMEOUT, TcpStream::connect(address))
        .await
        .map_err(|_| timeout("TCP", TCP_TIMEOUT))?
        .map_err(|source| Error::Tcp { address: address.to_owned(), source })?;
    let _ = tcp.set_nodelay(true); // Best effort: without it, calls are only slower.
    let connector = TlsConnector::from(Arc::clone(&trust.tls));
    tokio::time::timeout(TLS_TIMEOUT, connector.connect(name, tcp))
        .await
        .map_err(|_| timeout("TLS", TLS_TIMEOUT))?
        .map_err(|e| tls_error(address, &trust.ca, e))
}

/// Distinguishes a rejected certificate, which an administrator must fix, from a broken connection, which can be
/// retried.
fn tls_error(address: &str, ca: &str, error: std::io::Error) -> Error {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        Some(problem) => Error::Tls(tls_problem(address, ca, problem)),
        None => Error::Tcp { address: address.to_owned(), source: error },
    }
}

fn tls_problem(address: &str, ca: &str, problem: &rustls::Error) -> String {
    use rustls::{CertificateError as Certificate, Error::InvalidCertificate};
    let InvalidCertificate(problem) = problem else {
        return format!("TLS handshake with {address} failed: {problem}");
    };
    if matches!(problem, Certificate::UnknownIssuer | Certificate::BadSignature) {
        return format!(
            "the certificate of {address} is not signed by {ca}: the node belongs to another \
             cluster, or uses a different CA. If the CA has changed, run `rookery context update --ca FILE`"
        );
    }
    format!("cannot verify the certificate of {address}: {problem}")
}
