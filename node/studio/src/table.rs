//! The table of the Documents and Query pages. It shows one page of a query's result.
//!
//! | file | content |
//! | --- | --- |
//! | [`columns`] | the paths of the columns, and their values |
//! | [`outline`] | reads and changes the clauses of a query, for sorting and counting |
//! | [`links`] | finds the values that are document IDs |
//! | [`preview`] | the document beside the table |
//! | [`selected`] | deletes or exports the selected rows |
//!
//! Rows are shortened as they arrive, so large documents do not accumulate in memory.

pub(crate) mod columns;
mod links;
pub(crate) mod outline;
pub(crate) mod preview;
pub(crate) mod selected;

use std::time::Duration;

use rookery_proto::document::v1::{Document, QueryDocumentsRequest, QuerySummary};
use serde_json::value::RawValue;
use tonic::{Request, Status};

use self::{
    columns::{OrderedFields, Path, Values},
    outline::{Outline, Sort},
};
use crate::{
    contract::Calls,
    documents::layout,
    indexes::Definition,
    invisible_characters::{self, Piece},
    limits, words,
};

/// How a table shows its rows.
#[derive(Default)]
pub(crate) struct View<'a> {
    /// The number of rows on the earlier pages.
    pub rows_before: u64,
    /// Paths, separated by commas. Empty: the top-level fields of the rows.
    pub columns: &'a str,
    /// Whether rows have their JSON instead of cells.
    pub is_json: bool,
    /// Whether to wait for the total count even if it is slow.
    pub waits_for_total: bool,
}

/// The rows and the summary of one page.
#[derive(Default)]
pub(crate) struct Table {
    pub database: String,
    pub columns: Vec<Column>,
    /// Whether some fields did not fit into the table.
    pub omits_columns: bool,
    /// Whether some rows have no cells, because the page has too many bytes to parse.
    pub omits_values: bool,
    pub id_sort: Sort,
    pub rows: Vec<Row>,
    /// The IDs of the first included documents.
    pub included: Vec<String>,
    pub included_count: usize,
    pub summary: QuerySummary,
    pub suggestion: Option<Definition>,
    /// Whether the total is unknown because counting took too long.
    pub is_count_slow: bool,
    /// The paths that occur in the rows.
    paths: Vec<Path>,
    rows_before: u64,
    total: Option<u64>,
}

/// A table column.
pub(crate) struct Column {
    path: Path,
    pub title: Vec<Piece>,
    pub sort: Sort,
    /// Whether all values are numbers or null.
    pub is_numeric: bool,
}

/// A checkbox of the column chooser.
pub(crate) struct Choice {
    /// The name of the form field. See [`columns::checked`].
    pub name: String,
    pub path: String,
    pub is_shown: bool,
}

/// A row, with either its cells or its JSON.
#[derive(Default)]
pub(crate) struct Row {
    /// Empty for a group.
    pub id: String,
    pub title: Vec<Piece>,
    /// The value of the row's checkbox.
    pub key: String,
    pub collection: String,
    pub size: String,
    pub modified: String,
    pub cells: Vec<Cell>,
    pub json: Vec<Piece>,
    pub is_shortened: bool,
}

/// A value in the table, or a token in the preview.
#[derive(Default, Clone)]
pub(crate) struct Cell {
    pub text: Vec<Piece>,
    /// The CSS class, which distinguishes `1` and `null` from `"1"` and `"null"`.
    pub class: &'static str,
    /// The document that the value refers to; otherwise empty.
    pub id: String,
}

impl Table {
    /// Runs a query for one page.
    pub(crate) async fn load(
        calls: &Calls,
        request: QueryDocumentsRequest,
        view: View<'_>,
    ) -> Result<Self, Status> {
        let mut stream = calls.documents().query_documents(request.clone()).await?.into_inner();
        let mut table = Self {
            database: request.database.clone(),
            columns: columns::chosen(view.columns).into_iter().map(Column::new).collect(),
            rows_before: view.rows_before,
            ..Self::default()
        };
        let adds_columns = table.columns.is_empty();
        let (mut summary, mut bytes) = (None, 0);
        while let Some(message) = stream.message().await? {
            for document in message.rows {
                bytes += document.json.len();
                let is_skipped = bytes > limits::PAGE_BYTES_MAX
                    && document.json.len() > limits::STUDIO_EDITED_BYTES_MAX;
                table.omits_values |= is_skipped;
                let row = match view.is_json {
                    true => Row::with_json(&document),
                    false if is_skipped => Row::new(&document),
                    false => table.row(&document, adds_columns)?,
                };
                table.rows.push(row);
            }
            table.included_count += message.included.len();
            table.included.extend(message.included.into_iter().map(|document| document.id));
            table.included.truncate(limits::STUDIO_QUERY_INCLUDED_MAX);
            summary = message.summary;
        }
        table.summary = summary.ok_or_else(incomplete)?;
        table.suggestion = serde_json::from_str(&table.summary.suggested_index).ok();
        let outline = Outline::new(&request.query);
        table.id_sort = outline.sort_by_id();
        for column in &mut table.columns {
            column.sort = outline.sort_by(&column.path);
        }
        for row in &mut table.rows {
            row.cells.resize(table.columns.len(), Cell::default());
        }
        let cells = table.rows.iter_mut().flat_map(|row| &mut row.cells).collect();
        links::keep_existing(calls, &request.database, cells).await;
        table.count(calls, &request, &outline, view.waits_for_total).await;
        Ok(table)
    }

    fn row(&mut self, document: &Document, adds_columns: bool) -> Result<Row, Status> {
        let members = members(&document.json)?;
        for path in columns::paths(&members) {
            let is_new = adds_columns
                && path.steps().len() == 1
                && !self.columns.iter().any(|column| column.path == path);
            if is_new && self.columns.len() < limits::QUERY_COLUMNS_MAX {
                self.columns.push(Column::new(path.clone()));
            }
            if self.paths.len() < limits::STUDIO_OFFERED_COLUMNS_MAX && !self.paths.contains(&path)
            {
                self.paths.push(path);
            }
        }
        let member_count = members.0.len();
        let mut values = Values::new(members, document.json.len());
        let mut cells = Vec::new();
        for column in &mut self.columns {
            let cell = values.get(&column.path).map(Cell::new).unwrap_or_default();
            column.is_numeric &= matches!(cell.class, "numeral" | "null" | "");
            cells.push(cell);
        }
        let shown_count = cells.iter().filter(|cell| !cell.class.is_empty()).count();
        self.omits_columns |= adds_columns && shown_count < member_count;
        Ok(Row { cells, ..Row::new(document) })
    }

    /// Finds the number of rows on all pages. Without a condition, that reads only a stored counter.
    async fn count(
        &mut self,
        calls: &Calls,
        page: &QueryDocumentsRequest,
        outline: &Outline<'_>,
        waits: bool,
    ) {
        if !self.has_next() {
            self.total = Some(self.last_row());
        } else if let Some(query) = outline.counting() {
            let request = QueryDocumentsRequest {
                database: page.database.clone(),
                query,
                parameters: page.parameters.clone(),
                ..QueryDocumentsRequest::default()
            };
            let timeout = match outline.has_condition() && !waits {
                true => limits::STUDIO_COUNT_TIME_MAX,
                false => limits::STUDIO_CALL_TIME_MAX / 2,
            };
            let rows = all_rows(calls, request, timeout).await.unwrap_or_default();
            self.total = rows.first().and_then(|row| {
                serde_json::from_slice::<serde_json::Value>(&row.json).ok()?.get("Count")?.as_u64()
            });
            self.is_count_slow = self.total.is_none();
        }
    }

    /// Returns the checkboxes of the column chooser: the columns, then the other paths.
    pub(crate) fn choices(&self) -> Vec<Choice> {
        let shown: Vec<&Path> = self.columns.iter().map(|column| &column.path).collect();
        let others = self.paths.iter().filter(|path| !shown.contains(path));
        let choice = |(index, path): (usize, &Path)| Choice {
            name: format!("column{index:03}"),
            path: path.quoted(),
            is_shown: index < shown.len(),
        };
        shown.iter().copied().chain(others).enumerate().map(choice).collect()
    }

    pub(crate) fn has_ids(&self) -> bool {
        self.rows.iter().any(|row| !row.id.is_empty())
    }

    pub(crate) fn has_next(&self) -> bool {
        !self.summary.next_page_token.is_empty()
    }

    /// Returns the next page as `ROWS_BEFORE.TOKEN`.
    pub(crate) fn next(&self) -> String {
        format!("{}.{}", self.last_row(), self.summary.next_page_token)
    }

    fn last_row(&self) -> u64 {
        self.rows_before.saturating_add(self.rows.len() as u64)
    }

    /// Returns "3 rows" for a complete result, and "Rows 26–50 of 830" for one page of a longer result.
    pub(crate) fn heading(&self) -> String {
        if self.rows.is_empty() || (self.rows_before == 0 && !self.has_next()) {
            return words::several(self.rows.len() as u64, "row");
        }
        let first = self.rows_before.saturating_add(1);
        let total = self.total.map(|total| format!(" of {}", words::count(total)));
        let (first, last) = (words::count(first), words::count(self.last_row()));
        format!("Rows {first}–{last}{}", total.unwrap_or_default())
    }

    pub(crate) fn duration(&self) -> String {
        match self.summary.micros {
            micros @ ..10_000 => format!("{}.{:02} ms", micros / 1000, micros % 1000 / 10),
            micros => format!("{} ms", words::count(micros / 1000)),
        }
    }

    /// Returns the cost of this page as labels and values.
    pub(crate) fn costs(&self) -> [(&'static str, String); 3] {
        [
            ("Index entries read", words::count(self.summary.entries_read)),
            ("Documents read", words::count(self.summary.documents_read)),
            ("Memory", words::bytes(self.summary.memory_bytes)),
        ]
    }
}

impl Column {
    fn new(path: Path) -> Self {
        let title = shorten(&path.steps().join("."));
        Self { path, title, sort: Sort::default(), is_numeric: true }
    }
}

impl Row {
    fn new(document: &Document) -> Self {
        Self {
            id: document.id.clone(),
            title: invisible_characters::pieces(&document.id, limits::DOCUMENT_ID_BYTES_MAX),
            key: selected::key(document),
            collection: document.collection.clone(),
            size: words::bytes(document.json.len() as u64),
            modified: words::date(document.modified_unix_ms),
            ..Self::default()
        }
    }

    fn with_json(document: &Document) -> Self {
        let stored = String::from_utf8_lossy(&document.json);
        let formatted = layout::spread(&stored, limits::STUDIO_FORMATTED_BYTES_MAX);
        let text = formatted.as_deref().unwrap_or(&stored);
        Self {
            json: invisible_characters::pieces(text, limits::STUDIO_QUERY_JSON_CHARS_MAX),
            is_shortened: text.chars().nth(limits::STUDIO_QUERY_JSON_CHARS_MAX).is_some(),
            ..Self::new(document)
        }
    }
}

impl Cell {
    fn new(value: &RawValue) -> Self {
        let json = value.get();
        Self {
            text: shorten(&columns::shown(json)),
            class: class(json),
            id: links::candidate(json),
        }
    }
}

/// Returns the CSS class for a JSON value.
fn class(json: &str) -> &'static str {
    match json.as_bytes().first() {
        Some(b'"') => "text",
        Some(b'n') => "null",
        Some(b't' | b'f') => "constant",
        Some(b'-' | b'0'..=b'9') => "numeral",
        _ => "nested",
    }
}

fn shorten(text: &str) -> Vec<Piece> {
    invisible_characters::pieces(text, limits::STUDIO_QUERY_CELL_CHARS_MAX)
}

/// Runs a query whose result is known to be small.
async fn all_rows(
    calls: &Calls,
    request: QueryDocumentsRequest,
    timeout: Duration,
) -> Result<Vec<Document>, Status> {
    let mut request = Request::new(request);
    request.set_timeout(timeout);
    let mut stream = calls.documents().query_documents(request).await?.into_inner();
    let mut rows = Vec::new();
    while let Some(message) = stream.message().await? {
        rows.extend(message.rows);
    }
    Ok(rows)
}

/// Returns the members of a row without parsing their values.
pub(crate) fn members(json: &[u8]) -> Result<OrderedFields<'_>, Status> {
    serde_json::from_slice(json).map_err(|_| {
        Status::internal("A row cannot be split into columns. View or export the result as JSON.")
    })
}

/// Returns the error for a stream that ended before the end of the result.
pub(crate) fn incomplete() -> Status {
    Status::unavailable("The query ended before its result was complete. Run it again.")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn add(table: &mut Table, json: &str) -> Row {
        table.row(&Document { json: json.into(), ..Document::default() }, true).unwrap()
    }

    #[test]
    fn cells_are_shortened_and_show_invisible_characters() {
        let json = format!("{{\"s\":\"{}\",\"x\":\"a\u{202e}b\"}}", "y".repeat(100_000));
        let row = add(&mut Table::default(), &json);
        assert_eq!(
            row.cells[0].text[0].text.chars().count(),
            limits::STUDIO_QUERY_CELL_CHARS_MAX + 1
        );
        assert_eq!(row.cells[1].text.iter().filter(|piece| piece.is_invisible).count(), 1);
        assert_eq!(row.size, "97.7 KiB");
    }

    #[test]
    fn top_level_fields_become_columns_and_nested_ones_are_offered() {
        let mut table = Table::default();
        add(&mut table, r#"{"z":1,"to":{"city":"Åbo"}}"#);
        add(&mut table, r#"{"a,b":"1","z":null}"#);
        let choices: Vec<_> =
            table.choices().into_iter().map(|it| (it.path, it.is_shown)).collect();
        let expected = [("z", true), ("to", true), ("`a,b`", true), ("to.city", false)];
        assert_eq!(choices, expected.map(|(path, is_shown)| (path.to_owned(), is_shown)));
        let numeric: Vec<_> = table.columns.iter().map(|column| column.is_numeric).collect();
        assert_eq!((numeric, table.omits_columns), (vec![true, false, false], false));

        let wide: Vec<String> = (0..1_000).map(|n| format!("\"f{n}\":{n}")).collect();
        add(&mut table, &format!("{{{}}}", wide.join(",")));
        assert_eq!((table.columns.len(), table.omits_columns), (limits::QUERY_COLUMNS_MAX, true));
    }
}
