//! Keeps this node's registry fresh.

use std::time::{Duration, Instant};

use openraft::async_runtime::WatchReceiver as _;
use rookery_base::names::{GroupId, NodeId};
use rookery_proto::peer::v1::{FreshnessRequest, channel_request, channel_response};
use rookery_storage::Level;

use crate::{Consensus, Error, State, freshness::cluster_time::Moment, limits};

impl Consensus {
    /// Keeps the registry fresh: sends a request to the leader three times per lease, and immediately when a call is
    /// waiting.
    pub(crate) async fn keep_fresh(&self) {
        let pause = (self.lease() / 3).max(Duration::from_millis(10));
        loop {
            if !matches!(*self.state.borrow(), State::Removed)
                && let Err(error) = self.renew_freshness().await
            {
                tracing::debug!(%error, "failed to renew the registry lease");
                tokio::time::sleep(Duration::from_millis(20)).await;
                continue;
            }
            drop(tokio::time::timeout(pause, self.freshness.wanted.notified()).await);
        }
    }

    /// Asks the leader for its commit index, waits until this node has applied it, and renews the registry lease (steps
    /// 1 and 4 of `freshness`).
    pub(crate) async fn renew_freshness(&self) -> Result<(), Error> {
        let t0 = self.clock.boot();
        let deadline = Instant::now() + limits::PEER_ANSWER_TIMEOUT;
        let group = self.group(GroupId::CLUSTER)?;
        let leader = group.leader().ok_or(Error::NoLeader)?;
        let (index, now, lease) = if leader == self.node_id() {
            self.note_leadership(GroupId::CLUSTER);
            (self.lead_read_index(&group).await?, self.time_to_announce()?, self.lease())
        } else {
            let body = channel_request::Body::Freshness(FreshnessRequest {
                applied_index: group.state.applied().0,
                full: self.is_full(),
                wall_unix_ms: self.clock.wall().0,
                confirmed_unix_ms: self.confirmed_time().map(|time| time.0),
                exhausted: self.room.level() == Level::None,
                unanswered_ms: u32::try_from(self.freshness.unanswered_for(t0).as_millis())
                    .unwrap_or(u32::MAX),
            });
            let answer = self.ask_peer(leader, body, limits::PEER_ANSWER_TIMEOUT).await;
            // An error from the leader counts as a response, for example when the leader is waiting for more clock
            // readings. A timeout or a broken connection does not.
            if !matches!(answer, Err(Error::Timeout | Error::NoLeader)) {
                self.freshness.answered(t0, self.lease());
            }
            let answer = answer?;
            let channel_response::Body::Freshness(answer) = answer else {
                return Err(Error::unexpected_answer());
            };
            self.full_disks.hear(answer.full_node_ids.iter().copied().map(NodeId));
            let promised = Duration::from_millis(u64::from(answer.lease_ms));
            let lease = self.freshness.agreed_lease(self.lease(), promised);
            let time = rookery_base::names::Timestamp(answer.leader_unix_ms);
            let now = Moment { time, is_confirmed: answer.time_confirmed };
            self.cluster_time.follow(now, self.clock.boot());
            (answer.commit_index, now, lease)
        };
        let heard = self.clock.boot();
        self.cluster_time.report(now, self.clock.wall(), leader == self.node_id());
        group.wait_applied(index, deadline).await?;
        if self.registry().is_formed() {
            self.freshness.renew(t0, lease, self.apply_time_floor(now.time), heard);
            self.introductions.expire(t0);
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
            self.promises.lead(term, self.clock.boot());
        }
    }
}
