//! In-process gRPC calls with the identity of the request's connection.

use std::{fmt::Display, sync::Arc};

use axum::{body::Body, extract::Request, response::Response};
use bytes::Bytes;
use futures::{Stream, stream};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header, request::Parts};
use http_body_util::BodyExt as _;
use prost_reflect::{DynamicMessage, MessageDescriptor};
use rookery_base::cpu;
use rookery_edge::{
    convert,
    http_api::{Encoder, Translated},
    json,
    pipeline::Pipeline,
    second_factor::SESSION_HEADER,
};
use tonic::{Code, Status};

use crate::{limits, problem::Problem, routes::Route};

/// The flag for compression and the length, which precede each gRPC message.
const PREFIX_BYTES: usize = 5;
/// The only headers that reach the call. Cookies do not, so a browser never sends a session by itself.
const FORWARDED: [&str; 2] = [SESSION_HEADER, "traceparent"];

/// The RPC of a route, called for one request.
#[derive(Clone, Copy)]
pub(crate) struct Call<'a> {
    pub contract: &'a Arc<Pipeline>,
    pub head: &'a Parts,
    pub route: &'static Route,
}

/// The beginning of a call's response. The HTTP response takes over its headers and extensions.
pub(crate) struct Reply(Response<()>);

/// The messages of a call's response.
pub(crate) struct Messages(Body);

impl Call<'_> {
    /// Returns the call for a route. Its message consists of the body, if the route has one, and of `fields`.
    pub(crate) fn request(self, fields: Vec<u8>, body: &mut Body) -> Result<Request, Problem> {
        let route = self.route;
        if route.bodies().is_empty() {
            return Ok(self.with_message(&fields));
        }
        let field = body_field(route, &self.head.headers)?;
        let encoder: Encoder = Arc::new(move |content: &[u8]| -> Result<Vec<u8>, Status> {
            let mut message = Vec::new();
            if field.is_empty() {
                message = json::read_message(&route.input, content, route.style())?;
                message.extend_from_slice(&fields);
            } else {
                message.extend_from_slice(&fields);
                json::append_field(&mut message, &route.input, field, content)?;
            }
            Ok(message)
        });
        let mut request = self.with_body(std::mem::take(body));
        request.extensions_mut().insert(encoder);
        Ok(request)
    }

    /// Returns the call with one encoded message.
    pub(crate) fn with_message(self, message: &[u8]) -> Request {
        self.with_body(Body::from(framed(message)))
    }

    pub(crate) fn with_body(self, body: Body) -> Request {
        let mut request = Request::new(body);
        *request.method_mut() = Method::POST;
        *request.uri_mut() = self.route.uri.clone();
        *request.extensions_mut() = self.head.extensions.clone();
        request.extensions_mut().insert(Translated);
        let headers = request.headers_mut();
        headers
            .insert(header::CONTENT_TYPE, const { HeaderValue::from_static("application/grpc") });
        for name in FORWARDED {
            if let Some(value) = self.head.headers.get(name) {
                headers.insert(HeaderName::from_static(name), value.clone());
            }
        }
        request
    }

    /// Makes the call, and returns before its first message.
    pub(crate) async fn open(self, request: Request) -> Result<(Reply, Messages), Status> {
        let (head, body) = self.contract.clone().answer(request).await.into_parts();
        if let Some(status) = Status::from_header_map(&head.headers) {
            return Err(status);
        }
        Ok((Reply(Response::from_parts(head, ())), Messages(body)))
    }

    /// Makes the call, and returns its last message.
    pub(crate) async fn finish(self, request: Request) -> Result<(Reply, Bytes), Status> {
        let (reply, mut messages) = self.open(request).await?;
        let mut last = Bytes::new();
        while let Some(message) = messages.next().await? {
            last = message;
        }
        Ok((reply, last))
    }
}

/// Returns the field that the body fills, which depends on its media type.
fn body_field(route: &Route, headers: &HeaderMap) -> Result<&'static str, Problem> {
    let given =
        headers.get(header::CONTENT_TYPE).and_then(|it| it.to_str().ok()?.split(';').next());
    let given = given.unwrap_or_default().trim();
    if let Some(&(_, field)) = route.bodies().iter().find(|(it, _)| it.eq_ignore_ascii_case(given))
    {
        return require_plain_body(headers).map(|()| field);
    }
    let accepted: Vec<&str> = route.bodies().iter().map(|(it, _)| *it).collect();
    let why = format!("must be {}", accepted.join(" or "));
    Err(Problem::invalid(StatusCode::UNSUPPORTED_MEDIA_TYPE, "Content-Type", &why))
}

/// Refuses a partial or compressed body, which would otherwise be parsed or stored as it is.
pub(crate) fn require_plain_body(headers: &HeaderMap) -> Result<(), Problem> {
    if headers.contains_key(header::CONTENT_RANGE) {
        let why = "is not supported. Send the whole body";
        return Err(Problem::invalid(StatusCode::BAD_REQUEST, "Content-Range", why));
    }
    if headers.get(header::CONTENT_ENCODING).is_none_or(|it| it == "identity") {
        return Ok(());
    }
    let why = "is not supported. Send the body without compression";
    Err(Problem::invalid(StatusCode::UNSUPPORTED_MEDIA_TYPE, "Content-Encoding", why))
}

impl Reply {
    /// Returns the HTTP response.
    pub(crate) fn respond(
        self,
        status: StatusCode,
        media_type: &'static str,
        body: Body,
    ) -> Response {
        let mut response = self.0.map(|()| body);
        *response.status_mut() = status;
        *response.version_mut() = http::Version::default();
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
        response
    }

    /// Returns the response for a client that already has the current version.
    pub(crate) fn not_modified(self) -> Response {
        let mut response = self.respond(StatusCode::NOT_MODIFIED, "", Body::empty());
        response.headers_mut().remove(header::CONTENT_TYPE);
        response
    }

    pub(crate) fn headers(&mut self) -> &mut HeaderMap {
        self.0.headers_mut()
    }
}

impl Messages {
    /// Returns the next message, or `None` if the call has succeeded. Within the process, each frame is one message.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        let frame = self.0.frame().await.ok_or_else(|| unreadable("it has no status"))?;
        let trailers = match frame.map_err(unreadable)?.into_data() {
            Ok(data) => return unframed(&data).map(Some),
            Err(frame) => frame.into_trailers().unwrap_or_default(),
        };
        match Status::from_header_map(&trailers) {
            Some(status) if status.code() == Code::Ok => Ok(None),
            Some(status) => Err(status),
            None => Err(unreadable("it has no status")),
        }
    }

    /// Returns the remaining messages. An error ends the stream.
    pub(crate) fn into_stream(self) -> impl Stream<Item = Result<Bytes, Status>> + Send + 'static {
        stream::try_unfold(self, |mut messages: Self| async move {
            let message = messages.next().await?;
            Ok::<_, Status>(message.map(|message| (message, messages)))
        })
    }
}

/// Adds the prefix to a message. The pipeline refuses messages long before their length overflows.
pub(crate) fn framed(message: &[u8]) -> Vec<u8> {
    let length = u32::try_from(message.len()).unwrap_or(u32::MAX).to_be_bytes();
    [[0].as_slice(), length.as_slice(), message].concat()
}

fn unframed(frame: &Bytes) -> Result<Bytes, Status> {
    match frame.split_first_chunk::<PREFIX_BYTES>() {
        Some((&[0, a, b, c, d], message))
            if u32::from_be_bytes([a, b, c, d]) as usize == message.len() =>
        {
            Ok(frame.slice(PREFIX_BYTES..))
        }
        Some(_) | None => Err(unreadable("a frame is not one message")),
    }
}

/// Decodes a message that is converted to JSON before the next wait.
pub(crate) async fn decode(
    kind: MessageDescriptor,
    message: Bytes,
) -> Result<DynamicMessage, Status> {
    if message.len() > limits::LIGHT_JSON_BYTES_MAX {
        cpu::heavy_step().await;
    }
    DynamicMessage::decode(kind, message).map_err(unreadable)
}

/// Returns the translation of a stream's message. It keeps the message, which counts as unread until it is dropped.
pub(crate) fn translation(bytes: Vec<u8>, message: Bytes) -> Bytes {
    struct Translation {
        bytes: Vec<u8>,
        _message: Bytes,
    }
    impl AsRef<[u8]> for Translation {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }
    Bytes::from_owner(Translation { bytes, _message: message })
}

pub(crate) fn unreadable(cause: impl Display) -> Status {
    convert::internal("Could not read the response to a call of the HTTP API", cause)
}
