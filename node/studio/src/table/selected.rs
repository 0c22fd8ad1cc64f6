//! Deletes or exports the selected rows of a table.

use axum::{http::header, response::IntoResponse as _};
use rookery_proto::document::v1::{
    BatchWriteRequest, DeleteWrite, Document, GetDocumentsRequest, Precondition, Write,
    precondition::Condition, write::Operation,
};
use tonic::Status;

use crate::{
    answer::{self, Answer, ErrorPage},
    confirm::Confirm,
    documents::change::is_conflict,
    form_body::FormBody,
    limits,
    notice::{self, Notice},
    rights::Rights,
    visit::Visit,
    words,
};

/// Maximum number of IDs that the confirmation names.
const NAMED_MAX: usize = 10;

/// The fields of a form. `row` occurs once for each selected document.
type Pairs = Vec<(String, String)>;

/// Returns the value of a row's checkbox. The ID is in hexadecimal, which keeps its invisible characters off the page.
pub(super) fn key(document: &Document) -> String {
    format!("{}.{}", document.etag, hex::encode(&document.id))
}

/// Returns the ID and the etag of each selected document.
fn selection(form: &[(String, String)]) -> Result<Vec<(String, String)>, Status> {
    let parse = |key: &str| {
        let (etag, id) = key.rsplit_once('.')?;
        let id = String::from_utf8(hex::decode(id).ok()?).ok()?;
        Some((id, etag.to_owned()))
    };
    let keys = form.iter().filter(|(name, _)| name == "row");
    let rows: Option<Vec<_>> = keys.map(|(_, key)| parse(key)).collect();
    rows.filter(|rows| !rows.is_empty())
        .ok_or_else(|| Status::invalid_argument("Select at least one document."))
}

fn field(form: &[(String, String)], name: &str) -> String {
    form.iter().find(|(key, _)| key == name).map(|(_, value)| value.clone()).unwrap_or_default()
}

/// Returns the table that the form came from. Any other target is replaced, so that a form cannot redirect elsewhere.
fn origin(form: &[(String, String)]) -> String {
    let path = field(form, "back");
    let is_table = ["/studio/documents?", "/studio/query?"].iter().any(|it| path.starts_with(it));
    let fits = path.len() <= limits::STUDIO_RETURN_PATH_BYTES_MAX;
    if is_table && fits && path.bytes().all(|byte| byte.is_ascii_graphic()) {
        return path;
    }
    format!("/studio/documents{}", words::query(&[("db", &field(form, "db"))]))
}

/// `POST /studio/documents/delete`: asks for confirmation, then deletes the versions that the table showed, or nothing.
pub(crate) async fn delete(visit: Visit, FormBody(form): FormBody<Pairs>) -> Answer {
    let rows = selection(&form).map_err(ErrorPage::before_change(&visit.frame))?;
    if field(&form, "confirmed").is_empty() {
        return confirm(visit, &form, &rows).await;
    }
    let (count, request_id) = (rows.len() as u64, field(&form, "request_id"));
    let write = |(id, etag): (String, String)| Write {
        id,
        precondition: Some(Precondition { condition: Some(Condition::Etag(etag)) }),
        operation: Some(Operation::Delete(DeleteWrite {})),
    };
    let request = BatchWriteRequest {
        database: field(&form, "db"),
        writes: rows.into_iter().map(write).collect(),
        request_id: request_id.clone(),
    };
    let explain = |status: Status| match is_conflict(&status) {
        true => Status::aborted(
            "A selected document has changed since the table was loaded. Reload the table and select the documents again.",
        ),
        false => status,
    };
    let result = visit.calls.documents().batch_write(request).await;
    result.map_err(explain).map_err(ErrorPage::of_form(&visit.frame, &request_id))?;
    Ok(notice::done(&origin(&form), Notice::DocumentsDeleted, &words::several(count, "document")))
}

async fn confirm(visit: Visit, form: &[(String, String)], rows: &[(String, String)]) -> Answer {
    let Visit { calls, frame } = visit;
    let (database, back) = (field(form, "db"), origin(form));
    let rights = Rights::on(&calls, &frame, &database).await?;
    let mut names: Vec<String> = rows.iter().take(NAMED_MAX).map(|(id, _)| id.clone()).collect();
    if rows.len() > NAMED_MAX {
        names.push(format!("and {} more", rows.len() - NAMED_MAX));
    }
    let mut fields = vec![
        ("db", database.clone()),
        ("back", back.clone()),
        ("confirmed", true.to_string()),
        ("request_id", frame.request_id()),
    ];
    fields
        .extend(form.iter().filter(|(name, _)| name == "row").map(|(_, key)| ("row", key.clone())));
    Ok(answer::page(&Confirm {
        above: vec![(back.clone(), database)],
        title: format!("Delete {}", words::several(rows.len() as u64, "document")),
        consequences: vec![
            format!("This deletes {}.", names.join(", ")),
            "A document can be restored only if a revision rule keeps its history.".to_owned(),
        ],
        error: None,
        action: "/studio/documents/delete",
        fields,
        button: "Delete".to_owned(),
        is_destructive: true,
        why_not: rights.why_not("batch-write").map(str::to_owned),
        back,
        frame,
    }))
}

/// `POST /studio/documents/export`: the selected documents as JSON lines, in the format that an import reads.
pub(crate) async fn export(visit: Visit, FormBody(form): FormBody<Pairs>) -> Answer {
    let refused = ErrorPage::before_change(&visit.frame);
    let rows = selection(&form).map_err(&refused)?;
    let request = GetDocumentsRequest {
        database: field(&form, "db"),
        ids: rows.iter().map(|(id, _)| id.clone()).collect(),
        stale_ok: false,
    };
    let response = visit.calls.documents().get_documents(request).await.map_err(&refused)?;
    let documents = response.into_inner().documents;
    if !documents.iter().map(|it| &it.etag).eq(rows.iter().map(|(_, etag)| etag)) {
        let why = "These documents have changed since the page was opened. Reload the page and export again.";
        return Err(refused(Status::aborted(why)));
    }
    let headers = [
        (header::CONTENT_TYPE, "application/jsonl; charset=utf-8"),
        (header::CONTENT_DISPOSITION, "attachment; filename=\"documents.jsonl\""),
    ];
    Ok((headers, lines(documents)).into_response())
}

fn lines(documents: Vec<Document>) -> Vec<u8> {
    let mut lines = Vec::new();
    for document in documents {
        let head = serde_json::json!({ "id": document.id, "collection": document.collection });
        let head = head.to_string();
        // The stored bytes are copied without parsing, because they were validated when they were written. Line breaks
        // can be removed, because JSON escapes them in strings.
        lines.extend_from_slice(head.trim_end_matches('}').as_bytes());
        lines.extend_from_slice(b",\"document\":");
        lines.extend(document.json.into_iter().filter(|byte| !matches!(byte, b'\n' | b'\r')));
        lines.extend_from_slice(b"}\n");
    }
    lines
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn document(id: &str, etag: &str, json: &str) -> Document {
        let collection = "C}".to_owned();
        Document {
            id: id.to_owned(),
            etag: etag.to_owned(),
            json: json.as_bytes().to_vec(),
            collection,
            ..Document::default()
        }
    }

    #[test]
    fn an_exported_line_holds_the_document_as_it_is_stored() {
        let json = "{\r\n \"n\": 12345678901234567890123,\n \"s\": \"a\\nb}\" }";
        let exported = lines(vec![document("a\"}", "1", json), document("b", "1", "{}")]);
        let text = String::from_utf8(exported).unwrap();
        assert_eq!(
            text,
            "{\"id\":\"a\\\"}\",\"collection\":\"C}\",\"document\":{ \"n\": 12345678901234567890123, \"s\": \"a\\nb}\" }}\n\
             {\"id\":\"b\",\"collection\":\"C}\",\"document\":{}}\n"
        );
        assert!(text.lines().all(|line| serde_json::from_str::<serde_json::Value>(line).is_ok()));
    }

    #[test]
    fn a_form_returns_only_to_a_table() {
        for (back, is_kept) in [
            ("/studio/query?db=a&query=from%20A", true),
            ("/studio/documents?db=a&sort=n", true),
            ("//elsewhere.example/studio/query?", false),
            ("/studio/query?\r\nx: y", false),
        ] {
            let form = [("db".to_owned(), "a".to_owned()), ("back".to_owned(), back.to_owned())];
            assert_eq!(origin(&form), if is_kept { back } else { "/studio/documents?db=a" });
        }
    }
}
