//! Limits on patches and diffs. The `PATCH_` values affect `apply`, so changing one requires a new command version.

/// Maximum size of a JSON Patch or merge patch, in bytes.
pub const PATCH_BYTES_MAX: usize = 1024 * 1024;
/// Maximum number of operations in a JSON Patch.
pub const PATCH_OPERATIONS_MAX: usize = 1_000;
/// Maximum number of characters of a path that a refusal quotes.
pub const PATCH_QUOTED_PATH_CHARS_MAX: usize = 128;
/// Maximum size of the diff between two versions of a document, in bytes.
pub const DIFF_BYTES_MAX: usize = 8 * 1024 * 1024;
