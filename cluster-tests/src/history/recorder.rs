//! The recorder that all workloads share, and the resulting history.

use std::{
    sync::atomic::{AtomicU32, AtomicU64, Ordering},
    time::Instant,
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::{
    finals::NodeState,
    operation::{Group, Key, Kind, Moment, Observation, Operation, Outcome},
};

/// Default maximum number of operations, about 150 MB.
pub(super) const OPERATIONS_MAX: usize = 1_000_000;
/// Maximum number of documents, with names of about 20 bytes.
const KEYS_MAX: usize = 1_000_000;

/// The access pattern of a document, which determines the checkers that apply to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Shape {
    /// Unconditional puts and reads. Checked by the `zone` checker.
    Register,
    /// Conditional and unconditional writes, deletions and reads. Checked by the `search` checker.
    Conditional,
    /// Batches that write several documents of this group. Checked by the `batches` checker.
    Member(Group),
}

/// A document in the history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyInfo {
    /// Document ID in the database.
    pub id: String,
    /// Access pattern.
    pub shape: Shape,
}

/// A mode: a phase of the run, such as "healthy" or "partition". It lasts until the next one starts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mode {
    /// Start of the mode.
    pub from: Moment,
    /// Name of the mode.
    pub name: String,
}

/// A document as one node returned it at the end of the run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinalRead {
    /// The node.
    pub node: u8,
    /// The document.
    pub key: Key,
    /// Content, or `None` if there is no document.
    pub seen: Option<Observation>,
}

/// A complete recorded history.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct History {
    /// Operations, in the order in which they were recorded.
    pub operations: Vec<Operation>,
    /// Documents, indexed by [`Key`].
    pub keys: Vec<KeyInfo>,
    /// Documents of each group, indexed by [`Group`].
    pub groups: Vec<Vec<Key>>,
    /// Modes, ordered by time. Before the first one the mode is "healthy".
    pub modes: Vec<Mode>,
    /// Every document on every node, at the end of the run.
    pub finals: Vec<FinalRead>,
    /// State of every group on every node, at the end of the run.
    pub states: Vec<NodeState>,
    /// Number of reads without a response.
    pub reads_dropped: u64,
    /// Number of operations that did not fit into the recorder. If there are any, the history is incomplete.
    pub overflowed: u64,
}

/// Identifies a recorded operation, for [`Recorder::resolve`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ticket(usize);

/// Records the operations of all workloads, up to a maximum number.
pub struct Recorder {
    began: Instant,
    operations_max: usize,
    clients: AtomicU32,
    reads_dropped: AtomicU64,
    known: AtomicU64,
    history: Mutex<History>,
}

impl Default for Recorder {
    fn default() -> Self {
        Self::new(OPERATIONS_MAX)
    }
}

impl Recorder {
    /// Creates a recorder for at most `operations_max` operations. A history with more operations cannot pass.
    #[must_use]
    pub fn new(operations_max: usize) -> Self {
        Self {
            began: Instant::now(),
            operations_max,
            clients: AtomicU32::new(1),
            reads_dropped: AtomicU64::new(0),
            known: AtomicU64::new(0),
            history: Mutex::new(History::default()),
        }
    }

    /// Returns the current time.
    #[must_use]
    pub fn now(&self) -> Moment {
        Moment::after(self.began.elapsed())
    }

    /// Returns the time that [`Moment::ZERO`] represents.
    #[must_use]
    pub fn began(&self) -> Instant {
        self.began
    }

    /// Returns a new client number.
    #[must_use]
    pub fn client(&self) -> u32 {
        self.clients.fetch_add(1, Ordering::Relaxed)
    }

    /// Adds a document that belongs to no group. Returns `None` if there are too many documents.
    #[must_use]
    pub fn key(&self, id: String, shape: Shape) -> Option<Key> {
        let keys = &mut self.history.lock().keys;
        let key = Key(u32::try_from(keys.len()).ok()?);
        (keys.len() < KEYS_MAX).then(|| keys.push(KeyInfo { id, shape }))?;
        Some(key)
    }

    /// Adds a group of documents with these IDs. Returns `None` if there are too many documents.
    #[must_use]
    pub fn group(&self, ids: Vec<String>) -> Option<(Group, Vec<Key>)> {
        let history = &mut *self.history.lock();
        let group = Group(u32::try_from(history.groups.len()).ok()?);
        let first = u32::try_from(history.keys.len()).ok()?;
        if history.keys.len() + ids.len() > KEYS_MAX {
            return None;
        }
        let keys: Vec<Key> = (first..).take(ids.len()).map(Key).collect();
        let shape = Shape::Member(group);
        history.keys.extend(ids.into_iter().map(|id| KeyInfo { id, shape }));
        history.groups.push(keys.clone());
        Some((group, keys))
    }

    /// Starts the mode `name`, which lasts until the next mode starts.
    pub fn mode(&self, name: &str) {
        let mode = Mode { from: self.now(), name: name.to_owned() };
        self.history.lock().modes.push(mode);
    }

    /// Records an operation, or returns `None` if the recorder is full. For reads without a response use
    /// [`Recorder::dropped`] instead.
    pub fn note(&self, operation: Operation) -> Option<Ticket> {
        let is_known = operation.outcome.is_known();
        let history = &mut *self.history.lock();
        if history.operations.len() >= self.operations_max {
            history.overflowed += 1;
            return None;
        }
        history.operations.push(operation);
        self.known.fetch_add(u64::from(is_known), Ordering::Relaxed);
        Some(Ticket(history.operations.len() - 1))
    }

    /// Counts a read without a response. Such reads are not part of the history.
    pub fn dropped(&self) {
        self.reads_dropped.fetch_add(1, Ordering::Relaxed);
    }

    /// Sets the outcome of an unresolved write, once a retry with the same request ID has revealed it.
    pub fn resolve(&self, ticket: Ticket, outcome: Outcome) {
        let ret = self.now();
        if let Some(operation) = self.history.lock().operations.get_mut(ticket.0) {
            (operation.outcome, operation.ret) = (outcome, ret);
        }
    }

    /// Records a final read of a document on one node.
    pub fn final_read(&self, read: FinalRead) {
        self.history.lock().finals.push(read);
    }

    /// Records the final state of a group on one node.
    pub fn state(&self, state: NodeState) {
        self.history.lock().states.push(state);
    }

    /// Returns the number of operations with a known outcome so far.
    #[must_use]
    pub fn known(&self) -> u64 {
        self.known.load(Ordering::Relaxed)
    }

    /// Returns all documents that were added so far, indexed by [`Key`].
    #[must_use]
    pub fn keys(&self) -> Vec<KeyInfo> {
        self.history.lock().keys.clone()
    }

    /// Returns the history and leaves the recorder empty.
    #[must_use]
    pub fn finish(&self) -> History {
        let mut history = std::mem::take(&mut *self.history.lock());
        history.reads_dropped = self.reads_dropped.swap(0, Ordering::Relaxed);
        history
    }
}

impl History {
    /// Returns the mode at the time `at`.
    #[must_use]
    pub fn mode_at(&self, at: Moment) -> &str {
        let next = self.modes.partition_point(|mode| mode.from <= at);
        next.checked_sub(1).map_or("healthy", |last| &self.modes[last].name)
    }

    /// Returns the documents that an operation touches.
    #[must_use]
    pub fn keys_of(&self, operation: &Operation) -> Vec<Key> {
        match &operation.kind {
            Kind::Read(key) | Kind::StaleRead(key) => vec![*key],
            Kind::Write(write) => vec![write.key],
            Kind::Batch(writes) => writes.iter().map(|write| write.key).collect(),
            Kind::List(group) => self.groups.get(group.0 as usize).cloned().unwrap_or_default(),
        }
    }
}
