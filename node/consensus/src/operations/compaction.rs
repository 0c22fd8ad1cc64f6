//! The steps of a compaction: one replica after another, the leader last.
//!
//! The cursor lists the IDs of the nodes that are done, so that the group and its leader can change in between.

use rookery_base::names::{DatabaseId, NodeId};
use rookery_database::operations;
use rookery_proto::{
    Reason,
    log::v1::{OperationProgress, OperationRecord, StepOperation},
    operation::v1::OperationState,
    peer::v1::{ReplicaAnswer, replica_call::Action},
};
use tokio::time::Instant;

use crate::{Error, Group, Operations, limits};

/// What the leader knows from its earlier polls.
#[derive(Default)]
pub(super) struct Polls {
    /// The node that last reported a running compaction.
    compacting: Option<NodeId>,
    failing_since: Option<Instant>,
}

impl Polls {
    fn running_on(node: NodeId) -> Self {
        Self { compacting: Some(node), failing_since: None }
    }

    /// Records a failed poll, and returns whether to poll again. Skipping a node that is still compacting would slow
    /// down two replicas at once.
    fn should_retry(&mut self, node: NodeId, now: Instant) -> bool {
        self.compacting == Some(node)
            && now < *self.failing_since.get_or_insert(now) + limits::OPERATION_SILENCE_MAX
    }
}

impl Operations {
    /// Polls the compaction on the next replica. Returns `None` while it is running.
    pub(super) async fn compaction_step(
        &self,
        group: &Group,
        record: &OperationRecord,
        polls: &mut Polls,
    ) -> Result<Option<StepOperation>, Error> {
        let database = DatabaseId(group.id.0);
        let mut nodes = self.groups.other_replicas(database)?;
        nodes.push(self.local.node_id());
        nodes.retain(|node| !record.cursor.split(' ').any(|done| done.parse() == Ok(node.0)));
        // The order of the replicas can change between polls.
        nodes.sort_by_key(|node| polls.compacting != Some(*node));
        let mut progress = record.progress.clone().unwrap_or_default();
        progress.total = progress.examined + nodes.len() as u64;
        let mut cursor = None;
        if let Some(&node) = nodes.first() {
            if !self.poll_compaction(node, database, record, &mut progress, polls).await? {
                return Ok(None);
            }
            progress.examined += 1;
            cursor = Some(format!("{} {}", record.cursor, node.0));
        }
        if nodes.len() <= 1 {
            finish(&mut progress);
        }
        Ok(Some(StepOperation { progress: Some(progress), cursor, ..StepOperation::default() }))
    }

    /// Adds the result of a node to `progress`. Returns false if there is no result yet.
    async fn poll_compaction(
        &self,
        node: NodeId,
        database: DatabaseId,
        record: &OperationRecord,
        progress: &mut OperationProgress,
        polls: &mut Polls,
    ) -> Result<bool, Error> {
        let author = super::author(record)?;
        let name = self
            .local
            .registry()
            .node_or_removed(node)
            .map(|it| it.name.clone())
            .unwrap_or_default();
        let deadline = Instant::now() + limits::COMPACTION_POLL_TIMEOUT;
        let result = self
            .reads
            .call_replica(node, author, database, Action::Compact(record.id), deadline)
            .await;
        let (reason, message) = match result {
            Ok(ReplicaAnswer { disk_bytes_before: Some(before), disk_bytes, .. }) => {
                progress.changed += 1;
                if progress.counts.len() + 2 <= limits::OPERATION_COUNTS_MAX {
                    progress.counts.insert(format!("{name} bytes before"), before);
                    progress.counts.insert(format!("{name} bytes after"), disk_bytes);
                }
                return Ok(true);
            }
            Ok(_) => {
                *polls = Polls::running_on(node);
                return Ok(false);
            }
            Err(Error::Refused(refusal)) if refusal.reason == Reason::DatabaseDisabled => {
                return Ok(false);
            }
            Err(Error::Refused(refusal)) => (refusal.reason, refusal.message),
            Err(error) if error.is_unavailable() && node != self.local.node_id() => {
                if polls.should_retry(node, Instant::now()) {
                    return Ok(false);
                }
                let message = "the node is unavailable; compact the database again when it is back";
                (Reason::NodeUnavailable.to_string(), message.to_owned())
            }
            Err(error) => return Err(error),
        };
        operations::add_failure(progress, &name, &reason, &message);
        Ok(true)
    }
}

/// Ends the operation. It fails only if every replica was skipped.
fn finish(progress: &mut OperationProgress) {
    match progress.failures.last().cloned() {
        Some(failure) if progress.changed == 0 => {
            progress.set_state(OperationState::Failed);
            progress.reason = failure.reason;
            progress.message = format!("no replica was compacted: {}", failure.message);
        }
        _ => progress.set_state(OperationState::Done),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compacting_node_is_skipped_only_after_a_long_silence() {
        let (mut polls, start) = (Polls::running_on(NodeId(1)), Instant::now());
        assert!(!polls.should_retry(NodeId(2), start));
        assert!(polls.should_retry(NodeId(1), start));
        assert!(polls.should_retry(NodeId(1), start + limits::COMPACTION_POLL_TIMEOUT));
        assert!(!polls.should_retry(NodeId(1), start + limits::OPERATION_SILENCE_MAX));
    }
}
