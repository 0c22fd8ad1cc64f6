//! Decides how the cluster's leader maintains the number of replicas. `apply` does not depend on these rules.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use rookery_base::names::NodeId;
use rookery_proto::log::v1::{
    DatabaseRecord, GroupChange,
    group_change::{Kind, State},
    maintain_database::Decision,
};

use super::placement::Placement as _;
use crate::{Registry, limits};

/// A decision and its reason.
type Plan = Option<(Decision, &'static str)>;

/// The health and load of the nodes, as seen by the cluster's leader.
#[derive(Debug)]
pub struct NodeHealth {
    /// The nodes that do not respond, and for how long.
    silent: BTreeMap<u64, Duration>,
    /// The nodes whose disks are full.
    full: BTreeSet<NodeId>,
    loads: BTreeMap<u64, Load>,
}

/// The databases of one node.
#[derive(Debug, Clone, Copy, Default)]
struct Load {
    /// Includes those that are joining.
    held: usize,
    joining: usize,
}

impl NodeHealth {
    /// Counts the databases of each node once, so that planning for all databases takes linear time.
    #[must_use]
    pub fn new(
        registry: &Registry,
        silent: BTreeMap<u64, Duration>,
        full: BTreeSet<NodeId>,
    ) -> Self {
        let mut loads = BTreeMap::<u64, Load>::new();
        for record in registry.databases() {
            for node in &record.node_ids {
                loads.entry(*node).or_default().held += 1;
            }
            if let Some(change) = record.change().filter(|change| change.kind() == Kind::Add) {
                let load = loads.entry(change.node_id).or_default();
                load.held += 1;
                load.joining += 1;
            }
        }
        Self { silent, full, loads }
    }

    /// Returns the next decision for a database and its reason, or `None` if there is nothing to do now.
    #[must_use]
    pub fn plan(&self, registry: &Registry, record: &DatabaseRecord) -> Plan {
        if let Some(plan) = self.update_lost(record) {
            return Some(plan);
        }
        if let Some(change) = record.change() {
            return self.abandon(record, change);
        }
        if !record.layout().has_quorum(|node| self.is_up(node)) {
            return None;
        }
        self.shrink(record).or_else(|| self.grow(registry, record))
    }

    fn update_lost(&self, record: &DatabaseRecord) -> Plan {
        if let Some(node) = record.lost_ids.iter().find(|node| self.is_up(**node)) {
            return Some((Decision::RecoveredNode(*node), "the node responds again"));
        }
        let limit = Duration::from_secs(record.policy().replace_after_seconds);
        let node = record.node_ids.iter().find(|node| {
            !limit.is_zero() && self.is_silent_for(**node, limit) && !record.lost_ids.contains(node)
        })?;
        Some((Decision::LostNode(*node), "the node has been unreachable for too long"))
    }

    /// Cancels an automatic change that cannot finish, because it blocks all other changes.
    fn abandon(&self, record: &DatabaseRecord, change: &GroupChange) -> Plan {
        let is_gone = |node| self.is_silent_for(node, limits::SUBSTITUTE_TIMEOUT);
        let is_stuck = if change.kind() == Kind::Add {
            is_gone(change.node_id) || self.full.contains(&NodeId(change.node_id))
        } else {
            !record.target().has_quorum(|node| !is_gone(node))
        };
        let reason = "a node that the change needs is unreachable or has a full disk";
        (is_stuck && change.automatic && change.state() == State::Running)
            .then_some((Decision::CancelChange(change.id), reason))
    }

    fn grow(&self, registry: &Registry, record: &DatabaseRecord) -> Plan {
        if !record.is_under_replicated() {
            return None;
        }
        let voters = record.layout().voters.into_iter();
        if voters.filter(|it| !record.lost_ids.contains(it)).count() >= limits::DATABASE_VOTERS_MAX
        {
            return None;
        }
        let free = registry.nodes().map(|node| node.id).filter(|node| {
            !record.is_held_by(*node)
                && self.is_up(*node)
                && !self.full.contains(&NodeId(*node))
                && self.load(*node).joining < limits::DATABASES_JOINING_MAX
        });
        let node = free.min_by_key(|node| (self.load(*node).held, *node))?;
        Some((Decision::AddNode(node), "the database has too few replicas"))
    }

    /// Removes the least useful of the replicas if there are too many.
    fn shrink(&self, record: &DatabaseRecord) -> Plan {
        if record.node_ids.len() <= record.policy().replicas as usize {
            return None;
        }
        let removable = record.node_ids.iter().copied().filter(|node| {
            record.layout().after(Kind::Remove, *node).has_quorum(|voter| self.is_up(voter))
        });
        let node = removable.max_by_key(|node| {
            (
                record.lost_ids.contains(node),
                !self.is_up(*node),
                record.learner_ids.contains(node),
                record.preferred_ids.iter().position(|it| it == node).unwrap_or(usize::MAX),
                self.load(*node).held,
                *node,
            )
        })?;
        let reason = if record.lost_ids.contains(&node) {
            "the node has been replaced"
        } else {
            "the database has too many replicas"
        };
        Some((Decision::RemoveNode(node), reason))
    }

    fn is_up(&self, node: u64) -> bool {
        !self.silent.contains_key(&node)
    }

    fn is_silent_for(&self, node: u64, limit: Duration) -> bool {
        self.silent.get(&node).is_some_and(|silence| *silence >= limit)
    }

    fn load(&self, node: u64) -> Load {
        self.loads.get(&node).copied().unwrap_or_default()
    }
}
