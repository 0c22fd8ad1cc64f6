//! Commands that renew one node's certificate or replace the certificates of all nodes.
//!
//! ```text
//! start ─► INSTALLING ──all members confirmed, or immediately, or 3 days left──► SWAPPING ──all members swapped─► FINISHED
//!              └─ abort ─► ABORTED
//! ```
//!
//! The nodes swap when all members have confirmed the installation, or immediately if the command says so, or when a
//! current certificate expires within 3 days. They never swap before all new certificates are valid.
//!
//! From the start of a replacement, the old and the new certificate of every node are accepted. The old ones are
//! revoked in the log entry that marks the last member as swapped, the new ones in the entry that aborts the
//! replacement. "All members" are the nodes that the replacement names and that are still members: it does not wait for
//! removed nodes, and nodes that joined later brought their own certificate. Every report names a replacement; a report
//! for a different replacement has no effect.

use std::collections::{BTreeMap, BTreeSet};

use rookery_authz::{Clearance, ServerOperation};
use rookery_base::names::{NodeId, Thumbprint, Timestamp};
use rookery_pki::certificates::ParsedCertificate;
use rookery_proto::{
    Reason,
    log::v1::{
        AbortCertificateReplacement, ActivateCertificateReplacement, CertificateRecord,
        CertificateReplacement, NodeRecord, Refusal, RenewNodeCertificate, ReplacementNode,
        ReportCertificateReplacement, RetireNodeCertificates, RevokeNodeCertificate,
        StartCertificateReplacement, certificate_replacement::Phase,
        report_certificate_replacement::Report,
    },
    refusal::{refusal, refusal_at, with},
};
use rookery_state::results::Stop;

use crate::{
    ApplyContext, Outcome, Registry, check, cluster_outcome, command::Command, done, limits,
    records, server_cas,
};

/// Once a current certificate is this close to expiry, the replacement stops waiting for members to confirm.
const LAST_DAYS_MS: i64 = 3 * 24 * 3600 * 1000;

/// Returns the reason why the nodes may swap to their new certificates now; `None` if they may not yet.
///
/// Called before the activation is proposed, and again by `apply` with the entry's time.
#[must_use]
pub fn swap_reason(
    registry: &Registry,
    replacement: &CertificateReplacement,
    at: Timestamp,
) -> Option<&'static str> {
    if replacement.phase() != Phase::Installing || at.0 < replacement.not_before_unix_ms {
        return None;
    }
    if replacement.immediately {
        return Some("an immediate switch was requested");
    }
    if waited_for(registry, replacement).all(|node| node.installed_unix_ms != 0) {
        return Some("all nodes confirmed");
    }
    let ends = waited_for(registry, replacement).filter_map(|node| {
        let record = registry.node(NodeId(node.node_id))?;
        let thumbprint = Thumbprint::from_bytes(&record.thumbprint).ok()?;
        registry.certificate(&thumbprint).map(|registered| registered.not_after.0)
    });
    let last_days = ends.min().is_some_and(|end| end.saturating_sub(at.0) <= LAST_DAYS_MS);
    last_days.then_some("a current certificate expires within 3 days")
}

/// Returns the nodes that take part in a replacement and are still cluster members.
fn waited_for<'a>(
    registry: &'a Registry,
    replacement: &'a CertificateReplacement,
) -> impl Iterator<Item = &'a ReplacementNode> {
    replacement.nodes.iter().filter(|node| registry.node(NodeId(node.node_id)).is_some())
}

/// Returns whether a replacement is still running.
#[must_use]
pub fn is_running(replacement: &CertificateReplacement) -> bool {
    matches!(replacement.phase(), Phase::Installing | Phase::Swapping)
}

impl Command for RenewNodeCertificate {
    fn operation(&self) -> ServerOperation {
        ServerOperation::PeerCall
    }

    fn check(&self) -> Result<(), Refusal> {
        check::certificate("certificate", &self.certificate).map(drop)
    }

    fn revokes(&self, _: &Registry) -> bool {
        false
    }

    /// Registers a node's next certificate in addition to its current one.
    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let node = state.the_node_itself(self.node_id)?;
        let parsed = check::certificate("certificate", &self.certificate)?;
        let node = trust_certificate(state, node, &self.certificate, &parsed)?;
        Ok(cluster_outcome::Outcome::Node(node))
    }
}

impl Command for RetireNodeCertificates {
    fn operation(&self) -> ServerOperation {
        ServerOperation::PeerCall
    }

    fn check(&self) -> Result<(), Refusal> {
        check::thumbprint(&self.keep).map(drop)
    }

    /// Revokes all of a node's certificates except `keep`, the one that it currently presents and that all its peers
    /// recognize. If a replacement is in progress, the node's new certificate is also kept.
    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let node = state.the_node_itself(self.node_id)?;
        let keep = check::thumbprint(&self.keep)?;
        if !state.registry.is_certificate_of(NodeId(node.id), &keep) {
            let message = "this certificate does not belong to the node";
            return Err(refusal_at(Reason::NotFound, "keep", message).into());
        }
        if self.deferred {
            set_presented(state, node.id, &self.keep)?;
            return Ok(done());
        }
        let next = target_of(state.registry, node.id);
        let node = keep_only(state, node, &keep, next.as_ref())?;
        Ok(cluster_outcome::Outcome::Node(node))
    }
}

impl Command for RevokeNodeCertificate {
    fn operation(&self) -> ServerOperation {
        ServerOperation::ReplaceServerCertificate
    }

    fn check(&self) -> Result<(), Refusal> {
        check::thumbprint(&self.thumbprint).map(drop)
    }

    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let thumbprint = check::thumbprint(&self.thumbprint)?;
        let holders = state.registry.nodes();
        let holders =
            holders.filter(|it| state.registry.is_certificate_of(NodeId(it.id), &thumbprint));
        let holders: Vec<NodeRecord> = holders.map(|it| NodeRecord::clone(it)).collect();
        if holders.is_empty() {
            let message = "no node has this certificate; it may already be revoked";
            return Err(refusal_at(Reason::NotFound, "thumbprint", message).into());
        }
        let user = holders.iter().find(|node| {
            node.thumbprint == self.thumbprint
                || target_of(state.registry, node.id) == Some(thumbprint)
        });
        if let Some(NodeRecord { name, .. }) = user {
            let message = format!(
                "node {name} uses this certificate or is about to; give it another one first, or remove the node if it is down"
            );
            return Err(with(refusal(Reason::ServerCertificateInUse, message), "node", name).into());
        }
        for mut node in holders {
            node.other_thumbprints.retain(|other| *other != self.thumbprint);
            node.revoked_thumbprints.push(self.thumbprint.clone());
            // The oldest one stays, because a node that has been down all the time knows only that one.
            if node.revoked_thumbprints.len() > limits::NODE_CERTIFICATES_MAX {
                node.revoked_thumbprints.remove(1);
            }
            node.revision = state.entry.index;
            state.store_node(node)?;
        }
        state.forget_unless_a_members(&self.thumbprint)?;
        Ok(done())
    }
}

impl Command for StartCertificateReplacement {
    fn operation(&self) -> ServerOperation {
        ServerOperation::ReplaceServerCertificate
    }

    fn check(&self) -> Result<(), Refusal> {
        check::replacement_id(&self.id)?;
        if self.nodes.len() > limits::NODES_MAX {
            return Err(check::too_many("nodes", limits::NODES_MAX));
        }
        let mut seen = BTreeSet::new();
        for (place, node) in self.nodes.iter().enumerate() {
            let field = |name: &str| format!("nodes[{place}].{name}");
            if !seen.insert(node.node_id) {
                return Err(check::invalid(field("node_id"), "this node is listed twice"));
            }
            if node.chain.is_empty() || node.chain.len() > limits::CERTIFICATE_CHAIN_MAX {
                return Err(check::invalid(field("chain"), "must have 1 to 3 certificates"));
            }
            for der in &node.chain {
                check::certificate(field("chain"), der)?;
            }
            if node.sealed_key.is_empty() || node.sealed_key.len() > limits::SEALED_KEY_BYTES_MAX {
                return Err(check::invalid(
                    field("sealed_key"),
                    "is not a valid encrypted private key",
                ));
            }
            let fresh = ReplacementNode {
                node_id: node.node_id,
                chain: node.chain.clone(),
                sealed_key: node.sealed_key.clone(),
                ..ReplacementNode::default()
            };
            if *node != fresh {
                return Err(check::invalid(
                    field("thumbprint"),
                    "is set by the cluster and must be empty",
                ));
            }
        }
        server_cas::check_cas(&self.server_cas)
    }

    fn revokes(&self, _: &Registry) -> bool {
        false
    }

    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        if let Some(last) = state.registry.replacement() {
            if last.id == self.id {
                return Ok(outcome(last)); // A retry: the client did not receive the response.
            }
            if is_running(last) && !self.supersede {
                let message = "a server certificate replacement is already in progress; wait for it to finish, \
                    abort it, or supersede it";
                return Err(refusal(Reason::ReplacementRunning, message).into());
            }
        }
        let certificates = one_for_each_member(state, self)?;
        let not_before = certificates.values().map(|parsed| parsed.not_before.0).max();
        for (id, parsed) in &certificates {
            may_be_trusted(state, NodeId(*id), parsed)?;
        }
        let cas = server_cas::extended(&state.registry.server_cas, &self.server_cas)?;
        state.store_server_cas(cas)?;
        let mut nodes = self.nodes.clone();
        for node in &mut nodes {
            let (Some(parsed), Some(leaf)) = (certificates.get(&node.node_id), node.chain.first())
            else {
                continue;
            };
            node.thumbprint = parsed.thumbprint.as_bytes().to_vec();
            node.known_before =
                state.registry.is_certificate_of(NodeId(node.node_id), &parsed.thumbprint);
            let record = records::require(state.overlay, &node.node_id.to_be_bytes())?;
            trust_certificate(state, record, leaf, parsed)?;
        }
        let mut replacement = CertificateReplacement {
            id: self.id.clone(),
            nodes,
            immediately: self.immediately,
            forced: self.forced,
            started_unix_ms: state.entry.at.0,
            started_by: state.author(),
            not_before_unix_ms: not_before.unwrap_or_default(),
            ..CertificateReplacement::default()
        };
        replacement.set_phase(Phase::Installing);
        advance_replacement(state, replacement)
    }
}

impl Command for ReportCertificateReplacement {
    fn operation(&self) -> ServerOperation {
        ServerOperation::PeerCall
    }

    fn check(&self) -> Result<(), Refusal> {
        check::replacement_id(&self.id)?;
        match &self.report {
            Some(Report::Error(why)) if why.chars().count() > limits::NODE_ERROR_CHARS_MAX => {
                Err(check::too_many("error", limits::NODE_ERROR_CHARS_MAX))
            }
            Some(Report::Error(_) | Report::Installed(_) | Report::Swapped(_)) => Ok(()),
            None => Err(check::invalid("report", "is required")),
        }
    }

    fn revokes(&self, _: &Registry) -> bool {
        true // The last node's report completes the replacement and revokes the old certificates.
    }

    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        state.the_node_itself(self.node_id)?;
        let Some(mut replacement) = running_replacement(state.registry, &self.id) else {
            return Ok(done());
        };
        let at = state.entry.at.0;
        let found = replacement.nodes.iter_mut().find(|node| node.node_id == self.node_id);
        let Some(node) = found else { return Ok(done()) };
        match &self.report {
            Some(Report::Error(why)) => {
                node.error.clone_from(why);
                node.error_unix_ms = at;
            }
            Some(Report::Installed(_)) => installed(node, at),
            Some(Report::Swapped(_)) => {
                installed(node, at);
                if node.swapped_unix_ms == 0 {
                    node.swapped_unix_ms = at;
                }
                set_presented(state, self.node_id, &node.thumbprint)?;
            }
            None => return Err(check::invalid("report", "is required").into()),
        }
        advance_replacement(state, replacement)
    }
}

impl Command for ActivateCertificateReplacement {
    fn operation(&self) -> ServerOperation {
        ServerOperation::PeerCall
    }

    fn check(&self) -> Result<(), Refusal> {
        check::replacement_id(&self.id)
    }

    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        match running_replacement(state.registry, &self.id) {
            Some(replacement) => advance_replacement(state, replacement),
            None => Ok(done()),
        }
    }
}

impl Command for AbortCertificateReplacement {
    fn operation(&self) -> ServerOperation {
        ServerOperation::ResetServerCertificateReplacement
    }

    fn check(&self) -> Result<(), Refusal> {
        check::replacement_id(&self.id)
    }

    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let Some(mut replacement) = running_replacement(state.registry, &self.id) else {
            let message = "no server certificate replacement with this ID is in progress";
            return Err(refusal(Reason::NotFound, message).into());
        };
        if replacement.phase() == Phase::Swapping {
            let message = "the replacement cannot be aborted because nodes are already switching to their new \
                certificates; to roll back, supersede it with another replacement";
            return Err(refusal(Reason::ReplacementSwapping, message).into());
        }
        for node in std::mem::take(&mut replacement.nodes) {
            distrust(state, &node)?;
            replacement.nodes.push(ReplacementNode { sealed_key: Vec::new(), ..node });
        }
        replacement.ended_unix_ms = state.entry.at.0;
        replacement.set_phase(Phase::Aborted);
        store_replacement(state, replacement)
    }
}

impl ApplyContext<'_, '_> {
    /// Advances a running replacement after a member is removed, since that member can no longer hold it up.
    pub(super) fn replacement_without_removed(&mut self) -> Result<(), Stop> {
        match self.registry.replacement().filter(|it| is_running(it)) {
            Some(running) => {
                let replacement = CertificateReplacement::clone(running);
                advance_replacement(self, replacement).map(drop)
            }
            None => Ok(()),
        }
    }

    /// Returns the name and certificate thumbprints of each remaining member, as they would be after `leaving` is
    /// removed. The removal may complete a replacement and thereby revoke the old certificates.
    pub(super) fn known_without(&self, leaving: NodeId) -> Vec<(String, Vec<Vec<u8>>)> {
        let running = self.registry.replacement().filter(|it| it.phase() == Phase::Swapping);
        let ending = running.filter(|running| {
            let mut others =
                waited_for(self.registry, running).filter(|it| it.node_id != leaving.0);
            others.all(|node| node.swapped_unix_ms != 0)
        });
        let known = |node: &NodeRecord| {
            let nodes = ending.map(|ending| ending.nodes.as_slice()).unwrap_or_default();
            match nodes.iter().find(|it| it.node_id == node.id) {
                Some(new) => vec![new.thumbprint.clone()],
                None => std::iter::once(&node.thumbprint)
                    .chain(&node.other_thumbprints)
                    .cloned()
                    .collect(),
            }
        };
        let others = self.registry.nodes().filter(|node| node.id != leaving.0);
        others.map(|node| (node.name.clone(), known(node))).collect()
    }

    /// Revokes a node certificate unless another member still uses it, in which case it is reassigned to that member.
    pub(super) fn forget_unless_a_members(&mut self, thumbprint: &[u8]) -> Result<(), Stop> {
        let thumbprint = check::thumbprint(thumbprint)?;
        let Some(registered) = self.registry.certificate(&thumbprint) else { return Ok(()) };
        let Some(holder) = self.registry.member(&thumbprint).map(|node| node.id) else {
            return Ok(self.forget_certificate(&thumbprint)?);
        };
        if registered.node != Some(NodeId(holder)) {
            let record: CertificateRecord = records::require(self.overlay, thumbprint.as_bytes())?;
            self.store_certificate(CertificateRecord { node_id: holder, ..record })?;
        }
        Ok(())
    }
}

/// Returns the new certificates by node ID. Refuses unless there is exactly one for each current member.
fn one_for_each_member(
    state: &ApplyContext<'_, '_>,
    start: &StartCertificateReplacement,
) -> Result<BTreeMap<u64, ParsedCertificate>, Stop> {
    let mut certificates = BTreeMap::new();
    for (place, node) in start.nodes.iter().enumerate() {
        let field = format!("nodes[{place}]");
        let leaf = node.chain.first().map(Vec::as_slice).unwrap_or_default();
        let parsed = check::certificate(format!("{field}.chain"), leaf)?;
        if parsed.not_after < state.entry.at {
            return Err(check::invalid(format!("{field}.chain"), "has expired").into());
        }
        certificates.insert(node.node_id, parsed);
    }
    let members: BTreeSet<u64> = state.registry.nodes().map(|node| node.id).collect();
    if members.iter().ne(certificates.keys()) {
        let message = "the cluster membership has changed; start the replacement again";
        return Err(refusal(Reason::Concurrency, message).into());
    }
    Ok(certificates)
}

/// Moves the replacement to the next phase if the conditions are met at this log position, and stores it.
fn advance_replacement(
    state: &mut ApplyContext<'_, '_>,
    mut replacement: CertificateReplacement,
) -> Outcome {
    if let Some(reason) = swap_reason(state.registry, &replacement, state.entry.at) {
        replacement.swap_reason = reason.to_owned();
        replacement.swap_unix_ms = state.entry.at.0;
        replacement.set_phase(Phase::Swapping);
    }
    let all = waited_for(state.registry, &replacement).all(|node| node.swapped_unix_ms != 0);
    if replacement.phase() == Phase::Swapping && all {
        finish_replacement(state, &mut replacement)?;
    }
    store_replacement(state, replacement)
}

/// Revokes the old certificates. Every member already presents its new one.
fn finish_replacement(
    state: &mut ApplyContext<'_, '_>,
    replacement: &mut CertificateReplacement,
) -> Result<(), Stop> {
    for node in &mut replacement.nodes {
        node.sealed_key = Vec::new();
        node.error = String::new();
        if state.registry.node(NodeId(node.node_id)).is_none() {
            continue;
        }
        let record = records::require(state.overlay, &node.node_id.to_be_bytes())?;
        let keep = check::thumbprint(&node.thumbprint)?;
        keep_only(state, record, &keep, None)?;
    }
    replacement.ended_unix_ms = state.entry.at.0;
    replacement.set_phase(Phase::Finished);
    Ok(())
}

fn running_replacement(registry: &Registry, id: &[u8]) -> Option<CertificateReplacement> {
    let running = registry.replacement().filter(|it| is_running(it) && it.id == id)?;
    Some(CertificateReplacement::clone(running))
}

/// Returns the new certificate assigned to a node by the ongoing replacement.
fn target_of(registry: &Registry, node: u64) -> Option<Thumbprint> {
    let running = registry.replacement().filter(|it| is_running(it))?;
    let node = running.nodes.iter().find(|it| it.node_id == node)?;
    Thumbprint::from_bytes(&node.thumbprint).ok()
}

/// Refuses a certificate that a node cannot use, such as one that is registered for a client.
fn may_be_trusted(
    state: &ApplyContext<'_, '_>,
    id: NodeId,
    parsed: &ParsedCertificate,
) -> Result<(), Refusal> {
    let registered = state.registry.certificate(&parsed.thumbprint);
    if registered.is_some_and(|it| it.clearance != Clearance::ClusterNode) {
        let message = "this certificate is already registered as a client certificate; use a separate certificate for \
             the node";
        return Err(refusal_at(Reason::AlreadyExists, "certificate", message));
    }
    if registered.is_some_and(|it| it.disabled) {
        let message = "this certificate is disabled";
        return Err(refusal_at(Reason::AlreadyExists, "certificate", message));
    }
    state.not_well_known(&parsed.thumbprint)?;
    let details = state.registry.certificate_details(&parsed.thumbprint);
    if details.is_some_and(|it| it.is_secondary() || !it.entry.secondaries.is_empty()) {
        let message = "this certificate is already registered together with other certificates; delete that \
            registration first";
        return Err(refusal_at(Reason::AlreadyExists, "certificate", message));
    }
    let known = state.registry.node(id).map_or(0, |node| node.other_thumbprints.len());
    if known >= limits::NODE_CERTIFICATES_MAX
        && !state.registry.is_certificate_of(id, &parsed.thumbprint)
    {
        let message = format!(
            "node {id} has reached the limit of {known} certificates in addition to its \
            current one"
        );
        return Err(refusal(Reason::LimitExceeded, message));
    }
    Ok(())
}

/// Registers an additional certificate for a node.
fn trust_certificate(
    state: &mut ApplyContext<'_, '_>,
    node: NodeRecord,
    der: &[u8],
    parsed: &ParsedCertificate,
) -> Result<NodeRecord, Stop> {
    let id = NodeId(node.id);
    may_be_trusted(state, id, parsed)?;
    if state.registry.is_certificate_of(id, &parsed.thumbprint) {
        return Ok(node);
    }
    if state.registry.member(&parsed.thumbprint).is_none() {
        let record = state.node_certificate(&node, der, parsed);
        state.store_certificate(record)?;
    }
    let mut node = NodeRecord { revision: state.entry.index, ..node };
    node.other_thumbprints.push(parsed.thumbprint.as_bytes().to_vec());
    state.store_node(node.clone())?;
    Ok(node)
}

/// Records which certificate a node currently presents.
fn set_presented(state: &mut ApplyContext<'_, '_>, id: u64, thumbprint: &[u8]) -> Result<(), Stop> {
    let mut node: NodeRecord = records::require(state.overlay, &id.to_be_bytes())?;
    if node.thumbprint == thumbprint {
        return Ok(());
    }
    node.other_thumbprints.retain(|other| other != thumbprint);
    let before = std::mem::replace(&mut node.thumbprint, thumbprint.to_vec());
    node.other_thumbprints.push(before);
    node.revision = state.entry.index;
    state.store_node(node)?;
    Ok(())
}

/// Revokes all of a node's certificates except `keep` and `next`. Does not add `next` if the node lacks it.
fn keep_only(
    state: &mut ApplyContext<'_, '_>,
    node: NodeRecord,
    keep: &Thumbprint,
    next: Option<&Thumbprint>,
) -> Result<NodeRecord, Stop> {
    let had: Vec<Vec<u8>> =
        std::iter::once(&node.thumbprint).chain(&node.other_thumbprints).cloned().collect();
    let next = next.filter(|next| *next != keep && had.iter().any(|it| it == next.as_bytes()));
    let kept = NodeRecord {
        thumbprint: keep.as_bytes().to_vec(),
        other_thumbprints: next.iter().map(|next| next.as_bytes().to_vec()).collect(),
        revoked_thumbprints: Vec::new(),
        ..node.clone()
    };
    if kept == node {
        return Ok(node);
    }
    let kept = NodeRecord { revision: state.entry.index, ..kept };
    state.store_node(kept.clone())?;
    for thumbprint in &had {
        state.forget_unless_a_members(thumbprint)?;
    }
    Ok(kept)
}

/// Removes a node's new certificate after an aborted replacement, unless the node presents it or had it before the
/// replacement started.
fn distrust(state: &mut ApplyContext<'_, '_>, node: &ReplacementNode) -> Result<(), Stop> {
    if node.known_before || state.registry.node(NodeId(node.node_id)).is_none() {
        return Ok(());
    }
    let mut record: NodeRecord = records::require(state.overlay, &node.node_id.to_be_bytes())?;
    let before = record.other_thumbprints.len();
    record.other_thumbprints.retain(|other| *other != node.thumbprint);
    if record.other_thumbprints.len() != before {
        record.revision = state.entry.index;
        state.store_node(record)?;
    }
    state.forget_unless_a_members(&node.thumbprint)
}

fn store_replacement(
    state: &mut ApplyContext<'_, '_>,
    replacement: CertificateReplacement,
) -> Outcome {
    state.changed = true;
    records::put(state.overlay, &replacement)?;
    state.registry.set_replacement(replacement.clone());
    Ok(cluster_outcome::Outcome::CertificateReplacement(without_keys(replacement)))
}

fn installed(node: &mut ReplacementNode, at: i64) {
    if node.installed_unix_ms == 0 {
        node.installed_unix_ms = at;
    }
    node.error = String::new();
    node.error_unix_ms = 0;
}

/// Removes the sealed private keys from a reply: clients do not need them, and replies are stored.
fn without_keys(mut replacement: CertificateReplacement) -> CertificateReplacement {
    replacement.nodes.iter_mut().for_each(|node| node.sealed_key = Vec::new());
    replacement
}

fn outcome(replacement: &CertificateReplacement) -> cluster_outcome::Outcome {
    cluster_outcome::Outcome::CertificateReplacement(without_keys(replacement.clone()))
}
