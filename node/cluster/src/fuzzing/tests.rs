//! Tests that the seeds exercise the intended commands, and that `judge` detects violations.

use std::{collections::BTreeSet, panic::catch_unwind};

use super::*;

#[test]
fn seeds_cover_administrative_commands() {
    let mut applied = BTreeSet::new();
    let mut refused = BTreeSet::new();
    for (_, command, reply) in seeds().iter().flat_map(|seed| run(seed).0) {
        let Some(command::Command::Cluster(cluster)) = &command.command else { continue };
        let kind = kind(cluster).split('(').nth(1).unwrap_or_default().to_owned();
        match reply.outcome {
            Some(applied::Outcome::Refusal(refusal)) => refused.insert((kind, refusal.reason)),
            _ => applied.insert(kind),
        };
    }
    println!("applied: {applied:?}\nrefused: {refused:?}");
    for kind in [
        "AssignTasks",
        "BeginRestore",
        "CancelRestore",
        "ChangeDatabaseGroup",
        "ChangeOutboundRules",
        "CreateDatabase",
        "CreateJoinToken",
        "DeclareFolders",
        "DeleteCertificate",
        "DeleteDatabase",
        "DeleteTask",
        "DestroyDeletedDatabase",
        "EditCertificate",
        "EnrolSecondFactor",
        "JoinNode",
        "MaintainDatabase",
        "OpenSession",
        "PurgeCertificates",
        "PutCertificate",
        "PutClusterSecret",
        "PutConnectionString",
        "PutTask",
        "RegisterSealingKey",
        "RemoveNode",
        "RemoveSecondFactor",
        "ReportRestore",
        "ReportTask",
        "ResealTask",
        "RestoreDeletedDatabase",
        "RunTask",
        "SetCertificateState",
        "SetClientConfiguration",
        "SetDatabaseLimit",
        "SetDatabaseState",
        "SetTaskState",
    ] {
        assert!(applied.contains(kind), "no seed applies {kind}: {applied:?} {refused:?}");
    }
    assert!(refused.iter().any(|(_, reason)| reason == "MANAGE_FORBIDDEN"));
}

/// Attributes a legitimate change to a different author, and expects `judge` to detect the violation.
#[test]
fn the_checker_detects_invariant_violations() {
    let put = |clearance| {
        let put = PutCertificate {
            der: vec![7],
            name: "new".to_owned(),
            clearance,
            ..PutCertificate::default()
        };
        ClusterCommand { command: Some(C::PutCertificate(put)) }.encode_to_vec()
    };
    let found = |by: u8, reported: u8, clearance: u32, as_refused: bool| {
        let mut replica = FORMED.clone();
        let cluster = Cluster::load(&replica.memory, replica.space).unwrap();
        let (before, known) = (registered(&replica), cluster.registry());
        let mut command = entry(by, 1, &put(clearance), 0).unwrap();
        let mut applied =
            replica.batch(|state| cluster.apply(FIRST_REQUEST, &command, state)).unwrap();
        let registry = cluster.publish();
        (command.author, command.internal_reason) = author(reported);
        if as_refused {
            let refusal = rookery_proto::refusal::refusal(rookery_proto::Reason::NotFound, "x");
            applied.outcome = Some(applied::Outcome::Refusal(refusal));
        }
        let after = registered(&replica);
        catch_unwind(|| judge(&command, &applied, (&known, &before), (&registry, &after))).is_err()
    };
    for (by, reported, clearance, as_refused, expected) in [
        (2, 2, 3, false, false), // A Cluster Admin may create a Cluster Admin.
        (2, 4, 3, false, true),  // An Operator must not create a Cluster Admin.
        (2, 4, 1, false, false), // An Operator may create a User.
        (2, 5, 1, false, true),  // A User must not create a User.
        (2, 8, 1, false, true),  // An unknown certificate must not create a User.
        (2, 11, 1, false, true), // A node must not create a User by itself.
        (2, 2, 1, true, true),   // A refused command must not change anything.
    ] {
        let reported = (by, reported, clearance, as_refused);
        assert_eq!(found(reported.0, reported.1, reported.2, reported.3), expected, "{reported:?}");
    }
}
