//! `rookery db export` and `rookery db import`.

mod ordinary;
mod report;
mod resume;

use std::{
    fs::File,
    io::{self, BufReader, Seek as _, SeekFrom, Write as _},
    os::fd::AsFd as _,
    path::{Path, PathBuf},
};

use clap::{Args, ValueEnum};
use rookery_base::names::DatabaseName;
use rookery_client::{
    Client,
    proto::{
        exchange::v1::{self as proto, start_import_request::Source},
        task::v1::backup_destination::Place,
    },
};

use self::resume::Prefix;
use super::{
    CommandError, Format, Result, Row, Session,
    backup::{Destination, on_suitable_node},
    error::Exit,
    message,
    operation::{Follow, ProgressBar},
    partial_file::PartialFile,
};

/// Files up to this size are imported so quickly that the hint on resuming would only distract.
const SMALL_FILE_BYTES: u64 = 1024 * 1024;

/// Arguments for `rookery db export`.
#[derive(Debug, Args)]
pub(super) struct Export {
    /// Database name
    name: String,
    /// File to create [default: standard output]
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// File format [default: rookery if the file name ends in .rookery, otherwise jsonl]
    #[arg(long)]
    format: Option<FileFormat>,
    /// Continue an interrupted export of this file, and keep going if a node fails. The parts then show different times
    #[arg(long, requires = "out")]
    resume: bool,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(super) enum FileFormat {
    /// One document per line
    Jsonl,
    /// Exact bytes, with attachments, counters, values, sequences, settings and indexes
    Rookery,
}

impl Export {
    pub(super) async fn run(self, session: &mut Session, client: &Client) -> Result<()> {
        let Some(path) = self.out.as_deref().filter(|path| *path != Path::new("-")) else {
            if self.resume {
                return Err(CommandError::usage("--resume needs a file; name it with --out"));
            }
            let start = Prefix::default();
            return self.download(client, &start, |bytes| session.out.bytes(bytes)).await.map(drop);
        };
        let name =
            DatabaseName::parse(&self.name).map_err(|e| CommandError::usage(e.to_string()))?;
        let mut partial = PartialFile::resumable(path, name.as_str())?;
        let result = tokio::select! {
            result = self.fill(client, path, &mut partial.file) => result,
            Ok(()) = tokio::signal::ctrl_c() => Err(CommandError::cancelled()),
        };
        let (prefix, summary) = result.map_err(|error| {
            let hint =
                "The incomplete file is kept. To continue it, repeat the command with --resume";
            if partial.is_kept() { error.hint(hint) } else { error }
        })?;
        let bytes = partial.file.metadata().map_err(|it| CommandError::file(path, &it))?.len();
        partial.publish()?;
        if prefix.bytes > 0 {
            message(&format!(
                "warning: the export was resumed after {:?}, so the file does not show a single point in time",
                prefix.last_id
            ));
        }
        let mut counts = summary.exported.unwrap_or_default();
        counts.documents += prefix.counts.documents;
        counts.attachments += prefix.counts.attachments;
        counts.counters += prefix.counts.counters;
        counts.settings += prefix.counts.settings;
        let row = Row::new().with("file", path.display().to_string()).with("bytes", bytes);
        session.out.one("file", &with_counts(row, Some(counts)).with("index", summary.index))
    }

    /// Completes the file. Returns what it had before the last attempt, and what this attempt added.
    async fn fill(
        &self,
        client: &Client,
        path: &Path,
        file: &mut File,
    ) -> Result<(Prefix, proto::ExportSummary)> {
        let failed = |error: io::Error| CommandError::file(path, &error);
        let mut prefix = self.cut(file).map_err(failed)?;
        let bar = ProgressBar::default();
        loop {
            let mut total = prefix.bytes;
            let write = |bytes: &[u8]| {
                total += bytes.len() as u64;
                bar.show(total >> 20, 0, "MiB");
                file.write_all(bytes).map_err(failed)
            };
            let error = match self.download(client, &prefix, write).await {
                Ok(summary) => return Ok((prefix, summary)),
                Err(error) => error,
            };
            if !self.resume || !matches!(error.exit, Exit::TimedOut | Exit::Unavailable) {
                return Err(error);
            }
            // Only progress earns another attempt.
            let longer = self.cut(file).map_err(failed)?;
            if longer.bytes == prefix.bytes {
                return Err(error);
            }
            prefix = longer;
        }
    }

    /// Cuts the file after its last complete document, or empties it if the export is not resumed.
    fn cut(&self, file: &mut File) -> io::Result<Prefix> {
        file.rewind()?;
        let format = format_of(self.format, self.out.as_deref());
        let prefix = if self.resume {
            resume::complete_prefix(BufReader::new(&*file), format)?
        } else {
            Prefix::default()
        };
        file.set_len(prefix.bytes)?;
        file.seek(SeekFrom::End(0))?;
        Ok(prefix)
    }

    async fn download(
        &self,
        client: &Client,
        prefix: &Prefix,
        mut write: impl FnMut(&[u8]) -> Result<()>,
    ) -> Result<proto::ExportSummary> {
        let request = proto::ExportDatabaseRequest {
            database: self.name.clone(),
            format: format_of(self.format, self.out.as_deref()).into(),
            after_id: prefix.last_id.clone(),
            earlier_documents: prefix.counts.documents,
        };
        let mut export = client.export_database(request).await?;
        while let Some(bytes) = export.next().await? {
            write(&bytes)?;
        }
        let summary = export.summary().unwrap_or_default();
        warn_of_omissions(&summary);
        Ok(summary)
    }
}

/// Returns the selected format, or the one that the name of the file implies.
pub(super) fn format_of(format: Option<FileFormat>, out: Option<&Path>) -> proto::ExportFormat {
    let extension = out.and_then(Path::extension).unwrap_or_default();
    match format {
        None if extension == "rookery" => proto::ExportFormat::Rookery,
        Some(FileFormat::Rookery) => proto::ExportFormat::Rookery,
        Some(FileFormat::Jsonl) | None => proto::ExportFormat::Jsonl,
    }
}

pub(super) fn warn_of_omissions(summary: &proto::ExportSummary) {
    let proto::ItemCounts { attachments, counters, values, .. } =
        summary.omitted.unwrap_or_default();
    if [attachments, counters, values] != [0; 3] {
        message(&format!(
            "warning: jsonl omits attachments ({attachments}), counters ({counters}) and compare-exchange values \
             ({values}); use --format rookery to export them"
        ));
    }
}

/// Arguments for `rookery db import`.
#[derive(Debug, Args)]
pub(super) struct Import {
    /// Name of an existing database
    name: String,
    /// An export, a RavenDB dump, JSON, CSV or TSV, optionally compressed with gzip or zstd; `-` for stdin
    file: PathBuf,
    #[command(flatten)]
    mapping: ordinary::Mapping,
    /// Check the whole file and show its first documents, but store nothing
    #[arg(long, conflicts_with = "from")]
    dry_run: bool,
    /// Let a node read the file from folder:NAME or connstr:NAME, instead of uploading it
    #[arg(long, value_name = "SOURCE")]
    from: Option<Destination>,
    /// Print the ID of the operation instead of waiting for it to end
    #[arg(long, requires = "from")]
    no_wait: bool,
    /// What to do with documents that already exist
    #[arg(long, default_value = "fail", value_name = "ACTION")]
    on_existing: OnExisting,
    /// Accept a truncated file or one without its closing line
    #[arg(long)]
    partial: bool,
    /// Count invalid documents and leave them out instead of stopping
    #[arg(long)]
    skip_invalid: bool,
    /// Keep the @metadata member in documents from RavenDB
    #[arg(long)]
    keep_metadata: bool,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum OnExisting {
    Fail,
    Skip,
    Overwrite,
}

impl Import {
    pub(super) async fn run(self, session: &mut Session, client: &Client) -> Result<()> {
        if let Some(from) = &self.from {
            return self.run_on_node(session, client, from).await;
        }
        let file = self.open().map_err(|error| CommandError::file(&self.file, &error))?;
        let request_id = session.global.request_id.unwrap_or_else(uuid::Uuid::now_v7).to_string();
        if self.dry_run {
            return ordinary::dry_run(session, client, self.request(&request_id), file).await;
        }
        let resume = format!("repeat the command with --request-id {request_id}");
        let mut documents = 0;
        let is_for_humans = matches!(session.out.format, Format::Table | Format::Wide);
        let is_small = file.metadata().is_ok_and(|it| it.is_file() && it.len() <= SMALL_FILE_BYTES);
        let on_progress = |totals: &proto::ImportDatabaseResponse| {
            if totals.batches == 0 && is_for_humans && !is_small {
                message(&format!("If the import is interrupted, {resume}"));
            }
            documents = totals.imported.unwrap_or_default().documents;
        };
        let result = ordinary::upload(client, self.request(&request_id), file, on_progress).await;
        let totals = result.map_err(|error| {
            let is_incomplete = error.failure().is_some_and(|it| it.is_incomplete_file());
            let error = CommandError::from(error);
            if documents == 0 && !matches!(error.exit, Exit::TimedOut | Exit::Unavailable) {
                return error;
            }
            let error = error.hint(&format!(
                "Documents imported so far: {documents}. They stay in the database."
            ));
            // A conflict needs another --on-existing, and therefore a new request ID.
            if error.exit == Exit::Conflict {
                error
            } else if is_incomplete {
                error.hint(&format!("To import the rest of this file, {resume} --partial"))
            } else {
                error.hint(&format!("To continue, {resume}"))
            }
        })?;
        report::print(&totals, is_for_humans);
        let row = report::add_to(Row::new().with("database", self.name), &totals, is_for_humans)
            .with("operation", totals.operation_id)
            .with("request_id", request_id);
        session.out.one("database", &row)
    }

    async fn run_on_node(
        &self,
        session: &mut Session,
        client: &Client,
        from: &Destination,
    ) -> Result<()> {
        let source = match (from.0.place.clone(), from.0.connection_database.as_str()) {
            (Some(Place::Folder(name)), "") => Source::Folder(name),
            (Some(Place::ConnectionString(name)), "") => Source::ConnectionString(name),
            _ => return Err(CommandError::usage("--from must be folder:NAME or connstr:NAME")),
        };
        let request = proto::StartImportRequest {
            database: self.name.clone(),
            source: Some(source),
            file: self.file.to_string_lossy().into_owned(),
            on_existing: self.request("").on_existing,
            partial: self.partial,
            skip_invalid: self.skip_invalid,
            keep_metadata: self.keep_metadata,
            request_id: String::new(),
            mapping: Some(self.mapping.to_proto(&self.file)),
        };
        let start = async |client: &Client| client.start_import(request.clone()).await;
        let id = on_suitable_node(client, start).await?.operation_id;
        Follow { no_wait: self.no_wait }.run(session, client, &self.name, &id).await
    }

    fn open(&self) -> io::Result<File> {
        if self.file == Path::new("-") {
            return io::stdin().as_fd().try_clone_to_owned().map(File::from);
        }
        File::open(&self.file)
    }

    fn request(&self, request_id: &str) -> proto::ImportDatabaseRequest {
        let on_existing = match self.on_existing {
            OnExisting::Fail => proto::ImportMode::Fail,
            OnExisting::Skip => proto::ImportMode::Skip,
            OnExisting::Overwrite => proto::ImportMode::Overwrite,
        };
        proto::ImportDatabaseRequest {
            database: self.name.clone(),
            request_id: request_id.to_owned(),
            on_existing: on_existing.into(),
            partial: self.partial,
            skip_invalid: self.skip_invalid,
            keep_metadata: self.keep_metadata,
            mapping: Some(self.mapping.to_proto(&self.file)),
            dry_run: self.dry_run,
            ..Default::default()
        }
    }
}

pub(super) fn with_counts(row: Row, counts: Option<proto::ItemCounts>) -> Row {
    let counts = counts.unwrap_or_default();
    row.with("documents", counts.documents)
        .with("attachments", counts.attachments)
        .with("counters", counts.counters)
        .with("values", counts.values)
        .with("sequences", counts.sequences)
        .with("settings", counts.settings)
        .with("indexes", counts.indexes)
}
