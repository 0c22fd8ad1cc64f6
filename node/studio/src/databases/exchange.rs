//! Import and export of a database. Files are streamed in both directions.

use askama::Template;
use axum::extract::{Query, Request};
use futures::{Stream, StreamExt as _, TryStreamExt as _, stream};
use rookery_proto::exchange::v1::{
    ExportDatabaseRequest, ExportDatabaseResponse, ExportFormat, ImportDatabaseRequest,
    ImportDatabaseResponse, ImportMapping, ImportMode,
};
use serde::Deserialize;
use tonic::Status;

use super::{
    import_mapping,
    show::{DatabaseQuery, found},
};
use crate::{
    answer::{self, Answer, ErrorPage},
    contract::Calls,
    download,
    fields::Fields,
    form_body::FormBody,
    outcome::FormError,
    upload::{self, Upload},
    visit::{Frame, Visit},
    words,
};

#[derive(Template)]
#[template(path = "databases/exchange.html")]
struct Page {
    frame: Frame,
    db: String,
    /// The values of the import form.
    options: ImportDatabaseRequest,
    /// The text of the fields for JSON and CSV.
    form: Fields,
    /// The last response to the submitted import, if it has started.
    progress: Option<ImportDatabaseResponse>,
    error: Option<FormError>,
}

impl Page {
    fn new(frame: Frame, db: String) -> Self {
        let request_id = frame.request_id();
        let options = ImportDatabaseRequest { request_id, ..Default::default() };
        Self { frame, db, options, form: Fields::default(), progress: None, error: None }
    }

    /// Imports the file, and records the options and the progress for display.
    async fn import(&mut self, calls: &Calls, upload: Upload, dry_run: bool) -> Result<(), Status> {
        for name in import_mapping::FIELDS {
            self.form.set(name, upload.field(name));
        }
        let mapping = import_mapping::parse(|name| upload.field(name));
        let mode = match upload.field("existing").as_str() {
            "skip" => ImportMode::Skip,
            "overwrite" => ImportMode::Overwrite,
            _ => ImportMode::Fail,
        };
        self.options = ImportDatabaseRequest {
            database: self.db.clone(),
            request_id: upload.field("request_id"),
            on_existing: mode.into(),
            partial: !upload.field("partial").is_empty(),
            skip_invalid: !upload.field("skip_invalid").is_empty(),
            keep_metadata: !upload.field("keep_metadata").is_empty(),
            mapping: Some(ImportMapping { file_name: upload.file_name.clone(), ..mapping }),
            dry_run,
            ..Default::default()
        };
        let chunks = upload.chunks.map(|chunk| ImportDatabaseRequest {
            data: chunk.bytes,
            end: chunk.is_last,
            ..Default::default()
        });
        let requests = stream::iter([self.options.clone()]).chain(chunks);
        let mut responses = calls.exchange().import_database(requests).await?.into_inner();
        while let Some(response) = responses.message().await? {
            if self.progress.insert(response).done {
                return Ok(());
            }
        }
        Err(download::incomplete())
    }
}

/// Describes what was imported, such as `12 documents, 1 attachment`.
fn imported(progress: &ImportDatabaseResponse) -> String {
    let counts = progress.imported.unwrap_or_default();
    let others = [
        (counts.attachments, "attachment"),
        (counts.counters, "counter"),
        (counts.values, "compare-exchange value"),
        (counts.revisions, "revision"),
        (counts.sequences, "ID sequence"),
        (counts.settings, "setting"),
        (counts.indexes, "index definition"),
    ];
    let others = others.into_iter().filter(|(count, _)| *count > 0);
    let all = [(counts.documents, "document")].into_iter().chain(others);
    all.map(|(count, noun)| words::several(count, noun)).collect::<Vec<_>>().join(", ")
}

/// Describes what was skipped, such as `existing (3)`.
fn skipped(progress: &ImportDatabaseResponse) -> String {
    let kinds = progress.skipped.iter().filter(|(_, count)| **count > 0);
    let parts: Vec<String> =
        kinds.map(|(kind, count)| format!("{kind} ({})", words::count(*count))).collect();
    parts.join(", ")
}

/// `GET /studio/database/import?db=`.
pub(super) async fn page(visit: Visit, Query(document): Query<DatabaseQuery>) -> Answer {
    let database = found(&visit.calls, &document).await.map_err(ErrorPage::on(&visit.frame))?;
    Ok(answer::page(&Page::new(visit.frame, database.name)))
}

#[derive(Deserialize)]
pub(super) struct ImportQuery {
    #[serde(default)]
    db: String,
    /// In the URL, because the value of a button would arrive after the file.
    #[serde(default)]
    preview: bool,
}

/// `POST /studio/database/import?db=&preview=`.
pub(super) async fn import(
    visit: Visit,
    Query(ImportQuery { db, preview }): Query<ImportQuery>,
    request: Request,
) -> Answer {
    let Visit { calls, frame } = visit;
    upload::admit(frame.why_not("import-database")).map_err(ErrorPage::on(&frame))?;
    let mut page = Page::new(frame.clone(), db);
    let owner = &frame.who().thumbprint;
    let result =
        upload::receive(owner, request, |upload| page.import(&calls, upload, preview)).await;
    let (Ok(Err(status)) | Err(status)) = result else {
        if preview {
            return Ok(answer::page(&page));
        }
        return Ok(answer::page(&Page { progress: page.progress, ..Page::new(frame, page.db) }));
    };
    let error = FormError::of(&frame, &status, &page.options.request_id).without_field();
    page.options.request_id = error.request_id(&frame, &page.options.request_id);
    page.error = Some(import_mapping::error(error));
    page.progress.take_if(|_| preview);
    Ok(answer::page_with(answer::as_http(status.code()).0, &page))
}

#[derive(Deserialize)]
pub(super) struct ExportForm {
    db: String,
    format: Format,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Format {
    Jsonl,
    Rookery,
}

/// `POST /studio/database/export`. Not a GET, so that a link on another site cannot start an export.
pub(super) async fn export(visit: Visit, FormBody(form): FormBody<ExportForm>) -> Answer {
    let Visit { calls, frame } = visit;
    let (format, extension) = match form.format {
        Format::Jsonl => (ExportFormat::Jsonl, "jsonl"),
        Format::Rookery => (ExportFormat::Rookery, "rookery"),
    };
    let request = ExportDatabaseRequest {
        database: form.db.clone(),
        format: format.into(),
        ..Default::default()
    };
    let responses = calls.exchange().export_database(request).await;
    let responses = responses.map_err(ErrorPage::before_change(&frame))?.into_inner();
    // Until the first chunk has arrived, an error can still be shown as a page.
    let mut chunks = Box::pin(until_summary(responses));
    let first = chunks.try_next().await.map_err(ErrorPage::before_change(&frame))?;
    let name = format!("{}.{extension}", form.db);
    Ok(download::stream(&name, stream::iter(first.map(Ok)).chain(chunks)))
}

/// Returns the bytes of an export. Fails if the responses end without the summary.
fn until_summary<S>(responses: S) -> impl Stream<Item = Result<Vec<u8>, Status>> + Send
where
    S: Stream<Item = Result<ExportDatabaseResponse, Status>> + Send + Unpin,
{
    stream::try_unfold(Some(responses), |responses| async move {
        let Some(mut responses) = responses else { return Ok::<_, Status>(None) };
        let response = responses.next().await.ok_or_else(download::incomplete)??;
        Ok(Some((response.data, response.summary.is_none().then_some(responses))))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn export_without_a_summary_fails() {
        for is_complete in [true, false] {
            let responses = [None, is_complete.then(Default::default)]
                .map(|summary| Ok(ExportDatabaseResponse { data: vec![1], summary }));
            let file = until_summary(stream::iter(responses)).try_concat().await;
            assert_eq!(file.ok(), is_complete.then(|| vec![1, 1]));
        }
    }
}
