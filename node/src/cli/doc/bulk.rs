//! `rookery doc bulk`: imports a JSON Lines file in concurrent batches.

use std::{
    io::{BufRead, Read as _},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use clap::Args;
use futures::stream::{self, StreamExt as _};
use rookery_client::{Client, proto::document::v1 as proto};
use serde::{Deserialize, de::IgnoredAny};
use serde_json::value::RawValue;

use super::{json_error, open, write::put_expiry};
use crate::{
    cli::{CommandError, Format, Out, Result, Row, Session, write_args::DueTime},
    limits,
};

/// Maximum line length in a bulk file: a document plus its ID and collection.
const LINE_BYTES_MAX: usize = limits::DOCUMENT_BYTES_MAX + 64 * 1024;
/// Maximum total document size per `bulk` batch, in bytes.
const BULK_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum number of failures that `bulk` prints.
const FAILURES_SHOWN_MAX: usize = 20;

/// Arguments for `rookery doc bulk`.
#[derive(Debug, Args)]
pub(in crate::cli) struct Bulk {
    /// Database name
    database: String,
    /// File with lines such as {"id": "orders/1", "collection": "Orders", "document": {…}}; `-` for stdin
    #[arg(short, long)]
    file: PathBuf,
    /// Documents per batch; each batch is written atomically
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    batch: u32,
    /// Number of concurrent batches
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u8).range(1..=64))]
    parallel: u8,
}

/// A line of a bulk file, as printed by `doc list -o jsonl`. The document is sent byte for byte.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Line<'a> {
    id: String,
    collection: Option<String>,
    #[serde(rename = "@expires")]
    expires: Option<DueTime>,
    #[serde(rename = "@refresh")]
    refresh: Option<DueTime>,
    #[serde(borrow)]
    document: &'a RawValue,
    /// The etag and the following fields are ignored: they describe the exported version, and the import assigns new
    /// values.
    #[serde(default, rename = "etag")]
    _etag: IgnoredAny,
    #[serde(default, rename = "revision")]
    _revision: IgnoredAny,
    #[serde(default, rename = "modified")]
    _modified: IgnoredAny,
    #[serde(default, rename = "created")]
    _created: IgnoredAny,
}

/// Writes that are sent together, and the line number where they start.
#[derive(Debug, Default)]
struct Batch {
    first_line: u64,
    writes: Vec<proto::Write>,
    bytes: usize,
}

/// Splits a file of JSON lines into batches. Stops after the first error.
struct Batches<R> {
    reader: R,
    writes_max: usize,
    line: u64,
    /// A line that did not fit into the previous batch.
    held: Option<(u64, proto::Write, usize)>,
    ended: bool,
}

impl<R: BufRead> Iterator for Batches<R> {
    type Item = std::result::Result<Batch, String>;

    fn next(&mut self) -> Option<Self::Item> {
        let mut batch = Batch::default();
        while !self.ended && batch.writes.len() < self.writes_max {
            let next = match self.held.take() {
                Some(held) => Ok(Some(held)),
                None => self.read_line(),
            };
            match next {
                Ok(Some((line, write, bytes))) => {
                    if !batch.writes.is_empty() && batch.bytes + bytes > BULK_BYTES_MAX {
                        self.held = Some((line, write, bytes));
                        return Some(Ok(batch));
                    }
                    if batch.writes.is_empty() {
                        batch.first_line = line;
                    }
                    batch.bytes += bytes;
                    batch.writes.push(write);
                }
                Ok(None) => self.ended = true,
                Err(problem) => {
                    self.ended = true;
                    return Some(Err(problem));
                }
            }
        }
        (!batch.writes.is_empty()).then_some(Ok(batch))
    }
}

impl<R: BufRead> Batches<R> {
    fn new(reader: R, writes_max: usize) -> Self {
        Self { reader, writes_max, line: 0, held: None, ended: false }
    }

    fn read_line(&mut self) -> std::result::Result<Option<(u64, proto::Write, usize)>, String> {
        let mut bytes = Vec::new();
        loop {
            bytes.clear();
            self.line += 1;
            let at = |problem: String| format!("line {}: {problem}", self.line);
            let read = (&mut self.reader)
                .take(LINE_BYTES_MAX as u64 + 1)
                .read_until(b'\n', &mut bytes)
                .map_err(|e| at(e.to_string()))?;
            if read == 0 {
                return Ok(None);
            }
            if read > LINE_BYTES_MAX {
                return Err(at(format!("the line is longer than {LINE_BYTES_MAX} bytes")));
            }
            if bytes.trim_ascii().is_empty() {
                continue;
            }
            let line: Line<'_> = serde_json::from_slice(bytes.trim_ascii_end())
                .map_err(|e| json_error(self.line, &e))?;
            let json = line.document.get().as_bytes().to_vec();
            let size =
                json.len() + line.id.len() + line.collection.as_ref().map_or(0, String::len) + 32;
            let put = proto::PutWrite {
                collection: line.collection,
                json,
                expires_unix_ms: put_expiry(line.expires).map_err(|e| at(e.to_owned()))?,
                refresh_unix_ms: line.refresh.unwrap_or_default().unix_ms,
            };
            let operation = Some(proto::write::Operation::Put(put));
            return Ok(Some((
                self.line,
                proto::Write { id: line.id, precondition: None, operation },
                size,
            )));
        }
    }
}

/// Result of a bulk import.
#[derive(Default)]
struct Report {
    documents: u64,
    bytes: u64,
    batches: u64,
    failed_documents: u64,
    failures: Vec<String>,
    first_failure: Option<CommandError>,
}

impl Report {
    fn add(&mut self, ended: std::result::Result<BatchResult, CommandError>) {
        match ended {
            Ok(BatchResult { documents, bytes, failure: None, .. }) => {
                self.batches += 1;
                self.documents += documents;
                self.bytes += bytes;
            }
            Ok(BatchResult { first_line, documents, failure: Some(failure), .. }) => {
                self.failed_documents += documents;
                let what = format!("batch starting at line {first_line} ({documents} documents)");
                self.fail(failure.context(&what));
            }
            Err(failed) => self.fail(failed),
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
            .with("bytes", self.bytes)
            .with("batches", self.batches)
            .with("failed_documents", self.failed_documents)
            .with("failures", self.failures.clone())
            .with("seconds", (seconds * 1000.0).round() / 1000.0)
            .with("documents_per_second", rate)
    }
}

/// Result of one batch.
struct BatchResult {
    first_line: u64,
    documents: u64,
    bytes: u64,
    failure: Option<CommandError>,
}

impl Bulk {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        let client = session.client()?;
        let started = Instant::now();
        let progress = progress(&self.file, &session.out);
        let reader = open(&self.file)?;
        let batches = Batches::new(reader, self.batch as usize);
        let sends = stream::iter(batches).map(|batch| send(&client, &self.database, batch));
        let mut sends = std::pin::pin!(sends.buffer_unordered(usize::from(self.parallel)));
        let mut report = Report::default();
        while let Some(ended) = sends.next().await {
            report.add(ended);
            progress.set_position(report.bytes);
            if session.out.format == Format::Jsonl {
                session.out.json_line(&report.row(&self.database, started.elapsed()))?;
            }
        }
        progress.finish_and_clear();
        if session.out.format != Format::Jsonl {
            session.out.one("documents", &report.row(&self.database, started.elapsed()))?;
        }
        match report.first_failure {
            Some(failed) => Err(failed),
            None => Ok(()),
        }
    }
}

async fn send(
    client: &Client,
    database: &str,
    batch: std::result::Result<Batch, String>,
) -> std::result::Result<BatchResult, CommandError> {
    let batch =
        batch.map_err(|problem| CommandError::usage(format!("invalid input at {problem}")))?;
    let done = BatchResult {
        first_line: batch.first_line,
        documents: batch.writes.len() as u64,
        bytes: batch.bytes as u64,
        failure: None,
    };
    let request = proto::BatchWriteRequest {
        database: database.to_owned(),
        writes: batch.writes,
        request_id: String::new(),
    };
    Ok(match client.batch_write(request).await {
        Ok(_) => done,
        Err(e) => BatchResult { failure: Some(e.into()), ..done },
    })
}

fn progress(file: &Path, out: &Out) -> indicatif::ProgressBar {
    let length = std::fs::metadata(file).map(|m| m.len()).unwrap_or_default();
    if length == 0 || out.format == Format::Jsonl {
        return indicatif::ProgressBar::hidden();
    }
    // The progress bar is drawn on standard error, and only if that is a terminal.
    indicatif::ProgressBar::new(length).with_style(indicatif::ProgressStyle::default_bar())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]
    use super::*;
    use crate::cli::doc::{COLUMNS, row};

    fn batches(text: &str, writes_max: usize) -> Vec<std::result::Result<Batch, String>> {
        Batches::new(text.as_bytes(), writes_max).collect()
    }

    #[test]
    fn documents_keep_their_bytes() {
        let json = r#"{ "b":1.10,"a" : 12345678901234567890123 , "é":"\u00e9"}"#;
        let text = format!("{{\"id\":\"a\",\"collection\":\"C\",\"document\":{json}}}\n");
        let batch = batches(&text, 10).remove(0).unwrap();
        let Some(proto::write::Operation::Put(put)) = &batch.writes[0].operation else {
            panic!("not a put")
        };
        assert_eq!(put.json, json.as_bytes());
        assert_eq!((put.collection(), batch.writes[0].id.as_str()), ("C", "a"));
    }

    #[test]
    fn listed_documents_can_be_stored_again() {
        let stored = proto::Document {
            id: "a/1".into(),
            collection: "C".into(),
            etag: "7".into(),
            revision: 7,
            modified_unix_ms: 1_800_000_000_000,
            created_unix_ms: 1_700_000_000_000,
            expires_unix_ms: 1_900_000_000_123,
            refresh_unix_ms: 1_850_000_000_000,
            json: b"{ \"a\" :\r\n 1.10, \"b\": \"\\n\" }".to_vec(),
        };
        let listed = crate::cli::output::written(Format::Jsonl, |out| {
            out.list(COLUMNS, "id", &[row(&stored, true), row(&stored, true)])
        });
        assert_eq!(listed.lines().count(), 2, "{listed}");
        let batch = batches(&listed, 10).remove(0).unwrap();
        let Some(proto::write::Operation::Put(put)) = &batch.writes[1].operation else {
            panic!("not a put")
        };
        assert_eq!((batch.writes[1].id.as_str(), put.collection()), ("a/1", "C"));
        assert_eq!(put.expires_unix_ms, stored.expires_unix_ms);
        assert_eq!(put.refresh_unix_ms, stored.refresh_unix_ms);
        assert_eq!(put.json, b"{ \"a\" :   1.10, \"b\": \"\\n\" }");
    }

    #[test]
    fn batches_are_split_by_count_and_by_size() {
        let line = |n: usize, size: usize| {
            format!("{{\"id\":\"{n}\",\"document\":{{\"x\":\"{}\"}}}}\n\n", "x".repeat(size))
        };
        let small: String = (0..5).map(|n| line(n, 1)).collect();
        let sizes: Vec<_> =
            batches(&small, 2).into_iter().map(|b| b.unwrap().writes.len()).collect();
        assert_eq!(sizes, [2, 2, 1]);
        let large: String = (0..3).map(|n| line(n, 3 * 1024 * 1024)).collect();
        let cut: Vec<_> = batches(&large, 100)
            .into_iter()
            .map(|b| b.unwrap())
            .map(|b| (b.first_line, b.writes.len()))
            .collect();
        assert_eq!(cut, [(1, 1), (3, 1), (5, 1)]);
    }

    #[test]
    fn malformed_line_is_reported_and_stops_the_import() {
        let check = |text: &str, words: &str| {
            let ended = batches(text, 1).into_iter().last().unwrap();
            let problem = ended.unwrap_err();
            assert!(problem.contains(words), "{words:?} is not in {problem}");
        };
        let good = "{\"id\":\"a\",\"document\":{}}\n";
        check(&format!("{good}nonsense\n{good}"), "line 2, column 2: ");
        check("{\"id\":\"a\",\"document\":{},\"extra\":1}\n", "unknown field `extra`");
        check("{\"id\":\"a\"}\n", "missing field `document`");
        check(&"x".repeat(LINE_BYTES_MAX + 10), "is longer than");
    }
}
