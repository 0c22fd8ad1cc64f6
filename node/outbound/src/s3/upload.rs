//! Writes an object of unknown size, one part at a time.

use object_store::{
    ObjectStore as _, PutOptions, PutPayload,
    aws::AmazonS3,
    multipart::{MultipartStore as _, PartId},
    path::Path,
};
use rookery_base::cpu;

use super::transport::cause;
use crate::{Error, limits};

const INTERRUPTED: Error = Error::Invalid("an earlier write of this upload did not complete");

/// An object that is being written. If it is dropped, its parts stay at the destination until a lifecycle rule of the
/// bucket removes them, so end it with [`Upload::finish`] or [`Upload::abort`].
pub struct Upload {
    store: AmazonS3,
    path: Path,
    /// The content of the next part.
    buffer: Vec<u8>,
    /// Set from the first part on. An object that is smaller than a part needs only one request.
    id: Option<String>,
    parts: Vec<PartId>,
    /// Stays set if a write fails or is cancelled. Finishing would then store an object with a gap.
    is_interrupted: bool,
}

impl Upload {
    pub(super) fn new(store: AmazonS3, path: Path) -> Self {
        Self { store, path, buffer: Vec::new(), id: None, parts: Vec::new(), is_interrupted: false }
    }

    /// Appends content. Waits while a full part is sent.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the object becomes too large, or see [`super::Bucket`]. The upload can then only be aborted.
    pub async fn write(&mut self, mut content: &[u8]) -> Result<(), Error> {
        if std::mem::replace(&mut self.is_interrupted, true) {
            return Err(INTERRUPTED);
        }
        while !content.is_empty() {
            let part_bytes = part_bytes(self.parts.len());
            let room = part_bytes - self.buffer.len();
            let (now, later) = content.split_at(room.min(content.len()));
            self.buffer.reserve_exact(room);
            self.buffer.extend_from_slice(now);
            content = later;
            if self.buffer.len() == part_bytes {
                self.send_part().await?;
            }
        }
        self.is_interrupted = false;
        Ok(())
    }

    /// Sends the rest and makes the object visible. Aborts the upload if that fails.
    ///
    /// # Errors
    /// See [`Upload::write`]. After [`Error::Unreachable`], the whole object may or may not exist.
    pub async fn finish(mut self) -> Result<(), Error> {
        let result = self.complete().await;
        if result.is_err() {
            let _ = self.abort().await; // The first error says more.
        }
        result
    }

    /// Removes the parts that were sent.
    ///
    /// # Errors
    /// See [`super::Bucket`].
    pub async fn abort(self) -> Result<(), Error> {
        let Some(id) = &self.id else { return Ok(()) };
        self.store.abort_multipart(&self.path, id).await.map_err(cause)
    }

    async fn complete(&mut self) -> Result<(), Error> {
        if self.is_interrupted {
            return Err(INTERRUPTED);
        }
        let Some(id) = self.id.clone() else {
            let payload = self.take_payload().await;
            let stored = self.store.put_opts(&self.path, payload, PutOptions::default()).await;
            return stored.map(drop).map_err(cause);
        };
        if !self.buffer.is_empty() {
            self.send_part().await?;
        }
        let parts = std::mem::take(&mut self.parts);
        self.store.complete_multipart(&self.path, &id, parts).await.map(drop).map_err(cause)
    }

    async fn send_part(&mut self) -> Result<(), Error> {
        if self.parts.len() >= limits::PARTS_MAX {
            return Err(Error::Invalid("the object exceeds the size limit of 570 GiB"));
        }
        let id = match self.id.clone() {
            Some(id) => id,
            None => self.store.create_multipart(&self.path).await.map_err(cause)?,
        };
        // The library panics if the ID does not fit into a URL.
        if id.len() > limits::TOKEN_BYTES_MAX {
            return Err(Error::Unreachable);
        }
        self.id = Some(id.clone());
        let payload = self.take_payload().await;
        let part = self.store.put_part(&self.path, &id, self.parts.len(), payload).await;
        let part = part.map_err(cause)?;
        if part.content_id.len() > limits::ETAG_BYTES_MAX {
            return Err(Error::Unreachable);
        }
        self.parts.push(part);
        Ok(())
    }

    /// Takes the buffer for a request. The next step is heavy, because the signature needs a hash of the content.
    async fn take_payload(&mut self) -> PutPayload {
        cpu::heavy_step().await;
        std::mem::take(&mut self.buffer).into()
    }
}

/// Returns the size of a part. Parts grow, so that common objects need little memory and large ones still fit.
fn part_bytes(index: usize) -> usize {
    if index < limits::SMALL_PARTS_MAX {
        limits::SMALL_PART_BYTES
    } else {
        limits::LARGE_PART_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_add_up_to_the_documented_size_limit() {
        let bytes: usize = (0..limits::PARTS_MAX).map(part_bytes).sum();
        assert_eq!(bytes >> 30, 570);
    }
}
