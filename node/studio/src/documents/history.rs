//! The versions of a document, and the differences between two of them.

use askama::Template;
use axum::extract::Query;
use rookery_proto::document::v1::{
    GetRevisionRequest, ListRevisionsRequest, ListRevisionsResponse, Revision,
};
use serde::Deserialize;
use tonic::Status;

use super::{DocumentQuery, diff::Diff, layout, show};
use crate::{
    answer::{self, Answer, ErrorPage},
    contract::Calls,
    invisible_characters::{self, Piece},
    limits,
    rights::Rights,
    visit::{Frame, Visit},
    words,
};

/// Versions per page.
const PAGE_SIZE: u32 = 20;

/// Selects a page of the history and the versions to compare.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Selection {
    /// The etag of the version; empty for the newest one on the page.
    pub version: String,
    /// The etag of the version to compare with; empty for the previous one.
    base: String,
    page: String,
}

#[derive(Template)]
#[template(path = "documents/history.html")]
struct History {
    frame: Frame,
    rights: Rights,
    document: DocumentQuery,
    page: String,
    list: ListRevisionsResponse,
    comparison: Option<Comparison>,
}

struct Comparison {
    version: Revision,
    /// The version to compare with, or `Revision::default()` if there is no earlier version.
    base: Revision,
    /// The versions that the user can choose to compare with.
    choices: Vec<Revision>,
    /// `None` if a version is too large.
    diff: Option<Diff>,
}

/// `GET /studio/document/history?db=&id=`.
pub(super) async fn page(
    visit: Visit,
    Query(document): Query<DocumentQuery>,
    Query(selection): Query<Selection>,
) -> Answer {
    let Visit { calls, frame } = visit;
    let list = list(&calls, &document, &selection.page).await.map_err(ErrorPage::on(&frame))?;
    let comparison = compare(&calls, &document, &selection, &list).await;
    let comparison = comparison.map_err(ErrorPage::on(&frame))?;
    let rights = Rights::on(&calls, &frame, &document.db).await?;
    Ok(answer::page(&History { frame, rights, document, page: selection.page, list, comparison }))
}

/// `GET /studio/document/history/download?db=&id=&version=`.
pub(super) async fn download(
    visit: Visit,
    Query(document): Query<DocumentQuery>,
    Query(selection): Query<Selection>,
) -> Answer {
    let revision = load(&visit.calls, &document, &selection.version).await;
    Ok(show::json_file(revision.map_err(ErrorPage::on(&visit.frame))?.json))
}

/// Loads a page of the history, newest first.
pub(super) async fn list(
    calls: &Calls,
    document: &DocumentQuery,
    page_token: &str,
) -> Result<ListRevisionsResponse, Status> {
    let request = ListRevisionsRequest {
        database: document.db.clone(),
        id: document.id.clone(),
        page_size: PAGE_SIZE,
        page_token: page_token.to_owned(),
        stale_ok: false,
    };
    Ok(calls.revisions().list_revisions(request).await?.into_inner())
}

/// Loads one version with its content.
pub(super) async fn load(
    calls: &Calls,
    document: &DocumentQuery,
    etag: &str,
) -> Result<Revision, Status> {
    let request = GetRevisionRequest {
        database: document.db.clone(),
        id: document.id.clone(),
        etag: etag.to_owned(),
        stale_ok: false,
    };
    Ok(calls.revisions().get_revision(request).await?.into_inner().revision.unwrap_or_default())
}

/// Compares the selected versions. Returns `None` if the history has only deletions.
async fn compare(
    calls: &Calls,
    document: &DocumentQuery,
    selection: &Selection,
    page: &ListRevisionsResponse,
) -> Result<Option<Comparison>, Status> {
    let mut choices = page.revisions.clone();
    // The predecessor of the last row is on the next page, and the current version is on the first.
    if !page.next_page_token.is_empty() {
        choices.extend(list(calls, document, &page.next_page_token).await?.revisions);
    }
    choices.retain(|it| !it.deleted);
    let or = |etag: &str, default: Option<&Revision>| match etag {
        "" => default.map(|it| it.etag.clone()),
        etag => Some(etag.to_owned()),
    };
    let Some(etag) = or(&selection.version, choices.first()) else { return Ok(None) };
    let version = load(calls, document, &etag).await?;
    let base = match or(&selection.base, choices.iter().skip_while(|it| it.etag != etag).nth(1)) {
        Some(base) => load(calls, document, &base).await?,
        None => Revision::default(),
    };
    if !selection.page.is_empty() {
        let newest = list(calls, document, "").await?.revisions;
        choices.splice(..0, newest.into_iter().filter(|it| it.current));
    }
    choices.retain(|it| it.etag != etag);
    let diff = text(&base).zip(text(&version)).map(|(old, new)| Diff::between(&old, &new));
    Ok(Some(Comparison { version, base, choices, diff }))
}

/// Pretty-prints a version, so that whitespace does not count as a difference. Returns `None` if it is too large.
fn text(revision: &Revision) -> Option<String> {
    match revision.json.len() {
        0 => Some(String::new()),
        1..=limits::STUDIO_EDITED_BYTES_MAX => {
            let json = String::from_utf8_lossy(&revision.json);
            layout::spread(&json, limits::STUDIO_FORMATTED_BYTES_MAX)
        }
        _ => None,
    }
}

impl Comparison {
    fn content(&self) -> Option<Vec<Piece>> {
        let text = text(&self.version)?;
        Some(invisible_characters::pieces(&text, limits::STUDIO_DIFF_CHARS_MAX))
    }
}

impl History {
    fn is_deleted(&self) -> bool {
        self.page.is_empty() && !self.list.revisions.iter().any(|it| it.current)
    }

    fn has_old_versions(&self) -> bool {
        self.list.revisions.iter().any(|it| !it.current)
    }

    fn is_selected(&self, revision: &Revision) -> bool {
        self.comparison.as_ref().is_some_and(|it| it.version.etag == revision.etag)
    }

    fn link(&self, suffix: &str, revision: &Revision) -> String {
        self.document.path_with(suffix, &[("version", &revision.etag), ("page", &self.page)])
    }

    fn older(&self) -> String {
        self.document.path_with("/history", &[("page", &self.list.next_page_token)])
    }

    fn time(&self, revision: &Revision) -> String {
        words::moment(revision.modified_unix_ms)
    }

    fn size(&self, revision: &Revision) -> String {
        words::bytes(revision.bytes)
    }

    fn author(&self, revision: &Revision) -> String {
        match revision.author.as_str() {
            author if author == self.frame.who().thumbprint => "you".to_owned(),
            author => words::short(author).to_owned(),
        }
    }
}
