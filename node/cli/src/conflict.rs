//! `rookery conflict`: conflicts between versions from different databases, and the rules that resolve them.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use rookery_base::limits;
use rookery_client::proto::document::v1::{
    self as proto, ConflictStrategy, conflict_resolution::Choice,
};
use serde_json::{Value, json};

use super::{
    Column, Result, Row, Session,
    certificate_ref::CertificateRef,
    doc,
    listing::{Limit, Listing},
    output::{column, time, wide},
};

#[derive(Debug, Subcommand)]
pub(super) enum Verb {
    /// List the documents that have losing versions
    List {
        /// Database name
        database: String,
        /// List only the conflicts that need a manual resolution
        #[arg(long)]
        open: bool,
        #[command(flatten)]
        limit: Limit,
    },
    /// Show the current version and the losing versions of a document
    Show {
        /// Database name
        database: String,
        /// Document ID
        id: String,
    },
    /// Choose the content of a document, and discard its losing versions
    Resolve(Resolve),
    /// Set the rule that resolves conflicts, or show the rules and the database's source ID
    Rule(Rule),
    /// Allow a certificate to send the changes of another database
    AcceptSource {
        /// Database name
        database: String,
        /// Source ID of the other database
        source: String,
        /// Certificate thumbprint; Operators can also use a name
        thumbprint: CertificateRef,
        /// Withdraw the permission instead
        #[arg(long)]
        revoke: bool,
    },
}

#[derive(Debug, Args)]
#[command(group(clap::ArgGroup::new("choice").required(true)))]
pub(super) struct Resolve {
    /// Database name
    database: String,
    /// Document ID
    id: String,
    /// Keep the version with this number; 0 is the current version
    #[arg(long, value_name = "NUMBER", group = "choice")]
    keep: Option<u64>,
    /// Store the JSON from this file; - reads standard input
    #[arg(long, group = "choice")]
    file: Option<PathBuf>,
    /// Delete the document
    #[arg(long, group = "choice")]
    delete: bool,
    /// Fail unless the conflict still has this etag (see `conflict show -o wide`)
    #[arg(long)]
    etag: Option<String>,
}

#[derive(Debug, Args)]
pub(super) struct Rule {
    /// Database name
    database: String,
    /// New strategy; omit it to show the rules
    #[arg(value_enum)]
    strategy: Option<Strategy>,
    /// Set the rule of this collection instead of the default rule
    #[arg(long, requires = "strategy")]
    collection: Option<String>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Strategy {
    /// Keep the version that was modified last
    Latest,
    /// Join the members of both versions
    Merge,
    /// Keep the later version, and leave the conflict open
    Manual,
    /// Remove the rule
    Unset,
}

const LISTING: Listing = Listing {
    columns: &[column("id"), column("open"), column("losing_versions"), column("detected")],
    name: "id",
    noun: "conflicts",
};
const VERSION_COLUMNS: &[Column] = &[
    column("number"),
    column("current"),
    column("modified"),
    column("deleted"),
    wide("collection"),
    wide("expires"),
    wide("vector"),
    wide("etag"),
    column("document"),
];

impl Verb {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        match self {
            Self::List { database, open, limit } => list(session, database, open, limit).await,
            Self::Show { database, id } => show(session, database, id).await,
            Self::Resolve(resolve) => resolve.run(session).await,
            Self::Rule(rule) => rule.run(session).await,
            Self::AcceptSource { database, source, thumbprint, revoke } => {
                let client = session.client()?;
                let request = proto::AcceptSourceRequest {
                    database,
                    source: source.clone(),
                    thumbprint: thumbprint.resolve(&client).await?.to_string(),
                    revoke,
                    request_id: String::new(),
                };
                let thumbprints = client.accept_source(request).await?.thumbprints;
                let row = Row::new().with("source", source).with("thumbprints", thumbprints);
                session.out.one("source", &row)
            }
        }
    }
}

async fn list(
    session: &mut Session,
    database: String,
    open_only: bool,
    limit: Limit,
) -> Result<()> {
    let client = session.client()?;
    let request = proto::ListConflictsRequest { database, open_only, ..Default::default() };
    let fetch = async |page_size, page_token| {
        let request = proto::ListConflictsRequest { page_size, page_token, ..request.clone() };
        let page = client.list_conflicts(request).await?;
        let rows = page.conflicts.into_iter().map(|conflict| {
            Row::new()
                .with("id", conflict.id)
                .with("open", conflict.open)
                .with("losing_versions", conflict.kept_versions)
                .with("detected", time(conflict.detected_unix_ms))
        });
        Ok((rows.collect(), page.next_page_token))
    };
    LISTING.print(&mut session.out, limit, fetch).await
}

async fn show(session: &mut Session, database: String, id: String) -> Result<()> {
    let client = session.client()?;
    let request = proto::GetConflictRequest { database, id, ..Default::default() };
    let conflict = client.get_conflict(request.clone()).await?;
    let mut rows = Vec::new();
    for mut item in conflict.versions {
        if item.json_omitted {
            let request =
                proto::GetConflictRequest { number: Some(item.number), ..request.clone() };
            item = client.get_conflict(request).await?.versions.pop().unwrap_or(item);
        }
        let version = item.version.unwrap_or_default();
        let row = Row::new()
            .with("number", item.number)
            .with("current", item.number == 0)
            .with("collection", version.collection.as_str())
            .with("expires", time(item.expires_unix_ms))
            .with("etag", conflict.etag.as_str());
        rows.push(with_version(row, &version));
    }
    session.out.list(VERSION_COLUMNS, "number", &rows)
}

/// Adds the time, the vector and the content of a version to a row.
pub(super) fn with_version(row: Row, version: &proto::ForeignVersion) -> Row {
    let parts =
        version.vector.iter().map(|part| json!({ "source": part.source, "index": part.index }));
    let row = row
        .with("deleted", version.deleted)
        .with("modified", time(version.modified_unix_ms))
        .with("vector", parts.collect::<Value>());
    if version.deleted { row } else { row.with_json("document", &version.json) }
}

impl Resolve {
    async fn run(self, session: &mut Session) -> Result<()> {
        let choice = match (self.keep, &self.file) {
            (Some(number), _) => Choice::Keep(number),
            (None, Some(path)) => Choice::Json(doc::read(path, limits::DOCUMENT_BYTES_MAX)?),
            (None, None) => Choice::Delete(self.delete),
        };
        let request = proto::ResolveConflictRequest {
            database: self.database,
            id: self.id.clone(),
            resolution: Some(proto::ConflictResolution { choice: Some(choice) }),
            expected_etag: self.etag.unwrap_or_default(),
            request_id: String::new(),
        };
        let etag = session.client()?.resolve_conflict(request).await?.etag;
        let row =
            Row::new().with("id", self.id).with("deleted", etag.is_empty()).with("etag", etag);
        session.out.one("id", &row)
    }
}

impl Rule {
    async fn run(self, session: &mut Session) -> Result<()> {
        let client = session.client()?;
        let request = proto::GetConflictRulesRequest { database: self.database.clone() };
        let stored = client.get_conflict_rules(request).await?;
        let mut rules = stored.rules.clone();
        if let Some(strategy) = self.strategy {
            let collection = self.collection.unwrap_or_default();
            rules.retain(|rule| rule.collection != collection);
            rules.extend(strategy.rule(collection));
            rules.sort_by(|a, b| a.collection.cmp(&b.collection));
        }
        // Skip the write if nothing changes. Otherwise a retry would reuse its request ID with a different etag.
        if rules != stored.rules {
            let request = proto::SetConflictRulesRequest {
                database: self.database.clone(),
                rules: rules.clone(),
                expected_etag: stored.etag,
                request_id: String::new(),
            };
            client.set_conflict_rules(request).await?;
        }
        let name = |rule: &proto::ConflictRule| format!("{:?}", rule.strategy()).to_lowercase();
        let mut collections: serde_json::Map<String, Value> =
            rules.iter().map(|rule| (rule.collection.clone(), name(rule).into())).collect();
        let row = Row::new()
            .with("database", self.database)
            .with("source", stored.source)
            .with("default", collections.remove("").unwrap_or_else(|| "latest".into()))
            .with("collections", collections);
        session.out.one("source", &row)
    }
}

impl Strategy {
    fn rule(self, collection: String) -> Option<proto::ConflictRule> {
        let strategy = match self {
            Self::Latest => ConflictStrategy::Latest,
            Self::Merge => ConflictStrategy::Merge,
            Self::Manual => ConflictStrategy::Manual,
            Self::Unset => return None,
        };
        Some(proto::ConflictRule { collection, strategy: strategy.into() })
    }
}
