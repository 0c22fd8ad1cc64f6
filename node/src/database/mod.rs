//! The state machine of a database group: it stores documents, identically on every replica.
//!
//! A command is a batch of writes that is applied atomically. First, every write is validated, and its precondition is
//! checked against the state before the batch. Then all writes are applied. A refused batch changes nothing except the
//! stored results ([`crate::results`]). Every stored document is one valid JSON object, kept byte for byte ([`json`]).
//!
//! Reads ([`get`], [`list`]) take a consistent view of the store and never change it.
//!
//! **Invariant:** apply is deterministic. It uses no clock, randomness, environment or registry: the entry contains the
//! time, and the node that proposed the command has authorized it.
//!
//! **Invariant:** the rules in [`check`] are part of the log format. Entries outlive builds, so the rules and limits
//! that `apply` enforces may change only with a new `Command` version.

mod documents;
pub mod json;
pub mod page_token;
mod read;
mod records;
pub mod requests;
mod writes;

use std::collections::BTreeSet;

use rookery_proto::log::v1::{
    Applied, Command, DatabaseCommand, DocumentWrite, Refusal, applied, command,
};

pub use crate::results::Error;
pub use read::{Collections, ListQuery, Page, collections, get, list, size};
pub use records::Size;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use records::{after_prefix, collection_key, collection_prefix, document_key};

use self::writes::{Write, typed};
use crate::{
    authz::DatabaseOperation,
    limits,
    names::DocumentId,
    results::{self, refusal_at},
    storage::Overlay,
};

/// Returns the operation that the command's author must be authorized to perform. Every document command requires
/// `ReadWrite`.
#[must_use]
pub fn operation(command: &DatabaseCommand) -> DatabaseOperation {
    match command.writes.as_slice() {
        [write] => typed(write).map_or(DatabaseOperation::BatchWrite, Write::operation),
        _ => DatabaseOperation::BatchWrite,
    }
}

/// Returns the command version that all members must support before a command is proposed.
#[must_use]
pub fn since(command: &DatabaseCommand) -> u32 {
    let versions = command.writes.iter().filter_map(typed).map(Write::since);
    versions.max().unwrap_or(results::FIRST_COMMAND_VERSION)
}

/// Validates a command before it is proposed. `apply` checks the same rules again.
///
/// A write without an operation is refused here, but stops the node in `apply`: in the log, it can only be an operation
/// from a newer build that this build cannot decode.
///
/// # Errors
/// `INVALID_ARGUMENT` if a field is invalid, or `LIMIT_EXCEEDED` if it exceeds a limit. The refusal includes the field
/// path.
pub fn check(command: &DatabaseCommand) -> Result<(), Refusal> {
    let writes = &command.writes;
    if writes.is_empty() {
        return Err(refusal_at(
            "INVALID_ARGUMENT",
            "writes",
            "the batch must contain at least one write",
        ));
    }
    if writes.len() > limits::BATCH_WRITES_MAX {
        let most = limits::BATCH_WRITES_MAX;
        return Err(refusal_at(
            "LIMIT_EXCEEDED",
            "writes",
            format!("a batch can contain at most {most} writes"),
        ));
    }
    let mut ids = BTreeSet::new();
    let mut bytes = 0usize;
    for (place, write) in writes.iter().enumerate() {
        let kind = check_write(write).map_err(|refusal| writes::in_batch(place, refusal))?;
        if !ids.insert(write.id.as_str()) {
            let field = format!("writes[{place}].id");
            let message = "the batch contains more than one write to the same document";
            return Err(refusal_at("INVALID_ARGUMENT", field, message));
        }
        bytes = bytes.saturating_add(kind.payload_bytes());
    }
    if bytes > limits::BATCH_BYTES_MAX {
        let message =
            format!("a batch can contain at most {} bytes of documents", limits::BATCH_BYTES_MAX);
        return Err(refusal_at("LIMIT_EXCEEDED", "writes", message));
    }
    Ok(())
}

fn check_write(write: &DocumentWrite) -> Result<&dyn Write, Refusal> {
    DocumentId::parse(&write.id)
        .map_err(|e| refusal_at("INVALID_ARGUMENT", "id", e.to_string()))?;
    let kind = typed(write).ok_or_else(|| {
        refusal_at("INVALID_ARGUMENT", "operation", "must be either put or delete")
    })?;
    kind.check()?;
    Ok(kind)
}

/// Applies the entry at `index` to the state of its database.
///
/// # Errors
/// Returns an [`Error`] only if the failure is fatal. A refused command is reported in the outcome instead.
pub fn apply(index: u64, command: &Command, state: &mut Overlay<'_>) -> Result<Applied, Error> {
    let batch = match &command.command {
        Some(command::Command::Database(database)) => database,
        Some(command::Command::Cluster(_)) | None => {
            return Err(Error::UnknownCommand { index, what: "database command" });
        }
    };
    for write in &batch.writes {
        writes::known(index, write)?;
    }
    results::once(index, command, state, command.registry_revision, |entry, state| {
        check(batch)?;
        let outcome = documents::apply(entry, batch, command.size_bytes_max, state)?;
        Ok((applied::Outcome::Database(outcome), command.registry_revision))
    })
}

#[cfg(test)]
mod tests;
