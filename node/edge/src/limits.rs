//! The limits of this crate, and those that all crates share.

use std::time::Duration;

pub(crate) use rookery_base::limits::*;

// Limits on certificates, registration, renewal and the second factor.

/// Maximum number of certificates and PKCS#12 files that are created or opened concurrently. Each one keeps a core
/// busy.
pub const CERTIFICATE_WORK_MAX: usize = 2;
/// Maximum number of calls waiting to create or open a certificate or PKCS#12 file.
pub const CERTIFICATE_WORK_WAITING_MAX: usize = 64;
/// Maximum number of certificates with unrecorded usage that a node buffers. Usage of any further certificates is not
/// recorded.
pub const USES_WAITING_MAX: usize = 100_000;
/// Maximum number of concurrent renewals on one node. Further certificates that need a renewal are refused.
pub const RENEWALS_AT_ONCE_MAX: usize = 4;
/// Maximum number of keys for which a node remembers the last renewal attempt. Each key gets one attempt per minute.
pub const RENEWAL_KEYS_REMEMBERED_MAX: usize = 1_024;

// Limits on connections, their streams, and open files.

/// Maximum number of open connections from one address.
pub const CONNECTIONS_PER_ADDRESS_MAX: usize = 2_000;
/// Maximum number of concurrent handshakes on the client listener.
pub const HANDSHAKES_MAX: usize = 1_000;
/// Maximum number of connections without a registered certificate on the client listener.
pub const STRANGERS_MAX: usize = CONNECTIONS_MAX / 2;
/// Maximum number of evicted connections that are still closing while new ones are accepted.
pub const CONNECTIONS_LEAVING_MAX: usize = 64;
/// Maximum number of concurrent HTTP/2 streams on a connection without a registered certificate.
pub const STRANGER_STREAMS_MAX: u32 = 32;
/// Maximum number of `Health/Watch` streams on one connection. A client needs one.
pub const HEALTH_STREAMS_PER_CONNECTION_MAX: usize = 2;
/// How long a connection without a registered certificate may be idle.
pub const STRANGER_IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of concurrent HTTP/2 streams on one client connection.
pub const STREAMS_PER_CONNECTION_MAX: u32 = 256;
/// Maximum number of connections that the kernel queues until they are accepted.
pub const ACCEPT_BACKLOG: u32 = 1_024;
/// Backoff after an accept fails for lack of file descriptors or memory.
pub const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// Maximum total header size per request, in bytes.
pub const HEADER_LIST_BYTES_MAX: u32 = 32 * 1024;
/// Timeout for reading HTTP/1.1 request headers. Also the idle timeout between requests.
pub const HEADER_READ_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout from the end of the handshake to the first request.
pub const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Idle time after which an HTTP/2 connection is pinged.
pub const PING_INTERVAL: Duration = Duration::from_secs(15);
/// Timeout for a ping response.
pub const PING_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a connection stays open after its certificate's permissions are revoked, so that the next call gets an
/// error that explains the refusal.
pub const REVOKED_CONNECTION_LINGER: Duration = Duration::from_secs(2);
/// Grace period after a revocation, during which a database stream can close itself with a specific error.
pub const REVOKED_STREAM_GRACE: Duration = Duration::from_millis(500);
/// How long in-flight calls may continue during shutdown.
pub const SHUTDOWN_GRACE: Duration = Duration::from_secs(3);
/// Maximum number of open connections on the ops listener and on the admin socket.
pub const LOCAL_CONNECTIONS_MAX: usize = 64;

// Limits on client requests and responses.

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
/// Maximum number of bytes that a connection collects for one write to its socket. A power of two.
pub const WRITE_BATCH_BYTES_MAX: usize = 32 * 1024;
/// Minimum time allowed for a client to read a response, even if its deadline expires earlier.
pub const UNREAD_TIME_MIN: Duration = Duration::from_secs(10);
/// Time allowed for a client to read a response once half of [`UNREAD_BYTES_MAX`] is in use.
pub const UNREAD_TIME_SHORT: Duration = Duration::from_secs(5);
/// Time allowed for a client to read the next message of an export.
pub const UNREAD_TIME_LONG: Duration = Duration::from_secs(15 * 60);
/// Maximum number of open database streams, such as change feeds, on a node. One certificate may hold as many as
/// remain free.
pub const DATABASE_STREAMS_MAX: usize = 1_000;
/// Timeout for receiving the next complete message of a bidirectional stream.
pub const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(60);

// Limits on Studio pages and forms.

/// Maximum number of large forms that are read concurrently.
pub const STUDIO_LARGE_FORMS_MAX: usize = 4;
/// How long a large form waits for its turn to be read.
pub const STUDIO_FORM_WAIT: Duration = Duration::from_secs(5);

// Limits on metrics and log output.

/// How often node metrics are sampled.
pub const METRICS_INTERVAL: Duration = Duration::from_secs(10);
/// How long samples are kept in memory.
pub const METRICS_KEPT: Duration = Duration::from_secs(3600);
/// Maximum number of databases that have samples of their own. Each needs up to 32 KiB.
pub const METRICS_DATABASES_MAX: usize = 500;
/// Maximum number of spans that wait for their export.
pub const SPANS_QUEUED_MAX: usize = 8_192;

// Limits on the recording of traffic.

/// Maximum number of calls that a node records each second.
pub const TRAFFIC_CALLS_PER_SECOND_MAX: u32 = 1_000;
/// How long a node keeps recording calls after they were last read.
pub const TRAFFIC_RECORDING_TIME: Duration = Duration::from_secs(10);
