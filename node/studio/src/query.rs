//! The query page: the editor, one page of rows, the summary and the export.
//!
//! | file | content |
//! | --- | --- |
//! | [`form`] | the form fields, and paging |
//! | [`export`] | the whole result as JSON lines or CSV |
//!
//! The forms use POST, because a query can be too long for a URL. The script submits short queries with GET, so that
//! bookmarks and the Back button work. Neither method changes anything.

mod export;
mod form;

use askama::Template;
use axum::{
    Router,
    extract::Query,
    http::{HeaderMap, StatusCode},
    routing::{get, post},
};
use rookery_proto::database::v1::CollectionStatistics;
use tonic::{Code, Status};
use tonic_types::StatusExt as _;

use self::form::Form;
use super::{
    answer::{self, Answer, ErrorPage},
    contract::Contract,
    form_body::FormBody,
    indexes,
    rights::Rights,
    schema,
    table::Table,
    visit::{Frame, Visit},
    words,
};
use crate::limits;

/// Returns the routes for this section.
pub(crate) fn routes() -> Router<Contract> {
    Router::new()
        .route("/studio/query", get(open).post(submit))
        .route("/studio/query/export", post(export::download))
        .route("/studio/query/fields", get(schema::fields))
}

/// Returns the path of the page that queries a whole collection.
pub(crate) fn collection_path(database: &str, collection: &str) -> String {
    path(database, &format!("from {}", schema::quote(collection)))
}

/// Returns the path of the page that runs a query.
pub(crate) fn path(database: &str, query: &str) -> String {
    format!("/studio/query{}", words::query(&[("db", database), ("query", query)]))
}

/// Returns whether the user followed a link on another site. Such a link only fills in the form. Otherwise that site
/// could run queries as the user, and infer their results from the duration or size of the response.
pub(crate) fn is_from_another_site(headers: &HeaderMap) -> bool {
    headers.get("sec-fetch-site").is_some_and(|site| site != "same-origin" && site != "none")
}

#[derive(Template)]
#[template(path = "query/page.html")]
struct Page {
    frame: Frame,
    rights: Rights,
    form: Form,
    collections: Vec<CollectionStatistics>,
    results: Option<Table>,
    failure: Option<Failure>,
}

impl Page {
    fn is_invalid(&self, field: &str) -> bool {
        self.failure.as_ref().is_some_and(|failure| failure.field == field)
    }

    /// Returns the page that opens after the selected documents are deleted. Parameters stay out of URLs.
    fn return_path(&self) -> String {
        path(
            &self.form.db,
            if self.form.parameters.is_empty() { self.form.query.as_str() } else { "" },
        )
    }

    fn position(&self) -> Option<&Position> {
        self.failure.as_ref()?.position.as_ref()
    }
}

async fn open(visit: Visit, headers: HeaderMap, Query(form): Query<Form>) -> Answer {
    if is_from_another_site(&headers) {
        return render(visit, form.normalized(), Ok(None)).await;
    }
    submit(visit, FormBody(form)).await
}

async fn submit(visit: Visit, FormBody(form): FormBody<Form>) -> Answer {
    let form = form.normalized();
    let is_incomplete = form.db.is_empty() || form.query.trim().is_empty();
    let outcome = match is_incomplete {
        true => Ok(None),
        false => Table::load(&visit.calls, form.page_request(), form.view()).await.map(Some),
    };
    render(visit, form, outcome).await
}

async fn render(visit: Visit, form: Form, outcome: Result<Option<Table>, Status>) -> Answer {
    let Visit { calls, frame } = visit;
    let rights = match form.db.is_empty() {
        true => Rights::none(),
        false => Rights::on(&calls, &frame, &form.db).await?,
    };
    let collections = match rights.may("view-statistics") {
        true => schema::collections(&calls, &form.db).await,
        false => Vec::new(),
    };
    let (code, results, failure) = match outcome {
        Ok(results) => (StatusCode::OK, results, None),
        Err(status) if form.is_oversized() => return Err(ErrorPage::before_change(&frame)(status)),
        Err(status) => {
            (answer::as_http(status.code()).0, None, Some(Failure::new(&status, &form.query)))
        }
    };
    let page = Page { frame, rights, form, collections, results, failure };
    Ok(answer::page_with(code, &page))
}

/// The reason why a query or an export failed.
struct Failure {
    field: String,
    message: String,
    position: Option<Position>,
}

impl Failure {
    fn new(status: &Status, query: &str) -> Self {
        let (field, mut message) = answer::field(status);
        if status.code() == Code::DeadlineExceeded {
            message = "The query timed out. Use Explain to see whether an index would help.".into();
        } else if field == "page_token" {
            message =
                "This page link is not valid for your certificate or query. Run the query again."
                    .into();
        }
        let info = status.get_details_error_info().filter(|_| field == "query");
        let offset = info.and_then(|info| info.metadata.get("offset")?.parse().ok());
        Self { field, message, position: offset.and_then(|offset| Position::new(query, offset)) }
    }
}

/// The position of an error in the query, with the text around it.
struct Position {
    line: usize,
    column: usize,
    /// The offset in UTF-16 code units, as the browser counts it.
    caret: usize,
    before: String,
    word: String,
    after: String,
}

impl Position {
    fn new(query: &str, offset: usize) -> Option<Self> {
        const CONTEXT: usize = limits::QUERY_QUOTE_CHARS_MAX;
        let (head, tail) = query.split_at_checked(offset.min(query.trim_end().len()))?;
        let before = head.rsplit('\n').next()?;
        let length = before.chars().count();
        let rest: String = tail.chars().take_while(|c| *c != '\n').take(CONTEXT).collect();
        let (word, after) = rest.split_at(rest.find(' ').unwrap_or(rest.len()));
        Some(Self {
            line: head.matches('\n').count() + 1,
            column: length + 1,
            caret: head.encode_utf16().count(),
            before: before.chars().skip(length.saturating_sub(CONTEXT)).collect(),
            word: if word.is_empty() { " " } else { word }.to_owned(),
            after: after.to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn byte_offset_becomes_line_column_and_caret() {
        let position = Position::new("a\n😀 bad c\nd", 7).unwrap();
        assert_eq!((position.line, position.column, position.caret), (2, 3, 5));
        assert_eq!([position.before, position.word, position.after], ["😀 ", "bad", " c"]);
        assert_eq!(Position::new("from\n", 5).unwrap().column, 5);
        assert!(Position::new("é", 1).is_none());
    }
}
