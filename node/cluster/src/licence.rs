//! The support contract, and the limits on databases and tasks. Nothing in the cluster depends on the contract.

use std::sync::Arc;

use rookery_authz::ServerOperation;
use rookery_proto::{
    Reason,
    log::v1::{ActivateLicence, LicenceRecord, Refusal, SetLicenceLimits},
    refusal::refusal,
};
use rookery_state::storage::{Read, Space};

use crate::{
    ApplyContext, Error, Outcome, Registry, check, command::Command, done, limits, records,
};

impl Registry {
    /// Returns the support contract and the limits. A limit of 0 means no limit.
    #[must_use]
    pub fn licence(&self) -> &LicenceRecord {
        &self.licence
    }

    /// Refuses one more database if the limit is reached. Kept databases count, so restoring one needs no check.
    pub(super) fn check_licence_for_new_database(&self) -> Result<(), Refusal> {
        let most = self.licence.databases_max as usize;
        if most == 0 || self.databases().count() < most {
            return Ok(());
        }
        let message = format!(
            "the number of databases in this cluster is limited to {most}, including deleted ones that are still kept; \
             delete one, or ask a Cluster Admin to raise the limit"
        );
        Err(refusal(Reason::LimitExceeded, message))
    }
}

impl Command for ActivateLicence {
    fn operation(&self) -> ServerOperation {
        ServerOperation::ActivateLicence
    }

    fn check(&self) -> Result<(), Refusal> {
        let Some(contract) = &self.contract else { return Ok(()) };
        let most = limits::CONTRACT_BYTES_MAX;
        if contract.holder.len() + contract.number.len() + contract.contact.len() > most {
            return Err(check::invalid(
                "contract",
                format!("must not have more than {most} bytes of text"),
            ));
        }
        if contract.holder.trim().is_empty() {
            return Err(check::invalid("contract.holder", "is required"));
        }
        if contract.valid_until_unix_ms <= 0 {
            return Err(check::invalid(
                "contract.valid_until_unix_ms",
                "must be a time after 1970",
            ));
        }
        Ok(())
    }

    fn revokes(&self, _: &Registry) -> bool {
        false
    }

    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let record = LicenceRecord { contract: self.contract.clone(), ..*state.registry.licence() };
        store(state, record)
    }
}

impl Command for SetLicenceLimits {
    fn operation(&self) -> ServerOperation {
        ServerOperation::SetLicenceLimits
    }

    fn revokes(&self, _: &Registry) -> bool {
        false
    }

    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let mut record = state.registry.licence().clone();
        record.databases_max = self.databases_max.unwrap_or(record.databases_max);
        record.tasks_max = self.tasks_max.unwrap_or(record.tasks_max);
        store(state, record)
    }
}

fn store(state: &mut ApplyContext<'_, '_>, record: LicenceRecord) -> Outcome {
    if record != *state.registry.licence() {
        records::put(state.overlay, &record)?;
        state.registry.licence = Arc::new(record);
        state.changed = true;
    }
    Ok(done())
}

pub(super) fn load(registry: &mut Registry, read: &dyn Read, space: Space) -> Result<(), Error> {
    let record = records::find::<LicenceRecord>(read, space, &[])?;
    registry.licence = Arc::new(record.unwrap_or_default());
    Ok(())
}
