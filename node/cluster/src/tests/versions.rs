//! Tests for command versions during an upgrade.

use rookery_proto::log::v1::DeclareCommandVersion;

use super::*;

fn declare(node_id: u64, command_version: u32) -> cluster_command::Command {
    cluster_command::Command::DeclareCommandVersion(DeclareCommandVersion {
        node_id,
        command_version,
    })
}

#[test]
fn feature_is_ready_when_the_last_member_is_upgraded() {
    let mut replica = Replica::populated();
    let current = ClusterCommand { command: Some(declare(1, 2)) };
    assert_eq!(replica.registry().require_version(since(&current)), Ok(()));
    for (id, name, behind) in [(1, "n1", "n1, n2, n3"), (2, "n2", "n2, n3"), (3, "n3", "n3")] {
        assert_eq!(replica.registry().command_version(), 1);
        let refusal = replica.registry().require_version(2).unwrap_err();
        assert_eq!(refusal.reason, "FEATURE_NOT_READY");
        assert_eq!(refusal.metadata["nodes"], behind);
        replica.ok(Cert(name), declare(id, 2));
    }
    assert_eq!(replica.registry().command_version(), 2);
    assert_eq!(replica.registry().require_version(2), Ok(()));
}

#[test]
fn node_can_be_downgraded_until_the_cluster_uses_its_version() {
    let mut replica = Replica::populated();
    replica.ok(Cert("n1"), declare(1, 2));
    replica.ok(Cert("n1"), declare(1, 1));
    replica.ok(Cert("n1"), declare(1, 2));
    replica.ok(Cert("n2"), declare(2, 3));
    replica.ok(Cert("root"), remove(3));
    assert_eq!(replica.registry().command_version(), 2, "a removed node does not count");
    replica.no(Cert("n1"), declare(1, 1), "NODE_TOO_OLD", "command_version");

    replica.ok(Cert("root"), token("t", 1_000));
    replica.no(Node, join("t", "n4"), "NODE_TOO_OLD", "command_version");
    let upgraded = JoinNode { command_version: 2, ..join_inner("t", "n4", "n4") };
    replica.ok(Node, cluster_command::Command::JoinNode(upgraded));
    assert_eq!(replica.registry().command_version(), 2);
}

#[test]
fn only_the_node_itself_declares_its_version() {
    let mut replica = Replica::populated();
    replica.no(Cert("n1"), declare(2, 2), "NOT_A_MEMBER", "node_id");
    replica.no(Cert("root"), declare(2, 2), "NOT_A_MEMBER", "");
}
