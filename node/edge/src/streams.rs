//! Server streams. Each message is authorized like a separate call.
//!
//! A caller can lose its permissions while a stream is open. Three rules limit what the stream can still send:
//!
//! 1. Before each message is sent, the operation is authorized again, with a fresh registry and the leader's clock
//!    ([`judged`], [`Edge::still_permitted`]). A node that was disconnected or suspended therefore sends nothing until
//!    its registry is fresh, and an expired certificate receives no further messages.
//! 2. An idle stream ends as soon as its certificate loses permissions or expires (`connections`, `call`).
//! 3. Every stream ends after [`limits::STREAM_LIFE_MAX`].
//!
//! Rule 1 does not apply to the health service. It reports to all callers whether the node is serving, and must do so
//! even if the registry is not fresh.

use std::sync::Arc;

use axum::body::Bytes;
use futures::stream;
use http::{Extensions, HeaderMap};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use rookery_authz::ServerOperation;
use tokio::time::Instant;
use tonic::{Status, body::Body};

use crate::{Edge, call::Deadline, limits};

impl Edge {
    /// Authorizes the next message of a stream. `extensions` are those of the request that opened the stream.
    ///
    /// # Errors
    /// If the caller can no longer be authorized, returns the status with which to close the stream.
    pub async fn still_permitted(
        &self,
        extensions: &Extensions,
        operation: ServerOperation,
    ) -> Result<(), Status> {
        let mut extensions = extensions.clone();
        extensions.insert(Deadline(Instant::now() + limits::FRESHNESS_WAIT));
        self.decide_extensions(&extensions, operation).await.map(drop)
    }
}

struct AuthorizedBody {
    edge: Arc<Edge>,
    extensions: Extensions,
    operation: ServerOperation,
    body: Body,
}

impl AuthorizedBody {
    /// Returns the next frame and the remaining stream. Data is returned only if the caller is still authorized.
    async fn next(mut self) -> Option<(Result<Frame<Bytes>, Status>, Option<Self>)> {
        let frame = match self.body.frame().await? {
            Ok(frame) => frame,
            Err(error) => return Some((Err(error), None)),
        };
        if !frame.is_data() {
            return Some((Ok(frame), Some(self)));
        }
        match self.edge.still_permitted(&self.extensions, self.operation).await {
            Ok(()) => Some((Ok(frame), Some(self))),
            Err(status) => Some((Ok(trailers(&status)), None)),
        }
    }
}

/// Returns the trailers that end a gRPC response with this status.
pub(super) fn trailers(status: &Status) -> Frame<Bytes> {
    let mut headers = HeaderMap::new();
    if status.add_header(&mut headers).is_err() {
        // The message is not a valid header value, so only the code is sent.
        headers.insert("grpc-status", http::HeaderValue::from(i32::from(status.code())));
    }
    Frame::trailers(headers)
}

/// Returns a body that authorizes the caller again before each message.
pub(crate) fn judged(
    edge: Arc<Edge>,
    extensions: Extensions,
    operation: ServerOperation,
    body: Body,
) -> Body {
    let judged = AuthorizedBody { edge, extensions, operation, body };
    Body::new(StreamBody::new(stream::unfold(Some(judged), |judged| async move {
        match judged {
            Some(judged) => judged.next().await,
            None => None,
        }
    })))
}
