//! Tests for deleted databases that are kept.

use cluster_command::Command as C;
use rookery_proto::log::v1::{DatabaseDeletion, DestroyDeletedDatabase, RestoreDeletedDatabase};

use super::*;

const SALES: DatabaseId = DatabaseId(1);
const HOUR_LATER: i64 = NOW + 3_600_000;

pub(super) fn keep(name: &str, keep_seconds: u64) -> C {
    C::DeleteDatabase(DeleteDatabase { name: name.into(), keep_seconds })
}

pub(super) fn restore(id: u64, name: &str) -> C {
    C::RestoreDeletedDatabase(RestoreDeletedDatabase { id, new_name: name.into() })
}

pub(super) fn destroy(id: u64, expired: bool) -> C {
    C::DestroyDeletedDatabase(DestroyDeletedDatabase { id, expired })
}

fn id_of(replica: &Replica, name: &str) -> Option<u64> {
    replica.registry().database(&DatabaseName::parse(name).unwrap()).map(|record| record.id)
}

fn access_of_alice(replica: &Replica, id: DatabaseId) -> Option<Access> {
    replica.registry().certificate(&thumb("alice")).unwrap().access(id)
}

#[test]
fn restored_database_has_its_grants_and_its_state() {
    for enabled in [true, false] {
        let mut replica = Replica::populated();
        replica.ok(Cert("op"), enable("sales", enabled));
        replica.ok(Cert("op"), keep("sales", 3_600));
        assert!(!replica.registry().database_by_id(SALES).unwrap().enabled);
        replica.no(Cert("op"), enable("sales", true), "NOT_FOUND", "name");
        replica.ok(Cert("op"), create("sales", &[], 0));
        assert_eq!(access_of_alice(&replica, DatabaseId(3)), None);

        replica.no(Cert("alice"), restore(1, "old"), "CLEARANCE_TOO_LOW", "");
        replica.no(Cert("op"), restore(1, ""), "ALREADY_EXISTS", "name");
        replica.ok(Cert("op"), restore(1, "old"));
        assert_eq!((id_of(&replica, "old"), id_of(&replica, "sales")), (Some(1), Some(3)));
        assert_eq!(access_of_alice(&replica, SALES), Some(Access::ReadWrite));
        assert_eq!(replica.registry().database_by_id(SALES).unwrap().enabled, enabled);
    }
}

#[test]
fn restoring_does_not_undo_a_revocation() {
    let mut replica = Replica::populated();
    replica.ok(Cert("op"), keep("sales", 3_600));
    replica.ok(Cert("op"), grant("alice", &[]));
    replica.ok(Cert("op"), restore(1, ""));
    assert_eq!(access_of_alice(&replica, SALES), None);
}

#[test]
fn expiry_destroys_only_the_kept_database() {
    let mut replica = Replica::populated();
    replica.ok(Cert("op"), keep("sales", 3_600));
    replica.ok(Cert("op"), create("sales", &[], 0));
    replica.no(Cert("n1"), destroy(1, true), "NOT_DUE", "");
    let late = replica.run_at(Cert("op"), HOUR_LATER, restore(1, "old"));
    assert_eq!(refused(&late), Some(("NOT_FOUND", "id")));
    replica.ok_at(Cert("n1"), HOUR_LATER, destroy(1, true));
    assert!(replica.registry().was_deleted(SALES));
    assert_eq!((id_of(&replica, "sales"), access_of_alice(&replica, SALES)), (Some(3), None));
}

#[test]
fn destroying_a_kept_database_closes_no_connections() {
    let mut replica = Replica::populated();
    let in_use = replica.registry();
    replica.ok(Cert("op"), keep("sales", 3_600));
    let kept = replica.registry();
    replica.ok(Cert("op"), destroy(1, false));
    assert!(lost_rights(&kept, &replica.registry()).is_empty());
    assert!(lost_rights(&in_use, &replica.registry()).contains(&thumb("alice")));
}

#[test]
fn invalid_requests_are_refused() {
    let mut replica = Replica::populated();
    for seconds in [3_599, 90 * 86_400 + 1, u64::MAX] {
        replica.no(Cert("op"), keep("sales", seconds), "INVALID_ARGUMENT", "keep_seconds");
    }
    for command in [restore(1, "other"), destroy(1, false), restore(9, "")] {
        replica.no(Cert("op"), command, "NOT_FOUND", "id");
    }
    replica.no(Cert("op"), restore(1, "a b/"), "INVALID_ARGUMENT", "name");
}

#[test]
fn commands_have_stable_bytes_and_versions() {
    let registry = Replica::populated().registry();
    for (command, bytes, is_revocation) in [
        (keep("a", 0), "3a030a0161", true),
        (keep("a", 1), "3a060a0161c00201", true),
        (restore(1, "a"), "e208050801120161", false),
        (destroy(1, true), "ea080408011001", true),
    ] {
        let command = ClusterCommand { command: Some(command) };
        assert_eq!(hex::encode(command.encode_to_vec()), bytes);
        assert_eq!(since(&command), 1);
        assert_eq!(takes_rights_away(&registry, &command), is_revocation);
    }
    let deletion =
        DatabaseDeletion { deleted_unix_ms: 1, kept_until_unix_ms: 2, was_enabled: true };
    let record = DatabaseRecord { deletion: Some(deletion), ..DatabaseRecord::default() };
    assert_eq!(hex::encode(record.encode_to_vec()), "c20206080110021801");
}
