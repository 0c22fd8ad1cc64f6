//! `rookery db`: databases.

pub(super) mod group;

mod deleted;
mod import_sql;
mod lost;
mod maintenance;
mod migrate;

use clap::{Args, Subcommand};
use rookery_client::{Client, proto::database::v1 as proto};

use super::{
    Column, Result, Row, Session,
    output::{column, period, time, wide},
};

/// Databases per page.
const PAGE_SIZE: u32 = 500;

#[derive(Debug, Subcommand)]
pub(super) enum Verb {
    /// List the databases you can read
    List {
        /// List deleted databases that can still be restored (requires Operator clearance)
        #[arg(long)]
        deleted: bool,
        /// List databases that a recovery or a rebuild of the cluster has lost (requires Operator clearance)
        #[arg(long, conflicts_with = "deleted")]
        lost: bool,
    },
    /// Create a database
    Create {
        /// Database name
        name: String,
        /// Number of replicas [default: 3, or all nodes if there are fewer]
        #[arg(long, conflicts_with = "nodes")]
        replicas: Option<u32>,
        /// Nodes to place the replicas on, such as n1,n2,n3
        #[arg(long, value_delimiter = ',', value_name = "NODES")]
        nodes: Vec<String>,
        /// Size limit, such as 500MiB or 20GiB, or "none" [default: 10GiB]
        #[arg(long, value_parser = size, value_name = "SIZE")]
        size_max: Option<u64>,
    },
    /// Change the size limit of a database
    Set {
        /// Database name
        name: String,
        /// Size limit, such as 500MiB or 20GiB, or "none"
        #[arg(long, value_parser = size, value_name = "SIZE")]
        size_max: u64,
    },
    /// Show or change how long deletions stay in the change feed
    Settings {
        /// Database name
        name: String,
        /// How long to keep tombstones of deleted documents, from 60s to 365d
        #[arg(long, value_parser = super::seconds, value_name = "DURATION")]
        tombstones_kept: Option<u64>,
        /// Prune the oldest tombstones at their limit, even if the database merges with others
        #[arg(long, value_name = "BOOL")]
        prune_early: Option<bool>,
    },
    /// Show a database
    Show {
        /// Database name
        name: String,
    },
    /// Show or change the nodes of a database
    #[command(subcommand)]
    Group(group::Verb),
    /// Set the number of replicas that the cluster maintains
    Replicas(group::Replicas),
    /// Show document counts for a database or its collections
    Stats(Stats),
    /// Export a database to a file (requires Operator clearance)
    Export(super::exchange::Export),
    /// Import JSON, CSV, an export, or a dump of RavenDB, MongoDB or CouchDB (requires Operator clearance)
    Import(Box<super::exchange::Import>),
    /// Import the tables of a PostgreSQL, MariaDB or MySQL database as documents
    ImportSql(Box<import_sql::ImportSql>),
    /// Create databases with the content that they have in another cluster or in RavenDB (requires Operator clearance)
    Migrate(Box<migrate::Migrate>),
    /// Show the full database record (requires Operator clearance)
    Record {
        /// Database name
        name: String,
    },
    #[command(flatten)]
    Maintenance(maintenance::Verb),
    #[command(flatten)]
    Deletion(deleted::Verb),
    /// Give up a lost database, and delete all grants on it
    Forget {
        /// Database ID, as shown by `db list --lost`
        id: u64,
    },
    /// Enable a disabled database
    Enable {
        /// Database name
        name: String,
    },
    /// Disable a database: it rejects all requests until it is enabled again
    Disable {
        /// Database name
        name: String,
    },
}

/// Arguments for `rookery db stats`.
#[derive(Debug, Args)]
pub(super) struct Stats {
    /// Database name
    name: String,
    /// Show one row per collection instead of totals
    #[arg(long)]
    collections: bool,
    /// Show old versions, attachments, tombstones, values and the size on each disk
    #[arg(long, conflicts_with_all = ["collections", "stale"])]
    storage: bool,
    /// Allow a stale read from the connected node
    #[arg(long)]
    stale: bool,
}

const COLUMNS: &[Column] = &[
    column("name"),
    column("state"),
    column("access"),
    column("nodes"),
    wide("size_max"),
    wide("created"),
];

impl Verb {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        let client = session.client()?;
        let request_id = String::new();
        let is_summary =
            session.out.format == super::Format::Table && !matches!(self, Self::Record { .. });
        let record = match self {
            Self::List { deleted: true, .. } => return deleted::list(session).await,
            Self::List { lost: true, .. } => return lost::list(session).await,
            Self::List { .. } => return list(session).await,
            Self::Forget { id } => return lost::forget(session, id).await,
            Self::Create { name, replicas, nodes, size_max: size_bytes_max } => {
                let replicas = replicas.unwrap_or_default();
                let request = proto::CreateDatabaseRequest {
                    name,
                    replicas,
                    nodes,
                    request_id,
                    size_bytes_max,
                };
                client.create_database(request).await?.record
            }
            Self::Set { name, size_max: size_bytes_max } => {
                let request = proto::SetDatabaseLimitRequest { name, size_bytes_max, request_id };
                client.set_database_limit(request).await?.record
            }
            Self::Settings { name, tombstones_kept, prune_early } => {
                let row = settings(&client, name, tombstones_kept, prune_early).await?;
                return session.out.one("name", &row);
            }
            Self::Show { name } => {
                let answer = client.get_database(proto::GetDatabaseRequest { name }).await?;
                return session.out.one("name", &row(answer.database.unwrap_or_default()));
            }
            Self::Group(verb) => return verb.run(session, &client).await,
            Self::Replicas(replicas) => return replicas.run(session, &client).await,
            Self::Stats(stats) => return stats.run(session).await,
            Self::Export(export) => return export.run(session, &client).await,
            Self::Import(import) => return import.run(session, &client).await,
            Self::ImportSql(import) => return import.run(session, &client).await,
            Self::Migrate(migrate) => return migrate.run(session, &client).await,
            Self::Record { name } => {
                client.get_database_record(proto::GetDatabaseRecordRequest { name }).await?.record
            }
            Self::Maintenance(verb) => return verb.run(session).await,
            Self::Deletion(verb) => return verb.run(session).await,
            Self::Enable { name } => {
                client
                    .enable_database(proto::EnableDatabaseRequest { name, request_id })
                    .await?
                    .record
            }
            Self::Disable { name } => {
                client
                    .disable_database(proto::DisableDatabaseRequest { name, request_id })
                    .await?
                    .record
            }
        };
        let record = record.unwrap_or_default();
        if is_summary {
            return session.out.one("name", &summary_row(record));
        }
        session.out.one("name", &record_row(record))
    }
}

/// Changes the settings that are given, and returns all of them.
async fn settings(
    client: &Client,
    name: String,
    tombstones_kept: Option<u64>,
    prune_early: Option<bool>,
) -> Result<Row> {
    let request = proto::GetDatabaseSettingsRequest { database: name.clone() };
    let stored = client.get_database_settings(request).await?;
    let seconds = tombstones_kept.unwrap_or(stored.tombstones_kept_seconds);
    let prune_early = prune_early.unwrap_or(stored.prune_early);
    if (seconds, prune_early) != (stored.tombstones_kept_seconds, stored.prune_early) {
        let request = proto::SetDatabaseSettingsRequest {
            database: name.clone(),
            tombstones_kept_seconds: seconds,
            prune_early: Some(prune_early),
            expected_etag: stored.etag,
            request_id: String::new(),
        };
        client.set_database_settings(request).await?;
    }
    Ok(Row::new()
        .with("name", name)
        .with("tombstones_kept", period(seconds))
        .with("prune_early", prune_early))
}

const COLLECTION_COLUMNS: &[Column] = &[column("collection"), column("documents"), column("bytes")];

impl Stats {
    async fn run(self, session: &mut Session) -> Result<()> {
        if self.storage {
            return maintenance::storage(session, self.name).await;
        }
        let request = proto::GetDatabaseStatisticsRequest {
            name: self.name.clone(),
            page_size: if self.collections { PAGE_SIZE } else { 1 },
            page_token: String::new(),
            stale_ok: self.stale,
        };
        if self.collections {
            return collections(session, request).await;
        }
        let counted = session.client()?.get_database_statistics(request).await?;
        let row = Row::new()
            .with("name", self.name)
            .with("documents", counted.documents)
            .with("bytes", counted.bytes)
            .with("size", counted.size_bytes)
            .with("size_max", limit(counted.size_bytes_max))
            .with("deletions", counted.deletions)
            .with("deletions_max", limit(counted.deletions_max))
            .with("merges", counted.merges)
            .with("results_size", counted.results_bytes)
            .with("results_max", limit(counted.results_bytes_max))
            .with("applied_index", counted.applied_index)
            .with("node", counted.node);
        session.out.one("name", &row)
    }
}

/// Prints all collections. Documents without a collection are listed under an empty name.
pub(super) async fn collections(
    session: &mut Session,
    request: proto::GetDatabaseStatisticsRequest,
) -> Result<()> {
    let row = |it: proto::CollectionStatistics| {
        Row::new()
            .with("collection", it.name)
            .with("documents", it.documents)
            .with("bytes", it.bytes)
    };
    let mut rows = Vec::new();
    let add = |page: proto::GetDatabaseStatisticsResponse| {
        rows.extend(page.collections.into_iter().map(row));
    };
    session.client()?.all_pages(request, Client::get_database_statistics, add).await?;
    session.out.list(COLLECTION_COLUMNS, "collection", &rows)
}

async fn list(session: &mut Session) -> Result<()> {
    let request = proto::ListDatabasesRequest { page_size: PAGE_SIZE, page_token: String::new() };
    let mut rows = Vec::new();
    let add = |page: proto::ListDatabasesResponse| rows.extend(page.databases.into_iter().map(row));
    session.client()?.all_pages(request, Client::list_databases, add).await?;
    session.out.list(COLUMNS, "name", &rows)
}

/// Parses a size limit in bytes; 0 means no limit.
fn size(text: &str) -> std::result::Result<u64, String> {
    const BAD: &str = "expected a number and a unit, such as 500MiB or 20GiB, or \"none\"";
    if text == "none" {
        return Ok(0);
    }
    let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (number, unit) = text.split_at(digits);
    let number: u64 = number.parse().map_err(|_| BAD)?;
    let factor = match unit.trim_start() {
        "" | "B" => 1,
        "KiB" => 1 << 10,
        "MiB" => 1 << 20,
        "GiB" => 1 << 30,
        "TiB" => 1 << 40,
        _ => return Err(BAD.to_owned()),
    };
    number.checked_mul(factor).filter(|bytes| *bytes > 0).ok_or_else(|| BAD.to_owned())
}

/// Converts a size limit for display, mapping 0 (unlimited) to `None`.
fn limit(size_bytes_max: u64) -> Option<u64> {
    (size_bytes_max > 0).then_some(size_bytes_max)
}

fn state_name(number: i32) -> &'static str {
    match proto::DatabaseState::try_from(number) {
        Ok(proto::DatabaseState::Enabled) => "enabled",
        Ok(proto::DatabaseState::Disabled) => "disabled",
        Ok(proto::DatabaseState::Restoring) => "restoring",
        Ok(proto::DatabaseState::Unspecified) | Err(_) => "",
    }
}

/// Returns the access level in the format that `--db` accepts.
fn access_word(title: String) -> String {
    match title.as_str() {
        "Read" => "r".to_owned(),
        "ReadWrite" => "rw".to_owned(),
        "Admin" => "admin".to_owned(),
        _ => title,
    }
}

pub(super) fn row(database: proto::Database) -> Row {
    Row::new()
        .with("name", database.name)
        .with("state", state_name(database.state))
        .with("access", access_word(database.access))
        .with("nodes", database.nodes)
        .with("replication", group::replication_text(database.under_replicated))
        .with("size_max", limit(database.size_bytes_max))
        .with("created", time(database.created_unix_ms))
}

/// Returns the fields of a record that a person wants to see after a change.
fn summary_row(record: proto::DatabaseRecord) -> Row {
    record_row(record).only(&["name", "state", "nodes", "replicas", "size_max"])
}

/// Formats a size limit in the notation that [`size`] accepts.
fn size_text(bytes: u64) -> String {
    if bytes == 0 {
        return "none".to_owned();
    }
    let mut units = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")].into_iter();
    let (shift, unit) =
        units.find(|(shift, _)| bytes.trailing_zeros() >= *shift).unwrap_or((0, "B"));
    format!("{}{unit}", bytes >> shift)
}

pub(super) fn record_row(record: proto::DatabaseRecord) -> Row {
    Row::new()
        .with("name", record.name)
        .with("id", record.id)
        .with("state", state_name(record.state))
        .with("nodes", record.nodes)
        .with("node_ids", record.node_ids)
        .with("replicas", record.replicas)
        .with("replace_after", group::replace_after_text(record.replace_after_seconds))
        .with("size_max", limit(record.size_bytes_max))
        .with("created", time(record.created_unix_ms))
        .with("created_by", record.created_by)
        .with("revision", record.revision)
}

#[cfg(test)]
mod tests {
    use super::size;

    #[test]
    fn sizes_have_units() {
        let check = |text: &str, bytes: Option<u64>| assert_eq!(size(text).ok(), bytes, "{text}");
        check("none", Some(0));
        check("700", Some(700));
        check("500MiB", Some(500 * 1024 * 1024));
        check("1 KiB", Some(1024));
        check("20GiB", Some(20 * 1024 * 1024 * 1024));
        for bad in ["", "0", "0GiB", "-1", "1.5GiB", "5GB", "GiB", "99999999999TiB"] {
            check(bad, None);
        }
    }
}
