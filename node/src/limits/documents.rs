//! Limits on documents and databases.

/// Maximum size of a JSON document, in bytes.
pub const DOCUMENT_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum nesting depth of a JSON document.
pub const DOCUMENT_DEPTH_MAX: usize = 64;
/// Maximum number of object members and array elements in one JSON document, across all nesting levels.
pub const DOCUMENT_MEMBERS_MAX: usize = 100_000;
/// Maximum length of a member name, in bytes.
pub const MEMBER_NAME_BYTES_MAX: usize = 64 * 1024;
/// Maximum length of a document ID, in bytes.
pub const DOCUMENT_ID_BYTES_MAX: usize = 512;
/// Maximum length of a collection name, in bytes.
pub const COLLECTION_BYTES_MAX: usize = 128;
/// Maximum number of writes in one batch.
pub const BATCH_WRITES_MAX: usize = 10_000;
/// Maximum size of the documents in one batch, in bytes.
pub const BATCH_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Default size limit of a database.
pub const DATABASE_BYTES_DEFAULT: u64 = 10 * 1024 * 1024 * 1024;
/// Per-document overhead in bytes, counted towards the database size on top of the JSON. Never change this value: all
/// nodes must calculate the same size in `apply`.
pub const DOCUMENT_OVERHEAD_BYTES: u64 = 256;
/// The number of bytes of an ID and its collection name that [`DOCUMENT_OVERHEAD_BYTES`] covers.
pub const NAME_BYTES_COVERED: usize = 64;
/// Each further byte counts this many times, because several records repeat the names.
pub const NAME_COPIES: u64 = 3;
/// Old versions and attachments that wait for deletion may take as much as the size limit, but at least this many bytes.
pub const GARBAGE_BYTES_ALLOWED_MIN: u64 = 128 * 1024 * 1024;
/// Maximum length of a database name, in bytes.
pub const DATABASE_NAME_BYTES_MAX: usize = 128;
/// Maximum number of databases in a cluster.
pub const DATABASES_MAX: usize = 10_000;
/// Maximum size of the documents on one page, in bytes.
pub const PAGE_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Maximum number of IDs in one `GetDocuments` call.
pub const GET_IDS_MAX: usize = 1_000;
/// Maximum number of records that a filtered list examines for one response.
pub const PAGE_EXAMINED_MAX: usize = 5_000;
/// Maximum length of an etag or a cursor, in bytes.
pub const ETAG_BYTES_MAX: usize = 128;
/// Maximum length of a prefix for generated IDs, in bytes. Leaves room for a 20-digit number.
pub const ID_PREFIX_BYTES_MAX: usize = 490;
/// Maximum number of IDs that one call can reserve.
pub const RESERVED_IDS_MAX: u32 = 10_000;
/// Maximum size of a compare-exchange value, in bytes.
pub const VALUE_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of counters per document.
pub const COUNTERS_MAX: usize = 100;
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
/// A log entry stops processing due items after this many bytes of JSON.
pub const DUE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Default tombstone retention, in seconds.
pub const TOMBSTONES_KEPT_SECONDS_DEFAULT: u64 = 14 * 24 * 3600;
/// Allowed tombstone retention, in seconds.
pub const TOMBSTONES_KEPT_SECONDS: std::ops::RangeInclusive<u64> = 60..=365 * 24 * 3600;
/// Maximum number of changes in one message of the change feed.
pub const CHANGES_PER_MESSAGE_MAX: usize = 1_000;
