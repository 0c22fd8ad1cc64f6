//! Keeps this node's registry fresh.

use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use rookery_base::names::{GroupId, NodeId};
use rookery_proto::peer::v1::{
    FreshnessRequest, FreshnessResponse, channel_request, channel_response,
};
use rookery_storage::Level;
use tokio::time::Instant;

use crate::{
    Error, Freshness, State, freshness::cluster_time::Moment, groups::routing::unless_replaced,
    limits,
};

const NO_MAJORITY: &str = "this node cannot reach a majority of its cluster and refuses all calls; start the other \
    nodes. If most nodes are lost for good, see `rookery recover new-cluster` in docs/backup.md";

impl Freshness {
    /// Keeps the registry fresh: sends a request to the leader three times per lease, and immediately when a call is
    /// waiting.
    pub(crate) async fn keep_fresh(&self) {
        let pause = (self.local.lease_duration() / 3).max(Duration::from_millis(10));
        loop {
            if !matches!(*self.local.state.borrow(), State::Removed)
                && let Err(error) = self.renew_freshness().await
            {
                tracing::debug!(%error, "failed to renew the registry lease");
                tokio::time::sleep(Duration::from_millis(20)).await;
                continue;
            }
            drop(tokio::time::timeout(pause, self.local.lease.wanted.notified()).await);
        }
    }

    /// Logs what to do while this member has no majority. Runs until the node stops.
    pub(crate) async fn report_lost_majority(&self) {
        let mut seconds = 0_u64;
        loop {
            tokio::time::sleep(Duration::from_secs(1)).await;
            // A full disk has a message of its own.
            let is_cut_off = self.local.state() == State::Member
                && !self.local.is_fresh()
                && !self.local.is_full();
            seconds = if is_cut_off { seconds + 1 } else { 0 };
            if seconds == limits::NO_MAJORITY_NOTICE.as_secs() {
                tracing::info!(seconds, "{NO_MAJORITY}");
            } else if is_cut_off && seconds.is_multiple_of(limits::NO_MAJORITY_WARNING.as_secs()) {
                tracing::warn!(seconds, "{NO_MAJORITY}");
            }
        }
    }

    /// Asks the leader for its commit index, waits until this node has applied it, and renews the registry lease (steps
    /// 1 and 4 of `freshness`).
    pub(crate) async fn renew_freshness(&self) -> Result<(), Error> {
        let t0 = self.local.clock.boot();
        let deadline = Instant::now() + limits::PEER_ANSWER_TIMEOUT;
        let group = self.groups.group(GroupId::CLUSTER)?;
        let leader = group.leader().ok_or(Error::NoLeader)?;
        let (index, now, lease) = if leader == self.local.node_id() {
            self.note_leadership(GroupId::CLUSTER);
            (
                self.groups.lead_read_index(&group).await?,
                self.time_to_announce()?,
                self.local.lease_duration(),
            )
        } else {
            let body = channel_request::Body::Freshness(FreshnessRequest {
                applied_index: group.state.applied().0,
                full: self.local.is_full(),
                wall_unix_ms: self.local.clock.wall().0,
                confirmed_unix_ms: self.confirmed_time().map(|time| time.0),
                exhausted: self.local.room.level() == Level::None,
                unanswered_ms: u32::try_from(self.local.lease.unanswered_for(t0).as_millis())
                    .unwrap_or(u32::MAX),
            });
            // The node serves nothing while it waits, so it must not wait for a leader that has been replaced.
            let answer = self.peers.ask_peer(leader, body, limits::PEER_ANSWER_TIMEOUT);
            let answer = unless_replaced(leader, || group.leader(), answer).await;
            let answer = answer.unwrap_or(Err(Error::NoLeader));
            // An error from the leader counts as a response, for example when the leader is waiting for more clock
            // readings. A timeout or a broken connection does not.
            if !matches!(answer, Err(Error::Timeout | Error::NoLeader)) {
                self.local.lease.answered(t0, self.local.lease_duration());
            }
            let answer = answer?;
            let channel_response::Body::Freshness(answer) = answer else {
                return Err(Error::unexpected_answer());
            };
            self.disk_space.full_disks.hear(answer.full_node_ids.iter().copied().map(NodeId));
            let promised = Duration::from_millis(u64::from(answer.lease_ms));
            let lease = self.local.lease.agreed_lease(self.local.lease_duration(), promised);
            let time = rookery_base::names::Timestamp(answer.leader_unix_ms);
            let now = Moment { time, is_confirmed: answer.time_confirmed };
            self.cluster_time.follow(now, self.local.clock.boot());
            (answer.commit_index, now, lease)
        };
        let heard = self.local.clock.boot();
        self.cluster_time.report(now, self.local.clock.wall(), leader == self.local.node_id());
        group.wait_applied(index, deadline).await?;
        if self.local.registry().is_formed() {
            self.local.lease.renew(t0, lease, self.apply_time_floor(now.time), heard);
            self.peers.introductions.expire(t0);
        }
        Ok(())
    }

    /// Records when this node first notices that it leads the cluster group in the current term (step 6 of
    /// `freshness`).
    pub(crate) fn note_leadership(&self, id: GroupId) {
        let Some(group) = self.groups.find(id) else { return };
        // Role and term must come from the same metrics snapshot. Otherwise the term could belong to an election that
        // has not been won yet, and the wait for the previous leader's leases to expire would start too early.
        let leads_in = {
            let metrics = group.raft.metrics();
            let metrics = metrics.borrow_watched();
            metrics.state.is_leader().then_some(metrics.current_term)
        };
        if let Some(term) = leads_in {
            self.promises.lead(term, self.local.clock.boot());
        }
    }

    /// Records the lease, confirms leadership and returns the commit index (steps 2 and 3 of `freshness`).
    pub(crate) async fn answer_freshness(&self, from: NodeId) -> Result<FreshnessResponse, Error> {
        let received = self.local.clock.boot();
        let group = self.groups.group(GroupId::CLUSTER)?;
        if !group.is_leader() {
            return Err(Error::NotLeader);
        }
        self.note_leadership(GroupId::CLUSTER);
        self.time_to_announce()?;
        self.promises.promise(from, received, self.local.lease_duration());
        // This node granted the lease above, so it must confirm the index itself. Another leader would not know about
        // that lease.
        let commit_index = self.groups.lead_read_index(&group).await?;
        let lease_ms = u32::try_from(self.local.lease_duration().as_millis()).unwrap_or(u32::MAX);
        let now = self.agreed_time();
        Ok(FreshnessResponse {
            commit_index,
            leader_unix_ms: now.time.0,
            time_confirmed: now.is_confirmed,
            lease_ms,
            full_node_ids: self.disk_space.full_nodes().iter().map(|node| node.0).collect(),
        })
    }
}
