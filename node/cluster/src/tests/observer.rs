//! Tests for the observer log, and for suspending the observer.

use cluster_command::Command as C;
use rookery_proto::log::v1::{
    DecisionRecord, GroupFence, MaintainDatabase, SetObserverState, maintain_database::Decision,
};

use super::*;

fn suspend(suspended: bool) -> C {
    C::SetObserverState(SetObserverState { suspended })
}

/// Returns a decision about the database Sales.
fn maintain(replica: &Replica, decision: Decision) -> C {
    let expected_revision = replica.registry().database_by_id(DatabaseId(1)).unwrap().revision;
    let (reason, decision) = ("<why>".into(), Some(decision));
    C::MaintainDatabase(MaintainDatabase { id: 1, expected_revision, reason, decision })
}

fn decide(replica: &mut Replica, decision: Decision) {
    let command = maintain(replica, decision);
    replica.ok(Cert("n1"), command);
}

fn page(replica: &Replica, newest: u64, count: usize) -> Vec<DecisionRecord> {
    list_decisions(&replica.memory, space(0), newest, count).unwrap()
}

/// Returns the whole log, oldest first.
fn history(replica: &Replica) -> Vec<String> {
    let all = page(replica, u64::MAX, usize::MAX).into_iter().rev();
    all.map(|it| format!("{}: {}", it.subject, it.decision)).collect()
}

#[test]
fn decision_is_recorded_by_the_entry_that_carries_it_out() {
    let mut replica = Replica::populated();
    let refused = maintain(&replica, Decision::AddNode(1));
    replica.no(Cert("n1"), refused, "ALREADY_EXISTS", "node");
    decide(&mut replica, Decision::LostNode(2));
    let expected = DecisionRecord {
        sequence: 1,
        index: replica.index,
        at_unix_ms: NOW,
        subject: "database Sales".into(),
        decision: "mark n2 as lost".into(),
        reason: r"\u{3c}why\u{3e}".into(),
    };
    assert_eq!(page(&replica, u64::MAX, 10), [expected]);
}

#[test]
fn suspended_observer_decides_nothing_but_running_changes_finish() {
    let mut replica = Replica::populated();
    decide(&mut replica, Decision::RemoveNode(3));
    replica.no(Cert("op"), suspend(true), "CLEARANCE_TOO_LOW", "");
    replica.ok(Cert("root"), suspend(true));
    replica.ok(Cert("root"), suspend(true));
    assert!(replica.registry().is_observer_suspended());
    decide(&mut replica, Decision::ChangeDone(GroupFence::default()));
    for decision in [Decision::AddNode(3), Decision::RemoveNode(2), Decision::LostNode(2)] {
        let command = maintain(&replica, decision);
        replica.no(Cert("n1"), command, "FAILED_PRECONDITION", "");
    }
    replica.no(Cert("op"), suspend(false), "CLEARANCE_TOO_LOW", "");
    replica.ok(Cert("root"), suspend(false));
    decide(&mut replica, Decision::AddNode(3));
    let expected = [
        "database Sales: remove the replica on n3",
        "observer: suspend",
        "database Sales: finish the removal of n3",
        "observer: resume",
        "database Sales: add a replica on n3",
    ];
    assert_eq!(history(&replica), expected);
}

#[test]
fn full_log_loses_its_oldest_decision() {
    let mut replica = Replica::populated();
    let kept = limits::DECISIONS_KEPT;
    replica.memory.batch(0, |state| {
        for sequence in [1, 2, kept] {
            records::put(state, &DecisionRecord { sequence, ..DecisionRecord::default() }).unwrap();
        }
    });
    replica.ok(Cert("root"), suspend(true));
    let sequences = |newest: u64, count: usize| -> Vec<u64> {
        page(&replica, newest, count).iter().map(|it| it.sequence).collect()
    };
    assert_eq!(sequences(u64::MAX, 10), [kept + 1, kept, 2]);
    assert_eq!(sequences(kept, 1), [kept]);
}
