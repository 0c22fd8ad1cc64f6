//! Automatic renewal of certificates with the same key and issuer. Tombstones prevent renewal with a revoked key.
//!
//! ```text
//! unknown certificate ─► policy? ─► dates? ─► tombstone? ─► sibling: same key, same issuer, valid ─► its clearance?
//! ```
//!
//! Only the issuer's name is compared, so the holder of a key can create a certificate with any dates. A renewed
//! certificate may therefore not be valid for longer than the total lifetime of the entry's primary, which an
//! administrator accepted.
//!
//! The node that verified the key in a TLS handshake proposes the renewal, and the cluster's policy authorizes it. The
//! new certificate becomes a secondary in the entry of the certificate that it renews (its sibling). It therefore
//! shares the permissions and the second factor of this entry, and is disabled and deleted with it. An entry keeps at
//! most [`limits::RENEWALS_PER_KEY_MAX`] secondaries with the same key: those that expire last.
//!
//! A renewal never changes other entries. Uploading a certificate with another holder's public key can at worst block
//! renewals with that key.
//!
//! **Invariant:** after a certificate is deleted or disabled, no certificate with its key is accepted again unless an
//! administrator registers it. Exception: deleting an expired certificate that already has a successor does not block
//! its key. This also applies to node certificates: a node cannot join with a revoked certificate, even if it has a
//! join token.

use std::sync::Arc;

use rookery_authz::{Clearance, Registration, SKEW_MS, ServerOperation, State, state};
use rookery_base::names::{Thumbprint, Timestamp};
use rookery_pki::certificates::{self, KeyDigest, ParsedCertificate};
use rookery_proto::{
    Reason,
    log::v1::{CertificateRecord, Refusal, RenewCertificate, TombstoneRecord},
    refusal::refusal,
};

use super::{Renewal, hands_on};
use crate::{
    ApplyContext, Certificate, Error, Outcome, Registry,
    certificates::secondary_record,
    check,
    command::{Command, Trace},
    limits, records,
};

/// A certificate that may be registered without an administrator, and the registered one that it renews.
#[derive(Debug, Clone)]
pub struct Renewable {
    /// The new certificate.
    pub parsed: ParsedCertificate,
    /// The registered certificate whose permissions the new one inherits.
    pub sibling: Arc<Certificate>,
    /// Digest of the public key, which both certificates share.
    pub key: KeyDigest,
    /// The certificate that is removed from the entry to make room.
    leaves: Option<Thumbprint>,
}

fn refused(why: &str) -> Refusal {
    refusal(Reason::RenewalRefused, why)
}

/// Checks whether an unregistered certificate may be registered as the renewal of a registered one, under this
/// registry's policy.
///
/// # Errors
/// `RENEWAL_REFUSED` if a rule forbids the renewal (the first such rule is reported); `INVALID_ARGUMENT` or
/// `LIMIT_EXCEEDED` for an invalid certificate.
pub fn renewable(registry: &Registry, der: &[u8], at: Timestamp) -> Result<Renewable, Refusal> {
    let policy = registry.policy();
    if policy.renewal == Renewal::Explicit {
        return Err(refused(
            "the security policy allows only administrators to register certificates",
        ));
    }
    let parsed = check::certificate("der", der)?;
    let key = certificates::key_digest(der).map_err(|e| check::invalid("der", e))?;
    if registry.identity(&parsed.thumbprint).is_some() {
        return Err(refused("this certificate is already registered"));
    }
    if parsed.not_before.0 > at.0.saturating_add(SKEW_MS) || parsed.not_after < at {
        return Err(refused("the certificate has expired or is not valid yet"));
    }
    if registry.was_revoked(&key) {
        return Err(refused("a certificate with this key was deleted or disabled"));
    }
    let heirs: Vec<_> =
        registry.siblings(&key, der).filter(|it| hands_on(&it.registration, at)).collect();
    let sibling = heirs
        .iter()
        .copied()
        .max_by_key(|sibling| (sibling.registration.not_after, sibling.registration.thumbprint));
    let sibling = sibling
        .ok_or_else(|| refused("no active certificate with this key and issuer is registered"))?;
    if heirs.iter().any(|other| other.primary != sibling.primary) {
        return Err(refused(
            "this key and issuer match more than one registration; ask an administrator to register the certificate",
        ));
    }
    match sibling.registration.clearance {
        Clearance::User | Clearance::Operator => {}
        Clearance::ClusterAdmin if policy.renewal_for_cluster_admin => {}
        Clearance::ClusterAdmin => {
            return Err(refused(
                "the security policy does not allow automatic renewal of Cluster Admin certificates",
            ));
        }
        Clearance::ClusterNode => {
            return Err(refused("Cluster Node certificates cannot be renewed automatically"));
        }
    }
    let life_ms = parsed.not_after.0.saturating_sub(at.0);
    if life_ms > accepted_life_ms(registry, sibling) {
        return Err(refused(
            "the new certificate is valid for longer than the original was; use a shorter validity period",
        ));
    }
    let leaves = room(registry, sibling, &parsed, &key)?;
    Ok(Renewable { parsed, sibling: Arc::clone(sibling), key, leaves })
}

/// Returns the lifetime that an administrator approved for this entry: the validity period of its primary.
fn accepted_life_ms(registry: &Registry, sibling: &Certificate) -> i64 {
    registry
        .certificate(&sibling.primary)
        .map_or(0, |primary| primary.not_after.0.saturating_sub(primary.not_before.0))
}

/// Returns the secondary that must be removed to make room: the one with this key that expires first. Returns `None` if
/// there is enough room.
fn room(
    registry: &Registry,
    sibling: &Certificate,
    parsed: &ParsedCertificate,
    key: &KeyDigest,
) -> Result<Option<Thumbprint>, Refusal> {
    let of_key = registry.entry(sibling).filter(|it| it.is_secondary() && it.key == *key);
    let mut kept: Vec<(Timestamp, Thumbprint)> =
        of_key.map(|it| (it.registration.not_after, it.registration.thumbprint)).collect();
    kept.sort_unstable();
    let leaves = match kept.first() {
        Some((not_after, first)) if kept.len() >= limits::RENEWALS_PER_KEY_MAX => {
            if parsed.not_after <= *not_after {
                let why = "this key has the maximum number of renewed certificates; a new one must expire later than \
                    at least one of them";
                return Err(refused(why));
            }
            if registry.is_declared(first) {
                let why = "renewal would unregister an older certificate listed in authorization.well_known_admins, \
                    making it a Cluster Admin; remove it from that list first";
                return Err(refused(why));
            }
            Some(*first)
        }
        Some(_) | None => None,
    };
    let others = sibling.entry.secondaries.len();
    if leaves.is_none() && 1 + others >= limits::ENTRY_CERTIFICATES_MAX {
        return Err(refused(
            "the registration already has the maximum number of certificates; ask an administrator to \
            register this one separately",
        ));
    }
    Ok(leaves)
}

impl Registry {
    /// Returns the registered certificates with this key and the same issuer as `der`.
    fn siblings<'a>(
        &'a self,
        key: &KeyDigest,
        der: &'a [u8],
    ) -> impl Iterator<Item = &'a Arc<Certificate>> {
        let holders = self.trust.keys.get(key).into_iter().flat_map(|holders| holders.iter());
        holders.filter_map(|thumbprint| self.certificate_details(thumbprint)).filter(|sibling| {
            certificates::same_issuer(&sibling.registration.der, der).unwrap_or(false)
        })
    }
}

impl Command for RenewCertificate {
    fn operation(&self) -> ServerOperation {
        ServerOperation::PeerCall
    }

    fn check(&self) -> Result<(), Refusal> {
        check::certificate("der", &self.der).map(drop)
    }

    fn revokes(&self, _: &Registry) -> bool {
        true // A renewal may evict an older certificate with the same key.
    }

    fn trace(&self) -> Trace {
        Trace::Routine
    }

    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let Renewable { parsed, sibling, key: _, leaves } =
            renewable(state.registry, &self.der, state.entry.at)?;
        let old = state.record(&sibling.primary)?;
        let mut record = old.clone();
        if let Some(leaves) = leaves {
            record.secondaries.retain(|it| it.thumbprint != leaves.as_bytes());
        }
        record.secondaries.push(secondary_record(&parsed));
        state.renews = true;
        state.changed(&old, record)
    }
}

impl ApplyContext<'_, '_> {
    /// Refuses to delete the registration of a declared well-known admin: without the registration, the certificate
    /// would be a Cluster Admin again.
    pub(crate) fn not_declared(&self, gone: &Certificate) -> Result<(), Refusal> {
        if !self.registry.is_declared(&gone.registration.thumbprint) {
            return Ok(());
        }
        let message = "this certificate is configured as a well-known admin, so deleting its registration would \
            make it a Cluster Admin; remove it from the node configuration first, or disable it \
            instead";
        Err(refusal(Reason::WellKnown, message))
    }

    /// Stores tombstones for the keys of the entry's disabled certificates.
    pub(crate) fn bury_disabled(&mut self, thumbprint: &Thumbprint) -> Result<(), Error> {
        for stored in whole_entry(self.registry, thumbprint) {
            if stored.registration.disabled {
                bury(self, &stored)?;
            }
        }
        Ok(())
    }

    /// Stores tombstones for the keys of deleted certificates, except those that have a successor.
    pub(crate) fn bury_deleted(&mut self, thumbprint: &Thumbprint) -> Result<(), Error> {
        for deleted in whole_entry(self.registry, thumbprint) {
            if !is_followed(self.registry, &deleted, self.entry.at) {
                bury(self, &deleted)?;
            }
        }
        Ok(())
    }

    /// Treats secondaries that are missing from the new record as deleted: stores tombstones for their keys and deletes
    /// their last-use records.
    pub(crate) fn bury_left_out(
        &mut self,
        primary: &Thumbprint,
        next: &CertificateRecord,
    ) -> Result<(), Error> {
        for stored in whole_entry(self.registry, primary) {
            let thumbprint = stored.registration.thumbprint;
            let stays = thumbprint == *primary
                || next.secondaries.iter().any(|it| it.thumbprint == thumbprint.as_bytes());
            if stays {
                continue;
            }
            if !self.renews && !is_followed(self.registry, &stored, self.entry.at) {
                bury(self, &stored)?;
            }
            self.forget_use(&thumbprint)?;
        }
        Ok(())
    }
}

/// Returns all certificates in the same entry as `thumbprint`.
fn whole_entry(registry: &Registry, thumbprint: &Thumbprint) -> Vec<Arc<Certificate>> {
    let named = registry.certificate_details(thumbprint);
    named.map_or_else(Vec::new, |named| registry.entry(named).cloned().collect())
}

/// Returns whether a certificate has expired and another one with the same key and issuer is valid.
fn is_followed(registry: &Registry, deleted: &Certificate, at: Timestamp) -> bool {
    let Registration { der, thumbprint, .. } = &*deleted.registration;
    state(&deleted.registration, at) == State::Expired
        && registry.siblings(&deleted.key, der).any(|sibling| {
            sibling.registration.thumbprint != *thumbprint && hands_on(&sibling.registration, at)
        })
}

fn bury(state: &mut ApplyContext<'_, '_>, certificate: &Certificate) -> Result<(), Error> {
    if state.registry.was_revoked(&certificate.key) {
        return Ok(());
    }
    let record = TombstoneRecord {
        key_digest: certificate.key.as_bytes().to_vec(),
        at_unix_ms: state.entry.at.0,
    };
    state.changed = true;
    records::put(state.overlay, &record)?;
    state.registry.trust.set_tombstone(&record)
}
