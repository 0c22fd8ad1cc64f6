//! `rookery doc revisions`, `diff`, `revert` and `get --revision`: the history of one document.

use rookery_client::proto::document::v1 as proto;

use super::DocumentArgs;
use crate::{
    Column, CommandError, Result, Row, Session,
    attachment::with_attachments,
    output::{column, time, wide},
};

const COLUMNS: &[Column] = &[
    column("etag"),
    column("modified"),
    column("current"),
    column("deleted"),
    column("bytes"),
    wide("collection"),
    wide("author"),
];

pub(super) async fn list(session: &mut Session, document: DocumentArgs) -> Result<()> {
    let revisions = session.client()?.revisions(&document.database, &document.id).await?;
    session.out.list(COLUMNS, "etag", &revisions.iter().map(row).collect::<Vec<_>>())
}

pub(super) async fn get(session: &mut Session, request: proto::GetRevisionRequest) -> Result<()> {
    let revision = session.client()?.get_revision(request).await?.revision.unwrap_or_default();
    if revision.deleted {
        return Err(CommandError::not_found(
            "this revision marks a deletion and has no content; choose an earlier one",
        ));
    }
    let row = row(&revision).with_json("document", &revision.json);
    session.out.content("etag", &row, &revision.json)
}

pub(super) async fn diff(
    session: &mut Session,
    document: DocumentArgs,
    old_etag: String,
    new_etag: String,
) -> Result<()> {
    let DocumentArgs { database, id } = document;
    let row = Row::new()
        .with("id", id.as_str())
        .with("old", old_etag.as_str())
        .with("new", new_etag.as_str());
    let request = proto::DiffRevisionsRequest { database, id, old_etag, new_etag, stale_ok: false };
    let patch = session.client()?.diff_revisions(request).await?.json_patch;
    session.out.content("id", &row.with_json("patch", &patch), &patch)
}

pub(super) async fn revert(
    session: &mut Session,
    document: DocumentArgs,
    etag: &str,
) -> Result<()> {
    let response = session.client()?.revert(&document.database, &document.id, etag).await?;
    let row = Row::new()
        .with("id", document.id)
        .with("etag", response.etag)
        .with("changed", response.changed)
        .with("index", response.position.unwrap_or_default().index);
    session.out.one("id", &row)
}

fn row(revision: &proto::Revision) -> Row {
    let row = Row::new()
        .with("etag", revision.etag.as_str())
        .with("collection", revision.collection.as_str())
        .with("modified", time(revision.modified_unix_ms))
        .with("author", revision.author.as_str())
        .with("current", revision.current)
        .with("deleted", revision.deleted)
        .with("bytes", revision.bytes);
    with_attachments(row, &revision.attachments)
}
