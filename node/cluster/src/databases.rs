//! Database commands: create, enable, disable, set the size limit, delete.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use rookery_authz::ServerOperation;
use rookery_base::names::{DatabaseId, DatabaseName, NodeName};
use rookery_proto::{
    Reason,
    log::v1::{
        CertificateRecord, CreateDatabase, DatabaseRecord, DeleteDatabase, Refusal, Replication,
        SetDatabaseLimit, SetDatabaseState, cluster_outcome,
    },
    refusal::{refusal, refusal_at},
};
use rookery_state::results::Stop;

use crate::{ApplyContext, Error, Outcome, Registry, check, command::Command, limits, records};

/// Default replica count for a database.
const REPLICAS_DEFAULT: usize = 3;

impl Command for CreateDatabase {
    fn operation(&self) -> ServerOperation {
        ServerOperation::CreateDatabase
    }

    fn check(&self) -> Result<(), Refusal> {
        check::database_name(&self.name)?;
        check_node_names(&self.nodes)
    }

    fn revokes(&self, _: &Registry) -> bool {
        false
    }

    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        state.create_database(self).map(cluster_outcome::Outcome::Database)
    }
}

impl Command for SetDatabaseState {
    fn operation(&self) -> ServerOperation {
        if self.enabled {
            ServerOperation::EnableDatabase
        } else {
            ServerOperation::DisableDatabase
        }
    }

    fn check(&self) -> Result<(), Refusal> {
        check::database_name(&self.name).map(drop)
    }

    fn revokes(&self, _: &Registry) -> bool {
        !self.enabled
    }

    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let (_, found) = state.existing(&self.name)?;
        let mut record = DatabaseRecord::clone(&found);
        if record.restore_id != 0 {
            let why = "the database is being restored; it is enabled when the restore is done";
            return Err(refusal(Reason::FailedPrecondition, why).into());
        }
        if record.enabled != self.enabled {
            record.enabled = self.enabled;
            record.revision = state.entry.index;
            state.store_database(record.clone())?;
        }
        Ok(cluster_outcome::Outcome::Database(record))
    }
}

impl Command for SetDatabaseLimit {
    fn operation(&self) -> ServerOperation {
        ServerOperation::SetDatabaseLimit
    }

    fn check(&self) -> Result<(), Refusal> {
        check::database_name(&self.name).map(drop)
    }

    fn revokes(&self, _: &Registry) -> bool {
        false
    }

    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let (_, found) = state.existing(&self.name)?;
        let mut record = DatabaseRecord::clone(&found);
        if record.size_bytes_max != self.size_bytes_max {
            record.size_bytes_max = self.size_bytes_max;
            record.revision = state.entry.index;
            state.store_database(record.clone())?;
        }
        Ok(cluster_outcome::Outcome::Database(record))
    }
}

impl Command for DeleteDatabase {
    fn operation(&self) -> ServerOperation {
        ServerOperation::DeleteDatabase
    }

    fn check(&self) -> Result<(), Refusal> {
        check::database_name(&self.name)?;
        super::deleted_databases::check_keep_time(self.keep_seconds)
    }

    /// Deletes the database and all grants on it in the same log entry, unless the database is kept.
    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let (name, found) = state.existing(&self.name)?;
        if found.restore_id != 0 {
            state.cancel_restore(found.restore_id)?;
            return Ok(cluster_outcome::Outcome::Database(DatabaseRecord::clone(&found)));
        }
        let user = state
            .registry
            .tasks_of(crate::SERVER_WIDE)
            .find(|task| task.connection_database_id == found.id);
        if let Some(task) = user {
            let why = format!(
                "the task {} uses a connection string of this database; change that task first",
                state.registry.task_label(task)
            );
            return Err(refusal(Reason::UsedByTasks, why).into());
        }
        if self.keep_seconds != 0 {
            return state.keep_deleted(&found, self.keep_seconds);
        }
        state.drop_grants(found.id)?;
        state.forget_database(&name, found.id)?;
        Ok(cluster_outcome::Outcome::Database(DatabaseRecord::clone(&found)))
    }
}

impl ApplyContext<'_, '_> {
    pub(super) fn create_database(
        &mut self,
        create: &CreateDatabase,
    ) -> Result<DatabaseRecord, Stop> {
        let name = check::database_name(&create.name)?;
        if let Some(other) = self.registry.database(&name) {
            let message = format!("database {} already exists", other.name);
            return Err(refusal_at(Reason::AlreadyExists, "name", message).into());
        }
        if self.registry.databases().count() >= limits::DATABASES_MAX {
            let message =
                format!("the cluster has reached the limit of {} databases", limits::DATABASES_MAX);
            return Err(refusal(Reason::LimitExceeded, message).into());
        }
        self.registry.check_licence_for_new_database()?;
        let node_ids = choose_nodes(self.registry, create)?;
        let replication = Some(replication(create)?);
        let mut settings = self.settings()?;
        let record = DatabaseRecord {
            id: settings.next_database_id,
            name: create.name.clone(),
            enabled: true,
            founding_node_ids: node_ids.clone(),
            node_ids,
            created_unix_ms: self.entry.at.0,
            created_by: self.author(),
            revision: self.entry.index,
            size_bytes_max: create.size_bytes_max,
            replication,
            ..DatabaseRecord::default()
        };
        settings.next_database_id += 1;
        self.registry.next_database_id = settings.next_database_id;
        records::put(self.overlay, &settings)?;
        self.store_database(record.clone())?;
        Ok(record)
    }

    pub(super) fn drop_grants(&mut self, database: u64) -> Result<(), Error> {
        let id = DatabaseId(database);
        let granted: Vec<_> =
            self.registry.entries().granted(id).into_iter().flatten().copied().collect();
        for thumbprint in granted {
            let mut record: CertificateRecord =
                records::require(self.overlay, thumbprint.as_bytes())?;
            record.grants.retain(|grant| grant.database_id != database);
            record.revision = self.entry.index;
            self.store_certificate(record)?;
        }
        Ok(())
    }

    pub(super) fn existing(
        &self,
        name: &str,
    ) -> Result<(DatabaseName, Arc<DatabaseRecord>), Refusal> {
        let name = check::database_name(name)?;
        let found = self.registry.database(&name).map(Arc::clone).ok_or_else(|| {
            refusal_at(Reason::NotFound, "name", format!("database {name} does not exist"))
        })?;
        Ok((name, found))
    }
}

/// Returns the IDs of the nodes for a new database, in ascending order: the nodes that the command names, or else
/// those with the fewest databases.
fn choose_nodes(registry: &Registry, create: &CreateDatabase) -> Result<Vec<u64>, Refusal> {
    let mut ids = if create.nodes.is_empty() {
        least_used(registry, create.replicas)?
    } else {
        let mut named = Vec::with_capacity(create.nodes.len());
        for (place, name) in create.nodes.iter().enumerate() {
            let node = registry.node_by_name(name).ok_or_else(|| {
                let field = format!("nodes[{place}]");
                refusal_at(Reason::NotFound, field, format!("node {name} does not exist"))
            })?;
            named.push(node.id);
        }
        named
    };
    ids.sort_unstable();
    Ok(ids)
}

fn least_used(registry: &Registry, replicas: u32) -> Result<Vec<u64>, Refusal> {
    let mut used: BTreeMap<u64, usize> = registry.nodes().map(|node| (node.id, 0)).collect();
    let replicas = match usize::try_from(replicas).unwrap_or(usize::MAX) {
        0 => REPLICAS_DEFAULT.min(used.len()),
        request if request > used.len() => {
            let message =
                format!("cannot exceed the number of nodes in the cluster ({})", used.len());
            return Err(check::invalid("replicas", message));
        }
        request => request,
    };
    for database in registry.databases() {
        for id in &database.node_ids {
            used.entry(*id).and_modify(|databases| *databases += 1);
        }
    }
    let mut nodes: Vec<_> = used.into_iter().map(|(id, databases)| (databases, id)).collect();
    nodes.sort_unstable();
    Ok(nodes.into_iter().take(replicas).map(|(_, id)| id).collect())
}

/// Validates the `nodes` field of a command.
pub(super) fn check_node_names(nodes: &[String]) -> Result<(), Refusal> {
    if nodes.len() > limits::NODES_MAX {
        return Err(check::too_many("nodes", limits::NODES_MAX));
    }
    let mut seen = BTreeSet::new();
    for (place, name) in nodes.iter().enumerate() {
        let field = format!("nodes[{place}]");
        NodeName::parse(name).map_err(|e| check::invalid(&field, e))?;
        if !seen.insert(name) {
            return Err(check::invalid(field, "this node is listed twice"));
        }
    }
    Ok(())
}

/// Returns the replication settings of a new database. Named nodes are not replaced for being unreachable.
fn replication(create: &CreateDatabase) -> Result<Replication, Refusal> {
    let default = limits::REPLACE_AFTER_DEFAULT.as_secs();
    let (field, count, replace_after_seconds) = match (create.nodes.len(), create.replicas) {
        (0, 0) => ("replicas", REPLICAS_DEFAULT, default),
        (0, replicas) => ("replicas", replicas as usize, default),
        (named, _) => ("nodes", named, 0),
    };
    let replicas = u32::try_from(count).ok().filter(|_| count <= limits::DATABASE_VOTERS_MAX);
    let replicas = replicas.ok_or_else(|| check::too_many(field, limits::DATABASE_VOTERS_MAX))?;
    Ok(Replication { replicas, replace_after_seconds })
}
