//! `rookery value`: compare-exchange values.

use clap::{Args, Subcommand};
use rookery_client::proto::document::v1::{self as proto, precondition::Condition};

use super::{
    Column, Result, Row, Session,
    listing::{Limit, Listing},
    output::{column, time, wide},
    write_args::{ConditionArgs, DueTime, retry_error},
};

#[derive(Debug, Subcommand)]
pub(super) enum Verb {
    /// Store a value; use --new to take a lock or reserve a unique name
    Put {
        #[command(flatten)]
        target: KeyArgs,
        /// Any JSON value
        #[arg(allow_negative_numbers = true)]
        json: String,
        #[command(flatten)]
        condition: ConditionArgs,
        /// Delete the value after a duration (30s) or at a time (2030-01-31T12:00:00Z)
        #[arg(long, value_name = "TIME")]
        expires: Option<DueTime>,
    },
    /// Show a value; add -o wide for its etag, revision and expiry
    Get {
        #[command(flatten)]
        target: KeyArgs,
        /// Allow a stale read from the connected node
        #[arg(long)]
        stale: bool,
    },
    /// Delete a value
    Delete {
        #[command(flatten)]
        target: KeyArgs,
        /// Fail unless the current etag matches this value
        #[arg(long)]
        etag: Option<String>,
    },
    /// List values, sorted by key
    List {
        /// Database name
        database: String,
        /// Filter by key prefix
        #[arg(long, default_value = "")]
        prefix: String,
        #[command(flatten)]
        limit: Limit,
        /// Allow a stale read from the connected node
        #[arg(long)]
        stale: bool,
    },
}

#[derive(Debug, Args)]
pub(super) struct KeyArgs {
    /// Database name
    database: String,
    /// Key of the value
    key: String,
}

const LISTING: Listing = Listing { columns: COLUMNS, name: "key", noun: "values" };
const COLUMNS: &[Column] =
    &[column("key"), column("etag"), column("expires"), wide("revision"), wide("value")];

impl Verb {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        let client = session.client()?;
        match self {
            Self::Put { target, json, condition, expires } => {
                let expires_unix_ms = expires.unwrap_or_default().unix_ms;
                let put = proto::PutValue { json: json.into_bytes(), expires_unix_ms };
                let value = client
                    .put_value(&target.database, &target.key, put, condition.into_condition())
                    .await
                    .map_err(|error| retry_error(error, &[("--expires", expires)]))?;
                session.out.one("key", &row(&value))
            }
            Self::Get { target: KeyArgs { database, key }, stale } => {
                let request = proto::GetValueRequest { database, key, stale_ok: stale };
                let value = client.get_value(request).await?.value.unwrap_or_default();
                session.out.content("key", &row(&value), &value.json)
            }
            Self::Delete { target: KeyArgs { database, key }, etag } => {
                let deleted =
                    client.delete_value(&database, &key, etag.map(Condition::Etag)).await?;
                session.out.one("key", &Row::new().with("key", key).with("deleted", deleted))
            }
            Self::List { database, prefix, limit, stale } => {
                let request = proto::ListValuesRequest {
                    database,
                    prefix,
                    stale_ok: stale,
                    ..Default::default()
                };
                let fetch = async |page_size, page_token| {
                    let request =
                        proto::ListValuesRequest { page_size, page_token, ..request.clone() };
                    let page = client.list_values(request).await?;
                    Ok((page.values.iter().map(row).collect(), page.next_page_token))
                };
                LISTING.print(&mut session.out, limit, fetch).await
            }
        }
    }
}

fn row(value: &proto::Value) -> Row {
    Row::new()
        .with("key", value.key.as_str())
        .with("etag", value.etag.as_str())
        .with("revision", value.revision)
        .with("expires", time(value.expires_unix_ms))
        .with_json("value", &value.json)
}
