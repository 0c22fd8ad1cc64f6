//! Limits on indexes. Most of them affect `apply`, so changing one requires a new command version.

/// Maximum number of indexes in a database. An index that is being replaced counts twice.
pub const INDEXES_MAX: usize = 64;
/// Maximum number of indexes with a text field in a database.
pub const TEXT_INDEXES_MAX: usize = 8;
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
/// Maximum number of distinct values or groups per document and index. Above this, the document counts as large.
pub const INDEX_DOCUMENT_VALUES_MAX: usize = 1_000;
/// Maximum number of distinct terms per document and index. Above this, the document counts as large.
pub const INDEX_DOCUMENT_TERMS_MAX: usize = 5_000;
/// Maximum total key size per document and index, in bytes. Above this, the document counts as large.
pub const INDEX_DOCUMENT_BYTES_MAX: usize = 1024 * 1024;
/// Maximum number of digits on either side of the decimal point in a summed number. Above this, the document counts as
/// large.
pub const INDEX_SUM_DIGITS_MAX: i32 = 50;
/// Maximum number of index entries that a batch of several writes can change.
pub const INDEX_BATCH_ENTRIES_MAX: usize = 200_000;
/// Maximum size of the index entries that a batch of several writes can change, in bytes.
pub const INDEX_BATCH_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum JSON that a batch of several writes can scan for indexes, in bytes. The old and the new version of a document
/// each count once per indexed path.
pub const INDEX_BATCH_SCAN_BYTES_MAX: usize = 512 * 1024 * 1024;
/// The extra scan cost of visiting an array element or a term, in bytes. With a higher cost, a full batch that overwrites
/// dense arrays under 10 paths would be refused.
pub const INDEX_VISIT_BYTES: usize = 4;
/// A back-fill step, or a round of expirations, ends after it has scanned this many bytes for indexes.
pub const INDEX_STEP_SCAN_BYTES_MAX: usize = 32 * 1024 * 1024;
/// A back-fill step ends after this many documents.
pub const INDEX_STEP_DOCUMENTS_MAX: usize = 500;
/// A back-fill step ends after this many bytes of JSON.
pub const INDEX_STEP_JSON_BYTES_MAX: usize = 1024 * 1024;
/// A back-fill step, or a round of expirations, ends after it has changed this many entries.
pub const INDEX_STEP_ENTRIES_MAX: usize = 20_000;
/// A step ends after it has changed this many bytes of entries.
pub const INDEX_STEP_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum number of entries that one step removes from retired indexes.
pub const INDEX_STEP_REMOVALS_MAX: usize = 10_000;
/// Maximum number of large documents, and of duplicates, that are listed for an index.
pub const INDEX_EXAMPLES_MAX: usize = 10;
/// Maximum number of entries that `ListIndexes` counts per index.
pub const INDEX_COUNTED_ENTRIES_MAX: u64 = 100_000;
/// Maximum number of large documents that `ListIndexes` counts per index.
pub const INDEX_COUNTED_LARGE_MAX: u64 = 1_000;
/// Maximum length of a key component, in bytes. Longer ones are truncated, and a hash of the full value is appended.
pub const KEY_COMPONENT_BYTES_MAX: usize = 256;
/// Maximum length of a full-text term, in characters.
pub const TERM_CHARS_MAX: usize = 50;
/// Digits after this decimal place are ignored.
pub const NUMBER_DECIMALS_MAX: i64 = 1_000;
/// Maximum number of digits before the decimal point. Stored numbers have up to 309, and their sums a few more.
pub const NUMBER_WHOLE_DIGITS_MAX: i64 = 400;
/// Bytes that an entry or a group adds to the size of its database, in addition to its key and value.
pub const INDEX_ENTRY_OVERHEAD_BYTES: u64 = 64;
