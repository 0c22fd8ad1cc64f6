//! Deleted databases that are still kept: list, restore and destroy.

use askama::Template;
use axum::extract::Query;
use rookery_proto::database::v1::{
    DatabaseRecord, DestroyDeletedDatabaseRequest, ListDeletedDatabasesRequest,
    RestoreDeletedDatabaseRequest,
};
use serde::Deserialize;
use tonic::{Code, Status};

use crate::{
    answer::{self, Answer, ErrorPage},
    confirm::Confirm,
    contract::Calls,
    form_body::FormBody,
    notice::{self, Notice},
    outcome::FormError,
    visit::{Frame, Visit},
    words,
};

pub(super) const PATH: &str = "/studio/databases/deleted";

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Form {
    id: u64,
    name: String,
    request_id: String,
}

#[derive(Template)]
#[template(path = "databases/deleted.html")]
struct List {
    frame: Frame,
    records: Vec<DatabaseRecord>,
    error: Option<FormError>,
}

impl List {
    fn date(&self, unix_ms: &i64) -> String {
        words::date(*unix_ms)
    }

    fn destroy_path(&self, record: &DatabaseRecord) -> String {
        format!("{PATH}/destroy?id={}", record.id)
    }
}

/// Returns all kept databases. The limit on the number of databases bounds the list.
async fn load(calls: &Calls) -> Result<Vec<DatabaseRecord>, Status> {
    let (mut records, mut page_token) = (Vec::new(), String::new());
    loop {
        let request = ListDeletedDatabasesRequest { page_size: 0, page_token };
        let page = calls.databases().list_deleted_databases(request).await?.into_inner();
        records.extend(page.records);
        page_token = page.next_page_token;
        if page_token.is_empty() {
            return Ok(records);
        }
    }
}

/// `GET /studio/databases/deleted`.
pub(super) async fn list(visit: Visit) -> Answer {
    let records = load(&visit.calls).await.map_err(ErrorPage::on(&visit.frame))?;
    Ok(answer::page(&List { frame: visit.frame, records, error: None }))
}

/// `POST /studio/databases/deleted`.
pub(super) async fn restore(visit: Visit, FormBody(form): FormBody<Form>) -> Answer {
    let (Visit { calls, frame }, Form { id, name, request_id }) = (visit, form);
    let request = RestoreDeletedDatabaseRequest { id, name, request_id };
    let status = match calls.databases().restore_deleted_database(request).await {
        Ok(response) => {
            let name = response.into_inner().record.unwrap_or_default().name;
            return Ok(notice::done(&super::path(&name), Notice::DatabaseRestored, &name));
        }
        Err(status) => status,
    };
    let mut error = FormError::of(&frame, &status, "").without_field();
    if status.code() == Code::AlreadyExists {
        error.why = "Another database has this name. Choose a different one.".to_owned();
    }
    let Ok(records) = load(&calls).await else {
        return Err(ErrorPage::with_error(&frame, &status, error));
    };
    let page = List { frame, records, error: Some(error) };
    Ok(answer::page_with(answer::as_http(status.code()).0, &page))
}

/// `GET /studio/databases/deleted/destroy?id=`.
pub(super) async fn destroy_form(visit: Visit, Query(form): Query<Form>) -> Answer {
    let Visit { calls, frame } = visit;
    let records = load(&calls).await.map_err(ErrorPage::on(&frame))?;
    let Some(record) = records.into_iter().find(|record| record.id == form.id) else {
        let why = "No deleted database has this ID. It may have been restored or destroyed.";
        return Err(ErrorPage::on(&frame)(Status::not_found(why)));
    };
    Ok(answer::page(&Confirm {
        above: vec![
            ("/studio/databases".to_owned(), "Databases".to_owned()),
            (PATH.to_owned(), "Deleted databases".to_owned()),
        ],
        title: format!("Destroy {}", record.name),
        consequences: vec![
            format!("This database was deleted at {} UTC.", words::date(record.deleted_unix_ms)),
            "Its documents, permissions and encryption key are destroyed. This cannot be undone."
                .to_owned(),
        ],
        error: None,
        action: "/studio/databases/deleted/destroy",
        fields: vec![
            ("id", record.id.to_string()),
            ("name", record.name),
            ("request_id", frame.request_id()),
        ],
        button: "Destroy this database".to_owned(),
        is_destructive: true,
        why_not: frame.why_not("delete-database").map(str::to_owned),
        back: PATH.to_owned(),
        frame,
    }))
}

/// `POST /studio/databases/deleted/destroy`.
pub(super) async fn destroy(visit: Visit, FormBody(form): FormBody<Form>) -> Answer {
    let request =
        DestroyDeletedDatabaseRequest { id: form.id, request_id: form.request_id.clone() };
    let result = visit.calls.databases().destroy_deleted_database(request).await;
    result.map_err(ErrorPage::of_form(&visit.frame, &form.request_id))?;
    Ok(notice::done(PATH, Notice::DatabaseDestroyed, &form.name))
}
