//! Forms and joins clusters.
//!
//! A node with an empty data folder is passive. It becomes a member in one of three ways:
//! 1. `bootstrap`, over the admin socket: creates a single-node cluster. The certificate of the first Cluster Admin is
//!    passed with this call.
//! 2. A formation file: creates a cluster with all its nodes at once. Each node probes all others first. If another
//!    node already belongs to the cluster, this node's data folder must have been wiped, so it stays passive. The node
//!    with the lowest ID initializes the cluster group with all nodes in the first membership, so that no node ever
//!    leads alone.
//! 3. `join`, with a token from a running cluster: the cluster assigns a new node ID.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use rookery_authz::{Clearance, Permit, ServerOperation};
use rookery_base::{
    config::Formation,
    names::{GroupId, Incarnation, NodeId, RequestId, Thumbprint},
};
use rookery_cluster::Registry;
use rookery_proto::{
    Reason,
    cluster::v1::{JoinRequest, JoinResponse, cluster_service_client::ClusterServiceClient},
    log::v1::{
        Applied, ClusterCommand, FormCluster, NodeRecord, PutCertificate, Refusal, cluster_command,
    },
    peer::v1::{ProbeRequest, ProbeResponse},
};
use rookery_raft::{channel, identity::Identity, types::Member};
use tokio::time::Instant;

use crate::{Consensus, Error, State, error::stopped, limits};

/// How often the other nodes are probed before cluster formation.
const PROBE_INTERVAL: Duration = Duration::from_millis(300);
/// How long `join` waits for the registry of the cluster.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(5);

impl Consensus {
    /// Creates a cluster with only this node and registers the first Cluster Admin.
    ///
    /// # Errors
    /// `ALREADY_FORMED` if the node belongs to a cluster, or is configured to form one with others.
    pub async fn bootstrap(
        self: &Arc<Self>,
        administrator: Vec<u8>,
        name: String,
        deadline: Instant,
    ) -> Result<Arc<Registry>, Error> {
        let _one_at_a_time = self.joining.lock().await;
        let identity = self.local.identity();
        let begun = identity.peers.len() == 1 && !self.local.registry().is_formed();
        if (identity.is_member() && !begun) || self.local.formation.is_some() {
            return Err(Error::refused(
                Reason::AlreadyFormed,
                "this node already belongs to a cluster, or is configured to form one with other nodes",
            ));
        }
        if !begun {
            let members = BTreeMap::from([(NodeId(1), self.own_member())]);
            self.become_member(uuid::Uuid::now_v7().to_string(), NodeId(1), members).await?;
        }
        let administrators = vec![administrator_command(administrator, name)];
        self.propose_formation(administrators, deadline).await?;
        Ok(self.local.registry())
    }

    pub(super) async fn propose_formation(
        &self,
        administrators: Vec<PutCertificate>,
        deadline: Instant,
    ) -> Result<Applied, Error> {
        let identity = self.local.identity();
        let nodes: Vec<NodeRecord> =
            identity.peers.iter().map(|(id, member)| node_record(*id, member)).collect();
        let node_certificates = identity
            .peers
            .values()
            .map(|member| self.certificate_of(member))
            .collect::<Result<_, _>>()?;
        let form = FormCluster {
            cluster_id: identity.cluster_id.clone(),
            nodes,
            node_certificates,
            administrators,
            database_id_offset: rand::random_range(limits::DATABASE_ID_OFFSETS),
            server_cas: self.local.configured_cas.clone(),
        };
        match self.local.formation.as_ref().and_then(|it| it.backup.clone()) {
            Some(backup) => self.form_from_backup(form, backup).await,
            None => self.propose_setup(cluster_command::Command::FormCluster(form), deadline).await,
        }
    }

    /// Proposes a command on behalf of the owner of this node's files, before the cluster is formed.
    pub(super) async fn propose_setup(
        &self,
        command: cluster_command::Command,
        deadline: Instant,
    ) -> Result<Applied, Error> {
        let command = ClusterCommand { command: Some(command) };
        let permit = Permit::internal(ServerOperation::FormCluster, "(setup)");
        self.proposals.propose_cluster(permit, RequestId::random(), command, deadline).await
    }

    fn certificate_of(&self, member: &Member) -> Result<Vec<u8>, Error> {
        if member.thumbprint == self.local.thumbprint().as_bytes() {
            return Ok(self.local.tls().certificate_der().to_vec());
        }
        self.local
            .formation
            .iter()
            .flat_map(|formation| &formation.nodes)
            .find(|node| node.thumbprint.as_bytes().as_slice() == member.thumbprint)
            .map(|node| node.certificate.clone())
            .ok_or_else(|| Error::Stopped("a member's certificate is not available".to_owned()))
    }

    fn own_member(&self) -> Member {
        Member {
            name: self.local.config.node.name.clone(),
            peer_address: self.local.config.advertise.peer.clone(),
            client_address: self.local.config.advertise.client.clone(),
            thumbprint: self.local.thumbprint().as_bytes().to_vec(),
            incarnation: self.local.identity().incarnation.as_bytes().to_vec(),
            other_thumbprints: Vec::new(),
        }
    }

    /// Records durably that this data folder belongs to a cluster, and starts the cluster group.
    async fn become_member(
        self: &Arc<Self>,
        cluster_id: String,
        node_id: NodeId,
        peers: BTreeMap<NodeId, Member>,
    ) -> Result<(), Error> {
        let incarnation = self.local.identity().incarnation;
        let identity = Identity { cluster_id, node_id, incarnation, peers };
        identity.save(self.local.store.as_ref())?;
        self.local.sentinel.identify(node_id, incarnation)?;
        self.local.identity.store(Arc::new(identity));
        self.local.state.send_replace(State::Joining);
        self.begin().await
    }

    /// Forms the cluster that the formation file describes, unless it already exists.
    pub(super) async fn form(self: &Arc<Self>) {
        let Some(formation) = self.local.formation.clone() else { return };
        let Some(me) = formation.nodes.iter().find(|n| n.thumbprint == self.local.thumbprint())
        else {
            self.stay_passive(
                "the formation file does not list this node's certificate".to_owned(),
            );
            return;
        };
        let id = NodeId(me.id);
        loop {
            match self.probe_all(&formation).await {
                ProbeResult::Waiting(silent) => self.stay_passive(format!(
                    "waiting to form the cluster: no response yet from {}",
                    silent.join(", ")
                )),
                ProbeResult::Wiped(by) => self.stay_passive(format!(
                    "this data folder is empty, but {by} reports that the cluster already exists and has a different \
                     data folder registered for this node. This node cannot participate: remove it from the cluster \
                     (`rookery cluster remove`), remove the formation file from its configuration, and rejoin with a \
                     join token"
                )),
                ProbeResult::Ready(members) => {
                    if let Err(error) = self.become_member(formation.cluster_id, id, members).await {
                        tracing::error!(%error, "failed to form the cluster");
                        (self.local.on_fatal)(format!("failed to form the cluster: {error}"));
                    }
                    return;
                }
            }
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    }

    fn stay_passive(&self, why: String) {
        self.local.state.send_if_modified(|state| {
            let next = State::Passive(why.clone());
            if *state == next {
                return false;
            }
            tracing::info!(why, "passive");
            *state = next;
            true
        });
    }

    /// Initializes the cluster group with all founders as voters, if this node is the founder with the lowest ID.
    /// openraft refuses a second initialization. Called at every startup, because a crash may have interrupted the
    /// first attempt.
    pub(super) async fn initialize_if_first(&self) -> Result<(), Error> {
        let identity = self.local.identity();
        let founder = identity.peers.keys().next() == Some(&identity.node_id);
        let founded = self.local.formation.is_some() || identity.peers.len() == 1;
        if !founder || !founded {
            return Ok(());
        }
        let voters: BTreeMap<u64, Member> =
            identity.peers.iter().map(|(id, member)| (id.0, member.clone())).collect();
        match self.groups.group(GroupId::CLUSTER)?.raft.initialize(voters).await {
            Ok(()) | Err(openraft::errors::RaftError::APIError(_)) => Ok(()),
            Err(fatal) => Err(stopped(fatal)),
        }
    }

    async fn probe_all(&self, formation: &Formation) -> ProbeResult {
        let mine = self.local.identity().incarnation;
        let mut members = BTreeMap::new();
        let mut silent = Vec::new();
        for node in &formation.nodes {
            let member = |incarnation: Vec<u8>| Member {
                name: node.name.clone(),
                peer_address: node.peer_address.clone(),
                client_address: node.client_address.clone(),
                thumbprint: node.thumbprint.as_bytes().to_vec(),
                incarnation,
                other_thumbprints: Vec::new(),
            };
            if node.thumbprint == self.local.thumbprint() {
                members.insert(NodeId(node.id), member(mine.as_bytes().to_vec()));
                continue;
            }
            match self.probe(formation, NodeId(node.id), &member(Vec::new())).await {
                Some(answer) if answer.formed && answer.known_incarnation != mine.as_bytes() => {
                    return ProbeResult::Wiped(node.name.clone());
                }
                Some(answer) if Incarnation::from_bytes(&answer.incarnation).is_ok() => {
                    members.insert(NodeId(node.id), member(answer.incarnation));
                }
                Some(_) | None => silent.push(node.name.clone()),
            }
        }
        if silent.is_empty() { ProbeResult::Ready(members) } else { ProbeResult::Waiting(silent) }
    }

    async fn probe(
        &self,
        formation: &Formation,
        id: NodeId,
        member: &Member,
    ) -> Option<ProbeResponse> {
        let request = ProbeRequest {
            cluster_id: formation.cluster_id.clone(),
            node_name: self.local.config.node.name.clone(),
            incarnation: self.local.identity().incarnation.as_bytes().to_vec(),
        };
        let requested = async {
            let address = self.peers.dial_address(id, member);
            let pin = Thumbprint::from_bytes(&member.thumbprint).map_err(std::io::Error::other)?;
            let connection = channel::connect(&address, self.local.tls.load(), &[pin]).await?;
            let answer = channel::client(connection).probe(request).await;
            answer.map(tonic::Response::into_inner).map_err(std::io::Error::other)
        };
        match tokio::time::timeout(limits::PEER_ANSWER_TIMEOUT, requested).await {
            Ok(Ok(answer)) => Some(answer),
            Ok(Err(error)) => {
                tracing::debug!(node = member.name, %error, "no response to a probe");
                None
            }
            Err(_) => None,
        }
    }

    /// Joins a running cluster. This node must be passive.
    ///
    /// # Errors
    /// `ALREADY_FORMED` if this node already belongs to a cluster; `JOIN_INTERRUPTED` if the connection fails; a
    /// refusal such as `JOIN_TOKEN_REFUSED` if the cluster rejects the request; [`Error::NoLeader`] if the cluster is
    /// unavailable; [`Error::Timeout`] if the deadline expires.
    pub async fn join(
        self: &Arc<Self>,
        address: &str,
        token_id: String,
        token_secret: Vec<u8>,
        pins: &[Thumbprint],
        deadline: Instant,
    ) -> Result<(String, NodeId), Error> {
        let _one_at_a_time = self.joining.lock().await;
        if self.local.identity().is_member() || self.local.formation.is_some() {
            return Err(Error::refused(
                Reason::AlreadyFormed,
                "this node already belongs to a cluster, or is configured to form one with other nodes",
            ));
        }
        let request_id = join_request_id(&token_id, self.local.identity().incarnation);
        let request = JoinRequest {
            token_id,
            token_secret,
            node_name: self.local.config.node.name.clone(),
            client_address: self.local.config.advertise.client.clone(),
            peer_address: self.local.config.advertise.peer.clone(),
            incarnation: self.local.identity().incarnation.as_bytes().to_vec(),
            request_id,
            command_version: rookery_state::results::COMMAND_VERSION,
        };
        let requested = async {
            let connection = channel::connect(address, self.local.tls.load(), pins).await;
            let connection = connection.map_err(|error| not_connected(address, &error))?;
            let answer = ClusterServiceClient::new(connection).join(request).await;
            answer.map(tonic::Response::into_inner).map_err(|status| join_refused(&status))
        };
        let answered = tokio::time::timeout_at(deadline, requested).await;
        let response: JoinResponse = answered.map_err(|_| Error::Timeout)??;
        let peers = response
            .members
            .iter()
            .filter_map(|node| Some((NodeId(node.id), self.joined_member(node)?)))
            .collect();
        let id = NodeId(response.node_id);
        self.become_member(response.cluster_id.clone(), id, peers).await?;
        // The join is durable, so it has succeeded even if the cluster state takes longer to arrive.
        let mut state = self.local.watch_state();
        let serves = state.wait_for(|state| *state != State::Joining);
        let until = deadline.min(Instant::now() + REGISTRY_TIMEOUT);
        drop(tokio::time::timeout_at(until, serves).await);
        Ok((response.cluster_id, id))
    }

    fn joined_member(&self, node: &rookery_proto::cluster::v1::Node) -> Option<Member> {
        let thumbprint: Thumbprint = node.thumbprint.parse().ok()?;
        let others = node.other_thumbprints.iter().take(limits::NODE_CERTIFICATES_MAX);
        Some(Member {
            name: node.name.clone(),
            peer_address: node.peer_address.clone(),
            client_address: node.client_address.clone(),
            thumbprint: thumbprint.as_bytes().to_vec(),
            incarnation: node.incarnation.clone(),
            other_thumbprints: others.cloned().collect(),
        })
    }
}

/// The result of probing the nodes in a formation file.
enum ProbeResult {
    /// These nodes did not respond.
    Waiting(Vec<String>),
    /// The named node already belongs to the cluster, which has a different data folder on record for this node.
    Wiped(String),
    /// All nodes responded.
    Ready(BTreeMap<NodeId, Member>),
}

pub(super) fn node_record(id: NodeId, member: &Member) -> NodeRecord {
    NodeRecord {
        id: id.0,
        name: member.name.clone(),
        client_address: member.client_address.clone(),
        peer_address: member.peer_address.clone(),
        thumbprint: member.thumbprint.clone(),
        incarnation: member.incarnation.clone(),
        // All founding nodes run the same release, so a new cluster has all features from its first entry.
        command_version: rookery_state::results::COMMAND_VERSION,
        ..NodeRecord::default()
    }
}

pub(super) fn administrator_command(der: Vec<u8>, name: String) -> PutCertificate {
    PutCertificate {
        der,
        name,
        clearance: Clearance::ClusterAdmin.number(),
        ..PutCertificate::default()
    }
}

/// Returns the request ID for a join. It is the same for each retry with the same token and data folder, so that a node
/// whose response was lost gets the same response again.
pub(super) fn join_request_id(token: &str, incarnation: Incarnation) -> String {
    use sha2::{Digest as _, Sha256};
    let digest = Sha256::new().chain_update(token).chain_update(incarnation.as_bytes()).finalize();
    let mut id = [0; 16];
    id.copy_from_slice(&digest[..16]);
    uuid::Builder::from_custom_bytes(id).into_uuid().to_string()
}

fn not_connected(address: &str, error: &std::io::Error) -> Error {
    // This is how rustls reports a failed handshake, for example with a certificate that the token does not list.
    if error.kind() == std::io::ErrorKind::InvalidData {
        let message =
            format!("{address} is not a member of the cluster that issued this token: {error}");
        return Error::refused(Reason::JoinRefused, message);
    }
    join_interrupted(&format!("{address} cannot be reached: {error}"))
}

fn join_interrupted(why: &str) -> Error {
    let message = format!("{why}; repeat the command with the same token, through any member");
    Error::refused(Reason::JoinInterrupted, message)
}

pub(super) fn join_refused(status: &tonic::Status) -> Error {
    if status.code() == tonic::Code::Unavailable {
        return Error::NoLeader;
    }
    if status.code() == tonic::Code::DeadlineExceeded {
        return Error::Timeout;
    }
    // Nodes always give a reason, so a status without one comes from the transport.
    match tonic_types::StatusExt::get_details_error_info(status) {
        Some(info) => {
            // The text is kept as it is, because the other node may be newer.
            let message = status.message().to_owned();
            Error::Refused(Box::new(Refusal { reason: info.reason, message, ..Refusal::default() }))
        }
        None => join_interrupted(&format!("the connection was lost: {}", status.message())),
    }
}
