//! The documents that clients use. There are only a few at a time, and each is replaced after a limited number of
//! operations, so that the search for a valid order stays small.

use std::sync::{
    Arc,
    atomic::{AtomicU32, Ordering},
};

use parking_lot::Mutex;

use super::Plan;
use crate::history::{Group, Key, Recorder, Shape};

/// Number of documents in a group.
pub(super) const GROUP_SIZE: usize = 4;
/// Number of registers in use at a time.
const REGISTERS: usize = 16;
/// Number of groups in use at a time for batches that write a whole group.
const GROUPS: usize = 6;
/// Number of clients in a team. Each team shares a set of conditional documents. Searches stay small with up to 6
/// clients.
const TEAM: usize = 4;
/// The weight of a write with an unknown outcome, relative to a normal operation. Such a write is expensive to check,
/// because it remains a candidate until the end of the search.
const UNKNOWN_WEIGHT: u32 = 60;

/// A document or group in use.
#[derive(Debug, Clone)]
pub(crate) struct Target {
    /// Key of the document, or keys of the group.
    pub keys: Arc<[Key]>,
    /// IDs of the documents.
    pub ids: Arc<[String]>,
    /// The group, or `None` for a single document.
    pub group: Option<Group>,
    /// Common prefix of all IDs in a group.
    pub prefix: Arc<str>,
}

struct Slot {
    target: Option<Target>,
    left: u32,
}

/// The slots for one access pattern ([`Use`]). Each slot holds a document or a group of documents.
struct Slots {
    kind: &'static str,
    slots: Vec<Mutex<Slot>>,
}

/// All slots of a workload.
pub(crate) struct Documents {
    prefix: String,
    operations_per_key: u32,
    named: AtomicU32,
    registers: Slots,
    groups: Slots,
    conditional: Slots,
    mixed: Slots,
}

/// What the documents in a slot are used for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Use {
    /// Registers, shared by all clients.
    Register,
    /// Groups in which each batch writes every document. Shared by all clients.
    Batch,
    /// Documents for conditional writes, shared by a team of clients.
    Conditional,
    /// Groups in which each batch writes only some documents. Shared by a team of clients.
    Mixed,
}

impl Slots {
    fn new(kind: &'static str, count: usize) -> Self {
        let slot = || Mutex::new(Slot { target: None, left: 0 });
        Self { kind, slots: (0..count).map(|_| slot()).collect() }
    }
}

impl Documents {
    /// Creates the slots for a plan.
    #[must_use]
    pub(crate) fn new(plan: &Plan) -> Self {
        let teams = plan.clients.div_ceil(TEAM).max(1);
        Self {
            prefix: plan.prefix.clone(),
            operations_per_key: plan.operations_per_key.max(1),
            named: AtomicU32::new(0),
            registers: Slots::new("register", REGISTERS),
            groups: Slots::new("group", GROUPS),
            conditional: Slots::new("document", 2 * teams),
            mixed: Slots::new("mixed", teams),
        }
    }

    fn slots(&self, of: Use) -> &Slots {
        match of {
            Use::Register => &self.registers,
            Use::Batch => &self.groups,
            Use::Conditional => &self.conditional,
            Use::Mixed => &self.mixed,
        }
    }

    /// Returns the index of a slot for `client`, selected by the random number `choice`.
    #[must_use]
    pub(crate) fn slot(&self, of: Use, client: usize, choice: usize) -> usize {
        let count = self.slots(of).slots.len();
        let team = client / TEAM;
        match of {
            Use::Register | Use::Batch => choice % count,
            Use::Conditional => (2 * team + choice % 2) % count,
            Use::Mixed => team % count,
        }
    }

    /// Returns the document or group in a slot, and counts one operation on it. Replaces it first if it has reached its
    /// operation limit. Returns `None` if the recorder is full.
    #[must_use]
    pub(crate) fn take(&self, recorder: &Recorder, of: Use, slot: usize) -> Option<Target> {
        let slots = self.slots(of);
        let slot = &mut *slots.slots[slot].lock();
        if slot.left == 0 || slot.target.is_none() {
            slot.target = Some(self.make(recorder, of, slots.kind)?);
            slot.left = self.operations_per_key;
        }
        slot.left -= 1;
        slot.target.clone()
    }

    /// Counts an operation with an unknown outcome, so that the document or group in this slot is replaced earlier.
    pub(crate) fn weigh_down(&self, of: Use, slot: usize) {
        let slot = &mut *self.slots(of).slots[slot].lock();
        slot.left = slot.left.saturating_sub(UNKNOWN_WEIGHT);
    }

    fn make(&self, recorder: &Recorder, of: Use, kind: &str) -> Option<Target> {
        let number = self.named.fetch_add(1, Ordering::Relaxed);
        let prefix = format!("{}{kind}/{number:06}", self.prefix);
        let (keys, ids, group) = match of {
            Use::Register | Use::Conditional => {
                let is_register = of == Use::Register;
                let shape = if is_register { Shape::Register } else { Shape::Conditional };
                let key = recorder.key(prefix.clone(), shape)?;
                (vec![key], vec![prefix.clone()], None)
            }
            Use::Batch | Use::Mixed => {
                let ids: Vec<_> = (0..GROUP_SIZE).map(|at| format!("{prefix}/{at}")).collect();
                let (group, keys) = recorder.group(ids.clone())?;
                (keys, ids, Some(group))
            }
        };
        let prefix = format!("{prefix}/").into();
        Some(Target { keys: keys.into(), ids: ids.into(), group, prefix })
    }
}
