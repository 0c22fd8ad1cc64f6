//! Tests the checker with synthetic decisions. It must find every violation, for every request type and node, and
//! report no false positives.

use std::time::Duration;

use rookery_proto::security::v1::Access;

use super::{
    CertificateHistory, DecidedRequest, Decisions, Gate, Moment, Rights, RightsChange, Verdict,
    Way, ways,
};

const UNREGISTERED: Rights = Rights::NONE;
const USER: Rights = Rights { registered: true, ..UNREGISTERED };
const READS: Rights = Rights { access: Some(Access::Read), ..USER };
const WRITES: Rights = Rights { access: Some(Access::ReadWrite), ..USER };
const OFF: Rights = Rights { disabled: true, ..WRITES };
const OPERATOR: Rights = Rights { operator: true, ..USER };
const GONE: Rights = Rights { database: false, ..USER };

fn ms(moment: u64) -> Moment {
    Duration::from_millis(moment)
}

/// Builds a history in which the permissions change from `before` to `after`. The change is invoked at 10 s and
/// acknowledged at 10.1 s.
fn decisions_of(before: Rights, after: Rights, requests: &[DecidedRequest]) -> Decisions {
    let changed = |rights, invoked, acknowledged| RightsChange {
        rights,
        invoked: ms(invoked),
        acknowledged: Some(ms(acknowledged)),
    };
    let changes = vec![changed(before, 0, 0), changed(after, 10_000, 10_100)];
    let history = CertificateHistory {
        changes,
        requests: requests.to_vec(),
        ..CertificateHistory::default()
    };
    Decisions { histories: vec![history], holders: vec![0, 1], nodes: 3 }
}

fn decided_request(way: Way, node: usize, start: u64, allowed: bool) -> DecidedRequest {
    DecidedRequest { way, node, start: ms(start), end: ms(start + 5), allowed }
}

fn holds(decisions: &Decisions) -> bool {
    match decisions.judge(&[], &Gate::default()) {
        Verdict::Passed(_) => true,
        Verdict::Violated { .. } => false,
        Verdict::Rejected { reasons, .. } => panic!("{reasons:?}"),
    }
}

#[test]
fn every_request_type_is_denied_on_every_node_after_a_revocation() {
    use Way::{Http1, New, Read, StaleRead, Write};
    let reads = [Read, StaleRead, New, Http1];
    let data = [Read, StaleRead, New, Http1, Write];
    let table: [(&str, Rights, Rights, &[Way]); 9] = [
        ("deleted", WRITES, UNREGISTERED, &ways()),
        ("disabled", WRITES, OFF, &ways()),
        ("an Operator is deleted", OPERATOR, UNREGISTERED, &ways()),
        ("an Operator becomes a User", OPERATOR, USER, &data),
        ("the grant is revoked", WRITES, USER, &data),
        ("the grant to read is revoked", READS, USER, &reads),
        ("the grant is narrowed", WRITES, READS, &[Write]),
        ("the database is deleted", WRITES, GONE, &data),
        ("the database was re-created", WRITES, USER, &data),
    ];
    for (what, before, after, lost) in table {
        for way in ways() {
            for node in 0..3 {
                let late = decisions_of(before, after, &[decided_request(way, node, 10_101, true)]);
                let is_lost = lost.contains(&way);
                let stays = before.allow(way) && !is_lost;
                assert_eq!(holds(&late), stays, "{what}, {way:?} on n{node}: allowed after");
                let early =
                    decisions_of(before, after, &[decided_request(way, node, 9_000, false)]);
                let expected = !before.allow(way);
                assert_eq!(holds(&early), expected, "{what}, {way:?} on n{node}: denied before");
                let both = [
                    decided_request(way, node, 9_000, is_lost),
                    decided_request(way, node, 10_101, false),
                ];
                assert!(!is_lost || holds(&decisions_of(before, after, &both)), "{what}, {way:?}");
            }
        }
        assert!(after.is_less_than(before) && !before.is_less_than(before), "{what}");
    }
}

#[test]
fn grant_may_take_effect_late_but_within_a_limit() {
    for (start, expected) in [(10_200, true), (11_500, true), (11_700, false)] {
        let late = decisions_of(USER, WRITES, &[decided_request(Way::Read, 0, start, false)]);
        assert_eq!(holds(&late), expected, "denied at {start}");
    }
    let early = decisions_of(USER, WRITES, &[decided_request(Way::Read, 0, 9_000, true)]);
    assert!(!holds(&early), "allowed before anybody asked for it");
}

#[test]
fn a_write_that_became_visible_counts_from_its_call() {
    for (start, expected) in [(9_000, true), (10_050, true), (10_101, false)] {
        let write =
            DecidedRequest { end: Moment::MAX, ..decided_request(Way::Write, 2, start, true) };
        assert_eq!(holds(&decisions_of(WRITES, USER, &[write])), expected, "sent at {start}");
    }
}

#[test]
fn registry_never_goes_backwards_on_a_single_node() {
    let back = |way, node| {
        [decided_request(way, node, 10_010, false), decided_request(way, node, 10_030, true)]
    };
    for (way, node, expected) in [
        (Way::StaleRead, 0, false),
        (Way::StaleRead, 1, false),
        (Way::Stream, 2, false),
        // More than one node authorizes these requests: they may be forwarded to another replica, or are checked
        // again by the leader.
        (Way::StaleRead, 2, true),
        (Way::Read, 0, true),
        (Way::Write, 0, true),
    ] {
        let rights = if way == Way::Stream { UNREGISTERED } else { USER };
        let decisions = decisions_of(WRITES, rights, &back(way, node));
        assert_eq!(holds(&decisions), expected, "{way:?} on n{node}");
    }
}

#[test]
fn run_with_insufficient_coverage_is_rejected() {
    let near = [0, 1, 2].map(|node| decided_request(Way::Read, node, 10_150, false));
    let gate = |revocations_min, near_min_by_node| Gate { revocations_min, near_min_by_node };
    for (what, gate, nodes, expected) in [
        ("enough", gate(1, 1), 3, true),
        ("too few revocations", gate(2, 1), 3, false),
        ("a node without requests near a revocation", gate(1, 1), 2, false),
    ] {
        let decisions = decisions_of(WRITES, UNREGISTERED, &near[..nodes]);
        let verdict = decisions.judge(&[], &gate);
        assert_eq!(matches!(verdict, Verdict::Passed(_)), expected, "{what}: {verdict}");
        assert_eq!(matches!(verdict, Verdict::Rejected { .. }), !expected, "{what}");
    }
}

#[test]
fn late_denial_does_not_hide_other_violations() {
    let invalid =
        [decided_request(Way::Read, 0, 9_000, false), decided_request(Way::Read, 0, 10_101, true)];
    let Verdict::Violated { violations, .. } =
        decisions_of(WRITES, UNREGISTERED, &invalid).judge(&[], &Gate::default())
    else {
        panic!("nothing was found");
    };
    assert!(violations.iter().any(|it| !it.allowed), "{violations:?}");
    assert!(violations[0].allowed, "the most severe violation comes first: {violations:?}");
}
