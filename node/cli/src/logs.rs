//! `rookery logs`: reads the logs of all nodes, and changes their log levels.

use clap::{Args, Subcommand};
use rookery_client::proto::monitoring::v1 as proto;
use serde_json::Value;

use super::{
    Column, Format, Result, Row, Session,
    follow::{self, Progress},
    monitoring::all_answered,
    output::{column, printable, time},
    seconds,
};

#[derive(Debug, Subcommand)]
pub(super) enum Verb {
    /// Show the recent log events of all nodes (exits with code 8 if a node does not respond)
    Tail(Tail),
    /// Show the log levels, or change one for a limited time
    Level(Level),
}

#[derive(Debug, Args)]
pub(super) struct Tail {
    /// Keep printing new events
    #[arg(short, long)]
    follow: bool,
    /// Start with this many matching events of each node (a node keeps up to 10000)
    #[arg(long, default_value_t = 100, value_name = "N")]
    last: u32,
    /// Show only these nodes
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    node: Vec<String>,
    /// Show only events of this level or a more severe one: error, warn, info or debug
    #[arg(long)]
    level: Option<String>,
    /// Show only events whose target starts with this text, such as rookery_raft
    #[arg(long)]
    target: Option<String>,
    /// Show only events that contain this text
    #[arg(long)]
    text: Option<String>,
    /// Show only slow queries
    #[arg(long, conflicts_with = "target")]
    slow_queries: bool,
}

#[derive(Debug, Args)]
pub(super) struct Level {
    /// New level: error, warn, info, debug, or default for the configured one
    level: Option<String>,
    /// Change only this part of the node, such as rookery_raft
    #[arg(long, requires = "level")]
    target: Option<String>,
    /// Change only this node
    #[arg(long, requires = "level", value_name = "NAME")]
    node: Option<String>,
    /// How long the change lasts, at most 24h [default: 10m]
    #[arg(long = "for", requires = "level", value_parser = seconds, value_name = "TIME")]
    duration: Option<u64>,
}

/// The target of the events for slow queries.
const SLOW_QUERIES: &str = "rookery_query::slow";

const LEVELS: &[Column] =
    &[column("node"), column("target"), column("level"), column("seconds_left")];

impl Verb {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        match self {
            Self::Tail(tail) => tail.run(session).await,
            Self::Level(level) => level.run(session).await,
        }
    }
}

impl Tail {
    async fn run(self, session: &mut Session) -> Result<()> {
        let client = session.client()?;
        let mut request = proto::TailLogsRequest {
            nodes: self.node,
            level: self.level.unwrap_or_default(),
            target: match self.slow_queries {
                true => SLOW_QUERIES.to_owned(),
                false => self.target.unwrap_or_default(),
            },
            text: self.text.unwrap_or_default(),
            follow: self.follow,
            last: Some(self.last),
            after: Vec::new(),
        };
        let mut progress = Progress::new("events", self.follow);
        loop {
            let mut stream = client.tail_logs(request.clone()).await?;
            while let Some(message) = progress.next(&mut stream).await? {
                for event in message.events {
                    print(session, event)?;
                }
                progress.update(message.nodes);
            }
            if !self.follow {
                return progress.finish();
            }
            request.after = progress.resume().await;
        }
    }
}

fn print(session: &mut Session, event: proto::LogEvent) -> Result<()> {
    let proto::LogEvent { at_unix_ms, node, level, target, place, message, fields } = event;
    if matches!(session.out.format, Format::Table | Format::Wide) {
        let (at, level) = (follow::clock(at_unix_ms), level.to_uppercase());
        let mut parts = vec![format!("{at} {node} {level:5} {target}: {message}")];
        parts.extend(fields.iter().map(|field| match field.value.contains(' ') {
            true => format!("{}={:?}", field.name, field.value),
            false => format!("{}={}", field.name, field.value),
        }));
        if session.out.format == Format::Wide {
            parts.push(format!("({place})"));
        }
        return session.out.line(&printable(&parts.join(" ")));
    }
    let fields: serde_json::Map<String, Value> =
        fields.into_iter().map(|field| (field.name, Value::from(field.value))).collect();
    let row = Row::new()
        .with("time", time(at_unix_ms))
        .with("node", node)
        .with("level", level)
        .with("target", target)
        .with("place", place)
        .with("message", message)
        .with("fields", fields);
    session.out.event("message", &row)
}

impl Level {
    async fn run(self, session: &mut Session) -> Result<()> {
        let client = session.client()?;
        let nodes = match self.level {
            None => client.list_log_levels(proto::ListLogLevelsRequest {}).await?.nodes,
            Some(level) => {
                let request = proto::SetLogLevelRequest {
                    target: self.target.unwrap_or_default(),
                    level,
                    node: self.node.unwrap_or_default(),
                    seconds: u32::try_from(self.duration.unwrap_or(0)).unwrap_or(u32::MAX),
                    request_id: String::new(),
                };
                client.set_log_level(request).await?.nodes
            }
        };
        let (mut rows, mut answers) = (Vec::new(), Vec::new());
        for proto::NodeLogLevels { node, configured, changes } in nodes {
            let node = node.unwrap_or_default();
            let row = |target: Option<String>, level: String, left: Option<u64>| {
                let row = Row::new().with("node", node.node.as_str()).with("target", target);
                row.with("level", level).with("seconds_left", left)
            };
            if node.answered {
                rows.push(row(None, configured, None));
            }
            for change in changes {
                rows.push(row(Some(change.target), change.level, Some(change.left_seconds)));
            }
            answers.push(node);
        }
        session.out.list(LEVELS, "node", &rows)?;
        all_answered(&answers)
    }
}
