//! The form that creates an index or changes its definition.

use std::collections::BTreeMap;

use askama::Template;
use axum::{extract::Query, http::StatusCode};
use rookery_proto::{database::v1::CollectionStatistics, index::v1::PutIndexRequest};
use tonic::{Code, Status};

use super::{Definition, Field, Selection, load_latest};
use crate::{
    answer::{self, Answer, ErrorPage},
    form_body::FormBody,
    limits,
    notice::{self, Notice},
    outcome::FormError,
    rights::Rights,
    schema,
    visit::{Frame, Visit},
};

struct Form {
    db: String,
    definition: Definition,
    is_aggregate: bool,
    /// The revision that the user saw; 0 for a new index.
    revision: u64,
    request_id: String,
}

impl Form {
    fn new(frame: &Frame, db: String, definition: Definition, revision: u64) -> Self {
        let is_aggregate = !definition.group_by.is_empty();
        Self { db, definition, is_aggregate, revision, request_id: frame.request_id() }
    }

    /// Reads the submitted fields. Ignores empty rows, and the rows of the other index type.
    fn parse(fields: &BTreeMap<String, String>) -> Self {
        let get = |name: &str| fields.get(name).cloned().unwrap_or_default();
        let rows = |list: &str, count: usize| -> Vec<Field> {
            let row = |number| Field {
                path: get(&format!("{list}{number}")).trim().to_owned(),
                text: fields.contains_key(&format!("text{number}")),
            };
            (0..count).map(row).filter(|field| !field.path.is_empty()).collect()
        };
        let paths = |rows: Vec<Field>| rows.into_iter().map(|field| field.path).collect();
        let is_aggregate = get("kind") == "aggregate";
        let mut definition =
            Definition { name: get("name"), collection: get("collection"), ..Default::default() };
        if is_aggregate {
            definition.group_by = paths(rows("group_by", limits::INDEX_GROUP_KEYS_MAX));
            definition.sum = paths(rows("sum", limits::INDEX_SUMS_MAX));
        } else {
            definition.fields = rows("fields", limits::INDEX_FIELDS_MAX);
            definition.unique = fields.contains_key("unique");
        }
        let revision = get("revision").parse().unwrap_or(0);
        Self { db: get("db"), definition, is_aggregate, revision, request_id: get("request_id") }
    }
}

#[derive(Template)]
#[template(path = "indexes/edit.html")]
struct Page {
    frame: Frame,
    rights: Rights,
    form: Form,
    collections: Vec<CollectionStatistics>,
    error: Option<FormError>,
    /// The name of the input that caused the error; empty if unknown.
    invalid: String,
}

impl Page {
    /// Returns the input names and values of a list, padded with empty rows to its maximum length.
    fn rows(&self, list: &str) -> Vec<(String, Field)> {
        let Definition { fields, group_by, sum, .. } = &self.form.definition;
        let field = |path: &String| Field { path: path.clone(), text: false };
        let (mut rows, count): (Vec<Field>, usize) = match list {
            "group_by" => (group_by.iter().map(field).collect(), limits::INDEX_GROUP_KEYS_MAX),
            "sum" => (sum.iter().map(field).collect(), limits::INDEX_SUMS_MAX),
            _ => (fields.clone(), limits::INDEX_FIELDS_MAX),
        };
        rows.resize(count, Field::default());
        (0..count).map(|number| format!("{list}{number}")).zip(rows).collect()
    }

    fn is_invalid(&self, input: &str) -> bool {
        self.invalid == input
    }
}

/// `GET /studio/indexes/create`.
pub(super) async fn create_form(visit: Visit, Query(selection): Query<Selection>) -> Answer {
    let definition = match selection.definition.as_str() {
        "" => Definition::default(),
        json => serde_json::from_str(json).map_err(|_| {
            let why = "The index definition in this link is malformed.";
            ErrorPage::on(&visit.frame)(Status::invalid_argument(why))
        })?,
    };
    let form = Form::new(&visit.frame, selection.db, definition, 0);
    render(visit, StatusCode::OK, form, None).await
}

/// `GET /studio/index/edit`.
pub(super) async fn form(visit: Visit, Query(selection): Query<Selection>) -> Answer {
    let index = load_latest(&visit.calls, &selection.db, &selection.name).await;
    let index = index.map_err(ErrorPage::on(&visit.frame))?;
    let form = Form::new(&visit.frame, selection.db, Definition::of(&index), index.revision);
    render(visit, StatusCode::OK, form, None).await
}

/// `POST /studio/index/edit`.
pub(super) async fn submit(
    visit: Visit,
    FormBody(fields): FormBody<BTreeMap<String, String>>,
) -> Answer {
    let mut form = Form::parse(&fields);
    let name = form.definition.name.clone();
    let request = PutIndexRequest {
        database: form.db.clone(),
        definition: Some(form.definition.message()),
        expected_revision: Some(form.revision),
        request_id: form.request_id.clone(),
    };
    let Err(status) = visit.calls.indexes().put_index(request).await else {
        return Ok(notice::done(&super::path(&form.db, &name), Notice::IndexSaved, &name));
    };
    let mut error = FormError::of(&visit.frame, &status, &form.request_id);
    if status.code() == Code::Aborted && form.revision == 0 {
        error.field = "definition.name".to_owned();
        error.why = "An index with this name already exists. Choose another name.".to_owned();
    } else if status.code() == Code::Aborted {
        match load_latest(&visit.calls, &form.db, &name).await {
            Ok(current) => {
                form.revision = current.revision;
                error.why = conflict_message(&Definition::of(&current));
            }
            Err(missing) if missing.code() == Code::NotFound => {
                form.revision = 0;
                error.why = "Someone else deleted this index. You can create it again.".to_owned();
            }
            Err(_) => {}
        }
    }
    form.request_id = error.request_id(&visit.frame, &form.request_id);
    // If the form cannot be shown again, the error page must still report the outcome of the change.
    let fallback = ErrorPage::with_error(&visit.frame, &status, error.clone());
    render(visit, answer::as_http(status.code()).0, form, Some(error)).await.or(Err(fallback))
}

fn conflict_message(current: &Definition) -> String {
    format!(
        "Someone else changed this index after you opened it. It is now {} index on {}: {}. Save again to replace it.",
        if current.unique { "a unique" } else { "an" },
        current.collection,
        current.outline()
    )
}

async fn render(visit: Visit, code: StatusCode, form: Form, error: Option<FormError>) -> Answer {
    let Visit { calls, frame } = visit;
    let rights = Rights::on(&calls, &frame, &form.db).await?;
    let collections = match rights.may("view-statistics") {
        true => schema::collections(&calls, &form.db).await,
        false => Vec::new(),
    };
    // The input for `definition.fields[1].path` is `fields1`.
    let field = error.as_ref().and_then(|error| error.field.split('.').nth(1));
    let invalid = field.unwrap_or_default().replace(['[', ']'], "");
    let error = error.map(FormError::without_field);
    Ok(answer::page_with(code, &Page { frame, rights, form, collections, error, invalid }))
}
