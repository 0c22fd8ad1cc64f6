//! Commands that nodes use to report certificate usage and sent expiry notices. They do not change the registry's
//! revision.

use rookery_authz::ServerOperation;
use rookery_base::names::{Thumbprint, Timestamp};
use rookery_proto::log::v1::{NoteExpiry, RecordUse, Refusal, UseRecord};

use super::{LastUse, policy::own_node};
use crate::{
    ApplyContext, Error, Outcome, Registry, check,
    command::{Command, Trace},
    done, limits, records,
};

/// Expiry notice thresholds, in days before expiry; 0 is for expired certificates.
pub const THRESHOLDS: [u32; 4] = [30, 14, 3, 0];

const DAY_MS: i64 = 24 * 3600 * 1000;

/// Returns the most recent expiry notice threshold that a certificate has crossed; `None` if more than 30 days are
/// left.
#[must_use]
pub fn expiry_threshold(not_after: Timestamp, at: Timestamp) -> Option<u32> {
    if not_after < at {
        return Some(0);
    }
    let left = not_after.0.saturating_sub(at.0);
    let passed = |days: &u32| left <= i64::from(*days) * DAY_MS;
    THRESHOLDS.into_iter().filter(|days| *days > 0).filter(passed).min()
}

impl Command for RecordUse {
    fn operation(&self) -> ServerOperation {
        ServerOperation::PeerCall
    }

    fn check(&self) -> Result<(), Refusal> {
        if self.uses.len() > limits::USES_PER_COMMAND_MAX {
            return Err(check::too_many("uses", limits::USES_PER_COMMAND_MAX));
        }
        self.uses.iter().try_for_each(|used| check::thumbprint(&used.thumbprint).map(drop))
    }

    fn revokes(&self, _: &Registry) -> bool {
        false
    }

    fn trace(&self) -> Trace {
        Trace::None
    }

    /// Stores the latest use of each certificate. A node's clock may be ahead, so times in the future are clamped to
    /// the log entry's timestamp.
    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let author = &*state.actor()?;
        let node = own_node(author, self.node_id)?;
        for used in &self.uses {
            let thumbprint = check::thumbprint(&used.thumbprint)?;
            if state.registry.identity(&thumbprint).is_none() {
                continue; // The certificate was deleted in the meantime.
            }
            let at = Timestamp(used.at_unix_ms.min(state.entry.at.0));
            let known = state.registry.last_use(&thumbprint).unwrap_or_default();
            if at > known.at {
                store_use(state, &thumbprint, LastUse { at, node, ..known })?;
            }
        }
        Ok(done())
    }
}

impl Command for NoteExpiry {
    fn operation(&self) -> ServerOperation {
        ServerOperation::PeerCall
    }

    fn check(&self) -> Result<(), Refusal> {
        if self.notices.len() > limits::EXPIRY_NOTICES_PER_COMMAND_MAX {
            return Err(check::too_many("notices", limits::EXPIRY_NOTICES_PER_COMMAND_MAX));
        }
        for notice in &self.notices {
            check::thumbprint(&notice.thumbprint)?;
            if !THRESHOLDS.contains(&notice.days) {
                return Err(check::invalid(
                    "notices.days",
                    format!("must be one of {THRESHOLDS:?}"),
                ));
            }
        }
        Ok(())
    }

    fn revokes(&self, _: &Registry) -> bool {
        false
    }

    fn trace(&self) -> Trace {
        Trace::None
    }

    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        for notice in &self.notices {
            let thumbprint = check::thumbprint(&notice.thumbprint)?;
            if state.registry.certificate(&thumbprint).is_none() {
                continue;
            }
            let known = state.registry.last_use(&thumbprint).unwrap_or_default();
            if known.notified_days.is_none_or(|notified| notice.days < notified) {
                store_use(
                    state,
                    &thumbprint,
                    LastUse { notified_days: Some(notice.days), ..known },
                )?;
            }
        }
        Ok(done())
    }
}

impl ApplyContext<'_, '_> {
    /// Deletes the last-use record, so that a re-registered certificate starts without a history.
    pub(crate) fn forget_use(&mut self, thumbprint: &Thumbprint) -> Result<(), Error> {
        if self.registry.trust.uses.remove(thumbprint).is_some() {
            records::delete::<UseRecord>(self.overlay, thumbprint.as_bytes())?;
        }
        Ok(())
    }
}

fn store_use(
    state: &mut ApplyContext<'_, '_>,
    thumbprint: &Thumbprint,
    last: LastUse,
) -> Result<(), Error> {
    let record = last.record(thumbprint);
    records::put(state.overlay, &record)?;
    state.registry.trust.set_use(&record)
}
