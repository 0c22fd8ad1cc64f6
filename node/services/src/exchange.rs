//! `ExchangeService`: export, import and migration of databases.

mod import;
mod migration;

use std::sync::Arc;

use futures::StreamExt as _;
use rookery_authz::ServerOperation;
use rookery_base::names::DocumentId;
use rookery_edge::{
    convert,
    database_streams::Messages,
    decision::{Call, DatabaseCall},
    request_streams::Requests,
};
use rookery_proto::exchange::v1::{
    ExportDatabaseRequest, ExportDatabaseResponse, ExportFormat, ImportDatabaseRequest,
    ImportDatabaseResponse, MigrateDatabasesRequest, MigrateDatabasesResponse,
    PreviewCertificatesRequest, PreviewCertificatesResponse, StartImportRequest,
    StartImportResponse,
};
use tokio::time::Instant;
use tonic::Status;

use super::Services;
use crate::limits;

service! {
    /// Exports and imports databases.
}

impl Service {
    pub(super) async fn export_database(
        &self,
        call: DatabaseCall<ExportDatabaseRequest>,
    ) -> Result<Messages<ExportDatabaseResponse>, Status> {
        let (request, context) = (&call.message, &call.context);
        let format = ExportFormat::try_from(request.format)
            .map_err(|why| convert::invalid("format", why))?;
        if !request.after_id.is_empty() {
            DocumentId::parse(&request.after_id)
                .map_err(|why| convert::invalid("after_id", why))?;
        }
        let details =
            if format == ExportFormat::Rookery { "format: rookery" } else { "format: jsonl" };
        let target = format!("database {}", request.database);
        self.0.audited(context, ServerOperation::ExportDatabase, &target, details).await?;
        let messages = self
            .0
            .consensus
            .reads
            .export(&call.permit, request, context.deadline)
            .await
            .map_err(convert::status)?;
        let unread = context.connection.unread.clone();
        let reserved = messages.then(move |message| {
            let unread = unread.clone();
            async move {
                let message = message.map_err(convert::status)?;
                unread.hold(message, Instant::now() + limits::DEADLINE_MAX).await
            }
        });
        Ok(reserved.boxed())
    }

    pub(super) async fn import_database(
        &self,
        call: DatabaseCall<ImportDatabaseRequest>,
        requests: Requests<ImportDatabaseRequest>,
    ) -> Result<Messages<ImportDatabaseResponse>, Status> {
        import::start(&self.0, call, requests).await
    }

    pub(super) async fn start_import(
        &self,
        call: Call<StartImportRequest>,
    ) -> Result<StartImportResponse, Status> {
        let operation_id = import::stored::start(&self.0, call.message, &call.context).await?;
        Ok(StartImportResponse { operation_id })
    }

    pub(super) async fn migrate_databases(
        &self,
        call: Call<MigrateDatabasesRequest>,
    ) -> Result<MigrateDatabasesResponse, Status> {
        Ok(MigrateDatabasesResponse { migrations: migration::start(&self.0, call).await? })
    }

    pub(super) async fn preview_certificates(
        &self,
        call: Call<PreviewCertificatesRequest>,
    ) -> Result<PreviewCertificatesResponse, Status> {
        let certificates = migration::certificates::preview(&self.0, call).await?;
        Ok(PreviewCertificatesResponse { certificates })
    }
}
