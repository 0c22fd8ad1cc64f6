//! Middleware for all Studio requests. It rejects cross-site requests, turns each error into a page, and sets the
//! security headers.
//!
//! A browser sends its client certificate with every request to this host, including requests triggered by other sites
//! (CSRF). Two checks reject such requests:
//!
//! | request | accepted if |
//! | --- | --- |
//! | change | `Sec-Fetch-Site` is `same-origin`, which pages cannot forge (W3C Fetch Metadata), and `Origin` is this host (RFC 6454). One of the two is enough if the other is missing; a request with neither does not come from a browser, and can use gRPC |
//! | GET | `Sec-Fetch-Site` is neither `cross-site` nor `same-site`, or the user followed a link (`navigate` and `document`). Otherwise another site could load pages as images: it could not read them, but could tie up streams and measure response times |
//!
//! The requested host is not compared with the node's host names. The browser does this when it checks the certificate,
//! and nodes are legitimately reached by other names, for example through a tunnel.
//!
//! | header | protects against |
//! | --- | --- |
//! | `Content-Security-Policy` | inline scripts and styles, external content, forms sent to other sites, base URL injection |
//! | `X-Frame-Options` (whole listener), `frame-ancestors` | clickjacking: a click in a frame that was meant for another page |
//! | `Cross-Origin-Opener-Policy`, `Cross-Origin-Resource-Policy` | cross-site access to this window and its files |
//! | `X-Content-Type-Options` | a file being interpreted as a script |
//! | `Referrer-Policy: same-origin` | leaking thumbprints in URLs to other sites. Not `no-referrer`: browsers would send `Origin: null` with forms |
//! | `Cache-Control: no-store` | cached pages after a logout; only assets are cached |
//! | `Strict-Transport-Security` | later visits without TLS, which a network attacker could intercept |
//! | `Permissions-Policy` | access to devices, which no page needs |
//!
//! `Strict-Transport-Security` is valid for one year, for this host name and not for its subdomains. Browsers ignore it
//! for IP addresses, and after a certificate warning (RFC 6797, 8.1).

use axum::{
    extract::{FromRequestParts as _, Request, State},
    http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header, request::Parts},
    middleware::Next,
    response::Response,
};

use super::{answer, compress, contract::Contract, notice, selection, visit::Visit};

const POLICY: &str = "default-src 'self'; object-src 'none'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'";

/// Headers set on every response. `Cache-Control` is omitted, because a response may set its own.
const HEADERS: [(HeaderName, &str); 8] = [
    (header::CONTENT_SECURITY_POLICY, POLICY),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::X_FRAME_OPTIONS, "DENY"),
    (header::REFERRER_POLICY, "same-origin"),
    (header::STRICT_TRANSPORT_SECURITY, "max-age=31536000"),
    (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
    (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
    (
        HeaderName::from_static("permissions-policy"),
        "camera=(), display-capture=(), geolocation=(), hid=(), microphone=(), payment=(), serial=(), usb=()",
    ),
];

/// Checks the request, renders bare errors as pages, and sets the response headers.
pub(crate) async fn guard(
    State(contract): State<Contract>,
    request: Request,
    next: Next,
) -> Response {
    let changes = !matches!(*request.method(), Method::GET | Method::HEAD);
    if changes && let Err(why) = same_origin(&request) {
        let why = format!("{why} Nothing was changed.");
        return with_headers(answer::alone(StatusCode::FORBIDDEN, "Request refused", &why));
    }
    if !changes && is_embedded_elsewhere(request.headers()) {
        let why = "Another site requested this page in the background. Open it directly.";
        return with_headers(answer::alone(StatusCode::FORBIDDEN, "Request refused", why));
    }
    let (parts, body) = request.into_parts();
    let request_parts = parts.clone();
    let response = next.run(Request::from_parts(parts, body)).await;
    let mut response = match BareError::of(&response) {
        Some(bare) => bare.page(request_parts.clone(), &contract).await,
        None => response,
    };
    notice::remove(&request_parts.headers, &mut response);
    selection::remember(&request_parts, &mut response);
    with_headers(compress::where_harmless(&request_parts, response).await)
}

/// Returns whether another site is loading this page as an image, a script or a frame, or in the background.
fn is_embedded_elsewhere(headers: &HeaderMap) -> bool {
    let is = |name: &str, value: &str| headers.get(name).is_some_and(|it| it == value);
    let from_elsewhere = is("sec-fetch-site", "cross-site") || is("sec-fetch-site", "same-site");
    let followed_link = is("sec-fetch-mode", "navigate") && is("sec-fetch-dest", "document");
    from_elsewhere && !followed_link
}

/// An error response without a page, for example from `answer::plain_refusal` or from axum itself.
struct BareError {
    status: StatusCode,
    why: Option<&'static str>,
    allow: Option<HeaderValue>,
}

impl BareError {
    fn of(response: &Response) -> Option<Self> {
        let status = response.status();
        let is_error = status.is_client_error() || status.is_server_error();
        let kind = response.headers().get(header::CONTENT_TYPE).map(HeaderValue::as_bytes);
        let has_page = kind.is_some_and(|kind| kind.starts_with(b"text/html"));
        let why = response.extensions().get::<answer::ErrorMessage>().map(|why| why.0);
        let allow = response.headers().get(header::ALLOW).cloned();
        (is_error && !has_page).then_some(Self { status, why, allow })
    }

    /// Returns the page for this error. Users without access get the page that explains why.
    async fn page(self, mut request_parts: Parts, contract: &Contract) -> Response {
        let mut page = match Visit::from_request_parts(&mut request_parts, contract).await {
            Err(refusal) => refusal,
            Ok(visit) => {
                let (title, why) = words(self.status);
                answer::in_frame(&visit.frame, self.status, title, self.why.unwrap_or(why))
            }
        };
        if let Some(allow) = self.allow {
            page.headers_mut().insert(header::ALLOW, allow);
        }
        page
    }
}

/// Returns the default title and message for an error status.
fn words(status: StatusCode) -> (&'static str, &'static str) {
    match status {
        StatusCode::NOT_FOUND => ("Page not found", "There is no page at this address."),
        StatusCode::METHOD_NOT_ALLOWED => {
            ("Request refused", "This URL does not support the request method.")
        }
        StatusCode::PAYLOAD_TOO_LARGE => ("Too large", "The form or file is too large."),
        StatusCode::BAD_REQUEST | StatusCode::UNPROCESSABLE_ENTITY => (
            "Invalid request",
            "A URL parameter or form field is missing or malformed. Reload the page and try again.",
        ),
        StatusCode::UNSUPPORTED_MEDIA_TYPE => (
            "Invalid request",
            "The request has an unsupported content type. Reload the page and try again.",
        ),
        status if status.is_client_error() => {
            ("Request refused", "The request could not be processed.")
        }
        _ => ("Internal error", "The page could not be rendered. See the node's log for details."),
    }
}

/// Checks that a state-changing request is same-origin.
fn same_origin(request: &Request) -> Result<(), &'static str> {
    let headers = request.headers();
    let site = headers.get("sec-fetch-site").map(HeaderValue::as_bytes);
    if site.is_some_and(|site| site != b"same-origin") {
        return Err("This form was submitted from another site.");
    }
    let Some(origin) = headers.get(header::ORIGIN) else {
        return match site {
            Some(_) => Ok(()),
            None => Err(
                "The origin of this form could not be verified (no Origin or Sec-Fetch-Site header). \
                 Use an up-to-date browser or the command line.",
            ),
        };
    };
    let host = host(request, headers)
        .ok_or("The request has no Host header, so its origin cannot be checked.")?;
    let same = origin
        .to_str()
        .ok()
        .and_then(|origin| origin.strip_prefix("https://"))
        .is_some_and(|from| from.eq_ignore_ascii_case(&host));
    if same {
        return Ok(());
    }
    Err("This form was submitted from another origin.")
}

/// Returns the host that the client requested: `:authority` in HTTP/2, `Host` in HTTP/1.1.
fn host(request: &Request, headers: &HeaderMap) -> Option<String> {
    if let Some(authority) = request.uri().authority() {
        return Some(authority.as_str().to_owned());
    }
    Some(headers.get(header::HOST)?.to_str().ok()?.to_owned())
}

fn with_headers(mut response: Response) -> Response {
    let headers = response.headers_mut();
    for (name, value) in HEADERS {
        headers.insert(name, HeaderValue::from_static(value));
    }
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    response
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use axum::body::Body;

    use super::*;

    #[test]
    fn other_sites_may_link_to_pages_but_not_load_them() {
        let check = |site: &str, mode: &str, dest: &str, expected: bool| {
            let mut headers = HeaderMap::new();
            let sent =
                [("sec-fetch-site", site), ("sec-fetch-mode", mode), ("sec-fetch-dest", dest)];
            for (name, value) in sent.into_iter().filter(|(_, value)| !value.is_empty()) {
                headers.insert(name, HeaderValue::from_str(value).unwrap());
            }
            assert_eq!(is_embedded_elsewhere(&headers), expected, "{site} {mode} {dest}");
        };
        for site in ["cross-site", "same-site"] {
            check(site, "navigate", "document", false);
            for (mode, dest) in [
                ("no-cors", "image"),
                ("no-cors", "script"),
                ("navigate", "iframe"),
                ("cors", "empty"),
                ("no-cors", "document"),
                ("", ""),
            ] {
                check(site, mode, dest, true);
            }
        }
        check("same-origin", "no-cors", "image", false);
        check("same-origin", "cors", "empty", false);
        check("none", "navigate", "document", false);
        check("", "", "", false);
    }

    #[test]
    fn a_change_must_come_from_a_page_of_this_origin() {
        let check = |headers: &[(&str, &str)], expected: bool| {
            let mut request =
                Request::builder().method("POST").uri("/studio/x").header("host", "node1:7441");
            for (name, value) in headers {
                request = request.header(*name, *value);
            }
            let request = request.body(Body::empty()).unwrap();
            assert_eq!(same_origin(&request).is_ok(), expected, "{headers:?}");
        };
        check(&[("origin", "https://node1:7441"), ("sec-fetch-site", "same-origin")], true);
        check(&[("origin", "https://node1:7441")], true);
        check(&[("sec-fetch-site", "same-origin")], true);
        check(&[("origin", "https://NODE1:7441"), ("sec-fetch-site", "same-origin")], true);
        check(&[], false);
        check(&[("origin", "null")], false);
        check(&[("origin", "null"), ("sec-fetch-site", "same-origin")], false);
        check(&[("origin", "http://node1:7441")], false);
        check(&[("origin", "https://node1:7442"), ("sec-fetch-site", "same-site")], false);
        check(&[("origin", "https://node1:7442")], false);
        check(&[("origin", "https://node1:7441.evil.example")], false);
        check(&[("origin", "https://node1:7441"), ("sec-fetch-site", "cross-site")], false);
        check(&[("origin", "https://node1:7441"), ("sec-fetch-site", "same-site")], false);
        check(&[("origin", "https://node1:7441"), ("sec-fetch-site", "none")], false);
    }
}
