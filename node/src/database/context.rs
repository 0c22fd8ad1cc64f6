//! The working state of one log entry while it is applied.

use std::collections::{BTreeMap, BTreeSet};

use rookery_proto::log::v1::Refusal;

use super::{
    check::over_limit, indexes::Maintenance, position::Position, records::Records as _,
    settings::Settings, sizes::Recount,
};
use crate::{
    limits,
    results::{Author, Entry, Error},
    storage::Overlay,
};

pub(super) struct Context<'a, 's> {
    pub state: &'a mut Overlay<'s>,
    pub settings: Settings,
    pub sizes: Recount,
    pub indexes: Maintenance,
    /// The log index of the entry.
    pub index: u64,
    /// The time of the entry, in milliseconds since 1970.
    pub now: i64,
    /// The thumbprint of the author. Empty if the node itself is the author.
    pub author: Vec<u8>,
    /// How many more bytes the patches of this entry may process.
    pub patch_budget_bytes: usize,
    /// How many more bytes this entry may copy to or from histories.
    pub history_budget_bytes: usize,
    /// The explicit IDs in the batch. Generated IDs must not collide with them. Filled only if the batch generates an
    /// ID.
    pub batch_ids: BTreeSet<String>,
    /// Caches the positions of documents, so that updating several counters reads their document only once.
    pub document_positions: BTreeMap<String, Option<Position>>,
    read_bytes: usize,
    next_ordinal: u32,
}

impl<'a, 's> Context<'a, 's> {
    pub(super) fn new(entry: &Entry<'_>, state: &'a mut Overlay<'s>) -> Result<Self, Error> {
        Ok(Self {
            settings: Settings::load_cached(state)?,
            state,
            sizes: Recount::default(),
            indexes: Maintenance::default(),
            index: entry.index,
            now: entry.at.0,
            author: match entry.author {
                Author::Certificate(thumbprint) => thumbprint.as_bytes().to_vec(),
                Author::Node(_) => Vec::new(),
            },
            patch_budget_bytes: limits::PATCH_WORK_BYTES_MAX,
            history_budget_bytes: limits::HISTORY_COPY_BYTES_MAX,
            batch_ids: BTreeSet::new(),
            document_positions: BTreeMap::new(),
            read_bytes: 0,
            next_ordinal: 0,
        })
    }

    /// Reads a record that may be large, and counts its size for [`Context::check_reads`].
    pub(super) fn read(&mut self, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let record = self.state.get(key)?;
        self.read_bytes += record.as_ref().map_or(0, Vec::len);
        Ok(record)
    }

    /// Refuses a command that has read too much. Without a limit, a small batch could read gigabytes.
    pub(super) fn check_reads(&self) -> Result<(), Refusal> {
        let max = limits::COMMAND_READ_BYTES_MAX;
        if self.read_bytes <= max {
            return Ok(());
        }
        let why = format!("this request would read more than {max} bytes of stored data; split it");
        Err(over_limit("", why))
    }

    /// Allocates the position of the next change.
    pub(super) fn next_position(&mut self) -> Position {
        let ordinal = self.next_ordinal;
        self.next_ordinal += 1;
        Position { index: self.index, ordinal }
    }

    pub(super) fn etag(&self, position: Position) -> String {
        position.etag(self.state.database())
    }

    /// Returns whether an expiry time has passed. 0 means that there is no expiry time.
    pub(super) fn has_passed(&self, unix_ms: i64) -> bool {
        unix_ms != 0 && unix_ms <= self.now
    }
}
