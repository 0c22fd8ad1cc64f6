//! Queries with typed parameters and results, read page by page.

use std::{collections::BTreeMap, time::Duration};

use rookery_proto::document::v1::{
    Document, QueryDocumentsRequest, QueryDocumentsResponse, QuerySummary,
    document_service_client::DocumentServiceClient,
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::value::{RawValue, to_raw_value};
use tokio::time::Instant;
use tonic::{Code, Response, Status, Streaming, transport::Channel};

use crate::{
    Client, Error, Failure,
    client::{Kind, message_bytes_max},
    retry::Policy,
};

const PAGE_SIZE_DEFAULT: u32 = 1_000;
/// The fraction of the remaining time that the node may use. The margin lets the node's timeout error arrive before the
/// client gives up.
const NODE_TIME_SHARE: f64 = 0.95;

impl Client {
    /// Prepares a query. Nothing is sent until its results are requested.
    pub fn query(&self, database: &str, text: &str) -> Query {
        let request = QueryDocumentsRequest {
            database: database.to_owned(),
            query: text.to_owned(),
            page_size: PAGE_SIZE_DEFAULT,
            ..Default::default()
        };
        Query { client: self.clone(), request, parameters: BTreeMap::new(), is_finished: false }
    }

    /// Streams the messages of one query call, without buffering or paging. Retries apply only until the stream has
    /// started. Most programs should use [`Client::query`].
    ///
    /// # Errors
    /// Returns an [`Error`] if the stream cannot be started. A later error ends the stream with a gRPC status.
    pub async fn query_documents(
        &self,
        request: QueryDocumentsRequest,
    ) -> Result<Streaming<QueryDocumentsResponse>, Error> {
        let deadline = Instant::now() + self.options().timeout;
        self.call_database(Kind::Read, request, |channel, request| {
            start(channel, request, deadline)
        })
        .await
    }
}

/// A query and its position in the results.
///
/// Each page is read from one snapshot, and has the client's full timeout. If a node fails in the middle of a page,
/// the page is requested again, so the failure neither loses nor repeats rows.
///
/// ```no_run
/// # async fn example(client: rookery_client::Client) -> Result<(), rookery_client::Error> {
/// #[derive(serde::Deserialize)]
/// struct Product {
///     name: String,
/// }
///
/// let text = "from Products where Price < $most select Name as name";
/// let mut query = client.query("shop", text).parameter("most", 10)?;
/// while let Some(page) = query.next_page().await? {
///     for product in page.parse::<Product>()? {
///         println!("{}", product.name);
///     }
/// }
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
#[must_use = "a query does nothing until its results are requested"]
pub struct Query {
    client: Client,
    /// The request for the next page, without the parameters.
    request: QueryDocumentsRequest,
    parameters: BTreeMap<String, Box<RawValue>>,
    is_finished: bool,
}

impl Query {
    /// Sets the value of `$name`. Pass a [`RawValue`] for a number that no Rust type holds exactly.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the value cannot be serialized as JSON.
    pub fn parameter(mut self, name: &str, value: impl Serialize) -> Result<Self, Error> {
        let json = to_raw_value(&value)
            .map_err(|e| Error::invalid(format!("cannot serialize the parameter ${name}: {e}")))?;
        self.parameters.insert(name.to_owned(), json);
        Ok(self)
    }

    /// Sets one parameter for each field of a struct or map.
    ///
    /// # Errors
    /// [`Error::Invalid`] if `values` cannot be serialized as a JSON object.
    pub fn parameters(mut self, values: impl Serialize) -> Result<Self, Error> {
        let values: BTreeMap<String, Box<RawValue>> = serde_json::to_string(&values)
            .and_then(|json| serde_json::from_str(&json))
            .map_err(|e| Error::invalid(format!("the parameters must be a JSON object: {e}")))?;
        self.parameters.extend(values);
        Ok(self)
    }

    /// Uses this index instead of the planner's choice; `"-"` uses no index. The choice does not affect the results.
    pub fn index(mut self, name: &str) -> Self {
        name.clone_into(&mut self.request.index);
        self
    }

    /// Allows a stale read from the connected node.
    pub fn stale_ok(mut self, stale_ok: bool) -> Self {
        self.request.stale_ok = stale_ok;
        self
    }

    /// Sets the number of rows per page: 1,000 by default, and at most 10,000. A page is held in memory. 0 requests all
    /// rows as one page.
    pub fn page_size(mut self, rows: u32) -> Self {
        self.request.page_size = rows;
        self
    }

    /// Continues at the `next_page_token` of an earlier query with the same caller, text and parameters.
    pub fn page_token(mut self, token: &str) -> Self {
        token.clone_into(&mut self.request.page_token);
        self.is_finished = false;
        self
    }

    /// Reads all remaining pages and deserializes their rows.
    ///
    /// # Errors
    /// [`Error::Decode`] if a row does not match `T`, or another [`Error`] if a call fails.
    pub async fn all<T: DeserializeOwned>(mut self) -> Result<Vec<T>, Error> {
        let mut rows = Vec::new();
        while let Some(page) = self.next_page().await? {
            rows.extend(page.parse::<T>()?);
        }
        Ok(rows)
    }

    /// Returns the next page, or `None` after the last one. Any page can be empty. This method is cancel safe.
    ///
    /// # Errors
    /// Returns an [`Error`] if the call fails. Calling this method again requests the same page.
    pub async fn next_page(&mut self) -> Result<Option<QueryPage>, Error> {
        if self.is_finished {
            return Ok(None);
        }
        let page = self.fetch(self.request.clone()).await?;
        self.request.page_token.clone_from(&page.summary.next_page_token);
        self.is_finished = self.request.page_token.is_empty();
        Ok(Some(page))
    }

    /// Returns the plan without running the query.
    ///
    /// # Errors
    /// Returns an [`Error`] if the call fails.
    pub async fn plan(&self) -> Result<QuerySummary, Error> {
        let request = QueryDocumentsRequest { plan_only: true, ..self.request.clone() };
        Ok(self.fetch(request).await?.summary)
    }

    async fn fetch(&self, mut request: QueryDocumentsRequest) -> Result<QueryPage, Error> {
        request.parameters = serde_json::to_vec(&self.parameters)
            .map_err(|e| Error::invalid(format!("cannot serialize the parameters: {e}")))?;
        let options = self.client.options();
        let deadline = Instant::now() + options.timeout;
        // The attempt timeout applies only to opening the stream. Otherwise a slow query would be restarted on one node
        // after another, and finish on none.
        let start_timeout = options.policy.attempt_timeout;
        let policy = Policy { attempt_timeout: Duration::MAX, ..options.policy.clone() };
        let attempt = |channel, request| async move {
            let stream = tokio::time::timeout(start_timeout, start(channel, request, deadline))
                .await
                .map_err(|_| {
                    Status::deadline_exceeded("the node did not start the query in time")
                })??;
            let (metadata, stream, extensions) = stream.into_parts();
            let page = match QueryPage::receive(stream).await {
                Ok(page) => Ok(page),
                Err(status) if is_too_slow(&status) => Err(Error::from(&status)),
                Err(status) => return Err(status),
            };
            Ok(Response::from_parts(metadata, page, extensions))
        };
        self.client.with_policy(policy).call_database(Kind::Read, request, attempt).await?
    }
}

async fn start(
    channel: Channel,
    mut request: tonic::Request<QueryDocumentsRequest>,
    deadline: Instant,
) -> Result<Response<Streaming<QueryDocumentsResponse>>, Status> {
    let remaining = deadline.saturating_duration_since(Instant::now());
    request.set_timeout(remaining.mul_f64(NODE_TIME_SHARE));
    DocumentServiceClient::new(channel)
        .max_decoding_message_size(message_bytes_max())
        .query_documents(request)
        .await
}

/// Returns whether the node stopped the query at its deadline. A retry would only repeat the work.
fn is_too_slow(status: &Status) -> bool {
    status.code() == Code::DeadlineExceeded && !Failure::from_status(status).reason.is_empty()
}

/// One page of query results, read from one snapshot.
#[derive(Debug, Clone, Default)]
pub struct QueryPage {
    /// The rows. With `select`, `json` contains the columns. For a group, all other fields are empty.
    pub rows: Vec<Document>,
    /// The documents that `include` found for these rows, by ID.
    pub included: BTreeMap<String, Document>,
    /// The plan, the cost and the token for the next page.
    pub summary: QuerySummary,
}

impl QueryPage {
    /// Deserializes the rows.
    ///
    /// # Errors
    /// [`Error::Decode`] if a row does not match `T`.
    pub fn parse<T: DeserializeOwned>(&self) -> Result<Vec<T>, Error> {
        self.rows.iter().map(decode).collect()
    }

    /// Deserializes an included document. Returns `None` if the page does not include it.
    ///
    /// # Errors
    /// [`Error::Decode`] if the document does not match `T`.
    pub fn parse_included<T: DeserializeOwned>(&self, id: &str) -> Result<Option<T>, Error> {
        self.included.get(id).map(decode).transpose()
    }

    async fn receive(mut stream: Streaming<QueryDocumentsResponse>) -> Result<Self, Status> {
        let (mut rows, mut included, mut summary) = (Vec::new(), BTreeMap::new(), None);
        // Read to the end, because dropping an open stream resets it.
        while let Some(message) = stream.message().await? {
            rows.extend(message.rows);
            for document in message.included {
                included.insert(document.id.clone(), document);
            }
            summary = message.summary;
        }
        let summary = summary.ok_or_else(|| Status::unknown("the query results are incomplete"))?;
        Ok(Self { rows, included, summary })
    }
}

pub(crate) fn decode<T: DeserializeOwned>(document: &Document) -> Result<T, Error> {
    serde_json::from_slice(&document.json).map_err(|error| {
        let row = if document.id.is_empty() { "a group" } else { document.id.as_str() };
        let target = std::any::type_name::<T>();
        Error::Decode(format!("cannot deserialize {row} as {target}: {error}"))
    })
}
