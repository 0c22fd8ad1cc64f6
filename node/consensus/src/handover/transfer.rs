//! Transfers leadership of groups to other nodes.

use std::{collections::BTreeSet, time::Duration};

use openraft::async_runtime::WatchReceiver as _;
use rookery_base::names::{GroupId, NodeId};
use rookery_raft::types;
use tokio::time::Instant;

use crate::{Group, Handover, limits};

/// How long to wait for another node to take over a group.
const HAND_OVER: Duration = Duration::from_secs(3);

impl Handover {
    /// Transfers leadership of a group from this node to another voter. Prefers responsive voters, then voters with a
    /// stable link, then voters with free disk space, then voters that are not behind, then the longest log.
    pub(crate) async fn hand_over(&self, group: &Group) {
        let Ok(true) = self.peers.channels().map(|channels| channels.is_any_up()) else { return };
        self.hand_over_excluding(group, &BTreeSet::new()).await;
    }

    /// Like [`Self::hand_over`], but excludes the nodes in `not`. Returns the selected node, even if the transfer
    /// to it failed.
    pub(crate) async fn hand_over_excluding(
        &self,
        group: &Group,
        not: &BTreeSet<u64>,
    ) -> Option<u64> {
        let successors = self.successors(group, not);
        let mut to = *successors.first()?;
        // Entries of the cluster group are small, and its handovers are the most urgent.
        if successors.len() > 1 && group.id != GroupId::CLUSTER {
            to = self.groups.first_that_keeps_up(group, &successors).await.unwrap_or(to);
        }
        self.hand_over_to(group, to).await;
        Some(to.0)
    }

    /// Like [`Self::hand_over`], but does nothing while all successors are behind.
    pub(crate) async fn hand_over_without_pause(&self, group: &Group) {
        let successors = self.successors(group, &BTreeSet::new());
        if let Some(to) = self.groups.first_that_keeps_up(group, &successors).await {
            self.hand_over_to(group, to).await;
        }
    }

    /// Returns the healthiest other voters of a group that this node leads, the longest log first.
    fn successors(&self, group: &Group, not: &BTreeSet<u64>) -> Vec<NodeId> {
        if !group.is_leader() {
            return Vec::new();
        }
        let (me, full, flapping) =
            (self.local.node_id().0, self.disk_space.full_nodes(), self.peers.flapping_peers());
        let metrics = group.raft.metrics();
        let metrics = metrics.borrow_watched();
        let voters: BTreeSet<u64> = metrics.membership_config.membership().voter_ids().collect();
        let followers = metrics.replication.iter().flatten();
        let mut ranked: Vec<_> = followers
            .filter(|(id, _)| **id != me && voters.contains(id) && !not.contains(id))
            .map(|(id, matched)| {
                let answers = types::answered_within(&metrics, *id, limits::STALE_LEADER_TIMEOUT);
                let health = (answers, !flapping.contains(id), !full.contains(&NodeId(*id)));
                (health, matched.as_ref().map(|log_id| log_id.index), *id)
            })
            .collect();
        ranked.sort_unstable();
        let best = ranked.last().map(|(health, ..)| *health);
        let healthiest = ranked.into_iter().rev().take_while(|(health, ..)| Some(*health) == best);
        healthiest.map(|(.., id)| NodeId(id)).collect()
    }

    async fn hand_over_to(&self, group: &Group, to: NodeId) {
        match self.groups.transfer_leader(group.id, to, Instant::now() + HAND_OVER).await {
            Ok(()) => tracing::info!(group = %group.id, to = to.0, "transferred leadership"),
            Err(error) => tracing::info!(group = %group.id, %error, "leadership transfer failed"),
        }
    }
}
