//! What a database record says about the nodes of its group.

use std::collections::BTreeSet;

use rookery_authz::ServerOperation;
use rookery_proto::log::v1::{
    DatabaseRecord, GroupChange, Replication,
    group_change::{Kind, State},
};

use crate::Registry;

/// The members of a Raft group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Layout {
    /// Voters and learners.
    pub nodes: BTreeSet<u64>,
    /// The nodes that vote.
    pub voters: BTreeSet<u64>,
}

impl Layout {
    /// Returns whether a majority of the voters is up.
    pub fn has_quorum(&self, is_up: impl Fn(u64) -> bool) -> bool {
        self.voters.iter().filter(|voter| is_up(**voter)).count() > self.voters.len() / 2
    }

    /// Returns the layout after a change.
    #[must_use]
    pub fn after(mut self, kind: Kind, node: u64) -> Self {
        if matches!(kind, Kind::Add | Kind::Promote) {
            self.nodes.insert(node);
            self.voters.insert(node);
        } else {
            self.voters.remove(&node);
        }
        if kind == Kind::Remove {
            self.nodes.remove(&node);
        }
        self
    }
}

/// Queries on a database record.
pub trait Placement {
    /// Returns the replication settings.
    fn policy(&self) -> Replication;
    /// Returns the change in progress.
    fn change(&self) -> Option<&GroupChange>;
    /// Returns the members before the change in progress.
    fn layout(&self) -> Layout;
    /// Returns the members after the change in progress.
    fn target(&self) -> Layout;
    /// Returns whether a change of this kind is in progress for a node.
    fn is_changing(&self, kind: Kind, node: u64) -> bool;
    /// Returns whether a node must run the group. Includes nodes that are joining or leaving.
    fn is_held_by(&self, node: u64) -> bool;
    /// Returns whether clients may use a node's replica. Excludes nodes that are joining or leaving.
    fn is_served_by(&self, node: u64) -> bool;
    /// Returns whether replicas are missing or lost.
    fn is_under_replicated(&self) -> bool;
}

impl Placement for DatabaseRecord {
    fn policy(&self) -> Replication {
        self.replication.unwrap_or_default()
    }

    fn change(&self) -> Option<&GroupChange> {
        self.changes.last().filter(|it| matches!(it.state(), State::Running | State::Cancelling))
    }

    fn layout(&self) -> Layout {
        let nodes = self.node_ids.iter().copied();
        let voters = nodes.clone().filter(|node| !self.learner_ids.contains(node)).collect();
        Layout { nodes: nodes.collect(), voters }
    }

    fn target(&self) -> Layout {
        match self.change() {
            Some(change) => self.layout().after(change.kind(), change.node_id),
            None => self.layout(),
        }
    }

    fn is_changing(&self, kind: Kind, node: u64) -> bool {
        self.change().is_some_and(|change| change.kind() == kind && change.node_id == node)
    }

    fn is_held_by(&self, node: u64) -> bool {
        self.node_ids.contains(&node) || self.is_changing(Kind::Add, node)
    }

    fn is_served_by(&self, node: u64) -> bool {
        self.node_ids.contains(&node) && !self.is_changing(Kind::Remove, node)
    }

    fn is_under_replicated(&self) -> bool {
        self.node_ids.len().saturating_sub(self.lost_ids.len()) < self.policy().replicas as usize
    }
}

impl Registry {
    /// Returns the changes in progress that add a database to a node.
    pub fn additions_to(&self, node: u64) -> impl Iterator<Item = &GroupChange> {
        let records = self.databases().filter(move |record| record.is_changing(Kind::Add, node));
        records.filter_map(|record| record.change())
    }
}

/// Returns the operation that starts a kind of change.
#[must_use]
pub fn change_operation(kind: Kind) -> ServerOperation {
    match kind {
        Kind::Add => ServerOperation::AddDatabaseNode,
        Kind::Remove => ServerOperation::RemoveDatabaseNode,
        Kind::Promote | Kind::Demote | Kind::Unspecified => ServerOperation::ReorderDatabaseNodes,
    }
}
