//! The attachments of a document: list, upload, download and delete.

use askama::Template;
use axum::{
    extract::{Query, Request},
    http::{HeaderValue, header},
};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use rookery_proto::document::v1::{
    Attachment, DeleteAttachmentRequest, GetAttachmentRequest, Precondition, PutAttachmentRequest,
    precondition::Condition,
};
use serde::Deserialize;
use tonic::Status;

use super::{DocumentQuery, show::found};
use crate::{
    answer::{self, Answer, ErrorPage},
    confirm::Confirm,
    contract::Calls,
    download,
    form_body::FormBody,
    limits,
    notice::{self, Notice},
    outcome::FormError,
    rights::Rights,
    upload::{self, Upload},
    visit::{Frame, Visit},
    words,
};

/// Selects an attachment.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Selection {
    db: String,
    id: String,
    name: String,
    /// The version of the document that the user saw before confirming a deletion.
    etag: String,
    request_id: String,
}

#[derive(Template)]
#[template(path = "documents/attachments.html")]
struct Page {
    frame: Frame,
    rights: Rights,
    document: DocumentQuery,
    attachments: Vec<Attachment>,
    etag: String,
    error: Option<FormError>,
}

impl Page {
    async fn load(visit: &Visit, query: DocumentQuery) -> Result<Self, Box<ErrorPage>> {
        let Visit { calls, frame } = visit;
        let document = found(calls, &query.db, &query.id).await.map_err(ErrorPage::on(frame))?;
        let rights = Rights::on(calls, frame, &query.db).await?;
        let (attachments, etag) = (document.attachments, document.etag);
        Ok(Self { frame: frame.clone(), rights, document: query, attachments, etag, error: None })
    }

    fn size(&self, attachment: &Attachment) -> String {
        words::bytes(attachment.bytes)
    }

    fn size_max(&self) -> String {
        words::bytes(limits::ATTACHMENT_BYTES_MAX)
    }
}

/// `GET /studio/document/attachments?db=&id=`.
pub(super) async fn page(visit: Visit, Query(document): Query<DocumentQuery>) -> Answer {
    Ok(answer::page(&Page::load(&visit, document).await?))
}

/// `POST /studio/document/attachments?db=&id=`.
pub(super) async fn submit(
    visit: Visit,
    Query(document): Query<DocumentQuery>,
    request: Request,
) -> Answer {
    let rights = Rights::on(&visit.calls, &visit.frame, &document.db).await?;
    upload::admit(rights.why_not("write-attachment")).map_err(ErrorPage::on(&visit.frame))?;
    let owner = &visit.frame.who().thumbprint;
    let stored = upload::receive(owner, request, |upload| store(&visit.calls, &document, upload));
    let status = match stored.await {
        Ok(Ok(name)) => {
            return Ok(notice::done(
                &document.path("/attachments"),
                Notice::AttachmentSaved,
                &name,
            ));
        }
        Ok(Err(status)) | Err(status) => status,
    };
    let error = FormError::of(&visit.frame, &status, "").without_field();
    let Ok(page) = Page::load(&visit, document).await else {
        return Err(ErrorPage::with_error(&visit.frame, &status, error));
    };
    Ok(answer::page_with(answer::as_http(status.code()).0, &Page { error: Some(error), ..page }))
}

/// Attaches the uploaded file and returns its name.
async fn store(calls: &Calls, query: &DocumentQuery, upload: Upload) -> Result<String, Status> {
    let name = upload.file_name.clone();
    let mut precondition = None;
    if upload.field("replace").is_empty() {
        let document = found(calls, &query.db, &query.id).await?;
        if document.attachments.iter().any(|attachment| attachment.name == name) {
            return Err(Status::already_exists(format!(
                "“{name}” is already attached. Rename the file, or choose to replace the attachment."
            )));
        }
        // Somebody else could attach a file with this name during the upload.
        precondition = Some(Precondition { condition: Some(Condition::Etag(document.etag)) });
    }
    let header = PutAttachmentRequest {
        database: query.db.clone(),
        id: query.id.clone(),
        name: name.clone(),
        content_type: upload.content_type,
        precondition,
        ..Default::default()
    };
    let chunks = upload.chunks.map(|chunk| PutAttachmentRequest {
        chunk: chunk.bytes,
        last: chunk.is_last,
        ..Default::default()
    });
    let requests = stream::iter([header]).chain(chunks);
    let mut responses = calls.attachments().put_attachment(requests).await?.into_inner();
    while let Some(response) = responses.message().await? {
        if response.attachment.is_some() {
            return Ok(name);
        }
    }
    Err(download::incomplete())
}

/// `GET /studio/document/attachments/download?db=&id=&name=`.
pub(super) async fn download(visit: Visit, Query(selection): Query<Selection>) -> Answer {
    let (Visit { calls, frame }, Selection { db, id, name, .. }) = (visit, selection);
    let request = GetAttachmentRequest { database: db, id, name, ..Default::default() };
    let responses = calls.attachments().get_attachment(request).await;
    let mut responses = responses.map_err(ErrorPage::on(&frame))?.into_inner();
    let first = responses.message().await.map_err(ErrorPage::on(&frame))?.unwrap_or_default();
    let file = first.attachment.ok_or_else(download::incomplete).map_err(ErrorPage::on(&frame))?;
    let chunks = stream::iter([Ok(first.chunk)]).chain(responses.map_ok(|response| response.chunk));
    let mut response = download::stream(&file.name, chunks);
    response.headers_mut().insert(header::CONTENT_LENGTH, HeaderValue::from(file.bytes));
    Ok(response)
}

/// `GET /studio/document/attachments/delete?db=&id=&name=`.
pub(super) async fn delete_form(visit: Visit, Query(selection): Query<Selection>) -> Answer {
    let Selection { db, id, name, .. } = selection;
    let Page { frame, rights, document, attachments, etag, .. } =
        Page::load(&visit, DocumentQuery { db, id }).await?;
    let Some(attachment) = attachments.iter().find(|attachment| attachment.name == name) else {
        return Err(ErrorPage::on(&frame)(Status::not_found("This attachment does not exist.")));
    };
    Ok(answer::page(&Confirm {
        above: document.breadcrumbs("/attachments"),
        title: format!("Delete the attachment “{name}”"),
        consequences: vec![format!(
            "The file ({}) can be restored only if a revision rule keeps the document's history.",
            words::bytes(attachment.bytes)
        )],
        error: None,
        action: "/studio/document/attachments/delete",
        fields: document.fields(&frame, [("name", name), ("etag", etag)]),
        button: "Delete this attachment".to_owned(),
        is_destructive: true,
        why_not: rights.why_not("write-attachment").map(str::to_owned),
        back: document.path("/attachments"),
        frame,
    }))
}

/// `POST /studio/document/attachments/delete`.
pub(super) async fn delete(visit: Visit, FormBody(form): FormBody<Selection>) -> Answer {
    let Selection { db, id, name, etag, request_id } = form;
    let request = DeleteAttachmentRequest {
        database: db.clone(),
        id: id.clone(),
        name: name.clone(),
        precondition: Some(Precondition { condition: Some(Condition::Etag(etag)) }),
        request_id: request_id.clone(),
    };
    let result = visit.calls.attachments().delete_attachment(request).await;
    result.map_err(ErrorPage::of_form(&visit.frame, &request_id))?;
    let path = DocumentQuery { db, id }.path("/attachments");
    Ok(notice::done(&path, Notice::AttachmentDeleted, &name))
}
