//! Deleted databases that are kept for a while, and the commands that restore or destroy them.
//!
//! A kept database retains its record, its Raft group and its grants. Clients cannot reach it because its name no longer
//! resolves. It is also disabled, which stops everything that refers to it by ID.

use std::sync::Arc;

use rookery_authz::ServerOperation;
use rookery_base::names::DatabaseId;
use rookery_proto::{
    Reason,
    log::v1::{
        DatabaseDeletion, DatabaseRecord, DestroyDeletedDatabase, Refusal, RestoreDeletedDatabase,
        cluster_outcome,
    },
    refusal::{refusal, refusal_at},
};

use super::{ApplyContext, Outcome, Registry, check, command::Command, done};
use crate::limits;

/// Validates the keep time of a deletion. 0 means that the database is not kept.
pub(super) fn check_keep_time(seconds: u64) -> Result<(), Refusal> {
    if seconds == 0 || limits::DELETED_DATABASE_KEPT_SECONDS.contains(&seconds) {
        return Ok(());
    }
    Err(check::invalid("keep_seconds", "must be between 1 hour and 90 days"))
}

impl ApplyContext<'_, '_> {
    /// Marks a database as deleted, and frees its name.
    pub(super) fn keep_deleted(&mut self, old: &DatabaseRecord, seconds: u64) -> Outcome {
        let now = self.entry.at.0;
        let deletion = Some(DatabaseDeletion {
            deleted_unix_ms: now,
            kept_until_unix_ms: now.saturating_add_unsigned(seconds.saturating_mul(1_000)),
            was_enabled: old.enabled,
        });
        let revision = self.entry.index;
        let record = DatabaseRecord { deletion, enabled: false, revision, ..old.clone() };
        self.store_database(record.clone())?;
        Ok(cluster_outcome::Outcome::Database(record))
    }
}

impl Command for RestoreDeletedDatabase {
    fn operation(&self) -> ServerOperation {
        ServerOperation::RestoreDeletedDatabase
    }

    fn check(&self) -> Result<(), Refusal> {
        if self.new_name.is_empty() {
            Ok(())
        } else {
            check::database_name(&self.new_name).map(drop)
        }
    }

    fn revokes(&self, _: &Registry) -> bool {
        false
    }

    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let (old, deletion) = state.registry.kept_database(self.id)?;
        if deletion.kept_until_unix_ms <= state.entry.at.0 {
            return Err(not_kept(self.id).into());
        }
        let name = if self.new_name.is_empty() { &old.name } else { &self.new_name };
        if let Some(other) = state.registry.database(&check::database_name(name)?) {
            let message = format!(
                "database {} already exists; restore this one under another name",
                other.name
            );
            return Err(refusal_at(Reason::AlreadyExists, "name", message).into());
        }
        let record = DatabaseRecord {
            name: name.clone(),
            enabled: deletion.was_enabled,
            deletion: None,
            revision: state.entry.index,
            ..DatabaseRecord::clone(&old)
        };
        state.store_database(record.clone())?;
        Ok(cluster_outcome::Outcome::Database(record))
    }
}

impl Command for DestroyDeletedDatabase {
    fn operation(&self) -> ServerOperation {
        if self.expired { ServerOperation::PeerCall } else { ServerOperation::DeleteDatabase }
    }

    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let (record, deletion) = state.registry.kept_database(self.id)?;
        // The database may have been restored and deleted again since the leader checked.
        if self.expired && state.entry.at.0 < deletion.kept_until_unix_ms {
            return Err(refusal(Reason::NotDue, "the keep time of the database is not over").into());
        }
        let name = check::database_name(&record.name)?;
        state.drop_grants(record.id)?;
        state.forget_database(&name, record.id)?;
        Ok(done())
    }
}

impl Registry {
    /// Returns a name for a database that is unique even if it was deleted and its name was reused.
    #[must_use]
    pub fn database_label(&self, id: DatabaseId) -> String {
        match self.database_by_id(id) {
            Some(record) if record.deletion.is_none() => record.name.clone(),
            Some(_) => format!("deleted database {id}"),
            None => format!("database {id}"),
        }
    }

    pub(super) fn kept_database(
        &self,
        id: u64,
    ) -> Result<(Arc<DatabaseRecord>, DatabaseDeletion), Refusal> {
        let record = self.database_by_id(DatabaseId(id));
        record.and_then(|it| Some((Arc::clone(it), it.deletion?))).ok_or_else(|| not_kept(id))
    }
}

fn not_kept(id: u64) -> Refusal {
    let message = format!("there is no deleted database with ID {id}, or its keep time is over");
    refusal_at(Reason::NotFound, "id", message)
}
