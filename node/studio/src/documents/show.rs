//! The document page: contents, metadata and edit forms.

use askama::Template;
use axum::{
    extract::Query,
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse as _, Response},
};
use rookery_proto::document::v1::{Document, GetDocumentRequest};
use serde::Deserialize;
use tonic::Status;

use super::{DocumentQuery, compare::Difference, layout, related};
use crate::{
    answer::{self, Answer, ErrorPage},
    contract::Calls,
    invisible_characters::{self, InvisibleCharacter, Piece},
    limits,
    outcome::FormError,
    rights::Rights,
    time_fields,
    visit::{Frame, Visit},
    words,
};

/// Maximum length of a document preview, in characters.
const PREVIEW_CHARS_MAX: usize = 4_000;
/// Maximum number of invisible characters listed on a page.
const HIDDEN_MAX: usize = 20;
/// Maximum ID length in a heading, in characters. Large enough for any valid ID.
const ID_CHARS_MAX: usize = limits::DOCUMENT_ID_BYTES_MAX;

/// The time fields of the editor, as text.
#[derive(Debug, Default, Clone, Deserialize)]
#[serde(default)]
pub(super) struct Times {
    pub expires: String,
    pub refresh: String,
    /// The expiry time when the editor was opened.
    pub stored_expires: String,
}

impl Times {
    fn of(document: &Document) -> Self {
        let expires = time_fields::format_time(document.expires_unix_ms);
        let refresh = time_fields::format_time(document.refresh_unix_ms);
        Self { stored_expires: expires.clone(), expires, refresh }
    }
}

/// A JSON error at a position in the editor.
pub(super) struct JsonError {
    pub line: usize,
    pub column: usize,
    pub message: String,
}

/// The page for an existing or new document.
#[derive(Template)]
#[template(path = "documents/show.html")]
pub(super) struct Show {
    pub frame: Frame,
    pub rights: Rights,
    pub db: String,
    /// The form contents. The etag identifies the version being edited, and is empty for a new document.
    pub document: Document,
    /// Whether the text is stored on one line but pretty-printed for editing.
    pub one_line: bool,
    pub times: Times,
    pub error: Option<FormError>,
    pub json_error: Option<JsonError>,
    /// What someone else changed in the meantime.
    pub conflict: Option<Conflict>,
    /// The IDs of the existing documents that this one names.
    pub related: Vec<String>,
    /// The form's request ID.
    pub request_id: String,
}

/// A conflict with a concurrent change.
pub(super) struct Conflict {
    /// The currently stored document; `None` if it was deleted.
    pub now: Option<Document>,
    pub differences: Vec<DifferenceView>,
    pub more: bool,
    /// Whether the user tried to create the document.
    pub is_creation: bool,
}

/// A difference formatted for display.
pub(super) struct DifferenceView {
    path: Vec<Piece>,
    ours: Vec<Piece>,
    theirs: Vec<Piece>,
}

impl DifferenceView {
    pub(super) fn of(it: Difference) -> Self {
        let value = |it: Option<String>| {
            invisible_characters::pieces(it.as_deref().unwrap_or(words::NONE), 120)
        };
        Self {
            path: invisible_characters::pieces(&it.path, 120),
            ours: value(it.ours),
            theirs: value(it.theirs),
        }
    }
}

impl Conflict {
    fn text(&self) -> Vec<Piece> {
        self.now.as_ref().map_or_else(Vec::new, |it| {
            let text = String::from_utf8_lossy(&it.json);
            let spread = layout::spread(&text, limits::STUDIO_FORMATTED_BYTES_MAX);
            invisible_characters::pieces(spread.as_deref().unwrap_or(&text), PREVIEW_CHARS_MAX)
        })
    }

    fn modified(&self) -> String {
        words::date(self.now.as_ref().map_or(0, |it| it.modified_unix_ms))
    }

    fn etag(&self) -> &str {
        self.now.as_ref().map_or("", |it| &it.etag)
    }

    fn collection(&self) -> Vec<Piece> {
        self.now
            .as_ref()
            .map_or_else(Vec::new, |it| invisible_characters::pieces(&it.collection, ID_CHARS_MAX))
    }
}

fn preview(json: &[u8]) -> Vec<Piece> {
    invisible_characters::pieces(&String::from_utf8_lossy(json), PREVIEW_CHARS_MAX)
}

impl Show {
    /// Returns whether the form creates a document.
    fn is_new(&self) -> bool {
        self.document.etag.is_empty()
    }

    /// Returns whether the page shows the stored document rather than submitted values.
    fn is_stored(&self) -> bool {
        self.document.revision > 0
    }

    /// Returns the permission (operation name) required to save the document.
    fn save(&self) -> &'static str {
        "put-document"
    }

    fn save_words(&self) -> &'static str {
        match (self.conflict.is_some(), self.is_new()) {
            (false, _) => "Save",
            (true, true) => "Create again",
            (true, false) => "Save my version",
        }
    }

    fn may_save(&self) -> bool {
        self.rights.may(self.save())
    }

    /// Returns whether the page shows a stored document to a user who cannot change it.
    fn is_viewer(&self) -> bool {
        self.is_stored() && !self.may_save()
    }

    fn clone_path(&self) -> String {
        let query = words::query(&[("db", self.db.as_str()), ("clone", self.document.id.as_str())]);
        format!("/studio/documents/create{query}")
    }

    /// Returns whether the text is small enough to be edited.
    pub(super) fn is_edited(&self) -> bool {
        self.document.json.len() <= limits::STUDIO_EDITED_BYTES_MAX
    }

    /// Returns the text for the editor. A document stored on one line is pretty-printed. The form records this, so that
    /// the document is minified again on save.
    pub(super) fn text(&self) -> String {
        let text = String::from_utf8_lossy(&self.document.json);
        let spread =
            self.one_line.then(|| layout::spread(&text, limits::STUDIO_FORMATTED_BYTES_MAX));
        spread.flatten().unwrap_or_else(|| text.into_owned())
    }

    fn preview(&self) -> Vec<Piece> {
        preview(&self.document.json)
    }

    fn title(&self) -> Vec<Piece> {
        invisible_characters::pieces(&self.document.id, ID_CHARS_MAX)
    }

    fn title_text(&self) -> String {
        invisible_characters::plain(&self.document.id, ID_CHARS_MAX)
    }

    fn collection(&self) -> Vec<Piece> {
        invisible_characters::pieces(&self.document.collection, ID_CHARS_MAX)
    }

    fn hidden(&self) -> Vec<InvisibleCharacter> {
        invisible_characters::hidden(&self.text(), HIDDEN_MAX).0
    }

    fn more_hidden(&self) -> bool {
        invisible_characters::hidden(&self.text(), HIDDEN_MAX).1
    }

    fn document_query(&self) -> DocumentQuery {
        DocumentQuery { db: self.db.clone(), id: self.document.id.clone() }
    }

    fn time(&self, unix_ms: &i64) -> String {
        words::moment(*unix_ms)
    }

    fn relative(&self, unix_ms: &i64) -> String {
        words::relative(*unix_ms, self.frame.now())
    }

    fn bytes(&self) -> String {
        words::bytes(self.document.json.len() as u64)
    }

    fn edited_max(&self) -> String {
        words::bytes(limits::STUDIO_EDITED_BYTES_MAX as u64)
    }
}

/// Loads the current version of a document.
pub(super) async fn found(calls: &Calls, database: &str, id: &str) -> Result<Document, Status> {
    let request =
        GetDocumentRequest { database: database.to_owned(), id: id.to_owned(), stale_ok: false };
    let found = calls.documents().get_document(request).await?.into_inner().document;
    found.ok_or_else(|| Status::not_found("The response does not contain a document."))
}

/// `GET /studio/document?db=&id=`.
pub(crate) async fn page(visit: Visit, Query(document): Query<DocumentQuery>) -> Answer {
    stored(visit, document, None).await
}

/// Renders the page for a stored document, including the error if a change was rejected.
pub(super) async fn stored(visit: Visit, query: DocumentQuery, error: Option<Status>) -> Answer {
    let Visit { calls, frame } = visit;
    let document = found(&calls, &query.db, &query.id).await;
    let document = document.map_err(ErrorPage::before_change(&frame))?;
    let rights = Rights::on(&calls, &frame, &query.db).await?;
    let related = related::ids(&calls, &query.db, &document).await;
    let code = error.as_ref().map_or(StatusCode::OK, |it| answer::as_http(it.code()).0);
    let page = Show {
        error: error.map(|status| FormError::of(&frame, &status, "")),
        request_id: frame.request_id(),
        one_line: layout::is_one_line(&document.json),
        times: Times::of(&document),
        json_error: None,
        conflict: None,
        related,
        db: query.db,
        document,
        rights,
        frame,
    };
    Ok(answer::page_with(code, &page))
}

/// `GET /studio/document/download?db=&id=`: the document's bytes as a file.
pub(crate) async fn download(visit: Visit, Query(query): Query<DocumentQuery>) -> Answer {
    let Visit { calls, frame } = visit;
    let document = found(&calls, &query.db, &query.id).await.map_err(ErrorPage::on(&frame))?;
    Ok(json_file(document.json))
}

/// Returns a response that the browser saves as a file.
pub(super) fn json_file(json: Vec<u8>) -> Response {
    let mut response = json.into_response();
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(
        header::CONTENT_DISPOSITION,
        HeaderValue::from_static("attachment; filename=\"document.json\""),
    );
    response
}

/// The initial values of a new document.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct NewDocument {
    db: String,
    collection: String,
    /// The ID of a document whose content and collection are copied.
    clone: String,
}

/// `GET /studio/documents/create?db=`.
pub(crate) async fn create_form(visit: Visit, Query(request): Query<NewDocument>) -> Answer {
    let Visit { calls, frame } = visit;
    let rights = Rights::on(&calls, &frame, &request.db).await?;
    let request_id = frame.request_id();
    let (collection, json) = if request.clone.is_empty() {
        (request.collection, b"{\n  \n}".to_vec())
    } else {
        let original = found(&calls, &request.db, &request.clone).await;
        let original = original.map_err(ErrorPage::on(&frame))?;
        (original.collection, original.json)
    };
    // A clone of `orders/17` gets the next free number of `orders/`.
    let id = request.clone.rsplit_once('/').map_or_else(String::new, |it| format!("{}/", it.0));
    let one_line = layout::is_one_line(&json);
    let document = Document { id, collection, json, ..Document::default() };
    let page = Show {
        frame,
        rights,
        db: request.db,
        document,
        one_line,
        times: Times::default(),
        json_error: None,
        error: None,
        conflict: None,
        related: Vec::new(),
        request_id,
    };
    Ok(answer::page(&page))
}
