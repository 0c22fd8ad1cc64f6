//! Registers the well-known admins in this node's configuration with the cluster.

use std::{sync::Arc, time::Duration};

use rookery_base::names::Thumbprint;
use rookery_consensus::{Consensus, Error, State};
use rookery_proto::log::v1::{ClusterCommand, DeclareWellKnownAdmins, cluster_command::Command};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::Background;
use crate::limits;

/// Delay before a retry.
const AGAIN: Duration = Duration::from_millis(500);

/// Updates the cluster's list of this node's well-known admins to match the configuration.
///
/// Until the update succeeds, the old list applies. A stopped node's list stays valid until the node is removed from
/// the cluster or started with a new configuration.
pub(super) async fn declare(node: Arc<Background>, _: CancellationToken) {
    let (consensus, wanted) = (&node.consensus, &node.well_known_admins);
    let mut state = consensus.local.watch_state();
    loop {
        if state.wait_for(|state| *state == State::Member).await.is_err() {
            return;
        }
        match try_declare(consensus, wanted).await {
            Ok(()) => return,
            Err(error) => {
                tracing::debug!(%error, "cannot declare the well-known admins; retrying");
                tokio::time::sleep(AGAIN).await;
            }
        }
    }
}

async fn try_declare(consensus: &Consensus, wanted: &[Thumbprint]) -> Result<(), Error> {
    let deadline = Instant::now() + limits::DEADLINE_DEFAULT;
    let fresh = consensus.freshness.fresh(deadline).await?;
    let me = consensus.local.node_id();
    if fresh.registry.declared_by(me) == wanted {
        return Ok(());
    }
    let thumbprints = wanted.iter().map(|it| it.as_bytes().to_vec()).collect();
    let declare = DeclareWellKnownAdmins { node_id: me.0, thumbprints };
    let command = Some(Command::DeclareWellKnownAdmins(declare));
    consensus.proposals.propose_as_member(ClusterCommand { command }, deadline).await?;
    tracing::warn!(
        admins = ?wanted,
        "this node's configuration declares well-known admins: Cluster Admins without a registration"
    );
    Ok(())
}
