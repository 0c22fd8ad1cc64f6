//! The batches of bulk inserts and imports. They differ from other batches in how puts treat existing documents, and in
//! their result, which is small enough to be kept for a day.

use std::collections::BTreeSet;

use rookery_authz::DatabaseOperation;
use rookery_proto::{
    Reason,
    document::v1::{CheckWrite, OnExisting},
    log::v1::{
        self as log, BulkBatch, DatabaseOutcome, DocumentWrite, PutWithAttachments, Refusal,
        document_write::{Condition, Operation},
    },
    refusal::refusal,
};
use rookery_state::{
    results::{self, Stop},
    storage::Overlay,
};

use super::{
    check::invalid,
    commands::Command,
    context::Context,
    documents, values,
    writes::{self, Target},
};

impl Command for BulkBatch {
    fn operation(&self) -> Option<DatabaseOperation> {
        Some(DatabaseOperation::BatchWrite)
    }

    fn since(&self) -> u32 {
        self.writes.since()
    }

    fn input_cost(&self) -> usize {
        self.writes.input_cost()
    }

    fn check(&self) -> Result<(), Refusal> {
        OnExisting::try_from(self.on_existing).map_err(|why| invalid("on_existing", why))?;
        self.writes.check()
    }

    fn apply(&self, context: &mut Context<'_, '_>) -> Result<DatabaseOutcome, Stop> {
        context.bulk_mode = Some(self.on_existing());
        let applied = match self.on_existing() {
            OnExisting::Unspecified | OnExisting::Overwrite | OnExisting::Fail => {
                self.writes.apply(context)
            }
            OnExisting::Skip => skip_existing(context, &self.writes)?.apply(context),
        }?;
        let mut outcome = DatabaseOutcome::default();
        for (index, result) in applied.results.iter().enumerate() {
            if result.unchanged {
                set_bit(&mut outcome.skipped_bits, index);
            } else if self.writes.get(index).is_some_and(|write| has_expired(context, write)) {
                set_bit(&mut outcome.expired_bits, index);
            }
            outcome.skipped += u32::from(result.unchanged);
            outcome.written += u32::from(!result.unchanged);
        }
        Ok(outcome)
    }
}

/// Refuses a batch that was sent ahead, unless the batch before it has been applied (ADR 65).
pub(super) fn check_order(
    state: &Overlay<'_>,
    entry: &log::Command,
    body: &log::DatabaseCommand,
) -> Result<(), Stop> {
    if let Some(log::database_command::Command::BulkBatch(BulkBatch {
        after: Some(previous), ..
    })) = &body.command
        && !results::is_applied(state, entry, previous)?
    {
        return Err(refusal(Reason::Concurrency, "the previous batch has not been applied").into());
    }
    Ok(())
}

/// Sets a bit. Indexes must arrive in ascending order.
pub(super) fn set_bit(bits: &mut Vec<u8>, index: usize) {
    bits.resize(index / 8 + 1, 0);
    bits[index / 8] |= 1 << (index % 8);
}

/// Returns whether a write stores something that the due list deletes at once.
fn has_expired(context: &Context<'_, '_>, write: &DocumentWrite) -> bool {
    match &write.operation {
        Some(
            Operation::Put(put)
            | Operation::PutWithAttachments(PutWithAttachments { put: Some(put), .. }),
        ) => documents::has_expired(context, put.expires_unix_ms),
        Some(Operation::PutValue(put)) => context.has_passed(put.expires_unix_ms),
        Some(_) | None => false,
    }
}

/// Returns the precondition of a write. In the mode `Fail`, a put without one must create its document or value.
pub(super) fn precondition<'w>(
    context: &Context<'_, '_>,
    write: &'w DocumentWrite,
) -> Option<&'w Condition> {
    static MUST_BE_NEW: Condition = Condition::MustNotExist(true);
    if context.bulk_mode == Some(OnExisting::Fail) && is_plain_put(write) {
        return Some(&MUST_BE_NEW);
    }
    write.condition.as_ref()
}

/// Replaces the puts of existing documents and values, and the counter updates that follow them, with checks that always
/// pass. Removing them would shift the indexes in refusals.
fn skip_existing(
    context: &mut Context<'_, '_>,
    batch: &[DocumentWrite],
) -> Result<Vec<DocumentWrite>, Stop> {
    documents::prepare_batch(context, batch)?;
    let mut skipped_ids = BTreeSet::new();
    let mut remaining = Vec::with_capacity(batch.len());
    for write in batch {
        let id = write.id.as_str();
        let target = writes::known(context.index, write)?.target(id);
        let is_skipped = match target {
            Target::Document if is_plain_put(write) => {
                documents::current_position(context, id)?.is_some()
            }
            Target::Value if is_plain_put(write) => values::peek_position(context, id)?.is_some(),
            Target::Counter(_) => write.condition.is_none() && skipped_ids.contains(id),
            Target::Document | Target::Value | Target::NewDocument => false,
        };
        context.check_cost()?;
        if is_skipped {
            skipped_ids.extend((target == Target::Document).then_some(id));
            let operation = Some(Operation::Check(CheckWrite {}));
            remaining.push(DocumentWrite { id: id.to_owned(), condition: None, operation });
        } else {
            remaining.push(write.clone());
        }
    }
    Ok(remaining)
}

fn is_plain_put(write: &DocumentWrite) -> bool {
    write.condition.is_none()
        && matches!(
            write.operation,
            Some(Operation::Put(_) | Operation::PutWithAttachments(_) | Operation::PutValue(_))
        )
}
