//! Deletes expired certificates that the author may delete.
//!
//! An entry is deleted when all its certificates have expired. While one of them is valid, only the expired secondaries
//! are deleted; the primary stays, because it identifies the entry. The deletion rules apply to each entry: Operators
//! cannot delete entries with a higher clearance, and no caller can delete their own entry, a member's certificate, or
//! the last Cluster Admin.

use std::sync::Arc;

use rookery_authz::{
    Clearance, Registration, ServerOperation,
    certificates_rules::{self, Action, Target},
};
use rookery_base::names::{Thumbprint, Timestamp};
use rookery_proto::log::v1::{
    PurgeCertificates, PurgedCertificates, Refusal, SecondaryRecord, cluster_outcome,
};

use crate::{ApplyContext, Certificate, Error, Outcome, Registry, check, command::Command};

impl Command for PurgeCertificates {
    fn operation(&self) -> ServerOperation {
        ServerOperation::PurgeCertificates
    }

    fn check(&self) -> Result<(), Refusal> {
        check::purge_limit(self.limit).map(drop)
    }

    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let actor = &*state.actor()?;
        let at = state.entry.at;
        let limit = check::purge_limit(self.limit)?;
        let (chosen, kept, more) = choose_expired(state, actor, limit);
        let mut thumbprints = Vec::new();
        for primary in chosen {
            thumbprints.extend(purge_entry(state, &primary, at)?);
        }
        thumbprints.sort_unstable();
        let thumbprints = thumbprints.iter().map(|it| it.as_bytes().to_vec()).collect();
        let purged = PurgedCertificates { thumbprints, more, kept };
        Ok(cluster_outcome::Outcome::PurgedCertificates(purged))
    }
}

/// Returns the entries to purge, the number of expired certificates that the author may not delete, and whether
/// more entries are left for the next call.
fn choose_expired(
    state: &ApplyContext<'_, '_>,
    actor: &Registration,
    limit: usize,
) -> (Vec<Arc<Certificate>>, u64, bool) {
    let at = state.entry.at;
    // A purge deletes only expired certificates, so this value does not change during the purge.
    let has_cluster_admin = state.registry.has_cluster_admin(at);
    let (mut chosen, mut kept, mut more) = (Vec::new(), 0, false);
    for primary in state.registry.entries().expired(at) {
        let clearance = primary.registration.clearance;
        let named = Target {
            clearance: Some(clearance),
            is_last_cluster_admin: clearance == Clearance::ClusterAdmin && !has_cluster_admin,
            ..state.registry.ownership(primary, Some(actor.thumbprint))
        };
        let allowed = certificates_rules::decide(actor.clearance, Action::Delete, &named);
        let expired = expired_of(state.registry, primary, at);
        if allowed.is_err() {
            kept += expired as u64;
        } else if may_purge(state, primary, expired) {
            if chosen.len() == limit {
                more = true;
            } else {
                chosen.push(Arc::clone(primary));
            }
        }
    }
    (chosen, kept, more)
}

fn expired_of(registry: &Registry, primary: &Certificate, at: Timestamp) -> usize {
    registry.entry(primary).filter(|it| at > it.registration.not_after).count()
}

/// Returns whether the purge may delete anything from this entry. Returns false if the entry has secondaries and
/// only the primary has expired, or if one of its certificates is declared as a well-known admin.
fn may_purge(state: &ApplyContext<'_, '_>, primary: &Certificate, expired: usize) -> bool {
    if state.nothing_declared(primary).is_err() {
        return false;
    }
    let all = 1 + primary.entry.secondaries.len();
    expired == all || expired > usize::from(state.entry.at > primary.registration.not_after)
}

fn purge_entry(
    state: &mut ApplyContext<'_, '_>,
    primary: &Certificate,
    at: Timestamp,
) -> Result<Vec<Thumbprint>, Error> {
    let entry: Vec<_> = state
        .registry
        .entry(primary)
        .map(|it| (it.registration.thumbprint, at > it.registration.not_after))
        .collect();
    if entry.iter().all(|(_, expired)| *expired) {
        state.forget_certificate(&primary.primary)?;
        return Ok(entry.into_iter().map(|(thumbprint, _)| thumbprint).collect());
    }
    let mut record = state.record(&primary.primary)?;
    let expired = |it: &SecondaryRecord| at.0 > it.not_after_unix_ms;
    let gone = record.secondaries.iter().filter(|it| expired(it));
    let gone = gone
        .map(|it| Thumbprint::from_bytes(&it.thumbprint))
        .collect::<Result<Vec<_>, _>>()
        .map_err(|e| Error::corrupt("certificate", e))?;
    record.secondaries.retain(|it| !expired(it));
    record.revision = state.entry.index;
    state.store_certificate(record)?;
    Ok(gone)
}
