//! The cluster backup service: the databases that the cluster has lost.

use std::sync::Arc;

use rookery_base::names::DatabaseId;
use rookery_database::page_token::Binding;
use rookery_edge::decision::Call;
use rookery_proto::{
    backup::v1::{
        ForgetLostDatabaseRequest, ForgetLostDatabaseResponse, ListLostDatabasesRequest,
        ListLostDatabasesResponse, LostDatabase,
    },
    log::v1::{ForgetLostDatabase, cluster_command::Command},
};
use tonic::Status;

use crate::{Services, page_size, page_start, propose, request_id};

service! {
    /// The cluster backup service.
}

impl Service {
    pub(crate) async fn list_lost_databases(
        &self,
        call: Call<ListLostDatabasesRequest>,
    ) -> Result<ListLostDatabasesResponse, Status> {
        let Call { message, context, .. } = call;
        let size = page_size(message.page_size)?;
        let binding = Binding::new(context.thumbprint(), "lost databases");
        let start = page_start(&binding, &message.page_token)?.unwrap_or_default();
        let start = DatabaseId(<[u8; 8]>::try_from(start).map_or(0, u64::from_be_bytes));
        let registry = &context.registry;
        let mut lost = registry.lost_databases(start);
        let page = lost.by_ref().take(size).map(|record| LostDatabase {
            id: record.id,
            cluster_id: record.cluster_id.clone(),
            name: record.name.clone(),
            size_bytes_max: record.size_bytes_max,
            grants: registry
                .entries()
                .granted(DatabaseId(record.id))
                .map_or(0, |it| it.len() as u64),
        });
        let databases = page.collect();
        let next_page_token =
            lost.next().map(|it| binding.encode(&it.id.to_be_bytes())).unwrap_or_default();
        Ok(ListLostDatabasesResponse { databases, next_page_token })
    }

    pub(crate) async fn forget_lost_database(
        &self,
        call: Call<ForgetLostDatabaseRequest>,
    ) -> Result<ForgetLostDatabaseResponse, Status> {
        let Call { message, permit, context, .. } = call;
        let id = request_id(&message.request_id)?;
        let forget = Command::ForgetLostDatabase(ForgetLostDatabase { id: message.id });
        propose(&self.0, permit, &context, id, forget).await?;
        Ok(ForgetLostDatabaseResponse {})
    }
}
