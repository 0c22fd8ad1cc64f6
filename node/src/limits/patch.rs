//! Limits on patches and diffs. The `PATCH_` values affect `apply`, so changing one requires a new command version.

/// Maximum size of a JSON Patch or merge patch, in bytes.
pub const PATCH_BYTES_MAX: usize = 1024 * 1024;
/// Maximum number of operations in a JSON Patch.
pub const PATCH_OPERATIONS_MAX: usize = 1_000;
/// Maximum number of bytes that all patches of one log entry may read, copy and write.
pub const PATCH_WORK_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Additional work, in bytes, for each member or element that a patch parses or visits. Many small values take longer
/// to process than one string of the same size.
pub const PATCH_MEMBER_WORK_BYTES: usize = 16;
/// Shifting this many members or elements during an insertion or removal costs one byte of the work budget.
pub const PATCH_SHIFTS_PER_WORK_BYTE: usize = 8;
/// Maximum number of characters of a path that a refusal quotes.
pub const PATCH_QUOTED_PATH_CHARS_MAX: usize = 128;
/// Maximum size of the diff between two versions of a document, in bytes.
pub const DIFF_BYTES_MAX: usize = 8 * 1024 * 1024;
