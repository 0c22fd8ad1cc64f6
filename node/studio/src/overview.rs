//! The home page. Operators see the health, the replicas and the load of the cluster. Users see their databases.

use askama::Template;
use axum::extract::Query;
use rookery_proto::{
    cluster::v1::{GetStatusRequest, NodeStatus},
    database::v1::{Database, GetDatabaseStatisticsResponse, ListDatabasesRequest},
    monitoring::v1::{GetMetricsRequest, NodeMetrics},
    security::v1::{ListNotificationsRequest, Notification},
};
use serde::Deserialize;
use tonic::Status;

use super::{
    answer::{self, Answer, ErrorPage},
    charts::{Chart, RANGES, Window},
    contract::Calls,
    databases::{is_enabled, list::sizes},
    health::{self, Quorum, Trouble},
    members::CLUSTER,
    replica_map::{Replica, ReplicaMap},
    visit::{Frame, Visit},
    words,
};
use crate::limits;

/// Maximum number of certificate expiry notifications on the page. The most urgent ones are shown.
const NOTICES_SHOWN: usize = 10;
/// Maximum number of expiry notifications to load. The RPC sorts them by thumbprint, so all must be loaded to find the
/// most urgent ones.
const NOTICES_MAX: usize = 10_000;
/// Maximum number of databases on the page.
const DATABASES_SHOWN: usize = 12;
/// Page size for listing notifications and databases.
const PAGE_SIZE: u32 = limits::PAGE_SIZE_MAX as u32;

/// The choices for the charts.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct ChartRequest {
    minutes: String,
    /// The name of a database; empty for all calls.
    of: String,
}

#[derive(Template)]
#[template(path = "overview/cluster.html")]
struct ClusterPage {
    frame: Frame,
    nodes: Vec<NodeCard>,
    groups: Vec<GroupRow>,
    quorum: Quorum,
    troubles: Vec<Trouble>,
    renewals: Renewals,
    counted: PartialCount,
    disabled: usize,
    activity: Activity,
}

#[derive(Template)]
#[template(path = "overview/user.html")]
struct UserPage {
    frame: Frame,
    databases: Vec<DatabaseCard>,
    has_more: bool,
    renewals: Renewals,
}

/// A count that may be incomplete.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct PartialCount {
    number: usize,
    /// Whether the number is only a lower bound.
    more: bool,
}

impl PartialCount {
    fn words(&self) -> String {
        format!("{}{}", words::count(self.number as u64), if self.more { "+" } else { "" })
    }

    fn called(&self, thing: &str) -> String {
        words::plural(self.number as u64, thing)
    }
}

/// The charts and their form.
struct Activity {
    rates: Chart,
    latencies: Chart,
    /// Nodes without metrics, with the reason.
    missing: Vec<String>,
    /// The ranges in minutes, and whether each is selected.
    ranges: Vec<(String, bool)>,
    /// The names of the databases, and whether each is selected.
    databases: Vec<(String, bool)>,
}

impl Activity {
    fn new(metrics: &[NodeMetrics], window: Window, databases: &[Database], of: &str) -> Self {
        let silent =
            metrics.iter().filter_map(|reported| reported.node.as_ref()).filter(|it| !it.answered);
        let choices = databases.iter().enumerate().filter_map(|(at, it)| {
            let is_selected = it.name.eq_ignore_ascii_case(of);
            (is_selected || at < limits::STUDIO_FOUND_DATABASES_MAX)
                .then(|| (it.name.clone(), is_selected))
        });
        Self {
            rates: window.rates(metrics),
            latencies: window.latencies(metrics),
            missing: silent.map(|node| format!("{} ({})", node.node, node.why)).collect(),
            ranges: RANGES.iter().map(|it| (it.to_string(), *it == window.minutes)).collect(),
            databases: choices.collect(),
        }
    }
}

/// A node in the picture of the cluster.
struct NodeCard {
    name: String,
    address: String,
    is_reachable: bool,
    accepts_calls: bool,
    memory: String,
    free: String,
    /// The sparkline of its calls: the SVG path and a summary.
    spark: (String, String),
}

impl NodeCard {
    fn new(status: NodeStatus, metrics: &[NodeMetrics], window: Window) -> Self {
        let node = status.node.unwrap_or_default();
        let own = metrics
            .iter()
            .find(|reported| reported.node.as_ref().is_some_and(|it| it.node_id == node.id));
        Self {
            name: node.name,
            address: node.client_address,
            is_reachable: status.reachable,
            accepts_calls: status.reachable && status.authorization_fresh,
            memory: words::bytes(status.resident_bytes),
            free: words::bytes(status.disk_free_bytes),
            spark: window.spark(own.unwrap_or(&NodeMetrics::default())),
        }
    }
}

/// A Raft group in the picture of the cluster.
struct GroupRow {
    title: String,
    path: String,
    /// A remark beside the title; empty without one.
    warning: &'static str,
    /// The replica on each node.
    replicas: Vec<Option<Replica>>,
}

/// Returns the rows of the picture: the cluster group, then the first databases. Those with a problem have priority.
fn group_rows(nodes: &[NodeStatus], databases: &[Database]) -> Vec<GroupRow> {
    let map = ReplicaMap::new(nodes);
    let rows = databases.iter().map(|it| GroupRow {
        title: it.name.clone(),
        path: crate::databases::path(&it.name),
        warning: match (is_enabled(it.state), it.under_replicated) {
            (false, _) => "disabled",
            (true, true) => "under-replicated",
            (true, false) => "",
        },
        replicas: map.row(&it.name, |name| it.nodes.iter().any(|node| node == name)),
    });
    let (mut rows, healthy): (Vec<GroupRow>, Vec<GroupRow>) = rows.partition(|row| {
        let mut replicas = row.replicas.iter().flatten();
        !row.warning.is_empty() || replicas.any(|it| it.is_down() || it.is_behind())
    });
    rows.extend(healthy);
    rows.truncate(DATABASES_SHOWN);
    // Rows must not change their places whenever a problem comes or goes.
    rows.sort_by_key(|row| row.title.to_ascii_lowercase());
    let cluster = GroupRow {
        title: "Cluster group".to_owned(),
        path: "/studio/cluster".to_owned(),
        warning: "",
        replicas: map.row(CLUSTER, |_| true),
    };
    rows.insert(0, cluster);
    rows
}

/// A database of a User.
struct DatabaseCard {
    it: Database,
    /// Its number of documents and its size, or why they are missing.
    summary: String,
}

impl DatabaseCard {
    fn new(it: Database, size: Option<GetDatabaseStatisticsResponse>) -> Self {
        let summary = match size {
            Some(size) => {
                let documents = words::several(size.documents, "document");
                format!("{documents} · {}", words::bytes(size.bytes))
            }
            None if is_enabled(it.state) => "Statistics are unavailable.".to_owned(),
            None => "This database is disabled.".to_owned(),
        };
        Self { it, summary }
    }

    fn link(&self, page: &str) -> String {
        format!("/studio/{page}{}", words::query(&[("db", &self.it.name)]))
    }
}

/// The certificates that have expired or expire soon.
struct Renewals {
    /// The most urgent ones.
    notices: Vec<Notification>,
    count: PartialCount,
    now: i64,
}

impl Renewals {
    async fn load(calls: &Calls, now: i64) -> Result<Self, Status> {
        let (mut notices, more) = notices(calls).await?;
        let count = PartialCount { number: notices.len(), more };
        notices.sort_by_key(|notice| urgency(notice, now));
        notices.truncate(NOTICES_SHOWN);
        Ok(Self { notices, count, now })
    }

    fn has_more(&self) -> bool {
        self.count.more || self.count.number > self.notices.len()
    }

    fn class(&self, notice: &Notification) -> &'static str {
        if notice.kind == "CERTIFICATE_EXPIRED" { "bad" } else { "warn" }
    }

    fn path(&self, notice: &Notification) -> String {
        format!("/studio/certificate{}", words::query(&[("t", &notice.thumbprint)]))
    }

    fn days(&self, notice: &Notification) -> String {
        words::relative(notice.not_after_unix_ms, self.now)
    }
}

impl ClusterPage {
    fn reachable(&self) -> usize {
        self.nodes.iter().filter(|node| node.is_reachable).count()
    }

    fn grade(&self) -> &'static str {
        self.troubles.first().map_or("good", |worst| worst.grade.class())
    }

    fn has_more_databases(&self) -> bool {
        self.counted.number > DATABASES_SHOWN
    }
}

/// `GET /studio?minutes=&of=`.
pub(crate) async fn page(visit: Visit, Query(request): Query<ChartRequest>) -> Answer {
    let Visit { calls, frame } = visit;
    if frame.may("view-cluster-status") && frame.may("view-metrics") {
        let page = cluster_page(&calls, frame.clone(), request).await;
        return Ok(answer::page(&page.map_err(ErrorPage::on(&frame))?));
    }
    let page = user_page(&calls, frame.clone()).await;
    Ok(answer::page(&page.map_err(ErrorPage::on(&frame))?))
}

async fn cluster_page(
    calls: &Calls,
    frame: Frame,
    request: ChartRequest,
) -> Result<ClusterPage, Status> {
    let now = frame.now();
    let (nodes, metrics, (databases, more), renewals) = tokio::try_join!(
        nodes(calls),
        metrics(calls, &request.of),
        databases(calls),
        Renewals::load(calls, now),
    )?;
    let window = Window::until(now, request.minutes.parse().unwrap_or_default());
    let mut troubles = health::troubles(&nodes, now);
    troubles.extend(health::under_replicated(&databases));
    Ok(ClusterPage {
        quorum: Quorum::of(&nodes),
        groups: group_rows(&nodes, &databases),
        nodes: nodes.into_iter().map(|it| NodeCard::new(it, &metrics, window)).collect(),
        counted: PartialCount { number: databases.len(), more },
        disabled: databases.iter().filter(|it| !is_enabled(it.state)).count(),
        activity: Activity::new(&metrics, window, &databases, &request.of),
        troubles,
        renewals,
        frame,
    })
}

async fn user_page(calls: &Calls, frame: Frame) -> Result<UserPage, Status> {
    let (mut all, _) = databases(calls).await?;
    let has_more = all.len() > DATABASES_SHOWN;
    all.truncate(DATABASES_SHOWN);
    let statistics = sizes(calls, &all).await;
    let renewals = Renewals::load(calls, frame.now()).await?;
    let cards = all.into_iter().zip(statistics).map(|(it, size)| DatabaseCard::new(it, size));
    Ok(UserPage { frame, databases: cards.collect(), has_more, renewals })
}

/// Returns the sort key: certificates that expire soonest come first, then expired ones, the most recent first.
fn urgency(notice: &Notification, now: i64) -> (bool, u64) {
    (notice.not_after_unix_ms < now, notice.not_after_unix_ms.abs_diff(now))
}

async fn nodes(calls: &Calls) -> Result<Vec<NodeStatus>, Status> {
    let request = GetStatusRequest { local_only: false };
    Ok(calls.cluster().get_status(request).await?.into_inner().nodes)
}

async fn metrics(calls: &Calls, database: &str) -> Result<Vec<NodeMetrics>, Status> {
    let request = GetMetricsRequest { local_only: false, database: database.to_owned() };
    Ok(calls.monitoring().get_metrics(request).await?.into_inner().nodes)
}

/// Loads a bounded list of databases. Also returns whether the list was truncated.
pub(crate) async fn databases(calls: &Calls) -> Result<(Vec<Database>, bool), Status> {
    let (mut all, mut page_token) = (Vec::new(), String::new());
    loop {
        let request = ListDatabasesRequest { page_size: PAGE_SIZE, page_token };
        let found = calls.databases().list_databases(request).await?.into_inner();
        all.extend(found.databases);
        page_token = found.next_page_token;
        if page_token.is_empty() || all.len() >= limits::DATABASES_MAX {
            return Ok((all, !page_token.is_empty()));
        }
    }
}

/// Loads a bounded list of expiry notifications. Also returns whether the list was truncated.
async fn notices(calls: &Calls) -> Result<(Vec<Notification>, bool), Status> {
    let (mut all, mut page_token) = (Vec::new(), String::new());
    loop {
        let request = ListNotificationsRequest { page_size: PAGE_SIZE, page_token };
        let found = calls.trust().list_notifications(request).await?.into_inner();
        // The page lists only certificates. Other notices have no thumbprint.
        all.extend(found.notifications.into_iter().filter(|it| !it.thumbprint.is_empty()));
        page_token = found.next_page_token;
        if page_token.is_empty() || all.len() >= NOTICES_MAX {
            return Ok((all, !page_token.is_empty()));
        }
    }
}

#[cfg(test)]
mod tests {
    use rookery_proto::database::v1::DatabaseState;

    use super::*;

    #[test]
    fn expiring_certificates_come_before_expired_ones() {
        let mut ends = [300, 50, 110, 100, 99, 1_000, 0];
        ends.sort_by_key(|end| {
            urgency(&Notification { not_after_unix_ms: *end, ..Notification::default() }, 100)
        });
        assert_eq!(ends, [100, 110, 300, 1_000, 99, 50, 0]);
    }

    #[test]
    fn picture_includes_a_database_with_a_problem_among_many() {
        let database = |number: usize| Database {
            name: format!("db{number:02}"),
            state: DatabaseState::Enabled.into(),
            under_replicated: number == 29,
            ..Database::default()
        };
        let rows = group_rows(&[], &(0..30).map(database).collect::<Vec<_>>());
        let titles: Vec<&str> = rows.iter().map(|row| row.title.as_str()).collect();
        assert_eq!(titles[..2], ["Cluster group", "db00"]);
        assert_eq!(titles[DATABASES_SHOWN - 1..], ["db10", "db29"]);
    }

    #[test]
    fn capped_count_has_a_plus_sign() {
        let reported =
            [(0, false), (1, false), (2, false), (10_000, true)].map(|(number, more)| {
                let counted = PartialCount { number, more };
                format!("{} {}", counted.words(), counted.called("database"))
            });
        let expected = ["0 databases", "1 database", "2 databases", "10\u{202f}000+ databases"];
        assert_eq!(reported, expected);
    }
}
