//! Limits on client requests and responses.

use std::time::Duration;

/// Maximum size of a gRPC message from a client, in bytes.
pub const MESSAGE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Maximum request size in bytes for RPCs that do not write documents.
pub const REQUEST_BYTES_MAX: usize = 64 * 1024;
/// Maximum request size in bytes for a caller without a registered certificate. Such requests do not use the memory
/// budget of [`REQUESTS_BYTES_MAX`], so a flood of them does not affect registered callers.
pub const STRANGER_REQUEST_BYTES_MAX: usize = TINY_REQUEST_BYTES;
/// Maximum size of all requests that a client sends in one reflection stream, in bytes.
pub const CLIENT_STREAM_BYTES_MAX: usize = 1024 * 1024;
/// Memory budget in bytes for all requests in progress. Large requests have a separate budget of the same size. One
/// certificate may use as much of each budget as remains free.
pub const REQUESTS_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Requests up to this size in bytes do not count towards the memory budget.
pub const TINY_REQUEST_BYTES: usize = 1024;
/// Requests above this size in bytes use the budget for large requests.
pub const LARGE_REQUEST_BYTES: usize = 1024 * 1024;
/// Retry delay for a request that was refused for lack of memory.
pub const REQUEST_MEMORY_RETRY: Duration = Duration::from_millis(500);
/// Burst size for the per-certificate call and byte rate limits, expressed as a duration at the full rate.
pub const CLIENT_BURST: Duration = Duration::from_secs(5);
/// Maximum call deadline. Longer client deadlines are capped at this value.
pub const DEADLINE_MAX: Duration = Duration::from_secs(60);
/// Default call deadline.
pub const DEADLINE_DEFAULT: Duration = Duration::from_secs(30);
/// Maximum total size of unread large responses per connection, in bytes. Further responses have to wait.
pub const UNREAD_CONNECTION_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Maximum total size of unread large responses per node, in bytes.
pub const UNREAD_BYTES_MAX: usize = 256 * 1024 * 1024;
/// One certificate may use this fraction of a node's budgets for unread responses: one quarter.
pub const UNREAD_SHARES: usize = 4;
/// Maximum total size of the stream messages waiting for the unread-response budget on one node, in bytes.
pub const UNREAD_WAITING_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Timeout for reading and discarding the rest of a refused request.
pub const DISCARD_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of response bytes passed to HTTP/2 at a time, per call. Responses smaller than this do not count as
/// unread.
pub const RESPONSE_PIECE_BYTES: usize = 64 * 1024;
/// Maximum number of response bytes that HTTP/2 buffers per client call.
pub const RESPONSE_BUFFER_BYTES: usize = 256 * 1024;
/// Minimum time allowed for a client to read a response, even if its deadline expires earlier.
pub const UNREAD_TIME_MIN: Duration = Duration::from_secs(10);
/// Time allowed for a client to read a response once half of [`UNREAD_BYTES_MAX`] is in use.
pub const UNREAD_TIME_SHORT: Duration = Duration::from_secs(5);
/// Time allowed for a client to read the next message of an export.
pub const UNREAD_TIME_LONG: Duration = Duration::from_secs(15 * 60);
/// Default page size for list requests.
pub const PAGE_SIZE_DEFAULT: usize = 100;
/// Maximum page size for list requests.
pub const PAGE_SIZE_MAX: usize = 1_000;
/// Maximum length of a page token, in characters.
pub const PAGE_TOKEN_CHARS_MAX: usize = 4_096;
/// Grace period after a call's deadline, so that the call can return its own error before it is cancelled.
pub const DEADLINE_SLACK: Duration = Duration::from_millis(500);
/// Maximum number of open database streams, such as change feeds, on a node. One certificate may hold as many as
/// remain free.
pub const DATABASE_STREAMS_MAX: usize = 1_000;
/// Timeout for authorizing and reading one message of a database stream.
pub const STREAM_STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for receiving the next complete message of a bidirectional stream.
pub const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// How often an idle change feed sends its cursor, and how often a feed confirms that its replica is up to date.
pub const FEED_CURSOR_INTERVAL: Duration = Duration::from_secs(10);
/// Minimum time between the reads of a change feed that has caught up. It batches the changes of a busy database.
pub const FEED_READ_INTERVAL_MIN: Duration = Duration::from_millis(20);
/// Minimum time between the reads of all change feeds of one certificate that are catching up on a node.
pub const FEED_CATCH_UP_INTERVAL: Duration = Duration::from_millis(10);
/// How often a change feed polls for changes on a node without a replica.
pub const FEED_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Highest limit that the client configuration can set for the calls in a unit of work.
pub const REQUESTS_PER_UNIT_MAX: u32 = 10_000;
