//! The limits of this crate.

use std::time::Duration;

/// Timeout for a TCP connection to one address.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of a name's addresses that are tried.
pub const ADDRESSES_MAX: usize = 16;
/// Maximum size of the read buffer of a connection, and therefore of the headers of a response, in bytes.
pub const READ_BUFFER_BYTES_MAX: usize = 128 * 1024;
/// Timeout for a request that only examines a destination. Two of them fit into one attempt of a client.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(4);
/// Maximum size of a response with build information, in bytes.
pub const BUILD_BYTES_MAX: usize = 256 * 1024;
/// Maximum length of the version of another server, in bytes.
pub const VERSION_BYTES_MAX: usize = 64;

// Limits on other clusters.

/// Timeout for a call to one node, in addition to the time for its request at [`BYTES_PER_SECOND_MIN`].
pub const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for a whole stream. The other cluster ends it after an hour.
pub const STREAM_TIMEOUT: Duration = Duration::from_secs(65 * 60);
/// Delay before a call is repeated.
pub const CALL_RETRY_PAUSE: Duration = Duration::from_millis(200);

// Limits on RavenDB servers.

/// Timeout for the start of an export, and for its next bytes.
pub const RAVENDB_SILENCE_MAX: Duration = Duration::from_secs(5 * 60);
/// Timeout for the export of one database.
pub const RAVENDB_EXPORT_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

// Limits on AgentX.

/// Maximum size of a message from `snmpd`, without its header, in bytes.
pub const AGENTX_MESSAGE_BYTES_MAX: usize = 64 * 1024;
/// Timeout for opening a session, and for sending one message.
pub const AGENTX_TIMEOUT: Duration = Duration::from_secs(10);

// Limits on OTLP.

/// Timeout for one export.
pub const OTLP_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of a response of the collector, in bytes.
pub const OTLP_RESPONSE_BYTES_MAX: usize = 64 * 1024;

// Limits on S3.

/// Size of the first parts of an upload, in bytes.
pub const SMALL_PART_BYTES: usize = 8 * 1024 * 1024;
/// Number of parts of [`SMALL_PART_BYTES`].
pub const SMALL_PARTS_MAX: usize = 1_000;
/// Size of all later parts, in bytes. An upload holds one part in memory.
pub const LARGE_PART_BYTES: usize = 64 * 1024 * 1024;
/// Maximum number of parts, as defined by S3. An object can therefore have 570 GiB.
pub const PARTS_MAX: usize = 10_000;
/// Maximum length of the ETag of a part, in bytes.
pub const ETAG_BYTES_MAX: usize = 256;
/// Maximum length of an upload ID or a page token, in bytes.
pub const TOKEN_BYTES_MAX: usize = 4_096;
/// Maximum number of entries on one page of a list, as defined by S3.
pub const PAGE_ENTRIES_MAX: usize = 1_000;
/// Maximum number of pages of a list.
pub const PAGES_MAX: usize = 100;
/// Maximum size of a response that is not an object, in bytes.
pub const RESPONSE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Timeout for a request, in addition to the time for its content at [`BYTES_PER_SECOND_MIN`].
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for the request that joins the parts of an upload, which can take minutes.
pub const COMPLETION_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// Minimum transfer rate. A slower destination counts as unreachable.
pub const BYTES_PER_SECOND_MIN: u32 = 128 * 1024;
/// Maximum number of retries of an idempotent request, or of a download that was cut.
pub const RETRIES_MAX: usize = 3;

// Limits on SQL servers.

/// Timeout for connecting and logging in.
pub const SQL_LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of a message before the login has succeeded, in bytes.
pub const SQL_LOGIN_MESSAGE_BYTES_MAX: usize = 16 * 1024;
/// Timeout for the next row. A server may have to sort a large table before it sends the first.
pub const SQL_ANSWER_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// How often the policy is read again while a statement runs.
pub const SQL_POLICY_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum size of a row or another message, in bytes.
pub const SQL_ROW_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Maximum memory for a result that is read at once, in bytes.
pub const SQL_RESULT_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Maximum length of the text of a server's error, in bytes.
pub const SQL_ERROR_BYTES_MAX: usize = 300;

// Limits on ACME.

/// Maximum size of a response of the authority, in bytes.
pub const ACME_RESPONSE_BYTES_MAX: usize = 128 * 1024;
/// How long a node waits for the authority to validate an order, or to issue its certificate.
pub const ACME_POLL_TIMEOUT: Duration = Duration::from_secs(3 * 60);
/// Maximum delay that the authority can request, in seconds.
pub const ACME_DELAY_SECONDS_MAX: u64 = 24 * 60 * 60;
