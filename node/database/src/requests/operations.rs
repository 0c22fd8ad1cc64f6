//! Reads of long-running operations.

use prost::Message as _;
use rookery_authz::{DatabaseOperation, ServerOperation};
use rookery_proto::{
    Reason,
    log::v1::{OperationRecord, Refusal},
    operation::v1::{
        GetOperationRequest, GetOperationResponse, ListOperationsRequest, ListOperationsResponse,
        Operation, OperationState,
    },
};
use rookery_state::results::Stop;

use super::{Paging, ReadRequest, Reader, View};
use crate::{limits, operations};

impl ReadRequest for GetOperationRequest {
    type Query = Self;
    type Response = GetOperationResponse;

    fn stale_ok(&self) -> bool {
        false
    }

    fn query(&self, _: Reader) -> Result<Self, Refusal> {
        Ok(self.clone())
    }

    fn find_group_change(
        &self,
        changes: impl FnOnce() -> Vec<Operation>,
    ) -> Option<Self::Response> {
        let operation = changes().into_iter().find(|change| change.id == self.id)?;
        Some(GetOperationResponse { operation: Some(operation) })
    }

    fn answer(request: &Self, _: Reader, view: &View<'_>) -> Result<Self::Response, Stop> {
        let id = request.id.parse().map_err(|_| operations::not_found())?;
        let record = operations::load(&view.records(), id)?;
        Ok(GetOperationResponse { operation: Some(operation(record, &request.database, view)) })
    }
}

impl ReadRequest for ListOperationsRequest {
    type Query = (Self, Paging);
    type Response = ListOperationsResponse;

    fn stale_ok(&self) -> bool {
        false
    }

    fn query(&self, reader: Reader) -> Result<Self::Query, Refusal> {
        let filter = if self.active_only { "active" } else { "" };
        let paging = Paging::new(reader, "operations", filter, self.page_size, &self.page_token)?;
        Ok((self.clone(), paging))
    }

    fn add_group_changes(
        &self,
        page: &mut Self::Response,
        changes: impl FnOnce() -> Vec<Operation>,
    ) {
        if self.page_token.is_empty() {
            let changes =
                changes().into_iter().filter(|it| !self.active_only || it.ended_unix_ms == 0);
            for change in changes {
                let at = page
                    .operations
                    .partition_point(|it| it.started_unix_ms >= change.started_unix_ms);
                page.operations.insert(at, change);
            }
        }
    }

    fn answer(query: &Self::Query, _: Reader, view: &View<'_>) -> Result<Self::Response, Stop> {
        let (request, paging) = query;
        let list = operations::list(&view.records())?;
        let mut ids = list.active;
        if !request.active_only {
            ids.extend(list.ended);
        }
        ids.sort_unstable();
        let newest = paging.start.as_slice().try_into().map_or(u64::MAX, u64::from_be_bytes);
        let (mut page, mut read_bytes) = (ListOperationsResponse::default(), 0);
        for id in ids.into_iter().rev().filter(|id| *id <= newest) {
            if page.operations.len() == paging.size || read_bytes >= limits::PAGE_BYTES_MAX {
                page.next_page_token = paging.binding.encode(&id.to_be_bytes());
                break;
            }
            let record = operations::load(&view.records(), id)?;
            read_bytes += record.encoded_len();
            let operation = operation(record, &request.database, view);
            page.operations.push(Operation { failures: Vec::new(), ..operation });
        }
        Ok(page)
    }
}

fn operation(record: OperationRecord, database: &str, view: &View<'_>) -> Operation {
    let mut progress = record.progress.unwrap_or_default();
    // This state is not stored, because a full disk could not record it.
    let frees_space =
        [DatabaseOperation::DeleteByQuery.name(), ServerOperation::CompactDatabase.name()]
            .contains(&record.kind.as_str());
    let pause = view.pause.filter(|pause| !frees_space || pause.reason != Reason::DiskFull);
    if let Some(pause) = pause.filter(|_| record.ended_unix_ms == 0) {
        operations::set_state(
            &mut progress,
            OperationState::Waiting,
            &pause.reason,
            &pause.message,
        );
    }
    Operation {
        id: record.id.to_string(),
        kind: record.kind,
        database: database.to_owned(),
        state: progress.state,
        examined: progress.examined,
        total: if progress.total == 0 { 0 } else { progress.total.max(progress.examined) },
        changed: progress.changed,
        failed: progress.failed,
        failures: progress.failures,
        started_by: hex::encode(record.author),
        started_unix_ms: record.started_unix_ms,
        ended_unix_ms: record.ended_unix_ms,
        reason: progress.reason,
        message: progress.message,
        unit: record.unit,
        runner: record.runner,
        counts: progress.counts,
        description: record.description,
        dry_run: record.dry_run,
    }
}
