//! Applies a batch of writes: checks preconditions and the size limit, then stores documents, collection keys and counts.

use prost::Message as _;
use rookery_proto::log::v1::{
    DatabaseCommand, DatabaseOutcome, DocumentRecord, DocumentResult, DocumentWrite, PutDocument,
    Refusal, document_write,
};

use super::{
    records,
    writes::{self, Change},
};
use crate::{
    limits,
    names::DatabaseId,
    results::{Entry, Error, Stop, refusal, with},
    storage::Overlay,
};

/// Applies a validated batch. Nothing is written until all preconditions and the size limit have been checked.
pub(super) fn apply(
    entry: &Entry<'_>,
    command: &DatabaseCommand,
    size_bytes_max: u64,
    state: &mut Overlay<'_>,
) -> Result<DatabaseOutcome, Stop> {
    let database = records::database_of(state.space());
    let mut changes = Vec::with_capacity(command.writes.len());
    // A batch of small writes can replace gigabytes of documents, so the old documents cannot always be kept in memory.
    let mut memory = limits::BATCH_BYTES_MAX;
    for (place, write) in command.writes.iter().enumerate() {
        let bytes = state.get(&records::document_key(&write.id))?;
        let record = bytes.as_deref().map(records::decode).transpose()?;
        precondition(place, write, database, record.as_ref())?;
        let change = writes::known(entry.index, write)?
            .prepare(record.as_ref())
            .map_err(|refusal| writes::in_batch(place, refusal))?;
        let old = bytes.zip(record).map(|(bytes, record)| PreviousDocument {
            collection: record.collection,
            json_bytes: record.json.len() as u64,
            bytes: memory.checked_sub(bytes.len()).map(|rest| {
                memory = rest;
                bytes
            }),
        });
        changes.push((change, old));
    }
    let mut recount = records::Recount::default();
    for (change, old) in &changes {
        if let Change::Store(document) = change {
            recount.add(&document.collection, document.json.len() as u64)?;
        }
        if let Some(old) = old {
            recount.remove(&old.collection, old.json_bytes)?;
        }
    }
    recount.check_limit(state, size_bytes_max)?;
    let mut results = Vec::with_capacity(command.writes.len());
    for ((ordinal, write), (change, old)) in (0..).zip(&command.writes).zip(&changes) {
        let result = match change {
            Change::Store(document) => {
                put(entry, ordinal, &write.id, document, old.as_ref(), state)?
            }
            Change::Delete => delete(&write.id, old.as_ref(), state)?,
        };
        results.push(result);
    }
    recount.write(state)?;
    Ok(DatabaseOutcome { results })
}

/// A document that was stored before the batch.
struct PreviousDocument {
    collection: String,
    json_bytes: u64,
    /// The whole record; `None` if the batch's old documents use too much memory. In that case the record is read
    /// again.
    bytes: Option<Vec<u8>>,
}

/// Stores `record` as the document, or deletes the document if `record` is `None`.
fn replace(
    id: &str,
    old: Option<&PreviousDocument>,
    record: Option<Vec<u8>>,
    state: &mut Overlay<'_>,
) -> Result<(), Error> {
    let key = records::document_key(id);
    let read_again = match old {
        Some(PreviousDocument { bytes: None, .. }) => state.get(&key)?,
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
    old: Option<&PreviousDocument>,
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
    old: Option<&PreviousDocument>,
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
