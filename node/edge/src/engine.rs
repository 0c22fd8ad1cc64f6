//! The interface between the edge and the lower layers. Edge tests implement it without Raft.

use std::sync::Arc;

use rookery_authz::{DatabasePermit, Permit};
use rookery_base::names::{CertificateName, DatabaseId, GroupId, NodeId, RequestId, Thumbprint};
use rookery_cluster::{Registry, audit_view::AuditView};
use rookery_consensus::{
    Denial, Error, ExportMessages, Fresh, QueryMessages, State, audit::PeerHead,
    peers::node_calls::Silence,
};
use rookery_database::requests::AnyRead;
use rookery_proto::{
    cluster::v1::{Node, NodeStatus},
    exchange::v1::ExportFormat,
    log::v1::{Applied, ClusterCommand, DatabaseCommand, JoinTokenRecord, ReportOperation},
    peer::v1::{LocalAnswer, LocalCall, ReplicaAnswer, leader_call::Action, replica_call},
};
use rookery_raft::applied::AppliedState;
use tokio::{sync::watch, time::Instant};

use crate::{
    join_token_text::JoinToken,
    own_certificate::{self, PollResult},
};

/// The cluster that a node has joined, and the node's ID there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Membership {
    /// Cluster ID (UUID).
    pub cluster_id: String,
    /// ID of this node.
    pub node_id: NodeId,
}

/// The cluster as seen by the services. Methods that change or reveal state require a permit.
#[async_trait::async_trait]
pub trait Engine: Send + Sync + 'static {
    /// Returns the registry as of the last applied entry. It may be outdated, for example if the node is disconnected.
    fn registry(&self) -> Arc<Registry>;

    /// Returns a receiver that is notified when the registry changes.
    fn registry_changes(&self) -> watch::Receiver<u64>;

    /// Returns the applied position of this node's replica of a database. Returns `None` if the node has no replica, or
    /// if the replica is behind or its disk is full.
    fn watch_replica(&self, database: DatabaseId) -> Option<watch::Receiver<AppliedState>>;

    /// Returns the state of this node: whether it belongs to a cluster.
    fn state(&self) -> State;

    /// Returns whether this node leads the cluster, or receives the messages of a leader.
    fn is_reached(&self) -> bool;

    /// Waits until the local registry contains all acknowledged permission changes, and returns it.
    ///
    /// # Errors
    /// [`Error::Stale`] if this does not happen in time.
    async fn fresh(&self, deadline: Instant) -> Result<Fresh, Error>;

    /// Proposes a command to the cluster group. If the command revokes permissions, waits until the revocation is in
    /// effect on every node.
    async fn propose_cluster(
        &self,
        permit: Permit,
        request_id: RequestId,
        command: ClusterCommand,
        deadline: Instant,
    ) -> Result<Applied, Error>;

    /// Same as [`Engine::propose_cluster`], for a command that requires access to a database instead of a clearance.
    async fn propose_cluster_for_database(
        &self,
        permit: &DatabasePermit,
        request_id: RequestId,
        command: ClusterCommand,
        deadline: Instant,
    ) -> Result<Applied, Error>;

    /// Proposes a command to the cluster group, with this node as the author. The node must be a member.
    async fn propose_as_member(
        &self,
        command: ClusterCommand,
        deadline: Instant,
    ) -> Result<Applied, Error>;

    /// Proposes writes to the permit's database.
    async fn propose_database(
        &self,
        permit: DatabasePermit,
        request_id: RequestId,
        command: DatabaseCommand,
        deadline: Instant,
    ) -> Result<Applied, Error>;

    /// Records the progress of an operation that runs on this node, with this node as the author.
    async fn report_operation(
        &self,
        database: DatabaseId,
        report: ReportOperation,
        deadline: Instant,
    ) -> Result<Applied, Error>;

    /// Executes a read on the permit's database, on this node or on another one with a replica.
    async fn read(
        &self,
        permit: &DatabasePermit,
        read: &mut dyn AnyRead,
        deadline: Instant,
    ) -> Result<(), Error>;

    /// Inspects the replica of the permit's database on `node`, or else on any node.
    async fn inspect_replica(
        &self,
        permit: &DatabasePermit,
        node: Option<NodeId>,
        action: replica_call::Action,
        deadline: Instant,
    ) -> Result<ReplicaAnswer, Error>;

    /// Starts an export of the permit's database. The deadline applies only to the start.
    async fn export(
        &self,
        permit: &DatabasePermit,
        format: ExportFormat,
        deadline: Instant,
    ) -> Result<ExportMessages, Error>;

    /// Starts a query on the permit's database, on this node or on another one with a replica.
    async fn query(
        &self,
        permit: &DatabasePermit,
        request: rookery_query::Request,
        deadline: Instant,
    ) -> Result<QueryMessages, Error>;

    /// Returns the outstanding join tokens without their secrets.
    async fn join_tokens(
        &self,
        permit: Permit,
        deadline: Instant,
    ) -> Result<Vec<JoinTokenRecord>, Error>;

    /// Records a denied call for the audit log, without blocking.
    fn note_denial(&self, denial: Denial);

    /// Returns the audit log, including all records acknowledged before the call.
    async fn audit(&self, permit: Permit, deadline: Instant) -> Result<AuditView, Error>;

    /// Returns this node's local copy of the audit log, which may lack the latest records.
    fn audit_here(&self, permit: &Permit) -> Result<AuditView, Error>;

    /// Returns a receiver that is notified of new audit records.
    fn audit_changes(&self) -> watch::Receiver<u64>;

    /// Asks the other nodes for their hash of the last audit record in `view`, for comparison.
    async fn audit_heads(&self, view: &AuditView) -> Vec<PeerHead>;

    /// Asks the leader of a group to promote or demote a member, or to transfer leadership. The leader first records
    /// the action in the audit log.
    async fn ask_leader(
        &self,
        permit: Permit,
        group: GroupId,
        action: Action,
        request_id: Option<RequestId>,
        deadline: Instant,
    ) -> Result<(), Error>;

    /// Creates a snapshot of a group on this node and returns its log index.
    async fn trigger_snapshot(
        &self,
        permit: Permit,
        group: GroupId,
        deadline: Instant,
    ) -> Result<u64, Error>;

    /// Reloads this node's certificate from the configured file or command. Returns its thumbprint, and whether the
    /// node will use it.
    async fn reload_certificate(
        &self,
        permit: Permit,
    ) -> Result<(Thumbprint, PollResult), own_certificate::Error>;

    /// Returns a member with its role in the cluster group.
    fn member(&self, id: NodeId) -> Option<Node>;

    /// Returns the status of this node and its groups.
    async fn status_local(&self) -> NodeStatus;

    /// Returns the ID of this node, or 0 if it belongs to no cluster.
    fn node_id(&self) -> NodeId;

    /// Sends queries or actions to individual nodes, on behalf of the permit's author. Each node authorizes the author
    /// again. Responses are returned in request order.
    async fn ask_nodes(
        &self,
        permit: &Permit,
        calls: Vec<(NodeId, LocalCall)>,
        deadline: Instant,
    ) -> Vec<Result<LocalAnswer, Silence>>;

    /// Returns the status of all nodes. Nodes that do not respond in time are marked as unreachable.
    async fn status_all(&self, deadline: Instant) -> Vec<NodeStatus>;

    /// Creates a single-node cluster on this node and registers its first Cluster Admin.
    async fn bootstrap(
        &self,
        admin_der: Vec<u8>,
        admin_name: CertificateName,
    ) -> Result<Membership, Error>;

    /// Joins a cluster through one of its members, using a join token.
    async fn join(&self, address: String, token: JoinToken) -> Result<Membership, Error>;
}
