//! The home page: cluster health, items that need attention, and load.

use askama::Template;
use rookery_proto::{
    cluster::v1::{GetStatusRequest, GetTopologyRequest, NodeStatus},
    database::v1::{Database, ListDatabasesRequest},
    monitoring::v1::{GetMetricsRequest, NodeMetrics},
    security::v1::{ListNotificationsRequest, Notification},
};
use tonic::Status;

use super::{
    answer::{self, Answer, ErrorPage},
    charts::{Chart, Hour},
    contract::Calls,
    databases::is_enabled,
    health::{self, Quorum, Trouble},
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

#[derive(Template)]
#[template(path = "overview.html")]
struct Overview {
    frame: Frame,
    nodes: Vec<Row>,
    quorum: Quorum,
    troubles: Vec<Trouble>,
    notices: Vec<Notification>,
    noticed: PartialCount,
    databases: Vec<DatabaseRow>,
    counted: PartialCount,
    disabled: usize,
    activity: Option<Activity>,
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

/// The load over the last hour.
struct Activity {
    rates: Chart,
    latencies: Chart,
    /// Nodes without metrics, with the reason.
    missing: Vec<String>,
}

/// A row in the node table.
struct Row {
    it: NodeStatus,
    name: String,
    role: String,
    address: String,
    leads: bool,
    /// The call rate sparkline for the last hour: its SVG path and summary.
    spark: Option<(String, String)>,
    now: i64,
}

impl Row {
    fn of(it: NodeStatus, metrics: &[NodeMetrics], hour: Hour, now: i64) -> Self {
        let node = it.node.clone().unwrap_or_default();
        let own = metrics
            .iter()
            .find(|reported| reported.node.as_ref().is_some_and(|it| it.node_id == node.id));
        let leads =
            it.groups.iter().any(|group| group.group == "cluster" && group.role == "leader");
        let spark = own
            .filter(|reported| !reported.samples.is_empty())
            .map(|reported| hour.spark(reported));
        Self {
            it,
            name: node.name,
            role: node.role,
            address: node.client_address,
            leads,
            spark,
            now,
        }
    }

    fn expires(&self) -> String {
        words::relative(self.it.certificate_not_after_unix_ms, self.now)
    }

    fn memory(&self) -> String {
        words::bytes(self.it.resident_bytes)
    }

    fn free(&self) -> String {
        words::bytes(self.it.disk_free_bytes)
    }
}

/// A row in the database table.
struct DatabaseRow {
    it: Database,
    path: String,
}

impl DatabaseRow {
    fn of(it: Database, frame: &Frame) -> Self {
        // Without Operator clearance, link to the database's documents instead of its details page.
        let page = match frame.may("view-database-record") {
            true => "/studio/database",
            false => "/studio/documents",
        };
        let path = format!("{page}{}", words::query(&[("db", &it.name)]));
        Self { it, path }
    }

    fn enabled(&self) -> bool {
        is_enabled(self.it.state)
    }
}

impl Overview {
    fn reachable(&self) -> usize {
        self.nodes.iter().filter(|row| row.it.reachable).count()
    }

    fn grade(&self) -> &'static str {
        self.troubles.first().map_or("good", |worst| worst.grade.class())
    }

    fn sees_status(&self) -> bool {
        self.frame.may("view-cluster-status")
    }

    /// Returns the link to the full notification list; empty if all notifications are already shown or the user may not
    /// see the list.
    fn all_notices(&self) -> &'static str {
        let is_all = self.notices.len() == self.noticed.number && !self.noticed.more;
        match is_all || !self.frame.may("list-certificates") {
            true => "",
            false => "/studio/certificates?sort=expiry",
        }
    }

    fn class(&self, notice: &Notification) -> &'static str {
        if notice.kind == "CERTIFICATE_EXPIRED" { "bad" } else { "warn" }
    }

    fn notice_path(&self, notice: &Notification) -> String {
        format!("/studio/certificate{}", words::query(&[("t", &notice.thumbprint)]))
    }

    fn days(&self, notice: &Notification) -> String {
        words::relative(notice.not_after_unix_ms, self.frame.now())
    }
}

/// `GET /studio`.
pub(crate) async fn page(visit: Visit) -> Answer {
    let Visit { calls, frame } = visit;
    let refused = ErrorPage::on(&frame);
    let (nodes, metrics, databases, notices) = tokio::join!(
        nodes(&calls, &frame),
        metrics(&calls, &frame),
        databases(&calls),
        notices(&calls),
    );
    let nodes = nodes.map_err(&refused)?;
    let (databases, more_databases) = databases.map_err(&refused)?;
    let (mut notices, more_notices) = notices.map_err(&refused)?;
    let metrics = metrics.map_err(&refused)?;
    drop(refused);
    let (hour, now) = (Hour::until(frame.now()), frame.now());
    let troubles = match frame.may("view-cluster-status") {
        true => {
            let mut troubles = health::troubles(&nodes, now);
            troubles.extend(health::under_replicated(&databases));
            troubles
        }
        false => Vec::new(), // The user lacks permission to view the cluster status.
    };
    let noticed = PartialCount { number: notices.len(), more: more_notices };
    let counted = PartialCount { number: databases.len(), more: more_databases };
    notices.sort_by_key(|notice| urgency(notice, now));
    notices.truncate(NOTICES_SHOWN);
    let page = Overview {
        quorum: Quorum::of(&nodes),
        troubles,
        notices,
        noticed,
        counted,
        disabled: databases.iter().filter(|it| !is_enabled(it.state)).count(),
        databases: databases
            .into_iter()
            .take(DATABASES_SHOWN)
            .map(|it| DatabaseRow::of(it, &frame))
            .collect(),
        activity: metrics.as_deref().map(|metrics| activity(metrics, hour)),
        nodes: nodes
            .into_iter()
            .map(|it| Row::of(it, metrics.as_deref().unwrap_or_default(), hour, now))
            .collect(),
        frame,
    };
    Ok(answer::page(&page))
}

/// Returns the sort key: certificates that expire soonest come first, then expired ones, the most recent first.
fn urgency(notice: &Notification, now: i64) -> (bool, u64) {
    (notice.not_after_unix_ms < now, notice.not_after_unix_ms.abs_diff(now))
}

fn activity(metrics: &[NodeMetrics], hour: Hour) -> Activity {
    let silent =
        metrics.iter().filter_map(|reported| reported.node.as_ref()).filter(|it| !it.answered);
    Activity {
        rates: hour.rates(metrics),
        latencies: hour.latencies(metrics),
        missing: silent.map(|node| format!("{} ({})", node.node, node.why)).collect(),
    }
}

/// Returns all nodes, with their status if the user may see it.
async fn nodes(calls: &Calls, frame: &Frame) -> Result<Vec<NodeStatus>, Status> {
    if frame.may("view-cluster-status") {
        let request = GetStatusRequest { local_only: false };
        return Ok(calls.cluster().get_status(request).await?.into_inner().nodes);
    }
    let topology = calls.cluster().get_topology(GetTopologyRequest {}).await?.into_inner();
    let known = topology.nodes.into_iter();
    let status = |node| NodeStatus { node: Some(node), reachable: true, ..NodeStatus::default() };
    Ok(known.map(status).collect())
}

async fn metrics(calls: &Calls, frame: &Frame) -> Result<Option<Vec<NodeMetrics>>, Status> {
    if !frame.may("view-metrics") {
        return Ok(None);
    }
    let reported = calls.monitoring().get_metrics(GetMetricsRequest::default()).await?;
    Ok(Some(reported.into_inner().nodes))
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
