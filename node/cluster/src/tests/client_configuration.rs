//! Tests for the client configuration.

use rookery_proto::{config::v1::ClientConfiguration, log::v1::SetClientConfiguration};

use super::*;

fn set(
    database_id: u64,
    fields: (u32, i32),
    expected_revision: Option<u64>,
) -> cluster_command::Command {
    let (requests_per_unit_max, read_balance) = fields;
    let configuration =
        Some(ClientConfiguration { requests_per_unit_max, read_balance, revision: 0 });
    let set = SetClientConfiguration { database_id, configuration, expected_revision };
    cluster_command::Command::SetClientConfiguration(set)
}

#[test]
fn database_overrides_the_cluster_field_by_field() {
    let mut replica = Replica::populated();
    for (command, expected) in [
        (set(0, (50, 2), Some(0)), (50, 2)),
        (set(1, (5, 0), Some(0)), (5, 2)),
        (set(0, (10_000, 3), None), (5, 3)),
        (set(1, (0, 1), None), (10_000, 1)),
    ] {
        replica.ok(Cert("op"), command);
        let effective = replica.registry().effective_client_configuration(DatabaseId(1));
        assert_eq!((effective.requests_per_unit_max, effective.read_balance), expected);
        assert_eq!(effective.revision, replica.index);
    }
    assert_eq!(replica.registry().effective_client_configuration(DatabaseId(2)).read_balance, 3);
}

#[test]
fn invalid_and_unauthorized_changes_are_refused() {
    let mut replica = Replica::populated();
    replica.ok(Cert("op"), grant("bob", &[("sales", 3)]));
    replica.ok(Cert("bob"), set(1, (5, 0), None));
    for (author, command, reason, field) in [
        ("bob", set(0, (5, 0), None), "CLEARANCE_TOO_LOW", ""),
        ("bob", set(2, (5, 0), None), "DATABASE_ACCESS_DENIED", ""),
        ("alice", set(1, (5, 0), None), "DATABASE_ACCESS_DENIED", ""),
        ("op", set(9, (5, 0), None), "NOT_FOUND", ""),
        ("op", set(1, (5, 0), Some(0)), "CONCURRENCY", "expected_revision"),
        ("op", set(0, (5, 0), Some(1)), "CONCURRENCY", "expected_revision"),
        ("op", set(0, (10_001, 0), None), "LIMIT_EXCEEDED", "configuration.requests_per_unit_max"),
        ("op", set(0, (0, 4), None), "INVALID_ARGUMENT", "configuration.read_balance"),
    ] {
        replica.no(Cert(author), command, reason, field);
    }
}

#[test]
fn command_and_records_have_golden_bytes() {
    use prost::Message;
    let command = ClusterCommand { command: Some(set(1, (5, 2), Some(0))) };
    assert_eq!(hex::encode(Message::encode_to_vec(&command)), "b2040a08011204080510021800");
    let client_configuration = Some(ClientConfiguration { revision: 9, ..Default::default() });
    let cluster = ClusterSettings { client_configuration, ..Default::default() };
    let database = DatabaseRecord { client_configuration, ..Default::default() };
    for record in [cluster.encode_to_vec(), database.encode_to_vec()] {
        assert_eq!(hex::encode(record), "b204021809");
    }
}
