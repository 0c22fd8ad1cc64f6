//! Opens a single gRPC connection to another node, with mutual TLS and pinned certificates.

use std::{io, sync::Arc};

use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rookery_base::names::Thumbprint;
use rookery_pki::tls::{self, TlsIdentity};
use rookery_proto::peer::v1::peer_service_client::PeerServiceClient;
use rustls_pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream};
use tonic::transport::{self, Endpoint};

use super::lane::Lane;
use crate::limits;

/// Opens a connection to a node that has one of the `expected` certificates, and requests the first one by server name
/// (SNI). The host name is not checked.
///
/// # Errors
/// The address cannot be reached, or a different node is listening there.
pub async fn connect(
    address: &str,
    identity: Arc<TlsIdentity>,
    expected: &[Thumbprint],
) -> io::Result<transport::Channel> {
    Ok(connect_seen(address, identity, expected, Lane::Data).await?.0)
}

/// Like [`connect`], for one lane of a channel. Also returns the certificate that was presented.
pub(crate) async fn connect_seen(
    address: &str,
    identity: Arc<TlsIdentity>,
    expected: &[Thumbprint],
    lane: Lane,
) -> io::Result<(transport::Channel, Option<Thumbprint>)> {
    let stream = dial(address, identity, expected, lane).await?;
    let seen = tls::leaf_thumbprint(stream.get_ref().1);
    let once = Mutex::new(Some(TokioIo::new(stream)));
    // The connector works only once, so that tonic cannot reconnect without the caller's knowledge.
    let connector = tower::service_fn(move |_: http::Uri| {
        let stream = once.lock().take().ok_or_else(|| io::Error::other("the connection is closed"));
        async move { stream }
    });
    let is_bulk = lane == Lane::Bulk;
    let connection = Endpoint::from_static("http://peer")
        .http2_keep_alive_interval(limits::PEER_PING_INTERVAL)
        .keep_alive_timeout(if is_bulk {
            limits::PEER_BULK_PING_TIMEOUT
        } else {
            limits::PEER_PING_TIMEOUT
        })
        .keep_alive_while_idle(true)
        .initial_stream_window_size(limits::PEER_WINDOW_BYTES)
        .initial_connection_window_size(limits::PEER_WINDOW_BYTES)
        .connect_with_connector(connector)
        .await
        .map_err(io::Error::other)?;
    Ok((connection, seen))
}

async fn dial(
    address: &str,
    identity: Arc<TlsIdentity>,
    expected: &[Thumbprint],
    lane: Lane,
) -> io::Result<TlsStream<TcpStream>> {
    let mut config = tls::pinned_client_config(identity, expected).map_err(io::Error::other)?;
    if lane == Lane::Control {
        Arc::make_mut(&mut config).alpn_protocols = vec![tls::CONTROL_PROTOCOL.to_vec()];
    }
    let name = expected.first().map(tls::expected_name).unwrap_or_default();
    let name = ServerName::try_from(name).map_err(io::Error::other)?; // The name is not checked.
    let tcp = TcpStream::connect(address).await?;
    tcp.set_nodelay(true)?;
    TlsConnector::from(config).connect(name, tcp).await
}

/// Returns a peer service client for a connection, with the protocol's message size limits.
pub fn client(connection: transport::Channel) -> PeerServiceClient<transport::Channel> {
    PeerServiceClient::new(connection)
        .max_decoding_message_size(limits::PEER_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(limits::PEER_MESSAGE_BYTES_MAX)
}
