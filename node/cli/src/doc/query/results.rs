//! Prints query results page by page. Numbers are copied as text, so they are never rounded.

use rookery_client::{QueryPage, proto::document::v1::Document};
use serde::de::{Deserializer as _, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::shorten;
use crate::{CommandError, Format, Out, Result, Row, doc, message, output::count};

/// Rows with more distinct members than this are shown as JSON in a single column.
const COLUMNS_MAX: usize = 64;
/// Longer strings, arrays and objects are shortened, except with `-o wide`.
const CELL_CHARS_MAX: usize = 48;
/// A narrow terminal loses columns before its cells get shorter than this.
const CELL_CHARS_MIN: usize = 16;
const COLUMN_GAP: usize = 2;

pub(super) struct Printer<'a> {
    out: &'a mut Out,
    with_metadata: bool,
    has_rows: bool,
    has_omitted_includes: bool,
}

impl<'a> Printer<'a> {
    pub(super) fn new(out: &'a mut Out, with_metadata: bool) -> Self {
        Self { out, with_metadata, has_rows: false, has_omitted_includes: false }
    }

    pub(super) fn page(&mut self, page: &QueryPage) -> Result<()> {
        let Some(first) = page.rows.first() else { return Ok(()) };
        let rows = page.rows.iter().map(metadata_row);
        let included =
            page.included.values().map(|document| metadata_row(document).with("included", true));
        match self.out.format {
            Format::Table | Format::Wide => self.tables(page)?,
            Format::Json | Format::Jsonl if self.with_metadata => {
                for row in rows.chain(included) {
                    let json = serde_json::to_string(&row);
                    self.json(&json.map_err(|e| CommandError::unexpected(e.to_string()))?)?;
                }
            }
            Format::Json | Format::Jsonl => {
                self.has_omitted_includes |= !page.included.is_empty();
                for row in &page.rows {
                    self.json(&String::from_utf8_lossy(&row.json))?;
                }
            }
            Format::Yaml => self.out.list(&[], "id", &rows.chain(included).collect::<Vec<_>>())?,
            Format::Name if first.id.is_empty() => {
                return Err(CommandError::usage(
                    "-o name prints document IDs, but this query returns groups. Use -o jsonl",
                ));
            }
            Format::Name => self.out.list(&[], "id", &rows.collect::<Vec<_>>())?,
        }
        self.has_rows = true;
        Ok(())
    }

    pub(super) fn finish(self) -> Result<()> {
        match (self.out.format, self.has_rows) {
            (Format::Json, true) => self.out.line("\n]")?,
            (Format::Json | Format::Yaml, false) => self.out.line("[]")?,
            (Format::Table | Format::Wide, false) => message("No rows"),
            _ => {}
        }
        if self.has_omitted_includes {
            message("note: use --metadata to print the included documents");
        }
        Ok(())
    }

    fn json(&mut self, json: &str) -> Result<()> {
        let line = single_line(json);
        if self.out.format == Format::Jsonl {
            return self.out.line(&line);
        }
        let separator = if std::mem::replace(&mut self.has_rows, true) { ',' } else { '[' };
        self.out.text(&format!("{separator}\n  {line}"))
    }

    /// Prints a new table for each page, because later rows can have other columns.
    fn tables(&mut self, page: &QueryPage) -> Result<()> {
        if self.has_rows {
            self.out.line("")?;
        }
        self.table("ID", &page.rows.iter().collect::<Vec<_>>())?;
        if !page.included.is_empty() {
            self.out.line("")?;
            self.table("INCLUDED", &page.included.values().collect::<Vec<_>>())?;
        }
        Ok(())
    }

    fn table(&mut self, id_header: &str, documents: &[&Document]) -> Result<()> {
        let chars_max = if self.out.format == Format::Wide { usize::MAX } else { CELL_CHARS_MAX };
        let (mut header, mut rows) = columns(documents, chars_max).unwrap_or_else(|| {
            let texts = documents.iter().map(|document| String::from_utf8_lossy(&document.json));
            (vec!["DOCUMENT".to_owned()], texts.map(|json| vec![cell(&json, chars_max)]).collect())
        });
        // Groups have no ID, and `select id(), …` already shows the ID.
        let needs_ids = documents
            .iter()
            .zip(&rows)
            .any(|(document, row)| !document.id.is_empty() && row.first() != Some(&document.id));
        if needs_ids {
            header.insert(0, id_header.to_owned());
            for (document, row) in documents.iter().zip(&mut rows) {
                row.insert(0, document.id.clone());
            }
        }
        let width = self.out.width.filter(|_| self.out.format == Format::Table);
        let hidden = width.map_or(0, |width| fit(&mut header, &mut rows, width));
        self.out.text_table(&header, &rows)?;
        if hidden > 0 {
            message(&format!(
                "note: no room for {}; use `select` or `format wide`",
                count(hidden, "more column")
            ));
        }
        Ok(())
    }
}

/// Shortens the longest cells, then removes the last columns, until a row fits into `width` characters. The first
/// column identifies the row, and stays whole. Returns the number of removed columns.
fn fit(header: &mut Vec<String>, rows: &mut [Vec<String>], width: usize) -> usize {
    let mut widths: Vec<usize> = header.iter().map(|name| name.chars().count()).collect();
    for row in rows.iter() {
        for (longest, text) in widths.iter_mut().zip(row) {
            *longest = text.chars().count().max(*longest);
        }
    }
    let needed = |columns: usize, chars_max: usize| -> usize {
        let others = widths.iter().take(columns).skip(1).map(|it| COLUMN_GAP + chars_max.min(*it));
        widths.first().copied().unwrap_or_default() + others.sum::<usize>()
    };
    let columns = (1..=widths.len()).rfind(|it| needed(*it, CELL_CHARS_MIN) <= width).unwrap_or(1);
    let chars_max = (CELL_CHARS_MIN..=width)
        .rfind(|it| needed(columns, *it) <= width)
        .unwrap_or(CELL_CHARS_MIN);
    for row in std::iter::once(header).chain(rows) {
        row.truncate(columns);
        for text in row.iter_mut().skip(1).filter(|text| text.chars().count() > chars_max) {
            *text = shorten(text, chars_max - 1);
        }
    }
    widths.len().saturating_sub(columns)
}

fn metadata_row(document: &Document) -> Row {
    let row = doc::row(document, true);
    if document.id.is_empty() { row.only(&["document"]) } else { row }
}

/// Returns the member names in order of appearance, and the cells of each row; `None` if there are too many names.
fn columns(documents: &[&Document], chars_max: usize) -> Option<(Vec<String>, Vec<Vec<String>>)> {
    let (mut header, mut rows) = (Vec::<String>::new(), Vec::new());
    for document in documents {
        let mut row = vec![String::new(); header.len()];
        let mut json = serde_json::Deserializer::from_slice(&document.json);
        for (name, value) in json.deserialize_map(Members).ok()? {
            let text = cell(value.get(), chars_max);
            match header.iter().position(|known| *known == name) {
                Some(column) => row[column] = text,
                None if header.len() == COLUMNS_MAX => return None,
                None => {
                    header.push(name);
                    row.push(text);
                }
            }
        }
        rows.push(row);
    }
    Some((header, rows))
}

fn cell(json: &str, chars_max: usize) -> String {
    if json.starts_with(|c: char| c == '-' || c.is_ascii_digit()) {
        return json.to_owned();
    }
    let string = serde_json::from_str::<String>(json).ok();
    shorten(&single_line(string.as_deref().unwrap_or(json)), chars_max)
}

/// Replaces line breaks and tabs. This cannot change a JSON value, because they are always escaped inside JSON strings.
fn single_line(text: &str) -> String {
    text.replace(['\n', '\r', '\t'], " ")
}

/// Splits a JSON object into its members, in order, without parsing their values.
struct Members;

impl<'de> Visitor<'de> for Members {
    type Value = Vec<(String, &'de RawValue)>;

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("a JSON object")
    }

    fn visit_map<A: MapAccess<'de>>(
        self,
        mut map: A,
    ) -> std::result::Result<Self::Value, A::Error> {
        let mut members = Vec::new();
        while let Some(member) = map.next_entry()? {
            members.push(member);
        }
        Ok(members)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::written;

    fn table(rows: &[&str]) -> String {
        let rows = rows.iter().map(|json| Document { json: (*json).into(), ..Default::default() });
        let page = QueryPage { rows: rows.collect(), ..Default::default() };
        written(Format::Table, |out| Printer::new(out, false).page(&page))
    }

    #[test]
    fn narrow_terminal_shortens_cells_before_it_loses_columns() {
        let check = |width: usize, hidden: usize, expected: &[&str]| {
            let mut header = Vec::from(["ID", "a", "b"].map(String::from));
            let mut rows = [vec!["id/1".to_owned(), "é".repeat(20), "1".to_owned()]];
            assert_eq!(fit(&mut header, &mut rows, width), hidden, "{width}");
            assert_eq!(rows[0], expected, "{width}");
        };
        check(29, 0, &["id/1", &"é".repeat(20), "1"]);
        check(28, 0, &["id/1", &format!("{}…", "é".repeat(18)), "1"]);
        check(22, 1, &["id/1", &format!("{}…", "é".repeat(15))]);
        check(1, 2, &["id/1"]);
    }

    #[test]
    fn query_table_keeps_numbers_and_hides_control_characters() {
        assert_eq!(table(&[r#"{"b":1.10}"#, r#"{"a":null}"#]), "b     a\n1.10\n      null\n");
        assert_eq!(table(&[r#"{"\u001b":"\u001b[31m"}"#]), "\u{fffd}\n\u{fffd}[31m\n");
        let digits = "9".repeat(60);
        assert_eq!(table(&[&format!(r#"{{"n":{digits}}}"#)]), format!("n\n{digits}\n"));
        assert_eq!(table(&[&format!(r#"{{"s":"{digits}"}}"#)]), format!("s\n{}…\n", &digits[..48]));
        let members: Vec<_> = (0..=COLUMNS_MAX).map(|n| format!("\"{n}\":0")).collect();
        assert!(table(&[&format!("{{{}}}", members.join(","))]).starts_with("DOCUMENT\n{\"0\":0,"));
    }
}
