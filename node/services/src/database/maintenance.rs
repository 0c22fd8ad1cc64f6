//! Storage statistics, the transaction list, compaction and sample data.

use futures::future::join_all;
use rookery_authz::{DatabasePermit, ServerOperation};
use rookery_base::names::NodeId;
use rookery_database::{page_token, sample_data};
use rookery_edge::{
    convert,
    decision::{Call, CallContext, DatabaseCall},
};
use rookery_proto::{
    database::v1::{
        CompactDatabaseRequest, CompactDatabaseResponse, CreateSampleDataRequest,
        CreateSampleDataResponse, GetStorageStatisticsRequest, GetStorageStatisticsResponse,
        ListTransactionsRequest, ListTransactionsResponse, ReplicaSize,
    },
    log::v1::{CompactDatabase, CreateSampleData, StartOperation, start_operation::Task},
    peer::v1::{ReplicaAnswer, replica_call::Action},
};
use tokio::time::Instant;
use tonic::Status;

use super::Service;
use crate::{limits, unexpected_outcome};

impl Service {
    pub(crate) async fn get_storage_statistics(
        &self,
        call: DatabaseCall<GetStorageStatisticsRequest>,
    ) -> Result<GetStorageStatisticsResponse, Status> {
        let Call { permit, context, .. } = call;
        let counting = self.0.consensus.reads.inspect_replica(
            &permit,
            None,
            Action::Count(true),
            context.deadline,
        );
        let statistics =
            counting.await.map_err(convert::status)?.statistics.ok_or_else(unexpected_outcome)?;
        let statuses = self.replica_statuses(&permit, &context).await;
        let replicas = statuses.into_iter().map(|(node, status)| match status {
            Some(status) => {
                ReplicaSize { node, disk_bytes: status.disk_bytes, error: String::new() }
            }
            None => {
                ReplicaSize { node, disk_bytes: 0, error: "the node is unavailable".to_owned() }
            }
        });
        Ok(GetStorageStatisticsResponse { replicas: replicas.collect(), ..statistics })
    }

    pub(crate) async fn list_transactions(
        &self,
        call: DatabaseCall<ListTransactionsRequest>,
    ) -> Result<ListTransactionsResponse, Status> {
        let Call { message, permit, context, .. } = call;
        let limit =
            page_token::page_size(message.limit).map_err(|why| convert::invalid("limit", why))?;
        let action = Action::Transactions(u32::try_from(limit).unwrap_or(u32::MAX));
        let listing =
            self.0.consensus.reads.inspect_replica(&permit, None, action, context.deadline);
        let transactions = listing.await.map_err(convert::status)?.transactions;
        let statuses = self.replica_statuses(&permit, &context).await;
        let oldest_read_age_ms =
            statuses.into_iter().filter_map(|(_, status)| status?.oldest_read_age_ms).max();
        Ok(ListTransactionsResponse { transactions, oldest_read_age_ms })
    }

    pub(crate) async fn compact_database(
        &self,
        call: Call<CompactDatabaseRequest>,
    ) -> Result<CompactDatabaseResponse, Status> {
        let Call { message: CompactDatabaseRequest { database, request_id }, context, .. } = call;
        let start = StartOperation {
            unit: "replicas".to_owned(),
            description: "compact all replicas".to_owned(),
            task: Some(Task::CompactDatabase(CompactDatabase {})),
            ..StartOperation::default()
        };
        let operation = ServerOperation::CompactDatabase;
        let starting =
            self.0.start_server_operation(&context, operation, &database, &request_id, start);
        Ok(CompactDatabaseResponse { operation_id: starting.await? })
    }

    pub(crate) async fn create_sample_data(
        &self,
        call: DatabaseCall<CreateSampleDataRequest>,
    ) -> Result<CreateSampleDataResponse, Status> {
        let task = CreateSampleData { scale: call.message.scale.max(1) };
        let start = StartOperation {
            unit: "documents".to_owned(),
            description: format!("create sample data at scale {}", task.scale),
            total: sample_data::total(&task),
            task: Some(Task::CreateSampleData(task)),
            ..StartOperation::default()
        };
        Ok(CreateSampleDataResponse { operation_id: self.0.start_operation(call, start).await? })
    }

    /// Returns the name of each node with a replica, and the status of that replica if the node responds.
    async fn replica_statuses(
        &self,
        permit: &DatabasePermit,
        context: &CallContext,
    ) -> Vec<(String, Option<ReplicaAnswer>)> {
        let deadline = context.deadline.min(Instant::now() + limits::PEER_ANSWER_TIMEOUT);
        let Some(record) = context.registry.database_by_id(permit.database()) else {
            return Vec::new();
        };
        let (mut names, mut calls) = (Vec::new(), Vec::new());
        for node in record.node_ids.iter().filter_map(|id| context.registry.node(NodeId(*id))) {
            names.push(node.name.clone());
            calls.push(self.0.consensus.reads.inspect_replica(
                permit,
                Some(NodeId(node.id)),
                Action::Status(true),
                deadline,
            ));
        }
        let statuses = join_all(calls).await;
        names.into_iter().zip(statuses.into_iter().map(Result::ok)).collect()
    }
}
