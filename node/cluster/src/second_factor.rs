//! Commands for second factors and for the cluster secret that seals them.
//!
//! ```text
//!            Enrol              first code                 code, recovery code
//! nothing ─────────► pending ───────────────► confirmed ──────────────────────► session, until it ends
//!    ▲                  │                         │ ▲  wrong codes: locked for a while
//!    └── Remove ────────┴─────────────────────────┘ └── EndSession
//! ```
//!
//! Members verify the codes, because only they can decrypt the cluster secret. This module enforces the rules that need
//! cluster-wide state: a code is accepted only once and never after a later one, a recovery code is accepted only once,
//! and wrong codes are counted across all nodes.
//!
//! All certificates of an entry share the second factor and the session of their primary.
//!
//! **Invariant:** commands and records contain secrets only in sealed form, and tokens only as digests.

use rookery_authz::{
    Caller, Clearance, Registration, ServerOperation,
    certificates_rules::{self, Action},
};
use rookery_base::names::{NodeId, Thumbprint, Timestamp};
use rookery_proto::{
    Reason,
    log::v1::{
        ClusterSecretRecord, EndSession, EnrolSecondFactor, ForgetClusterSecret, NodeRecord,
        NoteWrongCode, NotedWrongCode, OpenSession, OpenedSession, PutClusterSecret, Refusal,
        RemoveSecondFactor, ResealSecondFactor, SealClusterSecret, SealedFor, SecondFactorRecord,
        SessionRecord, cluster_outcome, open_session,
    },
    refusal::{refusal, refusal_at, with},
};
use rookery_state::results::Stop;

use crate::{
    ApplyContext, Certificate, Error, Outcome, Registry,
    check::{invalid, thumbprint, too_many},
    command::{Command, Trace},
    denial, done, limits, records,
};

/// Length of a time step in milliseconds (RFC 6238, X).
const STEP_MS: i64 = 30_000;
/// Maximum difference between a code's time step and the log entry's timestamp, in steps. Members tolerate only one
/// step of drift. This limit is higher because clocks differ and commands take time to reach the log.
const STEP_WINDOW: u64 = 3;

fn millis(duration: std::time::Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}

fn check_sealed(sealed: &[SealedFor]) -> Result<(), Refusal> {
    if sealed.is_empty() {
        return Err(invalid("sealed", "must contain an encrypted secret for at least one node"));
    }
    if sealed.len() > limits::NODES_MAX {
        return Err(too_many("sealed", limits::NODES_MAX));
    }
    let fits = |one: &SealedFor| {
        !one.sealed.is_empty() && one.sealed.len() <= limits::SEALED_SECRET_BYTES_MAX
    };
    if !sealed.iter().all(fits) {
        return Err(invalid("sealed", "contains a malformed encrypted secret"));
    }
    if !sealed.is_sorted_by(|a, b| a.node_id < b.node_id) {
        return Err(invalid("sealed", "must be sorted by node ID, without duplicates"));
    }
    Ok(())
}

fn check_content(sealed: &[u8]) -> Result<(), Refusal> {
    if sealed.is_empty() || sealed.len() > limits::SECOND_FACTOR_BYTES_MAX {
        return Err(invalid("sealed", "is not a valid encrypted second-factor secret"));
    }
    Ok(())
}

fn check_digest(token_digest: &[u8]) -> Result<(), Refusal> {
    match token_digest.len() {
        0 | 32 => Ok(()),
        _ => Err(invalid("token_digest", "must be 32 bytes or empty")),
    }
}

impl Command for PutClusterSecret {
    fn operation(&self) -> ServerOperation {
        ServerOperation::PeerCall
    }

    fn check(&self) -> Result<(), Refusal> {
        check_sealed(&self.sealed)
    }

    fn revokes(&self, _: &Registry) -> bool {
        false
    }

    /// The key ID is the log index, so the newest secret has the highest ID.
    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let current = state.registry.current_cluster_secret().map_or(0, |record| record.key_id);
        if self.replaces != current {
            return Err(overtaken("another cluster secret was created concurrently").into());
        }
        if state.registry.cluster_secrets().count() >= limits::CLUSTER_SECRETS_MAX {
            let message = "too many cluster secrets are in use; wait for re-encryption to finish";
            return Err(refusal(Reason::LimitExceeded, message).into());
        }
        let sealed = members_only(state.registry, &self.sealed);
        state.store_cluster_secret(ClusterSecretRecord {
            key_id: state.entry.index,
            sealed,
            created_unix_ms: state.entry.at.0,
            leaver_knew: false,
        })?;
        Ok(done())
    }
}

impl Command for SealClusterSecret {
    fn operation(&self) -> ServerOperation {
        ServerOperation::PeerCall
    }

    fn check(&self) -> Result<(), Refusal> {
        check_sealed(&self.sealed)
    }

    fn revokes(&self, _: &Registry) -> bool {
        false
    }

    fn trace(&self) -> Trace {
        Trace::None
    }

    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let mut record = cluster_secret(state.registry, self.key_id)?;
        for one in members_only(state.registry, &self.sealed) {
            if !record.sealed.iter().any(|other| other.node_id == one.node_id) {
                record.sealed.push(one);
            }
        }
        record.sealed.sort_unstable_by_key(|one| one.node_id);
        state.store_cluster_secret(record)?;
        Ok(done())
    }
}

impl Command for ForgetClusterSecret {
    fn operation(&self) -> ServerOperation {
        ServerOperation::PeerCall
    }

    fn revokes(&self, _: &Registry) -> bool {
        false
    }

    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let record = cluster_secret(state.registry, self.key_id)?;
        let current = state.registry.current_cluster_secret();
        let in_use = state.registry.is_cluster_secret_used(self.key_id);
        if in_use || current.is_some_and(|current| current.key_id == record.key_id) {
            return Err(overtaken("this cluster secret is still in use").into());
        }
        state.forget_cluster_secret(self.key_id)?;
        Ok(done())
    }
}

impl Command for EnrolSecondFactor {
    fn operation(&self) -> ServerOperation {
        ServerOperation::EnrolTwoFactor
    }

    fn check(&self) -> Result<(), Refusal> {
        thumbprint(&self.thumbprint)?;
        check_content(&self.sealed)
    }

    fn revokes(&self, _: &Registry) -> bool {
        false
    }

    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let actor = &*state.actor()?;
        let thumbprint = managed(state, actor, &self.thumbprint)?;
        if state.registry.second_factor(&thumbprint).is_some_and(|record| record.confirmed) {
            return Err(enrolled_already().into());
        }
        let current = state.registry.current_cluster_secret().map_or(0, |record| record.key_id);
        if self.key_id != current {
            return Err(
                overtaken("another cluster secret was created concurrently; try again").into()
            );
        }
        state.store_second_factor(SecondFactorRecord {
            thumbprint: thumbprint.as_bytes().to_vec(),
            key_id: self.key_id,
            sealed: self.sealed.clone(),
            sealed_for: self.thumbprint.clone(),
            enrolled_unix_ms: state.entry.at.0,
            enrolled_by: state.author(),
            enrolled_revision: state.entry.index,
            ..SecondFactorRecord::default()
        })?;
        Ok(done())
    }
}

impl Command for OpenSession {
    fn operation(&self) -> ServerOperation {
        ServerOperation::PeerCall
    }

    fn check(&self) -> Result<(), Refusal> {
        thumbprint(&self.thumbprint)?;
        if self.proof.is_none() {
            return Err(invalid("proof", "is required"));
        }
        let longest = limits::SESSION_LIFE_MAX;
        if self.duration_ms == 0 || u128::from(self.duration_ms) > longest.as_millis() {
            let why =
                format!("must be greater than 0 and at most {} hours", longest.as_secs() / 3600);
            return Err(invalid("session_seconds", why));
        }
        check_digest(&self.token_digest)
    }

    fn revokes(&self, _: &Registry) -> bool {
        true // A new session replaces the previous one, and the first session activates the second factor.
    }

    fn trace(&self) -> Trace {
        Trace::Routine
    }

    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let actor = &*state.actor()?;
        let mut record = factor_in_force(state, &self.thumbprint)?;
        if record.enrolled_revision != self.enrolled_revision {
            return Err(overtaken("the second factor was replaced by a concurrent request").into());
        }
        if record.confirmed == self.confirms {
            let (reason, message) = match record.confirmed {
                true => (
                    Reason::AlreadyExists,
                    "this second factor is already confirmed; log in instead",
                ),
                false => (
                    Reason::SecondFactorNotEnrolled,
                    "this second factor is not active yet; confirm it with a code from your authenticator app",
                ),
            };
            return Err(refusal(reason, message).into());
        }
        use_up(state, &mut record, self.proof.as_ref())?;
        let now = state.entry.at.0;
        let expires = now.saturating_add(i64::try_from(self.duration_ms).unwrap_or(i64::MAX));
        record.confirmed = true;
        record.wrong_unix_ms.clear();
        record.locked_until_unix_ms = 0;
        record.session = Some(SessionRecord {
            opened_unix_ms: now,
            expires_unix_ms: expires,
            token_digest: self.token_digest.clone(),
            node_id: actor.node.map_or(0, |node| node.0),
        });
        let recovery_codes_left = recovery_codes_left(&record);
        state.store_second_factor(record)?;
        Ok(cluster_outcome::Outcome::OpenedSession(OpenedSession {
            expires_unix_ms: expires,
            recovery_codes_left,
        }))
    }
}

impl Command for NoteWrongCode {
    fn operation(&self) -> ServerOperation {
        ServerOperation::PeerCall
    }

    fn check(&self) -> Result<(), Refusal> {
        thumbprint(&self.thumbprint).map(drop)
    }

    fn revokes(&self, _: &Registry) -> bool {
        false
    }

    fn trace(&self) -> Trace {
        Trace::Routine
    }

    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let mut record = factor_in_force(state, &self.thumbprint)?;
        let now = state.entry.at.0;
        let counts_from = now.saturating_sub(millis(limits::WRONG_CODE_WINDOW));
        record.wrong_unix_ms.retain(|failed_at| *failed_at > counts_from);
        record.wrong_unix_ms.push(now);
        let left = limits::WRONG_CODES_MAX.saturating_sub(record.wrong_unix_ms.len());
        if left == 0 {
            record.wrong_unix_ms.clear();
            record.locked_until_unix_ms = now.saturating_add(millis(limits::SECOND_FACTOR_LOCK));
        }
        let locked_until_unix_ms = record.locked_until_unix_ms;
        state.store_second_factor(record)?;
        Ok(cluster_outcome::Outcome::NotedWrongCode(NotedWrongCode {
            attempts_left: u32::try_from(left).unwrap_or(u32::MAX),
            locked_until_unix_ms: if left == 0 { locked_until_unix_ms } else { 0 },
        }))
    }
}

impl Command for EndSession {
    fn operation(&self) -> ServerOperation {
        ServerOperation::TwoFactorLogOut
    }

    fn check(&self) -> Result<(), Refusal> {
        check_digest(&self.token_digest)
    }

    /// Ends the author's session if its token matches the one in the command. Other sessions are unaffected.
    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let actor = &*state.actor()?;
        let mut record = load_factor(state, actor.thumbprint.as_bytes())?;
        if is_session_of(&record, self) {
            record.session = None;
            state.store_second_factor(record)?;
        }
        Ok(done())
    }
}

impl Command for RemoveSecondFactor {
    fn operation(&self) -> ServerOperation {
        ServerOperation::RemoveTwoFactor
    }

    fn check(&self) -> Result<(), Refusal> {
        thumbprint(&self.thumbprint).map(drop)
    }

    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let actor = &*state.actor()?;
        let thumbprint = managed(state, actor, &self.thumbprint)?;
        load_factor(state, &self.thumbprint)?;
        state.forget_second_factor(&thumbprint)?;
        Ok(done())
    }
}

impl Command for ResealSecondFactor {
    fn operation(&self) -> ServerOperation {
        ServerOperation::PeerCall
    }

    fn check(&self) -> Result<(), Refusal> {
        thumbprint(&self.thumbprint)?;
        check_content(&self.sealed)
    }

    fn revokes(&self, _: &Registry) -> bool {
        false
    }

    fn trace(&self) -> Trace {
        Trace::None
    }

    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let mut record = load_factor(state, &self.thumbprint)?;
        if record.key_id != self.from_key_id {
            return Err(overtaken("the second factor was modified by a concurrent request").into());
        }
        cluster_secret(state.registry, self.key_id)?;
        record.key_id = self.key_id;
        record.sealed.clone_from(&self.sealed);
        state.store_second_factor(record)?;
        Ok(done())
    }
}

impl ApplyContext<'_, '_> {
    pub(super) fn has_another_sealing_key(&self, record: &NodeRecord) -> bool {
        let known = self.registry.node(NodeId(record.id));
        known.is_some_and(|known| {
            !known.sealing_key.is_empty() && known.sealing_key != record.sealing_key
        })
    }

    /// Deletes a node's encrypted copies of the cluster secrets. If the node is leaving the cluster, also marks those
    /// secrets for rotation.
    pub(super) fn take_secrets_from(&mut self, node_id: u64, leaves: bool) -> Result<(), Error> {
        let held = |record: &&std::sync::Arc<ClusterSecretRecord>| {
            record.sealed.iter().any(|one| one.node_id == node_id)
        };
        let known: Vec<ClusterSecretRecord> = self
            .registry
            .cluster_secrets()
            .filter(held)
            .map(|record| ClusterSecretRecord::clone(record))
            .collect();
        for mut record in known {
            record.sealed.retain(|one| one.node_id != node_id);
            record.leaver_knew |= leaves;
            self.store_cluster_secret(record)?;
        }
        Ok(())
    }
}

fn cluster_secret(registry: &Registry, key_id: u64) -> Result<ClusterSecretRecord, Refusal> {
    let found = registry.cluster_secret(key_id);
    found.map(|record| ClusterSecretRecord::clone(record)).ok_or_else(|| {
        refusal_at(Reason::NotFound, "key_id", "no cluster secret with this ID exists")
    })
}

fn members_only(registry: &Registry, sealed: &[SealedFor]) -> Vec<SealedFor> {
    let is_member = |one: &&SealedFor| registry.node(NodeId(one.node_id)).is_some();
    sealed.iter().filter(is_member).cloned().collect()
}

fn load_factor(state: &ApplyContext<'_, '_>, bytes: &[u8]) -> Result<SecondFactorRecord, Stop> {
    let primary = state.registry.primary(&thumbprint(bytes)?);
    let found = records::get::<SecondFactorRecord>(state.overlay, primary.as_bytes())?;
    found.ok_or_else(|| not_enrolled().into())
}

/// Returns the primary of the target entry, after checking that the actor may change its second factor (see
/// [`may_manage`]).
fn managed(
    state: &ApplyContext<'_, '_>,
    actor: &Registration,
    bytes: &[u8],
) -> Result<Thumbprint, Refusal> {
    let thumbprint = thumbprint(bytes)?;
    let target = state.registry.certificate_details(&thumbprint).ok_or_else(|| {
        refusal_at(
            Reason::NotFound,
            "thumbprint",
            "no certificate with this thumbprint is registered",
        )
    })?;
    let caller = state.registry.caller(Some(actor.thumbprint));
    may_manage(state.registry, caller, target, state.entry.at).map_err(|it| denial(&it))?;
    if target.registration.is_member() {
        let why = "is a node certificate, which cannot have a second factor";
        return Err(invalid("thumbprint", why));
    }
    Ok(target.primary)
}

/// Returns the second factor of an entry. Refuses if it is locked, or if no certificate of the entry is valid.
fn factor_in_force(
    state: &ApplyContext<'_, '_>,
    thumbprint: &[u8],
) -> Result<SecondFactorRecord, Stop> {
    let holder = Thumbprint::from_bytes(thumbprint).ok();
    let primary = holder.map(|thumbprint| state.registry.primary(&thumbprint));
    if !primary.is_some_and(|it| state.registry.is_in_force(&it, state.entry.at)) {
        return Err(refusal(
            Reason::NotFound,
            "the certificate is unregistered, disabled, expired or not yet valid",
        )
        .into());
    }
    let record = load_factor(state, thumbprint)?;
    match lock_left_ms(&record, state.entry.at.0) {
        0 => Ok(record),
        left => Err(locked(left).into()),
    }
}

/// Marks a code as used, so that it cannot open a second session.
fn use_up(
    state: &ApplyContext<'_, '_>,
    record: &mut SecondFactorRecord,
    proof: Option<&open_session::Proof>,
) -> Result<(), Refusal> {
    match proof {
        Some(open_session::Proof::Step(step)) => {
            let now = u64::try_from(state.entry.at.0 / STEP_MS).unwrap_or(0);
            if step.abs_diff(now) > STEP_WINDOW {
                return Err(overtaken("the code has expired or is not valid yet"));
            }
            if *step <= record.last_step {
                return Err(used());
            }
            record.last_step = *step;
        }
        Some(open_session::Proof::Recovery(place)) => {
            if *place >= RECOVERY_CODES {
                return Err(invalid("proof", "the recovery code does not exist"));
            }
            match record.recovery_used.binary_search(place) {
                Ok(_) => return Err(used()),
                Err(at) => record.recovery_used.insert(at, *place),
            }
        }
        None => return Err(invalid("proof", "is required")),
    }
    Ok(())
}

/// Returns whether the secret of a second factor was lost in a recovery, so that no code can be checked.
#[must_use]
pub fn is_lost(record: &SecondFactorRecord) -> bool {
    record.sealed.is_empty()
}

/// Returns what remains of a second factor without its secret. A confirmed one must stay, or the certificate alone
/// would grant access.
pub(super) fn without_secret(record: SecondFactorRecord) -> Option<SecondFactorRecord> {
    record.confirmed.then_some(SecondFactorRecord {
        key_id: 0,
        sealed: Vec::new(),
        session: None,
        ..record
    })
}

/// Returns whether the command ends the session of this second factor.
pub(super) fn is_session_of(record: &SecondFactorRecord, end: &EndSession) -> bool {
    record.session.as_ref().is_some_and(|session| session.token_digest == end.token_digest)
}

pub(super) fn not_enrolled() -> Refusal {
    let message = "this certificate has no second factor; set one up first";
    refusal(Reason::SecondFactorNotEnrolled, message)
}

pub(super) fn enrolled_already() -> Refusal {
    refusal(Reason::AlreadyExists, "this certificate already has a second factor; remove it first")
}

/// Number of recovery codes per second factor.
const RECOVERY_CODES: u32 = 10;

/// Returns the number of unused recovery codes.
#[must_use]
pub fn recovery_codes_left(record: &SecondFactorRecord) -> u32 {
    RECOVERY_CODES.saturating_sub(u32::try_from(record.recovery_used.len()).unwrap_or(u32::MAX))
}

/// Returns the remaining lockout time in milliseconds; 0 if the second factor is not locked.
#[must_use]
pub fn lock_left_ms(record: &SecondFactorRecord, now: i64) -> i64 {
    record.locked_until_unix_ms.saturating_sub(now).max(0)
}

/// Returns the refusal for a locked second factor.
#[must_use]
pub fn locked(left_ms: i64) -> Refusal {
    let message = format!(
        "Too many wrong codes were entered for this certificate, so its second factor is locked on every node. \
         Try again in {} s. If you did not enter these codes, contact an administrator.",
        left_ms.saturating_add(999) / 1000
    );
    with(refusal(Reason::SecondFactorLocked, message), "retry_after_ms", left_ms)
}

/// Returns the refusal for a code that was already used.
#[must_use]
pub fn used() -> Refusal {
    let message = "This code has already been used. Each code works only once across the cluster. Wait for the \
        next code.";
    refusal(Reason::SecondFactorCodeUsed, message)
}

/// Checks that the caller may change the second factor of the target. The target must belong to the caller's own entry,
/// or to an entry that the caller may edit.
///
/// # Errors
/// Returns the denial if the caller may not edit the target. Callers who lack a required second factor may manage only
/// their own.
pub fn may_manage(
    registry: &Registry,
    caller: Caller<'_>,
    target: &Certificate,
    at: Timestamp,
) -> Result<(), rookery_authz::Denied> {
    let own = caller.thumbprint();
    if own.is_some_and(|own| registry.primary(&own) == target.primary) {
        return Ok(());
    }
    let operation = ServerOperation::EditCertificate;
    rookery_authz::decide_server(caller, operation, at, registry.revision).map(drop)?;
    let target = registry.target(target, own, at);
    let clearance = caller.registration().map_or(Clearance::User, |actor| actor.clearance);
    certificates_rules::decide(clearance, Action::Edit, &target)
}

fn overtaken(message: &str) -> Refusal {
    refusal(Reason::Concurrency, message)
}
