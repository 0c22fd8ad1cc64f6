//! The kinds of writes in a batch. Each one defines its permission, its validation and its effect on a document.

use std::borrow::Cow;

use rookery_proto::log::v1::{
    DeleteDocument, DocumentRecord, DocumentWrite, PutDocument, Refusal, document_write::Operation,
};

use super::json;
use crate::{
    authz::DatabaseOperation,
    names::CollectionName,
    results::{Error, FIRST_COMMAND_VERSION, refusal_at},
};

/// The effect of a write on its document.
pub(super) enum Change<'a> {
    Store(Cow<'a, PutDocument>),
    Delete,
}

/// A kind of write.
pub(super) trait Write {
    /// Returns the operation to authorize if this is the only write in its batch. It must not require more access than
    /// [`DatabaseOperation::BatchWrite`], which covers larger batches.
    fn operation(&self) -> DatabaseOperation;

    /// Returns the command version that introduced this kind of write.
    fn since(&self) -> u32 {
        FIRST_COMMAND_VERSION
    }

    /// Returns the number of bytes that count against the batch size limit.
    fn payload_bytes(&self) -> usize {
        0
    }

    /// Validates the fields without the state. The field path of a refusal is relative to the write.
    fn check(&self) -> Result<(), Refusal> {
        Ok(())
    }

    /// Returns the change to the stored document. Stores nothing, because a later write may still cause the batch to be
    /// refused.
    fn prepare(&self, stored: Option<&DocumentRecord>) -> Result<Change<'_>, Refusal>;
}

/// Returns the kind of a write, or `None` if this build does not know it.
pub(super) fn typed(write: &DocumentWrite) -> Option<&dyn Write> {
    Some(match write.operation.as_ref()? {
        Operation::Put(put) => put,
        Operation::Delete(delete) => delete,
    })
}

/// Returns the kind of a write in the log entry at `index`. An unknown kind comes from a newer build and stops the node.
pub(super) fn known(index: u64, write: &DocumentWrite) -> Result<&dyn Write, Error> {
    typed(write).ok_or(Error::UnknownCommand { index, what: "write operation" })
}

/// Prefixes a refusal's field path with the write's position in the batch.
pub(super) fn in_batch(position: usize, refusal: Refusal) -> Refusal {
    Refusal { field: format!("writes[{position}].{}", refusal.field), ..refusal }
}

impl Write for PutDocument {
    fn operation(&self) -> DatabaseOperation {
        DatabaseOperation::PutDocument
    }

    fn payload_bytes(&self) -> usize {
        self.json.len()
    }

    fn check(&self) -> Result<(), Refusal> {
        CollectionName::parse(&self.collection)
            .map_err(|e| refusal_at("INVALID_ARGUMENT", "collection", e.to_string()))?;
        json::validate(&self.json).map_err(|e| {
            let reason = if e.rule.is_limit() { "LIMIT_EXCEEDED" } else { "INVALID_ARGUMENT" };
            refusal_at(reason, "json", e.to_string())
        })
    }

    fn prepare(&self, _: Option<&DocumentRecord>) -> Result<Change<'_>, Refusal> {
        Ok(Change::Store(Cow::Borrowed(self)))
    }
}

impl Write for DeleteDocument {
    fn operation(&self) -> DatabaseOperation {
        DatabaseOperation::DeleteDocument
    }

    fn prepare(&self, _: Option<&DocumentRecord>) -> Result<Change<'_>, Refusal> {
        Ok(Change::Delete)
    }
}
