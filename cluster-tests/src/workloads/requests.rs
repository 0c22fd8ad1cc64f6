//! Converts recorded operations to requests, and responses to outcomes.

use rookery_proto::document::v1::{
    BatchWriteRequest, DeleteDocumentRequest, DeleteWrite, Document, GetDocumentRequest,
    ListDocumentsRequest, ListDocumentsResponse, Position, Precondition, PutDocumentRequest,
    PutWrite, Write as WireWrite, precondition, write,
};
use tonic::{Code, Status};
use tonic_types::StatusExt as _;

use super::slots::Target;
use crate::{
    caller::{reason, request_id},
    history::{Change, Condition, Observation, Outcome, Revision, Value, Write},
};

/// A write request with its request ID. The ID makes it safe to retry.
#[derive(Debug, Clone)]
pub(super) enum Request {
    /// Stores one document.
    Put(PutDocumentRequest),
    /// Deletes one document.
    Delete(DeleteDocumentRequest),
    /// Writes several documents.
    Batch(BatchWriteRequest),
}

/// Returns the precondition for a request. `etag` is the etag that the client has read.
fn precondition(condition: Condition, etag: Option<&str>) -> Option<Precondition> {
    let condition = match condition {
        Condition::None => return None,
        Condition::Absent => precondition::Condition::MustNotExist(true),
        Condition::Is(..) => precondition::Condition::Etag(etag.unwrap_or_default().to_owned()),
    };
    Some(Precondition { condition: Some(condition) })
}

impl Request {
    /// Creates a request for one write.
    #[must_use]
    pub(super) fn one(database: &str, target: &Target, write: Write, etag: Option<&str>) -> Self {
        let id = id_of(target, write);
        let precondition = precondition(write.condition, etag);
        let (database, request_id) = (database.to_owned(), request_id());
        match write.change {
            Change::Put(value) => Self::Put(PutDocumentRequest {
                database,
                id,
                json: value.json().into_bytes(),
                precondition,
                request_id,
                ..Default::default()
            }),
            Change::Delete => {
                Self::Delete(DeleteDocumentRequest { database, id, precondition, request_id })
            }
        }
    }

    /// Creates a request for several writes in a group. `etags` has one entry per write.
    #[must_use]
    pub(super) fn batch(
        database: &str,
        target: &Target,
        writes: &[Write],
        etags: &[Option<String>],
    ) -> Self {
        let wire = |(write, etag): (&Write, &Option<String>)| WireWrite {
            id: id_of(target, *write),
            precondition: precondition(write.condition, etag.as_deref()),
            operation: Some(match write.change {
                Change::Put(value) => write::Operation::Put(PutWrite {
                    json: value.json().into_bytes(),
                    ..Default::default()
                }),
                Change::Delete => write::Operation::Delete(DeleteWrite {}),
            }),
        };
        Self::Batch(BatchWriteRequest {
            database: database.to_owned(),
            writes: writes.iter().zip(etags).map(wire).collect(),
            request_id: request_id(),
        })
    }
}

fn id_of(target: &Target, write: Write) -> String {
    let place = target.keys.iter().position(|key| *key == write.key);
    place.map(|at| target.ids[at].clone()).unwrap_or_default()
}

/// Creates a request for a linearizable or stale read.
#[must_use]
pub(super) fn get(
    database: &str,
    target: &Target,
    place: usize,
    stale_ok: bool,
) -> GetDocumentRequest {
    GetDocumentRequest { database: database.to_owned(), id: target.ids[place].clone(), stale_ok }
}

/// Creates a request that lists a whole group.
#[must_use]
pub(super) fn list(database: &str, target: &Target) -> ListDocumentsRequest {
    ListDocumentsRequest {
        database: database.to_owned(),
        prefix: target.prefix.to_string(),
        page_size: 100,
        ..Default::default()
    }
}

/// Returns the value and revision of a document.
#[must_use]
pub(super) fn seen(document: &Document) -> Observation {
    Observation { value: Value::parse(&document.json), revision: Revision(document.revision) }
}

/// Returns the outcome of listing a group.
#[must_use]
pub(super) fn listed(target: &Target, answer: &ListDocumentsResponse) -> Outcome {
    let of = |id: &String| answer.documents.iter().find(|document| document.id == *id).map(seen);
    let applied = position(answer.position);
    Outcome::Listed { seen: target.ids.iter().map(of).collect(), applied }
}

/// Returns the log index of a response, or 0 if it has none.
#[must_use]
pub(super) fn position(position: Option<Position>) -> Revision {
    Revision(position.map_or(0, |position| position.index))
}

/// Returns whether a status means that the document does not exist, rather than the database.
#[must_use]
pub(super) fn is_absent(status: &Status) -> bool {
    status.code() == Code::NotFound && status.message().contains("no document")
}

/// Returns the outcome of a write whose condition did not hold, or `None` for other errors.
#[must_use]
pub(super) fn refused(status: &Status, target: &Target) -> Option<Outcome> {
    if status.code() != Code::Aborted || reason(status) != "CONCURRENCY" {
        return None;
    }
    let metadata = status.get_details_error_info()?.metadata;
    let id = metadata.get("document_id")?;
    let key = target.keys[target.ids.iter().position(|known| known == id)?];
    let current = match metadata.get("current_etag").filter(|etag| !etag.is_empty()) {
        Some(etag) => Some(revision_of(etag)?),
        None => None,
    };
    Some(Outcome::Refused { key, current })
}

/// Returns the log index in a server etag, which has the form `database-index-place`.
fn revision_of(etag: &str) -> Option<Revision> {
    let index = etag.rsplit('-').nth(1)?;
    Some(Revision(index.parse().ok()?))
}
