//! Cuts a file into chunks and writes them to the log of a database.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use rookery_authz::DatabasePermit;
use rookery_base::names::{RequestId, Thumbprint};
use rookery_edge::{
    convert,
    database_streams::{Authorizer, resumable},
};
use rookery_proto::{
    Reason,
    log::v1::{DiscardUpload, StoreChunk, database_command::Command},
};
use sha2::{Digest as _, Sha256};
use tokio::task::JoinSet;
use tonic::{Code, Status};

use super::{Services, bulk::propose};
use crate::limits::{self, ATTACHMENT_CHUNK_BYTES};

/// Returns the content ID for a file of a request. A retry gets the same ID, so it needs no additional space. Another
/// certificate gets a different ID, so it cannot interfere with the upload.
pub(super) fn content_id(permit: &DatabasePermit, session: RequestId, label: &[u8]) -> Vec<u8> {
    let author = permit.author().thumbprint().map(|it| it.as_bytes().to_vec());
    session.derive(&author.unwrap_or_default()).derive(label).as_bytes().to_vec()
}

/// A file that is being stored.
pub(super) struct Upload {
    services: Arc<Services>,
    authorizer: Authorizer,
    database: String,
    content_id: Vec<u8>,
    /// The next chunk. It is held back until more data arrives, because the last chunk must carry the hash.
    buffer: Vec<u8>,
    next_number: u32,
    bytes: u64,
    hasher: Sha256,
    in_flight: JoinSet<Result<(), Status>>,
}

impl Upload {
    pub(super) fn new(
        services: &Arc<Services>,
        authorizer: Authorizer,
        database: String,
        content_id: Vec<u8>,
    ) -> Self {
        Self {
            services: services.clone(),
            authorizer,
            database,
            content_id,
            buffer: Vec::new(),
            next_number: 0,
            bytes: 0,
            hasher: Sha256::new(),
            in_flight: JoinSet::new(),
        }
    }

    /// Returns the number of bytes received so far.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the SHA-256 of the bytes received so far.
    pub(super) fn sha256(&self) -> [u8; 32] {
        self.hasher.clone().finalize().into()
    }

    /// Appends to the file. Waits while too many chunks are in flight.
    pub(super) async fn write(&mut self, mut data: &[u8]) -> Result<(), Status> {
        self.bytes += data.len() as u64;
        rookery_database::check_attachment_size("chunk", self.bytes).map_err(convert::refusal)?;
        self.hasher.update(data);
        while !data.is_empty() {
            if self.buffer.len() == ATTACHMENT_CHUNK_BYTES {
                self.wait(limits::UPLOAD_CHUNKS_IN_FLIGHT_MAX - 1).await?;
                self.start_chunk(Vec::new()).await?;
            }
            let room = ATTACHMENT_CHUNK_BYTES - self.buffer.len();
            let (piece, rest) = data.split_at(room.min(data.len()));
            self.buffer.extend_from_slice(piece);
            data = rest;
        }
        Ok(())
    }

    /// Completes the file, so that documents can refer to it. Returns its size and SHA-256.
    pub(super) async fn finish(&mut self) -> Result<(u64, [u8; 32]), Status> {
        let sha256 = self.sha256();
        self.wait(0).await?;
        self.start_chunk(sha256.to_vec()).await?;
        self.wait(0).await?;
        Ok((self.bytes, sha256))
    }

    /// Tries to free the space of a failed upload. If that fails too, the due list frees it later.
    pub(super) async fn discard(&mut self) {
        // A chunk that arrived afterwards would revive the upload.
        while self.in_flight.join_next().await.is_some() {}
        let discard = Command::DiscardUpload(DiscardUpload { content_id: self.content_id.clone() });
        if self.next_number > 0 && self.start(discard).await.is_ok() {
            drop(self.wait(0).await);
        }
    }

    async fn start_chunk(&mut self, sha256: Vec<u8>) -> Result<(), Status> {
        let chunk = StoreChunk {
            content_id: self.content_id.clone(),
            number: self.next_number,
            data: std::mem::take(&mut self.buffer),
            sha256,
        };
        self.next_number += 1;
        self.start(Command::StoreChunk(chunk)).await
    }

    async fn start(&mut self, command: Command) -> Result<(), Status> {
        let permit = self.authorizer.write_permit(&self.database).await.map_err(resumable)?;
        let services = self.services.clone();
        self.in_flight.spawn(rookery_base::cpu::inherit(async move {
            // A derived request ID would be wrong here: its result could outlive the chunk.
            let result = propose(&services, permit, RequestId::random(), command).await?;
            result.map(drop).map_err(|mut refusal| {
                if refusal.reason == Reason::DatabaseFull {
                    refusal.message +=
                        ". Interrupted uploads count for an hour; see the storage statistics";
                }
                convert::refusal(refusal)
            })
        }));
        Ok(())
    }

    /// Waits until at most `count` commands are in flight.
    async fn wait(&mut self, count: usize) -> Result<(), Status> {
        while self.in_flight.len() > count
            && let Some(joined) = self.in_flight.join_next().await
        {
            joined.map_err(|error| convert::internal("Could not store a chunk", error))??;
        }
        Ok(())
    }
}

/// The owners of the uploads on this node. Limiting their number bounds the memory for chunks.
#[derive(Default)]
pub(super) struct UploadSlots(Mutex<Vec<(Option<Thumbprint>, Weak<()>)>>);

impl UploadSlots {
    /// Returns a guard that occupies a slot until it is dropped.
    pub(super) fn take(&self, owner: Option<Thumbprint>) -> Result<Arc<()>, Status> {
        let mut slots = self.0.lock();
        slots.retain(|(_, guard)| guard.strong_count() > 0);
        let own = slots.iter().filter(|(other, _)| *other == owner).count();
        if !limits::is_fair_share(own + 1, slots.len() + 1, limits::UPLOADS_MAX) {
            let why =
                "Too many uploads are running on this node. Retry later, or use another node.";
            let busy = convert::Answer::new(Code::ResourceExhausted, Reason::NodeBusy, why);
            return Err(busy.retry().status());
        }
        let guard = Arc::new(());
        slots.push((owner, Arc::downgrade(&guard)));
        Ok(guard)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uploads_are_limited_per_certificate_and_per_node() {
        let slots = UploadSlots::default();
        let take_all = |name: &[u8]| -> Vec<_> {
            (0..100).filter_map(|_| slots.take(Some(Thumbprint::of(name))).ok()).collect()
        };
        let (mut first, second) = (take_all(b"a"), take_all(b"b"));
        assert_eq!((first.len(), second.len(), take_all(b"c").len()), (32, 16, 8));
        first.clear();
        assert_eq!(take_all(b"c").len(), 24);
    }
}
