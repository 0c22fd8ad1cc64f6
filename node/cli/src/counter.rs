//! `rookery counter`: the counters of a document.

use clap::Subcommand;
use rookery_client::proto::document::v1 as proto;

use super::{Result, Row, Session, doc::DocumentArgs, output::column};

#[derive(Debug, Subcommand)]
pub(super) enum Verb {
    /// Add to a counter and show its new value
    Add {
        #[command(flatten)]
        document: DocumentArgs,
        /// Counter name
        name: String,
        /// Amount to add; may be negative
        #[arg(allow_negative_numbers = true)]
        amount: i64,
    },
    /// Show the counters of a document
    Get {
        #[command(flatten)]
        document: DocumentArgs,
        /// Counter names [default: all]
        #[arg(value_name = "NAME")]
        names: Vec<String>,
        /// Allow a stale read from the connected node
        #[arg(long)]
        stale: bool,
    },
    /// Delete a counter
    Delete {
        #[command(flatten)]
        document: DocumentArgs,
        /// Counter name
        name: String,
    },
}

impl Verb {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        let client = session.client()?;
        let row = |(name, value): (String, i64)| Row::new().with("name", name).with("value", value);
        match self {
            Self::Add { document: DocumentArgs { database, id }, name, amount } => {
                let value = client.add_to_counter(&database, &id, &name, amount).await?;
                session.out.one("name", &row((name, value)))
            }
            Self::Get { document: DocumentArgs { database, id }, names, stale } => {
                let request = proto::GetCountersRequest { database, id, names, stale_ok: stale };
                let counters = client.get_counters(request).await?.counters;
                let rows: Vec<Row> = counters.into_iter().map(row).collect();
                session.out.list(&[column("name"), column("value")], "name", &rows)
            }
            Self::Delete { document: DocumentArgs { database, id }, name } => {
                let deleted = client.delete_counter(&database, &id, &name).await?;
                session.out.one("name", &Row::new().with("name", name).with("deleted", deleted))
            }
        }
    }
}
