//! The document service, which handles document writes and queries.

mod bulk_write;

use std::sync::Arc;

use futures::StreamExt as _;
use rookery_edge::{
    convert,
    database_streams::Messages,
    decision::{Call, DatabaseCall},
};
use rookery_proto::{
    Reason,
    document::v1::{
        BatchWriteRequest, BatchWriteResponse, DeleteByQueryRequest, DeleteByQueryResponse,
        DeleteDocumentRequest, DeleteDocumentResponse, PatchByQueryRequest, PatchByQueryResponse,
        PatchDocumentRequest, PatchDocumentResponse, PutDocumentRequest, PutDocumentResponse,
        PutWrite, QueryDocumentsRequest, QueryDocumentsResponse, ReserveIdentifiersRequest,
        ReserveIdentifiersResponse, Write, WriteResult, write,
    },
    log::v1::{
        ChangeByQuery, DatabaseCommand, DeleteDocument, DocumentResult, DocumentWrite, PutDocument,
        Refusal, ReserveIdentifiers, database_command::Command, document_write::Operation,
    },
    refusal::{in_write, refusal_at},
};
use tonic::Status;

use crate::{
    Services,
    database_commands::{condition, log_write},
};

service! {
    /// The document service.
}

impl Service {
    pub(crate) async fn query_documents(
        &self,
        call: DatabaseCall<QueryDocumentsRequest>,
    ) -> Result<Messages<QueryDocumentsResponse>, Status> {
        let Call { message, permit, context, .. } = call;
        let request =
            rookery_query::Request::new(message, (&permit).into()).map_err(convert::refusal)?;
        let (unread, deadline) = (context.connection.unread.clone(), context.deadline);
        let messages = self
            .0
            .consensus
            .reads
            .query(&permit, request, deadline)
            .await
            .map_err(convert::status)?;
        let reserved = messages.then(move |message| {
            let unread = unread.clone();
            async move {
                let message = message.map_err(convert::status)?;
                unread.hold(message, deadline).await
            }
        });
        Ok(reserved.boxed())
    }

    pub(crate) async fn put_document(
        &self,
        call: DatabaseCall<PutDocumentRequest>,
    ) -> Result<PutDocumentResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let PutDocumentRequest { collection, json, expires_unix_ms, refresh_unix_ms, .. } = request;
        let put = PutDocument { collection, json, expires_unix_ms, refresh_unix_ms };
        let write = log_write(request.id, request.precondition, Operation::Put(put))?;
        let (result, position) =
            self.0.write_one(permit, &context, &request.request_id, write).await?;
        Ok(PutDocumentResponse { id: result.id, etag: result.etag, position })
    }

    pub(crate) async fn patch_document(
        &self,
        call: DatabaseCall<PatchDocumentRequest>,
    ) -> Result<PatchDocumentResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let patch = request.patch.ok_or_else(|| convert::invalid("patch", "is required"))?;
        let write = log_write(request.id, request.precondition, Operation::Patch(patch))?;
        let (result, position) =
            self.0.write_one(permit, &context, &request.request_id, write).await?;
        Ok(PatchDocumentResponse { etag: result.etag, changed: !result.unchanged, position })
    }

    pub(crate) async fn delete_document(
        &self,
        call: DatabaseCall<DeleteDocumentRequest>,
    ) -> Result<DeleteDocumentResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let write =
            log_write(request.id, request.precondition, Operation::Delete(DeleteDocument {}))?;
        let (result, position) =
            self.0.write_one(permit, &context, &request.request_id, write).await?;
        Ok(DeleteDocumentResponse { deleted: result.deleted, position })
    }

    pub(crate) async fn patch_by_query(
        &self,
        call: DatabaseCall<PatchByQueryRequest>,
    ) -> Result<PatchByQueryResponse, Status> {
        let PatchByQueryRequest { query, parameters, patch, dry_run, stop_on_failure, .. } =
            call.message.clone();
        if patch.is_none() {
            return Err(convert::invalid("patch", "is required"));
        }
        let task = ChangeByQuery { query, parameters, patch, dry_run, stop_on_failure };
        Ok(PatchByQueryResponse { operation_id: self.0.change_by_query(call, task).await? })
    }

    pub(crate) async fn delete_by_query(
        &self,
        call: DatabaseCall<DeleteByQueryRequest>,
    ) -> Result<DeleteByQueryResponse, Status> {
        let DeleteByQueryRequest { query, parameters, dry_run, stop_on_failure, .. } =
            call.message.clone();
        let task = ChangeByQuery { query, parameters, patch: None, dry_run, stop_on_failure };
        Ok(DeleteByQueryResponse { operation_id: self.0.change_by_query(call, task).await? })
    }

    pub(crate) async fn batch_write(
        &self,
        call: DatabaseCall<BatchWriteRequest>,
    ) -> Result<BatchWriteResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let writes = request.writes.into_iter().enumerate().map(batch_element);
        let writes = writes.collect::<Result<_, _>>().map_err(convert::refusal)?;
        let command = DatabaseCommand { writes, command: None };
        let (outcome, position) = self
            .0
            .change_database(permit, &context, &request.request_id, command, convert::refusal)
            .await?;
        Ok(BatchWriteResponse {
            results: outcome.results.into_iter().map(write_result).collect(),
            position,
        })
    }

    pub(crate) async fn reserve_identifiers(
        &self,
        call: DatabaseCall<ReserveIdentifiersRequest>,
    ) -> Result<ReserveIdentifiersResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let reserve = ReserveIdentifiers { prefix: request.prefix, count: request.count };
        let command = DatabaseCommand {
            writes: Vec::new(),
            command: Some(Command::ReserveIdentifiers(reserve)),
        };
        let (outcome, position) = self
            .0
            .change_database(permit, &context, &request.request_id, command, convert::refusal)
            .await?;
        let first = outcome.first_number;
        let last = first.saturating_add(request.count.saturating_sub(1).into());
        Ok(ReserveIdentifiersResponse { first, last, position })
    }
}

fn batch_element((index, write): (usize, Write)) -> Result<DocumentWrite, Refusal> {
    let invalid = |field: &str, why: &str| {
        let message = format!("writes[{index}].{field}: {why}.");
        in_write(index, refusal_at(Reason::InvalidArgument, field, message))
    };
    let operation = match write.operation.ok_or_else(|| invalid("operation", "is required"))? {
        write::Operation::Put(PutWrite { collection, json, expires_unix_ms, refresh_unix_ms }) => {
            Operation::Put(PutDocument { collection, json, expires_unix_ms, refresh_unix_ms })
        }
        write::Operation::Delete(_) => Operation::Delete(DeleteDocument {}),
        write::Operation::Check(check) => Operation::Check(check),
        write::Operation::Patch(patch) => Operation::Patch(patch),
        write::Operation::PutValue(put) => Operation::PutValue(put),
        write::Operation::DeleteValue(delete) => Operation::DeleteValue(delete),
        write::Operation::AddToCounter(add) => Operation::AddToCounter(add),
    };
    let condition = write.precondition.map(condition).transpose();
    let condition = condition.map_err(|why| invalid("precondition", why))?;
    Ok(DocumentWrite { id: write.id, condition, operation: Some(operation) })
}

fn write_result(result: DocumentResult) -> WriteResult {
    let DocumentResult { id, etag, deleted, counter, unchanged } = result;
    WriteResult { id, etag, deleted, counter, changed: !unchanged }
}
