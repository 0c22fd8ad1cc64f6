//! Reports to the cluster which certificates were used on this node.

use std::{sync::Arc, time::Duration};

use rookery_base::names::Thumbprint;
use rookery_edge::{
    Edge,
    last_used::{self, MINUTE_MS},
};
use rookery_proto::log::v1::{ClusterCommand, RecordUse, Use, cluster_command::Command};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::Background;
use crate::limits;

/// Timeout for the final report at shutdown.
const LAST_TRY: Duration = Duration::from_secs(1);

/// Reports which certificates were used on this node, every `interval` and once more when the node stops.
pub(super) async fn record_regularly(node: Arc<Background>, stop: CancellationToken) {
    let (edge, interval) = (&node.edge, node.last_used_interval);
    loop {
        tokio::select! {
            () = sleep(interval) => record(edge, limits::DEADLINE_DEFAULT).await,
            () = stop.cancelled() => {
                let _given_up = timeout(LAST_TRY, record(edge, LAST_TRY)).await;
                return;
            }
        }
    }
}

/// Reports all certificate usage that the cluster has not recorded yet, in commands of bounded size.
async fn record(edge: &Edge, within: Duration) {
    let registry = edge.consensus.local.registry();
    let news = |(thumbprint, minute): &(Thumbprint, i64)| {
        registry.last_use(thumbprint).is_none_or(|last| last_used::minute(last.at) < *minute)
    };
    let uses: Vec<(Thumbprint, i64)> =
        edge.recognition.uses.take().into_iter().filter(news).collect();
    let Some(node) = registry.member(&edge.node.identity.load().thumbprint()) else { return };
    let node_id = node.id;
    let mut chunks = uses.chunks(limits::USES_PER_COMMAND_MAX);
    while let Some(chunk) = chunks.next() {
        let used = |(thumbprint, minute): &(Thumbprint, i64)| Use {
            thumbprint: thumbprint.as_bytes().to_vec(),
            at_unix_ms: minute * MINUTE_MS,
        };
        let record = RecordUse { node_id, uses: chunk.iter().map(used).collect() };
        let command = ClusterCommand { command: Some(Command::RecordUse(record)) };
        let response =
            edge.consensus.proposals.propose_as_member(command, Instant::now() + within).await;
        if let Err(error) = response {
            tracing::debug!(%error, "could not record certificate usage");
            edge.recognition.uses.put_back(chunk.iter().copied());
            chunks.for_each(|rest| edge.recognition.uses.put_back(rest.iter().copied()));
            return;
        }
    }
}
