//! `rookery doc`: reads and writes documents, one at a time or in bulk. JSON is passed through byte for byte.

mod batch;
mod bulk;
mod by_query;
mod history;
mod query;
mod watch;
mod write;

use std::{
    fs::File,
    io::{BufRead, BufReader, Read as _},
    path::{Path, PathBuf},
};

use clap::{Args, Subcommand};
use rookery_base::limits;
use rookery_client::proto::document::v1::{self as proto, precondition::Condition};

pub(super) use self::{
    bulk::interrupted,
    query::{explain, print_next_page},
};
use super::{
    Column, CommandError, Result, Row, Session,
    listing::{Limit, Listing},
    output::{column, time, wide},
    write_args::precondition,
};

#[derive(Debug, Subcommand)]
pub(super) enum Verb {
    /// Show a document, or several documents from one snapshot
    Get(Get),
    /// Store a document; if the ID ends in a slash, a sequence number is appended
    Put(write::Put),
    /// Change part of a document or its metadata, or of all documents that match a query
    ///
    /// The document keeps its expiry and refresh times unless you set new ones. Use "never" to remove them.
    Patch(write::Patch),
    /// Delete a document, or all documents that match a query
    Delete {
        /// Database name
        database: String,
        /// Document ID
        #[arg(required_unless_present = "query", conflicts_with = "query")]
        id: Option<String>,
        #[command(flatten)]
        selection: by_query::Selection,
        /// Fail unless the document's current etag matches this value
        #[arg(long)]
        etag: Option<String>,
    },
    /// List documents, sorted by ID
    List {
        /// Database name
        database: String,
        /// Filter by ID prefix
        #[arg(long, default_value = "", conflicts_with = "collection")]
        prefix: String,
        /// Filter by collection
        #[arg(long, default_value = "")]
        collection: String,
        #[command(flatten)]
        limit: Limit,
        /// Omit document contents
        #[arg(long)]
        ids_only: bool,
        /// Allow a stale read from the connected node
        #[arg(long)]
        stale: bool,
    },
    /// Find, sort and group documents with a query
    ///
    /// from COLLECTION [where CONDITION] [group by FIELDS] [order by FIELD [desc]] [select FIELDS] [include FIELDS]
    /// [limit N]
    ///
    /// Put the query in single quotes, so that the shell does not expand its $parameters. Tables shorten long values;
    /// use -o wide to see them in full.
    Query(query::Query),
    /// Import documents from a JSON Lines file, as written by `doc list -o jsonl`
    Bulk(bulk::Bulk),
    /// Apply the writes in a JSON Lines file atomically
    Batch(batch::Batch),
    /// Reserve numbers for document IDs
    ReserveIds(write::ReserveIds),
    /// Follow the changes of a database, one JSON object per line
    Watch(watch::Watch),
    /// List the versions of a document, newest first
    Revisions(DocumentArgs),
    /// Show the JSON Patch that turns one version of a document into another
    Diff {
        #[command(flatten)]
        document: DocumentArgs,
        /// Etag of the old version
        old: String,
        /// Etag of the new version
        new: String,
    },
    /// Restore an old version of a document, even if the document was deleted
    Revert {
        #[command(flatten)]
        document: DocumentArgs,
        /// Etag of the version to restore
        etag: String,
    },
}

#[derive(Debug, Args)]
pub(super) struct DocumentArgs {
    /// Database name
    pub(super) database: String,
    /// Document ID
    pub(super) id: String,
}

/// Arguments for `rookery doc get`.
#[derive(Debug, Args)]
pub(super) struct Get {
    #[command(flatten)]
    document: DocumentArgs,
    /// Additional document IDs; with several IDs, missing documents are skipped
    #[arg(value_name = "ID")]
    more_ids: Vec<String>,
    /// Show the version that had this etag
    #[arg(long, value_name = "ETAG", conflicts_with = "more_ids")]
    revision: Option<String>,
    /// Allow a stale read from the connected node
    #[arg(long)]
    stale: bool,
}

const LISTING: Listing = Listing { columns: COLUMNS, name: "id", noun: "documents" };
const COLUMNS: &[Column] = &[
    column("id"),
    column("collection"),
    column("modified"),
    wide("etag"),
    wide("revision"),
    wide("@expires"),
    wide("document"),
];

impl Verb {
    /// Returns whether this is a put or a patch that reads standard input.
    pub(super) fn reads_json_from_stdin(&self) -> bool {
        matches!(self, Self::Put(put) if put.reads_stdin())
            || matches!(self, Self::Patch(patch) if patch.reads_stdin())
    }

    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        match self {
            Self::Get(get) => get.run(session).await,
            Self::Put(put) => put.run(session).await,
            Self::Patch(patch) => patch.run(session).await,
            Self::Delete { database, id: Some(id), selection, etag } => {
                selection.check_unused()?;
                delete(session, DocumentArgs { database, id }, etag).await
            }
            Self::Delete { database, id: None, selection, .. } => {
                selection.delete(session, &database).await
            }
            Self::List { database, prefix, collection, limit, ids_only, stale } => {
                let request = proto::ListDocumentsRequest {
                    database,
                    prefix,
                    collection,
                    stale_ok: stale,
                    ids_only,
                    ..Default::default()
                };
                list(session, request, limit).await
            }
            Self::Query(query) => query.run(session).await,
            Self::Bulk(bulk) => bulk.run(session).await,
            Self::Batch(batch) => batch.run(session).await,
            Self::ReserveIds(reserve) => reserve.run(session).await,
            Self::Watch(watch) => watch.run(session).await,
            Self::Revisions(document) => history::list(session, document).await,
            Self::Diff { document, old, new } => history::diff(session, document, old, new).await,
            Self::Revert { document, etag } => history::revert(session, document, &etag).await,
        }
    }
}

impl Get {
    async fn run(self, session: &mut Session) -> Result<()> {
        let (DocumentArgs { database, id }, stale_ok) = (self.document, self.stale);
        if let Some(etag) = self.revision {
            let request = proto::GetRevisionRequest { database, id, etag, stale_ok };
            return history::get(session, request).await;
        }
        if !self.more_ids.is_empty() {
            let ids = std::iter::once(id).chain(self.more_ids).collect();
            return get_many(session, proto::GetDocumentsRequest { database, ids, stale_ok }).await;
        }
        let request = proto::GetDocumentRequest { database, id: id.clone(), stale_ok };
        let Some(document) = session.client()?.get_document(request).await?.document else {
            return Err(CommandError::not_found(format!("document {id:?} not found")));
        };
        session.out.content("id", &row(&document, true), &document.json)
    }
}

async fn get_many(session: &mut Session, request: proto::GetDocumentsRequest) -> Result<()> {
    let documents = session.client()?.get_documents(request).await?.documents;
    let rows: Vec<Row> = documents.iter().map(|document| row(document, true)).collect();
    let columns =
        [column("id"), wide("collection"), wide("modified"), wide("etag"), column("document")];
    session.out.list(&columns, "id", &rows)
}

async fn delete(session: &mut Session, document: DocumentArgs, etag: Option<String>) -> Result<()> {
    let request = proto::DeleteDocumentRequest {
        database: document.database,
        id: document.id.clone(),
        precondition: precondition(etag.map(Condition::Etag)),
        request_id: String::new(),
    };
    let response = session.client()?.delete_document(request).await?;
    let row = Row::new()
        .with("id", document.id)
        .with("deleted", response.deleted)
        .with("index", response.position.unwrap_or_default().index);
    session.out.one("id", &row)
}

async fn list(
    session: &mut Session,
    request: proto::ListDocumentsRequest,
    limit: Limit,
) -> Result<()> {
    let client = session.client()?;
    let with_json = !request.ids_only;
    let fetch = async |page_size, page_token| {
        let request = proto::ListDocumentsRequest { page_size, page_token, ..request.clone() };
        let page = client.list_documents(request).await?;
        let rows = page.documents.iter().map(|document| row(document, with_json)).collect();
        Ok((rows, page.next_page_token))
    };
    LISTING.print(&mut session.out, limit, fetch).await
}

pub(super) fn row(document: &proto::Document, with_json: bool) -> Row {
    let row = Row::new()
        .with("id", document.id.clone())
        .with("collection", document.collection.clone())
        .with("etag", document.etag.clone())
        .with("revision", document.revision)
        .with("modified", time(document.modified_unix_ms))
        .with("created", time(document.created_unix_ms))
        .with("@expires", time(document.expires_unix_ms))
        .with("@refresh", time(document.refresh_unix_ms));
    let row = super::attachment::with_attachments(row, &document.attachments);
    let row = if document.conflicted { row.with("conflicted", true) } else { row };
    if with_json { row.with_json("document", &document.json) } else { row }
}

fn input(json: Option<String>, file: Option<PathBuf>) -> Result<Vec<u8>> {
    if let Some(json) = json {
        return Ok(json.into_bytes());
    }
    read(file.as_deref().unwrap_or(Path::new("-")), limits::DOCUMENT_BYTES_MAX)
}

pub(super) fn read(path: &Path, bytes_max: usize) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    open(path)?
        .take(bytes_max as u64 + 1)
        .read_to_end(&mut bytes)
        .map_err(|e| CommandError::file(path, &e))?;
    if bytes.len() > bytes_max {
        return Err(CommandError::usage(format!("the input is larger than {bytes_max} bytes")));
    }
    Ok(bytes)
}

fn open(path: &Path) -> Result<Box<dyn BufRead + Send>> {
    if path == Path::new("-") {
        return Ok(Box::new(BufReader::new(std::io::stdin())));
    }
    let file = File::open(path).map_err(|e| CommandError::file(path, &e))?;
    Ok(Box::new(BufReader::with_capacity(256 * 1024, file)))
}

/// Describes a JSON error with its position in the file. The parser sees one line at a time, so it always reports line 1.
fn json_error(line: u64, error: &serde_json::Error) -> String {
    let text = error.to_string();
    let problem = text.rsplit_once(" at line ").map_or(text.as_str(), |(problem, _)| problem);
    format!("line {line}, column {}: {problem}", error.column())
}
