//! The Raft groups that run on this node.

pub(super) mod idle;
mod lag;
pub(super) mod lost_leaders;
pub(super) mod machines;
mod read_index;
pub(crate) mod routing;
mod scrub;
#[cfg(feature = "testing")]
mod testing;
pub(super) mod voters;

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64},
    },
    time::Duration,
};

use openraft::async_runtime::WatchReceiver as _;
use parking_lot::RwLock;
use rookery_authz::Permit;
use rookery_base::{
    jobs::ShutdownPolicy,
    names::{GroupId, NodeId},
};
use rookery_cluster::Layout;
use rookery_raft::{
    applied::GroupState,
    committer::Committer,
    confirmations::Confirmations,
    fence::Fence,
    handle::{self, Raft},
    lease::ReadLease,
    log_compaction,
    log_store::LogStore,
    network::{CommitNotices, GroupNetwork},
    state_machine::{Machine, StateMachine},
    state_size,
    types::{GroupQuota, Metrics},
};
use tokio::time::Instant;

use self::{idle::Rest, read_index::ReadRounds};
use crate::{Error, LocalNode, Peers, error::stopped};

/// A Raft group on this node.
pub(crate) struct Group {
    /// The group ID.
    pub(crate) id: GroupId,
    /// The openraft handle.
    pub(crate) raft: Raft,
    /// The applied state and its position.
    pub(crate) state: Arc<GroupState>,
    /// Applies the commands of this group.
    pub(super) machine: Arc<dyn Machine>,
    /// Linearizable reads of this group.
    pub(crate) reads: ReadRounds,
    /// The read lease of a database. The cluster group has no read lease.
    pub(crate) lease: Option<Arc<ReadLease>>,
    /// The quorum rounds of this node as the leader.
    confirmations: Arc<Confirmations>,
    /// Flushes delayed commit notices while this node is the leader.
    pub(crate) notices: CommitNotices,
    /// Whether the timers are stopped because the database is idle.
    pub(super) rest: Rest,
    /// The part of the free disk space that this group can still claim.
    pub(super) disk_quota: GroupQuota,
    /// The fence of the database when this replica was started.
    pub(super) fence: Fence,
    /// The highest index that this replica did not apply in time for a read (see [`lag`]).
    missed_index: AtomicU64,
    /// The followers that are receiving a snapshot from this node.
    pub(super) transfers: log_compaction::SnapshotTransfers,
    /// The last term in which this node began to transfer its leadership.
    yielded_term: AtomicU64,
    /// Whether this node may still pass on the leadership of a new database (see `replicas::first_leader`).
    pub(super) is_founding: AtomicBool,
}

impl Group {
    /// Returns the group's leader, as far as this node knows.
    #[must_use]
    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.raft.metrics().borrow_watched().current_leader.map(NodeId)
    }

    /// Returns whether this node leads the group, as far as it knows.
    #[must_use]
    pub(crate) fn is_leader(&self) -> bool {
        self.raft.is_leader()
    }

    /// Returns a copy of the Raft metrics.
    pub(super) fn metrics(&self) -> Metrics {
        self.raft.metrics().borrow_watched().clone()
    }

    /// Returns whether this replica may start elections (see [`fence`]).
    pub(super) fn may_campaign(&self) -> bool {
        self.fence.is_reached(self.raft.metrics().borrow_watched().last_log_index)
    }

    /// Fails if the replica is being destroyed. The client then retries, and another replica serves it.
    pub(super) fn check_not_retired(&self) -> Result<(), Error> {
        if self.state.is_retired() { Err(Error::NotLeader) } else { Ok(()) }
    }

    /// Waits until this node has applied `index`.
    ///
    /// # Errors
    /// [`Error::Timeout`] if the deadline expires; [`Error::Stopped`] if the group has stopped.
    pub(crate) async fn wait_applied(&self, index: u64, deadline: Instant) -> Result<(), Error> {
        if self.state.applied().0 >= index {
            return Ok(());
        }
        let mut applied = self.state.subscribe();
        let waited = tokio::time::timeout_at(
            deadline,
            applied.wait_for(|state| state.index >= index || self.state.is_retired()),
        );
        match waited.await {
            Err(_) => Err(Error::Timeout),
            Ok(Err(_)) => Err(Error::Stopped("the group was shut down".to_owned())),
            Ok(Ok(_)) => self.check_not_retired(),
        }
    }
}

/// Returns the members in a replica's latest membership entry.
pub(super) fn layout_of(metrics: &Metrics) -> Layout {
    let membership = &metrics.membership_config;
    let nodes = membership.nodes().map(|(id, _)| *id).collect();
    Layout { nodes, voters: membership.voter_ids().collect() }
}

/// The groups running on this node, by ID.
pub struct Groups {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) running: RwLock<BTreeMap<GroupId, Arc<Group>>>,
    /// For databases without a local replica: the node that accepted the last forwarded write, and when.
    leader_hints: RwLock<BTreeMap<GroupId, (NodeId, Instant)>>,
    /// Writes the logs of all databases.
    pub(crate) committer: Arc<Committer>,
    /// Writes the log of the cluster group, which must not queue behind large entries.
    pub(crate) cluster_committer: Arc<Committer>,
}

impl Groups {
    pub(crate) fn new(peers: &Arc<Peers>) -> Result<Arc<Self>, Error> {
        let local = &peers.local;
        let start_committer = || {
            let on_fatal = local.on_fatal.clone();
            Committer::start(local.store.clone(), local.sentinel.clone(), move |why| on_fatal(why))
                .map_err(stopped)
        };
        Ok(Arc::new(Self {
            local: local.clone(),
            peers: peers.clone(),
            running: RwLock::default(),
            leader_hints: RwLock::default(),
            committer: start_committer()?,
            cluster_committer: start_committer()?,
        }))
    }

    /// Returns a running group.
    pub(crate) fn find(&self, id: GroupId) -> Option<Arc<Group>> {
        self.running.read().get(&id).cloned()
    }

    /// Returns all running groups, the cluster group first.
    pub(crate) fn all(&self) -> Vec<Arc<Group>> {
        self.running.read().values().cloned().collect()
    }

    /// Returns a group that runs on this node.
    ///
    /// # Errors
    /// [`Error::NotMember`] if `id` is the cluster group and this node is passive; otherwise [`Error::NotLeader`] if
    /// the group does not run on this node.
    pub(crate) fn group(&self, id: GroupId) -> Result<Arc<Group>, Error> {
        self.find(id).ok_or_else(|| match (id, &*self.local.state.borrow()) {
            (GroupId::CLUSTER, super::State::Passive(why)) => Error::NotMember(why.clone()),
            _ => Error::NotLeader,
        })
    }

    /// Starts the cluster group of a member.
    pub(crate) async fn start_cluster_group(self: &Arc<Self>) -> Result<Arc<Group>, Error> {
        let machine = machines::ClusterMachine(self.local.clone());
        self.start_group(GroupId::CLUSTER, Arc::new(machine), Fence::default()).await
    }

    pub(crate) async fn start_group(
        self: &Arc<Self>,
        id: GroupId,
        machine: Arc<dyn Machine>,
        fence: Fence,
    ) -> Result<Arc<Group>, Error> {
        if let Some(running) = self.find(id) {
            return Ok(running);
        }
        if !self.local.store.has_key(id) {
            self.local.store.create_key(id)?;
        }
        let state = GroupState::open(self.local.store.clone(), id).map_err(stopped)?;
        machine.reload(self.local.store.as_ref(), state.space()).map_err(stopped)?;
        let state_machine = StateMachine::new(state.clone(), machine.clone()).map_err(stopped)?;
        let sizes = state_machine.log_sizes();
        let (committer, runtime) = match id {
            GroupId::CLUSTER => (&self.cluster_committer, rookery_base::cpu::control()),
            _ => (&self.committer, tokio::runtime::Handle::current()),
        };
        let log =
            LogStore::open(self.local.store.clone(), id, committer.clone()).map_err(stopped)?;
        let position = log.position();
        self.local.sentinel.check(id, position.last_log_id.as_ref(), position.vote.as_ref())?;
        let sent = log_compaction::SnapshotTransfers::default();
        let lease = id
            .database()
            .map(|_| ReadLease::new(self.local.clock.clone(), position.vote.is_some()));
        let network =
            GroupNetwork::new(self.peers.channels()?, id, sent.clone()).with_lease(lease.clone());
        let (notices, confirmations) = (network.notices(), network.confirmations());
        let may_campaign = fence.is_reached(position.last_log_id.as_ref().map(|last| last.index));
        let config = self.raft_config(id, may_campaign).map_err(stopped)?;
        let raft =
            handle::spawn(&runtime, self.local.node_id(), config, network, log, state_machine);
        let raft = raft.await.map_err(stopped)?.map_err(stopped)?;
        let times = &self.local.config.raft;
        let policy = log_compaction::Policy {
            kept: (times.snapshot_after_entries / 2).max(16),
            snapshot_after_mib: times.snapshot_after_mib,
            hold: Duration::from_millis(times.hold_entries_ms),
        };
        let size = state_size::StateSize::of(&state, rookery_database::state_bytes);
        let transfers = sent.clone();
        let purging = log_compaction::keep_purged(
            raft.clone(),
            policy,
            size,
            sizes,
            sent,
            self.local.room.clone(),
        );
        self.local.jobs.spawn("log compaction", ShutdownPolicy::Drop, purging);
        let this = Arc::downgrade(self);
        let reads = ReadRounds::start(move || {
            let this = this.clone();
            async move {
                let groups = this
                    .upgrade()
                    .ok_or_else(|| Error::Stopped("the node is stopping".to_owned()))?;
                groups.ask_read_index(id).await
            }
        });
        let rest = Rest::default();
        let disk_quota = GroupQuota::default();
        let group = Arc::new(Group {
            id,
            raft,
            state,
            machine,
            reads,
            lease,
            confirmations,
            notices,
            rest,
            disk_quota,
            fence,
            missed_index: AtomicU64::new(0),
            transfers,
            yielded_term: AtomicU64::new(0),
            is_founding: AtomicBool::new(false),
        });
        self.running.write().insert(id, group.clone());
        Ok(group)
    }

    fn raft_config(
        &self,
        id: GroupId,
        enable_elect: bool,
    ) -> Result<Arc<openraft::Config>, openraft::ConfigError> {
        let times = &self.local.config.raft;
        let config = openraft::Config {
            cluster_name: format!("{}/{id}", self.local.identity().cluster_id),
            heartbeat_interval: times.heartbeat_ms,
            election_timeout_min: times.election_timeout_min_ms,
            election_timeout_max: times.election_timeout_max_ms,
            install_snapshot_timeout: 60_000,
            max_payload_entries: 512,
            // While this queue is full, openraft neither sends heartbeats nor votes.
            state_machine_channel_size: Some(crate::limits::APPLY_QUEUE_MAX),
            snapshot_policy: openraft::SnapshotPolicy::LogsSinceLast(times.snapshot_after_entries),
            // Disable openraft's automatic purging. `log_compaction` decides what to purge.
            max_in_snapshot_log_to_keep: u64::MAX,
            replication_lag_threshold: times.snapshot_after_entries.max(1_000),
            enable_elect,
            enable_pre_vote: Some(true),
            // After a restart, a former leader must be elected again. If it were restored as the leader of its old
            // term, it would not know what was committed, and would serve stale reads. Entries that it sent before they
            // were on its own disk would be lost, and it would reuse their log IDs.
            enable_leader_restore: Some(false),
            ..openraft::Config::default()
        };
        Ok(Arc::new(config.validate()?))
    }

    /// Stops the node if a group has failed, because of a storage error or an entry that cannot be applied.
    pub(crate) fn watch_groups(&self) {
        for group in self.all() {
            let metrics = group.raft.metrics();
            let state = metrics.borrow_watched().running_state.clone();
            if let Err(fatal) = state
                && !self.local.jobs.is_ending()
                && self.find(group.id).is_some()
            {
                (self.local.on_fatal)(format!("group {} stopped: {fatal}", group.id));
            }
        }
    }

    /// Returns the unused join tokens, including expired ones.
    ///
    /// # Errors
    /// An availability error such as [`Error::NoLeader`] if the cluster is unavailable; [`Error::Storage`] if the state
    /// cannot be read.
    pub async fn join_tokens(
        &self,
        _permit: &Permit,
        deadline: Instant,
    ) -> Result<Vec<rookery_proto::log::v1::JoinTokenRecord>, Error> {
        self.linearize_cluster(deadline).await?;
        let group = self.group(GroupId::CLUSTER)?;
        Ok(group.state.read(rookery_cluster::join_tokens)?)
    }

    /// Returns up to `count` decisions of the observer whose sequence number is at most `newest`, newest first.
    ///
    /// # Errors
    /// Same as for [`Self::join_tokens`].
    pub async fn observer_decisions(
        &self,
        _permit: &Permit,
        newest: u64,
        count: usize,
        deadline: Instant,
    ) -> Result<Vec<rookery_proto::log::v1::DecisionRecord>, Error> {
        self.linearize_cluster(deadline).await?;
        rookery_base::cpu::heavy_step().await;
        let (read, space) = self.group(GroupId::CLUSTER)?.state.view();
        Ok(rookery_cluster::list_decisions(&*read, space, newest, count)?)
    }

    /// Returns whether this node leads the cluster group, as far as it knows.
    #[must_use]
    pub fn leads_cluster(&self) -> bool {
        self.find(GroupId::CLUSTER).is_some_and(|group| group.is_leader())
    }
}
