//! The limits that several crates share. A limit with one user is in the `limits` module of that crate.

use std::{ops::RangeInclusive, time::Duration};

// Limits on attachments and bulk inserts.

/// Maximum size of an attachment, in bytes.
pub const ATTACHMENT_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// Size of a stored chunk, in bytes. Never change this value: reads use it to find an offset.
pub const ATTACHMENT_CHUNK_BYTES: usize = 512 * 1024;

// Limits on the audit log and on commands whose only effect is an audit record.

/// Maximum length of a string in an audit record, in characters. Longer strings are truncated and suffixed with their
/// digest.
pub const AUDIT_TEXT_CHARS_MAX: usize = 256;
/// Maximum length of the details of a database action, in characters. A higher limit would let a database Admin displace
/// other records faster.
pub const AUDIT_DETAILS_CHARS_MAX: usize = 4_096;
/// Maximum size of a console script, in bytes. Its audit record contains all of it.
pub const CONSOLE_SCRIPT_BYTES_MAX: usize = 16 * 1024;
/// Maximum length of a list in an audit record, in characters. Sufficient for the maximum number of grants per
/// certificate.
pub const AUDIT_LIST_CHARS_MAX: usize = 64 * 1024;
/// Maximum number of bytes that are read at once when the audit log is scanned (at least one record is read).
pub const AUDIT_CHUNK_BYTES: usize = 1024 * 1024;
/// Maximum number of denials in one log entry.
pub const DENIALS_PER_ENTRY_MAX: usize = 64;

// Limits on certificates, registration, renewal and the second factor.

/// Maximum size of a DER-encoded client certificate, in bytes.
pub const CERTIFICATE_BYTES_MAX: usize = 8 * 1024;
/// Maximum size of an upload that is searched for certificates, in bytes. Sufficient for a PKCS#12 file with chain and
/// keys.
pub const UPLOAD_BYTES_MAX: usize = 256 * 1024;
/// Maximum number of certificates in one upload, including CA certificates.
pub const UPLOAD_CERTIFICATES_MAX: usize = 16;
/// Maximum number of old or upcoming certificates that a node may have in addition to its current one.
pub const NODE_CERTIFICATES_MAX: usize = 7;
/// Maximum length of an error message that a node reports for a failed certificate replacement step, in characters.
pub const NODE_ERROR_CHARS_MAX: usize = 500;
/// Maximum number of certificates in a certificate chain.
pub const CERTIFICATE_CHAIN_MAX: usize = 3;
/// Minimum length of a thumbprint prefix used to select a certificate, in hex digits.
pub const THUMBPRINT_PREFIX_DIGITS_MIN: usize = 8;
/// Maximum length of a certificate name, in characters.
pub const CERTIFICATE_NAME_CHARS_MAX: usize = 128;
/// Maximum length of a note on a certificate, in characters.
pub const NOTE_CHARS_MAX: usize = 1_024;
/// Maximum length of a certificate's owner field, in characters.
pub const OWNER_CHARS_MAX: usize = 128;
/// Maximum number of certificates in one entry: a primary and its secondaries.
pub const ENTRY_CERTIFICATES_MAX: usize = UPLOAD_CERTIFICATES_MAX;
/// Maximum number of registry entries that one certificate purge may change.
pub const PURGED_MAX: usize = 1_000;
/// Maximum number of grants per certificate.
pub const GRANTS_MAX: usize = 1_000;
/// Maximum lifetime of a generated certificate.
pub const CERTIFICATE_LIFE_MAX: Duration = Duration::from_secs(20 * 365 * 24 * 3600);
/// Maximum number of well-known admins that one node declares.
pub const WELL_KNOWN_ADMINS_MAX: usize = 16;
/// Maximum number of certificate uses that one command records.
pub const USES_PER_COMMAND_MAX: usize = 2_000;
/// Maximum number of expiry notices that one command records.
pub const EXPIRY_NOTICES_PER_COMMAND_MAX: usize = 500;
/// Maximum lifetime of a second-factor session.
pub const SESSION_LIFE_MAX: Duration = Duration::from_secs(24 * 3600);
/// How long a second factor stays locked.
pub const SECOND_FACTOR_LOCK: Duration = Duration::from_secs(5 * 60);

// Limits on connections, their streams, and open files.

/// Handshake timeout for client and peer connections, from accept until the TLS handshake completes.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of open connections on the client listener, including handshakes.
pub const CONNECTIONS_MAX: usize = 10_000;
/// Open file limit that a node requests at startup. Sufficient for all connections, the store and everything else.
pub const OPEN_FILES_WANTED: u64 = 16_384;
/// Minimum open file limit that a node needs to start.
pub const OPEN_FILES_MIN: u64 = 576;
/// File descriptors reserved for everything other than clients, peers and SST files: logs, the ops listener and the
/// admin socket.
pub const OPEN_FILES_OTHER: u64 = 256;

/// Returns how many SST files the store keeps open, given an open file limit of `open_files`.
#[must_use]
pub fn table_files_max(open_files: u64) -> u64 {
    (open_files / 4).min(1_024)
}

/// Returns how many connections the peer listener accepts, given an open file limit of `open_files`. The same number is
/// reserved for connections to other nodes.
#[must_use]
pub fn peer_connections_max(open_files: u64) -> usize {
    usize::try_from(open_files / 8).unwrap_or(usize::MAX).min(PEER_CONNECTIONS_MAX)
}

/// Returns how many connections the client listener accepts, given an open file limit of `open_files`. Clients get what
/// remains after the store, the peers and [`OPEN_FILES_OTHER`].
#[must_use]
pub fn client_connections_max(open_files: u64) -> usize {
    let peers = 2 * peer_connections_max(open_files) as u64;
    let kept = table_files_max(open_files) + peers + OPEN_FILES_OTHER;
    let left = open_files.saturating_sub(kept).max(16);
    usize::try_from(left).unwrap_or(usize::MAX).min(CONNECTIONS_MAX)
}
/// Maximum lifetime of a server stream. When it expires, the client opens a new one.
pub const STREAM_LIFE_MAX: Duration = Duration::from_secs(3600);
/// Maximum number of open connections on the peer listener: a few for each pair of nodes.
pub const PEER_CONNECTIONS_MAX: usize = 512;

// Limits on Raft groups, nodes, and peer communication.

/// Maximum number of nodes in a cluster.
pub const NODES_MAX: usize = 64;
/// How long the result for a request ID is kept.
pub const REQUEST_RESULT_KEPT: Duration = Duration::from_secs(24 * 3600);
/// Maximum length of a key in a replicated state, in bytes.
pub const STATE_KEY_BYTES_MAX: usize = 4 * 1024;
/// Maximum size of a value in a replicated state, in bytes: the stored result of a request, or a document and its
/// envelope.
pub const STATE_VALUE_BYTES_MAX: usize = MESSAGE_BYTES_MAX;
/// Maximum lifetime of a join token.
pub const JOIN_TOKEN_LIFE_MAX: Duration = Duration::from_secs(7 * 24 * 3600);
/// Maximum number of names in one error message.
pub const REFUSAL_NAMES_MAX: usize = 20;
/// How long a call waits for a fresh registry before it fails with a retryable error.
pub const FRESHNESS_WAIT: Duration = Duration::from_secs(2);
/// Timeout for a peer's response.
pub const PEER_ANSWER_TIMEOUT: Duration = Duration::from_millis(1_500);
/// HTTP/2 flow control window of a peer connection and of each of its streams, in bytes.
pub const PEER_WINDOW_BYTES: u32 = 8 * 1024 * 1024;
/// Valid range for `raft.snapshot_after_mib`.
pub const SNAPSHOT_AFTER_MIB: RangeInclusive<usize> = 1..=65_536;
/// Maximum number of cluster secrets in use: the current one and those that a rotation replaces.
pub const CLUSTER_SECRETS_MAX: usize = 8;

// The work budgets of a database's log entries, and the prices of that work (ADR 39).
//
// A cost unit is about one nanosecond of processor time in a release build; `./dev worst-case` shows the real times.
// All values affect `apply`, so changing one requires a new command version.

/// Maximum cost of a client's command.
pub const COMMAND_COST_MAX: usize = 300_000_000;
/// A step of background work ends after this cost: an operation, an index build or removal, a round of due items.
pub const STEP_COST_MAX: usize = 32_000_000;
/// Cost of hashing, encrypting and storing one byte of a key or value.
pub const COST_WRITTEN_BYTE: usize = 5;
/// Cost of decoding, hashing and validating one byte of a command.
pub const COST_INPUT_BYTE: usize = 4;
/// Cost of decoding a member name and checking that it is unique.
pub const COST_JSON_NAME: usize = 60;

// Limits on the processor time that one certificate or database can take from the others.

/// Percentage of the cores on which one certificate can run heavy work. It gets at least one core.
pub const OWNER_CORES_PERCENT: usize = 75;
/// A certificate may borrow the remaining cores if no other certificate or database has been active for this long.
pub const SPARE_CORES_IDLE_MIN: Duration = Duration::from_millis(250);
/// Maximum number of threads with heavy work for each core.
pub const TURNS_PER_CORE_MAX: usize = 8;
/// After this time, used processor time counts half.
pub const USAGE_HALF_LIFE: Duration = Duration::from_secs(5);
/// Log entries that take less processor time than this are charged only to their database.
pub const CHARGED_TIME_MIN: Duration = Duration::from_millis(1);
/// Maximum time that one step of all light calls of a certificate may take, for each core. Further calls are heavy.
pub const LIGHT_BACKLOG_MAX: Duration = Duration::from_millis(20);
/// Messages above this size in bytes are decoded, checked and encoded as heavy work.
pub const LIGHT_MESSAGE_BYTES_MAX: usize = 128 * 1024;
/// Converting a larger message from or to JSON is heavy work.
pub const LIGHT_JSON_BYTES_MAX: usize = 8 * 1024;

/// Returns whether an owner may hold `own` units of a pool in which `used` of `total` units are taken, including its
/// own. An owner may hold as much as remains free, so a few owners cannot empty the pool (Choudhury and Hahne, "Dynamic
/// queue length thresholds for shared-memory packet switches", 1998).
#[must_use]
pub fn is_fair_share(own: usize, used: usize, total: usize) -> bool {
    used.saturating_add(own) <= total
}

// Limits on managing whole databases.

/// A scan for storage statistics or transactions ends after it has read this many bytes.
pub const INSPECTION_BYTES_MAX: usize = 128 * 1024 * 1024;

// Limits on documents and databases.

/// Maximum size of a JSON document, in bytes.
pub const DOCUMENT_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum length of a document ID, in bytes.
pub const DOCUMENT_ID_BYTES_MAX: usize = 512;
/// Maximum length of a collection name, in bytes.
pub const COLLECTION_BYTES_MAX: usize = 128;
/// Maximum number of writes in one batch.
pub const BATCH_WRITES_MAX: usize = 10_000;
/// Maximum size of the documents in one batch, in bytes.
pub const BATCH_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Maximum length of a database name, in bytes.
pub const DATABASE_NAME_BYTES_MAX: usize = 128;
/// Maximum number of databases in a cluster.
pub const DATABASES_MAX: usize = 10_000;
/// Maximum number of arcs of the root OID for SNMP.
pub const SNMP_ROOT_ARCS_MAX: usize = 64;
/// Allowed intervals between exports of metrics and traces, in milliseconds.
pub const TELEMETRY_INTERVAL_MS: std::ops::RangeInclusive<u64> = 100..=3_600_000;
/// Maximum size of the documents on one page, in bytes.
pub const PAGE_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Maximum length of an etag or a cursor, in bytes.
pub const ETAG_BYTES_MAX: usize = 128;
/// Maximum number of counters per document.
pub const COUNTERS_MAX: usize = 100;
/// A log entry stops processing due items after this many bytes of JSON.
pub const DUE_BYTES_MAX: usize = 4 * 1024 * 1024;

// Limits on export and import.
//
// A resumed import must form the same batches again, so changing a batch limit prevents resuming across an upgrade.

/// Maximum number of file bytes in one message of an export.
pub const EXPORT_MESSAGE_BYTES_MAX: usize = 512 * 1024;

// Limits for changing the nodes of a database.

/// Maximum number of databases that are copied to one node at a time.
pub const DATABASES_JOINING_MAX: usize = 2;
/// Pause between the steps of a group change.
pub const GROUP_STEP_INTERVAL: Duration = Duration::from_millis(50);
/// Timeout for one step of a group change.
pub const GROUP_STEP_TIMEOUT: Duration = Duration::from_secs(5);

// Limits on indexes. Most of them affect `apply`, so changing one requires a new command version.

/// Maximum length of an index name, in bytes.
pub const INDEX_NAME_BYTES_MAX: usize = 128;
/// Maximum length of a path in an index definition, in bytes.
pub const INDEX_PATH_BYTES_MAX: usize = 256;
/// Maximum number of fields in an index.
pub const INDEX_FIELDS_MAX: usize = 8;
/// Maximum number of keys in an aggregate index.
pub const INDEX_GROUP_KEYS_MAX: usize = 4;
/// Maximum number of sums in an aggregate index.
pub const INDEX_SUMS_MAX: usize = 8;

// Limits on long-running operations. Those in the first group affect `apply`.

/// Maximum number of named counts in an operation.
pub const OPERATION_COUNTS_MAX: usize = 64;
/// Maximum number of documents that one step changes.
pub const OPERATION_STEP_ITEMS_MAX: usize = 512;
/// How often a leader looks for new operations, and a watcher for progress.
pub const OPERATION_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// An operation is interrupted if its node has not reported for this long.
pub const OPERATION_SILENCE_MAX: Duration = Duration::from_secs(15);

// Limits on queries: their text, their cost, and how many run at a time.

/// Maximum length of a query, in bytes. Also limits the total length of its search texts.
pub const QUERY_BYTES_MAX: usize = 64 * 1024;
/// Maximum size of a query's parameters, in bytes.
pub const QUERY_PARAMETERS_BYTES_MAX: usize = 1024 * 1024;
/// Maximum size of a query's parameters in bytes, counting every use of a parameter separately.
pub const QUERY_EXPANDED_BYTES_MAX: usize = 2 * QUERY_PARAMETERS_BYTES_MAX;
/// Maximum number of columns in `select`.
pub const QUERY_COLUMNS_MAX: usize = 64;
/// Maximum number of characters that an error message or a note quotes from a query.
pub const QUERY_QUOTE_CHARS_MAX: usize = 60;

/// Maximum page size of a query.
pub const QUERY_PAGE_SIZE_MAX: usize = 10_000;
/// Maximum number of index entries and documents that a query reads for a page, or to sort or group.
pub const QUERY_READS_MAX: u64 = 5_000_000;

// Limits on client requests and responses.

/// Maximum size of a gRPC message from a client, in bytes.
pub const MESSAGE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Maximum call deadline. Longer client deadlines are capped at this value.
pub const DEADLINE_MAX: Duration = Duration::from_secs(60);
/// Default call deadline.
pub const DEADLINE_DEFAULT: Duration = Duration::from_secs(30);
/// Maximum page size for list requests.
pub const PAGE_SIZE_MAX: usize = 1_000;
/// Grace period after a call's deadline, so that the call can return its own error before it is cancelled.
pub const DEADLINE_SLACK: Duration = Duration::from_millis(500);
/// Timeout for authorizing and reading one message of a database stream.
pub const STREAM_STEP_TIMEOUT: Duration = Duration::from_secs(10);

// Limits on keys and files in a data folder.

/// Maximum size of a keyring, in bytes. Sufficient for about 46,000 keys.
pub const KEYRING_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Allowed size of the data folder's disk space reserve, in MiB.
pub const RESERVE_MIB: RangeInclusive<u64> = 16..=65_536;
/// Allowed size of the block cache, in MiB.
pub const CACHE_MIB: RangeInclusive<u64> = 64..=4 * 1024 * 1024;
/// The number of shares into which the free disk space is divided for commands in flight.
pub const DISK_SHARES: u32 = 1 << 20;
/// Maximum number of disk shares that the commands of one group can hold together.
pub const GROUP_DISK_SHARES_MAX: u32 = DISK_SHARES / 2;
/// The least amount of deleted data that is worth a compaction of its own, in bytes.
pub const RECLAIMED_BYTES_MIN: u64 = 4 * 1024 * 1024;

// Limits on the recovery from a disaster.

/// Number of log indexes that a recovery skips. The lost nodes cannot have written more entries than this.
pub const RECOVERY_INDEX_GAP: u64 = 1_000_000_000_000;

// Limits on Studio pages and forms.

/// Maximum size of a form, in bytes. Sufficient for a form-encoded document of the maximum size.
pub const STUDIO_FORM_BYTES_MAX: usize = 20 * 1024 * 1024;

// Limits on subscriptions and their workers.

/// Default number of documents in a batch.
pub const SUBSCRIPTION_BATCH_DEFAULT: u32 = 256;
/// Maximum number of documents in a batch.
pub const SUBSCRIPTION_BATCH_MAX: u32 = 4_096;

// Limits on tasks and backups.

/// Maximum length of the name of a task or a folder, in bytes.
pub const TASK_NAME_BYTES_MAX: usize = 64;
/// Maximum number of folders in the configuration of a node.
pub const FOLDERS_MAX: usize = 16;
/// Maximum number of task instances that one command assigns.
pub const TASKS_ASSIGNED_MAX: usize = 256;

// Limits on metrics and log output.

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
/// Maximum number of log events that a node keeps in memory, and of recorded calls.
pub const RECENT_ITEMS_MAX: usize = 10_000;
/// Maximum size of the log events that a node keeps in memory, and of the recorded calls, in bytes.
pub const RECENT_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum length of the message and of each field of a log event in memory, in bytes.
pub const LOG_TEXT_BYTES_MAX: usize = 2 * 1024;

/// Maximum number of names in a certificate from an ACME authority.
pub const ACME_NAMES_MAX: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_limits_reserve_file_descriptors_for_the_store_and_peers() {
        for open_files in [OPEN_FILES_MIN + 16, 1_024, 4_096, 65_536, u64::MAX] {
            let clients = client_connections_max(open_files) as u64;
            let peers = peer_connections_max(open_files) as u64;
            let others = table_files_max(open_files) + 2 * peers + OPEN_FILES_OTHER;
            assert!(clients + others <= open_files, "{open_files}: {clients} clients");
            assert!(peers >= 2 * 2 && clients >= 16, "{open_files}: {peers} peers");
        }
        assert_eq!(client_connections_max(OPEN_FILES_WANTED), CONNECTIONS_MAX);
        assert_eq!(peer_connections_max(OPEN_FILES_WANTED), PEER_CONNECTIONS_MAX);
    }
}
