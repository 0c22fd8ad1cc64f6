//! The registry: certificates, databases and nodes as of one log position, in memory and shared by all readers.
//!
//! All maps are persistent data structures: a new revision shares all unchanged data with the previous one. A change
//! copies only the path to one record, and readers can continue to use an older revision.

use std::{collections::BTreeSet, sync::Arc};

use imbl::{OrdMap, OrdSet, ordmap::DiffItem};
use rookery_authz::{Caller, Clearance, Gap, Registration, SecondFactor, Session};
use rookery_base::names::{DatabaseId, DatabaseName, NodeId, Thumbprint, Timestamp};
use rookery_proto::config::v1::ClientConfiguration;
use rookery_proto::log::v1::{
    CertificateRecord, CertificateReplacement, ClusterSecretRecord, ClusterSettings,
    DatabaseRecord, ElectionTimeoutRecord, LicenceRecord, LostDatabaseRecord, NodeRecord,
    SecondFactorRecord,
};
use rookery_state::results::Error;

use crate::{
    Certificate,
    connection_strings::ConnectionStrings,
    limits,
    list::Entries,
    tasks::Tasks,
    trust::{self, Trust},
};

/// The data for authorization and routing, as of one log position.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Registry {
    /// Log index of the last entry that changed the registry. Last use and the progress of tasks do not count.
    pub revision: u64,
    /// A UUID; empty until the cluster is formed.
    pub cluster_id: String,
    /// The clusters from which this one was recovered or rebuilt, oldest first.
    pub former_cluster_ids: Arc<[String]>,
    founding_cluster_id: String,
    /// The next database ID to assign. A lower ID without a record belongs to a deleted database.
    pub next_database_id: u64,
    /// The client configuration of the whole cluster.
    pub client_configuration: ClientConfiguration,
    /// The CAs with which clients verify the nodes, in DER.
    pub server_cas: Arc<[Vec<u8>]>,
    certificates: OrdMap<Thumbprint, Arc<Certificate>>,
    entries: Entries,
    databases: OrdMap<DatabaseId, Arc<DatabaseRecord>>,
    database_by_key: OrdMap<String, DatabaseId>,
    pub(super) lost_databases: OrdMap<DatabaseId, Arc<LostDatabaseRecord>>,
    nodes: OrdMap<NodeId, Arc<NodeRecord>>,
    /// Several nodes may share a certificate.
    members_by_thumbprint: OrdMap<Thumbprint, OrdSet<NodeId>>,
    pub(super) connection_strings: ConnectionStrings,
    replacement: Option<Arc<CertificateReplacement>>,
    pub(super) trust: Trust,
    pub(super) acme: crate::acme::Acme,
    pub(super) observer_suspended: bool,
    pub(super) licence: Arc<LicenceRecord>,
    /// The election timeout that replaces the one in the nodes' configuration.
    pub election_timeout: Option<ElectionTimeoutRecord>,
    pub(super) tasks: Tasks,
    /// Keyed by primary certificate, because all certificates in an entry share one second factor.
    second_factors: OrdMap<Thumbprint, Arc<SecondFactorRecord>>,
    sessions_by_end: OrdSet<(Timestamp, Thumbprint)>,
    cluster_secrets: OrdMap<u64, Arc<ClusterSecretRecord>>,
}

impl Registry {
    /// Returns whether the cluster is formed.
    #[must_use]
    pub fn is_formed(&self) -> bool {
        !self.cluster_id.is_empty()
    }

    /// Returns the ID with which the cluster was formed. Unlike `cluster_id`, a recovery does not change it. The audit
    /// chain, the cluster secrets and the source IDs of databases are bound to it, so that they stay valid.
    #[must_use]
    pub fn founding_id(&self) -> &str {
        if self.founding_cluster_id.is_empty() {
            &self.cluster_id
        } else {
            &self.founding_cluster_id
        }
    }

    pub(super) fn set_settings(&mut self, settings: ClusterSettings) {
        self.cluster_id = settings.cluster_id;
        self.former_cluster_ids = settings.former_cluster_ids.into();
        self.founding_cluster_id = settings.founding_cluster_id;
        self.revision = settings.registry_revision;
        self.next_database_id = settings.next_database_id;
        self.server_cas = settings.server_cas.into();
        self.client_configuration = settings.client_configuration.unwrap_or_default();
    }

    /// Returns whether a registered certificate was unexpired at `from` and has expired at `to`.
    #[must_use]
    pub fn has_expiry_between(&self, from: Timestamp, to: Timestamp) -> bool {
        self.entries().expired(to).any(|primary| {
            self.entry(primary).any(|it| (from..to).contains(&it.registration.not_after))
        })
    }

    /// Returns whether a database was created and later deleted permanently, as of this revision.
    #[must_use]
    pub fn was_deleted(&self, id: DatabaseId) -> bool {
        id.0 < self.next_database_id && !self.databases.contains_key(&id)
    }

    /// Returns the caller that presented this certificate. `thumbprint` is `None` if no certificate was presented.
    ///
    /// Does not check session tokens: the `edge` module verifies them on the node that received the call.
    #[must_use]
    pub fn caller(&self, thumbprint: Option<Thumbprint>) -> Caller<'_> {
        let Some(thumbprint) = thumbprint else { return Caller::Anonymous };
        let Some(found) = self.identity(&thumbprint) else {
            return Caller::Unknown(thumbprint);
        };
        if self.lacks_second_factor(found) {
            return Caller::Unproven(found, Gap::NotEnrolled);
        }
        Caller::Registered(found)
    }

    /// Returns whether certificates of this clearance need a second factor.
    #[must_use]
    pub fn second_factor_required(&self, clearance: Clearance) -> bool {
        self.trust.policy.second_factor_required_for.contains(&clearance)
    }

    /// Returns whether the policy requires a second factor that this registration lacks. Members are exempt. Well-known
    /// admins are exempt too: the registry has no entry that could hold their second factor, and they must be able to
    /// restore access after a lockout.
    fn lacks_second_factor(&self, registration: &Registration) -> bool {
        registration.second_factor.is_none()
            && self.second_factor_required(registration.clearance)
            && !registration.is_member()
            && !self.is_well_known(&registration.thumbprint)
    }

    /// Returns the thumbprint of the primary certificate in this certificate's entry. An unregistered thumbprint is
    /// returned unchanged.
    #[must_use]
    pub fn primary(&self, thumbprint: &Thumbprint) -> Thumbprint {
        self.certificates.get(thumbprint).map_or(*thumbprint, |certificate| certificate.primary)
    }

    /// Returns the second factor of a certificate's entry, confirmed or not.
    #[must_use]
    pub fn second_factor(&self, thumbprint: &Thumbprint) -> Option<&Arc<SecondFactorRecord>> {
        self.second_factors.get(&self.primary(thumbprint))
    }

    /// Returns all second factors, ordered by thumbprint.
    pub fn second_factors(&self) -> impl Iterator<Item = &Arc<SecondFactorRecord>> {
        self.second_factors.values()
    }

    /// Returns the certificates whose sessions expired after `from` and up to `to` (inclusive).
    pub fn sessions_ended(
        &self,
        from: Timestamp,
        to: Timestamp,
    ) -> impl Iterator<Item = Thumbprint> {
        self.sessions_by_end
            .iter()
            .skip_while(move |(end, _)| *end <= from)
            .take_while(move |(end, _)| *end <= to)
            .filter_map(|(_, primary)| self.certificates.get(primary))
            .flat_map(|primary| self.entry(primary))
            .map(|certificate| certificate.registration.thumbprint)
    }

    /// Returns the cluster secret that seals new data.
    #[must_use]
    pub fn current_cluster_secret(&self) -> Option<&Arc<ClusterSecretRecord>> {
        self.cluster_secrets.get_max().map(|(_, record)| record)
    }

    /// Returns a cluster secret that is still in use.
    #[must_use]
    pub fn cluster_secret(&self, key_id: u64) -> Option<&Arc<ClusterSecretRecord>> {
        self.cluster_secrets.get(&key_id)
    }

    /// Returns the cluster secrets that are in use, oldest first.
    pub fn cluster_secrets(&self) -> impl Iterator<Item = &Arc<ClusterSecretRecord>> {
        self.cluster_secrets.values()
    }

    /// Returns the registration of a certificate. If it is not registered but is a well-known admin, returns the
    /// synthetic Cluster Admin registration.
    #[must_use]
    pub fn identity(&self, thumbprint: &Thumbprint) -> Option<&Arc<Registration>> {
        self.certificate(thumbprint).or_else(|| self.trust.well_known.get(thumbprint))
    }

    /// Returns the registration of a certificate.
    #[must_use]
    pub fn certificate(&self, thumbprint: &Thumbprint) -> Option<&Arc<Registration>> {
        self.certificates.get(thumbprint).map(|certificate| &certificate.registration)
    }

    /// Returns the registration of a certificate, and its entry.
    #[must_use]
    pub fn certificate_details(&self, thumbprint: &Thumbprint) -> Option<&Arc<Certificate>> {
        self.certificates.get(thumbprint)
    }

    /// Returns all certificates in the same entry as `certificate`, primary first.
    pub fn entry(&self, certificate: &Certificate) -> impl Iterator<Item = &Arc<Certificate>> {
        let secondaries = certificate.entry.secondaries.iter().copied();
        std::iter::once(certificate.primary)
            .chain(secondaries)
            .collect::<Vec<_>>()
            .into_iter()
            .filter_map(|thumbprint| self.certificates.get(&thumbprint))
    }

    /// Iterates over all certificates, including secondaries, in thumbprint order. `after` is an optional exclusive
    /// lower bound.
    pub fn certificates(
        &self,
        after: Option<Thumbprint>,
    ) -> impl Iterator<Item = &Arc<Certificate>> {
        use std::ops::Bound;
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.certificates.range((from, Bound::Unbounded)).map(|(_, certificate)| certificate)
    }

    /// Returns the certificates with thumbprints from `from` to `to` (inclusive), secondaries included, in order.
    pub fn certificates_between(
        &self,
        from: Thumbprint,
        to: Thumbprint,
    ) -> impl Iterator<Item = &Arc<Certificate>> {
        self.certificates.range(from..=to).map(|(_, certificate)| certificate)
    }

    /// Returns the primaries of all entries, indexed by name, expiry, creation time, clearance and grant.
    #[must_use]
    pub fn entries(&self) -> &Entries {
        &self.entries
    }

    /// Returns whether this is the primary certificate of the last remaining Cluster Admin. Other Cluster Admins count
    /// only if they have a certificate that is valid now and stays valid for at least [`limits::ADMINISTRATOR_LASTS`].
    #[must_use]
    pub fn is_last_cluster_admin(&self, thumbprint: &Thumbprint, at: Timestamp) -> bool {
        let admins = self.entries.of_clearance(Clearance::ClusterAdmin);
        let lasts = |primary: &Thumbprint| {
            self.certificates.get(primary).is_some_and(|primary| {
                self.entry(primary).any(|it| {
                    let registration = &it.registration;
                    rookery_authz::state(registration, at) == rookery_authz::State::Valid
                        && registration.not_after >= administrator_until(at)
                })
            })
        };
        admins.contains(thumbprint)
            && !admins.iter().any(|other| other != thumbprint && lasts(other))
    }

    /// Returns whether any Cluster Admin has a valid certificate.
    #[must_use]
    pub fn has_cluster_admin(&self, at: Timestamp) -> bool {
        let admins = self.entries.of_clearance(Clearance::ClusterAdmin);
        admins.iter().any(|admin| self.is_in_force(admin, at))
    }

    /// Returns whether any certificate of the entry is valid.
    pub(super) fn is_in_force(&self, primary: &Thumbprint, at: Timestamp) -> bool {
        self.certificates.get(primary).is_some_and(|primary| {
            self.entry(primary)
                .any(|it| rookery_authz::state(&it.registration, at) == rookery_authz::State::Valid)
        })
    }

    /// Returns the database with this name, ignoring case.
    #[must_use]
    pub fn database(&self, name: &DatabaseName) -> Option<&Arc<DatabaseRecord>> {
        self.database_by_key.get(name.key()).and_then(|id| self.databases.get(id))
    }

    /// Returns the database with this ID.
    #[must_use]
    pub fn database_by_id(&self, id: DatabaseId) -> Option<&Arc<DatabaseRecord>> {
        self.databases.get(&id)
    }

    /// Returns all databases, ordered by ID. This includes deleted ones that are still kept.
    pub fn databases(&self) -> impl Iterator<Item = &Arc<DatabaseRecord>> {
        self.databases.values()
    }

    /// Iterates over the databases, ordered by lower-case name. `after` is an optional exclusive lower bound.
    pub fn databases_by_name(
        &self,
        after: Option<&str>,
    ) -> impl Iterator<Item = &Arc<DatabaseRecord>> {
        use std::ops::Bound;
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.database_by_key
            .range::<_, str>((from, Bound::Unbounded))
            .filter_map(|(_, id)| self.databases.get(id))
    }

    /// Returns the members, ordered by ID, without removed nodes.
    pub fn nodes(&self) -> impl Iterator<Item = &Arc<NodeRecord>> {
        self.nodes.values().filter(|node| !node.removed)
    }

    /// Returns a member; `None` for a removed node.
    #[must_use]
    pub fn node(&self, id: NodeId) -> Option<&Arc<NodeRecord>> {
        self.nodes.get(&id).filter(|node| !node.removed)
    }

    /// Returns a member or a removed node.
    #[must_use]
    pub fn node_or_removed(&self, id: NodeId) -> Option<&Arc<NodeRecord>> {
        self.nodes.get(&id)
    }

    /// Returns whether a node with this ID was removed.
    #[must_use]
    pub fn is_removed(&self, id: NodeId) -> bool {
        self.nodes.get(&id).is_some_and(|node| node.removed)
    }

    /// Returns the member with this name.
    #[must_use]
    pub fn node_by_name(&self, name: &str) -> Option<&Arc<NodeRecord>> {
        self.nodes().find(|node| node.name == name)
    }

    /// Returns the member with the lowest ID that uses this certificate; several nodes may share one.
    #[must_use]
    pub fn member(&self, thumbprint: &Thumbprint) -> Option<&NodeRecord> {
        self.members_of(thumbprint).next()
    }

    /// Returns the members that own this certificate, whether it is their current certificate, their next one, or an
    /// old one that is not revoked yet.
    pub fn members_of(&self, thumbprint: &Thumbprint) -> impl Iterator<Item = &NodeRecord> {
        let ids = self.members_by_thumbprint.get(thumbprint);
        ids.into_iter().flatten().filter_map(|id| self.node(*id)).map(|node| &**node)
    }

    /// Returns whether a certificate belongs to this member.
    #[must_use]
    pub fn is_certificate_of(&self, id: NodeId, thumbprint: &Thumbprint) -> bool {
        self.members_by_thumbprint.get(thumbprint).is_some_and(|ids| ids.contains(&id))
            && self.node(id).is_some()
    }

    /// Returns the node certificate replacement in progress, or else the most recent one.
    #[must_use]
    pub fn replacement(&self) -> Option<&CertificateReplacement> {
        self.replacement.as_deref()
    }

    pub(super) fn set_replacement(&mut self, replacement: CertificateReplacement) {
        self.replacement = Some(Arc::new(replacement));
    }

    /// Returns all current and former members.
    pub fn all_nodes(&self) -> impl Iterator<Item = &Arc<NodeRecord>> {
        self.nodes.values()
    }

    /// Inserts an entry, replacing any existing entry with the same primary.
    ///
    /// # Errors
    /// [`Error::Corrupt`] if the record cannot be read, or if a certificate belongs to another entry.
    pub fn insert(&mut self, record: CertificateRecord) -> Result<(), Error> {
        self.set_certificate(record)
    }

    pub(super) fn set_certificate(&mut self, record: CertificateRecord) -> Result<(), Error> {
        let all = Certificate::of_record(record)?;
        if let Some(first) = all.first() {
            let old = self.certificates.get(&first.primary);
            if old.is_some_and(|old| old.is_secondary()) {
                return Err(Error::corrupt("certificate", "it appears in two records"));
            }
            self.remove_certificate(&first.primary);
        }
        let record = all.first().and_then(|first| self.second_factors.get(&first.primary));
        let second_factor = record.map_or(Ok(None), |record| facts(record))?;
        for mut certificate in all {
            let thumbprint = certificate.registration.thumbprint;
            Arc::make_mut(&mut certificate.registration).second_factor = second_factor;
            let certificate = Arc::new(certificate);
            if !certificate.is_secondary() {
                self.entries.insert(&certificate);
            }
            self.trust.has_key(certificate.key, thumbprint);
            if self.certificates.insert(thumbprint, certificate).is_some() {
                return Err(Error::corrupt("certificate", "it appears in two records"));
            }
        }
        Ok(())
    }

    /// Stores a second factor and updates the registrations of its entry.
    pub(super) fn set_second_factor(&mut self, record: SecondFactorRecord) -> Result<(), Error> {
        let thumbprint = Thumbprint::from_bytes(&record.thumbprint)
            .map_err(|e| Error::corrupt("second factor", e))?;
        self.forget_session(&thumbprint);
        let facts = facts(&record)?;
        if let Some(session) = facts.and_then(|facts| facts.session) {
            self.sessions_by_end.insert((session.expires, thumbprint));
        }
        self.second_factors.insert(thumbprint, Arc::new(record));
        self.tell(&thumbprint, facts);
        Ok(())
    }

    pub(super) fn remove_second_factor(&mut self, primary: &Thumbprint) {
        self.forget_session(primary);
        self.second_factors.remove(primary);
        self.tell(primary, None);
    }

    fn forget_session(&mut self, primary: &Thumbprint) {
        let session = self.second_factors.get(primary).and_then(|old| old.session.as_ref());
        if let Some(session) = session {
            self.sessions_by_end.remove(&(Timestamp(session.expires_unix_ms), *primary));
        }
    }

    fn tell(&mut self, primary: &Thumbprint, facts: Option<SecondFactor>) {
        let Some(before) = self.certificates.get(primary).cloned() else { return };
        for thumbprint in std::iter::once(primary).chain(&before.entry.secondaries) {
            if let Some(certificate) = self.certificates.get_mut(thumbprint) {
                let certificate = Arc::make_mut(certificate);
                Arc::make_mut(&mut certificate.registration).second_factor = facts;
            }
        }
        // Update `entries` too, because it holds its own copy of the primary certificate.
        self.entries.remove(&before);
        if let Some(after) = self.certificates.get(primary) {
            self.entries.insert(after);
        }
    }

    pub(super) fn set_cluster_secret(&mut self, record: ClusterSecretRecord) {
        self.cluster_secrets.insert(record.key_id, Arc::new(record));
    }

    pub(super) fn remove_cluster_secret(&mut self, key_id: u64) {
        self.cluster_secrets.remove(&key_id);
    }

    /// Removes a primary and its secondaries.
    pub(super) fn remove_certificate(&mut self, primary: &Thumbprint) {
        let Some(removed) = self.certificates.remove(primary) else { return };
        self.trust.lost_key(removed.key, primary);
        for secondary in &removed.entry.secondaries {
            if let Some(removed) = self.certificates.remove(secondary) {
                self.trust.lost_key(removed.key, secondary);
            }
        }
        self.entries.remove(&removed);
    }

    pub(super) fn set_database(&mut self, record: DatabaseRecord) -> Result<(), Error> {
        let name = DatabaseName::parse(&record.name).map_err(|e| Error::corrupt("database", e))?;
        let id = DatabaseId(record.id);
        if record.deletion.is_none() {
            self.database_by_key.insert(name.key().to_owned(), id);
        } else {
            self.remove_database(&name, id);
        }
        self.databases.insert(id, Arc::new(record));
        Ok(())
    }

    pub(super) fn remove_database(&mut self, name: &DatabaseName, id: DatabaseId) {
        // The name of a deleted database may already belong to another one.
        if self.database_by_key.get(name.key()) == Some(&id) {
            self.database_by_key.remove(name.key());
        }
        self.databases.remove(&id);
    }

    pub(super) fn set_node(&mut self, record: NodeRecord) -> Result<(), Error> {
        let id = NodeId(record.id);
        if let Some(before) = self.nodes.get(&id).cloned() {
            for thumbprint in thumbprints(&before)? {
                let mut ids = self.members_by_thumbprint.remove(&thumbprint).unwrap_or_default();
                ids.remove(&id);
                if !ids.is_empty() {
                    self.members_by_thumbprint.insert(thumbprint, ids);
                }
            }
        }
        if record.removed {
            self.trust.declare(id, &[]);
        }
        let thumbprints = thumbprints(&record)?;
        for thumbprint in thumbprints.into_iter().filter(|_| !record.removed) {
            self.members_by_thumbprint.entry(thumbprint).or_default().insert(id);
        }
        self.nodes.insert(id, Arc::new(record));
        Ok(())
    }
}

/// Returns the cutoff for the last-admin check. A Cluster Admin can be deleted only if another one stays valid until
/// this time.
pub(super) fn administrator_until(at: Timestamp) -> Timestamp {
    let lasts = i64::try_from(limits::ADMINISTRATOR_LASTS.as_millis()).unwrap_or(i64::MAX);
    Timestamp(at.0.saturating_add(lasts))
}

/// Returns the thumbprints of all certificates of a node.
fn thumbprints(record: &NodeRecord) -> Result<Vec<Thumbprint>, Error> {
    std::iter::once(&record.thumbprint)
        .chain(&record.other_thumbprints)
        .map(|bytes| Thumbprint::from_bytes(bytes).map_err(|e| Error::corrupt("node", e)))
        .collect()
}

/// Returns the parts of a second factor that authorization needs; `None` if it is not confirmed yet.
fn facts(record: &SecondFactorRecord) -> Result<Option<SecondFactor>, Error> {
    if !record.confirmed {
        return Ok(None);
    }
    let session = record.session.as_ref().map(|session| {
        let token_digest = match session.token_digest.as_slice() {
            [] => None,
            digest => Some(digest.try_into().map_err(|_| {
                Error::corrupt("second factor", "the token digest must be 32 bytes")
            })?),
        };
        Ok::<_, Error>(Session { expires: Timestamp(session.expires_unix_ms), token_digest })
    });
    Ok(Some(SecondFactor { session: session.transpose()? }))
}

/// Returns the certificates that have fewer permissions in `after` than in `before`.
///
/// The cost depends on the number of changes, not on the number of registrations. Expired certificates are not detected
/// here.
#[must_use]
pub fn lost_rights(before: &Registry, after: &Registry) -> Vec<Thumbprint> {
    // Access to a kept or lost database has already ended.
    let is_obsolete = |id: DatabaseId| {
        let was_kept = before.database_by_id(id).is_some_and(|record| record.deletion.is_some());
        after.database_by_id(id).is_none() && (was_kept || before.lost_database(id).is_some())
    };
    narrowed(before, after, is_obsolete)
}

/// Returns the certificates whose connections must be closed: those of [`lost_rights`], unless they lost only access to
/// databases. The streams of a database end by themselves in that case, and those of other databases continue.
#[must_use]
pub fn to_disconnect(before: &Registry, after: &Registry) -> Vec<Thumbprint> {
    narrowed(before, after, |_| true)
}

fn narrowed(
    before: &Registry,
    after: &Registry,
    ignores_grant: impl Fn(DatabaseId) -> bool,
) -> Vec<Thumbprint> {
    let lost = before.certificates.diff(&after.certificates).filter_map(|item| match item {
        DiffItem::Add(..) => None,
        DiffItem::Remove(thumbprint, _) => Some(*thumbprint),
        DiffItem::Update { old: (thumbprint, old), new: (_, new) } => {
            let (old, new) = (&old.registration, &new.registration);
            let bare = after.lacks_second_factor(new) && !before.lacks_second_factor(old);
            (bare || is_narrower(old, new, &ignores_grant)).then_some(*thumbprint)
        }
    });
    let lost: BTreeSet<Thumbprint> =
        lost.chain(trust::lost_rights(before, after)).chain(newly_bare(before, after)).collect();
    lost.into_iter().collect()
}

/// Returns the certificates that lack a second factor and now need one, because the policy changed between `before` and
/// `after`.
fn newly_bare<'a>(
    before: &'a Registry,
    after: &'a Registry,
) -> impl Iterator<Item = Thumbprint> + 'a {
    let demanded = after.trust.policy.second_factor_required_for.iter();
    demanded
        .filter(|clearance| !before.second_factor_required(**clearance))
        .flat_map(|clearance| after.entries.of_clearance(*clearance))
        .filter_map(|primary| after.certificates.get(primary))
        .flat_map(|primary| after.entry(primary))
        .filter(|certificate| after.lacks_second_factor(&certificate.registration))
        .map(|certificate| certificate.registration.thumbprint)
}

/// Returns whether a registration lost any permission between `old` and `new`.
fn is_narrower(
    old: &Registration,
    new: &Registration,
    ignores_grant: impl Fn(DatabaseId) -> bool,
) -> bool {
    // If several nodes share a certificate, it stays a node certificate when one of them is removed. The removed node's
    // channels are then closed by node ID.
    let left_the_cluster = old.node.is_some() && new.node.is_none();
    let no_node_any_more =
        old.clearance == Clearance::ClusterNode && new.clearance != old.clearance;
    let disabled = new.disabled && !old.disabled;
    let weaker = !new.clearance.covers(old.clearance);
    let closed = !new.clearance.covers(Clearance::Operator)
        && old.grants.iter().any(|(id, access)| {
            new.grants.get(id).is_none_or(|now| now < access) && !ignores_grant(*id)
        });
    let shut = shuts(old.second_factor.as_ref(), new.second_factor.as_ref());
    left_the_cluster || no_node_any_more || disabled || weaker || closed || shut
}

/// Returns whether changing the second factor from `old` to `new` blocks calls that were previously allowed.
fn shuts(old: Option<&SecondFactor>, new: Option<&SecondFactor>) -> bool {
    match (old, new) {
        (_, None) => false,
        (None, Some(_)) => true,
        (Some(old), Some(new)) => match (&old.session, &new.session) {
            (None, _) => false,
            (Some(_), None) => true,
            (Some(old), Some(new)) => {
                new.expires < old.expires
                    || (new.token_digest.is_some() && new.token_digest != old.token_digest)
            }
        },
    }
}
