//! The calls of the database service that change the nodes of a database, and their view as operations.

use rookery_authz::{Permit, ServerOperation};
use rookery_base::names::{DatabaseId, DatabaseName, NodeId};
use rookery_cluster::{Placement as _, Registry, change_operation};
use rookery_edge::{
    convert,
    decision::{Call, CallContext},
};
use rookery_proto::{
    Reason,
    cluster::v1::NodeStatus,
    database::v1::{
        AddDatabaseNodeRequest, AddDatabaseNodeResponse, DatabaseMember, MemberRole,
        OrderDatabaseNodesRequest, OrderDatabaseNodesResponse, RemoveDatabaseNodeRequest,
        RemoveDatabaseNodeResponse, SetDatabaseNodeRoleRequest, SetDatabaseNodeRoleResponse,
        SetDatabaseReplicasRequest, SetDatabaseReplicasResponse,
    },
    log::v1::{
        self as log, ChangeDatabaseGroup, DatabaseRecord, GroupChange,
        cluster_command::Command,
        group_change::{Kind, State},
    },
    operation::v1::{Operation, OperationState},
};
use tokio::time::{Instant, sleep_until};
use tonic::{Code, Status};

use super::{
    Services,
    database::{Service, database_of},
    propose, request_id, unexpected_outcome,
};
use crate::limits;

/// Distinguishes the IDs of group changes from those of operations in a database's own state.
const OPERATION_PREFIX: &str = "group-";

impl Service {
    pub(crate) async fn add_database_node(
        &self,
        call: Call<AddDatabaseNodeRequest>,
    ) -> Result<AddDatabaseNodeResponse, Status> {
        let AddDatabaseNodeRequest { name, node, request_id } = call.message;
        let change = ChangeDatabaseGroup { name, node, kind: Kind::Add.into() };
        let operation_id =
            self.start_change(call.permit, &call.context, &request_id, change).await?;
        Ok(AddDatabaseNodeResponse { operation_id })
    }

    pub(crate) async fn remove_database_node(
        &self,
        call: Call<RemoveDatabaseNodeRequest>,
    ) -> Result<RemoveDatabaseNodeResponse, Status> {
        let RemoveDatabaseNodeRequest { name, node, request_id } = call.message;
        let change = ChangeDatabaseGroup { name, node, kind: Kind::Remove.into() };
        let operation_id =
            self.start_change(call.permit, &call.context, &request_id, change).await?;
        Ok(RemoveDatabaseNodeResponse { operation_id })
    }

    pub(crate) async fn set_database_node_role(
        &self,
        call: Call<SetDatabaseNodeRoleRequest>,
    ) -> Result<SetDatabaseNodeRoleResponse, Status> {
        let kind = match call.message.role() {
            MemberRole::Voter => Kind::Promote,
            MemberRole::Learner => Kind::Demote,
            MemberRole::Unspecified => {
                return Err(convert::invalid("role", "must be voter or learner"));
            }
        };
        let SetDatabaseNodeRoleRequest { name, node, request_id, .. } = call.message;
        let change = ChangeDatabaseGroup { name, node, kind: kind.into() };
        let operation_id =
            self.start_change(call.permit, &call.context, &request_id, change).await?;
        Ok(SetDatabaseNodeRoleResponse { operation_id })
    }

    pub(crate) async fn set_database_replicas(
        &self,
        call: Call<SetDatabaseReplicasRequest>,
    ) -> Result<SetDatabaseReplicasResponse, Status> {
        let id = request_id(&call.message.request_id)?;
        let SetDatabaseReplicasRequest { name, replicas, replace_after_seconds, .. } = call.message;
        let set = log::SetDatabaseReplicas { name, replicas, replace_after_seconds };
        let command = Command::SetDatabaseReplicas(set);
        propose(self.services(), call.permit, &call.context, id, command).await?;
        Ok(SetDatabaseReplicasResponse {})
    }

    pub(crate) async fn order_database_nodes(
        &self,
        call: Call<OrderDatabaseNodesRequest>,
    ) -> Result<OrderDatabaseNodesResponse, Status> {
        let id = request_id(&call.message.request_id)?;
        let OrderDatabaseNodesRequest { name, nodes, .. } = call.message;
        let command = Command::OrderDatabaseNodes(log::OrderDatabaseNodes { name, nodes });
        propose(self.services(), call.permit, &call.context, id, command).await?;
        Ok(OrderDatabaseNodesResponse {})
    }

    async fn start_change(
        &self,
        permit: Permit,
        context: &CallContext,
        id: &str,
        change: ChangeDatabaseGroup,
    ) -> Result<String, Status> {
        let id = request_id(id)?;
        if matches!(change.kind(), Kind::Remove | Kind::Demote) {
            self.check_quorum(context, &change).await?;
        }
        let command = Command::ChangeDatabaseGroup(change);
        let record = database_of(propose(self.services(), permit, context, id, command).await?)?;
        record.change().map(operation_id).ok_or_else(unexpected_outcome)
    }

    /// Refuses a change that would have to wait for unreachable voters. All other checks are left to `apply`.
    async fn check_quorum(
        &self,
        context: &CallContext,
        change: &ChangeDatabaseGroup,
    ) -> Result<(), Status> {
        let registry = &context.registry;
        let record = DatabaseName::parse(&change.name).ok().and_then(|it| registry.database(&it));
        let (Some(record), Some(node)) = (record, registry.node_by_name(&change.node)) else {
            return Ok(());
        };
        let (before, after) = (record.layout(), record.layout().after(change.kind(), node.id));
        if record.change().is_some() || before == after || after.voters.is_empty() {
            return Ok(());
        }
        let nodes = self.services().consensus.status.status_all(context.deadline).await;
        let is_up = |id| reachable(&nodes, id).is_some();
        if before.has_quorum(is_up) && after.has_quorum(is_up) {
            return Ok(());
        }
        let silent = before.voters.iter().filter(|id| !is_up(**id));
        let silent = silent.map(|id| node_name(registry, *id)).collect::<Vec<_>>().join(", ");
        let message = format!(
            "This change needs a majority of the database's voters, both with and without {}. Bring the unreachable \
             nodes back first: {silent}.",
            node.name
        );
        let answer = convert::Answer::new(Code::FailedPrecondition, Reason::NodeInUse, message);
        Err(answer.with("nodes", silent).status())
    }
}

impl Services {
    /// Asks the database's leader to cancel a group change, and returns the operation. Returns `None` if `operation`
    /// is not the ID of a group change.
    pub(super) async fn cancel_group_change(
        &self,
        context: &CallContext,
        database: DatabaseId,
        operation: &str,
        id: &str,
    ) -> Result<Option<Operation>, Status> {
        let Some(Ok(change_id)) = operation.strip_prefix(OPERATION_PREFIX).map(str::parse) else {
            return Ok(None);
        };
        let right = ServerOperation::SetDatabaseDistribution;
        let permit = rookery_authz::decide_server(
            context.caller(),
            right,
            context.at,
            context.registry.revision,
        )
        .map_err(|denied| convert::denied(&denied))?;
        let cancel = log::CancelDatabaseChange { id: database.0, change_id };
        propose(self, permit, context, request_id(id)?, Command::CancelDatabaseChange(cancel))
            .await?;
        // Wait briefly for the final state.
        let until = context.deadline.min(Instant::now() + limits::GROUP_STEP_TIMEOUT);
        loop {
            let change = find(&self.consensus.local.registry(), database, operation);
            let next = Instant::now() + limits::GROUP_STEP_INTERVAL;
            if next >= until || change.as_ref().is_none_or(|it| it.ended_unix_ms != 0) {
                return Ok(change);
            }
            sleep_until(next).await;
        }
    }
}

pub(super) fn operation_id(change: &GroupChange) -> String {
    format!("{OPERATION_PREFIX}{}", change.id)
}

/// Returns the recent group changes of a database as operations, newest first.
pub(super) fn operations(registry: &Registry, database: DatabaseId) -> Vec<Operation> {
    let Some(record) = registry.database_by_id(database) else { return Vec::new() };
    record.changes.iter().rev().map(|change| operation(registry, record, change)).collect()
}

/// Returns the group change with this operation ID.
pub(super) fn find(registry: &Registry, database: DatabaseId, id: &str) -> Option<Operation> {
    operations(registry, database).into_iter().find(|operation| operation.id == id)
}

fn operation(registry: &Registry, record: &DatabaseRecord, change: &GroupChange) -> Operation {
    let (state, reason, message) = match change.state() {
        State::Running | State::Unspecified => (OperationState::Running, "", requirement(change)),
        State::Cancelling => (OperationState::Running, "", "cancellation was requested"),
        State::Done => (OperationState::Done, "", ""),
        State::Cancelled if !change.denial.is_empty() => (
            OperationState::Failed,
            change.denial.as_str(),
            "the certificate that started the change has lost its permission; start it again with another one",
        ),
        State::Cancelled => (
            OperationState::Cancelled,
            Reason::OperationCancelled.as_str(),
            "the change was cancelled",
        ),
        State::Failed => (
            OperationState::Failed,
            Reason::NodeRemoved.as_str(),
            "the node was removed from the cluster",
        ),
    };
    let verb = change.kind().as_str_name().trim_start_matches("KIND_").to_lowercase();
    let origin = if change.automatic { " (automatic)" } else { "" };
    let done = u64::from(state == OperationState::Done);
    Operation {
        id: operation_id(change),
        kind: change_operation(change.kind()).name().to_owned(),
        database: record.name.clone(),
        description: format!("{verb} {}{origin}", node_name(registry, change.node_id)),
        state: state.into(),
        reason: reason.to_owned(),
        message: message.to_owned(),
        unit: "nodes".to_owned(),
        total: 1,
        examined: done,
        changed: done,
        started_by: hex::encode(&change.author),
        started_unix_ms: change.started_unix_ms,
        ended_unix_ms: change.ended_unix_ms,
        ..Operation::default()
    }
}

/// Describes what a running change needs in order to finish.
fn requirement(change: &GroupChange) -> &'static str {
    if matches!(change.kind(), Kind::Add | Kind::Promote) {
        "the node must be reachable and catch up; see `rookery db group show`"
    } else {
        "a majority of the old and the new voters must be reachable; see `rookery db group show`"
    }
}

/// Combines a database's record with the status that its nodes report.
pub(super) fn members(
    registry: &Registry,
    record: &DatabaseRecord,
    nodes: &[NodeStatus],
) -> Vec<DatabaseMember> {
    let replica = |id| reachable(nodes, id)?.groups.iter().find(|it| it.group_id == record.id);
    let holders: Vec<_> = registry.nodes().filter(|node| record.is_held_by(node.id)).collect();
    let replicas = holders.iter().filter_map(|node| replica(node.id));
    let newest = replicas.clone().map(|it| it.applied_index).max().unwrap_or(0);
    let leader = replicas.max_by_key(|it| (it.term, it.leader_id)).map(|it| it.leader_id);
    let voters = record.layout().voters;
    let members = holders.iter().map(|node| {
        let is_up = reachable(nodes, node.id).is_some();
        let state = if !is_up {
            "unreachable"
        } else if record.is_changing(Kind::Add, node.id) {
            "joining"
        } else if record.is_changing(Kind::Remove, node.id) {
            "leaving"
        } else if leader == Some(node.id) {
            "leader"
        } else {
            "following"
        };
        let role = if voters.contains(&node.id) { MemberRole::Voter } else { MemberRole::Learner };
        DatabaseMember {
            node: node.name.clone(),
            node_id: node.id,
            role: role.into(),
            state: state.to_owned(),
            lag: is_up.then(|| newest - replica(node.id).map_or(0, |it| it.applied_index)),
        }
    });
    members.collect()
}

fn reachable(nodes: &[NodeStatus], id: u64) -> Option<&NodeStatus> {
    nodes.iter().find(|it| it.reachable && it.node.as_ref().is_some_and(|node| node.id == id))
}

pub(super) fn node_name(registry: &Registry, id: u64) -> String {
    registry.node_or_removed(NodeId(id)).map_or_else(|| id.to_string(), |node| node.name.clone())
}
