//! The working state of one log entry while it is applied.

use std::collections::{BTreeMap, BTreeSet};

use rookery_proto::log::v1::Refusal;

use super::{
    check::over_limit, indexes::Maintenance, position::Position, records::Records as _,
    settings::Settings, sizes::Recount,
};
use crate::{
    limits,
    names::Timestamp,
    results::{Author, Entry, Error, Stop},
    storage::Overlay,
};

pub(super) struct Context<'a, 's> {
    pub state: &'a mut Overlay<'s>,
    pub settings: Settings,
    pub sizes: Recount,
    pub indexes: Maintenance,
    /// The log index of the entry.
    pub index: u64,
    /// The command version of the entry.
    pub version: u32,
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
    /// The size limit of the database. 0: no limit.
    pub size_bytes_max: u64,
    /// Whether deletions ignore `purge_on_delete`.
    pub keeps_histories: bool,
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
            version: entry.version,
            now: entry.at.0,
            author: match entry.author {
                Author::Certificate(thumbprint) => thumbprint.as_bytes().to_vec(),
                Author::Node(_) => Vec::new(),
            },
            patch_budget_bytes: limits::PATCH_WORK_BYTES_MAX,
            history_budget_bytes: limits::HISTORY_COPY_BYTES_MAX,
            batch_ids: BTreeSet::new(),
            document_positions: BTreeMap::new(),
            size_bytes_max: 0,
            keeps_histories: false,
            read_bytes: 0,
            next_ordinal: 0,
        })
    }

    /// Applies a part of the entry with its own budgets and size check. If it is refused, only this part is rolled back.
    pub(super) fn nested<T>(
        &mut self,
        apply: impl FnOnce(&mut Context<'_, '_>) -> Result<T, Stop>,
    ) -> Result<T, Stop> {
        let checkpoint = self.state.checkpoint();
        let entry = Entry {
            index: self.index,
            at: Timestamp(self.now),
            author: Author::Node(""),
            version: self.version,
        };
        let mut inner = Context {
            author: self.author.clone(),
            indexes: std::mem::take(&mut self.indexes),
            size_bytes_max: self.size_bytes_max,
            keeps_histories: self.keeps_histories,
            next_ordinal: self.next_ordinal,
            ..Context::new(&entry, self.state)?
        };
        let result = apply(&mut inner);
        let Context { settings, sizes, indexes, next_ordinal, .. } = inner;
        (self.indexes, self.next_ordinal) = (indexes.without_claims(), next_ordinal);
        let result =
            result.and_then(|it| sizes.write(self.state, self.size_bytes_max).map(|()| it));
        if result.is_ok() {
            self.settings = settings;
        } else {
            self.state.undo_to(checkpoint);
        }
        result
    }

    /// Returns how many bytes have been read and patched.
    pub(super) fn work_bytes(&self) -> usize {
        self.read_bytes + (limits::PATCH_WORK_BYTES_MAX - self.patch_budget_bytes)
    }

    /// Reads a record that may be large, and counts its size for [`Context::check_reads`].
    pub(super) fn read(&mut self, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let record = self.state.get(key)?;
        self.read_bytes += record.as_ref().map_or(0, Vec::len);
        Ok(record)
    }

    /// Counts other work as if it had read this many bytes.
    pub(super) fn charge_read(&mut self, bytes: usize) {
        self.read_bytes += bytes;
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
