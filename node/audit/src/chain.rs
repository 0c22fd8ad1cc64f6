//! Verifies an audit chain record by record and stops at the first error.
//!
//! The anchor is the record up to which the log was pruned. Up to the anchor, only administrative records are kept.
//! They are linked by `administrative_hash`, and the first record after the anchor contains the hash of the last such
//! record. Every changed or missing record is therefore detected.

use rookery_proto::log::v1::{AuditCheckpoint, AuditRecord};

use super::{Hash, checkpoint, record};

/// The first error in a chain.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("record {sequence}: {why}")]
pub struct ChainError {
    /// Sequence number of the record; 0 if the error concerns no particular record.
    pub sequence: u64,
    /// A human-readable description.
    pub why: String,
}

impl ChainError {
    /// Creates an error for the record with this sequence number.
    pub fn at(sequence: u64, why: impl Into<String>) -> Self {
        Self { sequence, why: why.into() }
    }
}

/// The position after which a chain starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Start {
    /// Sequence number of the anchor (the record up to which the log was pruned), or 0 if nothing was pruned.
    pub anchor: u64,
    /// Hash of the anchor.
    pub hash: Hash,
    /// Sequence number of the last pruned administrative record; 0 if none was pruned.
    pub older_anchor: u64,
    /// Hash of the last pruned administrative record.
    pub older_hash: Hash,
}

impl Start {
    /// Returns the start of a cluster's unpruned chain.
    #[must_use]
    pub fn first(cluster_id: &str) -> Self {
        let hash = record::genesis(cluster_id);
        Self { anchor: 0, hash, older_anchor: 0, older_hash: hash }
    }
}

/// Counts of verified records and checkpoints.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct WalkCounts {
    /// Number of records after the anchor (the point up to which the log was pruned).
    pub records: u64,
    /// Number of administrative records retained from the pruned part of the log.
    pub older: u64,
    /// Number of checkpoints with a matching hash.
    pub checkpoints: u64,
    /// Number of matching checkpoints whose signature was not checked, because the signer's certificate is missing.
    pub unchecked: u64,
    /// Sequence number of the last record that has a checkpoint with a verified signature.
    pub sealed: u64,
}

/// A verification in progress.
#[derive(Debug, Clone)]
pub struct Chain {
    cluster_id: String,
    anchor: u64,
    anchor_sealed: bool,
    last: u64,
    hash: Hash,
    /// Sequence number of the last verified record, including the administrative records up to the anchor.
    at: u64,
    /// Sequence number and hash of the last administrative record.
    administrative: (u64, Hash),
    last_checkpoint: Option<u64>,
    walked: WalkCounts,
}

impl Chain {
    /// Starts the verification of a chain.
    ///
    /// # Errors
    /// Fails if an unpruned chain does not start with this cluster's genesis hash, or if `start.older_anchor` is
    /// greater than `start.anchor`.
    pub fn new(cluster_id: &str, start: Start) -> Result<Self, ChainError> {
        let genesis = record::genesis(cluster_id);
        let is_first = |sequence: u64, hash: Hash| sequence != 0 || hash == genesis;
        if !is_first(start.anchor, start.hash) || !is_first(start.older_anchor, start.older_hash) {
            return Err(ChainError::at(
                0,
                "the audit log has the wrong initial hash: it was modified or belongs to another cluster",
            ));
        }
        if start.older_anchor > start.anchor {
            return Err(ChainError::at(
                0,
                "the audit log is inconsistent: administrative records were pruned beyond the recorded pruning point",
            ));
        }
        Ok(Self {
            cluster_id: cluster_id.to_owned(),
            anchor: start.anchor,
            anchor_sealed: start.anchor == 0,
            last: start.anchor,
            hash: start.hash,
            at: start.older_anchor,
            administrative: (start.older_anchor, start.older_hash),
            last_checkpoint: None,
            walked: WalkCounts::default(),
        })
    }

    /// Returns the sequence number of the last verified record. The next record must follow it.
    #[must_use]
    pub fn position(&self) -> u64 {
        self.at
    }

    /// Returns the sequence number and the hash of the last verified record after the anchor.
    #[must_use]
    pub fn head(&self) -> (u64, Hash) {
        (self.last, self.hash)
    }

    /// Returns how many records and checkpoints have been verified so far.
    #[must_use]
    pub fn walked(&self) -> WalkCounts {
        self.walked
    }

    /// Verifies the next record.
    ///
    /// # Errors
    /// Fails if a record is missing, out of order, or was changed.
    pub fn record(&mut self, next: &AuditRecord) -> Result<(), ChainError> {
        if self.last == self.anchor && next.sequence <= self.anchor {
            return self.older(next);
        }
        let expected = self.last + 1;
        if next.sequence > expected {
            let why = format!("is missing; found record {} instead", next.sequence);
            return Err(ChainError::at(expected, why));
        }
        if next.sequence < expected {
            let why = format!("is a duplicate; expected record {expected}");
            return Err(ChainError::at(next.sequence, why));
        }
        if next.previous != self.hash {
            return Err(ChainError::at(
                expected,
                "does not link to the previous record: one of them was changed",
            ));
        }
        let hash = record::hash(&self.hash, next);
        self.link(next, hash)?;
        self.last = expected;
        self.hash = hash;
        self.walked.records += 1;
        Ok(())
    }

    /// Verifies an administrative record retained from the pruned part of the log.
    fn older(&mut self, next: &AuditRecord) -> Result<(), ChainError> {
        let at = next.sequence;
        if at <= self.at {
            return Err(ChainError::at(at, "is a duplicate or out of order"));
        }
        if !next.administrative {
            return Err(ChainError::at(
                at,
                "is in the pruned part of the audit log, which may contain only administrative records",
            ));
        }
        let previous = Hash::try_from(next.previous.as_slice());
        let previous = previous
            .map_err(|_| ChainError::at(at, "contains a malformed hash of the previous record"))?;
        let hash = record::hash(&previous, next);
        if at == self.anchor && hash != self.hash {
            return Err(ChainError::at(
                at,
                "does not match the hash that was saved when the audit log was pruned",
            ));
        }
        self.link(next, hash)?;
        self.walked.older += 1;
        Ok(())
    }

    /// Checks a record's own hash, and its link to the administrative record before it.
    fn link(&mut self, next: &AuditRecord, hash: Hash) -> Result<(), ChainError> {
        let at = next.sequence;
        if next.hash != hash {
            return Err(ChainError::at(at, "was changed: its content does not match its hash"));
        }
        let (sequence, administrative) = self.administrative;
        if (next.administrative_sequence, next.administrative_hash.as_slice())
            != (sequence, administrative.as_slice())
        {
            let named = next.administrative_sequence;
            let why = match named > sequence {
                true => format!("is missing, but record {at} refers to it"),
                false => {
                    format!("does not link to the previous administrative record ({sequence})")
                }
            };
            return Err(ChainError::at(if named > sequence { named } else { at }, why));
        }
        if next.administrative {
            self.administrative = (at, hash);
        }
        self.at = at;
        Ok(())
    }

    /// Verifies the checkpoint of the last verified record. Without the signer's certificate, only the hash is compared.
    ///
    /// # Errors
    /// Fails if the checkpoint does not match the chain, or its signature does not match the certificate.
    pub fn checkpoint(
        &mut self,
        next: &AuditCheckpoint,
        certificate: Option<&[u8]>,
    ) -> Result<(), ChainError> {
        let at = next.sequence;
        if at > self.last {
            let why = format!("is missing; found a checkpoint for record {at}");
            return Err(ChainError::at(self.last + 1, why));
        }
        if at < self.last || self.last_checkpoint == Some(at) {
            return Err(ChainError::at(at, "its checkpoint is a duplicate or out of order"));
        }
        if next.hash != self.hash {
            return Err(ChainError::at(at, "does not match the hash in its checkpoint"));
        }
        match certificate {
            Some(certificate) if !checkpoint::is_signed(&self.cluster_id, next, certificate) => {
                let why = format!("its checkpoint is not signed by node {}", next.node_id);
                return Err(ChainError::at(at, why));
            }
            Some(_) => self.walked.sealed = at,
            None => self.walked.unchecked += 1,
        }
        self.anchor_sealed |= at == self.anchor;
        self.last_checkpoint = Some(at);
        self.walked.checkpoints += 1;
        Ok(())
    }

    /// Finishes the verification. The chain must end with the record `sequence` and the hash `hash`.
    ///
    /// # Errors
    /// Fails if the chain ends with a different record, or no checkpoint covers the anchor.
    pub fn end(&self, sequence: u64, hash: &[u8]) -> Result<WalkCounts, ChainError> {
        if self.last < sequence {
            let why =
                format!("is missing: the chain is truncated and should end at record {sequence}");
            return Err(ChainError::at(self.last + 1, why));
        }
        if self.last > sequence || self.hash != hash {
            return Err(ChainError::at(
                self.last,
                "is not the expected last record of the audit log",
            ));
        }
        if !self.anchor_sealed {
            let why = "the checkpoint for the last pruned audit record is missing";
            return Err(ChainError::at(self.anchor, why));
        }
        Ok(self.walked)
    }
}
