//! Fuzzes the method, path, query and headers of a request.

#![allow(clippy::unwrap_used, clippy::panic, missing_docs)] // A violated property must abort the run.

use http::request::Parts;
use percent_encoding::percent_decode_str;
use prost_reflect::DynamicMessage;

use crate::{conditions, fields, guard, problem::Problem, routes, unary};

const FILE_BYTES: u64 = 100;

/// Checks that an accepted request calls the database in its path, that ranges stay within their file, and that errors
/// are short. The input is a line with the method and the URI, and one line for each header.
pub fn request(bytes: &[u8]) -> bool {
    let Some(head) = head(bytes) else { return false };
    if let Some(range) = conditions::range(&head.headers, "a", FILE_BYTES) {
        assert!(range.end <= FILE_BYTES, "a range beyond the end of the file");
    }
    match translate(&head) {
        Ok(message) => {
            if let Some(rest) = head.uri.path().strip_prefix("/v1/databases/") {
                let (database, _) = rest.split_once('/').unwrap();
                let database = percent_decode_str(database).decode_utf8().unwrap().into_owned();
                assert_eq!(unary::text(&message, "database"), database);
            }
            true
        }
        Err(problem) => {
            let json = problem.json();
            assert!(json.len() < 2_000 && !json.contains(['\n', '\r']), "{json}");
            assert!(problem.into_response().status().is_client_error(), "{json}");
            false
        }
    }
}

fn head(bytes: &[u8]) -> Option<Parts> {
    let mut lines = std::str::from_utf8(bytes).ok()?.lines();
    let (method, uri) = lines.next()?.split_once(' ')?;
    let mut request = http::Request::builder().method(method).uri(uri);
    for (name, value) in lines.filter_map(|line| line.split_once(": ")) {
        request = request.header(name, value);
    }
    Some(request.body(()).ok()?.into_parts().0)
}

/// Returns the message of the call, without the fields of the body.
fn translate(head: &Parts) -> Result<DynamicMessage, Problem> {
    guard::check(head)?;
    let (route, target) = routes::find(&head.method, head.uri.path())?;
    let wire = fields::encode(route, &target, head)?;
    if route.method == http::Method::GET {
        conditions::is_unmodified(&head.headers, "a")?;
    }
    Ok(DynamicMessage::decode(route.input.clone(), wire.as_slice()).unwrap())
}

pub fn seeds() -> Vec<Vec<u8>> {
    let requests = [
        "GET /v1/databases/shop/documents/a%2Fb/../%C3%A9?stale_ok=true\nif-none-match: W/\"a\", \"b\"",
        "GET /v1/databases/sh%6Fp/documents?prefix=a+b&page_size=10&ids_only=false",
        "PUT /v1/databases/shop/documents/a?collection=A\nif-match: \"1-2\"\nidempotency-key: \"k\"",
        "PATCH /v1/databases/shop/documents/a?expires_unix_ms=-1\nif-none-match: *",
        "HEAD /v1/databases/shop/attachments/a/1/b?etag=1\nrange: bytes=2-400\nif-range: \"a\"",
        "GET /v1/databases/shop/changes?from_start=true\nlast-event-id: 7\nsec-fetch-site: none",
        "POST https://n1/v1/rpc/rookery.document.v1.DocumentService/BatchWrite\norigin: https://n1",
    ];
    requests.iter().map(|request| request.as_bytes().to_vec()).collect()
}
