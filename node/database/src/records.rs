//! The keys of a database's records, and typed access to them.
//!
//! | key | value |
//! | --- | --- |
//! | `10` ID | `DocumentRecord` |
//! | `11` length (1 byte), collection, ID | empty; only for documents with a collection |
//! | `12` | number of documents and their JSON bytes; 8 bytes each |
//! | `12 01` | the same for old versions, values, counters and ID prefixes, and for what waits for deletion; then the number of remembered deletions |
//! | `13` collection | like `12`, for one collection; the empty name is for documents without a collection |
//! | `14` ID | `DeletionRecord` |
//! | `15` | position of the newest change that was pruned |
//! | `15` position (12 bytes), kind | `ChangeRecord` |
//! | `16` kind, time (8 bytes), item | due list; empty |
//! | `16` | `DueFloorsRecord` |
//! | `17` prefix | last generated or reserved number |
//! | `18` length (2 bytes), ID, number (8 bytes), `00` or `01` | `VersionRecord`, or the JSON of that version |
//! | `19` ID | `HistoryRecord` |
//! | `1a` | `SettingsRecord` |
//! | `1b` name | `SubscriptionRecord` |
//! | `1c` | `OperationsRecord` |
//! | `1c` ID (8 bytes), nothing or `01` | `OperationRecord`, or the `StartOperation` of an active operation |
//! | `1d` key | `ValueRecord` |
//! | `1e` ID | `CountersRecord` |
//! | `1f 00` content ID (16 bytes) | `ContentRecord` |
//! | `1f 01` content ID, number (4 bytes) | a chunk of an attachment |
//! | `21` collection | `IndexesRecord` |
//! | `22` index ID (4 bytes) | `IndexRemovalRecord` |
//! | `23` index ID, components, ID | length of the document ID (2 bytes) |
//! | `24` index ID, components | `GroupRecord` |
//! | `30` length (2 bytes), ID, number (8 bytes) | `LosingVersionRecord` |
//! | `32` source | `SourceRecord` |
//! | `33` ID | `ConflictRecord` |
//! | `34` task ID (8 bytes) | `FailedDocumentsRecord` |
//! | `3b` index (8 bytes) | the index at which the log continued after a recovery (8 bytes) |
//!
//! Numbers in keys are big endian. The last component of a key has no length prefix, so records are sorted bytewise by
//! it. `00` to `0f` belong to the layer above (applied position, membership), `70` to `7f` to [`rookery_state::results`].

use std::ops::{Bound, ControlFlow};

use prost::Message;
use rookery_base::names::DatabaseId;
use rookery_proto::{document::v1::Document, log::v1::DocumentRecord};
use rookery_state::{
    results::Error,
    storage::{self, Overlay, Read, Space},
};

use super::position::Position;

/// The first byte of each kind of key. The compiler rejects two variants with the same value.
#[derive(Clone, Copy)]
#[repr(u8)]
pub(super) enum Prefix {
    Document = 0x10,
    ByCollection = 0x11,
    Size = 0x12,
    CollectionSize = 0x13,
    Tombstone = 0x14,
    Change = 0x15,
    Due = 0x16,
    LastNumber = 0x17,
    Version = 0x18,
    History = 0x19,
    Settings = 0x1a,
    Subscription = 0x1b,
    Operation = 0x1c,
    Value = 0x1d,
    Counters = 0x1e,
    Attachment = 0x1f,
    Indexes = 0x21,
    IndexRemoval = 0x22,
    IndexEntry = 0x23,
    IndexGroup = 0x24,
    LosingVersion = 0x30,
    Source = 0x32,
    Conflict = 0x33,
    FailedDocuments = 0x34,
    Gap = 0x3b,
}

// The store does not seal these two kinds of records.
const _: () = {
    let [list, entry] = storage::KEY_ONLY_PREFIXES;
    assert!(list == Prefix::ByCollection as u8 && entry == Prefix::IndexEntry as u8);
};

impl Prefix {
    pub(super) fn key(self, rest: impl AsRef<[u8]>) -> Vec<u8> {
        [&[self as u8], rest.as_ref()].concat()
    }

    /// Returns the first ID or name after `after` that has a record of this kind.
    pub(super) fn next_name(
        self,
        state: &impl Records,
        after: &str,
    ) -> Result<Option<String>, Error> {
        let mut name = None;
        state.each(&self.key(""), &self.key(format!("{after}\0")), |key, _| {
            name = Some(name_in(key)?);
            Ok(ControlFlow::Break(()))
        })?;
        Ok(name)
    }
}

pub(super) const DOCUMENT: u8 = Prefix::Document as u8;
pub(super) const BY_COLLECTION: u8 = Prefix::ByCollection as u8;
pub(super) const COLLECTION_SIZE: u8 = Prefix::CollectionSize as u8;

type Visitor<'a> = dyn FnMut(&[u8], Vec<u8>) -> ControlFlow<()> + 'a;

/// Read access to the records of one database, shared by `apply` and by client reads.
pub(super) trait Records {
    fn database(&self) -> DatabaseId;

    fn bytes(&self, key: &[u8]) -> storage::Result<Option<Vec<u8>>>;

    fn range(&self, from: &[u8], to: Bound<&[u8]>, visit: &mut Visitor<'_>) -> storage::Result<()>;

    /// Reads and decodes a record.
    fn record<M: Message + Default>(&self, key: &[u8]) -> Result<Option<M>, Error> {
        self.bytes(key)?.as_deref().map(parse).transpose()
    }

    /// Visits the records whose key starts with `prefix`, beginning at the key `from`. Returns true if it reached the
    /// end, and false if `visit` stopped it.
    fn each(
        &self,
        prefix: &[u8],
        from: &[u8],
        mut visit: impl FnMut(&[u8], Vec<u8>) -> Result<ControlFlow<()>, Error>,
    ) -> Result<bool, Error> {
        let end = after_prefix(prefix);
        if end.as_deref().is_some_and(|end| from >= end) {
            return Ok(true);
        }
        let to = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let mut last = Ok(ControlFlow::Continue(()));
        self.range(from.max(prefix), to, &mut |key, value| {
            last = visit(key, value);
            *last.as_ref().unwrap_or(&ControlFlow::Break(()))
        })?;
        Ok(last?.is_continue())
    }
}

impl Records for Overlay<'_> {
    fn database(&self) -> DatabaseId {
        database_of(self.space())
    }

    fn bytes(&self, key: &[u8]) -> storage::Result<Option<Vec<u8>>> {
        self.get(key)
    }

    fn range(&self, from: &[u8], to: Bound<&[u8]>, visit: &mut Visitor<'_>) -> storage::Result<()> {
        self.scan(from, to, visit)
    }
}

/// The records of one database in the store, or in a view of it.
pub(super) struct Keyspace<'a> {
    pub read: &'a dyn Read,
    pub space: Space,
}

impl Records for Keyspace<'_> {
    fn database(&self) -> DatabaseId {
        database_of(self.space)
    }

    fn bytes(&self, key: &[u8]) -> storage::Result<Option<Vec<u8>>> {
        self.read.get(self.space, key)
    }

    fn range(&self, from: &[u8], to: Bound<&[u8]>, visit: &mut Visitor<'_>) -> storage::Result<()> {
        self.read.scan(self.space, from, to, visit)
    }
}

/// Returns the key of a collection's size record. It is also the lower bound for all names that start with
/// `collection`.
pub fn collection_size_key(collection: &str) -> Vec<u8> {
    [&[COLLECTION_SIZE], collection.as_bytes()].concat()
}

/// Returns the key of a document. It is also the lower bound for all IDs that start with `id`.
pub fn document_key(id: &str) -> Vec<u8> {
    [&[DOCUMENT], id.as_bytes()].concat()
}

/// Returns a document's key in the collection index.
pub(crate) fn collection_key(collection: &str, id: &str) -> Vec<u8> {
    let length = u8::try_from(collection.len()).unwrap_or(u8::MAX);
    [&[BY_COLLECTION, length], collection.as_bytes(), id.as_bytes()].concat()
}

/// Returns the common prefix of a collection's keys. `CollectionName::parse` limits names to 128 bytes.
pub fn collection_prefix(collection: &str) -> Vec<u8> {
    collection_key(collection, "")
}

/// Returns the first key after all keys with this prefix; `None` if there is no such key.
pub(crate) fn after_prefix(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte != u8::MAX)?;
    let mut end = prefix.get(..=last)?.to_vec();
    *end.last_mut()? += 1;
    Some(end)
}

pub(super) fn parse<M: Message + Default>(bytes: &[u8]) -> Result<M, Error> {
    M::decode(bytes).map_err(|e| Error::corrupt("record", e))
}

pub(super) fn decode(bytes: &[u8]) -> Result<DocumentRecord, Error> {
    DocumentRecord::decode(bytes).map_err(|e| Error::corrupt("document", e))
}

/// Decodes an ID or a name that is part of a key.
pub(super) fn text(bytes: &[u8]) -> Result<String, Error> {
    String::from_utf8(bytes.to_vec())
        .map_err(|_| Error::corrupt("key", "the key is not valid UTF-8"))
}

/// Returns the ID or name that follows the [`Prefix`] of a key.
pub(super) fn name_in(key: &[u8]) -> Result<String, Error> {
    text(key.get(1..).unwrap_or_default())
}

/// Returns the error for a dangling reference to a record.
pub(super) fn missing(what: &'static str) -> Error {
    Error::corrupt(what, "another record refers to it, but it does not exist")
}

/// Returns the database whose documents are stored in a keyspace.
pub(super) fn database_of(space: Space) -> DatabaseId {
    DatabaseId(space.group.0)
}

/// Converts a record to the document that clients see.
pub(super) fn document(database: DatabaseId, id: String, record: DocumentRecord) -> Document {
    Document {
        id,
        etag: Position::from(&record).etag(database),
        collection: record.collection,
        json: record.json,
        revision: record.revision,
        modified_unix_ms: record.modified_unix_ms,
        created_unix_ms: record.created_unix_ms,
        expires_unix_ms: record.expires_unix_ms,
        refresh_unix_ms: record.refresh_unix_ms,
        conflicted: record.conflicted,
        attachments: super::attachments::describe(record.attachments),
    }
}
