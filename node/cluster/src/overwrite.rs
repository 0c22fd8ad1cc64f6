//! Uploads that overwrite an existing entry. They set all its fields, so the edit rules apply.
//!
//! The entry gets the uploaded values, but keeps its creation time and creator. A disabled entry stays disabled:
//! uploading its certificate again does not enable it.

use std::collections::BTreeSet;

use rookery_authz::{
    DeniedReason, Registration,
    certificates_rules::{Action, Target},
};
use rookery_base::names::Thumbprint;
use rookery_proto::{
    log::v1::{CertificateRecord, PutCertificate, Refusal},
    refusal::refusal_at,
};

use crate::{
    ApplyContext, Certificate, Outcome,
    certificates::{confirmed, decide, expect_revision, is_primary},
    check::{self, Collection},
    registry::administrator_until,
};

impl ApplyContext<'_, '_> {
    /// Overwrites an existing entry. `registered` is the current registration of the upload's primary certificate.
    pub(super) fn overwrite_certificate(
        &mut self,
        actor: &Registration,
        put: &PutCertificate,
        collection: &Collection,
        registered: &Certificate,
    ) -> Outcome {
        let target = Target {
            requested: Some(check::clearance("clearance", put.clearance)?),
            sets_grants: true,
            sets_remarks: true,
            ..self.registry.target(registered, Some(actor.thumbprint), self.entry.at)
        };
        decide(actor, Action::Upload, &target)?;
        is_primary(registered)?;
        confirmed(&target, put.confirm_self_demotion)?;
        for (field, parsed) in collection.all() {
            self.not_well_known(&parsed.thumbprint)?;
            let here = self.registry.certificate_details(&parsed.thumbprint);
            if here.is_none_or(|here| here.primary != registered.primary) {
                self.not_registered(&parsed.thumbprint, &field)?;
            }
        }
        let kept: BTreeSet<_> = collection.all().map(|(_, parsed)| parsed.thumbprint).collect();
        keeps_the_callers(actor, &kept, &target)?;
        for gone in self.registry.entry(registered) {
            if !kept.contains(&gone.registration.thumbprint) {
                self.not_declared(gone)?;
            }
        }
        let old = self.record(&registered.primary)?;
        expect_revision(put.expected_revision, old.revision)?;
        let record = CertificateRecord {
            grants: self.resolve(&put.grants)?,
            disabled: old.disabled,
            created_unix_ms: old.created_unix_ms,
            created_by: old.created_by.clone(),
            generated: old.generated,
            revision: old.revision,
            node_id: old.node_id,
            ..self.new_record(put, collection)
        };
        keeps_an_administrator(self, &target, &record)?;
        self.changed(&old, record)
    }
}

/// Refuses an upload that would remove the caller's own certificate from the entry.
fn keeps_the_callers(
    actor: &Registration,
    kept: &BTreeSet<Thumbprint>,
    target: &Target,
) -> Result<(), Refusal> {
    if !target.is_self || kept.contains(&actor.thumbprint) {
        return Ok(());
    }
    let message =
        "overwriting this entry would remove your own certificate; include it in the upload";
    Err(refusal_at(DeniedReason::OwnCertificate.into(), "secondaries", message))
}

/// Refuses an upload that would leave the last Cluster Admin with only invalid or soon-to-expire certificates.
fn keeps_an_administrator(
    state: &ApplyContext<'_, '_>,
    target: &Target,
    record: &CertificateRecord,
) -> Result<(), Refusal> {
    let (at, until) = (state.entry.at.0, administrator_until(state.entry.at).0);
    let lasts = |from: i64, to: i64| from <= at && until <= to && !record.disabled;
    let keeps = lasts(record.not_before_unix_ms, record.not_after_unix_ms)
        || (record.secondaries.iter()).any(|it| lasts(it.not_before_unix_ms, it.not_after_unix_ms));
    if !target.is_last_cluster_admin || keeps {
        return Ok(());
    }
    let message = "this is the last Cluster Admin, and none of the uploaded certificates is valid for the \
        next 24 hours; register another Cluster Admin first";
    Err(refusal_at(DeniedReason::LastClusterAdmin.into(), "der", message))
}
