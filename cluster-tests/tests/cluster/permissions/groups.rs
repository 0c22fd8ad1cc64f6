//! Requests that change the nodes of a database. They name a missing database, so they fail after authorization.

use rookery_proto::database::v1::*;

use super::bytes;

pub(super) const METHODS: [&str; 5] = [
    "AddDatabaseNode",
    "RemoveDatabaseNode",
    "SetDatabaseNodeRole",
    "SetDatabaseReplicas",
    "OrderDatabaseNodes",
];

pub(super) fn message(method: &str) -> Option<Vec<u8>> {
    let (name, node, request_id) = ("missing".to_owned(), "n1".to_owned(), String::new());
    Some(match method {
        "AddDatabaseNode" => bytes(&AddDatabaseNodeRequest { name, node, request_id }),
        "RemoveDatabaseNode" => bytes(&RemoveDatabaseNodeRequest { name, node, request_id }),
        "SetDatabaseNodeRole" => {
            let role = MemberRole::Voter.into();
            bytes(&SetDatabaseNodeRoleRequest { name, node, role, request_id })
        }
        "SetDatabaseReplicas" => {
            bytes(&SetDatabaseReplicasRequest { name, replicas: 1, ..Default::default() })
        }
        "OrderDatabaseNodes" => bytes(&OrderDatabaseNodesRequest { name, ..Default::default() }),
        _ => return None,
    })
}
