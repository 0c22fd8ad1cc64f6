//! The accept loops for the client and peer listeners. They turn TCP connections into requests with an authenticated
//! certificate.
//!
//! ```text
//! accept -> counted -> first byte is TLS? -> handshake -> admitted? -> HTTP/2 or HTTP/1.1 -> handler
//!    |         |              |                  |             |            |
//!    |    full: evict     no: close          timeout or    peer port:    limits for streams, headers and idle time;
//!    |    or close        without a reply    evicted:      not a         closes when permissions are revoked
//!    |                                       close         member: close
//!    out of file descriptors: back off, then continue
//! ```
//!
//! **Invariant:** a request reaches the handler only with its [`Connection`] in its extensions. The connection's
//! identity comes only from the TLS handshake and never from a header.
//!
//! A connection without a registered certificate (`stranger` in the code) has a short idle timeout and is evicted if
//! the listener is full.
//!
//! Not supported: plaintext, session resumption, upgrades, CONNECT.

use std::{
    convert::Infallible,
    future::poll_fn,
    io,
    net::SocketAddr,
    os::fd::AsFd as _,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use axum::{Router, body::Body, response::Response};
use futures::future::BoxFuture;
use hyper::body::Incoming;
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    server::conn::auto,
};
use rookery_base::cpu::{self, Account};
use rookery_pki::tls::{self, PeerCertificate};
use rustls::ServerConfig;
use tokio::{
    net::{TcpListener, TcpSocket, TcpStream},
    sync::Notify,
    time::{sleep, timeout},
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};
use tokio_util::{
    sync::CancellationToken,
    task::{AbortOnDropHandle, TaskTracker},
};
use tower::ServiceExt as _;

use crate::{
    batched_writes,
    connections::{Connection, Connections, Full, Slot},
    limits,
    metrics::Metrics,
    pipeline::Pipeline,
    unread::{CallExecutor, NodeBudget, until_overdue},
};

/// The first byte of a TLS record that holds a handshake (RFC 8446, section 5.1).
const TLS_HANDSHAKE: u8 = 0x16;

/// A kind of listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Surface {
    /// gRPC and web pages for clients.
    Client,
    /// The protocol between members.
    Peer,
}

impl Surface {
    /// Returns the name for metrics and log lines.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::Peer => "peer",
        }
    }
}

/// Decides after the handshake whether to keep a connection. The peer listener keeps only connections from members.
pub type Admission = Arc<dyn Fn(Option<&PeerCertificate>) -> bool + Send + Sync>;

/// Returns whether a certificate is registered, or can be registered as a renewal on its first call.
pub type RegistrationCheck = Arc<dyn Fn(&PeerCertificate) -> bool + Send + Sync>;

/// Called for connections that [`Admission`] refused, and for handshakes without a valid client certificate.
pub type Refusals = Arc<dyn Fn(Option<&PeerCertificate>, SocketAddr) + Send + Sync>;

/// What answers the requests of a listener.
#[derive(Clone)]
pub enum Handler {
    /// Checks each request of a client.
    Pipeline(Arc<Pipeline>),
    /// For a listener that authorizes connections instead of calls.
    Router(Router),
}

impl Handler {
    fn answer(self, request: http::Request<Body>) -> PendingResponse {
        match self {
            Self::Pipeline(pipeline) => PendingResponse(pipeline.answer(request)),
            Self::Router(router) => PendingResponse(Box::pin(async move {
                let Ok(response) = router.oneshot(request).await;
                response
            })),
        }
    }
}

/// The future of a [`Handler`], with the output that hyper expects.
struct PendingResponse(BoxFuture<'static, Response>);

impl Future for PendingResponse {
    type Output = Result<Response, Infallible>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.as_mut().poll(context).map(Ok)
    }
}

/// A bound listener and its configuration.
pub struct Listener {
    /// Kind of listener.
    pub surface: Surface,
    /// The socket; see [`bind`].
    pub tcp: TcpListener,
    /// TLS configuration. The server certificate is selected for each handshake.
    pub tls: Arc<ServerConfig>,
    /// Handles the requests.
    pub handler: Handler,
    /// The connections of this listener.
    pub connections: Arc<Connections>,
    /// Connection metrics.
    pub metrics: Arc<Metrics>,
    /// Decides which connections to keep. If `None`, all are kept, and authorization happens per request.
    pub admission: Option<Admission>,
    /// Distinguishes registered from unregistered clients. `None`: all clients are treated as registered.
    pub registered: Option<RegistrationCheck>,
    /// Called for connections that were refused because of their certificate.
    pub refusals: Option<Refusals>,
}

/// Binds a listening socket with TCP keep-alive. Accepted connections inherit this option.
///
/// # Errors
/// Fails if the address is in use or does not belong to this machine.
pub fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_reuseaddr(true)?;
    socket.set_keepalive(true)?;
    socket.bind(address)?;
    socket.listen(limits::ACCEPT_BACKLOG)
}

/// Accepts connections until `shutdown`, then waits a limited time for in-flight calls.
pub async fn serve(listener: Listener, shutdown: CancellationToken) {
    let Listener {
        surface,
        tcp,
        tls,
        handler,
        connections,
        metrics,
        admission,
        registered,
        refusals,
    } = listener;
    let shared = Arc::new(Shared {
        surface,
        acceptor: TlsAcceptor::from(tls),
        handler,
        http: http(surface, limits::STREAMS_PER_CONNECTION_MAX, connections.unread()),
        stranger_http: http(surface, limits::STRANGER_STREAMS_MAX, connections.unread()),
        metrics,
        admission,
        registered,
        refusals,
        handshake_timeout: connections.bounds().handshake_timeout,
        shutdown: shutdown.clone(),
    });
    let tasks = TaskTracker::new();
    loop {
        let accepted = async {
            connections.settled().await;
            tcp.accept().await
        };
        let accepted = tokio::select! {
            accepted = accepted => accepted,
            () = shutdown.cancelled() => break,
        };
        match accepted {
            Ok((stream, remote)) => match connections.admit(remote) {
                Ok(slot) => drop(tasks.spawn(connection(shared.clone(), slot, stream, remote))),
                Err(full) => shared.refuse(full_name(full)),
            },
            Err(error) => after_failed_accept(surface, &error).await,
        }
    }
    drop(tcp);
    tasks.close();
    if timeout(limits::SHUTDOWN_GRACE, tasks.wait()).await.is_err() {
        tracing::info!(listener = surface.name(), "shutdown aborted calls in progress");
    }
}

fn full_name(full: Full) -> &'static str {
    match full {
        Full::Listener => "listener-full",
        Full::Address => "address-full",
    }
}

/// Ignores connections that the client has already closed. Backs off after other errors, such as a lack of file
/// descriptors or memory.
async fn after_failed_accept(surface: Surface, error: &io::Error) {
    let gone = matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::ConnectionRefused
    );
    if !gone {
        tracing::warn!(listener = surface.name(), %error, "cannot accept connections");
        sleep(limits::ACCEPT_BACKOFF).await;
    }
}

struct Shared {
    surface: Surface,
    acceptor: TlsAcceptor,
    handler: Handler,
    http: auto::Builder<CallExecutor>,
    stranger_http: auto::Builder<CallExecutor>,
    metrics: Arc<Metrics>,
    admission: Option<Admission>,
    registered: Option<RegistrationCheck>,
    refusals: Option<Refusals>,
    handshake_timeout: Duration,
    shutdown: CancellationToken,
}

impl Shared {
    fn is_stranger(&self, certificate: Option<&PeerCertificate>) -> bool {
        let is_registered =
            |registered: &RegistrationCheck| certificate.is_some_and(|it| registered(it));
        !self.registered.as_ref().is_none_or(is_registered)
    }

    fn refuse(&self, why: &'static str) {
        self.metrics.refused(self.surface, why);
    }

    fn refuse_whom(&self, why: &'static str, who: Option<&PeerCertificate>, remote: SocketAddr) {
        self.refuse(why);
        if let Some(heard) = &self.refusals {
            heard(who, remote);
        }
    }
}

/// Returns the HTTP configuration for a listener, with all limits set.
fn http(surface: Surface, streams_max: u32, unread: &NodeBudget) -> auto::Builder<CallExecutor> {
    // Peers send snapshots and log entries over a few connections, so they get large flow control windows. Client
    // connections are numerous, so they get smaller ones.
    let (stream_window, window, buffer) = match surface {
        Surface::Client => (1024 * 1024, 4 * 1024 * 1024, limits::RESPONSE_BUFFER_BYTES),
        Surface::Peer => (limits::PEER_WINDOW_BYTES, 2 * limits::PEER_WINDOW_BYTES, 1024 * 1024),
    };
    let mut builder = auto::Builder::new(CallExecutor(unread.clone()));
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(streams_max)
        .max_header_list_size(limits::HEADER_LIST_BYTES_MAX)
        .initial_stream_window_size(stream_window)
        .initial_connection_window_size(window)
        .max_send_buf_size(buffer)
        .keep_alive_interval(limits::PING_INTERVAL)
        .keep_alive_timeout(limits::PING_TIMEOUT);
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(limits::HEADER_READ_TIMEOUT)
        .max_buf_size(limits::HEADER_LIST_BYTES_MAX as usize);
    builder
}

/// Serves a connection from accept to close. When `slot` is dropped, the connection is removed from the table.
async fn connection(shared: Arc<Shared>, slot: Slot, stream: TcpStream, remote: SocketAddr) {
    let shaken = tokio::select! {
        shaken = timeout(shared.handshake_timeout, handshake(&shared.acceptor, stream)) => shaken,
        () = slot.evicted() => return shared.refuse("handshake-evicted"),
        () = shared.shutdown.cancelled() => return,
    };
    let stream = match shaken {
        Ok(Ok(stream)) => stream,
        Ok(Err(failed @ HandshakeError::Refused)) => {
            return shared.refuse_whom(failed.name(), None, remote);
        }
        Ok(Err(failed)) => return shared.refuse(failed.name()),
        Err(_elapsed) => return shared.refuse("handshake-timeout"),
    };
    if stream.get_ref().1.alpn_protocol() == Some(tls::acme::PROTOCOL) {
        return; // The handshake was the whole answer to the challenge.
    }
    let certificate = PeerCertificate::of(stream.get_ref().1);
    if shared.admission.as_ref().is_some_and(|admits| !admits(certificate.as_ref())) {
        return shared.refuse_whom("not-admitted", certificate.as_ref(), remote);
    }
    if stream.get_ref().1.alpn_protocol() != Some(tls::CONTROL_PROTOCOL) {
        return admitted(shared, slot, stream, certificate).await;
    }
    let control = cpu::control().spawn(async move {
        match move_to_this_runtime(stream) {
            Ok(stream) => admitted(shared, slot, stream, certificate).await,
            Err(error) => tracing::warn!(%error, "cannot serve the control connection of a peer"),
        }
    });
    drop(AbortOnDropHandle::new(control).await);
}

/// Registers a connection with the current runtime, so that its I/O no longer depends on the one that accepted it.
fn move_to_this_runtime(mut stream: TlsStream<TcpStream>) -> io::Result<TlsStream<TcpStream>> {
    let tcp = stream.get_mut().0;
    *tcp = TcpStream::from_std(tcp.as_fd().try_clone_to_owned()?.into())?;
    Ok(stream)
}

/// Serves a connection that has passed its handshake and admission.
async fn admitted(
    shared: Arc<Shared>,
    mut slot: Slot,
    stream: TlsStream<TcpStream>,
    certificate: Option<PeerCertificate>,
) {
    let is_stranger = shared.is_stranger(certificate.as_ref());
    let connection = slot.connected(certificate);
    if is_stranger {
        slot.set_stranger();
    }
    let _open = shared.metrics.connected(shared.surface);
    let unread = slot.connections().unread().clone();
    let serving = http_connection(&shared, &slot, connection, stream, is_stranger);
    tokio::select! {
        // With HTTP/1.1, responses are sent by the connection task, so close the whole connection if the client stops
        // reading them.
        () = until_overdue(cpu::metered(serving), unread) => {}
        () = slot.evicted() => shared.refuse("evicted"),
    }
}

/// Why a handshake failed.
enum HandshakeError {
    NotTls,
    Closed,
    /// The client disconnected or aborted the handshake.
    Tls,
    /// This node refused the client, because it presented no certificate or a malformed one, or did not prove
    /// possession of the private key.
    Refused,
}

impl HandshakeError {
    fn name(&self) -> &'static str {
        match self {
            Self::NotTls => "not-tls",
            Self::Closed => "closed",
            Self::Tls | Self::Refused => "handshake-failed",
        }
    }
}

async fn handshake(
    acceptor: &TlsAcceptor,
    stream: TcpStream,
) -> Result<TlsStream<TcpStream>, HandshakeError> {
    let mut first = [0_u8];
    match stream.peek(&mut first).await {
        // rustls would respond to plaintext with an alert. Clients without TLS get no reply at all.
        Ok(1) if first[0] == TLS_HANDSHAKE => {}
        Ok(1) => return Err(HandshakeError::NotTls),
        Ok(_) | Err(_) => return Err(HandshakeError::Closed),
    }
    let _ = stream.set_nodelay(true); // Only affects latency, so errors can be ignored.
    acceptor.accept(stream).await.map_err(|error| {
        tracing::debug!(%error, "handshake failed");
        let cause = error.get_ref().and_then(|it| it.downcast_ref::<rustls::Error>());
        match cause {
            Some(rustls::Error::NoCertificatesPresented | rustls::Error::InvalidCertificate(_)) => {
                HandshakeError::Refused
            }
            Some(_) | None => HandshakeError::Tls,
        }
    })
}

/// Serves requests until the client disconnects, the node shuts down, or the certificate loses permissions or expires.
async fn http_connection(
    shared: &Arc<Shared>,
    slot: &Slot,
    connection: Arc<Connection>,
    stream: TlsStream<TcpStream>,
    is_stranger: bool,
) {
    let requested = Arc::new(Notify::new());
    let service = {
        let (handler, connection, requested) =
            (shared.handler.clone(), connection.clone(), requested.clone());
        let shutdown = super::database_streams::Shutdown(Arc::new(shared.shutdown.clone()));
        let owner = connection.certificate.as_ref().filter(|_| !is_stranger);
        let is_peer = shared.surface == Surface::Peer;
        // A peer acts for many certificates, and charges each forwarded call to its author.
        let account = (!is_peer).then(|| Account::of(owner.map(|it| it.thumbprint).into()));
        hyper::service::service_fn(move |mut request: http::Request<Incoming>| {
            requested.notify_one();
            connection.called();
            request.extensions_mut().insert(connection.clone());
            request.extensions_mut().insert(shutdown.clone());
            // The peer service is below this crate, so it cannot read the connection.
            if is_peer && let Some(certificate) = &connection.certificate {
                request.extensions_mut().insert(certificate.clone());
            }
            cpu::begin_call(account.clone(), handler.clone().answer(request.map(Body::new)))
        })
    };
    let idle_timeout = slot.connections().bounds().stranger_idle_timeout;
    let (http, first_request_timeout) = if is_stranger {
        (&shared.stranger_http, idle_timeout)
    } else {
        (&shared.http, limits::FIRST_REQUEST_TIMEOUT)
    };
    let (stream, flusher) = batched_writes::split(stream);
    let serving = http.serve_connection(TokioIo::new(stream), service);
    tokio::pin!(serving);
    // 1. Wait for the first request, with a timeout.
    tokio::select! {
        () = poll_fn(|context| flusher.poll_serving(serving.as_mut(), context)) => return,
        () = requested.notified() => {}
        () = sleep(first_request_timeout) => return,
        () = shared.shutdown.cancelled() => return,
    }
    // 2. Serve until there is a reason to close.
    let grace = tokio::select! {
        () = poll_fn(|context| flusher.poll_serving(serving.as_mut(), context)) => return,
        () = shared.shutdown.cancelled() => limits::SHUTDOWN_GRACE,
        () = lingered(&connection) => limits::SHUTDOWN_GRACE,
        () = idle_stranger(shared, slot, &connection), if is_stranger => limits::DEADLINE_MAX,
    };
    // 3. Accept no new requests, and wait for in-flight requests to finish.
    serving.as_mut().graceful_shutdown();
    let ending = poll_fn(|context| flusher.poll_serving(serving.as_mut(), context));
    let _ended = timeout(grace, ending).await;
}

/// Completes when an unregistered client has been idle for too long. Never completes if its certificate was registered
/// in the meantime, because the client may be about to send a request. Such a client keeps the lower stream limit until
/// it reconnects.
async fn idle_stranger(shared: &Shared, slot: &Slot, connection: &Connection) {
    let idle_timeout = slot.connections().bounds().stranger_idle_timeout;
    loop {
        let idle = connection.idle_time();
        if idle >= idle_timeout {
            return;
        }
        sleep(idle_timeout - idle).await;
        if !shared.is_stranger(connection.certificate.as_ref()) {
            slot.set_registered();
            return std::future::pending().await;
        }
    }
}

async fn lingered(connection: &Connection) {
    connection.ending().token().cancelled().await;
    sleep(limits::REVOKED_CONNECTION_LINGER).await;
}
