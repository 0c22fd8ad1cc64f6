//! Maintains the number of replicas of every database, on the cluster's leader.

use std::collections::BTreeMap;

use rookery_base::names::GroupId;
use rookery_cluster::NodeHealth;
use tokio::time::Instant;

use crate::{Error, Rebalancer, groups::layout_of, limits};

impl Rebalancer {
    /// Adds and removes replicas. Runs until the node stops.
    pub(crate) async fn maintain_replicas(&self) {
        let mut silent_since = BTreeMap::new();
        loop {
            match self.observe(&mut silent_since).await {
                Ok(true) => continue,
                Ok(false) => {}
                Err(error) => tracing::debug!(%error, "replica maintenance postponed"),
            }
            tokio::time::sleep(limits::PLACEMENT_INTERVAL).await;
        }
    }

    /// Makes at most one decision, and returns whether it did. Silence is measured from the election of this leader,
    /// or from the end of a suspension.
    async fn observe(&self, silent_since: &mut BTreeMap<u64, Instant>) -> Result<bool, Error> {
        let (cluster, registry) = (self.groups.group(GroupId::CLUSTER)?, self.local.registry());
        let previous = std::mem::take(silent_since);
        if !cluster.is_leader() || registry.is_observer_suspended() {
            return Ok(false);
        }
        let metrics = cluster.metrics();
        // Without a quorum, this node is the one that is cut off.
        if !layout_of(&metrics).has_quorum(|node| self.local.is_responding(&metrics, node)) {
            return Ok(false);
        }
        for node in registry.nodes().filter(|node| !self.local.is_responding(&metrics, node.id)) {
            let since = previous.get(&node.id).copied().unwrap_or_else(Instant::now);
            silent_since.insert(node.id, since);
        }
        let silent = silent_since.iter().map(|(node, since)| (*node, since.elapsed())).collect();
        let health = NodeHealth::new(&registry, silent, self.disk_space.full_nodes());
        let next = registry.databases().find_map(|it| Some((it, health.plan(&registry, it)?)));
        let Some((record, (decision, reason))) = next else { return Ok(false) };
        self.record_decision(record, decision, reason).await?;
        Ok(true)
    }
}
