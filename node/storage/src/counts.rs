//! Storage operation counters, for metrics. They measure the cost of a write independently of the machine's speed.

use std::sync::{
    LazyLock,
    atomic::{AtomicU64, Ordering},
};

use prometheus_client::metrics::histogram::Histogram;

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

/// Latency of write-ahead log syncs, in seconds.
pub(crate) static SYNC_SECONDS: LazyLock<Histogram> = LazyLock::new(|| {
    Histogram::new([0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0, 5.0])
});

/// Returns the latencies of write-ahead log syncs since the process started.
#[must_use]
pub fn sync_seconds() -> Histogram {
    Histogram::clone(&SYNC_SECONDS)
}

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
