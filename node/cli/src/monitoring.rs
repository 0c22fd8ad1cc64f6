//! `rookery cert connections`, `rookery cert cut` and `rookery metrics`: current activity on all nodes.

use std::time::Duration;

use clap::{Args, Subcommand};
use rookery_client::{Client, proto::monitoring::v1 as proto};

use super::{
    Action, Column, Result, Row, Session,
    certificate_ref::CertificateRef,
    duration,
    error::{CommandError, Exit},
    output::{column, time, wide},
};

/// Connections per page.
const PAGE_SIZE: u32 = 500;

#[derive(Debug, Subcommand)]
pub(super) enum Verb {
    /// List open connections on all nodes (exits with code 8 if a node does not respond)
    Connections(Connections),
    /// Close a certificate's connections; clients can reconnect unless the certificate is disabled
    Cut(Cut),
}

#[derive(Debug, Args)]
pub(super) struct Connections {
    /// Filter by certificate: name, thumbprint or thumbprint prefix (at least 8 digits)
    certificate: Option<CertificateRef>,
    /// List connections on the connected node only
    #[arg(long)]
    local: bool,
}

#[derive(Debug, Args)]
pub(super) struct Cut {
    /// Certificate name, thumbprint or thumbprint prefix (at least 8 digits)
    certificate: CertificateRef,
    /// Close connections only on this node
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// Close only the connection with this ID (requires --node)
    #[arg(long, requires = "node", value_parser = clap::value_parser!(u64).range(1..))]
    id: Option<u64>,
}

/// Per-node request rates and latencies
#[derive(Debug, Args)]
pub(super) struct Metrics {
    /// How far back to report, such as 10m (at most 1h)
    #[arg(long, value_parser = duration, default_value = "1m", value_name = "TIME")]
    last: Duration,
    /// Count only the calls to this database
    #[arg(long, value_name = "NAME")]
    db: Option<String>,
    /// Show only the connected node
    #[arg(long)]
    local: bool,
}

const CONNECTIONS: &[Column] = &[
    column("node"),
    column("id"),
    column("name"),
    column("thumbprint"),
    column("remote_address"),
    column("surface"),
    column("opened"),
    column("last_call"),
    column("calls"),
    column("closing"),
];

const CUT: &[Column] = &[column("node"), column("answered"), column("cut"), column("why")];

const METRICS: &[Column] = &[
    column("node"),
    column("from"),
    column("calls"),
    column("calls_per_second"),
    column("failed"),
    column("denied"),
    column("p50_ms"),
    column("p99_ms"),
    wide("seconds"),
];

impl Verb {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        match self {
            Self::Connections(list) => list.run(session).await,
            Self::Cut(cut) => cut.run(session).await,
        }
    }
}

impl Connections {
    async fn run(self, session: &mut Session) -> Result<()> {
        let client = session.client()?;
        let thumbprint = match &self.certificate {
            Some(certificate) => certificate.resolve(&client).await?.to_string(),
            None => String::new(),
        };
        let request = proto::ListConnectionsRequest {
            thumbprint,
            local_only: self.local,
            page_size: PAGE_SIZE,
            page_token: String::new(),
        };
        let mut rows = Vec::new();
        let mut nodes: Vec<proto::NodeAnswer> = Vec::new();
        let add = |page: proto::ListConnectionsResponse| {
            rows.extend(page.connections.into_iter().map(connection));
            nodes.extend(page.nodes.into_iter().filter(|node| !node.answered));
        };
        client.all_pages(request, Client::list_connections, add).await?;
        nodes.dedup_by_key(|node| node.node_id);
        session.out.list(CONNECTIONS, "id", &rows)?;
        all_answered(&nodes)
    }
}

fn connection(open: proto::Connection) -> Row {
    let short = open.thumbprint.get(..12).unwrap_or_default().to_owned();
    Row::new()
        .with("node", open.node)
        .with("node_id", open.node_id)
        .with("id", open.id)
        .with("name", open.name)
        .with("thumbprint", open.thumbprint)
        .with("short", short)
        .with("remote_address", open.remote_address)
        .with("surface", open.surface)
        .with("opened", time(open.opened_unix_ms))
        .with("last_call", time(open.last_call_unix_ms))
        .with("calls", open.calls)
        .with("closing", open.closing)
}

impl Cut {
    async fn run(self, session: &mut Session) -> Result<()> {
        let client = session.client()?;
        let thumbprint = self.certificate.resolve(&client).await?;
        let whose = format!("certificate {} ({})", self.certificate, thumbprint.short());
        let what = match (&self.node, self.id) {
            (Some(node), Some(id)) => format!("connection {id} of {whose} on {node}"),
            (Some(node), None) => format!("all connections of {whose} on {node}"),
            (None, _) => format!("all connections of {whose}"),
        };
        session.confirm(Action::Close, &what)?;
        let request = proto::CloseConnectionsRequest {
            thumbprint: thumbprint.to_string(),
            node: self.node.unwrap_or_default(),
            connection_id: self.id.unwrap_or_default(),
            request_id: String::new(),
        };
        let answer = client.close_connections(request).await?;
        let rows: Vec<Row> = answer.nodes.iter().cloned().map(cut).collect();
        session.out.list(CUT, "node", &rows)?;
        super::message(&answer.note);
        all_answered(&answer.nodes)
    }
}

fn cut(node: proto::NodeAnswer) -> Row {
    let count = node.answered.then_some(node.connections);
    Row::new()
        .with("node", node.node)
        .with("node_id", node.node_id)
        .with("answered", node.answered)
        .with("cut", count)
        .with("why", node.why)
}

impl Metrics {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        let request = proto::GetMetricsRequest {
            local_only: self.local,
            database: self.db.unwrap_or_default(),
        };
        let answer = session.client()?.get_metrics(request).await?;
        let last = i64::try_from(self.last.as_millis()).unwrap_or(i64::MAX);
        let mut rows = Vec::new();
        for node in &answer.nodes {
            let name = node.node.as_ref().map_or("", |node| &node.node);
            // End the time range at the node's newest sample, to tolerate clock skew between nodes.
            let newest = node.samples.last().map_or(0, |sample| sample.from_unix_ms);
            let shown =
                node.samples.iter().filter(|it| it.from_unix_ms > newest.saturating_sub(last));
            rows.extend(shown.map(|sample| self::sample(name, sample)));
        }
        session.out.list(METRICS, "node", &rows)?;
        all_answered(&answer.nodes.into_iter().filter_map(|node| node.node).collect::<Vec<_>>())
    }
}

#[allow(clippy::cast_precision_loss)] // Only two decimals are shown.
fn sample(node: &str, sample: &proto::Sample) -> Row {
    let rounded = |value: f64| (value * 100.0).round() / 100.0;
    let seconds = f64::from(sample.duration_ms) / 1_000.0;
    let rate = if seconds > 0.0 { rounded(sample.calls as f64 / seconds) } else { 0.0 };
    let ms = |us: u64| (us > 0).then(|| rounded(us as f64 / 1_000.0));
    Row::new()
        .with("node", node)
        .with("from", time(sample.from_unix_ms))
        .with("seconds", seconds)
        .with("calls", sample.calls)
        .with("calls_per_second", rate)
        .with("failed", sample.failed)
        .with("denied", sample.denied)
        .with("p50_ms", ms(sample.p50_us))
        .with("p99_ms", ms(sample.p99_us))
}

/// Returns an error naming any node that did not respond, because the printed output is then incomplete.
pub(super) fn all_answered(nodes: &[proto::NodeAnswer]) -> Result<()> {
    let silent: Vec<String> = nodes
        .iter()
        .filter(|node| !node.answered)
        .map(|node| format!("{}: {}", node.node, node.why))
        .collect();
    if silent.is_empty() {
        return Ok(());
    }
    let message = format!(
        "the output is incomplete because some nodes did not respond: {}",
        silent.join("; ")
    );
    Err(CommandError::new(Exit::Unavailable, "silent-nodes", message))
}
