//! The current etag of a document. An open editor polls it to detect changes by others.

use axum::{
    extract::{FromRequestParts as _, Query, State},
    http::request::Parts,
    response::{IntoResponse as _, Response},
};
use rookery_proto::document::v1::ListDocumentsRequest;
use tonic::Status;

use super::DocumentQuery;
use crate::{
    answer::ErrorPage,
    contract::{Calls, Contract},
    visit::Visit,
};

/// `GET /studio/document/version?db=&id=`. Makes a single call; the page layout is loaded only for an error.
pub(super) async fn poll(
    State(contract): State<Contract>,
    Query(document): Query<DocumentQuery>,
    mut parts: Parts,
) -> Result<String, Response> {
    let calls = contract.calls(&parts.extensions, &parts.headers);
    let status = match current_etag(&calls, &document).await {
        Ok(etag) => return Ok(etag),
        Err(status) => status,
    };
    let visit = Visit::from_request_parts(&mut parts, &contract).await?;
    Err(ErrorPage::on(&visit.frame)(status).into_response())
}

/// Returns the etag without transferring the content; empty if the document does not exist.
pub(super) async fn current_etag(
    calls: &Calls,
    document: &DocumentQuery,
) -> Result<String, Status> {
    // An ID sorts before all other IDs that start with it.
    let request = ListDocumentsRequest {
        database: document.db.clone(),
        prefix: document.id.clone(),
        page_size: 1,
        ids_only: true,
        ..Default::default()
    };
    let documents = calls.documents().list_documents(request).await?.into_inner().documents;
    Ok(documents.into_iter().find(|it| it.id == document.id).map(|it| it.etag).unwrap_or_default())
}
