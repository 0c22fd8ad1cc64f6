//! Keeps this node's registry record up to date: its addresses, the public key that other nodes use to encrypt secrets
//! for it, its folders, and the highest command version that it supports.

use std::{sync::Arc, time::Duration};

use rookery_base::config::{Advertise, Tasks, host_and_port};
use rookery_cluster::COMMAND_VERSION;
use rookery_pki::certificates;
use rookery_proto::log::v1::{
    ClusterCommand, DeclareCommandVersion, DeclareFolders, NodeRecord, RegisterSealingKey,
    SetNodeAddresses, cluster_command::Command,
};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::Background;

const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Updates this node's registry record if a field is out of date.
pub(super) async fn keep_current(node: Arc<Background>, _: CancellationToken) {
    let consensus = &node.consensus;
    let key = node.edge.node.sealing.public();
    let mut changes = consensus.local.registry_changes();
    warn_of_uncovered_host(&node);
    loop {
        let record = consensus.local.registry().node(consensus.local.node_id()).cloned();
        let folders = &consensus.local.configuration().tasks;
        let update = |it: Arc<NodeRecord>| {
            next_update(&it, key.as_bytes(), &node.advertise)
                .or_else(|| folder_update(&it, folders))
        };
        if let Some((what, command)) = record.and_then(update) {
            let command = ClusterCommand { command: Some(command) };
            match consensus
                .proposals
                .propose_as_member(command, Instant::now() + PROPOSAL_TIMEOUT)
                .await
            {
                Ok(_) => tracing::info!("registered this node's {what}"),
                Err(error) => {
                    if error.is_unavailable() {
                        tracing::debug!(%error, "the {what} is not registered yet");
                    } else {
                        tracing::warn!(%error, "cannot register the {what}; retrying");
                    }
                    tokio::time::sleep(RETRY_PAUSE).await;
                    continue;
                }
            }
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Logs a warning if the node has moved to a host that its certificate does not name.
fn warn_of_uncovered_host(node: &Background) {
    let (registry, address) = (node.consensus.local.registry(), &node.advertise.client);
    if registry.node(node.consensus.local.node_id()).is_some_and(|it| it.client_address != *address)
        && let Ok((host, _)) = host_and_port(address)
        && !certificates::covers_host(node.edge.node.identity.load().certificate_der(), host)
    {
        tracing::warn!(
            host,
            "this node's certificate does not contain the host of advertise.client, so clients cannot connect to it; \
             correct the address, or run `rookery cert server replace`"
        );
    }
}

/// Returns the name of an outdated field, and the command that updates it.
fn next_update(
    record: &NodeRecord,
    key: &[u8; 32],
    advertise: &Advertise,
) -> Option<(&'static str, Command)> {
    let node_id = record.id;
    if record.client_address != advertise.client || record.peer_address != advertise.peer {
        let Advertise { client: client_address, peer: peer_address } = advertise.clone();
        let command = SetNodeAddresses { node_id, client_address, peer_address };
        return Some(("address", Command::SetNodeAddresses(command)));
    }
    if record.sealing_key != key {
        let command = RegisterSealingKey { node_id, key: key.to_vec() };
        return Some(("sealing key", Command::RegisterSealingKey(command)));
    }
    if rookery_cluster::supported_version(record) != COMMAND_VERSION {
        let command = DeclareCommandVersion { node_id, command_version: COMMAND_VERSION };
        return Some(("command version", Command::DeclareCommandVersion(command)));
    }
    None
}

fn folder_update(record: &NodeRecord, tasks: &Tasks) -> Option<(&'static str, Command)> {
    let folders = Vec::from_iter(tasks.folders.keys().cloned());
    let is_outdated = record.folders != folders;
    is_outdated.then_some((
        "folders",
        Command::DeclareFolders(DeclareFolders { node_id: record.id, folders }),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_outdated_fields_are_updated() {
        let outdated = |key, command_version| {
            let record =
                NodeRecord { sealing_key: vec![key; 32], command_version, ..NodeRecord::default() };
            next_update(&record, &[7; 32], &Advertise::default()).map(|(what, _)| what)
        };
        assert_eq!(outdated(7, COMMAND_VERSION), None);
        assert_eq!(outdated(8, COMMAND_VERSION), Some("sealing key"));
        assert_eq!(outdated(7, COMMAND_VERSION + 1), Some("command version"));
    }
}
