//! Snapshots without files: the sender streams a consistent view of its state, which becomes a new generation at the
//! receiver.
//!
//! The sender reads a view record by record ([`SnapshotSource`]). The receiver writes the records into a new generation
//! of the group's keyspace ([`SnapshotSink`]), verifies the whole snapshot, and only then passes it to openraft.
//! openraft installs it with one batch, which makes that generation the current one ([`super::state_machine`]). A crash
//! before that batch leaves the old state intact. The unfinished generation is deleted at the next startup, or when the
//! next snapshot begins.
//!
//! The stream is split into chunks at record boundaries. The first chunk begins with a header:
//!
//! | | bytes |
//! | --- | --- |
//! | header | `RKS1` ‖ group (8) ‖ state hash (32) ‖ length (4) ‖ `SnapshotMeta` |
//! | record | length of key (4) ‖ length of value (4) ‖ key ‖ value; keys strictly ascending |
//!
//! Numbers are big endian. The transfer ends with the number of chunks and the SHA-256 of all of them. The receiver
//! also computes the state hash of the records that it stored, and compares it with the sender's.

use std::{
    ops::{Bound, ControlFlow},
    sync::Arc,
};

use prost::Message;
use rookery_base::names::GroupId;
use rookery_proto::log::v1 as log;
use rookery_state::storage::{self, Read, Space, StateHash};
use sha2::{Digest, Sha256};

use super::applied::{AppliedRecord, GroupState};
use crate::{
    limits,
    types::{LogId, SnapshotMeta, Vote, snapshot_meta_from, snapshot_meta_to},
};

const MAGIC: &[u8; 4] = b"RKS1";
const HASH_BYTES: usize = 32;

/// Why a snapshot cannot be sent or received.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The storage failed; the node must stop.
    #[error(transparent)]
    Storage(#[from] storage::Error),
    /// The received data is not a valid and complete snapshot. Nothing was changed.
    #[error("the snapshot was rejected: it {0}")]
    Refused(&'static str),
    /// Another snapshot of the group has started to arrive.
    #[error("the snapshot was superseded by another one")]
    Superseded,
}

impl From<Error> for std::io::Error {
    fn from(error: Error) -> Self {
        Self::other(error)
    }
}

/// Snapshot data, as passed to openraft.
#[derive(Debug)]
pub enum SnapshotData {
    /// A view of this node's state, to be sent.
    Outgoing(SnapshotSource),
    /// Received and verified, to be installed.
    Incoming(StagedSnapshot),
}

/// A snapshot with its metadata.
pub type Snapshot = openraft::alias::SnapshotOf<crate::types::Types, SnapshotData>;

/// Checks the snapshot metadata invariants that openraft asserts. Without this check, invalid metadata would crash the
/// node.
///
/// `vote` is the sender's vote. `committed` is the group's highest committed position known to this node.
///
/// # Errors
/// [`Error::Refused`] if the metadata is incomplete, inconsistent, or conflicts with `vote` or `committed`.
pub fn check_meta(
    meta: &SnapshotMeta,
    vote: &Vote,
    committed: Option<&LogId>,
) -> Result<(), Error> {
    let last = meta.last_log_id.as_ref().ok_or(Error::Refused("has no log position"))?;
    if meta.last_membership.log_id().as_ref() > Some(last) {
        return Err(Error::Refused("contains a membership change made after its last log entry"));
    }
    if meta.last_membership.membership().get_joint_config().is_empty() {
        return Err(Error::Refused("does not list the members of the Raft group"));
    }
    if last.leader_id > vote.leader_id {
        return Err(Error::Refused("has a later term than the leader that sent it"));
    }
    if let Some(committed) = committed
        && last > committed
        && last.index <= committed.index
    {
        return Err(Error::Refused("conflicts with entries committed on this node"));
    }
    Ok(())
}

// ---- sending ----

/// Reads a view of a state in chunks.
pub struct SnapshotSource {
    view: Arc<dyn Read>,
    space: Space,
    applied: AppliedRecord,
    next: Next,
    chunks: u64,
    digest: Sha256,
}

#[derive(Debug)]
enum Next {
    Header,
    /// The next chunk starts with the record at this key.
    From(Vec<u8>),
    End,
}

impl SnapshotSource {
    pub(crate) fn new(view: Arc<dyn Read>, space: Space, applied: AppliedRecord) -> Self {
        Self { view, space, applied, next: Next::Header, chunks: 0, digest: Sha256::new() }
    }

    /// Returns the position and membership that the snapshot covers.
    #[must_use]
    pub fn meta(&self) -> SnapshotMeta {
        self.applied.meta()
    }

    /// Returns the next chunk, or `None` after the last one. Reads from the disk, so it may block.
    ///
    /// A chunk has at most [`limits::SNAPSHOT_CHUNK_BYTES_MAX`] bytes plus one record.
    ///
    /// # Errors
    /// [`Error::Storage`] if the state cannot be read; [`Error::Refused`] if a record is too large for any receiver to
    /// accept.
    pub fn next_chunk(&mut self) -> Result<Option<Vec<u8>>, Error> {
        let (mut chunk, from) = match std::mem::replace(&mut self.next, Next::End) {
            Next::Header => (self.header()?, Vec::new()),
            Next::From(key) => (Vec::new(), key),
            Next::End => return Ok(None),
        };
        let header_bytes = chunk.len();
        let resume = read_records(&*self.view, self.space, &from, &mut chunk)?;
        if chunk.is_empty() && header_bytes == 0 {
            return Ok(None);
        }
        if let Some(key) = resume {
            self.next = Next::From(key);
        }
        self.chunks += 1;
        self.digest.update(&chunk);
        Ok(Some(chunk))
    }

    /// Returns the trailer: the number of chunks, and their combined SHA-256 hash. The values are final once
    /// `next_chunk` has returned `None`.
    #[must_use]
    pub fn trailer(&self) -> (u64, [u8; 32]) {
        (self.chunks, self.digest.clone().finalize().into())
    }

    fn header(&self) -> Result<Vec<u8>, Error> {
        let meta = snapshot_meta_to(&self.applied.meta()).encode_to_vec();
        let mut bytes = MAGIC.to_vec();
        bytes.extend_from_slice(&self.space.group.0.to_be_bytes());
        bytes.extend_from_slice(&self.applied.hash.to_bytes());
        bytes.extend_from_slice(&length(&meta)?);
        bytes.extend_from_slice(&meta);
        Ok(bytes)
    }
}

impl std::fmt::Debug for SnapshotSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "snapshot of {:?} at {:?}", self.space, self.applied.log_id)
    }
}

/// Fills a chunk. Returns the key at which to resume, or `None` at the end of the keyspace.
fn read_records(
    view: &dyn Read,
    space: Space,
    from: &[u8],
    chunk: &mut Vec<u8>,
) -> Result<Option<Vec<u8>>, Error> {
    let mut resume = None;
    let mut refused = None;
    view.scan(space, from, Bound::Unbounded, &mut |key, value| {
        if chunk.len() >= limits::SNAPSHOT_CHUNK_BYTES_MAX {
            resume = Some(key.to_vec());
            return ControlFlow::Break(());
        }
        match push_record(chunk, key, &value) {
            Ok(()) => ControlFlow::Continue(()),
            Err(error) => {
                refused = Some(error);
                ControlFlow::Break(())
            }
        }
    })?;
    refused.map_or(Ok(resume), Err)
}

fn push_record(chunk: &mut Vec<u8>, key: &[u8], value: &[u8]) -> Result<(), Error> {
    check_record(key.len(), value.len())?;
    chunk.extend_from_slice(&length(key)?);
    chunk.extend_from_slice(&length(value)?);
    chunk.extend_from_slice(key);
    chunk.extend_from_slice(value);
    Ok(())
}

fn length(bytes: &[u8]) -> Result<[u8; 4], Error> {
    u32::try_from(bytes.len())
        .map(u32::to_be_bytes)
        .map_err(|_| Error::Refused("has a field of 4 GiB or more"))
}

fn check_record(key_bytes: usize, value_bytes: usize) -> Result<(), Error> {
    if key_bytes > limits::STATE_KEY_BYTES_MAX {
        const { assert!(limits::STATE_KEY_BYTES_MAX == 4 * 1024, "update the message") };
        return Err(Error::Refused("has a key longer than 4 KiB"));
    }
    if value_bytes > limits::STATE_VALUE_BYTES_MAX {
        const { assert!(limits::STATE_VALUE_BYTES_MAX == 16 * 1024 * 1024, "update the message") };
        return Err(Error::Refused("has a record larger than 16 MiB"));
    }
    Ok(())
}

// ---- receiving ----

/// A generation that is being received or awaiting installation. Dropping it before installation deletes its data.
pub(crate) struct Staging {
    state: Arc<GroupState>,
    generation: u32,
}

impl Staging {
    pub(crate) fn new(state: Arc<GroupState>, generation: u32) -> Self {
        Self { state, generation }
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        // Discarding is a no-op once the snapshot is installed. A storage error here will also hit the committer, which
        // stops the node. The generation is then deleted at the next startup.
        if let Err(error) = self.state.discard(self.generation) {
            tracing::warn!(group = %self.state.group(), %error, "an unfinished snapshot could not be deleted");
        }
    }
}

/// A snapshot that was received and verified completely, but is not installed yet.
pub struct StagedSnapshot {
    staging: Staging,
    applied: AppliedRecord,
}

impl StagedSnapshot {
    /// Returns the position and membership that the snapshot covers.
    #[must_use]
    pub fn meta(&self) -> SnapshotMeta {
        self.applied.meta()
    }

    /// Replaces the group's state with this snapshot.
    pub(crate) fn install(self, state: &Arc<GroupState>) -> Result<AppliedRecord, Error> {
        if !Arc::ptr_eq(&self.staging.state, state) {
            return Err(Error::Refused("was received for another group"));
        }
        state.switch(self.staging.generation, &self.applied)?;
        Ok(self.applied.clone())
    }
}

impl std::fmt::Debug for StagedSnapshot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "received snapshot of group {} at {:?}",
            self.staging.state.group(),
            self.applied.log_id
        )
    }
}

/// Writes the chunks of a snapshot into a new generation.
///
/// Dropping it discards the snapshot.
pub struct SnapshotSink {
    staging: Staging,
    expected: Option<AppliedRecord>,
    /// Hash of the stored records.
    hash: StateHash,
    last_key: Option<Vec<u8>>,
    chunks: u64,
    digest: Sha256,
}

impl SnapshotSink {
    /// Starts receiving a snapshot for a group, discarding any other snapshot that the group is receiving.
    ///
    /// # Errors
    /// [`Error::Storage`] if the store cannot be written.
    pub fn begin(state: &Arc<GroupState>) -> Result<Self, Error> {
        Ok(Self {
            staging: state.stage()?,
            expected: None,
            hash: StateHash::default(),
            last_key: None,
            chunks: 0,
            digest: Sha256::new(),
        })
    }

    /// Stores all records of a chunk, or none. Writes to the disk, so it may block.
    ///
    /// # Errors
    /// [`Error::Refused`] if the chunk is malformed; [`Error::Superseded`] if another snapshot has started to arrive;
    /// [`Error::Storage`] if the write fails. The transfer cannot continue after an error.
    pub fn write(&mut self, chunk: &[u8]) -> Result<(), Error> {
        if chunk.len() > limits::SNAPSHOT_MESSAGE_BYTES_MAX {
            return Err(Error::Refused("has a chunk that is too large"));
        }
        self.chunks += 1;
        self.digest.update(chunk);
        let mut rest = chunk;
        if self.expected.is_none() {
            self.expected = Some(take_header(&mut rest, self.staging.state.group())?);
        }
        let mut records = Vec::new();
        while !rest.is_empty() {
            let (key, value) = take_record(&mut rest)?;
            let last = records.last().map(|(key, _): &(Vec<u8>, _)| key).or(self.last_key.as_ref());
            if last.is_some_and(|last| last.as_slice() >= key) {
                return Err(Error::Refused("has records out of order"));
            }
            self.hash.add(key, value);
            records.push((key.to_vec(), value.to_vec()));
        }
        if let Some((key, _)) = records.last() {
            self.last_key = Some(key.clone());
        }
        self.staging.state.write_staged(self.staging.generation, records)
    }

    /// Verifies the whole snapshot against the sender's chunk count, SHA-256 digest, metadata and state hash.
    ///
    /// # Errors
    /// [`Error::Refused`] if any check fails. The received data is then deleted.
    pub fn finish(
        self,
        chunks: u64,
        digest: &[u8],
        meta: &SnapshotMeta,
    ) -> Result<SnapshotData, Error> {
        let applied = self.expected.ok_or(Error::Refused("has no header"))?;
        if chunks != self.chunks {
            return Err(Error::Refused("is missing chunks"));
        }
        if digest != self.digest.finalize().as_slice() {
            return Err(Error::Refused("was modified in transit"));
        }
        if *meta != applied.meta() {
            return Err(Error::Refused("does not match the metadata in the transfer header"));
        }
        if self.hash != applied.hash {
            return Err(Error::Refused("does not match the sender's state hash"));
        }
        Ok(SnapshotData::Incoming(StagedSnapshot { staging: self.staging, applied }))
    }
}

/// Copies a view into a new generation of a group, as a snapshot transfer would.
pub(crate) fn copy(
    mut source: SnapshotSource,
    state: &Arc<GroupState>,
) -> Result<StagedSnapshot, Error> {
    let mut sink = SnapshotSink::begin(state)?;
    while let Some(chunk) = source.next_chunk()? {
        sink.write(&chunk)?;
    }
    let (chunks, digest) = source.trailer();
    match sink.finish(chunks, &digest, &source.meta())? {
        SnapshotData::Incoming(staged) => Ok(staged),
        SnapshotData::Outgoing(_) => {
            Err(Error::Refused("was created locally instead of being received from another node"))
        }
    }
}

fn take_header(rest: &mut &[u8], group: GroupId) -> Result<AppliedRecord, Error> {
    const SHORT: Error = Error::Refused("has a header that is too short");
    if take(rest, MAGIC.len()) != Some(MAGIC) {
        return Err(Error::Refused("has an unsupported header"));
    }
    let sent_group = take(rest, 8).and_then(|bytes| bytes.try_into().ok()).ok_or(SHORT)?;
    if u64::from_be_bytes(sent_group) != group.0 {
        return Err(Error::Refused("belongs to another group"));
    }
    let hash: &[u8; HASH_BYTES] =
        take(rest, HASH_BYTES).and_then(|bytes| bytes.try_into().ok()).ok_or(SHORT)?;
    let meta_bytes = take_length(rest).ok_or(SHORT)?;
    let meta = take(rest, meta_bytes).ok_or(SHORT)?;
    let meta = log::SnapshotMeta::decode(meta).map_err(|_| Error::Refused("has no metadata"))?;
    let meta = snapshot_meta_from(&meta).map_err(|_| Error::Refused("has malformed metadata"))?;
    Ok(AppliedRecord {
        log_id: meta.last_log_id,
        membership: meta.last_membership,
        hash: StateHash::from_bytes(hash),
    })
}

fn take_record<'a>(rest: &mut &'a [u8]) -> Result<(&'a [u8], &'a [u8]), Error> {
    const CUT: Error = Error::Refused("has a truncated record");
    let key_bytes = take_length(rest).ok_or(CUT)?;
    let value_bytes = take_length(rest).ok_or(CUT)?;
    check_record(key_bytes, value_bytes)?;
    let key = take(rest, key_bytes).ok_or(CUT)?;
    let value = take(rest, value_bytes).ok_or(CUT)?;
    Ok((key, value))
}

fn take_length(rest: &mut &[u8]) -> Option<usize> {
    let bytes = take(rest, 4)?.try_into().ok()?;
    usize::try_from(u32::from_be_bytes(bytes)).ok()
}

fn take<'a>(rest: &mut &'a [u8], bytes: usize) -> Option<&'a [u8]> {
    let (taken, left) = rest.split_at_checked(bytes)?;
    *rest = left;
    Some(taken)
}
