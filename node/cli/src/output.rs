//! Prints rows as a table, JSON, YAML or names. No other module writes to standard output.
//!
//! The JSON output of a command is stable: fields may be added, but never renamed or removed. A list is an array, and a
//! single result is an object. Documents are included byte for byte, except that a terminal receives control
//! characters as escapes. Tables are for people, and may change.

mod human;

use std::io::{IsTerminal as _, Write};

use serde::{Serialize, Serializer, ser::SerializeMap as _};
use serde_json::{Value, value::RawValue};

pub(super) use self::human::{count, escaped, size};
use super::error::{CommandError, Result};

/// Fields with node IDs. The default format omits them from a result that has one of the `NODE_NAMES`.
const NODE_IDS: &[&str] = &["node_id", "node_ids", "leader_id"];
const NODE_NAMES: &[&str] = &["node", "nodes", "leader", "name"];

/// Output format
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum)]
pub(super) enum Format {
    /// Human-readable table
    #[default]
    Table,
    /// Table with more columns
    Wide,
    /// One JSON value
    Json,
    /// One JSON object per line
    Jsonl,
    /// YAML
    Yaml,
    /// Identifiers only, one per line
    Name,
}

/// A table column: the row field it shows, and whether it appears only in wide tables.
pub(super) struct Column {
    field: &'static str,
    wide: bool,
}

/// Returns a column that is always shown.
pub(super) const fn column(field: &'static str) -> Column {
    Column { field, wide: false }
}

/// Returns a column that only `-o wide` shows.
pub(super) const fn wide(field: &'static str) -> Column {
    Column { field, wide: true }
}

#[derive(Debug, Clone)]
enum Field {
    Value(Value),
    /// JSON that is printed byte for byte.
    Raw(Box<RawValue>),
    /// A value, and the text that tables show instead.
    Described(Value, String),
}

/// One result: its fields, in order.
#[derive(Debug, Clone, Default)]
pub(super) struct Row(Vec<(&'static str, Field)>);

impl Row {
    pub(super) fn new() -> Self {
        Self::default()
    }

    pub(super) fn with(mut self, name: &'static str, value: impl Into<Value>) -> Self {
        self.0.push((name, Field::Value(value.into())));
        self
    }

    /// Returns the row with only these fields, in this order.
    pub(super) fn only(self, names: &[&str]) -> Self {
        let field = |name: &&str| self.0.iter().find(|(field, _)| field == name).cloned();
        Self(names.iter().filter_map(field).collect())
    }

    /// Adds stored JSON unchanged. Invalid JSON becomes a string.
    pub(super) fn with_json(mut self, name: &'static str, json: &[u8]) -> Self {
        let text = String::from_utf8_lossy(json).into_owned();
        let field = RawValue::from_string(text.clone())
            .map_or_else(|_| Field::Value(Value::String(text)), Field::Raw);
        self.0.push((name, field));
        self
    }

    /// Sets the text that tables show for a field, if the row has it. Other formats keep the value.
    pub(super) fn shown_as(mut self, name: &str, text: &str) -> Self {
        if let Some((_, field)) = self.0.iter_mut().find(|(field, _)| *field == name)
            && let Field::Value(value) = &mut *field
        {
            *field = Field::Described(value.take(), printable(text));
        }
        self
    }

    /// Shows the whole thumbprint in all tables. A short one is too weak to decide whether to trust a certificate.
    pub(super) fn with_whole_thumbprint(self) -> Self {
        let thumbprint = self.text("thumbprint");
        self.shown_as("thumbprint", &thumbprint)
    }

    fn field(&self, name: &str) -> Option<&Field> {
        self.0.iter().find(|(field, _)| *field == name).map(|(_, field)| field)
    }

    /// Returns the exact value of a field as text.
    fn text(&self, name: &str) -> String {
        match self.field(name) {
            Some(Field::Value(value) | Field::Described(value, _)) => cell(value),
            Some(Field::Raw(raw)) => raw.get().to_owned(),
            None => String::new(),
        }
    }

    fn table_text(&self, name: &str, is_wide: bool) -> String {
        match self.field(name) {
            Some(Field::Value(value)) => human::text(name, value, is_wide),
            Some(Field::Described(_, text)) => text.clone(),
            Some(Field::Raw(_)) | None => self.text(name),
        }
    }
}

impl Serialize for Row {
    fn serialize<S: Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(self.0.len()))?;
        for (name, field) in &self.0 {
            match field {
                Field::Value(value) | Field::Described(value, _) => {
                    map.serialize_entry(name, value)?
                }
                Field::Raw(raw) => map.serialize_entry(name, raw)?,
            }
        }
        map.end()
    }
}

/// A row in YAML. YAML cannot contain raw JSON, so such a field is printed as a string. This keeps its numbers unchanged.
struct YamlRow<'a>(&'a Row);

impl Serialize for YamlRow<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(self.0.0.len()))?;
        for (name, field) in &self.0.0 {
            match field {
                Field::Value(value) | Field::Described(value, _) => {
                    map.serialize_entry(name, value)?
                }
                Field::Raw(raw) => map.serialize_entry(name, raw.get())?,
            }
        }
        map.end()
    }
}

/// Converts milliseconds since the Unix epoch to RFC 3339; 0 becomes null. A time at the end of the year 9999 or later
/// stays a number, as in exports.
pub(super) fn time(unix_ms: i64) -> Value {
    if unix_ms == 0 {
        return Value::Null;
    }
    jiff::Timestamp::from_millisecond(unix_ms).map_or(unix_ms.into(), |t| t.to_string().into())
}

/// Formats seconds in the notation that options accept, such as `90d`; 0 becomes null.
pub(super) fn period(seconds: u64) -> Value {
    if seconds == 0 {
        return Value::Null;
    }
    let mut units = [(86_400, 'd'), (3_600, 'h'), (60, 'm')].into_iter();
    let (size, unit) = units.find(|(size, _)| seconds.is_multiple_of(*size)).unwrap_or((1, 's'));
    format!("{}{unit}", seconds / size).into()
}

fn cell(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::Bool(true) => "yes".to_owned(),
        Value::Bool(false) => "no".to_owned(),
        Value::Number(number) => number.to_string(),
        Value::String(text) => printable(text),
        Value::Array(values) => values.iter().map(cell).collect::<Vec<_>>().join(","),
        Value::Object(map) => map
            .iter()
            .map(|(key, value)| format!("{}:{}", printable(key), cell(value)))
            .collect::<Vec<_>>()
            .join(","),
    }
}

/// Replaces terminal control characters, because text from the cluster is untrusted.
pub(super) fn printable(text: &str) -> String {
    let harmless = |c: char| !rookery_base::text::is_misleading(c.encode_utf8(&mut [0; 4]));
    text.chars().map(|c| if harmless(c) { c } else { '\u{fffd}' }).collect()
}

/// Writes to standard output.
pub(super) struct Out {
    writer: Box<dyn Write + Send>,
    /// The requested output format.
    pub(super) format: Format,
    /// The number of characters to which the shell cuts the table of a query.
    pub(super) width: Option<usize>,
    is_terminal: bool,
}

impl Out {
    pub(super) fn stdout(format: Format) -> Self {
        let is_terminal = std::io::stdout().is_terminal();
        Self { is_terminal, ..Self::new(Box::new(std::io::stdout()), format) }
    }

    pub(super) fn new(writer: Box<dyn Write + Send>, format: Format) -> Self {
        Self { writer, format, width: None, is_terminal: false }
    }

    /// Returns whether the format is one of the two for people.
    pub(super) fn is_table(&self) -> bool {
        matches!(self.format, Format::Table | Format::Wide)
    }

    /// Writes raw bytes.
    pub(super) fn bytes(&mut self, bytes: &[u8]) -> Result<()> {
        let written = self.writer.write_all(bytes).and_then(|()| self.writer.flush());
        written.map_err(|e| CommandError::stdout(&e))
    }

    /// Writes text. A terminal receives control characters as escapes, because text from the cluster is untrusted.
    pub(super) fn text(&mut self, text: &str) -> Result<()> {
        if self.is_terminal {
            return self.bytes(escaped(text).as_bytes());
        }
        self.bytes(text.as_bytes())
    }

    /// Writes one line.
    pub(super) fn line(&mut self, text: &str) -> Result<()> {
        self.text(&format!("{text}\n"))
    }

    /// Writes a list of results. `name` is the field that `-o name` prints.
    pub(super) fn list(&mut self, columns: &[Column], name: &str, rows: &[Row]) -> Result<()> {
        match self.format {
            Format::Table | Format::Wide => self.table(columns, rows),
            Format::Json => self.json(rows),
            Format::Jsonl => rows.iter().try_for_each(|row| self.json_line(row)),
            Format::Yaml => self.yaml(&rows.iter().map(YamlRow).collect::<Vec<_>>()),
            Format::Name => rows.iter().try_for_each(|row| self.line(&row.text(name))),
        }
    }

    /// Writes a single result, as a list of its fields.
    pub(super) fn one(&mut self, name: &str, row: &Row) -> Result<()> {
        self.outcome(name, row, &[])
    }

    /// Writes a single result. Tables end with the fields in `last`, which a reader sees next to the prompt.
    pub(super) fn outcome(&mut self, name: &str, row: &Row, last: &[&str]) -> Result<()> {
        match self.format {
            Format::Table | Format::Wide => self.fields(row, last),
            Format::Json => self.json(row),
            Format::Jsonl => self.json_line(row),
            Format::Yaml => self.yaml(&YamlRow(row)),
            Format::Name => self.line(&row.text(name)),
        }
    }

    /// Writes a result that contains stored JSON. The default format prints only the JSON, so that it can be written to
    /// a file or passed to another program.
    pub(super) fn content(&mut self, name: &str, row: &Row, json: &[u8]) -> Result<()> {
        if self.format != Format::Table {
            return self.one(name, row);
        }
        self.line(&String::from_utf8_lossy(json))
    }

    /// Writes one result of a stream. A table or a JSON array would never be complete, so both become JSON lines.
    pub(super) fn event(&mut self, name: &str, row: &Row) -> Result<()> {
        match self.format {
            Format::Table | Format::Wide | Format::Json | Format::Jsonl => self.json_line(row),
            Format::Yaml => self.yaml(&[YamlRow(row)]),
            Format::Name => self.line(&row.text(name)),
        }
    }

    fn fields(&mut self, row: &Row, last: &[&str]) -> Result<()> {
        let is_wide = self.format == Format::Wide;
        let mut fields: Vec<&str> = row.0.iter().map(|(field, _)| *field).collect();
        if !is_wide && fields.iter().any(|field| NODE_NAMES.contains(field)) {
            fields.retain(|field| !NODE_IDS.contains(field));
        }
        fields.sort_by_key(|field| last.iter().position(|it| it == field));
        let width = fields.iter().map(|field| human::label(field).len()).max().unwrap_or_default();
        fields.iter().try_for_each(|field| {
            let (label, text) = (human::label(field), row.table_text(field, is_wide));
            self.line(format!("{label:width$}  {text}").trim_end())
        })
    }

    fn table(&mut self, columns: &[Column], rows: &[Row]) -> Result<()> {
        let all = self.format == Format::Wide;
        let shown: Vec<&Column> = columns.iter().filter(|column| all || !column.wide).collect();
        let mut table = comfy_table::Table::new();
        table.set_header(
            shown.iter().map(|c| human::label(c.field).to_uppercase().replace('_', " ")),
        );
        for row in rows {
            table.add_row(shown.iter().map(|column| row.table_text(column.field, all)));
        }
        self.render(table)
    }

    /// Writes a table whose columns are known only at run time.
    pub(super) fn text_table(&mut self, header: &[String], rows: &[Vec<String>]) -> Result<()> {
        let mut table = comfy_table::Table::new();
        table.set_header(header.iter().map(|name| printable(name)));
        for row in rows {
            table.add_row(row.iter().map(|text| printable(text)));
        }
        self.render(table)
    }

    fn render(&mut self, mut table: comfy_table::Table) -> Result<()> {
        table.load_preset(comfy_table::presets::NOTHING);
        for column in table.column_iter_mut() {
            column.set_padding((0, 2));
        }
        let text = table.lines().map(|l| l.trim_end().to_owned()).collect::<Vec<_>>().join("\n");
        self.line(&text)
    }

    fn json(&mut self, value: &(impl Serialize + ?Sized)) -> Result<()> {
        let text = serde_json::to_string_pretty(value)
            .map_err(|e| CommandError::unexpected(e.to_string()))?;
        self.line(&text)
    }

    /// Writes a JSON object on a single line, regardless of the output format. Line breaks in a stored document become
    /// spaces. This is safe because JSON strings cannot contain literal line breaks.
    pub(super) fn json_line(&mut self, value: &impl Serialize) -> Result<()> {
        let text =
            serde_json::to_string(value).map_err(|e| CommandError::unexpected(e.to_string()))?;
        self.line(&text.replace(['\n', '\r'], " "))
    }

    fn yaml(&mut self, value: &impl Serialize) -> Result<()> {
        let text =
            serde_yaml_ng::to_string(value).map_err(|e| CommandError::unexpected(e.to_string()))?;
        self.text(&text)
    }
}

/// Returns the output of `write` in the given format.
#[cfg(test)]
#[allow(clippy::unwrap_used)]
pub(super) fn written(format: Format, write: impl Fn(&mut Out) -> Result<()>) -> String {
    use std::sync::{Arc, Mutex};

    #[derive(Clone, Default)]
    struct CaptureBuffer(Arc<Mutex<Vec<u8>>>);

    impl Write for CaptureBuffer {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.lock().unwrap().extend_from_slice(bytes);
            Ok(bytes.len())
        }
        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    let kept = CaptureBuffer::default();
    write(&mut Out::new(Box::new(kept.clone()), format)).unwrap();
    let bytes = kept.0.lock().unwrap().clone();
    String::from_utf8(bytes).unwrap()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]
    use super::*;

    fn rows() -> Vec<Row> {
        let row = |name: &str, count: u64| {
            Row::new()
                .with("name", name)
                .with("count", count)
                .with("grants", serde_json::json!({"sales": "Read"}))
                .with_json("document", br#"{"n":12345678901234567890123,"b":1.10}"#)
        };
        vec![row("a\u{1b}[31m", 1), row("b", 2)]
    }

    #[test]
    fn lists_are_printed_in_every_format() {
        let columns = [column("name"), column("count"), wide("grants")];
        let check = |format, expected: &str| {
            assert_eq!(written(format, |out| out.list(&columns, "name", &rows())), expected);
        };
        check(Format::Table, "NAME    COUNT\na\u{fffd}[31m  1\nb       2\n");
        check(
            Format::Wide,
            "NAME    COUNT  GRANTS\na\u{fffd}[31m  1      sales:Read\nb       2      sales:Read\n",
        );
        check(Format::Name, "a\u{fffd}[31m\nb\n");
        check(
            Format::Jsonl,
            "{\"name\":\"a\\u001b[31m\",\"count\":1,\"grants\":{\"sales\":\"Read\"},\
             \"document\":{\"n\":12345678901234567890123,\"b\":1.10}}\n\
             {\"name\":\"b\",\"count\":2,\"grants\":{\"sales\":\"Read\"},\
             \"document\":{\"n\":12345678901234567890123,\"b\":1.10}}\n",
        );
        assert!(written(Format::Json, |out| out.list(&columns, "name", &[])) == "[]\n");
    }

    #[test]
    fn only_tables_use_the_notations_for_people() {
        let thumbprint = "ab".repeat(32);
        let row = Row::new()
            .with("state", "done")
            .with("node", "n1")
            .with("node_id", 1)
            .with("free_bytes", 10_u64 << 30)
            .with("author", thumbprint.as_str())
            .with("voters", vec![1])
            .shown_as("voters", "n1");
        let print = |format| written(format, |out| out.outcome("author", &row, &["state"]));
        assert_eq!(
            print(Format::Table),
            "node    n1\nfree    10 GiB\nauthor  abababababab\nvoters  n1\nstate   done\n"
        );
        let wide = print(Format::Wide);
        assert!(wide.contains("node_id  1\n") && wide.contains(&thumbprint), "{wide}");
        assert_eq!(print(Format::Name), format!("{thumbprint}\n"));
        assert_eq!(
            print(Format::Jsonl),
            format!(
                "{{\"state\":\"done\",\"node\":\"n1\",\"node_id\":1,\"free_bytes\":10737418240,\
                 \"author\":\"{thumbprint}\",\"voters\":[1]}}\n"
            )
        );
        let pin = Row::new().with("thumbprint", thumbprint.as_str()).with_whole_thumbprint();
        assert!(written(Format::Table, |out| out.one("thumbprint", &pin)).contains(&thumbprint));
    }

    #[test]
    fn single_result_is_an_object_and_documents_keep_their_bytes() {
        let row = &rows()[1];
        let json = written(Format::Json, |out| out.one("name", row));
        assert!(json.contains("{\"n\":12345678901234567890123,\"b\":1.10}"), "{json}");
        let yaml = written(Format::Yaml, |out| out.one("name", row));
        assert!(yaml.contains("document: '{\"n\":12345678901234567890123,\"b\":1.10}'"), "{yaml}");
        let table = written(Format::Table, |out| out.one("name", row));
        assert!(table.starts_with("name      b\ncount     2\n"), "{table}");
    }
}
