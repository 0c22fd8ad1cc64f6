//! `rookery traffic`: shows the calls that the nodes serve.

use std::time::Duration;

use clap::{Args, Subcommand};
use rookery_client::proto::monitoring::v1 as proto;

use super::{
    Format, Result, Row, Session,
    certificate_ref::CertificateRef,
    duration,
    follow::{self, Progress},
    output::{printable, size, time},
};

#[derive(Debug, Subcommand)]
pub(super) enum Verb {
    /// Show calls as they end, until interrupted
    Watch(Watch),
}

#[derive(Debug, Args)]
pub(super) struct Watch {
    /// Show only these nodes
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    node: Vec<String>,
    /// Filter by certificate: name, thumbprint or thumbprint prefix (at least 8 digits)
    #[arg(long)]
    cert: Option<CertificateRef>,
    /// Filter by database
    #[arg(long, value_name = "DATABASE")]
    db: Option<String>,
    /// Filter by RPC (substring), such as Query
    #[arg(long)]
    rpc: Option<String>,
    /// Show only calls that failed
    #[arg(long)]
    errors: bool,
    /// Show only calls that took at least this long, such as 100ms
    #[arg(long, value_parser = duration, value_name = "TIME")]
    slower_than: Option<Duration>,
}

/// The columns with their widths. They are fixed, because later rows are not known yet.
const COLUMNS: [(&str, usize); 10] = [
    ("TIME", 24),
    ("NODE", 6),
    ("CERTIFICATE", 16),
    ("ADDRESS", 21),
    ("RPC", 22),
    ("DATABASE", 12),
    ("IN", 9),
    ("OUT", 9),
    ("MS", 8),
    ("RESULT", 0),
];

impl Verb {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        let Self::Watch(watch) = self;
        let client = session.client()?;
        let thumbprint = match &watch.cert {
            Some(certificate) => certificate.resolve(&client).await?.to_string(),
            None => String::new(),
        };
        let duration_ms_min = watch.slower_than.unwrap_or_default().as_millis();
        let mut request = proto::WatchTrafficRequest {
            nodes: watch.node,
            thumbprint,
            database: watch.db.unwrap_or_default(),
            rpc: watch.rpc.unwrap_or_default(),
            errors_only: watch.errors,
            duration_ms_min: u64::try_from(duration_ms_min).unwrap_or(u64::MAX),
            after: Vec::new(),
        };
        let is_table = matches!(session.out.format, Format::Table | Format::Wide);
        let mut needs_header = is_table;
        let mut progress = Progress::new("calls", true);
        loop {
            let mut stream = client.watch_traffic(request.clone()).await?;
            while let Some(message) = progress.next(&mut stream).await? {
                // The nodes record from the first message on.
                if std::mem::take(&mut needs_header) {
                    session.out.line(&line(COLUMNS.map(|(name, _)| name.to_owned())))?;
                }
                for call in message.calls {
                    match is_table {
                        true => session.out.line(&line(cells(call)))?,
                        false => session.out.event("rpc", &row(call))?,
                    }
                }
                progress.update(message.nodes);
            }
            request.after = progress.resume().await;
        }
    }
}

fn line(cells: [String; COLUMNS.len()]) -> String {
    let padded = cells.iter().zip(COLUMNS).map(|(cell, (_, width))| format!("{cell:width$}"));
    printable(&padded.collect::<Vec<_>>().join("  "))
}

fn cells(call: proto::TrafficCall) -> [String; COLUMNS.len()] {
    let short = call.thumbprint.get(..12).unwrap_or("-").to_owned();
    [
        follow::clock(call.at_unix_ms),
        call.node,
        if call.name.is_empty() { short } else { call.name },
        call.remote_address,
        call.rpc.rsplit('/').next().unwrap_or_default().to_owned(),
        call.database,
        size(call.request_bytes),
        size(call.response_bytes),
        format!("{:.1}", Duration::from_micros(call.duration_us).as_secs_f64() * 1_000.0),
        if call.reason.is_empty() { call.code } else { call.reason },
    ]
}

fn row(call: proto::TrafficCall) -> Row {
    Row::new()
        .with("time", time(call.at_unix_ms))
        .with("node", call.node)
        .with("name", call.name)
        .with("thumbprint", call.thumbprint)
        .with("remote_address", call.remote_address)
        .with("rpc", call.rpc)
        .with("database", call.database)
        .with("code", call.code)
        .with("reason", call.reason)
        .with("request_bytes", call.request_bytes)
        .with("response_bytes", call.response_bytes)
        .with("duration_us", call.duration_us)
}
