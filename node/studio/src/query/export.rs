//! Exports all rows of a query, from one snapshot, as JSON lines or CSV.
//!
//! The file is built in memory before the response starts. An error or a limit therefore results in an error page,
//! never in a partial file.

use std::collections::BTreeMap;

use axum::{http::header, response::IntoResponse as _};
use bytes::Bytes;
use serde_json::Value;
use tonic::Status;

use super::form::{Form, Format};
use crate::{
    answer::Answer,
    contract::Calls,
    form_body::FormBody,
    limits,
    slots::{Slot, Slots},
    table::{columns, incomplete, members},
    visit::Visit,
    words,
};

static EXPORTS: Slots =
    Slots::new(limits::STUDIO_EXPORTS_MAX, limits::STUDIO_EXPORTS_PER_CERTIFICATE_MAX);

struct Row {
    /// Empty for a group, or if IDs are not exported.
    id: String,
    json: Vec<u8>,
}

/// A finished export. It counts towards the concurrency limit until it has been sent.
struct File {
    content: Vec<u8>,
    _slot: Slot<'static>,
}

impl AsRef<[u8]> for File {
    fn as_ref(&self) -> &[u8] {
        &self.content
    }
}

/// `POST /studio/query/export`.
pub(super) async fn download(visit: Visit, FormBody(form): FormBody<Form>) -> Answer {
    let form = form.normalized();
    let (kind, disposition) = match form.format {
        Format::Jsonl => ("application/jsonl; charset=utf-8", "attachment; filename=query.jsonl"),
        Format::Csv => ("text/csv; charset=utf-8", "attachment; filename=query.csv"),
    };
    let headers = [(header::CONTENT_TYPE, kind), (header::CONTENT_DISPOSITION, disposition)];
    match build(&visit.calls, &visit.frame.who().thumbprint, &form).await {
        Ok(file) => Ok((headers, Bytes::from_owner(file)).into_response()),
        Err(status) => super::render(visit, form, Err(status)).await,
    }
}

async fn build(calls: &Calls, owner: &str, form: &Form) -> Result<File, Status> {
    // Start the query first, so that only authorized users can hold an export slot.
    let mut stream = calls.documents().query_documents(form.request()).await?.into_inner();
    let slot = EXPORTS.take(owner).ok_or_else(|| {
        Status::resource_exhausted("This node is busy with other exports. Try again in a moment.")
    })?;
    let (mut rows, mut bytes, mut is_complete) = (Vec::new(), 0, false);
    while let Some(message) = stream.message().await? {
        for document in message.rows {
            let id = if form.ids { document.id } else { String::new() };
            bytes += id.len() + document.json.len();
            rows.push(Row { id, json: document.json });
        }
        check_size(bytes)?;
        if rows.len() > limits::STUDIO_EXPORT_ROWS_MAX {
            return Err(too_large(&words::several(limits::STUDIO_EXPORT_ROWS_MAX as u64, "row")));
        }
        is_complete = message.summary.is_some_and(|summary| summary.next_page_token.is_empty());
    }
    if !is_complete {
        return Err(incomplete());
    }
    let encode = match form.format {
        Format::Jsonl => json_lines,
        Format::Csv => csv,
    };
    let task = move || encode(&rows).map(|content| File { content, _slot: slot });
    tokio::task::spawn_blocking(task).await.map_err(|_| incomplete())?
}

fn json_lines(rows: &[Row]) -> Result<Vec<u8>, Status> {
    let mut file = Vec::new();
    for Row { id, json } in rows {
        // The member is deliberately not called "document". Otherwise, importing the file with `doc bulk` could replace
        // whole documents with just the selected columns.
        if !id.is_empty() {
            file.extend(format!("{{\"id\":{},\"row\":", Value::from(id.as_str())).bytes());
        }
        file.extend(json.iter().filter(|byte| !matches!(byte, b'\n' | b'\r')));
        file.extend(if id.is_empty() { "\n" } else { "}\n" }.bytes());
        check_size(file.len())?;
    }
    Ok(file)
}

/// Writes CSV (RFC 4180), with a column for each member of any row.
fn csv(rows: &[Row]) -> Result<Vec<u8>, Status> {
    let has_ids = rows.iter().any(|row| !row.id.is_empty());
    let mut header = Vec::from_iter(has_ids.then(|| csv_text("id()")));
    let mut positions = BTreeMap::new();
    for row in rows {
        for (name, _) in members(&row.json)?.0 {
            positions.entry(name).or_insert_with_key(|name| {
                header.push(csv_text(name));
                header.len() - 1
            });
            if header.len() > limits::STUDIO_EXPORT_COLUMNS_MAX {
                let limit = words::several(limits::STUDIO_EXPORT_COLUMNS_MAX as u64, "column");
                return Err(too_large(&limit));
            }
        }
    }
    // Excel needs the byte order mark to recognize UTF-8.
    let mut file = format!("\u{feff}{}\r\n", header.join(","));
    for row in rows {
        let mut cells = Vec::from_iter(has_ids.then(|| csv_text(&row.id)));
        cells.resize(header.len(), String::new());
        for (name, value) in members(&row.json)?.0 {
            cells[positions[&name]] = match value.get() {
                "null" => String::new(),
                json if json.starts_with(['"', '{', '[']) => csv_text(&columns::shown(json)),
                number_or_boolean => number_or_boolean.to_owned(),
            };
        }
        file.push_str(&cells.join(","));
        file.push_str("\r\n");
        check_size(file.len())?;
    }
    Ok(file.into_bytes())
}

/// Quotes a string, and inserts an apostrophe wherever a spreadsheet could start a formula (CWE-1236).
///
/// A spreadsheet that expects semicolons or tabs as separators ignores the quotes. A cell can then also start after a
/// semicolon, a tab or a line break.
fn csv_text(text: &str) -> String {
    let mut quoted = String::from('"');
    let mut may_start_cell = true;
    for c in text.chars() {
        if may_start_cell && "=+-@＝＋－＠".contains(c) {
            quoted.push('\'');
        } else if c == '"' {
            quoted.push('"');
        }
        quoted.push(c);
        let is_skipped = c.is_whitespace() || c.is_control() || c == '"';
        may_start_cell = ";\t\r\n".contains(c) || (may_start_cell && is_skipped);
    }
    quoted + "\""
}

fn check_size(bytes: usize) -> Result<(), Status> {
    if bytes > limits::STUDIO_EXPORT_BYTES_MAX {
        return Err(too_large(&words::bytes(limits::STUDIO_EXPORT_BYTES_MAX as u64)));
    }
    Ok(())
}

fn too_large(limit: &str) -> Status {
    Status::resource_exhausted(format!(
        "Nothing was exported, because the result exceeds {limit}. Narrow it with “where”, “select” or “limit”, or use \
         “rookery doc query” on the command line."
    ))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn row(id: &str, json: &str) -> Row {
        Row { id: id.to_owned(), json: json.into() }
    }

    #[test]
    fn exports_keep_every_column_and_digit() {
        let rows = [row("=a", "{\"n\":\n-9007199254740993}"), row("b", r#"{"@x":["y"],"n":null}"#)];
        assert_eq!(
            String::from_utf8(csv(&rows).unwrap()).unwrap(),
            "\u{feff}\"id()\",\"n\",\"'@x\"\r\n\"'=a\",-9007199254740993,\r\n\"b\",,\"[\"\"y\"\"]\"\r\n"
        );
        let lines = json_lines(&[row("\"", "{\"n\":\r\n1.10}"), row("", "{}")]).unwrap();
        assert_eq!(lines, b"{\"id\":\"\\\"\",\"row\":{\"n\":1.10}}\n{}\n");
    }

    #[test]
    fn text_cannot_become_a_formula() {
        for escaped in ["'=1+1", "'+1", "'-1", "'@a", " \t'=1", "a;'=1", "a\n'=1", "'＝1", "a-b@c"]
        {
            assert_eq!(csv_text(&escaped.replace('\'', "")), format!("\"{escaped}\""));
        }
    }

    #[test]
    fn too_many_columns_fail_the_export() {
        let columns = 0..=limits::STUDIO_EXPORT_COLUMNS_MAX;
        let rows: Vec<Row> = columns.map(|n| row("", &format!("{{\"{n}\":1}}"))).collect();
        assert!(csv(&rows[1..]).is_ok());
        assert!(csv(&rows).unwrap_err().message().starts_with("Nothing was exported"));
    }
}
