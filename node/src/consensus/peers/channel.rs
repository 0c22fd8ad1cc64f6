//! The client side of the peer protocol: one long-lived stream to each member, which carries the calls of all groups.
//!
//! 1. Connect to the member's address (or its override), resolving the name each time and accepting only this member's
//!    certificates.
//! 2. Send Hello, and check the Hello in the response against the member's record.
//! 3. Send calls with increasing numbers. Responses arrive in any order, and are matched to their callers by number.
//! 4. When either side changes its certificate, a second stream replaces the first, which closes once its calls
//!    complete.
//! 5. When the stream closes, every waiting caller gets an error immediately, and step 1 begins again after a backoff.
//!
//! A call that failed with [`CallError::Unreachable`] was never sent. After [`CallError::Closed`] and
//! [`CallError::Timeout`] it is unknown whether the peer executed it.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::Future,
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use arc_swap::ArcSwap;
use futures::StreamExt as _;
use parking_lot::{Mutex, RwLock};
use prost::Message as _;
use rookery_proto::peer::v1::{
    self as peer, ChannelRequest, ChannelResponse, Hello, channel_request, channel_response,
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch},
    time::{Instant, timeout, timeout_at},
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::transport;

pub use super::connection::{client, connect};
use super::{connection::connect_seen, flapping::Disconnects, folder_age::Ages};
use crate::{
    consensus::types::PROTOCOL_VERSION,
    consensus::types::{Malformed, Member},
    limits,
    names::{Incarnation, NodeId, Thumbprint},
    tls::{CurrentIdentity, TlsIdentity},
};

/// Metadata key used when refusing a node whose data folder was rolled back. The value is the newest session that the
/// refusing peer has seen from that folder.
pub const SEEN_FOLDER: &str = "rookery-seen-folder-bin";

/// The identity that this node presents to its peers.
#[derive(Debug)]
pub struct PeerIdentity {
    /// The cluster ID.
    pub cluster_id: String,
    /// This node's ID.
    pub node_id: NodeId,
    /// The incarnation of this node's data folder.
    pub incarnation: Incarnation,
    /// This node's certificate and key.
    pub tls: Arc<CurrentIdentity>,
    /// The folder ages of this node and its peers, for rollback detection.
    pub ages: Arc<Ages>,
}

impl PeerIdentity {
    /// Returns the Hello message, which is the first frame of every stream.
    #[must_use]
    pub fn hello(&self) -> Hello {
        Hello {
            cluster_id: self.cluster_id.clone(),
            node_id: self.node_id.0,
            incarnation: self.incarnation.as_bytes().to_vec(),
            version: PROTOCOL_VERSION,
            renews: false,
            age: Some(self.ages.own()),
        }
    }
}

/// Why a call failed.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum CallError {
    /// There is no channel to the peer; the call was not sent.
    #[error("the call was not sent to the peer: {0}")]
    Unreachable(Arc<str>),
    /// The deadline expired. The call may have been executed.
    #[error("the peer did not respond in time")]
    Timeout,
    /// The peer reported that it could not serve the call.
    #[error("the peer refused the call: {}", .0.message)]
    Refused(peer::PeerError),
    /// The channel closed before the response arrived. The call may have been executed.
    #[error("the channel closed before the peer responded")]
    Closed,
}

fn unreachable(why: impl Into<Arc<str>>) -> CallError {
    CallError::Unreachable(why.into())
}

static CALLS_SENT: AtomicU64 = AtomicU64::new(0);

/// Returns how many calls this process has sent to other members.
#[must_use]
pub fn calls_sent() -> u64 {
    CALLS_SENT.load(Ordering::Relaxed)
}

/// This node's channels to all other members.
pub struct Channels {
    identity: Arc<PeerIdentity>,
    dial: BTreeMap<String, String>,
    peers: RwLock<BTreeMap<NodeId, Arc<Channel>>>,
}

impl Channels {
    /// Creates an empty set of channels. `dial` overrides addresses: it maps a node ID or name to host:port.
    #[must_use]
    pub fn new(identity: Arc<PeerIdentity>, dial: BTreeMap<String, String>) -> Arc<Self> {
        Arc::new(Self { identity, dial, peers: RwLock::default() })
    }

    /// Returns this node's identity.
    #[must_use]
    pub fn identity(&self) -> &Arc<PeerIdentity> {
        &self.identity
    }

    /// Opens a channel to a member and keeps it open. Must be called inside the async runtime. If the address, the
    /// incarnation or all certificates of a member have changed, a new channel replaces the old one. Otherwise the
    /// channel is kept, and replaces its stream automatically if the stream uses an outdated certificate.
    ///
    /// # Errors
    /// The member's thumbprint or incarnation is malformed.
    pub fn set_member(&self, node: NodeId, member: &Member) -> Result<(), Malformed> {
        if node == self.identity.node_id {
            return Ok(());
        }
        let target = self.target(node, member)?;
        let mut peers = self.peers.write();
        let certificates = certificates(member)?;
        // If none of the certificates match the previous ones, this is a different node.
        let same = |channel: &&Arc<Channel>| {
            let known = channel.certificates.load();
            channel.target == target && certificates.iter().any(|it| known.contains(it))
        };
        match peers.get(&node).filter(same) {
            Some(channel) => channel.certificates.store(Arc::new(certificates)),
            None => {
                let channel = Channel::open(self.identity.clone(), target, certificates);
                peers.insert(node, channel);
            }
        }
        Ok(())
    }

    /// Closes the channel to a former member immediately. Waiting calls fail.
    pub fn remove_member(&self, node: NodeId) {
        self.peers.write().remove(&node).inspect(|channel| channel.closed.cancel());
    }

    /// Returns the channel to a member, or `None` for this node itself and for nodes that are not members.
    #[must_use]
    pub fn peer(&self, node: NodeId) -> Option<Arc<Channel>> {
        self.peers.read().get(&node).cloned()
    }

    /// Returns whether every open stream uses this node's current certificate.
    #[must_use]
    pub fn are_current(&self) -> bool {
        let current = self.identity.tls.load().thumbprint();
        self.peers.read().values().all(|channel| match &*channel.state.borrow() {
            State::Up(link) => link.shown.thumbprint() == current,
            State::Connecting | State::Down(_) | State::Closed => true,
        })
    }

    /// Returns the members that have a channel.
    #[must_use]
    pub fn members(&self) -> Vec<NodeId> {
        self.peers.read().keys().copied().collect()
    }

    fn target(&self, node: NodeId, member: &Member) -> Result<Target, Malformed> {
        let by_id = self.dial.get(&node.to_string());
        let address = by_id.or_else(|| self.dial.get(&member.name)).unwrap_or(&member.peer_address);
        let incarnation = match member.incarnation.as_slice() {
            [] => None,
            bytes => Some(
                Incarnation::from_bytes(bytes)
                    .map_err(|_| Malformed("a member has an invalid data folder ID"))?,
            ),
        };
        Ok(Target { node, address: address.clone(), incarnation })
    }
}

/// Returns the certificates that identify a member, the current one first.
fn certificates(member: &Member) -> Result<Vec<Thumbprint>, Malformed> {
    std::iter::once(&member.thumbprint)
        .chain(&member.other_thumbprints)
        .map(|bytes| {
            Thumbprint::from_bytes(bytes).map_err(|_| Malformed("invalid member thumbprint"))
        })
        .collect()
}

/// The destination of a channel.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Target {
    node: NodeId,
    address: String,
    /// `None` if the cluster does not know the incarnation yet, for example before formation.
    incarnation: Option<Incarnation>,
}

#[derive(Clone)]
enum State {
    /// The first connection attempt after startup or a disconnect is in progress. Callers wait for its result.
    Connecting,
    Up(Arc<Link>),
    /// The last attempt failed. The next one follows automatically.
    Down(Arc<str>),
    /// The member was removed.
    Closed,
}

/// The channel to one member. It reconnects automatically until it is dropped or the member is removed.
pub struct Channel {
    target: Target,
    certificates: Arc<ArcSwap<Vec<Thumbprint>>>,
    identity: Arc<PeerIdentity>,
    state: watch::Receiver<State>,
    disconnects: Arc<Disconnects>,
    suspended: AtomicBool,
    closed: CancellationToken,
    _close_on_drop: DropGuard,
}

impl Channel {
    fn open(
        identity: Arc<PeerIdentity>,
        target: Target,
        certificates: Vec<Thumbprint>,
    ) -> Arc<Self> {
        let closed = CancellationToken::new();
        let (sender, state) = watch::channel(State::Connecting);
        let certificates = Arc::new(ArcSwap::from_pointee(certificates));
        let disconnects = Arc::new(Disconnects::default());
        let dialler = Dialler {
            disconnects: disconnects.clone(),
            identity: identity.clone(),
            target: target.clone(),
            certificates: certificates.clone(),
        };
        tokio::spawn(keep_open(dialler, sender, closed.clone()));
        let _close_on_drop = closed.clone().drop_guard();
        Arc::new(Self {
            target,
            certificates,
            identity,
            state,
            disconnects,
            suspended: AtomicBool::new(false),
            closed,
            _close_on_drop,
        })
    }

    /// Returns the member to which the channel connects.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.target.node
    }

    /// Returns whether the channel is connected.
    #[must_use]
    pub fn is_up(&self) -> bool {
        matches!(*self.state.borrow(), State::Up(_))
    }

    /// Returns whether the connections of this channel keep breaking.
    #[must_use]
    pub fn is_flapping(&self) -> bool {
        self.disconnects.is_flapping(std::time::Instant::now())
    }

    /// Suspends or resumes the channel. While it is suspended, new calls fail with [`CallError::Unreachable`].
    pub fn set_suspended(&self, suspended: bool) {
        self.suspended.store(suspended, Ordering::Relaxed);
    }

    /// Sends a call and waits for its response until `deadline`.
    ///
    /// # Errors
    /// A [`CallError`] if the peer is unreachable, refuses the call, or does not respond.
    pub async fn call(
        &self,
        body: channel_request::Body,
        deadline: Instant,
    ) -> Result<channel_response::Body, CallError> {
        let answered = async { self.begin(body).await?.await };
        timeout_at(deadline, answered).await.unwrap_or(Err(CallError::Timeout))
    }

    /// Sends a call without waiting for its response. Calls from one task arrive in the order in which they were sent,
    /// unless the channel reconnects between them.
    ///
    /// # Errors
    /// The call could not be sent.
    pub async fn begin(&self, body: channel_request::Body) -> Result<Pending, CallError> {
        let link = self.link().await?;
        if self.suspended.load(Ordering::Relaxed) {
            return Err(unreachable(
                "calls to this peer are paused because the connection keeps dropping",
            ));
        }
        link.begin(body).await
    }

    /// Opens a separate connection to the same member, for bulk transfers that must not delay calls.
    ///
    /// # Errors
    /// The member cannot be reached.
    pub async fn connect_apart(&self) -> Result<transport::Channel, CallError> {
        // Use the certificate of the open stream, because the peer has already accepted it.
        let shown = match &*self.state.borrow() {
            State::Up(link) => link.shown.clone(),
            State::Connecting | State::Down(_) | State::Closed => self.identity.tls.load(),
        };
        let certificates = self.certificates.load_full();
        let connected = timeout(
            limits::PEER_CONNECT_TIMEOUT,
            connect(&self.target.address, shown, &certificates),
        );
        tokio::select! {
            connected = connected => connected
                .map_err(|_| CallError::Timeout)?
                .map_err(|error| unreachable(error.to_string())),
            () = self.closed.cancelled() => Err(unreachable("the member was removed")),
        }
    }

    /// Completes when the member is removed.
    pub async fn closed(&self) {
        self.closed.cancelled().await;
    }

    async fn link(&self) -> Result<Arc<Link>, CallError> {
        if let Some(link) = ready_link(&self.state.borrow()) {
            return link;
        }
        let mut state = self.state.clone();
        let settled = state.wait_for(|state| !matches!(state, State::Connecting)).await;
        let settled = settled.map_err(|_| unreachable("the node is stopping"))?;
        ready_link(&settled).unwrap_or_else(|| Err(unreachable("still connecting to the peer")))
    }
}

fn ready_link(state: &State) -> Option<Result<Arc<Link>, CallError>> {
    match state {
        State::Up(link) => Some(Ok(link.clone())),
        State::Down(why) => Some(Err(CallError::Unreachable(why.clone()))),
        State::Closed => Some(Err(unreachable("the member was removed"))),
        State::Connecting => None,
    }
}

/// Opens the streams to one member.
struct Dialler {
    disconnects: Arc<Disconnects>,
    identity: Arc<PeerIdentity>,
    target: Target,
    certificates: Arc<ArcSwap<Vec<Thumbprint>>>,
}

impl Dialler {
    /// Opens a stream. A peer that was offline may only know an older certificate of this node, so each attempt tries a
    /// different certificate.
    async fn open(&self, attempt: usize, renews: bool) -> Result<OpenStream, Arc<str>> {
        let shown = self.identity.tls.for_attempt(attempt);
        match timeout(limits::PEER_CONNECT_TIMEOUT, Link::open(self, shown, renews)).await {
            Ok(Ok(opened)) => Ok(opened),
            Ok(Err(error)) => Err(error.to_string().into()),
            Err(_) => Err("no response".into()),
        }
    }

    /// Returns whether both sides of a stream presented their current certificates.
    fn is_current(&self, link: &Link) -> bool {
        link.shown.thumbprint() == self.identity.tls.load().thumbprint()
            && link.seen.is_none_or(|seen| self.certificates.load().contains(&seen))
    }

    /// Reads responses until the stream closes. Replaces the stream after a certificate change. Returns why the last
    /// stream closed.
    async fn serve(
        &self,
        (mut link, mut answers): OpenStream,
        state: &watch::Sender<State>,
    ) -> &'static str {
        loop {
            let (new, new_answers) = tokio::select! {
                biased;
                why = link.read(&mut answers) => {
                    // Change the state before the waiting callers are notified, so that no new caller gets this link.
                    state.send_replace(State::Connecting);
                    link.close();
                    return why;
                }
                successor = self.successor(&link) => successor,
            };
            // New calls wait until the appends on the old stream have completed, so that no append overtakes another
            // one. If a follower acknowledged appends out of order, the leader would assume that the follower has lost
            // its log.
            state.send_replace(State::Connecting);
            match link.settle(&mut answers).await {
                DrainState::Yes => {}
                DrainState::NotYet => {
                    state.send_replace(State::Up(link.clone()));
                    continue;
                }
                DrainState::Ended(why) => {
                    link.close();
                    return why;
                }
            }
            tracing::info!(peer = %self.target.node, "channel reopened after a certificate change");
            state.send_replace(State::Up(new.clone()));
            let old = std::mem::replace(&mut link, new);
            tokio::spawn(old.drain(std::mem::replace(&mut answers, new_answers)));
        }
    }

    /// Waits for a certificate change, then opens a replacement for `link` with the current certificates.
    async fn successor(&self, link: &Link) -> OpenStream {
        loop {
            tokio::time::sleep(RENEWAL_INTERVAL).await;
            if !self.is_current(link)
                && let Ok(opened) = self.open(0, true).await
            {
                return opened;
            }
        }
    }
}

/// Whether all appends have completed on a stream that is being replaced.
enum DrainState {
    Yes,
    NotYet,
    Ended(&'static str),
}

/// How often to check whether a stream uses the current certificates.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(200);

type OpenStream = (Arc<Link>, tonic::Streaming<ChannelResponse>);

/// Keeps a stream open until `closed` is cancelled. Only this task changes the state of a channel.
async fn keep_open(dialler: Dialler, state: watch::Sender<State>, closed: CancellationToken) {
    let (pause_min, pause_max) = limits::PEER_RECONNECT_PAUSE;
    let mut pause = pause_min;
    let mut was_down = false;
    let mut attempt = 0;
    let target = dialler.target.clone();
    let work = async {
        loop {
            let why: Arc<str> = match dialler.open(attempt, false).await {
                Ok(opened) => {
                    let since = Instant::now();
                    tracing::info!(peer = %target.node, "channel open");
                    was_down = false;
                    state.send_replace(State::Up(opened.0.clone()));
                    let why = dialler.serve(opened, &state).await;
                    tracing::info!(peer = %target.node, why, "channel ended");
                    dialler.disconnects.record(std::time::Instant::now());
                    if since.elapsed() >= pause_max {
                        pause = pause_min;
                        continue;
                    }
                    why.into()
                }
                Err(why) => why,
            };
            attempt += 1;
            if !was_down {
                tracing::info!(peer = %target.node, address = target.address, %why, "peer unreachable");
                was_down = true;
            }
            state.send_replace(State::Down(why));
            tokio::time::sleep(jittered(pause)).await;
            pause = (pause * 2).min(pause_max);
        }
    };
    tokio::select! {
        () = work => {}
        () = closed.cancelled() => {}
    }
    if let State::Up(link) = state.send_replace(State::Closed) {
        link.close();
    }
}

/// Returns a random delay between `pause / 2` and `pause`, so that nodes which lost their connections at the same
/// moment do not all reconnect at the same time.
fn jittered(pause: Duration) -> Duration {
    pause.mul_f64(rand::random_range(0.5..=1.0))
}

/// A frame and its share of the queue's byte limit. The share is released when the frame is passed to HTTP/2.
struct Frame {
    request: ChannelRequest,
    _bytes: OwnedSemaphorePermit,
}

type Answer = Result<channel_response::Body, peer::PeerError>;

#[derive(Default)]
struct Waiters {
    last_call: u64,
    calls: BTreeMap<u64, oneshot::Sender<Answer>>,
    /// In-flight appends, including those whose callers have stopped waiting.
    appends: BTreeSet<u64>,
    closed: bool,
}

/// One open stream.
struct Link {
    frames: mpsc::Sender<Frame>,
    bytes: Arc<Semaphore>,
    waiting: Mutex<Waiters>,
    closed: CancellationToken,
    /// The identity that this node presented, and the certificate that the peer presented.
    shown: Arc<TlsIdentity>,
    seen: Option<Thumbprint>,
}

impl Link {
    async fn open(
        dialler: &Dialler,
        shown: Arc<TlsIdentity>,
        renews: bool,
    ) -> io::Result<OpenStream> {
        let Dialler { identity, target, certificates, .. } = dialler;
        let expected = certificates.load_full();
        let (connection, seen) = connect_seen(&target.address, shown.clone(), &expected).await?;
        let (frames, queue) = mpsc::channel(limits::PEER_QUEUE_FRAMES_MAX);
        let hello = Hello { renews, ..identity.hello() };
        let hello = ChannelRequest { call: 0, body: Some(channel_request::Body::Hello(hello)) };
        let requests = futures::stream::once(async { hello })
            .chain(ReceiverStream::new(queue).map(|frame: Frame| frame.request));
        let answers = client(connection).channel(requests).await;
        let mut answers = answers
            .map_err(|status| {
                if let Some(seen) = status.metadata().get_bin(SEEN_FOLDER)
                    && let Ok(seen) = seen.to_bytes()
                {
                    identity.ages.accused(target.node, &seen, identity.incarnation);
                }
                refusal(status)
            })?
            .into_inner();
        let first = answers.message().await.map_err(refusal)?;
        check_hello(first, identity, target).map_err(io::Error::other)?;
        let link = Self {
            frames,
            bytes: Arc::new(Semaphore::new(limits::PEER_QUEUE_BYTES_MAX)),
            waiting: Mutex::default(),
            closed: CancellationToken::new(),
            shown,
            seen,
        };
        Ok((Arc::new(link), answers))
    }

    async fn begin(self: Arc<Self>, body: channel_request::Body) -> Result<Pending, CallError> {
        let mut request = ChannelRequest { call: 0, body: Some(body) };
        let length = request.encoded_len();
        if length > limits::PEER_MESSAGE_BYTES_MAX {
            return Err(unreachable(format!(
                "the message exceeds the limit of {} bytes",
                limits::PEER_MESSAGE_BYTES_MAX
            )));
        }
        let room = async {
            let length = u32::try_from(length).unwrap_or(u32::MAX);
            let bytes = self.bytes.clone().acquire_many_owned(length).await.ok()?;
            Some((bytes, self.frames.reserve().await.ok()?))
        };
        let room = tokio::select! {
            biased;
            room = room => room,
            () = self.closed.cancelled() => None,
        };
        let (bytes, slot) = room.ok_or_else(|| unreachable("the channel closed"))?;
        let append = matches!(request.body, Some(channel_request::Body::Append(_)));
        let (call, answer) = self.register(append)?;
        request.call = call;
        CALLS_SENT.fetch_add(1, Ordering::Relaxed);
        slot.send(Frame { request, _bytes: bytes });
        Ok(Pending { call, answer, link: self.clone() })
    }

    fn register(&self, append: bool) -> Result<(u64, oneshot::Receiver<Answer>), CallError> {
        let (sender, answer) = oneshot::channel();
        let mut waiting = self.waiting.lock();
        if waiting.closed {
            return Err(unreachable("the channel closed"));
        }
        if waiting.calls.len() >= limits::PEER_CALLS_MAX {
            return Err(unreachable("too many pending calls to this peer"));
        }
        waiting.last_call += 1;
        let call = waiting.last_call;
        waiting.calls.insert(call, sender);
        if append {
            waiting.appends.insert(call);
        }
        Ok((call, answer))
    }

    /// Passes responses to their callers until the stream closes. Returns the reason for the closure.
    async fn read(&self, answers: &mut tonic::Streaming<ChannelResponse>) -> &'static str {
        loop {
            let ChannelResponse { call, body } = match answers.message().await {
                Ok(Some(response)) => response,
                Ok(None) => return "the peer closed the channel",
                Err(status) => return status_text(&status),
            };
            let answer = match body {
                None | Some(channel_response::Body::Hello(_)) => return "malformed response",
                Some(channel_response::Body::Error(error)) => Err(error),
                Some(body) => Ok(body),
            };
            let mut waiting = self.waiting.lock();
            if call == 0 || call > waiting.last_call {
                return "response to an unknown call";
            }
            waiting.appends.remove(&call);
            // If the caller gave up, it has removed its call number and the response is dropped.
            if let Some(caller) = waiting.calls.remove(&call) {
                let _ = caller.send(answer);
            }
        }
    }

    /// Stops accepting calls, and waits for all appends to complete.
    async fn settle(&self, answers: &mut tonic::Streaming<ChannelResponse>) -> DrainState {
        self.waiting.lock().closed = true;
        let until = Instant::now() + limits::PEER_SETTLE_TIMEOUT;
        while !self.waiting.lock().appends.is_empty() {
            if Instant::now() >= until {
                self.waiting.lock().closed = false;
                return DrainState::NotYet;
            }
            if let Ok(why) = timeout(Duration::from_millis(5), self.read(answers)).await {
                return DrainState::Ended(why);
            }
        }
        DrainState::Yes
    }

    /// Stops accepting calls, and closes the stream once the pending ones complete.
    async fn drain(self: Arc<Self>, mut answers: tonic::Streaming<ChannelResponse>) {
        self.waiting.lock().closed = true;
        let answered = async {
            while !self.waiting.lock().calls.is_empty() {
                let pause = Duration::from_millis(50);
                if timeout(pause, self.read(&mut answers)).await.is_ok() {
                    return;
                }
            }
        };
        let _in_time = timeout(limits::PEER_DRAIN_TIMEOUT, answered).await;
        self.close();
    }

    fn close(&self) {
        self.closed.cancel();
        let mut waiting = self.waiting.lock();
        waiting.closed = true;
        waiting.calls.clear();
    }
}

fn status_text(status: &tonic::Status) -> &'static str {
    use tonic::Code;
    let code = status.code();
    if matches!(code, Code::PermissionDenied | Code::Unauthenticated) {
        "the peer refused this node"
    } else if code == Code::InvalidArgument {
        "the peer reported a malformed frame"
    } else {
        "the connection failed"
    }
}

fn refusal(status: tonic::Status) -> io::Error {
    io::Error::other(format!("{}: {}", status_text(&status), status.message()))
}

fn check_hello(
    first: Option<ChannelResponse>,
    identity: &PeerIdentity,
    target: &Target,
) -> Result<(), &'static str> {
    let Some(ChannelResponse { call: 0, body: Some(channel_response::Body::Hello(hello)) }) = first
    else {
        return Err("the peer's first message was not Hello");
    };
    if hello.version != PROTOCOL_VERSION {
        return Err("the peer uses a different protocol version");
    }
    if hello.cluster_id != identity.cluster_id {
        return Err("the peer belongs to another cluster");
    }
    if hello.node_id != target.node.0 {
        return Err("another member is listening at this address");
    }
    let known = target.incarnation.as_ref();
    if known.is_some_and(|known| known.as_bytes().as_slice() != hello.incarnation) {
        return Err(
            "the peer is using a different data folder from the one it joined the cluster with",
        );
    }
    identity
        .ages
        .hear(target.node, &hello.incarnation, hello.age.as_ref())
        .map_err(|_| "the peer's data folder was rolled back to an older copy")
}

/// A call that was sent. Dropping it discards the response, but does not cancel the call.
pub struct Pending {
    call: u64,
    answer: oneshot::Receiver<Answer>,
    link: Arc<Link>,
}

impl Future for Pending {
    type Output = Result<channel_response::Body, CallError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let answer = ready!(Pin::new(&mut self.answer).poll(context));
        Poll::Ready(match answer {
            Ok(answer) => answer.map_err(CallError::Refused),
            Err(_) => Err(CallError::Closed),
        })
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        self.link.waiting.lock().calls.remove(&self.call);
    }
}
