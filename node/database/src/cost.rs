//! Prices the work of a log entry, in the units of `limits::COMMAND_COST_MAX`.
//!
//! Store accesses are counted by the overlay. All other work is charged before it is done, from the size and structure of
//! its input. A *budget* is the cost that may still be spent.
//!
//! **Invariant:** a cost depends only on the command and the replicated state, never on time, caches or batching.

use rookery_proto::log::v1::Refusal;
use rookery_state::storage::Usage;

use super::check::over_limit;
use crate::limits;

/// Returns the refusal for a command that exceeds its budget.
pub(super) fn exceeded() -> Refusal {
    let why = "this request needs more processing than one request may take; split it into smaller requests, or use \
               smaller documents or fewer indexes";
    over_limit("", why)
}

/// Returns the cost of store accesses.
pub(super) fn of_storage(usage: Usage) -> usize {
    usage.lookups * limits::COST_LOOKUP
        + usage.lookup_bytes * limits::COST_LOOKUP_BYTE
        + usage.scans * limits::COST_SCAN
        + usage.read_records * limits::COST_READ_RECORD
        + usage.read_bytes * limits::COST_READ_BYTE
        + usage.written_records * limits::COST_WRITTEN_RECORD
        + usage.written_bytes * limits::COST_WRITTEN_BYTE
        + usage.replaced_bytes * limits::COST_REPLACED_BYTE
}

/// Returns the cost of reading and rewriting a record of this size.
pub(super) fn of_rewrite(bytes: usize) -> usize {
    of_storage(Usage {
        read_records: 1,
        read_bytes: bytes,
        written_records: 1,
        written_bytes: bytes,
        ..Usage::default()
    })
}
