//! `rookery doc watch`: prints the change feed.

use clap::Args;
use rookery_client::{ChangeFeed, proto::document::v1 as proto};

use crate::{
    CommandError, Result, Row, Session, conflict,
    output::{Format, time},
};

/// Arguments for `rookery doc watch`.
#[derive(Debug, Args)]
pub(crate) struct Watch {
    /// Database name
    database: String,
    /// Filter by collection
    #[arg(long)]
    collection: Option<String>,
    /// Filter by ID prefix
    #[arg(long)]
    prefix: Option<String>,
    /// Resume after this cursor or document etag [default: start now]
    #[arg(long, value_name = "CURSOR", conflicts_with = "from_start")]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    after: Option<String>,
    /// Report all existing documents first
    #[arg(long)]
    from_start: bool,
    /// Include document contents
    #[arg(long)]
    documents: bool,
    /// Include contents, modification times and version vectors, as another database needs them for a merge
    #[arg(long, conflicts_with = "documents")]
    versions: bool,
    /// Exit after catching up
    #[arg(long)]
    until_current: bool,
}

impl Watch {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        let mut feed = session.client()?.watch_changes(proto::WatchChangesRequest {
            database: self.database,
            after: self.after.unwrap_or_default(),
            from_start: self.from_start,
            collection: self.collection.unwrap_or_default(),
            prefix: self.prefix.unwrap_or_default(),
            with_documents: self.documents,
            with_versions: self.versions,
            until_current: self.until_current,
        });
        let mut last_current = String::new();
        while let Some(message) = next(&mut feed).await? {
            for change in message.changes {
                session.out.event("id", &row(change))?;
            }
            if message.current
                && message.cursor != last_current
                && session.out.format != Format::Name
            {
                last_current = message.cursor;
                let row = Row::new().with("kind", "current").with("cursor", last_current.as_str());
                session.out.event("cursor", &row)?;
            }
        }
        Ok(())
    }
}

/// Returns the next message, and reports an interruption of the feed on standard error.
async fn next(feed: &mut ChangeFeed) -> Result<Option<proto::WatchChangesResponse>> {
    let mut was_interrupted = false;
    let on_interruption = |error: &rookery_client::Error| {
        if !std::mem::replace(&mut was_interrupted, true) {
            crate::message(&format!("Reconnecting, because the feed was interrupted: {error}"));
        }
    };
    let next = feed.next_with(on_interruption).await.map_err(|e| resume_error(e, feed.cursor()))?;
    if was_interrupted {
        crate::message("Reconnected");
    }
    Ok(next)
}

fn resume_error(error: rookery_client::Error, cursor: Option<&str>) -> CommandError {
    use rookery_client::Error::{Timeout, Unavailable};
    match cursor.filter(|_| matches!(error, Timeout(_) | Unavailable(_))) {
        Some(cursor) => CommandError::from(error).hint(&format!("Resume with --after {cursor}")),
        None => error.into(),
    }
}

fn row(change: proto::Change) -> Row {
    let kind = match change.kind() {
        proto::ChangeKind::Put => "put",
        proto::ChangeKind::Deleted => "deleted",
        proto::ChangeKind::LeftCollection => "left-collection",
        proto::ChangeKind::Unspecified => "",
    };
    let row = Row::new()
        .with("kind", kind)
        .with("id", change.id)
        .with("collection", change.collection)
        .with("etag", change.etag)
        .with("cursor", change.cursor);
    if let Some(version) = &change.version {
        return conflict::with_version(row, version);
    }
    match change.document {
        Some(document) => row
            .with("@expires", time(document.expires_unix_ms))
            .with("@refresh", time(document.refresh_unix_ms))
            .with_json("document", &document.json),
        None => row,
    }
}
