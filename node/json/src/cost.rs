//! Prices the work on JSON text, in the units of `limits::COMMAND_COST_MAX`.
//!
//! **Invariant:** a cost depends only on the size and the structure of the text.

use super::paths::{Extent, Value};
use crate::limits;

/// Subtracts a cost from a budget. Returns `None`, and leaves the budget unchanged, if it is too small.
#[must_use]
pub fn spend(budget: &mut usize, cost: usize) -> Option<()> {
    *budget = budget.checked_sub(cost)?;
    Some(())
}

/// Returns the cost of one pass over a value.
pub fn of_pass(extent: Extent) -> usize {
    extent.bytes + extent.items * limits::COST_JSON_ITEM
}

/// Returns the cost of building, writing and freeing the syntax tree of a value.
pub fn of_tree(extent: Extent) -> usize {
    extent.bytes * limits::COST_TREE_BYTE
        + extent.items * limits::COST_TREE_ITEM
        + extent.comparisons * limits::COST_TREE_COMPARISON
}

/// Returns the cost of receiving and validating JSON, which may be malformed.
pub fn of_validation(json: &[u8]) -> usize {
    let Extent { bytes, items, names, .. } = measure(json);
    bytes * limits::COST_INPUT_BYTE
        + items * limits::COST_JSON_ITEM
        + names.min(items) * limits::COST_JSON_NAME
}

/// Measures a whole text, which may be malformed.
pub fn measure(json: &[u8]) -> Extent {
    Extent { bytes: json.len(), ..Value::new(json).extent() }
}
