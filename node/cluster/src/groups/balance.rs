//! Plans the moves that spread replicas and leaders evenly over the nodes (ADR 71). `apply` does not depend on these
//! rules.
//!
//! **Invariant:** each move goes to a node that has at least two fewer than the node that it leaves. It lowers the sum
//! of the squared counts, so the moves end and never form a cycle.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use rookery_base::names::{DatabaseId, NodeId};
use rookery_proto::{
    log::v1::{
        DatabaseRecord,
        group_change::{Kind, State},
    },
    task::v1::{TaskState, backup_destination::Place},
};

use super::placement::Placement as _;
use crate::{Registry, limits};

/// The smallest difference between two nodes that a move reduces.
const GAP_MIN: usize = 2;

/// What a healthy node reports about itself.
#[derive(Debug, Clone, Default)]
pub struct NodeLoad {
    /// Free disk space.
    pub free_bytes: u64,
    /// The IDs of the databases that the node leads, and their sizes on its disk in bytes.
    pub led: BTreeMap<u64, u64>,
}

/// One step towards balance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Move {
    /// Adds a replica. The database then has one too many, so the observer removes that of the most loaded node.
    Replica {
        /// The ID of the database.
        database: u64,
        /// The node that receives the replica.
        to: u64,
    },
    /// Transfers leadership.
    Leader {
        /// The ID of the database.
        database: u64,
        /// The current leader.
        from: u64,
        /// The next leader.
        to: u64,
    },
}

/// Plans moves once the healthy nodes and the leaders have stayed the same for some time. It reads no clock.
#[derive(Debug)]
pub struct Balancer {
    stable_time: Duration,
    stable_since: Duration,
    healthy: BTreeSet<u64>,
    /// The nodes and the expected leader of each database whose nodes are not changing.
    groups: BTreeMap<u64, (Vec<u64>, Option<u64>)>,
    /// The database and the next leader of the transfer that was planned last.
    transfer: Option<(u64, u64)>,
    /// When the last transfer of a database failed. The others go first, so that it cannot block them.
    failures: BTreeMap<u64, Duration>,
}

impl Balancer {
    /// Returns a balancer that has observed nothing yet.
    #[must_use]
    pub fn new(stable_time: Duration) -> Self {
        Self {
            stable_time,
            stable_since: Duration::ZERO,
            healthy: BTreeSet::new(),
            groups: BTreeMap::new(),
            transfer: None,
            failures: BTreeMap::new(),
        }
    }

    /// Observes the cluster at the time `now`, and returns the next move. `loads` has the healthy nodes by ID.
    ///
    /// If a planned transfer of leadership does not happen, the wait for a stable cluster starts again.
    pub fn plan(
        &mut self,
        registry: &Registry,
        loads: &BTreeMap<u64, NodeLoad>,
        now: Duration,
    ) -> Option<Move> {
        let mut leaders = BTreeMap::<u64, u64>::new();
        for (node, load) in loads {
            leaders.extend(load.led.keys().map(|database| (*database, *node)));
        }
        if let Some((database, to)) = self.transfer.take()
            && leaders.get(&database) != Some(&to)
        {
            self.failures.retain(|id, _| registry.database_by_id(DatabaseId(*id)).is_some());
            self.failures.insert(database, now);
        }
        let view = View { registry, loads, leaders };
        if self.observe(&view) || registry.is_observer_suspended() {
            self.stable_since = now;
            return None;
        }
        let is_stable = now.saturating_sub(self.stable_since) >= self.stable_time;
        if self.stable_time.is_zero() || !is_stable || registry.is_moving_replicas() {
            return None;
        }
        // Replicas go first, because a node can lead only the databases that it holds.
        let next = view.replica_move().or_else(|| view.leader_move(&self.failures))?;
        if let Move::Leader { database, to, .. } = next
            && let Some((_, leader)) = self.groups.get_mut(&database)
        {
            *leader = Some(to);
            self.transfer = Some((database, to));
        }
        Some(next)
    }

    /// Remembers a view. Returns whether the healthy nodes have changed, or a leader has changed unexpectedly.
    fn observe(&mut self, view: &View<'_>) -> bool {
        let healthy: BTreeSet<u64> = view.loads.keys().copied().collect();
        let mut is_disturbed = healthy != self.healthy;
        let previous = std::mem::take(&mut self.groups);
        for record in view.registry.databases().filter(|record| !is_moving(record)) {
            let leader = view.leaders.get(&record.id).copied();
            is_disturbed |= previous
                .get(&record.id)
                .is_some_and(|(nodes, expected)| *nodes == record.node_ids && *expected != leader);
            self.groups.insert(record.id, (record.node_ids.clone(), leader));
        }
        self.healthy = healthy;
        is_disturbed
    }
}

/// The cluster at one moment.
struct View<'a> {
    registry: &'a Registry,
    loads: &'a BTreeMap<u64, NodeLoad>,
    /// The leader of each database that a healthy node leads.
    leaders: BTreeMap<u64, u64>,
}

impl View<'_> {
    /// Returns the move of a replica over the widest gap, and among those that of the smallest database.
    fn replica_move(&self) -> Option<Move> {
        let holders = self.registry.databases().flat_map(|record| record.node_ids.iter().copied());
        let held = Counts::of(holders);
        let mut nodes: Vec<(u64, u64)> =
            self.loads.iter().map(|(node, load)| (*node, load.free_bytes)).collect();
        nodes.sort_by_key(|(node, _)| held.get(*node));
        let moves = self.registry.databases().filter_map(|record| {
            let is_healthy = record.node_ids.iter().all(|node| self.loads.contains_key(node));
            if !is_healthy || !may_move_replicas(record) {
                return None;
            }
            let bytes = *self.loads.get(self.leaders.get(&record.id)?)?.led.get(&record.id)?;
            // A new replica needs room for its snapshot and for compactions.
            let needed = bytes.saturating_mul(2).saturating_add(limits::BALANCE_FREE_BYTES_MIN);
            let (to, _) = nodes.iter().copied().find(|(node, free_bytes)| {
                !record.is_held_by(*node)
                    && *free_bytes >= needed
                    && !was_cancelled(record, *node)
                    && self.spares_tasks(record, *node)
            })?;
            let most = record.node_ids.iter().map(|node| held.get(*node)).max()?;
            let gap = most.saturating_sub(held.get(to));
            (gap >= GAP_MIN).then_some((Reverse(gap), bytes, record.id, to))
        });
        moves.min().map(|(_, _, database, to)| Move::Replica { database, to })
    }

    /// Returns whether the tasks of a database are unharmed if the node `to` replaces any of its nodes.
    fn spares_tasks(&self, record: &Arc<DatabaseRecord>, to: u64) -> bool {
        let Some(to) = self.registry.node(NodeId(to)) else { return false };
        self.registry.instances_of(record).all(|instance| {
            let task = instance.task;
            let pinned =
                task.placement().and_then(|it| self.registry.node_by_name(&it.pinned_node));
            let is_pinned = pinned.is_some_and(|node| record.node_ids.contains(&node.id));
            let lacks_folder =
                matches!(task.place(), Some(Place::Folder(name)) if !to.folders.contains(name));
            let is_backing_up =
                task.backup().is_some() && instance.status().state() == TaskState::Running;
            !(is_pinned || lacks_folder || is_backing_up)
        })
    }

    /// Returns the transfer of leadership over the widest gap. Databases with `failures` go last, in turns.
    fn leader_move(&self, failures: &BTreeMap<u64, Duration>) -> Option<Move> {
        let leaders = self.registry.databases().filter_map(|record| self.leaders.get(&record.id));
        let led = Counts::of(leaders.copied());
        let moves = self.registry.databases().filter_map(|record| {
            if !record.enabled || !record.preferred_ids.is_empty() {
                return None;
            }
            let from = *self.leaders.get(&record.id)?;
            let voters = record.layout().voters.into_iter();
            let healthy = voters.filter(|node| self.loads.contains_key(node));
            let to = healthy.min_by_key(|node| led.get(*node))?;
            let gap = led.get(from).saturating_sub(led.get(to));
            (gap >= GAP_MIN).then_some((
                failures.get(&record.id),
                Reverse(gap),
                record.id,
                from,
                to,
            ))
        });
        moves.min().map(|(_, _, database, from, to)| Move::Leader { database, from, to })
    }
}

impl Registry {
    /// Returns whether the nodes of any database are changing, or a replica is about to be removed.
    #[must_use]
    pub fn is_moving_replicas(&self) -> bool {
        self.databases().any(|record| is_moving(record))
    }

    /// Returns the node that should be the first leader of a new database.
    ///
    /// All its nodes must agree without communication, so the actual leaders cannot be used. Instead, each database in
    /// order of creation goes to that of its nodes which has received the fewest. In a tie, the nodes take turns.
    #[must_use]
    pub fn first_leader(&self, database: DatabaseId) -> Option<u64> {
        let mut led = Counts::default();
        for record in self.databases() {
            let count = record.node_ids.len();
            let turn = usize::try_from(record.id.saturating_sub(1)).unwrap_or(0) % count.max(1);
            let nodes = record.node_ids.iter().copied().rev().cycle().skip(turn).take(count);
            let leader = nodes.min_by_key(|node| led.get(*node));
            if record.id == database.0 {
                return leader;
            }
            if let Some(leader) = leader {
                led.add(leader);
            }
        }
        None
    }
}

fn is_moving(record: &DatabaseRecord) -> bool {
    record.change().is_some() || record.node_ids.len() > record.policy().replicas as usize
}

/// Returns whether the cluster chooses the nodes of a database, and can change them without risk.
fn may_move_replicas(record: &DatabaseRecord) -> bool {
    let was_moved_by_hand = record.changes.iter().any(|change| {
        !change.automatic
            && change.state() == State::Done
            && matches!(change.kind(), Kind::Add | Kind::Remove)
    });
    let is_chosen_by_operator = was_moved_by_hand
        || record.policy().replace_after_seconds == 0
        || !record.preferred_ids.is_empty()
        || !record.learner_ids.is_empty();
    // While a single replica moves, the database has two voters, and the loss of either would stop it.
    let is_redundant = record.node_ids.len() > 1 && !record.is_under_replicated();
    record.enabled && is_redundant && !is_chosen_by_operator
}

/// Returns whether an Operator or the observer has cancelled the addition of this node before.
fn was_cancelled(record: &DatabaseRecord, node: u64) -> bool {
    record.changes.iter().any(|change| {
        change.node_id == node && change.kind() == Kind::Add && change.state() == State::Cancelled
    })
}

/// A number for each node.
#[derive(Default)]
struct Counts(BTreeMap<u64, usize>);

impl Counts {
    fn of(nodes: impl Iterator<Item = u64>) -> Self {
        let mut counts = Self::default();
        for node in nodes {
            counts.add(node);
        }
        counts
    }

    fn add(&mut self, node: u64) {
        *self.0.entry(node).or_default() += 1;
    }

    fn get(&self, node: u64) -> usize {
        self.0.get(&node).copied().unwrap_or(0)
    }
}
