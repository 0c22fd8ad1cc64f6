//! The cluster service: topology, status, join tokens and members.

use std::{sync::Arc, time::Duration};

use rookery_authz::ServerOperation;
use rookery_base::names::{DatabaseName, GroupId, NodeId, Thumbprint};
use rookery_cluster::{Placement as _, Registry};
use rookery_edge::{
    convert,
    decision::{Call, CallContext},
    join_token_text::{JoinToken, SECRET_BYTES, secret_digest},
};
use rookery_proto::{
    cluster::v1::{
        CreateJoinTokenRequest, CreateJoinTokenResponse, DatabasePlacement, DemoteNodeRequest,
        DemoteNodeResponse, ForceElectionRequest, ForceElectionResponse, GetRemoteBuildRequest,
        GetRemoteBuildResponse, GetStatusRequest, GetStatusResponse, GetTopologyRequest,
        GetTopologyResponse, JoinRequest, JoinResponse, JoinToken as JoinTokenMessage,
        ListJoinTokensRequest, ListJoinTokensResponse, Node, PromoteNodeRequest,
        PromoteNodeResponse, RemoveNodeRequest, RemoveNodeResponse, RevokeJoinTokenRequest,
        RevokeJoinTokenResponse, SetElectionTimeoutRequest, SetElectionTimeoutResponse,
        TransferLeaderRequest, TransferLeaderResponse, TriggerSnapshotRequest,
        TriggerSnapshotResponse,
    },
    log::v1::{self as log, cluster_command::Command},
    peer::v1::leader_call::Action,
};
use tonic::Status;

use crate::{Services, limits, propose, request_id, unexpected_outcome};

/// Name of the cluster group in requests. A database may have the same name, but its group cannot be selected by name.
const CLUSTER_GROUP: &str = "cluster";

service! {
    /// The cluster service.
}

impl Service {
    pub(crate) async fn get_topology(
        &self,
        call: Call<GetTopologyRequest>,
    ) -> Result<GetTopologyResponse, Status> {
        let Call { context, .. } = call;
        let status = self.0.consensus.status.status_local();
        let nodes = self.members(&context.registry).into_iter();
        // Clear the fields that only joining nodes need.
        let public = |node| Node { incarnation: Vec::new(), other_thumbprints: Vec::new(), ..node };
        let nodes = nodes.map(public).collect();
        Ok(GetTopologyResponse {
            cluster_id: context.registry.cluster_id.clone(),
            former_cluster_ids: context.registry.former_cluster_ids.to_vec(),
            answering_node_id: status.node.as_ref().map_or(0, |node| node.id),
            nodes,
        })
    }

    pub(crate) async fn get_status(
        &self,
        call: Call<GetStatusRequest>,
    ) -> Result<GetStatusResponse, Status> {
        let Call { message: request, context, .. } = call;
        let nodes = if request.local_only {
            vec![self.0.consensus.status.status_local()]
        } else {
            self.0.consensus.status.status_all(context.deadline).await
        };
        let cluster_id = context.registry.cluster_id.clone();
        let lacking =
            context.registry.databases_by_name(None).filter(|it| it.is_under_replicated());
        let under_replicated = lacking.map(|record| record.name.clone()).collect();
        let databases = context.registry.databases_by_name(None).map(|record| DatabasePlacement {
            name: record.name.clone(),
            group_id: record.id,
            node_ids: record.node_ids.clone(),
            replicas: record.policy().replicas,
        });
        let timeout = context.registry.election_timeout.unwrap_or_default();
        Ok(GetStatusResponse {
            cluster_id,
            nodes,
            under_replicated,
            databases: databases.collect(),
            observer_suspended: context.registry.is_observer_suspended(),
            election_timeout_min_ms: timeout.min_ms,
            election_timeout_max_ms: timeout.max_ms,
        })
    }

    pub(crate) async fn create_join_token(
        &self,
        call: Call<CreateJoinTokenRequest>,
    ) -> Result<CreateJoinTokenResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let id = request_id(&request.request_id)?;
        let expires = context.at.0.saturating_add(token_life(request.lifetime_seconds)?);
        let own = self.0.node.identity.load().thumbprint();
        let token = JoinToken::random([own].into_iter().chain(presented(&context.registry)))
            .map_err(|error| convert::internal("Could not create a join token", error))?;
        let create = log::CreateJoinToken {
            id: token.id.clone(),
            secret_digest: token.digest().to_vec(),
            expires_unix_ms: expires,
        };
        propose(&self.0, permit, &context, id, Command::CreateJoinToken(create)).await?;
        Ok(CreateJoinTokenResponse {
            token: token.expose().to_string(),
            id: token.id.clone(),
            expires_unix_ms: expires,
        })
    }

    pub(crate) async fn list_join_tokens(
        &self,
        call: Call<ListJoinTokensRequest>,
    ) -> Result<ListJoinTokensResponse, Status> {
        let Call { permit, context, .. } = call;
        let tokens = self.0.consensus.groups.join_tokens(&permit, context.deadline).await;
        let tokens = tokens.map_err(convert::status)?.into_iter();
        let open = tokens.filter(|token| token.expires_unix_ms > context.at.0);
        let tokens = open
            .map(|token| JoinTokenMessage {
                id: token.id,
                created_unix_ms: token.created_unix_ms,
                expires_unix_ms: token.expires_unix_ms,
                created_by: hex::encode(token.created_by),
            })
            .collect();
        Ok(ListJoinTokensResponse { tokens })
    }

    pub(crate) async fn revoke_join_token(
        &self,
        call: Call<RevokeJoinTokenRequest>,
    ) -> Result<RevokeJoinTokenResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let id = request_id(&request.request_id)?;
        let revoke = log::RevokeJoinToken { id: request.id };
        propose(&self.0, permit, &context, id, Command::RevokeJoinToken(revoke)).await?;
        Ok(RevokeJoinTokenResponse {})
    }

    pub(crate) async fn join(&self, call: Call<JoinRequest>) -> Result<JoinResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let id = request_id(&request.request_id)?;
        let node = joining(request, &context)?;
        let outcome = propose(&self.0, permit, &context, id, Command::JoinNode(node)).await?;
        let log::cluster_outcome::Outcome::Node(joined) = outcome else {
            return Err(unexpected_outcome());
        };
        let registry = self.0.consensus.local.registry();
        Ok(JoinResponse {
            cluster_id: registry.cluster_id.clone(),
            node_id: joined.id,
            members: self.members(&registry),
        })
    }

    pub(crate) async fn remove_node(
        &self,
        call: Call<RemoveNodeRequest>,
    ) -> Result<RemoveNodeResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let id = request_id(&request.request_id)?;
        // If the node is already removed, this may be a retry, whose result the state machine has kept.
        if !context.registry.is_removed(NodeId(request.node_id)) {
            member(request.node_id, &context)?;
        }
        let remove = log::RemoveNode { node_id: request.node_id };
        propose(&self.0, permit, &context, id, Command::RemoveNode(remove)).await?;
        let exposed = crate::connection_string::exposed(&self.0.consensus.local.registry());
        Ok(RemoveNodeResponse { exposed_connection_strings: exposed })
    }

    pub(crate) async fn get_remote_build(
        &self,
        call: Call<GetRemoteBuildRequest>,
    ) -> Result<GetRemoteBuildResponse, Status> {
        crate::outbound::remote_build(&self.0, call).await
    }

    pub(crate) async fn promote_node(
        &self,
        call: Call<PromoteNodeRequest>,
    ) -> Result<PromoteNodeResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let id = request_id(&request.request_id)?; // A retry is harmless, because promoting a voter has no effect.
        let node = member(request.node_id, &context)?;
        let (group, action) = (GroupId::CLUSTER, Action::Promote(node.0));
        let consensus = &self.0.consensus;
        let promoted = consensus
            .leader_calls
            .ask_leader(&permit, group, action, Some(id), context.deadline)
            .await;
        promoted.map_err(convert::status)?;
        Ok(PromoteNodeResponse {})
    }

    pub(crate) async fn demote_node(
        &self,
        call: Call<DemoteNodeRequest>,
    ) -> Result<DemoteNodeResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let id = request_id(&request.request_id)?; // A retry is harmless, because demoting a learner has no effect.
        let node = member(request.node_id, &context)?;
        let (group, action) = (GroupId::CLUSTER, Action::Demote(node.0));
        let consensus = &self.0.consensus;
        let demoted = consensus
            .leader_calls
            .ask_leader(&permit, group, action, Some(id), context.deadline)
            .await;
        demoted.map_err(convert::status)?;
        Ok(DemoteNodeResponse {})
    }

    pub(crate) async fn transfer_leader(
        &self,
        call: Call<TransferLeaderRequest>,
    ) -> Result<TransferLeaderResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let group = group(&request.group, &context)?;
        let to = member(request.node_id, &context)?;
        let (consensus, action) = (&self.0.consensus, Action::Transfer(to.0));
        let moved =
            consensus.leader_calls.ask_leader(&permit, group, action, None, context.deadline).await;
        moved.map_err(convert::status)?;
        Ok(TransferLeaderResponse {})
    }

    pub(crate) async fn force_election(
        &self,
        call: Call<ForceElectionRequest>,
    ) -> Result<ForceElectionResponse, Status> {
        let operation = ServerOperation::ForceElection;
        let Call { message: request, permit, context, .. } = call;
        let group = group(&request.group, &context)?;
        self.0.audited(&context, operation, &format!("group {group}"), "").await?;
        let elected =
            self.0.consensus.groups.force_election(&permit, group, context.deadline).await;
        let (leader, term) = elected.map_err(convert::status)?;
        Ok(ForceElectionResponse { leader_id: leader.0, term })
    }

    pub(crate) async fn set_election_timeout(
        &self,
        call: Call<SetElectionTimeoutRequest>,
    ) -> Result<SetElectionTimeoutResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let id = request_id(&request.request_id)?;
        // `apply` cannot check this, because the heartbeat interval is not part of the replicated state.
        let shortest = self.0.consensus.local.shortest_election_timeout_ms();
        if (1..shortest).contains(&request.min_ms) {
            let why = format!("must be at least three heartbeat intervals ({shortest} ms)");
            return Err(convert::invalid("min_ms", why));
        }
        let set = log::SetElectionTimeout { min_ms: request.min_ms, max_ms: request.max_ms };
        propose(&self.0, permit, &context, id, Command::SetElectionTimeout(set)).await?;
        Ok(SetElectionTimeoutResponse {})
    }

    pub(crate) async fn trigger_snapshot(
        &self,
        call: Call<TriggerSnapshotRequest>,
    ) -> Result<TriggerSnapshotResponse, Status> {
        let operation = ServerOperation::TriggerSnapshot;
        let Call { message: request, permit, context, .. } = call;
        let group = group(&request.group, &context)?;
        self.0.audited(&context, operation, &format!("group {group}"), "").await?;
        let built = self.0.consensus.groups.snapshot(&permit, group, context.deadline).await;
        let snapshot_index = built.map_err(convert::status)?;
        Ok(TriggerSnapshotResponse { snapshot_index })
    }
}

impl Service {
    /// Returns the members with their roles in the cluster group, as known to this node.
    fn members(&self, registry: &Registry) -> Vec<Node> {
        registry.nodes().filter_map(|node| self.0.consensus.status.node(NodeId(node.id))).collect()
    }
}

/// Returns the thumbprints of all members' certificates: the current ones first, then any others listed in the member
/// records.
fn presented(registry: &Registry) -> impl Iterator<Item = Thumbprint> {
    let in_force = registry.nodes().map(|node| &node.thumbprint);
    let next = registry.nodes().flat_map(|node| &node.other_thumbprints);
    in_force.chain(next).filter_map(|bytes| Thumbprint::from_bytes(bytes).ok())
}

/// Returns the command for a node that wants to join. The certificate is taken from the connection, and the log
/// contains only a digest of the secret.
fn joining(request: JoinRequest, context: &CallContext) -> Result<log::JoinNode, Status> {
    if request.token_secret.len() != SECRET_BYTES {
        let why = format!("must be {SECRET_BYTES} bytes, not {}", request.token_secret.len());
        return Err(convert::invalid("token_secret", why));
    }
    let certificate = context.connection.certificate.as_ref();
    let certificate = certificate.map_or_else(Vec::new, |certificate| certificate.der.to_vec());
    let secret = zeroize::Zeroizing::new(request.token_secret);
    Ok(log::JoinNode {
        token_id: request.token_id,
        secret_digest: secret_digest(&secret).to_vec(),
        name: request.node_name,
        client_address: request.client_address,
        peer_address: request.peer_address,
        incarnation: request.incarnation,
        command_version: request.command_version,
        certificate,
    })
}

/// Returns the lifetime of a join token in milliseconds.
fn token_life(seconds: u64) -> Result<i64, Status> {
    let life = match seconds {
        0 => limits::JOIN_TOKEN_LIFE_DEFAULT,
        seconds => Duration::from_secs(seconds),
    };
    if life > limits::JOIN_TOKEN_LIFE_MAX {
        let most = limits::JOIN_TOKEN_LIFE_MAX.as_secs();
        return Err(convert::invalid(
            "lifetime_seconds",
            format!("must be at most {most} seconds"),
        ));
    }
    Ok(i64::try_from(life.as_millis()).unwrap_or(i64::MAX))
}

fn member(id: u64, context: &CallContext) -> Result<NodeId, Status> {
    let found = context.registry.node(NodeId(id));
    found.map(|node| NodeId(node.id)).ok_or_else(|| convert::not_found("node", id))
}

fn group(text: &str, context: &CallContext) -> Result<GroupId, Status> {
    if text == CLUSTER_GROUP {
        return Ok(GroupId::CLUSTER);
    }
    let name = DatabaseName::parse(text).map_err(|why| convert::invalid("group", why))?;
    let record = context.registry.database(&name);
    record.map(|record| GroupId(record.id)).ok_or_else(|| convert::not_found("group", name))
}
