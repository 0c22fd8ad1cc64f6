//! Uploads and downloads of attachments.

use std::io::{self, SeekFrom};

use futures::{StreamExt as _, stream};
use rookery_proto::document::v1::{
    Attachment, PutAttachmentRequest, PutAttachmentResponse, ReadAttachmentRequest,
};
use sha2::{Digest as _, Sha256};
use tokio::io::{
    AsyncRead, AsyncReadExt as _, AsyncSeek, AsyncSeekExt as _, AsyncWrite, AsyncWriteExt as _,
};
use uuid::Uuid;

use crate::{Client, Duplex, DuplexReceiver, Error, duplex::Retries, error::Attempt};

/// Size of the parts of an upload, in bytes.
const CHUNK_BYTES: usize = 512 * 1024;
/// Number of concurrent reads of a download.
const READS_IN_FLIGHT: usize = 4;

/// The error from a failed upload or download.
#[derive(Debug, thiserror::Error)]
pub enum AttachmentError {
    /// A call failed.
    #[error(transparent)]
    Call(#[from] Error),
    /// The local file could not be read or written.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The downloaded bytes are not those that were uploaded.
    #[error("the download does not match the SHA-256 of the attachment; try another node")]
    Checksum,
}

impl Client {
    /// Attaches the rest of `file` to a document. `header` must not set `chunk` or `last`. If a node fails, the upload
    /// starts again on another node, provided that the file can seek.
    ///
    /// # Errors
    /// Fails if the upload is refused or the file cannot be read. The document is then unchanged, unless the error is
    /// [`Error::Unknown`].
    pub async fn put_attachment(
        &self,
        mut header: PutAttachmentRequest,
        mut file: impl AsyncRead + AsyncSeek + Unpin,
    ) -> Result<PutAttachmentResponse, AttachmentError> {
        if header.request_id.is_empty() {
            header.request_id = self.next_request_id().to_string();
        }
        let start = file.stream_position().await.ok();
        let (mut retries, mut was_sent) = (Retries::default(), false);
        let error = loop {
            let mut stream = match self.open_stream(header.clone()).await {
                Ok(stream) => stream,
                Err(error) => break error,
            };
            let error = match self.upload(&mut stream, &mut file, &mut was_sent).await {
                Err(AttachmentError::Call(error)) if stream.receiver.is_resumable() => error,
                result => return result,
            };
            drop(stream);
            let Some(start) = start else { break error };
            if let Err(error) = retries.pause(self, error).await {
                break error;
            }
            file.seek(SeekFrom::Start(start)).await?;
        };
        Err(match (error.failure(), Uuid::try_parse(&header.request_id)) {
            (Some(last), Ok(request_id)) if was_sent => {
                Error::Unknown { request_id, last: Box::new(last.clone()) }.into()
            }
            _ => error.into(),
        })
    }

    /// Makes one attempt. Sets `was_sent` when the end of the file has been sent.
    async fn upload(
        &self,
        Duplex { sender, receiver }: &mut Duplex<PutAttachmentRequest>,
        file: &mut (impl AsyncRead + Unpin),
        was_sent: &mut bool,
    ) -> Result<PutAttachmentResponse, AttachmentError> {
        self.next_response(receiver).await?;
        loop {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            (&mut *file).take(CHUNK_BYTES as u64).read_to_end(&mut chunk).await?;
            let last = chunk.len() < CHUNK_BYTES;
            let is_open = tokio::select! {
                biased;
                refusal = self.next_response(receiver) => return Ok(refusal?),
                is_open = sender.send(PutAttachmentRequest { chunk, last, ..Default::default() }) => is_open,
            };
            if last || !is_open {
                *was_sent |= is_open;
                return Ok(self.next_response(receiver).await?);
            }
        }
    }

    /// Waits for a response that the node still owes.
    pub(crate) async fn next_response<R>(
        &self,
        receiver: &mut DuplexReceiver<R>,
    ) -> Result<R, Error> {
        receiver.next_within(self.options().timeout).await?.ok_or_else(|| {
            receiver.fail(Attempt::of(&tonic::Status::unavailable("the node ended the stream")))
        })
    }

    /// Writes a whole attachment to `out` and verifies its SHA-256. If a node fails, the download continues on another
    /// one. `offset` and `length` are ignored; use [`Client::read_attachment`] to read a part.
    ///
    /// # Errors
    /// [`Error::Conflict`] if the attachment changes during the download. After any error, discard the output.
    pub async fn download_attachment(
        &self,
        request: ReadAttachmentRequest,
        mut out: impl AsyncWrite + Unpin,
    ) -> Result<Attachment, AttachmentError> {
        let mut request = ReadAttachmentRequest { offset: 0, length: 0, ..request };
        let first = self.read_attachment(request.clone()).await?;
        let attachment = first.attachment.clone().unwrap_or_default();
        request.sha256.clone_from(&attachment.sha256);
        // All chunks but the last are as long as the first one.
        let offsets = (0..attachment.bytes).step_by(first.chunk.len().max(1)).skip(1);
        let rest = stream::iter(offsets)
            .map(|offset| self.read_attachment(ReadAttachmentRequest { offset, ..request.clone() }))
            .buffered(READS_IN_FLIGHT);
        let mut responses = std::pin::pin!(stream::iter([Ok(first)]).chain(rest));
        let mut hasher = Sha256::new();
        while let Some(response) = responses.next().await {
            let chunk = response?.chunk;
            hasher.update(&chunk);
            out.write_all(&chunk).await?;
        }
        out.flush().await?;
        if hex::encode(hasher.finalize()) != attachment.sha256 {
            return Err(AttachmentError::Checksum);
        }
        Ok(attachment)
    }
}
