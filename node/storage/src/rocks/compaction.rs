//! The size of a group in the table files, and manual compactions, which never fill the disk.
//!
//! How much a compaction writes is unknown until it has run: it is little if most of its input is deleted. A manual
//! compaction therefore starts on any disk, and is cancelled if the space runs out.

use std::{sync::mpsc, thread};

use rocksdb::{BottommostLevelCompaction, CompactOptions, ErrorKind, Range};
use rookery_base::names::GroupId;
use rookery_state::storage::{Compacted, Error, Result, Space, Table};

use super::{Inner, column_family, prefix};
use crate::{env, limits};

/// A range of complete keys in one table.
#[derive(Debug, Clone)]
pub(super) struct KeyRange {
    pub(super) table: Table,
    pub(super) from: Vec<u8>,
    pub(super) to: Vec<u8>,
}

impl KeyRange {
    /// Returns the range of all generations of a group. No key equals its end.
    pub(super) fn of_group(table: Table, group: GroupId) -> Self {
        let from = prefix(Space { table, group, generation: 0 }).to_vec();
        let last = prefix(Space { table, group, generation: u32::MAX });
        Self { table, from, to: [last.as_slice(), &[u8::MAX]].concat() }
    }

    /// Estimates the size in the table files, including deleted records.
    pub(super) fn disk_bytes(&self, inner: &Inner) -> Result<u64> {
        let handle = column_family(&inner.database, self.table.name())?;
        let ranges = [Range::new(&self.from, &self.to)];
        Ok(inner.database.get_approximate_sizes_cf(&handle, &ranges).iter().sum())
    }
}

fn state_and_log(group: GroupId) -> [KeyRange; 2] {
    [Table::Raft, Table::State].map(|table| KeyRange::of_group(table, group))
}

pub(super) fn disk_bytes(inner: &Inner, group: GroupId) -> Result<u64> {
    state_and_log(group).iter().map(|range| range.disk_bytes(inner)).sum()
}

pub(super) fn compact_group(inner: &Inner, group: GroupId) -> Result<Option<Compacted>> {
    // Without this flush, the size would omit recent writes, and the compaction would appear to increase it.
    if !flush(inner, true)? {
        return Ok(None);
    }
    let bytes_before = disk_bytes(inner, group)?;
    if !compact(inner, &state_and_log(group), true)? {
        return Ok(None);
    }
    Ok(Some(Compacted { bytes_before, bytes_after: disk_bytes(inner, group)? }))
}

fn has_room(inner: &Inner, may_use_reserve: bool) -> Result<bool> {
    match may_use_reserve {
        true => inner.room.borrow(limits::COMPACTION_MARGIN_BYTES),
        false => inner.room.can_spare(limits::COMPACTION_MARGIN_BYTES),
    }
}

/// Flushes the memtables. Returns false if the disk is too full, or the node is stopping.
pub(super) fn flush(inner: &Inner, may_use_reserve: bool) -> Result<bool> {
    if !has_room(inner, may_use_reserve)? {
        return Ok(false);
    }
    match inner.flush()? {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == ErrorKind::ShutdownInProgress => Ok(false),
        Err(error) => Err(inner.fail(&error)),
    }
}

/// Compacts ranges that have been flushed. Returns false if the space ran out.
pub(super) fn compact(inner: &Inner, ranges: &[KeyRange], may_use_reserve: bool) -> Result<bool> {
    // A cancellation affects all manual compactions.
    let _alone = inner.compacting.lock();
    let (end, ended) = mpsc::channel::<()>();
    let guard = move || {
        while has_room(inner, may_use_reserve).unwrap_or(false) {
            if ended.recv_timeout(limits::COMPACTION_ROOM_INTERVAL)
                != Err(mpsc::RecvTimeoutError::Timeout)
            {
                return false;
            }
        }
        env::cancel_manual_compactions(&inner.database);
        true
    };
    let is_cancelled = thread::scope(|scope| {
        let guard = thread::Builder::new().name("store-room".to_owned()).spawn_scoped(scope, guard);
        let guard = guard.map_err(Error::file)?;
        let compacted = ranges.iter().try_for_each(|range| compact_range(inner, range));
        drop(end);
        let is_cancelled = guard.join().unwrap_or(false);
        if is_cancelled {
            env::allow_manual_compactions(&inner.database);
        }
        compacted.map(|()| is_cancelled)
    })?;
    inner.check_background();
    inner.check_working()?;
    Ok(!is_cancelled)
}

fn compact_range(inner: &Inner, range: &KeyRange) -> Result<()> {
    let mut options = CompactOptions::default();
    options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
    options.set_exclusive_manual_compaction(false);
    let handle = column_family(&inner.database, range.table.name())?;
    inner.database.compact_range_cf_opt(&handle, Some(&range.from), Some(&range.to), &options);
    Ok(())
}

#[cfg(test)]
mod tests {
    use rookery_state::storage::{Read as _, Store as _};

    use crate::rocks::tests::{A, Data, put, state};

    #[test]
    fn compaction_frees_overwritten_records() {
        let data = Data::new();
        let rocks = data.open();
        for size in [50_000, 10] {
            for key in 0..20_u8 {
                put(&rocks, state(A), &[key], &vec![7; size]);
            }
            rocks.flush().unwrap();
        }
        let sizes = rocks.compact_group(A).unwrap().unwrap();
        assert!(sizes.bytes_before > 900_000 && sizes.bytes_after < 50_000, "{sizes:?}");
        assert_eq!(rocks.get(state(A), &[3]).unwrap(), Some(vec![7; 10]));
    }
}
