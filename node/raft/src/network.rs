//! openraft's network for one group: pipelines appends over the shared channel, and sends snapshots separately.
//!
//! A slow follower must not be given even more work. The channel is reliable: either an unacknowledged append is still
//! being processed, or the channel closes and reports an error. Sending the append again would only slow the follower
//! down further. Therefore:
//!
//! 1. The timeout [`limits::PEER_APPEND_TIMEOUT`] restarts with each response, no matter how long ago the append was
//!    sent.
//! 2. A pipeline starts with a single append, and sends more only after the first response. So if the previous pipeline
//!    ended with an error, the follower gets at most one duplicate of an append per timeout, and acknowledges it as
//!    soon as the original is stored.
//! 3. The bytes in flight are limited.
//!
//! Heartbeats have a lane of their own. A database's appends use the data lane while they are small, and otherwise the
//! bulk lane. A pipeline changes its lane only when nothing is in flight, so appends never overtake each other.
//!
//! Every append carries the commit position, and openraft sends an empty one if there are no new entries. In database
//! groups, a new position is withheld for up to [`limits::COMMIT_NOTICE_DELAY`], unless a read needs it. A follower then
//! applies several entries in one run, and most empty appends are never sent ([`Requests`], ADR 61).

use std::{
    collections::VecDeque,
    future::Future,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures::{Stream, StreamExt as _, stream};
use openraft::{
    OptionalSend, RPCTypes, RaftNetworkFactory, RaftNetworkV2, StorageError,
    alias::{ErrorSourceOf, SnapshotOf},
    base::{BoxFuture, BoxStream},
    errors::{
        ErrorSource as _, NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable,
    },
    network::{Backoff, RPCOption},
    raft::{
        AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendError,
        StreamAppendResult, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
        VoteResponse,
    },
};
use prost::Message as _;
use rookery_base::{
    fault_point,
    names::{GroupId, NodeId},
};
use rookery_proto::peer::v1::{
    self as peer, InstallSnapshotRequest, channel_request, channel_response,
    install_snapshot_request::Part,
};
use tokio::{
    sync::{Notify, mpsc},
    time::{Instant, sleep_until, timeout, timeout_at},
};
use tokio_stream::wrappers::ReceiverStream;

use super::{
    log_compaction::SnapshotTransfers,
    snapshot::{self, SnapshotData, SnapshotSource},
};
use crate::{
    channel::{self, CallError, Channel, Channels, Pending},
    confirmations::{Confirmations, Stamp},
    lane::Lane,
    lease::ReadLease,
    limits,
    types::{
        LogId, Member, Types, Vote, append_to, log_id_from, log_id_to, snapshot_meta_to, vote_from,
        vote_to,
    },
};

/// openraft's network factory for one group.
#[derive(Clone)]
pub struct GroupNetwork {
    channels: Arc<Channels>,
    group: GroupId,
    snapshots: SnapshotTransfers,
    append_timeout: Duration,
    notices: CommitNotices,
    lease: Option<Arc<ReadLease>>,
    confirmations: Arc<Confirmations>,
}

/// A handle for flushing delayed commit notices.
#[derive(Clone, Default)]
pub struct CommitNotices(Arc<Demand>);

#[derive(Default)]
struct Demand {
    /// The highest index that a follower has needed.
    index: AtomicU64,
    raised: Notify,
}

impl CommitNotices {
    /// Delays no commit notice until the followers know of `index`, because one of them needs it to serve a read.
    pub fn release(&self, index: u64) {
        if self.0.index.fetch_max(index, Ordering::SeqCst) < index {
            self.0.raised.notify_waiters();
        }
    }

    /// Returns whether a follower needs more than the position that was `announced`.
    fn is_needed(&self, announced: Option<LogId>) -> bool {
        self.0.index.load(Ordering::SeqCst) > announced.map_or(0, |id| id.index)
    }

    async fn needed(&self, announced: Option<LogId>) {
        loop {
            let raised = self.0.raised.notified();
            if self.is_needed(announced) {
                return;
            }
            raised.await;
        }
    }
}

impl GroupNetwork {
    /// Creates the network factory for `group` on top of the node's channels. Snapshot recipients are recorded in
    /// `snapshots`.
    #[must_use]
    pub fn new(channels: Arc<Channels>, group: GroupId, snapshots: SnapshotTransfers) -> Self {
        let append_timeout = limits::PEER_APPEND_TIMEOUT;
        Self {
            channels,
            group,
            snapshots,
            append_timeout,
            notices: CommitNotices::default(),
            lease: None,
            confirmations: Arc::default(),
        }
    }

    /// Returns the factory for a group with a read lease. The peer service must use the same one.
    #[must_use]
    pub fn with_lease(self, lease: Option<Arc<ReadLease>>) -> Self {
        Self { lease, ..self }
    }

    /// Returns the handle for flushing this group's delayed commit notices.
    #[must_use]
    pub fn notices(&self) -> CommitNotices {
        self.notices.clone()
    }

    /// Returns the record of this group's quorum rounds.
    #[must_use]
    pub fn confirmations(&self) -> Arc<Confirmations> {
        self.confirmations.clone()
    }

    /// Returns the factory with a different append timeout.
    #[cfg(test)]
    pub(crate) fn with_append_timeout(self, append_timeout: Duration) -> Self {
        Self { append_timeout, ..self }
    }
}

impl RaftNetworkFactory<Types> for GroupNetwork {
    type Network = Network;

    /// The address and certificates of a member come from [`Channels::set_member`], not from here. A removed member is
    /// therefore disconnected even in groups that have not applied the removal yet.
    async fn new_client(&mut self, target: u64, _: &Member) -> Network {
        Network {
            channels: self.channels.clone(),
            group: self.group,
            target: NodeId(target),
            snapshots: self.snapshots.clone(),
            append_timeout: self.append_timeout,
            notices: self.notices.clone(),
            lease: self.lease.clone(),
            confirmations: self.confirmations.clone(),
            lane: Lane::Data.in_group(self.group.0),
        }
    }

    async fn new_heartbeat_client(&mut self, target: u64, member: &Member) -> Network {
        let lane = Lane::Heartbeat.in_group(self.group.0);
        Network { lane, ..self.new_client(target, member).await }
    }
}

/// One group's network client for one member.
pub struct Network {
    channels: Arc<Channels>,
    group: GroupId,
    target: NodeId,
    snapshots: SnapshotTransfers,
    append_timeout: Duration,
    notices: CommitNotices,
    lease: Option<Arc<ReadLease>>,
    confirmations: Arc<Confirmations>,
    /// The lane for small appends.
    lane: Lane,
}

type RpcError = RPCError<Types>;

impl Network {
    fn channel(&self) -> Result<Arc<Channel>, CallError> {
        self.channels
            .peer(self.target)
            .ok_or_else(|| CallError::Unreachable("the peer is not a member of the cluster".into()))
    }

    async fn call(
        &self,
        action: RPCTypes,
        body: channel_request::Body,
        limit: Duration,
    ) -> Result<channel_response::Body, RpcError> {
        let answer = async { self.channel()?.call(body, Instant::now() + limit).await };
        answer.await.map_err(|error| self.rpc_error(error, action, limit))
    }

    fn rpc_error(&self, error: CallError, action: RPCTypes, limit: Duration) -> RpcError {
        match error {
            CallError::Timeout => RPCError::Timeout(openraft::errors::Timeout {
                action,
                id: self.channels.identity().node_id.0,
                target: self.target.0,
                timeout: limit,
            }),
            CallError::Closed => RPCError::Network(NetworkError::new(&error)),
            // The peer would refuse an immediate retry too, so openraft must back off as if the peer were unreachable.
            CallError::Unreachable(_) | CallError::Refused(_) => {
                RPCError::Unreachable(Unreachable::new(&error))
            }
        }
    }

    async fn ask_for_vote(
        &self,
        body: channel_request::Body,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RpcError> {
        let pre = matches!(body, channel_request::Body::PreVote(_));
        let answer = self.call(RPCTypes::Vote, body, option.soft_ttl()).await?;
        let ((channel_response::Body::PreVote(answer), true)
        | (channel_response::Body::Vote(answer), false)) = (answer, pre)
        else {
            return Err(malformed("unexpected response to a vote request"));
        };
        let vote = answer.vote.as_ref().map(vote_from);
        let vote =
            vote.ok_or_else(|| malformed("the peer's response is missing the `vote` field"))?;
        let last_log_id = answer.last_log_id.as_ref().map(log_id_from);
        Ok(VoteResponse::new(vote, last_log_id, answer.granted))
    }

    fn vote_request(&self, request: &VoteRequest<Types>) -> peer::VoteRequest {
        peer::VoteRequest {
            group: self.group.0,
            vote: Some(vote_to(&request.vote)),
            last_log_id: request.last_log_id.as_ref().map(log_id_to),
            leadership_transfer: request.leadership_transfer,
        }
    }
}

fn malformed(why: &'static str) -> RpcError {
    RPCError::Unreachable(Unreachable::from_string(why))
}

impl RaftNetworkV2<Types> for Network {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<Types>, RpcError> {
        if let Some(lease) = &self.lease {
            lease.note_announced(request.leader_commit);
        }
        let body = channel_request::Body::Append(append_to(self.group.0, &request));
        append_response_from(self.call(RPCTypes::AppendEntries, body, option.soft_ttl()).await?)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<StreamAppendResult<Types>, RpcError>>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        let pipeline = Pipeline {
            input: Requests::new(input, self),
            lane: self.lane,
            network: self,
            unsent: None,
            sent: VecDeque::new(),
            sent_bytes: 0,
            last_answer: None,
        };
        Box::pin(async move { Ok(pipeline.into_stream()) })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RpcError> {
        if let Some(lease) = &self.lease {
            lease.release_vote(&request.vote, request.leadership_transfer).await;
        }
        self.ask_for_vote(channel_request::Body::Vote(self.vote_request(&request)), option).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RpcError> {
        self.ask_for_vote(channel_request::Body::PreVote(self.vote_request(&request)), option).await
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RpcError> {
        if let Some(lease) = &self.lease {
            lease.give_up(request.from_leader());
        }
        let body = channel_request::Body::TransferLeader(peer::TransferLeaderRequest {
            group: self.group.0,
            from_leader: Some(vote_to(request.from_leader())),
            to_node: *request.to_node_id(),
            last_log_id: request.last_log_id().map(log_id_to),
        });
        let answer = self.call(RPCTypes::TransferLeader, body, option.soft_ttl()).await?;
        let channel_response::Body::TransferLeader(answer) = answer else {
            return Err(malformed("unexpected response to a leadership transfer"));
        };
        if answer.accepted {
            Ok(Ok(()))
        } else {
            Err(malformed("the peer declined the leadership transfer"))
        }
    }

    /// Sends the snapshot over a separate connection. The timeouts come from `limits`, because openraft's per-call
    /// timeout is unsuitable for a transfer of this size.
    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<Types, SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let (progress, limit) = (Arc::new(Notify::new()), limits::SNAPSHOT_STALL_TIMEOUT);
        let stalled = async { while timeout(limit, progress.notified()).await.is_ok() {} };
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = self.send_snapshot(vote, snapshot, progress.clone()) => sent,
            () = stalled => Err(self.rpc_error(CallError::Timeout, RPCTypes::InstallSnapshot, limit).into()),
        }
    }

    fn backoff(&self) -> Option<Backoff> {
        // The channel reconnects by itself. These backoff delays only prevent a group from retrying too often in the
        // meantime.
        let pauses = [50, 100, 200].map(Duration::from_millis).into_iter();
        Some(Backoff::new(pauses.chain(std::iter::repeat(Duration::from_millis(300)))))
    }
}

/// An encoded append.
struct UnsentAppend {
    previous: Option<LogId>,
    last: Option<LogId>,
    bytes: usize,
    body: peer::AppendRequest,
    stamp: Stamp,
}

impl UnsentAppend {
    fn new(network: &Network, request: &AppendEntriesRequest<Types>) -> Self {
        let previous = request.prev_log_id;
        let last = request.entries.last().map(|entry| entry.log_id).or(previous);
        let body = append_to(network.group.0, request);
        let sent = network.lease.as_ref().map(|lease| {
            lease.note_announced(request.leader_commit);
            lease.now()
        });
        let stamp = Stamp { vote: request.vote, round: network.confirmations.round(), sent };
        Self { previous, last, bytes: body.encoded_len(), body, stamp }
    }
}

/// An in-flight append.
struct InFlightAppend {
    previous: Option<LogId>,
    last: Option<LogId>,
    at: Instant,
    bytes: usize,
    answer: Pending,
    stamp: Stamp,
}

/// The appends that openraft wants to send, with delayed commit positions. openraft does not need responses to the
/// commit notices that are left out, because a response confirms all appends up to its position.
struct Requests<S> {
    /// `None` after the end of the stream.
    stream: Option<S>,
    /// Whether the first append has been yielded. That append shows whether the follower's log matches, so it is never
    /// delayed.
    begun: bool,
    /// The commit position in the last append that was yielded.
    announced: Option<LogId>,
    /// An empty append with the newest commit position, and the time at which it must be sent.
    held: Option<(AppendEntriesRequest<Types>, Instant)>,
    delay: Duration,
    notices: CommitNotices,
}

impl<S> Requests<S>
where
    S: Stream<Item = AppendEntriesRequest<Types>> + Unpin,
{
    fn new(stream: S, network: &Network) -> Self {
        // The cluster group's commit notices are not delayed, because changes such as revocations take effect on a node
        // only when the node applies them.
        let is_database = network.group != GroupId::CLUSTER;
        let delay = if is_database { limits::COMMIT_NOTICE_DELAY } else { Duration::ZERO };
        let notices = network.notices.clone();
        Self { stream: Some(stream), begun: false, announced: None, held: None, delay, notices }
    }

    fn has_ended(&self) -> bool {
        self.stream.is_none() && self.held.is_none()
    }

    /// Returns the next append to send, or `None` at the end. Cancel safe.
    async fn next(&mut self) -> Option<AppendEntriesRequest<Types>> {
        while let Some(stream) = &mut self.stream {
            let next = match self.held.as_ref().map(|(_, until)| *until) {
                None => stream.next().await,
                Some(until) => tokio::select! {
                    biased;
                    next = stream.next() => next,
                    () = self.notices.needed(self.announced) => break,
                    () = sleep_until(until) => break,
                },
            };
            let Some(request) = next else {
                self.stream = None;
                break;
            };
            if let Some(request) = self.withhold_commit(request) {
                return Some(request);
            }
        }
        let (notice, _) = self.held.take()?;
        self.announced = notice.leader_commit;
        Some(notice)
    }

    /// Returns the part of an append that is sent now, and holds the rest as a commit notice.
    fn withhold_commit(
        &mut self,
        mut request: AppendEntriesRequest<Types>,
    ) -> Option<AppendEntriesRequest<Types>> {
        let now = Instant::now();
        let until = self.held.take().map_or(now + self.delay, |(_, until)| until);
        let is_first = !std::mem::replace(&mut self.begun, true);
        let last = request.entries.last().map(|entry| entry.log_id);
        // Entries take the position along early, which saves the empty append.
        let is_due = if last.is_some() { now + self.delay / 2 >= until } else { now >= until };
        if is_first || is_due || self.notices.is_needed(self.announced) {
            self.announced = request.leader_commit;
            return Some(request);
        }
        if last.is_none() {
            self.held = Some((request, until));
            return None;
        }
        if request.leader_commit > self.announced {
            let leader_commit = std::mem::replace(&mut request.leader_commit, self.announced);
            let notice = AppendEntriesRequest {
                vote: request.vote,
                prev_log_id: last,
                entries: Vec::new(),
                leader_commit,
            };
            self.held = Some((notice, until));
        }
        Some(request)
    }
}

/// One group's in-flight appends. They are sent as soon as openraft provides them, and their responses are returned in
/// the same order.
struct Pipeline<'s, S> {
    network: &'s Network,
    input: Requests<S>,
    /// The lane of the appends in flight.
    lane: Lane,
    /// The next append, while it waits for room on the data lane.
    unsent: Option<UnsentAppend>,
    sent: VecDeque<InFlightAppend>,
    sent_bytes: usize,
    last_answer: Option<Instant>,
}

impl<'s, S> Pipeline<'s, S>
where
    S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
{
    fn into_stream(self) -> BoxStream<'s, Result<StreamAppendResult<Types>, RpcError>> {
        let stream = stream::unfold(Some(self), |pipeline| async move {
            let mut pipeline = pipeline?;
            let result = pipeline.next().await?;
            // After a conflict, a higher vote or an error, the remaining responses are irrelevant.
            let goes_on = matches!(result, Ok(Ok(_)));
            Some((result, goes_on.then_some(pipeline)))
        });
        Box::pin(stream)
    }

    /// Returns the next response, or `None` once the input has ended and no appends are in flight.
    async fn next(&mut self) -> Option<Result<StreamAppendResult<Types>, RpcError>> {
        loop {
            if let Err(error) = self.send().await {
                return Some(Err(self.error(error)));
            }
            let has_room = self.has_room();
            let (last_answer, limit) = (self.last_answer, self.network.append_timeout);
            let answer = self.sent.front_mut().map(|front| {
                let waited_since = last_answer.map_or(front.at, |last| last.max(front.at));
                timeout_at(waited_since + limit, &mut front.answer)
            });
            let is_open = has_room && !self.input.has_ended();
            let request = match (answer, is_open) {
                (None, false) => return None,
                (None, true) => self.input.next().await,
                (Some(answer), false) => {
                    let answer = answer.await.unwrap_or(Err(CallError::Timeout));
                    return Some(self.answered(answer));
                }
                (Some(answer), true) => tokio::select! {
                    biased;
                    answer = answer => {
                        return Some(self.answered(answer.unwrap_or(Err(CallError::Timeout))));
                    }
                    request = self.input.next() => request,
                },
            };
            self.unsent = request.map(|request| UnsentAppend::new(self.network, &request));
        }
    }

    /// Returns whether another append may be sent before the next response.
    fn has_room(&self) -> bool {
        let appends_max = match self.last_answer {
            Some(_) => limits::PEER_APPENDS_PER_GROUP_MAX,
            None => 1,
        };
        self.unsent.is_none()
            && self.sent.len() < appends_max
            && self.sent_bytes < limits::PEER_APPENDS_BYTES_PER_GROUP_MAX
    }

    /// Sends the next append, unless it must wait for responses on the data lane.
    async fn send(&mut self) -> Result<(), CallError> {
        let Some(unsent) = &self.unsent else { return Ok(()) };
        let is_large = self.sent_bytes + unsent.bytes > limits::PEER_DATA_BYTES_MAX;
        if self.sent.is_empty() {
            let usual = self.network.lane;
            self.lane = if is_large && usual == Lane::Data { Lane::Bulk } else { usual };
        }
        let unsent = self.unsent.take_if(|_| !(is_large && self.lane == Lane::Data));
        let Some(UnsentAppend { previous, last, bytes, body, stamp }) = unsent else {
            return Ok(());
        };
        let channel = self.network.channel()?;
        // Waits while the channel's queue is full.
        let begun = channel.begin(self.lane, channel_request::Body::Append(body));
        let begun = timeout(self.network.append_timeout, begun).await;
        let answer = begun.unwrap_or(Err(CallError::Timeout))?;
        self.sent.push_back(InFlightAppend {
            previous,
            last,
            at: Instant::now(),
            bytes,
            answer,
            stamp,
        });
        self.sent_bytes += bytes;
        Ok(())
    }

    fn answered(
        &mut self,
        answer: Result<channel_response::Body, CallError>,
    ) -> Result<StreamAppendResult<Types>, RpcError> {
        let Some(InFlightAppend { previous, last, bytes, stamp, .. }) = self.sent.pop_front()
        else {
            return Err(malformed("the response does not match any request"));
        };
        self.sent_bytes -= bytes;
        let answer = answer.map_err(|error| self.error(error))?;
        self.last_answer = Some(Instant::now());
        let response = append_response_from(answer)?;
        if !matches!(response, AppendEntriesResponse::HigherVote(_)) {
            self.network.confirmations.note(self.network.target.0, &stamp.vote, stamp.round);
        }
        if matches!(response, AppendEntriesResponse::Success)
            && let (Some(lease), Some(sent)) = (&self.network.lease, stamp.sent)
        {
            lease.note_accepted(self.network.target.0, &stamp.vote, sent);
        }
        Ok(match response {
            AppendEntriesResponse::Success => Ok(last),
            AppendEntriesResponse::PartialSuccess(matching) => {
                if matching > last || matching < previous {
                    return Err(malformed(
                        "the peer acknowledged an entry outside the range that was sent",
                    ));
                }
                Ok(matching)
            }
            AppendEntriesResponse::Conflict => {
                let conflict = previous.ok_or_else(|| {
                    malformed("the peer reported a conflict before the first log entry")
                })?;
                Err(StreamAppendError::Conflict(conflict))
            }
            AppendEntriesResponse::HigherVote(vote) => Err(StreamAppendError::HigherVote(vote)),
        })
    }

    fn error(&self, error: CallError) -> RpcError {
        self.network.rpc_error(error, RPCTypes::AppendEntries, self.network.append_timeout)
    }
}

fn append_response_from(
    answer: channel_response::Body,
) -> Result<AppendEntriesResponse<Types>, RpcError> {
    use peer::append_response::Result as Kind;
    let channel_response::Body::Append(answer) = answer else {
        return Err(malformed("unexpected response to an append request"));
    };
    match answer.result() {
        Kind::Success => Ok(AppendEntriesResponse::Success),
        Kind::Partial => {
            let matching = answer.matching.as_ref().map(log_id_from);
            Ok(AppendEntriesResponse::PartialSuccess(matching))
        }
        Kind::Conflict => Ok(AppendEntriesResponse::Conflict),
        Kind::HigherVote => {
            let vote = answer.higher_vote.as_ref().map(vote_from);
            vote.map(AppendEntriesResponse::HigherVote)
                .ok_or_else(|| malformed("the peer reported a newer election without its term"))
        }
        Kind::Unspecified => {
            Err(malformed("the peer's response to an append request has no result"))
        }
    }
}

impl Network {
    /// Sends a snapshot, and notifies `progress` whenever the connection accepts a message.
    async fn send_snapshot(
        &self,
        vote: Vote,
        snapshot: SnapshotOf<Types, SnapshotData>,
        progress: Arc<Notify>,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let rpc_error = |error| self.rpc_error(error, RPCTypes::InstallSnapshot, Duration::ZERO);
        let SnapshotData::Outgoing(source) = snapshot.snapshot else {
            return Err(malformed("a received snapshot cannot be forwarded").into());
        };
        let channel = self.channel().map_err(rpc_error)?;
        let connection = channel.connect_apart().await.map_err(rpc_error)?;
        let transfer = self.snapshots.begin(self.target.0);
        let header = peer::SnapshotHeader {
            hello: Some(self.channels.identity().hello()),
            group: self.group.0,
            vote: Some(vote_to(&vote)),
            meta: Some(snapshot_meta_to(&snapshot.meta)),
        };
        let (parts, queue) = mpsc::channel(SNAPSHOT_PARTS_AHEAD);
        let reading = tokio::task::spawn_blocking(move || read_snapshot(source, header, &parts));
        let mut client = channel::client(connection);
        let messages = ReceiverStream::new(queue).map(move |message| {
            progress.notify_one();
            message
        });
        let answer = client.install_snapshot(messages);
        let answer = tokio::select! {
            answer = answer => answer,
            () = channel.closed() => return Err(rpc_error(CallError::Closed).into()),
        };
        // If reading the snapshot failed, the peer only reports a truncated stream. Check for a read error first,
        // because it is the root cause.
        match reading.await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => return Err(error),
            Err(_) => return Err(malformed("reading the snapshot was interrupted").into()),
        }
        let answer = answer.map_err(|status| {
            StreamingError::Unreachable(Unreachable::from_string(format!(
                "the snapshot transfer failed: {}",
                status.message()
            )))
        })?;
        transfer.taken();
        let vote = answer.into_inner().vote.as_ref().map(vote_from);
        vote.map(SnapshotResponse::new)
            .ok_or_else(|| malformed("the peer's response is missing the `vote` field").into())
    }
}

/// Maximum number of snapshot messages to read ahead of the network.
const SNAPSHOT_PARTS_AHEAD: usize = 4;

/// Sends a whole snapshot to `parts`. After an error the trailer is missing, so the peer installs nothing.
fn read_snapshot(
    mut source: SnapshotSource,
    header: peer::SnapshotHeader,
    parts: &mpsc::Sender<InstallSnapshotRequest>,
) -> Result<(), StreamingError<Types>> {
    let send = |part| parts.blocking_send(InstallSnapshotRequest { part: Some(part) }).is_ok();
    fault_point!("snapshot-send-before").map_err(failed_to_send)?;
    let mut listening = send(Part::Header(header));
    while listening {
        let Some(data) = source.next_chunk().map_err(unreadable)? else {
            let (chunks, digest) = source.trailer();
            send(Part::Trailer(peer::SnapshotTrailer { chunks, digest: digest.to_vec() }));
            return fault_point!("snapshot-send-after").map_err(failed_to_send);
        };
        listening = send(Part::Chunk(peer::SnapshotChunk { data }));
    }
    Ok(()) // The peer closed the stream; its response says why.
}

fn failed_to_send(error: std::io::Error) -> StreamingError<Types> {
    StreamingError::Unreachable(Unreachable::new(&error))
}

fn unreadable(error: snapshot::Error) -> StreamingError<Types> {
    match error {
        snapshot::Error::Storage(error) => {
            let source = ErrorSourceOf::<Types>::from_error(&error);
            StreamingError::StorageError(StorageError::read_snapshot(None, source))
        }
        snapshot::Error::Refused(_) | snapshot::Error::Superseded => {
            tracing::error!(%error, "failed to send a snapshot");
            StreamingError::Unreachable(Unreachable::new(&error))
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use openraft::{EntryPayload, impls::leader_id_adv::LeaderId};

    use super::*;
    use crate::types::Entry;

    const LEADER: LeaderId<u64, u64> = LeaderId { term: 1, node_id: 1 };
    const LONG: Duration = Duration::from_secs(600);

    /// The previous index, the number of entries and the commit index of an append.
    type Shape = (u64, u64, u64);

    /// Two writes, each followed by its commit notice.
    const APPENDS: [Shape; 5] = [(1, 0, 1), (1, 1, 1), (2, 0, 2), (2, 1, 2), (3, 0, 3)];

    fn append((previous, entries, committed): Shape) -> AppendEntriesRequest<Types> {
        let log_id = |index| LogId { leader_id: LEADER, index };
        let entry =
            |offset| Entry { log_id: log_id(previous + offset), payload: EntryPayload::Blank };
        AppendEntriesRequest {
            vote: Vote { leader_id: LEADER, committed: true },
            prev_log_id: Some(log_id(previous)),
            entries: (1..=entries).map(entry).collect(),
            leader_commit: Some(log_id(committed)),
        }
    }

    fn requests(
        appends: &[Shape],
        delay: Duration,
    ) -> Requests<stream::BoxStream<'static, AppendEntriesRequest<Types>>> {
        let appends = Vec::from_iter(appends.iter().copied().map(append));
        let stream = Some(stream::iter(appends).chain(stream::pending()).boxed());
        let notices = CommitNotices::default();
        Requests { stream, begun: false, announced: None, held: None, delay, notices }
    }

    fn shape(request: Option<AppendEntriesRequest<Types>>) -> Shape {
        let request = request.unwrap();
        let index = |id: Option<LogId>| id.unwrap().index;
        (index(request.prev_log_id), request.entries.len() as u64, index(request.leader_commit))
    }

    /// Returns the appends that are sent without waiting.
    fn ready(
        requests: &mut Requests<stream::BoxStream<'static, AppendEntriesRequest<Types>>>,
    ) -> Vec<Shape> {
        std::iter::from_fn(|| requests.next().now_or_never().map(shape)).collect()
    }

    #[tokio::test]
    async fn commit_position_is_withheld_until_a_read_needs_it() {
        assert_eq!(ready(&mut requests(&APPENDS, Duration::ZERO)), APPENDS);
        for (count, notice) in [(4, (3, 0, 2)), (5, (3, 0, 3))] {
            let mut requests = requests(&APPENDS[..count], LONG);
            assert_eq!(ready(&mut requests), [(1, 0, 1), (1, 1, 1), (2, 1, 1)]);
            let notices = requests.notices.clone();
            notices.release(1);
            assert!(ready(&mut requests).is_empty(), "the follower knows this index");
            let (next, ()) = tokio::join!(requests.next(), async { notices.release(2) });
            assert_eq!(shape(next), notice);
        }
    }

    #[tokio::test]
    async fn read_may_ask_before_the_commit_notice_exists() {
        let mut requests = requests(&APPENDS, LONG);
        requests.notices.release(3);
        assert_eq!(ready(&mut requests), APPENDS);
    }

    #[tokio::test]
    async fn last_commit_position_is_sent_after_the_delay() {
        let mut requests = requests(&APPENDS, Duration::from_millis(5));
        let last = async { while shape(requests.next().await) != (3, 0, 3) {} };
        timeout(Duration::from_secs(30), last).await.unwrap();
    }
}
