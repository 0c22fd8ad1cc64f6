//! An engine without Raft. It applies commands sequentially to the real state machines and stores the records in
//! memory.

use std::{collections::BTreeMap, sync::Arc};

use futures::{StreamExt as _, TryStreamExt as _};
use parking_lot::Mutex;
use rookery_authz::{Author, Clearance, DatabasePermit, Permit};
use rookery_base::{
    clock::{Clock as _, SystemClock},
    names::{CertificateName, DatabaseId, GroupId, NodeId, RequestId, Thumbprint},
};
use rookery_cluster::{Cluster, Registry, audit_view::AuditView, to_disconnect};
use rookery_consensus::{
    Denial, Error, ExportMessages, Fresh, QueryMessages, State, audit::PeerHead,
    peers::node_calls::Silence,
};
use rookery_database::requests::{AnyRead, View};
use rookery_edge::{
    connections::Connections,
    engine::{Engine, Membership},
    join_token_text::JoinToken,
    own_certificate::{self, PollResult},
};
use rookery_proto::{
    cluster::v1::{GroupStatus, Node, NodeStatus},
    document::v1::Position,
    exchange::v1::ExportFormat,
    log::v1::{
        Applied, ClusterCommand, Command, DatabaseCommand, FormCluster, JoinTokenRecord,
        NodeRecord, PutCertificate, applied, cluster_command, command,
    },
    peer::v1::{LocalAnswer, LocalCall, ReplicaAnswer, leader_call::Action, replica_call},
};
use rookery_raft::applied::AppliedState;
use rookery_state::results::testing::{Memory, space};
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};

/// How the engine responds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mood {
    Serving,
    Stale,
    /// The registry is stale because the disk is full.
    Full,
    Passive,
    /// Proposals and reads do not complete before the deadline.
    Silent,
    /// Proposals are applied, but their results are lost.
    Unanswered,
}

pub(super) struct Fake {
    cluster: Cluster,
    queries: Arc<rookery_query::Scheduler>,
    state: Mutex<Records>,
    mood: Mutex<Mood>,
    /// The connections of the listener. They are closed after revocations, as on a real node.
    pub(super) connections: Arc<Connections>,
    /// Denials recorded for the audit log.
    pub(super) denials: Mutex<Vec<Denial>>,
    /// Whether the node claims to have a replica of each database.
    pub(super) has_replicas: Mutex<bool>,
    /// The `stale_ok` flag of each read so far.
    pub(super) stale_reads: Mutex<Vec<bool>>,
    registry_changes: watch::Sender<u64>,
    applied: watch::Sender<AppliedState>,
}

#[derive(Default)]
struct Records {
    index: u64,
    groups: BTreeMap<u64, Memory>,
}

impl Fake {
    /// Creates a single-node cluster with one administrator.
    pub(super) fn formed(
        node: &[u8],
        administrator: &[u8],
        connections: Arc<Connections>,
    ) -> Arc<Self> {
        let fake = Arc::new(Self {
            cluster: Cluster::unformed(),
            queries: Arc::default(),
            state: Mutex::default(),
            mood: Mutex::new(Mood::Serving),
            connections,
            denials: Mutex::default(),
            has_replicas: Mutex::new(true),
            stale_reads: Mutex::default(),
            registry_changes: watch::Sender::default(),
            applied: watch::Sender::default(),
        });
        let form = FormCluster {
            server_cas: Vec::new(),
            cluster_id: "0f0e0d0c-0b0a-4908-8706-050403020100".into(),
            database_id_offset: 0,
            nodes: vec![NodeRecord {
                name: "n1".into(),
                client_address: "n1.example:7443".into(),
                peer_address: "n1.example:7444".into(),
                incarnation: vec![1; 16],
                ..NodeRecord::default()
            }],
            node_certificates: vec![node.to_vec()],
            administrators: vec![PutCertificate {
                der: administrator.to_vec(),
                name: "root".into(),
                clearance: Clearance::ClusterAdmin.number(),
                ..PutCertificate::default()
            }],
        };
        let command = ClusterCommand { command: Some(cluster_command::Command::FormCluster(form)) };
        let applied = fake.apply_cluster(Author::Internal("test"), RequestId::random(), command);
        assert!(!matches!(applied.outcome, Some(applied::Outcome::Refusal(_))), "{applied:?}");
        fake
    }

    pub(super) fn be(&self, mood: Mood) {
        *self.mood.lock() = mood;
    }

    fn mood(&self) -> Mood {
        *self.mood.lock()
    }

    async fn answers(&self, deadline: Instant) -> Result<(), Error> {
        if self.mood() == Mood::Silent {
            sleep_until(deadline).await;
            return Err(Error::Timeout);
        }
        Ok(())
    }

    /// Returns the result of an applied proposal, or a timeout if the response is lost.
    fn arrives(&self, applied: Applied) -> Result<Applied, Error> {
        match self.mood() {
            Mood::Unanswered => Err(Error::Timeout),
            Mood::Serving | Mood::Stale | Mood::Full | Mood::Passive | Mood::Silent => {
                refused(applied)
            }
        }
    }

    fn envelope(author: Author, id: RequestId, inner: command::Command) -> Command {
        let (author, internal_reason) = match author {
            Author::Certificate(thumbprint) => (thumbprint.as_bytes().to_vec(), String::new()),
            Author::Anonymous | Author::Internal(_) => (Vec::new(), "test".to_owned()),
        };
        Command {
            version: 1,
            request_id: id.as_bytes().to_vec(),
            author,
            internal_reason,
            at_unix_ms: SystemClock.wall().0,
            registry_revision: 0,
            origin_node_id: 0,
            size_bytes_max: 0,
            command: Some(inner),
        }
    }

    pub(super) fn apply_cluster(
        &self,
        author: Author,
        id: RequestId,
        inner: ClusterCommand,
    ) -> Applied {
        let command = Self::envelope(author, id, command::Command::Cluster(inner));
        let mut state = self.state.lock();
        state.index += 1;
        let index = state.index;
        let records = state.groups.entry(0).or_default();
        let applied =
            records.batch(0, |overlay| self.cluster.apply(index, &command, overlay)).unwrap();
        let before = self.cluster.registry();
        let after = self.cluster.publish();
        self.registry_changes.send_replace(after.revision);
        self.applied.send_modify(|applied| applied.index = index);
        self.connections.revoke(&to_disconnect(&before, &after));
        applied
    }
}

#[async_trait::async_trait]
impl Engine for Fake {
    fn registry(&self) -> Arc<Registry> {
        self.cluster.registry()
    }

    fn registry_changes(&self) -> watch::Receiver<u64> {
        self.registry_changes.subscribe()
    }

    fn watch_replica(&self, _: DatabaseId) -> Option<watch::Receiver<AppliedState>> {
        self.has_replicas.lock().then(|| self.applied.subscribe())
    }

    fn state(&self) -> State {
        match self.mood() {
            Mood::Passive => State::Passive("waiting for n2".into()),
            Mood::Serving | Mood::Stale | Mood::Full | Mood::Silent | Mood::Unanswered => {
                State::Member
            }
        }
    }

    fn is_reached(&self) -> bool {
        true
    }

    async fn fresh(&self, _: Instant) -> Result<Fresh, Error> {
        match self.mood() {
            Mood::Stale => return Err(Error::Stale),
            Mood::Full => return Err(Error::StaleOnFullDisk),
            Mood::Serving | Mood::Passive | Mood::Silent | Mood::Unanswered => {}
        }
        Ok(Fresh { registry: self.cluster.registry(), at: SystemClock.wall() })
    }

    async fn propose_cluster(
        &self,
        permit: Permit,
        request_id: RequestId,
        command: ClusterCommand,
        deadline: Instant,
    ) -> Result<Applied, Error> {
        assert_eq!(permit.operation(), rookery_cluster::operation(&command));
        self.answers(deadline).await?;
        let applied = self.apply_cluster(permit.author(), request_id, command);
        self.arrives(applied)
    }

    async fn propose_cluster_for_database(
        &self,
        permit: &DatabasePermit,
        request_id: RequestId,
        command: ClusterCommand,
        deadline: Instant,
    ) -> Result<Applied, Error> {
        assert_eq!(
            rookery_cluster::database_operation(&command),
            Some((permit.operation(), permit.database()))
        );
        self.answers(deadline).await?;
        self.arrives(self.apply_cluster(permit.author(), request_id, command))
    }

    async fn propose_as_member(
        &self,
        command: ClusterCommand,
        deadline: Instant,
    ) -> Result<Applied, Error> {
        self.answers(deadline).await?;
        let registry = self.cluster.registry();
        let node = registry.node(NodeId(1)).unwrap();
        let author = Author::Certificate(Thumbprint::from_bytes(&node.thumbprint).unwrap());
        refused(self.apply_cluster(author, RequestId::random(), command))
    }

    async fn propose_database(
        &self,
        permit: DatabasePermit,
        request_id: RequestId,
        command: DatabaseCommand,
        deadline: Instant,
    ) -> Result<Applied, Error> {
        assert!(
            permit.operation().required()
                >= rookery_database::operation(&command).unwrap().required()
        );
        self.answers(deadline).await?;
        let inner = command::Command::Database(command);
        let command = Self::envelope(permit.author(), request_id, inner);
        let mut state = self.state.lock();
        state.index += 1;
        let index = state.index;
        let group = permit.database().0;
        let records = state.groups.entry(group).or_default();
        let applied =
            records.batch(group, |overlay| rookery_database::apply(index, &command, overlay));
        self.applied.send_modify(|applied| applied.index = index);
        self.arrives(applied.unwrap())
    }

    async fn report_operation(
        &self,
        _: DatabaseId,
        _: rookery_proto::log::v1::ReportOperation,
        _: Instant,
    ) -> Result<Applied, Error> {
        Err(Error::NoLeader)
    }

    async fn read(
        &self,
        permit: &DatabasePermit,
        read: &mut dyn AnyRead,
        deadline: Instant,
    ) -> Result<(), Error> {
        self.answers(deadline).await?;
        let mut state = self.state.lock();
        self.stale_reads.lock().push(read.stale_ok());
        let position = Position { index: state.index, registry_revision: permit.revision() };
        let group = permit.database().0;
        let records = &*state.groups.entry(group).or_default();
        let space = space(group);
        read.answer(&View {
            read: records,
            space,
            position,
            node: "n1",
            cluster_id: "",
            pause: None,
            size_bytes_max: 0,
        })?;
        Ok(())
    }

    async fn inspect_replica(
        &self,
        permit: &DatabasePermit,
        _: Option<NodeId>,
        _: replica_call::Action,
        deadline: Instant,
    ) -> Result<ReplicaAnswer, Error> {
        self.answers(deadline).await?;
        let mut state = self.state.lock();
        let group = permit.database().0;
        let statistics = rookery_database::statistics::count(
            &*state.groups.entry(group).or_default(),
            space(group),
        )?;
        Ok(ReplicaAnswer { statistics: Some(statistics), ..ReplicaAnswer::default() })
    }

    async fn export(
        &self,
        permit: &DatabasePermit,
        format: ExportFormat,
        deadline: Instant,
    ) -> Result<ExportMessages, Error> {
        self.answers(deadline).await?;
        let (mut state, group) = (self.state.lock(), permit.database().0);
        let read = Arc::new(state.groups.entry(group).or_default().clone());
        // The databases of these tests fit into one message.
        let message = rookery_exchange::Exporter::new(read, space(group), state.index, format)
            .next_message()?;
        Ok(futures::stream::iter([Ok(message)]).boxed())
    }

    async fn query(
        &self,
        permit: &DatabasePermit,
        request: rookery_query::Request,
        deadline: Instant,
    ) -> Result<QueryMessages, Error> {
        self.answers(deadline).await?;
        let mut state = self.state.lock();
        let position = Position { index: state.index, registry_revision: permit.revision() };
        let group = permit.database().0;
        let read = Arc::new(state.groups.entry(group).or_default().clone());
        let snapshot = rookery_query::Snapshot { read, space: space(group), position };
        let owner = permit.author().thumbprint();
        let messages = self.queries.start(request, snapshot, owner, deadline.into_std())?;
        Ok(messages.map_err(Error::from).boxed())
    }

    async fn join_tokens(&self, _: Permit, _: Instant) -> Result<Vec<JoinTokenRecord>, Error> {
        let mut state = self.state.lock();
        let records = state.groups.entry(0).or_default();
        Ok(rookery_cluster::join_tokens(&*records, space(0))?)
    }

    fn note_denial(&self, denial: Denial) {
        self.denials.lock().push(denial);
    }

    async fn audit(&self, permit: Permit, _: Instant) -> Result<AuditView, Error> {
        self.audit_here(&permit)
    }

    fn audit_here(&self, _: &Permit) -> Result<AuditView, Error> {
        let mut state = self.state.lock();
        let records = Arc::new(state.groups.entry(0).or_default().clone());
        let head = rookery_cluster::audit_head(&*records, space(0))?.unwrap_or_default();
        Ok(AuditView::new(records, space(0), self.cluster.registry(), head))
    }

    fn audit_changes(&self) -> tokio::sync::watch::Receiver<u64> {
        tokio::sync::watch::Sender::new(0).subscribe()
    }

    async fn audit_heads(&self, _: &AuditView) -> Vec<PeerHead> {
        Vec::new()
    }

    async fn ask_leader(
        &self,
        _: Permit,
        _: GroupId,
        action: Action,
        _: Option<RequestId>,
        _: Instant,
    ) -> Result<(), Error> {
        match action {
            Action::Promote(_) => Ok(()),
            Action::Demote(_) => Err(Error::NotLeader),
            Action::Transfer(_) => Err(Error::NoLeader),
        }
    }

    async fn trigger_snapshot(&self, _: Permit, _: GroupId, _: Instant) -> Result<u64, Error> {
        Ok(self.state.lock().index)
    }

    async fn reload_certificate(
        &self,
        _: Permit,
    ) -> Result<(Thumbprint, PollResult), own_certificate::Error> {
        Ok((Thumbprint::of(b"n1"), PollResult::Unchanged))
    }

    fn member(&self, id: NodeId) -> Option<Node> {
        let registry = self.cluster.registry();
        registry.node(id).map(|node| Node {
            id: node.id,
            name: node.name.clone(),
            client_address: node.client_address.clone(),
            role: "voter".into(),
            incarnation: node.incarnation.clone(),
            ..Node::default()
        })
    }

    async fn status_local(&self) -> NodeStatus {
        let group = GroupStatus {
            group: "cluster".into(),
            leader_id: 1,
            applied_index: self.state.lock().index,
            role: "leader".into(),
            voters: vec![1],
            ..GroupStatus::default()
        };
        NodeStatus {
            node: self.member(NodeId(1)),
            reachable: true,
            groups: vec![group],
            authorization_fresh: self.mood() == Mood::Serving,
            disk_reserve_held: true,
            ..NodeStatus::default()
        }
    }

    fn node_id(&self) -> NodeId {
        NodeId(1)
    }

    async fn ask_nodes(
        &self,
        _: &Permit,
        calls: Vec<(NodeId, LocalCall)>,
        _: Instant,
    ) -> Vec<Result<LocalAnswer, Silence>> {
        calls.iter().map(|_| Err(Silence::Unreachable)).collect()
    }

    async fn status_all(&self, _: Instant) -> Vec<NodeStatus> {
        vec![self.status_local().await]
    }

    async fn bootstrap(&self, _: Vec<u8>, _: CertificateName) -> Result<Membership, Error> {
        Err(Error::refused(rookery_proto::Reason::AlreadyFormed, "this node belongs to a cluster"))
    }

    async fn join(&self, _: String, _: JoinToken) -> Result<Membership, Error> {
        Err(Error::refused(rookery_proto::Reason::AlreadyFormed, "this node belongs to a cluster"))
    }
}

/// Converts refusals to errors, as consensus does.
fn refused(applied: Applied) -> Result<Applied, Error> {
    match applied.outcome {
        Some(applied::Outcome::Refusal(refusal)) => Err(Error::Refused(Box::new(refusal))),
        _ => Ok(applied),
    }
}
