//! Builders for database requests and for the writes of a batch.

use std::time::UNIX_EPOCH;

use rookery_proto::document::v1::{
    AddToCounter, CheckWrite, DeleteValue, DeleteWrite, Patch, Precondition, PutValue, PutWrite,
    Write, patch::Change, precondition::Condition, write::Operation,
};

/// Builds a request for a database, as in `request!("sales", GetValueRequest { key: "lock" })`. Values are converted
/// with `into`, and omitted fields have their defaults.
#[macro_export]
macro_rules! request {
    ($database:expr, $request:ident { $($field:ident: $value:expr),* $(,)? }) => {{
        #[allow(clippy::needless_update)] // The caller may set every field.
        let request = $request {
            database: $database.to_string(),
            $($field: $value.into(),)*
            ..Default::default()
        };
        request
    }};
}

/// Stores a document and keeps its collection.
#[must_use]
pub fn put(id: &str, json: &str) -> Write {
    put_with(id, PutWrite { json: json.into(), ..Default::default() })
}

/// Stores a document in a collection.
#[must_use]
pub fn put_in(id: &str, collection: &str, json: &str) -> Write {
    let collection = Some(collection.to_owned());
    put_with(id, PutWrite { collection, json: json.into(), ..Default::default() })
}

/// Stores an empty document that expires.
#[must_use]
pub fn put_expiring(id: &str, expires_unix_ms: i64) -> Write {
    put_with(id, PutWrite { json: "{}".into(), expires_unix_ms, ..Default::default() })
}

/// Stores a document with the given metadata.
#[must_use]
pub fn put_with(id: &str, put: PutWrite) -> Write {
    write(id, Operation::Put(put))
}

/// Deletes a document.
#[must_use]
pub fn delete(id: &str) -> Write {
    write(id, Operation::Delete(DeleteWrite {}))
}

/// Checks a document. Add the precondition with [`if_etag`] or [`if_new`].
#[must_use]
pub fn check(id: &str) -> Write {
    write(id, Operation::Check(CheckWrite {}))
}

/// Applies a merge patch.
#[must_use]
pub fn merge_patch(id: &str, json: &str) -> Write {
    write(id, Operation::Patch(merge(json)))
}

/// Stores a compare-exchange value.
#[must_use]
pub fn put_value(key: &str, json: &str, expires_unix_ms: i64) -> Write {
    write(key, Operation::PutValue(PutValue { json: json.into(), expires_unix_ms }))
}

/// Deletes a compare-exchange value.
#[must_use]
pub fn delete_value(key: &str) -> Write {
    write(key, Operation::DeleteValue(DeleteValue {}))
}

/// Adds to a counter.
#[must_use]
pub fn add_to_counter(id: &str, name: &str, add: i64) -> Write {
    write(id, Operation::AddToCounter(AddToCounter { name: name.into(), add, delete: false }))
}

/// Deletes a counter.
#[must_use]
pub fn delete_counter(id: &str, name: &str) -> Write {
    write(id, Operation::AddToCounter(AddToCounter { name: name.into(), add: 0, delete: true }))
}

/// Requires the document or value to have this etag.
#[must_use]
pub fn if_etag(etag: &str, write: Write) -> Write {
    let condition = Some(Condition::Etag(etag.into()));
    Write { precondition: Some(Precondition { condition }), ..write }
}

/// Requires the document or value not to exist.
#[must_use]
pub fn if_new(write: Write) -> Write {
    let condition = Some(Condition::MustNotExist(true));
    Write { precondition: Some(Precondition { condition }), ..write }
}

/// Returns a merge patch (RFC 7396).
#[must_use]
pub fn merge(json: &str) -> Patch {
    Patch { change: Some(Change::MergePatch(json.into())), ..Default::default() }
}

/// Returns a JSON Patch (RFC 6902).
#[must_use]
pub fn operations(json: &str) -> Patch {
    Patch { change: Some(Change::JsonPatch(json.into())), ..Default::default() }
}

/// Returns the wall-clock time in Unix milliseconds.
#[must_use]
pub fn now_unix_ms() -> i64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as i64
}

fn write(id: &str, operation: Operation) -> Write {
    Write { id: id.into(), precondition: None, operation: Some(operation) }
}
