//! `rookery doc batch`: applies the writes in a JSON Lines file atomically.

use std::path::PathBuf;

use clap::Args;
use rookery_base::limits;
use rookery_client::proto::document::v1::{
    self as proto, precondition::Condition, write::Operation,
};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::{
    json_error, read,
    write::{change, put_expiry},
};
use crate::{
    Column, CommandError, Result, Row, Session,
    output::{column, wide},
    write_args::{DueTime, precondition},
};

/// Maximum size of a batch file: the documents, plus room for IDs and preconditions.
const FILE_BYTES_MAX: usize = 2 * limits::BATCH_BYTES_MAX;

const COLUMNS: &[Column] =
    &[column("id"), column("changed"), column("counter"), wide("deleted"), column("etag")];

/// Arguments for `rookery doc batch`.
#[derive(Debug, Args)]
pub(crate) struct Batch {
    /// Database name
    database: String,
    /// File with lines such as {"op": "put", "id": "a", "document": {…}, "etag": "7-12-0"}; `-` for stdin
    ///
    /// Every line has "op" and "id", and at most one of "etag", "must_exist": true and "must_not_exist": true.
    /// The other fields depend on "op":
    ///   put             document, collection, @expires, @refresh
    ///   patch           patch, if_missing, collection, @expires, @refresh
    ///   put-value       value, @expires
    ///   add-to-counter  name, and either add or "delete": true
    ///   delete, check and delete-value have no other fields
    #[arg(short, long, verbatim_doc_comment)]
    file: PathBuf,
}

impl Batch {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        let (lines, writes) = parse(&read(&self.file, FILE_BYTES_MAX)?)
            .map_err(|problem| CommandError::usage(format!("invalid input at {problem}")))?;
        let is_counter: Vec<bool> = writes
            .iter()
            .map(|write| matches!(&write.operation, Some(Operation::AddToCounter(add)) if !add.delete))
            .collect();
        let response =
            session.client()?.batch(&self.database, writes).await.map_err(
                |error| match location(&error, &lines) {
                    Some(location) => CommandError::from(error).context(&location),
                    None => error.into(),
                },
            )?;
        let row = |(result, is_counter): (proto::WriteResult, bool)| {
            Row::new()
                .with("id", result.id)
                .with("etag", result.etag)
                .with("changed", result.changed)
                .with("deleted", result.deleted)
                .with("counter", is_counter.then_some(result.counter))
        };
        let rows: Vec<Row> = response.results.into_iter().zip(is_counter).map(row).collect();
        session.out.list(COLUMNS, "id", &rows)
    }
}

/// Returns the line and the field of the write that the server refused.
fn location(error: &rookery_client::Error, lines: &[u64]) -> Option<String> {
    let failure = error.failure()?;
    let line = lines.get(failure.write_index()?)?;
    Some(format!("line {line} ({})", failure.violations.first()?.field))
}

/// Returns the line numbers and the writes of a batch file.
fn parse(file: &[u8]) -> std::result::Result<(Vec<u64>, Vec<proto::Write>), String> {
    (1..)
        .zip(file.split(|byte| *byte == b'\n'))
        .filter(|(_, bytes)| !bytes.trim_ascii().is_empty())
        .map(|(number, bytes)| {
            let line: Line = serde_json::from_slice(bytes).map_err(|e| json_error(number, &e))?;
            Ok((number, line.into_write().map_err(|problem| format!("line {number}: {problem}"))?))
        })
        .collect()
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Op {
    Put,
    Delete,
    Check,
    Patch,
    PutValue,
    DeleteValue,
    AddToCounter,
}

/// A line of a batch file. This is not a tagged enum, because serde cannot keep raw JSON in tagged enums.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    op: Op,
    id: String,
    #[serde(default, deserialize_with = "non_null")]
    etag: Option<String>,
    #[serde(default)]
    must_exist: bool,
    #[serde(default)]
    must_not_exist: bool,
    #[serde(default, deserialize_with = "raw_json")]
    document: Option<Vec<u8>>,
    #[serde(default, deserialize_with = "raw_json")]
    patch: Option<Vec<u8>>,
    #[serde(default, deserialize_with = "raw_json")]
    if_missing: Option<Vec<u8>>,
    #[serde(default, deserialize_with = "raw_json")]
    value: Option<Vec<u8>>,
    collection: Option<String>,
    #[serde(rename = "@expires")]
    expires: Option<DueTime>,
    #[serde(rename = "@refresh")]
    refresh: Option<DueTime>,
    name: Option<String>,
    add: Option<i64>,
    delete: Option<bool>,
}

/// Keeps the bytes of any JSON value, including `null`.
fn raw_json<'de, D: Deserializer<'de>>(input: D) -> std::result::Result<Option<Vec<u8>>, D::Error> {
    <&RawValue>::deserialize(input).map(|raw| Some(raw.get().as_bytes().to_vec()))
}

/// Refuses `null`, so that a script that fails to look up an etag does not write unconditionally.
fn non_null<'de, D: Deserializer<'de>>(input: D) -> std::result::Result<Option<String>, D::Error> {
    String::deserialize(input).map(Some)
}

impl Line {
    fn into_write(mut self) -> std::result::Result<proto::Write, String> {
        let operation = Some(self.take_operation()?);
        if let Some(field) = self.unused_field() {
            return Err(format!("field `{field}` does not apply to this operation"));
        }
        let condition = match (self.etag, self.must_exist, self.must_not_exist) {
            (etag, false, false) => etag.map(Condition::Etag),
            (None, true, false) => Some(Condition::MustExist(true)),
            (None, false, true) => Some(Condition::MustNotExist(true)),
            _ => return Err("use only one of `etag`, `must_exist` and `must_not_exist`".into()),
        };
        Ok(proto::Write { id: self.id, precondition: precondition(condition), operation })
    }

    /// Builds the operation, taking the fields that it needs out of `self`.
    fn take_operation(&mut self) -> std::result::Result<Operation, &'static str> {
        Ok(match self.op {
            Op::Put => Operation::Put(proto::PutWrite {
                json: self.document.take().ok_or("missing field `document`")?,
                collection: self.collection.take(),
                expires_unix_ms: put_expiry(self.expires.take())?,
                refresh_unix_ms: self.refresh.take().unwrap_or_default().unix_ms,
            }),
            Op::Delete => Operation::Delete(proto::DeleteWrite {}),
            Op::Check => Operation::Check(proto::CheckWrite {}),
            Op::Patch => Operation::Patch(proto::Patch {
                change: self.patch.take().map(change),
                if_missing: self.if_missing.take().unwrap_or_default(),
                collection: self.collection.take(),
                expires_unix_ms: self.expires.take().map(|due| due.unix_ms),
                refresh_unix_ms: self.refresh.take().map(|due| due.unix_ms),
            }),
            Op::PutValue => Operation::PutValue(proto::PutValue {
                json: self.value.take().ok_or("missing field `value`")?,
                expires_unix_ms: self.expires.take().unwrap_or_default().unix_ms,
            }),
            Op::DeleteValue => Operation::DeleteValue(proto::DeleteValue {}),
            Op::AddToCounter => {
                let delete = self.delete.take().unwrap_or_default();
                Operation::AddToCounter(proto::AddToCounter {
                    name: self.name.take().ok_or("missing field `name`")?,
                    add: if delete { 0 } else { self.add.take().ok_or("missing field `add`")? },
                    delete,
                })
            }
        })
    }

    fn unused_field(&self) -> Option<&'static str> {
        let fields = [
            ("document", self.document.is_some()),
            ("patch", self.patch.is_some()),
            ("if_missing", self.if_missing.is_some()),
            ("value", self.value.is_some()),
            ("collection", self.collection.is_some()),
            ("@expires", self.expires.is_some()),
            ("@refresh", self.refresh.is_some()),
            ("name", self.name.is_some()),
            ("add", self.add.is_some()),
            ("delete", self.delete.is_some()),
        ];
        fields.into_iter().find_map(|(name, is_set)| is_set.then_some(name))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn malformed_lines_are_reported_with_their_number() {
        for (fields, expected) in [
            (r#""op":"upsert""#, "unknown variant `upsert`"),
            (r#""op":"put""#, "missing field `document`"),
            (r#""op":"put","document":{},"@expires":"never""#, "remove it with a patch"),
            (r#""op":"patch","document":{}"#, "`document` does not apply"),
            (r#""op":"delete","etga":"1""#, "unknown field `etga`"),
            (r#""op":"delete","etag":null"#, "expected a string"),
            (r#""op":"check","etag":"1","must_exist":true"#, "only one of"),
            (r#""op":"put-value","value":1,"@expires":"soon""#, "expected a duration"),
            (r#""op":"add-to-counter","name":"n""#, "missing field `add`"),
            (r#""op":"add-to-counter","name":"n","add":1,"delete":true"#, "`add` does not apply"),
        ] {
            let problem = parse(format!("\n{{\"id\":\"a\",{fields}}}").as_bytes()).unwrap_err();
            assert!(problem.starts_with("line 2") && problem.contains(expected), "{problem}");
        }
    }
}
