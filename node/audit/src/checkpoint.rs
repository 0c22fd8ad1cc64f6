//! The messages that nodes sign: a checkpoint of the chain, and the end of an export.

use rookery_base::names::Thumbprint;
use rookery_pki::tls;
use rookery_proto::log::v1::AuditCheckpoint;

use super::{Canonical, Hash};

/// Returns the message that the signature of a checkpoint covers.
#[must_use]
pub fn message(cluster_id: &str, checkpoint: &AuditCheckpoint) -> Vec<u8> {
    let mut message = Canonical::new("rookery audit checkpoint 1\n");
    message
        .text(cluster_id)
        .number(checkpoint.sequence)
        .bytes(&checkpoint.hash)
        .time(checkpoint.at_unix_ms)
        .number(checkpoint.node_id)
        .bytes(&checkpoint.thumbprint);
    message.0
}

/// Returns whether this checkpoint was signed for this cluster with the certificate's key.
#[must_use]
pub fn is_signed(cluster_id: &str, checkpoint: &AuditCheckpoint, certificate: &[u8]) -> bool {
    let signed =
        tls::SchemeSignature { scheme: checkpoint.scheme, signature: checkpoint.signature.clone() };
    Thumbprint::of(certificate).as_bytes().as_slice() == checkpoint.thumbprint
        && tls::is_signed(certificate, &message(cluster_id, checkpoint), &signed)
}

/// The trailer of an export: the record counts and the head of the chain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ending {
    /// Cluster ID.
    pub cluster_id: String,
    /// Sequence number of the anchor. The export contains all records after it.
    pub anchor_sequence: u64,
    /// Sequence number of the last pruned administrative record; 0 if none was pruned.
    pub older_anchor: u64,
    /// Number of records after the anchor (the point up to which the log was pruned).
    pub records: u64,
    /// Number of administrative records retained from the pruned part of the log.
    pub older: u64,
    /// Number of checkpoints.
    pub checkpoints: u64,
    /// Sequence number of the last record.
    pub sequence: u64,
    /// Hash of the last record.
    pub hash: Hash,
    /// Export time, according to the exporting node's wall clock.
    pub at_unix_ms: i64,
    /// The exporting node.
    pub node_id: u64,
    /// Certificate of the exporting node.
    pub thumbprint: Thumbprint,
}

impl Ending {
    /// Returns the message covered by the signature in an export's last line.
    #[must_use]
    pub fn message(&self) -> Vec<u8> {
        let mut message = Canonical::new("rookery audit export 2\n");
        message
            .text(&self.cluster_id)
            .number(self.anchor_sequence)
            .number(self.older_anchor)
            .number(self.records)
            .number(self.older)
            .number(self.checkpoints)
            .number(self.sequence)
            .bytes(&self.hash)
            .time(self.at_unix_ms)
            .number(self.node_id)
            .bytes(self.thumbprint.as_bytes());
        message.0
    }
}
