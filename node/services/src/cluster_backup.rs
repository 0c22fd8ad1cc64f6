//! The cluster backup service: backups of what belongs to no database, and the databases that the cluster has lost.

use std::sync::Arc;

use futures::stream;
use rookery_authz::ServerOperation;
use rookery_base::names::DatabaseId;
use rookery_cluster::ClusterBackup;
use rookery_database::page_token::Binding;
use rookery_edge::{Edge, convert, decision::Call};
use rookery_proto::{
    Reason,
    backup::v1::{
        BackUpClusterRequest, BackUpClusterResponse, ForgetLostDatabaseRequest,
        ForgetLostDatabaseResponse, ListLostDatabasesRequest, ListLostDatabasesResponse,
        LostDatabase,
    },
    log::v1::{ForgetLostDatabase, cluster_command::Command},
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    task::spawn_blocking,
};
use tonic::{Code, Status};

use crate::{Services, contract::Answers, limits, page_size, page_start, propose, request_id};

/// The cluster backup service.
pub(crate) struct Service {
    services: Arc<Services>,
    slots: Arc<Semaphore>,
}

impl Service {
    /// Creates the service, with its own limit for backups.
    pub(crate) fn new(services: &Arc<Services>) -> Self {
        Self {
            services: services.clone(),
            slots: Arc::new(Semaphore::new(limits::CLUSTER_BACKUPS_MAX)),
        }
    }

    pub(crate) fn services(&self) -> &Services {
        &self.services
    }

    pub(crate) async fn back_up_cluster(
        &self,
        call: Call<BackUpClusterRequest>,
    ) -> Result<Answers<BackUpClusterResponse>, Status> {
        let extensions = call.extensions().clone();
        let Call { message, permit, context, .. } = call;
        let id = request_id(&message.request_id)?;
        let slot = self.slots.clone().try_acquire_owned().map_err(|_| {
            let why = "This node has reached its limit of concurrent cluster backups. Retry later, or use another node.";
            convert::Answer::new(Code::ResourceExhausted, Reason::TooMany, why).status()
        })?;
        let operation = ServerOperation::BackUpCluster;
        self.services.audited_as(&context, Some(id), operation, "cluster", "").await?;
        let backup =
            self.services.consensus.back_up_cluster(&permit, context.at, context.deadline).await;
        let backup = backup.map_err(convert::status)?;
        let download =
            Download { edge: self.services.edge.clone(), extensions, backup, _slot: slot };
        Ok(Box::pin(stream::try_unfold(Some(download), next_part)))
    }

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
        propose(&self.services, permit, &context, id, forget).await?;
        Ok(ForgetLostDatabaseResponse {})
    }
}

/// A cluster backup that a client is reading.
struct Download {
    edge: Arc<Edge>,
    extensions: http::Extensions,
    backup: ClusterBackup,
    _slot: OwnedSemaphorePermit,
}

/// Returns the next part, if the caller is still authorized.
async fn next_part(
    download: Option<Download>,
) -> Result<Option<(BackUpClusterResponse, Option<Download>)>, Status> {
    let Some(mut download) = download else { return Ok(None) };
    let reading = spawn_blocking(move || (download.backup.next_part(), download));
    let (part, download) =
        reading.await.map_err(|why| convert::internal("The backup could not be read", why))?;
    let part = part.map_err(|error| convert::status(error.into()))?;
    download.edge.still_permitted(&download.extensions, ServerOperation::BackUpCluster).await?;
    let rest = part.summary.is_none().then_some(download);
    Ok(Some((BackUpClusterResponse::new(&part), rest)))
}
