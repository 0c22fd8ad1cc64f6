//! Patches or deletes the documents that the leader's query has found.
//!
//! Each write expects the etag of the version that matched. A document that has changed since then stays pending
//! without an etag, and the leader tests it again for the next step.

use std::mem;

use rookery_proto::{
    Reason,
    log::v1::{
        ChangeByQuery, DeleteDocument, DocumentWrite, QueryMatch, Refusal, StepOperation,
        document_write::{Condition, Operation},
    },
    operation::v1::OperationState,
    refusal::refusal,
};
use rookery_state::results::Error;

use super::{set_state, steps::Step};
use crate::{check::invalid, limits, writes::Write as _};

pub(super) fn check(task: &ChangeByQuery) -> Result<(), Refusal> {
    let Some(patch) = &task.patch else { return Ok(()) };
    if !patch.if_missing.is_empty() {
        return Err(invalid(
            "if_missing",
            "a patch by query never creates documents; omit this field",
        ));
    }
    patch.check(&DocumentWrite::default())
}

pub(super) fn step(
    step: &mut Step<'_, '_, '_>,
    task: &ChangeByQuery,
    command: &StepOperation,
) -> Result<(), Error> {
    step.record.is_scanned |= command.is_scanned;
    let earlier = mem::take(&mut step.record.pending).into_iter().filter(|it| !it.etag.is_empty());
    for found in command.matches.iter().cloned().chain(earlier) {
        if step.is_full() {
            step.record.pending.push(found);
        } else if let Some(failure) = change(step, task, &found)? {
            step.add_failure(&found.id, &failure);
            if task.stop_on_failure {
                let message =
                    format!("stopped at the document `{}`: {}", found.id, failure.message);
                set_state(&mut step.progress, OperationState::Failed, &failure.reason, &message);
                return Ok(());
            }
        }
    }
    if step.record.is_scanned && step.record.pending.is_empty() {
        step.finish();
    }
    Ok(())
}

/// Changes a document, or schedules another attempt. Returns a refusal if the document has failed for good.
fn change(
    step: &mut Step<'_, '_, '_>,
    task: &ChangeByQuery,
    found: &QueryMatch,
) -> Result<Option<Refusal>, Error> {
    let operation =
        task.patch.clone().map_or(Operation::Delete(DeleteDocument {}), Operation::Patch);
    let write = DocumentWrite {
        id: found.id.clone(),
        condition: Some(Condition::ExpectedEtag(found.etag.clone())),
        operation: Some(operation),
    };
    let Err(failure) = step.write(write)? else { return Ok(None) };
    match failure.metadata.get("current_etag").filter(|_| failure.reason == Reason::Concurrency) {
        None => Ok(Some(failure)),
        Some(etag) if etag.is_empty() => Ok(None), // The document no longer exists.
        Some(_) if found.conflicts >= limits::OPERATION_CONFLICTS_MAX => {
            let why = "other clients kept changing the document; change it separately";
            Ok(Some(refusal(Reason::Concurrency, why)))
        }
        Some(_) => {
            let (id, conflicts) = (found.id.clone(), found.conflicts + 1);
            step.record.pending.push(QueryMatch { id, etag: String::new(), conflicts });
            Ok(None)
        }
    }
}
