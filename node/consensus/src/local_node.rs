//! This node's configuration, identity, store and registry. All other components build on it.

mod election_timeout;

use std::{sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use rookery_base::{
    clock::Clock,
    config::{Config, Formation, Listen},
    jobs::Jobs,
    names::{DatabaseId, NodeId, Thumbprint, Timestamp},
};
use rookery_cluster::{Cluster, Registry};
use rookery_pki::tls::{CurrentIdentity, TlsIdentity};
use rookery_proto::{Reason, log::v1::ElectionTimeoutRecord};
use rookery_raft::{
    folder_age::{self, Ages},
    identity::Identity,
    types::{self, Metrics},
};
use rookery_state::storage::Store;
use rookery_storage::{Level, Room, Sentinel};
use tokio::sync::watch;

use crate::{Error, audit::denials::Denials, freshness::Lease};

/// The dependencies of [`crate::Consensus::start`].
pub struct Parts {
    /// The configuration.
    pub config: Arc<Config>,
    /// The formation file, if one is configured.
    pub formation: Option<Formation>,
    /// The certificates in `tls.ca`. They become the CAs of a cluster that this node forms.
    pub configured_cas: Vec<Vec<u8>>,
    /// The encrypted store.
    pub store: Arc<dyn Store>,
    /// The free space on the store's file system.
    pub room: Arc<Room>,
    /// The node's certificate and key.
    pub tls: Arc<CurrentIdentity>,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// The sentinel, which records the minimum length of each log outside of the store.
    pub sentinel: Arc<Sentinel>,
    /// The content of the sentinel when it was opened.
    pub expected: Option<rookery_proto::log::v1::Sentinel>,
    /// Stops the node for the given reason, for example because its storage has failed. Only the first reason is
    /// reported.
    pub on_fatal: Arc<dyn Fn(String) + Send + Sync>,
}

/// The state of this node in its cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum State {
    /// The node is not part of a cluster. The message explains why and what to do.
    Passive(String),
    /// The node is a member, but does not have the registry of its cluster yet.
    Joining,
    /// The node is a member of a formed cluster.
    Member,
    /// The node was removed from its cluster.
    Removed,
}

/// What this node knows without asking another node.
pub struct LocalNode {
    /// The configuration, with the election timeout that the cluster had stored when this node started.
    pub(crate) config: Arc<Config>,
    /// The election timeout in the node's own configuration.
    configured_timeout: ElectionTimeoutRecord,
    pub(crate) formation: Option<Formation>,
    pub(crate) configured_cas: Vec<Vec<u8>>,
    pub(crate) store: Arc<dyn Store>,
    pub(crate) room: Arc<Room>,
    pub(crate) sentinel: Arc<Sentinel>,
    pub(crate) ages: Arc<Ages>,
    pub(crate) tls: Arc<CurrentIdentity>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) identity: ArcSwap<Identity>,
    pub(crate) state: watch::Sender<State>,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) lease: Lease,
    pub(crate) registry_changes: watch::Sender<u64>,
    pub(crate) audit_changes: watch::Sender<u64>,
    pub(crate) denials: Denials,
    pub(crate) jobs: Jobs,
    pub(crate) on_fatal: Arc<dyn Fn(String) + Send + Sync>,
}

impl LocalNode {
    /// Checks the data folder, and records this start in it.
    pub(crate) fn open(parts: Parts) -> Result<Arc<Self>, Error> {
        let identity = Identity::load_or_make(parts.store.as_ref())?;
        check_folder(&identity, parts.expected.as_ref())?;
        parts.sentinel.identify(identity.node_id, identity.incarnation)?;
        let ages = Arc::new(begin_session(&parts)?);
        let config = election_timeout::effective_config(&parts, &identity)?;
        let state = match identity.is_member() {
            true => State::Joining,
            false => State::Passive(passive_reason(parts.formation.is_some())),
        };
        Ok(Arc::new(Self {
            config,
            configured_timeout: election_timeout::bounds(&parts.config.raft),
            formation: parts.formation,
            configured_cas: parts.configured_cas,
            store: parts.store,
            room: parts.room,
            sentinel: parts.sentinel,
            ages,
            tls: parts.tls,
            clock: parts.clock,
            identity: ArcSwap::from_pointee(identity),
            state: watch::Sender::new(state),
            // Empty until the cluster group is opened and its state is loaded.
            cluster: Arc::new(Cluster::unformed()),
            lease: Lease::default(),
            registry_changes: watch::Sender::new(0),
            audit_changes: watch::Sender::new(0),
            denials: Denials::default(),
            jobs: Jobs::new(parts.on_fatal.clone()),
            on_fatal: parts.on_fatal,
        }))
    }

    /// Returns whether a node responds in a group that this node leads.
    pub(crate) fn is_responding(&self, metrics: &Metrics, node: u64) -> bool {
        node == self.node_id().0
            || types::answered_within(metrics, node, self.config.raft.leader_lease())
    }

    /// Returns a watch channel with the sequence number of the last audit record.
    #[must_use]
    pub fn audit_changes(&self) -> watch::Receiver<u64> {
        self.audit_changes.subscribe()
    }

    /// Returns the addresses on which this node listens.
    #[must_use]
    pub fn listen_addresses(&self) -> &Listen {
        &self.config.listen
    }

    /// Returns the configuration with which this node was started.
    #[must_use]
    pub fn configuration(&self) -> &Config {
        &self.config
    }

    /// Returns whether this node's disk has too little space for ordinary writes.
    pub(crate) fn is_full(&self) -> bool {
        self.room.level() < Level::Enough
    }

    /// Returns a watch channel with this node's state in its cluster.
    #[must_use]
    pub fn watch_state(&self) -> watch::Receiver<State> {
        self.state.subscribe()
    }

    /// Returns this node's state in its cluster.
    #[must_use]
    pub fn state(&self) -> State {
        self.state.borrow().clone()
    }

    /// Returns this node's registry, which may be stale. For display only: authorization uses [`crate::Freshness::fresh`].
    #[must_use]
    pub fn registry(&self) -> Arc<Registry> {
        self.cluster.registry()
    }

    /// Returns a watch channel with the registry's revision. It is updated with every published change.
    #[must_use]
    pub fn registry_changes(&self) -> watch::Receiver<u64> {
        self.registry_changes.subscribe()
    }

    /// Returns this node's identity.
    #[must_use]
    pub fn identity(&self) -> Arc<Identity> {
        self.identity.load_full()
    }

    /// Returns this node's ID, or 0 while it is passive.
    #[must_use]
    pub fn node_id(&self) -> NodeId {
        self.identity.load().node_id
    }

    /// Returns the thumbprint of this node's own certificate.
    #[must_use]
    pub fn thumbprint(&self) -> Thumbprint {
        self.tls.load().thumbprint()
    }

    /// Returns this node's certificate and key.
    #[must_use]
    pub fn tls(&self) -> Arc<TlsIdentity> {
        self.tls.load()
    }

    /// Returns whether the registry is currently fresh enough for authorization.
    #[must_use]
    pub fn is_fresh(&self) -> bool {
        self.lease.is_fresh(self.clock.boot())
    }

    /// Returns this node's estimate of the cluster time, even if the registry is stale. Until a leader first responds,
    /// the result is close to the Unix epoch.
    #[must_use]
    pub fn leader_time(&self) -> Timestamp {
        self.lease.leader_wall(self.clock.boot())
    }

    /// Returns the lease duration: how long a registry stays fresh after the leader confirms it.
    pub(crate) fn lease_duration(&self) -> Duration {
        Duration::from_millis(self.config.authorization.freshness_ms)
    }

    /// Runs `work` on a database, and cancels it if the database is deleted in the meantime, because a deleted group
    /// no longer responds.
    pub(crate) async fn cancel_if_deleted<T>(
        &self,
        id: DatabaseId,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let gone = || {
            Error::refused(
                Reason::NotFound,
                "the database was deleted while the request was in progress",
            )
        };
        let mut changes = self.registry_changes();
        let deleted = async {
            while !self.registry().was_deleted(id) {
                if changes.changed().await.is_err() {
                    return std::future::pending().await;
                }
            }
        };
        tokio::pin!(deleted);
        let ended = tokio::select! {
            biased;
            result = work => result,
            () = &mut deleted => return Err(gone()),
        };
        match ended {
            Err(_) if self.registry().was_deleted(id) => Err(gone()),
            // The database may have been deleted, and another node may have stopped its group already. Wait briefly for
            // this node to apply the deletion.
            Err(stopped @ Error::Stopped(_)) => {
                match tokio::time::timeout(crate::limits::DELETION_NEWS_TIMEOUT, deleted).await {
                    Ok(()) => Err(gone()),
                    Err(_) => Err(stopped),
                }
            }
            ended => ended,
        }
    }

    /// Refuses a data folder that belongs to a different node. Otherwise two nodes whose folders and master keys were
    /// swapped would run under each other's node ID, with the wrong certificate and address.
    pub(crate) fn check_name(&self) -> Result<(), Error> {
        let (id, configured) = (self.node_id(), &self.config.node.name);
        match self.registry().node(id) {
            Some(record) if record.name != *configured => Err(rookery_state::storage::Error::Folder(format!(
                "the data folder {} belongs to node {} (ID {id}), but this node is configured as {configured}; check \
                 node.name and node.data",
                self.config.node.data.display(),
                record.name
            ))
            .into()),
            // A node that has just joined does not have the registry yet.
            Some(_) | None => Ok(()),
        }
    }
}

/// Records this startup in the data folder, for rollback detection (see `folder_age`). Fails if a peer has already
/// proved that the folder is an older copy.
fn begin_session(parts: &Parts) -> Result<Ages, Error> {
    let expected = parts.expected.as_ref();
    if let Some(why) = expected.map(|expected| &expected.refused).filter(|why| !why.is_empty()) {
        return Err(rookery_state::storage::Error::Folder(why.clone()).into());
    }
    let before = expected.and_then(|expected| expected.age.clone()).unwrap_or_default();
    let age = folder_age::next_session(before, rand::random());
    parts.sentinel.begin_session(age.clone())?;
    let (sentinel, on_fatal) = (parts.sentinel.clone(), parts.on_fatal.clone());
    let ages = Ages::load(parts.store.as_ref(), age, move |why| {
        // The process exits even if the sentinel cannot store the reason.
        if let Err(error) = sentinel.refuse(&why) {
            tracing::error!(%error, "failed to save the reason for rejecting this data folder");
        }
        on_fatal(why);
    })?;
    Ok(ages)
}

/// Checks that the store and the sentinel belong to the same node and data folder. This detects a store that was
/// swapped or rolled back.
fn check_folder(
    identity: &Identity,
    expected: Option<&rookery_proto::log::v1::Sentinel>,
) -> Result<(), Error> {
    let Some(expected) = expected else { return Ok(()) };
    let other_folder =
        !expected.incarnation.is_empty() && expected.incarnation != identity.incarnation.as_bytes();
    let other_node = expected.node_id != 0 && expected.node_id != identity.node_id.0;
    if !other_folder && !other_node {
        return Ok(());
    }
    Err(rookery_state::storage::Error::Folder(format!(
        "the store in the data folder belongs to node {}, but the log integrity files belong to node {}. Files from \
         different folders or points in time were mixed. Restore the whole folder, or remove the node from the \
         cluster and rejoin with an empty data folder",
        identity.node_id, expected.node_id
    ))
    .into())
}

fn passive_reason(forming: bool) -> String {
    let why = match forming {
        true => "waiting for the other nodes in the formation file",
        false => {
            "this node does not belong to a cluster: run `rookery bootstrap` on this machine to create one, or \
             `rookery join` to join one"
        }
    };
    why.to_owned()
}
