//! The client configuration service.

use std::sync::Arc;

use rookery_edge::{
    convert,
    decision::{Call, DatabaseCall},
};
use rookery_proto::{
    config::v1::{
        ClientConfiguration, GetClientConfigurationRequest, GetClientConfigurationResponse,
        GetClusterClientConfigurationRequest, GetClusterClientConfigurationResponse,
        SetClientConfigurationRequest, SetClientConfigurationResponse,
        SetDatabaseClientConfigurationRequest, SetDatabaseClientConfigurationResponse,
    },
    log::v1::{Applied, ClusterCommand, SetClientConfiguration, cluster_command::Command},
};
use tonic::Status;

use super::{Services, outcome, request_id};

service! {
    /// The client configuration service.
}

impl Service {
    pub(crate) async fn get_client_configuration(
        &self,
        call: DatabaseCall<GetClientConfigurationRequest>,
    ) -> Result<GetClientConfigurationResponse, Status> {
        let (registry, database) = (&call.context.registry, call.permit.database());
        Ok(GetClientConfigurationResponse {
            effective: Some(registry.effective_client_configuration(database)),
            cluster: Some(registry.client_configuration),
            database: Some(registry.database_client_configuration(database)),
        })
    }

    pub(crate) async fn get_cluster_client_configuration(
        &self,
        call: Call<GetClusterClientConfigurationRequest>,
    ) -> Result<GetClusterClientConfigurationResponse, Status> {
        let configuration = Some(call.context.registry.client_configuration);
        Ok(GetClusterClientConfigurationResponse { configuration })
    }

    pub(crate) async fn set_client_configuration(
        &self,
        call: Call<SetClientConfigurationRequest>,
    ) -> Result<SetClientConfigurationResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let id = request_id(&request.request_id)?;
        let command = command(0, request.configuration, request.expected_revision)?;
        let applied =
            self.0.consensus.proposals.propose_cluster(permit, id, command, context.deadline).await;
        Ok(SetClientConfigurationResponse { revision: new_revision(applied)? })
    }

    pub(crate) async fn set_database_client_configuration(
        &self,
        call: DatabaseCall<SetDatabaseClientConfigurationRequest>,
    ) -> Result<SetDatabaseClientConfigurationResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let id = request_id(&request.request_id)?;
        let command =
            command(permit.database().0, request.configuration, request.expected_revision)?;
        let applied = self
            .0
            .consensus
            .proposals
            .propose_cluster_for_database(&permit, id, command, context.deadline)
            .await;
        Ok(SetDatabaseClientConfigurationResponse { revision: new_revision(applied)? })
    }
}

fn command(
    database_id: u64,
    configuration: Option<ClientConfiguration>,
    expected_revision: Option<u64>,
) -> Result<ClusterCommand, Status> {
    let set = SetClientConfiguration { database_id, configuration, expected_revision };
    let command = ClusterCommand { command: Some(Command::SetClientConfiguration(set)) };
    rookery_cluster::check(&command).map_err(convert::refusal)?;
    Ok(command)
}

fn new_revision(applied: Result<Applied, rookery_consensus::Error>) -> Result<u64, Status> {
    let applied = applied.map_err(convert::status)?;
    let index = applied.index;
    outcome(applied).map(|_| index)
}
