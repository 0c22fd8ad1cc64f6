//! Rows and requests for the RPCs that inspect, compact and restore databases.

use cluster_tests::request;
use rookery_proto::{database::v1::*, security::v1::Access};

use super::{Rule, bytes};

/// Method of the database service, variant and rule.
pub(super) const ROWS: &[(&str, &str, Rule)] = &[
    ("ListDeletedDatabases", "", Rule::Operator),
    ("RestoreDeletedDatabase", "missing", Rule::Operator),
    ("DestroyDeletedDatabase", "missing", Rule::Operator),
    ("CompactDatabase", "sales", Rule::Operator),
    ("GetStorageStatistics", "sales", Rule::Sales(Access::Read)),
    ("GetStorageStatistics", "other", Rule::NotGranted),
    ("ListTransactions", "sales", Rule::Sales(Access::Admin)),
    ("ListTransactions", "other", Rule::NotGranted),
    ("CreateSampleData", "sales", Rule::Sales(Access::ReadWrite)),
    ("CreateSampleData", "other", Rule::NotGranted),
];

pub(super) fn message(method: &str, database: &str) -> Option<Vec<u8>> {
    Some(match method {
        "ListDeletedDatabases" | "RestoreDeletedDatabase" | "DestroyDeletedDatabase" => Vec::new(),
        "GetStorageStatistics" => bytes(&request!(database, GetStorageStatisticsRequest {})),
        "ListTransactions" => bytes(&request!(database, ListTransactionsRequest { limit: 1_u32 })),
        // These requests deliberately fail after authorization, so that this test starts no operations.
        "CompactDatabase" => {
            bytes(&request!(database, CompactDatabaseRequest { request_id: "invalid" }))
        }
        "CreateSampleData" => {
            bytes(&request!(database, CreateSampleDataRequest { scale: u32::MAX }))
        }
        _ => return None,
    })
}
