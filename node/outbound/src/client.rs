//! An HTTP/1.1 client. Each request has its own connection, so the policy decides on each request.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use http::{HeaderValue, Request, Response, Uri, header};
use http_body_util::{BodyExt as _, Full};
use hyper::{
    body::{Frame, Incoming},
    client::conn::http1,
};
use hyper_util::rt::TokioIo;
use rookery_base::{
    cpu,
    destination::{Endpoint, Host},
};
use rookery_pki::tls::leaf_thumbprint;
use rookery_proto::task::v1::TlsSettings;
use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_util::task::AbortOnDropHandle;

use crate::{Connector, Error, limits, tls};

const MALFORMED_URL: Error = Error::Invalid("the URL is malformed, or has the wrong scheme");

/// The limits of one request.
#[derive(Debug, Clone, Copy)]
pub struct Bounds {
    /// Timeout for everything from the DNS query to the last byte of the response.
    pub timeout: Duration,
    /// Maximum size of the response body, in bytes.
    pub bytes_max: usize,
}

/// An HTTP client for destinations that share their TLS settings.
#[derive(Debug, Clone)]
pub struct Client {
    pub(crate) connector: Connector,
    /// `None` for plaintext.
    pub(crate) tls: Option<Arc<ClientConfig>>,
}

impl Client {
    /// Creates a client. It accepts only `https` URLs, or only `http` URLs if the settings ask for plaintext.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the settings are malformed.
    pub fn new(connector: Connector, settings: &TlsSettings) -> Result<Self, Error> {
        Ok(Self { connector, tls: tls::config(settings)? })
    }

    /// Sends a request with an absolute URL, and returns the whole response, whatever its status. A redirect is
    /// returned like any other response. With TLS, the extensions contain the `Thumbprint` of the server.
    ///
    /// # Errors
    /// [`Error::Invalid`] for the URL, [`Error::NotAllowed`], or [`Error::Unreachable`], also if a bound is exceeded.
    pub async fn fetch(
        &self,
        request: Request<Bytes>,
        bounds: Bounds,
    ) -> Result<Response<Bytes>, Error> {
        within(bounds.timeout, async {
            let (parts, body) = self.send(request).await?.into_parts();
            Ok(Response::from_parts(parts, body.read_all(bounds.bytes_max).await?))
        })
        .await
    }

    pub(crate) fn scheme(&self) -> &'static str {
        if self.tls.is_some() { "https" } else { "http" }
    }

    /// Sends a request and returns when the headers have arrived. The caller must bound time and size.
    pub(crate) async fn send(&self, request: Request<Bytes>) -> Result<Response<Body>, Error> {
        let (endpoint, request) = self.split(request)?;
        let stream = self.connector.connect(&endpoint, self.tls.is_none()).await?;
        let Some(config) = &self.tls else { return exchange(stream, request).await };
        let name = match endpoint.host {
            Host::Name(name) => ServerName::try_from(name).map_err(|_| MALFORMED_URL)?,
            Host::Address(address) => ServerName::IpAddress(address.into()),
        };
        let connecting = TlsConnector::from(Arc::clone(config)).connect(name, stream);
        let stream = connecting.await.map_err(|_| Error::Unreachable)?;
        let thumbprint = leaf_thumbprint(stream.get_ref().1).ok_or(Error::Unreachable)?;
        let mut response = exchange(stream, request).await?;
        response.extensions_mut().insert(thumbprint);
        Ok(response)
    }

    /// Returns the destination of a request, and the request with its host moved from the URL to a header.
    fn split(&self, mut request: Request<Bytes>) -> Result<(Endpoint, Request<Bytes>), Error> {
        let uri = std::mem::take(request.uri_mut());
        let authority = uri.authority().ok_or(MALFORMED_URL)?;
        if uri.scheme_str() != Some(self.scheme()) || authority.as_str().contains('@') {
            return Err(MALFORMED_URL);
        }
        let endpoint = Endpoint {
            host: authority.host().parse::<Host>().map_err(|_| MALFORMED_URL)?,
            port: authority.port_u16().unwrap_or(if self.tls.is_some() { 443 } else { 80 }),
        };
        let path = uri.path_and_query().map_or("/", |path| path.as_str());
        *request.uri_mut() = path.parse::<Uri>().map_err(|_| MALFORMED_URL)?;
        let host = HeaderValue::from_str(authority.as_str()).map_err(|_| MALFORMED_URL)?;
        let headers = request.headers_mut();
        headers.insert(header::HOST, host);
        headers.entry(header::USER_AGENT).or_insert(HeaderValue::from_static("rookery"));
        Ok((endpoint, request))
    }
}

/// Runs `work`, and fails with [`Error::Unreachable`] if it takes longer than `timeout`.
pub(crate) async fn within<T>(
    timeout: Duration,
    work: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    tokio::time::timeout(timeout, work).await.unwrap_or(Err(Error::Unreachable))
}

async fn exchange<S>(stream: S, request: Request<Bytes>) -> Result<Response<Body>, Error>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let mut builder = http1::Builder::new();
    builder.max_buf_size(limits::READ_BUFFER_BYTES_MAX);
    let handshake = builder.handshake::<_, Full<Bytes>>(TokioIo::new(stream)).await;
    let (mut sender, connection) = handshake.map_err(|_| Error::Unreachable)?;
    let connection = AbortOnDropHandle::new(tokio::spawn(cpu::inherit(connection)));
    let response = sender.send_request(request.map(Full::new)).await;
    let response = response.map_err(|_| Error::Unreachable)?;
    Ok(response.map(|incoming| Body { incoming, _connection: connection }))
}

/// The body of a response. Dropping it closes the connection. It gives no size hint, because a reader would allocate
/// whatever the server announces.
pub(crate) struct Body {
    incoming: Incoming,
    _connection: AbortOnDropHandle<Result<(), hyper::Error>>,
}

impl Body {
    pub(crate) async fn read_all(mut self, bytes_max: usize) -> Result<Bytes, Error> {
        let mut content = Vec::new();
        while let Some(frame) = self.frame().await {
            let data = frame?.into_data().unwrap_or_default();
            if content.len() + data.len() > bytes_max {
                return Err(Error::Unreachable);
            }
            content.extend_from_slice(&data);
        }
        Ok(content.into())
    }
}

impl hyper::body::Body for Body {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let frame = hyper::body::Body::poll_frame(Pin::new(&mut self.incoming), context);
        frame.map_err(|_| Error::Unreachable)
    }
}
