//! The options and the output of `rookery db import` for the files of other programs.

use std::{fs::File, io::Seek as _, path::Path, time::Duration};

use clap::{Args, ValueEnum};
use rookery_client::{Client, proto::exchange::v1 as proto};
use serde_json::{Value, json};

use super::report;
use crate::{Format, Result, Row, Session, operation::ProgressBar};

const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// How the objects or rows of a file become documents.
#[derive(Debug, Args)]
pub(super) struct Mapping {
    /// Collection for plain objects and rows [default: the name of the file]
    #[arg(long, value_name = "NAME")]
    collection: Option<String>,
    /// Field or column with the IDs, or `-` to generate them [default: _id if it exists]
    #[arg(long, value_name = "FIELD")]
    id_field: Option<String>,
    /// Types of CSV columns: text, number, boolean or json [default: inferred]
    #[arg(long, value_name = "COLUMN=TYPE,…", value_delimiter = ',', value_parser = column)]
    types: Vec<proto::ImportColumn>,
    /// File format [default: detected]
    #[arg(long)]
    format: Option<FileFormat>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum FileFormat {
    /// Objects or arrays of objects, stored without any conversion
    Json,
    /// Cells separated by commas, semicolons, tabs or bars, with optional quotes
    Csv,
    /// Cells separated by tabs, in which quotes are ordinary characters
    PlainTsv,
}

impl Mapping {
    pub(super) fn to_proto(&self, file: &Path) -> proto::ImportMapping {
        let format = match self.format {
            None => proto::ImportFormat::Unspecified,
            Some(FileFormat::Json) => proto::ImportFormat::Json,
            Some(FileFormat::Csv) => proto::ImportFormat::Csv,
            Some(FileFormat::PlainTsv) => proto::ImportFormat::PlainTsv,
        };
        let name = file.file_name().filter(|name| *name != "-").unwrap_or_default();
        proto::ImportMapping {
            format: format.into(),
            file_name: name.to_string_lossy().into_owned(),
            collection: self.collection.clone().unwrap_or_default(),
            id_field: self.id_field.clone().unwrap_or_default(),
            types: self.types.clone(),
            can_resend: false,
        }
    }
}

fn column(text: &str) -> std::result::Result<proto::ImportColumn, String> {
    let (name, kind) = text.rsplit_once('=').ok_or("expected COLUMN=TYPE, such as zip=text")?;
    Ok(proto::ImportColumn { name: name.to_owned(), kind: kind.to_owned() })
}

/// Imports a file with a progress bar. It shows the part that has been sent, or the documents if the size is unknown.
pub(super) async fn upload(
    client: &Client,
    request: proto::ImportDatabaseRequest,
    file: File,
    mut on_progress: impl FnMut(&proto::ImportDatabaseResponse),
) -> std::result::Result<proto::ImportDatabaseResponse, rookery_client::Error> {
    let size = file.metadata().ok().filter(|it| it.is_file()).map_or(0, |it| it.len());
    // Both handles share their position.
    let (bar, mut observed) = (ProgressBar::default(), file.try_clone().ok().filter(|_| size > 0));
    let on_response = |totals: &proto::ImportDatabaseResponse| {
        on_progress(totals);
        if size == 0 {
            bar.show(totals.imported.unwrap_or_default().documents, 0, "documents");
        }
    };
    let mut import =
        Box::pin(client.import_database(request, tokio::fs::File::from_std(file), on_response));
    loop {
        if let Ok(result) = tokio::time::timeout(PROGRESS_INTERVAL, &mut import).await {
            return result;
        }
        if let Some(sent) = observed.as_mut().and_then(|file| file.stream_position().ok()) {
            bar.show(sent >> 10, size.div_ceil(1024), "KiB");
        }
    }
}

/// Checks a file, and prints what an import would store.
pub(super) async fn dry_run(
    session: &mut Session,
    client: &Client,
    request: proto::ImportDatabaseRequest,
    file: File,
) -> Result<()> {
    let row = Row::new().with("database", request.database.clone()).with("dry_run", true);
    let totals = upload(client, request, file, |_| {}).await?;
    let is_for_humans = matches!(session.out.format, Format::Table | Format::Wide);
    report::print(&totals, is_for_humans);
    let row = report::add_to(row, &totals, is_for_humans);
    let samples = totals.samples.into_iter();
    if !is_for_humans {
        let samples =
            samples.map(|it| json!({"id": it.id, "collection": it.collection, "text": it.text}));
        return session.out.one("database", &row.with("samples", samples.collect::<Value>()));
    }
    session.out.one("database", &row)?;
    session.out.line("")?;
    let rows: Vec<_> = samples.map(|it| vec![it.id, it.collection, it.text]).collect();
    session.out.text_table(&["ID", "COLLECTION", "DOCUMENT"].map(String::from), &rows)
}

/// Adds how the file was read.
pub(super) fn with_layout(row: Row, layout: Option<proto::ImportLayout>) -> Row {
    let Some(layout) = layout else { return row };
    let row = row.with("format", layout.format).with("collection", layout.collection);
    if layout.columns.is_empty() {
        return row;
    }
    row.with("types", layout.columns.into_iter().map(|it| (it.name, it.kind)).collect::<Value>())
}
