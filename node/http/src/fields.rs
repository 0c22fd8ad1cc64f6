//! Encodes the fields that a request sets with its path, its query and its headers.
//!
//! The result is appended to the message from the body. In protobuf the last value of a field counts, so the body cannot
//! name another database than the path.

use http::{Method, header, request::Parts};
use percent_encoding::percent_decode_str;
use rookery_edge::{convert, json};
use tonic::Status;

use crate::{
    conditions,
    routes::{Action, Route, Target, parameter_name},
};

/// Returns the fields in the wire format.
pub(crate) fn encode(route: &Route, target: &Target<'_>, head: &Parts) -> Result<Vec<u8>, Status> {
    let mut fields = Vec::with_capacity(128);
    let mut set =
        |path: &str, value: &[u8]| json::append_field(&mut fields, &route.input, path, value);
    for &(name, encoded) in target {
        let mut value: Vec<u8> = percent_decode_str(encoded).collect();
        let is_prefix = value.ends_with(b"/");
        if name == "id" && route.action == Action::CreateDocument && !is_prefix {
            value.push(b'/');
        }
        // A proxy or a library may repeat a PUT, which would then create a second document.
        if name == "id" && route.action == Action::PutDocument && is_prefix {
            return Err(convert::invalid(
                "id",
                "must not end in a slash. Use POST to generate an ID",
            ));
        }
        set(name, &value)?;
    }
    let mut given: Vec<&str> = Vec::new();
    for (name, value) in form_urlencoded::parse(head.uri.query().unwrap_or_default().as_bytes()) {
        let name: &str = &name;
        let Some(path) = route.query.iter().find(|path| parameter_name(path) == name) else {
            return Err(convert::invalid(
                &format!("{name:.64}"),
                "is not a parameter of this route",
            ));
        };
        // This also bounds the work, which precedes admission.
        if given.contains(path) {
            return Err(convert::invalid(name, "is given twice"));
        }
        given.push(*path);
        set(path, value.as_bytes())?;
    }
    if route.action == Action::WatchChanges
        && let Some(cursor) = head.headers.get("last-event-id").filter(|it| !it.is_empty())
    {
        // A client that reconnects repeats its first URL.
        set("after", cursor.as_bytes())?;
        set("from_start", b"false")?;
    }
    if route.method == Method::GET {
        return Ok(fields);
    }
    if let Some(key) = head.headers.get("idempotency-key")
        && route.input.get_field_by_name("request_id").is_some()
    {
        let key = key.to_str().unwrap_or("?").trim_matches('"');
        // The call would take an empty ID as none, and apply each retry.
        if key.is_empty() {
            return Err(convert::invalid("Idempotency-Key", "must be a UUID"));
        }
        set("request_id", key.as_bytes())?;
    }
    if let Some((path, value)) = precondition(route, head)? {
        set(path, value.as_bytes())?;
    }
    Ok(fields)
}

/// Returns the field and the value for the condition of a write. A condition that cannot be tested is never ignored.
fn precondition<'a>(
    route: &Route,
    head: &'a Parts,
) -> Result<Option<(&'static str, &'a str)>, Status> {
    let matches = head.headers.get_all(header::IF_MATCH).iter().map(|value| (true, value));
    let differs = head.headers.get_all(header::IF_NONE_MATCH).iter().map(|value| (false, value));
    let mut all = matches.chain(differs);
    let Some((must_match, value)) = all.next() else { return Ok(None) };
    let name = if must_match { "If-Match" } else { "If-None-Match" };
    if !route.has_precondition() {
        return Err(convert::invalid(name, "applies only to PUT, PATCH and DELETE of a document"));
    }
    if all.next().is_some() {
        return Err(convert::invalid(name, "cannot be combined with another condition"));
    }
    let value = value.to_str().unwrap_or_default();
    match (must_match, value, conditions::unquote(value)) {
        (true, "*", _) => Ok(Some(("precondition.must_exist", "true"))),
        (false, "*", _) => Ok(Some(("precondition.must_not_exist", "true"))),
        (true, _, Some(etag)) => Ok(Some(("precondition.etag", etag))),
        (true, _, None) => Err(convert::invalid(name, "must be * or one etag in double quotes")),
        (false, _, _) => Err(convert::invalid(name, "must be * in a write")),
    }
}

#[cfg(test)]
mod tests {
    use prost_reflect::DynamicMessage;
    use rookery_edge::json::Style;

    use super::*;
    use crate::routes;

    /// Returns the message as JSON, or the error.
    fn outcome(request: &str, headers: &str) -> String {
        let (method, path) = request.split_once(' ').unwrap();
        let mut request =
            http::Request::builder().method(method).uri(format!("/v1/databases/shop/{path}"));
        for (name, value) in headers.lines().filter_map(|line| line.split_once(": ")) {
            request = request.header(name, value);
        }
        let (head, ()) = request.body(()).unwrap().into_parts();
        let (route, target) = routes::find(&head.method, head.uri.path()).unwrap();
        match encode(route, &target, &head) {
            Ok(fields) => {
                let message =
                    DynamicMessage::decode(route.input.clone(), fields.as_slice()).unwrap();
                let mut text = String::new();
                json::write_message(&mut text, &message, Style::Plain);
                text
            }
            Err(status) => status.message().to_owned(),
        }
    }

    #[test]
    fn path_query_and_headers_become_fields() {
        for (request, headers, expected) in [
            ("GET documents/a%2Fb/../50%25+%C3%A9", "", r#""database":"shop","id":"a/b/../50%+é""#),
            ("GET documents/%FF", "", "id: must be UTF-8"),
            ("GET documents/a?stale_ok=true", "", r#""stale_ok":true"#),
            ("GET documents/a?stale_ok=1", "", "stale_ok: must be true or false"),
            ("GET documents/a?database=other", "", "database: is not a parameter"),
            ("DELETE attachments/a/b?etag=1&%65tag=2", "", "etag: is given twice"),
            ("POST documents/orders", "", r#""id":"orders/""#),
            ("POST documents/orders/", "", r#""id":"orders/""#),
            ("PUT documents/orders%2F", "", "id: must not end in a slash"),
            ("PUT documents/a?collection=", "", r#""collection":"""#),
            (
                "PATCH documents/a?collection=A&expires_unix_ms=0",
                "",
                r#""collection":"A","expires_unix_ms":0"#,
            ),
            ("PUT documents/a", "idempotency-key: \"k\"", r#""request_id":"k""#),
            ("PUT documents/a", "idempotency-key: \"\"", "Idempotency-Key: must be a UUID"),
            ("PUT documents/a", "if-match: \"1-2\"", r#""precondition":{"etag":"1-2"}"#),
            ("PATCH documents/a", "if-match: *", r#"{"must_exist":true}"#),
            ("PUT documents/a", "if-none-match: *", r#"{"must_not_exist":true}"#),
            ("PUT documents/a", "if-match: 1-2", "If-Match: must be * or one etag"),
            ("PUT documents/a", "if-match: \"\"", "If-Match: must be * or one etag"),
            ("PUT documents/a", "if-match: W/\"1\"", "If-Match: must be * or one etag"),
            ("PUT documents/a", "if-match: \"1\", \"2\"", "If-Match: must be * or one etag"),
            ("PUT documents/a", "if-none-match: \"1\"", "If-None-Match: must be *"),
            ("DELETE documents/a", "if-match: *\nif-none-match: *", "cannot be combined"),
            ("POST batch", "if-match: *", "If-Match: applies only to"),
            ("DELETE attachments/a/b?etag=1", "", r#""precondition":{"etag":"1"}"#),
            (
                "GET changes?from_start=true",
                "last-event-id: 7",
                r#""after":"7","from_start":false"#,
            ),
        ] {
            let outcome = outcome(request, headers);
            assert!(outcome.contains(expected), "{request} {headers}: {outcome}");
        }
    }
}
