//! A copy of the workload's documents that is built only from the change feed.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Result, ensure};
use rookery_proto::document::v1::{Document, ListDocumentsRequest, WatchChangesRequest};
use tonic::Status;

use super::{PREFIX, Report};
use crate::{
    caller::{Caller, reason},
    request,
};

/// Idle timeout after which the reader switches nodes, in case the current node is paused.
const SILENCE_LIMIT: Duration = Duration::from_secs(5);

/// The copy and its position in the feed.
#[derive(Default)]
pub(super) struct Mirror {
    database: String,
    cursor: String,
    documents: BTreeMap<String, Document>,
    changes: usize,
    restarts: usize,
}

impl Mirror {
    pub(super) fn new(database: &str) -> Self {
        Self { database: database.to_owned(), ..Self::default() }
    }

    /// Applies the changes of one stream. After `CHANGES_PRUNED`, the next call starts from the beginning.
    pub(super) async fn follow(
        &mut self,
        caller: &Caller,
        until_current: bool,
    ) -> Result<(), Status> {
        let outcome = self.apply_stream(caller, until_current).await;
        if outcome.as_ref().is_err_and(|status| reason(status) == "CHANGES_PRUNED") {
            self.cursor.clear();
            self.documents.clear();
            self.restarts += 1;
        }
        outcome
    }

    async fn apply_stream(&mut self, caller: &Caller, until_current: bool) -> Result<(), Status> {
        let request = WatchChangesRequest {
            database: self.database.clone(),
            after: self.cursor.clone(),
            from_start: self.cursor.is_empty(),
            prefix: PREFIX.to_owned(),
            with_documents: true,
            until_current,
            ..Default::default()
        };
        let mut stream = with_timeout(caller.changes().watch_changes(request)).await?.into_inner();
        while let Some(message) = with_timeout(stream.message()).await? {
            self.changes += message.changes.len();
            self.cursor = message.cursor;
            for change in message.changes {
                match change.document {
                    Some(document) => self.documents.insert(change.id, document),
                    None => self.documents.remove(&change.id),
                };
            }
        }
        Ok(())
    }

    /// Catches up with the feed and compares the copy with a listing, including all metadata.
    pub(super) async fn compare(&mut self, caller: &Caller) -> Result<()> {
        self.follow(caller, true).await?;
        let mut unmatched = self.documents.clone();
        let mut request =
            request!(self.database, ListDocumentsRequest { prefix: PREFIX, page_size: 1000_u32 });
        loop {
            let page = caller.documents().list_documents(request.clone()).await?.into_inner();
            for stored in page.documents {
                let copy = unmatched.remove(&stored.id);
                ensure!(copy.as_ref() == Some(&stored), "stored: {stored:?}, copy: {copy:?}");
            }
            if page.next_page_token.is_empty() {
                break;
            }
            request.page_token = page.next_page_token;
        }
        ensure!(unmatched.is_empty(), "deletions were not reported: {:?}", unmatched.keys());
        Ok(())
    }

    pub(super) fn report(&self, steps: u64) -> Report {
        Report {
            steps,
            changes: self.changes,
            documents: self.documents.len(),
            restarts: self.restarts,
        }
    }
}

async fn with_timeout<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let outcome = tokio::time::timeout(SILENCE_LIMIT, call).await;
    outcome.map_err(|_| Status::deadline_exceeded("the change feed is silent"))?
}
