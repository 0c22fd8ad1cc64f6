//! Positions of changes in the log, and the etags and feed cursors that encode them.

use std::fmt::Write as _;

use rookery_base::names::DatabaseId;
use rookery_proto::log::v1::{DeletionRecord, DocumentRecord, ValueRecord, VersionRecord};
use rookery_state::results::Error;

/// The position of a change. No two changes in a database have the same position.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    /// The log index.
    pub index: u64,
    /// The number of the change within the log entry.
    pub ordinal: u32,
}

impl Position {
    /// Returns a position after all changes of a log entry.
    pub(super) fn end_of(index: u64) -> Self {
        Self { index, ordinal: u32::MAX }
    }

    /// Returns the etag. Database IDs are never reused, and each cluster starts them at a random number. The etag
    /// therefore cannot match in any other database.
    pub(super) fn etag(self, database: DatabaseId) -> String {
        // `format!` would start with no capacity, and grow several times.
        let mut etag = String::with_capacity(40);
        let _ = write!(etag, "{database}-{}-{}", self.index, self.ordinal); // A string accepts every write.
        etag
    }

    /// Parses an etag. Returns `None` if it is malformed or belongs to another database.
    pub(super) fn from_etag(database: DatabaseId, etag: &str) -> Option<Self> {
        let (index, ordinal) = etag.split_once('-')?.1.split_once('-')?;
        let position = Self { index: index.parse().ok()?, ordinal: ordinal.parse().ok()? };
        (position.etag(database) == etag).then_some(position)
    }

    /// Returns 12 bytes that sort in log order.
    pub(super) fn encode(self) -> Vec<u8> {
        [&self.index.to_be_bytes()[..], &self.ordinal.to_be_bytes()].concat()
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, Error> {
        let parts = bytes
            .split_first_chunk()
            .and_then(|(index, rest)| Some((*index, rest.try_into().ok()?)));
        let (index, ordinal) =
            parts.ok_or_else(|| Error::corrupt("position", "expected 12 bytes"))?;
        Ok(Self { index: u64::from_be_bytes(index), ordinal: u32::from_be_bytes(ordinal) })
    }
}

macro_rules! position_from {
    ($($record:ty),*) => {$(
        impl From<&$record> for Position {
            fn from(record: &$record) -> Self {
                Self { index: record.revision, ordinal: record.ordinal }
            }
        }
    )*};
}

position_from!(DocumentRecord, DeletionRecord, ValueRecord, VersionRecord);

/// A reader's progress in the change feed.
#[derive(Debug, Clone, Copy)]
pub(super) struct Cursor {
    /// The last position that the reader has passed.
    pub after: Position,
    /// The log index at which the reader began a full read, or 0. That reader never saw the documents that were deleted
    /// earlier, so it does not need their tombstones.
    pub start_index: u64,
}

impl Cursor {
    /// Returns the position after which the reader must see every deletion.
    pub(super) fn needs_deletions_after(self) -> Position {
        self.after.max(Position::end_of(self.start_index))
    }

    /// Encodes the cursor as an etag. Appends `.` and the start index if the reader has not passed that index yet.
    pub(super) fn encode(self, database: DatabaseId) -> String {
        let etag = self.after.etag(database);
        if self.after == self.needs_deletions_after() {
            etag
        } else {
            format!("{etag}.{}", self.start_index)
        }
    }

    /// Parses a cursor. Returns `None` if it is malformed or belongs to another database.
    pub(super) fn parse(database: DatabaseId, text: &str) -> Option<Self> {
        let (etag, start_index) = text.split_once('.').unwrap_or((text, "0"));
        Some(Self {
            after: Position::from_etag(database, etag)?,
            start_index: start_index.parse().ok()?,
        })
    }
}
