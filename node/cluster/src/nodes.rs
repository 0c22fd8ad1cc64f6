//! Membership commands: form the cluster, create and revoke join tokens, join, remove.

use std::collections::BTreeSet;

use rookery_authz::{Clearance, ServerOperation};
use rookery_base::names::{Incarnation, NodeId, NodeName, Thumbprint};
use rookery_pki::certificates::{self, ParsedCertificate};
use rookery_proto::{
    Reason,
    log::v1::{
        CertificateRecord, ClusterSettings, CreateJoinToken, FormCluster, FormedCluster, JoinNode,
        JoinTokenRecord, NodeRecord, PutCertificate, Refusal, RemoveNode, RevokeJoinToken,
        cluster_outcome,
    },
    refusal::{refusal, refusal_at, with},
};
use rookery_state::results::{Author, Stop};
use subtle::ConstantTimeEq as _;

use crate::{
    ApplyContext, Error, Outcome, Registry, check,
    command::{Authority, Command},
    denial, done, limits, records, server_cas,
};

impl Command for FormCluster {
    fn operation(&self) -> ServerOperation {
        ServerOperation::FormCluster
    }

    fn authority(&self) -> Authority {
        Authority::Setup
    }

    fn check(&self) -> Result<(), Refusal> {
        uuid::Uuid::try_parse(&self.cluster_id)
            .map_err(|_| check::invalid("cluster_id", "must be a UUID"))?;
        if self.nodes.is_empty() {
            return Err(check::invalid("nodes", "at least one node is required"));
        }
        if self.nodes.len() > limits::NODES_MAX {
            return Err(check::too_many("nodes", limits::NODES_MAX));
        }
        if self.node_certificates.len() != self.nodes.len() {
            return Err(check::invalid(
                "node_certificates",
                "must contain one certificate per node",
            ));
        }
        if self.administrators.is_empty() {
            return Err(check::invalid("administrators", "at least one Cluster Admin is required"));
        }
        if self.administrators.len() > limits::NODES_MAX {
            return Err(check::too_many("administrators", limits::NODES_MAX));
        }
        let mut taken = BTreeSet::new();
        for (place, (node, der)) in self.nodes.iter().zip(&self.node_certificates).enumerate() {
            check::check_founder(&format!("nodes[{place}]"), node, der, &mut taken)?;
        }
        for (place, administrator) in self.administrators.iter().enumerate() {
            check::check_administrator(
                &format!("administrators[{place}]."),
                administrator,
                &mut taken,
            )?;
        }
        server_cas::check_cas(&self.server_cas)
    }

    fn revokes(&self, _: &Registry) -> bool {
        false
    }

    /// Registers nodes 1 to N, their certificates, and the first administrators. No clearance is required: the node
    /// builds this command from local files, whose owner is trusted.
    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        not_formed(state)?;
        written_by_the_node(state)?;
        if state.registry.revision != 0 {
            let message = "another node has begun to restore a backup; give all nodes the same formation file";
            return Err(refusal(Reason::FailedPrecondition, message).into());
        }
        register_founders(state, self)
    }
}

pub(super) fn not_formed(state: &ApplyContext<'_, '_>) -> Result<(), Refusal> {
    if state.registry.is_formed() {
        let refused = refusal(Reason::AlreadyFormed, "this cluster has already been formed");
        return Err(with(refused, "cluster_id", &state.registry.cluster_id));
    }
    Ok(())
}

/// Stores the settings of a new cluster, its nodes and its administrators.
pub(super) fn register_founders(state: &mut ApplyContext<'_, '_>, form: &FormCluster) -> Outcome {
    let settings = ClusterSettings {
        cluster_id: form.cluster_id.clone(),
        next_node_id: form.nodes.len() as u64 + 1,
        next_database_id: u64::from(form.database_id_offset) + 1,
        registry_revision: 0,
        ..ClusterSettings::default()
    };
    records::put(state.overlay, &settings)?;
    state.registry.cluster_id.clone_from(&form.cluster_id);
    state.registry.next_database_id = settings.next_database_id;
    for (id, (node, der)) in (1..).zip(form.nodes.iter().zip(&form.node_certificates)) {
        let parsed = check::certificate("node_certificates", der)?;
        admit(state, NodeRecord { id, ..node.clone() }, der, &parsed)?;
    }
    for administrator in &form.administrators {
        let collection = check::check_put(administrator, "administrators.")?;
        let record = state.new_record(administrator, &collection);
        state.store_certificate(record)?;
    }
    state.store_server_cas(form.server_cas.clone())?;
    let formed = FormedCluster { cluster_id: form.cluster_id.clone() };
    Ok(cluster_outcome::Outcome::FormedCluster(formed))
}

impl Command for JoinNode {
    fn operation(&self) -> ServerOperation {
        ServerOperation::JoinCluster
    }

    fn authority(&self) -> Authority {
        Authority::Token
    }

    fn check(&self) -> Result<(), Refusal> {
        check::token_id("token_id", &self.token_id)?;
        check::digest(&self.secret_digest)?;
        NodeName::parse(&self.name).map_err(|e| check::invalid("name", e))?;
        check::address("client_address", &self.client_address)?;
        check::address("peer_address", &self.peer_address)?;
        if self.client_address == self.peer_address {
            return Err(check::invalid(
                "peer_address",
                "must differ from the client address; peers use a separate listener",
            ));
        }
        Incarnation::from_bytes(&self.incarnation).map_err(|e| check::invalid("incarnation", e))?;
        check::certificate("certificate", &self.certificate).map(drop)
    }

    fn revokes(&self, _: &Registry) -> bool {
        false
    }

    /// Admits a node under a new ID, authorized by the join token. A refusal does not use up the token.
    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let parsed = check::certificate("certificate", &self.certificate)?;
        token_admits(state, self, &parsed.thumbprint)?;
        nothing_is_taken(state, self, &parsed.thumbprint)?;
        never_revoked(state.registry, &parsed)?;
        let mut settings = state.settings()?;
        let node = NodeRecord {
            id: settings.next_node_id,
            name: self.name.clone(),
            client_address: self.client_address.clone(),
            peer_address: self.peer_address.clone(),
            incarnation: self.incarnation.clone(),
            command_version: self.command_version,
            ..NodeRecord::default()
        };
        state.registry.check_compatible(&node)?;
        settings.next_node_id += 1;
        records::put(state.overlay, &settings)?;
        records::delete::<JoinTokenRecord>(state.overlay, self.token_id.as_bytes())?;
        let node = admit(state, node, &self.certificate, &parsed)?;
        Ok(cluster_outcome::Outcome::Node(node))
    }
}

impl Command for CreateJoinToken {
    fn operation(&self) -> ServerOperation {
        ServerOperation::CreateJoinToken
    }

    fn check(&self) -> Result<(), Refusal> {
        check::token_id("id", &self.id)?;
        check::digest(&self.secret_digest)
    }

    fn revokes(&self, _: &Registry) -> bool {
        false
    }

    /// Also deletes expired tokens, so that they do not count against the limit.
    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let now = state.entry.at.0;
        if self.expires_unix_ms <= now {
            return Err(check::invalid("expires_unix_ms", "must be in the future").into());
        }
        let (mut open, mut expired) = (0, Vec::new());
        records::all_pending::<JoinTokenRecord>(state.overlay, |token| {
            if token.expires_unix_ms < now {
                expired.push(token.id);
            } else {
                open += 1;
            }
            Ok(())
        })?;
        if records::get::<JoinTokenRecord>(state.overlay, self.id.as_bytes())?.is_some() {
            return Err(refusal_at(
                Reason::AlreadyExists,
                "id",
                "a join token with this ID already exists",
            )
            .into());
        }
        if open >= limits::JOIN_TOKENS_MAX {
            let message = format!(
                "the limit of {} active join tokens has been reached; revoke one first",
                limits::JOIN_TOKENS_MAX
            );
            return Err(refusal(Reason::LimitExceeded, message).into());
        }
        for id in expired {
            records::delete::<JoinTokenRecord>(state.overlay, id.as_bytes())?;
        }
        let life_ms = i64::try_from(limits::JOIN_TOKEN_LIFE_MAX.as_millis()).unwrap_or(i64::MAX);
        let token = JoinTokenRecord {
            id: self.id.clone(),
            secret_digest: self.secret_digest.clone(),
            created_unix_ms: now,
            // Clamped rather than refused: the client's clock may differ from the leader's.
            expires_unix_ms: self.expires_unix_ms.min(now.saturating_add(life_ms)),
            created_by: state.author(),
        };
        records::put(state.overlay, &token)?;
        Ok(done())
    }
}

impl Command for RevokeJoinToken {
    fn operation(&self) -> ServerOperation {
        ServerOperation::RevokeJoinToken
    }

    fn check(&self) -> Result<(), Refusal> {
        check::token_id("id", &self.id)
    }

    fn revokes(&self, _: &Registry) -> bool {
        false // Tokens are checked only in `apply`, so a revocation takes effect immediately.
    }

    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let id = self.id.as_bytes();
        if records::get::<JoinTokenRecord>(state.overlay, id)?.is_none() {
            return Err(refusal_at(Reason::NotFound, "id", "the join token does not exist").into());
        }
        records::delete::<JoinTokenRecord>(state.overlay, id)?;
        Ok(done())
    }
}

impl Command for RemoveNode {
    fn operation(&self) -> ServerOperation {
        ServerOperation::RemoveNode
    }

    /// Marks a node as removed, revokes its certificates, and removes it from its databases.
    ///
    /// Refused if one of its databases has at most two voters; the refusal names these databases.
    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let id = NodeId(self.node_id);
        let Some(node) = state.registry.node(id).map(|node| NodeRecord::clone(node)) else {
            let message = format!("node {id} does not exist");
            return Err(refusal_at(Reason::NotFound, "node_id", message).into());
        };
        if state.registry.nodes().count() == 1 {
            let message = "cannot remove the last node of the cluster";
            return Err(refusal_at(Reason::LastNode, "node_id", message).into());
        }
        let had = std::iter::once(&node.thumbprint).chain(&node.other_thumbprints).cloned();
        let had: Vec<Vec<u8>> = had.collect();
        shares_no_certificate(state, id, &had)?;
        state.leave_databases(self.node_id)?;
        let node = state.remove_member(node)?;
        state.replacement_without_removed()?;
        Ok(cluster_outcome::Outcome::Node(node))
    }
}

impl ApplyContext<'_, '_> {
    /// Marks a node as removed, and revokes those of its certificates that no other member has.
    pub(super) fn remove_member(&mut self, mut node: NodeRecord) -> Result<NodeRecord, Stop> {
        let others = std::mem::take(&mut node.other_thumbprints);
        let node = NodeRecord { removed: true, revision: self.entry.index, ..node };
        self.store_node(node.clone())?;
        for thumbprint in std::iter::once(&node.thumbprint).chain(&others) {
            self.forget_unless_a_members(thumbprint)?;
        }
        Ok(node)
    }

    /// Returns the registration record for a member's certificate.
    pub(super) fn node_certificate(
        &self,
        node: &NodeRecord,
        der: &[u8],
        parsed: &ParsedCertificate,
    ) -> CertificateRecord {
        let put = PutCertificate {
            der: der.to_vec(),
            name: node.name.clone(),
            clearance: Clearance::ClusterNode.number(),
            ..PutCertificate::default()
        };
        let collection = check::Collection { primary: parsed.clone(), secondaries: Vec::new() };
        CertificateRecord { node_id: node.id, ..self.new_record(&put, &collection) }
    }
}

/// Refuses the command unless the node itself issued it. No certificate is registered before the cluster is formed.
fn written_by_the_node(state: &ApplyContext<'_, '_>) -> Result<(), Refusal> {
    match state.entry.author {
        Author::Node(_) => Ok(()),
        Author::Certificate(thumbprint) => {
            let caller = state.registry.caller(Some(thumbprint));
            let denied = rookery_authz::decide_server(
                caller,
                ServerOperation::FormCluster,
                state.entry.at,
                state.registry.revision,
            );
            denied.map(drop).map_err(|denied| denial(&denied))
        }
    }
}

/// Stores a new member and registers its certificate.
fn admit(
    state: &mut ApplyContext<'_, '_>,
    node: NodeRecord,
    der: &[u8],
    parsed: &ParsedCertificate,
) -> Result<NodeRecord, Error> {
    let certificate = state.node_certificate(&node, der, parsed);
    let node = NodeRecord {
        thumbprint: parsed.thumbprint.as_bytes().to_vec(),
        removed: false,
        revision: state.entry.index,
        ..node
    };
    state.store_certificate(certificate)?;
    state.store_node(node.clone())?;
    Ok(node)
}

/// Validates a join token. The secret must match, the token must not have expired, and the author must be the
/// joining node. The token's creator must still be allowed to add nodes, so revoking an administrator also revokes
/// their tokens. All failures return the same refusal.
fn token_admits(
    state: &ApplyContext<'_, '_>,
    join: &JoinNode,
    joining: &Thumbprint,
) -> Result<(), Stop> {
    let token: Option<JoinTokenRecord> = records::get(state.overlay, join.token_id.as_bytes())?;
    let admits = token.is_some_and(|token| {
        let secret = token.secret_digest.ct_eq(&join.secret_digest);
        bool::from(secret)
            && state.entry.at.0 <= token.expires_unix_ms
            && may_add_nodes(state, &token.created_by)
    });
    let own = match state.entry.author {
        Author::Node(_) => true,
        Author::Certificate(author) => author == *joining,
    };
    if admits && own {
        return Ok(());
    }
    let message = "this join token is not valid: it is unknown, used, revoked or expired, or its creator is \
        no longer allowed to add nodes; request a new token";
    Err(refusal(Reason::JoinTokenRefused, message).into())
}

fn may_add_nodes(state: &ApplyContext<'_, '_>, created_by: &[u8]) -> bool {
    let Ok(maker) = Thumbprint::from_bytes(created_by) else { return false };
    // Ignores the second-factor session, which was needed only to create the token and may have expired since.
    let maker = state.registry.identity(&maker);
    let operation = ServerOperation::CreateJoinToken;
    maker.is_some_and(|maker| rookery_authz::reaches(maker, operation, state.entry.at))
}

fn nothing_is_taken(
    state: &ApplyContext<'_, '_>,
    join: &JoinNode,
    joining: &Thumbprint,
) -> Result<(), Refusal> {
    let registry = &state.registry;
    if registry.nodes().count() >= limits::NODES_MAX {
        let message = format!("the cluster has reached the limit of {} nodes", limits::NODES_MAX);
        return Err(refusal(Reason::LimitExceeded, message));
    }
    if registry.node_by_name(&join.name).is_some() {
        let message = format!("node {} already exists", join.name);
        return Err(refusal_at(Reason::NameInUse, "name", message));
    }
    let addresses: BTreeSet<&str> = registry
        .nodes()
        .flat_map(|node| [node.client_address.as_str(), node.peer_address.as_str()])
        .collect();
    for (field, address) in
        [("client_address", &join.client_address), ("peer_address", &join.peer_address)]
    {
        if addresses.contains(address.as_str()) {
            let message = format!("address {address} is already used by another node");
            return Err(refusal_at(Reason::NameInUse, field, message));
        }
    }
    if registry.all_nodes().any(|node| node.incarnation == join.incarnation) {
        let message =
            "this data folder has already been used by a node; rejoin with an empty data folder";
        return Err(refusal_at(Reason::NodeIdReused, "incarnation", message));
    }
    state.not_well_known(joining)?;
    state.not_registered(joining, "certificate")
}

/// Refuses a certificate that was deleted, disabled or revoked when its node was removed, and any other certificate
/// with the same key. Otherwise anyone with a copy of the key could become a member.
fn never_revoked(registry: &Registry, joining: &ParsedCertificate) -> Result<(), Refusal> {
    let key = certificates::key_digest(&joining.der);
    let key = key.map_err(|why| check::invalid("certificate", why))?;
    if !registry.was_revoked(&key) {
        return Ok(());
    }
    let message = "this certificate, or another one with the same key, was revoked. Create a new key and \
        certificate for the node, then join again";
    Err(refusal_at(Reason::CertificateRevoked, "certificate", message))
}

/// Refuses to remove a node that shares a certificate with another member. The removed node keeps its private key,
/// so it could still act as that member.
fn shares_no_certificate(
    state: &ApplyContext<'_, '_>,
    leaving: NodeId,
    had: &[Vec<u8>],
) -> Result<(), Refusal> {
    let shared = |known: &Vec<Vec<u8>>| known.iter().any(|thumbprint| had.contains(thumbprint));
    let others = state.known_without(leaving);
    let Some((other, _)) = others.into_iter().find(|(_, known)| shared(known)) else {
        return Ok(());
    };
    let message = format!(
        "this node shares its certificate with other nodes, including {other}; give them separate \
         certificates before removing it"
    );
    let refused = refusal_at(Reason::NodeCertificateShared, "node_id", message);
    Err(with(refused, "node", other))
}
