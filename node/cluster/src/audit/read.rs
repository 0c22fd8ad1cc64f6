//! Reads the audit log from a store in bounded chunks.

use std::ops::ControlFlow;

use rookery_proto::log::v1::{AuditCheckpoint, AuditHead, AuditRecord, AuditSigner};
use rookery_state::{
    results::Error,
    storage::{Read, Space},
};

use crate::{limits, records};

/// Consecutive records and their checkpoints.
#[derive(Debug, Clone, Default)]
pub struct AuditChunk {
    /// The records, in key order. The caller must check that none is missing.
    pub records: Vec<AuditRecord>,
    /// The checkpoints from the requested start to the last of these records.
    pub checkpoints: Vec<AuditCheckpoint>,
}

/// Returns the head of the chain; `None` before the first record.
///
/// # Errors
/// [`Error::Storage`] if the store cannot be read, or [`Error::Corrupt`] if a record is invalid.
pub fn audit_head(read: &dyn Read, space: Space) -> Result<Option<AuditHead>, Error> {
    records::find(read, space, &[])
}

/// Returns the hash of a record; `None` if the record was pruned and is not the anchor.
///
/// # Errors
/// [`Error::Storage`] if the store cannot be read, or [`Error::Corrupt`] if a record is invalid.
pub fn audit_hash(read: &dyn Read, space: Space, sequence: u64) -> Result<Option<Vec<u8>>, Error> {
    let found: Option<AuditRecord> = records::find(read, space, &sequence.to_be_bytes())?;
    if let Some(record) = found {
        return Ok(Some(record.hash));
    }
    let head = audit_head(read, space)?;
    Ok(head.filter(|head| head.anchor_sequence == sequence).map(|head| head.anchor_hash))
}

/// Returns the certificate that signed a checkpoint, in DER.
///
/// # Errors
/// [`Error::Storage`] if the store cannot be read, or [`Error::Corrupt`] if a record is invalid.
pub fn audit_signer(
    read: &dyn Read,
    space: Space,
    checkpoint: &AuditCheckpoint,
) -> Result<Option<Vec<u8>>, Error> {
    let signer: Option<AuditSigner> = records::find(read, space, &checkpoint.thumbprint)?;
    Ok(signer.map(|signer| signer.der))
}

/// Returns the checkpoint for a record.
///
/// # Errors
/// [`Error::Storage`] if the store cannot be read, or [`Error::Corrupt`] if a record is invalid.
pub fn audit_checkpoint(
    read: &dyn Read,
    space: Space,
    sequence: u64,
) -> Result<Option<AuditCheckpoint>, Error> {
    records::find(read, space, &sequence.to_be_bytes())
}

/// Returns the next chunk of records after the sequence number `after`, with their checkpoints. It is empty at the end
/// of the log.
///
/// # Errors
/// [`Error::Storage`] if the store cannot be read, or [`Error::Corrupt`] if a record is invalid.
pub fn audit_chunk(read: &dyn Read, space: Space, after: u64) -> Result<AuditChunk, Error> {
    let mut chunk = AuditChunk::default();
    let from = after.saturating_add(1).to_be_bytes();
    let mut bytes_read = 0;
    records::from(read, space, &from, |record: AuditRecord, bytes| {
        chunk.records.push(record);
        bytes_read += bytes;
        let full = chunk.records.len() as u64 >= limits::AUDIT_CHUNK_RECORDS
            || bytes_read >= limits::AUDIT_CHUNK_BYTES;
        if full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    let last = chunk.records.last().map_or(u64::MAX, |record| record.sequence);
    let from = after.to_be_bytes();
    records::from(read, space, &from, |checkpoint: AuditCheckpoint, _| {
        if checkpoint.sequence > last {
            return ControlFlow::Break(());
        }
        chunk.checkpoints.push(checkpoint);
        ControlFlow::Continue(())
    })?;
    Ok(chunk)
}

/// Returns a chunk of records before the sequence number `before`, newest first. It is empty at the start of the log.
/// `head` must be from the same store.
///
/// # Errors
/// [`Error::Storage`] if the store cannot be read, or [`Error::Corrupt`] if a record is invalid.
pub fn audit_before(
    read: &dyn Read,
    space: Space,
    head: &AuditHead,
    before: u64,
) -> Result<Vec<AuditRecord>, Error> {
    let complete_from = head.anchor_sequence + 1;
    if before <= complete_from {
        return older_before(read, space, head, before);
    }
    let from = before.saturating_sub(limits::AUDIT_CHUNK_RECORDS).max(complete_from);
    let mut found = Vec::new();
    records::from(read, space, &from.to_be_bytes(), |record: AuditRecord, _| {
        if record.sequence >= before {
            return ControlFlow::Break(());
        }
        found.push(record);
        ControlFlow::Continue(())
    })?;
    found.reverse();
    Ok(found)
}

/// Returns the administrative records retained from the pruned part of the log, newest first. Follows their back links,
/// because their sequence numbers can have large gaps.
fn older_before(
    read: &dyn Read,
    space: Space,
    head: &AuditHead,
    before: u64,
) -> Result<Vec<AuditRecord>, Error> {
    let get = |sequence: u64| records::find::<AuditRecord>(read, space, &sequence.to_be_bytes());
    let mut next = match before > head.anchor_sequence {
        true => head.older_sequence,
        // If this record was pruned in the meantime, all records before it were pruned too.
        false => get(before)?.map_or(0, |record| record.administrative_sequence),
    };
    let mut found = Vec::new();
    while (found.len() as u64) < limits::AUDIT_CHUNK_RECORDS
        && let Some(record) = get(next)?
    {
        next = record.administrative_sequence;
        found.push(record);
    }
    Ok(found)
}
