//! Carries the requests of `object_store` over this crate's client, and decides what each failure means.

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Method, Request, StatusCode, header};
use http_body_util::BodyExt as _;
use object_store::{
    ClientOptions,
    client::{
        HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
        HttpResponseBody, HttpService,
    },
};

use crate::{Client, Error, client::within, limits};

/// The HTTP client of a bucket.
#[derive(Debug, Clone)]
pub(super) struct Transport(pub(super) Client);

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait::async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (parts, body) = request.into_parts();
        let content = body.collect().await?.to_bytes();
        let timeout = if parts.method == Method::POST && !content.is_empty() {
            limits::COMPLETION_TIMEOUT
        } else {
            limits::REQUEST_TIMEOUT + transfer_time(content.len())
        };
        within(timeout, self.exchange(Request::from_parts(parts, content))).await.map_err(wrap)
    }
}

impl Transport {
    /// Returns only successful responses. The content of an object is streamed, and bounded by its `Download`.
    async fn exchange(&self, request: Request<Bytes>) -> Result<HttpResponse, Error> {
        let is_object = request.method() == Method::GET && request.uri().query().is_none();
        let (parts, body) = self.0.send(request).await?.into_parts();
        if parts.headers.get(header::CONTENT_RANGE).is_some_and(would_overflow) {
            return Err(Error::Unreachable);
        }
        if is_object && parts.status.is_success() {
            return Ok(HttpResponse::from_parts(parts, HttpResponseBody::new(body.map_err(wrap))));
        }
        let content = body.read_all(limits::RESPONSE_BYTES_MAX).await?;
        if !parts.status.is_success() {
            return Err(failure(parts.status, &String::from_utf8_lossy(&content)));
        }
        // The library would read any page as an empty list, and so reveal that some server is listening.
        if !is_object && !content.is_empty() && !is_s3_result(&String::from_utf8_lossy(&content)) {
            return Err(Error::Unreachable);
        }
        Ok(HttpResponse::from_parts(parts, content.into()))
    }
}

/// Returns whether the library would panic when it adds 1 to the end of this range.
fn would_overflow(range: &HeaderValue) -> bool {
    String::from_utf8_lossy(range.as_bytes()).contains(&u64::MAX.to_string())
}

fn is_s3_result(body: &str) -> bool {
    ["<ListBucketResult", "<ListObjectsV2", "MultipartUpload"]
        .iter()
        .any(|root| body.contains(root))
}

/// Classifies an error response. Other servers also answer 403 or 404, so only an S3 error has a meaning.
fn failure(status: StatusCode, body: &str) -> Error {
    let Some((_, code)) = body.split_once("<Code>") else { return Error::Unreachable };
    match status.as_u16() {
        // A slow transfer causes `RequestTimeout` and `RequestTimeTooSkewed`.
        _ if code.starts_with("RequestTime") => Error::Unreachable,
        404 if code.starts_with("NoSuchKey") => Error::NotFound,
        400 | 401 | 403 | 404 => Error::Refused,
        412 => Error::AlreadyExists,
        _ => Error::Unreachable,
    }
}

/// Hands an error to the library, which retries an interrupted request if it is idempotent.
fn wrap(error: Error) -> HttpError {
    let is_temporary = error == Error::Unreachable;
    let kind = if is_temporary { HttpErrorKind::Interrupted } else { HttpErrorKind::Unknown };
    HttpError::new(kind, error)
}

/// Returns the error that [`wrap`] handed to the library. Its own errors mean a malformed response, and their texts
/// are dropped, because they quote it.
pub(super) fn cause(error: object_store::Error) -> Error {
    let mut next: Option<&(dyn std::error::Error + 'static)> = Some(&error);
    while let Some(current) = next {
        if let Some(found) = current.downcast_ref::<Error>() {
            return found.clone();
        }
        next = current.source();
    }
    Error::Unreachable
}

/// Returns how long a transfer may take at the minimum rate.
pub(super) fn transfer_time(bytes: usize) -> Duration {
    Duration::from_secs(bytes as u64) / limits::BYTES_PER_SECOND_MIN
}
