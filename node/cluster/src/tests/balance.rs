//! Tests for the plans that balance replicas and leaders. The real commands carry out the moves.

use std::{collections::BTreeSet, time::Duration};

use cluster_command::Command as C;
use rookery_proto::log::v1::{
    ChangeDatabaseGroup, GroupFence, MaintainDatabase, OrderDatabaseNodes, SetDatabaseReplicas,
    SetObserverState, group_change::Kind, maintain_database::Decision, report_task::Event,
};

use super::{
    tasks::{assign, declare, new_secret, put_task, report_command},
    *,
};

const ROOT: EntryAuthor = Cert("root");
const FENCE: GroupFence = GroupFence { term: 1, node_id: 2, index: 3 };
const NAMES: [&str; 6] = ["n1", "n2", "n3", "n4", "new1", "new3"];
const STABLE: Duration = Duration::from_secs(60);
const DATABASE_BYTES: u64 = 1_000;
/// Just enough free space for a database.
const ROOM: u64 = 2 * DATABASE_BYTES + limits::BALANCE_FREE_BYTES_MIN;

/// What an Operator has chosen for a database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Choice {
    Nothing,
    NamedNodes,
    PreferredLeader,
    MovedByHand,
    Learner,
}
use Choice::{Learner, MovedByHand, NamedNodes, Nothing, PreferredLeader};

/// A registry, the leaders of its databases, and a clock.
struct World {
    replica: Replica,
    /// The leader of each database.
    leaders: BTreeMap<u64, u64>,
    healthy: BTreeSet<u64>,
    free_bytes: u64,
    balancer: Balancer,
    now: Duration,
}

fn name_of(node: u64) -> &'static str {
    NAMES[node as usize - 1]
}

impl World {
    fn new(nodes: u64) -> Self {
        let mut replica = Replica::empty();
        replica.ok(Node, form_command(form(&NAMES[..nodes as usize], &["root"])));
        Self {
            replica,
            leaders: BTreeMap::new(),
            healthy: (1..=nodes).collect(),
            free_bytes: ROOM,
            balancer: Balancer::new(STABLE),
            now: Duration::ZERO,
        }
    }

    /// Returns a cluster with `count` equal databases.
    fn with(nodes: u64, count: usize, holders: &[u64], choice: Choice) -> Self {
        let mut world = Self::new(nodes);
        for _ in 0..count {
            world.add_database(holders, choice);
        }
        world
    }

    /// Creates a database that the first of its nodes leads. A manual change concerns the last one.
    fn add_database(&mut self, nodes: &[u64], choice: Choice) {
        let id = self.leaders.len() as u64 + 1;
        self.leaders.insert(id, nodes[0]);
        let name = format!("d{id}");
        let names: Vec<&str> = nodes.iter().copied().map(name_of).collect();
        let last = names.len() - 1;
        let founders = if choice == MovedByHand { &names[..last] } else { &names[..] };
        self.replica.ok(ROOT, create(&name, founders, 0));
        match choice {
            NamedNodes => return,
            Nothing => {}
            PreferredLeader => {
                let order = OrderDatabaseNodes { name: name.clone(), nodes: vec![names[0].into()] };
                self.replica.ok(ROOT, C::OrderDatabaseNodes(order));
            }
            MovedByHand | Learner => {
                let kind = if choice == Learner { Kind::Demote } else { Kind::Add };
                let (name, node) = (name.clone(), names[last].to_owned());
                let change = ChangeDatabaseGroup { name, node, kind: kind.into() };
                self.replica.ok(ROOT, C::ChangeDatabaseGroup(change));
                self.decide(id, Decision::ChangeDone(FENCE));
            }
        }
        let (replicas, replace_after_seconds) = (nodes.len() as u32, Some(60));
        let settings = SetDatabaseReplicas { name, replicas, replace_after_seconds };
        self.replica.ok(ROOT, C::SetDatabaseReplicas(settings));
    }

    fn record(&self, id: u64) -> DatabaseRecord {
        DatabaseRecord::clone(self.replica.registry().database_by_id(DatabaseId(id)).unwrap())
    }

    fn decide(&mut self, id: u64, decision: Decision) {
        let (expected_revision, decision) = (self.record(id).revision, Some(decision));
        let maintain = MaintainDatabase { id, expected_revision, reason: "r".into(), decision };
        self.replica.ok(Cert("n1"), C::MaintainDatabase(maintain));
    }

    fn suspend(&mut self, suspended: bool) {
        self.replica.ok(ROOT, C::SetObserverState(SetObserverState { suspended }));
    }

    /// Lets time pass, and then plans.
    fn plan_after(&mut self, time: Duration) -> Option<Move> {
        self.now += time;
        let mut loads = BTreeMap::new();
        for node in &self.healthy {
            let led = self.leaders.iter().filter(|(_, leader)| *leader == node);
            let led = led.map(|(database, _)| (*database, DATABASE_BYTES)).collect();
            loads.insert(*node, NodeLoad { free_bytes: self.free_bytes, led });
        }
        self.balancer.plan(&self.replica.registry(), &loads, self.now)
    }

    /// Carries out all moves, and returns their number. None of them may need another wait.
    fn settle(&mut self) -> usize {
        self.plan_after(Duration::ZERO);
        self.now += STABLE;
        let mut moves = 0;
        while let Some(next) = self.plan_after(Duration::ZERO) {
            let before = self.imbalance();
            match next {
                Move::Replica { database, to } => self.move_replica(database, to),
                Move::Leader { database, from, to } => {
                    assert!(self.healthy.contains(&to));
                    assert!(self.record(database).layout().voters.contains(&to));
                    assert_eq!(self.leaders.insert(database, to), Some(from));
                }
            }
            assert!(self.imbalance() < before, "{next:?} does not improve the balance");
            moves += 1;
        }
        assert_eq!(self.plan_after(10 * STABLE), None);
        moves
    }

    /// Adds a replica, and lets the observer remove one. No other move may start meanwhile.
    fn move_replica(&mut self, id: u64, to: u64) {
        let before = self.record(id).node_ids;
        assert!(before.iter().chain([&to]).all(|node| self.healthy.contains(node)));
        self.decide(id, Decision::AddNode(to));
        assert_eq!(self.plan_after(STABLE), None);
        self.decide(id, Decision::ChangeDone(FENCE));
        assert_eq!(self.plan_after(STABLE), None);
        let health = NodeHealth::new(&self.replica.registry(), BTreeMap::new(), BTreeSet::new());
        let (removal, _) = health.plan(&self.replica.registry(), &self.record(id)).unwrap();
        self.decide(id, removal);
        assert_eq!(self.plan_after(STABLE), None);
        self.decide(id, Decision::ChangeDone(FENCE));
        let after = self.record(id).node_ids;
        assert!(after.len() == before.len() && after.contains(&to), "{before:?} became {after:?}");
        if !after.contains(&self.leaders[&id]) {
            self.leaders.insert(id, after[0]);
        }
    }

    /// Returns how many databases each node holds, and how many it leads.
    fn counts(&self) -> (Vec<usize>, Vec<usize>) {
        let registry = self.replica.registry();
        let (mut held, mut led) = (Vec::new(), Vec::new());
        for node in registry.nodes() {
            held.push(registry.databases().filter(|it| it.node_ids.contains(&node.id)).count());
            led.push(self.leaders.values().filter(|leader| **leader == node.id).count());
        }
        (held, led)
    }

    /// Returns the sums of the squared counts. If every move lowers this pair, no state can return.
    fn imbalance(&self) -> (usize, usize) {
        let (held, led) = self.counts();
        (held.iter().map(|it| it * it).sum(), led.iter().map(|it| it * it).sum())
    }
}

#[test]
fn new_node_gets_its_share_unless_an_operator_chose_otherwise() {
    // Node 1 leads twelve databases at first.
    for (holders, choice, held, led) in [
        (vec![1, 2, 3], Nothing, [9, 9, 9, 9], [3, 3, 3, 3]),
        (vec![1, 2, 3], NamedNodes, [12, 12, 12, 0], [4, 4, 4, 0]),
        (vec![1, 2, 3], MovedByHand, [12, 12, 12, 0], [4, 4, 4, 0]),
        (vec![1, 2, 3], Learner, [12, 12, 12, 0], [6, 6, 0, 0]),
        (vec![1, 2, 3], PreferredLeader, [12, 12, 12, 0], [12, 0, 0, 0]),
        (vec![1], Nothing, [12, 0, 0, 0], [12, 0, 0, 0]),
    ] {
        let mut world = World::with(4, 12, &holders, choice);
        world.settle();
        assert_eq!(world.counts(), (held.to_vec(), led.to_vec()), "{holders:?} {choice:?}");
    }
}

#[test]
fn only_leaders_move_while_a_holder_is_down_or_the_new_node_lacks_space() {
    for (down, free_bytes, led) in [(3, ROOM, [3, 3, 0, 0]), (0, ROOM - 1, [2, 2, 2, 0])] {
        let mut world = World::with(4, 6, &[1, 2, 3], Nothing);
        world.healthy.remove(&down);
        world.free_bytes = free_bytes;
        world.settle();
        assert_eq!(world.counts(), (vec![6, 6, 6, 0], led.to_vec()));
    }
}

#[test]
fn cancelled_move_is_not_repeated() {
    let mut world = World::with(4, 2, &[1, 2, 3], Nothing);
    world.plan_after(Duration::ZERO);
    assert_eq!(world.plan_after(STABLE), Some(Move::Replica { database: 1, to: 4 }));
    world.decide(1, Decision::AddNode(4));
    world.decide(1, Decision::ChangeCancelled(FENCE));
    assert_eq!(world.plan_after(STABLE), Some(Move::Replica { database: 2, to: 4 }));
}

#[test]
fn replica_stays_if_a_task_needs_it() {
    for (obstacle, database) in [("none", 1), ("pin", 2), ("folder", 2), ("running backup", 2)] {
        let mut world = World::with(4, 2, &[1, 2, 3], Nothing);
        let replica = &mut world.replica;
        replica.ok(Cert("n1"), new_secret(0));
        let last = if obstacle == "folder" { 1 } else { 4 };
        for node in 1..=last {
            replica.ok(Cert(name_of(node)), declare(node, &["nightly"]));
        }
        let task = put_task(replica, 1, |put| {
            if obstacle != "pin" {
                put.definition.as_mut().unwrap().placement = None;
            }
        });
        replica.ok(ROOT, task);
        if obstacle == "running backup" {
            assign(replica, &[(2, 1), (3, 1)]);
            replica.ok(Cert("n1"), report_command(1, Event::Started(true)));
        }
        world.plan_after(Duration::ZERO);
        assert_eq!(world.plan_after(STABLE), Some(Move::Replica { database, to: 4 }), "{obstacle}");
    }
}

#[test]
fn failed_transfer_does_not_block_the_others() {
    let mut world = World::with(3, 2, &[1, 2, 3], Nothing);
    for database in [1, 2, 1] {
        assert_eq!(world.plan_after(Duration::ZERO), None);
        assert_eq!(world.plan_after(STABLE), Some(Move::Leader { database, from: 1, to: 2 }));
    }
}

#[test]
fn every_disturbance_restarts_the_wait() {
    let second = Duration::from_secs(1);
    for disturbance in ["node fails", "node returns", "election", "failed transfer", "suspension"] {
        let mut world = World::with(3, 6, &[1, 2, 3], Nothing);
        if disturbance == "node returns" {
            world.healthy.remove(&3);
        }
        assert_eq!(world.plan_after(STABLE), None, "a new cluster leader waits too");
        world.now += STABLE;
        match disturbance {
            "node fails" => assert!(world.healthy.remove(&3)),
            "node returns" => assert!(world.healthy.insert(3)),
            "election" => assert_eq!(world.leaders.insert(6, 2), Some(1)),
            "failed transfer" => assert!(world.plan_after(Duration::ZERO).is_some()),
            _ => world.suspend(true),
        }
        assert_eq!(world.plan_after(Duration::ZERO), None, "{disturbance}");
        world.suspend(false);
        assert_eq!(world.plan_after(STABLE - second), None, "{disturbance}");
        assert!(world.plan_after(second).is_some(), "{disturbance}");
    }
}

#[test]
fn nothing_moves_while_balancing_is_off_or_the_observer_is_suspended() {
    let mut world = World::with(4, 4, &[1, 2, 3], Nothing);
    world.balancer = Balancer::new(Duration::ZERO);
    assert_eq!(world.settle(), 0);
    world.balancer = Balancer::new(STABLE);
    world.suspend(true);
    assert_eq!(world.settle(), 0);
    world.suspend(false);
    assert!(world.settle() > 0);
}

#[test]
fn first_leaders_are_even_on_clusters_of_every_size() {
    for nodes in 1..=6_u64 {
        for replicas in 1..=nodes.min(3) {
            let mut world = World::new(nodes);
            for id in 1..=12 {
                world.replica.ok(ROOT, create(&format!("d{id}"), &[], replicas as u32));
                let leader = world.replica.registry().first_leader(DatabaseId(id)).unwrap();
                assert!(world.record(id).node_ids.contains(&leader));
                world.leaders.insert(id, leader);
            }
            let (held, led) = world.counts();
            assert!(gap(&held) <= 1 && gap(&led) <= 1, "{replicas} replicas: {held:?} {led:?}");
        }
    }
}

fn gap(counts: &[usize]) -> usize {
    counts.iter().max().unwrap() - counts.iter().min().unwrap()
}

/// Returns up to twelve sets of two or three nodes, each in random order. The last node holds nothing.
fn holders() -> impl Strategy<Value = Vec<Vec<u64>>> {
    let nodes = prop::sample::subsequence(vec![1_u64, 2, 3, 4, 5], 2..=3).prop_shuffle();
    prop::collection::vec(nodes, 1..=12)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    /// `settle` also checks each move: it is the only one, keeps the number of replicas, and improves the balance.
    #[test]
    fn any_placement_becomes_even(databases in holders()) {
        let mut world = World::new(6);
        for nodes in &databases {
            world.add_database(nodes, Nothing);
        }
        world.settle();
        let (held, led) = world.counts();
        prop_assert!(gap(&held) <= 1, "{:?}", held);
        for (id, leader) in &world.leaders {
            for node in world.record(*id).node_ids {
                prop_assert!(led[*leader as usize - 1] <= led[node as usize - 1] + 1, "{:?}", led);
            }
        }
    }

    #[test]
    fn choices_of_operators_survive_any_balancing(
        databases in holders(),
        choices in prop::collection::vec(
            prop::sample::select(
                vec![Nothing, Nothing, NamedNodes, PreferredLeader, MovedByHand, Learner],
            ),
            12,
        ),
        down in 0..=6_u64,
    ) {
        let mut world = World::new(6);
        let mut before = Vec::new();
        for (nodes, choice) in databases.iter().zip(choices) {
            world.add_database(nodes, choice);
            before.push((world.record(world.leaders.len() as u64), nodes[0], choice));
        }
        world.healthy.remove(&down);
        world.settle();
        for (record, leader, choice) in before {
            prop_assert!(choice == Nothing || world.record(record.id) == record);
            prop_assert!(choice != PreferredLeader || world.leaders[&record.id] == leader);
        }
    }
}
