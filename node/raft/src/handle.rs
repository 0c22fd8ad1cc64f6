//! Starts openraft for one group.

use std::sync::Arc;

use openraft::errors::Fatal;
use rookery_base::names::{GroupId, NodeId};
use tokio::{runtime::Handle, task::JoinHandle};

use super::{log_store::LogStore, network::GroupNetwork, state_machine::StateMachine};
use crate::types::Types;

/// The Raft handle of one group.
pub type Raft = openraft::Raft<Types, StateMachine>;

/// Starts a group. openraft runs all its tasks on `runtime`.
///
/// This function is not `async`, so that the generic code of openraft is compiled here and not with the caller.
pub fn spawn(
    runtime: &Handle,
    node: NodeId,
    config: Arc<openraft::Config>,
    network: GroupNetwork,
    log: LogStore,
    state_machine: StateMachine,
) -> JoinHandle<Result<Raft, Fatal<Types>>> {
    runtime.spawn(Raft::new(node.0, config, network, log, state_machine))
}

/// Stops a group. The shutdown continues if this future is dropped: after a cancelled `Raft::shutdown`, every other call
/// to the group would panic.
pub async fn shut_down(group: GroupId, raft: Raft) {
    let result = tokio::spawn(async move { raft.shutdown().await }).await;
    if let Err(error) = result.flatten() {
        tracing::warn!(%group, %error, "a group did not shut down cleanly");
    }
}
