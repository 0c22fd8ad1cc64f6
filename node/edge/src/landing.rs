//! The client listener's landing page (`/`), which explains how to log in.
//!
//! It contains no information about the cluster, not even its name, and no data from the request.

use axum::response::{IntoResponse, Response};
use http::{HeaderValue, StatusCode, header};

const PAGE: &str = r#"<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>Rookery</title>
<style>
:root { color-scheme: light dark; }
body { font: 16px/1.5 system-ui, sans-serif; max-width: 42rem; margin: 3rem auto; padding: 0 1rem; }
code, pre { font: 14px/1.5 ui-monospace, monospace; }
pre { padding: .75rem 1rem; overflow-x: auto; border: 1px solid color-mix(in srgb, currentColor 25%, transparent); }
h2 { font-size: 1.1rem; margin-top: 2rem; }
</style>
<h1>Rookery</h1>
<p>This is a node of a Rookery document database. You log in with a client certificate. There are no passwords.</p>
<p><a href="/studio">Open Rookery Studio</a> if you have imported your certificate into the browser.</p>
<h2>Command line</h2>
<p>Your administrator gives you a package, for example <code>alice.zip</code>, and its password.</p>
<pre>rookery context import alice.zip --use
rookery whoami</pre>
<h2>Other programs</h2>
<pre>curl --cacert ca.crt --cert alice.crt --key alice.key https://…/</pre>
<h2>Browser</h2>
<ol>
<li>Unpack the package and import <code>&lt;name&gt;.pfx</code>: in Firefox under Settings, Privacy &amp; Security, View
Certificates, Your Certificates; in Chromium under Settings, Privacy and security, Security, Manage certificates;
for other browsers, use the system certificate store.</li>
<li>Open this address again and select the certificate. Browsers remember your selection, even if you selected none. To be
asked again, use a new private window.</li>
</ol>
<h2>Access denied?</h2>
<p>The certificate may be unknown to this cluster, expired, not yet valid or disabled. Ask your administrator.</p>
</html>
"#;

/// Handles `GET /`.
pub async fn page() -> Response {
    let mut response = PAGE.into_response();
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
    headers.insert(
        header::CONTENT_SECURITY_POLICY,
        HeaderValue::from_static(
            "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'; base-uri 'none'; form-action 'none'",
        ),
    );
    response
}

/// Handles unknown paths: UNIMPLEMENTED for gRPC, 404 for other requests.
pub async fn unknown(request: axum::extract::Request) -> Response {
    if super::call::is_grpc(request.headers()) {
        let status = tonic::Status::unimplemented(
            "Unknown service or method. Check that the client's .proto files match the server version.",
        );
        return status.into_http();
    }
    (StatusCode::NOT_FOUND, "Page not found.\n").into_response()
}
