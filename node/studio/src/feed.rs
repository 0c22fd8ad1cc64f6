//! What the Logs and Traffic pages share: a table of items from all nodes, and its live updates.
//!
//! A page shows the first batch of a call. Its live updates are a second call, which continues at the cursors of that
//! batch. Each event carries the newest cursors as its ID, so the browser can also continue after a pause.

use std::{collections::BTreeSet, convert::Infallible};

use askama::Template;
use axum::{
    http::{HeaderMap, StatusCode},
    response::{
        IntoResponse as _, Response, Sse,
        sse::{Event, KeepAlive},
    },
};
use futures::{StreamExt as _, stream::BoxStream};
use rookery_proto::{
    cluster::v1::GetTopologyRequest,
    monitoring::v1::{Cursor, NodeProgress},
};
use tonic::{Code, Status};

use crate::{
    answer::{self, ErrorPage},
    contract::Calls,
    limits,
    outcome::FormError,
    visit::{self, Frame},
    words,
};

/// The messages of a call.
pub(crate) type Messages = BoxStream<'static, Result<Message, Status>>;

/// A part of a batch.
pub(crate) struct Message {
    /// Oldest first.
    pub rows: Vec<Row>,
    /// Set in the last message of a batch.
    pub nodes: Vec<NodeProgress>,
}

/// A log event, a call, or a note about a node.
pub(crate) struct Row {
    pub at_unix_ms: i64,
    pub node: String,
    /// The text of the badge, and its CSS class.
    pub tag: String,
    pub class: &'static str,
    /// The other columns: a text, and a detail below it.
    pub cells: [(String, String); 3],
}

impl Row {
    fn note(node: &str, text: String, detail: &str) -> Self {
        Self {
            at_unix_ms: visit::now(),
            node: node.to_owned(),
            tag: "note".to_owned(),
            class: "warn",
            cells: [(text, detail.to_owned()), Default::default(), Default::default()],
        }
    }

    /// Formats the time to the millisecond, in UTC.
    pub(crate) fn time(&self) -> String {
        format!("{}.{:03}", words::moment(self.at_unix_ms), self.at_unix_ms.rem_euclid(1_000))
    }
}

/// The first rows of a page.
#[derive(Default)]
pub(crate) struct Table {
    /// Newest first.
    pub rows: Vec<Row>,
    /// The cursors at which the live updates start.
    pub after: String,
    /// What is wrong with the filter.
    pub error: Option<FormError>,
}

impl Table {
    /// Reads the first batch and ends the call. An invalid filter is not an error page, so that the user can correct it.
    pub(crate) async fn read(
        frame: &Frame,
        call: Result<Messages, Status>,
    ) -> Result<Self, Box<ErrorPage>> {
        let mut messages = match call {
            Ok(messages) => messages,
            Err(status) if matches!(status.code(), Code::InvalidArgument | Code::NotFound) => {
                let error = Some(FormError::of(frame, &status, ""));
                return Ok(Self { error, ..Self::default() });
            }
            Err(status) => return Err(ErrorPage::on(frame)(status)),
        };
        let (mut reader, mut rows) = (Reader::default(), Vec::new());
        while let Some(message) = messages.next().await {
            let message = message.map_err(ErrorPage::on(frame))?;
            let is_last = !message.nodes.is_empty();
            let older = std::mem::replace(&mut rows, reader.rows(message));
            rows.extend(older);
            rows.truncate(limits::STUDIO_LIVE_ROWS_MAX);
            if is_last {
                break;
            }
        }
        Ok(Self { rows, after: reader.after, error: None })
    }

    /// Renders the page that contains this table.
    pub(crate) fn respond(&self, page: &impl Template) -> Response {
        let status = if self.error.is_some() { StatusCode::BAD_REQUEST } else { StatusCode::OK };
        answer::page_with(status, page)
    }
}

/// The position in a call, and the nodes that currently do not respond.
#[derive(Default)]
struct Reader {
    after: String,
    silent: BTreeSet<u64>,
}

impl Reader {
    /// Returns the newest rows of a message, newest first, with a note for each gap.
    fn rows(&mut self, message: Message) -> Vec<Row> {
        let Message { mut rows, nodes } = message;
        if !nodes.is_empty() {
            self.after = format_cursors(nodes.iter().filter_map(|it| it.cursor));
        }
        for NodeProgress { node, left_out, .. } in nodes {
            let node = node.unwrap_or_default();
            if left_out > 0 {
                let text = format!("Left out: {}", words::count(left_out));
                let why = "The node did not record them or no longer has them.";
                rows.push(Row::note(&node.node, text, why));
            }
            if node.answered && self.silent.remove(&node.node_id) {
                rows.push(Row::note(&node.node, "The node responds again.".to_owned(), ""));
            } else if !node.answered && self.silent.insert(node.node_id) {
                let text = "The node does not respond.".to_owned();
                rows.push(Row::note(&node.node, text, &node.why));
            }
        }
        rows.into_iter().rev().take(limits::STUDIO_LIVE_ROWS_MAX).collect()
    }
}

#[derive(Template)]
#[template(path = "feed/rows.html")]
struct Rows {
    rows: Vec<Row>,
}

/// Returns the rows as server-sent events. They end with the call, for example if the user loses the permission.
pub(crate) fn events(messages: Messages, after: Vec<Cursor>) -> Response {
    let mut reader = Reader { after: format_cursors(after.into_iter()), silent: BTreeSet::new() };
    let events = messages.map(move |message| {
        Ok::<_, Infallible>(match message {
            Ok(message) => {
                let rows = Rows { rows: reader.rows(message) }.render().unwrap_or_default();
                Event::default().id(reader.after.as_str()).data(rows)
            }
            // Browsers do not pass events without data to scripts, and the message may be empty.
            Err(status) => Event::default().event("ended").data(match status.message() {
                "" => "The stream has ended.",
                why => why,
            }),
        })
    });
    Sse::new(events).keep_alive(KeepAlive::default()).into_response()
}

/// Returns the cursors of the last event if the browser reconnects, otherwise those of the URL.
pub(crate) fn cursors(headers: &HeaderMap, after: &str) -> Vec<Cursor> {
    let sent = headers.get("last-event-id").and_then(|id| id.to_str().ok());
    sent.unwrap_or(after).split('_').filter_map(parse_cursor).collect()
}

fn parse_cursor(text: &str) -> Option<Cursor> {
    let mut numbers = text.splitn(4, '.');
    let mut next = || numbers.next()?.parse::<u64>().ok();
    Some(Cursor { node_id: next()?, ring: next()?, added: next()?, skipped: next()? })
}

fn format_cursors(cursors: impl Iterator<Item = Cursor>) -> String {
    let texts = cursors.map(|it| format!("{}.{}.{}.{}", it.node_id, it.ring, it.added, it.skipped));
    texts.collect::<Vec<_>>().join("_")
}

/// Returns the names of all nodes, for the filter.
pub(crate) async fn node_names(calls: &Calls) -> Result<Vec<String>, Status> {
    let topology = calls.cluster().get_topology(GetTopologyRequest {}).await?.into_inner();
    Ok(topology.nodes.into_iter().map(|node| node.name).collect())
}

/// Returns the `nodes` of a request for the value of the filter. Empty: all nodes.
pub(crate) fn selected_nodes(name: &str) -> Vec<String> {
    if name.is_empty() { Vec::new() } else { vec![name.to_owned()] }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use axum::http::HeaderValue;
    use rookery_proto::monitoring::v1::NodeAnswer;

    use super::*;

    const CURSOR: Cursor = Cursor { node_id: 2, ring: u64::MAX, added: 7, skipped: 0 };

    #[test]
    fn cursors_round_trip_and_the_last_event_wins() {
        let both = [CURSOR, Cursor { node_id: 3, ..CURSOR }];
        let (mut headers, text) = (HeaderMap::new(), format_cursors(both.into_iter()));
        assert_eq!(cursors(&headers, &text), both);
        assert!(cursors(&headers, "_1.2.3_1.2.3.4.5_a.b.c.d").is_empty());
        headers.insert("last-event-id", HeaderValue::from_static("2.18446744073709551615.7.0"));
        assert_eq!(cursors(&headers, &text), [CURSOR]);
    }

    #[test]
    fn each_gap_is_noted_once() {
        let mut reader = Reader::default();
        for (answered, left_out, expected) in [
            (true, 0, ""),
            (false, 0, "The node does not respond."),
            (false, 0, ""),
            (true, 0, "The node responds again."),
            (true, 12, "Left out: 12"),
        ] {
            let node = Some(NodeAnswer { node_id: 2, answered, ..NodeAnswer::default() });
            let nodes = vec![NodeProgress { node, left_out, cursor: Some(CURSOR) }];
            let rows = reader.rows(Message { rows: Vec::new(), nodes });
            let notes: String = rows.iter().map(|row| row.cells[0].0.as_str()).collect();
            assert_eq!(notes, expected);
        }
    }

    #[test]
    fn only_the_newest_rows_are_sent_and_their_text_is_escaped() {
        let count = limits::STUDIO_LIVE_ROWS_MAX;
        let rows = (0..=count).map(|at| Row::note("n1", format!("<img {at}>"), "\u{1b}")).collect();
        let rows = Reader::default().rows(Message { rows, nodes: Vec::new() });
        assert_eq!((rows.len(), &rows[0].cells[0].0), (count, &format!("<img {count}>")));
        let html = Rows { rows }.render().unwrap();
        assert!(!html.contains("<img") && html.contains("&#60;img 1&#62;"), "{html}");
        assert!(html.contains("‹U+001B›"), "{html}");
    }
}
