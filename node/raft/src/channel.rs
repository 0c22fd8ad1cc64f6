//! The client side of the peer protocol: one long-lived link to each member, which carries the calls of all groups.
//! A link has one stream for each [`Lane`]. The following steps apply to all of them together.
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
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use parking_lot::RwLock;
use rookery_base::{
    cpu,
    names::{Incarnation, NodeId, Thumbprint},
};
use rookery_pki::tls::CurrentIdentity;
use rookery_proto::peer::v1::{self as peer, Hello, channel_request, channel_response};
use tokio::{
    runtime::Handle,
    sync::watch,
    time::{Instant, timeout, timeout_at},
};
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::transport;

pub use super::{
    connection::{client, connect},
    link::{Pending, calls_sent},
};
use super::{
    flapping::Disconnects,
    folder_age::Ages,
    lane::Lane,
    link::{Attempt, DrainState, Link, Readers},
};
use crate::{
    limits,
    types::{Malformed, Member, PROTOCOL_VERSION},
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
    /// The advertised address of this node's peer listener.
    pub peer_address: String,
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
            peer_address: self.peer_address.clone(),
            age: Some(self.ages.own()),
            ..Hello::default()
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

pub(crate) fn unreachable(why: impl Into<Arc<str>>) -> CallError {
    CallError::Unreachable(why.into())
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

    /// Opens a channel to a member and keeps it open. Must be called on the shared runtime. If the address, the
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

    /// Returns whether the channel to at least one member is connected.
    #[must_use]
    pub fn is_any_up(&self) -> bool {
        self.peers.read().values().any(|channel| channel.is_up())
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
pub(crate) struct Target {
    pub(crate) node: NodeId,
    pub(crate) address: String,
    /// `None` if the cluster does not know the incarnation yet, for example before formation.
    pub(crate) incarnation: Option<Incarnation>,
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
            shared_runtime: Handle::current(),
        };
        cpu::control().spawn(keep_open(dialler, sender, closed.clone()));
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
        let answered = async { self.begin(Lane::of(&body), body).await?.await };
        timeout_at(deadline, answered).await.unwrap_or(Err(CallError::Timeout))
    }

    /// Sends a call without waiting for its response. Appends from one task on one lane arrive in the order in which
    /// they were sent, unless the channel reconnects between them.
    ///
    /// # Errors
    /// The call could not be sent.
    pub async fn begin(
        &self,
        lane: Lane,
        body: channel_request::Body,
    ) -> Result<Pending, CallError> {
        let link = self.link().await?;
        if self.suspended.load(Ordering::Relaxed) {
            return Err(unreachable(
                "calls to this peer are paused because the connection keeps dropping",
            ));
        }
        link.begin(lane, body).await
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
    shared_runtime: Handle,
}

impl Dialler {
    /// Opens a stream. A peer that was offline may only know an older certificate of this node, so each attempt tries a
    /// different certificate.
    async fn open(&self, attempt: usize, renews: bool) -> Result<OpenLink, Arc<str>> {
        let attempt = Attempt {
            identity: self.identity.clone(),
            target: self.target.clone(),
            expected: self.certificates.load_full(),
            shown: self.identity.tls.for_attempt(attempt),
            renews,
            shared_runtime: self.shared_runtime.clone(),
        };
        Link::open(attempt).await.map_err(|error| error.to_string().into())
    }

    /// Returns whether both sides of a stream presented their current certificates.
    fn is_current(&self, link: &Link) -> bool {
        link.shown.thumbprint() == self.identity.tls.load().thumbprint()
            && link.seen.is_none_or(|seen| self.certificates.load().contains(&seen))
    }

    /// Waits until the link closes, and replaces it after a certificate change. Returns why the last link closed.
    async fn serve(
        &self,
        (mut link, mut readers): OpenLink,
        state: &watch::Sender<State>,
    ) -> &'static str {
        loop {
            let (new, new_readers) = tokio::select! {
                biased;
                why = readers.ended() => {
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
            match link.settle(&mut readers).await {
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
            tokio::spawn(old.drain(std::mem::replace(&mut readers, new_readers)));
        }
    }

    /// Waits for a certificate change, then opens a replacement for `link` with the current certificates.
    async fn successor(&self, link: &Link) -> OpenLink {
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

/// How often to check whether a stream uses the current certificates.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(200);

type OpenLink = (Arc<Link>, Readers);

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
