//! The interface of the store: an encrypted key-value store with ordered keys, atomic batches and durable writes. The
//! crate `rookery-storage` implements it on RocksDB.
//!
//! Other crates use [`Read`], [`Batch`] and [`Store`]. A key belongs to a [`Space`]: a table, a Raft group and a
//! generation of that group's state. A scan therefore never leaves its group. Values are sealed when they are written
//! and opened when they are read, with the group's data key. The associated data contains the purpose, the table and
//! the complete key. As a result, reading a record that was moved, swapped or modified always fails.
//! The only exception are the records of [`KEY_ONLY_PREFIXES`], which have no content to seal.
//!
//! | table | holds | synced |
//! | --- | --- | --- |
//! | `Node` | node-local data: identity, generations | yes |
//! | `Raft` | log entries, votes, committed and purged positions of every group | appends and votes |
//! | `State` | replicated state of the groups: registry, databases, documents | no; restored from the Raft log after a crash |

#![allow(clippy::type_complexity)] // The scan closure type is clearer spelled out than aliased.

mod overlay;
mod verification;

use std::{
    io,
    ops::Bound,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use rookery_base::names::GroupId;

pub use overlay::{Cache, Overlay, StateHash, Usage};
pub use verification::{Failure, Verification};

/// The first key byte of a database's collection lists and index entries. Their content is in the key, and their value
/// is at most a length. Only the encryption of the files protects them (ADR 62).
pub const KEY_ONLY_PREFIXES: [u8; 2] = [0x11, 0x23];

/// A table, stored as a RocksDB column family.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Table {
    /// Node-local data.
    Node,
    /// Raft logs and votes.
    Raft,
    /// Replicated state.
    State,
}

impl Table {
    /// Returns the name of the table's column family.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Raft => "raft",
            Self::State => "state",
        }
    }

    /// Returns the table number used in the associated data of sealed values. Never change these numbers.
    #[must_use]
    pub fn number(self) -> u8 {
        match self {
            Self::Node => 1,
            Self::Raft => 2,
            Self::State => 3,
        }
    }
}

/// A keyspace: one table, one group, one generation of its state.
///
/// A Raft snapshot is installed into a new generation. A single batch then makes that generation the current one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Space {
    /// The table.
    pub table: Table,
    /// The Raft group; `GroupId::CLUSTER` for the node's own table.
    pub group: GroupId,
    /// The generation of the state; 0 in tables without generations.
    pub generation: u32,
}

/// A storage failure, or a problem with the stored data.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// RocksDB or the file system failed; the node must stop.
    #[error("storage failed: {0}")]
    Engine(String),
    /// A record failed authentication: it was changed, moved, or sealed with a key that has been lost.
    #[error("a record in {space:?} cannot be authenticated: {why}")]
    Corrupt {
        /// The record's keyspace.
        space: Space,
        /// The check that failed. Never includes record content.
        why: &'static str,
    },
    /// The data key of a group is missing or destroyed.
    #[error("no data key for group {0}")]
    NoKey(GroupId),
    /// The data folder cannot be used. The message says what to do.
    #[error("{0}")]
    Folder(String),
}

impl Error {
    /// Wraps the error from a failed file operation.
    #[must_use]
    pub fn file(error: io::Error) -> Self {
        Self::Engine(error.to_string())
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        let kind = match &error {
            Error::Corrupt { .. } => io::ErrorKind::InvalidData,
            Error::Engine(_) | Error::NoKey(_) | Error::Folder(_) => io::ErrorKind::Other,
        };
        Self::new(kind, error)
    }
}

/// A result with this module's [`Error`] type.
pub type Result<T> = std::result::Result<T, Error>;

/// The return value of a scan's `visit` closure, which decides whether the scan continues.
pub use std::ops::ControlFlow;

/// A function that returns the value of a key.
pub type Lookup<'a> = Box<dyn FnMut(&[u8]) -> Result<Option<Vec<u8>>> + 'a>;

/// Looks up many keys of one keyspace, and reuses the memory of their values.
pub trait Cursor {
    /// Returns the value of a key.
    ///
    /// # Errors
    /// Same as for [`Read::get`].
    fn get(&mut self, key: &[u8]) -> Result<Option<&[u8]>>;
}

/// The order in which a [`Cursor`] will receive its keys. It affects only the speed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyOrder {
    /// Ascending, and most keys are neighbours in the keyspace.
    Ascending,
    /// Any other order.
    Scattered,
}

/// The cursor of stores that have no faster way than [`Read::get`].
struct CopyingCursor<'a> {
    lookup: Lookup<'a>,
    value: Option<Vec<u8>>,
}

impl Cursor for CopyingCursor<'_> {
    fn get(&mut self, key: &[u8]) -> Result<Option<&[u8]>> {
        self.value = (self.lookup)(key)?;
        Ok(self.value.as_deref())
    }
}

/// Reads decrypted values by key, or scans them in the byte order of their keys.
pub trait Read: Send + Sync {
    /// Returns the value of a key.
    ///
    /// # Errors
    /// [`Error::Corrupt`] if the record fails authentication; [`Error::Engine`] if the read fails.
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Vec<u8>>>;

    /// Returns a faster [`Read::get`] for many keys in ascending order, most of which are neighbours in the keyspace.
    /// It may not see writes that happen after this call.
    fn ascending(&self, space: Space) -> Lookup<'_> {
        Box::new(move |key| self.get(space, key))
    }

    /// Returns a cursor for many lookups. It may not see writes that happen after this call.
    fn cursor(&self, space: Space, _order: KeyOrder) -> Box<dyn Cursor + '_> {
        let lookup: Lookup<'_> = Box::new(move |key| self.get(space, key));
        Box::new(CopyingCursor { lookup, value: None })
    }

    /// Calls `visit` for each record from `from` (inclusive) to `to`, in ascending order, until it returns `Break`.
    ///
    /// # Errors
    /// Same as for [`Read::get`].
    fn scan(
        &self,
        space: Space,
        from: &[u8],
        to: Bound<&[u8]>,
        visit: &mut dyn FnMut(&[u8], Vec<u8>) -> ControlFlow<()>,
    ) -> Result<()>;

    /// Like [`Read::scan`], but lends each value to `visit` instead of allocating it.
    ///
    /// # Errors
    /// Same as for [`Read::get`].
    fn scan_borrowed(
        &self,
        space: Space,
        from: &[u8],
        to: Bound<&[u8]>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<()> {
        self.scan(space, from, to, &mut |key, value| visit(key, &value))
    }

    /// Like [`Read::scan`], but in descending order: from the last key before `to` down to `from`.
    ///
    /// The default implementation copies the whole range, so it suits only stores that are in memory anyway.
    ///
    /// # Errors
    /// Same as for [`Read::get`].
    fn scan_descending(
        &self,
        space: Space,
        from: &[u8],
        to: &[u8],
        visit: &mut dyn FnMut(&[u8], Vec<u8>) -> ControlFlow<()>,
    ) -> Result<()> {
        let mut records = Vec::new();
        self.scan(space, from, Bound::Excluded(to), &mut |key, value| {
            records.push((key.to_vec(), value));
            ControlFlow::Continue(())
        })?;
        let _stopped = records.into_iter().rev().try_for_each(|(key, value)| visit(&key, value));
        Ok(())
    }

    /// Returns true only if no key from `from` (inclusive) to `to` (exclusive) exists. May return false whenever that is
    /// expensive to find out, so the result can differ between replicas.
    ///
    /// # Errors
    /// Same as for [`Read::get`].
    fn is_vacant(&self, _space: Space, _from: &[u8], _to: &[u8]) -> Result<bool> {
        Ok(false)
    }

    /// Returns the record with the highest key in a keyspace, or `None` if the keyspace is empty.
    ///
    /// # Errors
    /// Same as for [`Read::get`].
    fn last(&self, space: Space) -> Result<Option<(Vec<u8>, Vec<u8>)>>;
}

/// A single change in a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Stores a value.
    Put(Space, Vec<u8>, Vec<u8>),
    /// Removes a key.
    Delete(Space, Vec<u8>),
    /// Removes a key range. The start is inclusive and the end is exclusive; `None` means the end of the keyspace.
    DeleteRange(Space, Vec<u8>, Option<Vec<u8>>),
}

/// Changes that are applied atomically, in order.
#[derive(Debug, Clone, Default)]
pub struct Batch {
    /// The changes, in the order in which they are applied.
    pub changes: Vec<Change>,
}

impl Batch {
    /// Adds a change that stores a value.
    pub fn put(&mut self, space: Space, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) {
        self.changes.push(Change::Put(space, key.into(), value.into()));
    }

    /// Adds a change that removes a key.
    pub fn delete(&mut self, space: Space, key: impl Into<Vec<u8>>) {
        self.changes.push(Change::Delete(space, key.into()));
    }

    /// Adds a change that removes a range of keys. `to` is exclusive; `None` means the end of the keyspace.
    pub fn delete_range(&mut self, space: Space, from: impl Into<Vec<u8>>, to: Option<Vec<u8>>) {
        self.changes.push(Change::DeleteRange(space, from.into(), to));
    }
}

/// How durable a write is when the call returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    /// Written to the write-ahead log and fsynced.
    Synced,
    /// Written to the write-ahead log in order, but not fsynced. A power cut may lose it, together with all later
    /// writes.
    Buffered,
}

/// The size of a group on disk before and after a compaction.
#[derive(Debug, Clone, Copy, Default)]
pub struct Compacted {
    /// The size before.
    pub bytes_before: u64,
    /// The size after.
    pub bytes_after: u64,
}

/// Disk space that is set aside for a write until this value is dropped.
#[derive(Debug, Default)]
pub struct Claim(Option<(Arc<AtomicU64>, u64)>);

impl Claim {
    /// Creates a claim for `bytes` that were added to `total`. Dropping the claim subtracts them again.
    #[must_use]
    pub fn new(total: Arc<AtomicU64>, bytes: u64) -> Self {
        Self(Some((total, bytes)))
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        if let Some((total, bytes)) = &self.0 {
            total.fetch_sub(*bytes, Ordering::Relaxed);
        }
    }
}

/// The encrypted store of a node.
pub trait Store: Read + 'static {
    /// Applies a batch atomically.
    ///
    /// # Errors
    /// [`Error::Engine`] if the write fails. The batch may or may not have been written, and the node must stop.
    fn write(&self, batch: Batch, durability: Durability) -> Result<()>;

    /// Sets disk space aside for a batch, or returns `None` if it does not fit now.
    ///
    /// # Errors
    /// [`Error::Engine`] if the file system fails.
    fn claim_space(&self, _batch: &Batch) -> Result<Option<Claim>> {
        Ok(Some(Claim::default()))
    }

    /// Returns a consistent view of the current data. Later writes do not change it.
    fn view(&self) -> Arc<dyn Read>;

    /// Returns true if a group has a data key.
    fn has_key(&self, group: GroupId) -> bool;

    /// Removes the records of a database group from all tables and generations. The data key of the group is not
    /// needed. Open views of the group become incomplete. Soon afterwards no file contains its keys any more.
    ///
    /// # Errors
    /// [`Error::Folder`] for the cluster group, because its records include the node's own data. Otherwise same as for
    /// [`Store::write`].
    fn clear_group(&self, group: GroupId) -> Result<()>;

    /// Estimates the size of a group's state and log in the table files. The default suits stores without files.
    ///
    /// # Errors
    /// [`Error::Engine`] if the storage fails.
    fn disk_bytes(&self, _group: GroupId) -> Result<u64> {
        Ok(0)
    }

    /// Rewrites a group's table files without deleted and overwritten records, and blocks until that is done. Returns
    /// `None` if the disk has too little free space.
    ///
    /// # Errors
    /// [`Error::Engine`] if the storage fails.
    fn compact_group(&self, _group: GroupId) -> Result<Option<Compacted>> {
        Ok(Some(Compacted::default()))
    }

    /// Compacts the state of a group soon, in the background, because much of it was deleted.
    fn reclaim_state(&self, _group: GroupId) {}

    /// Creates a data key for a group. Does nothing if the group already has one.
    ///
    /// # Errors
    /// [`Error::Engine`] if the keyring cannot be written; [`Error::Folder`] if it is full.
    fn create_key(&self, group: GroupId) -> Result<()>;

    /// Destroys all data keys of a group. Data that was sealed with them can never be decrypted again.
    ///
    /// # Errors
    /// [`Error::Engine`] if the keyring cannot be written; [`Error::Folder`] for the cluster group.
    fn destroy_key(&self, group: GroupId) -> Result<()>;
}
