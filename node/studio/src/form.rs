//! File upload forms (multipart/form-data, RFC 7578) and their limits. The whole body is read first
//! ([`form_body::whole`]), so that an oversized form gets an error page. The body is then parsed part by part.

use std::collections::BTreeMap;

use axum::{
    body::Body,
    extract::{
        FromRequest, Multipart, Request,
        multipart::{Field, MultipartError},
    },
    http::StatusCode,
    response::{IntoResponse, Response},
};
use zeroize::Zeroizing;

use super::{answer, contract::Contract, form_body};
use crate::limits;

/// Maximum number of form fields.
const FIELDS_MAX: usize = 1000;

/// A form with at most one file per field.
#[derive(Default)]
pub(crate) struct WithFiles {
    /// Text fields.
    pub fields: BTreeMap<String, String>,
    /// The contents of the uploaded files, which may include private keys.
    pub files: BTreeMap<String, Zeroizing<Vec<u8>>>,
}

impl WithFiles {
    /// Removes a text field and returns it; empty if it is missing.
    pub(crate) fn take(&mut self, field: &str) -> String {
        self.fields.remove(field).unwrap_or_default()
    }
}

impl FromRequest<Contract> for WithFiles {
    type Rejection = Response;

    async fn from_request(request: Request, contract: &Contract) -> Result<Self, Response> {
        let (head, body) = request.into_parts();
        let content = match form_body::whole(body).await {
            Ok(content) => content,
            Err(form_body::ReadError::TooLarge) => return Err(ParseError::Large.into_response()),
            Err(form_body::ReadError::Broken) => return Err(ParseError::Cut.into_response()),
        };
        let request = Request::from_parts(head, Body::from(content));
        let parts = Multipart::from_request(request, contract).await;
        let mut parts = parts.map_err(|_| ParseError::NoForm.into_response())?;
        let mut form = Self::default();
        while let Some(part) = parts.next_field().await.map_err(|error| broken(&error))? {
            form.add(part).await?;
        }
        Ok(form)
    }
}

impl WithFiles {
    async fn add(&mut self, part: Field<'_>) -> Result<(), Response> {
        if self.fields.len() + self.files.len() >= FIELDS_MAX {
            return Err(ParseError::Fields.into_response());
        }
        let name = part.name().unwrap_or_default().to_owned();
        let is_file = part.file_name().is_some();
        let content = part.bytes().await.map_err(|error| broken(&error))?;
        let content = Zeroizing::new(content.to_vec());
        if content.len() > limits::UPLOAD_BYTES_MAX {
            return Err(ParseError::Large.into_response());
        }
        if is_file {
            if !content.is_empty() {
                self.files.insert(name, content);
            }
            return Ok(());
        }
        let text = std::str::from_utf8(&content).map_err(|_| ParseError::Text.into_response())?;
        self.fields.insert(name, text.to_owned());
        Ok(())
    }
}

/// An error reading a form.
#[derive(Debug, Clone, Copy)]
enum ParseError {
    NoForm,
    Cut,
    Fields,
    Large,
    Text,
}

fn broken(error: &MultipartError) -> Response {
    match error.status() {
        StatusCode::PAYLOAD_TOO_LARGE => ParseError::Large.into_response(),
        _ => ParseError::Cut.into_response(),
    }
}

impl IntoResponse for ParseError {
    fn into_response(self) -> Response {
        const { assert!(FIELDS_MAX == 1000, "update the message") };
        let (status, why) = match self {
            Self::NoForm => {
                (StatusCode::UNSUPPORTED_MEDIA_TYPE, "The request is not a multipart form.")
            }
            Self::Cut => (StatusCode::BAD_REQUEST, "The form data is incomplete or malformed."),
            Self::Fields => {
                (StatusCode::BAD_REQUEST, "This form has too many fields (maximum 1,000).")
            }
            Self::Large => (StatusCode::PAYLOAD_TOO_LARGE, "The file is too large."),
            Self::Text => (StatusCode::BAD_REQUEST, "A form field is not valid UTF-8."),
        };
        answer::plain_refusal(status, why)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    };

    use axum::{Router, body::Bytes, http::header};

    use super::*;

    /// Sends a form of this size in 1 MiB chunks. Returns the result and the number of chunks read.
    async fn sent(mebibytes: usize) -> (Result<WithFiles, StatusCode>, usize) {
        const HEAD: &str =
            "--b\r\ncontent-disposition: form-data; name=\"a\"; filename=\"a\"\r\n\r\n";
        let read = Arc::new(AtomicUsize::new(0));
        let counts = read.clone();
        let pieces = (0..mebibytes).map(move |_| {
            counts.fetch_add(1, Ordering::Relaxed);
            Ok::<_, std::io::Error>(Bytes::from(vec![b'x'; 1 << 20]))
        });
        let pieces = std::iter::once(Ok(Bytes::from_static(HEAD.as_bytes())))
            .chain(pieces)
            .chain([Ok(Bytes::from_static(b"\r\n--b--\r\n"))]);
        let request = Request::post("/")
            .header(header::CONTENT_TYPE, "multipart/form-data; boundary=b")
            .body(Body::from_stream(futures::stream::iter(pieces)))
            .unwrap();
        let form = WithFiles::from_request(request, &Contract::new(Router::new())).await;
        (form.map_err(|refused| refused.status()), read.load(Ordering::Relaxed))
    }

    #[tokio::test]
    async fn oversized_form_is_drained_before_the_response() {
        let bound = limits::STUDIO_FORM_BYTES_MAX >> 20;
        for mebibytes in [bound, bound + 5, 2 * bound] {
            let (answer, read) = sent(mebibytes).await;
            assert_eq!(answer.err(), Some(StatusCode::PAYLOAD_TOO_LARGE), "{mebibytes}");
            assert_eq!(read, mebibytes, "a browser is still sending the rest");
        }
        // A form far over the limit is not fully drained.
        let (answer, read) = sent(limits::STUDIO_FORM_BYTES_DRAINED >> 19).await;
        assert_eq!(answer.err(), Some(StatusCode::PAYLOAD_TOO_LARGE));
        assert!(read <= (limits::STUDIO_FORM_BYTES_DRAINED >> 20) + 1, "{read}");
        let (form, _) = sent(0).await;
        assert!(form.unwrap().files.is_empty(), "an empty file counts as no file");
    }
}
