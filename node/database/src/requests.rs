//! Validates client read requests and serves them from the database state.
//!
//! An RPC with the option `read` only needs an implementation of [`ReadRequest`].

mod attachments;
mod changes;
mod conflicts;
mod documents;
mod operations;
mod revisions;
mod settings;
mod subscriptions;
mod values;

use prost::{DecodeError, Message};
use rookery_authz::DatabasePermit;
use rookery_base::names::{CollectionName, DatabaseId, DocumentId, Thumbprint};
use rookery_proto::{
    Reason,
    database::v1::{
        CollectionStatistics, GetDatabaseStatisticsRequest, GetDatabaseStatisticsResponse,
    },
    document::v1::{
        GetDocumentRequest, GetDocumentResponse, ListDocumentsRequest, ListDocumentsResponse,
        Position,
    },
    log::v1::Refusal,
    operation::v1::Operation,
    refusal::refusal,
};
use rookery_state::{
    results::{self, Stop},
    storage::{Read, Space},
};

use crate::{
    Collections, ListQuery, Page,
    check::{self, invalid},
    page_token::{self, Binding},
    records::Keyspace,
    sizes,
};

/// Identifies who is reading which database.
#[derive(Debug, Clone, Copy)]
pub struct Reader {
    /// The caller.
    pub caller: Option<Thumbprint>,
    /// The database.
    pub database: DatabaseId,
}

impl From<&DatabasePermit> for Reader {
    fn from(permit: &DatabasePermit) -> Self {
        Self { caller: permit.author().thumbprint(), database: permit.database() }
    }
}

/// The database state that a read is served from.
pub struct View<'a> {
    /// The records.
    pub read: &'a dyn Read,
    /// The keyspace that holds the records.
    pub space: Space,
    /// Log position of the state, and revision of the registry that authorized the read.
    pub position: Position,
    /// Name of the node that sends the response.
    pub node: &'a str,
    /// The ID with which the cluster was formed.
    pub cluster_id: &'a str,
    /// The size limit of the database.
    pub size_bytes_max: u64,
    /// Why operations must wait, if they must. Set only for reads of operations.
    pub pause: Option<&'a Refusal>,
}

impl View<'_> {
    fn records(&self) -> Keyspace<'_> {
        Keyspace { read: self.read, space: self.space }
    }
}

/// A request message for an RPC that reads from a database.
pub trait ReadRequest: Message + Clone + Default + ReadRpc + 'static {
    /// The validated request.
    type Query: Send + Sync;
    /// The response.
    type Response: Message + Default;
    /// Whether the read needs a consistent view of several records.
    const CONSISTENT: bool = true;
    /// Whether the read only looks up a few records. All other reads run as heavy work.
    const LIGHT: bool = false;

    /// Returns whether the caller accepts a stale response.
    fn stale_ok(&self) -> bool;

    /// Validates the request. Runs on the node that received it and on the node that serves it.
    ///
    /// # Errors
    /// If a field is invalid, returns a refusal with the field name and the reason.
    fn query(&self, reader: Reader) -> Result<Self::Query, Refusal>;

    /// Serves the request from the state.
    ///
    /// # Errors
    /// Fails if the request is refused or a record cannot be read.
    fn answer(query: &Self::Query, reader: Reader, view: &View<'_>)
    -> Result<Self::Response, Stop>;

    /// Serves the request without a replica if it asks for a group change. The registry stores these operations.
    fn find_group_change(
        &self,
        _changes: impl FnOnce() -> Vec<Operation>,
    ) -> Option<Self::Response> {
        None
    }

    /// Adds the group changes to a response that lists operations.
    fn add_group_changes(&self, _: &mut Self::Response, _changes: impl FnOnce() -> Vec<Operation>) {
    }
}

/// The RPC that a request belongs to.
pub trait ReadRpc {
    /// Full name of the RPC.
    const NAME: &'static str;
}

/// A read of any type, which can be forwarded to a node that holds the database.
pub trait AnyRead: Send {
    /// Same as [`ReadRequest::stale_ok`].
    fn stale_ok(&self) -> bool;
    /// Same as [`ReadRequest::CONSISTENT`].
    fn is_consistent(&self) -> bool;
    /// Same as [`ReadRequest::LIGHT`].
    fn is_light(&self) -> bool;
    /// Returns the RPC name and the encoded request, for forwarding to another node.
    fn encode_request(&self) -> (&'static str, Vec<u8>);
    /// Serves the request from this node's state.
    ///
    /// # Errors
    /// Same as for [`ReadRequest::answer`].
    fn answer(&mut self, view: &View<'_>) -> Result<(), Stop>;
    /// Decodes the response from another node.
    ///
    /// # Errors
    /// Fails if the response is malformed.
    fn decode_answer(&mut self, bytes: &[u8]) -> Result<(), DecodeError>;
    /// Encodes the response for the node that forwarded the read.
    fn encode_answer(&self) -> Vec<u8>;
}

/// A read and its response.
pub struct PendingRead<R: ReadRequest> {
    request: R,
    query: R::Query,
    reader: Reader,
    response: Option<R::Response>,
}

impl<R: ReadRequest> PendingRead<R> {
    /// Validates a request.
    ///
    /// # Errors
    /// Same as for [`ReadRequest::query`].
    pub fn new(request: &R, permit: &DatabasePermit) -> Result<Self, Refusal> {
        let reader = Reader::from(permit);
        let query = request.query(reader)?;
        Ok(Self { request: request.clone(), query, reader, response: None })
    }

    /// Returns the response, if there is one.
    pub fn into_response(self) -> Option<R::Response> {
        self.response
    }
}

impl<R: ReadRequest> AnyRead for PendingRead<R> {
    fn stale_ok(&self) -> bool {
        self.request.stale_ok()
    }

    fn is_consistent(&self) -> bool {
        R::CONSISTENT
    }

    fn is_light(&self) -> bool {
        R::LIGHT
    }

    fn encode_request(&self) -> (&'static str, Vec<u8>) {
        (R::NAME, self.request.encode_to_vec())
    }

    fn answer(&mut self, view: &View<'_>) -> Result<(), Stop> {
        self.response = Some(R::answer(&self.query, self.reader, view)?);
        Ok(())
    }

    fn decode_answer(&mut self, bytes: &[u8]) -> Result<(), DecodeError> {
        self.response = Some(R::Response::decode(bytes)?);
        Ok(())
    }

    fn encode_answer(&self) -> Vec<u8> {
        self.response.as_ref().map_or_else(Vec::new, Message::encode_to_vec)
    }
}

macro_rules! reads {
    ($($area:ident $module:ident $service:ident $server_module:ident $server:ident $client_module:ident $client:ident {
        server { $($server_rpcs:tt)* }
        database { $($database_rpcs:tt)* }
        reads {$(
            $(#[$doc:meta])*
            $method:ident $request:ident $response:ident $operation:ident $stream:ident $name:literal
                $bytes_max:literal $secret:literal;
        )*}
        always { $($always_rpcs:tt)* }
        streams { $($stream_rpcs:tt)* }
        database_streams { $($database_stream_rpcs:tt)* }
        duplex { $($duplex_rpcs:tt)* }
        owner { $($owner_rpcs:tt)* }
        peer { $($peer_rpcs:tt)* }
    })*) => {
        $($(impl ReadRpc for rookery_proto::$area::v1::$request {
            const NAME: &'static str = $name;
        })*)*

        /// Decodes and validates a read that another node forwarded.
        ///
        /// # Errors
        /// Fails if this build does not know the RPC, or if the request is invalid.
        pub fn decode(
            rpc: &str,
            request: &[u8],
            permit: &DatabasePermit,
        ) -> Result<Box<dyn AnyRead>, Refusal> {
            match rpc {
                $($($name => pending::<rookery_proto::$area::v1::$request>(request, permit),)*)*
                _ => Err(refusal(Reason::InvalidArgument, "this node does not support this type of forwarded read")),
            }
        }
    };
}

rookery_proto::rpcs!(reads);

fn pending<R: ReadRequest>(
    request: &[u8],
    permit: &DatabasePermit,
) -> Result<Box<dyn AnyRead>, Refusal> {
    let request = R::decode(request)
        .map_err(|_| refusal(Reason::InvalidArgument, "the forwarded read is malformed"))?;
    Ok(Box::new(PendingRead::new(&request, permit)?))
}

/// The size and start of a page.
pub struct Paging {
    binding: Binding,
    size: usize,
    /// The position of the first item. Empty for the first page.
    start: Vec<u8>,
}

impl Paging {
    /// Validates the paging fields of a request. A token is valid only for the same reader, `list` and `filter`.
    fn new(
        reader: Reader,
        list: &str,
        filter: &str,
        size: u32,
        token: &str,
    ) -> Result<Self, Refusal> {
        let binding = Binding::new(reader.caller, list)
            .field(&reader.database.0.to_be_bytes())
            .field(filter.as_bytes());
        let start = match token {
            "" => Vec::new(),
            token => binding.decode(token).map_err(|why| invalid("page_token", why))?,
        };
        Ok(Self { binding, size: page_size(size)?, start })
    }
}

/// Validates the page size.
fn page_size(request: u32) -> Result<usize, Refusal> {
    page_token::page_size(request).map_err(|why| invalid("page_size", why))
}

impl ReadRequest for GetDocumentRequest {
    type Query = DocumentId;
    type Response = GetDocumentResponse;
    const CONSISTENT: bool = false;
    const LIGHT: bool = true;

    fn stale_ok(&self) -> bool {
        self.stale_ok
    }

    fn query(&self, _: Reader) -> Result<DocumentId, Refusal> {
        check::document_id("id", &self.id)
    }

    fn answer(id: &DocumentId, _: Reader, view: &View<'_>) -> Result<GetDocumentResponse, Stop> {
        let found = crate::get(view.read, view.space, id)?;
        let document = found.ok_or_else(check::document_not_found)?;
        Ok(GetDocumentResponse { document: Some(document), position: Some(view.position) })
    }
}

impl ReadRequest for ListDocumentsRequest {
    type Query = ListQuery;
    type Response = ListDocumentsResponse;

    fn stale_ok(&self) -> bool {
        self.stale_ok
    }

    fn query(&self, reader: Reader) -> Result<ListQuery, Refusal> {
        check::prefix(&self.prefix)?;
        let collection = match self.collection.as_str() {
            "" => None,
            name => Some(CollectionName::parse(name).map_err(|why| invalid("collection", why))?),
        };
        let mut query = ListQuery {
            prefix: self.prefix.clone(),
            collection,
            after: None,
            page_size: page_size(self.page_size)?,
            ids_only: self.ids_only,
        };
        if !self.page_token.is_empty() {
            let after =
                page_token::decode(reader.caller, reader.database, &query, &self.page_token);
            query.after = Some(after.map_err(|why| invalid("page_token", why))?);
        }
        Ok(query)
    }

    fn answer(
        query: &ListQuery,
        reader: Reader,
        view: &View<'_>,
    ) -> Result<ListDocumentsResponse, Stop> {
        let Page { documents, next_after } = crate::list(view.read, view.space, query)?;
        let next_page_token = next_after.map_or_else(String::new, |after| {
            page_token::encode(reader.caller, reader.database, query, &after)
        });
        Ok(ListDocumentsResponse { documents, next_page_token, position: Some(view.position) })
    }
}

/// A request for a page of collections.
pub struct CollectionsQuery {
    after: Option<CollectionName>,
    page_size: usize,
}

impl ReadRequest for GetDatabaseStatisticsRequest {
    type Query = CollectionsQuery;
    type Response = GetDatabaseStatisticsResponse;

    fn stale_ok(&self) -> bool {
        self.stale_ok
    }

    fn query(&self, reader: Reader) -> Result<CollectionsQuery, Refusal> {
        let after =
            page_token::decode_collections(reader.caller, reader.database, &self.page_token);
        let after = after.map_err(|why| invalid("page_token", why))?;
        Ok(CollectionsQuery { after, page_size: page_size(self.page_size)? })
    }

    fn answer(
        query: &CollectionsQuery,
        reader: Reader,
        view: &View<'_>,
    ) -> Result<GetDatabaseStatisticsResponse, Stop> {
        let size = crate::size(view.read, view.space)?;
        let page =
            crate::collections(view.read, view.space, query.after.as_ref(), query.page_size)?;
        let Collections { sizes, next_after } = page;
        let collection = |(name, size): (String, crate::Size)| CollectionStatistics {
            name,
            documents: size.documents,
            bytes: size.bytes,
        };
        Ok(GetDatabaseStatisticsResponse {
            documents: size.documents,
            bytes: size.bytes,
            size_bytes: sizes::counted_bytes(&view.records())?,
            size_bytes_max: view.size_bytes_max,
            deletions: sizes::deletions(&view.records())?,
            deletions_max: sizes::deletions_max(view.size_bytes_max),
            merges: crate::settings::Settings::load(&view.records())?.merges(),
            results_bytes: results::counted_bytes(view.read, view.space)?,
            results_bytes_max: results::bytes_max(view.size_bytes_max),
            collections: sizes.into_iter().map(collection).collect(),
            next_page_token: next_after.map_or_else(String::new, |after| {
                page_token::encode_collections(reader.caller, reader.database, &after)
            }),
            applied_index: view.position.index,
            node: view.node.to_owned(),
        })
    }
}
