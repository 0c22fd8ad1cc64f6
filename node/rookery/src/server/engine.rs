//! Implements [`Engine`] with this node's Raft groups.

use std::sync::Arc;

use rookery_authz::{DatabasePermit, Permit};
use rookery_base::{
    limits,
    names::{CertificateName, DatabaseId, GroupId, NodeId, RequestId, Thumbprint},
};
use rookery_cluster::{Registry, audit_view::AuditView};
use rookery_consensus::{
    Consensus, Denial, Error, ExportMessages, Fresh, QueryMessages, State, audit::PeerHead,
    peers::node_calls::Silence,
};
use rookery_database::requests::AnyRead;
use rookery_edge::{
    engine::{Engine, Membership},
    join_token_text::JoinToken,
    own_certificate::{self, OwnCertificate, PollResult},
};
use rookery_proto::{
    cluster::v1::{Node, NodeStatus},
    exchange::v1::ExportFormat,
    log::v1::{Applied, ClusterCommand, DatabaseCommand, JoinTokenRecord, ReportOperation},
    peer::v1::{LocalAnswer, LocalCall, ReplicaAnswer, leader_call::Action, replica_call},
};
use rookery_raft::applied::AppliedState;
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

/// The consensus layer as an [`Engine`] for the services.
pub struct RaftEngine {
    /// The Raft groups.
    pub consensus: Arc<Consensus>,
    /// This node's certificate.
    pub own: Arc<OwnCertificate>,
}

async fn with_deadline<T>(
    deadline: Instant,
    work: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    timeout_at(deadline, work).await.unwrap_or(Err(Error::Timeout))
}

#[async_trait::async_trait]
impl Engine for RaftEngine {
    fn registry(&self) -> Arc<Registry> {
        self.consensus.registry()
    }

    fn registry_changes(&self) -> watch::Receiver<u64> {
        self.consensus.registry_changes()
    }

    fn watch_replica(&self, database: DatabaseId) -> Option<watch::Receiver<AppliedState>> {
        self.consensus.watch_replica(database)
    }

    fn state(&self) -> State {
        self.consensus.state().borrow().clone()
    }

    fn is_reached(&self) -> bool {
        self.consensus.is_reached()
    }

    async fn fresh(&self, deadline: Instant) -> Result<Fresh, Error> {
        self.consensus.fresh(deadline.into_std()).await
    }

    async fn propose_cluster(
        &self,
        permit: Permit,
        request_id: RequestId,
        command: ClusterCommand,
        deadline: Instant,
    ) -> Result<Applied, Error> {
        self.consensus.propose_cluster(permit, request_id, command, deadline.into_std()).await
    }

    async fn propose_cluster_for_database(
        &self,
        permit: &DatabasePermit,
        request_id: RequestId,
        command: ClusterCommand,
        deadline: Instant,
    ) -> Result<Applied, Error> {
        self.consensus
            .propose_cluster_for_database(permit, request_id, command, deadline.into_std())
            .await
    }

    async fn propose_as_member(
        &self,
        command: ClusterCommand,
        deadline: Instant,
    ) -> Result<Applied, Error> {
        self.consensus.propose_as_member(command, deadline.into_std()).await
    }

    async fn propose_database(
        &self,
        permit: DatabasePermit,
        request_id: RequestId,
        command: DatabaseCommand,
        deadline: Instant,
    ) -> Result<Applied, Error> {
        self.consensus.propose_database(permit, request_id, command, deadline.into_std()).await
    }

    async fn report_operation(
        &self,
        database: DatabaseId,
        report: ReportOperation,
        deadline: Instant,
    ) -> Result<Applied, Error> {
        self.consensus.report_operation(database, report, deadline.into_std()).await
    }

    async fn read(
        &self,
        permit: &DatabasePermit,
        read: &mut dyn AnyRead,
        deadline: Instant,
    ) -> Result<(), Error> {
        self.consensus.read(permit, read, deadline.into_std()).await
    }

    async fn inspect_replica(
        &self,
        permit: &DatabasePermit,
        node: Option<NodeId>,
        action: replica_call::Action,
        deadline: Instant,
    ) -> Result<ReplicaAnswer, Error> {
        self.consensus.inspect_replica(permit, node, action, deadline.into_std()).await
    }

    async fn export(
        &self,
        permit: &DatabasePermit,
        format: ExportFormat,
        deadline: Instant,
    ) -> Result<ExportMessages, Error> {
        self.consensus.export(permit, format, deadline.into_std()).await
    }

    async fn query(
        &self,
        permit: &DatabasePermit,
        request: rookery_query::Request,
        deadline: Instant,
    ) -> Result<QueryMessages, Error> {
        self.consensus.query(permit, request, deadline.into_std()).await
    }

    async fn join_tokens(
        &self,
        _permit: Permit,
        deadline: Instant,
    ) -> Result<Vec<JoinTokenRecord>, Error> {
        self.consensus.join_tokens(deadline.into_std()).await
    }

    fn note_denial(&self, denial: Denial) {
        self.consensus.note_denial(denial);
    }

    async fn audit(&self, _permit: Permit, deadline: Instant) -> Result<AuditView, Error> {
        self.consensus.audit(deadline.into_std()).await
    }

    fn audit_here(&self, _permit: &Permit) -> Result<AuditView, Error> {
        self.consensus.audit_here()
    }

    fn audit_changes(&self) -> watch::Receiver<u64> {
        self.consensus.audit_changes()
    }

    async fn audit_heads(&self, view: &AuditView) -> Vec<PeerHead> {
        self.consensus.audit_heads(view).await
    }

    async fn ask_leader(
        &self,
        permit: Permit,
        group: GroupId,
        action: Action,
        request_id: Option<RequestId>,
        deadline: Instant,
    ) -> Result<(), Error> {
        let until = deadline.into_std();
        with_deadline(
            deadline,
            self.consensus.ask_leader(&permit, group, action, request_id, until),
        )
        .await
    }

    async fn trigger_snapshot(
        &self,
        _permit: Permit,
        group: GroupId,
        deadline: Instant,
    ) -> Result<u64, Error> {
        self.consensus.snapshot(group, deadline.into_std()).await
    }

    async fn reload_certificate(
        &self,
        _permit: Permit,
    ) -> Result<(Thumbprint, PollResult), own_certificate::Error> {
        self.own.poll_source().await
    }

    fn member(&self, id: NodeId) -> Option<Node> {
        self.consensus.node(id)
    }

    async fn status_local(&self) -> NodeStatus {
        self.consensus.status_local()
    }

    fn node_id(&self) -> NodeId {
        self.consensus.node_id()
    }

    async fn ask_nodes(
        &self,
        permit: &Permit,
        calls: Vec<(NodeId, LocalCall)>,
        deadline: Instant,
    ) -> Vec<Result<LocalAnswer, Silence>> {
        self.consensus.ask_nodes(permit, calls, deadline.into_std()).await
    }

    async fn status_all(&self, deadline: Instant) -> Vec<NodeStatus> {
        // The consensus layer already applies a timeout to each node's response.
        let all = timeout_at(deadline, self.consensus.status_all()).await;
        all.unwrap_or_else(|_elapsed| vec![self.consensus.status_local()])
    }

    async fn bootstrap(
        &self,
        admin_der: Vec<u8>,
        admin_name: CertificateName,
    ) -> Result<Membership, Error> {
        let deadline = (Instant::now() + limits::DEADLINE_DEFAULT).into_std();
        let name = admin_name.as_str().to_owned();
        let registry = self.consensus.bootstrap(admin_der, name, deadline).await?;
        Ok(Membership {
            cluster_id: registry.cluster_id.clone(),
            node_id: self.consensus.node_id(),
        })
    }

    async fn join(&self, address: String, token: JoinToken) -> Result<Membership, Error> {
        let deadline = (Instant::now() + limits::DEADLINE_DEFAULT).into_std();
        let secret = token.expose_secret().to_vec();
        let joined = self.consensus.join(&address, token.id, secret, &token.pins, deadline).await?;
        Ok(Membership { cluster_id: joined.0, node_id: joined.1 })
    }
}
