//! Limits on keys and files in a data folder.

use std::time::Duration;

/// Maximum size of a keyring, in bytes. Sufficient for about 46,000 keys.
pub const KEYRING_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Allowed memory in KiB for deriving a master key from a passphrase (Argon2id, RFC 9106).
pub const KDF_MEMORY_KIB: std::ops::RangeInclusive<u32> = 19 * 1024..=1024 * 1024;
/// Allowed number of Argon2id passes.
pub const KDF_PASSES: std::ops::RangeInclusive<u32> = 1..=16;
/// Allowed number of Argon2id lanes.
pub const KDF_LANES: std::ops::RangeInclusive<u32> = 1..=16;
/// Allowed passphrase length, in bytes.
pub const PASSPHRASE_BYTES: std::ops::RangeInclusive<usize> = 12..=1024;
/// Maximum number of records re-encrypted per key rotation step.
pub const RESEAL_RECORDS_MAX: usize = 128;
/// Maximum number of bytes re-encrypted per key rotation step.
pub const RESEAL_BYTES_MAX: usize = 1024 * 1024;
/// Maximum number of records scanned per key rotation step.
pub const RESEAL_LOOKS_MAX: usize = 8 * 1024;
/// Maximum number of errors that store verification lists. Further errors are only counted.
pub const VERIFY_FAILURES_MAX: usize = 100;
/// Maximum delay before the sentinel syncs a write that no caller waits for.
pub const SENTINEL_SYNC_DELAY: Duration = Duration::from_millis(100);
/// Maximum size of a durable sentinel record, in bytes. Sufficient for about 40,000 groups.
pub const SENTINEL_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Allowed size of the data folder's disk space reserve, in MiB.
pub const RESERVE_MIB: std::ops::RangeInclusive<u64> = 16..=65_536;
/// Allowed size of the block cache, in MiB.
pub const CACHE_MIB: std::ops::RangeInclusive<u64> = 64..=4 * 1024 * 1024;
/// Maximum number of sessions (one per startup) that a node remembers and reports to its peers, to detect a rollback of
/// its data folder. This allows for many restarts while a peer is unreachable.
pub const FOLDER_SESSIONS_TOLD: usize = 64;
/// How often a node that is writing to its Raft logs reports its data folder's age to its peers, for rollback
/// detection. A rollback by less than this interval is not detected.
pub const FOLDER_TICK_INTERVAL: Duration = Duration::from_secs(1);
/// Default chunk size for encrypted backups, in plaintext bytes.
pub const BACKUP_CHUNK_BYTES: usize = 64 * 1024;
/// Minimum chunk size for encrypted backups, in plaintext bytes.
pub const BACKUP_CHUNK_BYTES_MIN: usize = 1024;
/// Maximum chunk size for encrypted backups, in plaintext bytes. A reader keeps one chunk in memory.
pub const BACKUP_CHUNK_BYTES_MAX: usize = 1024 * 1024;
/// The number of shares into which the free disk space is divided for commands in flight.
pub const DISK_SHARES: u32 = 1 << 20;
/// Maximum number of disk shares that the commands of one group can hold together.
pub const GROUP_DISK_SHARES_MAX: u32 = DISK_SHARES / 2;
/// The least amount of deleted data that is worth a compaction of its own, in bytes.
pub const RECLAIMED_BYTES_MIN: u64 = 4 * 1024 * 1024;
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
/// How often changes that do not fit on the disk are tried again. Shorter than [`RESERVE_LOAN`].
pub const ROOM_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The disk space that one automatic compaction may need, in bytes.
pub const AUTOMATIC_COMPACTION_BYTES_MAX: u64 = 1024 * 1024 * 1024;
/// Maximum size of the records that a group keeps cached from one run of entries to the next, in bytes.
pub const CARRIED_CACHE_BYTES_MAX: usize = 4 * 1024;
