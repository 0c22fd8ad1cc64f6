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
/// Maximum length of a database name, in bytes.
pub const DATABASE_NAME_BYTES_MAX: usize = 128;
/// Maximum number of databases in a cluster.
pub const DATABASES_MAX: usize = 10_000;
/// Maximum size of the documents on one page, in bytes.
pub const PAGE_BYTES_MAX: usize = 8 * 1024 * 1024;
