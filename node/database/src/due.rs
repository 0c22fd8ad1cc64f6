//! The due list: all work that is scheduled for a point in time, sorted by kind and time.
//!
//! The leader waits for [`next_due`] and then proposes `RunDue`. The entry names no items: each replica finds them in its
//! own state, using the time of the entry. All replicas therefore process the same items at the same log index.
//!
//! Index builds and removals are always due. They have a separate budget, so index work and due items rarely delay each
//! other.
//!
//! Each kind is a queue, and the storage engine remembers the deleted keys at its head until it compacts them. A busy
//! queue therefore has a floor: a key that no item precedes, at which scans start.

use std::ops::ControlFlow;

use prost::Message as _;
use rookery_authz::DatabaseOperation;
use rookery_base::names::Timestamp;
use rookery_proto::log::v1::{DatabaseOutcome, DueFloorsRecord, RunDue};
use rookery_state::{
    results::{Error, Stop},
    storage::{Overlay, Read, Space},
};

use super::{
    attachments, changes,
    commands::Command,
    conflicts,
    context::Context,
    documents, history, indexes, operations,
    records::{Keyspace, Prefix, Records, parse, text},
    settings::Settings,
    sizes, subscriptions, values,
};
use crate::limits;

/// Flipping the sign bit of a time makes its bytes sort chronologically.
const SIGN_BIT: u64 = 1 << 63;
const FLOORS: &[u8] = &[Prefix::Due as u8];

#[derive(Debug, Clone, Copy)]
#[repr(u8)]
pub(super) enum Kind {
    /// A document expires. The item is its ID.
    Expiry = 1,
    /// A document gets a new etag. The item is its ID.
    Refresh = 2,
    /// A compare-exchange value expires. The item is its key.
    Value = 3,
    /// A change list entry is pruned. The item is the entry's key. It is stored under the time of the change, so that a
    /// new retention period also applies to existing entries.
    Tombstone = 4,
    /// A history has entries to trim or delete. The item is the document ID.
    History = 5,
    /// An ended operation is deleted. The item is its ID.
    Operation = 7,
    /// A worker's hold on a subscription expires. The item is the name of the subscription.
    Hold = 10,
    /// The content of an attachment has no references. The item is its content ID.
    Attachment = 11,
    /// The oldest losing version of a conflict expires. The item is the document ID.
    Conflict = 13,
}

const KINDS: [Kind; 9] = [
    Kind::Expiry,
    Kind::Refresh,
    Kind::Value,
    Kind::Tombstone,
    Kind::History,
    Kind::Conflict,
    Kind::Operation,
    Kind::Hold,
    Kind::Attachment,
];

/// Returns all kinds in the order for a log index. They take turns going first, so that a backlog of one kind does not
/// starve the others.
fn kinds_in_turn(index: u64) -> [Kind; KINDS.len()] {
    let mut kinds = KINDS;
    kinds.rotate_left((index % KINDS.len() as u64) as usize);
    kinds
}

impl Kind {
    pub(super) fn key(self, unix_ms: i64, item: &[u8]) -> Vec<u8> {
        let time = (unix_ms.cast_unsigned() ^ SIGN_BIT).to_be_bytes();
        [&[Prefix::Due as u8, self as u8], time.as_slice(), item].concat()
    }

    /// Moves an item from one time to another. `None` means that it is not scheduled.
    pub(super) fn reschedule(
        self,
        state: &mut Overlay<'_>,
        item: impl AsRef<[u8]>,
        old: Option<i64>,
        new: Option<i64>,
    ) -> Result<(), Error> {
        if old == new {
            return Ok(());
        }
        if let Some(old) = old {
            state.delete(&self.key(old, item.as_ref()))?;
        }
        if let Some(new) = new {
            let key = self.key(new, item.as_ref());
            state.put(&key, Vec::new())?;
            if floors(state)?.floors.get(&(self as u32)).is_some_and(|floor| key < *floor) {
                self.set_floor(state, key)?;
            }
        }
        Ok(())
    }

    /// Returns whether this kind can have many items. All of them must be added with [`Self::reschedule`].
    fn has_floor(self) -> bool {
        matches!(self, Self::Expiry | Self::Refresh | Self::Value | Self::Tombstone | Self::History)
    }

    fn set_floor(self, state: &mut Overlay<'_>, key: Vec<u8>) -> Result<(), Error> {
        let mut record = floors(state)?;
        record.floors.insert(self as u32, key);
        Ok(state.put(FLOORS, record.encode_to_vec())?)
    }

    /// Like [`Self::items`], for items that are about to be processed. Raises the floor to the first of them.
    fn take_items(
        self,
        context: &mut Context<'_, '_>,
        until: i64,
        count_max: usize,
    ) -> Result<Vec<Item>, Error> {
        let floors = floors(context.state)?;
        let items = self.items(context.state, &context.settings, &floors, until, count_max)?;
        if self.has_floor() && items.len() >= limits::DUE_FLOOR_ITEMS_MIN {
            self.set_floor(context.state, items[0].key.clone())?;
        }
        Ok(items)
    }

    /// Returns up to `count_max` of the earliest items of this kind that are due by `until`.
    fn items(
        self,
        state: &impl Records,
        settings: &Settings,
        floors: &DueFloorsRecord,
        until: i64,
        count_max: usize,
    ) -> Result<Vec<Item>, Error> {
        let mut items = Vec::new();
        let delay_ms = match self {
            Self::Expiry if !settings.documents_expire() => return Ok(items),
            Self::Tombstone => settings.tombstones_kept_ms(),
            Self::Expiry
            | Self::Refresh
            | Self::Value
            | Self::History
            | Self::Conflict
            | Self::Attachment
            | Self::Operation
            | Self::Hold => 0,
        };
        let floor = floors.floors.get(&(self as u32)).map(Vec::as_slice);
        state.each(&[Prefix::Due as u8, self as u8], floor.unwrap_or_default(), |key, _| {
            let parts = key.get(2..).and_then(<[u8]>::split_first_chunk);
            let (time, name) =
                parts.ok_or_else(|| Error::corrupt("due item", "the key is too short"))?;
            let due_unix_ms =
                (u64::from_be_bytes(*time) ^ SIGN_BIT).cast_signed().saturating_add(delay_ms);
            if due_unix_ms > until {
                return Ok(ControlFlow::Break(()));
            }
            items.push(Item { key: key.to_vec(), name: name.to_vec(), due_unix_ms });
            Ok(if items.len() < count_max {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            })
        })?;
        Ok(items)
    }

    /// Processes an item, and removes or reschedules it.
    fn run(
        self,
        context: &mut Context<'_, '_>,
        item: &Item,
        budget: &mut ItemBudget,
    ) -> Result<(), Stop> {
        match self {
            Self::Expiry | Self::Refresh => {
                budget.spend(documents::expire_or_refresh(context, &text(&item.name)?)?)
            }
            Self::Value => budget.spend(values::expire(context, &text(&item.name)?)?),
            Self::Tombstone => {
                context.state.delete(&item.key)?;
                changes::prune(context, &item.name)?;
                budget.spend(0);
            }
            Self::History => history::clean_up(context, &text(&item.name)?, budget)?,
            Self::Attachment => attachments::clean_up(context, &item.name, budget)?,
            Self::Conflict => conflicts::expire(context, &text(&item.name)?, budget)?,
            Self::Operation => budget.spend(operations::expire(context, &item.name)?),
            Self::Hold => budget.spend(subscriptions::expire_hold(context, &text(&item.name)?)?),
        }
        Ok(())
    }
}

/// Raises all floors to the first items of their queues, at every `limits::DUE_FLOORS_RAISED_EVERY`th log index.
///
/// [`Kind::take_items`] misses items that become due a few at a time, and those that are postponed before they are due.
pub(super) fn raise_floors(state: &mut Overlay<'_>, index: u64) -> Result<(), Error> {
    if !index.is_multiple_of(limits::DUE_FLOORS_RAISED_EVERY) {
        return Ok(());
    }
    let record = floors(state)?;
    for kind in KINDS.into_iter().filter(|kind| kind.has_floor()) {
        let floor = record.floors.get(&(kind as u32));
        let mut first = None;
        let from = floor.map(Vec::as_slice).unwrap_or_default();
        state.each(&[Prefix::Due as u8, kind as u8], from, |key, _| {
            first = Some(key.to_vec());
            Ok(ControlFlow::Break(()))
        })?;
        // The next item lowers the floor of an empty queue again.
        let raised = first.or_else(|| floor.map(|_| kind.key(i64::MAX, &[])));
        if let Some(raised) = raised.filter(|it| Some(it) != floor) {
            kind.set_floor(state, raised)?;
        }
    }
    Ok(())
}

fn floors(state: &mut Overlay<'_>) -> Result<DueFloorsRecord, Error> {
    parse(&state.get_cached(FLOORS)?.unwrap_or_default())
}

struct Item {
    key: Vec<u8>,
    name: Vec<u8>,
    due_unix_ms: i64,
}

/// The amount of work that may still be done.
pub(super) struct ItemBudget {
    items: usize,
    bytes: usize,
}

impl ItemBudget {
    pub(super) fn new(items: usize) -> Self {
        Self { items, bytes: limits::DUE_BYTES_MAX }
    }

    /// Accounts for one item of this size.
    pub(super) fn spend(&mut self, bytes: usize) {
        self.items = self.items.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(bytes);
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.items == 0 || self.bytes == 0
    }
}

/// Converts an expiry or refresh time to an `Option`, mapping 0 (never) to `None`.
pub(super) fn time(unix_ms: i64) -> Option<i64> {
    (unix_ms != 0).then_some(unix_ms)
}

/// Returns the earliest time at which a `RunDue` entry has work to do.
///
/// # Errors
/// Fails if a record cannot be read.
pub fn next_due(read: &dyn Read, space: Space) -> Result<Option<Timestamp>, Error> {
    let state = Keyspace { read, space };
    let settings = Settings::load(&state)?;
    if settings.0.has_index_work {
        return Ok(Some(Timestamp(0)));
    }
    let floors = state.record(FLOORS)?.unwrap_or_default();
    let mut first_items = Vec::new();
    for kind in KINDS {
        first_items.extend(kind.items(&state, &settings, &floors, i64::MAX, 1)?);
    }
    Ok(first_items.iter().map(|item| item.due_unix_ms).min().map(Timestamp))
}

/// Prunes the oldest tombstones early if the database remembers too many deletions, unless it merges with others.
///
/// The entry that adds `new_deletions` does this itself, so that no writer can outrun the pruning. It must have written
/// its sizes.
pub(super) fn prune_excess(context: &mut Context<'_, '_>, new_deletions: i64) -> Result<(), Stop> {
    let max = sizes::deletions_max(context.size_bytes_max);
    if max == 0 || !context.settings.may_prune_early() {
        return Ok(());
    }
    let excess = sizes::deletions(context.state)?.saturating_sub(max);
    if excess == 0 {
        return Ok(());
    }
    // Pruning more than necessary saves the next small entries a scan.
    let count =
        usize::try_from(excess.min(new_deletions.max(0).cast_unsigned())).unwrap_or(usize::MAX);
    let count = count.clamp(limits::DUE_ITEMS_MAX, limits::BATCH_WRITES_MAX);
    let mut budget = ItemBudget::new(count);
    for item in Kind::Tombstone.take_items(context, i64::MAX, count)? {
        Kind::Tombstone.run(context, &item, &mut budget)?;
        context.check_cost()?;
        if context.sizes.deletions.unsigned_abs() >= excess.max(limits::DUE_ITEMS_MAX as u64) {
            break;
        }
    }
    std::mem::take(&mut context.sizes).write(context.state, 0)
}

impl Command for RunDue {
    fn operation(&self) -> Option<DatabaseOperation> {
        None
    }

    fn apply(&self, context: &mut Context<'_, '_>) -> Result<DatabaseOutcome, Stop> {
        // A refusal would block all timed work. The cost of one item is bounded, and the loop ends with the step.
        context.lift_cost_limit();
        let mut budget = ItemBudget::new(limits::DUE_ITEMS_MAX);
        'kinds: for kind in kinds_in_turn(context.index) {
            for item in kind.take_items(context, context.now, budget.items)? {
                kind.run(context, &item, &mut budget)?;
                if budget.is_exhausted() || context.cost() >= limits::STEP_COST_MAX {
                    break 'kinds;
                }
            }
        }
        // One expensive document can cost several steps, both here and in a build. An entry must not have two of them.
        if context.cost() < 2 * limits::STEP_COST_MAX {
            indexes::run_step(context, self.is_idle)?;
        }
        Ok(DatabaseOutcome::default())
    }
}
