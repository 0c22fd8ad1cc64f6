//! gRPC calls to another Rookery cluster.
//!
//! The framing is done here, because tonic's client panics on a malformed status header, and decodes a response without
//! counting its elements.

pub(crate) mod stream;

use std::{
    net::{IpAddr, Shutdown},
    sync::Arc,
    time::Duration,
};

use base64::{Engine as _, engine::general_purpose::STANDARD_NO_PAD};
use bytes::Bytes;
use http::{HeaderMap, Request, Response, header};
use http_body_util::{BodyExt as _, Full};
use hyper::{body::Incoming, client::conn::http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use rookery_base::{
    cpu,
    destination::{Endpoint, Host},
    limits::MESSAGE_BYTES_MAX,
};
use rookery_proto::{
    Reason,
    codec::{self, Shape},
    log::v1::Refusal,
    refusal::refusal,
    task::v1::ClusterTarget,
};
use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use tokio::{
    net::TcpStream,
    time::{Instant, sleep},
};
use tokio_rustls::TlsConnector;
use tokio_util::task::AbortOnDropHandle;
use tonic::Code;
use tonic_types::RpcStatusExt as _;

use crate::{Connector, Error, client::within, limits, tls};

const MALFORMED: Error = Error::Invalid("the addresses of the cluster are missing or malformed");

/// A client for the nodes of another cluster. It keeps one connection, which is cut when the client is dropped.
pub struct Cluster {
    connector: Connector,
    tls: Arc<ClientConfig>,
    /// Never empty. The first one is in use.
    endpoints: Vec<Endpoint>,
    connection: Option<Connection>,
}

struct Connection {
    sender: http2::SendRequest<Full<Bytes>>,
    address: IpAddr,
    /// A second handle to the socket. The tasks of hyper could otherwise continue to send a request.
    socket: std::net::TcpStream,
    _driver: AbortOnDropHandle<Result<(), hyper::Error>>,
}

impl Connection {
    async fn send(
        &mut self,
        endpoint: &Endpoint,
        rpc: &str,
        body: Bytes,
    ) -> Result<Response<Incoming>, Error> {
        let request = Request::post(format!("https://{endpoint}/{rpc}"))
            .header(header::CONTENT_TYPE, "application/grpc")
            .header(header::TE, "trailers")
            .body(Full::new(body))
            .map_err(|_| MALFORMED)?;
        self.sender.ready().await.map_err(|_| Error::Unreachable)?;
        self.sender.send_request(request).await.map_err(|_| Error::Unreachable)
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let _ = self.socket.shutdown(Shutdown::Both); // It may be closed already.
    }
}

impl Cluster {
    /// Creates a client without connecting. `key` belongs to the certificate of the target, and is in PEM.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the target or the key is malformed.
    pub fn new(connector: Connector, target: &ClusterTarget, key: &[u8]) -> Result<Self, Error> {
        let endpoints = target.addresses.iter().map(|address| address.parse::<Endpoint>());
        let endpoints = endpoints.collect::<Result<Vec<_>, _>>().map_err(|_| MALFORMED)?;
        if endpoints.is_empty() {
            return Err(MALFORMED);
        }
        let settings = target.tls.clone().unwrap_or_default();
        let tls = tls::grpc_config(&settings, &target.certificate, key)?;
        Ok(Self { connector, tls, endpoints, connection: None })
    }

    /// Calls an RPC, such as `rookery.document.v1.DocumentService/BatchWrite`. The call must be idempotent: it is
    /// repeated until each node has been tried and `patience` is over. The inner error is the cluster's refusal.
    ///
    /// Only the top-level elements of the response are counted, so its type must have no lists below that level.
    ///
    /// # Errors
    /// [`Error::NotAllowed`], [`Error::Unreachable`], or [`Error::Refused`] if the certificate lacks a permission.
    pub async fn call<R: Message + Default>(
        &mut self,
        rpc: &str,
        request: &impl Message,
        patience: Duration,
    ) -> Result<Result<R, Refusal>, Error> {
        cpu::heavy_step().await;
        let body = frame(request)?;
        let bytes = u32::try_from(body.len()).unwrap_or(u32::MAX);
        let timeout =
            limits::CALL_TIMEOUT + Duration::from_secs(1) * bytes / limits::BYTES_PER_SECOND_MIN;
        let (end, mut attempts) = (Instant::now() + patience, 0);
        loop {
            match within(timeout, self.attempt(rpc, body.clone())).await {
                Ok(Ok(response)) => {
                    cpu::heavy_step().await;
                    return decode(&response).map(Ok);
                }
                Ok(Err(refused)) => return Ok(Err(refused)),
                Err(Error::Unreachable) => self.connection = None,
                Err(error) => return Err(error),
            }
            self.endpoints.rotate_left(1);
            attempts += 1;
            if attempts >= self.endpoints.len() {
                if Instant::now() >= end {
                    return Err(Error::Unreachable);
                }
                sleep(limits::CALL_RETRY_PAUSE).await;
            }
        }
    }

    async fn attempt(&mut self, rpc: &str, body: Bytes) -> Result<Result<Vec<u8>, Refusal>, Error> {
        let endpoint = self.endpoints.first().cloned().ok_or(MALFORMED)?;
        let policy = self.connector.check(&endpoint, false)?;
        let mut connection = match self.connection.take().filter(|it| !it.sender.is_closed()) {
            Some(connection) => connection,
            None => connect(&self.connector, &self.tls, &endpoint).await?,
        };
        let allowed = policy.check_address(&endpoint, connection.address, false);
        allowed.map_err(|denial| Error::NotAllowed(endpoint.clone(), denial))?;
        let (head, mut incoming) = connection.send(&endpoint, rpc, body).await?.into_parts();
        // The status is in the trailers, unless an error precedes all messages.
        let (mut content, mut status) = (Vec::<u8>::new(), head.headers);
        while let Some(part) = incoming.frame().await {
            match part.map_err(|_| Error::Unreachable)?.into_data() {
                Ok(data) if content.len() + data.len() > MESSAGE_BYTES_MAX => {
                    return Err(Error::Unreachable);
                }
                Ok(data) => content.extend_from_slice(&data),
                Err(other) => status = other.into_trailers().unwrap_or_default(),
            }
        }
        self.connection = Some(connection);
        Ok(refusal_in(&status)?.map_or(Ok(content), Err))
    }
}

async fn connect(
    connector: &Connector,
    tls: &Arc<ClientConfig>,
    endpoint: &Endpoint,
) -> Result<Connection, Error> {
    let name = match &endpoint.host {
        Host::Name(name) => ServerName::try_from(name.clone()).map_err(|_| MALFORMED)?,
        Host::Address(address) => ServerName::IpAddress((*address).into()),
    };
    let failed = |_: std::io::Error| Error::Unreachable;
    let socket = connector.connect(endpoint, false).await?.into_std().map_err(failed)?;
    let address = socket.peer_addr().map_err(failed)?.ip();
    let stream = socket.try_clone().and_then(TcpStream::from_std).map_err(failed)?;
    let stream = TlsConnector::from(Arc::clone(tls)).connect(name, stream).await.map_err(failed)?;
    let handshake = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await;
    let (sender, driver) = handshake.map_err(|_| Error::Unreachable)?;
    let driver = AbortOnDropHandle::new(tokio::spawn(driver));
    Ok(Connection { sender, address, socket, _driver: driver })
}

/// Returns a message with its prefix: no compression, and its length.
fn frame(message: &impl Message) -> Result<Bytes, Error> {
    let content = message.encode_to_vec();
    let length =
        u32::try_from(content.len()).map_err(|_| Error::Invalid("the request is too large"))?;
    Ok([&[0_u8][..], &length.to_be_bytes()[..], &content[..]].concat().into())
}

fn decode<R: Message + Default>(body: &[u8]) -> Result<R, Error> {
    let [0, _, _, _, _, content @ ..] = body else { return Err(Error::Unreachable) };
    codec::check(&Shape(&[]), content).map_err(|_| Error::Unreachable)?;
    R::decode(content).map_err(|_| Error::Unreachable)
}

/// Returns the refusal in a status, or `None` for success. [`Error::Unreachable`] means that a retry can help.
fn refusal_in(headers: &HeaderMap) -> Result<Option<Refusal>, Error> {
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    if text("grpc-status") == Some("0") {
        return Ok(None);
    }
    let status = text("grpc-status-details-bin")
        .and_then(|text| STANDARD_NO_PAD.decode(text.trim_end_matches('=')).ok())
        .and_then(|bytes| tonic_types::Status::decode(bytes.as_slice()).ok())
        .ok_or(Error::Unreachable)?;
    let reason = status.get_details_error_info().and_then(|info| Reason::parse(&info.reason));
    let (code, reason) = (Code::from_i32(status.code), reason.ok_or(Error::Unreachable)?);
    if matches!(code, Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Internal)
        || status.details.iter().any(|detail| detail.type_url.ends_with(".RetryInfo"))
    {
        return Err(Error::Unreachable);
    }
    let is_denied = matches!(code, Code::Unauthenticated | Code::PermissionDenied);
    if reason == Reason::SecondFactorRequired || (is_denied && reason != Reason::SourceInUse) {
        return Err(Error::Refused);
    }
    Ok(Some(refusal(reason, status.message)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use rookery_proto::document::v1::ListValuesResponse;
    use tonic_types::{ErrorDetails, StatusExt as _};

    use super::*;

    #[test]
    fn statuses_are_classified() {
        for (code, reason, expected) in [
            (Code::Ok, "", Ok(None)),
            (Code::Aborted, "CONCURRENCY", Ok(Some(refusal(Reason::Concurrency, "why")))),
            (
                Code::PermissionDenied,
                "SOURCE_IN_USE",
                Ok(Some(refusal(Reason::SourceInUse, "why"))),
            ),
            (Code::PermissionDenied, "DATABASE_ACCESS_DENIED", Err(Error::Refused)),
            (Code::Unauthenticated, "CERTIFICATE_UNKNOWN", Err(Error::Refused)),
            (Code::Unavailable, "NO_LEADER", Err(Error::Unreachable)),
            (Code::Aborted, "INVENTED", Err(Error::Unreachable)),
        ] {
            let details = ErrorDetails::with_error_info(reason, "rookery", []);
            let mut headers = HeaderMap::new();
            tonic::Status::with_error_details(code, "why", details)
                .add_header(&mut headers)
                .unwrap();
            assert_eq!(refusal_in(&headers), expected, "{reason}");
        }
    }

    #[test]
    fn hostile_responses_count_as_unreachable() {
        let mut headers = HeaderMap::new();
        headers.insert("grpc-status", "3".parse().unwrap());
        headers.insert("grpc-status-details-bin", "not base64!".parse().unwrap());
        assert_eq!(refusal_in(&headers), Err(Error::Unreachable));
        let values = |count: usize| [vec![0; 5], [0x0a_u8, 0].repeat(count)].concat();
        assert_eq!(decode::<ListValuesResponse>(&values(3)).unwrap().values.len(), 3);
        for body in [values(1_000_000), vec![0; 4], vec![1, 0, 0, 0, 0]] {
            assert_eq!(decode::<ListValuesResponse>(&body), Err(Error::Unreachable));
        }
    }
}
