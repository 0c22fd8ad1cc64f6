//! Streams attachments in both directions.

use std::sync::Arc;

use axum::{
    body::{Body, HttpBody as _},
    response::Response,
};
use bytes::Bytes;
use futures::{StreamExt as _, lock::Mutex, stream};
use http::{HeaderValue, StatusCode, Version, header};
use http_body_util::BodyExt as _;
use prost::Message as _;
use rookery_edge::{convert, json};
use rookery_proto::document::v1::{
    Attachment, GetAttachmentRequest, GetAttachmentResponse, PutAttachmentRequest,
};
use tonic::Status;

use crate::{
    calls::{self, Call, Messages, Reply},
    conditions, limits,
    problem::Problem,
    unary,
};

/// The media type of every download. A stored page or script would otherwise run with the user's permissions.
pub(crate) const MEDIA_TYPE: &str = "application/octet-stream";

/// Returns a file or a part of it. Its etag is its SHA-256.
pub(crate) async fn download(call: Call<'_>, fields: Vec<u8>) -> Result<Response, Problem> {
    let headers = &call.head.headers;
    let mut request =
        GetAttachmentRequest::decode(fields.as_slice()).map_err(|_| convert::malformed())?;
    // A range depends on the size of the file, so one byte is read first.
    let has_range = headers.contains_key(header::RANGE);
    request.length = u64::from(has_range);
    let mut download = Download::open(call, &request).await?;
    let Attachment { bytes: size, sha256, content_type, .. } = download.attachment.clone();
    if conditions::is_unmodified(headers, &sha256)? {
        conditions::set_etag(download.reply.headers(), &sha256);
        return Ok(download.reply.not_modified());
    }
    let range = conditions::range(headers, &sha256, size);
    let part = range.clone().unwrap_or(0..size);
    if range.is_some() && part.is_empty() {
        let why = format!("is outside of the file, which has {size} bytes");
        let problem = Problem::invalid(StatusCode::RANGE_NOT_SATISFIABLE, "Range", &why);
        let value = HeaderValue::from_str(&format!("bytes */{size}")).ok();
        return Err(problem.with_header(header::CONTENT_RANGE, value));
    }
    let length = part.end - part.start;
    if has_range {
        let request =
            GetAttachmentRequest { offset: part.start, length, sha256: sha256.clone(), ..request };
        download = Download::open(call, &request).await?;
    }

    let Download { mut reply, first, rest, .. } = download;
    let headers = reply.headers();
    conditions::set_etag(headers, &sha256);
    unary::set_text(headers, "rookery-content-type", &content_type);
    headers.insert(header::CONTENT_DISPOSITION, HeaderValue::from_static("attachment"));
    headers.insert(header::ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    headers.insert(header::CONTENT_LENGTH, HeaderValue::from(length));
    let mut status = StatusCode::OK;
    if range.is_some() {
        status = StatusCode::PARTIAL_CONTENT;
        if let Ok(value) =
            HeaderValue::from_str(&format!("bytes {}-{}/{size}", part.start, part.end - 1))
        {
            headers.insert(header::CONTENT_RANGE, value);
        }
    }
    // An error aborts the response, which then is shorter than its declared length.
    let messages = stream::iter([Ok::<Bytes, Status>(first)]).chain(rest.into_stream());
    Ok(reply.respond(status, MEDIA_TYPE, Body::from_stream(messages.map(chunk))))
}

/// A `GetAttachment` call after its first message.
struct Download {
    reply: Reply,
    attachment: Attachment,
    first: Bytes,
    rest: Messages,
}

impl Download {
    async fn open(call: Call<'_>, request: &GetAttachmentRequest) -> Result<Self, Status> {
        let (reply, mut rest) = call.open(call.with_message(&request.encode_to_vec())).await?;
        let first = rest.next().await?.ok_or_else(|| calls::unreadable("it has no message"))?;
        let response = GetAttachmentResponse::decode(first.clone()).map_err(calls::unreadable)?;
        Ok(Self { reply, attachment: response.attachment.unwrap_or_default(), first, rest })
    }
}

fn chunk(message: Result<Bytes, Status>) -> Result<Bytes, Status> {
    let message = message?;
    let response = GetAttachmentResponse::decode(message.clone()).map_err(calls::unreadable)?;
    Ok(calls::translation(response.chunk, message))
}

/// Stores the body as an attachment. The call reads the body after it has authorized the first message.
pub(crate) async fn upload(
    call: Call<'_>,
    mut fields: Vec<u8>,
    body: &mut Body,
) -> Result<Response, Problem> {
    let Call { head, route, .. } = call;
    calls::require_plain_body(&head.headers)?;
    if let Some(media_type) = head.headers.get(header::CONTENT_TYPE) {
        json::append_field(&mut fields, &route.input, "content_type", media_type.as_bytes())?;
    }
    if let Some(bytes) = body.size_hint().exact() {
        json::append_field(&mut fields, &route.input, "bytes", bytes.to_string().as_bytes())?;
    }
    let file = Arc::new(Mutex::new(std::mem::take(body)));
    let request = call.with_body(upload_messages(&fields, file.clone(), head.version));
    let outcome = call.finish(request).await;
    // The rest of a refused file is discarded like any other body.
    *body = file.try_lock().map(|mut rest| std::mem::take(&mut *rest)).unwrap_or_default();
    let (reply, message) = outcome?;
    unary::respond(call, reply, message).await
}

/// Returns the body of a `PutAttachment` call.
fn upload_messages(first: &[u8], file: Arc<Mutex<Body>>, version: Version) -> Body {
    let rest = stream::try_unfold(Some(file), move |file: Option<Arc<Mutex<Body>>>| async move {
        let Some(file) = file else { return Ok(None) };
        let mut body = file.lock().await;
        let message = next_chunk(&mut body, version).await?;
        drop(body);
        let rest = if message.last { None } else { Some(file) };
        Ok::<_, axum::Error>(Some((calls::framed(&message.encode_to_vec()), rest)))
    });
    Body::from_stream(stream::iter([Ok::<_, axum::Error>(calls::framed(first))]).chain(rest))
}

async fn next_chunk(
    file: &mut Body,
    version: Version,
) -> Result<PutAttachmentRequest, axum::Error> {
    let mut message = PutAttachmentRequest::default();
    while !message.last && message.chunk.len() < limits::UPLOAD_CHUNK_BYTES_MIN {
        let frame = file.frame().await;
        match frame {
            Some(frame) => message.chunk.extend_from_slice(&frame?.into_data().unwrap_or_default()),
            // hyper reports a reset without an error code as the end of the body.
            None if version == Version::HTTP_2 && !file.is_end_stream() => {
                return Err(axum::Error::new("the client has reset the stream"));
            }
            None => message.last = true,
        }
    }
    Ok(message)
}
