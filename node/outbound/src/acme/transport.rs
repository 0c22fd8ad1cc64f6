//! Sends the requests of the ACME library through [`Client`], and keeps responses from it that would make it panic.

use std::pin::Pin;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request, Uri, header::RETRY_AFTER};
use http_body_util::BodyExt as _;
use instant_acme::{BodyWrapper, BytesResponse, HttpClient};

use crate::{Bounds, Client, Error, limits};

const BOUNDS: Bounds =
    Bounds { timeout: limits::REQUEST_TIMEOUT, bytes_max: limits::ACME_RESPONSE_BYTES_MAX };

#[derive(Clone)]
pub(super) struct Transport {
    client: Client,
    directory: Uri,
}

impl Transport {
    pub(super) fn new(client: Client, directory: &str) -> Result<Self, Error> {
        let directory = directory.parse::<Uri>();
        let directory = directory.map_err(|_| Error::Invalid("the directory URL is malformed"))?;
        Ok(Self { client, directory })
    }

    async fn send(self, request: Request<BodyWrapper<Bytes>>) -> Result<BytesResponse, Error> {
        if server(request.uri()) != server(&self.directory) {
            return Err(Error::Invalid(
                "the authority refers to another server than its directory",
            ));
        }
        let is_directory = *request.uri() == self.directory;
        let (parts, body) = request.into_parts();
        let Ok(body) = body.collect().await;
        let request = Request::from_parts(parts, body.to_bytes());
        let (mut parts, body) = self.client.fetch(request, BOUNDS).await?.into_parts();
        if is_directory && !has_nonce_url(&body) {
            return Err(Error::Invalid("the URL does not return an ACME directory"));
        }
        limit_retry_after(&mut parts.headers);
        Ok(BytesResponse { parts, body: Box::new(body) })
    }
}

impl HttpClient for Transport {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, instant_acme::Error>> + Send>> {
        let sending = self.clone().send(request);
        Box::pin(async move {
            sending.await.map_err(|error| instant_acme::Error::Other(Box::new(error)))
        })
    }
}

fn server(url: &Uri) -> (Option<String>, u16) {
    (url.host().map(str::to_ascii_lowercase), url.port_u16().unwrap_or(443))
}

/// Returns whether a directory has a well-formed URL for nonces. The library panics otherwise.
fn has_nonce_url(directory: &[u8]) -> bool {
    let directory = serde_json::from_slice::<serde_json::Value>(directory).unwrap_or_default();
    let url = directory.get("newNonce").and_then(serde_json::Value::as_str);
    url.is_some_and(|url| url.parse::<Uri>().is_ok())
}

/// Shortens a long delay. The library adds it to the current time, and panics on overflow.
fn limit_retry_after(headers: &mut HeaderMap) {
    let text = headers.get(RETRY_AFTER).and_then(|value| value.to_str().ok());
    if let Some(seconds) = text.and_then(|text| text.trim().parse::<u64>().ok()) {
        headers.insert(RETRY_AFTER, HeaderValue::from(seconds.min(limits::ACME_DELAY_SECONDS_MAX)));
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use rookery_proto::task::v1::{TlsSettings, tls_settings::Trust};

    use super::*;
    use crate::Connector;

    #[test]
    fn responses_that_would_cause_a_panic_are_refused_or_changed() {
        assert!(has_nonce_url(br#"{"newNonce": "https://ca.example/nonce"}"#));
        for directory in [r#"{"newNonce": "a b"}"#, r#"["a b", "", ""]"#, "<html>"] {
            assert!(!has_nonce_url(directory.as_bytes()), "{directory}");
        }
        for (sent, expected) in [(3, "3"), (u64::MAX, "86400")] {
            let mut headers = HeaderMap::new();
            headers.insert(RETRY_AFTER, HeaderValue::from(sent));
            limit_retry_after(&mut headers);
            assert_eq!(headers[RETRY_AFTER], expected);
        }
    }

    #[tokio::test]
    async fn authority_cannot_send_the_node_to_another_server() {
        let tls = TlsSettings { trust: Some(Trust::PublicRoots(true)) };
        let client = Client::new(Connector::new(|| None), &tls).unwrap();
        let transport = Transport::new(client, "https://ca.example/directory").unwrap();
        for (url, reaches_the_connector) in [
            ("https://CA.example:443/order", true),
            ("https://ca.example:8443/order", false),
            ("https://intranet.example/order", false),
        ] {
            let request = Request::get(url).body(BodyWrapper::default()).unwrap();
            let sent = transport.clone().send(request).await;
            assert_eq!(matches!(sent, Err(Error::NotAllowed(..))), reaches_the_connector, "{url}");
        }
    }
}
