//! Tests for the stored election timeout.

use rookery_proto::log::v1::{ElectionTimeoutRecord, SetElectionTimeout};

use super::*;

fn set(min_ms: u64, max_ms: u64) -> cluster_command::Command {
    cluster_command::Command::SetElectionTimeout(SetElectionTimeout { min_ms, max_ms })
}

#[test]
fn election_timeout_is_bounded_and_can_be_removed() {
    let mut replica = Replica::populated();
    replica.no(Cert("op"), set(700, 1_400), "CLEARANCE_TOO_LOW", "");
    for (min_ms, max_ms, field) in [
        (0, 1_400, "min_ms"),
        (29, 1_400, "min_ms"),
        (700, 0, "max_ms"),
        (700, 700, "max_ms"),
        (700, 60_001, "max_ms"),
    ] {
        replica.no(Cert("root"), set(min_ms, max_ms), "INVALID_ARGUMENT", field);
    }
    replica.ok(Cert("root"), set(30, 60_000));
    let stored = ElectionTimeoutRecord { min_ms: 30, max_ms: 60_000 };
    assert_eq!(replica.registry().election_timeout, Some(stored));
    replica.ok(Cert("root"), set(0, 0));
    assert_eq!(replica.registry().election_timeout, None);
}
