//! A gRPC client that calls one node as one identity, plus helpers that classify responses as allowed or denied.

use std::fmt;

use rookery_proto::{
    audit::v1::audit_service_client::AuditServiceClient,
    cluster::v1::cluster_service_client::ClusterServiceClient,
    database::v1::database_service_client::DatabaseServiceClient,
    document::v1::{
        self as document, attachment_service_client::AttachmentServiceClient,
        change_service_client::ChangeServiceClient, document_service_client::DocumentServiceClient,
        revision_service_client::RevisionServiceClient,
    },
    monitoring::v1::monitoring_service_client::MonitoringServiceClient,
    security::v1::{
        Access, Clearance, Grant, UploadCertificateRequest, key_service_client::KeyServiceClient,
        security_service_client::SecurityServiceClient, trust_service_client::TrustServiceClient,
    },
};
use tonic::{Code, Status, transport::Channel};
use tonic_types::StatusExt as _;

use crate::identity::Identity;

/// Maximum size of a response, as defined by the API.
const ANSWER_BYTES_MAX: usize = 16 * 1024 * 1024;

/// A gRPC client for one node with one identity.
#[derive(Debug, Clone)]
pub struct Caller {
    /// The gRPC channel, for calls that [`Caller`] does not wrap.
    pub channel: Channel,
}

impl Caller {
    /// Returns a client for the document service.
    #[must_use]
    pub fn documents(&self) -> DocumentServiceClient<Channel> {
        DocumentServiceClient::new(self.channel.clone()).max_decoding_message_size(ANSWER_BYTES_MAX)
    }

    /// Returns a client for the change feed.
    #[must_use]
    pub fn changes(&self) -> ChangeServiceClient<Channel> {
        ChangeServiceClient::new(self.channel.clone()).max_decoding_message_size(ANSWER_BYTES_MAX)
    }

    /// Returns a client for the attachment service.
    #[must_use]
    pub fn attachments(&self) -> AttachmentServiceClient<Channel> {
        AttachmentServiceClient::new(self.channel.clone())
    }

    /// Returns a client for the revision service.
    #[must_use]
    pub fn revisions(&self) -> RevisionServiceClient<Channel> {
        RevisionServiceClient::new(self.channel.clone()).max_decoding_message_size(ANSWER_BYTES_MAX)
    }

    /// Uploads an attachment in a single message.
    ///
    /// # Errors
    /// The status of the call.
    pub async fn upload(&self, message: document::PutAttachmentRequest) -> Result<(), Status> {
        let requests = futures::stream::iter([message]);
        let mut responses = self.attachments().put_attachment(requests).await?.into_inner();
        while responses.message().await?.is_some() {}
        Ok(())
    }

    /// Returns a client for the database service.
    #[must_use]
    pub fn databases(&self) -> DatabaseServiceClient<Channel> {
        DatabaseServiceClient::new(self.channel.clone())
    }

    /// Returns a client for the security service.
    #[must_use]
    pub fn security(&self) -> SecurityServiceClient<Channel> {
        SecurityServiceClient::new(self.channel.clone()).max_decoding_message_size(ANSWER_BYTES_MAX)
    }

    /// Returns a client for the trust service.
    #[must_use]
    pub fn trust(&self) -> TrustServiceClient<Channel> {
        TrustServiceClient::new(self.channel.clone()).max_decoding_message_size(ANSWER_BYTES_MAX)
    }

    /// Returns a client for the cluster service.
    #[must_use]
    pub fn cluster(&self) -> ClusterServiceClient<Channel> {
        ClusterServiceClient::new(self.channel.clone())
    }

    /// Returns a client for the key service.
    #[must_use]
    pub fn keys(&self) -> KeyServiceClient<Channel> {
        KeyServiceClient::new(self.channel.clone())
    }

    /// Returns a client for the monitoring service.
    #[must_use]
    pub fn monitoring(&self) -> MonitoringServiceClient<Channel> {
        MonitoringServiceClient::new(self.channel.clone())
    }

    /// Returns a client for the audit service.
    #[must_use]
    pub fn audit(&self) -> AuditServiceClient<Channel> {
        AuditServiceClient::new(self.channel.clone()).max_decoding_message_size(ANSWER_BYTES_MAX)
    }

    /// Stores a document and returns its etag.
    ///
    /// # Errors
    /// Returns the gRPC status if the call fails.
    pub async fn put(&self, database: &str, id: &str, json: &str) -> Result<String, Status> {
        let answer = self.documents().put_document(put_request(database, id, json)).await?;
        Ok(answer.into_inner().etag)
    }

    /// Applies a batch and returns the result of each write.
    ///
    /// # Errors
    /// Returns the gRPC status if the call fails.
    pub async fn batch(
        &self,
        database: &str,
        writes: Vec<document::Write>,
    ) -> Result<Vec<document::WriteResult>, Status> {
        let request = document::BatchWriteRequest {
            database: database.to_owned(),
            writes,
            request_id: request_id(),
        };
        Ok(self.documents().batch_write(request).await?.into_inner().results)
    }

    /// Returns the bytes of a document. The read is linearizable.
    ///
    /// # Errors
    /// Returns the gRPC status if the call fails.
    pub async fn get(&self, database: &str, id: &str) -> Result<Vec<u8>, Status> {
        Ok(self.document(database, id).await?.json)
    }

    /// Returns a document. The read is linearizable.
    ///
    /// # Errors
    /// Returns the gRPC status if the call fails, or NOT_FOUND if the response contains no document.
    pub async fn document(&self, database: &str, id: &str) -> Result<document::Document, Status> {
        let request = document::GetDocumentRequest {
            database: database.to_owned(),
            id: id.to_owned(),
            stale_ok: false,
        };
        let answer = self.documents().get_document(request).await?.into_inner();
        answer.document.ok_or_else(|| Status::not_found("the answer holds no document"))
    }

    /// Creates a database on `replicas` nodes.
    ///
    /// # Errors
    /// Returns the gRPC status if the call fails.
    pub async fn create_database(&self, name: &str, replicas: u32) -> Result<(), Status> {
        let request = rookery_proto::database::v1::CreateDatabaseRequest {
            size_bytes_max: None,
            name: name.to_owned(),
            replicas,
            nodes: Vec::new(),
            request_id: request_id(),
        };
        self.databases().create_database(request).await.map(drop)
    }

    /// Registers the certificate of `identity`.
    ///
    /// # Errors
    /// Returns the gRPC status if the call fails.
    pub async fn register(
        &self,
        identity: &Identity,
        clearance: Clearance,
        grants: &[(&str, Access)],
    ) -> Result<(), Status> {
        let request = UploadCertificateRequest {
            name: identity.name.clone(),
            clearance: clearance.into(),
            grants: granted(grants),
            certificate: identity.leaf().to_vec(),
            request_id: request_id(),
            ..Default::default()
        };
        self.security().upload_certificate(request).await.map(drop)
    }

    /// Deletes the registration of a certificate.
    ///
    /// # Errors
    /// Returns the gRPC status if the call fails.
    pub async fn revoke(&self, thumbprint: &str) -> Result<(), Status> {
        let request = rookery_proto::security::v1::DeleteCertificateRequest {
            thumbprint: thumbprint.to_owned(),
            request_id: request_id(),
        };
        self.security().delete_certificate(request).await.map(drop)
    }

    /// Replaces the grants of a certificate.
    ///
    /// # Errors
    /// Returns the gRPC status if the call fails.
    pub async fn set_grants(
        &self,
        thumbprint: &str,
        grants: &[(&str, Access)],
    ) -> Result<(), Status> {
        let request = rookery_proto::security::v1::EditCertificateRequest {
            thumbprint: thumbprint.to_owned(),
            grants: granted(grants),
            set_grants: true,
            request_id: request_id(),
            ..Default::default()
        };
        self.security().edit_certificate(request).await.map(drop)
    }
}

/// Returns a request that stores `json` under `id`, with a new request ID.
#[must_use]
pub fn put_request(database: &str, id: &str, json: &str) -> document::PutDocumentRequest {
    document::PutDocumentRequest {
        database: database.to_owned(),
        id: id.to_owned(),
        json: json.as_bytes().to_vec(),
        request_id: request_id(),
        ..Default::default()
    }
}

/// Converts pairs of database name and access to grants.
#[must_use]
pub fn granted(grants: &[(&str, Access)]) -> Vec<Grant> {
    grants
        .iter()
        .map(|(database, access)| Grant {
            database: (*database).to_owned(),
            access: (*access).into(),
        })
        .collect()
}

/// Returns a new request ID.
#[must_use]
pub fn request_id() -> String {
    uuid::Uuid::new_v4().to_string()
}

/// The authorization decision of a call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// The caller was authorized: the status is OK, or an error that only authorized callers get, such as NOT_FOUND.
    Allowed(Code),
    /// The caller's certificate was rejected. Contains the error reason.
    Unauthenticated(String),
    /// The certificate is registered but lacks the permission. Contains the error reason.
    Denied(String),
    /// No decision: the node was unavailable, or does not implement this method.
    None(Code),
}

impl Decision {
    /// Returns the authorization decision that the outcome of a call implies.
    #[must_use]
    pub fn of<T>(outcome: &Result<T, Status>) -> Self {
        let Err(status) = outcome else { return Self::Allowed(Code::Ok) };
        match status.code() {
            Code::Unauthenticated => Self::Unauthenticated(reason(status)),
            Code::PermissionDenied => Self::Denied(reason(status)),
            code @ (Code::NotFound
            | Code::AlreadyExists
            | Code::InvalidArgument
            | Code::FailedPrecondition
            | Code::Aborted
            | Code::OutOfRange
            | Code::ResourceExhausted) => Self::Allowed(code),
            code @ (Code::Ok
            | Code::Cancelled
            | Code::Unknown
            | Code::DeadlineExceeded
            | Code::Unimplemented
            | Code::Internal
            | Code::Unavailable
            | Code::DataLoss) => Self::None(code),
        }
    }

    /// Returns whether the caller was authorized.
    #[must_use]
    pub fn allows(&self) -> bool {
        matches!(self, Self::Allowed(_))
    }
}

impl fmt::Display for Decision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Allowed(Code::Ok) => f.write_str("allow"),
            Self::Allowed(code) => write!(f, "allow:{code:?}"),
            Self::Unauthenticated(reason) => write!(f, "who? {reason}"),
            Self::Denied(reason) => write!(f, "deny {reason}"),
            Self::None(code) => write!(f, "none:{code:?}"),
        }
    }
}

/// Returns the machine-readable reason of a status (`ErrorInfo.reason`), or an empty string if it has none.
#[must_use]
pub fn reason(status: &Status) -> String {
    status.get_details_error_info().map(|info| info.reason).unwrap_or_default()
}
