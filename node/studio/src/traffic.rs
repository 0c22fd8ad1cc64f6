//! The calls that the nodes serve, live and with filters.

use askama::Template;
use axum::{Router, extract::Query, http::HeaderMap, routing::get};
use futures::{StreamExt as _, TryStreamExt as _};
use rookery_proto::{
    monitoring::v1::{Cursor, TrafficCall, WatchTrafficRequest, WatchTrafficResponse},
    security::v1::ListCertificatesRequest,
};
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
    Router::new().route("/studio/traffic", get(page)).route("/studio/traffic/live", get(live))
}

/// Number of hex digits in a SHA-256 thumbprint.
const THUMBPRINT_DIGITS: usize = 64;

#[derive(Default, Deserialize)]
#[serde(default)]
struct Filter {
    node: String,
    /// Not `db`, which the menu adds to every URL.
    database: String,
    /// A name or a thumbprint.
    certificate: String,
    rpc: String,
    /// Not empty to show only errors.
    only: String,
    duration_ms: String,
    /// For live updates: where to continue.
    after: String,
}

impl Filter {
    fn query(&self, after: &str) -> String {
        words::query(&[
            ("node", self.node.as_str()),
            ("database", &self.database),
            ("certificate", &self.certificate),
            ("rpc", &self.rpc),
            ("only", &self.only),
            ("duration_ms", &self.duration_ms),
            ("after", after),
        ])
    }
}

#[derive(Template)]
#[template(path = "traffic.html")]
struct Page {
    frame: Frame,
    filter: Filter,
    nodes: Vec<String>,
    table: Table,
    /// The URL of the live updates.
    live: String,
}

/// `GET /studio/traffic`: checks the filter, and makes the nodes start recording.
async fn page(visit: Visit, Query(filter): Query<Filter>) -> Answer {
    let Visit { calls, frame } = visit;
    let call = watch(&calls, &filter, Vec::new()).await;
    let table = Table::read(&frame, call).await?;
    let nodes = feed::node_names(&calls).await.map_err(ErrorPage::on(&frame))?;
    let live = format!("/studio/traffic/live{}", filter.query(&table.after));
    let page = Page { frame, filter, nodes, table, live };
    Ok(page.table.respond(&page))
}

/// `GET /studio/traffic/live`.
async fn live(visit: Visit, headers: HeaderMap, Query(filter): Query<Filter>) -> Answer {
    let after = feed::cursors(&headers, &filter.after);
    let call = watch(&visit.calls, &filter, after.clone()).await;
    Ok(feed::events(call.map_err(ErrorPage::on(&visit.frame))?, after))
}

async fn watch(calls: &Calls, filter: &Filter, after: Vec<Cursor>) -> Result<Messages, Status> {
    let duration_ms_min = match filter.duration_ms.trim() {
        "" => 0,
        text => text.parse::<u64>().map_err(|_| {
            Status::invalid_argument("The minimum duration must be a whole number of milliseconds.")
        })?,
    };
    let thumbprint = thumbprint(calls, filter.certificate.trim()).await?;
    let request = WatchTrafficRequest {
        nodes: feed::selected_nodes(&filter.node),
        thumbprint,
        database: filter.database.trim().to_owned(),
        rpc: filter.rpc.trim().to_owned(),
        errors_only: !filter.only.is_empty(),
        duration_ms_min,
        after,
    };
    let responses = calls.traffic().watch_traffic(request).await?.into_inner();
    Ok(responses.map_ok(message).boxed())
}

/// Returns the thumbprint of the certificate with this name. A thumbprint or an empty text is returned unchanged.
async fn thumbprint(calls: &Calls, text: &str) -> Result<String, Status> {
    if text.is_empty() || (text.len() == THUMBPRINT_DIGITS && hex::decode(text).is_ok()) {
        return Ok(text.to_owned());
    }
    let request = ListCertificatesRequest {
        page_size: limits::STUDIO_NAMED_CERTIFICATES_MAX,
        name_contains: text.to_owned(),
        ..ListCertificatesRequest::default()
    };
    let found = calls.security().list_certificates(request).await?.into_inner();
    let mut named = found.certificates.into_iter().filter(|it| it.name == text);
    match (named.next(), named.next(), found.next_page_token.is_empty()) {
        (Some(only), None, true) => Ok(only.thumbprint),
        (None, _, true) => Err(Status::not_found(
            "No certificate has this name. Enter its full name or its thumbprint.",
        )),
        _ => Err(Status::invalid_argument(
            "Several certificates match this name. Enter the thumbprint instead.",
        )),
    }
}

fn message(response: WatchTrafficResponse) -> Message {
    Message { rows: response.calls.into_iter().map(row).collect(), nodes: response.nodes }
}

fn row(call: TrafficCall) -> Row {
    let rpc = call.rpc.rsplit('.').next().unwrap_or_default().to_owned();
    let certificate = match (call.name.as_str(), call.thumbprint.as_str()) {
        ("", "") => words::NONE,
        ("", thumbprint) => words::short(thumbprint),
        (name, _) => name,
    };
    let duration = format!("{}.{} ms", call.duration_us / 1_000, call.duration_us % 1_000 / 100);
    let (request, response) = (words::bytes(call.request_bytes), words::bytes(call.response_bytes));
    Row {
        at_unix_ms: call.at_unix_ms,
        node: call.node,
        class: if call.code == "OK" { "" } else { "bad" },
        tag: if call.reason.is_empty() { call.code } else { call.reason },
        cells: [
            (rpc, call.database),
            (certificate.to_owned(), call.remote_address),
            (duration, format!("{request} in, {response} out")),
        ],
    }
}
