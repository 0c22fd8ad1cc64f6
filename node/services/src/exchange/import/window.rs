//! Proposes the next batch of an import while the previous one is in flight (ADR 65).
//!
//! The database refuses such a batch unless the previous one has been applied. After any refusal, the batch takes the
//! ordinary path, which splits it or explains the error.

use std::collections::VecDeque;

use rookery_base::cpu;
use rookery_edge::convert;
use rookery_exchange::Step;
use rookery_proto::{
    exchange::v1::ImportDatabaseResponse,
    log::v1::{
        BulkBatch, DatabaseOutcome, DocumentWrite, PreviousBatch, Refusal,
        database_command::Command,
    },
};
use rookery_state::results;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

use super::{Import, add_to_totals};
use crate::{bulk, limits};

type Proposed = Result<Result<DatabaseOutcome, Refusal>, Status>;

/// The batches in flight, oldest first.
#[derive(Default)]
pub(super) struct Window {
    batches: VecDeque<Batch>,
    /// Whether the last batch was applied at the first attempt. If batches are split, sending ahead only wastes the log.
    may_send_ahead: bool,
}

struct Batch {
    writes: Vec<DocumentWrite>,
    identity: PreviousBatch,
    task: AbortOnDropHandle<Proposed>,
}

impl Window {
    fn has_room(&self) -> bool {
        self.batches.is_empty()
            || (self.may_send_ahead && self.batches.len() < limits::IMPORT_BATCHES_IN_FLIGHT_MAX)
    }

    /// Waits for the oldest batch. This method is cancel safe.
    async fn pop(&mut self) -> Option<(Vec<DocumentWrite>, Proposed)> {
        let joined = (&mut self.batches.front_mut()?.task).await;
        let result =
            joined.unwrap_or_else(|error| Err(convert::internal("Could not write a batch", error)));
        Some((self.batches.pop_front()?.writes, result))
    }
}

impl Import {
    /// Returns the next step, and meanwhile completes the batches in flight. Unless the step is a batch, none remain.
    pub(super) async fn next_step(
        &self,
        steps: &mut mpsc::Receiver<Step>,
        window: &mut Window,
        totals: &mut ImportDatabaseResponse,
    ) -> Result<Option<Step>, Status> {
        let step = loop {
            let has_room = window.has_room();
            let (writes, result) = tokio::select! {
                biased;
                Some(oldest) = window.pop() => oldest,
                step = steps.recv(), if has_room => break step,
            };
            window.may_send_ahead = self.complete(&writes, result, totals).await?;
        };
        if !matches!(step, Some(Step::Batch(_))) {
            while let Some((writes, result)) = window.pop().await {
                window.may_send_ahead = self.complete(&writes, result, totals).await?;
            }
        }
        Ok(step)
    }

    /// Starts to propose a batch. `completed` is the number of batches before those in the window.
    pub(super) async fn send_batch(
        &self,
        writes: Vec<DocumentWrite>,
        window: &mut Window,
        completed: u64,
    ) -> Result<(), Status> {
        let id = bulk::request_id(self.session, completed + window.batches.len() as u64);
        let after = window.batches.back().map(|previous| previous.identity.clone());
        cpu::heavy_step().await;
        let batch =
            BulkBatch { writes: writes.clone(), on_existing: self.on_existing.into(), after };
        let content_hash = results::content_hash(&batch).to_vec();
        let identity = PreviousBatch { request_id: id.as_bytes().to_vec(), content_hash };
        self.operation.check().await?;
        let permit = self.authorizer.write_permit(&self.database).await?;
        let services = self.services.clone();
        let task = tokio::spawn(cpu::inherit(async move {
            bulk::propose(&services, permit, id, Command::BulkBatch(batch)).await
        }));
        window.batches.push_back(Batch { writes, identity, task: AbortOnDropHandle::new(task) });
        Ok(())
    }

    /// Counts a batch, or commits it again if it was refused. Returns whether the first attempt was applied.
    async fn complete(
        &self,
        writes: &[DocumentWrite],
        result: Proposed,
        totals: &mut ImportDatabaseResponse,
    ) -> Result<bool, Status> {
        let outcome = result?.ok();
        if let Some(outcome) = &outcome {
            add_to_totals(totals, writes, outcome);
            totals.batches += 1;
        } else {
            self.commit(writes, totals).await?;
        }
        self.report(totals).await?;
        Ok(outcome.is_some())
    }
}
