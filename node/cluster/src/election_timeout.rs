//! The election timeout that all nodes use instead of the one in their configuration.

use rookery_authz::ServerOperation;
use rookery_proto::log::v1::{ElectionTimeoutRecord, Refusal, SetElectionTimeout};
use rookery_state::storage::{Read, Space};

use crate::{
    ApplyContext, Error, Outcome, Registry, check, command::Command, done, limits, records,
};

impl Command for SetElectionTimeout {
    fn operation(&self) -> ServerOperation {
        ServerOperation::SetElectionTimeout
    }

    fn check(&self) -> Result<(), Refusal> {
        let Some(ElectionTimeoutRecord { min_ms, max_ms }) = requested(self) else { return Ok(()) };
        let (least, most) = limits::ELECTION_TIMEOUT_MS.into_inner();
        for (field, bound) in [("min_ms", min_ms), ("max_ms", max_ms)] {
            if !limits::ELECTION_TIMEOUT_MS.contains(&bound) {
                return Err(check::invalid(
                    field,
                    format!("must be between {least} and {most} ms"),
                ));
            }
        }
        if max_ms <= min_ms {
            let why =
                "must be greater than the minimum; use twice the minimum to avoid split votes";
            return Err(check::invalid("max_ms", why));
        }
        Ok(())
    }

    fn revokes(&self, _: &Registry) -> bool {
        false
    }

    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let timeout = requested(self);
        match &timeout {
            Some(record) => records::put(state.overlay, record)?,
            None => records::delete::<ElectionTimeoutRecord>(state.overlay, &[])?,
        }
        state.changed |= state.registry.election_timeout != timeout;
        state.registry.election_timeout = timeout;
        Ok(done())
    }
}

fn requested(command: &SetElectionTimeout) -> Option<ElectionTimeoutRecord> {
    let SetElectionTimeout { min_ms, max_ms } = *command;
    (min_ms != 0 || max_ms != 0).then_some(ElectionTimeoutRecord { min_ms, max_ms })
}

/// Returns the stored election timeout. A node needs it before it starts the cluster group and loads the registry.
///
/// # Errors
/// [`Error::Storage`] if the store cannot be read, or [`Error::Corrupt`] if the record is invalid.
pub fn stored_election_timeout(
    read: &dyn Read,
    space: Space,
) -> Result<Option<ElectionTimeoutRecord>, Error> {
    records::find(read, space, &[])
}
