//! The Raft groups of a node. Only this crate and `rookery-raft` use openraft.
//!
//! The `cluster` group spans all nodes and holds the registry. Each database has a group of its own on the nodes listed
//! in its record. All groups of a node share one store and one channel to each peer. The databases share a committer,
//! so one fsync serves many of them. The cluster group has its own, and runs on the control thread.
//!
//! | file | content |
//! | --- | --- |
//! | `lifecycle`, `jobs` | starts and stops the groups; the background jobs of a member |
//! | `membership`, `duties` | forming, joining and leaving a cluster; reactions to registry changes |
//! | `placement` | adds, removes and replaces the nodes of databases |
//! | `proposals` | turns authorized commands into log entries, on this node or on the leader |
//! | `reads`, `queries` | database reads and queries, on this node or on a node that holds them |
//! | `replica_calls` | statistics, the transaction list and compaction of one replica |
//! | `operations` | advances long-running operations on the leader of their database |
//! | `leader_calls` | calls that only the leader of a group can serve |
//! | `own_commands` | commands that a node proposes on its own behalf |
//! | `audit` | reading the audit log, signing checkpoints, and recording denials |
//! | `freshness` | strict revocation: how old a registry may be, and which nodes a revocation waits for |
//! | `handover` | transfers leadership away from slow or isolated nodes |
//! | `disk_space` | full disks: which writes are refused, and which node leads instead |
//! | `peers`, `peer_calls` | the client side and the server side of calls between nodes |
//! | `groups` | starts, stops and deletes groups; idle groups, lost leaders, read indexes |
//! | `status` | the status of nodes and groups, for display |
//! | `error` | errors |
//!
//! **Invariant:** nothing enters a log without a [`Permit`](rookery_authz::Permit) for its author, and a forwarded
//! command contains the thumbprint of its author, never that of the node that forwards it.

#![forbid(unsafe_code)]

pub mod audit;
mod disk_space;
mod duties;
mod error;
mod freshness;
mod groups;
mod handover;
pub mod jobs;
mod leader_calls;
mod lifecycle;
pub mod limits;
mod membership;
mod operations;
mod own_commands;
mod peer_calls;
pub mod peers;
mod placement;
mod proposals;
mod queries;
mod reads;
mod replica_calls;
mod status;

use std::{
    sync::{Arc, OnceLock, Weak, atomic::AtomicI64},
    time::{Duration, Instant},
};

use arc_swap::ArcSwap;
use rookery_base::{
    clock::Clock,
    config::{Config, Formation},
    jobs::Jobs,
    names::{GroupId, NodeId, Thumbprint, Timestamp},
};
use rookery_cluster::{Cluster, Registry};
use rookery_pki::tls::{CurrentIdentity, TlsIdentity};
use rookery_raft::{channel::Channels, committer::Committer, identity::Identity};
use rookery_state::storage::Store;
use rookery_storage::{Level, Room, Sentinel};
use tokio::sync::watch;

pub use audit::denials::Denial;
pub use error::Error;
pub use groups::Group;
pub use peer_calls::Peers;
pub use queries::{ExportMessages, QueryMessages};

use self::{
    freshness::{Freshness, Promises},
    groups::Groups,
    peers::introductions::Introductions,
};

/// The dependencies of [`Consensus::start`].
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

/// This node's Raft groups, and the operations on them.
pub struct Consensus {
    config: Arc<Config>,
    formation: Option<Formation>,
    configured_cas: Vec<Vec<u8>>,
    store: Arc<dyn Store>,
    room: Arc<Room>,
    full_disks: disk_space::FullDisks,
    disk_claims: proposals::disk_claims::DiskClaims,
    backlogs: proposals::backlog::Backlogs,
    /// Held from the quorum check for removing a node until that removal has its response.
    node_removal: tokio::sync::Mutex<()>,
    /// Tracks which followers report slow lease renewals, so that this node can give up leadership of the cluster group
    /// if it cannot keep up.
    late_answers: handover::late_leaders::LateAnswers,
    last_appends: groups::lost_leaders::LastAppends,
    presence: groups::idle::Presence,
    ages: Arc<rookery_raft::folder_age::Ages>,
    tls: Arc<CurrentIdentity>,
    clock: Arc<dyn Clock>,
    identity: ArcSwap<Identity>,
    state: watch::Sender<State>,
    cluster: Arc<Cluster>,
    groups: Groups,
    queries: queries::Queries,
    replica_calls: replica_calls::ReplicaCalls,
    /// Writes the logs of all databases.
    committer: Arc<Committer>,
    /// Writes the log of the cluster group, which must not queue behind large entries.
    cluster_committer: Arc<Committer>,
    channels: OnceLock<Arc<Channels>>,
    local: OnceLock<Arc<dyn peers::node_calls::Local>>,
    freshness: Freshness,
    promises: Promises,
    sentinel: Arc<Sentinel>,
    on_fatal: Arc<dyn Fn(String) + Send + Sync>,
    registry_changes: watch::Sender<u64>,
    audit_changes: watch::Sender<u64>,
    denials: audit::denials::Denials,
    ineffective: proposals::ineffective::IneffectiveCommands,
    /// The last audit log checkpoint that is stored in the sentinel.
    noted_checkpoint: parking_lot::Mutex<Option<audit::SavedCheckpoint>>,
    introductions: Introductions,
    /// The members whose new peer addresses are not in the registry yet.
    moves: parking_lot::Mutex<std::collections::BTreeMap<NodeId, peers::dialling::Move>>,
    /// Nodes that this leader added as learners and will promote to voters.
    taking_in: parking_lot::Mutex<std::collections::BTreeSet<NodeId>>,
    /// Serializes attempts to bootstrap or join a cluster.
    becoming: tokio::sync::Mutex<()>,
    last_stamp: AtomicI64,
    /// The clocks of the members, from which the leader computes the cluster time.
    cluster_time: freshness::cluster_time::ClusterTime,
    jobs: Jobs,
    this: Weak<Self>,
}

/// A fresh registry and the current time, for authorizing a call.
pub struct Fresh {
    /// The registry.
    pub registry: Arc<Registry>,
    /// The cluster time, as announced by the leader.
    pub at: Timestamp,
}

impl Consensus {
    /// Returns a watch channel with this node's state in its cluster.
    #[must_use]
    pub fn state(&self) -> watch::Receiver<State> {
        self.state.subscribe()
    }

    /// Returns this node's registry, which may be stale. For display only: authorization uses [`Consensus::fresh`].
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
        self.freshness.is_fresh(self.clock.boot())
    }

    /// Returns the registry for authorizing a call. It is at least as new as every acknowledged revocation.
    ///
    /// # Errors
    /// [`Error::NotMember`] if this node does not belong to a cluster; [`Error::Stale`] or [`Error::StaleOnFullDisk`]
    /// if the registry was not confirmed in time.
    pub async fn fresh(&self, deadline: Instant) -> Result<Fresh, Error> {
        if let State::Passive(why) = &*self.state.borrow() {
            return Err(Error::NotMember(why.clone()));
        }
        // Futures that are rarely awaited are boxed, here and below, so that they do not enlarge every call's future.
        if self.lease().is_zero() {
            Box::pin(self.renew_freshness()).await?;
            return Ok(self.fresh_now());
        }
        if !self.is_fresh() {
            Box::pin(self.wait_fresh(deadline)).await?;
        }
        Ok(self.fresh_now())
    }

    /// **Invariant:** check freshness before loading the registry, so that the loaded registry is at least as new as
    /// the one that was checked.
    fn fresh_now(&self) -> Fresh {
        let registry = self.cluster.registry();
        Fresh { registry, at: self.freshness.leader_wall(self.clock.boot()) }
    }

    /// Returns the cluster time, which determines when certificates and tokens expire. Only valid while this node leads
    /// the cluster group.
    fn time_as_leader(&self) -> freshness::cluster_time::Moment {
        let mut moment = self.agreed_time();
        moment.time = self.apply_time_floor(moment.time);
        moment
    }

    /// Same as [`Self::time_as_leader`], but without the floor. Each node applies that itself.
    fn agreed_time(&self) -> freshness::cluster_time::Moment {
        let group = self.groups.find(GroupId::CLUSTER);
        let voters = group.map_or(usize::MAX, |group| group.raft.voter_ids().count());
        self.cluster_time.now(self.clock.wall(), self.clock.boot(), voters)
    }

    /// Returns the result of [`Self::agreed_time`] if the leader is ready to announce it to other nodes.
    ///
    /// # Errors
    /// [`Error::Stale`] for a short time after a full cluster restart, while the time may depend on a single wrong
    /// clock.
    fn time_to_announce(&self) -> Result<freshness::cluster_time::Moment, Error> {
        let moment = self.agreed_time();
        let may_announce = self.cluster_time.may_announce(moment, self.clock.boot());
        may_announce.then_some(moment).ok_or(Error::Stale)
    }

    /// Returns this node's estimate of the cluster time, even if the registry is stale. Until a leader first responds,
    /// the result is close to the Unix epoch.
    #[must_use]
    pub fn leader_time(&self) -> Timestamp {
        self.freshness.leader_wall(self.clock.boot())
    }

    async fn wait_fresh(&self, deadline: Instant) -> Result<(), Error> {
        let mut renewals = self.freshness.subscribe();
        let deadline = deadline.min(Instant::now() + limits::FRESHNESS_WAIT);
        self.freshness.wanted.notify_one();
        let waited = async {
            while !self.is_fresh() {
                if renewals.changed().await.is_err() {
                    return;
                }
            }
        };
        tokio::time::timeout_at(deadline.into(), waited).await.map_err(|_| {
            match self.room.level() {
                Level::None => Error::StaleOnFullDisk,
                Level::Low | Level::Enough => Error::Stale,
            }
        })
    }

    /// Returns the lease duration: how long a registry stays fresh after the leader confirms it.
    fn lease(&self) -> Duration {
        Duration::from_millis(self.config.authorization.freshness_ms)
    }

    /// Returns a strong reference to this value for tasks, or `None` while it is being dropped.
    fn arc(&self) -> Option<Arc<Self>> {
        self.this.upgrade()
    }
}
