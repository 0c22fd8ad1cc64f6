//! Reseals a group's records with its newest data key, while other reads and writes continue.
//!
//! 1. `rotate_key` creates the new key while no write is in progress, so every later write uses the new key.
//! 2. `reseal_step` reseals a few records at a time. It writes them while no other write is in progress, and only if
//!    they have not changed since they were read. It therefore never overwrites a newer value.
//! 3. `older_records` counts the records that still use an older key, in all tables and generations.
//! 4. `destroy_older_keys` syncs all writes and then removes the older keys from the keyring. It does so only if no
//!    record uses these keys and all readers that started before the last check have finished.
//!
//! After a crash at any point, the keyring contains both keys, and records can use either of them. The next startup
//! repeats steps 2 to 4 and skips the records that already use the newest key.

use std::{sync::Arc, time::Duration};

use rocksdb::{BoundColumnFamily, WriteBatch, WriteOptions};
use rookery_base::names::GroupId;
use rookery_crypto::sealed_key_version;
use rookery_state::storage::{Error, Result, Space, Table};

use super::{
    Inner, Rocks, TABLES, column_family, engine, generation_of, is_key_only, place,
    readers::ReaderGuard, total_order,
};
use crate::{errors::from_crypto, limits};

/// Maximum time to wait for in-flight writes, long enough for a few syncs on a busy disk. New writes are blocked during
/// this time.
const GATE_WAIT: Duration = Duration::from_millis(50);

/// Progress in resealing a group's records.
#[derive(Debug, Clone, Default)]
pub struct Walk {
    table: usize,
    /// The last key that was read, including its prefix.
    after: Vec<u8>,
}

/// The result of [`Rocks::reseal_step`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Records were checked, and some of them resealed.
    Walked {
        /// Number of resealed records.
        resealed: usize,
    },
    /// Other writes did not finish in time. Nothing was resealed, and the next step tries the same records again.
    Busy,
    /// All records were checked.
    Finished,
}

/// Whether records of a group still use its older keys.
#[derive(Debug, PartialEq, Eq)]
pub enum OldKeyUsage {
    /// The number of records that still use an older key.
    By(u64),
    /// No record uses an older key. Only readers that began earlier can still see such records.
    ByNone(UnusedKeys),
}

/// Proof that no record of a group uses an older key. Only readers that began before the check can still see such
/// records.
#[derive(Debug, PartialEq, Eq)]
pub struct UnusedKeys {
    group: GroupId,
    /// The number of the first reader that began after the check.
    line: u64,
}

/// A record that uses an older key, and the same record resealed with the newest.
struct ResealedRecord {
    key: Vec<u8>,
    old: Vec<u8>,
    new: Vec<u8>,
}

impl Rocks {
    /// Creates a new data key for a group. All later writes use it.
    ///
    /// # Errors
    /// [`Error::NoKey`] if the group has no data key; [`Error::Engine`] if the keyring cannot be written.
    pub fn rotate_key(&self, group: GroupId) -> Result<()> {
        let _alone = self.inner.gate.write();
        self.inner.keyring(self.inner.keyring.rotate(group))
    }

    /// Reseals the next few records of a group that use an older key.
    ///
    /// # Errors
    /// [`Error::Corrupt`] if a record fails authentication; the record is not changed. [`Error::NoKey`] if the group
    /// was deleted in the meantime. [`Error::Engine`] if the storage fails. No further writes are accepted after that.
    pub fn reseal_step(&self, group: GroupId, walk: &mut Walk) -> Result<Step> {
        let Some(table) = TABLES.get(walk.table).copied() else { return Ok(Step::Finished) };
        let handle = column_family(&self.inner.database, table.name())?;
        let (found, at, ended) = self.inner.older_from(&handle, table, group, walk)?;
        let resealed = found.len();
        if !found.is_empty() && !self.inner.put_unchanged(&handle, &found)? {
            return Ok(Step::Busy);
        }
        *walk = if ended { Walk { table: walk.table + 1, after: Vec::new() } } else { at };
        Ok(Step::Walked { resealed })
    }

    /// Counts the records of a group that do not use its newest key. Reads all records, but does not decrypt them. Must
    /// not run at the same time as [`Rocks::reseal_step`].
    ///
    /// # Errors
    /// [`Error::Corrupt`] if a record contains no key version; [`Error::NoKey`] if the group has no data key;
    /// [`Error::Engine`] if a read fails.
    pub fn older_records(&self, group: GroupId) -> Result<OldKeyUsage> {
        let newest = self.inner.newest(group)?;
        let line = self.inner.readers.next();
        let mut older = 0;
        for table in TABLES {
            let handle = column_family(&self.inner.database, table.name())?;
            let mut records = self.inner.database.raw_iterator_cf_opt(&handle, total_order());
            records.seek(group.0.to_be_bytes());
            while let Some((key, sealed)) = records.item() {
                let Some(generation) = generation_of(key, group) else { break };
                let space = Space { table, group, generation };
                older += u64::from(has_older_key(space, key, sealed, newest)?);
                records.next();
            }
            records.status().map_err(|error| engine(&error))?;
        }
        Ok(if older == 0 {
            OldKeyUsage::ByNone(UnusedKeys { group, line })
        } else {
            OldKeyUsage::By(older)
        })
    }

    /// Destroys a group's older keys, unless there are active readers that may need them. Returns the number of such
    /// readers.
    ///
    /// # Errors
    /// [`Error::Engine`] if the sync or the keyring write fails. No further writes are accepted after that.
    pub fn destroy_older_keys(&self, unused: &UnusedKeys) -> Result<usize> {
        let readers = self.inner.readers.before(unused.line);
        if readers == 0 {
            // Sync first, or a power failure could bring back records that are sealed with a destroyed key.
            self.inner.database.flush_wal(true).map_err(|error| self.inner.fail(&error))?;
            self.inner.keyring(self.inner.keyring.destroy_older(unused.group))?;
        }
        Ok(readers)
    }

    /// Returns the groups with an unfinished key rotation, i.e. those with more than one key.
    #[must_use]
    pub fn rotating(&self) -> Vec<GroupId> {
        let keys = self.inner.keyring.keys();
        keys.groups().filter(|group| keys.versions(*group).count() > 1).collect()
    }
}

fn has_older_key(space: Space, full_key: &[u8], sealed: &[u8], newest: u32) -> Result<bool> {
    if is_key_only(space, full_key, sealed) {
        return Ok(false);
    }
    sealed_key_version(sealed)
        .map(|version| version != newest)
        .map_err(|_| Error::Corrupt { space, why: "the record has no key version" })
}

impl Inner {
    fn newest(&self, group: GroupId) -> Result<u32> {
        self.keyring.keys().versions(group).last().ok_or(Error::NoKey(group))
    }

    /// Reseals some records of a table that use an older key, but does not write them. Returns these records, the new
    /// position, and whether the end of the group's records in this table was reached.
    fn older_from(
        &self,
        handle: &Arc<BoundColumnFamily<'_>>,
        table: Table,
        group: GroupId,
        walk: &Walk,
    ) -> Result<(Vec<ResealedRecord>, Walk, bool)> {
        let _reading = ReaderGuard::begin(&self.readers);
        let newest = self.newest(group)?;
        let (mut found, mut bytes, mut looks) = (Vec::new(), 0, 0);
        let mut after = walk.after.clone();
        let mut records = self.database.raw_iterator_cf_opt(handle, total_order());
        if after.is_empty() {
            records.seek(group.0.to_be_bytes());
        } else {
            // Continues with the smallest key after `after`.
            records.seek([after.as_slice(), &[0]].concat());
        }
        while let Some((key, sealed)) = records.item() {
            let Some(generation) = generation_of(key, group) else { break };
            let space = Space { table, group, generation };
            if has_older_key(space, key, sealed, newest)? {
                let content = zeroize::Zeroizing::new(self.open(space, key, sealed)?);
                let new =
                    self.keyring.keys().seal(&place(space, key), &content).map_err(from_crypto)?;
                bytes += new.len();
                found.push(ResealedRecord { key: key.to_vec(), old: sealed.to_vec(), new });
            }
            looks += 1;
            after = key.to_vec();
            if found.len() >= limits::RESEAL_RECORDS_MAX
                || bytes >= limits::RESEAL_BYTES_MAX
                || looks >= limits::RESEAL_LOOKS_MAX
            {
                return Ok((found, Walk { table: walk.table, after }, false));
            }
            records.next();
        }
        records.status().map_err(|error| engine(&error))?;
        Ok((found, Walk { table: walk.table, after }, true))
    }

    /// Writes the records that have not changed since they were read, while no other write is in progress. Returns
    /// false if other writes did not finish in time.
    fn put_unchanged(
        &self,
        handle: &Arc<BoundColumnFamily<'_>>,
        records: &[ResealedRecord],
    ) -> Result<bool> {
        let Some(_alone) = self.gate.try_write_for(GATE_WAIT) else { return Ok(false) };
        self.check_working()?;
        let mut batch = WriteBatch::default();
        for record in records {
            let stored = self.database.get_pinned_cf(handle, &record.key);
            if stored.map_err(|error| engine(&error))?.as_deref() == Some(record.old.as_slice()) {
                batch.put_cf(handle, &record.key, &record.new);
            }
        }
        self.room.make_room(batch.size_in_bytes())?;
        let written = self.database.write_opt(batch, &WriteOptions::default());
        written.map_err(|error| self.fail(&error))?;
        Ok(true)
    }
}

#[cfg(test)]
mod tests;
