//! Finds the documents for the next step of a patch or delete by query. The queries count against the limits of the
//! certificate that started the operation.

use futures::TryStreamExt as _;
use rookery_base::names::DatabaseId;
use rookery_database::requests::Reader;
use rookery_proto::{
    document::v1::QuerySummary,
    log::v1::{ChangeByQuery, OperationRecord, QueryMatch, StepOperation},
};
use rookery_query::{Filter, FilterPage};
use tokio::time::Instant;

use super::{Runner, author};
use crate::{Error, Group, Operations, limits};

impl Operations {
    pub(super) async fn query_step(
        &self,
        group: &Group,
        record: &OperationRecord,
        task: &ChangeByQuery,
        runner: &mut Runner,
    ) -> Result<Option<StepOperation>, Error> {
        let filter = Filter::parse(&task.query, &task.parameters)
            .map_err(|refusal| Error::Refused(Box::new(refusal)))?;
        let step = if record.pending.is_empty() {
            self.continue_query(group, record, filter, runner).await
        } else {
            self.retest_conflicts(group, record, filter).await
        };
        match step {
            // The node is busy with other queries.
            Err(Error::Refused(it)) if it.metadata.contains_key("retry_after_ms") => Ok(None),
            step => step.map(Some),
        }
    }

    async fn continue_query(
        &self,
        group: &Group,
        record: &OperationRecord,
        filter: Filter,
        runner: &mut Runner,
    ) -> Result<StepOperation, Error> {
        let mut progress = record.progress.clone().unwrap_or_default();
        if record.steps == 0 {
            let size = group.state.read(|read, space| match filter.collection() {
                Some(name) => rookery_database::size_of_collection(read, space, name),
                None => rookery_database::size(read, space),
            });
            progress.total = size?.documents;
        }
        let size = if record.dry_run {
            limits::QUERY_PAGE_SIZE_MAX
        } else {
            limits::OPERATION_STEP_ITEMS_MAX
        };
        let page = FilterPage {
            after: record.cursor.clone(),
            size: u32::try_from(size).unwrap_or(u32::MAX),
            reads_max: reads_max(progress.total),
            may_use_index: !runner.is_scanning,
        };
        let (mut matches, summary) = self.find_matches(group, record, filter, page).await?;
        runner.is_scanning = summary.index.is_empty();
        let is_scanned = summary.next_page_token.is_empty();
        let cursor = FilterPage::last_id(summary.next_page_token, reader(group, record)?);
        if cursor.is_none() && !is_scanned {
            return Err(Error::Stopped("a query returned a malformed page token".to_owned()));
        }
        // A page reads one document ahead, and the next page reads it again.
        progress.examined += summary.documents_read.saturating_sub(u64::from(!is_scanned));
        if record.dry_run {
            progress.changed += matches.len() as u64;
            matches.clear();
        }
        Ok(StepOperation {
            progress: Some(progress),
            cursor,
            matches,
            is_scanned,
            ..StepOperation::default()
        })
    }

    /// Tests whether the pending documents that other clients have changed still match.
    async fn retest_conflicts(
        &self,
        group: &Group,
        record: &OperationRecord,
        filter: Filter,
    ) -> Result<StepOperation, Error> {
        let changed: Vec<_> = record.pending.iter().filter(|it| it.etag.is_empty()).collect();
        if changed.is_empty() {
            return Ok(StepOperation::default());
        }
        let filter = filter.among(changed.iter().map(|it| it.id.as_str()));
        let reads_max = limits::QUERY_READS_MAX;
        let page = FilterPage { after: String::new(), size: 0, reads_max, may_use_index: false };
        let (mut matches, _) = self.find_matches(group, record, filter, page).await?;
        for found in &mut matches {
            found.conflicts =
                changed.iter().find(|it| it.id == found.id).map_or(0, |it| it.conflicts);
        }
        Ok(StepOperation { matches, ..StepOperation::default() })
    }

    async fn find_matches(
        &self,
        group: &Group,
        record: &OperationRecord,
        filter: Filter,
        page: FilterPage,
    ) -> Result<(Vec<QueryMatch>, QuerySummary), Error> {
        let reader = reader(group, record)?;
        let deadline = Instant::now() + limits::OPERATION_STEP_TIMEOUT;
        // A former leader must not skip documents because its replica is outdated.
        self.groups.linearize(group, deadline).await?;
        let request = filter.into_request(page, reader);
        let mut messages = self.reads.query_replica(group, request, reader.caller, 0, deadline)?;
        let mut matches = Vec::new();
        while let Some(message) = messages.try_next().await? {
            let rows = message.rows.into_iter();
            matches.extend(rows.map(|row| QueryMatch { id: row.id, etag: row.etag, conflicts: 0 }));
            if let Some(summary) = message.summary {
                return Ok((matches, summary));
            }
        }
        Err(Error::Stopped("a query ended without a summary".to_owned()))
    }
}

fn reader(group: &Group, record: &OperationRecord) -> Result<Reader, Error> {
    Ok(Reader { caller: Some(author(record)?), database: DatabaseId(group.id.0) })
}

/// Returns how much a step may read. An index range that is not in ID order is read again for every step, so its total
/// cost is quadratic. With this limit, the query gives up on the index about where one scan becomes cheaper.
fn reads_max(documents: u64) -> u64 {
    let break_even = documents.saturating_mul(limits::OPERATION_STEP_ITEMS_MAX as u64).isqrt();
    (4 * break_even).clamp(limits::OPERATION_STEP_READS_MIN, limits::QUERY_READS_MAX)
}
