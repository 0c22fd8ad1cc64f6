//! Certificate commands: register, edit, disable, delete.
//!
//! An entry is a primary certificate and its secondaries, in one record. The rules always apply to the primary, even if
//! the command names a secondary. If the caller may manage the entry but names a secondary, the refusal contains the
//! thumbprint of the primary.

use std::sync::Arc;

use rookery_authz::{
    Access, Clearance, Registration, ServerOperation,
    certificates_rules::{self, Action, Target},
};
use rookery_base::names::{CertificateName, Thumbprint};
use rookery_pki::certificates::{self, ParsedCertificate};
use rookery_proto::{
    Reason,
    log::v1::{
        CertificateRecord, DeleteCertificate, EditCertificate, GrantByName, GrantRecord,
        PutCertificate, Refusal, SecondaryRecord, SetCertificateState, cluster_outcome,
    },
    refusal::{refusal, refusal_at, with},
};

use crate::{
    ApplyContext, Certificate, Outcome, Registry, check, command::Command, denial, done, records,
};

impl Command for PutCertificate {
    fn operation(&self) -> ServerOperation {
        if self.generated {
            ServerOperation::GenerateCertificate
        } else {
            ServerOperation::UploadCertificate
        }
    }

    fn check(&self) -> Result<(), Refusal> {
        check::check_put(self, "").map(drop)
    }

    fn revokes(&self, _: &Registry) -> bool {
        self.overwrite
    }

    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let actor = &*state.actor()?;
        let collection = check::check_put(self, "")?;
        let registered = state.registry.certificate_details(&collection.primary.thumbprint);
        if let Some(registered) = registered.filter(|_| self.overwrite).map(Arc::clone) {
            return state.overwrite_certificate(actor, self, &collection, &registered);
        }
        expect_revision(self.expected_revision, 0)?; // Fails if the entry to overwrite has been deleted.
        let action = if self.generated { Action::Generate } else { Action::Upload };
        let is_a_members = |(_, parsed): (String, &ParsedCertificate)| {
            state.registry.member(&parsed.thumbprint).is_some()
        };
        let target = Target {
            requested: Some(check::clearance("clearance", self.clearance)?),
            is_current_member: collection.all().any(is_a_members),
            ..Target::default()
        };
        decide(actor, action, &target)?;
        for (field, parsed) in collection.all() {
            state.not_well_known(&parsed.thumbprint)?;
            state.not_registered(&parsed.thumbprint, &field)?;
        }
        let grants = state.resolve(&self.grants)?;
        let record = CertificateRecord { grants, ..state.new_record(self, &collection) };
        state.store_certificate(record.clone())?;
        Ok(cluster_outcome::Outcome::Certificate(record))
    }
}

impl Command for EditCertificate {
    fn operation(&self) -> ServerOperation {
        ServerOperation::EditCertificate
    }

    fn check(&self) -> Result<(), Refusal> {
        check::thumbprint(&self.thumbprint)?;
        if let Some(name) = &self.name {
            CertificateName::parse(name).map_err(|e| check::invalid("name", e))?;
        }
        if let Some(number) = self.clearance {
            check::clearance("clearance", number)?;
        }
        if !self.set_grants && !self.grants.is_empty() {
            return Err(check::invalid(
                "grants",
                "`set_grants` must be true if grants are specified",
            ));
        }
        check::remarks(self.note.as_deref(), self.owner.as_deref())?;
        check::grants(&self.grants).map(drop)
    }

    fn revokes(&self, before: &Registry) -> bool {
        may_narrow(before, self)
    }

    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let actor = &*state.actor()?;
        let (named, target) = state.target(actor, &self.thumbprint)?;
        let requested = self.clearance.map(|number| check::clearance("clearance", number));
        let requested = requested.transpose()?;
        let target = Target {
            requested,
            sets_grants: self.set_grants,
            sets_remarks: self.note.is_some() || self.owner.is_some(),
            ..target
        };
        decide(actor, Action::Edit, &target)?;
        is_primary(&named)?;
        confirmed(&target, self.confirm_self_demotion)?;
        let old = state.record(&named.primary)?;
        expect_revision(self.expected_revision, old.revision)?;
        let mut record = old.clone();
        if let Some(name) = &self.name {
            record.name.clone_from(name);
        }
        if let Some(clearance) = requested {
            record.clearance = clearance.number();
        }
        if self.set_grants {
            record.grants = state.resolve(&self.grants)?;
        }
        if let Some(note) = &self.note {
            record.note.clone_from(note);
        }
        if let Some(owner) = &self.owner {
            record.owner.clone_from(owner);
        }
        state.changed(&old, record)
    }
}

impl Command for SetCertificateState {
    fn operation(&self) -> ServerOperation {
        ServerOperation::DisableCertificate
    }

    fn check(&self) -> Result<(), Refusal> {
        check::thumbprint(&self.thumbprint).map(drop)
    }

    fn revokes(&self, _: &Registry) -> bool {
        self.disabled
    }

    /// Disables or enables an entry.
    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let actor = &*state.actor()?;
        let (named, target) = state.target(actor, &self.thumbprint)?;
        let action = if self.disabled { Action::Disable } else { Action::Enable };
        decide(actor, action, &target)?;
        is_primary(&named)?;
        let old = state.record(&named.primary)?;
        expect_revision(self.expected_revision, old.revision)?;
        state.changed(&old, CertificateRecord { disabled: self.disabled, ..old.clone() })
    }
}

impl Command for DeleteCertificate {
    fn operation(&self) -> ServerOperation {
        ServerOperation::DeleteCertificate
    }

    fn check(&self) -> Result<(), Refusal> {
        check::thumbprint(&self.thumbprint).map(drop)
    }

    /// Deletes an entry, including its secondaries.
    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let actor = &*state.actor()?;
        let (named, target) = state.target(actor, &self.thumbprint)?;
        decide(actor, Action::Delete, &target)?;
        is_primary(&named)?;
        state.nothing_declared(&named)?;
        state.forget_certificate(&named.primary)?;
        Ok(done())
    }
}

impl ApplyContext<'_, '_> {
    pub(super) fn not_registered(
        &self,
        thumbprint: &Thumbprint,
        field: &str,
    ) -> Result<(), Refusal> {
        let Some(found) = self.registry.certificate_details(thumbprint) else { return Ok(()) };
        let message = format!(
            "certificate {thumbprint} is already registered as \"{}\"; edit or overwrite that entry",
            certificates::escape(&found.registration.name)
        );
        let refused = refusal_at(Reason::AlreadyExists, field, message);
        Err(with(with(refused, "thumbprint", thumbprint), "primary", found.primary))
    }

    /// Returns the record of a new entry, without grants.
    pub(super) fn new_record(
        &self,
        put: &PutCertificate,
        collection: &check::Collection,
    ) -> CertificateRecord {
        let parsed = &collection.primary;
        CertificateRecord {
            thumbprint: parsed.thumbprint.as_bytes().to_vec(),
            der: put.der.clone(),
            name: put.name.clone(),
            clearance: put.clearance,
            not_before_unix_ms: parsed.not_before.0,
            not_after_unix_ms: parsed.not_after.0,
            created_unix_ms: self.entry.at.0,
            created_by: self.author(),
            revision: self.entry.index,
            generated: put.generated,
            secondaries: collection.secondaries.iter().map(secondary_record).collect(),
            note: put.note.clone(),
            owner: put.owner.clone(),
            key_digest: key_digest(parsed),
            ..CertificateRecord::default()
        }
    }

    /// Resolves the database names in grants to IDs, and sorts the grants by ID.
    pub(super) fn resolve(&self, grants: &[GrantByName]) -> Result<Vec<GrantRecord>, Refusal> {
        let mut resolved = Vec::with_capacity(grants.len());
        for (place, (name, access)) in check::grants(grants)?.iter().enumerate() {
            let database = self.registry.database(name).ok_or_else(|| {
                let field = format!("grants[{place}].database");
                refusal_at(Reason::NotFound, field, format!("database {name} does not exist"))
            })?;
            resolved.push(GrantRecord { database_id: database.id, access: access.number() });
        }
        resolved.sort_unstable_by_key(|grant| grant.database_id);
        Ok(resolved)
    }

    /// Refuses the command if any certificate in the entry is declared as a well-known admin.
    pub(super) fn nothing_declared(&self, named: &Certificate) -> Result<(), Refusal> {
        self.registry.entry(named).try_for_each(|it| self.not_declared(it))
    }

    pub(super) fn record(
        &self,
        primary: &Thumbprint,
    ) -> Result<CertificateRecord, rookery_state::results::Error> {
        records::require(self.overlay, primary.as_bytes())
    }

    /// Stores a record with the log index as its new revision. Does nothing if the record is unchanged.
    pub(super) fn changed(
        &mut self,
        old: &CertificateRecord,
        mut record: CertificateRecord,
    ) -> Outcome {
        if record != *old {
            record.revision = self.entry.index;
            self.store_certificate(record.clone())?;
        }
        Ok(cluster_outcome::Outcome::Certificate(record))
    }

    /// Looks up a registered certificate. Returns it with the `Target` that the certificate management rules evaluate.
    pub(super) fn target(
        &self,
        actor: &Registration,
        thumbprint: &[u8],
    ) -> Result<(Arc<Certificate>, Target), Refusal> {
        let thumbprint = check::thumbprint(thumbprint)?;
        let Some(named) = self.registry.certificate_details(&thumbprint) else {
            self.not_well_known(&thumbprint)?;
            let message = "no certificate with this thumbprint is registered";
            return Err(refusal_at(Reason::NotFound, "thumbprint", message));
        };
        let target = self.registry.target(named, Some(actor.thumbprint), self.entry.at);
        Ok((Arc::clone(named), target))
    }
}

impl Registry {
    /// Describes a certificate's entry as a `Target` for the certificate management rules. Leaves the fields that
    /// describe the requested change unset.
    #[must_use]
    pub fn target(
        &self,
        named: &Certificate,
        actor: Option<Thumbprint>,
        at: rookery_base::names::Timestamp,
    ) -> Target {
        Target {
            clearance: Some(named.registration.clearance),
            is_last_cluster_admin: self.is_last_cluster_admin(&named.primary, at),
            ..self.ownership(named, actor)
        }
    }

    /// Returns the `Target` that the certificate management rules evaluate. The certificate may be registered, a
    /// well-known admin, or unknown.
    #[must_use]
    pub fn target_of(
        &self,
        thumbprint: &Thumbprint,
        actor: Option<Thumbprint>,
        at: rookery_base::names::Timestamp,
    ) -> Target {
        match self.certificate_details(thumbprint) {
            Some(named) => self.target(named, actor, at),
            None => Target {
                clearance: self.identity(thumbprint).map(|it| it.clearance),
                is_self: actor == Some(*thumbprint),
                is_current_member: self.member(thumbprint).is_some(),
                ..Target::default()
            },
        }
    }

    /// Returns whether an entry belongs to the actor, and whether it belongs to a member.
    pub(super) fn ownership(&self, named: &Certificate, actor: Option<Thumbprint>) -> Target {
        let is_the_actors = |it: &Arc<Certificate>| Some(it.registration.thumbprint) == actor;
        let is_a_members =
            |it: &Arc<Certificate>| self.member(&it.registration.thumbprint).is_some();
        Target {
            is_self: self.entry(named).any(is_the_actors),
            is_current_member: self.entry(named).any(is_a_members),
            ..Target::default()
        }
    }
}

pub(super) fn secondary_record(parsed: &ParsedCertificate) -> SecondaryRecord {
    SecondaryRecord {
        thumbprint: parsed.thumbprint.as_bytes().to_vec(),
        der: parsed.der.clone(),
        not_before_unix_ms: parsed.not_before.0,
        not_after_unix_ms: parsed.not_after.0,
        key_digest: key_digest(parsed),
    }
}

/// Returns the SHA-256 digest of the public key. Returns an empty digest if the key cannot be read; the digest is then
/// computed when the record is loaded.
fn key_digest(parsed: &ParsedCertificate) -> Vec<u8> {
    certificates::key_digest(&parsed.der).map_or_else(|_| Vec::new(), |key| key.as_bytes().to_vec())
}

pub(super) fn decide(actor: &Registration, action: Action, target: &Target) -> Result<(), Refusal> {
    certificates_rules::decide(actor.clearance, action, target).map_err(|denied| denial(&denied))
}

/// Refuses a secondary certificate: entries are managed only through their primary.
///
/// # Errors
/// `SECONDARY_CERTIFICATE` if the certificate is a secondary. The refusal includes the primary's thumbprint.
pub fn is_primary(named: &Certificate) -> Result<(), Refusal> {
    if !named.is_secondary() {
        return Ok(());
    }
    let message = format!(
        "this is a secondary certificate and cannot be managed separately; specify its primary certificate ({}) \
         instead",
        named.primary
    );
    let refused = refusal_at(Reason::SecondaryCertificate, "thumbprint", message);
    Err(with(refused, "primary", named.primary))
}

/// Refuses to lower the clearance of the caller's own certificate without a confirmation.
///
/// # Errors
/// `CONFIRMATION_REQUIRED` if the change demotes the caller and `confirmed` is false.
pub fn confirmed(target: &Target, confirmed: bool) -> Result<(), Refusal> {
    if confirmed || !target.weakens_the_caller() {
        return Ok(());
    }
    let message = "this change lowers the clearance of your own certificate, and you cannot undo it yourself; \
        confirm the change to proceed";
    Err(refusal_at(Reason::ConfirmationRequired, "confirm_self_demotion", message))
}

pub(super) fn expect_revision(expected: u64, current: u64) -> Result<(), Refusal> {
    if expected == 0 || expected == current {
        return Ok(());
    }
    let message = "the certificate has been modified since it was read; reload it and try again";
    let refused = refusal(Reason::Concurrency, message);
    Err(with(Refusal { field: "expected_revision".into(), ..refused }, "current_revision", current))
}

/// Returns whether an edit may revoke permissions; see [`super::takes_rights_away`].
pub(super) fn may_narrow(before: &Registry, edit: &EditCertificate) -> bool {
    if edit.clearance.is_none() && !edit.set_grants {
        return false; // The edit changes only the name, note or owner.
    }
    // If the new clearance requires a second factor, a holder without one loses access, even if the clearance is higher
    // than before.
    let requested = edit.clearance.and_then(|number| Clearance::try_from(number).ok());
    if requested.is_some_and(|clearance| before.second_factor_required(clearance)) {
        return true;
    }
    let registered = Thumbprint::from_bytes(&edit.thumbprint)
        .ok()
        .and_then(|thumbprint| before.certificate(&thumbprint));
    match registered {
        // The edit is applied only if the revision still matches, so it is safe to compare it against `old`.
        Some(old) if old.revision == edit.expected_revision => narrows(before, old, edit),
        Some(_) | None => true,
    }
}

fn narrows(before: &Registry, old: &Registration, edit: &EditCertificate) -> bool {
    let requested = edit.clearance.map(Clearance::try_from);
    let keeps_clearance = match requested {
        None => true,
        Some(Ok(Clearance::ClusterNode)) => true,
        Some(Ok(new)) => old.clearance != Clearance::ClusterNode && new.covers(old.clearance),
        Some(Err(_)) => false,
    };
    let covers = |(id, access): (&rookery_base::names::DatabaseId, &Access)| {
        edit.grants.iter().any(|grant| {
            let database = rookery_base::names::DatabaseName::parse(&grant.database).ok();
            let same = database
                .and_then(|name| before.database(&name))
                .is_some_and(|database| database.id == id.0);
            same && Access::try_from(grant.access).is_ok_and(|new| new >= *access)
        })
    };
    let keeps_grants = !edit.set_grants || old.grants.iter().all(covers);
    !(keeps_clearance && keeps_grants)
}
