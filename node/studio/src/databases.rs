//! Databases: the list, their replicas and sizes, and who has access.
//!
//! | file | content |
//! | --- | --- |
//! | [`list`] | all databases that the user may read |
//! | [`search`] | finding a database by a part of its name |
//! | [`create`] | a new database, on selected nodes or with a replica count |
//! | [`migrate`] | new databases with the content that they have in another cluster |
//! | [`ravendb`] | databases and client certificates from a RavenDB server |
//! | [`show`] | one database: sizes, collections, replicas, Users with access |
//! | [`access`] | granting and revoking access to one database |
//! | [`change`] | enable, disable, delete |
//! | [`deleted`] | restoring or destroying a deleted database |
//! | [`group`] | its nodes, replica count and preferred leader |
//! | [`operations`] | progress and cancellation of long-running work |
//! | [`subscriptions`] | subscriptions and their workers |
//! | [`connection_strings`] | addresses and logins of S3 buckets, SQL servers and other clusters |
//! | [`exchange`] | import and export |
//! | [`import_mapping`] | the options for JSON and CSV, which both forms for files have |
//! | [`stored_import`] | import from a folder or a bucket |
//! | [`sql_import`] | import from a SQL database |
//! | [`storage`] | storage statistics, compaction, sample data |
//! | [`transactions`] | the newest entries of its log |
//! | [`conflicts`] | conflict rules, and the choice between versions |
//! | [`settings`] | revisions, expiration, tombstone retention |
//!
//! Each user sees what their access level permits. Calls that need Operator clearance are made only for Operators and
//! above, so that the rest of the page works for everybody.

pub(crate) mod access;
pub(crate) mod change;
pub(crate) mod conflicts;
pub(crate) mod connection_strings;
pub(crate) mod create;
mod deleted;
mod exchange;
mod group;
pub(crate) mod import_mapping;
pub(crate) mod list;
mod migrate;
pub(crate) mod operations;
pub(crate) mod ravendb;
mod search;
mod settings;
pub(crate) mod show;
mod sql_import;
mod storage;
mod stored_import;
mod subscriptions;
mod transactions;

use super::contract::Contract;
use axum::{
    Router,
    extract::DefaultBodyLimit,
    routing::{get, post},
};
use std::time::Duration;

use rookery_proto::{
    cluster::v1::{GetStatusRequest, GroupStatus, NodeStatus},
    database::v1::{DatabaseState, GetDatabaseStatisticsRequest, GetDatabaseStatisticsResponse},
    security::v1::Access,
};
use tonic::{Request, Status};

pub(crate) use super::words::several;
use super::{contract::Calls, upload, visit::Frame, words};

/// Returns the routes for this section.
pub(crate) fn routes() -> Router<Contract> {
    Router::new()
        .route("/studio/databases", get(list::page))
        .route("/studio/databases/create", get(create::form).post(create::submit))
        .route("/studio/databases/migrate", get(migrate::form).post(migrate::submit))
        .route(
            "/studio/databases/ravendb",
            get(ravendb::databases_form).post(ravendb::migrate_databases),
        )
        .route("/studio/databases/search", get(search::page))
        .route("/studio/database", get(show::page))
        .route("/studio/database/disable", get(change::disable_form))
        .route("/studio/database/state", post(change::set_state))
        .route("/studio/database/grant", get(access::search))
        .route("/studio/database/access", post(access::submit))
        .route("/studio/database/delete", get(change::delete_form).post(change::delete))
        .route(deleted::PATH, get(deleted::list).post(deleted::restore))
        .route(
            "/studio/databases/deleted/destroy",
            get(deleted::destroy_form).post(deleted::destroy),
        )
        .route("/studio/database/nodes", get(group::page))
        .route("/studio/database/nodes/change", get(group::confirm).post(group::submit))
        .route("/studio/database/nodes/leader", post(group::prefer))
        .route("/studio/database/operations", get(operations::list))
        .route("/studio/database/operation", get(operations::details))
        .route(
            "/studio/database/operation/cancel",
            get(operations::cancel_form).post(operations::cancel),
        )
        .route("/studio/database/subscriptions", get(subscriptions::list))
        .route(
            "/studio/database/subscription",
            get(subscriptions::form).post(subscriptions::submit),
        )
        .route(
            upload::IMPORT_PATH,
            get(exchange::page).post(exchange::import).layer(DefaultBodyLimit::disable()),
        )
        .route(stored_import::PATH, get(stored_import::form).post(stored_import::submit))
        .route(sql_import::PATH, get(sql_import::page).post(sql_import::submit))
        .route("/studio/database/export", post(exchange::export))
        .route("/studio/database/storage", get(storage::page))
        .route("/studio/database/compact", post(storage::compact))
        .route("/studio/database/sample-data", post(storage::sample_data))
        .route("/studio/database/transactions", get(transactions::page))
        .merge(conflicts::routes())
        .merge(connection_strings::routes())
        .merge(settings::routes())
}

/// Timeout for loading one part of a page, so that one unavailable database does not delay the whole page.
pub(crate) const PATIENCE: Duration = Duration::from_secs(2);

/// Returns whether a database is enabled and therefore accepts document requests.
#[must_use]
pub(crate) fn is_enabled(state: i32) -> bool {
    state == i32::from(DatabaseState::Enabled)
}

/// Returns the path of a database's details page.
pub(crate) fn path(database: &str) -> String {
    format!("/studio/database{}", words::query(&[("db", database)]))
}

/// Returns the path of one of a database's pages, such as `nodes`.
pub(crate) fn subpage(database: &str, page: &str) -> String {
    subpage_with(database, page, &[])
}

fn subpage_with(database: &str, page: &str, parameters: &[(&str, &str)]) -> String {
    let query = words::query(&[&[("db", database)][..], parameters].concat());
    format!("/studio/database/{page}{query}")
}

/// Returns the breadcrumbs that lead to one of a database's pages.
fn breadcrumbs(database: &str, page: &str, label: &str) -> Vec<(String, String)> {
    vec![(path(database), database.to_owned()), (subpage(database, page), label.to_owned())]
}

fn documents_path(database: &str) -> String {
    format!("/studio/documents{}", words::query(&[("db", database)]))
}

/// Returns all nodes with their groups; empty if the user may not see them, or if the call fails.
async fn nodes(calls: &Calls, frame: &Frame) -> Vec<NodeStatus> {
    if !frame.may("view-cluster-status") {
        return Vec::new();
    }
    let mut request = Request::new(GetStatusRequest { local_only: false });
    request.set_timeout(2 * PATIENCE);
    calls
        .cluster()
        .get_status(request)
        .await
        .map_or_else(|_| Vec::new(), |it| it.into_inner().nodes)
}

/// Returns the display name of an access level.
pub(crate) fn spelled(access: &str) -> &str {
    if access == "ReadWrite" { words::access(Access::ReadWrite.into()) } else { access }
}

fn name(status: &NodeStatus) -> String {
    status.node.as_ref().map_or_else(String::new, |node| node.name.clone())
}

/// Loads a database's statistics, timing out after [`PATIENCE`].
async fn counted(
    calls: &Calls,
    requested: GetDatabaseStatisticsRequest,
) -> Result<GetDatabaseStatisticsResponse, Status> {
    let mut request = Request::new(requested);
    request.set_timeout(PATIENCE);
    Ok(calls.databases().get_database_statistics(request).await?.into_inner())
}

/// A database replica.
struct Replica {
    node: String,
    role: String,
    leads: bool,
    applied: String,
    /// Number of log entries that this replica has not applied yet.
    lag: u64,
    hash: String,
}

/// Returns the replicas of a database, as the nodes report them.
fn replicas(nodes: &[NodeStatus], database: &str) -> Vec<Replica> {
    let group = |node: &NodeStatus| -> Option<GroupStatus> {
        node.groups.iter().find(|it| it.group.eq_ignore_ascii_case(database)).cloned()
    };
    let groups: Vec<(String, u64, GroupStatus)> = nodes
        .iter()
        .filter_map(|node| Some((name(node), node.node.as_ref()?.id, group(node)?)))
        .collect();
    let newest = groups.iter().map(|(_, _, group)| group.last_log_index).max().unwrap_or(0);
    let replica = |(node, id, group): (String, u64, GroupStatus)| Replica {
        node,
        leads: group.leader_id == id,
        applied: words::count(group.applied_index),
        lag: newest.saturating_sub(group.applied_index),
        hash: words::short(&group.state_hash).to_owned(),
        role: group.role,
    };
    groups.into_iter().map(replica).collect()
}

#[cfg(test)]
mod tests {
    use rookery_proto::cluster::v1::Node;

    use super::*;

    #[test]
    fn replica_lag_is_relative_to_the_newest_log() {
        let node = |id: u64, last_log_index: u64, applied_index: u64| NodeStatus {
            node: Some(Node { id, name: format!("n{id}"), ..Node::default() }),
            groups: vec![GroupStatus {
                group: "Sales".to_owned(),
                leader_id: 2,
                last_log_index,
                applied_index,
                ..GroupStatus::default()
            }],
            ..NodeStatus::default()
        };
        let silent = NodeStatus { groups: Vec::new(), ..node(4, 0, 0) };
        let nodes = [node(1, 90, 70), node(2, 100, 100), node(3, 100, 99), silent];
        let found = replicas(&nodes, "sales");
        let found: Vec<_> = found.iter().map(|it| (it.node.as_str(), it.lag, it.leads)).collect();
        assert_eq!(found, [("n1", 30, false), ("n2", 0, true), ("n3", 1, false)]);
        assert!(replicas(&nodes, "other").is_empty());
    }
}
