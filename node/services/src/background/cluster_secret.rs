//! Distributes the cluster secret to the members.

use std::{sync::Arc, time::Duration};

use rookery_base::jobs::every;
use rookery_consensus::State;
use tokio_util::sync::CancellationToken;

use super::Background;
use crate::cluster_secret::{Error, Secrets};

/// Interval between rounds.
const SECRETS_INTERVAL: Duration = Duration::from_secs(1);

/// Encrypts the cluster secret for members that do not have it yet, and replaces it after a member is removed.
pub(super) async fn keep(node: Arc<Background>, _: CancellationToken) {
    let edge = &node.edge;
    every(SECRETS_INTERVAL, || async {
        if edge.consensus.local.state() == State::Member {
            Secrets::new(&edge.consensus, &edge.node.sealing).tend().await?;
        }
        Ok::<_, Error>(())
    })
    .await;
}
