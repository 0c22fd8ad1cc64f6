//! The status of the cluster's nodes and groups, as each node sees them.

pub(crate) mod health;

use std::sync::Arc;

use futures::future::join_all;
use openraft::{ServerState, async_runtime::WatchReceiver as _};
use rookery_base::names::{GroupId, NodeId, Thumbprint};
use rookery_proto::{
    cluster::v1::{GroupStatus, Node, NodeStatus},
    peer::v1::{StatusRequest, channel_request, channel_response},
};
use tokio::time::{Instant, timeout_at};

use super::{Freshness, Group, Groups, LocalNode, Peers};
use crate::limits;

/// Reports the status of nodes and groups.
pub struct StatusReports {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) groups: Arc<Groups>,
    pub(crate) freshness: Arc<Freshness>,
}

impl StatusReports {
    pub(crate) fn new(freshness: &Arc<Freshness>) -> Arc<Self> {
        Arc::new(Self {
            local: freshness.local.clone(),
            peers: freshness.peers.clone(),
            groups: freshness.groups.clone(),
            freshness: freshness.clone(),
        })
    }

    /// Returns the status of every node in the registry, with its groups. A node that does not respond is marked as
    /// unreachable. If the deadline expires, returns only the status of this node.
    pub async fn status_all(&self, deadline: Instant) -> Vec<NodeStatus> {
        let registry = self.local.registry();
        let requests = registry.nodes().map(|record| self.status_of(NodeId(record.id)));
        timeout_at(deadline, join_all(requests)).await.unwrap_or_else(|_| vec![self.status_local()])
    }

    pub(crate) async fn status_of(&self, id: NodeId) -> NodeStatus {
        if id == self.local.node_id() {
            return self.status_local();
        }
        let body = channel_request::Body::Status(StatusRequest {});
        if let Ok(channel_response::Body::Status(answer)) =
            self.peers.ask_peer(id, body, limits::PEER_ANSWER_TIMEOUT).await
            && let Some(status) = answer.status
        {
            return NodeStatus { node: self.node(id), ..status };
        }
        NodeStatus { node: self.node(id), ..NodeStatus::default() }
    }

    /// Returns this node's status, with its groups.
    #[must_use]
    pub fn status_local(&self) -> NodeStatus {
        NodeStatus {
            node: self.node(self.local.node_id()),
            reachable: true,
            groups: self.groups.all().iter().map(|group| self.group_status(group)).collect(),
            authorization_fresh: self.local.is_fresh(),
            registry_revision: self.local.registry().revision,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            resident_bytes: resident_bytes(),
            certificate_not_after_unix_ms: self.certificate_not_after(),
            disk_free_bytes: self.local.room.free_bytes(),
            disk_full: self.local.is_full(),
            disk_reserve_held: self.local.room.reserve_held(),
            clock_offset_ms: self.freshness.clock_offset_ms(),
            time_confirmed: self.freshness.is_time_confirmed(),
            election_timeout_min_ms: self.local.config.raft.election_timeout_min_ms,
            election_timeout_max_ms: self.local.config.raft.election_timeout_max_ms,
            election_timeout_pending: self.local.is_election_timeout_pending(),
        }
    }

    /// Returns the approximate size of a group's state and log on this node's disk, or `None` if it cannot be read.
    #[must_use]
    pub fn disk_bytes(&self, group: GroupId) -> Option<u64> {
        self.local.store.disk_bytes(group).ok()
    }

    /// Returns the number of documents in this node's replica of a database, or `None` if it cannot be read.
    #[must_use]
    pub fn documents(&self, database: GroupId) -> Option<u64> {
        let group = self.groups.find(database)?;
        let size = group.state.read(rookery_database::size).ok()?;
        group.check_not_retired().ok()?;
        Some(size.documents)
    }

    /// Returns the expiry time of this node's current certificate, or 0 if the certificate cannot be parsed.
    #[must_use]
    pub fn certificate_not_after(&self) -> i64 {
        let identity = self.local.tls();
        let parsed = rookery_pki::certificates::parse(identity.certificate_der());
        parsed.map_or(0, |parsed| parsed.not_after.0)
    }

    /// Returns a node with its registry record and its role in the cluster group.
    #[must_use]
    pub fn node(&self, id: NodeId) -> Option<Node> {
        let registry = self.local.registry();
        let record = registry.node(id)?;
        let voter = self
            .groups
            .find(GroupId::CLUSTER)
            .is_some_and(|group| group.raft.voter_ids().any(|voter| voter == id.0));
        let thumbprint = Thumbprint::from_bytes(&record.thumbprint)
            .map(|thumbprint| thumbprint.to_string())
            .unwrap_or_default();
        Some(Node {
            id: id.0,
            name: record.name.clone(),
            client_address: record.client_address.clone(),
            peer_address: record.peer_address.clone(),
            thumbprint,
            role: if voter { "voter" } else { "learner" }.to_owned(),
            incarnation: record.incarnation.clone(),
            other_thumbprints: record.other_thumbprints.clone(),
        })
    }

    /// Returns the status of a group as this node sees it.
    #[must_use]
    pub(crate) fn group_status(&self, group: &Group) -> GroupStatus {
        let metrics = group.raft.metrics();
        let metrics = metrics.borrow_watched();
        let registry = self.local.registry();
        let name = match group.id.database() {
            None => "cluster".to_owned(),
            Some(id) => registry.database_label(id),
        };
        let (applied_index, hash) = group.state.applied();
        let membership = metrics.membership_config.membership();
        let role = match (&metrics.running_state, metrics.state) {
            (Err(_), _) => "stopped",
            (Ok(()), ServerState::Leader) => "leader",
            (Ok(()), ServerState::Follower) => "follower",
            (Ok(()), ServerState::Candidate) => "candidate",
            (Ok(()), ServerState::Learner) => "learner",
            (Ok(()), ServerState::Shutdown) => "stopped",
        };
        GroupStatus {
            group: name,
            group_id: group.id.0,
            leader_id: metrics.current_leader.unwrap_or_default(),
            term: metrics.current_term,
            last_log_index: metrics.last_log_index.unwrap_or_default(),
            committed_index: metrics.cluster_committed.as_ref().map_or(0, |log_id| log_id.index),
            applied_index,
            snapshot_index: metrics.snapshot.as_ref().map_or(0, |log_id| log_id.index),
            role: role.to_owned(),
            voters: membership.voter_ids().collect(),
            learners: membership.learner_ids().collect(),
            state_hash: hex::encode(hash.to_bytes()),
        }
    }
}

/// Returns the resident memory of this process in bytes, or 0 if the system does not report it.
fn resident_bytes() -> u64 {
    let Ok(text) = std::fs::read_to_string("/proc/self/status") else { return 0 };
    text.lines()
        .find_map(|line| line.strip_prefix("VmRSS:"))
        .and_then(|rest| rest.trim().strip_suffix("kB"))
        .and_then(|kib| kib.trim().parse::<u64>().ok())
        .map_or(0, |kib| kib * 1024)
}
