//! The audit log: a table with filters, live records, verification, export.

use super::contract::Contract;
use axum::{
    Router,
    routing::{get, post},
};
use std::convert::Infallible;

use askama::Template;
use axum::{
    body::Body,
    extract::Query,
    http::{HeaderMap, HeaderValue, header},
    response::{IntoResponse as _, Response, Sse, sse::Event},
};
use futures::{Stream, StreamExt as _};
use rookery_proto::{
    audit::v1::{
        ExportRequest, Filter, ListRecordsRequest, TailRecordsRequest, VerifyRequest,
        VerifyResponse,
    },
    log::v1::{AuditOutcome, AuditRecord},
};
use serde::Deserialize;
use tonic::Status;

use super::{
    answer::{self, Answer, ErrorPage},
    contract::Calls,
    form_body::FormBody,
    visit::{Frame, Visit},
    words,
};

/// Returns the routes for this section.
pub(crate) fn routes() -> Router<Contract> {
    Router::new()
        .route("/studio/audit", get(page))
        .route("/studio/audit/live", get(live))
        .route("/studio/audit/verify", post(verify))
        .route("/studio/audit/export", post(export))
}

/// Number of hex digits in a SHA-256 thumbprint.
const THUMBPRINT_DIGITS: usize = 64;

/// Records per page.
const PAGE_SIZE: u32 = 100;

/// The query parameters for the page.
#[derive(Debug, Default, Clone, Deserialize)]
#[serde(default)]
pub(crate) struct PageRequest {
    actor: String,
    operation: String,
    target: String,
    outcome: String,
    /// First and last day (UTC), such as `2026-11-22`.
    from: String,
    to: String,
    page: String,
    /// For live updates: the sequence number of the newest record on the page.
    after: String,
}

/// Returns the first and last millisecond of a UTC day. For an invalid date, returns 0 (unbounded) for both.
fn bounds_of(day: &str) -> (i64, i64) {
    let day = Some(day.trim()).filter(|day| day.len() == "2026-11-22".len());
    let day: Option<jiff::civil::Date> = day.and_then(|day| day.parse().ok());
    let begin = day.and_then(|day| day.to_zoned_datetime(jiff::tz::TimeZone::UTC).ok());
    begin.map_or((0, 0), |begin| {
        let first = begin.timestamp().as_millisecond();
        (first, first.saturating_add(24 * 3_600_000 - 1))
    })
}

impl PageRequest {
    fn filter(&self) -> Filter {
        let outcome = match self.outcome.as_str() {
            "applied" => AuditOutcome::Applied,
            "refused" => AuditOutcome::Refused,
            "denied" => AuditOutcome::Denied,
            "started" => AuditOutcome::Started,
            _ => AuditOutcome::Unspecified,
        };
        Filter {
            actor: self.actor.trim().to_owned(),
            operation: recorded(self.operation.trim()).to_owned(),
            target: self.target.trim().to_owned(),
            outcome: outcome.into(),
            from_unix_ms: bounds_of(&self.from).0,
            to_unix_ms: bounds_of(&self.to).1,
            ..Filter::default()
        }
    }

    fn is_filtered(&self) -> bool {
        self.filters().into_iter().any(|(_, value)| !value.is_empty())
    }

    /// Returns the filters as form fields.
    fn filters(&self) -> [(&'static str, &str); 6] {
        [
            ("actor", self.actor.as_str()),
            ("operation", &self.operation),
            ("target", &self.target),
            ("outcome", &self.outcome),
            ("from", &self.from),
            ("to", &self.to),
        ]
    }

    fn at(&self, path: &str, page: &str) -> String {
        let pairs = [&self.filters()[..], &[("page", page)]].concat();
        format!("{path}{}", words::query(&pairs))
    }

    /// Returns the path of the live update stream for matching records newer than `after`.
    fn live(&self, after: u64) -> String {
        let after = after.to_string();
        let pairs = [&self.filters()[..], &[("after", after.as_str())]].concat();
        format!("/studio/audit/live{}", words::query(&pairs))
    }
}

/// Operations that are logged under the name of a broader permission, as (logged name, display name) pairs.
const NAMES: [(&str, &str); 3] = [
    ("overwrite-secret-key", "rotate-key"),
    ("refresh-server-certificate", "reload-server-certificate"),
    ("note-wrong-code", "wrong-second-factor-code"),
];

/// Maps an operation's display name to its logged name.
fn recorded(operation: &str) -> &str {
    if operation == "enable-certificate" {
        return "disable-certificate";
    }
    NAMES.iter().find(|(_, name)| *name == operation).map_or(operation, |(it, _)| it)
}

/// An audit record as a table row.
pub(crate) struct Row {
    /// The record.
    pub it: AuditRecord,
}

impl Row {
    /// Creates a row from a record.
    #[must_use]
    pub(crate) fn of(it: AuditRecord) -> Self {
        Self { it }
    }

    /// Returns the operation's display name.
    #[must_use]
    pub(crate) fn operation(&self) -> &str {
        let recorded = self.it.operation.as_str();
        let is_enabled = !self.it.asked.iter().any(|it| it.name == "disabled");
        match (recorded, self.outcome()) {
            // Enabling and disabling share one permission and are logged under the same name. For a denied request, the
            // two cannot be distinguished.
            ("disable-certificate" | "disable-admin-certificate", "applied" | "refused")
                if is_enabled =>
            {
                "enable-certificate"
            }
            _ => NAMES.iter().find(|(it, _)| *it == recorded).map_or(recorded, |(_, name)| name),
        }
    }

    /// Returns the time in UTC.
    #[must_use]
    pub(crate) fn at(&self) -> String {
        words::moment(self.it.at_unix_ms)
    }

    /// Returns the outcome.
    #[must_use]
    pub(crate) fn outcome(&self) -> &'static str {
        match AuditOutcome::try_from(self.it.outcome) {
            Ok(AuditOutcome::Applied) => "applied",
            Ok(AuditOutcome::Refused) => "refused",
            Ok(AuditOutcome::Denied) => "denied",
            Ok(AuditOutcome::Started) => "started",
            Ok(AuditOutcome::Unspecified) | Err(_) => words::NONE,
        }
    }

    /// Returns the CSS class for the outcome badge.
    #[must_use]
    pub(crate) fn class(&self) -> &'static str {
        match self.outcome() {
            "denied" => "bad",
            "refused" => "warn",
            _ => "",
        }
    }

    /// Returns the name of the actor.
    #[must_use]
    pub(crate) fn actor(&self) -> String {
        match (self.it.actor_name.as_str(), self.it.actor.as_slice()) {
            ("", []) => words::NONE.to_owned(),
            ("", actor) => words::short(&hex::encode(actor)).to_owned(),
            (name, _) => name.to_owned(),
        }
    }

    /// Returns the actor's thumbprint; empty if the node itself initiated the action.
    #[must_use]
    pub(crate) fn thumbprint(&self) -> String {
        hex::encode(&self.it.actor)
    }

    /// Returns the target's display text, omitting any certificate thumbprint.
    #[must_use]
    pub(crate) fn kind(&self) -> &str {
        match self.certificate() {
            Some(thumbprint) => &self.it.target[..self.it.target.len() - thumbprint.len()],
            None if self.it.target == "trust \\u{0}" => "security policy",
            None if self.it.target.starts_with("certificate replacement") => "server certificates",
            // The cluster's ID is shortened to its first group, as in the top bar.
            None if self.it.operation == "form-cluster" => {
                self.it.target.split('-').next().unwrap_or_default()
            }
            None => &self.it.target,
        }
    }

    /// Returns the thumbprint if the target is a certificate: the last word of the target.
    #[must_use]
    pub(crate) fn certificate(&self) -> Option<&str> {
        let (_, last) = self.it.target.rsplit_once(' ')?;
        let is_thumbprint =
            last.len() == THUMBPRINT_DIGITS && last.bytes().all(|byte| byte.is_ascii_hexdigit());
        (is_thumbprint && self.it.target.starts_with("certificate ")).then_some(last)
    }

    /// Returns the first digits of the target's thumbprint; empty if the target is not a certificate.
    #[must_use]
    pub(crate) fn short(&self) -> &str {
        words::short(self.certificate().unwrap_or_default())
    }

    /// Returns the reason, followed by a repeat count if the record covers several identical events.
    #[must_use]
    pub(crate) fn why(&self) -> String {
        let times =
            if self.it.count > 1 { format!(" ({} times)", self.it.count) } else { String::new() };
        format!("{}{times}", self.it.reason)
    }

    /// Formats the number of changes that were omitted from this audit record.
    #[must_use]
    pub(crate) fn left_out(&self) -> String {
        words::several(self.it.changes_left_out, "changed record")
    }

    /// Returns whether the record has details that its row does not show.
    #[must_use]
    pub(crate) fn has_more(&self) -> bool {
        !self.it.asked.is_empty()
            || !self.it.changes.is_empty()
            || !self.it.details.is_empty()
            || !self.it.remote.is_empty()
    }
}

const OUTCOMES: [(&str, &str); 5] = [
    ("", "any"),
    ("applied", "applied"),
    ("refused", "refused"),
    ("denied", "denied"),
    ("started", "started"),
];

#[derive(Template)]
#[template(path = "audit/list.html")]
struct List {
    frame: Frame,
    request: PageRequest,
    rows: Vec<Row>,
    next: String,
    /// The path of the live update stream, starting after the newest record; empty except on the first page.
    live: String,
    verified: Option<VerifyResponse>,
}

impl List {
    fn records(&self, verified: &VerifyResponse) -> String {
        words::several(verified.records, "record")
    }

    fn checkpoints(&self, verified: &VerifyResponse) -> String {
        words::several(verified.checkpoints, "signed checkpoint")
    }
}

/// The table rows without the rest of the page, for live updates.
#[derive(Template)]
#[template(path = "audit/rows.html")]
struct Rows {
    rows: Vec<Row>,
}

/// `GET /studio/audit`.
pub(crate) async fn page(visit: Visit, Query(request): Query<PageRequest>) -> Answer {
    list(visit, request, None).await
}

async fn list(visit: Visit, requested: PageRequest, verified: Option<VerifyResponse>) -> Answer {
    let Visit { calls, frame } = visit;
    let refused = ErrorPage::before_change(&frame); // Listing and verifying change nothing.
    // The newest sequence number is read before the list. Otherwise live updates would skip records that are added
    // between the two calls.
    let end = match requested.page.is_empty() {
        true => Some(end(&calls).await.map_err(&refused)?),
        false => None,
    };
    let request = ListRecordsRequest {
        filter: Some(requested.filter()),
        oldest_first: false,
        page_size: PAGE_SIZE,
        page_token: requested.page.clone(),
    };
    let found = calls.audit().list_records(request).await.map_err(&refused)?.into_inner();
    drop(refused);
    let next = match found.next_page_token.as_str() {
        "" => String::new(),
        token => requested.at("/studio/audit", token),
    };
    let newest = found.records.first().map_or(0, |record| record.sequence);
    let live = end.map_or_else(String::new, |end| requested.live(end.max(newest)));
    let rows = found.records.into_iter().map(Row::of).collect();
    Ok(answer::page(&List { frame, request: requested, rows, next, live, verified }))
}

/// Returns the sequence number of the newest record.
async fn end(calls: &Calls) -> Result<u64, Status> {
    let newest = ListRecordsRequest { page_size: 1, ..ListRecordsRequest::default() };
    let newest = calls.audit().list_records(newest).await?.into_inner().records;
    Ok(newest.first().map_or(0, |record| record.sequence))
}

/// `POST /studio/audit/verify`: shows the result above the same list as before.
pub(crate) async fn verify(visit: Visit, FormBody(request): FormBody<PageRequest>) -> Answer {
    let verified = visit.calls.audit().verify(VerifyRequest {}).await;
    let verified = verified.map_err(ErrorPage::before_change(&visit.frame))?.into_inner();
    list(visit, request, Some(verified)).await
}

/// Returns the sequence number of the last record that the browser received. When a browser reconnects, it sends the ID
/// of the last event (WHATWG HTML 9.2). Otherwise the number comes from the page.
fn last_seen(headers: &HeaderMap, request: &PageRequest) -> Option<u64> {
    let sent = headers.get("last-event-id").and_then(|id| id.to_str().ok()?.parse().ok());
    sent.or_else(|| request.after.parse().ok())
}

/// `GET /studio/audit/live`: new rows as server-sent events. The ID of each event is the sequence number of its last
/// record. The stream ends with the underlying call: when the certificate loses permissions or expires, or after at
/// most an hour.
pub(crate) async fn live(
    visit: Visit,
    headers: HeaderMap,
    Query(requested): Query<PageRequest>,
) -> Answer {
    let Visit { calls, frame } = visit;
    let after_sequence = match last_seen(&headers, &requested) {
        Some(sequence) => sequence,
        None => end(&calls).await.map_err(ErrorPage::on(&frame))?,
    };
    let request = TailRecordsRequest { filter: Some(requested.filter()), after_sequence };
    let tail =
        calls.audit().tail_records(request).await.map_err(ErrorPage::on(&frame))?.into_inner();
    Ok(Sse::new(events(tail)).keep_alive(axum::response::sse::KeepAlive::default()).into_response())
}

fn events(
    tail: tonic::Streaming<rookery_proto::audit::v1::TailRecordsResponse>,
) -> impl Stream<Item = Result<Event, Infallible>> {
    tail.map(|message| {
        let event = match message {
            Ok(message) => {
                let last = message.records.last().map_or(0, |record| record.sequence);
                let rows = Rows { rows: message.records.into_iter().rev().map(Row::of).collect() };
                Event::default().id(last.to_string()).data(rows.render().unwrap_or_default())
            }
            // Browsers do not pass events without data to scripts.
            Err(status) if status.message().is_empty() => ended("The stream has ended."),
            Err(status) => ended(status.message()),
        };
        Ok(event)
    })
}

fn ended(why: &str) -> Event {
    Event::default().event("ended").data(why)
}

/// `POST /studio/audit/export`: all records as JSON lines, in the format for offline verification.
pub(crate) async fn export(visit: Visit) -> Answer {
    let Visit { calls, frame } = visit;
    let stream = calls.audit().export(ExportRequest { request_id: String::new() }).await;
    let stream = stream.map_err(ErrorPage::before_change(&frame))?.into_inner();
    let mut response =
        Response::new(Body::from_stream(stream.map(|part| part.map(|part| part.lines))));
    let headers = response.headers_mut();
    headers
        .insert(header::CONTENT_TYPE, HeaderValue::from_static("application/jsonl; charset=utf-8"));
    headers.insert(
        header::CONTENT_DISPOSITION,
        HeaderValue::from_static("attachment; filename=\"audit.jsonl\""),
    );
    Ok(response)
}

#[cfg(test)]
mod tests {
    use rookery_proto::log::v1::AuditField;

    use super::*;

    #[test]
    fn live_stream_resumes_after_the_last_received_record() {
        for (header, after, expected) in [
            (None, "", None),
            (None, "7", Some(7)),
            (Some("9"), "7", Some(9)),
            (Some("9"), "", Some(9)),
            (Some("no number"), "7", Some(7)),
            (Some("-1"), "x", None),
            (None, "18446744073709551616", None),
        ] {
            let mut headers = HeaderMap::new();
            if let Some(header) = header {
                headers.insert("last-event-id", HeaderValue::from_static(header));
            }
            let request = PageRequest { after: after.to_owned(), ..PageRequest::default() };
            assert_eq!(last_seen(&headers, &request), expected, "{header:?} {after}");
        }
    }

    #[test]
    fn live_stream_uses_the_filters_of_the_page() {
        let request = PageRequest {
            outcome: "denied".into(),
            page: "token".into(),
            ..PageRequest::default()
        };
        assert_eq!(request.live(7), "/studio/audit/live?outcome=denied&after=7");
        assert!(
            request.is_filtered()
                && !PageRequest { page: "x".into(), ..PageRequest::default() }.is_filtered()
        );
    }

    #[test]
    fn audit_records_use_display_names() {
        let disabled = AuditField { name: "disabled".into(), value: "true".into() };
        for (operation, request, outcome, expected) in [
            ("disable-certificate", vec![disabled], AuditOutcome::Applied, "disable-certificate"),
            ("disable-certificate", vec![], AuditOutcome::Applied, "enable-certificate"),
            ("disable-certificate", vec![], AuditOutcome::Denied, "disable-certificate"),
            ("overwrite-secret-key", vec![], AuditOutcome::Started, "rotate-key"),
            ("create-database", vec![], AuditOutcome::Applied, "create-database"),
        ] {
            let operation = operation.to_owned();
            let it = AuditRecord {
                operation,
                asked: request,
                outcome: outcome.into(),
                ..Default::default()
            };
            assert_eq!(Row::of(it).operation(), expected);
        }
        for (entered, expected) in [
            ("rotate-key", "overwrite-secret-key"),
            ("enable-certificate", "disable-certificate"),
            ("create-database", "create-database"),
        ] {
            let request = PageRequest { operation: entered.into(), ..PageRequest::default() };
            assert_eq!(request.filter().operation, expected);
        }
        for (target, expected) in [
            ("trust \\u{0}", "security policy"),
            ("certificate replacement (16 bytes)", "server certificates"),
            ("database sales", "database sales"),
        ] {
            let it = AuditRecord { target: target.into(), ..Default::default() };
            assert_eq!(Row::of(it).kind(), expected);
        }
    }

    #[test]
    fn date_filters_cover_whole_days_and_ignore_invalid_dates() {
        assert_eq!(bounds_of("2026-11-22"), (1_795_305_600_000, 1_795_391_999_999));
        for nothing in ["", "yesterday", "2026-13-01", "2026-11-22T10:00"] {
            assert_eq!(bounds_of(nothing), (0, 0), "{nothing}");
        }
    }
}
