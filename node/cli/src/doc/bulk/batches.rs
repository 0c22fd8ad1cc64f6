//! Splits a JSON Lines file into batches.
//!
//! **Invariant:** a batch depends only on the session and on the lines from its start. If a resumed load cut the file
//! differently, it would store documents twice.

use std::io::{BufRead, Read as _};

use rookery_base::{jsonl::Line, limits};
use rookery_client::proto::document::v1 as proto;
use serde_json::{Value, value::RawValue};

use super::resume::LoadSession;
use crate::{
    doc::{json_error, write::put_expiry},
    write_args::DueTime,
};

/// Maximum line length in a bulk file: a document plus its metadata.
const LINE_BYTES_MAX: usize = limits::DOCUMENT_BYTES_MAX + 128 * 1024;
const OTHER_FORMAT_HINT: &str = r#". Each line must look like {"id":"a/1","document":{…}}; load other JSON and CSV with `rookery db import`"#;
/// Maximum size of a batch with several documents, in bytes. Larger log entries would delay other writes.
const BULK_BYTES_MAX: usize = 1024 * 1024;

/// Writes that are sent together.
#[derive(Debug, Default)]
pub(super) struct Batch {
    /// The line number of each write.
    pub lines: Vec<u64>,
    pub writes: Vec<proto::Write>,
    pub bytes: usize,
}

/// A line that cannot be parsed.
#[derive(Debug)]
pub(super) struct InvalidLine {
    /// Where the line starts in the file, in bytes.
    pub offset: u64,
    pub problem: String,
}

/// Splits a file of JSON lines into batches. Stops after the first error.
pub(super) struct Batches<R> {
    reader: R,
    session: LoadSession,
    from_line: u64,
    line: u64,
    /// The total length of the lines that were parsed or skipped, in bytes.
    offset: u64,
    /// A line that did not fit into the previous batch.
    held: Option<(u64, proto::Write, usize)>,
    ended: bool,
}

impl<R: BufRead> Iterator for Batches<R> {
    type Item = Result<Batch, InvalidLine>;

    fn next(&mut self) -> Option<Self::Item> {
        let mut batch = Batch::default();
        while !self.ended && batch.writes.len() < self.session.batch {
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
                    batch.lines.push(line);
                    batch.bytes += bytes;
                    batch.writes.push(write);
                }
                Ok(None) => self.ended = true,
                Err(problem) => {
                    self.ended = true;
                    return Some(Err(InvalidLine { offset: self.offset, problem }));
                }
            }
        }
        (!batch.writes.is_empty()).then_some(Ok(batch))
    }
}

impl<R: BufRead> Batches<R> {
    pub(super) fn new(reader: R, session: LoadSession, from_line: u64) -> Self {
        Self { reader, session, from_line, line: 0, offset: 0, held: None, ended: false }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.ended
    }

    fn read_line(&mut self) -> Result<Option<(u64, proto::Write, usize)>, String> {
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
            if self.line < self.from_line || bytes.trim_ascii().is_empty() {
                self.offset += read as u64;
                continue;
            }
            if bytes.starts_with(b"{\"@export\"") {
                return Err(at(
                    "this file is an export; load it with `rookery db import`".to_owned()
                ));
            }
            let line: Line<Option<Value>, &RawValue> =
                serde_json::from_slice(bytes.trim_ascii_end()).map_err(|e| {
                    let hint = if self.line == 1 { OTHER_FORMAT_HINT } else { "" };
                    json_error(self.line, &e) + hint
                })?;
            let json = line.document.get().as_bytes().to_vec();
            let size =
                json.len() + line.id.len() + line.collection.as_ref().map_or(0, String::len) + 32;
            let time = |json: Option<Value>| {
                let time = json.map(|json| DueTime::from_json(&json, self.session.started));
                time.transpose().map_err(|e| at(e.to_owned()))
            };
            let put = proto::PutWrite {
                collection: line.collection,
                json,
                expires_unix_ms: put_expiry(time(line.expires)?).map_err(|e| at(e.to_owned()))?,
                refresh_unix_ms: time(line.refresh)?.unwrap_or_default().unix_ms,
            };
            let operation = Some(proto::write::Operation::Put(put));
            self.offset += read as u64;
            return Ok(Some((
                self.line,
                proto::Write { id: line.id, precondition: None, operation },
                size,
            )));
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]
    use super::*;
    use crate::doc::{COLUMNS, row};

    fn batches(text: &str, writes_max: usize) -> Vec<Result<Batch, InvalidLine>> {
        Batches::new(text.as_bytes(), LoadSession::new(uuid::Uuid::nil(), writes_max), 1).collect()
    }

    #[test]
    fn resumed_load_builds_the_same_batches() {
        let text = "{\"id\":\"x/\",\"@expires\":\"5s\",\"document\":{}}\n\n".repeat(5);
        let session = format!("{}.2.100", uuid::Uuid::nil()).parse().unwrap();
        let batch = Batches::new(text.as_bytes(), session, 4).next().unwrap().unwrap();
        let Some(proto::write::Operation::Put(put)) = &batch.writes[0].operation else {
            panic!("not a put")
        };
        assert_eq!((batch.lines, put.expires_unix_ms), (vec![5, 7], 105_000));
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
            conflicted: false,
            attachments: vec![proto::Attachment::default()],
            modified_unix_ms: 1_800_000_000_000,
            created_unix_ms: 1_700_000_000_000,
            expires_unix_ms: 1_900_000_000_123,
            refresh_unix_ms: i64::MAX,
            json: b"{ \"a\" :\r\n 1.10, \"b\": \"\\n\" }".to_vec(),
        };
        let listed = crate::output::written(crate::output::Format::Jsonl, |out| {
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
            .map(|b| (b.lines[0], b.writes.len()))
            .collect();
        assert_eq!(cut, [(1, 1), (3, 1), (5, 1)]);
    }

    #[test]
    fn malformed_line_is_reported_and_stops_the_import() {
        let check = |text: &str, words: &str| {
            let ended = batches(text, 1).into_iter().last().unwrap();
            let problem = ended.unwrap_err().problem;
            assert!(problem.contains(words), "{words:?} is not in {problem}");
        };
        let good = "{\"id\":\"a\",\"document\":{}}\n";
        check(&format!("{good}nonsense\n{good}"), "line 2, column 2: ");
        check("{\"id\":\"a\",\"document\":{},\"extra\":1}\n", "unknown field `extra`");
        check("name,city\n", "rookery db import");
        check("{\"id\":\"a\"}\n", "missing field `document`");
        check("{\"@export\":\"jsonl\",\"version\":1}\n", "rookery db import");
        check("{\"id\":\"a\",\"document\":{},\"@expires\":1900000000}\n", "expected a duration");
        check(&"x".repeat(LINE_BYTES_MAX + 10), "is longer than");
    }
}
