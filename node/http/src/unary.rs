//! The routes whose response is one JSON value.

use axum::{body::Body, response::Response};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, StatusCode, header};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use prost::Message as _;
use prost_reflect::DynamicMessage;
use rookery_base::cpu;
use rookery_edge::json;
use rookery_proto::document::v1::GetDocumentResponse;

use crate::{
    calls::{self, Call, Reply},
    conditions, limits,
    problem::Problem,
    routes::Action,
};

pub(crate) const MEDIA_TYPE: &str = "application/json";
/// All characters but those that RFC 3986 calls unreserved.
pub(crate) const RESERVED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Returns a document with the bytes that were stored.
pub(crate) async fn get_document(call: Call<'_>, fields: Vec<u8>) -> Result<Response, Problem> {
    let (mut reply, message) = call.finish(call.with_message(&fields)).await?;
    if message.len() > limits::LIGHT_MESSAGE_BYTES_MAX {
        cpu::heavy_step().await;
    }
    let response = GetDocumentResponse::decode(message).map_err(calls::unreadable)?;
    let document = response.document.unwrap_or_default();
    conditions::set_etag(reply.headers(), &document.etag);
    if conditions::is_unmodified(&call.head.headers, &document.etag)? {
        return Ok(reply.not_modified());
    }
    set_text(reply.headers(), "rookery-collection", &document.collection);
    Ok(reply.respond(StatusCode::OK, MEDIA_TYPE, Body::from(document.json)))
}

/// Sets a header to a stored text, percent-encoded, unless the text is empty.
pub(crate) fn set_text(headers: &mut HeaderMap, name: &'static str, text: &str) {
    const ENCODED: &AsciiSet = &RESERVED.remove(b'/');
    if !text.is_empty()
        && let Ok(value) = HeaderValue::from_str(&utf8_percent_encode(text, ENCODED).to_string())
    {
        headers.insert(name, value);
    }
}

/// Makes the call of a route, and returns its response as JSON.
pub(crate) async fn answer(
    call: Call<'_>,
    fields: Vec<u8>,
    body: &mut Body,
) -> Result<Response, Problem> {
    let headers = &call.head.headers;
    let is_conditional =
        headers.contains_key(header::IF_MATCH) || headers.contains_key(header::IF_NONE_MATCH);
    let request = call.request(fields, body)?;
    match call.finish(request).await {
        Ok((reply, message)) => respond(call, reply, message).await,
        Err(status) if is_conditional => Err(Problem::conditional(status)),
        Err(status) => Err(status.into()),
    }
}

/// Converts the last message of a call.
pub(crate) async fn respond(
    call: Call<'_>,
    mut reply: Reply,
    message: Bytes,
) -> Result<Response, Problem> {
    let Call { route, head, .. } = call;
    let message = calls::decode(route.rpc.output(), message).await?;
    if matches!(route.action, Action::PutDocument | Action::CreateDocument | Action::PatchDocument)
    {
        conditions::set_etag(reply.headers(), &text(&message, "etag"));
    }
    let mut status = StatusCode::OK;
    if route.action == Action::CreateDocument {
        status = StatusCode::CREATED;
        if let Ok(location) =
            HeaderValue::from_str(&location(head.uri.path(), &text(&message, "id")))
        {
            reply.headers().insert(header::LOCATION, location);
        }
    } else if route.action == Action::PutDocument
        && head.headers.contains_key(header::IF_NONE_MATCH)
    {
        status = StatusCode::CREATED;
    }
    let mut body = String::new();
    json::write_message(&mut body, &message, route.style());
    body.push('\n');
    Ok(reply.respond(status, MEDIA_TYPE, Body::from(body)))
}

/// Returns a field of type `string`.
pub(crate) fn text(message: &DynamicMessage, name: &str) -> String {
    let value = message.get_field_by_name(name);
    value.and_then(|value| value.as_str().map(str::to_owned)).unwrap_or_default()
}

/// Returns the path of a document in the same database as the document at `path`.
fn location(path: &str, id: &str) -> String {
    let documents: Vec<&str> = path.split('/').take(5).collect();
    let mut encoded = utf8_percent_encode(id, RESERVED).to_string();
    // Clients would remove these segments from a path.
    if !id.split('/').any(|segment| matches!(segment, "" | "." | "..")) {
        encoded = encoded.replace("%2F", "/");
    }
    format!("{}/{encoded}", documents.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn location_survives_the_normalization_of_clients() {
        for (id, expected) in
            [("a/1", "a/1"), ("5%2F é?/1", "5%252F%20%C3%A9%3F/1"), ("../1", "..%2F1")]
        {
            let expected = format!("/v1/databases/shop/documents/{expected}");
            assert_eq!(location("/v1/databases/shop/documents/x/", id), expected);
        }
    }
}
