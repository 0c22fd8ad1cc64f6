//! Databases that a recovery or a rebuild of the cluster has lost, until they are restored or forgotten.
//!
//! The grants on a lost database stay in the records of their certificates, under its old ID. They have no effect,
//! because no database gets that ID again. Replacing the grants of a certificate removes them, so a restore never undoes
//! a revocation.

use std::sync::Arc;

use rookery_authz::ServerOperation;
use rookery_base::names::{DatabaseId, Thumbprint};
use rookery_proto::{
    Reason,
    config::v1::ClientConfiguration,
    log::v1::{DatabaseRecord, ForgetLostDatabase, LostDatabaseRecord},
    refusal::{refusal, refusal_at},
};
use rookery_state::results::{Error, Stop};

use crate::{ApplyContext, Outcome, Registry, command::Command, done, records};

impl Registry {
    /// Returns a lost database by the ID that it had.
    #[must_use]
    pub fn lost_database(&self, id: DatabaseId) -> Option<&Arc<LostDatabaseRecord>> {
        self.lost_databases.get(&id)
    }

    /// Returns the lost databases whose ID is at least `from`, ordered by ID.
    pub fn lost_databases(
        &self,
        from: DatabaseId,
    ) -> impl Iterator<Item = &Arc<LostDatabaseRecord>> {
        self.lost_databases.range(from..).map(|(_, record)| record)
    }

    pub(super) fn set_lost_database(&mut self, record: LostDatabaseRecord) {
        self.lost_databases.insert(DatabaseId(record.id), Arc::new(record));
    }
}

/// Returns what is kept of a database that the cluster `cluster_id` had.
pub(super) fn lost_record(cluster_id: &str, record: &DatabaseRecord) -> LostDatabaseRecord {
    LostDatabaseRecord {
        id: record.id,
        cluster_id: cluster_id.to_owned(),
        name: record.name.clone(),
        size_bytes_max: record.size_bytes_max,
        client_configuration: record.client_configuration,
    }
}

impl Command for ForgetLostDatabase {
    fn operation(&self) -> ServerOperation {
        ServerOperation::DeleteDatabase
    }

    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        if state.registry.lost_database(DatabaseId(self.id)).is_none() {
            let message = format!("there is no lost database with ID {}", self.id);
            return Err(refusal_at(Reason::NotFound, "id", message).into());
        }
        state.drop_grants(self.id)?;
        state.forget_lost_database(self.id)?;
        Ok(done())
    }
}

impl ApplyContext<'_, '_> {
    /// Gives a restored database the grants, size limit and client configuration of the lost database from which its
    /// backup was made. Returns the number of grants; 0 and no change unless that database is lost and had this name.
    ///
    /// The backup may be from any former cluster, because a database keeps its ID when it survives a recovery.
    pub(crate) fn reclaim_lost_database(
        &mut self,
        origin_cluster_id: &str,
        origin_database_id: u64,
        database: DatabaseId,
    ) -> Result<usize, Stop> {
        let is_former = self.registry.former_cluster_ids.iter().any(|id| id == origin_cluster_id);
        let lost = self.registry.lost_database(DatabaseId(origin_database_id));
        let Some(lost) = lost.filter(|_| is_former).cloned() else { return Ok(0) };
        let Some(record) = self.registry.database_by_id(database) else {
            return Err(refusal(Reason::NotFound, "the database was deleted").into());
        };
        // A trial restore under another name must not become the database of its Users.
        if !record.name.eq_ignore_ascii_case(&lost.name) {
            return Ok(0);
        }
        let revision = self.entry.index;
        let configuration =
            lost.client_configuration.map(|it| ClientConfiguration { revision, ..it });
        let record = DatabaseRecord {
            size_bytes_max: lost.size_bytes_max,
            client_configuration: configuration.or(record.client_configuration),
            revision,
            ..DatabaseRecord::clone(record)
        };
        self.store_database(record)?;
        let granted = self.registry.entries().granted(DatabaseId(lost.id));
        let granted: Vec<Thumbprint> = granted.into_iter().flatten().copied().collect();
        for thumbprint in &granted {
            self.move_grant(thumbprint, lost.id, database.0)?;
        }
        self.forget_lost_database(lost.id)?;
        Ok(granted.len())
    }

    /// Moves a grant to another database. A grant that the certificate already has there is newer, and stays.
    fn move_grant(&mut self, thumbprint: &Thumbprint, from: u64, to: u64) -> Result<(), Error> {
        let mut record = self.record(thumbprint)?;
        let has_newer = record.grants.iter().any(|grant| grant.database_id == to);
        record.grants.retain(|grant| !has_newer || grant.database_id != from);
        for grant in record.grants.iter_mut().filter(|grant| grant.database_id == from) {
            grant.database_id = to;
        }
        record.grants.sort_unstable_by_key(|grant| grant.database_id);
        record.revision = self.entry.index;
        self.store_certificate(record)
    }

    pub(super) fn store_lost_database(&mut self, record: LostDatabaseRecord) -> Result<(), Error> {
        self.changed = true;
        records::put(self.overlay, &record)?;
        self.registry.set_lost_database(record);
        Ok(())
    }

    fn forget_lost_database(&mut self, id: u64) -> Result<(), Error> {
        self.changed = true;
        records::delete::<LostDatabaseRecord>(self.overlay, &id.to_be_bytes())?;
        self.registry.lost_databases.remove(&DatabaseId(id));
        Ok(())
    }
}
