//! On the cluster leader: gives every task a runner, and ends the restores whose node has stopped reporting.

use std::{collections::BTreeMap, sync::Arc};

use rookery_cluster::{Registry, SilentSeconds};
use rookery_consensus::{Consensus, Error};
use rookery_database::operations::set_state;
use rookery_proto::{
    Reason,
    log::v1::{AssignTasks, ClusterCommand, ReportRestore, cluster_command::Command},
    operation::v1::OperationState,
};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::{background::Background, limits};

/// What the leader has observed. A new leader measures all silence from its election.
#[derive(Default)]
struct Observations {
    /// Since when each node has been silent.
    nodes: BTreeMap<u64, Instant>,
    /// The number of reports of each active restore, and when that number was first seen.
    restores: BTreeMap<u64, (u64, Instant)>,
}

pub(crate) async fn assign_regularly(node: Arc<Background>, _: CancellationToken) {
    let mut seen = Observations::default();
    loop {
        if let Err(error) = observe(&node.consensus, &mut seen).await {
            tracing::debug!(%error, "task assignment postponed");
        }
        sleep(limits::TASK_POLL_INTERVAL).await;
    }
}

async fn observe(consensus: &Consensus, seen: &mut Observations) -> Result<(), Error> {
    let before = std::mem::take(seen);
    let Some(silent) = consensus.operations.silent_nodes() else { return Ok(()) };
    let (registry, now) = (consensus.local.registry(), Instant::now());
    seen.nodes =
        silent.into_iter().map(|id| (id, before.nodes.get(&id).copied().unwrap_or(now))).collect();
    for operation in registry.restores().filter(|it| it.is_active()).flat_map(|it| &it.operation) {
        let unchanged =
            before.restores.get(&operation.id).filter(|(steps, _)| *steps == operation.steps);
        seen.restores.insert(operation.id, unchanged.copied().unwrap_or((operation.steps, now)));
    }
    let seconds =
        |since: &Instant| u32::try_from(since.elapsed().as_secs()).unwrap_or(u32::MAX - 1);
    assign(consensus, seen.nodes.iter().map(|(id, since)| (*id, seconds(since))).collect()).await?;
    for (id, (_, since)) in &seen.restores {
        if since.elapsed() >= limits::OPERATION_SILENCE_MAX {
            propose(consensus, interruption(&registry, *id)).await?;
        }
    }
    Ok(())
}

/// Proposes new runners for the first tasks that need one. Returns whether there were any.
pub(super) async fn assign(
    consensus: &Consensus,
    silent_seconds: SilentSeconds,
) -> Result<bool, Error> {
    let registry = consensus.local.registry();
    let instances = Vec::from_iter(
        registry
            .instances()
            .filter(|instance| instance.new_runner(&silent_seconds).is_some())
            .take(limits::TASKS_ASSIGNED_MAX)
            .map(|instance| instance.id()),
    );
    if instances.is_empty() {
        return Ok(false);
    }
    propose(consensus, Command::AssignTasks(AssignTasks { instances, silent_seconds }))
        .await
        .map(|()| true)
}

fn interruption(registry: &Registry, id: u64) -> Command {
    let mut progress =
        registry.restore(id).and_then(|it| it.operation.clone()?.progress).unwrap_or_default();
    let why = "the node that ran the restore has stopped responding; start it again";
    set_state(
        &mut progress,
        OperationState::Interrupted,
        Reason::OperationInterrupted.as_str(),
        why,
    );
    Command::ReportRestore(ReportRestore { id, progress: Some(progress), settings: None })
}

pub(super) async fn propose(consensus: &Consensus, command: Command) -> Result<(), Error> {
    let deadline = Instant::now() + limits::OPERATION_REPORT_TIMEOUT;
    consensus
        .proposals
        .propose_as_member(ClusterCommand { command: Some(command) }, deadline)
        .await
        .map(drop)
}
