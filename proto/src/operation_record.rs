//! Queries on the stored record of an operation.

use crate::log::v1::OperationRecord;

impl OperationRecord {
    /// Returns whether one node has claimed the operation, and runs it locally instead of in replicated steps.
    #[must_use]
    pub fn is_local(&self) -> bool {
        self.run != 0
    }
}
