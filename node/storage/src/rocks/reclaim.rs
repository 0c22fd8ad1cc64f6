//! Reclaims the space of deleted data in the background. RocksDB alone would wait for later writes.
//!
//! Deleted ranges, such as purged log entries and old generations, are compacted if they are large. A cleared group is
//! always compacted, because its keys contain IDs and indexed values, which its data key does not protect. A marker in
//! the default column family makes sure of this even after a crash.

use std::{collections::BTreeMap, ffi::CString, time::Instant};

use parking_lot::Mutex;
use rocksdb::{DB, IteratorMode, WriteBatch};
use rookery_base::names::GroupId;
use rookery_state::storage::{Change, Durability, Error, Result, Table};

use super::{
    Inner, MANIFEST_BYTES_MAX, TABLES, after_prefix, column_family,
    compaction::{self, KeyRange},
    engine, full_key, prefix,
};
use crate::{Level, env, limits};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject {
    /// A group whose records were all removed.
    Cleared(GroupId),
    /// A group whose state has shrunk.
    Shrunk(GroupId),
    /// The deleted ranges of a group in one table.
    Ranges(GroupId, Table),
    /// A table that is not compacted automatically, because the disk is too small.
    Table(Table),
}

#[derive(Debug)]
struct Request {
    ranges: Vec<KeyRange>,
    due: Instant,
    /// The first reader that cannot see the deleted data. A compaction would keep it for earlier ones.
    reader: u64,
    is_delay_logged: bool,
}

/// The compactions that are waiting.
#[derive(Default)]
pub(super) struct Requests(Mutex<BTreeMap<Subject, Request>>);

/// Schedules a compaction, or widens the one that is scheduled for this subject.
pub(super) fn request(inner: &Inner, subject: Subject, ranges: Vec<KeyRange>) {
    let delay = match subject {
        Subject::Cleared(_) | Subject::Shrunk(_) => limits::RECLAIM_DELAY,
        Subject::Ranges(..) | Subject::Table(_) => limits::RECLAIM_RANGE_DELAY,
    };
    let (due, reader) = (Instant::now() + delay, inner.readers.next());
    schedule(inner, subject, Request { ranges, due, reader, is_delay_logged: false });
}

fn schedule(inner: &Inner, subject: Subject, mut request: Request) {
    let mut requests = inner.reclaims.0.lock();
    if let Some(other) = requests.remove(&subject) {
        for (range, other) in request.ranges.iter_mut().zip(other.ranges) {
            range.from = other.from.min(std::mem::take(&mut range.from));
            range.to = other.to.max(std::mem::take(&mut range.to));
        }
        request.due = request.due.min(other.due);
        // Otherwise frequent deletions and overlapping readers could postpone the compaction for ever.
        request.reader = match subject {
            Subject::Cleared(_) => request.reader.max(other.reader),
            Subject::Shrunk(_) | Subject::Ranges(..) | Subject::Table(_) => {
                request.reader.min(other.reader)
            }
        };
    }
    requests.insert(subject, request);
}

/// Schedules the ranges that these changes have deleted.
pub(super) fn note_deleted_ranges(inner: &Inner, changes: &[Change]) {
    for change in changes {
        let Change::DeleteRange(space, from, to) = change else { continue };
        let to =
            to.as_ref().map(|to| full_key(*space, to)).or_else(|| after_prefix(&prefix(*space)));
        let range = KeyRange {
            table: space.table,
            from: full_key(*space, from),
            to: to.unwrap_or_default(),
        };
        if range.from < range.to {
            request(inner, Subject::Ranges(space.group, space.table), vec![range]);
        }
    }
}

/// Returns whether automatic compactions are sure to fit on the disk. They cannot be cancelled, and would stop the node
/// otherwise. If not, small tables get a manual compaction instead.
pub(super) fn fits_automatic_compaction(inner: &Inner, free_bytes: u64) -> bool {
    const NEW_FILES_MAX: u64 = 4; // RocksDB's own threshold.
    let max = limits::AUTOMATIC_COMPACTION_BYTES_MAX;
    let sizes = TABLES.map(|table| (table, inner.property(table, "rocksdb.live-sst-files-size")));
    let spare_bytes = free_bytes.saturating_sub(inner.room.needed_bytes() / 2);
    let total_bytes: u64 = sizes.iter().map(|(_, bytes)| bytes).sum();
    if total_bytes.min(max * u64::from(limits::CONCURRENT_COMPACTIONS_MAX)) <= spare_bytes {
        return true;
    }
    for (table, bytes) in sizes {
        if bytes <= max && inner.property(table, "rocksdb.num-files-at-level0") >= NEW_FILES_MAX {
            let all = KeyRange { table, from: Vec::new(), to: vec![u8::MAX] };
            request(inner, Subject::Table(table), vec![all]);
        }
    }
    false
}

/// Removes all records of a group. Files that hold nothing else are deleted at once, which needs no free space.
pub(super) fn clear_group(inner: &Inner, group: GroupId) -> Result<()> {
    inner.check_working()?;
    let mut batch = WriteBatch::default();
    for KeyRange { table, from, to } in all_tables(group) {
        let handle = column_family(&inner.database, table.name())?;
        // This can uncover older records, so the range deletion must come second.
        let deleted = inner.database.delete_file_in_range_cf(&handle, &from, &to);
        deleted.map_err(|error| inner.fail(&error))?;
        batch.delete_range_cf(&handle, from, to);
    }
    batch.put(group.0.to_be_bytes(), []);
    let _among_others = inner.gate.read();
    inner.write(batch, Durability::Synced)?;
    request(inner, Subject::Cleared(group), all_tables(group));
    Ok(())
}

/// Schedules the groups that were cleared, but not yet compacted, when the store was closed.
pub(super) fn resume(inner: &Inner) -> Result<()> {
    for marker in inner.database.iterator(IteratorMode::Start) {
        let (key, _) = marker.map_err(|error| engine(&error))?;
        if let Ok(id) = (*key).try_into() {
            let group = GroupId(u64::from_be_bytes(id));
            request(inner, Subject::Cleared(group), all_tables(group));
        }
    }
    Ok(())
}

fn all_tables(group: GroupId) -> Vec<KeyRange> {
    TABLES.map(|table| KeyRange::of_group(table, group)).into()
}

/// Runs the first compaction that is due at `now`. Returns false if there was none.
pub(super) fn run_next(inner: &Inner, now: Instant) -> bool {
    let is_due = |it: &Request| it.due <= now && inner.readers.before(it.reader) == 0;
    let next = inner.reclaims.0.lock().extract_if(.., |_, request| is_due(request)).next();
    let Some((subject, request)) = next else {
        warn_of_delays(inner, now);
        return false;
    };
    let is_done = run(inner, subject, &request.ranges).unwrap_or_else(|error| {
        tracing::warn!(?subject, %error, "failed to reclaim disk space; will retry");
        false
    });
    if !is_done {
        let due = now.max(Instant::now()) + limits::RECLAIM_RANGE_DELAY;
        schedule(inner, subject, Request { due, ..request });
    }
    true
}

/// Logs once for each cleared group that old readers keep on the disk.
fn warn_of_delays(inner: &Inner, now: Instant) {
    for (subject, request) in inner.reclaims.0.lock().iter_mut() {
        if let Subject::Cleared(group) = subject
            && request.due + limits::RECLAIM_DELAY_WARNING <= now
            && !std::mem::replace(&mut request.is_delay_logged, true)
        {
            tracing::warn!(
                %group,
                reads = inner.readers.before(request.reader),
                "the disk space of a deleted database is held by older reads, such as exports; \
                 `rookery db transactions` shows the oldest read of each database"
            );
        }
    }
}

/// Returns false if the compaction must be repeated later.
fn run(inner: &Inner, subject: Subject, ranges: &[KeyRange]) -> Result<bool> {
    if let (Subject::Ranges(..), [range]) = (subject, ranges)
        && range.disk_bytes(inner)? < limits::RECLAIMED_BYTES_MIN
    {
        return Ok(true);
    }
    // Background work must not be the reason why a node starts to refuse writes.
    let is_full = inner.room.level() < Level::Enough;
    if !compaction::flush(inner, is_full)? || !compaction::compact(inner, ranges, is_full)? {
        return Ok(false);
    }
    let Subject::Cleared(group) = subject else { return Ok(true) };
    if !replace_manifest(inner, group, is_full)? {
        return Ok(false);
    }
    let requests = inner.reclaims.0.lock();
    // The group may have returned and been cleared again in the meantime.
    if !requests.contains_key(&subject) {
        inner.database.delete(group.0.to_be_bytes()).map_err(|error| inner.fail(&error))?;
    }
    Ok(true)
}

/// Makes RocksDB start a new manifest. The old one lists the first and the last key of every file that it has known.
fn replace_manifest(inner: &Inner, group: GroupId, may_use_reserve: bool) -> Result<bool> {
    // RocksDB checks the size of the manifest when it records a flush, and it flushes only if something was written.
    inner.database.put(group.0.to_be_bytes(), []).map_err(|error| inner.fail(&error))?;
    let flushed = limit_manifest(&inner.database, 1, 0)
        .and_then(|()| compaction::flush(inner, may_use_reserve));
    limit_manifest(&inner.database, MANIFEST_BYTES_MAX, MANIFEST_GROWTH_PERCENT)?;
    flushed
}

/// RocksDB's default for how far a manifest may grow beyond its initial size.
const MANIFEST_GROWTH_PERCENT: usize = 500;

fn limit_manifest(database: &DB, bytes: usize, growth_percent: usize) -> Result<()> {
    let [bytes, growth] =
        [bytes, growth_percent].map(|it| CString::new(it.to_string()).unwrap_or_default());
    let options = [(c"max_manifest_file_size", &*bytes), (c"max_manifest_space_amp_pct", &*growth)];
    env::set_database_options(database, options).map_err(Error::Engine)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use rookery_crypto::{FILE_HEADER_BYTES, FRAME_OVERHEAD_BYTES, FileCipher};
    use rookery_state::storage::{Batch, Read as _, Store as _};

    use super::*;
    use crate::{
        Rocks,
        rocks::tests::{A, B, Data, put, state},
    };

    fn reclaim(rocks: &Rocks) {
        while run_next(&rocks.inner, Instant::now() + limits::RECLAIM_RANGE_DELAY) {}
    }

    /// Returns the names of the files that contain `text` once they are decrypted.
    fn files_with(data: &Data, rocks: &Rocks, text: &[u8]) -> Vec<String> {
        let cipher = FileCipher::new(data.keyring_of(rocks));
        let mut names = Vec::new();
        for (path, mut bytes) in data.files() {
            let name = path.file_name().unwrap().to_str().unwrap().to_owned();
            if !path.starts_with(data.store()) || bytes.len() < FILE_HEADER_BYTES {
                continue;
            }
            let frames = cipher.open(&name, &bytes[..FILE_HEADER_BYTES]).unwrap();
            let (mut content, mut offset) = (Vec::new(), FILE_HEADER_BYTES);
            while offset < bytes.len() {
                let length = bytes[offset..][..FRAME_OVERHEAD_BYTES - 16].iter();
                let length = length.fold(0, |sum, byte| sum << 8 | usize::from(*byte));
                let frame = &mut bytes[offset..][..FRAME_OVERHEAD_BYTES + length];
                frames.open(offset as u64, frame).unwrap();
                content.extend_from_slice(&frame[FRAME_OVERHEAD_BYTES..]);
                offset += frame.len();
            }
            if content.windows(text.len()).any(|window| window == text) {
                names.push(name);
            }
        }
        names
    }

    #[test]
    fn no_file_contains_the_keys_of_a_cleared_group() {
        for is_restarted in [false, true] {
            let data = Data::new();
            let mut rocks = data.open();
            put(&rocks, state(A), b"diagnosis", b"");
            put(&rocks, state(B), b"neighbour", b"stays");
            rocks.flush().unwrap();
            put(&rocks, state(A), b"second diagnosis", b"");
            let view = rocks.view();
            rocks.destroy_key(A).unwrap();
            rocks.clear_group(A).unwrap();
            reclaim(&rocks);
            let found = files_with(&data, &rocks, b"diagnosis");
            assert_eq!(found.len(), 3, "a table, the log and the manifest: {found:?}");
            drop(view);
            if is_restarted {
                drop(rocks);
                rocks = data.open();
            }
            reclaim(&rocks);
            // RocksDB deletes obsolete files just after the flush has returned.
            rocks.inner.database.wait_for_compact(&<_>::default()).unwrap();
            assert_eq!(files_with(&data, &rocks, b"diagnosis"), [""; 0]);
            assert_eq!(rocks.get(state(B), b"neighbour").unwrap().unwrap(), b"stays");
            assert_eq!(rocks.inner.database.iterator(IteratorMode::Start).count(), 0);
        }
    }

    #[test]
    fn a_deleted_generation_is_reclaimed_without_further_writes() {
        let data = Data::new();
        let rocks = data.open();
        (0..6).for_each(|key| put(&rocks, state(A), &[key], &vec![7; 1 << 20]));
        rocks.flush().unwrap();
        let mut batch = Batch::default();
        batch.delete_range(state(A), [], None);
        rocks.write(batch, Durability::Buffered).unwrap();
        assert!(rocks.disk_bytes(A).unwrap() > 5 << 20);
        reclaim(&rocks);
        assert_eq!(rocks.disk_bytes(A).unwrap(), 0);
    }
}
