//! Spreads the leaders of new databases over their nodes.
//!
//! All founders start an election in the first term, and the highest node ID wins a tie. The winner therefore passes
//! leadership on to the founder whose turn it is. It serves no linearizable read until then, so `CreateDatabase`,
//! which waits for such a read, returns only after the transfer.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use rookery_base::{jobs::ShutdownPolicy, names::NodeId};
use rookery_raft::types::Metrics;
use tokio::time::Instant;

use crate::{Error, Group, Replicas, limits};

/// Maximum time for each step: the first election, the start of the next leader's replica, and the transfer.
const STEP_TIMEOUT: Duration = Duration::from_millis(1_500);

impl Replicas {
    /// Arranges for `first` to lead a database that this node has just initialized.
    pub(super) fn spread_leader(self: &Arc<Self>, group: Arc<Group>, first: Option<NodeId>) {
        let Some(first) = first.filter(|id| *id != self.local.node_id()) else { return };
        let this = self.clone();
        group.is_founding.store(true, Ordering::Relaxed);
        self.local.jobs.spawn("first leader", ShutdownPolicy::Drop, async move {
            this.pass_first_lead(&group, first).await;
            group.is_founding.store(false, Ordering::Relaxed);
        });
    }

    async fn pass_first_lead(&self, group: &Group, first: NodeId) {
        // Entry 0 is the membership, and entry 1 is the first entry of the leader.
        let has_leader = |metrics: &Metrics| metrics.last_applied.is_some_and(|id| id.index > 0);
        let is_elected =
            group.raft.wait(Some(STEP_TIMEOUT)).metrics(has_leader, "a leader").await.is_ok();
        if is_elected
            && group.is_leader()
            && !self.disk_space.full_nodes().contains(&first)
            && self.has_started(group, first).await
            && let Err(error) =
                self.groups.transfer_leader(group.id, first, Instant::now() + STEP_TIMEOUT).await
        {
            tracing::info!(group = %group.id, %error, "leadership transfer failed");
        }
    }

    /// Returns whether a founder runs the group and keeps up. Waits for one that is late, but not for one that is down.
    async fn has_started(&self, group: &Group, node: NodeId) -> bool {
        let deadline = Instant::now() + STEP_TIMEOUT;
        loop {
            match self.groups.keeps_up(group, node).await {
                Ok(true) => return true,
                Ok(false) | Err(Error::NotLeader) if Instant::now() < deadline => {}
                Ok(false) | Err(_) => return false,
            }
            tokio::time::sleep(limits::RETRY_PAUSE).await;
        }
    }
}
