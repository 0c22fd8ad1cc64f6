//! Applies the central client configuration to database calls: limits units of work, and balances reads.
//!
//! Responses carry the revision of the configuration. If it differs from the cached one, the next call reads the
//! configuration first. A cluster without a configuration therefore causes no extra calls.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures::FutureExt as _;
use rookery_proto::{
    DatabaseRequest,
    config::v1::{
        ClientConfiguration, GetClientConfigurationRequest,
        client_configuration_service_client::ClientConfigurationServiceClient,
    },
};
use tonic::{Response, Status, transport::Channel};

use super::{Client, Kind};
use crate::{Error, retry::Policy};

/// Timeout for reading the configuration.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of databases whose configuration or leader is cached.
pub(super) const DATABASES_MAX: usize = 10_000;

/// The configurations from the server, by lowercase database name.
pub(super) type Cache = BTreeMap<String, CacheEntry>;

#[derive(Default)]
pub(super) struct CacheEntry {
    configuration: ClientConfiguration,
    is_outdated: bool,
}

/// The number of calls that a unit of work has made, by lowercase database name.
pub(super) type Unit = Arc<Mutex<BTreeMap<String, u32>>>;

impl Client {
    /// Returns a copy of this client with the program's own configuration. Fields that are set for the cluster or for a
    /// database take precedence.
    #[must_use]
    pub fn with_configuration(&self, configuration: ClientConfiguration) -> Self {
        Self { configuration, ..self.clone() }
    }

    /// Starts a unit of work, such as the handling of one web request. The returned client and its clones count their
    /// calls to each database. Calls beyond `requests_per_unit_max` fail with [`Error::Exhausted`] and are not sent.
    ///
    /// Each page of a list or query is a call. Retries and long-lived streams do not count.
    #[must_use]
    pub fn unit_of_work(&self) -> Self {
        Self { unit: Some(Unit::default()), ..self.clone() }
    }

    /// Returns a copy of this client in its current unit of work, or in a new one.
    pub(crate) fn in_unit_of_work(&self) -> Self {
        Self { unit: Some(self.unit.clone().unwrap_or_default()), ..self.clone() }
    }

    /// Same as [`Client::call`], for a call to which the configuration of a database applies.
    pub(crate) async fn call_database<Q, R, F>(
        &self,
        kind: Kind,
        request: Q,
        send: impl Fn(Channel, tonic::Request<Q>) -> F,
    ) -> Result<R, Error>
    where
        Q: Clone + DatabaseRequest,
        F: Future<Output = Result<Response<R>, Status>>,
    {
        let database = &request.database().to_ascii_lowercase();
        if self.take_outdated(database) {
            Box::pin(self.refresh_configuration(database)).await;
        }
        let configuration = self.configuration_of(database);
        self.count_call(database, configuration.requests_per_unit_max)?;
        let balanced = match kind {
            Kind::Read => self.balanced(configuration.read_balance()),
            Kind::Write(_) | Kind::Secret(_) => None,
        };
        let leader = if balanced.is_some() || request.allows_stale() {
            None
        } else {
            self.at_leader(database)
        };
        let (is_at_leader, is_retry) = (leader.is_some(), AtomicBool::new(false));
        let send = |channel: Channel, request: tonic::Request<Q>| {
            if is_at_leader && is_retry.swap(true, Ordering::Relaxed) {
                self.forget_leader(database);
            }
            send(channel, request).map(move |result| self.note_headers(database, result))
        };
        let client = balanced.or(leader);
        client.as_ref().unwrap_or(self).call(kind, request, send).await
    }

    fn configuration_of(&self, database: &str) -> ClientConfiguration {
        let central = self.cache().get(database).map(|entry| entry.configuration);
        central.unwrap_or_default().or(self.configuration)
    }

    fn count_call(&self, database: &str, max: u32) -> Result<(), Error> {
        let Some(unit) = &self.unit else { return Ok(()) };
        let mut counts = unit.lock().unwrap_or_else(PoisonError::into_inner);
        let count = counts.entry(database.to_owned()).or_default();
        if max != 0 && *count >= max {
            return Err(Error::exhausted(format!(
                "this unit of work has reached its limit of {max} calls to database {database}; combine calls with \
                 `get_many`, a batch or a query, or raise the limit with `rookery client-config set`"
            )));
        }
        *count = count.saturating_add(1);
        Ok(())
    }

    /// Records the leader that a response names. Marks the cached configuration as outdated if the response reports a
    /// different revision.
    fn note_headers<R>(
        &self,
        database: &str,
        result: Result<Response<R>, Status>,
    ) -> Result<Response<R>, Status> {
        let metadata = result.as_ref().map_or_else(Status::metadata, Response::metadata);
        self.note_leader(database, metadata);
        let header = metadata.get(ClientConfiguration::HEADER);
        let revision = header.and_then(|value| value.to_str().ok()?.parse::<u64>().ok());
        // An error without the header says nothing: the call may not have reached the database.
        let Some(revision) = revision.or(result.is_ok().then_some(0)) else { return result };
        let mut cache = self.cache();
        if cache.get(database).map_or(0, |entry| entry.configuration.revision) != revision {
            if cache.len() >= DATABASES_MAX {
                cache.pop_first();
            }
            cache.entry(database.to_owned()).or_default().is_outdated = true;
        }
        result
    }

    /// Clears the mark, so that concurrent calls do not all read the configuration.
    fn take_outdated(&self, database: &str) -> bool {
        self.cache().get_mut(database).is_some_and(|entry| std::mem::take(&mut entry.is_outdated))
    }

    /// Reads the configuration. After a failure, the cached one applies until the next response marks it again.
    async fn refresh_configuration(&self, database: &str) {
        let timeout = REFRESH_TIMEOUT.min(self.options.timeout);
        let client = self.with_timeout(timeout).with_policy(Policy::once());
        let request = GetClientConfigurationRequest { database: database.to_owned() };
        let call = client.call(Kind::Read, request, |channel, request| async move {
            ClientConfigurationServiceClient::new(channel).get_client_configuration(request).await
        });
        let Ok(response) = call.await else { return };
        if let Some(entry) = self.cache().get_mut(database) {
            entry.configuration = response.effective.unwrap_or_default();
        }
    }

    fn cache(&self) -> MutexGuard<'_, Cache> {
        self.shared.configurations.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
