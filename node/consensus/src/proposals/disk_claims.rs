//! Limits how many small commands that can write a lot are in flight on a leader.
//!
//! Patches, reverts and deletes rewrite stored documents, so hundreds of them could pass the free space check and then
//! overrun the reserve. Each one claims its worst case as a share of the free space until it is applied. On a nearly
//! full disk, they run one at a time. The same holds for puts if the database has revisions or indexes. Other puts and
//! `RunDue` never wait.
//!
//! Chunks and bulk batches claim twice their size, for the log and the state, because many are in flight at once.
//!
//! A group holds at most half of the shares, so that a stalled database does not block the others. A single command
//! that needs more still claims all that it needs, and runs alone in its group.

use std::sync::Arc;

use rookery_authz::Author;
use rookery_proto::log::v1::{
    DocumentWrite, Proposal, database_command::Command, document_write::Operation, proposal,
};
use rookery_raft::types::GroupQuota;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, timeout_at},
};

use crate::{
    Error, Group, Proposals,
    limits::{self, DISK_SHARES, GROUP_DISK_SHARES_MAX},
};

/// The unclaimed shares of this node's free disk space.
pub(crate) struct DiskClaims(Arc<Semaphore>);

impl Default for DiskClaims {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(DISK_SHARES as usize)))
    }
}

impl DiskClaims {
    fn try_claim(&self, quota: &GroupQuota, shares: u32) -> Option<Claim> {
        let own = quota.0.clone().try_acquire_many_owned(shares.min(GROUP_DISK_SHARES_MAX)).ok()?;
        let shared = self.0.clone().try_acquire_many_owned(shares).ok()?;
        Some(Claim([shared, own]))
    }

    /// Waits for the group's quota first, which keeps its backlog out of the node-wide queue.
    async fn claim(&self, quota: &GroupQuota, shares: u32) -> Option<Claim> {
        let own =
            quota.0.clone().acquire_many_owned(shares.min(GROUP_DISK_SHARES_MAX)).await.ok()?;
        let shared = self.0.clone().acquire_many_owned(shares).await.ok()?;
        Some(Claim([shared, own]))
    }
}

/// The disk space of one command. Dropping it releases the space.
pub(super) struct Claim([OwnedSemaphorePermit; 2]);

impl Claim {
    /// Holds the claim until `write` ends, even if the caller gives up: the entry is applied anyway. Returns `None` if
    /// the deadline expires.
    pub(super) async fn hold_during<T: Send + 'static>(
        self,
        write: impl Future<Output = T> + Send + 'static,
        deadline: Instant,
    ) -> Option<T> {
        let task = tokio::spawn(async move {
            let _shares = self.0;
            timeout_at(deadline + limits::DISK_CLAIM_GRACE, write).await
        });
        timeout_at(deadline, task).await.ok()?.ok()?.ok()
    }
}

impl Proposals {
    /// Waits until the command fits on the disk together with those in flight. Returns `None` if it needs no claim.
    pub(super) async fn claim_disk_space(
        &self,
        group: &Group,
        author: Author,
        proposal: &Proposal,
        deadline: Instant,
    ) -> Result<Option<Claim>, Error> {
        let Some(proposal::Command::Database(command)) = &proposal.command else { return Ok(None) };
        let spare_bytes =
            self.local.room.free_bytes().saturating_sub(self.local.room.needed_bytes());
        let of_writes = |writes| shares(writes, group.machine.amplifies_puts(), spare_bytes);
        let shares = if matches!(command.command, Some(Command::StepOperation(_))) {
            shares_of(
                limits::OPERATION_STEP_BYTES_MAX as u64 + limits::REWRITE_DISK_BYTES_MAX,
                spare_bytes,
            )
        } else if let Some(Command::StoreChunk(chunk)) = &command.command {
            shares_of(2 * chunk.data.len() as u64, spare_bytes)
        } else if let Some(Command::BulkBatch(batch)) = &command.command {
            let bytes = 2 * prost::Message::encoded_len(batch) as u64;
            shares_of(bytes, spare_bytes).max(of_writes(&batch.writes))
        } else if let Some(Command::ImportBatch(batch)) = &command.command {
            let bytes = 2 * prost::Message::encoded_len(batch) as u64;
            shares_of(bytes + limits::REWRITE_DISK_BYTES_MAX, spare_bytes)
        } else if let Some(Command::RestoreBatch(batch)) = &command.command {
            shares_of(2 * prost::Message::encoded_len(batch) as u64, spare_bytes)
        } else if let Some(Command::MergeDocuments(merge)) = &command.command {
            let bytes = merge.versions.len() as u64 * limits::REWRITE_DISK_BYTES_MAX;
            shares_of(bytes.min(limits::BATCH_REWRITE_DISK_BYTES_MAX), spare_bytes)
        } else {
            of_writes(&command.writes)
        };
        if shares == 0 {
            return Ok(None);
        }
        if let Some(claim) = self.disk_claims.try_claim(&group.disk_quota, shares) {
            return Ok(Some(claim));
        }
        // On full disks, the commands ahead of this one may never commit.
        self.disk_space.check_room(group, author, proposal)?;
        let waiting = self.disk_claims.claim(&group.disk_quota, shares);
        let Ok(Some(claim)) = timeout_at(deadline, waiting).await else {
            return Err(Error::Timeout);
        };
        // The author may have lost the permission while waiting. The caller's retry reports why, because only the caller
        // knows whether an earlier attempt may have been applied.
        let decided = Box::pin(self.decide_again(author, proposal, deadline)).await;
        decided.map_err(|_| Error::NotLeader)?;
        Ok(Some(claim))
    }
}

/// Returns how many shares of `spare_bytes` a batch may need.
fn shares(writes: &[DocumentWrite], amplifies_puts: bool, spare_bytes: u64) -> u32 {
    let rewrites = writes.iter().filter(|write| match write.operation {
        Some(Operation::Put(_) | Operation::PutWithAttachments(_)) => amplifies_puts,
        Some(
            Operation::Patch(_)
            | Operation::Revert(_)
            | Operation::LinkAttachment(_)
            | Operation::DeleteAttachment(_)
            | Operation::Delete(_),
        ) => true,
        Some(
            Operation::Check(_)
            | Operation::PutValue(_)
            | Operation::DeleteValue(_)
            | Operation::AddToCounter(_)
            | Operation::SetCounter(_),
        )
        | None => false,
    });
    let bytes = (rewrites.count() as u64 * limits::REWRITE_DISK_BYTES_MAX)
        .min(limits::BATCH_REWRITE_DISK_BYTES_MAX);
    shares_of(bytes, spare_bytes)
}

fn shares_of(bytes: u64, spare_bytes: u64) -> u32 {
    let shares = bytes * u64::from(DISK_SHARES) / spare_bytes.max(1);
    u32::try_from(shares).unwrap_or(DISK_SHARES).min(DISK_SHARES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fewer_rewrites_run_at_once_as_the_disk_fills() {
        let (put, patch) = (Operation::Put(<_>::default()), Operation::Patch(<_>::default()));
        for (operation, count, amplifies_puts, spare_bytes, at_once) in [
            (&put, 1, false, 0, None),
            (&put, 1, true, 0, Some(1)),
            (&patch, 1, false, u64::MAX, None),
            (&patch, 1, false, 1 << 30, Some(64)),
            (&patch, 1_000, false, 1 << 30, Some(4)),
            (&patch, 1, false, 0, Some(1)),
        ] {
            let write = DocumentWrite { operation: Some(operation.clone()), ..<_>::default() };
            let shares = shares(&vec![write; count], amplifies_puts, spare_bytes);
            assert_eq!(DISK_SHARES.checked_div(shares), at_once);
        }
    }

    #[tokio::test]
    async fn a_stalled_group_does_not_block_other_groups() {
        let (claims, stalled) = (DiskClaims::default(), GroupQuota::default());
        let held = claims.try_claim(&stalled, GROUP_DISK_SHARES_MAX).expect("all are free");
        let mut waiting = Box::pin(claims.claim(&stalled, 1));
        assert!(futures::FutureExt::now_or_never(waiting.as_mut()).is_none());
        assert!(claims.try_claim(&GroupQuota::default(), GROUP_DISK_SHARES_MAX).is_some());
        drop(held);
        assert!(waiting.await.is_some());
    }

    #[tokio::test]
    async fn a_claim_outlives_a_caller_that_gives_up() {
        let claims = DiskClaims::default();
        let claim = claims.try_claim(&GroupQuota::default(), DISK_SHARES).expect("all are free");
        let DiskClaims(free) = claims;
        let (apply, applied) = tokio::sync::oneshot::channel::<()>();
        assert!(claim.hold_during(applied, Instant::now()).await.is_none());
        assert_eq!(free.available_permits(), 0);
        drop(apply);
        assert!(free.acquire_many(DISK_SHARES).await.is_ok());
    }
}
