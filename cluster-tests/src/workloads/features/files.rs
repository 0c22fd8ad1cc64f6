//! The steps for attachments and bulk inserts.

use rookery_proto::document::v1::*;
use tonic::Status;

use crate::{
    caller::{Caller, request_id},
    request,
};

/// Stores, deletes or reads one of a document's two attachments, depending on `number`.
pub(super) async fn attachment(
    caller: &Caller,
    db: &str,
    id: &str,
    number: u32,
) -> Result<(), Status> {
    let name = format!("file-{}", number % 2);
    match number % 5 {
        0 => {
            let request = request!(db, DeleteAttachmentRequest { id: id, name: name });
            caller.attachments().delete_attachment(request).await.map(drop)
        }
        1 => {
            let request = request!(db, ReadAttachmentRequest { id: id, name: name });
            caller.attachments().read_attachment(request).await.map(drop)
        }
        _ => {
            let chunk = number.to_string();
            let request =
                request!(db, PutAttachmentRequest { id: id, name: name, chunk: chunk, last: true });
            caller.upload(request).await
        }
    }
}

/// Sends one put as a bulk insert that skips existing documents.
pub(super) async fn bulk_insert(caller: &Caller, db: &str, put: Write) -> Result<(), Status> {
    let requests = [
        request!(db, BulkWriteRequest { session: request_id(), on_existing: OnExisting::Skip }),
        request!(db, BulkWriteRequest { writes: [put] }),
    ];
    let responses = caller.documents().bulk_write(futures::stream::iter(requests)).await?;
    match responses.into_inner().message().await? {
        Some(response) if response.written + response.skipped == 1 => Ok(()),
        other => Err(Status::internal(format!("the batch was not applied: {other:?}"))),
    }
}
