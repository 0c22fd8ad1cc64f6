//! The document service, which handles document writes.

use std::sync::Arc;

use rookery_proto::{
    document::v1::{
        BatchWriteRequest, BatchWriteResponse, DeleteDocumentRequest, DeleteDocumentResponse,
        Position, Precondition, PutDocumentRequest, PutDocumentResponse, Write, WriteResult,
        precondition, write,
    },
    log::v1::{
        Applied, DatabaseCommand, DeleteDocument, DocumentResult, DocumentWrite, PutDocument,
        Refusal, applied, document_write,
    },
};
use tonic::Status;

use crate::{
    authz::DatabasePermit,
    consensus,
    database::{self},
    edge::{
        convert,
        decision::{Call, CallContext, DatabaseCall},
    },
    limits,
    names::RequestId,
    services::{Services, request_id, unexpected_outcome},
};

service! {
    /// The document service.
}

impl Service {
    pub async fn put_document(
        &self,
        call: DatabaseCall<PutDocumentRequest>,
    ) -> Result<PutDocumentResponse, Status> {
        let Call { message: asked, permit, context, .. } = call;
        let id = request_id(&asked.request_id)?;
        let put = PutDocument { collection: asked.collection, json: asked.json };
        let write = DocumentWrite {
            id: asked.id,
            condition: condition(asked.precondition, "")?,
            operation: Some(document_write::Operation::Put(put)),
        };
        let (result, position) = self.write_one(permit, &context, id, write).await?;
        Ok(PutDocumentResponse { etag: result.etag, position: Some(position) })
    }

    pub async fn delete_document(
        &self,
        call: DatabaseCall<DeleteDocumentRequest>,
    ) -> Result<DeleteDocumentResponse, Status> {
        let Call { message: asked, permit, context, .. } = call;
        let id = request_id(&asked.request_id)?;
        let write = DocumentWrite {
            id: asked.id,
            condition: condition(asked.precondition, "")?,
            operation: Some(document_write::Operation::Delete(DeleteDocument {})),
        };
        let (result, position) = self.write_one(permit, &context, id, write).await?;
        let response = DeleteDocumentResponse { deleted: result.deleted, position: Some(position) };
        Ok(response)
    }

    pub async fn batch_write(
        &self,
        call: DatabaseCall<BatchWriteRequest>,
    ) -> Result<BatchWriteResponse, Status> {
        let Call { message: asked, permit, context, .. } = call;
        let id = request_id(&asked.request_id)?;
        if asked.writes.len() > limits::BATCH_WRITES_MAX {
            let why = format!(
                "contains {} writes; the maximum is {}",
                asked.writes.len(),
                limits::BATCH_WRITES_MAX
            );
            return Err(convert::invalid("writes", why));
        }
        let writes = asked.writes.into_iter().enumerate();
        let writes =
            writes.map(|(place, write)| one_of_batch(place, write)).collect::<Result<_, _>>()?;
        let command = DatabaseCommand { writes };
        database::check(&command).map_err(convert::refusal)?;
        let applied = self.propose(permit, &context, id, command).await.map_err(convert::status)?;
        let (results, position) =
            results(applied).map_err(convert::refusal)?.ok_or_else(unexpected_outcome)?;
        let results = results
            .into_iter()
            .map(|DocumentResult { id, etag, deleted }| WriteResult { id, etag, deleted })
            .collect();
        Ok(BatchWriteResponse { results, position: Some(position) })
    }
}

impl Service {
    async fn propose(
        &self,
        permit: DatabasePermit,
        context: &CallContext,
        id: RequestId,
        command: DatabaseCommand,
    ) -> Result<Applied, consensus::Error> {
        self.0.engine.propose_database(permit, id, command, context.deadline).await
    }

    /// Performs a single write. Field paths in errors omit the batch prefix, because the client did not send a batch.
    async fn write_one(
        &self,
        permit: DatabasePermit,
        context: &CallContext,
        id: RequestId,
        write: DocumentWrite,
    ) -> Result<(DocumentResult, Position), Status> {
        let told = |refusal: Refusal| convert::refusal(without_place(refusal));
        let command = DatabaseCommand { writes: vec![write] };
        database::check(&command).map_err(told)?;
        let applied = match self.propose(permit, context, id, command).await {
            Ok(applied) => applied,
            Err(consensus::Error::Refused(refusal)) => return Err(told(*refusal)),
            Err(error) => return Err(convert::status(error)),
        };
        let (results, position) = results(applied).map_err(told)?.ok_or_else(unexpected_outcome)?;
        let result = results.into_iter().next().ok_or_else(unexpected_outcome)?;
        Ok((result, position))
    }
}

fn without_place(refusal: Refusal) -> Refusal {
    let field = refusal.field.strip_prefix("writes[0].").unwrap_or(&refusal.field).to_owned();
    Refusal { field, ..refusal }
}

/// Returns the results of a batch, or `None` if the outcome has a different type.
fn results(applied: Applied) -> Result<Option<(Vec<DocumentResult>, Position)>, Refusal> {
    let position = Position { index: applied.index, registry_revision: applied.registry_revision };
    match applied.outcome {
        Some(applied::Outcome::Database(outcome)) => Ok(Some((outcome.results, position))),
        Some(applied::Outcome::Refusal(refusal)) => Err(refusal),
        Some(applied::Outcome::Cluster(_)) | None => Ok(None),
    }
}

fn one_of_batch(place: usize, write: Write) -> Result<DocumentWrite, Status> {
    let path = format!("writes[{place}].");
    let operation = match write.operation {
        Some(write::Operation::Put(put)) => document_write::Operation::Put(PutDocument {
            collection: put.collection,
            json: put.json,
        }),
        Some(write::Operation::Delete(_)) => document_write::Operation::Delete(DeleteDocument {}),
        None => {
            return Err(convert::invalid(&format!("{path}operation"), "must be a put or a delete"));
        }
    };
    let condition = condition(write.precondition, &path)?;
    Ok(DocumentWrite { id: write.id, condition, operation: Some(operation) })
}

/// Converts a precondition. An empty one is an error, because ignoring it could overwrite a document.
fn condition(
    precondition: Option<Precondition>,
    path: &str,
) -> Result<Option<document_write::Condition>, Status> {
    let Some(precondition) = precondition else { return Ok(None) };
    let invalid = |why: &str| convert::invalid(&format!("{path}precondition"), why);
    match precondition.condition {
        Some(precondition::Condition::Etag(etag)) if etag.is_empty() || etag.len() > 128 => {
            Err(invalid("etag is malformed"))
        }
        Some(precondition::Condition::Etag(etag)) => {
            Ok(Some(document_write::Condition::ExpectedEtag(etag)))
        }
        Some(precondition::Condition::MustNotExist(true)) => {
            Ok(Some(document_write::Condition::MustNotExist(true)))
        }
        Some(precondition::Condition::MustNotExist(false)) => {
            Err(invalid("must_not_exist cannot be false; omit the precondition instead"))
        }
        None => Err(invalid("is empty; set etag or must_not_exist, or omit the precondition")),
    }
}
