//! The limits of this crate, and those that all crates share.

use std::time::Duration;

pub(crate) use rookery_base::limits::*;

// Limits on Raft groups, nodes, and peer communication.

/// How long the result of a single-document write is kept. Keeping these for a day would fill the disk.
pub const WRITE_RESULT_KEPT: Duration = Duration::from_secs(3600);
/// Maximum skew between a request ID's timestamp and its log entry's time. Results within this skew are pruned in ID
/// order. Never change this value: it determines which stored results have a time key.
pub const REQUEST_ID_SKEW_MAX: Duration = Duration::from_secs(60);
/// A request's result is kept for at least this many log entries, even if clocks jump. The log cannot grow by this much
/// while a duplicate request is in transit.
pub const REQUEST_RESULT_KEPT_ENTRIES: u64 = 65_536;
/// The results of a database may take as much as its size limit, but at least this many bytes.
pub const RESULTS_BYTES_ALLOWED_MIN: u64 = 64 * 1024 * 1024;
/// Bytes that a result counts in addition to its record, for its keys and its seal.
pub const RESULT_OVERHEAD_BYTES: u64 = 128;
/// How long a result is kept even if the results are over their limit: twice the longest deadline of a call.
pub const RESULT_KEPT_MIN: Duration = Duration::from_secs(120);
/// How many bytes of results an entry discards if they are over their limit. No single result is larger.
pub const RESULTS_EVICTED_BYTES: u64 = 1024 * 1024;
/// A group's stored results are pruned whenever the log index is a multiple of this value.
pub const RESULTS_PRUNED_EVERY: u64 = 64;
/// Maximum number of stored results that one entry prunes. This exceeds the number of results added between pruning
/// passes.
pub const RESULTS_PRUNED_MAX: usize = 256;

// Limits on keys and files in a data folder.

/// Maximum number of errors that store verification lists. Further errors are only counted.
pub const VERIFY_FAILURES_MAX: usize = 100;
/// Maximum size of the records that a group keeps cached from one run of entries to the next, in bytes.
pub const CARRIED_CACHE_BYTES_MAX: usize = 4 * 1024;
