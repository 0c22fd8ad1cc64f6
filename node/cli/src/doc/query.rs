//! `rookery doc query`: runs a query, and prints its rows or its plan.

mod results;

use std::{path::Path, time::Duration};

use clap::Args;
use rookery_base::limits;
use rookery_client::{QueryPage, proto::document::v1::QuerySummary};
use serde_json::{Value, value::RawValue};

use crate::{CommandError, Format, Out, Result, Row, Session, message, output::printable};
use results::Printer;

/// The start of the note that comes with most scans. It is printed only with a plan, or after a slow query.
const SCAN_NOTE: &str = "no index fits";
const SLOW_QUERY: Duration = Duration::from_secs(1);
/// Number of characters shown on each side of an error in the query.
const EXCERPT_CHARS: usize = 60;

/// Arguments for `rookery doc query`.
#[derive(Debug, Args)]
pub(crate) struct Query {
    /// Database name
    database: String,
    /// Query text; `-` for stdin
    query: String,
    /// Set $NAME (repeatable). VALUE is JSON, such as 50, '"50"' or '["a","b"]'; any other text is a string
    #[arg(long = "param", value_name = "NAME=VALUE", value_parser = parameter)]
    parameters: Vec<(String, Box<RawValue>)>,
    /// Run the query, and show its plan and cost instead of its rows
    #[arg(long)]
    explain: bool,
    /// Show the plan without running the query
    #[arg(long)]
    plan_only: bool,
    /// Use this index, or `-` for no index [default: the planner chooses]
    #[arg(long, value_name = "NAME")]
    index: Option<String>,
    /// Wrap each JSON row with its ID, etag and times, as `doc list` does, and add the included documents
    #[arg(long)]
    metadata: bool,
    /// Rows per request, at most 10000; 0 reads all rows from one snapshot
    #[arg(long, value_name = "ROWS", default_value_t = 1000)]
    page_size: u32,
    /// Allow a stale read from the connected node
    #[arg(long)]
    stale: bool,
}

impl Query {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        let text = self.text()?;
        let mut query = session
            .client()?
            .query(&self.database, &text)
            .index(self.index.as_deref().unwrap_or_default())
            .page_size(self.page_size)
            .stale_ok(self.stale);
        for (name, value) in &self.parameters {
            query = query.parameter(name, value)?;
        }
        let out = &mut session.out;
        if self.plan_only {
            let summary = query.plan().await.map_err(|error| locate(error, &text))?;
            return print_plan(out, &summary, false);
        }
        if self.explain {
            return explain(out, query, &text).await;
        }
        let mut printer = Printer::new(out, self.metadata);
        let summary = read_pages(query, &text, |page| printer.page(page)).await?;
        printer.finish()?;
        print_notes_after_rows(summary);
        Ok(())
    }

    fn text(&self) -> Result<String> {
        if self.query != "-" {
            return Ok(self.query.clone());
        }
        String::from_utf8(super::read(Path::new("-"), limits::QUERY_BYTES_MAX)?)
            .map_err(|_| CommandError::usage("the query is not valid UTF-8"))
    }
}

/// Runs a query, and prints its plan and cost instead of its rows.
pub(crate) async fn explain(out: &mut Out, query: rookery_client::Query, text: &str) -> Result<()> {
    let summary = read_pages(query, text, |_| Ok(())).await?;
    print_plan(out, &summary, true)
}

/// Prints the next page that has rows. Returns their number, and whether more can follow.
pub(crate) async fn print_next_page(
    out: &mut Out,
    query: &mut rookery_client::Query,
    text: &str,
) -> Result<(usize, bool)> {
    while let Some(page) = query.next_page().await.map_err(|error| locate(error, text))? {
        let (rows, has_more) = (page.rows.len(), !page.summary.next_page_token.is_empty());
        if rows > 0 {
            let mut printer = Printer::new(out, false);
            printer.page(&page)?;
            printer.finish()?;
        } else if has_more {
            continue;
        }
        print_notes_after_rows(page.summary);
        return Ok((rows, has_more));
    }
    Ok((0, false))
}

/// Passes every page to `each`. Returns the plan of the first page with the cost of all pages.
async fn read_pages(
    mut query: rookery_client::Query,
    text: &str,
    mut each: impl FnMut(&QueryPage) -> Result<()>,
) -> Result<QuerySummary> {
    let mut total: Option<QuerySummary> = None;
    while let Some(page) = query.next_page().await.map_err(|error| locate(error, text))? {
        each(&page)?;
        match &mut total {
            Some(total) => add_summary(total, page.summary),
            None => total = Some(page.summary),
        }
    }
    Ok(total.unwrap_or_default())
}

fn add_summary(total: &mut QuerySummary, page: QuerySummary) {
    total.rows += page.rows;
    total.entries_read += page.entries_read;
    total.documents_read += page.documents_read;
    total.micros += page.micros;
    total.memory_bytes = total.memory_bytes.max(page.memory_bytes);
    for note in page.notes {
        if !total.notes.contains(&note) {
            total.notes.push(note);
        }
    }
}

fn print_plan(out: &mut Out, summary: &QuerySummary, with_cost: bool) -> Result<()> {
    let is_table = matches!(out.format, Format::Table | Format::Wide);
    let index = Some(summary.index.as_str()).filter(|name| !name.is_empty());
    let mut row = Row::new()
        .with("plan", summary.plan.as_str())
        .with("index", index.or(is_table.then_some("(none)")));
    if with_cost {
        row = row
            .with("rows", summary.rows)
            .with("entries_read", summary.entries_read)
            .with("documents_read", summary.documents_read)
            .with("memory_bytes", summary.memory_bytes)
            .with("micros", summary.micros);
    }
    if !summary.suggested_index.is_empty() {
        row = row.with_json("suggested_index", summary.suggested_index.as_bytes());
    } else if !is_table {
        row = row.with("suggested_index", Value::Null);
    }
    if !is_table {
        return out.one("index", &row.with("notes", summary.notes.clone()));
    }
    out.one("index", &row)?;
    print_notes(summary);
    Ok(())
}

fn print_notes_after_rows(mut summary: QuerySummary) {
    if Duration::from_micros(summary.micros) < SLOW_QUERY {
        summary.notes.retain(|note| !note.starts_with(SCAN_NOTE));
    }
    print_notes(&summary);
}

fn print_notes(summary: &QuerySummary) {
    for note in &summary.notes {
        message(&format!("note: {}", printable(note)));
    }
}

/// Parses `NAME=VALUE`. Numbers keep all their digits.
pub(super) fn parameter(text: &str) -> std::result::Result<(String, Box<RawValue>), String> {
    let (name, value) = text
        .split_once('=')
        .filter(|(name, _)| !name.is_empty())
        .ok_or("expected NAME=VALUE, such as country=Brazil")?;
    let json = match RawValue::from_string(value.to_owned()) {
        Ok(json) => json,
        Err(error) if value.starts_with(['[', '{', '"']) => {
            return Err(format!(
                "the value is malformed JSON: {error}. Quote it for the shell, as in 'ids=[\"a\",\"b\"]'"
            ));
        }
        Err(_) => serde_json::value::to_raw_value(value).map_err(|error| error.to_string())?,
    };
    Ok((name.strip_prefix('$').unwrap_or(name).to_owned(), json))
}

/// Converts a client error. If the error has a query offset, appends the offending line and marks the position.
pub(super) fn locate(error: rookery_client::Error, query: &str) -> CommandError {
    let offset = error.failure().and_then(rookery_client::Failure::query_offset);
    match offset.and_then(|offset| excerpt(query, offset)) {
        Some([line, marker]) => CommandError::from(error).hint(&line).hint(&marker),
        None => error.into(),
    }
}

/// Returns the text around a byte offset, and a line that points to the offset.
fn excerpt(query: &str, offset: usize) -> Option<[String; 2]> {
    // If something is missing at the end, point just past the last word instead of at an empty line.
    let (before, after) = query.split_at_checked(offset.min(query.trim_end().len()))?;
    let (before, after) = (before.rsplit('\n').next()?, after.lines().next().unwrap_or_default());
    let before = match before.char_indices().nth_back(EXCERPT_CHARS) {
        Some((start, _)) if start > 0 => format!("…{}", &before[start..]),
        Some(_) | None => before.to_owned(),
    };
    let line = format!("{before}{}", shorten(after, EXCERPT_CHARS)).replace('\t', " ");
    Some([printable(&line), format!("{}^", " ".repeat(before.chars().count()))])
}

fn shorten(text: &str, chars_max: usize) -> String {
    match text.char_indices().nth(chars_max) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn parameters_are_exact_json_or_strings() {
        for (argument, expected) in [
            ("p=12345678901234567890123.10", Some("12345678901234567890123.10")),
            ("$p=[1,null]", Some("[1,null]")),
            ("p=\"50\"", Some("\"50\"")),
            ("p=007", Some("\"007\"")),
            ("p=a=\"b", Some(r#""a=\"b""#)),
            ("p=", Some("\"\"")),
            ("p=[a,b]", None),
            ("=1", None),
            ("p", None),
        ] {
            let parsed = parameter(argument).ok().map(|(name, json)| format!("{name} {json}"));
            assert_eq!(parsed, expected.map(|json| format!("p {json}")), "{argument}");
        }
    }

    #[test]
    fn excerpt_points_to_the_offset() {
        assert_eq!(excerpt("a\r\n\té ? b\r\nc", 7).unwrap(), [" é ? b", "   ^"]);
        assert_eq!(excerpt("from\n", 5).unwrap(), ["from", "    ^"]);
        assert_eq!(excerpt("é", 1), None);
        let [line, marker] = excerpt(&format!("{0}?{0}", "é".repeat(500)), 1000).unwrap();
        assert_eq!((line.chars().count(), line.chars().nth(marker.len() - 1)), (123, Some('?')));
    }
}
