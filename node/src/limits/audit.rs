//! Limits on the audit log and on commands whose only effect is an audit record.

use std::time::Duration;

/// Maximum number of records in the audit log. Older ones are pruned, up to a checkpoint.
pub const AUDIT_RECORDS_MAX: u64 = 1_000_000;
/// Maximum size of the records in the audit log, in bytes. Older ones are pruned, up to a checkpoint.
pub const AUDIT_BYTES_MAX: u64 = 512 * 1024 * 1024;
/// Maximum number of older administrative records that are kept beyond [`AUDIT_RECORDS_MAX`] and [`AUDIT_BYTES_MAX`].
pub const AUDIT_OLDER_RECORDS_MAX: u64 = 500_000;
/// Maximum total size of the older administrative records (see [`AUDIT_OLDER_RECORDS_MAX`]), in bytes.
pub const AUDIT_OLDER_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// Maximum length of a string in an audit record, in characters. Longer strings are truncated and suffixed with their
/// digest.
pub const AUDIT_TEXT_CHARS_MAX: usize = 256;
/// Maximum length of the details of a database action, in characters. A higher limit would let a database Admin displace
/// other records faster.
pub const AUDIT_DETAILS_CHARS_MAX: usize = 4_096;
/// Maximum length of a list in an audit record, in characters. Sufficient for the maximum number of grants per
/// certificate.
pub const AUDIT_LIST_CHARS_MAX: usize = 64 * 1024;
/// Maximum number of changed records that one audit record lists.
pub const AUDIT_CHANGES_MAX: usize = 1_024;
/// Maximum number of fields that an audit record lists per command or record.
pub const AUDIT_FIELDS_MAX: usize = 32;
/// Number of new records after which the leader writes a checkpoint, even before [`AUDIT_CHECKPOINT_INTERVAL`] has passed.
pub const AUDIT_CHECKPOINT_RECORDS: u64 = 1_000;
/// Maximum time until new records are covered by a checkpoint.
pub const AUDIT_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum line length in an audit export, in bytes.
pub const AUDIT_LINE_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Maximum number of records that are scanned for one page of the audit list, including those that do not match the filter.
pub const AUDIT_LOOKED_AT_MAX: u64 = 20_000;
/// Maximum number of records that are read at once when the audit log is scanned.
pub const AUDIT_CHUNK_RECORDS: u64 = 500;
/// Maximum number of bytes that are read at once when the audit log is scanned (at least one record is read).
pub const AUDIT_CHUNK_BYTES: usize = 1024 * 1024;
/// Maximum number of concurrent scans of the whole audit log (verify, export) on a node.
pub const AUDIT_WALKS_MAX: usize = 2;
/// Maximum number of concurrent streams of new audit records on a node.
pub const AUDIT_TAILS_MAX: usize = 64;
/// Number of messages buffered for each audit stream reader.
pub const AUDIT_TAIL_QUEUE: usize = 16;
/// How long an audit stream or export waits for a slow reader before it disconnects the reader.
pub const AUDIT_TAIL_PATIENCE: Duration = Duration::from_secs(5);
/// Maximum number of distinct denials that a node buffers for unregistered callers before writing them to the log.
pub const DENIALS_KEPT_MAX: usize = 512;
/// Maximum number of distinct denials that a node buffers for each registered caller.
pub const DENIALS_KEPT_PER_ACTOR_MAX: usize = 16;
/// Maximum number of registered callers whose denials a node buffers separately.
pub const DENIALS_ACTORS_MAX: usize = 2_048;
/// Maximum number of denials in one log entry.
pub const DENIALS_PER_ENTRY_MAX: usize = 64;
/// How often a node writes a batch of denials to the log.
pub const DENIALS_INTERVAL: Duration = Duration::from_millis(1_000);
/// Burst size for denial records across all unregistered callers on a node.
pub const DENIALS_BURST: u32 = 256;
/// Burst size for denial records across all registered callers.
pub const DENIALS_SHARED_BURST: u32 = 1_024;
/// Time to refill one record in the [`DENIALS_BURST`] and [`DENIALS_SHARED_BURST`] budgets.
pub const DENIALS_REFILL: Duration = Duration::from_secs(5);
/// Burst size for denial records per registered caller.
pub const DENIALS_ACTOR_BURST: u32 = 32;
/// Time to refill one record in a registered caller's budget.
pub const DENIALS_ACTOR_REFILL: Duration = Duration::from_secs(60);
/// Each registered caller with denied calls gets at least one detailed audit record per interval, even if the budgets
/// are exhausted.
pub const DENIALS_ACTOR_ITEMISED_WITHIN: Duration = Duration::from_secs(3600);
/// Per-certificate burst size for commands that are refused or affect only the caller.
pub const INEFFECTIVE_COMMANDS_BURST: u32 = 512;
/// The audit record of a User takes one more token of that budget for each of this many bytes.
pub const INEFFECTIVE_COMMANDS_TOKEN_BYTES: usize = 1024;
/// Time to refill one token in the [`INEFFECTIVE_COMMANDS_BURST`] budget.
pub const INEFFECTIVE_COMMANDS_REFILL: Duration = Duration::from_secs(1);
/// Maximum number of certificates for which a leader tracks the [`INEFFECTIVE_COMMANDS_BURST`] rate limit.
pub const INEFFECTIVE_COMMANDS_ACTORS_MAX: usize = 10_000;
