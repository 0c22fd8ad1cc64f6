//! Size accounting: document counts by collection, and the size limit of the database.

use std::collections::BTreeMap;

use prost::Message as _;
use rookery_proto::{Reason, document::v1::VectorPart, refusal::refusal};
use rookery_state::{
    results::{self, Error, Stop},
    storage::{Overlay, Read, Space},
};

use super::{
    records::{self, Prefix},
    settings::Settings,
};
use crate::limits;

/// The key of the total size of all documents.
pub(super) const DOCUMENTS: &[u8] = &[Prefix::Size as u8];
/// The key of [`Others`].
pub(super) const OTHERS: &[u8] = &[Prefix::Size as u8, 1];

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

    /// Like [`Size::of_one`], for a record that is stored under an ID.
    pub(super) fn with_id(id: &str, bytes: u64) -> Self {
        Self::of_one(bytes.saturating_add(metadata_bytes(id, "", &[])))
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

/// Returns the counted size of the metadata that the fixed amount for each document does not cover.
pub(super) fn metadata_bytes(id: &str, collection: &str, vector: &[VectorPart]) -> u64 {
    let names = (id.len() + collection.len()).saturating_sub(limits::NAME_BYTES_COVERED) as u64;
    names * limits::NAME_COPIES + vector.iter().map(|part| part.encoded_len() as u64).sum::<u64>()
}

/// The totals of everything except documents. They share a record, so that a put checks all limits with one lookup.
#[derive(Default, PartialEq)]
struct Others {
    /// Old versions, attachments, values, counters and ID prefixes. Each of them counts like a document.
    size: Size,
    /// Hidden versions and discarded attachments, which the due list has not deleted yet.
    garbage: Size,
    /// Number of tombstones and `LEFT_COLLECTION` entries, weighted by [`deletion_weight`].
    deletions: u64,
}

impl Others {
    fn decode(record: Option<&[u8]>) -> Result<Self, Error> {
        let Some(record) = record else { return Ok(Self::default()) };
        let malformed = || Error::corrupt("size", "expected 40 bytes");
        let (sizes, deletions) = record.split_last_chunk().ok_or_else(malformed)?;
        let (size, garbage) = sizes.split_at_checked(16).ok_or_else(malformed)?;
        Ok(Self {
            size: Size::decode(size)?,
            garbage: Size::decode(garbage)?,
            deletions: u64::from_be_bytes(*deletions),
        })
    }

    fn encode(&self) -> Vec<u8> {
        [self.size.encode(), self.garbage.encode(), self.deletions.to_be_bytes().to_vec()].concat()
    }

    fn counted_bytes_with_documents(&self, state: &impl records::Records) -> Result<u64, Error> {
        let documents = size(state.bytes(DOCUMENTS)?.as_deref())?;
        Ok(documents.counted_bytes().saturating_add(self.size.counted_bytes()))
    }
}

/// The size changes of one log entry. They are written once, at the end of the entry.
#[derive(Debug, Default)]
pub(super) struct Recount {
    collections: BTreeMap<String, Change>,
    /// The change to [`Others::size`].
    pub others: Change,
    /// The change to [`Others::garbage`].
    pub garbage: Change,
    /// The change to [`Others::deletions`].
    pub deletions: i64,
    /// Whether the entry uses a new ID or leaves a collection. A delete only replaces an entry of the change list.
    pub grows_change_list: bool,
}

/// A change in size, stored as two sums instead of a difference because sizes are unsigned.
#[derive(Debug, Default)]
pub(super) struct Change {
    added: Size,
    removed: Size,
}

impl Change {
    pub(super) fn add(&mut self, size: Size) -> Result<(), Error> {
        sum(&mut self.added, size)
    }

    pub(super) fn remove(&mut self, size: Size) -> Result<(), Error> {
        sum(&mut self.removed, size)
    }

    fn is_zero(&self) -> bool {
        self.added == self.removed
    }

    fn apply_to(&self, mut size: Size) -> Result<Size, Error> {
        sum(&mut size, self.added)?;
        size.minus(self.removed).ok_or_else(|| {
            Error::corrupt("size", "subtracting the deleted documents gives a negative total")
        })
    }

    fn merge(&mut self, other: &Self) -> Result<(), Error> {
        self.add(other.added)?;
        self.remove(other.removed)
    }
}

impl Recount {
    pub(super) fn collection(&mut self, name: &str) -> &mut Change {
        self.collections.entry(name.to_owned()).or_default()
    }

    /// Moves versions that readers no longer see to the garbage.
    pub(super) fn hide(&mut self, size: Size) -> Result<(), Error> {
        self.others.remove(size)?;
        self.garbage.add(size)
    }

    /// Writes the new sizes, and deletes the records of empty collections. Refuses an entry that grows the database
    /// beyond `bytes_max`; 0 means no limit.
    pub(super) fn write(self, state: &mut Overlay<'_>, bytes_max: u64) -> Result<(), Stop> {
        let mut total = Change::default();
        for (collection, change) in &self.collections {
            total.merge(change)?;
            // The cache would hide the cost of reading the sizes of many collections.
            resize(
                state,
                &records::collection_size_key(collection),
                change,
                self.collections.len() == 1,
            )?;
        }
        resize(state, DOCUMENTS, &total, true)?;
        self.write_others(state)?;
        let replaces_versions = total.added.documents > 0 && self.garbage.added.documents > 0;
        total.merge(&self.others)?;
        let growth = total.added.counted_bytes().saturating_sub(total.removed.counted_bytes());
        if bytes_max == 0 || (growth == 0 && !self.grows_change_list && !replaces_versions) {
            return Ok(());
        }
        let others = Others::decode(state.get_cached(OTHERS)?.as_deref())?;
        if self.grows_change_list && !Settings::load_cached(state)?.may_prune_early() {
            check_deletions(others.deletions, bytes_max)?;
        }
        if replaces_versions || growth > 0 {
            // Its own garbage does not count against an entry, because no wait would remove that.
            check_garbage(others.garbage.minus(self.garbage.added).unwrap_or_default(), bytes_max)?;
        }
        let documents = size(state.get_cached(DOCUMENTS)?.as_deref())?;
        let after = documents.counted_bytes().saturating_add(others.size.counted_bytes());
        if growth == 0 || after <= bytes_max {
            return Ok(());
        }
        let before = after.saturating_sub(growth);
        let message = format!(
            "the database is full: this write would grow it from {before} to {after} bytes, but its size limit is \
             {bytes_max}; delete documents and their revisions, or ask an Operator to raise the limit"
        );
        Err(refusal(Reason::DatabaseFull, message).into())
    }

    fn write_others(&self, state: &mut Overlay<'_>) -> Result<(), Error> {
        if self.others.is_zero() && self.garbage.is_zero() && self.deletions == 0 {
            return Ok(());
        }
        let old = state.get_cached(OTHERS)?;
        let Others { size, garbage, deletions } = Others::decode(old.as_deref())?;
        let deletions = deletions
            .checked_add_signed(self.deletions)
            .ok_or_else(|| Error::corrupt("size", "the number of deletions is out of range"))?;
        let new = Others {
            size: self.others.apply_to(size)?,
            garbage: self.garbage.apply_to(garbage)?,
            deletions,
        };
        state.replace(OTHERS, old.as_deref(), (new != Others::default()).then(|| new.encode()));
        Ok(())
    }
}

/// Slows down writers that replace data faster than the due list deletes it.
fn check_garbage(garbage: Size, bytes_max: u64) -> Result<(), Stop> {
    if garbage.counted_bytes() <= bytes_max.max(limits::GARBAGE_BYTES_ALLOWED_MIN) {
        return Ok(());
    }
    let why = "the database is still deleting old versions and attachments, which take more than its size limit; \
               wait a few seconds, then send the write with a new request ID";
    Err(refusal(Reason::DatabaseFull, why).into())
}

/// Returns how many deletions a tombstone or a `LEFT_COLLECTION` entry counts as.
pub(super) fn deletion_weight(id: &str, collection: &str, vector: &[VectorPart]) -> i64 {
    1 + (metadata_bytes(id, collection, vector) / limits::DOCUMENT_OVERHEAD_BYTES).cast_signed()
}

/// Returns the weighted number of deletions that the change feed remembers.
pub(super) fn deletions(state: &impl records::Records) -> Result<u64, Error> {
    Ok(Others::decode(state.bytes(OTHERS)?.as_deref())?.deletions)
}

/// Allows as many deletions as the database can hold documents, so that emptying a full database prunes none of them.
/// 0 means no limit.
pub(super) fn deletions_max(bytes_max: u64) -> u64 {
    match bytes_max {
        0 => 0,
        _ => (bytes_max / limits::DOCUMENT_OVERHEAD_BYTES).max(limits::DELETIONS_ALLOWED_MIN),
    }
}

/// Refuses more deletions in a database that merges. If it forgot one early, a late version could revive the document.
fn check_deletions(deletions: u64, bytes_max: u64) -> Result<(), Stop> {
    let max = deletions_max(bytes_max);
    if deletions <= max {
        return Ok(());
    }
    let message = format!(
        "the database is full: its size limit allows the change feed to remember {max} deletions and collection \
         changes, and a database that merges with others must not forget them early; keep tombstones \
         for a shorter time, allow early pruning, or ask an Operator to raise the limit"
    );
    Err(rookery_proto::refusal::with(refusal(Reason::DatabaseFull, message), "deletions_max", max)
        .into())
}

/// Estimates the size of the whole state, including what has a limit of its own.
///
/// # Errors
/// Fails if a record cannot be read.
pub fn state_bytes(read: &dyn Read, space: Space) -> Result<u64, Error> {
    let others = Others::decode(read.get(space, OTHERS)?.as_deref())?;
    let parts = [
        others.counted_bytes_with_documents(&records::Keyspace { read, space })?,
        others.garbage.counted_bytes(),
        others.deletions.saturating_mul(limits::DOCUMENT_OVERHEAD_BYTES),
        results::counted_bytes(read, space)?,
    ];
    Ok(parts.into_iter().fold(0, u64::saturating_add))
}

/// Returns the size to which the limit of the database applies.
pub(super) fn counted_bytes(state: &impl records::Records) -> Result<u64, Error> {
    Others::decode(state.bytes(OTHERS)?.as_deref())?.counted_bytes_with_documents(state)
}

/// Returns whether the stored number of deletions equals the number that waits to be pruned.
#[cfg(any(test, feature = "testing"))]
pub(crate) fn deletions_are_counted(records: &BTreeMap<Vec<u8>, Vec<u8>>) -> bool {
    let prefix = [Prefix::Due as u8, super::due::Kind::Tombstone as u8];
    let weight = |key: &Vec<u8>| {
        let key = key.get(10..)?;
        let change =
            rookery_proto::log::v1::ChangeRecord::decode(records.get(key)?.as_slice()).ok()?;
        let mut vector = Vec::new();
        if key.last() == Some(&(rookery_proto::document::v1::ChangeKind::Deleted as u8)) {
            let tombstone = records.get(&Prefix::Tombstone.key(&change.id))?.as_slice();
            vector = rookery_proto::log::v1::DeletionRecord::decode(tombstone).ok()?.vector;
        }
        Some(deletion_weight(&change.id, &change.collection, &vector).cast_unsigned())
    };
    let waiting: Option<u64> =
        records.keys().filter(|key| key.starts_with(&prefix)).map(weight).sum();
    let others = Others::decode(records.get(OTHERS).map(Vec::as_slice));
    others.is_ok_and(|it| Some(it.deletions) == waiting)
}

fn sum(to: &mut Size, size: Size) -> Result<(), Error> {
    *to = to.plus(size).ok_or_else(|| Error::corrupt("size", "the counter overflowed"))?;
    Ok(())
}

fn resize(
    state: &mut Overlay<'_>,
    key: &[u8],
    change: &Change,
    is_cached: bool,
) -> Result<(), Error> {
    if change.is_zero() {
        return Ok(());
    }
    let old = if is_cached { state.get_cached(key)? } else { state.get(key)? };
    let left = change.apply_to(size(old.as_deref())?)?;
    let new = (left != Size::default()).then(|| left.encode());
    state.replace(key, old.as_deref(), new);
    Ok(())
}

/// Decodes a size record. A missing record counts as zero.
pub(crate) fn size(record: Option<&[u8]>) -> Result<Size, Error> {
    record.map_or(Ok(Size::default()), Size::decode)
}
