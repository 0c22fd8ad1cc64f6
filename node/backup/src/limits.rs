//! The limits of this crate.

/// Maximum number of backups in a chain. A restore opens all of them before its call returns.
pub const CHAIN_BACKUPS_MAX: u64 = 500;
/// How far the time of a backup may be moved ahead of the clock to follow an earlier backup, in milliseconds.
pub const TIME_LEAD_MS_MAX: i64 = 24 * 3_600_000;
/// Maximum number of chains of a database in one place. Far more would make a listing fail, and with it every restore.
pub const CHAINS_MAX: usize = 10_000;
/// Maximum number of entries in one folder of a store.
pub const LISTING_ENTRIES_MAX: usize = 100_000;
/// Maximum size of a marker, in bytes.
pub const MARKER_BYTES_MAX: u64 = 4 * 1024;
/// Maximum size of the manifest or of one item, in bytes. Sufficient for the largest document with its metadata.
pub const ITEM_BYTES_MAX: usize = rookery_base::limits::DOCUMENT_BYTES_MAX + 512 * 1024;
/// Maximum size of a batch with more than one item, in bytes.
pub const BATCH_BYTES_MAX: usize = 1024 * 1024;
/// The largest zstd window that a file may use, as a power of two. It bounds the memory of a reader.
pub const WINDOW_LOG_MAX: u32 = 23;
/// The size of one write to a store, in bytes.
pub const WRITE_BYTES: usize = 1024 * 1024;
/// A file is synced whenever it has grown by this many bytes. One large sync could stall the log on the same disk.
pub const SYNC_BYTES: u64 = 4 * 1024 * 1024;
/// A backup leaves at least this percentage of its file system free.
pub const FREE_PERCENT_MIN: u64 = 5;
/// A backup leaves at least this many bytes of its file system free.
pub const FREE_BYTES_MIN: u64 = 1024 * 1024 * 1024;
/// A backup need not leave more than this many bytes free, however large the file system is.
pub const FREE_BYTES_MAX: u64 = 8 * FREE_BYTES_MIN;
