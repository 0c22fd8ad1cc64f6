//! Protects the users of browsers, which send a client certificate with every request to this host.
//!
//! The checks are those of the Studio, with two differences. A request without `Origin` and `Sec-Fetch-Site` is
//! accepted, because programs send neither; the media types of the API keep the forms of old browsers out. Links from
//! other sites are refused, because the API has no pages to link to.

use axum::response::Response;
use http::{HeaderName, HeaderValue, Method, header, request::Parts};
use rookery_edge::convert::Answer;
use rookery_proto::Reason;
use tonic::{Code, Status};

/// Refuses a request that a page of another origin has caused.
pub(crate) fn check(head: &Parts) -> Result<(), Status> {
    let reads = matches!(head.method, Method::GET | Method::HEAD);
    // `none` means that the user has typed the address.
    let is_own_site = |site: &HeaderValue| site == "same-origin" || (reads && site == "none");
    if head.headers.get("sec-fetch-site").is_none_or(is_own_site)
        && head.headers.get(header::ORIGIN).is_none_or(|origin| is_own_origin(head, origin))
    {
        return Ok(());
    }
    let message = "The request was refused because a page of another site has sent it. Nothing was changed. Call the \
                   API from a program, or open the address directly.";
    Err(Answer::new(Code::PermissionDenied, Reason::CrossSiteRequest, message).status())
}

/// Compares an origin with the host that the client requested: `:authority` in HTTP/2, `Host` in HTTP/1.1.
fn is_own_origin(head: &Parts, origin: &HeaderValue) -> bool {
    let host = head.uri.authority().map(|authority| authority.as_str().as_bytes());
    let host = host.or_else(|| head.headers.get(header::HOST).map(HeaderValue::as_bytes));
    let origin = origin.as_bytes().strip_prefix(b"https://");
    host.zip(origin).is_some_and(|(host, origin)| host.eq_ignore_ascii_case(origin))
}

/// Adds the headers that keep a browser from running, embedding or storing a response.
pub(crate) fn with_headers(mut response: Response) -> Response {
    let headers = response.headers_mut();
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, const { HeaderValue::from_static("nosniff") });
    headers.insert(header::CACHE_CONTROL, const { HeaderValue::from_static("no-store") });
    headers.insert(
        header::CONTENT_SECURITY_POLICY,
        const { HeaderValue::from_static("default-src 'none'; frame-ancestors 'none'; sandbox") },
    );
    headers.insert(
        const { HeaderName::from_static("cross-origin-resource-policy") },
        const { HeaderValue::from_static("same-origin") },
    );
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_programs_and_pages_of_this_origin_are_accepted() {
        const OWN: &str = "https://n1:7443";
        for (method, site, origin, expected) in [
            ("POST", "", "", true),
            ("POST", "same-origin", OWN, true),
            ("POST", "", "https://N1:7443", true),
            ("GET", "none", "", true),
            ("POST", "none", "", false),
            ("GET", "cross-site", "", false),
            ("GET", "same-site", "", false),
            ("GET", "", "https://evil.example", false),
            ("OPTIONS", "cross-site", "https://evil.example", false),
            ("POST", "cross-site", OWN, false),
            ("POST", "same-origin", "null", false),
            ("POST", "", "http://n1:7443", false),
            ("POST", "", "https://n1:7444", false),
            ("POST", "", "https://n1:7443.evil.example", false),
        ] {
            // HTTP/1.1 names the host in a header, and HTTP/2 in the URI.
            for (uri, host) in [("/v1/a", "n1:7443"), ("https://n1:7443/v1/a", "")] {
                let mut request = http::Request::builder().method(method).uri(uri);
                for (name, value) in [("host", host), ("sec-fetch-site", site), ("origin", origin)]
                {
                    if !value.is_empty() {
                        request = request.header(name, value);
                    }
                }
                let (head, ()) = request.body(()).unwrap().into_parts();
                assert_eq!(check(&head).is_ok(), expected, "{method} {uri} {site} {origin}");
            }
        }
    }
}
