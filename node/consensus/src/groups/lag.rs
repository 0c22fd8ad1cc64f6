//! Keeps clients and leadership away from replicas that are behind.
//!
//! A replica can store a log much faster than it applies it, and one entry can be a thousand times more work than
//! another. Lag is therefore measured in time: a replica is behind if it cannot apply what its leader has applied
//! within [`limits::APPLY_LAG_MAX`].

use std::{sync::atomic::Ordering, time::Duration};

use futures::{StreamExt as _, stream::FuturesOrdered};
use openraft::async_runtime::WatchReceiver as _;
use rookery_base::names::NodeId;
use rookery_proto::peer::v1::{ConfirmRequest, channel_request, channel_response};
use tokio::time::Instant;

use crate::{Error, Group, Groups, limits};

/// Time for a follower's response to arrive, after it has waited for its replica.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);

impl Group {
    /// Returns whether this replica is a follower that still lacks an index for which a read has waited in vain.
    pub(crate) fn is_behind(&self) -> bool {
        self.state.applied().0 < self.missed_index.load(Ordering::Relaxed) && !self.is_leader()
    }

    /// Returns whether this replica has entries that it knows to be committed, but has not applied yet.
    pub(super) fn has_backlog(&self) -> bool {
        let committed = self.raft.metrics().borrow_watched().local_committed;
        committed.is_some_and(|committed| self.state.applied().0 < committed.index)
    }
}

impl Groups {
    /// Returns whether a follower keeps up with this leader.
    ///
    /// # Errors
    /// The follower does not respond, or does not run the group.
    pub(crate) async fn keeps_up(&self, group: &Group, node: NodeId) -> Result<bool, Error> {
        let (index, _) = group.state.applied();
        group.notices.release(index);
        let request = ConfirmRequest { index, group: group.id.0, brief: true };
        let timeout = limits::APPLY_LAG_MAX + RESPONSE_TIMEOUT;
        let response =
            self.peers.ask_peer(node, channel_request::Body::Confirm(request), timeout).await?;
        let channel_response::Body::Confirm(response) = response else {
            return Err(Error::unexpected_answer());
        };
        Ok(response.applied_index >= index)
    }

    /// Returns the first of these followers that keeps up with this leader.
    pub(crate) async fn first_that_keeps_up(
        &self,
        group: &Group,
        nodes: &[NodeId],
    ) -> Option<NodeId> {
        let mut checks = FuturesOrdered::new();
        for node in nodes.iter().copied() {
            checks.push_back(async move { (node, self.keeps_up(group, node).await) });
        }
        while let Some((node, result)) = checks.next().await {
            if matches!(result, Ok(true)) {
                return Some(node);
            }
        }
        None
    }

    /// Same as [`Self::linearize`], but fails with [`Error::NotLeader`] if this replica is behind.
    pub(crate) async fn linearize_unless_behind(
        &self,
        group: &Group,
        deadline: Instant,
    ) -> Result<(), Error> {
        if group.is_behind() {
            return Err(Error::NotLeader);
        }
        let index = self.wait_for_read_index(group, deadline).await?;
        let soon = Instant::now() + limits::APPLY_LAG_MAX;
        if soon >= deadline || group.is_leader() {
            return group.wait_applied(index, deadline).await;
        }
        let applied = group.wait_applied(index, soon).await;
        if matches!(applied, Err(Error::Timeout)) {
            group.missed_index.fetch_max(index, Ordering::Relaxed);
            return Err(Error::NotLeader);
        }
        applied
    }

    /// Prepares a linearizable read. Returns `None` once this replica can serve it. If this replica is behind, returns
    /// the result of `forward` instead, unless no other replica is available.
    pub(crate) async fn linearize_or<T, F: Future<Output = Result<T, Error>>>(
        &self,
        group: &Group,
        deadline: Instant,
        forward: impl FnOnce() -> F,
    ) -> Result<Option<T>, Error> {
        match self.linearize_unless_behind(group, deadline).await {
            Err(Error::NotLeader) if Instant::now() + limits::GROUP_STEP_INTERVAL < deadline => {}
            other => return other.map(|()| None),
        }
        match Box::pin(forward()).await {
            Err(error) if error.is_unavailable() => {}
            other => return other.map(Some),
        }
        self.linearize(group, deadline).await.map(|()| None)
    }

    /// Returns whether a follower responds and keeps up with this leader.
    pub(crate) async fn has_caught_up(&self, group: &Group, node: NodeId) -> bool {
        matches!(self.keeps_up(group, node).await, Ok(true))
    }
}
