//! An HTTPS client for the pages of a node, with a client certificate and without a browser. The test controls exactly
//! what is sent. A request fails if its page names a command-line flag or a rule ID.

use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use bytes::Bytes;
use http::{HeaderMap, Method, Request, header};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;

use crate::{
    connection::{self, Tls},
    identity::Identity,
    node::Node,
};

/// Timeout for one request.
const PAGE_LIMIT: Duration = Duration::from_secs(20);
/// Maximum size of a page. If a form is refused, the page shows the submitted values again, and escaping makes them
/// longer.
const PAGE_BYTES_MAX: usize = 128 * 1024 * 1024;

/// Maximum time that a connection may be idle and still be reused. Nodes disconnect unregistered clients after five
/// idle seconds, and a request must not race with that.
const IDLE_MAX: Duration = Duration::from_secs(2);

/// The response to a request.
#[derive(Debug)]
pub struct Answer {
    /// The status code.
    pub status: u16,
    /// The headers.
    pub headers: HeaderMap,
    /// The body.
    pub body: Bytes,
}

impl Answer {
    /// Returns the body as text.
    #[must_use]
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// Returns a header, or an empty string if it is missing.
    #[must_use]
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
    }
}

/// A Studio client for one node and one identity.
pub struct Site {
    address: SocketAddr,
    config: Arc<ClientConfig>,
    /// The last connection, with the time of its last response.
    connection: Option<(SendRequest<Full<Bytes>>, Instant)>,
}

impl Site {
    /// Creates a client for the Studio of `node`, with or without a certificate.
    ///
    /// # Errors
    /// The key cannot be loaded.
    pub fn new(node: &Node, identity: Option<&Identity>) -> Result<Self> {
        let tls = Tls { alpn: vec![b"http/1.1".to_vec()], ..Tls::default() };
        let config = Arc::new(tls.config(node.certificate(), identity)?);
        Ok(Self { address: node.addresses.client, config, connection: None })
    }

    /// Returns the origin of the Studio, as browsers send it in the `Origin` header.
    #[must_use]
    pub fn origin(&self) -> String {
        format!("https://{}", self.address)
    }

    /// Requests a page.
    ///
    /// # Errors
    /// The response did not arrive in time.
    pub async fn get(&mut self, path: &str) -> Result<Answer> {
        self.send(Method::GET, path, &[], Bytes::new()).await
    }

    /// Requests a path whose response may never end, and returns its status.
    ///
    /// # Errors
    /// The response did not arrive in time.
    pub async fn open(&mut self, path: &str) -> Result<u16> {
        let host = self.address.to_string();
        let request = Request::get(path).header(header::HOST, host).body(Full::default())?;
        let mut connection = self.connect().await?;
        let answer = tokio::time::timeout(PAGE_LIMIT, connection.send_request(request));
        Ok(answer.await.with_context(|| format!("GET {path}: no answer"))??.status().as_u16())
    }

    /// Submits a form as a Studio page would.
    ///
    /// # Errors
    /// The response did not arrive in time.
    pub async fn post(&mut self, path: &str, fields: &[(&str, &str)]) -> Result<Answer> {
        let body = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
        let origin = self.origin();
        let headers = [
            ("origin", origin.as_str()),
            ("sec-fetch-site", "same-origin"),
            ("content-type", "application/x-www-form-urlencoded"),
        ];
        self.send(Method::POST, path, &headers, body.into()).await
    }

    /// Submits a form with a file upload, as a Studio page would.
    ///
    /// # Errors
    /// The response did not arrive in time.
    pub async fn post_file(
        &mut self,
        path: &str,
        file: &[u8],
        fields: &[(&str, &str)],
    ) -> Result<Answer> {
        const BOUNDARY: &str = "----a-boundary-that-no-file-holds";
        let mut body = Vec::new();
        for (name, value) in fields {
            let part = format!(
                "--{BOUNDARY}\r\ncontent-disposition: form-data; name=\"{name}\"\r\n\r\n{value}\r\n"
            );
            body.extend_from_slice(part.as_bytes());
        }
        let head = format!(
            "--{BOUNDARY}\r\ncontent-disposition: form-data; name=\"file\"; filename=\"file\"\r\n\
             content-type: application/octet-stream\r\n\r\n"
        );
        body.extend_from_slice(head.as_bytes());
        body.extend_from_slice(file);
        body.extend_from_slice(format!("\r\n--{BOUNDARY}--\r\n").as_bytes());
        let (origin, kind) = (self.origin(), format!("multipart/form-data; boundary={BOUNDARY}"));
        let headers = [
            ("origin", origin.as_str()),
            ("sec-fetch-site", "same-origin"),
            ("content-type", kind.as_str()),
        ];
        self.send(Method::POST, path, &headers, body.into()).await
    }

    /// Sends a request with exactly these headers and this body.
    ///
    /// # Errors
    /// The response did not arrive in time.
    pub async fn send(
        &mut self,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
        body: Bytes,
    ) -> Result<Answer> {
        let what = format!("{method} {path}");
        let sent = tokio::time::timeout(PAGE_LIMIT, self.exchange(method, path, headers, body));
        sent.await.with_context(|| format!("{what}: no answer"))?.context(what)
    }

    async fn exchange(
        &mut self,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
        body: Bytes,
    ) -> Result<Answer> {
        let host = self.address.to_string();
        let mut request = Request::builder().method(method).uri(path).header(header::HOST, host);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(Full::new(body))?;
        // The node may close the reused connection just as the request is sent. Like a browser, retry the request on a
        // new connection.
        let reused = match self.open_connection().await {
            Some(mut open) => {
                open.send_request(request.clone()).await.ok().map(|answer| (open, answer))
            }
            None => None,
        };
        let (connection, answer) = match reused {
            Some(answered) => answered,
            None => {
                let mut new = self.connect().await?;
                let answer = new.send_request(request).await?;
                (new, answer)
            }
        };
        let (head, body) = answer.into_parts();
        let body = Limited::new(body, PAGE_BYTES_MAX).collect().await;
        let body = body.map_err(|error| anyhow::anyhow!("the answer's body: {error}"))?.to_bytes();
        self.connection = Some((connection, Instant::now()));
        let answer = Answer { status: head.status.as_u16(), headers: head.headers, body };
        if answer.header("content-type").starts_with("text/html")
            && let Some(word) = super::wording::internal_word(path, &answer.text())
        {
            anyhow::bail!("the page names a flag or a rule ID: {word}");
        }
        Ok(answer)
    }

    /// Returns the connection used for the last request, unless it is too old or the node has closed it.
    async fn open_connection(&mut self) -> Option<SendRequest<Full<Bytes>>> {
        let (mut connection, _) =
            self.connection.take().filter(|(_, used)| used.elapsed() < IDLE_MAX)?;
        connection.ready().await.ok().map(|()| connection)
    }

    async fn connect(&self) -> Result<SendRequest<Full<Bytes>>> {
        let stream = connection::connect(self.address, Arc::clone(&self.config)).await?;
        let (sender, driver) = handshake(TokioIo::new(stream)).await?;
        // The task ends when the sender is dropped. The sender has already reported any error.
        tokio::spawn(async move { drop(driver.await) });
        Ok(sender)
    }
}
