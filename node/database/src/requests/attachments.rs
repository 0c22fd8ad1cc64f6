//! Reads of attachments, one chunk at a time.

use rookery_proto::{
    Reason,
    document::v1::{ReadAttachmentRequest, ReadAttachmentResponse},
    log::v1::{AttachmentRecord, DocumentRecord, Refusal},
    refusal::{refusal, refusal_at, with},
};
use rookery_state::results::Stop;

use super::{ReadRequest, Reader, View};
use crate::{
    attachments,
    check::{self, invalid},
    history, limits,
    position::Position,
    records::{self, Records},
};

impl ReadRequest for ReadAttachmentRequest {
    type Query = Self;
    type Response = ReadAttachmentResponse;

    fn stale_ok(&self) -> bool {
        self.stale_ok
    }

    fn query(&self, _: Reader) -> Result<Self, Refusal> {
        check::document_id("id", &self.id)?;
        attachments::check_name(&self.name)?;
        check::etag("etag", &self.etag)?;
        if !self.sha256.is_empty() && hex::decode_to_slice(&self.sha256, &mut [0; 32]).is_err() {
            return Err(invalid("sha256", "must have 64 hexadecimal digits"));
        }
        Ok(Self { sha256: self.sha256.to_ascii_lowercase(), ..self.clone() })
    }

    fn answer(query: &Self, _: Reader, view: &View<'_>) -> Result<Self::Response, Stop> {
        let state = view.records();
        let found = find(&state, query);
        let is_expected = match &found {
            Ok(attachment) => hex::encode(&attachment.sha256) == query.sha256,
            Err(stop) => matches!(stop, Stop::Failed(_)),
        };
        if !query.sha256.is_empty() && !is_expected {
            let why = "the attachment has been replaced or deleted; start the download again";
            return Err(refusal_at(Reason::Concurrency, "sha256", why).into());
        }
        let attachment = found?;
        Ok(ReadAttachmentResponse {
            chunk: read(&state, &attachment, query.offset, query.length)?,
            attachment: Some(attachments::description(attachment)),
            position: Some(view.position),
        })
    }
}

fn find(state: &impl Records, query: &ReadAttachmentRequest) -> Result<AttachmentRecord, Stop> {
    let document: Option<DocumentRecord> = state.record(&records::document_key(&query.id))?;
    let is_requested = |document: &DocumentRecord| {
        query.etag.is_empty() || Position::from(document).etag(state.database()) == query.etag
    };
    let all = match document.filter(is_requested) {
        Some(document) => document.attachments,
        None if query.etag.is_empty() => return Err(check::document_not_found().into()),
        None => history::find(state, &query.id, &query.etag)?.0.attachments,
    };
    all.into_iter().find(|attachment| attachment.name == query.name).ok_or_else(|| {
        let missing = refusal(Reason::NotFound, "the document has no attachment with this name");
        with(missing, "kind", "attachment").into()
    })
}

/// Returns the bytes from `offset` to the end of its chunk, but no more than `length` unless that is 0.
fn read(
    state: &impl Records,
    attachment: &AttachmentRecord,
    offset: u64,
    length: u64,
) -> Result<Vec<u8>, Stop> {
    if offset > attachment.bytes {
        let why = format!("the offset is beyond the end of the file ({} bytes)", attachment.bytes);
        return Err(invalid("offset", why).into());
    }
    if offset == attachment.bytes {
        return Ok(Vec::new());
    }
    let offset = usize::try_from(offset).unwrap_or(usize::MAX);
    let number = u32::try_from(offset / limits::ATTACHMENT_CHUNK_BYTES).unwrap_or(u32::MAX);
    let chunk = attachments::chunk(state, &attachment.content_id, number)?;
    let rest = chunk.get(offset % limits::ATTACHMENT_CHUNK_BYTES..).filter(|it| !it.is_empty());
    let rest = rest.ok_or_else(|| records::missing("attachment"))?;
    let length = usize::try_from(length).ok().filter(|length| *length != 0);
    Ok(length.and_then(|length| rest.get(..length)).unwrap_or(rest).to_vec())
}
