//! Lists, restores and destroys deleted databases that are still kept.

use rookery_database::page_token::Binding;
use rookery_edge::decision::Call;
use rookery_proto::{
    database::v1::{
        DestroyDeletedDatabaseRequest, DestroyDeletedDatabaseResponse, ListDeletedDatabasesRequest,
        ListDeletedDatabasesResponse, RestoreDeletedDatabaseRequest,
        RestoreDeletedDatabaseResponse,
    },
    log::v1::{DestroyDeletedDatabase, RestoreDeletedDatabase, cluster_command::Command},
};
use tonic::Status;

use super::{Service, database_of};
use crate::{page_size, page_start, propose, request_id};

impl Service {
    pub(crate) async fn list_deleted_databases(
        &self,
        call: Call<ListDeletedDatabasesRequest>,
    ) -> Result<ListDeletedDatabasesResponse, Status> {
        let Call { message, context, .. } = call;
        let size = page_size(message.page_size)?;
        let binding = Binding::new(context.thumbprint(), "deleted databases");
        let start = page_start(&binding, &message.page_token)?.unwrap_or_default();
        let mut deleted = context.registry.databases().filter(|record| {
            record.deletion.is_some() && record.id.to_be_bytes().as_slice() >= start.as_slice()
        });
        let records =
            deleted.by_ref().take(size).map(|it| self.record(it, &context.registry)).collect();
        let next_page_token =
            deleted.next().map(|it| binding.encode(&it.id.to_be_bytes())).unwrap_or_default();
        Ok(ListDeletedDatabasesResponse { records, next_page_token })
    }

    pub(crate) async fn restore_deleted_database(
        &self,
        call: Call<RestoreDeletedDatabaseRequest>,
    ) -> Result<RestoreDeletedDatabaseResponse, Status> {
        let Call { message, permit, context, .. } = call;
        let id = request_id(&message.request_id)?;
        let restore = RestoreDeletedDatabase { id: message.id, new_name: message.name };
        let outcome =
            propose(&self.0, permit, &context, id, Command::RestoreDeletedDatabase(restore))
                .await?;
        let record = Some(self.record(&database_of(outcome)?, &context.registry));
        Ok(RestoreDeletedDatabaseResponse { record })
    }

    pub(crate) async fn destroy_deleted_database(
        &self,
        call: Call<DestroyDeletedDatabaseRequest>,
    ) -> Result<DestroyDeletedDatabaseResponse, Status> {
        let Call { message, permit, context, .. } = call;
        let id = request_id(&message.request_id)?;
        let destroy = DestroyDeletedDatabase { id: message.id, expired: false };
        propose(&self.0, permit, &context, id, Command::DestroyDeletedDatabase(destroy)).await?;
        Ok(DestroyDeletedDatabaseResponse {})
    }
}
