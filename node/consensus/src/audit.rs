//! Opens this node's audit log, compares it with the audit logs of other nodes, and signs checkpoints.
//!
//! 1. The leader of the cluster group signs a checkpoint about every minute if there are new records, and earlier if
//!    there are many.
//! 2. Every node saves the last checkpoint that it applied in the sentinel, an encrypted file outside of the store. If
//!    the hash chain in the store is shorter than the checkpoint or does not match it, the store was rolled back or
//!    replaced, and the node stops. After startup, this is checked once the node has applied the log up to the
//!    checkpoint.

pub(crate) mod denials;

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use parking_lot::Mutex;
use rookery_audit::checkpoint;
use rookery_authz::Permit;
use rookery_base::names::{GroupId, NodeId, Timestamp};
use rookery_cluster::audit_view::AuditView;
use rookery_proto::{
    Reason,
    log::v1::{AuditCheckpoint, AuditHead, CheckpointAudit, ClusterCommand, cluster_command},
    peer::v1::{AuditHashRequest, channel_request, channel_response},
};
use rookery_state::{results, storage};
use tokio::time::Instant;

use super::{Error, Freshness, Group, Groups, LocalNode, Peers, Proposals};
use crate::limits;

/// Timeout for applying a checkpoint. If it expires, the leader retries the next time its periodic tasks run.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(5);

/// Another node's hash of the last record in this node's audit log.
pub struct PeerHead {
    /// The ID of the other node.
    pub node: NodeId,
    /// The name of the other node.
    pub name: String,
    /// The hash. Empty if the other node does not have the record, `None` if it did not respond.
    pub hash: Option<Vec<u8>>,
}

/// This node's copy of the audit log.
pub struct AuditLog {
    local: Arc<LocalNode>,
    peers: Arc<Peers>,
    groups: Arc<Groups>,
    freshness: Arc<Freshness>,
    proposals: Arc<Proposals>,
    /// The last checkpoint that is stored in the sentinel.
    noted_checkpoint: Mutex<Option<SavedCheckpoint>>,
}

impl AuditLog {
    pub(crate) fn new(
        peers: &Arc<Peers>,
        proposals: &Arc<Proposals>,
        noted: Option<AuditCheckpoint>,
    ) -> Arc<Self> {
        Arc::new(Self {
            local: proposals.local.clone(),
            peers: peers.clone(),
            groups: proposals.groups.clone(),
            freshness: proposals.freshness.clone(),
            proposals: proposals.clone(),
            noted_checkpoint: Mutex::new(
                noted.map(|checkpoint| SavedCheckpoint { checkpoint, checked: false }),
            ),
        })
    }

    /// Returns the current audit log, including everything that was acknowledged before this call.
    ///
    /// # Errors
    /// An availability error such as [`Error::NoLeader`] if the cluster is unavailable; [`Error::Storage`] if the state
    /// cannot be read.
    pub async fn view(&self, permit: &Permit, deadline: Instant) -> Result<AuditView, Error> {
        self.groups.linearize_cluster(deadline).await?;
        self.view_here(permit)
    }

    /// Returns the audit log up to this node's last applied entry.
    ///
    /// # Errors
    /// [`Error::NotMember`] if this node does not belong to a cluster; [`Error::Storage`] if the state cannot be read.
    pub fn view_here(&self, _permit: &Permit) -> Result<AuditView, Error> {
        let group = self.groups.group(GroupId::CLUSTER)?;
        let (read, space) = group.state.view();
        let head = rookery_cluster::audit_head(&*read, space)?.unwrap_or_default();
        Ok(AuditView::new(read, space, self.local.registry(), head))
    }

    /// Returns this node's hash of a record.
    pub(crate) fn audit_hash(&self, sequence: u64) -> Result<Option<Vec<u8>>, Error> {
        let group = self.groups.group(GroupId::CLUSTER)?;
        Ok(group.state.read(|read, space| rookery_cluster::audit_hash(read, space, sequence))?)
    }

    /// Asks every other member for its hash of the last record in `view`.
    pub async fn peer_heads(&self, view: &AuditView) -> Vec<PeerHead> {
        let me = self.local.node_id();
        let others = view.registry().nodes().filter(|node| node.id != me.0).cloned();
        let requests = others.map(|node| async move {
            let node_id = NodeId(node.id);
            let hash = self.audit_hash_of(node_id, view.head().sequence).await;
            PeerHead { node: node_id, name: node.name.clone(), hash }
        });
        join_all(requests).await
    }

    /// Returns another node's hash of a record. If the node has not applied the record yet, asks again until
    /// [`limits::PEER_ANSWER_TIMEOUT`] expires.
    async fn audit_hash_of(&self, node: NodeId, sequence: u64) -> Option<Vec<u8>> {
        let deadline = Instant::now() + limits::PEER_ANSWER_TIMEOUT;
        loop {
            let body = channel_request::Body::AuditHash(AuditHashRequest { sequence });
            let left = deadline.saturating_duration_since(Instant::now());
            match self.peers.ask_peer(node, body, left).await {
                Ok(channel_response::Body::AuditHash(answer)) if !answer.hash.is_empty() => {
                    return Some(answer.hash);
                }
                Ok(_) if left > Duration::from_millis(50) => {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
                Ok(_) => return Some(Vec::new()),
                Err(_) => return None,
            }
        }
    }

    // ---- checkpoints ----

    /// Writes a checkpoint if one is due. Called periodically on the leader.
    pub(crate) async fn checkpoint_audit(&self, group: &Group) -> Result<(), Error> {
        let head = group.state.read(rookery_cluster::audit_head)?.unwrap_or_default();
        let new = head.sequence.saturating_sub(head.checkpoint_sequence);
        let now = self.freshness.time_as_leader();
        // Checkpoints set a permanent lower bound on the cluster time, so a wrong value could not be corrected.
        if !now.is_confirmed {
            return Ok(());
        }
        let age_ms = now.time.0.saturating_sub(head.checkpoint_unix_ms);
        let waited =
            u128::from(age_ms.unsigned_abs()) >= limits::AUDIT_CHECKPOINT_INTERVAL.as_millis();
        let has_expiry =
            self.local.registry().has_expiry_between(Timestamp(head.checkpoint_unix_ms), now.time);
        if !(has_expiry || new >= limits::AUDIT_CHECKPOINT_RECORDS || (new > 0 && waited)) {
            return Ok(());
        }
        let checkpoint = (new > 0).then(|| self.signed_checkpoint(&head)).transpose()?;
        let request = CheckpointAudit { checkpoint, time_only: new == 0 };
        let command =
            ClusterCommand { command: Some(cluster_command::Command::CheckpointAudit(request)) };
        match self.proposals.propose_as_member(command, Instant::now() + CHECKPOINT_TIMEOUT).await {
            // The head was read before the previous checkpoint was stored.
            Err(Error::Refused(refusal)) if refusal.reason == Reason::AuditCheckpointStale => {
                return Ok(());
            }
            proposed => proposed?,
        };
        if has_expiry {
            tracing::info!("recorded the cluster time, because a certificate has expired");
        }
        Ok(())
    }

    fn signed_checkpoint(&self, head: &AuditHead) -> Result<AuditCheckpoint, Error> {
        let tls = self.local.tls();
        let mut checkpoint = AuditCheckpoint {
            sequence: head.sequence,
            hash: head.hash.clone(),
            at_unix_ms: self.freshness.time_as_leader().time.0,
            node_id: self.local.node_id().0,
            thumbprint: tls.thumbprint().as_bytes().to_vec(),
            ..AuditCheckpoint::default()
        };
        let message = checkpoint::message(self.local.registry().founding_id(), &checkpoint);
        let signed = tls.sign(&message).map_err(|error| Error::Stopped(error.to_string()))?;
        checkpoint.scheme = signed.scheme;
        checkpoint.signature = signed.signature;
        Ok(checkpoint)
    }

    /// Compares the chain with the checkpoint in the sentinel, and saves a newer checkpoint there. Called periodically
    /// on every node.
    pub(crate) fn note_checkpoint(&self) -> Result<(), Error> {
        let group = self.groups.group(GroupId::CLUSTER)?;
        let applied = group.state.applied().0;
        let head = group.state.read(rookery_cluster::audit_head)?.unwrap_or_default();
        let mut noted = self.noted_checkpoint.lock();
        if let Some(noted) = noted.as_ref().filter(|noted| !noted.checked) {
            let hash = self.audit_hash(noted.checkpoint.sequence)?;
            match standing(&noted.checkpoint, applied, &head, hash.as_deref()) {
                Standing::NotYet => return Ok(()),
                Standing::Whole => {}
                Standing::CutBack => {
                    let why = cut_back(&noted.checkpoint, &head);
                    return Err(Error::Storage(storage::Error::Folder(why)));
                }
            }
        }
        let known = noted.as_ref().map_or(0, |noted| noted.checkpoint.sequence);
        if head.checkpoint_sequence > known {
            let sequence = head.checkpoint_sequence;
            let newest = group.state.read(|read, space| {
                let chunk = rookery_cluster::audit_checkpoint(read, space, sequence);
                chunk.map_err(|error: results::Error| Error::from(error))
            })?;
            if let Some(checkpoint) = newest {
                self.local.sentinel.note_audit(&checkpoint)?;
                *noted = Some(SavedCheckpoint { checkpoint, checked: true });
            }
        } else if let Some(noted) = noted.as_mut() {
            noted.checked = true;
        }
        Ok(())
    }
}

/// The last checkpoint saved in the sentinel.
pub(super) struct SavedCheckpoint {
    /// The checkpoint.
    pub checkpoint: AuditCheckpoint,
    /// Whether the chain has been compared with the checkpoint since the node started.
    pub checked: bool,
}

/// The result of comparing the chain with the checkpoint in the sentinel.
#[derive(Debug, PartialEq, Eq)]
enum Standing {
    /// The log is still being replayed after startup, so the chain is incomplete.
    NotYet,
    Whole,
    CutBack,
}

/// Compares the chain with the checkpoint in the sentinel. `hash` is the chain's hash of the record that the checkpoint
/// signs.
fn standing(
    noted: &AuditCheckpoint,
    applied: u64,
    head: &AuditHead,
    hash: Option<&[u8]>,
) -> Standing {
    let pruned = head.anchor_sequence > noted.sequence;
    if pruned || hash == Some(&noted.hash) {
        return Standing::Whole;
    }
    // Wait only if the record is missing. A record with the wrong hash will not be fixed by replaying more of the log.
    if hash.is_none() && applied < noted.index { Standing::NotYet } else { Standing::CutBack }
}

fn cut_back(noted: &AuditCheckpoint, head: &AuditHead) -> String {
    format!(
        "the audit log in this data folder was truncated or replaced. Record {} does not match the checkpoint signed \
         by node {}, and the last record is {}. Keep a copy of the folder for investigation, then rejoin the cluster \
         with an empty data folder",
        noted.sequence, noted.node_id, head.sequence
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chain_without_its_anchor_is_truncated_unless_the_log_is_being_replayed() {
        let noted = AuditCheckpoint {
            sequence: 100,
            hash: vec![1; 32],
            index: 500,
            ..AuditCheckpoint::default()
        };
        let check = |applied: u64, anchor: u64, hash: Option<&[u8]>, expected: Standing| {
            let head = AuditHead { anchor_sequence: anchor, ..AuditHead::default() };
            assert_eq!(standing(&noted, applied, &head, hash), expected, "{applied} {anchor}");
        };
        let (same, other) = ([1; 32], [2; 32]);
        check(500, 0, Some(&same), Standing::Whole);
        check(400, 0, Some(&same), Standing::Whole);
        check(400, 0, None, Standing::NotYet);
        check(0, 0, None, Standing::NotYet);
        check(500, 0, None, Standing::CutBack);
        check(9_999, 0, None, Standing::CutBack);
        check(400, 0, Some(&other), Standing::CutBack);
        check(500, 0, Some(&other), Standing::CutBack);
        check(9_999, 100, Some(&same), Standing::Whole);
        check(9_999, 101, None, Standing::Whole);
    }
}
