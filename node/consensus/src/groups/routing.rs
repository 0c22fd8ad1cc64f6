//! Finds the replica or the leader that serves a call.

use std::{pin::pin, sync::Arc};

use rookery_base::names::{DatabaseId, GroupId, NodeId, Thumbprint};
use rookery_cluster::Placement as _;
use rookery_proto::peer::v1::{forward_request::Call, forward_response::Result as Given};
use rookery_raft::{applied::AppliedState, channel::CallError};
use tokio::{sync::watch, time::Instant};

use crate::{
    Error, Group, Groups,
    limits::{self, RETRY_PAUSE},
    peers::forwarding::ForwardError,
};

impl Groups {
    /// Returns this node's replica, unless it may lag behind because the disk is full. A node with free space then
    /// serves the read.
    pub(crate) fn readable_replica(
        &self,
        database: DatabaseId,
        stale_ok: bool,
    ) -> Option<Arc<Group>> {
        let group = self.serving_group(database.into())?;
        (stale_ok || !self.local.is_full() || group.is_leader()).then_some(group)
    }

    /// Returns the other nodes that hold a database, starting with its leader if that is known.
    pub(crate) fn other_replicas(&self, database: DatabaseId) -> Result<Vec<NodeId>, Error> {
        let registry = self.local.registry();
        let record = registry.database_by_id(database).ok_or(Error::NotLeader)?;
        let leader = self.find(GroupId::from(database)).and_then(|group| group.leader());
        let mut nodes: Vec<NodeId> = record.node_ids.iter().copied().map(NodeId).collect();
        nodes.retain(|node| *node != self.local.node_id());
        nodes.sort_by_key(|node| Some(*node) != leader);
        Ok(nodes)
    }

    /// Returns this node's replica if clients may use it. A replica that is joining or leaving may be empty or cut off
    /// from the log.
    pub(crate) fn serving_group(&self, id: GroupId) -> Option<Arc<Group>> {
        let group = self.find(id)?;
        let Some(database) = id.database() else { return Some(group) };
        let serves =
            self.local.registry().database_by_id(database)?.is_served_by(self.local.node_id().0);
        (serves || group.is_leader()).then_some(group)
    }

    /// Returns the applied position of this node's replica of a database. Returns `None` if the node has no replica, or
    /// if the replica is behind or its disk is full.
    pub fn watch_replica(&self, database: DatabaseId) -> Option<watch::Receiver<AppliedState>> {
        let group = self.serving_group(database.into())?;
        (!self.local.is_full() && !group.is_behind()).then(|| group.state.subscribe())
    }

    /// Returns the leader of a group. If the group does not run on this node, returns one of its members, rotating
    /// through them on retries.
    pub(crate) fn leader_of_group(&self, id: GroupId) -> Result<NodeId, Error> {
        if let Some(group) = self.serving_group(id) {
            return group.leader().ok_or(Error::NoLeader);
        }
        if let Some(leader) = self.leader_hint(id) {
            return Ok(leader);
        }
        let registry = self.local.registry();
        let holders = id
            .database()
            .and_then(|id| registry.database_by_id(id).cloned())
            .ok_or(Error::NoLeader)?;
        // A member that is not the leader returns an error, and the retry goes to the next member.
        let turn = usize::try_from(self.local.clock.boot().as_millis() / RETRY_PAUSE.as_millis())
            .unwrap_or_default();
        let count = holders.node_ids.len().max(1);
        holders.node_ids.get(turn % count).map(|id| NodeId(*id)).ok_or(Error::NoLeader)
    }

    /// Returns the leader of a database, if it is known and is another node.
    #[must_use]
    pub fn remote_leader(&self, database: DatabaseId) -> Option<NodeId> {
        let id = GroupId::from(database);
        let leader = self.find(id).map_or_else(|| self.leader_hint(id), |group| group.leader());
        leader.filter(|leader| *leader != self.local.node_id())
    }

    /// Forwards a retryable call to the leader of a group. Stops waiting for the response once another node is the
    /// leader: a paused leader does not respond, and its connection only times out after several seconds.
    pub(crate) async fn forward_to_leader(
        &self,
        group: GroupId,
        leader: NodeId,
        author: Thumbprint,
        call: Call,
        deadline: Instant,
    ) -> Result<Given, ForwardError> {
        let leader_now = || self.serving_group(group).and_then(|group| group.leader());
        let answer = pin!(self.peers.forward(leader, author, call, deadline));
        unless_replaced(leader, leader_now, answer)
            .await
            .unwrap_or_else(|| Err(CallError::Closed.into()))
    }

    /// Returns the node that recently accepted a write for a database.
    fn leader_hint(&self, id: GroupId) -> Option<NodeId> {
        let (node, at) = *self.leader_hints.read().get(&id)?;
        (at.elapsed() < limits::LEADER_HINT_LIFE).then_some(node)
    }

    /// Records whether a node accepted a forwarded write.
    pub(crate) fn note_forwarded(&self, id: GroupId, node: NodeId, accepted: bool) {
        let mut hints = self.leader_hints.write();
        hints.retain(|group, (hint, at)| {
            (*group, *hint) != (id, node) && at.elapsed() < limits::LEADER_HINT_LIFE
        });
        if accepted {
            hints.insert(id, (node, Instant::now()));
        }
    }
}

/// Waits for a response from `leader`. Returns `None` if the leader changes first.
pub(crate) async fn unless_replaced<T>(
    leader: NodeId,
    leader_now: impl Fn() -> Option<NodeId>,
    answer: impl Future<Output = T>,
) -> Option<T> {
    let replaced = async {
        // Poll for a leader change. Most calls complete within one polling interval, so this is cheap.
        while leader_now().is_none_or(|now| now == leader) {
            tokio::time::sleep(limits::LEADER_LOOK_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        answer = answer => Some(answer),
        () = replaced => None,
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, future::pending, time::Duration};

    use super::*;

    #[tokio::test]
    async fn call_is_abandoned_only_when_the_leader_changes() {
        let (first, second) = (NodeId(1), NodeId(2));
        let leads = Cell::new(Some(first));
        let slow = tokio::time::sleep(3 * limits::LEADER_LOOK_INTERVAL);
        assert_eq!(unless_replaced(first, || leads.get(), slow).await, Some(()));

        leads.set(None); // An election is under way.
        let slow = tokio::time::sleep(3 * limits::LEADER_LOOK_INTERVAL);
        assert_eq!(unless_replaced(first, || leads.get(), slow).await, Some(()));

        leads.set(Some(second));
        let given_up = unless_replaced(first, || leads.get(), pending::<()>());
        assert_eq!(tokio::time::timeout(Duration::from_secs(10), given_up).await, Ok(None));
    }
}
