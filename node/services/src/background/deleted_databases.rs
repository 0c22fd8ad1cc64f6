//! Destroys deleted databases when their keep time is over.

use std::sync::Arc;

use rookery_base::jobs::every;
use rookery_consensus::{Consensus, Error, Fresh};
use rookery_proto::log::v1::{ClusterCommand, DestroyDeletedDatabase, cluster_command::Command};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::Background;
use crate::limits;

/// Destroys expired databases while this node leads the cluster group.
pub(super) async fn destroy_regularly(node: Arc<Background>, _: CancellationToken) {
    every(limits::DELETED_DATABASE_CHECK_INTERVAL, || destroy_expired(&node.consensus)).await;
}

async fn destroy_expired(consensus: &Consensus) -> Result<(), Error> {
    if !consensus.groups.leads_cluster() || !consensus.freshness.is_time_confirmed() {
        return Ok(());
    }
    let deadline = Instant::now() + limits::DEADLINE_DEFAULT;
    let Fresh { registry, at } = consensus.freshness.fresh(deadline).await?;
    let expired: Vec<u64> = registry
        .databases()
        .filter(|record| record.deletion.is_some_and(|it| it.kept_until_unix_ms <= at.0))
        .map(|record| record.id)
        .collect();
    for id in expired {
        let command = Command::DestroyDeletedDatabase(DestroyDeletedDatabase { id, expired: true });
        consensus
            .proposals
            .propose_as_member(ClusterCommand { command: Some(command) }, deadline)
            .await?;
    }
    Ok(())
}
