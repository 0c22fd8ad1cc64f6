//! Tests for the commands that renew and replace the nodes' certificates.

use rookery_proto::log::v1::{
    AbortCertificateReplacement, ActivateCertificateReplacement, RenewNodeCertificate,
    ReplacementNode, ReportCertificateReplacement, RetireNodeCertificates, RevokeNodeCertificate,
    StartCertificateReplacement, certificate_replacement::Phase,
    report_certificate_replacement::Report,
};

use super::*;

fn id(number: u8) -> Vec<u8> {
    vec![number; 16]
}

/// Starts a replacement with one new certificate for each of the nodes 1 to 3, by name.
fn start(number: u8, names: [&str; 3]) -> StartCertificateReplacement {
    let nodes = (1..).zip(names).map(|(node_id, name)| ReplacementNode {
        node_id,
        chain: vec![der(name)],
        sealed_key: vec![1],
        ..ReplacementNode::default()
    });
    StartCertificateReplacement { id: id(number), nodes: nodes.collect(), ..Default::default() }
}

fn begin(start: StartCertificateReplacement) -> cluster_command::Command {
    cluster_command::Command::StartCertificateReplacement(start)
}

fn report(number: u8, node_id: u64, report: Report) -> cluster_command::Command {
    let (id, report) = (id(number), Some(report));
    let report = ReportCertificateReplacement { id, node_id, report };
    cluster_command::Command::ReportCertificateReplacement(report)
}

fn installed(number: u8, node: u64) -> cluster_command::Command {
    report(number, node, Report::Installed(Done {}))
}

fn swapped(number: u8, node: u64) -> cluster_command::Command {
    report(number, node, Report::Swapped(Done {}))
}

fn abort(number: u8) -> cluster_command::Command {
    let abort = AbortCertificateReplacement { id: id(number) };
    cluster_command::Command::AbortCertificateReplacement(abort)
}

fn activate(number: u8) -> cluster_command::Command {
    let activate = ActivateCertificateReplacement { id: id(number) };
    cluster_command::Command::ActivateCertificateReplacement(activate)
}

fn retire(node_id: u64, keep: &str) -> cluster_command::Command {
    let keep = thumb(keep).as_bytes().to_vec();
    cluster_command::Command::RetireNodeCertificates(RetireNodeCertificates {
        node_id,
        keep,
        deferred: false,
    })
}

fn phase(replica: &Replica) -> Phase {
    replica.registry().replacement().unwrap().phase()
}

/// Returns the certificates of a node, the current one first.
fn known(replica: &Replica, node: u64) -> Vec<Thumbprint> {
    let registry = replica.registry();
    let record = registry.node(NodeId(node)).unwrap();
    let all = std::iter::once(&record.thumbprint).chain(&record.other_thumbprints);
    all.map(|bytes| Thumbprint::from_bytes(bytes).unwrap()).collect()
}

#[test]
fn a_replacement_advances_through_its_phases_as_nodes_report() {
    let mut replica = Replica::populated();
    replica.ok(Cert("root"), begin(start(1, ["new1", "new1", "new3"])));
    assert_eq!(phase(&replica), Phase::Installing);
    assert_eq!(known(&replica, 2), [thumb("n2"), thumb("new1")]);
    assert!(replica.registry().certificate(&thumb("new1")).is_some());
    // Repeated confirmations count once, and a node cannot confirm for another one.
    replica.ok(Cert("n1"), installed(1, 1));
    replica.ok(Cert("n1"), installed(1, 1));
    replica.ok(Cert("n1"), installed(1, 1));
    replica.no(Cert("n1"), installed(1, 2), "NOT_A_MEMBER", "node_id");
    replica.no(Cert("root"), installed(1, 2), "NOT_A_MEMBER", "");
    replica.ok(Cert("n2"), installed(9, 2)); // A late report for a different replacement.
    assert_eq!(phase(&replica), Phase::Installing);
    replica.ok(Cert("n2"), report(1, 2, Report::Error("disk full".into())));
    assert_eq!(replica.registry().replacement().unwrap().nodes[1].error, "disk full");
    replica.ok(Cert("n2"), installed(1, 2));
    replica.ok(Cert("n3"), installed(1, 3));
    assert_eq!(phase(&replica), Phase::Swapping);
    replica.no(Cert("root"), abort(1), "REPLACEMENT_SWAPPING", "");
    // A node may propose commands with its new certificate before the replacement finishes. Both certificates are valid
    // until the last node has swapped.
    replica.ok(Cert("new1"), swapped(1, 1));
    replica.ok(Cert("new3"), swapped(1, 3));
    assert_eq!(known(&replica, 1), [thumb("new1"), thumb("n1")]);
    replica.ok(Cert("n2"), swapped(1, 2));
    assert_eq!(phase(&replica), Phase::Finished);
    for (node, name) in [(1, "new1"), (2, "new1"), (3, "new3")] {
        assert_eq!(known(&replica, node), [thumb(name)]);
        assert!(replica.registry().is_certificate_of(NodeId(node), &thumb(name)));
    }
    for old in ["n1", "n2", "n3"] {
        assert!(replica.registry().certificate(&thumb(old)).is_none(), "{old} is revoked");
    }
    let last = replica.registry().replacement().unwrap().clone();
    assert!(last.nodes.iter().all(|node| node.sealed_key.is_empty()), "no key is left behind");
    replica.check_records();
}

#[test]
fn removed_nodes_are_skipped_and_a_shared_certificate_stays_valid() {
    let mut replica = Replica::populated();
    replica.ok(Cert("root"), begin(start(1, ["new1", "new1", "new3"])));
    for (node, name) in [(1, "n1"), (2, "n2")] {
        replica.ok(Cert(name), installed(1, node));
    }
    assert_eq!(phase(&replica), Phase::Installing);
    replica.ok(Cert("root"), remove(3));
    assert_eq!(phase(&replica), Phase::Swapping);
    assert!(replica.registry().certificate(&thumb("n3")).is_none());
    assert!(replica.registry().certificate(&thumb("new1")).is_some());
    replica.ok(Cert("n1"), swapped(1, 1));
    replica.ok(Cert("n2"), swapped(1, 2));
    assert_eq!(phase(&replica), Phase::Finished);
    assert_eq!(known(&replica, 2), [thumb("new1")]);
    replica.check_records();
}

#[test]
fn a_node_with_a_shared_certificate_leaves_when_the_others_have_their_own() {
    const SHARED: &str = "NODE_CERTIFICATE_SHARED";
    let immediately =
        |number, names| StartCertificateReplacement { immediately: true, ..start(number, names) };
    let mut replica = Replica::populated();
    replica.ok(Cert("root"), begin(start(1, ["new1", "new1", "new1"])));
    replica.no(Cert("root"), remove(3), SHARED, "node_id");
    for (node, name) in [(1, "n1"), (2, "n2"), (3, "n3")] {
        replica.ok(Cert(name), installed(1, node));
    }
    for node in 1..=3 {
        replica.ok(Cert("new1"), swapped(1, node));
    }
    replica.no(Cert("root"), remove(3), SHARED, "node_id");
    // Node 3 is down. The others do not wait for it, and its removal finishes the replacement.
    replica.ok(Cert("root"), begin(immediately(2, ["n4", "x", "new3"])));
    replica.no(Cert("root"), remove(3), SHARED, "node_id");
    replica.ok(Cert("n4"), swapped(2, 1));
    replica.no(Cert("root"), remove(3), SHARED, "node_id");
    replica.ok(Cert("x"), swapped(2, 2));
    replica.ok(Cert("root"), remove(3));
    assert_eq!(phase(&replica), Phase::Finished);
    assert!(replica.registry().certificate(&thumb("new1")).is_none(), "the shared one is revoked");
    assert_eq!((known(&replica, 1), known(&replica, 2)), (vec![thumb("n4")], vec![thumb("x")]));
    replica.check_records();
}

#[test]
fn a_certificate_used_for_another_purpose_cannot_become_a_node_certificate() {
    let entry = |names: [&str; 2]| {
        let secondaries = vec![der(names[1])];
        let put = PutCertificate { secondaries, ..put_inner(names[0], NODE, &[]) };
        cluster_command::Command::PutCertificate(put)
    };
    let mut replica = Replica::populated();
    replica.ok(Cert("root"), entry(["carol", "x"]));
    replica.ok(Cert("n1"), super::trust::declare(1, &["future"]));
    let check = |replica: &mut Replica, name: &'static str, reason: &str, field: &str| {
        let certificate = der(name);
        let renew = RenewNodeCertificate { node_id: 1, certificate };
        replica.no(
            Cert("n1"),
            cluster_command::Command::RenewNodeCertificate(renew),
            reason,
            field,
        );
        replica.no(Cert("root"), begin(start(1, ["new1", name, "new3"])), reason, field);
    };
    check(&mut replica, "carol", "ALREADY_EXISTS", "certificate");
    check(&mut replica, "x", "ALREADY_EXISTS", "certificate");
    check(&mut replica, "future", "WELL_KNOWN", "thumbprint");
    replica.ok(Cert("root"), token("t", 60_000));
    let join = cluster_command::Command::JoinNode(join_inner("t", "n5", "future"));
    replica.no(Node, join, "WELL_KNOWN", "thumbprint");
    replica.ok(Cert("root"), delete("carol"));
    replica.ok(Cert("root"), begin(start(1, ["new1", "x", "new3"])));
}

#[test]
fn invalid_replacements_are_refused_and_nodes_swap_when_due() {
    let mut replica = Replica::populated();
    let good = || start(1, ["new1", "new1", "new3"]);
    let mut two = good();
    two.nodes.pop();
    replica.no(Cert("root"), begin(two), "CONCURRENCY", "");
    replica.no(
        Cert("root"),
        begin(start(1, ["new1", "alice", "new3"])),
        "ALREADY_EXISTS",
        "certificate",
    );
    replica.no(Cert("op"), begin(good()), "CLEARANCE_TOO_LOW", "");
    // Activating the replacement too early has no effect, because `apply` rechecks the preconditions.
    replica.ok(Cert("root"), begin(good()));
    replica.ok(Cert("n1"), activate(1));
    assert_eq!(phase(&replica), Phase::Installing);
    let immediately = StartCertificateReplacement {
        immediately: true,
        supersede: true,
        ..start(2, ["new1", "new1", "new3"])
    };
    replica.ok(Cert("root"), begin(immediately));
    assert_eq!(phase(&replica), Phase::Swapping);
}

#[test]
fn nodes_swap_only_once_the_new_certificates_are_valid() {
    // Node 2's new certificate becomes valid in 2080; the others are already valid.
    let begins = new_year(2080);
    for immediately in [false, true] {
        let mut replica = Replica::populated();
        let start = start(1, ["new1", "future", "new3"]);
        replica.ok(Cert("root"), begin(StartCertificateReplacement { immediately, ..start }));
        for (node, name) in [(1, "n1"), (2, "n2"), (3, "n3")] {
            replica.ok(Cert(name), installed(1, node));
        }
        for at in [NOW, begins - 1] {
            replica.ok_at(Cert("n1"), at, activate(1));
            assert_eq!(phase(&replica), Phase::Installing, "immediately: {immediately}, at {at}");
        }
        assert_eq!(known(&replica, 2), [thumb("n2"), thumb("future")]);
        assert_eq!(replica.registry().replacement().unwrap().swap_reason, "");
        replica.ok_at(Cert("n1"), begins, activate(1));
        assert_eq!(phase(&replica), Phase::Swapping, "immediately: {immediately}");
        let registry = replica.registry();
        assert_eq!(registry.replacement().unwrap().swap_unix_ms, begins);
        replica.check_records();
    }
    // The replacement can be aborted until all new certificates are valid.
    let mut replica = Replica::populated();
    replica.ok(Cert("root"), begin(start(1, ["future", "future", "future"])));
    for (node, name) in [(1, "n1"), (2, "n2"), (3, "n3")] {
        replica.ok(Cert(name), installed(1, node));
    }
    replica.ok(Cert("root"), abort(1));
    replica.ok_at(Cert("n1"), begins, activate(1));
    assert_eq!(phase(&replica), Phase::Aborted);
    assert!(replica.registry().certificate(&thumb("future")).is_none());
}

#[test]
fn nodes_swap_without_all_confirmations_within_three_days_of_expiry() {
    const THREE_DAYS: i64 = 3 * 24 * 3600 * 1000;
    let mut replica = Replica::populated();
    let last_days = new_year(2090) - THREE_DAYS;
    replica.ok(Cert("root"), begin(start(1, ["new1", "new1", "new3"])));
    replica.ok(Cert("n1"), installed(1, 1));
    replica.ok_at(Cert("n1"), last_days - 1, activate(1));
    assert_eq!(phase(&replica), Phase::Installing);
    replica.ok_at(Cert("n2"), last_days - 1, installed(1, 2));
    assert_eq!(phase(&replica), Phase::Installing, "node 3 has not confirmed");
    // Only the entry's timestamp matters, not its author. A late activation of a different replacement has no effect.
    replica.ok_at(Cert("n1"), last_days, activate(7));
    assert_eq!(phase(&replica), Phase::Installing);
    replica.ok_at(Cert("n2"), last_days, activate(1));
    assert_eq!(phase(&replica), Phase::Swapping);
    let reason = replica.registry().replacement().unwrap().swap_reason.clone();
    assert_eq!(reason, "a current certificate expires within 3 days");
    replica.no(Cert("root"), abort(1), "REPLACEMENT_SWAPPING", "");
    // Node 3 swaps when it comes back online. Until then its old certificate stays valid.
    for (node, name) in [(1, "n1"), (2, "n2")] {
        replica.ok_at(Cert(name), last_days, swapped(1, node));
    }
    assert_eq!(phase(&replica), Phase::Swapping);
    assert_eq!(known(&replica, 3), [thumb("n3"), thumb("new3")]);
    replica.ok_at(Cert("n3"), last_days + 1, swapped(1, 3));
    assert_eq!(phase(&replica), Phase::Finished);
    assert!(replica.registry().certificate(&thumb("n3")).is_none());
    replica.check_records();
}

#[test]
fn only_current_certificates_of_members_trigger_an_early_swap() {
    let at = new_year(2030) - 24 * 3600 * 1000;
    let rows = [
        ("a member's certificate ends tomorrow", None, Phase::Swapping),
        ("it is removed", Some((Cert("root"), remove(4))), Phase::Installing),
        (
            "it already presents another certificate",
            Some((Cert("early"), retire(4, "x"))),
            Phase::Installing,
        ),
    ];
    for (what, step, expected) in rows {
        let mut replica = Replica::populated();
        replica.ok(Cert("root"), token("t", 60_000));
        let join = join_inner("t", "n4", "early");
        replica.ok(Node, cluster_command::Command::JoinNode(join));
        let mut start = start(1, ["new1", "new1", "new3"]);
        start.nodes.push(ReplacementNode {
            node_id: 4,
            chain: vec![der("x")],
            sealed_key: vec![1],
            ..ReplacementNode::default()
        });
        replica.ok(Cert("root"), begin(start));
        replica.ok(Cert("n1"), installed(1, 1));
        if let Some((by, step)) = step {
            replica.ok(by, step);
        }
        replica.ok_at(Cert("n1"), at, activate(1));
        assert_eq!(phase(&replica), expected, "{what}");
    }
}

#[test]
fn an_abort_removes_only_what_the_replacement_added() {
    let mut replica = Replica::populated();
    let renew = RenewNodeCertificate { node_id: 1, certificate: der("new1") };
    replica.ok(Cert("n1"), cluster_command::Command::RenewNodeCertificate(renew));
    replica.ok(Cert("root"), begin(start(1, ["new1", "new1", "n3"])));
    // Node 1 presents its new certificate before the swap is allowed.
    replica.ok(Cert("new1"), installed(1, 1));
    replica.ok(Cert("root"), abort(1));
    assert_eq!(known(&replica, 1), [thumb("n1"), thumb("new1")]);
    assert_eq!(known(&replica, 2), [thumb("n2")]);
    assert_eq!(known(&replica, 3), [thumb("n3")]);
    // The third replacement supersedes the second one and has the same certificates. Aborting it must not remove
    // `new3`, because node 3 already had it.
    replica.ok(Cert("root"), begin(start(2, ["n1", "n2", "new3"])));
    let again = StartCertificateReplacement { supersede: true, ..start(3, ["n1", "n2", "new3"]) };
    replica.ok(Cert("root"), begin(again));
    replica.ok(Cert("root"), abort(3));
    assert_eq!(known(&replica, 3), [thumb("n3"), thumb("new3")]);
    replica.ok(Cert("n3"), retire(3, "n3"));
    assert_eq!(known(&replica, 3), [thumb("n3")]);
    replica.check_records();
}

#[test]
fn an_abort_keeps_existing_certificates_and_a_superseding_replacement_takes_over() {
    let mut replica = Replica::populated();
    replica.ok(Cert("root"), begin(start(1, ["new1", "new1", "new3"])));
    replica.ok(Cert("root"), begin(start(1, ["new1", "new1", "new3"]))); // A retry.
    replica.no(Cert("root"), begin(start(2, ["new3", "new3", "new3"])), "REPLACEMENT_RUNNING", "");
    replica.ok(Cert("root"), abort(1));
    assert_eq!(phase(&replica), Phase::Aborted);
    replica.no(Cert("root"), abort(1), "NOT_FOUND", "");
    for (node, name) in [(1, "n1"), (2, "n2"), (3, "n3")] {
        assert_eq!(known(&replica, node), [thumb(name)]);
    }
    assert!(replica.registry().certificate(&thumb("new1")).is_none());

    replica.ok(Cert("root"), begin(start(3, ["new1", "new1", "new1"])));
    let second = StartCertificateReplacement {
        supersede: true,
        immediately: true,
        ..start(4, ["new3", "new3", "new3"])
    };
    replica.ok(Cert("root"), begin(second));
    assert_eq!(phase(&replica), Phase::Swapping);
    replica.ok(Cert("n1"), swapped(3, 1)); // A late report for the previous replacement.
    assert_eq!(known(&replica, 1)[0], thumb("n1"));
    for (node, name) in [(1, "n1"), (2, "n2"), (3, "n3")] {
        replica.ok(Cert(name), swapped(4, node));
    }
    assert_eq!(phase(&replica), Phase::Finished);
    assert!(replica.registry().certificate(&thumb("new1")).is_none(), "the superseded one is gone");
    assert_eq!(known(&replica, 3), [thumb("new3")]);
    replica.check_records();
}

#[test]
fn a_node_renews_and_retires_only_its_own_certificates() {
    let mut replica = Replica::populated();
    let renew = |node_id, name: &str| {
        let certificate = der(name);
        let renew = RenewNodeCertificate { node_id, certificate };
        cluster_command::Command::RenewNodeCertificate(renew)
    };
    replica.no(Cert("n1"), renew(2, "new1"), "NOT_A_MEMBER", "node_id");
    replica.no(Cert("n1"), renew(1, "alice"), "ALREADY_EXISTS", "certificate");
    replica.no(Cert("n1"), retire(1, "new1"), "NOT_FOUND", "keep");
    replica.ok(Cert("n1"), renew(1, "new1"));
    assert_eq!(known(&replica, 1), [thumb("n1"), thumb("new1")]);
    replica.ok(Cert("new1"), retire(1, "new1"));
    assert_eq!(known(&replica, 1), [thumb("new1")]);
    assert!(replica.registry().certificate(&thumb("n1")).is_none());
    replica.no(Cert("n1"), retire(1, "n1"), "CERTIFICATE_UNKNOWN", "");
    replica.check_records();
}

#[test]
fn only_certificates_that_no_node_uses_are_revoked() {
    const IN_USE: &str = "SERVER_CERTIFICATE_IN_USE";
    let revoke = |name: &str| {
        let thumbprint = thumb(name).as_bytes().to_vec();
        cluster_command::Command::RevokeNodeCertificate(RevokeNodeCertificate { thumbprint })
    };
    let revoked =
        |replica: &Replica| replica.registry().node(NodeId(1)).unwrap().revoked_thumbprints.clone();
    let mut replica = Replica::populated();
    let start =
        StartCertificateReplacement { immediately: true, ..start(1, ["new1", "new1", "new3"]) };
    replica.ok(Cert("root"), begin(start));
    replica.no(Cert("root"), revoke("n1"), IN_USE, "");
    replica.ok(Cert("new1"), swapped(1, 1));
    replica.no(Cert("root"), revoke("new3"), IN_USE, "");
    replica.no(Cert("root"), revoke("root"), "NOT_FOUND", "thumbprint");
    replica.ok(Cert("root"), revoke("n1"));
    assert!(replica.registry().certificate(&thumb("n1")).is_none());
    assert_eq!(known(&replica, 1), [thumb("new1")]);
    assert_eq!(revoked(&replica), [thumb("n1").as_bytes().to_vec()]);
    replica.check_records();
    replica.ok(Cert("n2"), swapped(1, 2));
    replica.ok(Cert("n3"), swapped(1, 3));
    assert!(revoked(&replica).is_empty(), "all nodes know the new certificate");
    replica.check_records();
}
