//! Enabling, disabling and deleting a database.

use askama::Template;
use axum::{extract::Query, http::StatusCode};
use rookery_proto::{
    database::v1::{
        DeleteDatabaseRequest, DisableDatabaseRequest, EnableDatabaseRequest, GetDatabaseRequest,
        GetDatabaseStatisticsRequest,
    },
    security::v1::{Clearance, ListCertificatesRequest},
};
use serde::Deserialize;
use tonic::Status;

use super::{counted, path, several, show::DatabaseQuery};
use crate::{
    answer::{self, Answer, ErrorPage},
    confirm::Confirm,
    contract::Calls,
    form_body::{FormBody, To},
    notice::{self, Notice},
    visit::{Frame, Visit},
    words,
};

/// Maximum number of grants counted for the delete confirmation page.
const GRANTS_MAX: u32 = 1_000;

/// The form that enables or disables a database.
#[derive(Debug, Deserialize)]
pub(crate) struct State {
    db: String,
    to: To,
    #[serde(default)]
    request_id: String,
}

/// `GET /studio/database/disable?db=`.
pub(crate) async fn disable_form(visit: Visit, Query(document): Query<DatabaseQuery>) -> Answer {
    let Visit { calls, frame } = visit;
    let request = GetDatabaseRequest { name: document.db };
    let found = calls.databases().get_database(request).await.map_err(ErrorPage::on(&frame))?;
    let name = found.into_inner().database.unwrap_or_default().name;
    let mut consequences = vec![
        "All document reads and writes will be rejected until the database is enabled again."
            .to_owned(),
        "Documents and permissions are preserved.".to_owned(),
    ];
    if let Some(users) = grants(&calls, &frame, &name).await {
        consequences.push(format!("This affects {users}."));
    }
    Ok(answer::page(&Confirm {
        above: vec![(path(&name), name.clone())],
        title: format!("Disable {name}"),
        consequences,
        error: None,
        action: "/studio/database/state",
        is_destructive: true,
        button: "Disable this database".to_owned(),
        why_not: frame.why_not("disable-database").map(str::to_owned),
        back: path(&name),
        fields: vec![
            ("db", name),
            ("to", "disabled".to_owned()),
            ("request_id", frame.request_id()),
        ],
        frame,
    }))
}

/// `POST /studio/database/state`.
pub(crate) async fn set_state(visit: Visit, FormBody(form): FormBody<State>) -> Answer {
    let Visit { calls, frame } = visit;
    let (name, request_id) = (form.db.clone(), form.request_id.clone());
    let done = match form.to {
        To::Enabled => {
            let request = EnableDatabaseRequest { name, request_id };
            calls.databases().enable_database(request).await.map(|_| Notice::DatabaseEnabled)
        }
        To::Disabled => {
            let request = DisableDatabaseRequest { name, request_id };
            calls.databases().disable_database(request).await.map(|_| Notice::DatabaseDisabled)
        }
    };
    let done = done.map_err(ErrorPage::of_form(&frame, &form.request_id))?;
    Ok(notice::done(&path(&form.db), done, &form.db))
}

#[derive(Template)]
#[template(path = "databases/delete.html")]
struct DeletePage {
    frame: Frame,
    name: String,
    lost: DeletionImpact,
    keep_days: u32,
    has_error: bool,
}

impl DeletePage {
    fn back(&self) -> String {
        path(&self.name)
    }
}

/// A summary of what deleting a database would remove. Figures that cannot be loaded are omitted.
#[derive(Default)]
struct DeletionImpact {
    documents: Option<String>,
    bytes: String,
    nodes: Vec<String>,
    grants: Option<String>,
}

impl DeletionImpact {
    async fn with(calls: &Calls, frame: &Frame, name: &str) -> Result<Self, Status> {
        let request = GetDatabaseRequest { name: name.to_owned() };
        let found = calls.databases().get_database(request).await?.into_inner();
        let request = GetDatabaseStatisticsRequest {
            name: name.to_owned(),
            page_size: 1,
            page_token: String::new(),
            stale_ok: true,
        };
        let size = counted(calls, request).await.ok();
        Ok(Self {
            bytes: size.as_ref().map_or_else(String::new, |size| words::bytes(size.bytes)),
            documents: size.map(|size| several(size.documents, "document")),
            nodes: found.database.unwrap_or_default().nodes,
            grants: grants(calls, frame, name).await,
        })
    }
}

async fn grants(calls: &Calls, frame: &Frame, name: &str) -> Option<String> {
    if !frame.may("list-certificates") {
        return None;
    }
    let request = ListCertificatesRequest {
        page_size: GRANTS_MAX,
        database: name.to_owned(),
        clearance: Clearance::User.into(),
        ..ListCertificatesRequest::default()
    };
    let found = calls.security().list_certificates(request).await.ok()?.into_inner();
    let more = if found.next_page_token.is_empty() { "" } else { "more than " };
    Some(format!("{more}{}", several(found.certificates.len() as u64, "User")))
}

/// `GET /studio/database/delete?db=`.
pub(crate) async fn delete_form(visit: Visit, Query(document): Query<DatabaseQuery>) -> Answer {
    let Visit { calls, frame } = visit;
    let lost =
        DeletionImpact::with(&calls, &frame, &document.db).await.map_err(ErrorPage::on(&frame))?;
    Ok(answer::page(&DeletePage { frame, name: document.db, lost, keep_days: 0, has_error: false }))
}

/// The form that deletes a database. The user must type the database name to confirm.
#[derive(Debug, Deserialize)]
pub(crate) struct Delete {
    db: String,
    #[serde(default)]
    typed: String,
    /// How long the database can be restored. 0 destroys it at once.
    #[serde(default)]
    keep_days: u32,
    #[serde(default)]
    request_id: String,
}

/// `POST /studio/database/delete`.
pub(crate) async fn delete(visit: Visit, FormBody(form): FormBody<Delete>) -> Answer {
    let Visit { calls, frame } = visit;
    if form.typed != form.db {
        let lost = DeletionImpact::with(&calls, &frame, &form.db).await;
        let lost = lost.map_err(ErrorPage::before_change(&frame))?;
        let page =
            DeletePage { frame, name: form.db, lost, keep_days: form.keep_days, has_error: true };
        return Ok(answer::page_with(StatusCode::BAD_REQUEST, &page));
    }
    let request = DeleteDatabaseRequest {
        name: form.db.clone(),
        request_id: form.request_id.clone(),
        keep_seconds: u64::from(form.keep_days) * 86_400,
    };
    let deleted = calls.databases().delete_database(request).await;
    deleted.map_err(ErrorPage::of_form(&frame, &form.request_id))?;
    let list = if form.keep_days == 0 { "/studio/databases" } else { super::deleted::PATH };
    Ok(notice::done(list, Notice::DatabaseDeleted, &form.db))
}
