//! `rookery doc bulk`: loads a JSON Lines file as a bulk insert that can be resumed.

mod batches;
mod resume;

use std::{
    io::BufReader,
    path::{Path, PathBuf},
    sync::mpsc,
    time::{Duration, Instant},
};

use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use rookery_client::{
    BulkInsert,
    proto::document::v1::{BulkWriteResponse, OnExisting, Write},
    retry::Policy,
};
use tokio::signal::unix::{SignalKind, signal};
use tokio_stream::wrappers::ReceiverStream;

use self::{
    batches::{Batch, Batches, InvalidLine},
    resume::{Fingerprint, LoadSession},
};
use super::open;
use crate::{CommandError, Format, Out, Result, Row, Session, message};

/// Maximum number of failures that `bulk` prints.
const FAILURES_SHOWN_MAX: usize = 20;

/// Arguments for `rookery doc bulk`.
#[derive(Debug, Args)]
pub(crate) struct Bulk {
    /// Database name
    database: String,
    /// File with lines such as {"id": "orders/1", "collection": "Orders", "document": {…}}; `-` for stdin
    #[arg(short, long)]
    file: PathBuf,
    /// Keep existing documents instead of overwriting them
    #[arg(long)]
    skip_existing: bool,
    /// Documents per batch; a batch is written atomically unless it exceeds a limit
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u16).range(1..=10_000))]
    batch: u16,
    /// Number of concurrent batches; use 1 to write them in the order of the file
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u8).range(1..=8))]
    parallel: u8,
    /// Continue an interrupted load of the same file, within 24 hours
    #[arg(long, value_name = "SESSION", conflicts_with = "batch")]
    resume: Option<LoadSession>,
    /// Line at which to continue, exactly as printed by the interrupted command [default: 1]
    #[arg(long, value_name = "N", requires = "resume")]
    from_line: Option<u64>,
}

/// The batches that were handed to the client, without their writes. An error in the file comes last.
type SentBatches = mpsc::Receiver<std::result::Result<Batch, InvalidLine>>;
type Writes = ReceiverStream<(u64, Vec<Write>)>;

impl Bulk {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        // Only the timeout limits how long a load waits for the cluster.
        let policy = Policy { attempts_max: u32::MAX, ..Policy::default() };
        let client = session.client()?.with_policy(policy);
        let id = session.global.request_id.unwrap_or_else(uuid::Uuid::new_v4);
        let mut load = self.load_session(id)?;
        let progress = progress(&self.file, &session.out);
        let mut report = Report { resume_line: self.from_line.unwrap_or(1), ..Report::default() };
        let (writes, sent) = self.read_in_background(load, report.resume_line, progress.clone())?;
        let on_existing = if self.skip_existing { OnExisting::Skip } else { OnExisting::Overwrite };
        let insert = client
            .bulk_insert(&self.database, load.id, on_existing, writes)
            .with_parallelism(self.parallel.into())
            .with_split_batches();
        let started = Instant::now();
        let result = tokio::select! {
            result = self.follow(insert, sent, &mut report, &mut session.out) => result,
            Ok(()) = interrupted() => Err(CommandError::cancelled()),
        };
        progress.finish_and_clear();
        if let Err(error) = result {
            report.fail(error);
        }
        if session.out.format != Format::Jsonl {
            let row = report.row(&self.database, started.elapsed());
            session.out.outcome("documents", &row, &["documents"])?;
        }
        if let Some(offset) = report.invalid_offset {
            // Nothing from the invalid line on was sent, so the user may correct it.
            load.fingerprint = self.fingerprint(offset).ok().flatten().or(load.fingerprint);
        }
        let warning = if report.failed_documents > 0 {
            "Resume only with unchanged input. Load corrected batches from a separate file.\n  "
        } else {
            ""
        };
        let hint = format!("{warning}Continue with: {}", load.command(report.resume_line));
        report.first_failure.map_or(Ok(()), |error| Err(error.hint(&hint)))
    }

    /// Returns the session to resume, or a new one with this ID. Refuses to resume too late, or with an edited file.
    fn load_session(&self, id: uuid::Uuid) -> Result<LoadSession> {
        let load = self.resume.unwrap_or_else(|| LoadSession::new(id, self.batch.into()));
        if load.is_expired(jiff::Timestamp::now()) {
            return Err(CommandError::usage(
                "the load started more than 24 hours ago, and resuming could store lines twice; check which lines are \
                 missing, and load them from a separate file",
            ));
        }
        if let Some(expected) = load.fingerprint
            && self.fingerprint(expected.bytes)?.is_some_and(|actual| actual != expected)
        {
            return Err(CommandError::usage(
                "the file has changed since the load started, and resuming could store lines twice; resume with the \
                 original file, and load corrected lines from a separate file",
            ));
        }
        Ok(LoadSession { fingerprint: self.fingerprint(u64::MAX)?, ..load })
    }

    fn fingerprint(&self, bytes_max: u64) -> Result<Option<Fingerprint>> {
        Fingerprint::read(&self.file, bytes_max).map_err(|e| CommandError::file(&self.file, &e))
    }

    /// Parses the file on a separate thread, so that slow input delays neither responses nor signals.
    fn read_in_background(
        &self,
        load: LoadSession,
        from_line: u64,
        progress: ProgressBar,
    ) -> Result<(Writes, SentBatches)> {
        let reader = BufReader::with_capacity(256 * 1024, progress.wrap_read(open(&self.file)?));
        let mut batches = Batches::new(reader, load, from_line);
        let (writes_sender, writes) = tokio::sync::mpsc::channel(1);
        let (sent_sender, sent) = mpsc::channel();
        std::thread::spawn(move || {
            let first = batches.next();
            if !batches.has_ended() {
                // A process that is killed cannot print anything later.
                let hint = format!("If interrupted, continue with: {}", load.command(from_line));
                progress.suspend(|| message(&hint));
            }
            for mut batch in first.into_iter().chain(batches) {
                let writes = batch.as_mut().ok().and_then(|batch| {
                    Some((*batch.lines.first()?, std::mem::take(&mut batch.writes)))
                });
                if sent_sender.send(batch).is_err()
                    || writes.is_none_or(|writes| writes_sender.blocking_send(writes).is_err())
                {
                    break;
                }
            }
        });
        Ok((ReceiverStream::new(writes), sent))
    }

    /// Runs the insert and adds its responses to the report.
    async fn follow(
        &self,
        mut insert: BulkInsert<'_>,
        sent: SentBatches,
        report: &mut Report,
        out: &mut Out,
    ) -> Result<()> {
        let started = Instant::now();
        loop {
            let response = insert.next().await?;
            let batch = sent.try_recv().ok().transpose().map_err(|line| {
                report.invalid_offset = Some(line.offset);
                CommandError::usage(format!("invalid input at {}", line.problem))
            })?;
            let Some((batch, response)) = batch.zip(response) else { return Ok(()) };
            report.add(&batch, response);
            if out.format == Format::Jsonl {
                out.json_line(&report.row(&self.database, started.elapsed()))?;
            }
        }
    }
}

/// Waits for SIGINT or SIGTERM.
pub(crate) async fn interrupted() -> std::io::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        result = tokio::signal::ctrl_c() => result,
        _ = terminate.recv() => Ok(()),
    }
}

/// Result of a bulk insert.
#[derive(Default)]
struct Report {
    documents: u64,
    skipped_documents: u64,
    bytes: u64,
    batches: u64,
    failed_documents: u64,
    failures: Vec<String>,
    first_failure: Option<CommandError>,
    /// All lines before this one are stored.
    resume_line: u64,
    /// The start of the line that could not be parsed, in bytes.
    invalid_offset: Option<u64>,
}

impl Report {
    fn add(&mut self, batch: &Batch, response: BulkWriteResponse) {
        let last_line = batch.lines.last().copied().unwrap_or_default();
        self.documents += u64::from(response.written);
        self.skipped_documents += u64::from(response.skipped);
        if !response.reason.is_empty() {
            // The node may have split the batch, and stored its first parts.
            let stored = response.written.saturating_add(response.skipped) as usize;
            let refused = batch.lines.get(stored..).unwrap_or_default();
            self.failed_documents += refused.len() as u64;
            let mut error = CommandError::refused_batch(response.reason, &response.message);
            if let Some(line) = response.write_index.and_then(|it| batch.lines.get(it as usize)) {
                error = error.context(&format!("line {line}"));
            }
            let first_line = refused.first().unwrap_or(&last_line);
            let lines = format!("lines {first_line} to {last_line} were not stored");
            return self.fail(error.context(&lines));
        }
        self.batches += 1;
        self.bytes += batch.bytes as u64;
        if self.first_failure.is_none() {
            self.resume_line = last_line + 1;
        }
    }

    fn fail(&mut self, failed: CommandError) {
        if self.failures.len() < FAILURES_SHOWN_MAX {
            self.failures.push(failed.to_string());
        }
        self.first_failure.get_or_insert(failed);
    }

    fn row(&self, database: &str, took: Duration) -> Row {
        let seconds = took.as_secs_f64().max(0.001);
        #[allow(clippy::cast_precision_loss)] // The rate is only displayed.
        let rate = (self.documents as f64 / seconds).round();
        Row::new()
            .with("database", database)
            .with("documents", self.documents)
            .with("skipped_documents", self.skipped_documents)
            .with("bytes", self.bytes)
            .with("batches", self.batches)
            .with("failed_documents", self.failed_documents)
            .with("failures", self.failures.clone())
            .with("seconds", (seconds * 1000.0).round() / 1000.0)
            .with("documents_per_second", rate)
    }
}

fn progress(file: &Path, out: &Out) -> ProgressBar {
    let length = std::fs::metadata(file).map(|m| m.len()).unwrap_or_default();
    if length == 0 || out.format == Format::Jsonl {
        return ProgressBar::hidden();
    }
    // The progress bar is drawn on standard error, and only if that is a terminal.
    let style = ProgressStyle::with_template("{wide_bar} {bytes}/{total_bytes}, {eta} left");
    ProgressBar::new(length).with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
}
