//! Calls that manage indexes and run queries.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rookery_proto::{
    document::v1::{Document, QueryDocumentsRequest, QuerySummary},
    index::v1::{index_service_client::IndexServiceClient, *},
};
use tonic::{IntoRequest, Status, transport::Channel};

use crate::{caller::Caller, cluster::START_LIMIT, request, wait::eventually};

/// All messages of one query call.
#[derive(Debug, Default)]
pub struct Page {
    /// The rows, in order.
    pub rows: Vec<Document>,
    /// The documents that `include` added.
    pub included: Vec<Document>,
    /// The summary from the last message.
    pub summary: QuerySummary,
}

/// Returns the definition of an ordinary index.
#[must_use]
pub fn definition(name: &str, collection: &str, paths: &[&str]) -> IndexDefinition {
    IndexDefinition {
        name: name.into(),
        collection: collection.into(),
        fields: paths.iter().map(|&path| IndexField { path: path.into(), text: false }).collect(),
        ..Default::default()
    }
}

/// Returns the definition of a full-text index.
#[must_use]
pub fn full_text(name: &str, collection: &str, path: &str) -> IndexDefinition {
    let fields = vec![IndexField { path: path.into(), text: true }];
    IndexDefinition { fields, ..definition(name, collection, &[]) }
}

/// Returns the definition of an aggregate index with one key and one sum.
#[must_use]
pub fn aggregate(name: &str, collection: &str, key: &str, sum: &str) -> IndexDefinition {
    let (group_by, sum) = (vec![key.into()], vec![sum.into()]);
    IndexDefinition { group_by, sum, ..definition(name, collection, &[]) }
}

impl Caller {
    /// Returns a client for the index service.
    #[must_use]
    pub fn indexes(&self) -> IndexServiceClient<Channel> {
        IndexServiceClient::new(self.channel.clone())
    }

    /// Runs a query and reads its stream to the end.
    ///
    /// # Errors
    /// Returns the gRPC status if the call fails, or DATA_LOSS if the last message has no summary.
    pub async fn query(
        &self,
        request: impl IntoRequest<QueryDocumentsRequest>,
    ) -> Result<Page, Status> {
        let mut stream = self.documents().query_documents(request).await?.into_inner();
        let (mut rows, mut included, mut summary) = (Vec::new(), Vec::new(), None);
        while let Some(message) = stream.message().await? {
            rows.extend(message.rows);
            included.extend(message.included);
            summary = message.summary;
        }
        let summary = summary.ok_or_else(|| Status::data_loss("the query has no summary"))?;
        Ok(Page { rows, included, summary })
    }

    /// Creates or changes an index, without waiting for its back-fill.
    ///
    /// # Errors
    /// Returns the gRPC status if the call fails.
    pub async fn put_index(&self, database: &str, index: &IndexDefinition) -> Result<(), Status> {
        let request = request!(database, PutIndexRequest { definition: index.clone() });
        self.indexes().put_index(request).await.map(drop)
    }

    /// Starts, stops, enables or disables an index.
    ///
    /// # Errors
    /// Returns the gRPC status if the call fails.
    pub async fn set_index_state(
        &self,
        database: &str,
        name: &str,
        action: IndexAction,
    ) -> Result<(), Status> {
        let request = request!(database, SetIndexStateRequest { name: name, action: action });
        self.indexes().set_index_state(request).await.map(drop)
    }

    /// Waits until all indexes of a database are ready or disabled.
    ///
    /// # Errors
    /// Fails if an index is still in another state after `limit`.
    pub async fn wait_for_indexes(&self, database: &str, limit: Duration) -> Result<()> {
        eventually("the indexes are built", limit, async || {
            let list =
                self.indexes().list_indexes(request!(database, ListIndexesRequest {})).await?;
            for index in list.into_inner().indexes {
                let is_settled = matches!(index.state(), IndexState::Ready | IndexState::Disabled);
                ensure!(is_settled, "{index:?}");
            }
            Ok(())
        })
        .await
    }

    /// Creates an index and stops its back-fill partway through.
    ///
    /// # Errors
    /// Returns an error if a call fails, or if the collection is so small that the back-fill always finishes first.
    pub async fn build_partially(&self, database: &str, index: &IndexDefinition) -> Result<()> {
        let name = &index.name;
        let mut delay = Duration::ZERO;
        eventually("a partially built index", START_LIMIT, async || {
            self.put_index(database, index).await?;
            tokio::time::sleep(delay).await;
            self.set_index_state(database, name, IndexAction::Stop).await?;
            let request = request!(database, ListIndexesRequest { name: name });
            let list = self.indexes().list_indexes(request).await?.into_inner().indexes;
            let found = list.first().context("the index is not listed")?;
            let is_stopped = found.state() == IndexState::Stopped;
            if is_stopped && found.documents_indexed > 0 {
                return Ok(());
            }
            delay = if is_stopped { delay * 2 + Duration::from_millis(2) } else { delay / 3 };
            self.indexes()
                .delete_index(request!(database, DeleteIndexRequest { name: name }))
                .await?;
            anyhow::bail!("stopped too early or too late: {found:?}")
        })
        .await
    }
}
