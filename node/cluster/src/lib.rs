//! The cluster group's state machine: registered certificates, databases, and the nodes that hold them.
//!
//! ```text
//! entry ─► new request id? ─► authorize ─► validate ─► check against the registry ─► write records ─► outcome
//!                 │ no            │            │                    │
//!           kept result           └────────────┴───── refusal ──────┘  (kept like an outcome)
//! ```
//!
//! Every command is authorized a second time here, using its author's thumbprint and the registry at its log position.
//! If two administrators revoke each other, the first one in the log wins, on every node. Only the commands that form or
//! recover the cluster, and the one that admits a node with a join token, need no registered author.
//!
//! The state is stored in records ([`records`], written through an [`Overlay`]) and kept in memory as a [`Registry`]
//! for readers. [`Cluster::apply`] changes a working copy. [`Cluster::publish`] makes the changes visible to readers
//! after the records are written.
//!
//! **Invariant:** apply is deterministic. It uses only the entry's timestamp, iterates in key order, and generates
//! nothing random.
//!
//! **Invariant:** a refusal changes nothing except the stored results ([`rookery_state::results`]) and the audit log. Each
//! command runs all its checks before its first write.
//!
//! **Invariant:** the audit record of a command is written in the same batch as its changes ([`audit`]).
//!
//! **Invariant:** [`Cluster::load`] builds the same registry from the records as applying the log does.
//!
//! **Invariant:** the rules in [`check`] are part of the log format: they may change only with a new `Command` version.

#![forbid(unsafe_code)]

mod acme;
mod audit;
pub mod audit_view;
mod backup;
mod certificate;
mod certificates;
mod check;
mod client_configuration;
mod command;
mod connection_strings;
mod databases;
mod deleted_databases;
mod effect;
mod election_timeout;
#[cfg(any(test, feature = "testing"))]
pub mod fuzzing;
mod groups;
mod licence;
pub mod limits;
pub mod list;
mod lost_databases;
mod nodes;
mod observer;
mod overwrite;
mod own_node;
mod purge;
mod records;
mod recovery;
mod registry;
mod restores;
mod second_factor;
mod server_cas;
mod server_certificates;
mod tasks;
mod trust;
mod versions;

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rookery_authz::{Caller, DatabaseOperation, Denied, Registration, ServerOperation};
use rookery_base::names::{DatabaseId, DatabaseName, NodeId, Thumbprint};
use rookery_proto::{
    Reason,
    log::v1::{
        Applied, AuditHead, CertificateRecord, CertificateReplacement, ClusterCommand,
        ClusterOutcome, ClusterSecretRecord, ClusterSettings, Command as Envelope,
        ConnectionStringRecord, DatabaseRecord, Done, JoinTokenRecord, LostDatabaseRecord,
        NodeRecord, Refusal, SecondFactorRecord, applied, cluster_outcome, command as envelope,
    },
    refusal::{refusal, with},
};
use rookery_state::{
    results::{self, Author, Entry, Stop},
    storage::{Overlay, Read, Space},
};

use self::command::{Authority, Command, typed};
pub use self::{
    audit::{
        AuditChunk, audit_before, audit_checkpoint, audit_chunk, audit_hash, audit_head,
        audit_signer,
    },
    backup::ClusterBackup,
    certificate::{Certificate, CertificateEntry},
    certificates::{confirmed, is_primary},
    connection_strings::{check_connection_string, check_s3_target},
    effect::{idle_answer, is_administrative, is_unprivileged, revokes},
    election_timeout::stored_election_timeout,
    groups::{
        balance::{Balancer, Move, NodeLoad},
        placement::{Layout, Placement, change_operation},
        plan::NodeHealth,
    },
    observer::list_decisions,
    registry::{Registry, lost_rights, to_disconnect},
    restores::check_restored_settings,
    second_factor::{is_lost, lock_left_ms, locked, may_manage, recovery_codes_left, used},
    server_certificates::{is_running, swap_reason},
    tasks::{Instance, SERVER_WIDE, SilentSeconds, check_transforms, task_right},
    trust::{
        LastUse, Renewal, SecurityPolicy, THRESHOLDS, WellKnownAdmin, expiry_threshold,
        renewal::{Renewable, renewable},
    },
    versions::supported_version,
};
pub use rookery_state::results::{COMMAND_VERSION, Error};

/// The cluster group's state machine on one node.
pub struct Cluster {
    published: ArcSwap<Registry>,
    /// The registry after the last applied entry, whose records may not be written yet.
    working: Mutex<Registry>,
    /// Sequence number of the last audit record, which may not be written yet.
    audit_sequence: AtomicU64,
    retention: audit::Retention,
}

impl Cluster {
    /// Returns the state of a cluster that is not formed yet.
    #[must_use]
    pub fn unformed() -> Self {
        Self::of(Registry::default(), 0)
    }

    fn of(registry: Registry, audit_sequence: u64) -> Self {
        Self {
            published: ArcSwap::from_pointee(registry.clone()),
            working: Mutex::new(registry),
            audit_sequence: AtomicU64::new(audit_sequence),
            retention: audit::Retention::default(),
        }
    }

    /// Reads the registry from the records in a keyspace.
    ///
    /// # Errors
    /// [`Error::Storage`] if the store cannot be read, or [`Error::Corrupt`] if a record is invalid.
    pub fn load(read: &dyn Read, space: Space) -> Result<Self, Error> {
        Ok(Self::of(load(read, space)?, audit_sequence(read, space)?))
    }

    /// Replaces the registry with the records in a keyspace, such as an installed snapshot, and publishes it.
    ///
    /// # Errors
    /// Same as for [`Cluster::load`]. After an error, the registry is unchanged.
    pub fn reload(&self, read: &dyn Read, space: Space) -> Result<(), Error> {
        let registry = load(read, space)?;
        let sequence = audit_sequence(read, space)?;
        let mut working = self.working.lock();
        self.audit_sequence.store(sequence, Ordering::Release);
        *working = registry.clone();
        self.published.store(Arc::new(registry));
        Ok(())
    }

    /// Returns the published registry without taking a lock.
    #[must_use]
    pub fn registry(&self) -> Arc<Registry> {
        self.published.load_full()
    }

    /// Publishes the applied changes to readers. Call it after the records of the batch are written.
    pub fn publish(&self) -> Arc<Registry> {
        let working = self.working.lock();
        let published = self.published.load_full();
        if published.revision == working.revision
            && published.same_uses(&working)
            && published.tasks.has_same_progress(&working.tasks)
        {
            return published;
        }
        let next = Arc::new(working.clone());
        self.published.store(Arc::clone(&next));
        next
    }

    /// Returns the sequence number of the last audit record as of the last applied entry; 0 if the log is empty.
    #[must_use]
    pub fn audit_sequence(&self) -> u64 {
        self.audit_sequence.load(Ordering::Acquire)
    }

    /// Applies the entry at `index`.
    ///
    /// # Errors
    /// Returns an [`Error`] only if the failure is fatal. A refused command is reported in the outcome instead.
    pub fn apply(
        &self,
        index: u64,
        command: &Envelope,
        state: &mut Overlay<'_>,
    ) -> Result<Applied, Error> {
        let unknown = Error::UnknownCommand { index, what: "cluster command" };
        let cluster = match &command.command {
            Some(envelope::Command::Cluster(cluster)) => cluster,
            Some(envelope::Command::Database(_)) | None => return Err(unknown),
        };
        if cluster.command.is_none() {
            return Err(unknown);
        }
        let mut working = self.working.lock();
        let mut registry = working.clone();
        let revision = registry.revision;
        let retention = self.retention;
        let mut witness = Some(audit::Witness::of(index, command, cluster, &registry));
        let applied = results::once(index, command, state, revision, 0, |entry, state| {
            state.watch();
            let mut applying = ApplyContext {
                entry,
                registry: &mut registry,
                overlay: state,
                actor: None,
                changed: false,
                retention,
                renews: false,
            };
            let ended = applying.run(cluster).and_then(|outcome| Ok((outcome, applying.finish()?)));
            let witness = witness.take();
            match (ended, witness) {
                (Ok((outcome, ())), Some(witness)) => {
                    witness.applied(&registry, state, retention)?;
                    let outcome = ClusterOutcome { outcome: Some(outcome) };
                    Ok((applied::Outcome::Cluster(outcome), registry.revision))
                }
                (Err(Stop::Refused(refusal)), Some(witness)) => {
                    witness.refused(&refusal, &registry, state, retention)?;
                    Err(Stop::Refused(refusal))
                }
                (Err(failed), _) => Err(failed),
                (Ok(_), None) => {
                    Err(Error::corrupt("audit log", "a command ran twice (a bug)").into())
                }
            }
        })?;
        // The command was refused before it ran: its request ID belongs to another command, or its envelope is
        // malformed.
        if let (Some(witness), Some(applied::Outcome::Refusal(refusal))) =
            (witness, &applied.outcome)
            && applied.index == index
        {
            witness.refused(refusal, &registry, state, retention)?;
        }
        if let Some(head) = records::get::<AuditHead>(state, &[])? {
            self.audit_sequence.store(head.sequence, Ordering::Release);
        }
        *working = registry;
        Ok(applied)
    }
}

fn audit_sequence(read: &dyn Read, space: Space) -> Result<u64, Error> {
    Ok(audit_head(read, space)?.map_or(0, |head| head.sequence))
}

/// Returns the unused join tokens, including expired ones, ordered by ID.
///
/// # Errors
/// [`Error::Storage`] if the store cannot be read, or [`Error::Corrupt`] if a record is invalid.
pub fn join_tokens(read: &dyn Read, space: Space) -> Result<Vec<JoinTokenRecord>, Error> {
    let mut tokens = Vec::new();
    records::all(read, space, |token| {
        tokens.push(token);
        Ok(())
    })?;
    Ok(tokens)
}

fn load(read: &dyn Read, space: Space) -> Result<Registry, Error> {
    let mut registry = Registry::default();
    if let Some(settings) = records::settings(read, space)? {
        registry.set_settings(settings);
    }
    records::all::<CertificateRecord>(read, space, |record| registry.set_certificate(record))?;
    records::all::<DatabaseRecord>(read, space, |record| registry.set_database(record))?;
    records::all::<LostDatabaseRecord>(read, space, |record| {
        registry.set_lost_database(record);
        Ok(())
    })?;
    records::all::<NodeRecord>(read, space, |record| registry.set_node(record))?;
    records::all::<CertificateReplacement>(read, space, |record| {
        registry.set_replacement(record);
        Ok(())
    })?;
    records::all::<ConnectionStringRecord>(read, space, |record| {
        registry.set_connection_string(record);
        Ok(())
    })?;
    trust::load(&mut registry, read, space)?;
    registry.acme = acme::Acme::load(read, space)?;
    observer::load(&mut registry, read, space)?;
    licence::load(&mut registry, read, space)?;
    registry.election_timeout = stored_election_timeout(read, space)?;
    registry.tasks = tasks::Tasks::load(read, space)?;
    records::all::<SecondFactorRecord>(read, space, |record| registry.set_second_factor(record))?;
    records::all::<ClusterSecretRecord>(read, space, |record| {
        registry.set_cluster_secret(record);
        Ok(())
    })?;
    Ok(registry)
}

/// Returns the operation that the command's author must be authorized to perform. An unrecognized command can only come
/// from a member, so it counts as a peer call.
#[must_use]
pub fn operation(command: &ClusterCommand) -> ServerOperation {
    typed(command).map_or(ServerOperation::PeerCall, Command::operation)
}

/// Returns the operation and the database if a command requires access to a database. [`operation`] does not apply to
/// such a command.
#[must_use]
pub fn database_operation(command: &ClusterCommand) -> Option<(DatabaseOperation, DatabaseId)> {
    match typed(command)?.authority() {
        Authority::Database(operation, database) => Some((operation, database)),
        Authority::Clearance | Authority::Token | Authority::Setup => None,
    }
}

/// Returns the command version that all members must support before a command is proposed.
#[must_use]
pub fn since(command: &ClusterCommand) -> u32 {
    typed(command).map_or(results::FIRST_COMMAND_VERSION, Command::since)
}

/// Returns whether a command may revoke permissions. If so, the response must be delayed until no node uses an older
/// registry.
#[must_use]
pub fn takes_rights_away(before: &Registry, command: &ClusterCommand) -> bool {
    typed(command).is_none_or(|command| command.revokes(before))
}

/// Validates a command before it is proposed. `apply` checks the same rules again.
///
/// An empty command is refused here, but stops the node in `apply`: in the log, it can only be a command from a newer
/// build that this build cannot decode.
///
/// # Errors
/// `INVALID_ARGUMENT` if a field is invalid, or `LIMIT_EXCEEDED` if it exceeds a limit. The refusal includes the field
/// path.
pub fn check(command: &ClusterCommand) -> Result<(), Refusal> {
    typed(command).ok_or_else(|| check::invalid("command", "the command is missing"))?.check()
}

/// The context of a command that is being applied.
struct ApplyContext<'a, 'o> {
    entry: &'a Entry<'a>,
    registry: &'a mut Registry,
    overlay: &'a mut Overlay<'o>,
    /// The authorized author; `None` if the command needs no clearance.
    actor: Option<Arc<Registration>>,
    changed: bool,
    retention: audit::Retention,
    /// Whether the command is a certificate renewal. If a renewal evicts an older certificate, their shared key must
    /// not be marked as revoked.
    renews: bool,
}

type Outcome = Result<cluster_outcome::Outcome, Stop>;

impl ApplyContext<'_, '_> {
    /// Authorizes the author, validates the command, then applies it. This order must not change: it determines which
    /// refusal is stored.
    fn run(&mut self, command: &ClusterCommand) -> Outcome {
        let Some(command) = typed(command) else {
            let index = self.entry.index;
            return Err(Error::UnknownCommand { index, what: "cluster command" }.into());
        };
        match command.authority() {
            Authority::Setup => {}
            Authority::Token => self.formed()?,
            Authority::Database(operation, database) => {
                self.formed()?;
                self.actor = Some(self.authorize_database(operation, database)?);
            }
            Authority::Clearance => {
                self.formed()?;
                self.actor = Some(self.authorize(command.operation())?);
            }
        }
        command.check()?;
        command.apply(self)
    }

    /// Returns the authorized author of the command.
    fn actor(&self) -> Result<Arc<Registration>, Refusal> {
        self.actor.clone().ok_or_else(|| {
            refusal(Reason::ClearanceTooLow, "this command must be sent with a certificate")
        })
    }

    fn formed(&self) -> Result<(), Refusal> {
        if self.registry.is_formed() {
            return Ok(());
        }
        Err(refusal(Reason::NotFormed, "this node is not part of a cluster yet"))
    }

    /// Returns the author if its certificate may perform `operation` at this log position.
    fn authorize(&self, operation: ServerOperation) -> Result<Arc<Registration>, Refusal> {
        let (at, revision) = (self.entry.at, self.registry.revision);
        self.authorize_with(|caller| rookery_authz::decide_server(caller, operation, at, revision))
    }

    /// Same as [`Self::authorize`], for an operation on a database.
    fn authorize_database(
        &self,
        operation: DatabaseOperation,
        id: DatabaseId,
    ) -> Result<Arc<Registration>, Refusal> {
        let (at, revision) = (self.entry.at, self.registry.revision);
        let actor = self.authorize_with(|caller| {
            rookery_authz::decide_database(caller, operation, id, at, revision)
        })?;
        match self.registry.database_by_id(id) {
            Some(_) => Ok(actor),
            None => Err(refusal(Reason::NotFound, "the database was deleted")),
        }
    }

    fn authorize_with<P>(
        &self,
        decide: impl FnOnce(Caller<'_>) -> Result<P, Denied>,
    ) -> Result<Arc<Registration>, Refusal> {
        let thumbprint = match self.entry.author {
            Author::Certificate(thumbprint) => thumbprint,
            Author::Node(reason) => {
                let message = format!(
                    "a node can run this command only on behalf of an administrator ({reason})"
                );
                return Err(refusal(Reason::ClearanceTooLow, message));
            }
        };
        let caller = self.registry.caller(Some(thumbprint));
        decide(caller)
            .map(drop) // Only proposals need the permit. Here, only the decision matters.
            .map_err(|denied| denial(&denied))?;
        let registered = self.registry.identity(&thumbprint).map(Arc::clone);
        registered.ok_or_else(|| {
            refusal(Reason::CertificateUnknown, "the caller's certificate is not registered")
        })
    }

    /// Returns the author's thumbprint for `created_by`; empty if the node itself is the author.
    fn author(&self) -> Vec<u8> {
        match self.entry.author {
            Author::Certificate(thumbprint) => thumbprint.as_bytes().to_vec(),
            Author::Node(_) => Vec::new(),
        }
    }

    fn settings(&self) -> Result<ClusterSettings, Error> {
        records::require(self.overlay, &[])
    }

    fn store_settings(&mut self, settings: ClusterSettings) -> Result<(), Error> {
        self.changed = true;
        records::put(self.overlay, &settings)?;
        self.registry.set_settings(settings);
        Ok(())
    }

    fn store_certificate(&mut self, record: CertificateRecord) -> Result<(), Error> {
        self.changed = true;
        let thumbprint = Thumbprint::from_bytes(&record.thumbprint)
            .map_err(|e| Error::corrupt("certificate", e))?;
        self.bury_left_out(&thumbprint, &record)?;
        records::put(self.overlay, &record)?;
        self.registry.set_certificate(record)?;
        self.bury_disabled(&thumbprint)
    }

    fn forget_certificate(&mut self, thumbprint: &Thumbprint) -> Result<(), Error> {
        self.changed = true;
        self.bury_deleted(thumbprint)?;
        let entry = self.registry.certificate_details(thumbprint);
        let secondaries = entry.map_or_else(Vec::new, |it| it.entry.secondaries.clone());
        for gone in secondaries.iter().chain([thumbprint]) {
            self.forget_use(gone)?;
        }
        records::delete::<CertificateRecord>(self.overlay, thumbprint.as_bytes())?;
        self.registry.remove_certificate(thumbprint);
        self.forget_second_factor(thumbprint)
    }

    fn store_database(&mut self, record: DatabaseRecord) -> Result<(), Error> {
        self.changed = true;
        records::put(self.overlay, &record)?;
        self.registry.set_database(record)
    }

    fn forget_database(&mut self, name: &DatabaseName, id: u64) -> Result<(), Error> {
        self.changed = true;
        self.forget_connection_strings(DatabaseId(id))?;
        records::delete::<DatabaseRecord>(self.overlay, &id.to_be_bytes())?;
        self.registry.remove_database(name, DatabaseId(id));
        self.forget_tasks_of(id)
    }

    fn store_node(&mut self, record: NodeRecord) -> Result<(), Error> {
        self.changed = true;
        if record.removed {
            self.forget_declaration(NodeId(record.id))?;
            self.forget_acme_node(record.id)?;
            self.take_secrets_from(record.id, true)?;
        } else if self.has_another_sealing_key(&record) {
            self.take_secrets_from(record.id, false)?; // The node can no longer open secrets sealed to its old key.
        }
        records::put(self.overlay, &record)?;
        self.registry.set_node(record)
    }

    fn store_second_factor(&mut self, record: SecondFactorRecord) -> Result<(), Error> {
        self.changed = true;
        records::put(self.overlay, &record)?;
        self.registry.set_second_factor(record)
    }

    fn forget_second_factor(&mut self, thumbprint: &Thumbprint) -> Result<(), Error> {
        if self.registry.second_factor(thumbprint).is_none() {
            return Ok(());
        }
        self.changed = true;
        records::delete::<SecondFactorRecord>(self.overlay, thumbprint.as_bytes())?;
        self.registry.remove_second_factor(thumbprint);
        Ok(())
    }

    fn store_cluster_secret(&mut self, record: ClusterSecretRecord) -> Result<(), Error> {
        self.changed = true;
        records::put(self.overlay, &record)?;
        self.registry.set_cluster_secret(record);
        Ok(())
    }

    fn forget_cluster_secret(&mut self, key_id: u64) -> Result<(), Error> {
        self.changed = true;
        records::delete::<ClusterSecretRecord>(self.overlay, &key_id.to_be_bytes())?;
        self.registry.remove_cluster_secret(key_id);
        Ok(())
    }

    /// Sets the registry's revision to the log index of this entry if the command changed anything.
    fn finish(&mut self) -> Result<(), Error> {
        if !self.changed {
            return Ok(());
        }
        let mut settings = self.settings()?;
        settings.registry_revision = self.entry.index;
        records::put(self.overlay, &settings)?;
        self.registry.revision = self.entry.index;
        Ok(())
    }
}

fn done() -> cluster_outcome::Outcome {
    cluster_outcome::Outcome::Done(Done {})
}

/// Converts an authorization denial into a command refusal. Keeps the reason code but drops the registry revision.
fn denial(denied: &Denied) -> Refusal {
    let refused = refusal(denied.reason.into(), denied.message.clone());
    let refused = with(refused, "operation", denied.operation);
    let refused = with(refused, "required", &denied.required);
    let refused = with(refused, "have", &denied.have);
    let refused = with(refused, "rule", denied.rule);
    match denied.reason.remedy() {
        Some(call) => with(refused, "call", call),
        None => refused,
    }
}

#[cfg(test)]
mod tests;
