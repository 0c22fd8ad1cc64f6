//! `rookery subscription`: manages subscriptions and runs workers.

use std::{io, process::Stdio};

use clap::{ArgGroup, Args, Subcommand, builder::NonEmptyStringValueParser};
use rookery_base::limits;
use rookery_client::{Client, Reason, Worker, proto::document::v1 as proto};
use tokio::{io::AsyncWriteExt as _, process::Command};

use super::{
    Action, Column, CommandError, Result, Row, Session,
    listing::{Limit, Listing},
    output::{column, time, wide},
};

#[derive(Debug, Subcommand)]
pub(super) enum Verb {
    /// Create a subscription
    Create {
        #[command(flatten)]
        target: Target,
        /// The documents to deliver, such as "from Orders where Total > 100"
        query: String,
        /// Where to begin: now, start, or a change feed cursor
        #[arg(long, default_value = "now", value_name = "WHERE")]
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        from: String,
    },
    /// List subscriptions with their workers and progress
    List {
        /// Database name
        database: String,
        #[command(flatten)]
        limit: Limit,
    },
    /// Change the query of a subscription, or disable or enable it
    #[command(group(ArgGroup::new("change").required(true).multiple(true)))]
    Update {
        #[command(flatten)]
        target: Target,
        /// The new query; it continues after the last acknowledged batch
        #[arg(group = "change")]
        query: Option<String>,
        /// Disconnect the worker and refuse new ones
        #[arg(long, group = "change", conflicts_with = "enable")]
        disable: bool,
        /// Accept workers again
        #[arg(long, group = "change")]
        enable: bool,
    },
    /// Delete a subscription and its progress
    Delete(Target),
    /// Receive documents as JSON lines, and acknowledge them
    Consume(Consume),
}

#[derive(Debug, Args)]
pub(super) struct Target {
    /// Database name
    database: String,
    /// Subscription name
    name: String,
}

#[derive(Debug, Args)]
pub(super) struct Consume {
    #[command(flatten)]
    target: Target,
    /// Replace the current worker
    #[arg(long, conflicts_with = "wait")]
    take_over: bool,
    /// Wait until the current worker stops
    #[arg(long)]
    wait: bool,
    /// Pass each batch to this shell command on standard input, and acknowledge it only if the command succeeds
    #[arg(long, value_name = "COMMAND", value_parser = NonEmptyStringValueParser::new())]
    exec: Option<String>,
    /// Maximum number of documents per batch
    #[arg(long, value_name = "COUNT", default_value_t = limits::SUBSCRIPTION_BATCH_DEFAULT)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(limits::SUBSCRIPTION_BATCH_MAX)))]
    batch_size: u32,
    /// Exit after this many batches [default: run until interrupted]
    #[arg(long, value_name = "COUNT")]
    batches: Option<u64>,
}

const LISTING: Listing = Listing { columns: COLUMNS, name: "name", noun: "subscriptions" };
const COLUMNS: &[Column] = &[
    column("name"),
    column("query"),
    column("state"),
    column("node"),
    column("acknowledged"),
    wide("worker"),
    wide("cursor"),
];

impl Verb {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        let client = session.client()?;
        match self {
            Self::Create { target, query, from } => {
                let request = proto::CreateSubscriptionRequest {
                    database: target.database.clone(),
                    name: target.name.clone(),
                    query,
                    from_start: from == "start",
                    after: if matches!(from.as_str(), "now" | "start") {
                        String::new()
                    } else {
                        from
                    },
                    ..Default::default()
                };
                client.create_subscription(request).await?;
                target.show(session, &client).await
            }
            Self::List { database, limit } => {
                let fetch = async |page_size, page_token| {
                    let (database, stale_ok) = (database.clone(), false);
                    let request = proto::ListSubscriptionsRequest {
                        database,
                        page_size,
                        page_token,
                        stale_ok,
                    };
                    let page = client.list_subscriptions(request).await?;
                    Ok((page.subscriptions.into_iter().map(row).collect(), page.next_page_token))
                };
                LISTING.print(&mut session.out, limit, fetch).await
            }
            Self::Update { target, query, disable, enable } => {
                let request = proto::UpdateSubscriptionRequest {
                    database: target.database.clone(),
                    name: target.name.clone(),
                    query,
                    disabled: (disable || enable).then_some(disable),
                    ..Default::default()
                };
                client.update_subscription(request).await?;
                target.show(session, &client).await
            }
            Self::Delete(target) => target.delete(session, &client).await,
            Self::Consume(consume) => consume.run(session, &client).await,
        }
    }
}

impl Target {
    async fn show(self, session: &mut Session, client: &Client) -> Result<()> {
        let Self { database, name } = self;
        let request = proto::GetSubscriptionRequest { database, name, stale_ok: false };
        let subscription = client.get_subscription(request).await?.subscription;
        session.out.one("name", &row(subscription.unwrap_or_default()))
    }

    async fn delete(self, session: &mut Session, client: &Client) -> Result<()> {
        let Self { database, name } = self;
        session.confirm(Action::Delete, &format!("subscription {name:?}"))?;
        let row = Row::new().with("name", name.as_str()).with("deleted", true);
        let request = proto::DeleteSubscriptionRequest { database, name, ..Default::default() };
        client.delete_subscription(request).await?;
        session.out.one("name", &row)
    }
}

impl Consume {
    async fn run(self, session: &mut Session, client: &Client) -> Result<()> {
        let mode = match (self.take_over, self.wait) {
            (true, _) => proto::ConsumeMode::TakeOver,
            (false, true) => proto::ConsumeMode::Wait,
            (false, false) => proto::ConsumeMode::Unspecified,
        };
        let mut worker = client.worker(proto::ConsumeOpen {
            database: self.target.database.clone(),
            name: self.target.name.clone(),
            worker: String::new(),
            mode: mode.into(),
            documents_max: self.batch_size,
        });
        let result = self.process(session, &mut worker).await;
        worker.close().await;
        result
    }

    async fn process(&self, session: &mut Session, worker: &mut Worker) -> Result<()> {
        for _ in 0..self.batches.unwrap_or(u64::MAX) {
            let batch = worker.next().await.map_err(with_hint)?;
            let rows: Vec<Row> = batch.documents.into_iter().map(document_row).collect();
            match &self.exec {
                Some(command) => execute(command, &rows).await.map_err(|error| {
                    CommandError::unexpected(format!("the --exec command failed: {error}"))
                        .hint("The batch was not acknowledged, and will be delivered again")
                })?,
                None => rows.iter().try_for_each(|row| session.out.event("id", row))?,
            }
            worker.acknowledge(&batch.cursor).await?;
        }
        Ok(())
    }
}

/// Runs a shell command with the rows on its standard input.
async fn execute(command: &str, rows: &[Row]) -> io::Result<()> {
    let mut lines = String::new();
    for row in rows {
        // Stored JSON can contain line breaks, but never inside a string.
        lines += &serde_json::to_string(row)?.replace(['\n', '\r'], " ");
        lines.push('\n');
    }
    let mut child = Command::new("sh")
        .args(["-c", command])
        .stdin(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    // The exit code decides, even if the command does not read all of its input.
    if let Some(mut input) = child.stdin.take()
        && let Err(error) = input.write_all(lines.as_bytes()).await
        && error.kind() != io::ErrorKind::BrokenPipe
    {
        return Err(error);
    }
    let status = child.wait().await?;
    if status.success() { Ok(()) } else { Err(io::Error::other(status.to_string())) }
}

fn with_hint(error: rookery_client::Error) -> CommandError {
    if error.reason() == Reason::SubscriptionInUse {
        return CommandError::from(error).hint("Use --wait or --take-over");
    }
    error.into()
}

fn row(subscription: proto::Subscription) -> Row {
    let state = match (subscription.disabled, subscription.worker.is_empty()) {
        (true, _) => "disabled",
        (false, true) => "idle",
        (false, false) => "active",
    };
    Row::new()
        .with("name", subscription.name)
        .with("query", subscription.query)
        .with("state", state)
        .with("node", subscription.worker_node)
        .with("acknowledged", time(subscription.acknowledged_unix_ms))
        .with("worker", subscription.worker)
        .with("cursor", subscription.cursor)
}

fn document_row(document: proto::Document) -> Row {
    Row::new()
        .with("id", document.id)
        .with("collection", document.collection)
        .with("etag", document.etag)
        .with_json("document", &document.json)
}
