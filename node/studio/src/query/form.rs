//! The fields of the query forms, and the list of visited pages that makes "Previous page" possible.

use std::collections::BTreeMap;

use rookery_proto::document::v1::QueryDocumentsRequest;
use serde::Deserialize;

use crate::{
    limits,
    table::{View, columns, outline::Outline},
};

/// The button that submitted a form.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Command {
    #[default]
    Run,
    Explain,
    Table,
    Json,
    Count,
    First,
    Previous,
    Next,
}

/// The file format of an export.
#[derive(Debug, Default, Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Format {
    #[default]
    Jsonl,
    Csv,
}

/// The fields of all forms on the query page.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Form {
    pub db: String,
    pub query: String,
    pub parameters: String,
    pub command: Command,
    /// Whether the rows are shown as JSON instead of a table.
    pub json: bool,
    /// The visited pages, separated by commas, with the current page last. A page is `ROWS_BEFORE.TOKEN`, except for
    /// the first one, which is empty.
    pub pages: String,
    /// The page after the current one.
    next: String,
    pub format: Format,
    /// Whether an export contains the document IDs.
    pub ids: bool,
    /// The paths of the columns, separated by commas; empty for the top-level fields.
    pub columns: String,
    /// The new `order by` clause, after a click on a column.
    sort: String,
    /// The checkboxes of the column chooser.
    #[serde(flatten)]
    others: BTreeMap<String, String>,
}

impl Form {
    /// Applies the command, and undoes the browser's conversion of line breaks.
    pub(super) fn normalized(mut self) -> Self {
        self.query = self.query.replace("\r\n", "\n");
        self.parameters = self.parameters.trim().replace("\r\n", "\n");
        self.columns = columns::checked(&self.columns, &self.others);
        if !self.sort.is_empty() {
            self.query = Outline::new(&self.query).sorted(&self.sort);
        }
        match self.command {
            Command::Count => {}
            Command::Run | Command::Explain | Command::First => self.pages.clear(),
            Command::Table => self.json = false,
            Command::Json => self.json = true,
            Command::Previous => self.pages.truncate(self.pages.rfind(',').unwrap_or(0)),
            Command::Next => self.pages = format!("{},{}", self.pages, self.next),
        }
        let oldest = self.pages.rmatch_indices(',').nth(limits::STUDIO_QUERY_BACK_PAGES_MAX);
        if let Some((comma, _)) = oldest {
            self.pages.replace_range(..=comma, "");
        }
        self
    }

    /// Returns the number of rows before the current page, and its token.
    pub(super) fn page(&self) -> (u64, &str) {
        let current = self.pages.rsplit(',').next().unwrap_or_default();
        let (rows, token) = current.split_once('.').unwrap_or_default();
        (rows.parse().unwrap_or(0), token)
    }

    pub(super) fn has_previous(&self) -> bool {
        self.pages.contains(',')
    }

    pub(super) fn is_plan_only(&self) -> bool {
        self.command == Command::Explain
    }

    /// Returns whether the input is too large to be shown in the editor again.
    pub(super) fn is_oversized(&self) -> bool {
        self.query.len() + self.parameters.len() > limits::QUERY_EXPANDED_BYTES_MAX
    }

    /// Returns the request for the current page.
    pub(super) fn page_request(&self) -> QueryDocumentsRequest {
        QueryDocumentsRequest {
            page_size: limits::STUDIO_QUERY_PAGE_ROWS,
            page_token: self.page().1.to_owned(),
            plan_only: self.is_plan_only(),
            ..self.request()
        }
    }

    /// Returns the settings of the table.
    pub(super) fn view(&self) -> View<'_> {
        View {
            rows_before: self.page().0,
            columns: &self.columns,
            is_json: self.json,
            waits_for_total: self.command == Command::Count,
        }
    }

    /// Returns the request for all rows.
    pub(super) fn request(&self) -> QueryDocumentsRequest {
        QueryDocumentsRequest {
            database: self.db.clone(),
            query: self.query.clone(),
            parameters: self.parameters.clone().into_bytes(),
            ..QueryDocumentsRequest::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_latest_pages_are_remembered() {
        let mut form = Form::default();
        for page in 1..=limits::STUDIO_QUERY_BACK_PAGES_MAX + 2 {
            let next = format!("{page}.t{page}");
            form = Form { command: Command::Next, next, ..form }.normalized();
        }
        while form.has_previous() {
            form = Form { command: Command::Previous, ..form }.normalized();
        }
        assert_eq!(form.page(), (2, "t2"));
        assert_eq!(Form { command: Command::First, ..form }.normalized().page(), (0, ""));
    }
}
