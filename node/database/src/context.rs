//! The working state of one log entry while it is applied.

use std::collections::{BTreeMap, BTreeSet};

use rookery_base::names::Timestamp;
use rookery_proto::{document::v1::OnExisting, log::v1::Refusal};
use rookery_state::{
    results::{Author, Entry, Error, Stop},
    storage::Overlay,
};

use super::{
    cost, indexes::Maintenance, position::Position, records::Records as _, settings::Settings,
    sizes::Recount,
};
use crate::limits;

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
    /// The explicit IDs in the batch. Generated IDs must not collide with them. Filled only if the batch generates an
    /// ID.
    pub batch_ids: BTreeSet<String>,
    /// Caches the positions of documents, so that updating several counters reads their document only once.
    pub document_positions: BTreeMap<String, Option<Position>>,
    /// The size limit of the database. 0: no limit.
    pub size_bytes_max: u64,
    /// Whether deletions ignore `purge_on_delete`.
    pub keeps_histories: bool,
    /// The mode of the bulk batch that the entry contains, if any.
    pub bulk_mode: Option<OnExisting>,
    /// The cost so far, without store accesses.
    charged: usize,
    /// The cost of the store accesses before this context was created.
    earlier_storage_cost: usize,
    cost_max: usize,
    next_ordinal: u32,
}

impl<'a, 's> Context<'a, 's> {
    pub(super) fn new(entry: &Entry<'_>, state: &'a mut Overlay<'s>) -> Result<Self, Error> {
        Ok(Self {
            earlier_storage_cost: cost::of_storage(state.usage()),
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
            batch_ids: BTreeSet::new(),
            document_positions: BTreeMap::new(),
            size_bytes_max: 0,
            keeps_histories: false,
            bulk_mode: None,
            charged: 0,
            cost_max: limits::COMMAND_COST_MAX,
            next_ordinal: 0,
        })
    }

    /// Applies a part of the entry with its own budget and size check. If it is refused, only this part is rolled back.
    /// Its cost counts towards the entry in either case.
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
        let Context { settings, sizes, indexes, next_ordinal, charged, .. } = inner;
        self.charged += charged;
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

    /// Returns the cost so far.
    pub(super) fn cost(&self) -> usize {
        self.charged + cost::of_storage(self.state.usage()) - self.earlier_storage_cost
    }

    /// Returns the cost that may still be spent.
    pub(super) fn budget(&self) -> usize {
        self.cost_max.saturating_sub(self.cost())
    }

    /// Removes the limit on the cost, for work that must never be refused. The caller must bound that work itself.
    pub(super) fn lift_cost_limit(&mut self) {
        self.cost_max = usize::MAX;
    }

    /// Counts work without checking the budget. The caller checks it later.
    pub(super) fn count(&mut self, cost: usize) {
        self.charged += cost;
    }

    /// Counts work that is about to be done, and refuses the command if it exceeds the budget.
    pub(super) fn charge(&mut self, cost: usize) -> Result<(), Refusal> {
        self.count(cost);
        self.check_cost()
    }

    /// Refuses a command that has exceeded its budget.
    pub(super) fn check_cost(&self) -> Result<(), Refusal> {
        if self.cost() <= self.cost_max { Ok(()) } else { Err(cost::exceeded()) }
    }

    /// Runs work that spends a budget of at most `cost_max`, and counts what it has spent.
    pub(super) fn metered<T>(&mut self, cost_max: usize, work: impl FnOnce(&mut usize) -> T) -> T {
        let granted = self.budget().min(cost_max);
        let mut budget = granted;
        let result = work(&mut budget);
        self.count(granted - budget);
        result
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
