//! `rookery index`: defines indexes, controls their builds, and shows their progress.

mod definition;

use std::time::Duration;

use clap::{Args, Subcommand};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use rookery_client::{
    Client,
    proto::index::v1::{self as proto, Index, IndexAction, IndexState},
};
use serde_json::{Value, json};

use super::{
    Action, CommandError, Format, Out, Result, Row, Session, message,
    output::{column, wide},
};
use definition::DefinitionArgs;

/// The polling interval starts at this value and doubles up to the maximum.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(20);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(500);
const PROGRESS_TEMPLATE: &str = "Building {wide_bar} {human_pos}/{human_len} documents, {eta} left";

#[derive(Debug, Subcommand)]
pub(super) enum Verb {
    /// Create or change an index, and wait until it is ready
    ///
    /// The cluster builds the index in the background, and continues if you interrupt this command. If you change an
    /// index, queries use the old one until the new one is ready.
    Put(Box<Put>),
    /// List indexes with their state and progress; for a single index, also count its entries
    List(Selection),
    /// Delete an index
    Delete(IndexArgs),
    /// Pause one or all index builds; ready indexes stay up to date
    Stop(Selection),
    /// Resume one or all paused index builds
    Start(Selection),
    /// Remove the entries of an index, but keep its definition
    Disable(IndexArgs),
    /// Rebuild a disabled index, and wait until it is ready
    Enable(Build),
    /// Rebuild an index, and wait until it is ready; queries use the old version in the meantime
    Reset(Build),
}

/// Arguments for `rookery index put`.
#[derive(Debug, Args)]
pub(super) struct Put {
    /// Database name
    database: String,
    #[command(flatten)]
    definition: DefinitionArgs,
    /// Fail unless the index has this revision; with 0, fail if the index exists
    #[arg(long)]
    revision: Option<u64>,
    /// Return without waiting for the build
    #[arg(long)]
    no_wait: bool,
}

#[derive(Debug, Clone, Args)]
pub(super) struct IndexArgs {
    /// Database name
    database: String,
    /// Index name
    name: String,
}

#[derive(Debug, Clone, Args)]
pub(super) struct Selection {
    /// Database name
    database: String,
    /// Index name [default: all indexes]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    name: Option<String>,
}

#[derive(Debug, Args)]
pub(super) struct Build {
    #[command(flatten)]
    index: IndexArgs,
    /// Return without waiting for the build
    #[arg(long)]
    no_wait: bool,
}

impl Verb {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        let client = session.client()?;
        match self {
            Self::Put(put) => put.send(&client).await?.follow(&client, &mut session.out).await,
            Self::List(Selection { database, name }) => {
                let indexes = list(&client, &database, name.as_deref()).await?;
                print_list(&mut session.out, &indexes, name.is_some())
            }
            Self::Delete(IndexArgs { database, name }) => {
                session.confirm(Action::Delete, &format!("index {name:?}"))?;
                let row = Row::new().with("name", name.as_str()).with("deleted", true);
                let request =
                    proto::DeleteIndexRequest { database, name, request_id: String::new() };
                client.delete_index(request).await?;
                session.out.one("name", &row)
            }
            Self::Stop(indexes) => {
                indexes.apply(&client, IndexAction::Stop, &mut session.out).await
            }
            Self::Start(indexes) => {
                indexes.apply(&client, IndexAction::Start, &mut session.out).await
            }
            Self::Disable(index) => {
                session.confirm(Action::Disable, &format!("index {:?}", index.name))?;
                index.set_state(&client, IndexAction::Disable).await?;
                print_one(&mut session.out, &index.newest(&client).await?)
            }
            Self::Enable(build) => {
                build.index.set_state(&client, IndexAction::Enable).await?;
                build.follow(&client, &mut session.out).await
            }
            Self::Reset(build) => {
                let IndexArgs { database, name } = build.index.clone();
                let request =
                    proto::ResetIndexRequest { database, name, request_id: String::new() };
                client.reset_index(request).await?;
                build.follow(&client, &mut session.out).await
            }
        }
    }
}

impl Put {
    async fn send(self, client: &Client) -> Result<Build> {
        let definition = self.definition.into_definition();
        let index = IndexArgs { database: self.database.clone(), name: definition.name.clone() };
        let request = proto::PutIndexRequest {
            database: self.database,
            definition: Some(definition),
            expected_revision: self.revision,
            request_id: String::new(),
        };
        if !client.put_index(request).await?.changed {
            message("The index already has this definition");
        }
        Ok(Build { index, no_wait: self.no_wait })
    }
}

impl Selection {
    async fn apply(self, client: &Client, action: IndexAction, out: &mut Out) -> Result<()> {
        let target = IndexArgs { database: self.database, name: self.name.unwrap_or_default() };
        target.set_state(client, action).await?;
        let mut indexes = list(client, &target.database, None).await?;
        indexes.retain(|index| {
            index.state() != IndexState::Removing
                && (target.name.is_empty() || name_of(index) == target.name)
        });
        print_list(out, &indexes, false)
    }
}

impl IndexArgs {
    async fn set_state(&self, client: &Client, action: IndexAction) -> Result<()> {
        let request = proto::SetIndexStateRequest {
            database: self.database.clone(),
            name: self.name.clone(),
            action: action.into(),
            request_id: String::new(),
        };
        if !client.set_index_state(request).await?.changed {
            message(match action {
                IndexAction::Start => "There is no stopped build to resume",
                IndexAction::Stop => "There is no running build to stop",
                IndexAction::Enable => "The index is already enabled",
                IndexAction::Disable => "The index is already disabled",
                IndexAction::Unspecified => "Nothing changed",
            });
        }
        Ok(())
    }

    /// Returns the replacement of the index if it has one, and otherwise the index itself.
    async fn newest(&self, client: &Client) -> Result<Index> {
        // List all indexes, because a request for a single one would count its entries.
        let indexes = list(client, &self.database, None).await?;
        indexes
            .into_iter()
            .rfind(|index| name_of(index) == self.name && index.state() != IndexState::Removing)
            .ok_or_else(|| CommandError::not_found(format!("index {:?} was deleted", self.name)))
    }
}

impl Build {
    /// Waits for the end of the build and prints the index. Fails if the index does not become ready.
    async fn follow(self, client: &Client, out: &mut Out) -> Result<()> {
        if self.no_wait {
            return print_one(out, &self.index.newest(client).await?);
        }
        let index = self.wait(client).await?;
        let (state, advice) = match index.state() {
            IndexState::Ready => return print_one(out, &index),
            IndexState::Failed => return Err(build_failure(&index)),
            IndexState::Stopped => (
                "stopped",
                "A build also stops at the size limit of the database. Resume it with `rookery index start`",
            ),
            IndexState::Disabled => ("disabled", "Build it with `rookery index enable`"),
            IndexState::Unspecified | IndexState::Building | IndexState::Removing => {
                ("not ready", "Check it with `rookery index list`")
            }
        };
        Err(CommandError::conflict(format!("index {:?} is {state}. {advice}", self.index.name)))
    }

    async fn wait(&self, client: &Client) -> Result<Index> {
        // The progress bar is drawn on standard error, and only if that is a terminal.
        let style = ProgressStyle::with_template(PROGRESS_TEMPLATE)
            .map_err(|error| CommandError::unexpected(error.to_string()))?;
        let bar = ProgressBar::new(0).with_style(style).with_finish(ProgressFinish::AndClear);
        let mut interval = POLL_INTERVAL_MIN;
        loop {
            let index = self.index.newest(client).await.map_err(|error| {
                error.context("the change was applied, but its progress is not available")
            })?;
            if index.state() != IndexState::Building {
                return Ok(index);
            }
            bar.set_length(index.documents_indexed + index.documents_left);
            bar.set_position(index.documents_indexed);
            tokio::time::sleep(interval).await;
            interval = (interval * 2).min(POLL_INTERVAL_MAX);
        }
    }
}

fn build_failure(index: &Index) -> CommandError {
    if !index.expensive_document_id.is_empty() {
        return CommandError::conflict(format!(
            "cannot build the index {:?}, because indexing the document {:?} needs too much processing",
            name_of(index),
            index.expensive_document_id
        ))
        .hint("Make its indexed values smaller or delete another index, then run `rookery index reset`");
    }
    let mut error = CommandError::conflict(format!(
        "cannot build the unique index {:?}, because these documents have equal values:",
        name_of(index)
    ));
    for pair in &index.duplicates {
        error = error.hint(&format!("{:?} and {:?}", pair.first_id, pair.second_id));
    }
    error.hint("Correct the documents, then run `rookery index reset`")
}

async fn list(client: &Client, database: &str, name: Option<&str>) -> Result<Vec<Index>> {
    let request = proto::ListIndexesRequest {
        database: database.to_owned(),
        name: name.unwrap_or_default().to_owned(),
        stale_ok: false,
    };
    Ok(client.list_indexes(request).await?.indexes)
}

fn name_of(index: &Index) -> &str {
    index.definition.as_ref().map_or("", |definition| definition.name.as_str())
}

fn print_one(out: &mut Out, index: &Index) -> Result<()> {
    if matches!(out.format, Format::Table | Format::Wide) {
        return print_list(out, std::slice::from_ref(index), false);
    }
    out.one("name", &row(index, false, false))
}

fn print_list(out: &mut Out, indexes: &[Index], with_entries: bool) -> Result<()> {
    let is_table = matches!(out.format, Format::Table | Format::Wide);
    let mut columns =
        Vec::from(["name", "collection", "definition", "state", "progress"].map(column));
    if with_entries {
        columns.push(column("entries"));
    }
    let has_large_documents = indexes.iter().any(|index| index.large_documents > 0);
    let large = if has_large_documents { column } else { wide };
    columns.extend([large("large_documents"), wide("large_document_ids"), wide("revision")]);
    let rows: Vec<Row> = indexes.iter().map(|index| row(index, with_entries, is_table)).collect();
    out.list(&columns, "name", &rows)?;
    for index in indexes.iter().filter(|_| is_table) {
        if index.state() == IndexState::Failed {
            message(&format!("note: {}", build_failure(index)));
        }
        if index.counts_truncated {
            message(&format!("note: the counts of {:?} are lower bounds", name_of(index)));
        }
    }
    Ok(())
}

fn row(index: &Index, with_entries: bool, is_table: bool) -> Row {
    let definition = index.definition.clone().unwrap_or_default();
    let state = index.state().as_str_name().trim_start_matches("INDEX_STATE_").to_lowercase();
    let duplicates = index.duplicates.iter().map(|pair| json!([pair.first_id, pair.second_id]));
    let row =
        Row::new().with("name", name_of(index)).with("collection", definition.collection.as_str());
    let row = if is_table {
        row.with("definition", definition::describe(&definition))
            .with("state", if index.replacement { format!("{state} (replacement)") } else { state })
            .with("progress", progress(index))
    } else {
        row.with("definition", definition::to_json(&definition)).with("state", state)
    };
    let row = match index.expensive_document_id.as_str() {
        "" => row,
        id => row.with("expensive_document_id", id),
    };
    row.with("replacement", index.replacement)
        .with("revision", index.revision)
        .with("documents_indexed", index.documents_indexed)
        .with("documents_left", index.documents_left)
        .with("entries", with_entries.then_some(index.entries))
        .with("large_documents", index.large_documents)
        .with("large_document_ids", index.large_document_ids.clone())
        .with("counts_truncated", index.counts_truncated)
        .with("duplicates", duplicates.collect::<Value>())
}

fn progress(index: &Index) -> Option<String> {
    let (done, total) = (index.documents_indexed, index.documents_indexed + index.documents_left);
    let percent = done.saturating_mul(100).checked_div(total).unwrap_or(100);
    matches!(index.state(), IndexState::Building | IndexState::Stopped | IndexState::Ready)
        .then(|| format!("{percent}% of {total}"))
}
