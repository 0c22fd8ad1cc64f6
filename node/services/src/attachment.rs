//! The attachment service. An upload stores chunks and then links them to the document with one write. A download is a
//! series of `ReadAttachment` reads that must all see the same SHA-256.

use std::sync::Arc;

use futures::{StreamExt as _, stream};
use rookery_edge::{
    convert,
    database_streams::{Authorizer, Messages, NameOnly, resumable},
    decision::{Call, DatabaseCall},
    request_streams::Requests,
};
use rookery_proto::{
    Reason,
    document::v1::{
        Attachment, DeleteAttachmentRequest, DeleteAttachmentResponse, GetAttachmentRequest,
        GetAttachmentResponse, GetCountersRequest, PutAttachmentRequest, PutAttachmentResponse,
        ReadAttachmentRequest,
    },
    log::v1::{
        DatabaseCommand, DeleteAttachment, DocumentWrite, LinkAttachment, document_write::Operation,
    },
};
use tonic::{Code, Response, Status};
use tonic_types::StatusExt as _;

use super::{
    Services,
    database_commands::{log_write, single_write_status},
    request_id,
    uploads::{Upload, content_id},
};

service! {
    /// Stores, reads and deletes attachments.
}

impl Service {
    pub(super) async fn put_attachment(
        &self,
        call: DatabaseCall<PutAttachmentRequest>,
        requests: Requests<PutAttachmentRequest>,
    ) -> Result<Messages<PutAttachmentResponse>, Status> {
        let owner = call.context.thumbprint().map(|it| call.context.registry.primary(&it));
        let slot = self.0.upload_slots.take(owner)?;
        let put = Put::new(&self.0, call)?;
        // This read fails if the document is missing, and does not return the JSON.
        let probe = GetCountersRequest {
            database: put.header.database.clone(),
            id: put.header.id.clone(),
            ..Default::default()
        };
        self.0.read(put.authorizer.authorize(probe).await?).await?;
        let accepted = Response::new(PutAttachmentResponse::default());
        let attached = async move {
            let _slot = slot;
            put.run(requests).await.map(Response::new)
        };
        Ok(stream::iter([Ok(accepted)]).chain(stream::once(attached)).boxed())
    }

    pub(super) async fn get_attachment(
        &self,
        call: DatabaseCall<GetAttachmentRequest>,
    ) -> Result<Messages<GetAttachmentResponse>, Status> {
        let mut download = Download::new(&self.0, call);
        // Read before responding, so that an invalid request fails the call.
        let first = download.read().await?;
        let rest = stream::try_unfold(download, |mut download| async move {
            if download.request.offset >= download.end {
                return Ok(None);
            }
            let mut message = download.read().await?;
            message.get_mut().attachment = None;
            Ok::<_, Status>(Some((message, download)))
        });
        Ok(stream::iter([Ok(first)]).chain(rest).boxed())
    }

    pub(super) async fn delete_attachment(
        &self,
        call: DatabaseCall<DeleteAttachmentRequest>,
    ) -> Result<DeleteAttachmentResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let delete = Operation::DeleteAttachment(DeleteAttachment { name: request.name });
        let write = log_write(request.id, request.precondition, delete)?;
        let (result, position) =
            self.0.write_one(permit, &context, &request.request_id, write).await?;
        Ok(DeleteAttachmentResponse { deleted: !result.unchanged, etag: result.etag, position })
    }
}

/// A `PutAttachment` call with a valid header.
struct Put {
    services: Arc<Services>,
    authorizer: Authorizer,
    header: PutAttachmentRequest,
    content_id: Vec<u8>,
    upload: Upload,
    /// Whether the client closed the stream without `last`, as it does when it abandons an attempt.
    has_ended_early: bool,
}

impl Put {
    fn new(
        services: &Arc<Services>,
        call: DatabaseCall<PutAttachmentRequest>,
    ) -> Result<Self, Status> {
        let authorizer = Authorizer::new(&services.edge, &call);
        let Call { message: header, permit, .. } = call;
        rookery_database::check_attachment_size("bytes", header.bytes())
            .map_err(convert::refusal)?;
        let sha256 = hex::decode(&header.sha256)
            .map_err(|_| convert::invalid("sha256", "must have 64 hexadecimal digits"))?;
        let content_id = content_id(&permit, request_id(&header.request_id)?, &[]);
        let upload =
            Upload::new(services, authorizer.clone(), header.database.clone(), content_id.clone());
        let services = services.clone();
        let put = Self { services, authorizer, header, content_id, upload, has_ended_early: false };
        let link = DatabaseCommand { writes: vec![put.link(sha256)?], command: None };
        rookery_database::check(&link).map_err(single_write_status)?;
        Ok(put)
    }

    async fn run(
        mut self,
        requests: Requests<PutAttachmentRequest>,
    ) -> Result<PutAttachmentResponse, Status> {
        let result = match self.receive(requests).await {
            Ok(()) => self.attach().await,
            Err(status) => Err(status),
        };
        // After an early end or a temporary error, a retry on another node may already be using the chunks.
        let is_final = |status: &Status| {
            matches!(
                status.code(),
                Code::InvalidArgument | Code::NotFound | Code::Aborted | Code::ResourceExhausted
            ) && status.get_details_retry_info().is_none()
        };
        if !self.has_ended_early && result.as_ref().is_err_and(is_final) {
            self.upload.discard().await;
        }
        result
    }

    /// Receives the whole file and compares it with the header.
    async fn receive(
        &mut self,
        mut requests: Requests<PutAttachmentRequest>,
    ) -> Result<(), Status> {
        let Self { header, upload, has_ended_early, .. } = self;
        upload.write(&std::mem::take(&mut header.chunk)).await?;
        let mut is_last = header.last;
        while !is_last && header.bytes.is_none_or(|bytes| upload.bytes() <= bytes) {
            let Some(received) = requests.next().await? else {
                *has_ended_early = true;
                break;
            };
            upload.write(&received.call.message.chunk).await?;
            is_last = received.call.message.last;
        }
        if !is_last && header.bytes.is_none() && header.sha256.is_empty() {
            return Err(mismatch("last", "The stream ended without a message that sets `last`"));
        }
        let bytes = upload.bytes();
        if let Some(expected) = header.bytes.filter(|expected| *expected != bytes) {
            let why = format!("Expected {expected} bytes, but received {bytes}");
            return Err(mismatch("bytes", &why));
        }
        let sha256 = hex::encode(upload.sha256());
        if !header.sha256.is_empty() && !header.sha256.eq_ignore_ascii_case(&sha256) {
            let why = format!("Expected the SHA-256 {}, but the file has {sha256}", header.sha256);
            return Err(mismatch("sha256", &why));
        }
        Ok(())
    }

    async fn attach(&mut self) -> Result<PutAttachmentResponse, Status> {
        let (bytes, sha256) = self.upload.finish().await?;
        let link = self.link(sha256.to_vec())?;
        let PutAttachmentRequest { database, name, content_type, request_id, .. } =
            self.header.clone();
        let Call { permit, context, .. } = self.authorizer.authorize(NameOnly(database)).await?;
        let (result, position) =
            self.services.write_one(permit, &context, &request_id, link).await?;
        let attachment = Attachment { name, content_type, bytes, sha256: hex::encode(sha256) };
        Ok(PutAttachmentResponse { attachment: Some(attachment), etag: result.etag, position })
    }

    fn link(&self, sha256: Vec<u8>) -> Result<DocumentWrite, Status> {
        let header = &self.header;
        let link = Operation::LinkAttachment(LinkAttachment {
            name: header.name.clone(),
            content_type: header.content_type.clone(),
            content_id: self.content_id.clone(),
            sha256,
        });
        log_write(header.id.clone(), header.precondition.clone(), link)
    }
}

fn mismatch(field: &str, why: &str) -> Status {
    let message = format!("{why}. The document was not changed. Upload the file again.");
    convert::Answer::new(Code::InvalidArgument, Reason::AttachmentMismatch, message)
        .field(field)
        .status()
}

/// The progress of a `GetAttachment` call.
struct Download {
    services: Arc<Services>,
    authorizer: Authorizer,
    /// The next read.
    request: ReadAttachmentRequest,
    /// The offset at which the download stops.
    end: u64,
}

impl Download {
    fn new(services: &Arc<Services>, call: DatabaseCall<GetAttachmentRequest>) -> Self {
        let authorizer = Authorizer::new(&services.edge, &call);
        let GetAttachmentRequest { database, id, name, offset, length, etag, sha256, stale_ok } =
            call.message;
        let request =
            ReadAttachmentRequest { database, id, name, offset, length, etag, sha256, stale_ok };
        let end = if length == 0 { u64::MAX } else { offset.saturating_add(length) };
        Self { services: services.clone(), authorizer, request, end }
    }

    async fn read(&mut self) -> Result<Response<GetAttachmentResponse>, Status> {
        let call = self.authorizer.authorize(self.request.clone()).await.map_err(resumable)?;
        let response = self.services.read(call).await.map_err(resumable)?;
        let attachment = response.get_ref().attachment.clone().unwrap_or_default();
        self.end = self.end.min(attachment.bytes);
        self.request.sha256 = attachment.sha256;
        self.request.offset += response.get_ref().chunk.len() as u64;
        self.request.length = self.end.saturating_sub(self.request.offset);
        Ok(response.map(|it| GetAttachmentResponse { attachment: it.attachment, chunk: it.chunk }))
    }
}
