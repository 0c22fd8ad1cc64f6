//! The work budgets of a database's log entries, and the prices of that work (ADR 39).
//!
//! A cost unit is about one nanosecond of processor time in a release build; `./dev worst-case` shows the real times.
//! All values affect `apply`, so changing one requires a new command version.

/// Maximum cost of a client's command.
pub const COMMAND_COST_MAX: usize = 300_000_000;
/// Maximum cost of validating a command. The node that receives it refuses a higher cost before it parses any JSON.
pub const INPUT_COST_MAX: usize = 150_000_000;
/// A step of background work ends after this cost: an operation, an index build or removal, a round of due items.
pub const STEP_COST_MAX: usize = 32_000_000;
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
/// Cost of hashing, encrypting and storing one byte of a key or value.
pub const COST_WRITTEN_BYTE: usize = 5;
/// Cost of removing one byte of an old value from the state hash.
pub const COST_REPLACED_BYTE: usize = 1;

/// Cost of validating one write of a batch, and of its result.
pub const COST_WRITE: usize = 2_000;
/// Cost of decoding, hashing and validating one byte of a command.
pub const COST_INPUT_BYTE: usize = 4;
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

/// Cost of passing over one member or element of JSON. Each byte adds 1.
pub const COST_JSON_ITEM: usize = 20;
/// Cost of decoding a member name and checking that it is unique.
pub const COST_JSON_NAME: usize = 60;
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

/// Cost of starting to read one indexed path.
pub const COST_INDEX_PATH: usize = 200;
/// Cost of one step of an indexed path for one element, or of comparing one member name with the path.
pub const COST_INDEX_PATH_STEP: usize = 5;
/// Cost of collecting one value or term for an index.
pub const COST_INDEX_VALUE: usize = 250;
/// Cost of decoding, encoding and hashing one byte of an indexed value.
pub const COST_INDEX_BYTE: usize = 5;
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
