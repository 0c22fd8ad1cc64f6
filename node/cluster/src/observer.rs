//! The log of the observer's decisions, and the switch that suspends the observer.
//!
//! **Invariant:** a decision is recorded by the log entry that carries it out, so the two cannot disagree.

use std::ops::ControlFlow;

use rookery_audit::text::escaped;
use rookery_authz::ServerOperation;
use rookery_proto::{
    Reason,
    log::v1::{DecisionRecord, ObserverRecord, Refusal, SetObserverState},
    refusal::refusal,
};
use rookery_state::storage::{Read, Space};

use crate::{ApplyContext, Error, Outcome, Registry, command::Command, done, limits, records};

impl Registry {
    /// Returns whether the observer is suspended. If so, it must not move replicas or tasks.
    #[must_use]
    pub fn is_observer_suspended(&self) -> bool {
        self.observer_suspended
    }
}

impl ApplyContext<'_, '_> {
    /// Refuses a decision that the observer made just before it was suspended.
    pub(super) fn require_active_observer(&self) -> Result<(), Refusal> {
        if self.registry.is_observer_suspended() {
            return Err(refusal(Reason::FailedPrecondition, "the observer is suspended"));
        }
        Ok(())
    }

    /// Adds a decision to the observer log, and deletes the oldest one if the log is full. This is a write, so call it
    /// after the last check of the command.
    pub(super) fn record_decision(
        &mut self,
        subject: &str,
        decision: &str,
        reason: &str,
    ) -> Result<(), Error> {
        let newest = records::first_pending::<DecisionRecord>(self.overlay, &[])?;
        let sequence = newest.map_or(0, |newest| newest.sequence).saturating_add(1);
        if let Some(oldest) = sequence.checked_sub(limits::DECISIONS_KEPT) {
            records::delete::<DecisionRecord>(self.overlay, &records::decision_id(oldest))?;
        }
        let record = DecisionRecord {
            sequence,
            index: self.entry.index,
            at_unix_ms: self.entry.at.0,
            subject: escaped(subject),
            decision: escaped(decision),
            reason: escaped(reason),
        };
        records::put(self.overlay, &record)
    }
}

impl Command for SetObserverState {
    fn operation(&self) -> ServerOperation {
        if self.suspended {
            ServerOperation::SuspendObserver
        } else {
            ServerOperation::ResumeObserver
        }
    }

    fn revokes(&self, _: &Registry) -> bool {
        false
    }

    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        if state.registry.observer_suspended == self.suspended {
            return Ok(done());
        }
        let reason = format!("requested by {}", state.actor()?.name);
        let decision = if self.suspended { "suspend" } else { "resume" };
        state.record_decision("observer", decision, &reason)?;
        records::put(state.overlay, &ObserverRecord { suspended: self.suspended })?;
        state.registry.observer_suspended = self.suspended;
        state.changed = true;
        Ok(done())
    }
}

pub(super) fn load(registry: &mut Registry, read: &dyn Read, space: Space) -> Result<(), Error> {
    let record = records::find::<ObserverRecord>(read, space, &[])?;
    registry.observer_suspended = record.is_some_and(|record| record.suspended);
    Ok(())
}

/// Returns up to `count` decisions whose sequence number is at most `newest`, newest first.
///
/// # Errors
/// [`Error::Storage`] if the store cannot be read, or [`Error::Corrupt`] if a record is invalid.
pub fn list_decisions(
    read: &dyn Read,
    space: Space,
    newest: u64,
    count: usize,
) -> Result<Vec<DecisionRecord>, Error> {
    let mut decisions = Vec::new();
    records::from(read, space, &records::decision_id(newest), |record: DecisionRecord, _| {
        if decisions.len() == count {
            return ControlFlow::Break(());
        }
        decisions.push(record);
        ControlFlow::Continue(())
    })?;
    Ok(decisions)
}
