//! Clients that keep sending requests to a node over different transports and record each outcome.
//!
//! A [`Line`] is a call and its transport. A [`Session`] is one client that uses a line to one node. A [`Watch`] runs
//! many sessions and records every decision, for `authorization_history` to check.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use futures::channel::mpsc;
use http::{HeaderMap, HeaderName, HeaderValue};
use prost::Message as _;
use rookery_proto::document::v1::GetDocumentRequest;
use rustls_pki_types::CertificateDer;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    task::JoinHandle,
};
use tokio_rustls::client::TlsStream;
use tonic::{Status, Streaming};
use tonic_reflection::pb::v1::{
    ServerReflectionRequest, ServerReflectionResponse,
    server_reflection_client::ServerReflectionClient, server_reflection_request::MessageRequest,
};

use crate::{
    authorization_history::{Moment, Request},
    caller::{Caller, Decision},
    cluster::Cluster,
    connection::{self, Tls},
    identity::Identity,
    node::Node,
    probes::{Call, Target},
};

/// Timeout for one request. A request that times out counts as neither allowed nor denied.
const ANSWER_LIMIT: Duration = Duration::from_secs(2);
/// Maximum size of an HTTP/1.1 response.
const HTTP1_BYTES_MAX: usize = 64 * 1024;

/// A kind of call, and the way it is sent to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Line {
    /// Reuses one HTTP/2 connection.
    Kept(Call),
    /// Opens a new connection for each request.
    New(Call),
    /// Linearizable reads over HTTP/1.1 that reuse one connection.
    Http1,
    /// Messages on one open stream (server reflection).
    Stream,
}

/// Address and credentials to reach one node as one identity.
#[derive(Clone)]
pub struct Entrance {
    address: SocketAddr,
    server: CertificateDer<'static>,
    identity: Identity,
}

impl Entrance {
    /// Returns the connection details for the client listener of `node`.
    #[must_use]
    pub fn of(node: &Node, identity: &Identity) -> Self {
        Self::new(node.addresses.client, node.certificate(), identity)
    }

    /// Returns the connection details for the client listener at `address`, which must present the certificate `server`.
    #[must_use]
    pub fn new(address: SocketAddr, server: &CertificateDer<'static>, identity: &Identity) -> Self {
        Self { address, server: server.clone(), identity: identity.clone() }
    }

    /// Returns a caller with a connection of its own.
    ///
    /// # Errors
    /// The key cannot be loaded.
    pub fn caller(&self) -> Result<Caller> {
        let channel = connection::channel(self.address, &self.server, Some(&self.identity))?;
        Ok(Caller { channel })
    }
}

type Reflection =
    (mpsc::UnboundedSender<ServerReflectionRequest>, Streaming<ServerReflectionResponse>);

/// A client that sends requests to one node, in the way that its [`Line`] specifies.
pub struct Session {
    line: Line,
    entrance: Entrance,
    caller: Caller,
    stream: Option<Reflection>,
    http1: Option<TlsStream<TcpStream>>,
    /// Number of connections opened for [`Line::Http1`] and of streams opened for [`Line::Stream`].
    pub opened: usize,
}

fn broken(error: impl std::fmt::Display) -> Status {
    Status::unavailable(error.to_string())
}

impl Session {
    /// Creates a session, which connects on its first request.
    ///
    /// # Errors
    /// The key cannot be loaded.
    pub fn new(line: Line, entrance: &Entrance) -> Result<Self> {
        let caller = entrance.caller()?;
        let entrance = entrance.clone();
        Ok(Self { line, entrance, caller, stream: None, http1: None, opened: 0 })
    }

    /// Sends one request.
    ///
    /// # Errors
    /// Returns the gRPC status if the request fails, or UNAVAILABLE if there is no response.
    pub async fn make(&mut self, target: Target<'_>) -> Result<(), Status> {
        match self.line {
            Line::Kept(call) => call.make(&self.caller, target).await,
            Line::New(call) => {
                let caller = self.entrance.caller().map_err(broken)?;
                call.make(&caller, target).await
            }
            Line::Http1 => {
                let made = self.over_http1(target).await;
                if made.as_ref().is_err_and(|s| {
                    matches!(Decision::of(&Err::<(), _>(s.clone())), Decision::None(_))
                }) {
                    self.http1 = None; // The connection is broken.
                }
                made
            }
            Line::Stream => {
                let made = self.over_stream().await;
                if made.is_err() {
                    self.stream = None;
                }
                made
            }
        }
    }

    /// Returns whether a stream is open, as far as the client knows.
    #[must_use]
    pub fn is_streaming(&self) -> bool {
        self.stream.is_some()
    }

    /// Closes the stream and the HTTP/1.1 connection. Call this after a request has timed out. Otherwise its late
    /// response is mistaken for the response to the next request.
    pub fn forget(&mut self) {
        self.stream = None;
        self.http1 = None;
    }

    async fn over_stream(&mut self) -> Result<(), Status> {
        if self.stream.is_none() {
            let (sender, requests) = mpsc::unbounded();
            let mut client = ServerReflectionClient::new(self.caller.channel.clone());
            let answers = client.server_reflection_info(requests).await?.into_inner();
            self.opened += 1;
            self.stream = Some((sender, answers));
        }
        let (sender, answers) = self.stream.as_mut().ok_or_else(|| broken("no stream"))?;
        let request = ServerReflectionRequest {
            host: String::new(),
            message_request: Some(MessageRequest::ListServices(String::new())),
        };
        sender.unbounded_send(request).map_err(broken)?;
        answers.message().await?.map(drop).ok_or_else(|| broken("the stream has ended"))
    }

    async fn over_http1(&mut self, target: Target<'_>) -> Result<(), Status> {
        if self.http1.is_none() {
            let tls = Tls { alpn: vec![b"http/1.1".to_vec()], ..Tls::default() };
            let config = tls.config(&self.entrance.server, Some(&self.entrance.identity));
            let config = Arc::new(config.map_err(broken)?);
            let stream = connection::connect(self.entrance.address, config).await;
            self.http1 = Some(stream.map_err(broken)?);
            self.opened += 1;
        }
        let stream = self.http1.as_mut().ok_or_else(|| broken("no connection"))?;
        let request = GetDocumentRequest {
            database: target.database.to_owned(),
            id: target.id.to_owned(),
            stale_ok: false,
        };
        let message = request.encode_to_vec();
        let mut bytes = format!(
            "POST /rookery.document.v1.DocumentService/GetDocument HTTP/1.1\r\nhost: rookery\r\n\
             content-type: application/grpc\r\nte: trailers\r\ncontent-length: {}\r\n\r\n",
            message.len() + 5
        )
        .into_bytes();
        bytes.push(0); // Not compressed (gRPC over HTTP/2, "Length-Prefixed-Message").
        bytes.extend_from_slice(&u32::try_from(message.len()).map_err(broken)?.to_be_bytes());
        bytes.extend_from_slice(&message);
        stream.write_all(&bytes).await.map_err(broken)?;
        let headers = answer_headers(stream).await.map_err(broken)?;
        // If a call is refused, the status is in the headers and there is no body.
        match Status::from_header_map(&headers) {
            Some(status) if status.code() != tonic::Code::Ok => Err(status),
            Some(_) | None => Ok(()),
        }
    }
}

/// Reads one complete response and returns its headers.
async fn answer_headers(stream: &mut TlsStream<TcpStream>) -> Result<HeaderMap> {
    let mut read = Vec::new();
    let mut headers = None;
    loop {
        if headers.is_none()
            && let Some(end) = read.windows(4).position(|four| four == b"\r\n\r\n")
        {
            headers = Some((parse_headers(&read[..end])?, end + 4));
        }
        if let Some((parsed, end)) = &headers {
            let body = &read[*end..];
            let length = parsed.get("content-length").and_then(|value| value.to_str().ok());
            let is_whole = match length {
                Some(length) => body.len() >= length.parse::<usize>()?,
                None => body.ends_with(b"0\r\n\r\n") || body.ends_with(b"\r\n\r\n"),
            };
            if is_whole {
                return Ok(parsed.clone());
            }
        }
        anyhow::ensure!(read.len() < HTTP1_BYTES_MAX, "an answer without end");
        let mut buffer = [0; 4096];
        let count = stream.read(&mut buffer).await?;
        anyhow::ensure!(count > 0, "the connection was closed");
        read.extend_from_slice(&buffer[..count]);
    }
}

fn parse_headers(bytes: &[u8]) -> Result<HeaderMap> {
    let text = std::str::from_utf8(bytes)?;
    let mut headers = HeaderMap::new();
    for line in text.split("\r\n").skip(1) {
        let (name, value) = line.split_once(": ").context("a header line")?;
        headers.insert(HeaderName::from_bytes(name.as_bytes())?, HeaderValue::from_str(value)?);
    }
    Ok(headers)
}

/// The outcome of one session.
#[derive(Debug)]
pub struct SessionResult {
    /// The call and transport that the session used.
    pub line: Line,
    /// Requests that were allowed or denied.
    pub requests: Vec<Request>,
    /// Status of the last request that was refused or got no decision.
    pub last: Option<Status>,
}

/// Many sessions that send requests concurrently.
pub struct Watch {
    began: Instant,
    stop: Arc<AtomicBool>,
    tasks: Vec<JoinHandle<SessionResult>>,
}

impl Watch {
    /// Opens a session as `identity` to each node in `places`, for each [`Line`] in `lines`. The sessions keep sending
    /// requests, with a delay of `pause` between them.
    ///
    /// # Errors
    /// The first request of a session is refused.
    pub async fn start(
        cluster: &Cluster,
        places: &[usize],
        identity: &Identity,
        target: Target<'_>,
        lines: &[Line],
        pause: Duration,
    ) -> Result<Self> {
        let (began, stop) = (Instant::now(), Arc::new(AtomicBool::new(false)));
        let mut tasks = Vec::new();
        for &node in places {
            let entrance = Entrance::of(&cluster.nodes[node], identity);
            for &line in lines {
                let mut session = Session::new(line, &entrance)?;
                let first = session.make(target).await;
                first.with_context(|| format!("the first of {line:?} on n{}", node + 1))?;
                let (database, id) = (target.database.to_owned(), target.id.to_owned());
                let stop = Arc::clone(&stop);
                tasks.push(tokio::spawn(async move {
                    let target = Target { database: &database, id: &id };
                    repeat(session, node, target, began, &stop, pause).await
                }));
            }
        }
        Ok(Self { began, stop, tasks })
    }

    /// Returns the time since the start of this watch.
    #[must_use]
    pub fn now(&self) -> Moment {
        self.began.elapsed()
    }

    /// Returns the instant from which [`Self::now`] counts.
    #[must_use]
    pub fn origin(&self) -> Instant {
        self.began
    }

    /// Stops all sessions and returns their outcomes.
    ///
    /// # Errors
    /// A session panicked.
    pub async fn finish(self) -> Result<Vec<SessionResult>> {
        self.stop.store(true, Ordering::Relaxed);
        let mut result = Vec::new();
        for task in self.tasks {
            result.push(task.await?);
        }
        Ok(result)
    }
}

async fn repeat(
    mut session: Session,
    node: usize,
    target: Target<'_>,
    began: Instant,
    stop: &AtomicBool,
    pause: Duration,
) -> SessionResult {
    let mut result = SessionResult { line: session.line, requests: Vec::new(), last: None };
    while !stop.load(Ordering::Relaxed) {
        let start = began.elapsed();
        let made = tokio::time::timeout(ANSWER_LIMIT, session.make(target)).await;
        let end = began.elapsed();
        let outcome = made.unwrap_or_else(|_| {
            session.forget();
            Err(Status::deadline_exceeded("no answer"))
        });
        let allowed = match Decision::of(&outcome) {
            Decision::Allowed(_) => Some(true),
            Decision::Denied(_) | Decision::Unauthenticated(_) => Some(false),
            Decision::None(_) => None,
        };
        result.requests.extend(allowed.map(|allowed| Request { node, start, end, allowed }));
        result.last = outcome.err().or(result.last);
        tokio::time::sleep(pause).await;
    }
    result
}

/// Groups the requests of all sessions by [`Line`].
#[must_use]
pub fn by_line(result: Vec<SessionResult>) -> BTreeMap<Line, Vec<Request>> {
    let mut lines: BTreeMap<Line, Vec<Request>> = BTreeMap::new();
    for one in result {
        lines.entry(one.line).or_default().extend(one.requests);
    }
    lines
}
