//! Certificate trust data: security policy, well-known admins, tombstones for revoked keys, last use.
//!
//! | file | what it does |
//! | --- | --- |
//! | `trust` | the state, as part of the registry |
//! | `policy` | commands: set the policy, declare well-known admins |
//! | `outbound` | the command that changes the outbound rules |
//! | `renewal` | the command that registers a renewed certificate, and the tombstones that forbid it |
//! | `uses` | node commands: last use of certificates, expiry notices |
//! | `owner` | the command for local administration by the owner of a node's files |
//!
//! **Invariant:** a last-use update does not change the registry's revision, because it affects neither etags nor
//! authorization.

mod outbound;
mod owner;
mod policy;
pub(super) mod renewal;
mod uses;

use std::{collections::BTreeMap, sync::Arc};

use imbl::{OrdMap, OrdSet};
use rookery_authz::{Clearance, Registration};
use rookery_base::names::{NodeId, Thumbprint, Timestamp};
use rookery_pki::certificates::KeyDigest;
use rookery_proto::log::v1::{
    SecurityPolicyRecord, TombstoneRecord, TrustRecord, UseRecord, trust_record,
};
use rookery_proto::security::v1::OutboundRule;
use rookery_state::{
    results::Error,
    storage::{Read, Space},
};

use crate::{Registry, records};

pub use uses::{THRESHOLDS, expiry_threshold};

/// Name of well-known admins in the registry.
const WELL_KNOWN_NAME: &str = "well-known admin";

/// Whether a certificate may be registered automatically because a registered one has the same key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Renewal {
    /// Automatic renewal is off: an administrator must register every certificate.
    #[default]
    Explicit,
    /// A certificate is registered automatically if its key and issuer match those of a registered one.
    SameKeySameIssuer,
}

impl Renewal {
    /// Returns the numeric value used on the wire and in the log.
    #[must_use]
    pub fn number(self) -> u32 {
        match self {
            Self::Explicit => 1,
            Self::SameKeySameIssuer => 2,
        }
    }

    /// Parses the numeric value used on the wire and in the log; `None` if it is unknown.
    #[must_use]
    pub fn of(number: u32) -> Option<Self> {
        [Self::Explicit, Self::SameKeySameIssuer].into_iter().find(|one| one.number() == number)
    }
}

/// The security policy of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SecurityPolicy {
    /// Whether certificates can be renewed without an administrator.
    pub renewal: Renewal,
    /// Whether Cluster Admins can renew their certificates too.
    pub renewal_for_cluster_admin: bool,
    /// Clearances that require a second factor, weakest first.
    pub second_factor_required_for: Vec<Clearance>,
    /// The destinations outside the cluster to which nodes may connect.
    pub outbound_rules: Vec<OutboundRule>,
    /// Retention deletes no backup that is younger than this many days. `None`: the default.
    pub backup_keep_days_min: Option<u32>,
    /// Log index of the last change; 0 if the policy was never set.
    pub revision: u64,
}

impl SecurityPolicy {
    /// Returns for how many days retention keeps every backup. A stolen certificate of a database Admin therefore cannot
    /// remove the restore points from before the theft.
    #[must_use]
    pub fn backup_keep_days(&self) -> u32 {
        self.backup_keep_days_min.unwrap_or(crate::limits::BACKUP_KEEP_DAYS_MIN_DEFAULT)
    }
}

impl TryFrom<SecurityPolicyRecord> for SecurityPolicy {
    type Error = Error;

    fn try_from(record: SecurityPolicyRecord) -> Result<Self, Error> {
        let corrupt = |why: String| Error::corrupt("security policy", why);
        let renewal = Renewal::of(record.renewal)
            .ok_or_else(|| corrupt("its renewal mode is unknown".into()))?;
        let clearances = record.second_factor_required_for.into_iter().map(Clearance::try_from);
        Ok(Self {
            renewal,
            renewal_for_cluster_admin: record.renewal_for_cluster_admin,
            second_factor_required_for: clearances
                .collect::<Result<_, _>>()
                .map_err(|e| corrupt(e.to_string()))?,
            outbound_rules: record.outbound_rules,
            backup_keep_days_min: record.backup_keep_days_min,
            revision: record.revision,
        })
    }
}

/// When and where a certificate was last accepted, and its last expiry notice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LastUse {
    /// Time of last use, rounded to the minute; 0 if the certificate was never used.
    pub at: Timestamp,
    /// The node that last accepted the certificate.
    pub node: NodeId,
    /// The threshold of the last expiry notice, in days.
    pub notified_days: Option<u32>,
}

impl LastUse {
    fn of(record: &UseRecord) -> Self {
        Self {
            at: Timestamp(record.at_unix_ms),
            node: NodeId(record.node_id),
            notified_days: record.told.checked_sub(1),
        }
    }

    fn record(self, thumbprint: &Thumbprint) -> UseRecord {
        UseRecord {
            thumbprint: thumbprint.as_bytes().to_vec(),
            at_unix_ms: self.at.0,
            node_id: self.node.0,
            told: self.notified_days.map_or(0, |days| days + 1),
        }
    }
}

/// A thumbprint that nodes declare as a well-known admin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WellKnownAdmin {
    /// SHA-256 of the certificate.
    pub thumbprint: Thumbprint,
    /// The members that declare it.
    pub nodes: Vec<NodeId>,
    /// False if a certificate with this thumbprint is registered. The registration takes precedence.
    pub in_force: bool,
}

/// The trust data of the registry.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Trust {
    pub(super) policy: Arc<SecurityPolicy>,
    declared: OrdMap<NodeId, Arc<[Thumbprint]>>,
    /// Derived from `declared`.
    pub(super) well_known: OrdMap<Thumbprint, Arc<Registration>>,
    keys: OrdMap<KeyDigest, OrdSet<Thumbprint>>,
    tombstones: OrdSet<KeyDigest>,
    pub(super) uses: OrdMap<Thumbprint, LastUse>,
}

impl Trust {
    pub(super) fn has_key(&mut self, key: KeyDigest, thumbprint: Thumbprint) {
        self.keys.entry(key).or_default().insert(thumbprint);
    }

    pub(super) fn lost_key(&mut self, key: KeyDigest, thumbprint: &Thumbprint) {
        let Some(holders) = self.keys.get_mut(&key) else { return };
        holders.remove(thumbprint);
        if holders.is_empty() {
            self.keys.remove(&key);
        }
    }

    /// Replaces the well-known admins that `node` declares.
    pub(super) fn declare(&mut self, node: NodeId, thumbprints: &[Thumbprint]) {
        if thumbprints.is_empty() {
            self.declared.remove(&node);
        } else {
            self.declared.insert(node, thumbprints.into());
        }
        let all = self.declared.values().flat_map(|declared| declared.iter().copied());
        self.well_known = all.map(|it| (it, Arc::new(well_known(it)))).collect();
    }

    pub(super) fn set(&mut self, record: TrustRecord) -> Result<(), Error> {
        match record.record {
            Some(trust_record::Record::Policy(policy)) => {
                self.policy = Arc::new(SecurityPolicy::try_from(policy)?);
            }
            Some(trust_record::Record::WellKnownAdmins(declared)) => {
                let thumbprints = declared.thumbprints.iter();
                let thumbprints = thumbprints
                    .map(|bytes| Thumbprint::from_bytes(bytes))
                    .collect::<Result<Vec<_>, _>>()
                    .map_err(|e| Error::corrupt("trust record", e))?;
                self.declare(NodeId(declared.node_id), &thumbprints);
            }
            None => return Err(Error::corrupt("trust record", "it is empty")),
        }
        Ok(())
    }

    fn set_use(&mut self, record: &UseRecord) -> Result<(), Error> {
        let thumbprint = Thumbprint::from_bytes(&record.thumbprint)
            .map_err(|e| Error::corrupt("last-use record", e))?;
        self.uses.insert(thumbprint, LastUse::of(record));
        Ok(())
    }

    pub(super) fn set_tombstone(&mut self, record: &TombstoneRecord) -> Result<(), Error> {
        let key = KeyDigest::from_bytes(&record.key_digest)
            .ok_or_else(|| Error::corrupt("tombstone", "its digest has the wrong length"))?;
        self.tombstones.insert(key);
        Ok(())
    }
}

/// Returns the Cluster Admin registration of a well-known admin. Only the thumbprint is known here, so the `edge`
/// module checks the validity dates when the certificate is presented.
fn well_known(thumbprint: Thumbprint) -> Registration {
    Registration {
        thumbprint,
        name: WELL_KNOWN_NAME.to_owned(),
        clearance: Clearance::ClusterAdmin,
        grants: BTreeMap::new(),
        not_before: Timestamp(i64::MIN),
        not_after: Timestamp(i64::MAX),
        disabled: false,
        revision: 0,
        node: None,
        second_factor: None,
        der: Arc::from(&[][..]),
    }
}

/// Reads the trust data from the records in a keyspace. Call it after nodes and certificates are loaded.
pub(super) fn load(registry: &mut Registry, read: &dyn Read, space: Space) -> Result<(), Error> {
    let trust = &mut registry.trust;
    records::all::<TrustRecord>(read, space, |record| trust.set(record))?;
    records::all::<TombstoneRecord>(read, space, |record| trust.set_tombstone(&record))?;
    records::all::<UseRecord>(read, space, |record| trust.set_use(&record))
}

impl Registry {
    /// Returns the security policy.
    #[must_use]
    pub fn policy(&self) -> &SecurityPolicy {
        &self.trust.policy
    }

    /// Returns whether a certificate is a Cluster Admin only because members declare its thumbprint, without being
    /// registered.
    #[must_use]
    pub fn is_well_known(&self, thumbprint: &Thumbprint) -> bool {
        self.trust.well_known.contains_key(thumbprint) && self.certificate(thumbprint).is_none()
    }

    /// Returns whether any member declares a thumbprint as a well-known admin, even if it is registered.
    #[must_use]
    pub fn is_declared(&self, thumbprint: &Thumbprint) -> bool {
        self.trust.well_known.contains_key(thumbprint)
    }

    /// Returns the well-known admins that a node declares.
    #[must_use]
    pub fn declared_by(&self, node: NodeId) -> &[Thumbprint] {
        self.trust.declared.get(&node).map_or(&[], |declared| declared)
    }

    /// Returns all well-known admins, ordered by thumbprint.
    #[must_use]
    pub fn well_known_admins(&self) -> Vec<WellKnownAdmin> {
        let admin = |thumbprint: &Thumbprint| WellKnownAdmin {
            thumbprint: *thumbprint,
            nodes: self
                .trust
                .declared
                .iter()
                .filter(|(_, declared)| declared.contains(thumbprint))
                .map(|(node, _)| *node)
                .collect(),
            in_force: self.is_well_known(thumbprint),
        };
        self.trust.well_known.keys().map(admin).collect()
    }

    /// Returns whether a certificate with this key was deleted, disabled, or revoked when its node was removed. Does
    /// not count expired certificates that were deleted when they already had a successor.
    pub(super) fn was_revoked(&self, key: &KeyDigest) -> bool {
        self.trust.tombstones.contains(key)
    }

    /// Returns when a certificate was last used; `None` if no use is known.
    #[must_use]
    pub fn last_use(&self, thumbprint: &Thumbprint) -> Option<LastUse> {
        self.trust.uses.get(thumbprint).copied()
    }

    /// Returns whether `other` has the same last-use data. Only compares pointers, so it may return false even if the
    /// data is equal.
    pub(super) fn same_uses(&self, other: &Self) -> bool {
        self.trust.uses.ptr_eq(&other.trust.uses)
    }
}

/// Returns the well-known admins that have fewer permissions in `after` than in `before`.
pub(crate) fn lost_rights<'a>(
    before: &'a Registry,
    after: &'a Registry,
) -> impl Iterator<Item = Thumbprint> + 'a {
    let still = |thumbprint: &Thumbprint| {
        after
            .identity(thumbprint)
            .is_some_and(|now| now.clearance.covers(Clearance::ClusterAdmin) && !now.disabled)
    };
    let well_known = before.trust.well_known.keys().copied();
    well_known.filter(move |thumbprint| before.is_well_known(thumbprint) && !still(thumbprint))
}

/// Returns whether a certificate is currently valid and can therefore be renewed.
fn hands_on(registration: &Registration, at: Timestamp) -> bool {
    rookery_authz::state(registration, at) == rookery_authz::State::Valid
}
