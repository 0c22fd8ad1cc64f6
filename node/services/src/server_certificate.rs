//! Node certificates and their cluster-wide replacement.
//!
//! The new private keys are in memory only briefly. They are encrypted for each node before anything is proposed, and
//! the plaintext is zeroized together with the request.

use std::{collections::BTreeMap, sync::Arc};

use rookery_authz::ServerOperation;
use rookery_base::{
    config,
    names::{NodeId, RequestId, Thumbprint, Timestamp},
};
use rookery_cluster::Registry;
use rookery_crypto::SealingPublicKey;
use rookery_edge::{convert, decision::Call, own_certificate};
use rookery_pki::{
    certificates::{self, Usage},
    tls::TlsIdentity,
};
use rookery_proto::{
    Reason,
    log::v1::{
        self as log, certificate_replacement::Phase, cluster_command::Command, cluster_outcome,
    },
    security::v1::{
        AbortServerCertificateReplacementRequest, AbortServerCertificateReplacementResponse,
        ChangeServerCasRequest, ChangeServerCasResponse, GetServerCertificateReplacementRequest,
        GetServerCertificateReplacementResponse, ListServerCasRequest, ListServerCasResponse,
        ListServerCertificatesRequest, ListServerCertificatesResponse, NewServerCertificate,
        NodeReplacement, ReloadServerCertificateRequest, ReloadServerCertificateResponse,
        ReplaceServerCertificatesRequest, ReplaceServerCertificatesResponse,
        RevokeServerCertificateRequest, RevokeServerCertificateResponse, ServerCertificate,
        ServerCertificateReplacement,
    },
};
use rustls_pki_types::CertificateDer;
use tonic::{Code, Status};
use zeroize::Zeroizing;

use super::server_cas::{Anchors, check_issuers, state};
use crate::{Services, limits, propose, request_id, unexpected_outcome};

service! {
    /// The service for server certificates.
}

impl Service {
    pub(crate) async fn list_server_certificates(
        &self,
        call: Call<ListServerCertificatesRequest>,
    ) -> Result<ListServerCertificatesResponse, Status> {
        let Call { context, .. } = call;
        let registry = &context.registry;
        let certificates = registry
            .nodes()
            .flat_map(|node| {
                let all = std::iter::once(&node.thumbprint).chain(&node.other_thumbprints);
                all.filter_map(|bytes| shown(registry, node, bytes, context.at)).collect::<Vec<_>>()
            })
            .collect();
        Ok(ListServerCertificatesResponse { certificates })
    }

    pub(crate) async fn replace_server_certificates(
        &self,
        call: Call<ReplaceServerCertificatesRequest>,
    ) -> Result<ReplaceServerCertificatesResponse, Status> {
        let Call { message: mut request, permit, context, .. } = call;
        let id = request_id(&request.request_id);
        let given = std::mem::take(&mut request.certificates);
        let at = context.at;
        // Opening a PKCS#12 file is slow, so this runs on a worker thread.
        let taken = self.0.work.run(move || take_all(given, at)).await??;
        let id = id?;
        let registry = &context.registry;
        let new = for_each_node(registry, &taken)?;
        if !request.force {
            covered(registry, &new)?;
        }
        let identities = new.values().map(|new| &new.identity);
        let server_cas = check_issuers(registry, identities, request.confirm_untrusted, at)?;
        let running = registry.replacement().filter(|it| rookery_cluster::is_running(it));
        let unchanged = new.iter().all(|(node, new)| is_in_force(registry, *node, new));
        if unchanged && running.is_none() {
            return Ok(ReplaceServerCertificatesResponse { unchanged: true, replacement: None });
        }
        let start = log::StartCertificateReplacement {
            id: id.as_bytes().to_vec(),
            nodes: sealed(registry, &id, &new)?,
            immediately: request.immediately,
            forced: request.force,
            supersede: request.supersede,
            server_cas,
        };
        // The encrypted keys differ in each attempt. A retry is therefore recognised by the replacement ID, not by a
        // request ID.
        let command = Command::StartCertificateReplacement(start);
        let outcome = propose(&self.0, permit, &context, RequestId::random(), command).await?;
        let replacement = replacement_of(outcome, &self.0.consensus.local.registry())?;
        Ok(ReplaceServerCertificatesResponse { unchanged: false, replacement: Some(replacement) })
    }

    pub(crate) async fn get_server_certificate_replacement(
        &self,
        call: Call<GetServerCertificateReplacementRequest>,
    ) -> Result<GetServerCertificateReplacementResponse, Status> {
        let Call { context, .. } = call;
        let registry = &context.registry;
        let replacement = registry.replacement().map(|it| replacement(it, registry));
        Ok(GetServerCertificateReplacementResponse { replacement })
    }

    pub(crate) async fn abort_server_certificate_replacement(
        &self,
        call: Call<AbortServerCertificateReplacementRequest>,
    ) -> Result<AbortServerCertificateReplacementResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let id = request_id(&request.request_id)?;
        let running = context.registry.replacement().filter(|it| rookery_cluster::is_running(it));
        let running = running.ok_or_else(|| {
            let message = "No server certificate replacement is in progress.";
            convert::Answer::new(Code::NotFound, Reason::NotFound, message).status()
        })?;
        let abort = log::AbortCertificateReplacement { id: running.id.clone() };
        let command = Command::AbortCertificateReplacement(abort);
        let outcome = propose(&self.0, permit, &context, id, command).await?;
        let replacement = replacement_of(outcome, &self.0.consensus.local.registry())?;
        let replacement = Some(replacement);
        Ok(AbortServerCertificateReplacementResponse { replacement })
    }

    pub(crate) async fn reload_server_certificate(
        &self,
        call: Call<ReloadServerCertificateRequest>,
    ) -> Result<ReloadServerCertificateResponse, Status> {
        let operation = ServerOperation::ReloadServerCertificate;
        let Call { permit, context, .. } = call;
        self.0.audited(&context, operation, &self.0.node.name, "").await?;
        let looked = self.0.own_certificate.reload(&permit).await;
        let (thumbprint, looked) = looked.map_err(|error| {
            let message = format!("Cannot load this node's certificate: {error}.");
            convert::Answer::new(Code::FailedPrecondition, Reason::CertificateSource, message)
                .status()
        })?;
        Ok(ReloadServerCertificateResponse {
            thumbprint: thumbprint.to_string(),
            result: looked.word().to_owned(),
        })
    }

    pub(crate) async fn revoke_server_certificate(
        &self,
        call: Call<RevokeServerCertificateRequest>,
    ) -> Result<RevokeServerCertificateResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let id = request_id(&request.request_id)?;
        let thumbprint = request.thumbprint.parse::<Thumbprint>();
        let thumbprint = thumbprint.map_err(|why| convert::invalid("thumbprint", why))?;
        let revoke = log::RevokeNodeCertificate { thumbprint: thumbprint.as_bytes().to_vec() };
        propose(&self.0, permit, &context, id, Command::RevokeNodeCertificate(revoke)).await?;
        Ok(RevokeServerCertificateResponse {})
    }

    pub(crate) async fn list_server_cas(
        &self,
        call: Call<ListServerCasRequest>,
    ) -> Result<ListServerCasResponse, Status> {
        let Call { context, .. } = call;
        let anchors = Anchors::new(&context.registry, &self.0.node.identity.load(), context.at);
        rookery_base::cpu::heavy_step().await; // Any client can have these signatures verified.
        Ok(ListServerCasResponse { cas: anchors.list() })
    }

    pub(crate) async fn change_server_cas(
        &self,
        call: Call<ChangeServerCasRequest>,
    ) -> Result<ChangeServerCasResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let id = request_id(&request.request_id)?;
        let mut change = log::ChangeServerCas::default();
        if !request.add.is_empty() || request.remove.is_empty() {
            let added = certificates::authorities(&request.add);
            change.server_cas = added.map_err(|why| convert::invalid("add", why))?;
        }
        if !request.remove.is_empty() {
            let removed = request.remove.parse::<Thumbprint>();
            let removed = removed.map_err(|why| convert::invalid("remove", why))?;
            let anchors = Anchors::new(&context.registry, &self.0.node.identity.load(), context.at);
            anchors.check_unused(removed, &change.server_cas)?;
            change.thumbprint = removed.as_bytes().to_vec();
        }
        propose(&self.0, permit, &context, id, Command::ChangeServerCas(change)).await?;
        Ok(ChangeServerCasResponse {})
    }
}

/// A new node certificate with its key, already validated.
struct ValidatedIdentity {
    /// The node name. If empty, the certificate applies to every node that is not given its own.
    node: String,
    identity: TlsIdentity,
}

fn take_all(
    given: Vec<NewServerCertificate>,
    at: Timestamp,
) -> Result<Vec<ValidatedIdentity>, Status> {
    let none = given.is_empty();
    let many = given.len() > limits::NODES_MAX;
    let mut taken = Vec::with_capacity(given.len().min(limits::NODES_MAX));
    for (place, mut new) in given.into_iter().enumerate() {
        let content = Zeroizing::new(std::mem::take(&mut new.content));
        let password = Zeroizing::new(std::mem::take(&mut new.password));
        if !many {
            taken.push(take(new.node, &content, &password, at, place));
        }
    }
    if none || many {
        let why = format!("must contain 1 to {} certificates", limits::NODES_MAX);
        return Err(convert::invalid("certificates", why));
    }
    taken.into_iter().collect()
}

fn take(
    node: String,
    content: &[u8],
    password: &str,
    at: Timestamp,
    place: usize,
) -> Result<ValidatedIdentity, Status> {
    let field = format!("certificates[{place}].content");
    if password.chars().count() > limits::PASSWORD_CHARS_MAX {
        return Err(convert::invalid(
            &field,
            format!(
                "the password must not be longer than {} characters",
                limits::PASSWORD_CHARS_MAX
            ),
        ));
    }
    let unfit = |why: certificates::InputError| convert::invalid(&field, why);
    let found = certificates::server_identity(content, password).map_err(unfit)?;
    let chain = found.chain.into_iter().map(CertificateDer::from).collect();
    let identity = TlsIdentity::new(chain, found.key).map_err(|e| convert::invalid(&field, e))?;
    let parsed = certificates::parse(identity.certificate_der()).map_err(unfit)?;
    certificates::check_registrable(&parsed, Usage::Node, at).map_err(unfit)?;
    Ok(ValidatedIdentity { node, identity })
}

type New<'a> = BTreeMap<NodeId, &'a ValidatedIdentity>;

/// Assigns the new certificates to the members.
fn for_each_node<'a>(
    registry: &Registry,
    taken: &'a [ValidatedIdentity],
) -> Result<New<'a>, Status> {
    for (place, new) in taken.iter().enumerate() {
        let field = format!("certificates[{place}].node");
        if !new.node.is_empty() && registry.node_by_name(&new.node).is_none() {
            return Err(convert::invalid(&field, "does not match any node in the cluster"));
        }
        if taken[..place].iter().any(|earlier| earlier.node == new.node) {
            return Err(convert::invalid(&field, "is specified more than once"));
        }
    }
    let of = |name: &str| taken.iter().find(|new| new.node == name);
    let mut new = BTreeMap::new();
    for node in registry.nodes() {
        let found = of(&node.name).or_else(|| of("")).ok_or_else(|| {
            let why = format!("no certificate was provided for node {}; add one for this node, or one for all nodes", node.name);
            convert::invalid("certificates", why)
        })?;
        new.insert(NodeId(node.id), found);
    }
    Ok(new)
}

/// Checks that each certificate contains the advertised host names of its node, because clients and peers connect to
/// these names.
fn covered(registry: &Registry, new: &New<'_>) -> Result<(), Status> {
    let mut missing = Vec::new();
    for (id, taken) in new {
        let Some(node) = registry.node(*id) else { continue };
        let mut hosts = [node.client_address.as_str(), node.peer_address.as_str()]
            .map(|address| config::host_and_port(address).map_or(address, |(host, _)| host))
            .to_vec();
        hosts.dedup();
        let der = taken.identity.certificate_der();
        let open = hosts.into_iter().filter(|host| !certificates::covers_host(der, host));
        missing.extend(open.map(|host| format!("{host} ({})", node.name)));
    }
    if missing.is_empty() {
        return Ok(());
    }
    missing.truncate(limits::REFUSAL_NAMES_MAX);
    let message = format!(
        "The new certificates do not cover these host names: {}. Clients that verify host names would refuse them. \
         Use other certificates, or pass --force.",
        missing.join(", ")
    );
    let answer = convert::Answer::new(Code::FailedPrecondition, Reason::HostsNotCovered, message);
    Err(answer.with("hosts", missing.join(", ")).status())
}

fn is_in_force(registry: &Registry, node: NodeId, new: &ValidatedIdentity) -> bool {
    let thumbprint = new.identity.thumbprint();
    registry.node(node).is_some_and(|record| {
        record.thumbprint == thumbprint.as_bytes() && record.other_thumbprints.is_empty()
    })
}

/// Returns the certificates, with each private key encrypted for its node.
fn sealed(
    registry: &Registry,
    id: &RequestId,
    new: &New<'_>,
) -> Result<Vec<log::ReplacementNode>, Status> {
    let mut nodes = Vec::with_capacity(new.len());
    for (node, taken) in new {
        let record = registry.node(*node).ok_or_else(unexpected_outcome)?;
        let recipient = SealingPublicKey::from_bytes(&record.sealing_key).map_err(|_| {
            let message = format!(
                "Node {} has not registered its public encryption key yet. Make sure that the node is running, then \
                 retry.",
                record.name
            );
            convert::Answer::new(Code::FailedPrecondition, Reason::SealingKeyMissing, message).status()
        })?;
        let key = taken.identity.expose_key_der();
        let sealed_key = own_certificate::seal_key(&recipient, id.as_bytes(), *node, key)
            .map_err(|error| convert::internal("Could not encrypt the private key", error))?;
        nodes.push(log::ReplacementNode {
            node_id: node.0,
            chain: taken.identity.chain().iter().map(|der| der.to_vec()).collect(),
            sealed_key,
            ..log::ReplacementNode::default()
        });
    }
    Ok(nodes)
}

fn replacement_of(
    outcome: cluster_outcome::Outcome,
    registry: &Registry,
) -> Result<ServerCertificateReplacement, Status> {
    match outcome {
        cluster_outcome::Outcome::CertificateReplacement(it) => Ok(replacement(&it, registry)),
        cluster_outcome::Outcome::FormedCluster(_)
        | cluster_outcome::Outcome::Certificate(_)
        | cluster_outcome::Outcome::Database(_)
        | cluster_outcome::Outcome::Node(_)
        | cluster_outcome::Outcome::PurgedCertificates(_)
        | cluster_outcome::Outcome::SecurityPolicy(_)
        | cluster_outcome::Outcome::Done(_)
        | cluster_outcome::Outcome::OpenedSession(_)
        | cluster_outcome::Outcome::NotedWrongCode(_) => Err(unexpected_outcome()),
    }
}

fn replacement(
    of: &log::CertificateReplacement,
    registry: &Registry,
) -> ServerCertificateReplacement {
    let name = |id: u64| registry.node(NodeId(id)).map(|node| node.name.clone());
    let phase = match of.phase() {
        Phase::Unspecified => "",
        Phase::Installing => "installing",
        Phase::Swapping => "swapping",
        Phase::Finished => "finished",
        Phase::Aborted => "aborted",
    };
    let node = |node: &log::ReplacementNode| NodeReplacement {
        node_id: node.node_id,
        node_name: name(node.node_id).unwrap_or_else(|| "removed".to_owned()),
        thumbprint: hex::encode(&node.thumbprint),
        installed_unix_ms: node.installed_unix_ms,
        swapped_unix_ms: node.swapped_unix_ms,
        error: certificates::escape(&node.error),
        error_unix_ms: node.error_unix_ms,
    };
    ServerCertificateReplacement {
        id: uuid::Uuid::from_slice(&of.id).map(|id| id.to_string()).unwrap_or_default(),
        phase: phase.to_owned(),
        nodes: of.nodes.iter().map(node).collect(),
        started_unix_ms: of.started_unix_ms,
        started_by: hex::encode(&of.started_by),
        not_before_unix_ms: of.not_before_unix_ms,
        swap_reason: of.swap_reason.clone(),
        swap_unix_ms: of.swap_unix_ms,
        ended_unix_ms: of.ended_unix_ms,
        immediately: of.immediately,
        forced: of.forced,
    }
}

fn shown(
    registry: &Registry,
    node: &log::NodeRecord,
    thumbprint: &[u8],
    at: Timestamp,
) -> Option<ServerCertificate> {
    let in_force = node.thumbprint == thumbprint;
    let thumbprint = Thumbprint::from_bytes(thumbprint).ok()?;
    let registered = registry.certificate(&thumbprint)?;
    let parsed = certificates::parse(&registered.der).ok();
    Some(ServerCertificate {
        node_id: node.id,
        node_name: node.name.clone(),
        thumbprint: thumbprint.to_string(),
        subject: parsed.as_ref().map(|it| it.subject.clone()).unwrap_or_default(),
        names: parsed.map(|it| it.alternative_names).unwrap_or_default(),
        not_before_unix_ms: registered.not_before.0,
        not_after_unix_ms: registered.not_after.0,
        in_force,
        state: state(registered.not_before, registered.not_after, at).to_owned(),
    })
}
