//! `rookery db delete`, and the commands for deleted databases that are still kept.

use clap::Subcommand;
use rookery_client::{Client, Reason, proto::database::v1 as proto};

use crate::{
    Action, Column, CommandError, Result, Row, Session,
    output::{column, time},
};

#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// Delete a database, including its documents, grants and encryption key
    Delete {
        /// Database name
        name: String,
        /// Keep the data for this long, from 1h to 90d, so that `db undelete` can restore it
        #[arg(long, value_parser = keep_time, value_name = "DURATION")]
        keep: Option<u64>,
    },
    /// Restore a database that was deleted with --keep
    Undelete {
        /// Database ID, as shown by `db list --deleted`
        id: u64,
        /// Restore it under this name
        #[arg(long = "as", value_name = "NAME")]
        name: Option<String>,
    },
    /// Destroy a database that was deleted with --keep, before its keep time is over
    Destroy {
        /// Database ID, as shown by `db list --deleted`
        id: u64,
    },
}

const COLUMNS: &[Column] =
    &[column("id"), column("name"), column("deleted"), column("kept_until"), column("nodes")];

impl Verb {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        let client = session.client()?;
        let request_id = String::new();
        match self {
            Self::Delete { name, keep } => {
                session
                    .confirm(Action::Delete, &format!("database {name:?} and all its documents"))?;
                let mut row = Row::new().with("name", name.clone()).with("deleted", true);
                let request = proto::DeleteDatabaseRequest {
                    name,
                    request_id,
                    keep_seconds: keep.unwrap_or(0),
                };
                let record = client.delete_database(request).await?.record.unwrap_or_default();
                if keep.is_some() {
                    row = row
                        .with("id", record.id)
                        .with("kept_until", time(record.kept_until_unix_ms));
                }
                session.out.one("name", &row)
            }
            Self::Undelete { id, name } => {
                let request = proto::RestoreDeletedDatabaseRequest {
                    id,
                    name: name.unwrap_or_default(),
                    request_id,
                };
                let record =
                    client.restore_deleted_database(request).await.map_err(with_hint)?.record;
                session.out.one("name", &super::record_row(record.unwrap_or_default()))
            }
            Self::Destroy { id } => {
                session.confirm(Action::Delete, &format!("the kept data of database {id}"))?;
                client
                    .destroy_deleted_database(proto::DestroyDeletedDatabaseRequest {
                        id,
                        request_id,
                    })
                    .await
                    .map_err(with_hint)?;
                session.out.one("id", &Row::new().with("id", id).with("destroyed", true))
            }
        }
    }
}

fn with_hint(error: rookery_client::Error) -> CommandError {
    let hint = match Reason::parse(error.reason()) {
        Some(Reason::AlreadyExists) => "Use --as NAME",
        Some(Reason::NotFound) => "Use: rookery db list --deleted",
        _ => return error.into(),
    };
    CommandError::from(error).hint(hint)
}

pub(super) async fn list(session: &mut Session) -> Result<()> {
    let row = |record: proto::DatabaseRecord| {
        Row::new()
            .with("id", record.id)
            .with("name", record.name)
            .with("deleted", time(record.deleted_unix_ms))
            .with("kept_until", time(record.kept_until_unix_ms))
            .with("nodes", record.nodes)
    };
    let mut rows = Vec::new();
    let add =
        |page: proto::ListDeletedDatabasesResponse| rows.extend(page.records.into_iter().map(row));
    let request = proto::ListDeletedDatabasesRequest::default();
    session.client()?.all_pages(request, Client::list_deleted_databases, add).await?;
    session.out.list(COLUMNS, "id", &rows)
}

/// Parses a keep time. It must not be zero, which would destroy the database at once.
fn keep_time(text: &str) -> std::result::Result<u64, String> {
    match crate::seconds(text)? {
        0 => Err("expected a duration from 1h to 90d".to_owned()),
        seconds => Ok(seconds),
    }
}
