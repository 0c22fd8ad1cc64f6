//! Proposes the batches of a bulk insert concurrently, and reports their results in order.

use std::{collections::VecDeque, sync::Arc};

use prost::Message as _;
use rookery_authz::DatabasePermit;
use rookery_base::names::RequestId;
use rookery_edge::{
    convert,
    database_streams::{Authorizer, NameOnly, resumable},
    request_streams::HeldMemory,
};
use rookery_proto::{
    Reason,
    document::v1::OnExisting,
    log::v1::{
        BulkBatch, DatabaseCommand, DatabaseOutcome, DocumentWrite, Refusal, applied,
        database_command::Command, document_write::Operation,
    },
    refusal::{in_write, without_write, write_index},
};
use rookery_state::results;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Code, Status};

use super::{Services, unexpected_outcome};
use crate::limits;

/// The result of one batch.
#[derive(Default)]
pub(super) struct Outcome {
    pub written: u32,
    pub skipped: u32,
    pub refusal: Option<Refusal>,
}

impl Outcome {
    /// Adds the result of the next part of the batch.
    fn add(&mut self, result: Result<DatabaseOutcome, Refusal>) {
        match result {
            Ok(part) => {
                self.written += part.written;
                self.skipped += part.skipped;
            }
            Err(refusal) => self.refusal = Some(shifted(refusal, self.written + self.skipped)),
        }
    }
}

/// Makes a refusal relative to the whole batch. `offset` is the index of the part's first write.
fn shifted(refusal: Refusal, offset: u32) -> Refusal {
    match write_index(&refusal) {
        Some(index) => in_write(index.saturating_add(offset as usize), without_write(refusal)),
        None => refusal,
    }
}

/// Authorizes the further parts of batches that may be split.
#[derive(Clone)]
pub(super) struct Splitting {
    pub authorizer: Authorizer,
    pub database: String,
}

/// The batches of one stream that are in flight.
pub(super) struct Pipeline {
    services: Arc<Services>,
    session: RequestId,
    on_existing: OnExisting,
    splitting: Option<Splitting>,
    batches: VecDeque<Batch>,
}

struct Batch {
    sequence: u64,
    bytes: usize,
    task: AbortOnDropHandle<Result<Outcome, Status>>,
}

impl Pipeline {
    pub(super) fn new(
        services: &Arc<Services>,
        session: RequestId,
        on_existing: OnExisting,
        splitting: Option<Splitting>,
    ) -> Self {
        Self {
            services: services.clone(),
            session,
            on_existing,
            splitting,
            batches: VecDeque::new(),
        }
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
        let batch = BulkBatch { writes, on_existing: self.on_existing.into(), after: None };
        let bytes = batch.encoded_len();
        let (services, id) = (self.services.clone(), request_id(self.session, sequence));
        let splitting = self.splitting.clone();
        let task = tokio::spawn(rookery_base::cpu::inherit(async move {
            let _memory = memory;
            if let Some(splitting) = splitting {
                return splitting.propose(&services, permit, id, &batch).await;
            }
            let mut outcome = Outcome::default();
            outcome.add(propose(&services, permit, id, Command::BulkBatch(batch)).await?);
            Ok(outcome)
        }));
        self.batches.push_back(Batch { sequence, bytes, task: AbortOnDropHandle::new(task) });
    }

    /// Queues the result of a malformed batch.
    pub(super) fn refuse(&mut self, sequence: u64, refusal: Refusal) {
        let outcome = Outcome { refusal: Some(refusal), ..Outcome::default() };
        let task = AbortOnDropHandle::new(tokio::spawn(async { Ok(outcome) }));
        self.batches.push_back(Batch { sequence, bytes: 0, task });
    }

    /// Waits for the oldest batch, and returns its sequence number and outcome. An error must end the stream. This
    /// method is cancel safe.
    pub(super) async fn next(&mut self) -> Option<Result<(u64, Outcome), Status>> {
        let joined = (&mut self.batches.front_mut()?.task).await;
        let sequence = self.batches.pop_front()?.sequence;
        Some(match joined {
            Ok(result) => result.map(|outcome| (sequence, outcome)),
            Err(error) => Err(convert::internal("Could not write a batch", error)),
        })
    }
}

impl Splitting {
    async fn propose(
        &self,
        services: &Services,
        permit: DatabasePermit,
        id: RequestId,
        batch: &BulkBatch,
    ) -> Result<Outcome, Status> {
        let mut parts = Parts::new(id, &batch.writes, batch.on_existing());
        let (mut outcome, mut first_permit) = (Outcome::default(), Some(permit));
        while let Some(part) = parts.pop().filter(|_| outcome.refusal.is_none()) {
            let permit = match first_permit.take() {
                Some(permit) => permit,
                None => self.authorizer.authorize(NameOnly(self.database.clone())).await?.permit,
            };
            if let Some(result) = parts.propose(services, permit, part).await? {
                outcome.add(result);
            }
        }
        Ok(outcome)
    }
}

/// The remaining parts of a batch. A part that exceeds a work limit is replaced by its halves. The cluster keeps that
/// refusal, so a retry forms the same parts.
pub(super) struct Parts<'a> {
    /// The next part is last.
    remaining: Vec<Part<'a>>,
    on_existing: OnExisting,
}

/// Consecutive writes of a batch that are applied atomically.
#[derive(Clone, Copy)]
pub(super) struct Part<'a> {
    id: RequestId,
    pub writes: &'a [DocumentWrite],
}

impl<'a> Parts<'a> {
    pub(super) fn new(id: RequestId, writes: &'a [DocumentWrite], on_existing: OnExisting) -> Self {
        Self { remaining: vec![Part { id, writes }], on_existing }
    }

    /// Takes the next part.
    pub(super) fn pop(&mut self) -> Option<Part<'a>> {
        self.remaining.pop()
    }

    /// Proposes a part. Returns `None` if it was split.
    pub(super) async fn propose(
        &mut self,
        services: &Services,
        permit: DatabasePermit,
        Part { id, writes }: Part<'a>,
    ) -> Result<Option<Result<DatabaseOutcome, Refusal>>, Status> {
        let batch = BulkBatch {
            writes: writes.to_vec(),
            on_existing: self.on_existing.into(),
            after: None,
        };
        let result = propose(services, permit, id, Command::BulkBatch(batch)).await?;
        if result.as_ref().is_err_and(results::requires_split)
            && let Some((first, second)) = split(writes)
        {
            self.remaining.push(Part { id: id.derive(&[1]), writes: second });
            self.remaining.push(Part { id: id.derive(&[0]), writes: first });
            return Ok(None);
        }
        Ok(Some(result))
    }
}

/// Splits a batch in the middle, but never between a document and its counters. Returns `None` for a single item.
fn split(writes: &[DocumentWrite]) -> Option<(&[DocumentWrite], &[DocumentWrite])> {
    let starts = (1..writes.len()).filter(|&index| {
        !matches!(writes[index].operation, Some(Operation::SetCounter(_)))
            || writes[index].id != writes[index - 1].id
    });
    starts.min_by_key(|index| index.abs_diff(writes.len() / 2)).map(|index| writes.split_at(index))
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
    // The leader validates every proposal, and returns the same refusal. Doing it twice would slow down loads.
    let is_left_to_leader = matches!(command, Command::BulkBatch(_));
    let command = DatabaseCommand { writes: Vec::new(), command: Some(command) };
    if command.encoded_len() > limits::LIGHT_MESSAGE_BYTES_MAX {
        rookery_base::cpu::heavy_step().await;
    }
    if !is_left_to_leader && let Err(refusal) = rookery_database::check(&command) {
        return Ok(Err(refusal));
    }
    let deadline = Instant::now() + limits::DEADLINE_DEFAULT;
    let applied =
        services.consensus.proposals.propose_database(permit, id, command, deadline).await;
    let refusal = match applied.map(|applied| applied.outcome) {
        Ok(Some(applied::Outcome::Database(outcome))) => return Ok(Ok(outcome)),
        Ok(Some(applied::Outcome::Refusal(refusal))) => refusal,
        Ok(Some(applied::Outcome::Cluster(_)) | None) => return Err(unexpected_outcome()),
        Err(rookery_consensus::Error::Refused(refusal)) => *refusal,
        Err(error) => return Err(resumable(convert::status(error))),
    };
    let status = convert::refusal(refusal.clone());
    let ends_stream =
        matches!(status.code(), Code::PermissionDenied | Code::Unauthenticated | Code::Unavailable)
            || matches!(
                refusal.reason(),
                Some(Reason::DatabaseDisabled | Reason::DiskFull | Reason::FeatureNotReady)
            );
    if ends_stream { Err(status) } else { Ok(Err(refusal)) }
}

#[cfg(test)]
mod tests {
    use rookery_proto::log::v1::{PutDocument, SetCounter};

    use super::*;

    #[test]
    fn request_ids_of_batches_are_stable() {
        let session = RequestId::from_bytes(&[1; 16]).expect("16 bytes");
        assert_eq!(
            hex::encode(request_id(session, 7).as_bytes()),
            "a9fb6afdf78b84c890a480012eac251a"
        );
    }

    #[test]
    fn split_keeps_counters_with_their_document() {
        // An upper-case letter is a document, and a lower-case letter is one of its counters.
        let write = |letter: char| DocumentWrite {
            id: letter.to_ascii_lowercase().to_string(),
            condition: None,
            operation: Some(if letter.is_ascii_uppercase() {
                Operation::Put(PutDocument::default())
            } else {
                Operation::SetCounter(SetCounter::default())
            }),
        };
        let cases = [("Aaa", None), ("ABCD", Some(2)), ("AaaaB", Some(4)), ("abbb", Some(1))];
        for (batch, expected) in cases {
            let writes: Vec<_> = batch.chars().map(write).collect();
            assert_eq!(split(&writes).map(|(first, _)| first.len()), expected, "{batch}");
        }
    }
}
