//! The client methods, one for each client-facing RPC.

use rookery_proto::{
    Page, PageRequest, Request, audit::v1 as audit, backup::v1 as backup, cluster::v1 as cluster,
    document::v1 as document, security::v1 as security,
};
use uuid::Uuid;

use crate::{
    Client, Error,
    client::{Kind, message_bytes_max},
};

/// Determines how a request can be retried, and generates its request ID if that field is empty. A request whose ID is
/// not a UUID is treated as a read, because nodes reject it without applying it.
fn kind(request: &mut impl Request, secret: bool, next: impl FnOnce() -> Uuid) -> Kind {
    let Some(field) = request.request_id() else { return Kind::Read };
    if field.is_empty() {
        *field = next().to_string();
    }
    match Uuid::try_parse(field) {
        Ok(id) if secret => Kind::Secret(id),
        Ok(id) => Kind::Write(id),
        Err(_) => Kind::Read,
    }
}

macro_rules! methods {
    ($($area:ident $module:ident $service:ident $server_module:ident $server:ident $client_module:ident $client:ident {
        server { $($server_rpcs:tt)* }
        database { $($database_rpcs:tt)* }
        reads { $($read_rpcs:tt)* }
        always { $($always_rpcs:tt)* }
        streams { $($stream_rpcs:tt)* }
        database_streams { $($database_stream_rpcs:tt)* }
        duplex { $($duplex_rpcs:tt)* }
        owner { $($owner_rpcs:tt)* }
        peer { $($peer_rpcs:tt)* }
    })*) => {
        $(methods!(@ call $area $client_module $client $($server_rpcs)* $($always_rpcs)*);)*
        $(methods!(@ call_database $area $client_module $client $($database_rpcs)* $($read_rpcs)*);)*
    };
    (@ $call:ident $area:ident $client_module:ident $client:ident $(
        $(#[$doc:meta])*
        $method:ident $request:ident $response:ident $operation:ident $stream:ident $name:literal $bytes_max:literal
            $secret:literal;
    )*) => {
        impl Client {$(
            $(#[$doc])*
            ///
            /// # Errors
            /// Returns an [`Error`] if the call fails.
            pub async fn $method(
                &self,
                mut request: rookery_proto::$area::v1::$request,
            ) -> Result<rookery_proto::$area::v1::$response, Error> {
                let kind = kind(&mut request, $secret, || self.next_request_id());
                self.$call(kind, request, |channel, request| async move {
                    rookery_proto::$area::v1::$client_module::$client::new(channel)
                        .max_decoding_message_size(message_bytes_max())
                        .max_encoding_message_size(message_bytes_max())
                        .$method(request)
                        .await
                })
                .await
            }
        )*}
    };
}

rookery_proto::rpcs!(methods);

/// Streams of the audit log and of cluster backups. Retries and timeouts apply only until the stream has started.
impl Client {
    /// Streams audit records as they are written.
    ///
    /// # Errors
    /// Returns an [`Error`] if the stream cannot be started. A later error ends the stream with a gRPC status.
    pub async fn tail_records(
        &self,
        request: audit::TailRecordsRequest,
    ) -> Result<tonic::Streaming<audit::TailRecordsResponse>, Error> {
        self.call(Kind::Read, request, |channel, request| async move {
            audit::audit_service_client::AuditServiceClient::new(channel)
                .max_decoding_message_size(message_bytes_max())
                .tail_records(request)
                .await
        })
        .await
    }

    /// Streams the whole audit log as JSON lines.
    ///
    /// # Errors
    /// Returns an [`Error`] if the stream cannot be started. A later error ends the stream with a gRPC status.
    pub async fn export_audit(
        &self,
        mut request: audit::ExportRequest,
    ) -> Result<tonic::Streaming<audit::ExportResponse>, Error> {
        let kind = kind(&mut request, false, || self.next_request_id());
        self.call(kind, request, |channel, request| async move {
            audit::audit_service_client::AuditServiceClient::new(channel)
                .max_decoding_message_size(message_bytes_max())
                .export(request)
                .await
        })
        .await
    }

    /// Streams the parts of a cluster backup, which are not encrypted yet.
    ///
    /// # Errors
    /// Returns an [`Error`] if the stream cannot be started. A later error ends the stream with a gRPC status.
    pub async fn back_up_cluster(
        &self,
        mut request: backup::BackUpClusterRequest,
    ) -> Result<tonic::Streaming<backup::BackUpClusterResponse>, Error> {
        let kind = kind(&mut request, false, || self.next_request_id());
        self.call(kind, request, |channel, request| async move {
            backup::cluster_backup_service_client::ClusterBackupServiceClient::new(channel)
                .max_decoding_message_size(message_bytes_max())
                .back_up_cluster(request)
                .await
        })
        .await
    }
}

/// Shortcuts for the most common calls.
impl Client {
    /// Reads all pages of a list. Calls `list` to request each page, and `each` with each response.
    ///
    /// # Errors
    /// Returns the first error from `list`.
    pub async fn all_pages<Q: PageRequest, A: Page>(
        &self,
        mut request: Q,
        list: impl AsyncFn(&Self, Q) -> Result<A, Error>,
        mut each: impl FnMut(A),
    ) -> Result<(), Error> {
        loop {
            let mut page = list(self, request.clone()).await?;
            let next = std::mem::take(page.next_page_token());
            each(page);
            if next.is_empty() || next == *request.page_token() {
                return Ok(());
            }
            *request.page_token() = next;
        }
    }

    /// Returns the nodes and their addresses.
    ///
    /// # Errors
    /// Returns an [`Error`] if the call fails.
    pub async fn topology(&self) -> Result<cluster::GetTopologyResponse, Error> {
        self.get_topology(cluster::GetTopologyRequest {}).await
    }

    /// Stores a document without a precondition. An empty `collection` means no collection. If `id` ends in `/`, the
    /// server appends a number.
    ///
    /// # Errors
    /// Returns an [`Error`] if the call fails.
    pub async fn put(
        &self,
        database: &str,
        id: &str,
        collection: &str,
        json: Vec<u8>,
    ) -> Result<document::PutDocumentResponse, Error> {
        self.put_document(document::PutDocumentRequest {
            database: database.to_owned(),
            id: id.to_owned(),
            collection: Some(collection.to_owned()),
            json,
            ..Default::default()
        })
        .await
    }

    /// Reads a document with linearizable consistency. Returns `None` if the document does not exist.
    ///
    /// # Errors
    /// Returns an [`Error`] if the call fails.
    pub async fn get(&self, database: &str, id: &str) -> Result<Option<document::Document>, Error> {
        let request = document::GetDocumentRequest {
            database: database.to_owned(),
            id: id.to_owned(),
            stale_ok: false,
        };
        match self.get_document(request).await {
            Ok(answer) => Ok(answer.document),
            Err(Error::NotFound(failure))
                if failure.metadata.get("kind").is_none_or(|kind| kind == "document") =>
            {
                Ok(None)
            }
            Err(e) => Err(e),
        }
    }

    /// Deletes a document without a precondition.
    ///
    /// # Errors
    /// Returns an [`Error`] if the call fails.
    pub async fn delete(
        &self,
        database: &str,
        id: &str,
    ) -> Result<document::DeleteDocumentResponse, Error> {
        self.delete_document(document::DeleteDocumentRequest {
            database: database.to_owned(),
            id: id.to_owned(),
            precondition: None,
            request_id: String::new(),
        })
        .await
    }

    /// Returns the caller's identity and permissions.
    ///
    /// # Errors
    /// Returns an [`Error`] if the call fails.
    pub async fn whoami(&self) -> Result<security::WhoAmIResponse, Error> {
        self.who_am_i(security::WhoAmIRequest {}).await
    }
}
