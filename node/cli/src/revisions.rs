//! `rookery revisions`: the rules for keeping old versions, and the histories of deleted documents.

use clap::{Args, Subcommand};
use rookery_client::{Client, proto::document::v1 as proto};

use super::{
    Action, Column, Format, Out, Result, Row, Session,
    doc::DocumentArgs,
    listing::{Limit, Listing},
    operation::Follow,
    output::{column, period, time},
    seconds,
};

#[derive(Debug, Subcommand)]
pub(super) enum Verb {
    /// Replace the revision rule of one collection, or the default rule
    Set(Set),
    /// Show the revision rules
    Show {
        /// Database name
        database: String,
    },
    /// List deleted documents that have a history
    Deleted {
        /// Database name
        database: String,
        #[command(flatten)]
        limit: Limit,
    },
    /// Delete the history of a document, but not its current version
    Delete(DocumentArgs),
    /// Return all documents to their state at a point in time, and delete those created since
    Revert(Revert),
}

/// Arguments for `rookery revisions revert`.
#[derive(Debug, Args)]
pub(super) struct Revert {
    /// Database name
    database: String,
    /// Time to return to, such as 2030-01-31T12:00:00Z
    #[arg(long, value_name = "TIME")]
    to: jiff::Timestamp,
    /// Collection to revert [default: all collections that keep revisions]
    #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    collection: Option<String>,
    #[command(flatten)]
    follow: Follow,
}

/// Arguments for `rookery revisions set`.
#[derive(Debug, Args)]
pub(super) struct Set {
    /// Database name
    database: String,
    /// Collection that the rule applies to [default: all collections without their own rule]
    #[arg(long)]
    collection: Option<String>,
    /// Old versions to keep per document; existing histories are trimmed to this number
    #[arg(long, value_name = "COUNT", required_unless_present_any = ["off", "remove"])]
    versions: Option<u32>,
    /// How long to keep a version after it is replaced, e.g. 90d [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    age: Option<u64>,
    /// Delete the history when the document is deleted
    #[arg(long)]
    purge_on_delete: bool,
    /// Stop keeping new versions; existing ones are not deleted
    #[arg(long)]
    off: bool,
    /// Remove the rule
    #[arg(long, conflicts_with_all = ["versions", "age", "purge_on_delete", "off"])]
    remove: bool,
}

const RULE_COLUMNS: &[Column] = &[
    column("collection"),
    column("enabled"),
    column("versions"),
    column("age"),
    column("purge_on_delete"),
];

const DELETED: Listing = Listing {
    columns: &[column("id"), column("collection"), column("versions"), column("deleted")],
    name: "id",
    noun: "deleted documents",
};

impl Verb {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        let client = session.client()?;
        match self {
            Self::Set(set) => print_rules(&mut session.out, &set.apply(&client).await?),
            Self::Revert(revert) => revert.run(session, &client).await,
            Self::Show { database } => {
                let request = proto::GetRevisionSettingsRequest { database };
                let settings = client.get_revision_settings(request).await?;
                if settings.trimming {
                    super::message("Existing histories are still being trimmed to these rules");
                }
                print_rules(&mut session.out, &settings.rules)
            }
            Self::Deleted { database, limit } => {
                let fetch = async |page_size, page_token| {
                    let request = proto::ListDeletedDocumentsRequest {
                        database: database.clone(),
                        page_size,
                        page_token,
                        stale_ok: false,
                    };
                    let page = client.list_deleted_documents(request).await?;
                    Ok((
                        page.documents.into_iter().map(deleted_row).collect(),
                        page.next_page_token,
                    ))
                };
                DELETED.print(&mut session.out, limit, fetch).await
            }
            Self::Delete(DocumentArgs { database, id }) => {
                session.confirm(Action::Delete, &format!("the history of document {id:?}"))?;
                let row = Row::new().with("id", id.as_str());
                let request =
                    proto::DeleteRevisionsRequest { database, id, request_id: String::new() };
                let deleted = client.delete_revisions(request).await?.deleted;
                session.out.one("id", &row.with("deleted_versions", deleted))
            }
        }
    }
}

impl Revert {
    async fn run(self, session: &mut Session, client: &Client) -> Result<()> {
        let Self { database, to, collection, follow } = self;
        let scope =
            collection.as_ref().map_or_else(String::new, |name| format!("collection {name:?} of "));
        session.confirm(Action::Revert, &format!("{scope}database {database:?} to {to}"))?;
        let request = proto::RevertDatabaseRequest {
            database: database.clone(),
            to_unix_ms: to.as_millisecond(),
            collection: collection.unwrap_or_default(),
            request_id: String::new(),
        };
        let id = client.revert_database(request).await?.operation_id;
        follow.run(session, client, &database, &id).await
    }
}

impl Set {
    /// Changes one rule and returns all of them.
    async fn apply(self, client: &Client) -> Result<Vec<proto::RevisionRule>> {
        let request = proto::GetRevisionSettingsRequest { database: self.database.clone() };
        let stored = client.get_revision_settings(request).await?;
        let collection = self.collection.unwrap_or_default();
        let mut rules = stored.rules.clone();
        rules.retain(|rule| rule.collection != collection);
        if !self.remove {
            rules.push(proto::RevisionRule {
                collection,
                disabled: self.off,
                versions_max: self.versions.unwrap_or_default(),
                age_max_seconds: self.age.unwrap_or_default(),
                purge_on_delete: self.purge_on_delete,
            });
        }
        rules.sort_by(|a, b| a.collection.cmp(&b.collection));
        // Skip the write if nothing changes. Otherwise a retry of an applied change would reuse its request ID with a
        // different etag.
        if rules != stored.rules {
            let request = proto::SetRevisionSettingsRequest {
                database: self.database,
                rules: rules.clone(),
                expected_etag: stored.etag,
                request_id: String::new(),
            };
            client.set_revision_settings(request).await?;
        }
        Ok(rules)
    }
}

fn print_rules(out: &mut Out, rules: &[proto::RevisionRule]) -> Result<()> {
    let is_table = matches!(out.format, Format::Table | Format::Wide);
    let row = |rule: &proto::RevisionRule| {
        let is_default = rule.collection.is_empty();
        Row::new()
            .with(
                "collection",
                if is_default && is_table { "(default)" } else { rule.collection.as_str() },
            )
            .with("enabled", !rule.disabled)
            .with("versions", (rule.versions_max > 0).then_some(rule.versions_max))
            .with("age", period(rule.age_max_seconds))
            .with("purge_on_delete", rule.purge_on_delete)
    };
    out.list(RULE_COLUMNS, "collection", &rules.iter().map(row).collect::<Vec<_>>())
}

fn deleted_row(document: proto::DeletedDocument) -> Row {
    Row::new()
        .with("id", document.id)
        .with("collection", document.collection)
        .with("versions", document.versions)
        .with("deleted", time(document.deleted_unix_ms))
}
