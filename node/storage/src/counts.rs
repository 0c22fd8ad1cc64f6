//! Storage operation counters, for metrics. They measure the cost of a write independently of the machine's speed.

use std::sync::atomic::{AtomicU64, Ordering};

/// An operation counter.
pub(crate) struct Count(AtomicU64);

impl Count {
    pub(crate) fn add(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Number of point reads from the store.
pub(crate) static READS: Count = Count(AtomicU64::new(0));
/// Number of batches written to the store.
pub(crate) static WRITES: Count = Count(AtomicU64::new(0));
/// Number of write-ahead log syncs.
pub(crate) static SYNCS: Count = Count(AtomicU64::new(0));
/// Number of sentinel syncs.
pub(crate) static SENTINEL_SYNCS: Count = Count(AtomicU64::new(0));

/// Returns the number of operations of each kind since the process started.
#[must_use]
pub fn operation_counts() -> [(&'static str, u64); 4] {
    [
        ("read", READS.get()),
        ("write", WRITES.get()),
        ("sync", SYNCS.get()),
        ("sentinel-sync", SENTINEL_SYNCS.get()),
    ]
}
