//! A minimal browser for the pages of a node: real TLS and HTTP/2, one cookie, no rendering.

use std::net::SocketAddr;

use anyhow::{Context as _, Result};
use axum::body::Body;
use http::{HeaderMap, Request, header};
use tonic::transport::Channel;
use tower::{Service as _, ServiceExt as _};

use crate::{caller::Caller, identity::Identity, node::Node};

/// Maximum size of a page.
const PAGE_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Prefix of the session cookie: its name and `=`.
const SESSION: &str = "__Host-rookery-session=";

/// A browser that is connected to one node.
pub struct Browser {
    channel: Channel,
    address: SocketAddr,
    /// Name and value of the session cookie. Other cookies are ignored.
    pub cookie: Option<String>,
}

/// The response to a request.
pub struct Page {
    /// The HTTP status.
    pub status: u16,
    /// The headers.
    pub headers: HeaderMap,
    /// The body.
    pub text: String,
    request: String,
}

impl Page {
    /// Returns a header, or an empty string if it is missing.
    #[must_use]
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
    }

    /// Checks the status and that the body contains `part`.
    ///
    /// # Errors
    /// The status differs, or the body does not contain `part`.
    pub fn has(self, status: u16, part: &str) -> Result<Self> {
        let (request, text) = (&self.request, &self.text);
        anyhow::ensure!(self.status == status, "{request}: {}, not {status}:\n{text}", self.status);
        anyhow::ensure!(text.contains(part), "{request}: no {part:?} in\n{text}");
        Ok(self)
    }

    /// Checks that the page redirects to `location`.
    ///
    /// # Errors
    /// The response is not a redirect to `location`.
    pub fn leads_to(self, location: &str) -> Result<Self> {
        let found = (self.status, self.header("location"));
        anyhow::ensure!(found == (303, location), "{}: {found:?}, not to {location}", self.request);
        Ok(self)
    }

    /// Returns the text between two markers.
    ///
    /// # Errors
    /// A marker is missing.
    pub fn between(&self, before: &str, after: &str) -> Result<&str> {
        let rest = self.text.split_once(before).with_context(|| format!("no {before:?}"))?.1;
        Ok(rest.split_once(after).with_context(|| format!("no {after:?}"))?.0)
    }
}

impl Browser {
    /// Creates a browser with or without a client certificate.
    ///
    /// # Errors
    /// The key cannot be loaded.
    pub fn new(node: &Node, identity: Option<&Identity>) -> Result<Self> {
        Ok(Self::sharing(node, &node.caller(identity)?))
    }

    /// Creates a browser on the connection of a caller of `node`.
    #[must_use]
    pub fn sharing(node: &Node, caller: &Caller) -> Self {
        Self { channel: caller.channel.clone(), address: node.addresses.client, cookie: None }
    }

    /// Requests a page, as if the user followed a link on the same node.
    ///
    /// # Errors
    /// The node does not respond.
    pub async fn get(&mut self, path: &str) -> Result<Page> {
        self.ask("GET", path, &[("sec-fetch-site", "same-origin")], "").await
    }

    /// Submits a form from a page on the same node.
    ///
    /// # Errors
    /// The node does not respond.
    pub async fn post(&mut self, path: &str, form: &str) -> Result<Page> {
        let origin = format!("https://{}", self.address);
        let headers = [
            ("origin", origin.as_str()),
            ("sec-fetch-site", "same-origin"),
            ("content-type", "application/x-www-form-urlencoded"),
        ];
        self.ask("POST", path, &headers, form).await
    }

    /// Sends a request with any method, headers and body.
    ///
    /// # Errors
    /// The node does not respond.
    pub async fn ask(
        &mut self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> Result<Page> {
        let answer = self.open(method, path, headers, Body::from(body.to_owned())).await?;
        let (head, body) = answer.into_parts();
        for set in head.headers.get_all(header::SET_COOKIE) {
            let set = set.to_str()?;
            if !set.starts_with(SESSION) {
                continue;
            }
            let kept = set.split(';').next().unwrap_or_default().to_owned();
            self.cookie = (!set.contains("Max-Age=0")).then_some(kept);
        }
        let content = axum::body::to_bytes(body, PAGE_BYTES_MAX).await?;
        Ok(Page {
            status: head.status.as_u16(),
            headers: head.headers,
            text: String::from_utf8(content.to_vec())?,
            request: format!("{method} {path}"),
        })
    }

    /// Sends a request, and returns before the body of the response.
    ///
    /// # Errors
    /// The node does not respond.
    pub async fn open(
        &mut self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: Body,
    ) -> Result<http::Response<Body>> {
        let mut request = Request::builder().method(method).uri(path);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        if let Some(cookie) = &self.cookie {
            request = request.header(header::COOKIE, cookie);
        }
        let request = request.body(tonic::body::Body::new(body))?;
        Ok(self.channel.ready().await?.call(request).await?.map(Body::new))
    }
}
