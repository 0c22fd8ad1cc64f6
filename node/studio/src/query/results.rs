//! One page of a query's result. Rows are shortened as they arrive, so large documents do not accumulate in memory.

use rookery_proto::document::v1::{Document, QueryDocumentsRequest, QuerySummary};
use tonic::Status;

use super::form::Form;
use crate::{
    contract::Calls,
    documents::{
        columns::{self, OrderedFields},
        layout,
    },
    indexes::Definition,
    invisible_characters::{self, Piece},
    limits, words,
};

/// The rows and the summary of one page.
#[derive(Default)]
pub(super) struct Results {
    pub columns: Vec<Column>,
    /// Whether some fields did not fit into the table.
    pub omits_columns: bool,
    pub rows: Vec<Row>,
    /// The IDs of the first included documents.
    pub included: Vec<String>,
    pub included_count: usize,
    pub summary: QuerySummary,
    pub suggestion: Option<Definition>,
    rows_before: u64,
}

/// A table column.
pub(super) struct Column {
    name: String,
    pub title: Vec<Piece>,
    /// Whether all values are numbers or null.
    pub is_numeric: bool,
}

/// A row, with either its cells or its JSON.
#[derive(Default)]
pub(super) struct Row {
    /// Empty for a group.
    pub id: String,
    pub cells: Vec<Cell>,
    pub json: Vec<Piece>,
    pub is_shortened: bool,
}

/// A table cell.
#[derive(Default, Clone)]
pub(super) struct Cell {
    pub text: Vec<Piece>,
    /// The CSS class, which distinguishes `1` and `null` from `"1"` and `"null"`.
    pub class: &'static str,
}

impl Results {
    /// Runs the query for the current page.
    pub(super) async fn load(calls: &Calls, form: &Form) -> Result<Self, Status> {
        let (rows_before, token) = form.page();
        let request = QueryDocumentsRequest {
            page_size: limits::STUDIO_QUERY_PAGE_ROWS,
            page_token: token.to_owned(),
            plan_only: form.is_plan_only(),
            ..form.request()
        };
        let mut stream = calls.documents().query_documents(request).await?.into_inner();
        let mut results = Self { rows_before, ..Self::default() };
        let mut summary = None;
        while let Some(message) = stream.message().await? {
            for document in message.rows {
                let row =
                    if form.json { json_row(document) } else { results.table_row(document)? };
                results.rows.push(row);
            }
            results.included_count += message.included.len();
            results.included.extend(message.included.into_iter().map(|document| document.id));
            results.included.truncate(limits::STUDIO_QUERY_INCLUDED_MAX);
            summary = message.summary;
        }
        results.summary = summary.ok_or_else(incomplete)?;
        results.suggestion = serde_json::from_str(&results.summary.suggested_index).ok();
        for row in &mut results.rows {
            row.cells.resize(results.columns.len(), Cell::default());
        }
        Ok(results)
    }

    fn table_row(&mut self, document: Document) -> Result<Row, Status> {
        let mut cells = vec![Cell::default(); limits::QUERY_COLUMNS_MAX];
        for (name, value) in members(&document.json)?.0 {
            let Some(column) = self.column(name) else {
                self.omits_columns = true;
                continue;
            };
            let class = match value.get().as_bytes().first() {
                Some(b'"') => "",
                Some(b'{' | b'[') => "mono soft",
                Some(b'n') => "null",
                Some(b't' | b'f') => "constant",
                _ => "numeral",
            };
            self.columns[column].is_numeric &= matches!(class, "numeral" | "null");
            cells[column] = Cell { text: shorten(&columns::shown(value.get())), class };
        }
        Ok(Row { id: document.id, cells, ..Row::default() })
    }

    /// Returns the position of a column. Adds the column if it is new and fits.
    fn column(&mut self, name: String) -> Option<usize> {
        let known = self.columns.iter().position(|column| column.name == name);
        let fits =
            self.columns.len() < limits::QUERY_COLUMNS_MAX && name.len() <= limits::QUERY_BYTES_MAX;
        if known.is_some() || !fits {
            return known;
        }
        self.columns.push(Column { title: shorten(&name), name, is_numeric: true });
        Some(self.columns.len() - 1)
    }

    pub(super) fn has_ids(&self) -> bool {
        self.rows.iter().any(|row| !row.id.is_empty())
    }

    pub(super) fn has_next(&self) -> bool {
        !self.summary.next_page_token.is_empty()
    }

    /// Returns the next page in the format of [`Form::pages`].
    pub(super) fn next(&self) -> String {
        format!("{}.{}", self.last_row(), self.summary.next_page_token)
    }

    fn last_row(&self) -> u64 {
        self.rows_before.saturating_add(self.rows.len() as u64)
    }

    /// Returns "3 rows" for a complete result, and "Rows 26–50" for one page of a longer result.
    pub(super) fn heading(&self) -> String {
        if self.rows.is_empty() || (self.rows_before == 0 && !self.has_next()) {
            return words::several(self.rows.len() as u64, "row");
        }
        let first = self.rows_before.saturating_add(1);
        format!("Rows {}–{}", words::count(first), words::count(self.last_row()))
    }

    pub(super) fn duration(&self) -> String {
        match self.summary.micros {
            micros @ ..10_000 => format!("{}.{:02} ms", micros / 1000, micros % 1000 / 10),
            micros => format!("{} ms", words::count(micros / 1000)),
        }
    }

    /// Returns the cost of this page as labels and values.
    pub(super) fn costs(&self) -> [(&'static str, String); 3] {
        [
            ("Index entries read", words::count(self.summary.entries_read)),
            ("Documents read", words::count(self.summary.documents_read)),
            ("Memory", words::bytes(self.summary.memory_bytes)),
        ]
    }
}

fn json_row(document: Document) -> Row {
    let stored = String::from_utf8_lossy(&document.json);
    let formatted = layout::spread(&stored, limits::STUDIO_FORMATTED_BYTES_MAX);
    let text = formatted.as_deref().unwrap_or(&stored);
    Row {
        json: invisible_characters::pieces(text, limits::STUDIO_QUERY_JSON_CHARS_MAX),
        is_shortened: text.chars().nth(limits::STUDIO_QUERY_JSON_CHARS_MAX).is_some(),
        id: document.id,
        cells: Vec::new(),
    }
}

fn shorten(text: &str) -> Vec<Piece> {
    invisible_characters::pieces(text, limits::STUDIO_QUERY_CELL_CHARS_MAX)
}

/// Returns the members of a row without parsing their values.
pub(super) fn members(json: &[u8]) -> Result<OrderedFields<'_>, Status> {
    serde_json::from_slice(json).map_err(|_| {
        Status::internal("A row cannot be split into columns. View or export the result as JSON.")
    })
}

/// Returns the error for a stream that ended before the end of the result.
pub(super) fn incomplete() -> Status {
    Status::unavailable("The query ended before its result was complete. Run it again.")
}
