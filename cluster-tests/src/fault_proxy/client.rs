//! A client for this proxy or the real Toxiproxy: plain HTTP/1.1, one connection per call.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use anyhow::{Context as _, Result};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::json;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use super::{
    proxy::ProxySpec,
    toxic::{Attributes, Kind, Stream, Toxic},
};

/// Maximum size of a response, in bytes.
const ANSWER_BYTES_MAX: u64 = 4 * 1024 * 1024;
const CALL_LIMIT: Duration = Duration::from_secs(10);

/// A running proxy process, identified by the address of its API.
#[derive(Debug, Clone, Copy)]
pub struct Toxiproxy {
    api: SocketAddr,
}

impl Toxiproxy {
    /// Returns a client for the proxy process whose API listens on `api`.
    #[must_use]
    pub fn at(api: SocketAddr) -> Self {
        Self { api }
    }

    /// Returns the version that the process reports.
    ///
    /// # Errors
    /// The process does not respond.
    pub async fn version(&self) -> Result<String> {
        let answer = self.send("GET", "/version", None::<&()>).await?;
        // Older releases of Toxiproxy do not respond with JSON.
        let json: serde_json::Value = serde_json::from_slice(&answer).unwrap_or_default();
        let text = String::from_utf8_lossy(&answer);
        Ok(json["version"].as_str().unwrap_or(text.trim()).to_owned())
    }

    /// Returns all proxies by name.
    ///
    /// # Errors
    /// The process does not respond.
    pub async fn proxies(&self) -> Result<BTreeMap<String, ProxySpec>> {
        self.call("GET", "/proxies", None::<&()>).await
    }

    /// Creates a proxy and returns it with its actual listen address.
    ///
    /// # Errors
    /// The name or the address is already in use.
    pub async fn create(&self, name: &str, listen: &str, upstream: &str) -> Result<ProxySpec> {
        let spec = json!({ "name": name, "listen": listen, "upstream": upstream, "enabled": true });
        self.call("POST", "/proxies", Some(&spec)).await
    }

    /// Disables a proxy, which closes all its connections, or enables it again.
    ///
    /// # Errors
    /// There is no proxy with this name, or its address is already in use.
    pub async fn set_enabled(&self, name: &str, enabled: bool) -> Result<()> {
        let path = format!("/proxies/{name}");
        let change = json!({ "enabled": enabled });
        self.call::<serde_json::Value>("POST", &path, Some(&change)).await.map(drop)
    }

    /// Adds a toxic.
    ///
    /// # Errors
    /// There is no such proxy, or it already has a toxic with this name.
    pub async fn add(&self, proxy: &str, toxic: &Toxic) -> Result<()> {
        let path = format!("/proxies/{proxy}/toxics");
        self.call::<serde_json::Value>("POST", &path, Some(toxic)).await.map(drop)
    }

    /// Removes a toxic.
    ///
    /// # Errors
    /// There is no toxic with this name.
    pub async fn remove(&self, proxy: &str, toxic: &str) -> Result<()> {
        let path = format!("/proxies/{proxy}/toxics/{toxic}");
        self.send("DELETE", &path, None::<&()>).await.map(drop)
    }

    /// Enables every proxy and removes every toxic.
    ///
    /// # Errors
    /// The process does not respond, or an address is already in use.
    pub async fn reset(&self) -> Result<()> {
        self.send("POST", "/reset", None::<&()>).await.map(drop)
    }

    async fn call<T: DeserializeOwned>(
        &self,
        method: &str,
        path: &str,
        body: Option<&impl Serialize>,
    ) -> Result<T> {
        let answer = self.send(method, path, body).await?;
        serde_json::from_slice(&answer)
            .with_context(|| format!("{method} {path}: {}", String::from_utf8_lossy(&answer)))
    }

    async fn send(
        &self,
        method: &str,
        path: &str,
        body: Option<&impl Serialize>,
    ) -> Result<Vec<u8>> {
        let body = body.map(serde_json::to_vec).transpose()?.unwrap_or_default();
        let head = format!(
            "{method} {path} HTTP/1.1\r\nHost: {}\r\nUser-Agent: rookery-cluster-tests\r\n\
             Content-Type: application/json\r\nContent-Length: {}\r\nConnection: close\r\n\r\n",
            self.api,
            body.len()
        );
        let exchange = async {
            let mut stream = TcpStream::connect(self.api).await?;
            stream.write_all(head.as_bytes()).await?;
            stream.write_all(&body).await?;
            let mut answer = Vec::new();
            stream.take(ANSWER_BYTES_MAX).read_to_end(&mut answer).await?;
            anyhow::Ok(answer)
        };
        let answer = tokio::time::timeout(CALL_LIMIT, exchange)
            .await
            .with_context(|| format!("{method} {path}: no answer"))??;
        split(&answer).with_context(|| format!("{method} {path}"))
    }
}

/// Returns the body of a successful response.
fn split(answer: &[u8]) -> Result<Vec<u8>> {
    let end = answer.windows(4).position(|four| four == b"\r\n\r\n").context("no HTTP answer")?;
    let (head, body) = (&answer[..end], &answer[end + 4..]);
    let head = String::from_utf8_lossy(head).to_lowercase();
    let code = head.split(' ').nth(1).context("no status")?;
    let body =
        if head.contains("transfer-encoding: chunked") { joined(body)? } else { body.to_vec() };
    anyhow::ensure!(code.starts_with('2'), "answered {code}: {}", String::from_utf8_lossy(&body));
    Ok(body)
}

/// Joins the chunks of a body (RFC 9112, section 7.1).
fn joined(mut body: &[u8]) -> Result<Vec<u8>> {
    let mut whole = Vec::new();
    loop {
        let end = body.windows(2).position(|two| two == b"\r\n").context("a broken chunk")?;
        let size = usize::from_str_radix(std::str::from_utf8(&body[..end])?.trim(), 16)?;
        let chunk = body.get(end + 2..end + 2 + size).context("a short chunk")?;
        if size == 0 {
            return Ok(whole);
        }
        whole.extend_from_slice(chunk);
        body = body.get(end + 4 + size..).context("a short chunk")?;
    }
}

/// Returns a toxic that drops all data in one direction of a link, but keeps its connections open.
#[must_use]
pub fn cut(stream: Stream) -> Toxic {
    Toxic::new(Kind::Timeout, stream, Attributes::default())
}

/// Returns the name of the toxic that [`cut`] creates. Removing it closes the open connections, and heals the link.
#[must_use]
pub fn healed(stream: Stream) -> String {
    cut(stream).name
}
