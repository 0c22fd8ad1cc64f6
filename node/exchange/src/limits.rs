//! The limits of this crate, and those that all crates share.

pub(crate) use rookery_base::limits::*;

// Limits on export and import.
//
// A resumed import must form the same batches again, so changing a batch limit prevents resuming across an upgrade.

/// Maximum number of documents or values in one batch of an import.
pub const IMPORT_BATCH_ITEMS_MAX: usize = 1_000;
/// A batch of an import ends after this many bytes of attachments, because uploads expire unless they are linked.
pub const IMPORT_BATCH_CONTENT_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// A batch of an import ends after this many attachments, so that linking them stays within the work limit of an entry.
pub const IMPORT_BATCH_ATTACHMENTS_MAX: usize = 5_000;
/// Maximum size of a line, a JSON value or a run of whitespace in an imported file, in bytes.
pub const IMPORT_VALUE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum size of a document's metadata in an imported file, in bytes.
pub const IMPORT_METADATA_BYTES_MAX: usize = 1024 * 1024;
/// The same for a RavenDB dump, in which a document can have many more attachments.
pub const IMPORT_DUMP_METADATA_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Maximum memory for the spellings of collections in a RavenDB dump, and for those of ID prefixes, in bytes.
pub const IMPORT_SPELLINGS_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum number of documents in a RavenDB dump whose newest revision is recognized as the document itself.
pub const IMPORT_CURRENT_VERSIONS_MAX: usize = 2_000_000;
/// Maximum length of a list of things that were not imported.
pub const IMPORT_OMISSIONS_MAX: usize = 1_000;
/// Maximum memory for the mixed-case IDs in a RavenDB dump, and for the counters of version 4.1, in bytes.
pub const IMPORT_ORIGINAL_IDS_BYTES_MAX: usize = 128 * 1024 * 1024;
/// The first rows of a table are held back until they take this many bytes. They decide the types of its columns.
pub const IMPORT_SAMPLE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum number of cells in a row of a table.
pub const IMPORT_COLUMNS_MAX: usize = 4_096;
/// Maximum size of the first row of a table, in bytes. The names of all columns must fit into one request.
pub const IMPORT_HEADER_BYTES_MAX: usize = 256 * 1024;
/// Maximum length of the name or path of the field with the IDs, in bytes.
pub const IMPORT_ID_FIELD_BYTES_MAX: usize = 1024;
/// Base-2 logarithm of the largest zstd window, which the decoder keeps in memory.
pub const IMPORT_ZSTD_WINDOW_LOG_MAX: u32 = 26;
/// Maximum number of kinds of skipped items that an import counts separately.
pub const IMPORT_SKIPPED_KINDS_MAX: usize = 32;
/// Maximum length of the name of such a kind, in bytes.
pub const IMPORT_SKIPPED_KIND_BYTES_MAX: usize = 48;
/// Maximum number of invalid documents that an import describes.
pub const IMPORT_PROBLEMS_MAX: usize = 20;
/// Maximum length of an ID or a reason in such a description, in characters.
pub const IMPORT_PROBLEM_CHARS_MAX: usize = 300;
/// Maximum number of distinct attachments in a migration from RavenDB. Each takes about 100 bytes of memory.
pub const MIGRATION_SHARED_CONTENTS_MAX: usize = 2_000_000;
/// Maximum number of attachments that a migration accepts between two batches: those of one batch and two documents.
pub const MIGRATION_CONTENTS_MAX: usize =
    IMPORT_BATCH_ATTACHMENTS_MAX + 2 * rookery_database::limits::ATTACHMENTS_MAX;
