//! The state machine of a database group: it stores documents, identically on every replica.
//!
//! A command is a batch of writes that is applied completely or not at all. First, every write is validated, and its
//! precondition is checked against the state before the batch. Then all writes are applied. A refused batch changes
//! nothing except the kept results ([`crate::results`]). Every stored document is one valid JSON object, kept byte for
//! byte ([`json`]).
//!
//! Reads ([`get`], [`list`]) take a consistent view of the store and never change it.
//!
//! **Invariant:** apply is deterministic. It uses no clock, randomness, environment or registry: the entry contains the
//! time, and the node that proposed the command has authorized it.
//!
//! **Invariant:** the rules in [`check`] are part of the log format. Entries outlive builds, so the rules and limits
//! that `apply` enforces may change only with the version of `Command`.

pub mod json;
pub mod page_token;
mod read;
mod records;
pub mod requests;

use std::collections::BTreeSet;

use prost::Message as _;
use rookery_proto::log::v1::{
    Applied, Command, DatabaseCommand, DatabaseOutcome, DocumentRecord, DocumentResult,
    DocumentWrite, PutDocument, Refusal, applied, command, document_write,
};

pub use crate::results::Error;
pub use read::{Collections, ListQuery, Page, collections, get, list, size};
pub use records::Size;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use records::{after_prefix, collection_key, collection_prefix, document_key};

use crate::{
    authz::DatabaseOperation,
    limits,
    names::{CollectionName, DatabaseId, DocumentId},
    results::{self, Entry, Stop, refusal, refusal_at, with},
    storage::Overlay,
};

/// Returns the operation that the author of a command needs a permit for. Every command on documents requires `ReadWrite`.
#[must_use]
pub fn operation(command: &DatabaseCommand) -> DatabaseOperation {
    use document_write::Operation;
    match command.writes.as_slice() {
        [write] => match write.operation {
            Some(Operation::Put(_)) => DatabaseOperation::PutDocument,
            Some(Operation::Delete(_)) => DatabaseOperation::DeleteDocument,
            None => DatabaseOperation::BatchWrite,
        },
        _ => DatabaseOperation::BatchWrite,
    }
}

/// Validates a command before it is proposed. `apply` checks the same rules again.
///
/// A write without an operation is refused here, but stops the node in `apply`: in the log, it can only be an operation
/// of a newer build that this build cannot decode.
///
/// # Errors
/// `INVALID_ARGUMENT` or `LIMIT_EXCEEDED`, with the path of the field.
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
        check_write(place, write)?;
        if !ids.insert(write.id.as_str()) {
            let field = format!("writes[{place}].id");
            let message = "the batch contains more than one write to the same document";
            return Err(refusal_at("INVALID_ARGUMENT", field, message));
        }
        if let Some(document_write::Operation::Put(put)) = &write.operation {
            bytes = bytes.saturating_add(put.json.len());
        }
    }
    if bytes > limits::BATCH_BYTES_MAX {
        let message =
            format!("a batch can contain at most {} bytes of documents", limits::BATCH_BYTES_MAX);
        return Err(refusal_at("LIMIT_EXCEEDED", "writes", message));
    }
    Ok(())
}

fn check_write(place: usize, write: &DocumentWrite) -> Result<(), Refusal> {
    let invalid = |field: &str, message: String| {
        refusal_at("INVALID_ARGUMENT", format!("writes[{place}].{field}"), message)
    };
    DocumentId::parse(&write.id).map_err(|e| invalid("id", e.to_string()))?;
    match &write.operation {
        Some(document_write::Operation::Put(put)) => {
            CollectionName::parse(&put.collection)
                .map_err(|e| invalid("collection", e.to_string()))?;
            json::validate(&put.json).map_err(|e| Refusal {
                reason: if e.rule.is_limit() { "LIMIT_EXCEEDED" } else { "INVALID_ARGUMENT" }
                    .to_owned(),
                ..invalid("json", e.to_string())
            })
        }
        Some(document_write::Operation::Delete(_)) => Ok(()),
        None => Err(invalid("operation", "must be either put or delete".to_owned())),
    }
}

/// Applies the entry at `index` to the state of its database.
///
/// # Errors
/// Only errors after which the node must stop, see [`Error`]. A refusal is returned as the outcome, not as an error.
pub fn apply(index: u64, command: &Command, state: &mut Overlay<'_>) -> Result<Applied, Error> {
    let writes = match &command.command {
        Some(command::Command::Database(database)) => database,
        Some(command::Command::Cluster(_)) | None => {
            return Err(Error::UnknownCommand { index, what: "database command" });
        }
    };
    if writes.writes.iter().any(|write| write.operation.is_none()) {
        return Err(Error::UnknownCommand { index, what: "write operation" });
    }
    results::once(index, command, state, command.registry_revision, |entry, state| {
        let outcome = batch(entry, writes, command.size_bytes_max, state)?;
        Ok((applied::Outcome::Database(outcome), command.registry_revision))
    })
}

/// Applies a batch in four steps: check the form of all writes, all preconditions and the size limit, then write everything.
fn batch(
    entry: &Entry<'_>,
    command: &DatabaseCommand,
    size_bytes_max: u64,
    state: &mut Overlay<'_>,
) -> Result<DatabaseOutcome, Stop> {
    check(command)?;
    let database = records::database_of(state.space());
    let mut stored = Vec::with_capacity(command.writes.len());
    // A batch of small writes can replace gigabytes of documents, so not all old documents may be kept in memory.
    let mut memory = limits::BATCH_BYTES_MAX;
    for (place, write) in command.writes.iter().enumerate() {
        let bytes = state.get(&records::document_key(&write.id))?;
        let record = bytes.as_deref().map(records::decode).transpose()?;
        precondition(place, write, database, record.as_ref())?;
        stored.push(bytes.zip(record).map(|(bytes, record)| Stored {
            collection: record.collection,
            json_bytes: record.json.len() as u64,
            bytes: memory.checked_sub(bytes.len()).map(|rest| {
                memory = rest;
                bytes
            }),
        }));
    }
    let mut recount = records::Recount::default();
    for (write, old) in command.writes.iter().zip(&stored) {
        if let Some(document_write::Operation::Put(document)) = &write.operation {
            recount.add(&document.collection, document.json.len() as u64)?;
        }
        if let Some(old) = old {
            recount.remove(&old.collection, old.json_bytes)?;
        }
    }
    recount.check_limit(state, size_bytes_max)?;
    let mut results = Vec::with_capacity(command.writes.len());
    for ((ordinal, write), old) in (0..).zip(&command.writes).zip(&stored) {
        let old = old.as_ref();
        let result = match &write.operation {
            Some(document_write::Operation::Put(document)) => {
                put(entry, ordinal, &write.id, document, old, state)?
            }
            // `None` cannot occur: `apply` returns an error for writes without an operation.
            Some(document_write::Operation::Delete(_)) | None => delete(&write.id, old, state)?,
        };
        results.push(result);
    }
    recount.write(state)?;
    Ok(DatabaseOutcome { results })
}

/// A document that was stored before the batch.
struct Stored {
    collection: String,
    json_bytes: u64,
    /// The whole record; `None` if the old documents of the batch take too much memory. It is then read again.
    bytes: Option<Vec<u8>>,
}

/// Stores `record` as the document, or deletes the document if `record` is `None`.
fn replace(
    id: &str,
    old: Option<&Stored>,
    record: Option<Vec<u8>>,
    state: &mut Overlay<'_>,
) -> Result<(), Error> {
    let key = records::document_key(id);
    let read_again = match old {
        Some(Stored { bytes: None, .. }) => state.get(&key)?,
        Some(_) | None => None,
    };
    let old_bytes = old.and_then(|old| old.bytes.as_deref()).or(read_again.as_deref());
    state.replace(&key, old_bytes, record);
    Ok(())
}

fn precondition(
    place: usize,
    write: &DocumentWrite,
    database: DatabaseId,
    stored: Option<&DocumentRecord>,
) -> Result<(), Refusal> {
    use document_write::Condition;
    let current = stored.map(|record| records::etag(database, record));
    let (holds, message) = match &write.condition {
        None | Some(Condition::MustNotExist(false)) => return Ok(()),
        Some(Condition::MustNotExist(true)) => (current.is_none(), "the document already exists"),
        Some(Condition::ExpectedEtag(expected)) => (
            current.as_ref() == Some(expected),
            "the document has been modified or deleted since its etag was read",
        ),
    };
    if holds {
        return Ok(());
    }
    let refused = refusal("CONCURRENCY", message);
    let refused = with(refused, "document_id", &write.id);
    let refused = with(refused, "current_etag", current.unwrap_or_default());
    Err(Refusal { field: format!("writes[{place}].precondition"), ..refused })
}

fn put(
    entry: &Entry<'_>,
    ordinal: u32,
    id: &str,
    document: &PutDocument,
    old: Option<&Stored>,
    state: &mut Overlay<'_>,
) -> Result<DocumentResult, Error> {
    let record = DocumentRecord {
        collection: document.collection.clone(),
        json: document.json.clone(),
        revision: entry.index,
        ordinal,
        modified_unix_ms: entry.at.0,
    };
    let old_collection = old.map(|old| old.collection.as_str());
    if old_collection != Some(record.collection.as_str()) {
        leave_collection(id, old_collection, state)?;
        if !record.collection.is_empty() {
            state.put(&records::collection_key(&record.collection, id), Vec::new())?;
        }
    }
    replace(id, old, Some(record.encode_to_vec()), state)?;
    let etag = records::etag(records::database_of(state.space()), &record);
    Ok(DocumentResult { id: id.to_owned(), etag, deleted: false })
}

fn delete(
    id: &str,
    old: Option<&Stored>,
    state: &mut Overlay<'_>,
) -> Result<DocumentResult, Error> {
    let deleted = old.is_some();
    if let Some(stored) = old {
        leave_collection(id, Some(&stored.collection), state)?;
        replace(id, old, None, state)?;
    }
    Ok(DocumentResult { id: id.to_owned(), etag: String::new(), deleted })
}

fn leave_collection(
    id: &str,
    collection: Option<&str>,
    state: &mut Overlay<'_>,
) -> Result<(), Error> {
    if let Some(collection) = collection.filter(|collection| !collection.is_empty()) {
        state.delete(&records::collection_key(collection, id))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
