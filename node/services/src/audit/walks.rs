//! Full scans of the audit log, for verification and export.

use std::{sync::Arc, time::Duration};

use rookery_audit::{
    chain::{Chain, ChainError, WalkCounts},
    checkpoint::Ending,
    lines,
};
use rookery_base::names::Timestamp;
use rookery_cluster::audit_view::{AuditView, AuditWalk, Item, in_order};
use rookery_consensus::audit::PeerHead;
use rookery_edge::convert;
use rookery_pki::tls::TlsIdentity;
use rookery_proto::audit::v1::{ExportResponse, PeerHead as PeerHeadMessage, VerifyResponse};
use tokio::{
    runtime::Handle,
    sync::mpsc::{self, error::SendTimeoutError},
};
use tonic::Status;

use crate::limits;

/// Returns the result of a verification, including a comparison with the other nodes.
pub(super) fn verify_response(
    node_id: u64,
    walk: AuditWalk,
    heads: Vec<PeerHead>,
) -> VerifyResponse {
    let (walked, mut error) = match walk.outcome {
        Ok(walked) => (walked, None),
        Err(error) => (Default::default(), Some(error)),
    };
    let mut peers = Vec::with_capacity(heads.len());
    for head in heads {
        let equal = head.hash.as_ref() == Some(&walk.hash);
        if let Some(hash) = &head.hash
            && !equal
            && error.is_none()
        {
            let why = match hash.is_empty() {
                true => format!("node {} does not have this record", head.name),
                false => format!("node {} has a different record at this position", head.name),
            };
            error = Some(ChainError::at(walk.last, why));
        }
        peers.push(PeerHeadMessage {
            node_id: head.node.0,
            name: head.name,
            reachable: head.hash.is_some(),
            equal,
        });
    }
    VerifyResponse {
        intact: error.is_none(),
        bad_sequence: error.as_ref().map_or(0, |error| error.sequence),
        why: error.map_or_else(String::new, |error| error.to_string()),
        first_sequence: walk.first,
        last_sequence: walk.last,
        head_hash: walk.hash,
        records: walked.records,
        older_records: walked.older,
        checkpoints: walked.checkpoints,
        checkpoints_without_certificate: walked.unchecked,
        sealed_sequence: walked.sealed,
        peers,
        node_id,
    }
}

/// An export that is ready to be written.
pub(super) struct Export {
    pub(super) view: AuditView,
    /// The certificate and key used to sign the export's last line.
    pub(super) own: Arc<TlsIdentity>,
    pub(super) node_id: u64,
    pub(super) at: Timestamp,
    /// How long the export waits for a slow reader.
    pub(super) patience: Duration,
}

impl Export {
    /// Writes all lines. Blocks while the reader is slow, for up to `patience` per message. If the chain is broken, the
    /// export writes the lines up to the break and then fails.
    pub(super) fn write(self, to: &mpsc::Sender<ExportResponse>) -> Result<(), Status> {
        let broken = |error: ChainError| {
            convert::internal("This node's audit log is damaged; run `rookery audit verify`", error)
        };
        let start = self.view.start().map_err(broken)?;
        let mut chain = Chain::new(self.view.cluster_id(), start).map_err(broken)?;
        let mut lines = Vec::new();
        lines::begin(self.view.cluster_id(), start, &mut lines);
        loop {
            let after = chain.position();
            let chunk = self.view.chunk(after).map_err(broken)?;
            for item in in_order(after, chain.walked() == WalkCounts::default(), &chunk) {
                match item {
                    Item::Record(record) => {
                        chain.record(record).map_err(broken)?;
                        lines::record(record, &mut lines);
                    }
                    Item::Checkpoint(checkpoint) => {
                        chain.checkpoint(checkpoint, None).map_err(broken)?;
                        lines::checkpoint(checkpoint, &mut lines);
                    }
                }
            }
            if chunk.records.is_empty() {
                break;
            }
            if lines.len() >= limits::AUDIT_CHUNK_BYTES / 4 && !send(&mut lines, to, self.patience)?
            {
                return Ok(()); // The reader has disconnected.
            }
        }
        self.end(&chain, &mut lines)?;
        send(&mut lines, to, self.patience).map(drop)
    }

    fn end(&self, chain: &Chain, lines: &mut Vec<u8>) -> Result<(), Status> {
        let (sequence, hash) = chain.head();
        let walked = chain.walked();
        let ending = Ending {
            cluster_id: self.view.cluster_id().to_owned(),
            anchor_sequence: self.view.head().anchor_sequence,
            older_anchor: self.view.first(),
            records: walked.records,
            older: walked.older,
            checkpoints: walked.checkpoints,
            sequence,
            hash,
            at_unix_ms: self.at.0,
            node_id: self.node_id,
            thumbprint: self.own.thumbprint(),
        };
        let signed = self.own.sign(&ending.message());
        let signed =
            signed.map_err(|error| convert::internal("The export could not be signed", error))?;
        lines::end(&ending, signed, lines);
        Ok(())
    }
}

/// Sends lines. Returns whether the reader is still connected. Blocks the thread, so call it only on a blocking thread.
///
/// # Errors
/// `READER_TOO_SLOW` if the reader accepts nothing for `patience`. This keeps a stalled reader from holding one of the
/// limited export slots.
pub(super) fn send(
    lines: &mut Vec<u8>,
    to: &mpsc::Sender<ExportResponse>,
    patience: Duration,
) -> Result<bool, Status> {
    // A message holds at most one chunk plus any lines left over from the previous chunk, so it stays far below the
    // size limit.
    let sent = to.send_timeout(ExportResponse { lines: std::mem::take(lines) }, patience);
    match Handle::current().block_on(sent) {
        Ok(()) => Ok(true),
        Err(SendTimeoutError::Closed(_)) => Ok(false),
        Err(SendTimeoutError::Timeout(_)) => {
            Err(super::too_slow("Run the export again and write the output directly to a file."))
        }
    }
}
