//! Reads a consistent view of the audit log in chunks, and verifies its hash chain.

use std::sync::Arc;

use rookery_audit::{
    Hash,
    chain::{Chain, ChainError, Start, WalkCounts},
};
use rookery_proto::log::v1::{AuditCheckpoint, AuditHead, AuditRecord};
use rookery_state::storage::{Read, Space};

use super::{AuditChunk, Error, Registry, audit_before, audit_chunk, audit_signer};

/// A consistent view of this node's audit log. Later entries do not change it.
pub struct AuditView {
    read: Arc<dyn Read>,
    space: Space,
    registry: Arc<Registry>,
    head: AuditHead,
}

/// The result of verifying this node's whole audit chain.
pub struct AuditWalk {
    /// A summary of the verified records, or the first error.
    pub outcome: Result<WalkCounts, ChainError>,
    /// Sequence number of the first record after the last pruned one (the anchor).
    pub first: u64,
    /// Sequence number of the last record.
    pub last: u64,
    /// The hash of the last record.
    pub hash: Vec<u8>,
}

impl AuditView {
    /// Creates an audit log view from a view of the cluster group's state.
    #[must_use]
    pub fn new(
        read: Arc<dyn Read>,
        space: Space,
        registry: Arc<Registry>,
        head: AuditHead,
    ) -> Self {
        Self { read, space, registry, head }
    }

    /// Returns the head of the chain.
    #[must_use]
    pub fn head(&self) -> &AuditHead {
        &self.head
    }

    /// Returns the registry at the time of the view.
    #[must_use]
    pub fn registry(&self) -> &Registry {
        &self.registry
    }

    /// Returns the ID of the cluster in which the chain began.
    #[must_use]
    pub fn cluster_id(&self) -> &str {
        self.registry.founding_id()
    }

    /// Returns the starting point for chain verification: the last pruned records and their hashes.
    ///
    /// # Errors
    /// Fails if the chain head is malformed.
    pub fn start(&self) -> Result<Start, ChainError> {
        let hash = |bytes: &[u8]| {
            let malformed = |_| {
                ChainError::at(
                    self.head.anchor_sequence,
                    "the hash saved when the audit log was pruned is not a valid SHA-256 hash",
                )
            };
            Hash::try_from(bytes).map_err(malformed)
        };
        let older = self.head.older_anchor.clone().unwrap_or_default();
        Ok(Start {
            anchor: self.head.anchor_sequence,
            hash: hash(&self.head.anchor_hash)?,
            older_anchor: older.sequence,
            older_hash: hash(&older.hash)?,
        })
    }

    /// Returns the sequence number just before the oldest retained record, or 0 if nothing has been pruned.
    #[must_use]
    pub fn first(&self) -> u64 {
        self.head.older_anchor.as_ref().map_or(0, |anchor| anchor.sequence)
    }

    /// Returns a chunk of the records after `after`, with their checkpoints.
    ///
    /// # Errors
    /// A record is corrupt or cannot be read.
    pub fn chunk(&self, after: u64) -> Result<AuditChunk, ChainError> {
        audit_chunk(&*self.read, self.space, after).map_err(|error| {
            ChainError::at(after + 1, format!("cannot read this or a later record: {error}"))
        })
    }

    /// Returns a chunk of the records before `before`, newest first.
    ///
    /// # Errors
    /// [`Error::Storage`] if the records cannot be read.
    pub fn before(&self, before: u64) -> Result<Vec<AuditRecord>, Error> {
        audit_before(&*self.read, self.space, &self.head, before)
    }

    /// Returns a chunk of the records after `after`, oldest first.
    ///
    /// # Errors
    /// [`Error::Storage`] if the records cannot be read.
    pub fn after(&self, after: u64) -> Result<Vec<AuditRecord>, Error> {
        Ok(audit_chunk(&*self.read, self.space, after)?.records)
    }

    /// Returns the certificate that a member used to sign a checkpoint.
    fn signer(&self, checkpoint: &AuditCheckpoint) -> Result<Option<Vec<u8>>, ChainError> {
        audit_signer(&*self.read, self.space, checkpoint).map_err(|error| {
            ChainError::at(
                checkpoint.sequence,
                format!("cannot read the certificate of its signer: {error}"),
            )
        })
    }

    /// Verifies the whole chain. Blocks the thread. Keeps only one chunk in memory.
    #[must_use]
    pub fn walk(&self) -> AuditWalk {
        AuditWalk {
            outcome: self.try_walk(),
            first: self.head.anchor_sequence + 1,
            last: self.head.sequence,
            hash: self.head.hash.clone(),
        }
    }

    fn try_walk(&self) -> Result<WalkCounts, ChainError> {
        let mut chain = Chain::new(self.cluster_id(), self.start()?)?;
        loop {
            let chunk = self.chunk(chain.position())?;
            self.walk_chunk(&mut chain, &chunk)?;
            if chunk.records.is_empty() {
                return chain.end(self.head.sequence, &self.head.hash);
            }
        }
    }

    fn walk_chunk(&self, chain: &mut Chain, chunk: &AuditChunk) -> Result<(), ChainError> {
        for item in in_order(chain.position(), chain.walked() == WalkCounts::default(), chunk) {
            match item {
                Item::Record(record) => chain.record(record)?,
                Item::Checkpoint(checkpoint) => {
                    chain.checkpoint(checkpoint, self.signer(checkpoint)?.as_deref())?;
                }
            }
        }
        Ok(())
    }
}

/// A record or a checkpoint of the chain.
pub enum Item<'a> {
    /// A record.
    Record(&'a AuditRecord),
    /// The checkpoint for the preceding record.
    Checkpoint(&'a AuditCheckpoint),
}

/// Returns a chunk's items in chain order. Each checkpoint follows its record, or appears alone if the record was
/// pruned. The checkpoint for record `after`, which precedes the chunk, is included only if `is_first` is true.
/// Otherwise it was already returned with the previous chunk.
#[must_use]
pub fn in_order(after: u64, is_first: bool, chunk: &AuditChunk) -> Vec<Item<'_>> {
    let mut checkpoints =
        chunk.checkpoints.iter().filter(|it| is_first || it.sequence > after).peekable();
    let mut items = Vec::with_capacity(chunk.records.len());
    for record in &chunk.records {
        while let Some(checkpoint) = checkpoints.next_if(|it| it.sequence < record.sequence) {
            items.push(Item::Checkpoint(checkpoint));
        }
        items.push(Item::Record(record));
    }
    items.extend(checkpoints.map(Item::Checkpoint));
    items
}
