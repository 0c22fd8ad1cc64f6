//! Proposes the batches of a bulk insert concurrently, and reports their results in order.

use std::{collections::VecDeque, sync::Arc};

use prost::Message as _;
use rookery_proto::{
    document::v1::OnExisting,
    log::v1::{
        BulkBatch, DatabaseCommand, DatabaseOutcome, DocumentWrite, Refusal, applied,
        database_command::Command,
    },
};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Code, Status};

use super::{Services, unexpected_outcome};
use crate::{
    authz::DatabasePermit,
    consensus, database,
    edge::{convert, database_streams::resumable, request_streams::HeldMemory},
    limits,
    names::RequestId,
};

/// The result of one batch.
pub(super) struct Acknowledgement {
    pub sequence: u64,
    pub result: Result<DatabaseOutcome, Refusal>,
}

/// The batches of one stream that are in flight.
pub(super) struct Pipeline {
    services: Arc<Services>,
    session: RequestId,
    on_existing: OnExisting,
    batches: VecDeque<Batch>,
}

struct Batch {
    sequence: u64,
    bytes: usize,
    task: AbortOnDropHandle<Result<Result<DatabaseOutcome, Refusal>, Status>>,
}

impl Pipeline {
    pub(super) fn new(
        services: &Arc<Services>,
        session: RequestId,
        on_existing: OnExisting,
    ) -> Self {
        Self { services: services.clone(), session, on_existing, batches: VecDeque::new() }
    }

    /// Returns whether a batch of any size may be added.
    pub(super) fn has_room(&self) -> bool {
        let bytes: usize = self.batches.iter().map(|batch| batch.bytes).sum();
        self.batches.len() < limits::BULK_BATCHES_IN_FLIGHT_MAX
            && bytes + limits::BATCH_BYTES_MAX <= limits::BULK_BYTES_IN_FLIGHT_MAX
    }

    pub(super) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Starts to propose a batch, and holds the reservation `memory` until the batch is done.
    pub(super) fn push(
        &mut self,
        permit: DatabasePermit,
        sequence: u64,
        writes: Vec<DocumentWrite>,
        memory: HeldMemory,
    ) {
        let batch = BulkBatch { writes, on_existing: self.on_existing.into() };
        let bytes = batch.encoded_len();
        let (services, id) = (self.services.clone(), request_id(self.session, sequence));
        let task = tokio::spawn(crate::cpu::inherit(async move {
            let _memory = memory;
            propose(&services, permit, id, Command::BulkBatch(batch)).await
        }));
        self.batches.push_back(Batch { sequence, bytes, task: AbortOnDropHandle::new(task) });
    }

    /// Queues the result of a malformed batch.
    pub(super) fn refuse(&mut self, sequence: u64, refusal: Refusal) {
        let task = AbortOnDropHandle::new(tokio::spawn(async { Ok(Err(refusal)) }));
        self.batches.push_back(Batch { sequence, bytes: 0, task });
    }

    /// Waits for the oldest batch. An error must end the stream. This method is cancel safe.
    pub(super) async fn next(&mut self) -> Option<Result<Acknowledgement, Status>> {
        let joined = (&mut self.batches.front_mut()?.task).await;
        let sequence = self.batches.pop_front()?.sequence;
        Some(match joined {
            Ok(result) => result.map(|result| Acknowledgement { sequence, result }),
            Err(error) => Err(convert::internal("Could not write a batch", error)),
        })
    }
}

/// Returns the request ID of a batch. Changing the formula would apply batches twice after an upgrade.
pub(super) fn request_id(session: RequestId, sequence: u64) -> RequestId {
    session.derive(&sequence.to_be_bytes())
}

/// Validates and proposes one step of a stream. The inner error concerns only this command.
pub(super) async fn propose(
    services: &Services,
    permit: DatabasePermit,
    id: RequestId,
    command: Command,
) -> Result<Result<DatabaseOutcome, Refusal>, Status> {
    let command = DatabaseCommand { writes: Vec::new(), command: Some(command) };
    if let Err(refusal) = database::check(&command) {
        return Ok(Err(refusal));
    }
    let deadline = Instant::now() + limits::DEADLINE_DEFAULT;
    let applied = services.engine.propose_database(permit, id, command, deadline).await;
    let refusal = match applied.map(|applied| applied.outcome) {
        Ok(Some(applied::Outcome::Database(outcome))) => return Ok(Ok(outcome)),
        Ok(Some(applied::Outcome::Refusal(refusal))) => refusal,
        Ok(Some(applied::Outcome::Cluster(_)) | None) => return Err(unexpected_outcome()),
        Err(consensus::Error::Refused(refusal)) => *refusal,
        Err(error) => return Err(resumable(convert::status(error))),
    };
    let status = convert::refusal(refusal.clone());
    let ends_stream =
        matches!(status.code(), Code::PermissionDenied | Code::Unauthenticated | Code::Unavailable)
            || ["DATABASE_DISABLED", "DISK_FULL", "FEATURE_NOT_READY"].contains(&&*refusal.reason);
    if ends_stream { Err(status) } else { Ok(Err(refusal)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_ids_of_batches_are_stable() {
        let session = RequestId::from_bytes(&[1; 16]).expect("16 bytes");
        assert_eq!(
            hex::encode(request_id(session, 7).as_bytes()),
            "a9fb6afdf78b84c890a480012eac251a"
        );
    }
}
