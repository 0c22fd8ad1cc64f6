//! Import of a file that a node reads from a folder or a bucket.

use askama::Template;
use axum::extract::Query;
use rookery_proto::exchange::v1::{ImportMode, StartImportRequest, start_import_request::Source};

use super::{
    import_mapping, operations,
    show::{DatabaseQuery, found},
};
use crate::{
    answer::{self, Answer, ErrorPage},
    fields::Fields,
    form_body::FormBody,
    outcome::FormError,
    visit::{Frame, Visit},
};

pub(super) const PATH: &str = "/studio/database/import/stored";

#[derive(Template)]
#[template(path = "databases/stored-import.html")]
struct Page {
    frame: Frame,
    db: String,
    form: Fields,
    error: Option<FormError>,
}

/// `GET /studio/database/import/stored?db=`.
pub(super) async fn form(visit: Visit, Query(query): Query<DatabaseQuery>) -> Answer {
    let database = found(&visit.calls, &query).await.map_err(ErrorPage::on(&visit.frame))?;
    let mut form = Fields::default();
    form.set("request_id", visit.frame.request_id());
    Ok(answer::page(&Page { frame: visit.frame, db: database.name, form, error: None }))
}

/// `POST /studio/database/import/stored`.
pub(super) async fn submit(visit: Visit, FormBody(mut form): FormBody<Fields>) -> Answer {
    let Visit { calls, frame } = visit;
    let (db, request_id) = (form.text("db"), form.text("request_id"));
    let source = match form.get("kind") {
        "bucket" => Source::ConnectionString(form.text("source")),
        _ => Source::Folder(form.text("source")),
    };
    let mode = match form.get("existing") {
        "skip" => ImportMode::Skip,
        "overwrite" => ImportMode::Overwrite,
        _ => ImportMode::Fail,
    };
    let request = StartImportRequest {
        database: db.clone(),
        source: Some(source),
        file: form.text("file"),
        on_existing: mode.into(),
        partial: form.is_checked("partial"),
        skip_invalid: form.is_checked("skip_invalid"),
        keep_metadata: form.is_checked("keep_metadata"),
        request_id: request_id.clone(),
        mapping: Some(import_mapping::parse(|name| form.text(name))),
    };
    let status = match calls.exchange().start_import(request).await {
        Ok(started) => {
            return Ok(answer::see(&operations::path(&db, &started.get_ref().operation_id)));
        }
        Err(status) => status,
    };
    let error = import_mapping::error(FormError::of(&frame, &status, &request_id));
    form.set("request_id", error.request_id(&frame, &request_id));
    let page = Page { frame, db, form, error: Some(error) };
    Ok(answer::page_with(answer::as_http(status.code()).0, &page))
}
