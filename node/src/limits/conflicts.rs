//! Limits on merges and conflicts. They affect `apply`, so changing one requires a new command version.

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
