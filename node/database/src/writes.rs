//! Batches of writes, and their preconditions.
//!
//! Writes are applied in order, but preconditions refer to the state before the batch. This holds because a batch has
//! at most one write for each document or value. Counters share their document with other writes, so their
//! preconditions are tested first.
//!
//! A failed precondition takes priority over the refusal of an earlier write. That write may be based on a stale read,
//! and only `CONCURRENCY` tells the client to retry.

pub(super) mod documents;

use std::collections::BTreeSet;

use rookery_authz::DatabaseOperation;
use rookery_proto::{
    Reason,
    log::v1::{
        DatabaseOutcome, DocumentResult, DocumentWrite, Refusal,
        document_write::{Condition, Operation},
    },
    refusal::{in_write, refusal_at, with},
};
use rookery_state::results::{Error, FIRST_COMMAND_VERSION, Stop};

use super::{
    bulk::precondition,
    check::{self, invalid, over_limit},
    commands::Command,
    context::Context,
    documents::{current_position, peek_position, prepare_batch},
    indexes,
    position::Position,
    values,
};
use crate::limits;

/// What the ID of a write refers to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Target<'a> {
    Document,
    /// A new document. The ID is the prefix of a generated ID.
    NewDocument,
    Value,
    /// The document's counter with this name.
    Counter(&'a str),
}

impl Target<'_> {
    fn noun(self) -> &'static str {
        match self {
            Self::Document | Self::NewDocument => "document",
            Self::Value => "value",
            Self::Counter(_) => "counter",
        }
    }
}

/// A kind of write.
pub(super) trait Write {
    /// Returns the operation to authorize if this is the only write in its batch. It must not require more access than
    /// [`DatabaseOperation::BatchWrite`], which covers larger batches.
    fn operation(&self) -> DatabaseOperation;

    /// Returns the command version that introduced this kind of write.
    fn since(&self) -> u32 {
        FIRST_COMMAND_VERSION
    }

    fn target(&self, _id: &str) -> Target<'_> {
        Target::Document
    }

    /// Returns the number of bytes that count against the batch size limit.
    fn payload_bytes(&self) -> usize {
        0
    }

    /// Returns the cost of receiving and validating the payload, which may be invalid.
    fn input_cost(&self) -> usize {
        self.payload_bytes() * limits::COST_INPUT_BYTE
    }

    /// Validates the fields without reading the state. The field path of a refusal is relative to the write.
    fn check(&self, _write: &DocumentWrite) -> Result<(), Refusal> {
        Ok(())
    }

    /// Tests the precondition and changes the state.
    fn apply(
        &self,
        write: &DocumentWrite,
        context: &mut Context<'_, '_>,
    ) -> Result<DocumentResult, Stop>;
}

/// Returns the kind of a write, or `None` if this build does not know it.
fn typed(write: &DocumentWrite) -> Option<&dyn Write> {
    Some(match write.operation.as_ref()? {
        Operation::Put(kind) => kind,
        Operation::Delete(kind) => kind,
        Operation::Check(kind) => kind,
        Operation::Patch(kind) => kind,
        Operation::Revert(kind) => kind,
        Operation::PutValue(kind) => kind,
        Operation::DeleteValue(kind) => kind,
        Operation::AddToCounter(kind) => kind,
        Operation::SetCounter(kind) => kind,
        Operation::LinkAttachment(kind) => kind,
        Operation::DeleteAttachment(kind) => kind,
        Operation::PutWithAttachments(kind) => kind,
    })
}

/// Returns the kind of a write in the log entry at `index`. An unknown kind comes from a newer build and stops the node.
pub(super) fn known(index: u64, write: &DocumentWrite) -> Result<&dyn Write, Error> {
    typed(write).ok_or(Error::UnknownCommand { index, what: "write operation" })
}

/// Returns the command version that a write needs.
pub(super) fn since(write: &DocumentWrite) -> u32 {
    typed(write).map_or(FIRST_COMMAND_VERSION, Write::since)
}

impl Command for Vec<DocumentWrite> {
    fn operation(&self) -> Option<DatabaseOperation> {
        Some(match self.as_slice() {
            [write] => typed(write).map_or(DatabaseOperation::BatchWrite, Write::operation),
            _ => DatabaseOperation::BatchWrite,
        })
    }

    fn since(&self) -> u32 {
        self.iter().map(since).max().unwrap_or(FIRST_COMMAND_VERSION)
    }

    fn input_cost(&self) -> usize {
        let cost = |write: &DocumentWrite| {
            let payload = typed(write).map_or(0, Write::input_cost);
            limits::COST_WRITE + write.id.len() * limits::COST_INPUT_BYTE + payload
        };
        // `check` refuses a longer batch with a more specific message.
        self.iter().take(limits::BATCH_WRITES_MAX).map(cost).sum()
    }

    fn check(&self) -> Result<(), Refusal> {
        if self.is_empty() {
            return Err(invalid("writes", "the batch must contain at least one write"));
        }
        if self.len() > limits::BATCH_WRITES_MAX {
            let why = format!("a batch can contain at most {} writes", limits::BATCH_WRITES_MAX);
            return Err(over_limit("writes", why));
        }
        let mut targets = BTreeSet::new();
        let mut bytes = 0usize;
        for (index, write) in self.iter().enumerate() {
            let in_batch = |refusal| in_write(index, refusal);
            let kind = check_write(write).map_err(in_batch)?;
            let target = kind.target(&write.id);
            if target != Target::NewDocument && !targets.insert((&write.id, target)) {
                let why =
                    format!("the batch contains more than one write to the same {}", target.noun());
                return Err(in_batch(invalid("id", why)));
            }
            bytes = bytes.saturating_add(kind.payload_bytes());
        }
        if bytes > limits::BATCH_BYTES_MAX {
            let why = format!(
                "a batch can contain at most {} bytes of documents",
                limits::BATCH_BYTES_MAX
            );
            return Err(over_limit("writes", why));
        }
        Ok(())
    }

    fn apply(&self, context: &mut Context<'_, '_>) -> Result<DatabaseOutcome, Stop> {
        // A document must always remain deletable. The limits on its size and its index entries bound the cost.
        if let [DocumentWrite { operation: Some(Operation::Delete(_)), .. }] = self.as_slice() {
            context.lift_cost_limit();
        }
        prepare_batch(context, self)?;
        for (index, write) in self.iter().enumerate() {
            let target = known(context.index, write)?.target(&write.id);
            if target == Target::NewDocument && context.batch_ids.is_empty() {
                context.batch_ids = self
                    .iter()
                    .filter(|write| names_document(write))
                    .map(|write| write.id.clone())
                    .collect();
            }
            if matches!(target, Target::Counter(_)) && write.condition.is_some() {
                test_document(context, write).map_err(|stop| in_batch(index, stop))?;
                context.check_cost().map_err(|refusal| in_batch(index, refusal.into()))?;
            }
        }
        let mut results = Vec::with_capacity(self.len());
        for (index, write) in self.iter().enumerate() {
            let result = apply_write(context, index, write);
            if matches!(&result, Err(Stop::Refused(refusal)) if refusal.reason != Reason::Concurrency)
            {
                test_later_preconditions(context, self, index)?;
            }
            results.push(result?);
        }
        indexes::check_unique(context)?;
        Ok(DatabaseOutcome { results, ..DatabaseOutcome::default() })
    }
}

fn apply_write(
    context: &mut Context<'_, '_>,
    index: usize,
    write: &DocumentWrite,
) -> Result<DocumentResult, Stop> {
    let kind = known(context.index, write)?;
    let result = kind.apply(write, context).map_err(|stop| in_batch(index, stop))?;
    context.check_cost().map_err(|refusal| in_batch(index, refusal.into()))?;
    Ok(result)
}

/// Tests the preconditions after the write at index `refused`, as far as the budget allows.
fn test_later_preconditions(
    context: &mut Context<'_, '_>,
    writes: &[DocumentWrite],
    refused: usize,
) -> Result<(), Stop> {
    for (index, write) in writes.iter().enumerate().skip(refused + 1) {
        if precondition(context, write).is_none() {
            continue;
        }
        context.check_cost().map_err(|refusal| in_batch(refused, refusal.into()))?;
        let target = known(context.index, write)?.target(&write.id);
        let current = match target {
            Target::Document => peek_position(context, &write.id)?,
            Target::Value => values::peek_position(context, &write.id)?,
            Target::NewDocument | Target::Counter(_) => continue,
        };
        test_precondition(context, write, target, current)
            .map_err(|refusal| in_batch(index, refusal.into()))?;
    }
    Ok(())
}

fn names_document(write: &DocumentWrite) -> bool {
    typed(write).is_some_and(|kind| kind.target(&write.id) != Target::Value)
}

pub(super) fn check_write(write: &DocumentWrite) -> Result<&dyn Write, Refusal> {
    let kind = typed(write).ok_or_else(|| invalid("operation", "the write has no operation"))?;
    match kind.target(&write.id) {
        Target::Document | Target::Counter(_) => drop(check::document_id("id", &write.id)?),
        Target::NewDocument => {
            check::name("id", "ID prefix", &write.id, limits::ID_PREFIX_BYTES_MAX)?
        }
        Target::Value => check::name("id", "key", &write.id, limits::DOCUMENT_ID_BYTES_MAX)?,
    }
    kind.check(write)?;
    Ok(kind)
}

fn in_batch(index: usize, stop: Stop) -> Stop {
    match stop {
        Stop::Refused(refusal) => in_write(index, refusal).into(),
        Stop::Failed(error) => error.into(),
    }
}

/// Tests the precondition of a write that does not change its document. Returns the position of the document.
fn test_document(
    context: &mut Context<'_, '_>,
    write: &DocumentWrite,
) -> Result<Option<Position>, Stop> {
    let current = current_position(context, &write.id)?;
    test_precondition(context, write, Target::Document, current)?;
    Ok(current)
}

/// Tests the precondition of a write. `current` is the position of the document or value, if it exists.
pub(super) fn test_precondition(
    context: &Context<'_, '_>,
    write: &DocumentWrite,
    target: Target<'_>,
    current: Option<Position>,
) -> Result<(), Refusal> {
    let Some(condition) = precondition(context, write) else { return Ok(()) };
    let current = current.map(|position| context.etag(position));
    let (holds, problem) = match condition {
        Condition::MustNotExist(required) => (!required || current.is_none(), "already exists"),
        Condition::MustExist(required) => (!required || current.is_some(), "does not exist"),
        Condition::ExpectedEtag(expected) => (
            current.as_ref() == Some(expected),
            "has been modified or deleted since its etag was read",
        ),
    };
    if holds {
        return Ok(());
    }
    let refusal =
        refusal_at(Reason::Concurrency, "precondition", format!("the {} {problem}", target.noun()));
    let refusal =
        with(refusal, if target == Target::Value { "key" } else { "document_id" }, &write.id);
    Err(with(refusal, "current_etag", current.unwrap_or_default()))
}

/// Returns the result of a write that stored a document or value.
pub(super) fn stored(context: &Context<'_, '_>, id: &str, position: Position) -> DocumentResult {
    if context.bulk_mode.is_some() {
        return DocumentResult::default(); // A bulk batch only counts its results.
    }
    DocumentResult { id: id.to_owned(), etag: context.etag(position), ..DocumentResult::default() }
}

/// Returns the result of a delete.
pub(super) fn deleted(id: &str, existed: bool) -> DocumentResult {
    DocumentResult {
        id: id.to_owned(),
        deleted: existed,
        unchanged: !existed,
        ..DocumentResult::default()
    }
}
