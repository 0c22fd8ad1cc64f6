//! The limits of this crate, and those that all crates share.

use std::time::Duration;

pub(crate) use rookery_base::limits::*;

// Limits on keys and files in a data folder.

/// Maximum number of records re-encrypted per key rotation step.
pub const RESEAL_RECORDS_MAX: usize = 128;
/// Maximum number of bytes re-encrypted per key rotation step.
pub const RESEAL_BYTES_MAX: usize = 1024 * 1024;
/// Maximum number of records scanned per key rotation step.
pub const RESEAL_LOOKS_MAX: usize = 8 * 1024;
/// Maximum delay before the sentinel syncs a write that no caller waits for.
pub const SENTINEL_SYNC_DELAY: Duration = Duration::from_millis(100);
/// Maximum size of a durable sentinel record, in bytes. Sufficient for about 40,000 groups.
pub const SENTINEL_BYTES_MAX: usize = 4 * 1024 * 1024;
/// How long the store waits for further deletions before it reclaims the space of a database.
pub const RECLAIM_DELAY: Duration = Duration::from_secs(5);
/// A warning is logged if readers delay the compaction of a cleared group for this long.
pub const RECLAIM_DELAY_WARNING: Duration = Duration::from_secs(60);
/// The same for deleted ranges, such as purged log entries. Also the delay after an attempt that found too little room.
pub const RECLAIM_RANGE_DELAY: Duration = Duration::from_secs(30);
/// How often a manual compaction checks the free space.
pub const COMPACTION_ROOM_INTERVAL: Duration = Duration::from_millis(10);
/// What a compaction may write between such a check and its cancellation, in bytes.
pub const COMPACTION_MARGIN_BYTES: u64 = 8 * 1024 * 1024;
/// How long the disk reserve stays released after a write or a compaction has asked for it.
pub const RESERVE_LOAN: Duration = Duration::from_secs(1);
/// Changes of committed entries up to this size are written even on a full disk, so that elections and reads still work.
pub const UNCLAIMED_WRITE_BYTES_MAX: usize = 4 * 1024;
/// The disk space that one automatic compaction may need, in bytes.
pub const AUTOMATIC_COMPACTION_BYTES_MAX: u64 = 1024 * 1024 * 1024;
/// RocksDB starts a second compaction only if the first falls behind. Otherwise flushed files would pile up during a
/// long one.
pub const CONCURRENT_COMPACTIONS_MAX: u8 = 2;
