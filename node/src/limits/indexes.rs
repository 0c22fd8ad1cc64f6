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
/// A back-fill step ends after this many documents.
pub const INDEX_STEP_DOCUMENTS_MAX: usize = 500;
/// A back-fill step ends after this many bytes of JSON.
pub const INDEX_STEP_JSON_BYTES_MAX: usize = 1024 * 1024;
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
/// Digits after this decimal place are ignored.
pub const NUMBER_DECIMALS_MAX: i64 = 1_000;
/// Maximum number of digits before the decimal point. Stored numbers have up to 309, and their sums a few more.
pub const NUMBER_WHOLE_DIGITS_MAX: i64 = 400;
/// Bytes that an entry or a group adds to the size of its database, in addition to its key and value.
pub const INDEX_ENTRY_OVERHEAD_BYTES: u64 = 64;
