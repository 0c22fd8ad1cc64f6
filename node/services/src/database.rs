//! The database service: create, list, show, enable, disable, configure and delete databases.

mod deleted;
mod maintenance;

use std::{sync::Arc, time::Duration};

use rookery_authz::{Access, DatabaseOperation, Permit};
use rookery_base::names::{DatabaseId, DatabaseName, NodeId};
use rookery_cluster::{Placement as _, Registry};
use rookery_database::{page_token::Binding, requests::PendingRead};
use rookery_edge::{
    convert,
    decision::{Call, CallContext, DatabaseCall},
};
use rookery_proto::{
    database::v1::{
        CreateDatabaseRequest, CreateDatabaseResponse, Database, DatabaseRecord, DatabaseState,
        DeleteDatabaseRequest, DeleteDatabaseResponse, DisableDatabaseRequest,
        DisableDatabaseResponse, EnableDatabaseRequest, EnableDatabaseResponse, ExpirationSettings,
        GetDatabaseRecordRequest, GetDatabaseRecordResponse, GetDatabaseRequest,
        GetDatabaseResponse, ListDatabasesRequest, ListDatabasesResponse, SetDatabaseLimitRequest,
        SetDatabaseLimitResponse, SetDatabaseSettingsRequest, SetDatabaseSettingsResponse,
        SetExpirationSettingsRequest, SetExpirationSettingsResponse,
    },
    document::v1::GetDocumentRequest,
    log::v1 as log,
};
use tokio::time::{Instant, sleep};
use tonic::Status;

use crate::{
    Services, database_group, limits, page_size, page_start, propose, request_id,
    unexpected_outcome,
};

/// How long `CreateDatabase` waits for the leader of the new database.
const LEADER_WITHIN: Duration = Duration::from_secs(10);
/// Delay between attempts to reach the leader.
const LEADER_INTERVAL: Duration = Duration::from_millis(50);

service! {
    /// The database service.
}

impl Service {
    pub(crate) async fn create_database(
        &self,
        call: Call<CreateDatabaseRequest>,
    ) -> Result<CreateDatabaseResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let id = request_id(&request.request_id)?;
        let create = log::CreateDatabase {
            name: name(&request.name)?.as_str().to_owned(),
            nodes: request.nodes,
            replicas: request.replicas,
            size_bytes_max: request.size_bytes_max.unwrap_or(limits::DATABASE_BYTES_DEFAULT),
        };
        let command = log::cluster_command::Command::CreateDatabase(create);
        let outcome = propose(&self.0, permit, &context, id, command).await?;
        let record = database_of(outcome)?;
        self.await_leader(&record, &context).await;
        let record = Some(self.record(&record, &self.0.consensus.local.registry()));
        Ok(CreateDatabaseResponse { record })
    }

    pub(crate) async fn list_databases(
        &self,
        call: Call<ListDatabasesRequest>,
    ) -> Result<ListDatabasesResponse, Status> {
        let Call { message: request, context, .. } = call;
        let most = page_size(request.page_size)?;
        let binding = Binding::new(context.thumbprint(), "databases");
        let after =
            page_start(&binding, &request.page_token)?.map(String::from_utf8).transpose().map_err(
                |_| convert::invalid("page_token", "must come from the previous page of this list"),
            )?;
        let registry = &context.registry;
        let mut visible = registry
            .databases_by_name(after.as_deref())
            .filter_map(|record| Some((record, access(&context, record)?)));
        let databases: Vec<Database> = visible
            .by_ref()
            .take(most)
            .map(|(record, access)| shown(record, access, registry))
            .collect();
        let more = visible.next().is_some();
        let last = databases.last().filter(|_| more);
        let next_page_token = last.map_or_else(String::new, |last| {
            binding.encode(last.name.to_ascii_lowercase().as_bytes())
        });
        Ok(ListDatabasesResponse { databases, next_page_token })
    }

    pub(crate) async fn get_database(
        &self,
        call: DatabaseCall<GetDatabaseRequest>,
    ) -> Result<GetDatabaseResponse, Status> {
        let Call { permit, context, .. } = call;
        let record = context.registry.database_by_id(permit.database());
        let record = record.ok_or_else(unexpected_outcome)?;
        let access = access(&context, record).ok_or_else(unexpected_outcome)?;
        let database = Some(shown(record, access, &context.registry));
        Ok(GetDatabaseResponse { database })
    }

    pub(crate) async fn get_database_record(
        &self,
        call: Call<GetDatabaseRecordRequest>,
    ) -> Result<GetDatabaseRecordResponse, Status> {
        let Call { message: request, context, .. } = call;
        let name = name(&request.name)?;
        let record = context.registry.database(&name);
        let record = record.ok_or_else(|| convert::not_found("database", &name))?;
        let nodes = self.0.consensus.status.status_all(context.deadline).await;
        let members = database_group::members(&context.registry, record, &nodes);
        let record = Some(self.record(record, &context.registry));
        let record = record.map(|record| DatabaseRecord { members, ..record });
        Ok(GetDatabaseRecordResponse { record })
    }

    pub(crate) async fn enable_database(
        &self,
        call: Call<EnableDatabaseRequest>,
    ) -> Result<EnableDatabaseResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let record =
            self.switch(permit, &context, &request.name, &request.request_id, true).await?;
        Ok(EnableDatabaseResponse { record: Some(record) })
    }

    pub(crate) async fn disable_database(
        &self,
        call: Call<DisableDatabaseRequest>,
    ) -> Result<DisableDatabaseResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let record =
            self.switch(permit, &context, &request.name, &request.request_id, false).await?;
        Ok(DisableDatabaseResponse { record: Some(record) })
    }

    pub(crate) async fn set_database_limit(
        &self,
        call: Call<SetDatabaseLimitRequest>,
    ) -> Result<SetDatabaseLimitResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let id = request_id(&request.request_id)?;
        let set = log::SetDatabaseLimit {
            name: name(&request.name)?.as_str().to_owned(),
            size_bytes_max: request.size_bytes_max,
        };
        let command = log::cluster_command::Command::SetDatabaseLimit(set);
        let outcome = propose(&self.0, permit, &context, id, command).await?;
        let record = Some(self.record(&database_of(outcome)?, &context.registry));
        Ok(SetDatabaseLimitResponse { record })
    }

    pub(crate) async fn set_database_settings(
        &self,
        call: DatabaseCall<SetDatabaseSettingsRequest>,
    ) -> Result<SetDatabaseSettingsResponse, Status> {
        let SetDatabaseSettingsRequest {
            tombstones_kept_seconds: seconds,
            prune_early,
            expected_etag,
            ..
        } = call.message.clone();
        let pruning = prune_early.map(|it| format!(", prune early: {it}")).unwrap_or_default();
        let details = format!("tombstones kept for {seconds} s{pruning}");
        let command =
            log::database_command::Command::SetTombstoneRetention(log::SetTombstoneRetention {
                seconds,
                expected_etag,
                prune_early,
            });
        let (outcome, _) = self.0.administer_database(call, command, details).await?;
        Ok(SetDatabaseSettingsResponse { etag: outcome.settings_etag })
    }

    pub(crate) async fn set_expiration_settings(
        &self,
        call: DatabaseCall<SetExpirationSettingsRequest>,
    ) -> Result<SetExpirationSettingsResponse, Status> {
        let SetExpirationSettingsRequest { settings, expected_etag, .. } = call.message.clone();
        let details = settings.as_ref().map(describe_expiration).unwrap_or_default();
        let command = log::database_command::Command::SetExpiration(log::SetExpiration {
            settings,
            expected_etag,
        });
        let (outcome, _) = self.0.administer_database(call, command, details).await?;
        Ok(SetExpirationSettingsResponse { etag: outcome.settings_etag })
    }

    pub(crate) async fn delete_database(
        &self,
        call: Call<DeleteDatabaseRequest>,
    ) -> Result<DeleteDatabaseResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let id = request_id(&request.request_id)?;
        let delete = log::DeleteDatabase {
            name: name(&request.name)?.as_str().to_owned(),
            keep_seconds: request.keep_seconds,
        };
        let command = log::cluster_command::Command::DeleteDatabase(delete);
        let outcome = propose(&self.0, permit, &context, id, command).await?;
        let record = Some(self.record(&database_of(outcome)?, &context.registry));
        Ok(DeleteDatabaseResponse { record })
    }
}

impl Service {
    async fn switch(
        &self,
        permit: Permit,
        context: &CallContext,
        database: &str,
        id: &str,
        enabled: bool,
    ) -> Result<DatabaseRecord, Status> {
        let id = request_id(id)?;
        let set = log::SetDatabaseState { name: name(database)?.as_str().to_owned(), enabled };
        let command = log::cluster_command::Command::SetDatabaseState(set);
        let outcome = propose(&self.0, permit, context, id, command).await?;
        Ok(self.record(&database_of(outcome)?, &context.registry))
    }

    /// Waits until a new database's group serves a read. If no leader is elected in time, the database is created
    /// anyway, and the client's first call waits for the leader.
    async fn await_leader(&self, record: &log::DatabaseRecord, context: &CallContext) {
        let until = context.deadline.min(Instant::now() + LEADER_WITHIN);
        while Instant::now() < until {
            // Probe the database with a read on the caller's behalf. Anyone who may create a database may also read it.
            let decided = rookery_authz::decide_database(
                context.caller(),
                DatabaseOperation::ReadDocument,
                DatabaseId(record.id),
                context.at,
                context.registry.revision,
            );
            let Ok(permit) = decided else { return };
            let request = GetDocumentRequest {
                database: record.name.clone(),
                id: "none".to_owned(),
                stale_ok: false,
            };
            let look = until.min(Instant::now() + Duration::from_secs(1));
            let Ok(mut read) = PendingRead::new(&request, &permit) else { return };
            match self.0.consensus.reads.read(&permit, &mut read, look).await {
                Ok(()) | Err(rookery_consensus::Error::Refused(_)) => return, // The group has responded.
                Err(_) => sleep(LEADER_INTERVAL).await,
            }
        }
    }

    fn record(&self, record: &log::DatabaseRecord, registry: &Registry) -> DatabaseRecord {
        DatabaseRecord {
            id: record.id,
            name: record.name.clone(),
            state: state(record).into(),
            node_ids: record.node_ids.clone(),
            nodes: node_names(record, registry),
            created_unix_ms: record.created_unix_ms,
            created_by: hex::encode(&record.created_by),
            revision: record.revision,
            replicas: record.policy().replicas,
            replace_after_seconds: record.policy().replace_after_seconds,
            members: Vec::new(),
            preferred_nodes: record
                .preferred_ids
                .iter()
                .map(|id| database_group::node_name(registry, *id))
                .collect(),
            under_replicated: record.is_under_replicated(),
            group_operation_id: record
                .change()
                .map(database_group::operation_id)
                .unwrap_or_default(),
            deleted_unix_ms: record.deletion.map_or(0, |it| it.deleted_unix_ms),
            kept_until_unix_ms: record.deletion.map_or(0, |it| it.kept_until_unix_ms),
            size_bytes_max: record.size_bytes_max,
        }
    }
}

fn name(text: &str) -> Result<DatabaseName, Status> {
    DatabaseName::parse(text).map_err(|why| convert::invalid("name", why))
}

pub(super) fn database_of(
    outcome: log::cluster_outcome::Outcome,
) -> Result<log::DatabaseRecord, Status> {
    match outcome {
        log::cluster_outcome::Outcome::Database(record) => Ok(record),
        log::cluster_outcome::Outcome::FormedCluster(_)
        | log::cluster_outcome::Outcome::Certificate(_)
        | log::cluster_outcome::Outcome::Node(_)
        | log::cluster_outcome::Outcome::PurgedCertificates(_)
        | log::cluster_outcome::Outcome::CertificateReplacement(_)
        | log::cluster_outcome::Outcome::SecurityPolicy(_)
        | log::cluster_outcome::Outcome::Done(_)
        | log::cluster_outcome::Outcome::OpenedSession(_)
        | log::cluster_outcome::Outcome::NotedWrongCode(_) => Err(unexpected_outcome()),
    }
}

/// Returns the caller's access to a database, or `None` if the caller may not see the database.
fn access(context: &CallContext, record: &log::DatabaseRecord) -> Option<Access> {
    context.registration()?.access(DatabaseId(record.id))
}

fn shown(record: &log::DatabaseRecord, access: Access, registry: &Registry) -> Database {
    Database {
        name: record.name.clone(),
        state: state(record).into(),
        access: access.title().to_owned(),
        under_replicated: record.is_under_replicated(),
        nodes: node_names(record, registry),
        created_unix_ms: record.created_unix_ms,
        size_bytes_max: record.size_bytes_max,
    }
}

fn state(record: &log::DatabaseRecord) -> DatabaseState {
    match (record.restore_id, record.enabled) {
        (0, true) => DatabaseState::Enabled,
        (0, false) => DatabaseState::Disabled,
        _ => DatabaseState::Restoring,
    }
}

/// Returns the names of the members that hold a database.
fn node_names(record: &log::DatabaseRecord, registry: &Registry) -> Vec<String> {
    let nodes = record.node_ids.iter().filter_map(|id| registry.node(NodeId(*id)));
    nodes.map(|node| node.name.clone()).collect()
}

/// Describes expiration settings for the audit log.
fn describe_expiration(settings: &ExpirationSettings) -> String {
    let state = if settings.disabled { "off" } else { "on" };
    let lives =
        settings.lives.iter().map(|life| format!("; {:?}: {} s", life.collection, life.seconds));
    format!("expiration {state}{}", lives.collect::<String>())
}
