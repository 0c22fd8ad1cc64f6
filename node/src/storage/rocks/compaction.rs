//! The size of a group in the table files, and its manual compaction.

use rocksdb::{BottommostLevelCompaction, CompactOptions, Range};

use super::{PREFIX_BYTES, Rocks, column_family, prefix};
use crate::{
    names::GroupId,
    storage::{Compacted, Result, Space, Table},
};

const GROUP_TABLES: [Table; 2] = [Table::State, Table::Raft];

/// Returns the first and the last key prefix of a group.
fn key_range(table: Table, group: GroupId) -> [[u8; PREFIX_BYTES]; 2] {
    [0, u32::MAX].map(|generation| prefix(Space { table, group, generation }))
}

pub(super) fn disk_bytes(store: &Rocks, group: GroupId) -> Result<u64> {
    let database = &store.inner.database;
    let mut bytes = 0;
    for table in GROUP_TABLES {
        let handle = column_family(database, table.name())?;
        let [from, to] = key_range(table, group);
        let sizes = database.get_approximate_sizes_cf(&handle, &[Range::new(&from, &to)]);
        bytes += sizes.iter().sum::<u64>();
    }
    Ok(bytes)
}

pub(super) fn compact(store: &Rocks, group: GroupId) -> Result<Option<Compacted>> {
    let inner = &store.inner;
    let has_room = |bytes: u64| -> Result<bool> {
        let free_bytes = inner.room.look()?.free_bytes;
        Ok(free_bytes.saturating_sub(inner.room.needed_bytes()) >= bytes)
    };
    if !has_room(super::WRITE_BUFFERS_BYTES as u64)? {
        return Ok(None);
    }
    // Without this flush, the size would omit recent writes, and the compaction would appear to increase it.
    store.flush()?;
    let bytes_before = disk_bytes(store, group)?;
    if !has_room(rewritten_bytes(store, group)?)? {
        return Ok(None);
    }
    let mut options = CompactOptions::default();
    options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
    options.set_exclusive_manual_compaction(false);
    for table in GROUP_TABLES {
        let handle = column_family(&inner.database, table.name())?;
        let [from, to] = key_range(table, group);
        inner.database.compact_range_cf_opt(&handle, Some(from), Some(to), &options);
    }
    inner.check_background();
    inner.check_working()?;
    Ok(Some(Compacted { bytes_before, bytes_after: disk_bytes(store, group)? }))
}

/// Returns the size of all files that overlap a group. They are rewritten whole, including the records of other groups.
fn rewritten_bytes(store: &Rocks, group: GroupId) -> Result<u64> {
    let [from, to] = key_range(Table::State, group);
    let files = store.inner.database.live_files().map_err(|error| super::engine(&error))?;
    let overlapping = files.iter().filter(|file| {
        file.start_key.as_deref().is_none_or(|start| start <= to.as_slice())
            && file.end_key.as_deref().is_none_or(|end| end >= from.as_slice())
    });
    Ok(overlapping.map(|file| file.size as u64).sum())
}

#[cfg(test)]
mod tests {
    use crate::storage::{
        Read as _, Store as _,
        rocks::tests::{A, Data, put, state},
    };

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
