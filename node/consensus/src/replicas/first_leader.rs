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

use crate::{Group, Replicas};

/// Maximum time for the first election, and again for the transfer.
const STEP_TIMEOUT: Duration = Duration::from_millis(1_500);

impl Replicas {
    /// Arranges for the right founder to lead a database that this node has just initialized.
    pub(super) fn spread_leader(self: &Arc<Self>, group: Arc<Group>, founders: &[u64]) {
        let turn = usize::try_from(group.id.0.saturating_sub(1)).unwrap_or(0);
        let first = founders.iter().rev().nth(turn % founders.len().max(1)).copied().map(NodeId);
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
            && matches!(self.groups.keeps_up(group, first).await, Ok(true))
            && let Err(error) =
                self.groups.transfer_leader(group.id, first, Instant::now() + STEP_TIMEOUT).await
        {
            tracing::info!(group = %group.id, %error, "leadership transfer failed");
        }
    }
}
