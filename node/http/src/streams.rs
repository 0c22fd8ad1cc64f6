//! The routes whose response is a stream: queries as lines of JSON, and the change feed as server-sent events.
//!
//! A message is taken from the call only when the client has room for it, so the call authorizes each message just
//! before it is sent. An error after the first message becomes the last line or event.

use std::convert::Infallible;

use axum::{body::Body, response::Response};
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use http::StatusCode;
use prost::encoding::{WireType, decode_key, decode_varint};
use prost_reflect::{DynamicMessage, Value};
use rookery_edge::{
    json::{self, Style},
    unread::Continuation,
};
use tonic::Status;

use crate::{
    calls::{self, Call},
    limits,
    problem::Problem,
    routes::{Action, Route},
    unary,
};

pub(crate) const LINES: &str = "application/x-ndjson";
pub(crate) const EVENTS: &str = "text/event-stream";

/// Opens the stream of a route.
pub(crate) async fn answer(
    call: Call<'_>,
    fields: Vec<u8>,
    body: &mut Body,
) -> Result<Response, Problem> {
    let route = call.route;
    let request = call.request(fields, body)?;
    let (reply, mut messages) = call.open(request).await?;
    let first = messages.next().await?;
    let all = stream::iter(first.map(Ok::<Bytes, Status>)).chain(messages.into_stream());
    let is_query = route.action == Action::Query;
    let all = all.flat_map(move |message: Result<Bytes, Status>| {
        let parts = match message {
            Ok(message) if is_query => Vec::from_iter(parts(message).into_iter().map(Ok)),
            whole => vec![whole],
        };
        stream::iter(parts.into_iter().enumerate())
    });
    let continuation = Continuation::default();
    let extension = continuation.clone();
    let body = Body::from_stream(all.then(move |(position, part)| {
        continuation.set(position > 0);
        translate(route, part)
    }));
    let mut response = reply.respond(StatusCode::OK, if is_query { LINES } else { EVENTS }, body);
    response.extensions_mut().insert(extension);
    Ok(response)
}

/// Splits a message between its fields. Only the message counts as unread, and the JSON of a short row is thirty times
/// its size, so rows are translated a few at a time.
fn parts(mut message: Bytes) -> Vec<Bytes> {
    let mut parts = Vec::new();
    while !message.is_empty() {
        let mut rest: &[u8] = &message;
        while !rest.is_empty() && message.len() - rest.len() < limits::QUERY_PART_BYTES_MIN {
            rest = after_field(rest).unwrap_or_default();
        }
        let length = message.len() - rest.len();
        parts.push(message.split_to(length));
    }
    parts
}

/// Skips the first field, if it has a length.
fn after_field(mut fields: &[u8]) -> Option<&[u8]> {
    decode_key(&mut fields).ok().filter(|(_, kind)| *kind == WireType::LengthDelimited)?;
    let length = usize::try_from(decode_varint(&mut fields).ok()?).ok()?;
    fields.get(length..)
}

async fn translate(
    route: &'static Route,
    message: Result<Bytes, Status>,
) -> Result<Bytes, Infallible> {
    let is_query = route.action == Action::Query;
    // The parts of a message are ready at once, and would otherwise be translated in one long light step.
    if is_query && message.as_ref().is_ok_and(|part| part.len() >= limits::QUERY_PART_BYTES_MIN) {
        tokio::task::yield_now().await;
    }
    let status = match message {
        Ok(message) => match calls::decode(route.rpc.output(), message.clone()).await {
            Ok(decoded) => {
                let text = if is_query { lines(&decoded) } else { events(&decoded) };
                return Ok(calls::translation(text.into_bytes(), message));
            }
            Err(status) => status,
        },
        Err(status) => status,
    };
    let problem = Problem::from(status).json();
    Ok(Bytes::from(if is_query {
        format!("{{\"error\":{problem}}}\n")
    } else {
        format!("event: error\ndata: {problem}\n\n")
    }))
}

/// Converts a `QueryDocumentsResponse`.
fn lines(response: &DynamicMessage) -> String {
    let mut out = String::new();
    for (field, name) in [("rows", "row"), ("included", "included"), ("summary", "summary")] {
        for_each(response, field, |message| {
            out.extend(["{\"", name, "\":", one_line(message).as_str(), "}\n"]);
        });
    }
    out
}

/// Converts a `WatchChangesResponse`. The ID of each event is the cursor behind it.
fn events(response: &DynamicMessage) -> String {
    let mut out = String::new();
    let mut add = |name: &str, cursor: &str, data: &str| {
        out.extend(["event: ", name, "\nid: ", cursor, "\ndata: ", data, "\n\n"]);
    };
    for_each(response, "changes", |change| {
        add("change", &unary::text(change, "cursor"), &one_line(change));
    });
    let cursor = unary::text(response, "cursor");
    let current = response.get_field_by_name("current").and_then(|value| value.as_bool());
    let data = serde_json::json!({ "cursor": cursor, "current": current });
    add("cursor", &cursor, &data.to_string());
    out
}

/// Visits the messages in a field, which may be repeated.
fn for_each(parent: &DynamicMessage, field: &str, mut visit: impl FnMut(&DynamicMessage)) {
    let Some(value) = parent.get_field_by_name(field).filter(|_| parent.has_field_by_name(field))
    else {
        return;
    };
    let value: &Value = &value;
    let values = value.as_list().unwrap_or(std::slice::from_ref(value));
    for message in values.iter().filter_map(Value::as_message) {
        visit(message);
    }
}

/// Returns a message as JSON. The line breaks of a stored document would split its line or event. JSON allows them only
/// between tokens, so spaces can replace them.
fn one_line(message: &DynamicMessage) -> String {
    let mut text = String::new();
    json::write_message(&mut text, message, Style::Plain);
    text.replace(['\n', '\r'], " ")
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use prost_reflect::ReflectMessage as _;
    use rookery_proto::document::v1::{
        Change, Document, QueryDocumentsResponse, WatchChangesResponse,
    };

    use super::*;

    fn dynamic(rpc: &str, message: &impl prost::Message) -> DynamicMessage {
        let kind = json::rpc(&format!("rookery.document.v1.{rpc}")).unwrap().output();
        DynamicMessage::decode(kind, message.encode_to_vec().as_slice()).unwrap()
    }

    #[test]
    fn short_rows_are_translated_in_small_parts() {
        let row = Document { json: b"{}".to_vec(), ..Default::default() };
        let response = QueryDocumentsResponse {
            rows: vec![row; 10_000],
            included: Vec::new(),
            summary: Some(Default::default()),
        };
        let whole = dynamic("DocumentService/QueryDocuments", &response);
        let mut joined = String::new();
        for part in parts(Bytes::from(prost::Message::encode_to_vec(&response))) {
            let text = lines(&DynamicMessage::decode(whole.descriptor(), part).unwrap());
            assert!(text.len() < 200_000, "{}", text.len());
            joined.push_str(&text);
        }
        assert!(joined.len() > 1_000_000 && joined == lines(&whole));
    }

    #[test]
    fn each_full_part_is_translated_in_its_own_step() {
        let (route, _) = crate::routes::find(&http::Method::POST, "/v1/databases/a/query").unwrap();
        let row = Document { json: b"{}".to_vec(), ..Default::default() };
        for (count, yields) in [(10, false), (10_000, true)] {
            let rows = vec![row.clone(); count];
            let response = QueryDocumentsResponse { rows, ..Default::default() };
            let part = parts(Bytes::from(prost::Message::encode_to_vec(&response))).remove(0);
            assert_eq!(translate(route, Ok(part)).now_or_never().is_none(), yields, "{count}");
        }
    }

    #[test]
    fn stored_line_breaks_split_no_line_and_no_event() {
        let document = Document { json: b"{\r\"a\":\n\n1.50}".to_vec(), ..Default::default() };
        let rows = QueryDocumentsResponse { rows: vec![document.clone()], ..Default::default() };
        let text = lines(&dynamic("DocumentService/QueryDocuments", &rows));
        assert!(
            text.starts_with(r#"{"row":{"id":"","collection":"","json":{ "a":  1.50},"#),
            "{text}"
        );
        assert_eq!(text.matches(['\n', '\r']).count(), 1, "{text}");

        let change = Change { document: Some(document), cursor: "1".into(), ..Default::default() };
        let changes =
            WatchChangesResponse { changes: vec![change], cursor: "2".into(), current: false };
        let text = events(&dynamic("ChangeService/WatchChanges", &changes));
        let (first, second) = text.split_once("\n\n").unwrap();
        assert!(
            first.starts_with("event: change\nid: 1\ndata: {") && first.ends_with('}'),
            "{text}"
        );
        assert_eq!(second, "event: cursor\nid: 2\ndata: {\"cursor\":\"2\",\"current\":false}\n\n");
    }
}
