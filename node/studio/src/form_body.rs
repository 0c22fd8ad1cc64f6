//! Size-limited form bodies, and the error page for oversized ones.
//!
//! If a connection is closed while the browser is still sending, the browser shows a network error instead of the
//! response. An oversized form is therefore drained, up to a second limit, before the response is sent.

use askama::Template;
use axum::{
    Form,
    body::{Body, Bytes},
    extract::{FromRequest, Request},
    http::StatusCode,
    response::Response,
};
use futures::StreamExt as _;
use serde::{Deserialize, de::DeserializeOwned};

use super::{answer, contract::Contract, words};
use crate::limits;

/// Maximum number of form fields: twice the per-certificate grant limit.
const FIELDS_MAX: usize = 2 * limits::GRANTS_MAX;

/// A form (`application/x-www-form-urlencoded`) of at most `limits::STUDIO_FORM_BYTES_MAX` bytes.
pub(crate) struct FormBody<T>(pub T);

#[derive(Template)]
#[template(path = "too-large.html")]
struct TooLarge {
    style: String,
    icon: String,
    title: &'static str,
    bound: String,
}

impl<T: DeserializeOwned> FromRequest<Contract> for FormBody<T> {
    type Rejection = Response;

    async fn from_request(request: Request, _contract: &Contract) -> Result<Self, Response> {
        let (parts, body) = request.into_parts();
        let content = match whole(body).await {
            // Count the fields before parsing, because a parsed field uses many times its encoded size in memory.
            Ok(content) if content.iter().filter(|it| **it == b'&').count() >= FIELDS_MAX => {
                const { assert!(FIELDS_MAX == 2000, "update the message") };
                let why = "This form has too many fields (maximum 2,000).";
                return Err(answer::plain_refusal(StatusCode::BAD_REQUEST, why));
            }
            Ok(content) => content,
            Err(ReadError::TooLarge) => return Err(too_large()),
            Err(ReadError::Broken) => {
                let why = "The form data is incomplete.";
                return Err(answer::plain_refusal(StatusCode::BAD_REQUEST, why));
            }
        };
        let request = Request::from_parts(parts, Body::from(content));
        let Form(form) = Form::from_request(request, &()).await.map_err(|_| {
            let why = "The form cannot be read: a field is missing or has the wrong type.";
            answer::plain_refusal(StatusCode::BAD_REQUEST, why)
        })?;
        Ok(Self(form))
    }
}

/// The new state of a certificate or a database.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum To {
    /// Enable the certificate or database.
    Enabled,
    /// Disable the certificate or database.
    Disabled,
}

/// Returns the error page for an oversized form.
fn too_large() -> Response {
    let (style, _, icon) = answer::files();
    let bound = words::bytes(limits::STUDIO_FORM_BYTES_MAX as u64);
    let page = TooLarge { style, icon, title: "Too large", bound };
    answer::page_with(StatusCode::PAYLOAD_TOO_LARGE, &page)
}

/// An error reading a request body.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ReadError {
    /// The body exceeds the size limit.
    TooLarge,
    /// The body was truncated or timed out.
    Broken,
}

/// Reads a form body, enforcing the common size and time limits.
///
/// # Errors
/// Returns a [`ReadError`] if the body is too large, is truncated or times out.
pub(crate) async fn whole(body: Body) -> Result<Vec<u8>, ReadError> {
    let reading = read(body, limits::STUDIO_FORM_BYTES_MAX, limits::STUDIO_FORM_BYTES_DRAINED);
    let read = tokio::time::timeout(limits::STUDIO_FORM_TIME_MAX, reading).await;
    read.unwrap_or(Err(ReadError::Broken))
}

/// Reads a body of at most `bytes_max` bytes. A larger body is read up to `drained_max` bytes and discarded.
async fn read(body: Body, bytes_max: usize, drained_max: usize) -> Result<Vec<u8>, ReadError> {
    let mut kept = Vec::new();
    let mut seen = 0usize;
    let mut pieces = body.into_data_stream();
    while let Some(piece) = pieces.next().await {
        let Ok(piece): Result<Bytes, _> = piece else { return Err(ReadError::Broken) };
        seen = seen.saturating_add(piece.len());
        if seen > drained_max {
            return Err(ReadError::TooLarge);
        }
        if seen <= bytes_max {
            kept.extend_from_slice(&piece);
        } else {
            kept = Vec::new();
        }
    }
    if seen <= bytes_max { Ok(kept) } else { Err(ReadError::TooLarge) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn oversized_body_is_drained_and_discarded() {
        let body = |sizes: &[usize]| {
            let pieces: Vec<Result<Bytes, std::io::Error>> =
                sizes.iter().map(|size| Ok(Bytes::from(vec![b'a'; *size]))).collect();
            Body::from_stream(futures::stream::iter(pieces))
        };
        for (sizes, expected) in [
            (&[][..], Ok(Vec::new())),
            (&[4, 6], Ok(vec![b'a'; 10])),
            (&[4, 7], Err(ReadError::TooLarge)),
            (&[11], Err(ReadError::TooLarge)),
            (&[4, 7, 9], Err(ReadError::TooLarge)),
            (&[4, 7, 90, 4_000_000], Err(ReadError::TooLarge)),
        ] {
            assert_eq!(read(body(sizes), 10, 100).await, expected, "{sizes:?}");
        }
        let broken = futures::stream::iter([
            Ok(Bytes::from_static(b"a=")),
            Err(std::io::Error::other("reset")),
        ]);
        assert_eq!(read(Body::from_stream(broken), 10, 100).await, Err(ReadError::Broken));
    }
}
