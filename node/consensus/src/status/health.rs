//! The health of this node's groups, for metrics. It is computed without calls to other nodes.

use rookery_base::names::{GroupId, NodeId};
use rookery_database::statistics::{self, Figures};
use rookery_raft::types::Metrics;

use super::StatusReports;
use crate::{Group, groups::layout_of};

/// The health of a group, as this node sees it.
#[derive(Debug)]
pub struct GroupHealth {
    /// The group.
    pub id: GroupId,
    /// Whether this node leads the group with a quorum, or has recently received a message from its leader.
    pub has_leader: bool,
    /// The members, including this node. Empty unless this node leads the group.
    pub members: Vec<MemberHealth>,
}

/// A member of a group, as its leader sees it.
#[derive(Debug)]
pub struct MemberHealth {
    /// The node.
    pub node: NodeId,
    /// Whether it has responded within the leader's lease.
    pub is_responding: bool,
    /// The number of the leader's log entries that it has not confirmed.
    pub lag_entries: u64,
}

impl StatusReports {
    /// Returns the health of all groups that run on this node.
    #[must_use]
    pub fn health(&self) -> Vec<GroupHealth> {
        self.groups.all().iter().map(|group| self.group_health(group)).collect()
    }

    /// Returns the figures of this node's replica of a database, or `None` if they cannot be read. This is heavy work.
    #[must_use]
    pub fn figures(&self, database: GroupId) -> Option<Figures> {
        let group = self.groups.find(database)?;
        let (read, space) = group.state.view();
        let figures = statistics::figures(&*read, space).ok()?;
        group.check_not_retired().ok()?;
        Some(figures)
    }

    /// Returns the backlog of the slowest subscription of a database, or `None` if it cannot be read. This is heavy work.
    #[must_use]
    pub fn subscription_changes_behind(&self, database: GroupId) -> Option<u64> {
        let group = self.groups.find(database)?;
        let (read, space) = group.state.view();
        let count = statistics::subscription_changes_behind(&*read, space).ok()?;
        group.check_not_retired().ok()?;
        Some(count)
    }

    /// Raft remembers a leader until a newer term begins, which needs a quorum. Only recent messages prove that the
    /// leader still works.
    fn group_health(&self, group: &Group) -> GroupHealth {
        let (id, metrics) = (group.id, group.metrics());
        let is_running = metrics.running_state.is_ok();
        if !is_running || !metrics.state.is_leader() {
            let within = 2 * self.local.config.raft.leader_lease();
            let is_heard = |leader: u64| self.peers.last_appends.is_heard(NodeId(leader), within);
            let has_leader = is_running && metrics.current_leader.is_some_and(is_heard);
            return GroupHealth { id, has_leader, members: Vec::new() };
        }
        let layout = layout_of(&metrics);
        let members = layout.nodes.iter().map(|node| self.member_health(&metrics, *node)).collect();
        let has_leader = layout.has_quorum(|node| self.responds(&metrics, node));
        GroupHealth { id, has_leader, members }
    }

    fn member_health(&self, metrics: &Metrics, node: u64) -> MemberHealth {
        let last = metrics.last_log_index.unwrap_or(0);
        let matched = metrics.replication.as_ref().and_then(|all| all.get(&node)?.as_ref());
        let lag_entries = if node == self.local.node_id().0 {
            0
        } else {
            last.saturating_sub(matched.map_or(0, |log_id| log_id.index))
        };
        MemberHealth {
            node: NodeId(node),
            is_responding: self.responds(metrics, node),
            lag_entries,
        }
    }

    /// An idle database sends no heartbeats, so presence messages count too.
    fn responds(&self, metrics: &Metrics, node: u64) -> bool {
        let lease = self.local.config.raft.leader_lease();
        self.local.is_responding(metrics, node)
            || self.peers.presence.answered_within(NodeId(node), lease)
    }
}
