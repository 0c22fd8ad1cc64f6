//! The limits of this crate, and those that all crates share.

pub(crate) use rookery_base::limits::*;

// The work budgets of a database's log entries, and the prices of that work (ADR 39).
//
// A cost unit is about one nanosecond of processor time in a release build; `./dev worst-case` shows the real times.
// All values affect `apply`, so changing one requires a new command version.

/// Cost of passing over one member or element of JSON. Each byte adds 1.
pub const COST_JSON_ITEM: usize = 20;
/// Cost of validating, parsing and writing one byte of a syntax tree.
pub const COST_TREE_BYTE: usize = 4;
/// Cost of allocating, writing and freeing one member or element of a syntax tree.
pub const COST_TREE_ITEM: usize = 180;
/// Cost of one comparison while the members of an object are sorted.
pub const COST_TREE_COMPARISON: usize = 35;
/// Cost of following one step of a JSON Pointer.
pub const COST_POINTER_STEP: usize = 400;
/// Shifting this many members or elements during an insertion or removal costs 1.
pub const SHIFTS_PER_COST: usize = 4;

// Limits on documents and databases.

/// Maximum nesting depth of a JSON document.
pub const DOCUMENT_DEPTH_MAX: usize = 64;
/// Maximum number of object members and array elements in one JSON document, across all nesting levels.
pub const DOCUMENT_MEMBERS_MAX: usize = 100_000;
/// Maximum length of a member name, in bytes.
pub const MEMBER_NAME_BYTES_MAX: usize = 64 * 1024;

// Limits on indexes. Most of them affect `apply`, so changing one requires a new command version.

/// Digits after this decimal place are ignored.
pub const NUMBER_DECIMALS_MAX: i64 = 1_000;
/// Maximum number of digits before the decimal point. Stored numbers have up to 309, and their sums a few more.
pub const NUMBER_WHOLE_DIGITS_MAX: i64 = 400;

// Limits on patches and diffs. The `PATCH_` values affect `apply`, so changing one requires a new command version.

/// Maximum size of a JSON Patch or merge patch, in bytes.
pub const PATCH_BYTES_MAX: usize = 1024 * 1024;
/// Maximum number of operations in a JSON Patch.
pub const PATCH_OPERATIONS_MAX: usize = 1_000;
/// Maximum number of characters of a path that a refusal quotes.
pub const PATCH_QUOTED_PATH_CHARS_MAX: usize = 128;
/// Maximum size of the diff between two versions of a document, in bytes.
pub const DIFF_BYTES_MAX: usize = 8 * 1024 * 1024;
