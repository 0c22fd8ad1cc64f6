//! Gzip compression (RFC 1952). Assets are compressed once per process, while pages are compressed only if the
//! resulting size cannot leak secrets.
//!
//! BREACH (Gluck, Harris, Prado, 2013) infers a secret from the length of compressed responses. A malicious site makes
//! the victim's browser request a page repeatedly. That page contains the secret alongside attacker-controlled text. An
//! attacker who sees the encrypted traffic notices that the response is shorter after each correct guess. Here
//! everything on a page may be secret (documents, names, sometimes a key), and a page also echoes the search text and
//! filters from its request. Therefore:
//!
//! 1. Only responses to GET are compressed. Secrets that are shown once (keys, passwords, tokens) are always in
//!    responses to POST.
//! 2. `Sec-Fetch-Site` must be `same-origin`, which another site cannot trigger, or `none`, which means that the user
//!    typed the URL. Cross-site requests, e.g. from a link or an image, get uncompressed pages. So do programs that do
//!    not send this header.
//! 3. Only complete and successful pages are compressed: not errors, streams or downloads.
//!
//! No page contains a session token, and there are no CSRF tokens that could be read (`guard`).

use std::io::Write as _;

use axum::{
    body::Body,
    http::{HeaderMap, HeaderValue, Method, StatusCode, header, request::Parts},
    response::{IntoResponse as _, Response},
};
use flate2::{Compression, write::GzEncoder};

/// Minimum size for compression. Smaller pages fit into one packet anyway.
const BYTES_MIN: usize = 1024;

/// Compresses the content with gzip. Returns `None` if the result is not smaller.
#[must_use]
pub(crate) fn gzip(content: &[u8], level: Compression) -> Option<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::with_capacity(content.len() / 3), level);
    encoder.write_all(content).ok()?;
    encoder.finish().ok().filter(|short| short.len() < content.len())
}

/// Returns whether the client accepts gzip (RFC 9110, 12.5.3).
#[must_use]
pub(crate) fn accepts_gzip(headers: &HeaderMap) -> bool {
    let texts = headers.get_all(header::ACCEPT_ENCODING).iter().filter_map(|it| it.to_str().ok());
    texts.flat_map(|text| text.split(',')).any(|coding| {
        let mut parts = coding.split(';').map(str::trim);
        let is_gzip = parts.next().is_some_and(|name| name.eq_ignore_ascii_case("gzip"));
        let refused = parts.any(|part| {
            part.strip_prefix("q=").and_then(|q| q.parse::<f32>().ok()).is_some_and(|q| q <= 0.0)
        });
        is_gzip && !refused
    })
}

/// Sets the headers for a gzipped response.
pub(crate) fn mark(headers: &mut HeaderMap) {
    headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    headers.remove(header::CONTENT_LENGTH);
}

/// Compresses a page if the resulting size cannot leak secrets (BREACH). Returns other responses unchanged.
pub(crate) async fn where_harmless(request: &Parts, response: Response) -> Response {
    if !is_harmless(request, &response) {
        return response;
    }
    let (mut head, body) = response.into_parts();
    let Ok(content) = axum::body::to_bytes(body, usize::MAX).await else {
        // The page is already fully rendered in memory, so reading the body should not fail.
        return StatusCode::INTERNAL_SERVER_ERROR.into_response();
    };
    head.headers.append(header::VARY, HeaderValue::from_static("accept-encoding, sec-fetch-site"));
    match gzip(&content, Compression::fast()).filter(|_| content.len() >= BYTES_MIN) {
        Some(short) => {
            mark(&mut head.headers);
            Response::from_parts(head, Body::from(short))
        }
        None => Response::from_parts(head, Body::from(content)),
    }
}

fn is_harmless(request: &Parts, response: &Response) -> bool {
    let site = request.headers.get("sec-fetch-site").map(HeaderValue::as_bytes);
    let kind = response.headers().get(header::CONTENT_TYPE).map(HeaderValue::as_bytes);
    request.method == Method::GET
        && matches!(site, Some(b"same-origin" | b"none"))
        && accepts_gzip(&request.headers)
        && response.status() == StatusCode::OK
        && kind.is_some_and(|kind| kind.starts_with(b"text/html"))
        && !response.headers().contains_key(header::CONTENT_ENCODING)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::io::Read as _;

    use axum::response::Html;

    use super::*;

    async fn compressed(method: &str, headers: &[(&str, &str)], response: Response) -> bool {
        let mut request = axum::http::Request::builder().method(method).uri("/studio");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let (requested, ()) = request.body(()).unwrap().into_parts();
        let answer = where_harmless(&requested, response).await;
        let is = answer.headers().get(header::CONTENT_ENCODING).is_some();
        let content = axum::body::to_bytes(answer.into_body(), usize::MAX).await.unwrap();
        if is {
            let mut text = String::new();
            flate2::read::GzDecoder::new(&*content).read_to_string(&mut text).unwrap();
            assert_eq!(text, page_text());
        }
        is
    }

    fn page_text() -> String {
        "<p>row</p>".repeat(500)
    }

    fn page() -> Response {
        Html(page_text()).into_response()
    }

    #[tokio::test]
    async fn pages_are_compressed_only_for_same_origin_or_user_initiated_requests() {
        let gzip = ("accept-encoding", "br, gzip");
        for (site, expected) in
            [("same-origin", true), ("none", true), ("same-site", false), ("cross-site", false)]
        {
            let headers = [gzip, ("sec-fetch-site", site)];
            assert_eq!(compressed("GET", &headers, page()).await, expected, "{site}");
            assert!(!compressed("POST", &headers, page()).await, "a response to POST, {site}");
        }
        assert!(!compressed("GET", &[gzip], page()).await, "a request without Sec-Fetch-Site");
        let own = ("sec-fetch-site", "same-origin");
        assert!(!compressed("GET", &[own], page()).await, "a client without gzip support");
        let refusal = (StatusCode::FORBIDDEN, Html(page_text())).into_response();
        assert!(!compressed("GET", &[gzip, own], refusal).await, "a refusal");
        assert!(!compressed("GET", &[gzip, own], page_text().into_response()).await, "a file");
        assert!(
            !compressed("GET", &[gzip, own], Html("short").into_response()).await,
            "a short page"
        );
    }

    #[test]
    fn accept_encoding_respects_quality_values() {
        for (text, expected) in [
            ("gzip", true),
            ("br, GZIP;q=0.5", true),
            ("gzip;q=0", false),
            ("gzip; q=0.0, br", false),
            ("identity", false),
            ("x-gzip-like", false),
            ("", false),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(header::ACCEPT_ENCODING, HeaderValue::from_static(text));
            assert_eq!(accepts_gzip(&headers), expected, "{text}");
        }
        assert!(!accepts_gzip(&HeaderMap::new()));
    }
}
