//! `rookery operation`, and the progress display of all commands that start an operation.

use clap::{Args, Subcommand};
use indicatif::ProgressStyle;
use rookery_client::{
    Client,
    proto::operation::v1::{self as proto, Operation, OperationState},
};
use serde_json::{Value, json};

use super::{
    CommandError, Exit, Format, Out, Result, Row, Session,
    listing::{Limit, Listing},
    message,
    output::{column, printable, time, wide},
};

#[derive(Debug, Subcommand)]
pub(super) enum Verb {
    /// List the operations of a database, newest first
    List {
        /// Database name
        database: String,
        /// Omit operations that have ended
        #[arg(long)]
        active: bool,
        #[command(flatten)]
        limit: Limit,
    },
    /// Show the progress of an operation, and the items that failed
    Show(OperationArgs),
    /// Wait for an operation to end (exits with code 6 if it or any of its items failed)
    Watch(OperationArgs),
    /// Stop an operation; documents that it has changed stay changed
    Cancel(OperationArgs),
}

#[derive(Debug, Args)]
pub(super) struct OperationArgs {
    /// Database name
    database: String,
    /// Operation ID
    id: String,
}

const LISTING: Listing = Listing {
    columns: &[
        column("id"),
        column("kind"),
        column("state"),
        column("examined"),
        wide("total"),
        column("changed"),
        column("failed"),
        column("started"),
        wide("ended"),
        wide("runner"),
        wide("reason"),
        column("description"),
    ],
    name: "id",
    noun: "operations",
};

impl Verb {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        let client = session.client()?;
        let operation = match self {
            Self::List { database, active: active_only, limit } => {
                let fetch = async |page_size, page_token| {
                    let database = database.clone();
                    let request = proto::ListOperationsRequest {
                        database,
                        page_size,
                        page_token,
                        active_only,
                    };
                    let page = client.list_operations(request).await?;
                    Ok((page.operations.iter().map(row).collect(), page.next_page_token))
                };
                return LISTING.print(&mut session.out, limit, fetch).await;
            }
            Self::Watch(OperationArgs { database, id }) => {
                return Follow::default().run(session, &client, &database, &id).await;
            }
            Self::Show(OperationArgs { database, id }) => {
                client.get_operation(proto::GetOperationRequest { database, id }).await?.operation
            }
            Self::Cancel(OperationArgs { database, id }) => {
                let request =
                    proto::CancelOperationRequest { database, id, request_id: String::new() };
                client.cancel_operation(request).await?.operation
            }
        };
        print(&mut session.out, &operation.unwrap_or_default())
    }
}

#[derive(Debug, Clone, Copy, Default, Args)]
pub(super) struct Follow {
    /// Print the ID of the operation instead of waiting for it to end
    #[arg(long)]
    pub(super) no_wait: bool,
}

impl Follow {
    /// Waits for an operation and prints its result.
    pub(super) async fn run(
        self,
        session: &mut Session,
        client: &Client,
        database: &str,
        id: &str,
    ) -> Result<()> {
        if self.no_wait {
            return session.out.one("id", &Row::new().with("id", id));
        }
        let operation = wait(client, database, id).await?;
        print(&mut session.out, &operation)?;
        outcome(&operation)
    }
}

/// Shows the progress of an operation until it ends. Ctrl-C ends only the display.
pub(super) async fn wait(client: &Client, database: &str, id: &str) -> Result<Operation> {
    let (bar, mut last_reason) = (ProgressBar::default(), String::new());
    let following = client.follow_operation(database, id, |operation| {
        if operation.state() == OperationState::Waiting && operation.reason != last_reason {
            bar.0.suspend(|| message(&format!("Waiting: {}", printable(&operation.message))));
        }
        last_reason.clone_from(&operation.reason);
        bar.show(operation.examined, operation.total, &operation.unit);
    });
    let error = tokio::select! {
        ended = following => match ended {
            Ok(operation) => return Ok(operation),
            Err(error) => CommandError::from(error),
        },
        Ok(()) = tokio::signal::ctrl_c() => {
            CommandError::new(Exit::TimedOut, "detached", format!("Stopped waiting; operation {id} continues on the server"))
        }
    };
    if error.exit == Exit::NotFound {
        return Err(error);
    }
    Err(error
        .hint(&format!("To follow it: rookery operation watch {database} {id}"))
        .hint(&format!("To cancel it: rookery operation cancel {database} {id}")))
}

/// Returns an error unless the operation is done and no item has failed.
pub(super) fn outcome(operation: &Operation) -> Result<()> {
    let Operation { id, failed, unit, message, .. } = operation;
    let text = match (operation.state(), failed) {
        (OperationState::Done, 0) => return Ok(()),
        (OperationState::Done, _) => {
            format!("Operation {id} is done, but {failed} of its {unit} failed")
        }
        _ => format!("Operation {id} did not finish: {message}"),
    };
    Err(CommandError::of_work(&operation.reason, &text))
}

/// A progress bar on standard error, if that is a terminal. It disappears when it is dropped.
pub(super) struct ProgressBar(indicatif::ProgressBar);

impl Default for ProgressBar {
    fn default() -> Self {
        Self(indicatif::ProgressBar::new(0))
    }
}

impl ProgressBar {
    /// Updates the bar. A `total` of 0 means unknown.
    pub(super) fn show(&self, done: u64, total: u64, unit: &str) {
        let template = match total {
            0 => "{spinner} {human_pos} {msg}",
            _ => "{wide_bar} {human_pos}/{human_len} {msg}",
        };
        if let Ok(style) = ProgressStyle::with_template(template) {
            self.0.set_style(style);
        }
        self.0.set_message(printable(unit));
        self.0.set_length(total);
        self.0.set_position(done);
    }
}

fn print(out: &mut Out, operation: &Operation) -> Result<()> {
    let failures = operation.failures.iter();
    if !matches!(out.format, Format::Table | Format::Wide) {
        let failures =
            failures.map(|it| json!({"id": it.id, "reason": it.reason, "message": it.message}));
        return out.one("id", &row(operation).with("failures", failures.collect::<Value>()));
    }
    out.outcome("id", &row(operation), &["changed", "failed", "state"])?;
    let rows: Vec<_> = failures
        .map(|it| {
            Row::new()
                .with("failed", &*it.id)
                .with("reason", &*it.reason)
                .with("message", &*it.message)
        })
        .collect();
    if rows.is_empty() {
        return Ok(());
    }
    out.line("")?;
    out.list(&[column("failed"), column("reason"), column("message")], "failed", &rows)
}

pub(super) fn row(operation: &Operation) -> Row {
    let state = operation.state().as_str_name().trim_start_matches("OPERATION_STATE_");
    Row::new()
        .with("id", &*operation.id)
        .with("kind", &*operation.kind)
        .with("description", &*operation.description)
        .with("state", state.to_lowercase())
        .with("reason", &*operation.reason)
        .with("message", &*operation.message)
        .with("unit", &*operation.unit)
        .with("examined", operation.examined)
        .with("total", operation.total)
        .with("changed", operation.changed)
        .with("failed", operation.failed)
        .with("counts", json!(operation.counts))
        .with("dry_run", operation.dry_run)
        .with("runner", &*operation.runner)
        .with("started_by", &*operation.started_by)
        .with("started", time(operation.started_unix_ms))
        .with("ended", time(operation.ended_unix_ms))
}
