//! Registers the public key with which other nodes encrypt secrets for this node.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use rookery_proto::log::v1::{ClusterCommand, RegisterSealingKey, cluster_command};
use tokio_util::sync::CancellationToken;

use super::Background;
use crate::consensus::{Consensus, Error};

/// Timeout of the command. After it, the command is retried.
const TELL_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause before a retry.
const TELL_AGAIN: Duration = Duration::from_millis(500);

/// Updates the sealing key in this node's record if it differs from the key in the data folder.
pub async fn keep_registered(node: Arc<Background>, _: CancellationToken) {
    let consensus = &node.consensus;
    let key = node.edge.node.sealing.public();
    let key = key.as_bytes();
    let mut changes = consensus.registry_changes();
    loop {
        if is_missing(consensus, key) {
            match register(consensus, key).await {
                Ok(()) => tracing::info!("registered this node's sealing key"),
                Err(error) => {
                    if error.is_unavailable() {
                        tracing::debug!(%error, "the sealing key is not registered yet");
                    } else {
                        tracing::warn!(%error, "cannot register the sealing key; retrying");
                    }
                    tokio::time::sleep(TELL_AGAIN).await;
                    continue;
                }
            }
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}

fn is_missing(consensus: &Consensus, key: &[u8; 32]) -> bool {
    let registry = consensus.registry();
    registry.node(consensus.node_id()).is_some_and(|record| record.sealing_key != key)
}

async fn register(consensus: &Consensus, key: &[u8; 32]) -> Result<(), Error> {
    let command = RegisterSealingKey { node_id: consensus.node_id().0, key: key.to_vec() };
    let command = cluster_command::Command::RegisterSealingKey(command);
    let command = ClusterCommand { command: Some(command) };
    consensus.propose_as_member(command, Instant::now() + TELL_TIMEOUT).await.map(drop)
}
