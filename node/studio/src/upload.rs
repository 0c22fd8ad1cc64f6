//! Forms with one large file, which is passed on while it arrives. Memory use does not depend on the file's size.
//!
//! The text fields must precede the file, as they do in the templates. `guard` has checked the origin of the request, and
//! [`Visit`](super::visit::Visit) the certificate, before the first byte is read.

use std::{
    collections::BTreeMap,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use axum::{
    body::{Body, Bytes},
    extract::{FromRequest as _, Multipart, Request, multipart::Field},
    http::Method,
};
use futures::{
    StreamExt as _,
    future::{Either, select},
};
use rookery_base::upload::UploadState;
use tokio::{
    sync::mpsc,
    time::{Instant, timeout, timeout_at},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::slots::Slots;
use crate::limits;

pub(crate) const ATTACHMENTS_PATH: &str = "/studio/document/attachments";
pub(crate) const IMPORT_PATH: &str = "/studio/database/import";

/// A smaller frame counts as this many bytes, because the parser searches its whole buffer after each frame.
const FRAME_COST_MIN: usize = 4096;

static UPLOADS: Slots =
    Slots::new(limits::STUDIO_UPLOADS_MAX, limits::STUDIO_UPLOADS_PER_CERTIFICATE_MAX);

/// Returns whether a request is a streamed upload. It takes an upload slot instead of a slot for large forms.
#[must_use]
pub fn is_upload(request: &Request) -> bool {
    request.method() == Method::POST
        && [ATTACHMENTS_PATH, IMPORT_PATH].contains(&request.uri().path())
}

/// A form whose file is still arriving.
pub(crate) struct Upload {
    fields: BTreeMap<String, String>,
    pub file_name: String,
    pub content_type: String,
    /// If the upload is interrupted, the stream ends without a last chunk.
    pub chunks: ReceiverStream<Chunk>,
}

impl Upload {
    /// Returns a text field; empty if it is missing.
    pub(crate) fn field(&self, name: &str) -> String {
        self.fields.get(name).cloned().unwrap_or_default()
    }
}

/// A part of the file.
pub(crate) struct Chunk {
    pub bytes: Vec<u8>,
    pub is_last: bool,
}

/// Refuses a user without permission before they occupy an upload slot. The call itself is authorized as usual.
pub(crate) fn admit(why_not: Option<&str>) -> Result<(), Status> {
    why_not.map_or(Ok(()), |why| Err(Status::permission_denied(why)))
}

/// Reads the text fields, then runs `consume` while the file arrives. `owner` is the user's thumbprint.
///
/// An error means that `consume` was not called. Call [`admit`] first. The route must disable axum's body limit.
pub(crate) async fn receive<F: Future>(
    owner: &str,
    request: Request,
    consume: impl FnOnce(Upload) -> F,
) -> Result<F::Output, Status> {
    let _slot = UPLOADS.take(owner).ok_or_else(|| {
        Status::resource_exhausted("This node is busy with other uploads. Try again later.")
    })?;
    let state = request.extensions().get::<UploadState>().cloned().unwrap_or_default();
    let buffered = Arc::new(AtomicUsize::new(0));
    let request = request.map(|body| bounded(body, buffered.clone()));
    let mut parts = Multipart::from_request(request, &()).await.map_err(malformed)?;
    let deadline = Instant::now() + limits::STUDIO_FORM_TIME_MAX;
    let mut fields = BTreeMap::new();
    for _ in 0..limits::STUDIO_UPLOAD_FIELDS_MAX {
        let part = timeout_at(deadline, parts.next_field()).await.map_err(malformed)?;
        let Some(part) = part.map_err(malformed)? else { break };
        let Some(file_name) = part.file_name().map(str::to_owned) else {
            let name = part.name().unwrap_or_default().to_owned();
            let text = timeout_at(deadline, part.text()).await.map_err(malformed)?;
            fields.insert(name, text.map_err(malformed)?);
            continue;
        };
        if file_name.is_empty() {
            break;
        }
        state.start();
        let content_type = part.content_type().unwrap_or_default().to_owned();
        let (sender, receiver) = mpsc::channel(1);
        let upload = Upload { fields, file_name, content_type, chunks: receiver.into() };
        let consuming = pin!(consume(upload));
        let reading = pin!(forward(part, sender, &buffered));
        return Ok(match select(consuming, reading).await {
            Either::Left((output, reading)) => {
                let _ = timeout(limits::STUDIO_UPLOAD_DRAIN_TIME, reading).await;
                output
            }
            Either::Right(((), consuming)) => consuming.await,
        });
    }
    Err(Status::invalid_argument("The form contains no file. Choose a file and try again."))
}

/// Sends the file in chunks. Discards them once the receiver is gone, so that the browser can finish its request.
async fn forward(mut file: Field<'_>, sender: mpsc::Sender<Chunk>, buffered: &AtomicUsize) {
    let mut bytes = Vec::new();
    loop {
        match file.chunk().await {
            Ok(Some(piece)) => bytes.extend_from_slice(&piece),
            Ok(None) => break,
            Err(_) => return,
        }
        buffered.store(0, Ordering::Relaxed);
        while bytes.len() > limits::STUDIO_UPLOAD_CHUNK_BYTES {
            let rest = bytes.split_off(limits::STUDIO_UPLOAD_CHUNK_BYTES);
            let _ = sender.send(Chunk { bytes, is_last: false }).await;
            bytes = rest;
        }
    }
    let _ = sender.send(Chunk { bytes, is_last: true }).await;
}

/// Bounds the buffer of the multipart parser, which reads all frames that are ready and has no limit for part headers.
///
/// The body yields before each frame, and fails if `buffered` exceeds its limit.
fn bounded(body: Body, buffered: Arc<AtomicUsize>) -> Body {
    let count = move |frame: Result<Bytes, axum::Error>| {
        let frame = frame?;
        let cost = frame.len().max(FRAME_COST_MIN);
        if buffered.fetch_add(cost, Ordering::Relaxed) > limits::STUDIO_UPLOAD_BUFFER_BYTES_MAX {
            return Err(axum::Error::new("the form's fields are too large"));
        }
        Ok(frame)
    };
    let paced = futures::stream::unfold(body.into_data_stream(), |mut frames| async move {
        tokio::task::yield_now().await;
        let frame = frames.next().await?;
        Some((frame, frames))
    });
    Body::from_stream(paced.fuse().map(count))
}

fn malformed<E>(_: E) -> Status {
    Status::invalid_argument("The form is incomplete or malformed. Reload the page and try again.")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const FIELD: &str = "--b\r\ncontent-disposition: form-data; name=\"db\"\r\n\r\nsales\r\n";
    const FILE: &str = "--b\r\ncontent-disposition: form-data; name=\"f\"; filename=\"a\"\r\n\r\n";
    const END: &str = "\r\n--b--\r\n";
    const FRAME_BYTES: usize = 1000;

    /// Returns a request with `frames` frames between `head` and `tail`, and a counter of the frames that were read.
    fn request(head: &str, frames: usize, tail: &str) -> (Request, Arc<AtomicUsize>) {
        let read = Arc::new(AtomicUsize::new(0));
        let counter = read.clone();
        let content = (0..frames).map(move |_| {
            counter.fetch_add(1, Ordering::Relaxed);
            "x".repeat(FRAME_BYTES)
        });
        let frames = [head.to_owned()].into_iter().chain(content).chain([tail.to_owned()]);
        let body = Body::from_stream(futures::stream::iter(frames.map(Ok::<_, axum::Error>)));
        let request =
            Request::post(IMPORT_PATH).header("content-type", "multipart/form-data; boundary=b");
        (request.body(body).unwrap(), read)
    }

    #[tokio::test]
    async fn file_is_read_on_demand_and_ends_only_if_it_is_complete() {
        for (frames, tail) in [(0, END), (2000, END), (2000, "")] {
            let (request, read) = request(&format!("{FIELD}{FILE}"), frames, tail);
            let consume = |mut upload: Upload| async move {
                assert_eq!(upload.field("db"), "sales");
                let mut bytes = 0;
                while let Some(chunk) = upload.chunks.next().await {
                    bytes += chunk.bytes.len();
                    let ahead = read.load(Ordering::Relaxed) * FRAME_BYTES - bytes;
                    assert!(ahead < 3 * limits::STUDIO_UPLOAD_CHUNK_BYTES, "{ahead}");
                    if chunk.is_last {
                        return Some(bytes);
                    }
                }
                None
            };
            let size = receive("a", request, consume).await.unwrap();
            assert_eq!(size, (tail == END).then_some(frames * FRAME_BYTES));
        }
    }

    #[tokio::test]
    async fn upload_starts_only_with_its_file() {
        for head in [FIELD, FILE] {
            let (mut request, _) = request(head, 1, END);
            assert!(is_upload(&request));
            let state = UploadState::default();
            request.extensions_mut().insert(state.clone());
            assert_eq!(receive("c", request, |_| async {}).await.is_ok(), head == FILE);
            assert_eq!(state.has_started(), head == FILE);
        }
    }

    #[tokio::test]
    async fn endless_preambles_headers_and_fields_are_refused() {
        let many_fields = FIELD.repeat(limits::STUDIO_UPLOAD_FIELDS_MAX) + FILE;
        for head in ["", "--b\r\nheader: ", FIELD, many_fields.as_str()] {
            let (request, read) = request(head, usize::MAX, END);
            assert!(receive("b", request, |_| async {}).await.is_err(), "{head}");
            let frames_max = limits::STUDIO_UPLOAD_BUFFER_BYTES_MAX / FRAME_COST_MIN + 2;
            assert!(read.load(Ordering::Relaxed) <= frames_max, "{head}");
        }
    }
}
