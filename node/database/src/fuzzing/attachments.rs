//! A seed with the commands for attachments and bulk inserts.

use rookery_proto::{
    document::v1::OnExisting,
    log::v1::{
        BulkBatch, DeleteAttachment, DiscardUpload, LinkAttachment, PutDocument,
        PutWithAttachments, SetCounter, StoreChunk,
    },
};

use super::{Kind, Operation, batch, delete, other, put, write};

pub(super) fn seed() -> Vec<u8> {
    let content_id = vec![1; 16];
    let (data, sha256) = (vec![2], vec![3; 32]);
    let chunk = StoreChunk { content_id: content_id.clone(), number: 0, data, sha256 };
    let link =
        LinkAttachment { name: "f".into(), content_id: content_id.clone(), ..<_>::default() };
    let linked = Operation::PutWithAttachments(PutWithAttachments {
        put: Some(PutDocument { json: "{}".into(), ..<_>::default() }),
        attachments: vec![link.clone()],
    });
    let counter =
        Operation::SetCounter(SetCounter { name: "n".into(), value: -2, keep_existing: true });
    let writes = vec![put("ab", "", "{}"), write("cd", linked), write("cd", counter)];
    super::seed(&[
        other(Kind::StoreChunk(chunk)),
        other(Kind::BulkBatch(BulkBatch {
            writes,
            on_existing: OnExisting::Skip.into(),
            after: None,
        })),
        batch([write("ab", Operation::LinkAttachment(link)), delete("cd")]),
        other(Kind::DiscardUpload(DiscardUpload { content_id })),
        batch([write("ab", Operation::DeleteAttachment(DeleteAttachment { name: "f".into() }))]),
    ])
}
