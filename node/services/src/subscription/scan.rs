//! Finds the next batch of a subscription: reads the change feed and tests its documents against the query.

use std::{
    mem::take,
    time::{Duration, Instant},
};

use rookery_edge::convert;
use rookery_proto::{
    Reason,
    document::v1::{Change, ReadChangesRequest, SubscriptionBatch},
};
use rookery_query::Filter;
use tonic::{Code, Response, Status};

use super::{hold::Worker, parse_query};
use crate::limits;

/// The search for documents that match one revision of a query.
pub(super) struct Scan {
    pub query_revision: u64,
    /// Where the next read starts.
    pub cursor: String,
    /// Whether the last read reached the end of the change list.
    pub is_current: bool,
    filter: Filter,
    documents_max: u32,
    /// The number of changes to read at a time. It grows while too few of them match.
    changes_max: u32,
}

impl Scan {
    pub(super) fn new(
        query: &str,
        query_revision: u64,
        documents_max: u32,
    ) -> Result<Self, Status> {
        Ok(Self {
            query_revision,
            cursor: String::new(),
            is_current: false,
            filter: parse_query(query)?,
            documents_max,
            changes_max: documents_max,
        })
    }

    /// Reads once from a replica that has applied `index`, and advances the cursor. The batch can be empty.
    pub(super) async fn read(
        &mut self,
        worker: &Worker,
        index: u64,
    ) -> Result<Response<SubscriptionBatch>, Status> {
        let request = ReadChangesRequest {
            database: worker.database.clone(),
            after: self.cursor.clone(),
            collection: self.filter.collection().unwrap_or_default().to_owned(),
            with_documents: true,
            puts_only: true,
            changes_max: self.changes_max,
            stale_ok: worker.can_read_locally(index),
            ..ReadChangesRequest::default()
        };
        let call = worker.authorizer.authorize(request).await?;
        // The response carries the memory reservation, which the batch inherits.
        let mut response = worker.services.read(call).await?;
        let page = take(response.get_mut());
        let (mut batch, is_complete) = self.select(page.changes).await?;
        if is_complete {
            batch.cursor = page.cursor;
        }
        if !is_complete {
            self.changes_max = (self.changes_max / 2).max(self.documents_max);
        } else if !page.current && batch.documents.len() < self.documents_max as usize {
            self.changes_max = (self.changes_max * 2).min(limits::SUBSCRIPTION_BATCH_MAX);
        }
        self.is_current = is_complete && page.current;
        self.cursor.clone_from(&batch.cursor);
        Ok(response.map(|_| batch))
    }

    /// Runs [`matching`] as heavy work, because a condition can be expensive.
    async fn select(&self, changes: Vec<Change>) -> Result<(SubscriptionBatch, bool), Status> {
        if changes.is_empty() {
            return Ok((SubscriptionBatch::default(), true));
        }
        rookery_base::cpu::heavy_step().await;
        let documents_max = self.documents_max as usize;
        matching(&self.filter, changes, documents_max, limits::SUBSCRIPTION_FILTER_TIMEOUT)
    }
}

/// Collects matching documents until the batch is full or the time slice is over. Also returns whether all changes were
/// tested.
fn matching(
    filter: &Filter,
    changes: Vec<Change>,
    documents_max: usize,
    document_timeout: Duration,
) -> Result<(SubscriptionBatch, bool), Status> {
    let started = Instant::now();
    let mut batch = SubscriptionBatch::default();
    let mut changes = changes.into_iter();
    for change in changes.by_ref() {
        let document = change.document.unwrap_or_default();
        let deadline = Instant::now() + document_timeout;
        if filter.matches(&document, deadline).map_err(|_| too_expensive(&document.id))? {
            batch.documents.push(document);
        }
        batch.cursor = change.cursor;
        if batch.documents.len() == documents_max
            || started.elapsed() >= limits::SUBSCRIPTION_FILTER_SLICE
        {
            break;
        }
    }
    Ok((batch, changes.next().is_none()))
}

fn too_expensive(id: &str) -> Status {
    let message = format!(
        "The subscription's query takes too long for document {id:?}. Simplify its condition, or make the document \
         smaller."
    );
    let answer = convert::Answer::new(Code::ResourceExhausted, Reason::LimitExceeded, message);
    answer.field("query").with("id", id).status()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use rookery_proto::document::v1::Document;

    use super::*;

    #[test]
    fn slow_filter_names_the_document() {
        let filter = parse_query("from Orders where n = 1").unwrap();
        let document = Document {
            id: "orders/7".into(),
            collection: "Orders".into(),
            json: format!(
                r#"{{"text":"{}"}}"#,
                "x".repeat(rookery_query::limits::QUERY_CHECK_BYTES)
            )
            .into_bytes(),
            ..Document::default()
        };
        let changes = vec![Change { document: Some(document), ..Change::default() }];
        let status = matching(&filter, changes, 1, Duration::ZERO).unwrap_err();
        assert_eq!(status.code(), Code::ResourceExhausted);
        assert!(status.message().contains("orders/7"), "{status:?}");
    }
}
