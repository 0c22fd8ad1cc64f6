//! The log events of all nodes with filters and live updates, their log levels, and the debug package.

mod levels;
mod package;

use askama::Template;
use axum::{Router, extract::Query, http::HeaderMap, routing::get};
use futures::{StreamExt as _, TryStreamExt as _};
use rookery_proto::monitoring::v1::{LogEvent, TailLogsRequest, TailLogsResponse};
use serde::Deserialize;
use tonic::Status;

use crate::{
    answer::{Answer, ErrorPage},
    contract::{Calls, Contract},
    feed::{self, Message, Messages, Row, Table},
    limits,
    visit::{Frame, Visit},
    words,
};

/// Returns the routes for this section.
pub(crate) fn routes() -> Router<Contract> {
    Router::new()
        .route("/studio/logs", get(page))
        .route("/studio/logs/live", get(live))
        .route(levels::PATH, get(levels::page).post(levels::submit))
        .route("/studio/logs/package", get(package::page).post(package::download))
}

const LEVELS: [&str; 4] = ["error", "warn", "info", "debug"];

/// The target of the events for slow queries.
const SLOW_QUERIES: &str = "rookery_query::slow";

#[derive(Default, Deserialize)]
#[serde(default)]
struct Filter {
    node: String,
    level: String,
    target: String,
    text: String,
    /// Not empty to show only slow queries. Replaces `target`.
    only: String,
    /// For live updates: where to continue.
    after: String,
}

impl Filter {
    fn request(&self) -> TailLogsRequest {
        let target = if self.only.is_empty() { self.target.trim() } else { SLOW_QUERIES };
        TailLogsRequest {
            nodes: feed::selected_nodes(&self.node),
            level: self.level.clone(),
            target: target.to_owned(),
            text: self.text.trim().to_owned(),
            follow: false,
            last: Some(limits::STUDIO_LOG_EVENTS_PER_NODE),
            after: Vec::new(),
        }
    }

    fn query(&self, after: &str) -> String {
        words::query(&[
            ("node", self.node.as_str()),
            ("level", &self.level),
            ("target", &self.target),
            ("text", &self.text),
            ("only", &self.only),
            ("after", after),
        ])
    }
}

#[derive(Template)]
#[template(path = "logs/events.html")]
struct Page {
    frame: Frame,
    filter: Filter,
    nodes: Vec<String>,
    table: Table,
    /// The URL of the live updates.
    live: String,
}

/// `GET /studio/logs`.
async fn page(visit: Visit, Query(filter): Query<Filter>) -> Answer {
    let Visit { calls, frame } = visit;
    let call = tail(&calls, filter.request()).await;
    let table = Table::read(&frame, call).await?;
    let nodes = feed::node_names(&calls).await.map_err(ErrorPage::on(&frame))?;
    let live = format!("/studio/logs/live{}", filter.query(&table.after));
    let page = Page { frame, filter, nodes, table, live };
    Ok(page.table.respond(&page))
}

/// `GET /studio/logs/live`.
async fn live(visit: Visit, headers: HeaderMap, Query(filter): Query<Filter>) -> Answer {
    let after = feed::cursors(&headers, &filter.after);
    let request = TailLogsRequest { follow: true, after: after.clone(), ..filter.request() };
    let messages = tail(&visit.calls, request).await.map_err(ErrorPage::on(&visit.frame))?;
    Ok(feed::events(messages, after))
}

async fn tail(calls: &Calls, request: TailLogsRequest) -> Result<Messages, Status> {
    let responses = calls.logs().tail_logs(request).await?.into_inner();
    Ok(responses.map_ok(message).boxed())
}

fn message(response: TailLogsResponse) -> Message {
    Message { rows: response.events.into_iter().map(row).collect(), nodes: response.nodes }
}

fn row(event: LogEvent) -> Row {
    let fields: Vec<String> =
        event.fields.iter().map(|field| format!("{}={}", field.name, field.value)).collect();
    let class = match event.level.as_str() {
        "error" => "bad",
        "warn" => "warn",
        _ => "",
    };
    Row {
        at_unix_ms: event.at_unix_ms,
        node: event.node,
        tag: event.level,
        class,
        cells: [
            (event.message, String::new()),
            (String::new(), fields.join(" ")),
            (String::new(), event.target),
        ],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_query_filter_replaces_the_target_and_applies_to_live_updates() {
        let mut filter = Filter { target: "rookery_raft".to_owned(), ..Filter::default() };
        assert_eq!(filter.request().target, "rookery_raft");
        filter.only = "slow".to_owned();
        assert_eq!(filter.request().target, "rookery_query::slow");
        assert!(filter.query("1").ends_with("&only=slow&after=1"));
    }
}
