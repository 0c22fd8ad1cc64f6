//! Validates database commands and proposes them, for all services that change a database.

use rookery_authz::DatabasePermit;
use rookery_edge::{
    convert,
    decision::{CallContext, DatabaseCall},
};
use rookery_proto::{
    document::v1::{Position, Precondition, precondition},
    log::v1::{
        DatabaseCommand, DatabaseOutcome, DocumentResult, DocumentWrite, Refusal, applied,
        database_command::Command,
        document_write::{Condition, Operation},
    },
    refusal::without_write,
};
use tonic::Status;

use super::{Services, request_id, unexpected_outcome};
use crate::limits;

impl Services {
    /// Validates a command, proposes it, and returns its outcome. `to_status` converts refusals.
    pub(super) async fn change_database(
        &self,
        permit: DatabasePermit,
        context: &CallContext,
        id: &str,
        command: DatabaseCommand,
        to_status: fn(Refusal) -> Status,
    ) -> Result<(DatabaseOutcome, Option<Position>), Status> {
        let id = request_id(id)?;
        rookery_database::check(&command).map_err(to_status)?;
        let applied = match self
            .consensus
            .proposals
            .propose_database(permit, id, command, context.deadline)
            .await
        {
            Ok(applied) => applied,
            Err(rookery_consensus::Error::Refused(refusal)) => return Err(to_status(*refusal)),
            Err(error) => return Err(convert::status(error)),
        };
        let position =
            Position { index: applied.index, registry_revision: applied.registry_revision };
        match applied.outcome {
            Some(applied::Outcome::Database(outcome)) => Ok((outcome, Some(position))),
            Some(applied::Outcome::Refusal(refusal)) => Err(to_status(refusal)),
            Some(applied::Outcome::Cluster(_)) | None => Err(unexpected_outcome()),
        }
    }

    /// Performs a single write. Field paths in errors omit the batch prefix, because the client did not send a batch.
    pub(super) async fn write_one(
        &self,
        permit: DatabasePermit,
        context: &CallContext,
        id: &str,
        write: DocumentWrite,
    ) -> Result<(DocumentResult, Option<Position>), Status> {
        let command = DatabaseCommand { writes: vec![write], command: None };
        let (mut outcome, position) =
            self.change_database(permit, context, id, command, single_write_status).await?;
        Ok((outcome.results.pop().ok_or_else(unexpected_outcome)?, position))
    }

    /// Records an administrative command in the audit log, then runs it.
    pub(super) async fn administer_database<R: rookery_proto::Request + Sync>(
        &self,
        mut call: DatabaseCall<R>,
        command: Command,
        details: String,
    ) -> Result<(DatabaseOutcome, Option<Position>), Status> {
        let id = call.message.request_id().cloned().unwrap_or_default();
        let command = DatabaseCommand { writes: Vec::new(), command: Some(command) };
        // Malformed requests must not reach the audit log.
        request_id(&id)?;
        rookery_database::check(&command).map_err(convert::refusal)?;
        self.record_database(&call, details).await?;
        self.change_database(call.permit, &call.context, &id, command, convert::refusal).await
    }
}

pub(super) fn single_write_status(refusal: Refusal) -> Status {
    convert::refusal(without_write(refusal))
}

/// Builds a write for the log.
pub(super) fn log_write(
    id: String,
    precondition: Option<Precondition>,
    operation: Operation,
) -> Result<DocumentWrite, Status> {
    let condition = precondition.map(condition).transpose();
    let condition = condition.map_err(|why| convert::invalid("precondition", why))?;
    Ok(DocumentWrite { id, condition, operation: Some(operation) })
}

/// Converts a precondition. An empty one is an error, because ignoring it could overwrite a document.
pub(super) fn condition(precondition: Precondition) -> Result<Condition, &'static str> {
    use precondition::Condition::{Etag, MustExist, MustNotExist};
    match precondition.condition {
        Some(Etag(etag)) if etag.is_empty() || etag.len() > limits::ETAG_BYTES_MAX => {
            Err("etag is malformed")
        }
        Some(Etag(etag)) => Ok(Condition::ExpectedEtag(etag)),
        Some(MustNotExist(true)) => Ok(Condition::MustNotExist(true)),
        Some(MustExist(true)) => Ok(Condition::MustExist(true)),
        Some(MustNotExist(false)) => {
            Err("must_not_exist cannot be false; omit the precondition instead")
        }
        Some(MustExist(false)) => Err("must_exist cannot be false; omit the precondition instead"),
        None => Err("is empty; set etag, must_exist or must_not_exist, or omit the precondition"),
    }
}
