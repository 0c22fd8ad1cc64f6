//! `rookery doc put`, `patch` and `reserve-ids`.

use std::path::PathBuf;

use clap::Args;
use rookery_client::proto::document::v1::{self as proto, patch::Change, precondition::Condition};

use super::{DocumentArgs, by_query::Selection, input};
use crate::{
    CommandError, Result, Row, Session,
    output::Format,
    write_args::{ConditionArgs, DueTime, precondition, retry_error},
};

#[derive(Debug, Args)]
struct Metadata {
    /// Collection to store the document in; "" for no collection [default: unchanged]
    #[arg(long)]
    collection: Option<String>,
    /// Delete the document after a duration (30m) or at a time (2030-01-31T12:00:00Z)
    #[arg(long, value_name = "TIME")]
    expires: Option<DueTime>,
    /// Report the document in the change feed again after a duration or at a time
    #[arg(long, value_name = "TIME")]
    refresh: Option<DueTime>,
}

/// Arguments for `rookery doc put`.
#[derive(Debug, Args)]
pub(crate) struct Put {
    #[command(flatten)]
    document: DocumentArgs,
    /// JSON object [default: from --file or standard input]
    json: Option<String>,
    /// File containing the JSON object; `-` for stdin
    #[arg(short, long, conflicts_with = "json")]
    file: Option<PathBuf>,
    #[command(flatten)]
    metadata: Metadata,
    #[command(flatten)]
    condition: ConditionArgs,
}

impl Put {
    pub(super) fn reads_stdin(&self) -> bool {
        self.json.is_none() && self.file.as_ref().is_none_or(|file| file.as_os_str() == "-")
    }

    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        let Metadata { collection, expires, refresh } = self.metadata;
        let request = proto::PutDocumentRequest {
            database: self.document.database,
            id: self.document.id,
            collection,
            expires_unix_ms: put_expiry(expires).map_err(CommandError::usage)?,
            refresh_unix_ms: refresh.unwrap_or_default().unix_ms,
            json: input(self.json, self.file)?,
            precondition: precondition(self.condition.into_condition()),
            request_id: String::new(),
        };
        let times = [("--expires", expires), ("--refresh", refresh)];
        let response =
            session.client()?.put_document(request).await.map_err(|e| retry_error(e, &times))?;
        let position = response.position.unwrap_or_default();
        let row = Row::new()
            .with("id", response.id)
            .with("etag", response.etag)
            .with("index", position.index)
            .with("registry_revision", position.registry_revision);
        session.out.one("id", &row)
    }
}

/// Returns the expiry time of a put. Refuses `never`, because the collection's lifetime would still apply.
pub(super) fn put_expiry(expires: Option<DueTime>) -> std::result::Result<i64, &'static str> {
    match expires.map(|due| due.unix_ms) {
        Some(0) => Err(
            "a put cannot set the expiry to \"never\", because the lifetime of the collection would \
                        still apply; omit the expiry, or remove it with a patch",
        ),
        unix_ms => Ok(unix_ms.unwrap_or_default()),
    }
}

/// Arguments for `rookery doc patch`.
#[derive(Debug, Args)]
pub(crate) struct Patch {
    /// Database name
    database: String,
    /// Document ID; omit it with --where
    #[arg(required_unless_present = "query")]
    id: Option<String>,
    /// JSON Patch (an array) or merge patch (an object); omit it to change only the metadata
    #[arg(required_unless_present_any = ["file", "collection", "expires", "refresh", "query"], conflicts_with = "query")]
    patch: Option<String>,
    /// File containing the patch; `-` for stdin
    #[arg(short, long, conflicts_with = "patch")]
    file: Option<PathBuf>,
    /// Fail unless the document's current etag matches this value
    #[arg(long)]
    etag: Option<String>,
    /// JSON object to store, unpatched, if the document does not exist
    #[arg(long, value_name = "JSON", conflicts_with = "query")]
    if_missing: Option<String>,
    #[command(flatten)]
    selection: Selection,
    #[command(flatten)]
    metadata: Metadata,
}

impl Patch {
    pub(super) fn reads_stdin(&self) -> bool {
        self.file.as_ref().is_some_and(|file| file.as_os_str() == "-")
    }

    pub(super) async fn run(mut self, session: &mut Session) -> Result<()> {
        if self.selection.query.is_some() {
            // Without an ID, the patch is the second positional argument.
            self.patch = self.id.take();
        }
        if self.patch.is_some() && self.file.is_some() {
            return Err(CommandError::usage(
                "pass the patch as an argument or with --file, not both",
            ));
        }
        let Metadata { collection, expires, refresh } = self.metadata;
        let has_patch = self.patch.is_some() || self.file.is_some();
        let patch = proto::Patch {
            change: has_patch.then(|| input(self.patch, self.file)).transpose()?.map(change),
            if_missing: self.if_missing.unwrap_or_default().into_bytes(),
            collection,
            expires_unix_ms: expires.map(|due| due.unix_ms),
            refresh_unix_ms: refresh.map(|due| due.unix_ms),
        };
        if patch == proto::Patch::default() {
            return Err(CommandError::usage(
                "pass a patch, --file, --collection, --expires or --refresh",
            ));
        }
        let times = [("--expires", expires), ("--refresh", refresh)];
        let Some(id) = self.id else {
            return self
                .selection
                .patch(session, &self.database, patch, |e| patch_error(e, &times))
                .await;
        };
        self.selection.check_unused()?;
        let request = proto::PatchDocumentRequest {
            database: self.database,
            id: id.clone(),
            patch: Some(patch),
            precondition: precondition(self.etag.map(Condition::Etag)),
            request_id: String::new(),
        };
        let response =
            session.client()?.patch_document(request).await.map_err(|e| patch_error(e, &times))?;
        let row = Row::new()
            .with("id", id)
            .with("etag", response.etag)
            .with("changed", response.changed)
            .with("index", response.position.unwrap_or_default().index);
        session.out.one("id", &row)
    }
}

/// Names the invalid field, such as `json_patch[3].path`, because the server's message does not include it.
fn patch_error(error: rookery_client::Error, times: &[(&str, Option<DueTime>)]) -> CommandError {
    if let rookery_client::Error::Invalid(failure) = &error
        && let Some(violation) = failure.violations.first()
        && !failure.message.starts_with(&violation.field)
    {
        let field = violation.field.clone();
        return CommandError::from(error).context(&field);
    }
    retry_error(error, times)
}

/// Treats an array as a JSON Patch and anything else as a merge patch. The server validates both.
pub(super) fn change(patch: Vec<u8>) -> Change {
    if patch.trim_ascii_start().starts_with(b"[") {
        Change::JsonPatch(patch)
    } else {
        Change::MergePatch(patch)
    }
}

/// Arguments for `rookery doc reserve-ids`.
#[derive(Debug, Args)]
pub(crate) struct ReserveIds {
    /// Database name
    database: String,
    /// ID prefix that ends in a slash, such as orders/
    prefix: String,
    /// Number of IDs to reserve
    #[arg(long, default_value_t = 1)]
    count: u32,
}

impl ReserveIds {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        let Self { database, prefix, count } = self;
        let mut numbers = session.client()?.reserve_ids(&database, &prefix, count).await?;
        if session.out.format == Format::Name {
            return numbers.try_for_each(|number| session.out.line(&format!("{prefix}{number}")));
        }
        let row = Row::new()
            .with("prefix", prefix)
            .with("first", *numbers.start())
            .with("last", *numbers.end());
        session.out.one("prefix", &row)
    }
}
