//! The limits of this crate, and those that all crates share.

use std::time::Duration;

pub(crate) use rookery_base::limits::*;

// Limits on queries: their text, their cost, and how many run at a time.

/// Maximum nesting depth of parentheses and `any`.
pub const QUERY_DEPTH_MAX: usize = 32;
/// Maximum number of predicates in a query.
pub const QUERY_TESTS_MAX: usize = 256;
/// Maximum number of constants in a query, including the elements of arrays.
pub const QUERY_CONSTANTS_MAX: usize = 1_000;
/// Maximum number of words in all search texts of a query. In scripts without spaces, each bigram counts.
pub const QUERY_WORDS_MAX: usize = 1_000;
/// Maximum number of names and `[]` in a path. No document is nested this deeply.
pub const QUERY_PATH_STEPS_MAX: usize = 128;
/// Maximum number of fields in `order by`, and in `group by`.
pub const QUERY_KEYS_MAX: usize = 4;
/// Maximum number of paths in `include`.
pub const QUERY_INCLUDES_MAX: usize = 8;
/// Maximum `offset`.
pub const QUERY_OFFSET_MAX: usize = 10_000;
/// Maximum number of paths, and of documents, that are sampled for hints such as a forgotten `[]`.
pub const QUERY_HINT_SAMPLES_MAX: usize = 32;
/// A query that finds nothing in an index stops sampling the collection after this many bytes.
pub const QUERY_HINT_BYTES_MAX: usize = 128 * 1024;
/// Maximum number of paths in a query that are checked for a spelling mistake or a wrong type.
pub const QUERY_HINT_PATHS_MAX: usize = 6;
/// Once a page has this many included documents, it ends after the current row.
pub const QUERY_PAGE_INCLUDED_MAX: usize = 1_000;
/// Percentage of the call's timeout after which a streaming query ends its page early.
pub const QUERY_PAGE_TIME_PERCENT: u32 = 80;
/// Maximum total size of the documents in one message, in bytes. A single document may exceed it.
pub const QUERY_MESSAGE_BYTES_MAX: usize = 1024 * 1024;
/// Maximum size of the columns of one row, in bytes.
pub const QUERY_ROW_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Maximum memory for one query's sort keys, groups and IDs, in bytes.
pub const QUERY_MEMORY_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum number of IDs from an index that are sorted in memory. Above this, the query scans the collection instead.
pub const QUERY_IDS_MAX: usize = 200_000;

/// A query checks for its deadline and for cancellation whenever it has processed this many bytes.
pub const QUERY_CHECK_BYTES: usize = 64 * 1024;
/// A query that takes longer than this restarts on a worker thread.
pub const QUERY_INLINE_TIME_MAX: Duration = Duration::from_millis(2);
/// Maximum size of one step of an inline query, in bytes. A larger step makes the query restart on a worker thread.
pub const QUERY_INLINE_STEP_BYTES_MAX: usize = 192 * 1024;
/// How long a query runs on a worker thread before it yields to the next query.
pub const QUERY_TIME_SLICE: Duration = Duration::from_millis(5);
/// The number of IDs in the first round of a scan. Each further round has twice as many, up to the maximum.
pub const SCAN_ROUND_IDS_MIN: usize = 16;
/// Maximum number of IDs in a round of a scan.
pub const SCAN_ROUND_IDS_MAX: usize = 4_096;
/// A round of a scan also ends after this many bytes of IDs.
pub const SCAN_ROUND_BYTES_MAX: usize = 256 * 1024;
/// A round with fewer IDs is not worth starting a helper thread.
pub const SCAN_HELPED_IDS_MIN: usize = 512;
/// A scan uses helper threads only if it has read at least this many documents for each match.
pub const SCAN_HELPED_READS_PER_MATCH_MIN: u64 = 8;
/// Maximum number of helper threads per scan.
pub const SCAN_HELPERS_MAX: usize = 3;
/// Maximum number of queries on worker threads per node.
pub const QUERIES_RUNNING_MAX: usize = 16;
/// Maximum number of queries on worker threads per certificate and node.
pub const QUERIES_RUNNING_PER_CERTIFICATE_MAX: usize = QUERIES_RUNNING_MAX / 4;
/// Maximum number of running and waiting queries per node.
pub const QUERIES_ADMITTED_MAX: usize = 4 * QUERIES_ADMITTED_PER_CERTIFICATE_MAX;
/// Maximum number of running and waiting queries per certificate and node.
pub const QUERIES_ADMITTED_PER_CERTIFICATE_MAX: usize = 64;
/// Retry delay for a query that was refused because the node is busy.
pub const QUERY_RETRY_DELAY: Duration = Duration::from_millis(200);
/// A query that has waited this long in total for its client is aborted if another query needs its slot.
pub const QUERY_STALL_MAX: Duration = Duration::from_secs(3);
/// How often a query that waits for its client checks whether it must end.
pub const QUERY_STALL_CHECK_INTERVAL: Duration = Duration::from_millis(100);

// Limits on the log of slow queries.

/// Maximum number of slow queries that a node logs in each [`SLOW_QUERY_WINDOW`].
pub const SLOW_QUERIES_MAX: u32 = 200;
/// Maximum number of slow queries of one certificate that a node logs in each [`SLOW_QUERY_WINDOW`].
pub const SLOW_QUERIES_PER_CERTIFICATE_MAX: u32 = 20;
/// Time window for [`SLOW_QUERIES_MAX`].
pub const SLOW_QUERY_WINDOW: Duration = Duration::from_secs(60);
