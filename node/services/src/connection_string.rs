//! The connection string service.

use std::sync::Arc;

use rookery_authz::{DatabaseOperation, ServerOperation};
use rookery_base::{cpu, names::DatabaseId};
use rookery_cluster::Registry;
use rookery_edge::{
    convert,
    decision::{Call, DatabaseCall},
};
use rookery_proto::{
    log::v1::{self as log, ConnectionStringRecord, cluster_command::Command},
    task::v1::{
        ConnectionString, DeleteConnectionStringRequest, DeleteConnectionStringResponse,
        ListConnectionStringsRequest, ListConnectionStringsResponse, Purpose,
        PutConnectionStringRequest, PutConnectionStringResponse, TestConnectionRequest,
        TestConnectionResponse,
    },
};
use tonic::Status;
use zeroize::Zeroizing;

use crate::{Services, cluster_secret::Secrets, limits, outbound, request_id};

service! {
    /// The connection string service.
}

impl Service {
    pub(crate) async fn put_connection_string(
        &self,
        call: DatabaseCall<PutConnectionStringRequest>,
    ) -> Result<PutConnectionStringResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let secret = Zeroizing::new(request.secret);
        let id = request_id(&request.request_id)?;
        let mut record = ConnectionStringRecord {
            database_id: permit.database().0,
            name: request.name,
            purposes: request.purposes,
            target: request.target,
            ..ConnectionStringRecord::default()
        };
        cpu::heavy_step().await; // The target can contain many certificates.
        rookery_cluster::check_connection_string(&record).map_err(convert::refusal)?;
        if !secret.is_empty() {
            outbound::check_secret(&secret).map_err(convert::refusal)?;
            let secrets = Secrets::new(&self.0.consensus, &self.0.node.sealing);
            let key = secrets.current(context.deadline).await?;
            record.sealed = Secrets::seal_login(&key, &record, secret.as_bytes(), id)?;
            record.key_id = key.id();
        }
        let put = Command::PutConnectionString(log::PutConnectionString {
            database_id: record.database_id,
            name: record.name,
            purposes: record.purposes,
            target: record.target,
            key_id: record.key_id,
            sealed: record.sealed,
            expected_revision: request.expected_revision,
        });
        let revision = self.0.propose_for_database(&permit, &context, id, put).await?;
        Ok(PutConnectionStringResponse { revision })
    }

    pub(crate) async fn list_connection_strings(
        &self,
        call: DatabaseCall<ListConnectionStringsRequest>,
    ) -> Result<ListConnectionStringsResponse, Status> {
        let (registry, database) = (&call.context.registry, call.permit.database());
        let shown = registry.connection_strings(database).map(|record| ConnectionString {
            database: registry.database_label(database),
            name: record.name.clone(),
            purposes: record.purposes.clone(),
            revision: record.revision,
            target: record.target.clone(),
            secret_set: !record.sealed.is_empty(),
            exposed: registry.is_exposed(record),
            used_by: registry
                .tasks_using(database.0, &record.name)
                .map(|it| registry.task_label(it))
                .collect(),
        });
        let connection_strings =
            shown.filter(|it| it.exposed || !call.message.exposed_only).collect();
        Ok(ListConnectionStringsResponse { connection_strings })
    }

    pub(crate) async fn delete_connection_string(
        &self,
        call: DatabaseCall<DeleteConnectionStringRequest>,
    ) -> Result<DeleteConnectionStringResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let id = request_id(&request.request_id)?;
        let delete =
            log::DeleteConnectionString { database_id: permit.database().0, name: request.name };
        self.0
            .propose_for_database(&permit, &context, id, Command::DeleteConnectionString(delete))
            .await?;
        Ok(DeleteConnectionStringResponse {})
    }

    pub(crate) async fn test_connection(
        &self,
        call: Call<TestConnectionRequest>,
    ) -> Result<TestConnectionResponse, Status> {
        let Call { message: request, context, .. } = call;
        let view = DatabaseOperation::ViewConnectionStrings;
        let database = self.0.database_permit(&context, &request.database, view)?.database();
        let record = context.registry.connection_string(database, &request.name);
        let record =
            record.ok_or_else(|| convert::not_found("connection string", &request.name))?;
        let purpose = match request.purpose {
            0 => record.purposes.first().copied().unwrap_or_default(),
            purpose => purpose,
        };
        let purpose =
            Purpose::try_from(purpose).map_err(|_| convert::invalid("purpose", "is unknown"))?;
        let target = format!("connection string {}", label(&context.registry, record));
        self.0.audited(&context, ServerOperation::TestConnection, &target, "").await?;
        let bucket = outbound::open_bucket(&self.0, database, &request.name, purpose)
            .map_err(convert::refusal)?;
        bucket.probe().await.map_err(|error| convert::refusal(outbound::refusal_of(error)))?;
        Ok(TestConnectionResponse { node: self.0.node.name.clone() })
    }
}

/// Returns the connection strings whose secrets a removed node may know, as `DATABASE/NAME`.
pub(crate) fn exposed(registry: &Registry) -> Vec<String> {
    let exposed = registry.all_connection_strings().filter(|record| registry.is_exposed(record));
    exposed.take(limits::EXPOSED_LISTED_MAX).map(|record| label(registry, record)).collect()
}

fn label(registry: &Registry, record: &ConnectionStringRecord) -> String {
    format!("{}/{}", registry.database_label(DatabaseId(record.database_id)), record.name)
}
