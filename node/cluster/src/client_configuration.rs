//! The configuration of client libraries, for the whole cluster and for each database.

use rookery_authz::{DatabaseOperation, ServerOperation};
use rookery_base::names::DatabaseId;
use rookery_proto::{
    Reason,
    config::v1::{ClientConfiguration, ReadBalance},
    log::v1::{DatabaseRecord, Refusal, SetClientConfiguration},
    refusal::{refusal_at, with},
};

use super::{
    ApplyContext, Outcome, Registry, check,
    command::{Authority, Command},
    done, records,
};
use crate::limits;

impl Registry {
    /// Returns the fields of the client configuration that are set for a database.
    #[must_use]
    pub fn database_client_configuration(&self, id: DatabaseId) -> ClientConfiguration {
        self.database_by_id(id).and_then(|record| record.client_configuration).unwrap_or_default()
    }

    /// Returns the configuration that the clients of a database apply.
    #[must_use]
    pub fn effective_client_configuration(&self, id: DatabaseId) -> ClientConfiguration {
        self.database_client_configuration(id).or(self.client_configuration)
    }
}

impl Command for SetClientConfiguration {
    fn operation(&self) -> ServerOperation {
        ServerOperation::PutClusterClientConfiguration
    }

    fn authority(&self) -> Authority {
        match self.database_id {
            0 => Authority::Clearance,
            id => Authority::Database(DatabaseOperation::PutClientConfiguration, DatabaseId(id)),
        }
    }

    fn check(&self) -> Result<(), Refusal> {
        let Some(configuration) = self.configuration else {
            let why = "the configuration is missing; send an empty one to clear all fields";
            return Err(check::invalid("configuration", why));
        };
        let max = limits::REQUESTS_PER_UNIT_MAX;
        if configuration.requests_per_unit_max > max {
            let why = format!("a unit of work can allow at most {max} requests");
            return Err(refusal_at(
                Reason::LimitExceeded,
                "configuration.requests_per_unit_max",
                why,
            ));
        }
        let why = "the read balance must be none, round robin or fastest node";
        ReadBalance::try_from(configuration.read_balance)
            .map(drop)
            .map_err(|_| check::invalid("configuration.read_balance", why))
    }

    fn revokes(&self, _: &Registry) -> bool {
        false
    }

    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let revision = state.entry.index;
        let new = ClientConfiguration { revision, ..self.configuration.unwrap_or_default() };
        if self.database_id == 0 {
            test_revision(self, state.registry.client_configuration)?;
            let mut settings = state.settings()?;
            settings.client_configuration = Some(new);
            records::put(state.overlay, &settings)?;
            state.registry.client_configuration = new;
            state.changed = true;
        } else {
            let old: DatabaseRecord =
                records::require(state.overlay, &self.database_id.to_be_bytes())?;
            test_revision(self, old.client_configuration.unwrap_or_default())?;
            state.store_database(DatabaseRecord {
                client_configuration: Some(new),
                revision,
                ..old
            })?;
        }
        Ok(done())
    }
}

fn test_revision(
    command: &SetClientConfiguration,
    stored: ClientConfiguration,
) -> Result<(), Refusal> {
    if command.expected_revision.is_none_or(|expected| expected == stored.revision) {
        return Ok(());
    }
    let why = "the client configuration has changed since you read it; read it again and retry";
    Err(with(
        refusal_at(Reason::Concurrency, "expected_revision", why),
        "current_revision",
        stored.revision,
    ))
}
