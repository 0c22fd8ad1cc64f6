//! The counters of a document.

use std::collections::BTreeMap;

use askama::Template;
use axum::extract::Query;
use rookery_proto::document::v1::{
    AddToCounter, BatchWriteRequest, GetCountersRequest, Write, write::Operation,
};
use serde::Deserialize;
use tonic::Status;

use super::DocumentQuery;
use crate::{
    answer::{self, Answer, ErrorPage},
    confirm::Confirm,
    contract::Calls,
    form_body::FormBody,
    notice::{self, Notice},
    outcome::FormError,
    rights::Rights,
    visit::{Frame, Visit},
};

/// The form that changes or deletes a counter.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct CounterForm {
    db: String,
    id: String,
    name: String,
    amount: String,
    request_id: String,
}

impl CounterForm {
    fn document_query(&self) -> DocumentQuery {
        DocumentQuery { db: self.db.clone(), id: self.id.clone() }
    }

    async fn write(&self, calls: &Calls, add: i64, delete: bool) -> Result<(), Status> {
        let change = AddToCounter { name: self.name.clone(), add, delete };
        let operation = Some(Operation::AddToCounter(change));
        let request = BatchWriteRequest {
            database: self.db.clone(),
            writes: vec![Write { id: self.id.clone(), precondition: None, operation }],
            request_id: self.request_id.clone(),
        };
        calls.documents().batch_write(request).await.map(drop)
    }
}

#[derive(Template)]
#[template(path = "documents/counters.html")]
struct Counters {
    frame: Frame,
    rights: Rights,
    document: DocumentQuery,
    counters: BTreeMap<String, i64>,
    form: CounterForm,
    error: Option<FormError>,
}

impl Counters {
    async fn load(visit: &Visit, document: DocumentQuery) -> Result<Self, Box<ErrorPage>> {
        let Visit { calls, frame } = visit;
        let (database, id) = (document.db.clone(), document.id.clone());
        let request = GetCountersRequest { database, id, ..Default::default() };
        let found = calls.documents().get_counters(request).await.map_err(ErrorPage::on(frame))?;
        let counters = found.into_inner().counters.into_iter().collect();
        let rights = Rights::on(calls, frame, &document.db).await?;
        let request_id = frame.request_id();
        let form = CounterForm { amount: "1".to_owned(), request_id, ..Default::default() };
        Ok(Self { frame: frame.clone(), rights, document, counters, form, error: None })
    }

    fn delete_path(&self, name: &str) -> String {
        self.document.path_with("/counters/delete", &[("name", name)])
    }
}

/// `GET /studio/document/counters?db=&id=`.
pub(super) async fn page(visit: Visit, Query(document): Query<DocumentQuery>) -> Answer {
    Ok(answer::page(&Counters::load(&visit, document).await?))
}

/// `POST /studio/document/counters`.
pub(super) async fn add(visit: Visit, FormBody(mut form): FormBody<CounterForm>) -> Answer {
    let result = match form.amount.trim().parse() {
        Ok(amount) => form.write(&visit.calls, amount, false).await,
        Err(_) => Err(Status::invalid_argument("The amount must be a 64-bit integer.")),
    };
    let Err(status) = result else {
        return Ok(notice::done(
            &form.document_query().path("/counters"),
            Notice::CounterSaved,
            &form.name,
        ));
    };
    let error = FormError::of(&visit.frame, &status, &form.request_id).without_field();
    let Ok(page) = Counters::load(&visit, form.document_query()).await else {
        return Err(ErrorPage::with_error(&visit.frame, &status, error));
    };
    form.request_id = error.request_id(&visit.frame, &form.request_id);
    let page = Counters { form, error: Some(error), ..page };
    Ok(answer::page_with(answer::as_http(status.code()).0, &page))
}

/// `GET /studio/document/counters/delete?db=&id=&name=`.
pub(super) async fn delete_form(visit: Visit, Query(form): Query<CounterForm>) -> Answer {
    let Counters { frame, rights, document, counters, .. } =
        Counters::load(&visit, form.document_query()).await?;
    let Some(value) = counters.get(&form.name) else {
        return Err(ErrorPage::on(&frame)(Status::not_found("This counter does not exist.")));
    };
    Ok(answer::page(&Confirm {
        above: document.breadcrumbs("/counters"),
        title: format!("Delete the counter “{}”", form.name),
        consequences: vec![format!("Its value ({value}) will be lost. Counters have no history.")],
        error: None,
        action: "/studio/document/counters/delete",
        fields: document.fields(&frame, [("name", form.name)]),
        button: "Delete this counter".to_owned(),
        is_destructive: true,
        why_not: rights.why_not("batch-write").map(str::to_owned),
        back: document.path("/counters"),
        frame,
    }))
}

/// `POST /studio/document/counters/delete`.
pub(super) async fn delete(visit: Visit, FormBody(form): FormBody<CounterForm>) -> Answer {
    let result = form.write(&visit.calls, 0, true).await;
    result.map_err(ErrorPage::of_form(&visit.frame, &form.request_id))?;
    Ok(notice::done(&form.document_query().path("/counters"), Notice::CounterDeleted, &form.name))
}
