//! The applied state of a group and its position: the part of a state machine that other modules may read.
//!
//! A state is stored in one generation of its group's keyspace in `Table::State`. One record in `Table::Node` under the
//! group contains the current generation, the last applied position, the membership and the state hash. It is written
//! in the batch that changes the state, and is not part of the hashed state. The keys:
//!
//! | `Table::Node`, the group, generation 0 | value |
//! | --- | --- |
//! | `applied` | 3 (version) ‖ generation (4, big endian) ‖ state hash (32) ‖ `SnapshotMeta` |
//! | `staging` | generation (4, big endian) of a snapshot whose transfer is in progress or was interrupted |

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use parking_lot::{Mutex, RwLock};
use prost::Message;
use rookery_base::{fault_point, names::GroupId};
use rookery_proto::log::v1 as log;
use rookery_state::storage::{
    self, Batch, Claim, Durability, Read, Space, StateHash, Store, Table,
};
use tokio::sync::watch;

use super::{
    open_views::OpenViews,
    snapshot::{self, Staging},
    state_machine::MachineError,
};
use crate::types::{LogId, SnapshotMeta, StoredMembership, snapshot_meta_from, snapshot_meta_to};

const APPLIED: &[u8] = b"applied";
const STAGING: &[u8] = b"staging";
/// Also identifies the format of the replicated state.
const VERSION: u8 = 3;
const HASH_BYTES: usize = 32;

/// The applied position of a group, for its status and for tasks that wait for an index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct AppliedState {
    /// Log index of the last applied entry, or 0 if nothing was applied yet.
    pub index: u64,
    /// Log position of that entry.
    pub log_id: Option<LogId>,
    /// Hash of the state at that index.
    pub hash: StateHash,
}

/// The contents of the `applied` record, without the generation.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AppliedRecord {
    /// The last applied entry.
    pub log_id: Option<LogId>,
    pub(crate) membership: StoredMembership,
    /// The hash of the state.
    pub hash: StateHash,
}

impl AppliedRecord {
    pub(crate) fn meta(&self) -> SnapshotMeta {
        SnapshotMeta { last_log_id: self.log_id, last_membership: self.membership.clone() }
    }

    /// Returns the applied position and the hash.
    pub fn state(&self) -> AppliedState {
        let index = self.log_id.map_or(0, |id| id.index);
        AppliedState { index, log_id: self.log_id, hash: self.hash }
    }

    fn encode(&self, generation: u32) -> Vec<u8> {
        let mut bytes = vec![VERSION];
        bytes.extend_from_slice(&generation.to_be_bytes());
        bytes.extend_from_slice(&self.hash.to_bytes());
        bytes.extend_from_slice(&snapshot_meta_to(&self.meta()).encode_to_vec());
        bytes
    }

    /// Decodes an `applied` record into the current generation and the remaining fields.
    fn decode(bytes: &[u8]) -> Result<(u32, Self), &'static str> {
        let (version, rest) = bytes.split_first().ok_or("is empty")?;
        if *version != VERSION {
            return Err(
                "was written by a different version of Rookery with an incompatible data format; export the data with that version and load it into a new cluster",
            );
        }
        let (generation, rest) = rest.split_first_chunk().ok_or("is too short")?;
        let (hash, rest) = rest.split_first_chunk::<HASH_BYTES>().ok_or("is too short")?;
        let meta = log::SnapshotMeta::decode(rest).map_err(|_| "cannot be decoded")?;
        let meta = snapshot_meta_from(&meta).map_err(|_| "has a malformed membership")?;
        let applied = Self {
            log_id: meta.last_log_id,
            membership: meta.last_membership,
            hash: StateHash::from_bytes(hash),
        };
        Ok((u32::from_be_bytes(*generation), applied))
    }
}

/// One group's state, shared by its state machine and all other readers.
pub struct GroupState {
    store: Arc<dyn Store>,
    group: GroupId,
    /// The current generation. Write-locked only while a snapshot is being installed.
    generation: RwLock<u32>,
    applied: watch::Sender<AppliedState>,
    /// The last entry whose proposer may have a response. It can be ahead of `applied`.
    answered: AtomicU64,
    staging: Mutex<Slot>,
    views: OpenViews,
    retired: AtomicBool,
}

/// The generation of the snapshot that is being received.
#[derive(Debug)]
struct Slot {
    active: Option<u32>,
    /// The highest generation that this process has used.
    highest: u32,
}

impl GroupState {
    /// Opens the state of a group, and deletes any data left by an interrupted snapshot. The group must already have
    /// its data key.
    ///
    /// # Errors
    /// Fails if the store cannot be accessed or a record is malformed.
    pub fn open(store: Arc<dyn Store>, group: GroupId) -> Result<Arc<Self>, MachineError> {
        let (generation, applied) = read_record(&*store, group)?;
        let leftover = staged_generation(&*store, group)?;
        let state = Self {
            store,
            group,
            generation: RwLock::new(generation),
            applied: watch::Sender::new(applied.state()),
            answered: AtomicU64::new(0),
            retired: AtomicBool::new(false),
            views: OpenViews::default(),
            staging: Mutex::new(Slot {
                active: leftover.filter(|leftover| *leftover != generation),
                highest: generation.max(leftover.unwrap_or_default()),
            }),
        };
        if let Some(leftover) = leftover {
            state.discard(leftover)?;
        }
        Ok(Arc::new(state))
    }

    /// Marks the replica as about to be destroyed. Aborts any incoming snapshot and wakes all subscribers.
    pub fn retire(&self) {
        let mut slot = self.staging.lock();
        slot.active = None;
        self.retired.store(true, Ordering::SeqCst);
        self.applied.send_modify(|_| {});
    }

    /// Returns whether the replica is being destroyed. If so, the result of a preceding read must be discarded.
    #[must_use]
    pub fn is_retired(&self) -> bool {
        self.retired.load(Ordering::SeqCst)
    }

    /// Returns the group ID.
    #[must_use]
    pub fn group(&self) -> GroupId {
        self.group
    }

    /// Returns the state's current keyspace. Installing a snapshot changes it, so reads use [`GroupState::read`].
    #[must_use]
    pub fn space(&self) -> Space {
        self.space_of(*self.generation.read())
    }

    /// Reads the state under a lock that blocks snapshot installation. Use it only for short reads.
    ///
    /// `read` must not use this `GroupState` again: a snapshot that starts waiting for the lock in between would cause
    /// a deadlock.
    pub fn read<T>(&self, read: impl FnOnce(&dyn Read, Space) -> T) -> T {
        let generation = self.generation.read();
        read(&*self.store, self.space_of(*generation))
    }

    /// Returns a consistent view of the state at this moment. Later entries and snapshots do not change it.
    #[must_use]
    pub fn view(&self) -> (Arc<dyn Read>, Space) {
        let generation = self.generation.read();
        (self.views.track(self.store.view()), self.space_of(*generation))
    }

    /// Returns the age of the oldest [`GroupState::view`] that is still open.
    pub fn oldest_view_age(&self) -> Option<std::time::Duration> {
        self.views.oldest_age()
    }

    /// Returns a view of the state, along with its keyspace and `applied` record.
    pub fn view_with_record(&self) -> Result<(Arc<dyn Read>, Space, AppliedRecord), MachineError> {
        let view = self.store.view();
        let (generation, applied) = read_record(&*view, self.group)?;
        Ok((view, self.space_of(generation), applied))
    }

    /// Returns the index of the last applied entry and the hash of the state at that index.
    #[must_use]
    pub fn applied(&self) -> (u64, StateHash) {
        let applied = self.progress();
        (applied.index, applied.hash)
    }

    /// Like [`GroupState::applied`], but also includes the log position.
    #[must_use]
    pub fn progress(&self) -> AppliedState {
        *self.applied.borrow()
    }

    /// Returns a watch channel with the applied position, for tasks that wait for an index.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<AppliedState> {
        self.applied.subscribe()
    }

    /// Returns the store that holds the state.
    pub fn store(&self) -> &Arc<dyn Store> {
        &self.store
    }

    pub(crate) fn record(&self) -> Result<AppliedRecord, MachineError> {
        read_record(&*self.store, self.group).map(|(_, applied)| applied)
    }

    /// Sets disk space aside for the changes of committed entries, or returns `None` if they do not fit now. The
    /// cluster group never waits, because its entries are small and the reserve exists for them.
    pub(crate) fn claim_space(&self, changes: &Batch) -> Result<Option<Claim>, storage::Error> {
        if self.group == GroupId::CLUSTER {
            return Ok(Some(Claim::default()));
        }
        self.store.claim_space(changes)
    }

    /// Writes the changes from a batch of entries, together with the new applied position.
    ///
    /// The write does not need a sync: see `state_machine`.
    pub fn advance(&self, mut batch: Batch, applied: &AppliedRecord) -> Result<(), storage::Error> {
        let generation = *self.generation.read();
        put_record(&mut batch, self.group, generation, applied);
        // The write may wait for a log fsync. A stalled disk must not block the other tasks of this thread.
        rookery_base::cpu::blocking(|| {
            if self.group != GroupId::CLUSTER {
                fault_point!("database-write-before").map_err(storage::Error::file)?;
            }
            self.store.write(batch, Durability::Buffered)
        })
    }

    /// Must be called before the entries up to `index` are answered or written.
    pub(crate) fn note_answered(&self, index: u64) {
        self.answered.store(index, Ordering::SeqCst);
    }

    pub(crate) fn answered_index(&self) -> u64 {
        self.answered.load(Ordering::SeqCst)
    }

    pub(crate) fn publish(&self, applied: &AppliedRecord) {
        self.applied.send_replace(applied.state());
    }

    fn space_of(&self, generation: u32) -> Space {
        Space { table: Table::State, group: self.group, generation }
    }

    // ---- snapshots that are being received ----

    /// Starts a new generation for a snapshot, discarding any other snapshot that is being received.
    pub(crate) fn stage(self: &Arc<Self>) -> Result<Staging, snapshot::Error> {
        let mut slot = self.staging.lock();
        if self.is_retired() {
            return Err(snapshot::Error::Superseded);
        }
        let generation = slot.highest.checked_add(1).ok_or(snapshot::Error::Refused(
            "would exceed the maximum number of snapshots that this replica can receive",
        ))?;
        let mut batch = Batch::default();
        if let Some(superseded) = slot.active {
            batch.delete_range(self.space_of(superseded), [], None);
        }
        batch.put(record_space(self.group), STAGING, generation.to_be_bytes());
        self.store.write(batch, Durability::Buffered)?;
        *slot = Slot { active: Some(generation), highest: generation };
        Ok(Staging::new(Arc::clone(self), generation))
    }

    /// Stores records in the generation that is being received.
    pub(crate) fn write_staged(
        &self,
        generation: u32,
        records: Vec<(Vec<u8>, Vec<u8>)>,
    ) -> Result<(), snapshot::Error> {
        let slot = self.staging.lock();
        if slot.active != Some(generation) {
            return Err(snapshot::Error::Superseded);
        }
        let mut batch = Batch::default();
        for (key, value) in records {
            batch.put(self.space_of(generation), key, value);
        }
        fault_point!("snapshot-receive-before").map_err(storage::Error::file)?;
        self.store.write(batch, Durability::Buffered)?;
        Ok(fault_point!("snapshot-receive-after").map_err(storage::Error::file)?)
    }

    /// Deletes the generation that holds a received snapshot, unless a later snapshot transfer has already deleted it.
    pub(crate) fn discard(&self, generation: u32) -> Result<(), storage::Error> {
        let mut slot = self.staging.lock();
        let mut batch = Batch::default();
        if slot.active == Some(generation) {
            batch.delete_range(self.space_of(generation), [], None);
        } else if slot.active.is_some() || self.is_retired() {
            return Ok(());
        }
        batch.delete(record_space(self.group), STAGING);
        self.store.write(batch, Durability::Buffered)?;
        slot.active = None;
        Ok(())
    }

    /// Makes a received generation the current one and deletes the previous one, in one synced batch.
    pub(crate) fn switch(
        &self,
        generation: u32,
        applied: &AppliedRecord,
    ) -> Result<(), snapshot::Error> {
        let mut current = self.generation.write();
        let mut slot = self.staging.lock();
        if slot.active != Some(generation) {
            return Err(snapshot::Error::Superseded);
        }
        let mut batch = Batch::default();
        put_record(&mut batch, self.group, generation, applied);
        batch.delete(record_space(self.group), STAGING);
        batch.delete_range(self.space_of(*current), [], None);
        fault_point!("snapshot-install-before").map_err(storage::Error::file)?;
        self.store.write(batch, Durability::Synced)?;
        fault_point!("snapshot-install-after").map_err(storage::Error::file)?;
        *current = generation;
        slot.active = None;
        Ok(())
    }
}

fn record_space(group: GroupId) -> Space {
    Space { table: Table::Node, group, generation: 0 }
}

/// Adds the `applied` record of a group to a batch.
pub(crate) fn put_record(
    batch: &mut Batch,
    group: GroupId,
    generation: u32,
    applied: &AppliedRecord,
) {
    batch.put(record_space(group), APPLIED, applied.encode(generation));
}

/// Returns the current generation of a group's state, and its `applied` record.
///
/// # Errors
/// Fails if the record cannot be read, or has an unsupported format.
pub fn read_record(read: &dyn Read, group: GroupId) -> Result<(u32, AppliedRecord), MachineError> {
    let Some(bytes) = read.get(record_space(group), APPLIED)? else {
        return Ok(Default::default());
    };
    AppliedRecord::decode(&bytes).map_err(|why| MachineError::Record { group, why })
}

fn staged_generation(read: &dyn Read, group: GroupId) -> Result<Option<u32>, MachineError> {
    let Some(bytes) = read.get(record_space(group), STAGING)? else { return Ok(None) };
    let bytes = bytes.try_into().map_err(|_| MachineError::Record {
        group,
        why: "has a malformed reference to a partially received snapshot",
    })?;
    Ok(Some(u32::from_be_bytes(bytes)))
}
