//! Creating, updating and deleting a document. Each write is conditional on the version that the form was opened with.
//! On a conflict, the page shows both versions and lets the user choose.

use rookery_proto::{
    Reason,
    document::v1::{
        DeleteDocumentRequest, Document, Precondition, PutDocumentRequest, precondition::Condition,
    },
    refusal::{JSON_OFFSET, JSON_PROBLEM},
};
use serde::Deserialize;
use tonic::{Code, Status};
use tonic_types::StatusExt as _;

use super::{
    DocumentQuery, compare, layout,
    pages::PageRequest,
    show::{self, Conflict, DifferenceView, JsonError, Show, Times},
};
use crate::{
    answer::{self, Answer, ErrorPage, reason},
    contract::Calls,
    form_body::FormBody,
    limits,
    notice::{self, Notice},
    outcome::FormError,
    rights::Rights,
    time_fields,
    visit::Visit,
};

/// The form as it was submitted.
#[derive(Debug, Deserialize)]
pub(crate) struct DocumentForm {
    db: String,
    id: String,
    #[serde(default)]
    collection: String,
    #[serde(default)]
    json: String,
    /// The etag of the version that was read; empty if the document must not exist yet.
    #[serde(default)]
    etag: String,
    /// Non-empty if the document is stored on one line and was pretty-printed only for editing.
    #[serde(default)]
    one_line: String,
    #[serde(flatten)]
    times: Times,
    #[serde(default)]
    request_id: String,
}

impl DocumentForm {
    fn is_one_line(&self) -> bool {
        !self.one_line.is_empty()
    }

    /// Returns the document, converting the CR LF line endings that browsers send (URL Standard, 5.2) to LF. Values are
    /// unaffected, because JSON escapes line breaks in strings.
    fn document(&self) -> Document {
        let text = self.json.replace("\r\n", "\n");
        let one_line = self.is_one_line().then(|| layout::on_one_line(&text)).flatten();
        Document {
            id: self.id.clone(),
            collection: self.collection.clone(),
            json: one_line.unwrap_or(text).into_bytes(),
            etag: self.etag.clone(),
            expires_unix_ms: time_fields::parse_time(&self.times.expires).unwrap_or(0),
            refresh_unix_ms: time_fields::parse_time(&self.times.refresh).unwrap_or(0),
            ..Document::default()
        }
    }

    /// Rejects malformed times. Also rejects a new expiry time in the past, so that a typo cannot delete the document.
    fn check_times(&self, now: i64) -> Result<(), Status> {
        let parse = |label: &str, text: &str| {
            time_fields::parse_time(text).ok_or_else(|| {
                Status::invalid_argument(format!(
                    "The {label} time is not valid. Use the format YYYY-MM-DD HH:MM, or leave it empty."
                ))
            })
        };
        let Times { expires, refresh, stored_expires } = &self.times;
        // If the document expired while it was being edited, recreating it requires a new expiry time.
        let is_new = expires != stored_expires || self.etag.is_empty();
        if (1..now).contains(&parse("expiry", expires)?) && is_new {
            return Err(Status::invalid_argument(
                "The expiry time is in the past, which would delete the document. Enter a future time in UTC.",
            ));
        }
        parse("refresh", refresh).map(drop)
    }
}

/// Returns the precondition for a write. The document must have this etag. An empty etag means that the document must
/// not exist.
pub(super) fn condition(etag: &str) -> Condition {
    match etag {
        "" => Condition::MustNotExist(true),
        etag => Condition::Etag(etag.to_owned()),
    }
}

/// `POST /studio/document`: creates the document, or updates the version that was read.
pub(crate) async fn put(visit: Visit, FormBody(entered): FormBody<DocumentForm>) -> Answer {
    let document = entered.document();
    if let Err(status) = entered.check_times(visit.frame.now()) {
        return refused(visit, &entered, document, &status).await;
    }
    let request = PutDocumentRequest {
        database: entered.db.clone(),
        id: document.id.clone(),
        collection: Some(document.collection.clone()),
        expires_unix_ms: document.expires_unix_ms,
        refresh_unix_ms: document.refresh_unix_ms,
        json: document.json.clone(),
        precondition: Some(Precondition { condition: Some(condition(&entered.etag)) }),
        request_id: entered.request_id.clone(),
    };
    match visit.calls.documents().put_document(request).await {
        Ok(response) => {
            let id = response.into_inner().id;
            Ok(notice::done(&super::path(&entered.db, &id), Notice::DocumentSaved, &id))
        }
        Err(status) => refused(visit, &entered, document, &status).await,
    }
}

/// Redisplays the form with the submitted values and the error. After a conflict, it also contains the stored version.
async fn refused(
    visit: Visit,
    entered: &DocumentForm,
    mut document: Document,
    status: &Status,
) -> Answer {
    let Visit { calls, frame } = visit;
    let db = entered.db.clone();
    let error = FormError::of(&frame, status, &entered.request_id);
    // Show the original error even if the page cannot be loaded.
    let alone = || ErrorPage::with_error(&frame, status, error.clone());
    let rights = Rights::on(&calls, &frame, &db).await.map_err(|_| alone())?;
    let conflict = match is_conflict(status) {
        true => Some(conflict(&calls, &db, &document).await.map_err(|_| alone())?),
        false => None,
    };
    if let Some(conflict) = &conflict {
        // The conflict page shows the stored version, so the next save uses that version's etag.
        document.etag = conflict.now.as_ref().map_or_else(String::new, |it| it.etag.clone());
    }
    let request_id = error.request_id(&frame, &entered.request_id);
    let error = conflict.is_none().then_some(error);
    let one_line = entered.is_one_line();
    let mut page = Show {
        frame,
        rights,
        db,
        document,
        one_line,
        times: entered.times.clone(),
        error,
        json_error: None,
        conflict,
        related: Vec::new(),
        request_id,
    };
    page.error = page.error.take().map(|error| located(error, status, &mut page));
    Ok(answer::page_with(answer::as_http(status.code()).0, &page))
}

/// Converts the position in a JSON error to the line and column in the editor, where the document may be
/// pretty-printed.
fn located(mut error: FormError, status: &Status, page: &mut Show) -> FormError {
    let Some(info) = status.get_details_error_info() else { return error };
    let Some(problem) = info.metadata.get(JSON_PROBLEM) else { return error };
    let offset = info.metadata.get(JSON_OFFSET).and_then(|offset| offset.parse().ok());
    error.why = match offset {
        Some(offset) if page.is_edited() => {
            let (line, column) = layout::place(&page.document.json, offset, &page.text());
            page.json_error = Some(JsonError { line, column, message: problem.clone() });
            format!("Line {line}, column {column}: {problem}.")
        }
        Some(_) | None => format!("The document cannot be saved: {problem}."),
    };
    error.without_field()
}

async fn conflict(calls: &Calls, db: &str, ours: &Document) -> Result<Conflict, Status> {
    let now = match show::found(calls, db, &ours.id).await {
        Ok(now) => Some(now),
        Err(status) if status.code() == Code::NotFound => None,
        Err(status) => return Err(status),
    };
    let (differences, more) = now.as_ref().map_or_else(Default::default, |now| compared(ours, now));
    let differences = differences.into_iter().map(DifferenceView::of).collect();
    Ok(Conflict { now, differences, more, is_creation: ours.etag.is_empty() })
}

/// Returns the differences between the submitted and the stored document. For large documents, reports only that they
/// differ.
fn compared(ours: &Document, now: &Document) -> (Vec<compare::Difference>, bool) {
    let most = limits::STUDIO_EDITED_BYTES_MAX;
    if ours.json.len() > most || now.json.len() > most {
        return (Vec::new(), true);
    }
    let text = |it: &Document| String::from_utf8_lossy(&it.json).into_owned();
    let (mut found, more) = compare::differences(&text(ours), &text(now));
    let metadata = |it: &Document| {
        [
            ("(refresh time)", time_fields::format_time(it.refresh_unix_ms)),
            ("(expiry time)", time_fields::format_time(it.expires_unix_ms)),
            ("(collection)", it.collection.clone()),
        ]
    };
    for ((label, ours), (_, theirs)) in metadata(ours).into_iter().zip(metadata(now)) {
        if ours != theirs {
            let [ours, theirs] = [ours, theirs].map(|it| Some(it).filter(|it| !it.is_empty()));
            found.insert(0, compare::Difference { path: label.to_owned(), ours, theirs });
        }
    }
    (found, more)
}

pub(crate) fn is_conflict(status: &Status) -> bool {
    status.code() == Code::Aborted && reason(status) == Reason::Concurrency
}

/// `POST /studio/document/delete`.
pub(crate) async fn delete(visit: Visit, FormBody(entered): FormBody<DocumentForm>) -> Answer {
    let document = DocumentQuery { db: entered.db.clone(), id: entered.id.clone() };
    if entered.etag.is_empty() {
        let why = "The form is missing the document version.";
        return show::stored(visit, document, Some(Status::invalid_argument(why))).await;
    }
    let request = DeleteDocumentRequest {
        database: entered.db.clone(),
        id: entered.id.clone(),
        precondition: Some(Precondition { condition: Some(condition(&entered.etag)) }),
        request_id: entered.request_id.clone(),
    };
    match visit.calls.documents().delete_document(request).await {
        Ok(_) => {
            let path = PageRequest { db: entered.db, ..PageRequest::default() }.first();
            Ok(notice::done(&path, Notice::DocumentDeleted, &entered.id))
        }
        Err(status) if is_conflict(&status) => {
            let why = "Someone else changed this document after you opened it. This is the current version.";
            show::stored(visit, document, Some(Status::aborted(why))).await
        }
        Err(status) => Err(ErrorPage::of_form(&visit.frame, &entered.request_id)(status)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_ends_of_a_form_are_stored_as_lf_and_nothing_else_changes() {
        let entered = |json: &str, etag: &str| DocumentForm {
            db: "sales".to_owned(),
            id: "a".to_owned(),
            collection: "C".to_owned(),
            json: json.to_owned(),
            etag: etag.to_owned(),
            one_line: String::new(),
            times: Times::default(),
            request_id: String::new(),
        };
        let check = |json: &str, expected: &str| {
            let document = entered(json, "").document();
            assert_eq!(String::from_utf8_lossy(&document.json), expected);
        };
        check("{\r\n  \"a\": 1.10\r\n}", "{\n  \"a\": 1.10\n}");
        check("{\"a\":\"\\r\\n\"}", "{\"a\":\"\\r\\n\"}");
        let spread = "{\r\n  \"a\": \"\\r x\"\r\n}";
        let one_line = DocumentForm { one_line: "yes".to_owned(), ..entered(spread, "") };
        assert_eq!(String::from_utf8_lossy(&one_line.document().json), r#"{"a":"\r x"}"#);
        assert_eq!(condition(""), Condition::MustNotExist(true));
        assert_eq!(condition("7-1-0"), Condition::Etag("7-1-0".to_owned()));
    }

    #[test]
    fn conflict_includes_the_collection_and_skips_the_diff_of_large_documents() {
        let document = |collection: &str, json: String| Document {
            collection: collection.to_owned(),
            json: json.into_bytes(),
            ..Document::default()
        };
        let (found, more) =
            compared(&document("A", "{\"a\":1}".into()), &document("B", "{\"a\":2}".into()));
        let paths: Vec<_> = found.iter().map(|it| it.path.as_str()).collect();
        assert_eq!((paths, more), (vec!["(collection)", "a"], false));
        let large = format!("{{\"a\":\"{}\"}}", "x".repeat(limits::STUDIO_EDITED_BYTES_MAX));
        let (found, more) = compared(&document("A", large), &document("A", "{}".into()));
        assert_eq!((found.len(), more), (0, true));
    }
}
