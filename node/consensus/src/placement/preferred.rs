//! Transfers leadership of a database to its preferred leader.

use std::collections::BTreeMap;

use rookery_base::names::NodeId;
use rookery_cluster::Placement as _;
use tokio::time::Instant;

use crate::{Error, Group, Rebalancer, limits};

impl Rebalancer {
    /// Yields to preferred leaders once they have been healthy for a while. Runs until the node stops.
    pub(crate) async fn yield_to_preferred_leaders(&self) {
        let mut healthy_since = BTreeMap::new();
        loop {
            tokio::time::sleep(limits::PLACEMENT_INTERVAL).await;
            let previous = std::mem::take(&mut healthy_since);
            for group in self.groups.all() {
                let Some(node) = self.preferred_successor(&group) else { continue };
                let since: Instant =
                    previous.get(&(group.id, node)).copied().unwrap_or_else(Instant::now);
                if since.elapsed() < limits::PREFERRED_LEADER_DELAY
                    || !self.groups.has_caught_up(&group, node).await
                {
                    healthy_since.insert((group.id, node), since);
                } else if let Err(error) = self.yield_to(&group, node).await {
                    tracing::info!(group = %group.id, %node, %error, "the preferred leader did not take over");
                }
            }
        }
    }

    /// Returns the first healthy voter that is preferred to this node, if this node leads the database.
    fn preferred_successor(&self, group: &Group) -> Option<NodeId> {
        let registry = self.local.registry();
        let record = registry.database_by_id(group.id.database()?)?;
        if record.preferred_ids.is_empty() || !group.is_leader() {
            return None;
        }
        let (metrics, voters) = (group.metrics(), record.target().voters);
        let (full, flapping) = (self.disk_space.full_nodes(), self.peers.flapping_peers());
        let preferred = record.preferred_ids.iter().copied().map(NodeId);
        preferred.take_while(|node| *node != self.local.node_id()).find(|node| {
            // Idle databases send presence messages instead of heartbeats.
            let responds = self.local.is_responding(&metrics, node.0)
                || self
                    .peers
                    .presence
                    .answered_within(*node, self.local.config.raft.leader_lease());
            responds
                && voters.contains(&node.0)
                && !full.contains(node)
                && !flapping.contains(&node.0)
        })
    }

    pub(super) async fn yield_to(&self, group: &Group, node: NodeId) -> Result<(), Error> {
        if !self.status.status_of(node).await.authorization_fresh {
            return Err(Error::Stale);
        }
        self.groups.renew_lease(group).await?;
        self.groups
            .transfer_leader(group.id, node, Instant::now() + limits::GROUP_STEP_TIMEOUT)
            .await
    }
}
