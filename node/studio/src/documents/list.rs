//! The document table, the collection list, and the export of the displayed rows.

use askama::Template;
use axum::{
    extract::Query,
    http::{HeaderValue, StatusCode, header},
    response::IntoResponse as _,
};
use rookery_proto::{
    database::v1::{GetDatabaseStatisticsRequest, GetDatabaseStatisticsResponse},
    document::v1::{Document, ListDocumentsResponse},
};
use sha2::{Digest as _, Sha256};
use tonic::{Request, Status};

use super::{columns, pages::PageRequest};
use crate::{
    answer::{self, Answer, ErrorPage},
    contract::Calls,
    databases::PATIENCE,
    invisible_characters::{self, Piece},
    rights::Rights,
    visit::{Frame, Visit},
    words,
};

/// Maximum number of collections that the page lists.
const COLLECTIONS_MAX: u32 = 12;
/// Maximum number of characters in a table cell. The document page shows the full value.
const CELL_CHARS_MAX: usize = 60;
/// Maximum ID length in a table, in characters.
const ID_CHARS_MAX: usize = 120;

#[derive(Template)]
#[template(path = "documents/list.html")]
struct List {
    frame: Frame,
    rights: Rights,
    request: PageRequest,
    counted: Option<Totals>,
    columns: Vec<Column>,
    rows: Vec<Row>,
    next: String,
    export: String,
    error: Option<String>,
}

impl List {
    fn deleted(&self) -> String {
        super::restore::deleted_path(&self.request.db, "")
    }

    /// Returns the current column names, for use as the form field's placeholder.
    fn placeholder(&self) -> String {
        let names: Vec<&str> = self.columns.iter().map(|it| it.path.as_str()).collect();
        invisible_characters::plain(&names.join(", "), CELL_CHARS_MAX)
    }
}

struct Column {
    path: String,
    title: Vec<Piece>,
}

struct Row {
    id: Vec<Piece>,
    path: String,
    collection: Vec<Piece>,
    modified: String,
    bytes: String,
    cells: Vec<Vec<Piece>>,
}

/// The number of documents, the size, and the collections.
struct Totals {
    documents: String,
    bytes: String,
    collections: Vec<Collection>,
    more: bool,
    all: String,
}

struct Collection {
    name: Vec<Piece>,
    documents: String,
    /// The link to the list filtered by this collection. Empty for documents without a collection, because there is no
    /// filter for them.
    path: String,
    current: bool,
}

/// `GET /studio/documents`.
pub(crate) async fn page(visit: Visit, Query(requested): Query<PageRequest>) -> Answer {
    let Visit { calls, frame } = visit;
    if requested.db.is_empty() {
        return Ok(answer::page(&List::empty(frame, requested)));
    }
    let rights = Rights::on(&calls, &frame, &requested.db).await?;
    let listing = async { calls.documents().list_documents(requested.request()).await };
    let (listed, counted) = tokio::join!(listing, counted(&calls, &rights, &requested));
    let (listed, code, error) = match listed {
        Ok(listed) => (listed.into_inner(), StatusCode::OK, None),
        Err(status) => {
            let (code, _) = answer::as_http(status.code());
            (ListDocumentsResponse::default(), code, Some(answer::field(&status).1))
        }
    };
    let columns = match columns::chosen(&requested.columns) {
        none if none.is_empty() => {
            columns::of_documents(listed.documents.iter().map(|it| it.json.as_slice()))
        }
        chosen => chosen,
    };
    let export = requested.export(&digest(&listed.documents));
    let page = List {
        next: requested.next(&listed.next_page_token),
        rows: listed.documents.iter().map(|it| row(&requested.db, it, &columns)).collect(),
        columns: columns.into_iter().map(Column::of).collect(),
        frame,
        rights,
        request: requested,
        counted,
        export,
        error,
    };
    Ok(answer::page_with(code, &page))
}

impl List {
    fn empty(frame: Frame, request: PageRequest) -> Self {
        Self {
            frame,
            rights: Rights::none(),
            request,
            counted: None,
            columns: Vec::new(),
            rows: Vec::new(),
            next: String::new(),
            export: String::new(),
            error: None,
        }
    }
}

/// Returns the statistics, or `None` if the user may not see them or the call fails or takes too long. The page works
/// without them.
async fn counted(calls: &Calls, rights: &Rights, requested: &PageRequest) -> Option<Totals> {
    if !rights.may("view-statistics") {
        return None;
    }
    let mut request = Request::new(GetDatabaseStatisticsRequest {
        name: requested.db.clone(),
        page_size: COLLECTIONS_MAX,
        page_token: String::new(),
        stale_ok: false,
    });
    request.set_timeout(PATIENCE);
    let answer = calls.databases().get_database_statistics(request).await.ok()?.into_inner();
    Some(Totals::of(answer, requested))
}

impl Totals {
    fn of(answer: GetDatabaseStatisticsResponse, request: &PageRequest) -> Self {
        let collection = |it: rookery_proto::database::v1::CollectionStatistics| Collection {
            current: !it.name.is_empty() && it.name == request.collection,
            path: if it.name.is_empty() { String::new() } else { request.of_collection(&it.name) },
            name: invisible_characters::pieces(&it.name, CELL_CHARS_MAX),
            documents: words::count(it.documents),
        };
        Self {
            documents: words::count(answer.documents),
            bytes: words::bytes(answer.bytes),
            collections: answer.collections.into_iter().map(collection).collect(),
            more: !answer.next_page_token.is_empty(),
            all: format!("/studio/database{}", words::query(&[("db", &request.db)])),
        }
    }
}

impl Column {
    fn of(path: String) -> Self {
        Self { title: invisible_characters::pieces(&path, CELL_CHARS_MAX), path }
    }
}

fn row(database: &str, document: &Document, columns: &[String]) -> Row {
    let cell = |text: &String| invisible_characters::pieces(text, CELL_CHARS_MAX);
    Row {
        id: invisible_characters::pieces(&document.id, ID_CHARS_MAX),
        path: super::path(database, &document.id),
        collection: invisible_characters::pieces(&document.collection, CELL_CHARS_MAX),
        modified: words::date(document.modified_unix_ms),
        bytes: words::bytes(document.json.len() as u64),
        cells: columns::cells(&document.json, columns).iter().map(cell).collect(),
    }
}

/// Returns a digest of the IDs and versions of the displayed rows.
fn digest(documents: &[Document]) -> String {
    let mut digest = Sha256::new();
    for document in documents {
        for part in [&document.id, &document.etag] {
            digest.update((part.len() as u64).to_be_bytes());
            digest.update(part);
        }
    }
    let digest = hex::encode(digest.finalize());
    digest.get(..32).unwrap_or_default().to_owned()
}

/// `GET /studio/documents/export`: the displayed rows as JSON lines, in the format that `rookery doc bulk` reads.
pub(crate) async fn export(visit: Visit, Query(request): Query<PageRequest>) -> Answer {
    let Visit { calls, frame } = visit;
    let refused = ErrorPage::on(&frame);
    let listed = calls.documents().list_documents(request.request()).await.map_err(&refused)?;
    let documents = listed.into_inner().documents;
    if !request.rows.is_empty() && request.rows != digest(&documents) {
        let why = "These documents have changed since the page was opened. Reload the page and export again.";
        return Err(refused(Status::aborted(why)));
    }
    let mut response = lines(documents).into_response();
    let headers = response.headers_mut();
    headers
        .insert(header::CONTENT_TYPE, HeaderValue::from_static("application/jsonl; charset=utf-8"));
    headers.insert(
        header::CONTENT_DISPOSITION,
        HeaderValue::from_static("attachment; filename=\"documents.jsonl\""),
    );
    Ok(response)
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
    fn shown_rows_are_identified_by_ids_and_versions() {
        let of = |rows: &[(&str, &str)]| {
            let rows: Vec<_> = rows.iter().map(|(id, etag)| document(id, etag, "{}")).collect();
            digest(&rows)
        };
        let shown = of(&[("a", "7-1-0"), ("b", "7-2-0")]);
        assert_eq!(shown, of(&[("a", "7-1-0"), ("b", "7-2-0")]));
        for other in [
            &[("a", "7-1-0")][..],
            &[("a", "7-1-0"), ("b", "7-3-0")],
            &[("b", "7-2-0"), ("a", "7-1-0")],
            &[("a", "7-1-0"), ("b7", "-2-0")],
            &[],
        ] {
            assert_ne!(shown, of(other), "{other:?}");
        }
    }

    #[test]
    fn row_is_truncated_and_shows_invisible_characters() {
        let long = format!("{{\"s\":\"{}\",\"x\":\"a\u{202e}b\"}}", "y".repeat(100_000));
        let row = row("sales", &document(&"i".repeat(512), "1", &long), &["s".into(), "x".into()]);
        let chars =
            |pieces: &[Piece]| pieces.iter().map(|it| it.text.chars().count()).sum::<usize>();
        assert_eq!(chars(&row.cells[0]), CELL_CHARS_MAX + 1);
        assert_eq!(row.cells[1].iter().filter(|piece| piece.is_invisible).count(), 1);
        assert_eq!(chars(&row.id), ID_CHARS_MAX + 1);
        assert!(row.path.ends_with(&"i".repeat(512)), "the link is not truncated");
        assert_eq!(row.bytes, "97.7 KiB");
    }
}
