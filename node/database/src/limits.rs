//! The limits of this crate, and those that all crates share.

use std::ops::RangeInclusive;

pub(crate) use rookery_base::limits::*;

// Limits on attachments and bulk inserts.

/// Maximum number of attachments per document.
pub const ATTACHMENTS_MAX: usize = 100;
/// Maximum length of the name and of the content type of an attachment, in bytes.
pub const ATTACHMENT_NAME_BYTES_MAX: usize = 256;
/// Cost of updating one reference count, expressed in bytes for `DUE_BYTES_MAX`.
pub const ATTACHMENT_WORK_BYTES: usize = 2 * 1024;
/// How long an upload that is not attached to a document is kept after its latest chunk, in milliseconds.
pub const UPLOAD_KEPT_MS: i64 = 3_600_000;

// Limits on merges and conflicts. They affect `apply`, so changing one requires a new command version.

/// Maximum number of versions in one `MergeDocuments` call.
pub const MERGE_VERSIONS_MAX: usize = 1_000;
/// Maximum number of different sources in one `MergeDocuments` call.
pub const MERGE_SOURCES_MAX: usize = 1_000;
/// How far a merged version may be ahead of the cluster's clock, in milliseconds.
pub const MERGE_CLOCK_SKEW_MS_MAX: i64 = 5 * 60 * 1000;
/// Maximum number of parts in a version vector.
pub const VECTOR_PARTS_MAX: usize = 64;
/// Maximum number of certificates that may send the changes of one source.
pub const SOURCE_CERTIFICATES_MAX: usize = 64;
/// Maximum number of losing versions per document.
pub const LOSING_VERSIONS_MAX: usize = 8;
/// How long a losing version is kept unless its conflict is open, in milliseconds.
pub const LOSING_VERSION_KEPT_MS: i64 = 30 * 24 * 3600 * 1000;

// The work budgets of a database's log entries, and the prices of that work (ADR 39).
//
// A cost unit is about one nanosecond of processor time in a release build; `./dev worst-case` shows the real times.
// All values affect `apply`, so changing one requires a new command version.

/// Maximum cost of validating a command. The node that receives it refuses a higher cost before it parses any JSON.
pub const INPUT_COST_MAX: usize = 150_000_000;
/// Maximum cost of computing and removing the entries of one document in all indexes of its collection.
pub const DOCUMENT_INDEXES_COST_MAX: usize = 100_000_000;
/// The same limit during an index build. It is twice as high, because an index that is being replaced counts twice.
pub const DOCUMENT_BUILD_COST_MAX: usize = 2 * DOCUMENT_INDEXES_COST_MAX;
/// A build checks [`DOCUMENT_BUILD_COST_MAX`] only for documents that cost more than this in the new index.
pub const DOCUMENT_BUILD_UNCHECKED_COST_MAX: usize = 400_000;
/// Maximum cost of computing a document's entries in an array, text or aggregate index. Above this, the document counts
/// as large.
pub const INDEX_DOCUMENT_COST_MAX: usize = 20_000_000;

/// Cost of looking up a key.
pub const COST_LOOKUP: usize = 1_700;
/// Cost of hashing and comparing one byte of a key that is looked up.
pub const COST_LOOKUP_BYTE: usize = 4;
/// Cost of starting a scan.
pub const COST_SCAN: usize = 6_000;
/// Cost of a record that a lookup or a scan finds.
pub const COST_READ_RECORD: usize = 3_000;
/// Cost of reading, decrypting and decoding one byte of a record.
pub const COST_READ_BYTE: usize = 2;
/// Cost of storing or deleting a record.
pub const COST_WRITTEN_RECORD: usize = 2_300;
/// Cost of removing one byte of an old value from the state hash.
pub const COST_REPLACED_BYTE: usize = 1;

/// Cost of validating one write of a batch, and of its result.
pub const COST_WRITE: usize = 2_000;
/// Cost of adding a version or a deletion to a history, besides its records.
pub const COST_HISTORY_ENTRY: usize = 8_000;
/// Cost of validating or joining one part of a version vector.
pub const COST_VECTOR_PART: usize = 1_000;
/// Cost of decoding and encoding one counter of a document.
pub const COST_COUNTER: usize = 250;
/// Cost of copying and comparing the description of one attachment.
pub const COST_ATTACHMENT: usize = 1_000;
/// Cost of copying, comparing and hashing one byte of a version in a merge.
pub const COST_MERGED_BYTE: usize = 2;

/// Cost of starting to read one indexed path.
pub const COST_INDEX_PATH: usize = 200;
/// Cost of one step of an indexed path for one element, or of comparing one member name with the path.
pub const COST_INDEX_PATH_STEP: usize = 5;
/// Cost of collecting one value or term for an index.
pub const COST_INDEX_VALUE: usize = 250;
/// Cost of decoding, encoding and hashing one byte of an indexed value.
pub const COST_INDEX_BYTE: usize = 5;
/// Cost of sorting one byte of a changed entry into the store. Keys of one index often share long prefixes.
pub const COST_INDEX_KEY_BYTE: usize = 3;
/// Cost of converting one byte to lower case.
pub const COST_LOWER_BYTE: usize = 20;
/// Cost of decoding one byte of text and splitting it into terms.
pub const COST_TEXT_BYTE: usize = 10;
/// Cost of normalising one character that is not ASCII, counted after its decomposition.
pub const COST_TEXT_CHARACTER: usize = 100;
/// Cost of adding one key or number to a document's groups.
pub const COST_GROUP_VALUE: usize = 800;
/// Cost of decoding, updating and encoding a stored group, and again for each of its sums.
pub const COST_GROUP_UPDATE: usize = 3_000;

// Limits on managing whole databases.

/// Maximum number of records of one kind that the storage statistics read.
pub const INSPECTION_RECORDS_MAX: u64 = 1_000_000;
/// Maximum number of stored files that a replication examines for one report.
pub const REPORTED_ATTACHMENTS_MAX: u64 = 10_000;
/// Maximum size of the sample data, in thousands of documents.
pub const SAMPLE_SCALE_MAX: u32 = 1_000;
/// Number of sample documents in one log entry.
pub const SAMPLE_STEP_DOCUMENTS: u64 = 500;

// Limits on documents and databases.

/// Per-document overhead in bytes, counted towards the database size on top of the JSON. Never change this value: all
/// nodes must calculate the same size in `apply`.
pub const DOCUMENT_OVERHEAD_BYTES: u64 = 256;
/// The number of bytes of an ID and its collection name that [`DOCUMENT_OVERHEAD_BYTES`] covers.
pub const NAME_BYTES_COVERED: usize = 64;
/// Each further byte counts this many times, because several records repeat the names.
pub const NAME_COPIES: u64 = 3;
/// Old versions and attachments that wait for deletion may take as much as the size limit, but at least this many bytes.
pub const GARBAGE_BYTES_ALLOWED_MIN: u64 = 128 * 1024 * 1024;
/// A batch with this many writes first checks whether the range of its IDs is unused.
pub const PREPARED_WRITES_MIN: usize = 128;
/// Maximum number of IDs in one `GetDocuments` call.
pub const GET_IDS_MAX: usize = 1_000;
/// Maximum number of records that a filtered list examines for one response.
pub const PAGE_EXAMINED_MAX: usize = 5_000;
/// Maximum length of a prefix for generated IDs, in bytes. Leaves room for a 20-digit number.
pub const ID_PREFIX_BYTES_MAX: usize = 490;
/// Maximum number of IDs that one call can reserve.
pub const RESERVED_IDS_MAX: u32 = 10_000;
/// Maximum size of a compare-exchange value, in bytes.
pub const VALUE_BYTES_MAX: usize = 64 * 1024;
/// Maximum length of a counter name, in bytes.
pub const COUNTER_NAME_BYTES_MAX: usize = 128;
/// Maximum number of revision rules, and of collection lifetimes, per database.
pub const COLLECTION_RULES_MAX: usize = 100;
/// Maximum number of old versions that a revision rule can keep per document.
pub const VERSIONS_MAX: u32 = 10_000;
/// Number of deletions that a database may remember even if its size limit is tiny.
pub const DELETIONS_ALLOWED_MIN: u64 = 100_000;
/// Maximum number of old versions that a write trims itself. The due list trims the rest.
pub const TRIMMED_PER_WRITE_MAX: usize = 4;
/// Maximum number of due items that one log entry processes.
pub const DUE_ITEMS_MAX: usize = 512;
/// An entry that finds this many due items of one kind raises the floor of their queue.
pub const DUE_FLOOR_ITEMS_MIN: usize = 32;
/// The floors of all queues are also raised whenever the log index is a multiple of this value.
pub const DUE_FLOORS_RAISED_EVERY: u64 = 1_024;
/// Default tombstone retention, in seconds.
pub const TOMBSTONES_KEPT_SECONDS_DEFAULT: u64 = 14 * 24 * 3600;
/// Allowed tombstone retention, in seconds.
pub const TOMBSTONES_KEPT_SECONDS: RangeInclusive<u64> = 60..=365 * 24 * 3600;
/// Maximum number of changes in one message of the change feed.
pub const CHANGES_PER_MESSAGE_MAX: usize = 1_000;

// Limits on indexes. Most of them affect `apply`, so changing one requires a new command version.

/// Maximum number of indexes in a database. An index that is being replaced counts twice.
pub const INDEXES_MAX: usize = 64;
/// Maximum number of indexes with a text field in a database.
pub const TEXT_INDEXES_MAX: usize = 8;
/// Maximum number of distinct values or groups per document and index. Above this, the document counts as large.
pub const INDEX_DOCUMENT_VALUES_MAX: usize = 1_000;
/// Maximum number of distinct terms per document and index. Above this, the document counts as large.
pub const INDEX_DOCUMENT_TERMS_MAX: usize = 5_000;
/// Maximum total key size per document and index, in bytes. Above this, the document counts as large.
pub const INDEX_DOCUMENT_BYTES_MAX: usize = 1024 * 1024;
/// Maximum number of digits on either side of the decimal point in a summed number. Above this, the document counts as
/// large.
pub const INDEX_SUM_DIGITS_MAX: i32 = 50;
/// A back-fill step ends after this many documents.
pub const INDEX_STEP_DOCUMENTS_MAX: usize = 500;
/// A back-fill step ends after this many bytes of JSON.
pub const INDEX_STEP_JSON_BYTES_MAX: usize = 1024 * 1024;
/// Both limits are this many times as high while a database is idle. The limit on the cost of a step stays the same.
pub const INDEX_IDLE_STEP_FACTOR: usize = 5;
/// Maximum number of large documents, and of duplicates, that are listed for an index.
pub const INDEX_EXAMPLES_MAX: usize = 10;
/// Maximum number of entries that `ListIndexes` counts per index.
pub const INDEX_COUNTED_ENTRIES_MAX: u64 = 100_000;
/// Maximum size of the entries that `ListIndexes` counts per index, in bytes.
pub const INDEX_COUNTED_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Maximum number of large documents that `ListIndexes` counts per index.
pub const INDEX_COUNTED_LARGE_MAX: u64 = 1_000;
/// Maximum length of a key component, in bytes. Longer ones are truncated, and a hash of the full value is appended.
pub const KEY_COMPONENT_BYTES_MAX: usize = 256;
/// Maximum length of a full-text term, in characters.
pub const TERM_CHARS_MAX: usize = 50;
/// Bytes that an entry or a group adds to the size of its database, in addition to its key and value.
pub const INDEX_ENTRY_OVERHEAD_BYTES: u64 = 64;

// Limits on long-running operations. Those in the first group affect `apply`.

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
/// Descriptions, messages and other texts of an operation are truncated to this many bytes.
pub const OPERATION_TEXT_BYTES_MAX: usize = 512;
/// How often an operation retries a document that another client has changed.
pub const OPERATION_CONFLICTS_MAX: u32 = 10;

// Limits on client requests and responses.

/// Default page size for list requests.
pub const PAGE_SIZE_DEFAULT: usize = 100;
/// Maximum length of a page token, in characters.
pub const PAGE_TOKEN_CHARS_MAX: usize = 4_096;

// Limits on subscriptions and their workers.

/// Maximum number of subscriptions in a database.
pub const SUBSCRIPTIONS_MAX: usize = 1_000;
/// Maximum length of a subscription name, in bytes.
pub const SUBSCRIPTION_NAME_BYTES_MAX: usize = 128;
/// Maximum length of the ID of a worker and of the name of its node, in bytes.
pub const SUBSCRIPTION_WORKER_BYTES_MAX: usize = 256;
/// Maximum length of a subscription's query, in bytes. Every acknowledgement rewrites it.
pub const SUBSCRIPTION_QUERY_BYTES_MAX: usize = 4 * 1024;
/// How long a hold lasts without renewal, in milliseconds.
pub const SUBSCRIPTION_HOLD_MS: i64 = 10_000;
/// Maximum number of changes that are counted for the metric of a subscription's backlog.
pub const REPORTED_CHANGES_MAX: u64 = 10_000;

// Limits on the failed documents of ETL tasks. They affect `apply`.

/// Maximum number of failed documents of a task.
pub const FAILED_DOCUMENTS_MAX: usize = 1_000;
/// Maximum length of the reason and of the message of a failed document, in bytes.
pub const FAILURE_TEXT_BYTES_MAX: usize = 256;
/// The delays before the retries of a failed document, in milliseconds.
pub const FAILURE_RETRY_MS: [i64; 3] = [60_000, 600_000, 3_600_000];

// Limits on backups.

/// One step of reading a backup's items ends after this many bytes.
pub const BACKUP_STEP_BYTES_MAX: usize = 256 * 1024;
/// One step of reading a backup's items ends after this many records.
pub const BACKUP_STEP_RECORDS_MAX: usize = 256;
/// Maximum number of items in one `RestoreBatch`.
pub const RESTORE_ITEMS_MAX: usize = 1_000;
/// The latest time that the metadata in a backup may contain: the end of the year 9998, in milliseconds since 1970.
pub const RESTORED_UNIX_MS_MAX: i64 = 253_370_764_799_999;
