//! Tests for changing the nodes of a database, and for the automatic decisions.

use std::time::Duration;

use cluster_command::Command as C;
use rookery_proto::log::v1::{
    CancelDatabaseChange, ChangeDatabaseGroup, GroupChange, GroupFence, MaintainDatabase,
    OrderDatabaseNodes, Replication, SetDatabaseReplicas,
    group_change::{Kind, State},
    maintain_database::Decision,
};

use super::*;

const ROOT: EntryAuthor = Cert("root");
const FENCE: GroupFence = GroupFence { term: 1, node_id: 2, index: 3 };

fn change(kind: Kind, node: &str) -> C {
    let (name, node) = ("d".into(), node.into());
    C::ChangeDatabaseGroup(ChangeDatabaseGroup { name, node, kind: kind.into() })
}

fn replicas(replicas: u32) -> C {
    let replace_after_seconds = Some(60);
    C::SetDatabaseReplicas(SetDatabaseReplicas {
        name: "d".into(),
        replicas,
        replace_after_seconds,
    })
}

fn order(node: &str) -> C {
    C::OrderDatabaseNodes(OrderDatabaseNodes { name: "d".into(), nodes: vec![node.into()] })
}

fn maintain(expected_revision: u64, decision: Decision) -> C {
    let (reason, decision) = ("r".into(), Some(decision));
    C::MaintainDatabase(MaintainDatabase { id: 1, expected_revision, reason, decision })
}

/// Returns a cluster of four nodes with database `d` on the given ones.
fn with_database(nodes: &[&str]) -> Replica {
    let mut replica = Replica::empty();
    replica.ok(Node, form_command(form(&["n1", "n2", "n3", "n4"], &["root"])));
    replica.ok(ROOT, create("d", nodes, 0));
    replica
}

fn record(replica: &Replica) -> DatabaseRecord {
    DatabaseRecord::clone(replica.registry().database_by_id(DatabaseId(1)).unwrap())
}

fn decide(replica: &mut Replica, decision: Decision) {
    let revision = record(replica).revision;
    replica.ok(Cert("n1"), maintain(revision, decision));
}

/// Applies and returns the next automatic decision. `silent` has node IDs and their silence in seconds.
fn observe(replica: &mut Replica, silent: &[(u64, u64)]) -> Option<Decision> {
    let silent = silent.iter().map(|(node, it)| (*node, Duration::from_secs(*it))).collect();
    let health = NodeHealth::new(&replica.registry(), silent, [].into());
    let (decision, _) = health.plan(&replica.registry(), &record(replica))?;
    decide(replica, decision);
    Some(decision)
}

#[test]
fn nodes_change_only_when_a_member_reports_the_commit() {
    let mut replica = with_database(&["n1"]);
    replica.no(ROOT, change(Kind::Remove, "n1"), "LAST_REPLICA", "node");
    replica.no(ROOT, change(Kind::Demote, "n1"), "LAST_VOTER", "node");
    replica.no(ROOT, change(Kind::Promote, "n2"), "NOT_FOUND", "node");
    replica.no(ROOT, change(Kind::Unspecified, "n2"), "INVALID_ARGUMENT", "kind");
    replica.no(ROOT, order("n2"), "NOT_FOUND", "nodes[0]");
    replica.ok(ROOT, order("n1"));
    replica.ok(ROOT, change(Kind::Add, "n2"));
    replica.no(ROOT, replicas(3), "CHANGE_UNDER_WAY", "");
    replica.no(ROOT, remove(2), "NODE_IN_USE", "node_id"); // It may already be one of two voters.
    let (joining, done) = (record(&replica), Decision::ChangeDone(FENCE));
    assert!(joining.is_held_by(2) && !joining.is_served_by(2));
    assert!(refused(&replica.run(ROOT, maintain(joining.revision, done))).is_some());
    replica.no(Cert("n1"), maintain(joining.revision - 1, done), "CONCURRENCY", "");
    decide(&mut replica, done);
    assert_eq!(record(&replica).policy(), Replication { replicas: 2, replace_after_seconds: 0 });

    replica.ok(ROOT, change(Kind::Remove, "n1"));
    assert!(record(&replica).is_held_by(1) && !record(&replica).is_served_by(1));
    decide(&mut replica, done);
    let moved = record(&replica);
    assert_eq!((moved.node_ids, moved.preferred_ids, moved.fence), (vec![2], vec![], Some(FENCE)));
    assert_eq!(observe(&mut replica, &[]), None);
}

#[test]
fn unreachable_node_that_is_removed_by_hand_gets_a_substitute() {
    let replica = &mut with_database(&[]);
    replica.ok(ROOT, change(Kind::Remove, "n3"));
    let id = record(replica).changes[0].id;
    decide(replica, Decision::KeepReplicas(id));
    decide(replica, Decision::ChangeDone(FENCE));
    assert!(record(replica).is_under_replicated());
    assert_eq!(observe(replica, &[(3, 0)]), Some(Decision::AddNode(4)));
}

#[test]
fn denied_removal_keeps_the_replica_and_records_the_reason() {
    let replica = &mut with_database(&[]);
    replica.ok(ROOT, change(Kind::Remove, "n3"));
    let id = record(replica).changes[0].id;
    decide(replica, Decision::DenyChange(id));
    assert_eq!(record(replica).changes[0].state(), State::Cancelling);
    decide(replica, Decision::ChangeCancelled(FENCE));
    assert_eq!(record(replica).changes[0].denial, "r");
    assert!(record(replica).is_served_by(3));
}

#[test]
fn learners_do_not_count_when_a_node_leaves_the_cluster() {
    let mut replica = with_database(&[]);
    for kind in [Kind::Demote, Kind::Promote].repeat(9).into_iter().chain([Kind::Demote]) {
        replica.ok(ROOT, change(kind, "n3"));
        decide(&mut replica, Decision::ChangeDone(FENCE));
    }
    assert_eq!(record(&replica).changes.len(), limits::GROUP_CHANGES_KEPT);
    replica.no(ROOT, remove(2), "NODE_IN_USE", "node_id");
    replica.ok(ROOT, change(Kind::Promote, "n3"));
    replica.ok(ROOT, remove(3));
    assert_eq!(record(&replica).changes.last().unwrap().state(), State::Failed);
    assert_eq!(observe(&mut replica, &[]), Some(Decision::AddNode(4)));
}

#[test]
fn lost_node_leaves_after_its_substitute_has_caught_up() {
    let replica = &mut with_database(&[]);
    assert_eq!(observe(replica, &[(2, 899)]), None);
    assert_eq!(observe(replica, &[(2, 900)]), Some(Decision::LostNode(2)));
    assert_eq!(observe(replica, &[]), Some(Decision::RecoveredNode(2)));
    assert_eq!(observe(replica, &[(2, 900)]), Some(Decision::LostNode(2)));
    assert_eq!(observe(replica, &[(2, 0), (4, 0)]), None, "no node is free");
    assert_eq!(observe(replica, &[(2, 0), (3, 0)]), None, "there is no quorum");
    assert!(record(replica).is_under_replicated());
    assert_eq!(observe(replica, &[(2, 0)]), Some(Decision::AddNode(4)));
    assert!(matches!(observe(replica, &[(2, 0), (4, 30)]), Some(Decision::CancelChange(_))));
    decide(replica, Decision::ChangeCancelled(FENCE));
    for expected in [Decision::AddNode(4), Decision::RemoveNode(2)] {
        assert_eq!(observe(replica, &[(2, 0)]), Some(expected));
        assert_eq!(observe(replica, &[(2, 0)]), None);
        decide(replica, Decision::ChangeDone(FENCE));
    }
    assert_eq!(record(replica).node_ids, [1, 3, 4]);
    assert!(!record(replica).is_under_replicated());
}

#[test]
fn substitute_has_the_fewest_databases_and_receives_at_most_two() {
    let replica = &mut with_database(&["n1"]);
    replica.ok(ROOT, replicas(3));
    for name in ["e", "f"] {
        replica.ok(ROOT, create(name, &["n2"], 0));
        let (name, node, kind) = (name.into(), "n3".into(), Kind::Add.into());
        replica.ok(ROOT, C::ChangeDatabaseGroup(ChangeDatabaseGroup { name, node, kind }));
    }
    assert_eq!(observe(replica, &[(2, 0), (4, 0)]), None);
    assert_eq!(observe(replica, &[]), Some(Decision::AddNode(4)));
}

#[test]
fn group_commands_and_records_keep_their_bytes() {
    for (command, bytes) in [
        (change(Kind::Add, "n"), "9208080a016412016e1801"),
        (C::CancelDatabaseChange(CancelDatabaseChange { id: 1, change_id: 2 }), "9a080408011002"),
        (replicas(3), "a208070a01641003183c"),
        (maintain(2, Decision::DenyChange(3)), "b20809080110021a01725803"),
        (maintain(2, Decision::KeepReplicas(3)), "b20809080110021a01726003"),
        (order("n"), "aa08060a016412016e"),
        (maintain(2, Decision::ChangeDone(FENCE)), "b2080f080110021a01724a06080110021803"),
    ] {
        let command = ClusterCommand { command: Some(command) };
        assert_eq!((hex::encode(command.encode_to_vec()).as_str(), since(&command)), (bytes, 1));
    }
    let record = DatabaseRecord {
        replication: Some(Replication { replicas: 1, replace_after_seconds: 2 }),
        learner_ids: vec![3],
        preferred_ids: vec![4],
        lost_ids: vec![5],
        changes: vec![GroupChange {
            id: 1,
            kind: 2,
            node_id: 3,
            state: 4,
            automatic: true,
            author: vec![6],
            started_unix_ms: 7,
            ended_unix_ms: 8,
            denial: "r".into(),
            keeps_replicas: true,
        }],
        fence: Some(FENCE),
        ..DatabaseRecord::default()
    };
    assert_eq!(
        hex::encode(record.encode_to_vec()),
        "f2010408011002fa010103820201048a020105\
         92021608011002180320042801320106380740084a017250019a0206080110021803"
    );
}
