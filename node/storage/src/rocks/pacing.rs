//! Compacts the state in larger steps during a load.
//!
//! Each flushed file spans all kinds of records, so merging it rewrites much of the next level. Merging three times as
//! many files at once does that a third as often. But each unmerged file slows down reads, so the usual threshold
//! returns as soon as the load pauses.

use rookery_state::storage::{Result, Table};

use super::{Inner, column_family, engine};

/// Smaller writes do not count as a load. Single puts gain more from fast lookups than from fewer compactions.
pub(super) const LARGE_WRITE_BYTES_MIN: usize = 128 * 1024;
/// A load begins with this many bytes of large writes between two updates.
const LOAD_BYTES_MIN: usize = 1024 * 1024;
/// The number of flushed files that starts a compaction. This is RocksDB's default.
const NEW_FILES_MAX: u64 = 4;
/// The same during a load. RocksDB slows down writes at 20 files.
const LOAD_NEW_FILES_MAX: u64 = 12;

/// The current compaction threshold of the state.
#[derive(Default)]
pub(super) struct Pacing {
    is_relaxed: bool,
}

impl Pacing {
    /// Adapts the threshold to the bytes of the large writes since the last update.
    pub(super) fn update(&mut self, inner: &Inner, large_bytes: usize) {
        // Each change writes an options file, so the threshold is raised only when it is about to matter.
        let is_near =
            || inner.property(Table::State, "rocksdb.num-files-at-level0") + 1 >= NEW_FILES_MAX;
        let is_relaxed = match self.is_relaxed {
            true => large_bytes > 0,
            false => large_bytes >= LOAD_BYTES_MIN && is_near(),
        };
        if std::mem::replace(&mut self.is_relaxed, is_relaxed) == is_relaxed {
            return;
        }
        let files = if is_relaxed { LOAD_NEW_FILES_MAX } else { NEW_FILES_MAX };
        if let Err(error) = set_threshold(inner, files) {
            tracing::warn!(%error, "failed to change the compaction threshold");
        }
    }
}

fn set_threshold(inner: &Inner, files: u64) -> Result<()> {
    let handle = column_family(&inner.database, Table::State.name())?;
    let files = files.to_string();
    let options = [("level0_file_num_compaction_trigger", files.as_str())];
    inner.database.set_options_cf(&handle, &options).map_err(|error| engine(&error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rocks::tests::{A, Data, put, state};

    #[test]
    fn compaction_waits_for_a_pause_of_the_load() {
        let data = Data::new();
        let rocks = data.open();
        let new_files_after = |flushes: u64| {
            for _ in 0..flushes {
                put(&rocks, state(A), b"key", b"value");
                rocks.flush().unwrap();
            }
            rocks.inner.database.wait_for_compact(&<_>::default()).unwrap();
            rocks.inner.property(Table::State, "rocksdb.num-files-at-level0")
        };
        let mut pacing = Pacing::default();
        assert_eq!(new_files_after(3), 3);
        pacing.update(&rocks.inner, LOAD_BYTES_MIN);
        assert_eq!(new_files_after(3), 6);
        pacing.update(&rocks.inner, 0);
        assert_eq!(new_files_after(0), 0);
    }
}
