//! Limits on metrics and log output.

use std::time::Duration;

/// How often node metrics are sampled.
pub const METRICS_INTERVAL: Duration = Duration::from_secs(10);
/// How long samples are kept in memory.
pub const METRICS_KEPT: Duration = Duration::from_secs(3600);
/// Size of the log line buffer, in bytes. When it is full, further lines are dropped.
pub const LOG_BUFFER_BYTES_MAX: usize = 1024 * 1024;
/// Additional buffer space in bytes for errors, which are still accepted when the buffer is full.
pub const LOG_ERRORS_BYTES: usize = 64 * 1024;
/// How long the process waits at exit for the remaining log lines to be flushed.
pub const LOG_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of log lines from one code location in each [`LOG_REPEATS_WINDOW`].
pub const LOG_REPEATS_MAX: u32 = 500;
/// Time window for [`LOG_REPEATS_MAX`].
pub const LOG_REPEATS_WINDOW: Duration = Duration::from_secs(10);
