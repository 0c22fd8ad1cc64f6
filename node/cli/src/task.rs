//! `rookery task`: the states of tasks, and what can be done with every kind of them.

mod etl;
mod feed;

use std::{
    path::PathBuf,
    time::{Duration, Instant},
};

use clap::{Args, Subcommand};
use rookery_client::{
    Client, Reason,
    proto::task::v1::{
        BackupSchedule, ListClusterTasksRequest, ListTasksRequest, PutBackupScheduleRequest,
        PutServerWideBackupRequest, SetTaskStateRequest, Task, TaskAction, TaskError, TaskKind,
    },
};
use serde_json::{Value, json};

use super::{
    CommandError, Format, Out, Result, Row, Session,
    backup::{Destination, POLL, key_bytes},
    listing::{Limit, Listing},
    message,
    output::{column, period, printable, time, wide},
};

/// The database name that selects all databases.
pub(crate) const ALL_DATABASES: &str = "*";
/// How long a command waits until a changed task has a runner.
const ASSIGNMENT_WAIT: Duration = Duration::from_secs(2);

#[derive(Debug, Subcommand)]
pub(super) enum Verb {
    /// List tasks with their states
    List {
        /// Database name; omit it for all tasks (requires Operator clearance)
        database: Option<String>,
        #[command(flatten)]
        limit: Limit,
    },
    /// Show a task with its next runs and its last errors
    Show(TaskName),
    /// Switch a task on; its author stays the same
    Enable(TaskName),
    /// Switch a task off, and stop what it is doing
    Disable(TaskName),
    /// Start the next attempt of a failed task now, and try its failed documents again
    Retry(TaskName),
    /// Become the author of a task, so that it runs with your permissions
    TakeOver {
        #[command(flatten)]
        task: TaskName,
        /// Backup key; required for a schedule that was restored
        #[arg(long, value_name = "FILE")]
        key_file: Option<PathBuf>,
    },
    /// Create a task that sends changes to another database, or change the given settings of one
    #[command(subcommand)]
    Put(feed::Put),
    /// Run an ETL script on one document and show the results; nothing is sent
    Test(etl::Test),
    /// List the documents that a replication or an ETL task could not deliver
    Failures(TaskName),
    /// Send all documents again
    Reset(feed::Reset),
    /// Delete a task; what it has written remains
    Delete(TaskName),
}

#[derive(Debug, Args)]
pub(crate) struct TaskName {
    /// Database name, or '*' for a task of all databases
    pub(crate) database: String,
    /// Name of the task
    pub(crate) name: String,
}

const LISTING: Listing = Listing {
    columns: &[
        column("database"),
        column("name"),
        column("kind"),
        column("state"),
        column("reason"),
        column("runner"),
        column("last_backup"),
        column("next_run"),
        column("overdue"),
        column("changes_behind"),
        wide("all_databases"),
        wide("destination"),
        wide("author"),
        wide("message"),
    ],
    name: "name",
    noun: "tasks",
};

impl Verb {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        let client = session.client()?;
        let task = match self {
            Self::List { database, limit } => {
                let fetch = async |page_size, page_token| {
                    let (tasks, next) =
                        page(&client, database.as_deref(), page_size, page_token).await?;
                    Ok((tasks.iter().map(row).collect(), next))
                };
                return LISTING.print(&mut session.out, limit, fetch).await;
            }
            Self::Show(task) => task.get(&client).await?,
            Self::Enable(task) => task.act(&client, TaskAction::Enable).await?,
            Self::Disable(task) => task.act(&client, TaskAction::Disable).await?,
            Self::Retry(task) => task.act(&client, TaskAction::Retry).await?,
            Self::Put(put) => put.run(&client).await?,
            Self::Test(test) => return test.run(&mut session.out, &client).await,
            Self::Failures(task) => {
                return etl::list_failures(&mut session.out, &client, task).await;
            }
            Self::Reset(reset) => reset.run(session, &client).await?,
            Self::Delete(task) => return feed::delete(session, &client, task).await,
            Self::TakeOver { task, key_file } => {
                let key = key_bytes(key_file.as_deref())?;
                task.save(&client, task.get(&client).await?, key).await?
            }
        };
        print(&mut session.out, &task)
    }
}

/// Returns tasks and the next page token. Without a database, they are those of the whole cluster.
async fn page(
    client: &Client,
    database: Option<&str>,
    page_size: u32,
    page_token: String,
) -> Result<(Vec<Task>, String)> {
    if let Some(database) = database.filter(|it| *it != ALL_DATABASES) {
        let listed = client.list_tasks(ListTasksRequest { database: database.to_owned() }).await?;
        return Ok((listed.tasks, String::new()));
    }
    let server_wide_only = database.is_some();
    let request = ListClusterTasksRequest { page_size, page_token, server_wide_only };
    let page = client.list_cluster_tasks(request).await?;
    Ok((page.tasks, page.next_page_token))
}

impl TaskName {
    pub(crate) async fn find(&self, client: &Client) -> Result<Option<Task>> {
        let (mut tasks, _) = page(client, Some(&self.database), 0, String::new()).await?;
        tasks.retain(|task| task.server_wide == (self.database == ALL_DATABASES));
        Ok(tasks.into_iter().find(|task| task.name.eq_ignore_ascii_case(&self.name)))
    }

    /// Stores the definition of `task` under this name, unless the stored one has changed. An empty key keeps the old one.
    pub(crate) async fn save(&self, client: &Client, task: Task, key: Vec<u8>) -> Result<Task> {
        if task.kind() != TaskKind::Backup {
            return self.when_assigned(client, feed::save(client, self, task).await?).await;
        }
        let (name, request_id) = (self.name.clone(), String::new());
        let Task { backup: schedule, placement, revision: expected_revision, .. } = task;
        let saved = if self.database == ALL_DATABASES {
            let request = PutServerWideBackupRequest {
                name,
                schedule,
                key,
                placement,
                expected_revision,
                request_id,
            };
            client.put_server_wide_backup(request).await?.task
        } else {
            let database = self.database.clone();
            let request = PutBackupScheduleRequest {
                database,
                name,
                schedule,
                key,
                placement,
                expected_revision,
                request_id,
            };
            client.put_backup_schedule(request).await?.task
        };
        self.when_assigned(client, saved.unwrap_or_default()).await
    }

    /// Gives the cluster a moment to assign a changed task, which would otherwise always be shown as waiting.
    async fn when_assigned(&self, client: &Client, mut task: Task) -> Result<Task> {
        let start = Instant::now();
        while task.reason == Reason::NoRunner && start.elapsed() < ASSIGNMENT_WAIT {
            tokio::time::sleep(POLL).await;
            task = self.find(client).await?.unwrap_or(task);
        }
        Ok(task)
    }

    async fn get(&self, client: &Client) -> Result<Task> {
        self.find(client).await?.ok_or_else(|| not_found(&self.database, &self.name))
    }

    async fn act(&self, client: &Client, action: TaskAction) -> Result<Task> {
        let database = Some(self.database.clone()).filter(|it| it != ALL_DATABASES);
        let request = SetTaskStateRequest {
            database: database.unwrap_or_default(),
            name: self.name.clone(),
            action: action.into(),
            request_id: String::new(),
        };
        client.set_task_state(request).await?;
        self.when_assigned(client, self.get(client).await?).await
    }
}

/// Returns the task to change, or an empty one. Refuses a task of another kind.
pub(crate) fn of_kind(old: Option<Task>, kind: TaskKind) -> Result<Task> {
    let task = old.unwrap_or_else(|| Task { kind: kind.into(), ..Task::default() });
    if task.kind() != kind {
        let why = format!("{} is another kind of task; choose another name", task.name);
        return Err(CommandError::usage(why));
    }
    Ok(task)
}

pub(crate) fn not_found(database: &str, name: &str) -> CommandError {
    CommandError::not_found(format!("there is no task {database}/{name}"))
        .hint("Use: rookery task list")
}

/// Tells the caller which tasks a change of a certificate has stopped.
pub(crate) fn warn_of_blocked(labels: &[String]) {
    if !labels.is_empty() {
        let labels = printable(&labels.join(", "));
        message(&format!(
            "These tasks ran in its name and are now blocked: {labels}\n  Use: rookery task take-over DATABASE NAME"
        ));
    }
}

pub(crate) fn state_name(task: &Task) -> String {
    task.state().as_str_name().trim_start_matches("TASK_STATE_").to_lowercase()
}

pub(crate) fn print(out: &mut Out, task: &Task) -> Result<()> {
    let errors = Vec::from_iter(task.errors.iter().map(error_row));
    let next_runs = Vec::from_iter(task.next_runs.iter().map(|run| time(run.unix_ms)));
    let row = row(task).with("next_runs", next_runs);
    if !matches!(out.format, Format::Table | Format::Wide) {
        return out.one("name", &row.with("errors", json!(errors)));
    }
    let transforms = etl::transforms_of(task);
    let names = transforms.iter().map(|it| format!("{} ({})", it.name, it.collections.join(",")));
    let row = row.shown_as("transforms", &Vec::from_iter(names).join(", "));
    out.outcome("name", &row, &["state"])?;
    for transform in transforms.iter().filter(|it| !it.script.is_empty()) {
        out.line(&format!("\nScript of {}:", printable(&transform.name)))?;
        for line in transform.script.lines() {
            out.line(format!("  {}", printable(&line.replace('\t', "    "))).trim_end())?;
        }
    }
    if task.attachments_not_sent > 0 {
        message(
            "The copy lacks the attachments of this database, because a replication does not send them. To protect them, use: rookery backup schedule",
        );
    }
    if errors.is_empty() {
        return Ok(());
    }
    out.line("")?;
    out.list(&["time", "node", "count", "reason", "message"].map(column), "time", &errors)
}

fn error_row(error: &TaskError) -> Row {
    Row::new()
        .with("time", time(error.unix_ms))
        .with("node", &*error.node)
        .with("count", error.count)
        .with("reason", &*error.reason)
        .with("message", &*error.message)
}

fn row(task: &Task) -> Row {
    let kind = task.kind().as_str_name().trim_start_matches("TASK_KIND_").to_lowercase();
    let row = Row::new()
        .with("database", if task.database.is_empty() { ALL_DATABASES } else { &task.database })
        .with("name", &*task.name)
        .with("kind", kind)
        .with("all_databases", task.server_wide)
        .with("state", state_name(task))
        .with("reason", &*task.reason);
    // Without Admin access, the node sends nothing else.
    if task.revision == 0 {
        return row;
    }
    let row = row
        .with("message", &*task.message)
        .with("runner", &*task.runner)
        .with("author", &*task.author);
    let row = match task.backup.clone() {
        Some(schedule) => with_schedule(row, task, schedule),
        None => feed::with_details(row, task),
    };
    let placement = task.placement.clone().unwrap_or_default();
    row.with("node", placement.pinned_node)
        .with("only_there", placement.pin_strict)
        .with("failover", period(placement.failover_seconds.into()))
        .with("revision", task.revision)
        .with("id", task.id)
}

fn with_schedule(row: Row, task: &Task, schedule: BackupSchedule) -> Row {
    row.with("last_backup", task.last_backup.as_ref().map_or(Value::Null, |it| time(it.unix_ms)))
        .with("next_run", task.next_runs.first().map_or(Value::Null, |it| time(it.unix_ms)))
        .with("overdue", task.overdue)
        .with("skipped_runs", task.skipped_runs)
        .with("full", schedule.full)
        .with("incremental", schedule.incremental)
        .with("time_zone", if schedule.time_zone.is_empty() { "UTC" } else { &schedule.time_zone })
        .with("destination", Destination(schedule.destination.unwrap_or_default()).to_string())
        .with("keep_chains", schedule.keep_chains)
        .with("keep_days", schedule.keep_days)
        .with("key_id", &*task.key_id)
}
