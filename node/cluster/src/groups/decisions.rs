//! Describes the decisions about the nodes of a database, for the observer log.
//!
//! **Invariant:** the texts are part of the replicated state: they may change only with a new `Command` version.

use rookery_base::names::NodeId;
use rookery_proto::log::v1::{DatabaseRecord, group_change::Kind, maintain_database::Decision};

use super::placement::Placement as _;
use crate::Registry;

/// Returns whether the observer makes this decision. The others come from the database's leader while it carries out a
/// change, which must be able to finish even if the observer is suspended.
pub(super) fn is_made_by_observer(decision: Decision) -> bool {
    match decision {
        Decision::AddNode(_)
        | Decision::RemoveNode(_)
        | Decision::CancelChange(_)
        | Decision::LostNode(_)
        | Decision::RecoveredNode(_) => true,
        Decision::ChangeDone(_)
        | Decision::ChangeCancelled(_)
        | Decision::DenyChange(_)
        | Decision::KeepReplicas(_) => false,
    }
}

/// Returns the text of a decision. `record` is the database before the decision is applied.
pub(super) fn describe(registry: &Registry, record: &DatabaseRecord, decision: Decision) -> String {
    let name = |id: u64| match registry.node_or_removed(NodeId(id)) {
        Some(node) => node.name.clone(),
        None => format!("node {id}"),
    };
    let change = match record.change() {
        Some(change) => format!("the {} of {}", noun(change.kind()), name(change.node_id)),
        None => "the change".to_owned(),
    };
    match decision {
        Decision::AddNode(node) => format!("add a replica on {}", name(node)),
        Decision::RemoveNode(node) => format!("remove the replica on {}", name(node)),
        Decision::LostNode(node) => format!("mark {} as lost", name(node)),
        Decision::RecoveredNode(node) => format!("mark {} as recovered", name(node)),
        Decision::CancelChange(_) | Decision::DenyChange(_) => format!("cancel {change}"),
        Decision::KeepReplicas(_) => format!("keep the number of replicas after {change}"),
        Decision::ChangeDone(_) => format!("finish {change}"),
        Decision::ChangeCancelled(_) => format!("end {change} without effect"),
    }
}

fn noun(kind: Kind) -> &'static str {
    match kind {
        Kind::Add => "addition",
        Kind::Remove => "removal",
        Kind::Promote => "promotion",
        Kind::Demote => "demotion",
        Kind::Unspecified => "change",
    }
}
