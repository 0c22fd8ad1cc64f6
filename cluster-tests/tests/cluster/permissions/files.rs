//! Rows and requests for attachments and bulk inserts.

use anyhow::Result;
use cluster_tests::{
    caller::{Caller, request_id},
    request,
};
use rookery_proto::{
    document::v1::*,
    security::v1::Access::{self, Read, ReadWrite},
};

use super::{bytes, documents::DOCUMENTS};

const ATTACHMENTS: &str = "/rookery.document.v1.AttachmentService/";
const ID: &str = "with-file";

/// Service, method and required access.
pub(super) const METHODS: &[(&str, &str, Access)] = &[
    (ATTACHMENTS, "PutAttachment", ReadWrite),
    (ATTACHMENTS, "GetAttachment", Read),
    (ATTACHMENTS, "ReadAttachment", Read),
    (ATTACHMENTS, "DeleteAttachment", ReadWrite),
    (DOCUMENTS, "BulkWrite", ReadWrite),
];

/// Stores the attachment that the requests refer to.
pub(super) async fn plant(admin: &Caller, database: &str) -> Result<()> {
    admin.put(database, ID, "{}").await?;
    Ok(admin.upload(upload(database)).await?)
}

/// Returns a valid request, or `None` if the method is not in [`METHODS`].
pub(super) fn message(method: &str, db: &str) -> Option<Vec<u8>> {
    Some(match method {
        "PutAttachment" => bytes(&upload(db)),
        "GetAttachment" => bytes(&request!(db, GetAttachmentRequest { id: ID, name: "f" })),
        "ReadAttachment" => bytes(&request!(db, ReadAttachmentRequest { id: ID, name: "f" })),
        "DeleteAttachment" => bytes(&request!(db, DeleteAttachmentRequest { id: ID, name: "g" })),
        "BulkWrite" => bytes(&request!(db, BulkWriteRequest { session: request_id() })),
        _ => return None,
    })
}

fn upload(database: &str) -> PutAttachmentRequest {
    request!(database, PutAttachmentRequest { id: ID, name: "f", chunk: "x", last: true })
}
