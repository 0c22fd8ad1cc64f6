//! This node's Raft groups. The registry determines which groups are started, stopped and deleted.

mod first_leader;
pub(super) mod idle;
mod lag;
pub(super) mod lost_leaders;
mod read_index;
mod scrub;

use std::{
    collections::BTreeMap,
    ops::Bound,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use openraft::{ReadPolicy, async_runtime::WatchReceiver as _};
use parking_lot::RwLock;
use rookery_base::{
    fault_point,
    jobs::ShutdownPolicy,
    names::{DatabaseId, GroupId, NodeId},
};
use rookery_cluster::{Layout, Placement as _, Registry};
use rookery_proto::{Reason, log::v1::command::Command};
use rookery_raft::{
    applied::{AppliedState, GroupState},
    fence::Fence,
    handle::{self, Raft},
    identity::NODE_SPACE,
    log_compaction,
    log_store::LogStore,
    network::{CommitNotices, GroupNetwork},
    state_machine::{Machine, MachineError, StateMachine},
    state_size,
    types::{GroupQuota, Member, Metrics},
};
use rookery_state::{
    results,
    storage::{Batch, ControlFlow, Durability, Overlay, Read, Space},
};
use tokio::sync::watch;

use self::{idle::Rest, read_index::ReadRounds};
use super::{Consensus, Error};
use crate::peers::members::member;

/// Key prefix of the markers for databases whose data this node holds.
const MARKER: &[u8] = b"group/";
/// The value of a marker while its replica is being destroyed.
const DESTROYING: &[u8] = b"destroying";

/// A Raft group on this node.
pub struct Group {
    /// The group ID.
    pub id: GroupId,
    /// The openraft handle.
    pub raft: Raft,
    /// The applied state and its position.
    pub state: Arc<GroupState>,
    /// Applies the commands of this group.
    pub(super) machine: Arc<dyn Machine>,
    /// Linearizable reads of this group.
    pub reads: ReadRounds,
    /// Flushes delayed commit notices while this node is the leader.
    pub notices: CommitNotices,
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
    /// Whether this node may still pass on the leadership of a new database (see [`first_leader`]).
    is_founding: AtomicBool,
}

impl Group {
    /// Returns the group's leader, as far as this node knows.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        self.raft.metrics().borrow_watched().current_leader.map(NodeId)
    }

    /// Returns whether this node leads the group, as far as it knows.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.raft.is_leader()
    }

    /// Returns a copy of the Raft metrics.
    pub(super) fn metrics(&self) -> Metrics {
        self.raft.metrics().borrow_watched().clone()
    }

    /// Returns whether this replica may start elections (see [`fence`]).
    fn may_campaign(&self) -> bool {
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
    pub async fn wait_applied(&self, index: u64, deadline: Instant) -> Result<(), Error> {
        if self.state.applied().0 >= index {
            return Ok(());
        }
        let mut applied = self.state.subscribe();
        let waited = tokio::time::timeout_at(
            deadline.into(),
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
#[derive(Default)]
pub(crate) struct Groups {
    running: RwLock<BTreeMap<GroupId, Arc<Group>>>,
    /// For databases without a local replica: the node that accepted the last forwarded write, and when.
    leader_hints: RwLock<BTreeMap<GroupId, (NodeId, Instant)>>,
}

impl Groups {
    /// Returns a running group.
    pub(crate) fn find(&self, id: GroupId) -> Option<Arc<Group>> {
        self.running.read().get(&id).cloned()
    }

    /// Returns all running groups, the cluster group first.
    pub(crate) fn all(&self) -> Vec<Arc<Group>> {
        self.running.read().values().cloned().collect()
    }

    fn insert(&self, group: Arc<Group>) {
        self.running.write().insert(group.id, group);
    }

    /// Returns the node that recently accepted a write for a database.
    pub(super) fn leader_hint(&self, id: GroupId) -> Option<NodeId> {
        let (node, at) = *self.leader_hints.read().get(&id)?;
        (at.elapsed() < crate::limits::LEADER_HINT_LIFE).then_some(node)
    }

    /// Records whether a node accepted a forwarded write.
    pub(super) fn note_forwarded(&self, id: GroupId, node: NodeId, accepted: bool) {
        let mut hints = self.leader_hints.write();
        hints.retain(|group, (hint, at)| {
            (*group, *hint) != (id, node) && at.elapsed() < crate::limits::LEADER_HINT_LIFE
        });
        if accepted {
            hints.insert(id, (node, Instant::now()));
        }
    }
}

/// The state machine of a database group.
#[derive(Default)]
struct DatabaseMachine {
    amplifies_puts: AtomicBool,
}

impl Machine for DatabaseMachine {
    fn apply(
        &self,
        index: u64,
        command: &rookery_proto::log::v1::Command,
        state: &mut Overlay<'_>,
    ) -> Result<rookery_proto::log::v1::Applied, MachineError> {
        fault_point!("database-apply-before").map_err(rookery_state::storage::Error::file)?;
        let failed = |error| machine_error(index, error);
        let applied = rookery_database::apply(index, command, state).map_err(failed)?;
        // Writes cannot change the settings.
        if !matches!(&command.command, Some(Command::Database(it)) if it.command.is_none()) {
            let amplifies = rookery_database::amplifies_puts(state).map_err(failed)?;
            self.amplifies_puts.store(amplifies, Ordering::Relaxed);
        }
        Ok(applied)
    }

    fn publish(&self) {}

    fn reload(&self, read: &dyn Read, space: Space) -> Result<(), MachineError> {
        let amplifies =
            rookery_database::amplifies_puts(&mut Overlay::new(read, space, <_>::default()))
                .map_err(|error| machine_error(0, error))?;
        self.amplifies_puts.store(amplifies, Ordering::Relaxed);
        Ok(())
    }

    fn amplifies_puts(&self) -> bool {
        self.amplifies_puts.load(Ordering::Relaxed)
    }
}

fn machine_error(index: u64, error: results::Error) -> MachineError {
    if let results::Error::Storage(error) = error {
        return MachineError::Storage(error);
    }
    MachineError::Entry { index, why: error.to_string() }
}

/// The state machine of the cluster group. It publishes the registry.
struct ClusterMachine {
    consensus: std::sync::Weak<Consensus>,
    cluster: Arc<rookery_cluster::Cluster>,
}

impl ClusterMachine {
    fn announce(&self) {
        if let Some(consensus) = self.consensus.upgrade() {
            consensus.registry_changes.send_replace(self.cluster.registry().revision);
        }
    }

    /// Notifies audit log subscribers.
    fn announce_audit(&self) {
        let Some(consensus) = self.consensus.upgrade() else { return };
        let sequence = self.cluster.audit_sequence();
        consensus
            .audit_changes
            .send_if_modified(|known| std::mem::replace(known, sequence) != sequence);
    }
}

impl Machine for ClusterMachine {
    fn apply(
        &self,
        index: u64,
        command: &rookery_proto::log::v1::Command,
        state: &mut Overlay<'_>,
    ) -> Result<rookery_proto::log::v1::Applied, MachineError> {
        self.cluster.apply(index, command, state).map_err(|error| machine_error(index, error))
    }

    fn publish(&self) {
        let before = self.cluster.registry().revision;
        if self.cluster.publish().revision != before {
            self.announce();
        }
        self.announce_audit();
    }

    fn reload(&self, read: &dyn Read, space: Space) -> Result<(), MachineError> {
        self.cluster.reload(read, space).map_err(|error| machine_error(0, error))?;
        self.announce();
        self.announce_audit();
        Ok(())
    }
}

impl Consensus {
    /// Returns a group that runs on this node.
    ///
    /// # Errors
    /// [`Error::NotMember`] if `id` is the cluster group and this node is passive; otherwise [`Error::NotLeader`] if
    /// the group does not run on this node.
    pub fn group(&self, id: GroupId) -> Result<Arc<Group>, Error> {
        self.groups.find(id).ok_or_else(|| match (id, &*self.state.borrow()) {
            (GroupId::CLUSTER, super::State::Passive(why)) => Error::NotMember(why.clone()),
            _ => Error::NotLeader,
        })
    }

    /// Returns this node's replica if clients may use it. A replica that is joining or leaving may be empty or cut off
    /// from the log.
    pub(super) fn serving_group(&self, id: GroupId) -> Option<Arc<Group>> {
        let group = self.groups.find(id)?;
        let Some(database) = id.database() else { return Some(group) };
        let serves = self.registry().database_by_id(database)?.is_served_by(self.node_id().0);
        (serves || group.is_leader()).then_some(group)
    }

    /// Returns the applied position of this node's replica of a database. Returns `None` if the node has no replica, or
    /// if the replica is behind or its disk is full.
    pub fn watch_replica(&self, database: DatabaseId) -> Option<watch::Receiver<AppliedState>> {
        let group = self.serving_group(database.into())?;
        (!self.is_full() && !group.is_behind()).then(|| group.state.subscribe())
    }

    /// Starts the cluster group of a member.
    pub(super) async fn start_cluster_group(&self) -> Result<Arc<Group>, Error> {
        let machine =
            ClusterMachine { consensus: self.this.clone(), cluster: self.cluster.clone() };
        self.start_group(GroupId::CLUSTER, Arc::new(machine), Fence::default()).await
    }

    async fn start_group(
        &self,
        id: GroupId,
        machine: Arc<dyn Machine>,
        fence: Fence,
    ) -> Result<Arc<Group>, Error> {
        if let Some(running) = self.groups.find(id) {
            return Ok(running);
        }
        if !self.store.has_key(id) {
            self.store.create_key(id)?;
        }
        let stopped = |e: &dyn std::fmt::Display| Error::Stopped(e.to_string());
        let state = GroupState::open(self.store.clone(), id).map_err(|e| stopped(&e))?;
        machine.reload(self.store.as_ref(), state.space()).map_err(|e| stopped(&e))?;
        let state_machine =
            StateMachine::new(state.clone(), machine.clone()).map_err(|e| stopped(&e))?;
        let sizes = state_machine.log_sizes();
        let (committer, runtime) = match id {
            GroupId::CLUSTER => (&self.cluster_committer, rookery_base::cpu::control()),
            _ => (&self.committer, tokio::runtime::Handle::current()),
        };
        let log =
            LogStore::open(self.store.clone(), id, committer.clone()).map_err(|e| stopped(&e))?;
        let position = log.position();
        self.sentinel.check(id, position.last_log_id.as_ref(), position.vote.as_ref())?;
        let sent = log_compaction::SnapshotTransfers::default();
        let network = GroupNetwork::new(self.channels()?, id, sent.clone());
        let notices = network.notices();
        let may_campaign = fence.is_reached(position.last_log_id.as_ref().map(|last| last.index));
        let config = self.raft_config(id, may_campaign).map_err(|e| stopped(&e))?;
        let raft = handle::spawn(&runtime, self.node_id(), config, network, log, state_machine);
        let raft = raft.await.map_err(|e| stopped(&e))?.map_err(|e| stopped(&e))?;
        let times = &self.config.raft;
        let policy = log_compaction::Policy {
            kept: (times.snapshot_after_entries / 2).max(16),
            snapshot_after_mib: times.snapshot_after_mib,
            hold: Duration::from_millis(times.hold_entries_ms),
        };
        let size = state_size::StateSize::of(&state, rookery_database::state_bytes);
        let transfers = sent.clone();
        let purging =
            log_compaction::keep_purged(raft.clone(), policy, size, sizes, sent, self.room.clone());
        self.jobs.spawn("log compaction", ShutdownPolicy::Drop, purging);
        let this = self.this.clone();
        let reads = ReadRounds::start(move || {
            let this = this.clone();
            async move {
                let consensus = this
                    .upgrade()
                    .ok_or_else(|| Error::Stopped("the node is stopping".to_owned()))?;
                consensus.ask_read_index(id).await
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
            notices,
            rest,
            disk_quota,
            fence,
            missed_index: AtomicU64::new(0),
            transfers,
            is_founding: AtomicBool::new(false),
        });
        self.groups.insert(group.clone());
        Ok(group)
    }

    fn raft_config(
        &self,
        id: GroupId,
        enable_elect: bool,
    ) -> Result<Arc<openraft::Config>, openraft::ConfigError> {
        let times = &self.config.raft;
        let config = openraft::Config {
            cluster_name: format!("{}/{id}", self.identity().cluster_id),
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

    /// Starts the database groups that this node should hold according to the registry. Stops the others, and
    /// destroys their keys and data.
    pub(super) async fn reconcile_groups(&self) -> Result<(), Error> {
        let registry = self.registry();
        if !registry.is_formed() {
            return Ok(());
        }
        let me = self.node_id();
        let held = self.held_databases()?;
        for (id, is_destroying) in &held {
            if *is_destroying {
                self.destroy_replica(*id)?; // A crash interrupted this.
            }
        }
        let wanted = registry.databases().filter(|record| record.is_held_by(me.0));
        let wanted: Vec<DatabaseId> = wanted.map(|record| DatabaseId(record.id)).collect();
        for id in wanted {
            if let Some(group) = self.groups.find(id.into()) {
                if group.may_campaign() {
                    group.raft.runtime_config().elect(true);
                }
            } else if let Err(error) = self.start_database(&registry, id).await {
                self.not_started(id, &error);
            }
        }
        for (id, is_destroying) in held {
            if is_destroying || !self.is_surplus(id) {
                continue;
            }
            // A node that is replaying the cluster log may see a removal after which it was added again.
            let deadline = Instant::now() + crate::limits::GROUP_STEP_INTERVAL;
            if registry.was_deleted(id) || self.fresh(deadline).await.is_ok() {
                self.drop_database(id).await?;
            }
        }
        Ok(())
    }

    /// Returns whether a database was deleted or has moved off this node. A node that was removed from the cluster
    /// keeps its data.
    fn is_surplus(&self, id: DatabaseId) -> bool {
        let (registry, me) = (self.registry(), self.node_id());
        let has_moved = registry.database_by_id(id).is_some_and(|record| !record.is_held_by(me.0));
        registry.was_deleted(id) || (has_moved && registry.node(me).is_some())
    }

    /// Reports that a database cannot be started. A storage error stops the node, because it affects the whole node,
    /// and retries could hide it.
    fn not_started(&self, database: DatabaseId, error: &Error) {
        let storage = matches!(error, Error::Storage(_) | Error::Stopped(_));
        if storage && !self.jobs.is_ending() {
            (self.on_fatal)(format!("database {database} cannot be started: {error}"));
        } else {
            tracing::error!(%database, %error, "a database cannot be started on this node");
        }
    }

    async fn start_database(&self, registry: &Registry, id: DatabaseId) -> Result<(), Error> {
        let Some(record) = registry.database_by_id(id) else { return Ok(()) };
        let mut marker = Batch::default();
        marker.put(NODE_SPACE, marker_key(id), Vec::new());
        self.store.write(marker, Durability::Synced)?;
        let fence = Fence::new(record.fence);
        let group =
            self.start_group(id.into(), Arc::new(DatabaseMachine::default()), fence).await?;
        self.start_due_task(group.id);
        self.start_operations_task(group.id);
        // Every founding node initializes the group with the same voters, even if one of them has already been removed
        // from the cluster. The remaining voters form a majority, and their leader then drops the removed node from the
        // group. If the voter sets differed, a founding node could become the leader of a separate, empty group.
        // openraft rejects this call if the group already has a log. A fence proves that the group exists, and a
        // founding node with an empty log may then be one that was removed and added again.
        if record.fence.is_some() || !record.founding_node_ids.contains(&self.node_id().0) {
            return Ok(());
        }
        let members: BTreeMap<u64, Member> = record
            .founding_node_ids
            .iter()
            .filter_map(|id| Some((*id, member(registry.node_or_removed(NodeId(*id))?))))
            .collect();
        let initialized = group.raft.initialize(members).await;
        match initialized {
            Ok(()) => {
                tracing::info!(database = %id, "starting database group");
                self.spread_leader(group, &record.founding_node_ids);
            }
            Err(openraft::errors::RaftError::APIError(_)) => {}
            Err(openraft::errors::RaftError::Fatal(e)) => {
                return Err(Error::Stopped(e.to_string()));
            }
        }
        Ok(())
    }

    async fn drop_database(&self, id: DatabaseId) -> Result<(), Error> {
        // Decide under the lock: once this node has confirmed that it was added again, no append may reach a replica
        // that is then destroyed.
        let running = {
            let mut groups = self.groups.running.write();
            if !self.is_surplus(id) {
                return Ok(());
            }
            groups.remove(&GroupId::from(id))
        };
        if let Some(running) = running {
            handle::shut_down(running.id, running.raft.clone()).await;
            running.state.retire();
            // openraft does not wait for its state machine, which would fail without the group's key. It skips its
            // backlog now, but the current run can take long on a busy node.
            while Arc::strong_count(&running.machine) > 1 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            // Readers discard their results from now on, so they are only given a moment.
            let patience = Instant::now() + Duration::from_secs(5);
            while Arc::strong_count(&running.state) > 1 && Instant::now() < patience {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        }
        // Also wait for the entries and votes that openraft queued before it stopped. It does not queue new ones.
        self.committer.drained().await.map_err(|error| Error::Stopped(error.to_string()))?;
        self.destroy_replica(id)
    }

    fn destroy_replica(&self, id: DatabaseId) -> Result<(), Error> {
        let group = GroupId::from(id);
        // This synced write also persists the database's removal from the registry, which was an earlier, unsynced
        // write to the same write-ahead log. Otherwise a power failure could undo the deletion after the key is
        // destroyed, and the node would restart with a database that it cannot open.
        let mut marker = Batch::default();
        marker.put(NODE_SPACE, marker_key(id), DESTROYING.to_vec());
        self.store.write(marker, Durability::Synced)?;
        tracing::info!(database = %id, "shredding the local replica of a database");
        // Destroy the key first: then the database is unreadable, even if a crash prevents the deletion of its records.
        self.sentinel.forget(group)?;
        self.store.destroy_key(group)?;
        self.store.clear_group(group)?;
        let mut marker = Batch::default();
        marker.delete(NODE_SPACE, marker_key(id));
        self.store.write(marker, Durability::Synced)?;
        Ok(())
    }

    /// Returns the databases with data on this node, and whether each is being destroyed.
    fn held_databases(&self) -> Result<Vec<(DatabaseId, bool)>, Error> {
        let mut held = Vec::new();
        let end = [MARKER, &[0xff; 9]].concat();
        self.store.scan(NODE_SPACE, MARKER, Bound::Excluded(&end), &mut |key, value| {
            if let Some(id) = key.strip_prefix(MARKER).and_then(|rest| rest.try_into().ok()) {
                held.push((DatabaseId(u64::from_be_bytes(id)), value[..] == *DESTROYING));
            }
            ControlFlow::Continue(())
        })?;
        Ok(held)
    }

    /// Runs `work` on a database, and cancels it if the database is deleted in the meantime, because a deleted group
    /// no longer responds.
    pub(super) async fn cancel_if_deleted<T>(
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

    /// Returns a read index: from openraft if this node leads the group, otherwise from the leader.
    async fn ask_read_index(&self, id: GroupId) -> Result<u64, Error> {
        let group = self.group(id)?;
        match group.leader() {
            Some(leader) if leader == self.node_id() => self.lead_read_index(&group).await,
            Some(leader) => self.remote_read_index(id, leader).await,
            None => Err(Error::NoLeader),
        }
    }

    /// Returns the read index of a group that this node leads, confirmed by a quorum.
    pub(super) async fn lead_read_index(&self, group: &Group) -> Result<u64, Error> {
        use openraft::errors::{LinearizableReadError, RaftError};
        if group.is_founding.load(Ordering::Relaxed) {
            return Err(Error::NotLeader);
        }
        let request = group.raft.get_read_linearizer(ReadPolicy::ReadIndex);
        let timeout = self.config.raft.leader_lease();
        match tokio::time::timeout(timeout, request).await {
            Err(_) => Err(Error::NoQuorum),
            Ok(Ok(linearizer)) => Ok(linearizer.read_log_id().index()),
            Ok(Err(RaftError::Fatal(e))) => Err(Error::Stopped(e.to_string())),
            Ok(Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(_)))) => {
                Err(Error::NotLeader)
            }
            Ok(Err(RaftError::APIError(_))) => Err(Error::NoQuorum),
        }
    }

    async fn remote_read_index(&self, id: GroupId, leader: NodeId) -> Result<u64, Error> {
        use rookery_proto::peer::v1::{ReadIndexRequest, channel_request, channel_response};
        let body = channel_request::Body::ReadIndex(ReadIndexRequest { group: id.0 });
        let answer = self.ask_peer(leader, body, crate::limits::PEER_ANSWER_TIMEOUT).await?;
        let channel_response::Body::ReadIndex(answer) = answer else {
            return Err(Error::unexpected_answer());
        };
        Ok(answer.index)
    }
}

fn marker_key(id: DatabaseId) -> Vec<u8> {
    [MARKER, &id.0.to_be_bytes()].concat()
}
