//! `rookery db compact`, `transactions`, `sample-data` and `stats --storage`.

use clap::Subcommand;
use rookery_client::proto::database::v1 as proto;

use crate::{
    Column, Result, Row, Session, message,
    operation::Follow,
    output::{column, time, wide},
};

#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// Free the disk space of deleted and overwritten data, on one node after another
    Compact {
        /// Database name
        name: String,
        #[command(flatten)]
        follow: Follow,
    },
    /// List the newest entries of the database's log, without their content
    Transactions {
        /// Database name
        name: String,
        /// Number of entries, at most 1000
        #[arg(long, default_value_t = 100)]
        limit: u32,
    },
    /// Fill a database with the products, companies and orders of a generated shop
    SampleData {
        /// Database name
        name: String,
        /// Thousands of documents, from 1 to 1000
        #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
        scale: u32,
        #[command(flatten)]
        follow: Follow,
    },
}

const TRANSACTION_COLUMNS: &[Column] = &[
    column("index"),
    column("time"),
    column("author"),
    column("node"),
    column("kind"),
    column("writes"),
    column("bytes"),
    column("result"),
    wide("thumbprint"),
];
const STORAGE_COLUMNS: &[Column] =
    &[column("item"), column("node"), column("count"), column("bytes"), column("note")];

impl Verb {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        let client = session.client()?;
        let request_id = String::new();
        match self {
            Self::Compact { name, follow } => {
                let request = proto::CompactDatabaseRequest { database: name.clone(), request_id };
                let id = client.compact_database(request).await?.operation_id;
                follow.run(session, &client, &name, &id).await
            }
            Self::SampleData { name, scale, follow } => {
                let request =
                    proto::CreateSampleDataRequest { database: name.clone(), scale, request_id };
                let id = client.create_sample_data(request).await?.operation_id;
                follow.run(session, &client, &name, &id).await
            }
            Self::Transactions { name: database, limit } => {
                let list = client
                    .list_transactions(proto::ListTransactionsRequest { database, limit })
                    .await?;
                let rows: Vec<Row> = list.transactions.into_iter().map(transaction_row).collect();
                session.out.list(TRANSACTION_COLUMNS, "index", &rows)?;
                let age = list
                    .oldest_read_age_ms
                    .map_or_else(|| "none".to_owned(), |ms| format!("{ms} ms"));
                message(&format!("Oldest open read: {age}"));
                Ok(())
            }
        }
    }
}

fn transaction_row(entry: proto::Transaction) -> Row {
    Row::new()
        .with("index", entry.index)
        .with("time", time(entry.at_unix_ms))
        .with("author", entry.author.get(..12).unwrap_or("cluster"))
        .with("node", entry.node)
        .with("kind", entry.kind)
        .with("writes", entry.writes)
        .with("bytes", entry.bytes)
        .with(
            "result",
            entry.refusal.map(|reason| if reason.is_empty() { "ok".to_owned() } else { reason }),
        )
        .with("thumbprint", entry.author)
}

/// Prints one row for each kind of stored item, and one for the disk of each node.
pub(super) async fn storage(session: &mut Session, database: String) -> Result<()> {
    let request = proto::GetStorageStatisticsRequest { database };
    let statistics = session.client()?.get_storage_statistics(request).await?;
    let kinds = [
        ("old versions", statistics.old_versions),
        ("attachments", statistics.attachments),
        ("unfinished uploads", statistics.uploads),
        ("tombstones", statistics.tombstones),
        ("values", statistics.values),
    ];
    let kinds = kinds.into_iter().map(|(item, stored)| {
        let proto::StoredItems { count, bytes, is_partial } = stored.unwrap_or_default();
        let note = if is_partial { "partial count" } else { "" };
        Row::new().with("item", item).with("count", count).with("bytes", bytes).with("note", note)
    });
    let disks = statistics.replicas.into_iter().map(|replica| {
        Row::new()
            .with("item", "disk")
            .with("node", replica.node)
            .with("bytes", replica.error.is_empty().then_some(replica.disk_bytes))
            .with("note", replica.error)
    });
    session.out.list(STORAGE_COLUMNS, "item", &Vec::from_iter(kinds.chain(disks)))
}
