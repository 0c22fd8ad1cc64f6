//! Transfers leadership of groups to other nodes.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use openraft::async_runtime::WatchReceiver as _;

use crate::{
    consensus::{
        Consensus, Group,
        types::{self},
    },
    limits,
    names::NodeId,
};

/// How long to wait for another node to take over a group.
const HAND_OVER: Duration = Duration::from_secs(3);

impl Consensus {
    /// Transfers leadership of a group from this node to another voter. Prefers responsive voters, then voters with a
    /// stable link, then voters with free disk space, then the voter with the longest log.
    pub(in crate::consensus) async fn hand_over(&self, group: &Group) {
        self.hand_over_but(group, &BTreeSet::new()).await;
    }

    /// Like [`Consensus::hand_over`], but excludes the nodes in `not`. Returns the selected node, even if the transfer
    /// to it failed.
    pub(in crate::consensus) async fn hand_over_but(
        &self,
        group: &Group,
        not: &BTreeSet<u64>,
    ) -> Option<u64> {
        if !group.is_leader() {
            return None;
        }
        let (me, full, flapping) = (self.node_id().0, self.full_nodes(), self.flapping_peers());
        let best = {
            let metrics = group.raft.metrics();
            let metrics = metrics.borrow_watched();
            let voters: BTreeSet<u64> =
                metrics.membership_config.membership().voter_ids().collect();
            let answers =
                |node| types::answered_within(&metrics, node, limits::STALE_LEADER_TIMEOUT);
            metrics.replication.as_ref().and_then(|replication| {
                replication
                    .iter()
                    .filter(|(id, _)| **id != me && voters.contains(id) && !not.contains(id))
                    .max_by_key(|(id, matched)| {
                        let has_room = !full.contains(&NodeId(**id));
                        let is_stable = !flapping.contains(id);
                        (
                            answers(**id),
                            is_stable,
                            has_room,
                            matched.as_ref().map(|log_id| log_id.index),
                        )
                    })
                    .map(|(id, _)| *id)
            })
        };
        let to = best?;
        match self.transfer_leader(group.id, NodeId(to), Instant::now() + HAND_OVER).await {
            Ok(()) => tracing::info!(group = %group.id, to, "transferred leadership"),
            Err(error) => {
                tracing::info!(group = %group.id, %error, "leadership transfer failed")
            }
        }
        Some(to)
    }
}
