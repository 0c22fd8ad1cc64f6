//! Moves databases between nodes (ADR 32).
//!
//! The cluster's leader decides which nodes hold a database (`observer`), and evens out their load (`balance`). The
//! database's leader changes the Raft membership (`changes`) and yields to a preferred leader (`preferred`). Neither
//! keeps state that a successor needs.

mod balance;
mod changes;
mod observer;
mod preferred;

use std::sync::Arc;

use rookery_proto::log::v1::{
    ClusterCommand, DatabaseRecord, MaintainDatabase, cluster_command, maintain_database::Decision,
};
use tokio::time::Instant;

use super::{
    DiskSpace, Error, Freshness, Groups, Handover, LocalNode, Peers, Proposals, StatusReports,
};
use crate::limits;

/// Moves replicas and leaders between nodes.
pub(crate) struct Rebalancer {
    local: Arc<LocalNode>,
    peers: Arc<Peers>,
    groups: Arc<Groups>,
    disk_space: Arc<DiskSpace>,
    freshness: Arc<Freshness>,
    status: Arc<StatusReports>,
    handover: Arc<Handover>,
    proposals: Arc<Proposals>,
}

impl Rebalancer {
    pub(crate) fn new(handover: &Arc<Handover>, proposals: &Arc<Proposals>) -> Arc<Self> {
        Arc::new(Self {
            local: proposals.local.clone(),
            peers: handover.peers.clone(),
            groups: proposals.groups.clone(),
            disk_space: proposals.disk_space.clone(),
            freshness: proposals.freshness.clone(),
            status: proposals.status.clone(),
            handover: handover.clone(),
            proposals: proposals.clone(),
        })
    }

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
        Box::pin(self.proposals.propose_as_member(ClusterCommand { command }, deadline)).await?;
        tracing::info!(database = record.id, ?decision, reason, "database group updated");
        Ok(())
    }
}
