//! The open streams to one member, one for each [`Lane`]. They are opened together, and all close if one of them fails.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use futures::StreamExt as _;
use parking_lot::Mutex;
use prost::Message as _;
use rookery_base::names::Thumbprint;
use rookery_pki::tls::TlsIdentity;
use rookery_proto::peer::v1::{
    self as peer, ChannelRequest, ChannelResponse, Hello, channel_request, channel_response,
};
use tokio::{
    runtime::Handle,
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot},
    task::JoinSet,
    time::{Instant, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use super::{
    channel::{CallError, PeerIdentity, SEEN_FOLDER, Target, unreachable},
    connection::{client, connect_seen},
    lane::Lane,
};
use crate::{limits, types::PROTOCOL_VERSION};

static CALLS_SENT: AtomicU64 = AtomicU64::new(0);

/// Returns how many calls this process has sent to other members.
#[must_use]
pub fn calls_sent() -> u64 {
    CALLS_SENT.load(Ordering::Relaxed)
}

/// Everything that is needed to open a link.
#[derive(Clone)]
pub(crate) struct Attempt {
    pub(crate) identity: Arc<PeerIdentity>,
    pub(crate) target: Target,
    /// The certificates that the peer may present.
    pub(crate) expected: Arc<Vec<Thumbprint>>,
    /// The identity that this node presents.
    pub(crate) shown: Arc<TlsIdentity>,
    /// Whether the link replaces an older one after a certificate change.
    pub(crate) renews: bool,
    /// The runtime for all lanes except [`Lane::Control`].
    pub(crate) shared_runtime: Handle,
}

/// The tasks that pass a link's responses to their callers. Dropping them closes the streams.
pub(crate) struct Readers(JoinSet<&'static str>);

impl Readers {
    /// Waits until one of the streams closes, and returns the reason. Cancel safe.
    pub(crate) async fn ended(&mut self) -> &'static str {
        self.0.join_next().await.and_then(Result::ok).unwrap_or("the node is stopping")
    }
}

/// Whether all appends have completed on a link that is being replaced.
pub(crate) enum DrainState {
    Yes,
    NotYet,
    Ended(&'static str),
}

/// The streams to one member.
pub(crate) struct Link {
    /// In the order of [`Lane`].
    streams: [Arc<Stream>; 4],
    /// The identity that this node presented, and the certificate that the peer presented.
    pub(crate) shown: Arc<TlsIdentity>,
    pub(crate) seen: Option<Thumbprint>,
}

impl Link {
    /// Opens all streams. The control stream runs on the current runtime.
    pub(crate) async fn open(attempt: Attempt) -> io::Result<(Arc<Self>, Readers)> {
        // The control stream goes first, so that a peer that is down or refuses this node costs only one connection.
        let control = Stream::open(attempt.clone(), Lane::Control).await?;
        let open = async |lane| {
            let task = attempt.shared_runtime.spawn(Stream::open(attempt.clone(), lane));
            AbortOnDropHandle::new(task).await.map_err(io::Error::other)?
        };
        let (heartbeat, data, bulk) =
            tokio::try_join!(open(Lane::Heartbeat), open(Lane::Data), open(Lane::Bulk))?;
        let (seen, mut readers) = (control.seen, JoinSet::new());
        let mut read = |opened: OpenStream, runtime: &Handle| {
            readers.spawn_on(opened.stream.clone().read(opened.answers), runtime);
            opened.stream
        };
        let streams = [
            read(control, &Handle::current()),
            read(heartbeat, &attempt.shared_runtime),
            read(data, &attempt.shared_runtime),
            read(bulk, &attempt.shared_runtime),
        ];
        Ok((Arc::new(Self { streams, shown: attempt.shown.clone(), seen }), Readers(readers)))
    }

    /// Sends a call. A forwarded call moves to the bulk lane if its author has too much on the data lane.
    pub(crate) async fn begin(
        &self,
        mut lane: Lane,
        body: channel_request::Body,
    ) -> Result<Pending, CallError> {
        let request = ChannelRequest { call: 0, body: Some(body) };
        let bytes = request.encoded_len();
        if bytes > limits::PEER_MESSAGE_BYTES_MAX {
            return Err(unreachable(format!(
                "the message exceeds the limit of {} bytes",
                limits::PEER_MESSAGE_BYTES_MAX
            )));
        }
        if let Some(author) = author_of(&request).filter(|_| lane == Lane::Data) {
            let waiting = self.streams[lane as usize].waiting.lock();
            if waiting.share_of(author).bytes + bytes > limits::PEER_DATA_BYTES_MAX {
                lane = Lane::Bulk;
            }
        }
        self.streams[lane as usize].begin(request, bytes).await
    }

    /// Stops accepting calls, and waits for all appends to complete.
    pub(crate) async fn settle(&self, readers: &mut Readers) -> DrainState {
        self.set_accepting(false);
        let until = Instant::now() + limits::PEER_SETTLE_TIMEOUT;
        while self.any(|waiting| !waiting.appends.is_empty()) {
            if Instant::now() >= until {
                self.set_accepting(true);
                return DrainState::NotYet;
            }
            if let Ok(why) = timeout(Duration::from_millis(5), readers.ended()).await {
                return DrainState::Ended(why);
            }
        }
        DrainState::Yes
    }

    /// Closes the streams once the pending calls complete.
    pub(crate) async fn drain(self: Arc<Self>, mut readers: Readers) {
        let answered = async {
            while self.any(|waiting| !waiting.calls.is_empty()) {
                if timeout(Duration::from_millis(50), readers.ended()).await.is_ok() {
                    return;
                }
            }
        };
        let _in_time = timeout(limits::PEER_DRAIN_TIMEOUT, answered).await;
        self.close();
    }

    /// Fails all waiting and later calls.
    pub(crate) fn close(&self) {
        for stream in &self.streams {
            stream.closed.cancel();
            let mut waiting = stream.waiting.lock();
            waiting.closed = true;
            waiting.calls.clear();
        }
    }

    fn set_accepting(&self, accepts: bool) {
        for stream in &self.streams {
            stream.waiting.lock().closed = !accepts;
        }
    }

    fn any(&self, condition: impl Fn(&Waiters) -> bool) -> bool {
        self.streams.iter().any(|stream| condition(&stream.waiting.lock()))
    }
}

fn author_of(request: &ChannelRequest) -> Option<Thumbprint> {
    let Some(channel_request::Body::Forward(forward)) = &request.body else { return None };
    Thumbprint::from_bytes(&forward.author).ok()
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
    /// The author and size of in-flight forwarded calls, including those whose callers have stopped waiting.
    forwards: BTreeMap<u64, (Thumbprint, usize)>,
    shares: BTreeMap<Thumbprint, Share>,
    closed: bool,
}

/// The in-flight forwarded calls of one author.
#[derive(Clone, Copy, Default)]
struct Share {
    calls: usize,
    bytes: usize,
}

impl Waiters {
    fn share_of(&self, author: Thumbprint) -> Share {
        self.shares.get(&author).copied().unwrap_or_default()
    }

    fn register(
        &mut self,
        request: &ChannelRequest,
        bytes: usize,
    ) -> Result<(u64, oneshot::Receiver<Answer>), CallError> {
        if self.closed {
            return Err(unreachable("the channel closed"));
        }
        if self.calls.len().max(self.forwards.len()) >= limits::PEER_CALLS_MAX {
            return Err(unreachable("too many pending calls to this peer"));
        }
        let author = author_of(request);
        if let Some(author) = author {
            let (own, used) = (self.share_of(author).calls + 1, self.forwards.len() + 1);
            if !limits::is_fair_share(own, used, limits::PEER_FORWARDS_SERVED_MAX) {
                return Err(unreachable("too many pending calls of this certificate to this peer"));
            }
        }
        let (sender, answer) = oneshot::channel();
        self.last_call += 1;
        let call = self.last_call;
        self.calls.insert(call, sender);
        if matches!(request.body, Some(channel_request::Body::Append(_))) {
            self.appends.insert(call);
        }
        if let Some(author) = author {
            self.forwards.insert(call, (author, bytes));
            let share = self.shares.entry(author).or_default();
            *share = Share { calls: share.calls + 1, bytes: share.bytes + bytes };
        }
        Ok((call, answer))
    }

    fn complete(&mut self, call: u64, answer: Answer) {
        self.appends.remove(&call);
        if let Some((author, bytes)) = self.forwards.remove(&call)
            && let Some(share) = self.shares.remove(&author).filter(|share| share.calls > 1)
        {
            self.shares
                .insert(author, Share { calls: share.calls - 1, bytes: share.bytes - bytes });
        }
        // If the caller gave up, it has removed its call number and the response is dropped.
        if let Some(caller) = self.calls.remove(&call) {
            let _ = caller.send(answer);
        }
    }
}

/// One open stream, on a connection of its own.
struct Stream {
    frames: mpsc::Sender<Frame>,
    bytes: Arc<Semaphore>,
    waiting: Mutex<Waiters>,
    closed: CancellationToken,
}

struct OpenStream {
    stream: Arc<Stream>,
    answers: tonic::Streaming<ChannelResponse>,
    seen: Option<Thumbprint>,
}

impl Stream {
    async fn open(attempt: Attempt, lane: Lane) -> io::Result<OpenStream> {
        let opened = timeout(limits::PEER_CONNECT_TIMEOUT, Self::connect(attempt, lane)).await;
        opened.map_err(|_| io::Error::other("no response"))?
    }

    async fn connect(attempt: Attempt, lane: Lane) -> io::Result<OpenStream> {
        let Attempt { identity, target, expected, shown, renews, .. } = attempt;
        let (connection, seen) = connect_seen(&target.address, shown, &expected, lane).await?;
        let (frames, queue) = mpsc::channel(limits::PEER_QUEUE_FRAMES_MAX);
        let hello = Hello { renews, lane: peer::Lane::from(lane).into(), ..identity.hello() };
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
        check_hello(first, &identity, &target).map_err(io::Error::other)?;
        let stream = Arc::new(Self {
            frames,
            bytes: Arc::new(Semaphore::new(limits::PEER_QUEUE_BYTES_MAX)),
            waiting: Mutex::default(),
            closed: CancellationToken::new(),
        });
        Ok(OpenStream { stream, answers, seen })
    }

    async fn begin(
        self: &Arc<Self>,
        mut request: ChannelRequest,
        length: usize,
    ) -> Result<Pending, CallError> {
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
        let (call, answer) = self.waiting.lock().register(&request, length)?;
        request.call = call;
        CALLS_SENT.fetch_add(1, Ordering::Relaxed);
        slot.send(Frame { request, _bytes: bytes });
        Ok(Pending { call, answer, stream: self.clone() })
    }

    /// Passes responses to their callers until the stream closes. Returns the reason for the closure.
    async fn read(self: Arc<Self>, mut answers: tonic::Streaming<ChannelResponse>) -> &'static str {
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
            waiting.complete(call, answer);
        }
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
    stream: Arc<Stream>,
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
        self.stream.waiting.lock().calls.remove(&self.call);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_certificate_cannot_take_all_forwarding_slots() {
        let mut waiters = Waiters::default();
        let fill = |waiters: &mut Waiters, author: u8| {
            let forward = peer::ForwardRequest { author: vec![author; 32], ..Default::default() };
            let body = Some(channel_request::Body::Forward(forward));
            let request = ChannelRequest { call: 0, body };
            std::iter::from_fn(|| waiters.register(&request, 100).ok()).count()
        };
        let slots = limits::PEER_FORWARDS_SERVED_MAX;
        assert_eq!([1, 2].map(|author| fill(&mut waiters, author)), [slots / 2, slots / 4]);
        for call in 1..=waiters.last_call {
            waiters.complete(call, Err(peer::PeerError::default()));
        }
        assert!(waiters.shares.is_empty());
    }
}
