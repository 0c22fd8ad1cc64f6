//! Moves databases between nodes (ADR 32).
//!
//! The cluster's leader decides which nodes hold a database (`observer`). The database's leader changes the Raft
//! membership (`changes`) and yields to a preferred leader (`preferred`). Neither keeps state that a successor needs.

mod changes;
mod observer;
mod preferred;

use std::time::Instant;

use rookery_base::names::NodeId;
use rookery_proto::log::v1::{
    ClusterCommand, DatabaseRecord, MaintainDatabase, cluster_command, maintain_database::Decision,
};
use rookery_raft::types::{self, Metrics};

use super::{Consensus, Error, Group};
use crate::limits;

impl Consensus {
    /// Writes a decision to the cluster log. It is refused if the record has changed in the meantime.
    async fn record_decision(
        &self,
        record: &DatabaseRecord,
        decision: Decision,
        reason: &str,
    ) -> Result<(), Error> {
        let command = Some(cluster_command::Command::MaintainDatabase(MaintainDatabase {
            id: record.id,
            expected_revision: record.revision,
            reason: reason.to_owned(),
            decision: Some(decision),
        }));
        let deadline = Instant::now() + limits::GROUP_STEP_TIMEOUT;
        Box::pin(self.propose_as_member(ClusterCommand { command }, deadline)).await?;
        tracing::info!(database = record.id, ?decision, reason, "database group updated");
        Ok(())
    }

    /// Returns whether a node responds in a group that this node leads.
    fn is_responding(&self, metrics: &Metrics, node: u64) -> bool {
        node == self.node_id().0
            || types::answered_within(metrics, node, self.config.raft.leader_lease())
    }

    /// Returns whether a follower responds and keeps up with this leader.
    async fn has_caught_up(&self, group: &Group, node: NodeId) -> bool {
        matches!(self.keeps_up(group, node).await, Ok(true))
    }
}
