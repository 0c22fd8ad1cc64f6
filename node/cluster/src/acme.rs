//! ACME: the settings, the account key, and each node's order and its result (ADR 52).
//!
//! **Invariant:** only a node itself can store names or answers in its record.
//!
//! **Invariant:** no two running orders share a name, because a TLS handshake can carry only one answer for it.

use std::sync::Arc;

use imbl::OrdMap;
use rookery_authz::ServerOperation;
use rookery_base::{
    config::check_acme_names,
    destination::{Endpoint, Host},
    names::{NodeId, Timestamp},
};
use rookery_proto::{
    Reason,
    log::v1::{
        AcmeAnswer, AcmeNodeRecord, AcmeOrder, AcmeRecord, PutAcmeAccountKey, PutAcmeOrder,
        Refusal, ReportAcmeResult, RequestAcmeRenewal, SetAcmeSettings,
    },
    refusal::{refusal, refusal_at},
    security::v1::{AcmeChallenge, AcmeSettings},
    task::v1::tls_settings::Trust,
};
use rookery_state::storage::{Read, Space};

use crate::{
    ApplyContext, Error, Outcome, Registry,
    check::{invalid, too_many},
    command::{Command, Trace},
    connection_strings::check_tls,
    done, limits, records,
};

/// The ACME records in the registry.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Acme {
    record: Option<Arc<AcmeRecord>>,
    nodes: OrdMap<u64, Arc<AcmeNodeRecord>>,
}

impl Acme {
    pub(super) fn load(read: &dyn Read, space: Space) -> Result<Self, Error> {
        let record = records::find::<AcmeRecord>(read, space, &[])?.map(Arc::new);
        let mut nodes = OrdMap::new();
        records::all::<AcmeNodeRecord>(read, space, |node| {
            nodes.insert(node.node_id, Arc::new(node));
            Ok(())
        })?;
        Ok(Self { record, nodes })
    }
}

impl Registry {
    /// Returns the ACME settings and the account key, or `None` if ACME is disabled.
    #[must_use]
    pub fn acme(&self) -> Option<&AcmeRecord> {
        self.acme.record.as_deref()
    }

    /// Returns the order and the last result of a node.
    #[must_use]
    pub fn acme_node(&self, id: NodeId) -> AcmeNodeRecord {
        match self.acme.nodes.get(&id.0) {
            Some(record) => AcmeNodeRecord::clone(record),
            None => AcmeNodeRecord { node_id: id.0, ..AcmeNodeRecord::default() },
        }
    }

    /// Returns the answers that a listener for this kind of challenge may give.
    pub fn acme_answers(
        &self,
        challenge: AcmeChallenge,
        at: Timestamp,
    ) -> impl Iterator<Item = &AcmeAnswer> {
        let settings = self.acme().and_then(|record| record.settings.as_ref());
        let is_chosen = settings.is_some_and(|it| it.challenge() == challenge);
        self.acme_orders(at).filter(move |_| is_chosen).flat_map(|(_, order)| &order.answers)
    }

    /// Returns whether a running order of another node has one of these names.
    #[must_use]
    pub fn is_acme_name_reserved(&self, node: NodeId, names: &[String], at: Timestamp) -> bool {
        let others = self.acme_orders(at).filter(|(id, _)| *id != node.0);
        others.flat_map(|(_, order)| &order.names).any(|name| names.contains(name))
    }

    fn acme_orders(&self, at: Timestamp) -> impl Iterator<Item = (u64, &AcmeOrder)> {
        let nodes = self.acme.nodes.values();
        let orders = nodes.filter_map(|node| Some((node.node_id, node.order.as_ref()?)));
        orders.filter(move |(_, order)| order.expires_unix_ms > at.0)
    }
}

impl Command for SetAcmeSettings {
    fn operation(&self) -> ServerOperation {
        ServerOperation::RenewServerCertificate
    }

    fn check(&self) -> Result<(), Refusal> {
        self.settings.as_ref().map_or(Ok(()), check_settings)
    }

    fn revokes(&self, _: &Registry) -> bool {
        false
    }

    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let Some(settings) = &self.settings else {
            state.forget_acme()?;
            return Ok(done());
        };
        // An account belongs to one authority.
        let same_authority = state.registry.acme().filter(|old| {
            old.settings.as_ref().is_some_and(|old| old.directory == settings.directory)
        });
        let record = AcmeRecord {
            settings: Some(settings.clone()),
            settings_revision: state.entry.index,
            ..same_authority.cloned().unwrap_or_default()
        };
        state.store_acme(record)?;
        Ok(done())
    }
}

impl Command for RequestAcmeRenewal {
    fn operation(&self) -> ServerOperation {
        ServerOperation::RenewServerCertificate
    }

    fn check(&self) -> Result<(), Refusal> {
        if self.node.is_empty() {
            return Ok(());
        }
        let name = rookery_base::names::NodeName::parse(&self.node);
        name.map(drop).map_err(|error| invalid("node", error.why))
    }

    fn revokes(&self, _: &Registry) -> bool {
        false
    }

    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        enabled(state.registry)?;
        let nodes = state.registry.nodes();
        let nodes = nodes.filter(|node| self.node.is_empty() || node.name == self.node);
        let ids: Vec<u64> = nodes.map(|node| node.id).collect();
        if ids.is_empty() {
            return Err(refusal_at(Reason::NotFound, "node", "no node has this name").into());
        }
        for id in ids {
            let mut record = state.registry.acme_node(NodeId(id));
            record.requested_revision = state.entry.index;
            state.store_acme_node(record)?;
        }
        Ok(done())
    }
}

impl Command for PutAcmeAccountKey {
    fn operation(&self) -> ServerOperation {
        ServerOperation::PeerCall
    }

    fn check(&self) -> Result<(), Refusal> {
        if self.sealed.is_empty() || self.sealed.len() > limits::ACME_TEXT_BYTES_MAX {
            return Err(invalid("sealed", "is not a sealed key"));
        }
        Ok(())
    }

    fn revokes(&self, _: &Registry) -> bool {
        false
    }

    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let has_secret = state.registry.cluster_secret(self.key_id).is_some();
        let old = state.registry.acme().filter(|it| it.revision == self.expected_revision);
        let Some(old) = old.filter(|_| has_secret) else {
            let message = "the ACME account or the cluster secret was changed concurrently";
            return Err(refusal(Reason::Concurrency, message).into());
        };
        let record = AcmeRecord { key_id: self.key_id, sealed: self.sealed.clone(), ..old.clone() };
        state.store_acme(record)?;
        Ok(done())
    }
}

impl Command for PutAcmeOrder {
    fn operation(&self) -> ServerOperation {
        ServerOperation::PeerCall
    }

    fn check(&self) -> Result<(), Refusal> {
        check_acme_names(&self.names).map_err(|why| invalid("names", why))?;
        let is_valid = |answer: &AcmeAnswer| {
            self.names.contains(&answer.name) && is_plain(&answer.key_authorization, b"-_.")
        };
        if self.answers.len() > self.names.len() || !self.answers.iter().all(is_valid) {
            return Err(invalid("answers", "an answer is malformed, or is for another name"));
        }
        Ok(())
    }

    fn revokes(&self, _: &Registry) -> bool {
        false
    }

    fn trace(&self) -> Trace {
        Trace::None
    }

    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let id = NodeId(state.the_node_itself(self.node_id)?.id);
        enabled(state.registry)?;
        if state.registry.is_acme_name_reserved(id, &self.names, state.entry.at) {
            let message = "another node is ordering a certificate for one of these names";
            return Err(refusal_at(Reason::Concurrency, "names", message).into());
        }
        let mut record = state.registry.acme_node(id);
        record.order = Some(AcmeOrder {
            names: self.names.clone(),
            answers: self.answers.clone(),
            expires_unix_ms: state.entry.at.0.saturating_add(limits::ACME_ORDER_MS),
        });
        state.store_acme_node(record)?;
        Ok(done())
    }
}

impl Command for ReportAcmeResult {
    fn operation(&self) -> ServerOperation {
        ServerOperation::PeerCall
    }

    fn check(&self) -> Result<(), Refusal> {
        let result = self.result.as_ref().ok_or_else(|| invalid("result", "is required"))?;
        check_acme_names(&result.names).map_err(|why| invalid("result.names", why))?;
        let sizes = [result.thumbprint.len(), result.directory.len(), result.error.len()];
        if sizes.iter().any(|size| *size > limits::ACME_TEXT_BYTES_MAX) {
            return Err(too_many("result", limits::ACME_TEXT_BYTES_MAX));
        }
        Ok(())
    }

    fn revokes(&self, _: &Registry) -> bool {
        false
    }

    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let id = NodeId(state.the_node_itself(self.node_id)?.id);
        enabled(state.registry)?;
        let old = state.registry.acme_node(id);
        state.store_acme_node(AcmeNodeRecord {
            order: None,
            result: self.result.clone(),
            ..old
        })?;
        Ok(done())
    }
}

impl ApplyContext<'_, '_> {
    /// Deletes the account key if one of these cluster secrets seals it. The next order creates another account.
    pub(super) fn forget_acme_key(&mut self, key_ids: &[u64]) -> Result<(), Error> {
        let Some(old) = self.registry.acme().filter(|it| key_ids.contains(&it.key_id)) else {
            return Ok(());
        };
        let record = AcmeRecord { key_id: 0, sealed: Vec::new(), ..old.clone() };
        self.store_acme(record)
    }

    pub(super) fn forget_acme_node(&mut self, id: u64) -> Result<(), Error> {
        if self.registry.acme.nodes.remove(&id).is_none() {
            return Ok(());
        }
        self.changed = true;
        records::delete::<AcmeNodeRecord>(self.overlay, &id.to_be_bytes())
    }

    fn forget_acme(&mut self) -> Result<(), Error> {
        if self.registry.acme.record.take().is_none() {
            return Ok(());
        }
        self.changed = true;
        records::delete::<AcmeRecord>(self.overlay, &[])?;
        let ids: Vec<u64> = self.registry.acme.nodes.keys().copied().collect();
        ids.into_iter().try_for_each(|id| self.forget_acme_node(id))
    }

    fn store_acme(&mut self, record: AcmeRecord) -> Result<(), Error> {
        let record = AcmeRecord { revision: self.entry.index, ..record };
        self.changed = true;
        records::put(self.overlay, &record)?;
        self.registry.acme.record = Some(Arc::new(record));
        Ok(())
    }

    fn store_acme_node(&mut self, record: AcmeNodeRecord) -> Result<(), Error> {
        self.changed = true;
        records::put(self.overlay, &record)?;
        self.registry.acme.nodes.insert(record.node_id, Arc::new(record));
        Ok(())
    }
}

fn enabled(registry: &Registry) -> Result<(), Refusal> {
    let message = "ACME is disabled; store its settings first";
    registry.acme().map(drop).ok_or_else(|| refusal(Reason::FailedPrecondition, message))
}

fn check_settings(settings: &AcmeSettings) -> Result<(), Refusal> {
    if !is_directory(&settings.directory) {
        let why = "must be a URL that begins with https://, without a user or a query";
        return Err(invalid("settings.directory", why));
    }
    if settings.contacts.len() > limits::ACME_CONTACTS_MAX {
        return Err(too_many("settings.contacts", limits::ACME_CONTACTS_MAX));
    }
    for (place, contact) in settings.contacts.iter().enumerate() {
        let parts = contact.split_once('@');
        if !parts.is_some_and(|(user, host)| is_plain(user, b"-_.+") && is_plain(host, b"-.")) {
            return Err(invalid(format!("settings.contacts[{place}]"), "is not an email address"));
        }
    }
    if settings.challenge() == AcmeChallenge::Unspecified {
        return Err(invalid("settings.challenge", "choose tls-alpn-01, http-01 or dns-01"));
    }
    if !settings.terms_agreed {
        let why = "an account needs your agreement to the authority's terms of service";
        return Err(invalid("settings.terms_agreed", why));
    }
    let trust = settings.tls.as_ref().and_then(|tls| tls.trust.as_ref());
    if matches!(trust, None | Some(Trust::Plaintext(_))) {
        return Err(invalid("settings.tls", "choose a CA, a pin or the public roots"));
    }
    check_tls("settings", trust)
}

fn is_directory(url: &str) -> bool {
    let Some(rest) = url.strip_prefix("https://") else { return false };
    let server = rest.split('/').next().unwrap_or_default();
    is_plain(url, b"-_.~:/[]%")
        && (server.parse::<Host>().is_ok() || server.parse::<Endpoint>().is_ok())
}

/// Returns whether a text is short, not empty, and has only ASCII letters, digits and these characters.
fn is_plain(text: &str, others: &[u8]) -> bool {
    (1..=limits::ACME_TEXT_BYTES_MAX).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || others.contains(&byte))
}
