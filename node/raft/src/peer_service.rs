//! The server side of the peer protocol: which peers are admitted, and how their frames are validated and handled.
//!
//! 1. The connection's certificate and the first frame (Hello) must match a current member.
//! 2. Membership is rechecked for every frame. A removed member's stream is closed.
//! 3. A frame is validated completely before openraft gets any of it: votes must belong to the sender, entries must be
//!    contiguous, and snapshots must be complete and have the announced digest.
//! 4. Each group's appends are processed in arrival order. All other calls are served concurrently, up to a limit.
//!
//! A frame that violates rule 3 is rejected with `KIND_MALFORMED`. An out-of-order frame, such as a second Hello,
//! closes the stream.

use std::{
    collections::{BTreeMap, VecDeque},
    future::Future,
    pin::pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use async_trait::async_trait;
use futures::StreamExt as _;
use openraft::{
    EntryPayload,
    async_runtime::watch::WatchReceiver as _,
    errors::Fatal,
    raft::{AppendEntriesRequest, StreamAppendError, StreamAppendResult},
};
use parking_lot::Mutex;
use rookery_base::{
    cpu::{self, Account},
    names::{GroupId, NodeId, Thumbprint},
};
use rookery_pki::tls::PeerCertificate;
use rookery_proto::peer::v1::{
    self as peer, ChannelRequest, ChannelResponse, Hello, InstallSnapshotRequest,
    InstallSnapshotResponse, channel_request, channel_response,
    install_snapshot_request::Part,
    peer_error::Kind as ErrorKind,
    peer_service_server::{PeerService as Service, PeerServiceServer},
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
    task::JoinSet,
    time::{interval, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming, metadata::MetadataValue, server::NamedService};

use super::{
    fence::Fence,
    snapshot::{self, Snapshot, SnapshotData, SnapshotSink},
};
use crate::{
    channel::SEEN_FOLDER,
    folder_age::{Ages, KnownFolder},
    handle::Raft,
    lane::Lane,
    lease::ReadLease,
    limits,
    types::{
        Entry, Malformed, PROTOCOL_VERSION, SnapshotMeta, Types, Vote, append_from, log_id_from,
        log_id_to, snapshot_meta_from, vote_from, vote_to,
    },
};

/// Why a peer was refused. The reason is logged locally, and sent to the peer only if its data folder was rolled back.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerRefusal {
    /// No member has this certificate.
    #[error("the peer's certificate does not belong to a cluster member")]
    NotAMember,
    /// The Hello names a different cluster.
    #[error("the peer claims to belong to another cluster")]
    OtherCluster,
    /// The node named in the Hello does not own the certificate.
    #[error("the peer's node ID does not match its certificate")]
    OtherNode,
    /// The node's data folder is not the one that the cluster knows.
    #[error("the peer is using a different data folder from the one it joined the cluster with")]
    OtherIncarnation,
    /// This node does not belong to a cluster.
    #[error("this node does not belong to a cluster")]
    NotFormed,
    /// The node's data folder was rolled back to an older copy.
    #[error("the peer's data folder was rolled back to an older copy (last known state: {0})")]
    RolledBack(KnownFolder),
}

/// The callbacks from the peer service into the node.
#[async_trait]
pub trait PeerHandler: Send + Sync + 'static {
    /// Returns the Raft handle of a group, or `None` if this node does not hold it.
    fn raft(&self, group: GroupId) -> Option<Raft>;
    /// Returns the fence of a group, or `None` if this node does not hold it.
    fn fence(&self, _group: GroupId) -> Option<Fence> {
        Some(Fence::default())
    }
    /// Returns the read lease of a group, or `None` if the group has no lease or this node does not hold it.
    fn lease(&self, group: GroupId) -> Option<Arc<ReadLease>>;
    /// Same as [`Self::read_index`], if this node can answer at once under its lease.
    fn leased_read_index(&self, _group: GroupId) -> Option<u64> {
        None
    }
    /// Returns whether any current member has this certificate. Called before reading anything from the peer.
    fn is_member(&self, thumbprint: &Thumbprint) -> bool;
    /// Returns the node if this certificate belongs to a current member and Hello matches it (cluster, node,
    /// incarnation).
    ///
    /// # Errors
    /// A [`PeerRefusal`] if the peer is not admitted. The reason is logged.
    fn admit(&self, thumbprint: &Thumbprint, hello: &Hello) -> Result<NodeId, PeerRefusal>;
    /// Returns whether the node is still a member with this certificate. Called for every frame, so it must be cheap.
    fn still_member(&self, node: NodeId, thumbprint: &Thumbprint) -> bool;
    /// Called for every peer that is refused.
    fn refused(&self, thumbprint: &Thumbprint, why: &PeerRefusal);
    /// Returns this node's own Hello.
    fn hello(&self) -> Hello;
    /// Returns the index that must be applied before a linearizable read. Called on the group's leader.
    async fn read_index(&self, group: GroupId) -> Result<u64, peer::PeerError>;
    /// Handles a freshness request (see `freshness`). Called on the cluster group's leader.
    async fn freshness(
        &self,
        from: NodeId,
        request: peer::FreshnessRequest,
    ) -> Result<peer::FreshnessResponse, peer::PeerError>;
    /// Responds once this node's cluster group has applied an index.
    async fn confirm(
        &self,
        request: peer::ConfirmRequest,
    ) -> Result<peer::ConfirmResponse, peer::PeerError>;
    /// Returns the hash of one record of the audit chain.
    async fn audit_hash(
        &self,
        request: peer::AuditHashRequest,
    ) -> Result<peer::AuditHashResponse, peer::PeerError>;
    /// Serves a client's call that another node forwarded.
    async fn forward(&self, from: NodeId, request: peer::ForwardRequest) -> peer::ForwardResponse;
    /// Returns this node's status.
    async fn status(&self) -> peer::StatusResponse;
    /// Returns this node's health and the databases that it leads.
    async fn load(&self) -> Result<peer::LoadResponse, peer::PeerError>;
    /// Transfers leadership of a database, at the request of the cluster's leader.
    async fn yield_leadership(
        &self,
        from: NodeId,
        request: peer::YieldRequest,
    ) -> Result<(), peer::PeerError>;
    /// Records the folder age that a peer reported, for rollback detection.
    fn folder_age(&self, from: NodeId, request: &peer::FolderAgeRequest);
    /// Records that a leader sent a heartbeat, an append or a presence message.
    fn heard_leader(&self, node: NodeId);
    /// Returns whether this candidate's pre-vote is refused because the group is idle and its leader is alive.
    fn refuses_pre_vote(&self, group: GroupId, candidate: NodeId) -> bool;
    /// Returns whether this node accepts entries for a group. False while this node's disk has no space for them.
    /// `commands` is true if any of the entries is a command.
    fn takes_entries(&self, group: GroupId, commands: bool) -> bool;
    /// Returns the sink for a snapshot of a group, or `None` if this node does not hold the group or cannot store a
    /// snapshot.
    fn snapshot_sink(&self, group: GroupId) -> Option<SnapshotSink>;
    /// Handles a probe, in which a node with an empty data folder asks whether the cluster has been formed.
    ///
    /// # Errors
    /// Returns a gRPC status for the caller if the probe is refused.
    fn probe(
        &self,
        thumbprint: &Thumbprint,
        request: peer::ProbeRequest,
    ) -> Result<peer::ProbeResponse, Status>;
}

/// Returns an error that tells a peer why its call failed.
#[must_use]
pub fn peer_error(kind: ErrorKind, message: impl Into<String>) -> peer::PeerError {
    peer::PeerError { kind: kind.into(), message: message.into(), leader_id: 0 }
}

/// Returns the peer service for the listener. Requests must carry the connection's [`PeerCertificate`] as an extension.
///
/// Anybody with a certificate may send a probe, so probes have a lower size limit than messages from members.
pub fn service<H: PeerHandler>(handler: Arc<H>) -> Peers<H> {
    let service = Arc::new(PeerService {
        handler,
        streams: Mutex::default(),
        installs: Arc::new(Semaphore::new(limits::SNAPSHOTS_RECEIVED_MAX)),
    });
    let bounded = |bytes_max| {
        PeerServiceServer::from_arc(service.clone())
            .max_decoding_message_size(bytes_max)
            .max_encoding_message_size(bytes_max)
    };
    Peers {
        members: bounded(limits::PEER_MESSAGE_BYTES_MAX),
        anybody: bounded(limits::PROBE_BYTES_MAX),
    }
}

/// The peer service, with per-method message size limits.
pub struct Peers<H> {
    members: PeerServiceServer<PeerService<H>>,
    anybody: PeerServiceServer<PeerService<H>>,
}

impl<H> Clone for Peers<H> {
    fn clone(&self) -> Self {
        Self { members: self.members.clone(), anybody: self.anybody.clone() }
    }
}

impl<H: PeerHandler> NamedService for Peers<H> {
    const NAME: &'static str = <PeerServiceServer<PeerService<H>> as NamedService>::NAME;
}

impl<H: PeerHandler, B> tower::Service<http::Request<B>> for Peers<H>
where
    PeerServiceServer<PeerService<H>>: tower::Service<http::Request<B>>,
{
    type Response =
        <PeerServiceServer<PeerService<H>> as tower::Service<http::Request<B>>>::Response;
    type Error = <PeerServiceServer<PeerService<H>> as tower::Service<http::Request<B>>>::Error;
    type Future = <PeerServiceServer<PeerService<H>> as tower::Service<http::Request<B>>>::Future;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        ready!(self.members.poll_ready(context))?;
        self.anybody.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<B>) -> Self::Future {
        // Member-only methods check the certificate before they read a message, so they have the higher limit. All
        // other paths have the lower limit.
        let path = request.uri().path();
        if path.ends_with("/Channel") || path.ends_with("/InstallSnapshot") {
            return self.members.call(request);
        }
        self.anybody.call(request)
    }
}

/// The peer service.
pub struct PeerService<H> {
    handler: Arc<H>,
    /// Each member's streams. Opening a new stream closes the previous one of its lane.
    streams: Mutex<BTreeMap<(NodeId, peer::Lane), CancellationToken>>,
    installs: Arc<Semaphore>,
}

impl<H: PeerHandler> PeerService<H> {
    fn member<T>(&self, request: &Request<T>) -> Result<PeerCertificate, Status> {
        let certificate = certificate(request)?;
        if self.handler.is_member(&certificate.thumbprint) {
            return Ok(certificate);
        }
        self.handler.refused(&certificate.thumbprint, &PeerRefusal::NotAMember);
        Err(Status::permission_denied("the caller is not a member of this cluster"))
    }

    fn admit(&self, certificate: &PeerCertificate, hello: &Hello) -> Result<NodeId, Status> {
        if hello.version != PROTOCOL_VERSION {
            return Err(Status::failed_precondition("unsupported peer protocol version"));
        }
        let thumbprint = &certificate.thumbprint;
        self.handler.admit(thumbprint, hello).map_err(|why| {
            self.handler.refused(thumbprint, &why);
            let mut status =
                Status::permission_denied("the caller is not a member of this cluster");
            // The reason is shown only to a peer that has a member's certificate.
            if let PeerRefusal::RolledBack(seen) = &why {
                let proof = MetadataValue::from_bytes(&Ages::proof(seen));
                status.metadata_mut().insert_bin(SEEN_FOLDER, proof);
            }
            status
        })
    }

    /// Closes a node's previous stream. If the certificate changed, pending calls get a grace period to finish.
    /// Otherwise the stream closes immediately.
    fn supersede(&self, node: NodeId, lane: peer::Lane, renews: bool) -> CancellationToken {
        let ends = CancellationToken::new();
        let older = self.streams.lock().insert((node, lane), ends.clone());
        match older {
            Some(older) if renews => {
                tokio::spawn(async move {
                    tokio::time::sleep(limits::PEER_DRAIN_TIMEOUT).await;
                    older.cancel();
                });
            }
            Some(older) => older.cancel(),
            None => {}
        }
        ends
    }
}

fn certificate<T>(request: &Request<T>) -> Result<PeerCertificate, Status> {
    let certificate = request.extensions().get::<PeerCertificate>().cloned();
    certificate.ok_or_else(|| Status::unauthenticated("a certificate is required"))
}

async fn next_message<T>(messages: &mut Streaming<T>, limit: Duration) -> Result<T, Status> {
    match timeout(limit, messages.message()).await {
        Ok(message) => message?.ok_or_else(|| Status::invalid_argument("the stream ended early")),
        Err(_) => Err(Status::deadline_exceeded("timed out waiting for a message")),
    }
}

#[tonic::async_trait]
impl<H: PeerHandler> Service for PeerService<H> {
    type ChannelStream = ReceiverStream<Result<ChannelResponse, Status>>;

    async fn channel(
        &self,
        request: Request<Streaming<ChannelRequest>>,
    ) -> Result<Response<Self::ChannelStream>, Status> {
        let certificate = self.member(&request)?;
        let mut frames = request.into_inner();
        let first = next_message(&mut frames, limits::HANDSHAKE_TIMEOUT).await?;
        let ChannelRequest { call: 0, body: Some(channel_request::Body::Hello(hello)) } = first
        else {
            return Err(Status::invalid_argument("the first message on a channel must be Hello"));
        };
        let node = self.admit(&certificate, &hello)?;
        let (lane, renews) = (hello.lane(), hello.renews);
        let (answers, receiver) = mpsc::channel(limits::PEER_QUEUE_FRAMES_MAX);
        let hello = channel_response::Body::Hello(self.handler.hello());
        let _ = answers.try_send(Ok(ChannelResponse { call: 0, body: Some(hello) })); // The queue is empty.
        let session = Session {
            handler: self.handler.clone(),
            node,
            thumbprint: certificate.thumbprint,
            answers,
            groups: BTreeMap::new(),
            tasks: JoinSet::new(),
            control: Arc::new(Semaphore::new(limits::PEER_CONTROL_SERVED_MAX)),
            forwards: Arc::new(Semaphore::new(limits::PEER_FORWARDS_SERVED_MAX)),
        };
        let ends = self.supersede(node, lane, renews);
        tokio::spawn(session.run(frames, ends));
        Ok(Response::new(ReceiverStream::new(receiver)))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<InstallSnapshotRequest>>,
    ) -> Result<Response<InstallSnapshotResponse>, Status> {
        let certificate = self.member(&request)?;
        let mut messages = request.into_inner();
        let first = next_message(&mut messages, limits::HANDSHAKE_TIMEOUT).await?;
        let Some(Part::Header(header)) = first.part else {
            return Err(Status::invalid_argument("the first message must be the snapshot header"));
        };
        let hello = header.hello.as_ref();
        let hello = hello.ok_or_else(|| {
            Status::invalid_argument("the snapshot header is missing its Hello message")
        })?;
        let node = self.admit(&certificate, hello)?;
        let header = SnapshotHeader::parse(&header, node)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let _one_of_few = self
            .installs
            .clone()
            .try_acquire_owned()
            .map_err(|_| Status::resource_exhausted("too many concurrent snapshots"))?;
        let install = Install {
            handler: self.handler.clone(),
            node,
            thumbprint: certificate.thumbprint,
            header,
        };
        let vote = install.run(messages).await?;
        Ok(Response::new(InstallSnapshotResponse { vote: Some(vote_to(&vote)) }))
    }

    async fn probe(
        &self,
        request: Request<peer::ProbeRequest>,
    ) -> Result<Response<peer::ProbeResponse>, Status> {
        let certificate = certificate(&request)?;
        self.handler.probe(&certificate.thumbprint, request.into_inner()).map(Response::new)
    }
}

type Answers = mpsc::Sender<Result<ChannelResponse, Status>>;

/// A single stream from a member.
struct Session<H> {
    handler: Arc<H>,
    node: NodeId,
    thumbprint: Thumbprint,
    answers: Answers,
    groups: BTreeMap<GroupId, mpsc::Sender<Append>>,
    /// The tasks that serve this stream. They are aborted when it closes.
    tasks: JoinSet<()>,
    control: Arc<Semaphore>,
    forwards: Arc<Semaphore>,
}

impl<H: PeerHandler> Session<H> {
    async fn run(mut self, mut frames: Streaming<ChannelRequest>, ends: CancellationToken) {
        let answers = self.answers.clone();
        let outcome = tokio::select! {
            outcome = self.serve(&mut frames) => outcome,
            () = ends.cancelled() => Err(Status::aborted("this stream was closed because the peer opened a new one")),
            () = answers.closed() => Ok(()),
        };
        if let Err(status) = outcome {
            tracing::info!(peer = %self.node, why = status.message(), "peer stream ended");
            let _ = answers.try_send(Err(status)); // If the queue is full, the peer gets no reason.
        }
    }

    async fn serve(&mut self, frames: &mut Streaming<ChannelRequest>) -> Result<(), Status> {
        let mut reminder = interval(Duration::from_secs(1));
        loop {
            tokio::select! {
                biased;
                frame = frames.message() => {
                    let Some(frame) = frame? else { return Ok(()) };
                    self.check_member()?;
                    self.take(frame).await?;
                }
                Some(_) = self.tasks.join_next() => {}
                _ = reminder.tick() => self.check_member()?,
            }
        }
    }

    fn check_member(&self) -> Result<(), Status> {
        if self.handler.still_member(self.node, &self.thumbprint) {
            return Ok(());
        }
        Err(Status::permission_denied("the caller is not a member of this cluster"))
    }

    async fn take(&mut self, frame: ChannelRequest) -> Result<(), Status> {
        use channel_request::Body;
        let ChannelRequest { call, body } = frame;
        if call == 0 {
            return Err(Status::invalid_argument("the request is missing its call ID"));
        }
        if let Some(Body::ReadIndex(request)) = &body
            && let Some(index) = self.handler.leased_read_index(GroupId(request.group))
        {
            let response = channel_response::Body::ReadIndex(peer::ReadIndexResponse { index });
            answer(&self.answers, call, Ok(response)).await;
            return Ok(());
        }
        match body {
            None | Some(Body::Hello(_)) => {
                return Err(Status::invalid_argument(
                    "expected a request, but got an empty message or a second Hello",
                ));
            }
            Some(Body::Append(append)) => self.append(call, append).await,
            Some(Body::Forward(forward)) => {
                let (handler, node) = (self.handler.clone(), self.node);
                let bound = self.forwards.clone();
                let author = Thumbprint::from_bytes(&forward.author).ok();
                let account = (Lane::of_forward(&forward) != Lane::Control)
                    .then(|| Account::of(author.into()));
                let serving = cpu::begin_call(account, async move {
                    Ok(channel_response::Body::Forward(handler.forward(node, forward).await))
                });
                self.spawn(call, bound, cpu::metered(serving)).await;
            }
            Some(body) => {
                let (handler, node) = (self.handler.clone(), self.node);
                let bound = self.control.clone();
                self.spawn(call, bound, async move { control(&*handler, node, body).await }).await;
            }
        }
        Ok(())
    }

    async fn append(&mut self, call: u64, request: peer::AppendRequest) {
        let group = GroupId(request.group);
        let request = match check_append(self.node, request) {
            Ok(request) => request,
            Err(error) => return answer(&self.answers, call, Err(malformed(&error))).await,
        };
        self.handler.heard_leader(self.node);
        let is_command = |entry: &Entry| matches!(entry.payload, EntryPayload::Normal(_));
        let commands = request.entries.iter().any(is_command);
        if !self.handler.takes_entries(group, commands) {
            let error = peer_error(ErrorKind::Unspecified, "this node's disk is full");
            return answer(&self.answers, call, Err(error)).await;
        }
        if !self.handler.fence(group).is_some_and(|fence| fence.admits_leader(&request.vote)) {
            self.groups.remove(&group);
            return answer(&self.answers, call, Err(no_group(group))).await;
        }
        if let Some(lease) = self.handler.lease(group) {
            lease.promise(&request.vote);
        }
        let append = Append { call, request };
        let worker = match self.groups.get(&group) {
            Some(worker) if !worker.is_closed() => worker.clone(),
            _ => match self.handler.raft(group) {
                Some(raft) => self.start_appends(group, raft),
                None => return answer(&self.answers, call, Err(no_group(group))).await,
            },
        };
        if worker.try_send(append).is_err() {
            // Waiting here would also delay the heartbeats of all other groups.
            let error =
                peer_error(ErrorKind::Unspecified, "too many log replication requests are pending");
            answer(&self.answers, call, Err(error)).await;
        }
    }

    fn start_appends(&mut self, group: GroupId, raft: Raft) -> mpsc::Sender<Append> {
        let (sender, queue) = mpsc::channel(limits::PEER_APPENDS_TAKEN_MAX);
        self.tasks.spawn(feed_appends(raft, queue, self.answers.clone()));
        self.groups.insert(group, sender.clone());
        sender
    }

    async fn spawn(
        &mut self,
        call: u64,
        bound: Arc<Semaphore>,
        work: impl Future<Output = Result<channel_response::Body, peer::PeerError>> + Send + 'static,
    ) {
        let Ok(permit) = bound.try_acquire_owned() else {
            let error = peer_error(ErrorKind::Unspecified, "too many concurrent calls");
            return answer(&self.answers, call, Err(error)).await;
        };
        while self.tasks.try_join_next().is_some() {} // Reap finished tasks, as `serve` may be too busy to.
        let answers = self.answers.clone();
        self.tasks.spawn(async move {
            let _permit: OwnedSemaphorePermit = permit;
            let result = work.await;
            answer(&answers, call, result).await;
        });
    }
}

async fn answer(
    answers: &Answers,
    call: u64,
    result: Result<channel_response::Body, peer::PeerError>,
) {
    let body = Some(result.unwrap_or_else(channel_response::Body::Error));
    let _ = answers.send(Ok(ChannelResponse { call, body })).await; // The peer may be gone.
}

fn malformed(error: &Malformed) -> peer::PeerError {
    peer_error(ErrorKind::Malformed, error.to_string())
}

fn no_group(group: GroupId) -> peer::PeerError {
    peer_error(ErrorKind::NoGroup, format!("group {group} not found on this node"))
}

fn stopped(error: &dyn std::fmt::Display) -> peer::PeerError {
    tracing::debug!(%error, "received a call for a stopped group");
    peer_error(ErrorKind::Stopped, "the group has stopped on this node")
}

struct Append {
    call: u64,
    request: AppendEntriesRequest<Types>,
}

/// Passes a group's appends to openraft in arrival order, and responds in the same order. Does not wait for one append
/// to be durable before passing on the next. Runs until the stream closes or the group stops.
async fn feed_appends(raft: Raft, mut queue: mpsc::Receiver<Append>, answers: Answers) {
    while feed_until_rejected(&raft, &mut queue, &answers).await == FeedState::GoesOn {}
    // Respond to the remaining appends, or the leader would wait for them until it times out.
    queue.close();
    while let Some(Append { call, .. }) = queue.recv().await {
        answer(&answers, call, Err(stopped(&"the Raft group no longer accepts log entries"))).await;
    }
}

#[derive(PartialEq, Eq)]
enum FeedState {
    GoesOn,
    Ended,
}

/// Runs one openraft append stream, which ends at the first rejected append. Later appends already in the stream get no
/// result of their own, because the leader resends from the rejected one.
async fn feed_until_rejected(
    raft: &Raft,
    queue: &mut mpsc::Receiver<Append>,
    answers: &Answers,
) -> FeedState {
    let (feed, fed) = mpsc::channel(limits::PEER_APPENDS_PER_GROUP_MAX);
    let mut results = pin!(raft.stream_append(ReceiverStream::new(fed)));
    let mut calls = VecDeque::new();
    loop {
        let room = calls.len() < limits::PEER_APPENDS_PER_GROUP_MAX;
        let result = tokio::select! {
            biased;
            result = results.next(), if !calls.is_empty() => result,
            Some(Append { call, request }) = queue.recv(), if room => {
                calls.push_back(call);
                let _ = feed.send(request).await; // Never blocks. If the group has stopped, the results report it.
                continue;
            }
            else => return FeedState::Ended,
        };
        let accepted = matches!(result, Some(Ok(Ok(_))));
        let rejected = matches!(result, Some(Ok(Err(_))));
        if let Some(call) = calls.pop_front() {
            answer(answers, call, append_response(result)).await;
        }
        if !accepted {
            for call in calls {
                let error = peer_error(
                    ErrorKind::Unspecified,
                    "an earlier log replication request was rejected",
                );
                answer(answers, call, Err(error)).await;
            }
            return if rejected { FeedState::GoesOn } else { FeedState::Ended };
        }
    }
}

fn append_response(
    result: Option<Result<StreamAppendResult<Types>, Fatal<Types>>>,
) -> Result<channel_response::Body, peer::PeerError> {
    use peer::append_response::Result as Kind;
    let (kind, higher_vote) = match result {
        Some(Ok(Ok(_))) => (Kind::Success, None),
        Some(Ok(Err(StreamAppendError::Conflict(_)))) => (Kind::Conflict, None),
        Some(Ok(Err(StreamAppendError::HigherVote(vote)))) => {
            (Kind::HigherVote, Some(vote_to(&vote)))
        }
        Some(Err(error)) => return Err(stopped(&error)),
        None => return Err(stopped(&"the log replication stream ended")),
    };
    let response = peer::AppendResponse { result: kind.into(), matching: None, higher_vote };
    Ok(channel_response::Body::Append(response))
}

/// Serves the consensus calls whose order does not matter.
async fn control<H: PeerHandler>(
    handler: &H,
    node: NodeId,
    body: channel_request::Body,
) -> Result<channel_response::Body, peer::PeerError> {
    use channel_request::Body as Ask;
    use channel_response::Body as Answer;
    match body {
        Ask::Vote(request) => vote(handler, node, request, Round::Vote).await.map(Answer::Vote),
        Ask::PreVote(request) => {
            vote(handler, node, request, Round::PreVote).await.map(Answer::PreVote)
        }
        Ask::TransferLeader(request) => {
            transfer(handler, node, request).await.map(Answer::TransferLeader)
        }
        Ask::ReadIndex(request) => {
            let index = handler.read_index(GroupId(request.group)).await?;
            Ok(Answer::ReadIndex(peer::ReadIndexResponse { index }))
        }
        Ask::Freshness(request) => handler.freshness(node, request).await.map(Answer::Freshness),
        Ask::Confirm(request) => handler.confirm(request).await.map(Answer::Confirm),
        Ask::Status(peer::StatusRequest {}) => Ok(Answer::Status(handler.status().await)),
        Ask::AuditHash(request) => handler.audit_hash(request).await.map(Answer::AuditHash),
        Ask::Load(peer::LoadRequest {}) => handler.load().await.map(Answer::Load),
        Ask::YieldLeadership(request) => {
            handler.yield_leadership(node, request).await?;
            Ok(Answer::YieldLeadership(peer::YieldResponse {}))
        }
        Ask::FolderAge(request) => {
            handler.folder_age(node, &request);
            Ok(Answer::FolderAge(peer::FolderAgeResponse {}))
        }
        Ask::Presence(peer::PresenceRequest {}) => {
            handler.heard_leader(node);
            Ok(Answer::Presence(peer::PresenceResponse {}))
        }
        Ask::Hello(_) | Ask::Append(_) | Ask::Forward(_) => {
            Err(malformed(&Malformed("unexpected request type")))
        }
    }
}

#[derive(Clone, Copy)]
enum Round {
    Vote,
    PreVote,
}

async fn vote<H: PeerHandler>(
    handler: &H,
    node: NodeId,
    request: peer::VoteRequest,
    round: Round,
) -> Result<peer::VoteResponse, peer::PeerError> {
    let group = GroupId(request.group);
    let vote =
        check_vote(request.vote.as_ref(), node, CommitStatus::No).map_err(|e| malformed(&e))?;
    let request = openraft::raft::VoteRequest {
        vote,
        last_log_id: request.last_log_id.as_ref().map(log_id_from),
        leadership_transfer: request.leadership_transfer,
    };
    let raft = handler.raft(group).ok_or_else(|| no_group(group))?;
    if !handler.fence(group).is_some_and(|fence| fence.admits_candidate(request.last_log_id)) {
        return Err(no_group(group));
    }
    if matches!(round, Round::PreVote) && handler.refuses_pre_vote(group, node) {
        let vote = vote_to(&raft.metrics().borrow_watched().vote);
        return Ok(peer::VoteResponse { vote: Some(vote), granted: false, last_log_id: None });
    }
    // Get the lease first, because the group may be removed while openraft decides.
    let lease = handler.lease(group).filter(|_| matches!(round, Round::Vote));
    let is_transfer = request.leadership_transfer;
    let answer = match round {
        Round::Vote => raft.vote(request).await,
        Round::PreVote => raft.pre_vote(request).await,
    };
    let answer = answer.map_err(|error| stopped(&error))?;
    if let Some(lease) = lease.filter(|_| answer.vote_granted) {
        lease.release_vote(&vote, is_transfer).await;
    }
    Ok(peer::VoteResponse {
        vote: Some(vote_to(&answer.vote)),
        granted: answer.vote_granted,
        last_log_id: answer.last_log_id.as_ref().map(log_id_to),
    })
}

async fn transfer<H: PeerHandler>(
    handler: &H,
    node: NodeId,
    request: peer::TransferLeaderRequest,
) -> Result<peer::TransferLeaderResponse, peer::PeerError> {
    let group = GroupId(request.group);
    let from = check_vote(request.from_leader.as_ref(), node, CommitStatus::Yes)
        .map_err(|error| malformed(&error))?;
    let last_log_id = request.last_log_id.as_ref().map(log_id_from);
    let request = openraft::raft::TransferLeaderRequest::new(from, request.to_node, last_log_id);
    let raft = handler.raft(group).ok_or_else(|| no_group(group))?;
    let answer = raft.handle_transfer_leader(request).await.map_err(|error| stopped(&error))?;
    Ok(peer::TransferLeaderResponse { accepted: answer.is_ok() })
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum CommitStatus {
    Yes,
    No,
}

/// Checks that a vote belongs to the node that sends it, and that it has the expected type: a leader's vote is
/// committed, a candidate's vote is not.
fn check_vote(
    vote: Option<&rookery_proto::log::v1::Vote>,
    sender: NodeId,
    committed: CommitStatus,
) -> Result<Vote, Malformed> {
    let vote = vote.ok_or(Malformed("the Raft request is missing the `vote` field"))?;
    if vote.node_id != sender.0 {
        return Err(Malformed(
            "the node ID in the Raft request does not match the node that sent it",
        ));
    }
    if vote.committed != (committed == CommitStatus::Yes) {
        return Err(Malformed(
            "the sender's Raft role (leader or candidate) is wrong for this type of request",
        ));
    }
    Ok(vote_from(vote))
}

pub(crate) fn check_append(
    sender: NodeId,
    request: peer::AppendRequest,
) -> Result<AppendEntriesRequest<Types>, Malformed> {
    check_vote(request.vote.as_ref(), sender, CommitStatus::Yes)?;
    let append = append_from(request)?;
    let mut previous = append.prev_log_id;
    for entry in &append.entries {
        let index = previous.map_or(Some(0), |previous| previous.index.checked_add(1));
        if index != Some(entry.log_id.index) {
            return Err(Malformed("the log entries are not consecutive"));
        }
        if previous.is_some_and(|previous| previous.leader_id > entry.log_id.leader_id) {
            return Err(Malformed("the log entries have decreasing terms"));
        }
        previous = Some(entry.log_id);
    }
    if previous.is_some_and(|last| last.leader_id > append.vote.leader_id) {
        return Err(Malformed("a log entry comes from a newer leader than the sender"));
    }
    Ok(append)
}

struct SnapshotHeader {
    group: GroupId,
    vote: Vote,
    meta: SnapshotMeta,
}

impl SnapshotHeader {
    fn parse(header: &peer::SnapshotHeader, sender: NodeId) -> Result<Self, Malformed> {
        let vote = check_vote(header.vote.as_ref(), sender, CommitStatus::Yes)?;
        let meta = header.meta.as_ref().ok_or(Malformed("the snapshot has no metadata"))?;
        let meta = snapshot_meta_from(meta)?;
        snapshot::check_meta(&meta, &vote, None)
            .map_err(|_| Malformed("the snapshot has an invalid log position or membership"))?;
        Ok(Self { group: GroupId(header.group), vote, meta })
    }
}

/// A snapshot that is being received.
struct Install<H> {
    handler: Arc<H>,
    node: NodeId,
    thumbprint: Thumbprint,
    header: SnapshotHeader,
}

impl<H: PeerHandler> Install<H> {
    async fn run(self, messages: Streaming<InstallSnapshotRequest>) -> Result<Vote, Status> {
        let group = self.header.group;
        let missing =
            || Status::not_found("the group is not on this node or is busy with another snapshot");
        let raft = self.handler.raft(group).ok_or_else(missing)?;
        if !self.handler.fence(group).is_some_and(|fence| fence.admits_leader(&self.header.vote)) {
            return Err(missing());
        }
        self.check_against(&raft)?;
        let handler = self.handler.clone();
        let sink = blocking(move || Ok(handler.snapshot_sink(group))).await?.ok_or_else(missing)?;
        let data = self.receive(messages, sink).await?;
        // Check again, because more entries may have been committed during the transfer.
        self.check_against(&raft)?;
        let snapshot = Snapshot { meta: self.header.meta, snapshot: data };
        let answer = raft.install_full_snapshot(self.header.vote, snapshot).await;
        let answer = answer.map_err(|error| Status::unavailable(stopped(&error).message))?;
        Ok(answer.vote)
    }

    fn check_against(&self, raft: &Raft) -> Result<(), Status> {
        let committed = {
            let metrics = raft.metrics();
            let metrics = metrics.borrow_watched();
            metrics.cluster_committed.max(metrics.local_committed)
        };
        let SnapshotHeader { meta, vote, .. } = &self.header;
        snapshot::check_meta(meta, vote, committed.as_ref())
            .map_err(|error| Status::invalid_argument(error.to_string()))
    }

    /// Receives the chunks up to the trailer. Nothing is visible until the sink has verified the whole snapshot. If the
    /// transfer ends early, the sink is dropped, which deletes the chunks.
    async fn receive(
        &self,
        mut messages: Streaming<InstallSnapshotRequest>,
        mut sink: SnapshotSink,
    ) -> Result<SnapshotData, Status> {
        loop {
            match self.next_part(&mut messages).await? {
                Part::Header(_) => {
                    return Err(Status::invalid_argument("the snapshot header was sent twice"));
                }
                Part::Chunk(_) if !self.handler.takes_entries(self.header.group, true) => {
                    return Err(Status::resource_exhausted("this node's disk is full"));
                }
                Part::Chunk(chunk) => {
                    sink = blocking(move || sink.write(&chunk.data).map(|()| sink)).await?;
                }
                Part::Trailer(peer::SnapshotTrailer { chunks, digest }) => {
                    let meta = self.header.meta.clone();
                    return blocking(move || sink.finish(chunks, &digest, &meta)).await;
                }
            }
        }
    }

    async fn next_part(
        &self,
        messages: &mut Streaming<InstallSnapshotRequest>,
    ) -> Result<Part, Status> {
        let message = next_message(messages, limits::SNAPSHOT_IDLE_TIMEOUT).await?;
        if !self.handler.still_member(self.node, &self.thumbprint) {
            return Err(Status::permission_denied("the caller is not a member of this cluster"));
        }
        message.part.ok_or_else(|| {
            Status::invalid_argument("the snapshot stream contains an empty message")
        })
    }
}

/// Runs disk work on a thread that may block.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, snapshot::Error> + Send + 'static,
) -> Result<T, Status> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|_| Status::unavailable("stopping"))?.map_err(|error| match error {
        snapshot::Error::Refused(_) | snapshot::Error::Superseded => {
            tracing::warn!(%error, "discarding a received snapshot");
            Status::data_loss(error.to_string())
        }
        snapshot::Error::Storage(_) => {
            tracing::error!(%error, "failed to store a snapshot");
            Status::unavailable("the snapshot cannot be stored")
        }
    })
}
