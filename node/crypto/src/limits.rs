//! The limits of this crate, and those that all crates share.

use std::ops::RangeInclusive;

pub(crate) use rookery_base::limits::*;

// Limits on keys and files in a data folder.

/// Allowed memory in KiB for deriving a master key from a passphrase (Argon2id, RFC 9106).
pub const KDF_MEMORY_KIB: RangeInclusive<u32> = 19 * 1024..=1024 * 1024;
/// Allowed number of Argon2id passes.
pub const KDF_PASSES: RangeInclusive<u32> = 1..=16;
/// Allowed number of Argon2id lanes.
pub const KDF_LANES: RangeInclusive<u32> = 1..=16;
/// Allowed passphrase length, in bytes.
pub const PASSPHRASE_BYTES: RangeInclusive<usize> = 12..=1024;
/// Default chunk size for encrypted backups, in plaintext bytes.
pub const BACKUP_CHUNK_BYTES: usize = 64 * 1024;
/// Minimum chunk size for encrypted backups, in plaintext bytes.
pub const BACKUP_CHUNK_BYTES_MIN: usize = 1024;
/// Maximum chunk size for encrypted backups, in plaintext bytes. A reader keeps one chunk in memory.
pub const BACKUP_CHUNK_BYTES_MAX: usize = 1024 * 1024;
