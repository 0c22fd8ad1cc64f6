//! Limits on long-running operations. Those in the first group affect `apply`.

use std::time::Duration;

/// Maximum number of active operations per database. Kinds that require Operator clearance are counted separately, so
/// that Users cannot block them.
pub const OPERATIONS_ACTIVE_MAX: usize = 16;
/// Maximum number of ended operations that a database keeps.
pub const OPERATIONS_ENDED_MAX: usize = 1_000;
/// Maximum total size of the ended operations that a database keeps, in bytes.
pub const OPERATIONS_ENDED_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// How long an ended operation is kept, in milliseconds.
pub const OPERATION_KEPT_MS: i64 = 7 * 24 * 3600 * 1000;
/// Maximum number of failures that an operation lists.
pub const OPERATION_FAILURES_MAX: usize = 100;
/// Maximum number of named counts in an operation.
pub const OPERATION_COUNTS_MAX: usize = 64;
/// Descriptions, messages and other texts of an operation are truncated to this many bytes.
pub const OPERATION_TEXT_BYTES_MAX: usize = 512;
/// Maximum number of documents that one step changes.
pub const OPERATION_STEP_ITEMS_MAX: usize = 512;
/// Maximum number of bytes that a step writes before its last document.
pub const OPERATION_STEP_BYTES_MAX: usize = super::STEP_COST_MAX / super::COST_WRITTEN_BYTE;
/// How often an operation retries a document that another client has changed.
pub const OPERATION_CONFLICTS_MAX: u32 = 10;

/// Timeout for the query of a step, and for its log entry.
pub const OPERATION_STEP_TIMEOUT: Duration = Duration::from_secs(30);
/// Minimum number of documents and index entries that the query of a step may read.
pub const OPERATION_STEP_READS_MIN: u64 = 10_000;
/// How often a leader looks for new operations, and a watcher for progress.
pub const OPERATION_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Delay before a step is retried after an error.
pub const OPERATION_RETRY_DELAY: Duration = Duration::from_millis(500);
/// How often a node reports on an operation that it runs.
pub const OPERATION_REPORT_INTERVAL: Duration = Duration::from_millis(750);
/// Timeout for one such report.
pub const OPERATION_REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// An operation is interrupted if its node has not reported for this long.
pub const OPERATION_SILENCE_MAX: Duration = Duration::from_secs(15);
/// Maximum time between two messages to a client that watches an operation.
pub const OPERATION_WATCH_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// Maximum number of heavy operations, such as imports, that a node runs at once.
pub const HEAVY_OPERATIONS_MAX: usize = 2;
