//! Restoring an old version or a deleted document, and deleting a history.

use askama::Template;
use axum::extract::Query;
use rookery_proto::document::v1::{
    DeleteRevisionsRequest, DeletedDocument, ListDeletedDocumentsRequest,
    ListDeletedDocumentsResponse, Precondition, RevertDocumentRequest, Revision,
};
use serde::Deserialize;
use tonic::Status;

use super::{
    DocumentQuery, change,
    history::{self, Selection},
    pages::PageRequest,
    version,
};
use crate::{
    answer::{self, Answer, ErrorPage},
    confirm::Confirm,
    contract::Calls,
    form_body::FormBody,
    notice::{self, Notice},
    rights::Rights,
    visit::{Frame, Visit},
    words,
};

/// The form that restores a version or deletes the history.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct HistoryForm {
    db: String,
    id: String,
    /// The etag of the version to restore.
    version: String,
    /// The etag of the version to replace; empty if the document is deleted.
    etag: String,
    request_id: String,
}

/// `GET /studio/document/restore?db=&id=&version=`.
pub(super) async fn form(
    visit: Visit,
    Query(document): Query<DocumentQuery>,
    Query(selection): Query<Selection>,
) -> Answer {
    let Visit { calls, frame } = visit;
    let revision =
        find(&calls, &document, &selection.version).await.map_err(ErrorPage::on(&frame))?;
    let etag = version::current_etag(&calls, &document).await.map_err(ErrorPage::on(&frame))?;
    let rights = Rights::on(&calls, &frame, &document.db).await?;
    let time = words::moment(revision.modified_unix_ms);
    let effect = match etag.as_str() {
        "" => "The document will be recreated without its counters.",
        _ => {
            "The current version will be replaced. It stays in the history only if revisions are enabled for its collection."
        }
    };
    Ok(answer::page(&Confirm {
        above: document.breadcrumbs("/history"),
        title: format!("Restore {}", document.id),
        consequences: vec![
            format!("The content and collection from {time} UTC will be saved as a new version."),
            effect.to_owned(),
            "The expiry time of this version is restored, unless it has passed. The refresh time is cleared.".to_owned(),
        ],
        error: None,
        action: "/studio/document/restore",
        fields: document.fields(&frame, [("version", revision.etag), ("etag", etag)]),
        button: "Restore".to_owned(),
        is_destructive: false,
        why_not: rights.why_not("revert-revisions").map(str::to_owned),
        back: document.path("/history"),
        frame,
    }))
}

/// Returns the version with this etag, or the newest old version if the etag is empty.
async fn find(calls: &Calls, document: &DocumentQuery, etag: &str) -> Result<Revision, Status> {
    if !etag.is_empty() {
        return history::load(calls, document, etag).await;
    }
    let revisions = history::list(calls, document, "").await?.revisions;
    let newest = revisions.into_iter().find(|it| !it.deleted && !it.current);
    newest.ok_or_else(|| Status::not_found("This document has no old versions to restore."))
}

/// `POST /studio/document/restore`.
pub(super) async fn submit(visit: Visit, FormBody(form): FormBody<HistoryForm>) -> Answer {
    let request = RevertDocumentRequest {
        database: form.db.clone(),
        id: form.id.clone(),
        etag: form.version,
        precondition: Some(Precondition { condition: Some(change::condition(&form.etag)) }),
        request_id: form.request_id.clone(),
    };
    let result = visit.calls.revisions().revert_document(request).await;
    let explain = |status| match change::is_conflict(&status) {
        true => Status::aborted(
            "Someone else changed this document in the meantime. Review its history and try again.",
        ),
        false => status,
    };
    result.map_err(explain).map_err(ErrorPage::of_form(&visit.frame, &form.request_id))?;
    Ok(notice::done(&super::path(&form.db, &form.id), Notice::DocumentRestored, &form.id))
}

/// `GET /studio/document/history/delete?db=&id=`.
pub(super) async fn delete_history_form(
    visit: Visit,
    Query(document): Query<DocumentQuery>,
) -> Answer {
    let Visit { calls, frame } = visit;
    let list = history::list(&calls, &document, "").await.map_err(ErrorPage::on(&frame))?;
    let rights = Rights::on(&calls, &frame, &document.db).await?;
    let effect = match list.revisions.iter().any(|it| it.current) {
        true => "The current version is kept.",
        false => "The deleted document can then no longer be restored.",
    };
    Ok(answer::page(&Confirm {
        above: document.breadcrumbs("/history"),
        title: format!("Delete the history of {}", document.id),
        consequences: vec![
            "All old versions will be deleted. This cannot be undone.".to_owned(),
            effect.to_owned(),
        ],
        error: None,
        action: "/studio/document/history/delete",
        fields: document.fields(&frame, []),
        button: "Delete history".to_owned(),
        is_destructive: true,
        why_not: rights.why_not("delete-revisions").map(str::to_owned),
        back: document.path("/history"),
        frame,
    }))
}

/// `POST /studio/document/history/delete`.
pub(super) async fn delete_history(visit: Visit, FormBody(form): FormBody<HistoryForm>) -> Answer {
    let document = DocumentQuery { db: form.db, id: form.id };
    let request = DeleteRevisionsRequest {
        database: document.db.clone(),
        id: document.id.clone(),
        request_id: form.request_id.clone(),
    };
    let result = visit.calls.revisions().delete_revisions(request).await;
    result.map_err(ErrorPage::of_form(&visit.frame, &form.request_id))?;
    let path = match version::current_etag(&visit.calls, &document).await.as_deref() {
        Ok("") => deleted_path(&document.db, ""),
        _ => document.path("/history"),
    };
    Ok(notice::done(&path, Notice::HistoryDeleted, &document.id))
}

#[derive(Template)]
#[template(path = "documents/deleted.html")]
struct Deleted {
    frame: Frame,
    rights: Rights,
    query: PageRequest,
    list: ListDeletedDocumentsResponse,
}

impl Deleted {
    fn document_query(&self, document: &DeletedDocument) -> DocumentQuery {
        DocumentQuery { db: self.query.db.clone(), id: document.id.clone() }
    }

    fn time(&self, document: &DeletedDocument) -> String {
        words::date(document.deleted_unix_ms)
    }

    fn page(&self, token: &str) -> String {
        deleted_path(&self.query.db, token)
    }
}

/// `GET /studio/documents/deleted?db=`.
pub(super) async fn deleted(visit: Visit, Query(query): Query<PageRequest>) -> Answer {
    let Visit { calls, frame } = visit;
    let request = ListDeletedDocumentsRequest {
        database: query.db.clone(),
        page_token: query.page.clone(),
        ..Default::default()
    };
    let list = calls.revisions().list_deleted_documents(request).await;
    let list = list.map_err(ErrorPage::on(&frame))?.into_inner();
    let rights = Rights::on(&calls, &frame, &query.db).await?;
    Ok(answer::page(&Deleted { frame, rights, query, list }))
}

/// Returns the path of a page of deleted documents.
pub(super) fn deleted_path(database: &str, page: &str) -> String {
    format!("/studio/documents/deleted{}", words::query(&[("db", database), ("page", page)]))
}
