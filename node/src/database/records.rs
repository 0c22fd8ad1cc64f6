//! Keys of a database's records inside its keyspace, and functions to read and write them.
//!
//! | key | value |
//! | --- | --- |
//! | `10` ID | `DocumentRecord` |
//! | `11` length of collection (1 byte) collection ID | empty; only for documents with a collection |
//! | `12` | [`Size`] of the database: number of documents, their bytes; 8 bytes each, big endian |
//! | `13` collection | [`Size`] of a collection that has documents; the empty name is for documents without a collection |
//!
//! The last component of a key has no length prefix, so documents are sorted bytewise by ID. All earlier components
//! have one, so the keys of different collections never mix. `00` to `0f` belong to the layer above (applied position,
//! membership), `70` and `71` to [`crate::results`].

use std::collections::BTreeMap;

use prost::Message as _;
use rookery_proto::{document::v1::Document, log::v1::DocumentRecord};

use crate::{
    limits,
    names::DatabaseId,
    results::{Error, Stop, refusal},
    storage::{Overlay, Space},
};

/// The first byte of each kind of key. The compiler rejects two variants with the same value.
#[repr(u8)]
enum Prefix {
    Document = 0x10,
    ByCollection = 0x11,
    Size = 0x12,
    CollectionSize = 0x13,
}

pub(super) const DOCUMENT: u8 = Prefix::Document as u8;
pub(super) const BY_COLLECTION: u8 = Prefix::ByCollection as u8;
pub(super) const SIZE: u8 = Prefix::Size as u8;
pub(super) const COLLECTION_SIZE: u8 = Prefix::CollectionSize as u8;

/// A document count and the total size of those documents.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Size {
    /// Number of documents.
    pub documents: u64,
    /// Total JSON size in bytes, excluding IDs, collection names and metadata.
    pub bytes: u64,
}

impl Size {
    /// Returns the size that counts against the database size limit. It includes a fixed amount for the ID, the
    /// collection and the metadata of each document, so that many tiny documents cannot fill a disk.
    #[must_use]
    pub fn counted_bytes(self) -> u64 {
        let rest = self.documents.saturating_mul(limits::DOCUMENT_OVERHEAD_BYTES);
        self.bytes.saturating_add(rest)
    }

    /// Returns the size of one document with this many bytes of JSON.
    pub(super) fn of_one(bytes: u64) -> Self {
        Self { documents: 1, bytes }
    }

    /// Adds two sizes; `None` on overflow.
    pub(super) fn plus(self, other: Self) -> Option<Self> {
        Some(Self {
            documents: self.documents.checked_add(other.documents)?,
            bytes: self.bytes.checked_add(other.bytes)?,
        })
    }

    /// Subtracts a size; `None` if `other` is larger.
    pub(super) fn minus(self, other: Self) -> Option<Self> {
        Some(Self {
            documents: self.documents.checked_sub(other.documents)?,
            bytes: self.bytes.checked_sub(other.bytes)?,
        })
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, Error> {
        let number = |half: &[u8]| half.try_into().map(u64::from_be_bytes);
        let (documents, size) = bytes.split_at_checked(8).unwrap_or_default();
        match (number(documents), number(size)) {
            (Ok(documents), Ok(bytes)) => Ok(Self { documents, bytes }),
            (Err(_), _) | (_, Err(_)) => Err(Error::corrupt("size", "expected 16 bytes")),
        }
    }

    fn encode(self) -> Vec<u8> {
        [self.documents.to_be_bytes(), self.bytes.to_be_bytes()].concat()
    }
}

/// The number and size of the documents that a batch adds and removes, by collection. The new sizes are written once
/// per batch, not per write. A batch has at most `limits::BATCH_WRITES_MAX` writes.
#[derive(Debug, Default)]
pub(super) struct Recount<'b>(BTreeMap<&'b str, Change>);

/// A change in size, stored as two sums instead of a difference because sizes are unsigned.
#[derive(Debug, Default)]
struct Change {
    added: Size,
    removed: Size,
}

impl Change {
    fn is_none(&self) -> bool {
        self.added == self.removed
    }
}

impl<'b> Recount<'b> {
    /// Counts a document that the batch stores.
    pub(super) fn add(&mut self, collection: &'b str, bytes: u64) -> Result<(), Error> {
        let change = self.0.entry(collection).or_default();
        sum(&mut change.added, Size::of_one(bytes))
    }

    /// Counts a document that the batch replaces or deletes.
    pub(super) fn remove(&mut self, collection: &'b str, bytes: u64) -> Result<(), Error> {
        let change = self.0.entry(collection).or_default();
        sum(&mut change.removed, Size::of_one(bytes))
    }

    /// Refuses a batch that grows the database beyond its limit; 0 means no limit. Batches that do not grow it
    /// are always allowed.
    pub(super) fn check_limit(&self, state: &Overlay<'_>, bytes_max: u64) -> Result<(), Stop> {
        if bytes_max == 0 {
            return Ok(());
        }
        let mut all = Change::default();
        for change in self.0.values() {
            sum(&mut all.added, change.added)?;
            sum(&mut all.removed, change.removed)?;
        }
        let (added, removed) = (all.added.counted_bytes(), all.removed.counted_bytes());
        if added <= removed {
            return Ok(());
        }
        let stored = size(state.get(&[SIZE])?.as_deref())?.counted_bytes();
        let after = stored.saturating_add(added).saturating_sub(removed);
        if after <= bytes_max {
            return Ok(());
        }
        let message = format!(
            "the database is full: this write would grow it from {stored} to {after} bytes, but its size limit is \
             {bytes_max}; delete documents, or ask an Operator to raise the limit"
        );
        Err(refusal("DATABASE_FULL", message).into())
    }

    /// Writes the new sizes. Deletes the record of an empty collection.
    pub(super) fn write(self, state: &mut Overlay<'_>) -> Result<(), Error> {
        let mut all = Change::default();
        for (collection, change) in self.0 {
            sum(&mut all.added, change.added)?;
            sum(&mut all.removed, change.removed)?;
            resize(state, &collection_size_key(collection), &change)?;
        }
        resize(state, &[SIZE], &all)
    }
}

fn sum(to: &mut Size, size: Size) -> Result<(), Error> {
    *to = to.plus(size).ok_or_else(|| Error::corrupt("size", "the counter overflowed"))?;
    Ok(())
}

fn resize(state: &mut Overlay<'_>, key: &[u8], change: &Change) -> Result<(), Error> {
    if change.is_none() {
        return Ok(());
    }
    let old = state.get(key)?;
    let mut size = size(old.as_deref())?;
    sum(&mut size, change.added)?;
    let left = size.minus(change.removed).ok_or_else(|| {
        Error::corrupt("size", "subtracting the deleted documents gives a negative total")
    })?;
    let new = (left != Size::default()).then(|| left.encode());
    state.replace(key, old.as_deref(), new);
    Ok(())
}

/// Decodes a size record. A missing record counts as zero.
pub(super) fn size(record: Option<&[u8]>) -> Result<Size, Error> {
    record.map_or(Ok(Size::default()), Size::decode)
}

/// Returns the key of a collection's size record. It is also the lower bound for all names that start with
/// `collection`.
pub(super) fn collection_size_key(collection: &str) -> Vec<u8> {
    [&[COLLECTION_SIZE], collection.as_bytes()].concat()
}

/// Returns the key of a document. It is also the lower bound for all IDs that start with `id`.
pub(crate) fn document_key(id: &str) -> Vec<u8> {
    [&[DOCUMENT], id.as_bytes()].concat()
}

/// Returns a document's key in the collection index.
pub(crate) fn collection_key(collection: &str, id: &str) -> Vec<u8> {
    let mut key = collection_prefix(collection);
    key.extend_from_slice(id.as_bytes());
    key
}

/// Returns the common prefix of a collection's keys. `CollectionName::parse` limits names to 128 bytes.
pub(crate) fn collection_prefix(collection: &str) -> Vec<u8> {
    let length = u8::try_from(collection.len()).unwrap_or(u8::MAX);
    [&[BY_COLLECTION, length], collection.as_bytes()].concat()
}

/// Returns the first key after all keys with this prefix; `None` if there is no such key.
pub(crate) fn after_prefix(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte != u8::MAX)?;
    let mut end = prefix.get(..=last)?.to_vec();
    *end.last_mut()? += 1;
    Some(end)
}

pub(super) fn decode(bytes: &[u8]) -> Result<DocumentRecord, Error> {
    DocumentRecord::decode(bytes).map_err(|e| Error::corrupt("document", e))
}

/// Returns the etag of a document. It changes with every write. A later database with the same name never has the same
/// etags, because database IDs are not reused.
pub(super) fn etag(database: DatabaseId, record: &DocumentRecord) -> String {
    format!("{database}-{}-{}", record.revision, record.ordinal)
}

/// Returns the database whose documents are stored in a keyspace.
pub(super) fn database_of(space: Space) -> DatabaseId {
    DatabaseId(space.group.0)
}

/// Converts a record to the document that clients see.
pub(super) fn document(database: DatabaseId, id: String, record: DocumentRecord) -> Document {
    Document {
        id,
        etag: etag(database, &record),
        collection: record.collection,
        json: record.json,
        revision: record.revision,
        modified_unix_ms: record.modified_unix_ms,
    }
}
