//! The edge's side of the HTTP API, which translates requests to calls of a pipeline (ADR 68).
//!
//! The call passes all checks. Two of them apply to the HTTP bodies instead of the gRPC messages, because those are what
//! the client can make large or slow:
//!
//! 1. Admission reads the request body, and only then lets an [`Encoder`] parse it.
//! 2. The response counts as unread until the client has read its translation.

use std::sync::Arc;

use axum::{
    body::{Body, HttpBody as _},
    extract::Request,
    response::Response,
};
use futures::future::BoxFuture;
use http::{HeaderValue, Method, header};
use tokio::time::Instant;
use tonic::Status;

use crate::{
    call::Reauthorizes,
    connections::Connection,
    limits, request_body,
    unread::{MeteredBody, ReservedBody},
};

/// The beginning of all paths of the API.
pub(crate) const PREFIX: &str = "/v1/";

/// The function that answers the requests of the API.
pub type Api = Arc<dyn Fn(Request) -> BoxFuture<'static, Response> + Send + Sync>;

/// A request extension for calls whose response is translated. The translation must keep the extensions of the response,
/// and each message of a stream, because they hold the reservations for unread responses.
#[derive(Debug, Clone, Copy)]
pub struct Translated;

/// A request extension for calls whose body is that of an HTTP request. It converts the body to the message.
pub type Encoder = Arc<dyn Fn(&[u8]) -> Result<Vec<u8>, Status> + Send + Sync>;

/// Receives and discards a request body that no call has read, so that its stream or connection stays usable.
pub fn discard(body: Body) {
    request_body::discard(body);
}

/// Passes a request to the API, and limits the time and memory of its response.
pub(crate) fn answer(api: &Api, request: Request) -> BoxFuture<'static, Response> {
    let is_head = request.method() == Method::HEAD;
    let unread = request.extensions().get::<Arc<Connection>>().map(|it| it.unread.clone());
    let response = (**api)(request);
    Box::pin(async move {
        let mut response = response.await;
        if is_head {
            if let Some(bytes @ 1..) = response.body().size_hint().exact() {
                response.headers_mut().insert(header::CONTENT_LENGTH, HeaderValue::from(bytes));
            }
            return response.map(|_| Body::empty());
        }
        let Some(unread) = unread else { return response };
        // Only database streams have this extension. Their messages hold their own reservations.
        if response.extensions().get::<Reauthorizes>().is_some() {
            let body = std::mem::take(response.body_mut());
            response.extensions_mut().insert(ReservedBody::new(body));
        }
        MeteredBody::response(response, unread, Instant::now() + limits::DEADLINE_DEFAULT, false)
    })
}
