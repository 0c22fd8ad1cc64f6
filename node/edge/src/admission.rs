//! Checks the caller of an RPC before its message is read, and limits the size of the message.
//!
//! 1. The per-certificate rate limit ([`allowance`](super::allowance)).
//! 2. Authorization against the RPC's rule. Server operations are fully authorized here. For database operations, the
//!    handler checks access, because the database name is in the message.
//! 3. The message size limit, which depends on the caller and the RPC.
//!
//! **Invariant:** this layer can refuse a call but never permits one. The handler authorizes each call again after the
//! message has arrived, with the current registry.
//!
//! **Invariant:** each denial is counted and recorded once, either here or by the handler.

use std::sync::Arc;

use axum::{
    body::{Body, HttpBody as _},
    extract::{Request, State},
    middleware::Next,
    response::{IntoResponse as _, Response},
};
use http::{Extensions, Method, StatusCode};
use http_body_util::Limited;
use rookery_authz::{Clearance, Denied, Registration, RpcRule};
use tonic::Status;

use crate::{
    Edge, Pages,
    allowance::Limit,
    decision::{CallContext, RequestExtensions, arrived},
    grpc::Endpoint,
    http_api::Encoder,
    limits,
    request_body::{self, Bounds, ReadError, StreamBody},
    request_streams::AdmittedBody,
    rpcs::{Gate, Rpc},
};

/// The header that specifies the message's compression algorithm.
const ENCODING: &str = "grpc-encoding";
/// The header that lists the algorithms with which the response may be compressed.
const ACCEPT_ENCODING: &str = "grpc-accept-encoding";

impl Edge {
    /// Checks the caller, reads the message, and passes the call to its service.
    pub(super) async fn admit(
        &self,
        rpc: &Rpc,
        request: Request,
        next: &Endpoint,
    ) -> Result<Response, Status> {
        let arrived = arrived(request.extensions())?;
        let connection = arrived.connection.clone();
        let bytes_max = match self.message_bytes_max(arrived, request.extensions(), rpc).await {
            Ok(Some(bytes_max)) => bytes_max,
            Ok(None) => {
                let bounded = |body| Body::new(Limited::new(body, limits::CLIENT_STREAM_BYTES_MAX));
                return Ok(next.call(request.map(bounded)).await);
            }
            Err(refused) => {
                request_body::discard(request.into_body());
                return Err(refused);
            }
        };
        let (mut parts, body) = request.into_parts();
        let gzip = match parts.headers.get(ENCODING).map(|it| it.as_bytes()) {
            None | Some(b"identity") => false,
            Some(b"gzip") => true,
            // Tonic refuses the call and lists the supported encodings in its response.
            Some(_) => return Ok(next.call(Request::from_parts(parts, Body::empty())).await),
        };
        if !gzip {
            // Many clients always accept gzip, and compressing a small response costs more than the rest of the call.
            parts.headers.remove(ACCEPT_ENCODING);
        }
        let bounds = Bounds { bytes_max, shape: rpc.shape, gzip };
        if matches!(rpc.gate, Gate::Duplex(_)) {
            parts.extensions.insert(AdmittedBody::new(StreamBody::new(body, bounds)));
            return Ok(next.call(Request::from_parts(parts, Body::empty())).await);
        }
        let mut memory = self.budget.request(&connection.allowance);
        let message = match parts.extensions.remove::<Encoder>() {
            // Boxed to keep the futures of ordinary calls small.
            Some(encoder) => {
                Box::pin(request_body::encode(body, bytes_max, encoder, &mut memory)).await
            }
            None => request_body::read(body, bounds, &mut memory).await,
        };
        let message = message.map_err(|why| self.over(why))?;
        if memory.bytes() > limits::LIGHT_MESSAGE_BYTES_MAX {
            rookery_base::cpu::heavy_call().await;
        }
        if gzip {
            parts.headers.remove(ENCODING);
        }
        let response = next.call(Request::from_parts(parts, Body::new(message))).await;
        drop(memory); // Release the reservation only now, because the handler held the message.
        Ok(response)
    }

    /// Returns the maximum message size for this caller and RPC; `None` if the stream is limited as a whole.
    async fn message_bytes_max(
        &self,
        arrived: RequestExtensions,
        extensions: &Extensions,
        rpc: &Rpc,
    ) -> Result<Option<usize>, Status> {
        let within_rate = self.budget.call(&arrived.connection.allowance);
        within_rate.map_err(|why| self.over(why.into()))?;
        match rpc.gate {
            Gate::Rule(rule) | Gate::Duplex(rule) => {
                self.judge(arrived, extensions, rule, rpc).await.map(Some)
            }
            Gate::Open => Ok(Some(limits::STRANGER_REQUEST_BYTES_MAX)),
            Gate::Stream => Ok(None),
        }
    }

    pub(super) fn over(&self, why: ReadError) -> Status {
        match why {
            ReadError::Refused(status) => status,
            ReadError::Exceeded(exceeded) => {
                self.metrics.limited(exceeded.limit);
                exceeded.into()
            }
        }
    }

    /// Refuses callers who are not allowed to call this RPC, whatever the message contains. Otherwise returns the
    /// maximum message size in bytes.
    ///
    /// A call can be admitted with the local registry, even if it is stale. Refusing a call requires a fresh registry,
    /// because the certificate may have just been registered. Callers without a certificate are refused immediately.
    async fn judge(
        &self,
        arrived: RequestExtensions,
        extensions: &Extensions,
        rule: RpcRule,
        rpc: &Rpc,
    ) -> Result<usize, Status> {
        let RequestExtensions { connection, deadline, session } = arrived;
        let (at, registry) = (self.clock.wall(), self.consensus.local.registry());
        let anonymous = connection.certificate.is_none();
        let context = CallContext { deadline, at, registry, connection, well_known: None, session };
        let denied = match decide(&context, rule) {
            Ok(()) => return Ok(bytes_max(context.registration(), rule, rpc)),
            Err(denied) => denied,
        };
        if anonymous && self.consensus.local.state() == rookery_consensus::State::Member {
            return Err(self.denied(&denied, &context, ""));
        }
        let context = self.context(extensions).await?;
        match decide(&context, rule) {
            Ok(()) => Ok(bytes_max(context.registration(), rule, rpc)),
            Err(denied) => {
                self.note_use(&context, Some(&denied), denied.operation);
                Err(self.denied(&denied, &context, ""))
            }
        }
    }
}

fn decide(context: &CallContext, rule: RpcRule) -> Result<(), Denied> {
    let (caller, at, revision) = (context.caller(), context.at, context.registry.revision);
    match rule {
        RpcRule::Server(operation) => {
            rookery_authz::decide_server(caller, operation, at, revision).map(drop)
        }
        RpcRule::Database(operation) => {
            rookery_authz::decide_any_database(caller, operation, at, revision)
        }
        RpcRule::AdminSocket => Ok(()), // Not served on this listener.
    }
}

/// Returns the maximum request size for a caller. Only callers with write access to a database may send documents.
fn bytes_max(caller: Option<&Registration>, rule: RpcRule, rpc: &Rpc) -> usize {
    let Some(caller) = caller else { return limits::STRANGER_REQUEST_BYTES_MAX };
    match rule {
        RpcRule::Database(operation) if !caller.clearance.covers(Clearance::Operator) => {
            let required = operation.required();
            if caller.grants.values().any(|access| *access >= required) {
                rpc.request_bytes_max
            } else {
                rpc.request_bytes_max.min(limits::REQUEST_BYTES_MAX)
            }
        }
        RpcRule::Database(_) | RpcRule::Server(_) | RpcRule::AdminSocket => rpc.request_bytes_max,
    }
}

/// Middleware for Studio pages. Makes them heavy work, and limits the number of large forms that are read concurrently.
pub async fn admit_form(
    State((edge, pages)): State<(Arc<Edge>, Pages)>,
    request: Request,
    next: Next,
) -> Response {
    rookery_base::cpu::heavy_call().await;
    let reads_nothing = matches!(*request.method(), Method::GET | Method::HEAD);
    let is_streamed = (pages.is_upload)(&request);
    if reads_nothing || is_streamed || form_bytes(request.body()) <= limits::REQUEST_BYTES_MAX {
        return next.run(request).await;
    }
    let caller = edge.identify_extensions(request.extensions()).await;
    if !caller.is_ok_and(|context| context.registration().is_some()) {
        let why = "Only callers with a registered certificate may send a form of this size.\n";
        return (StatusCode::PAYLOAD_TOO_LARGE, why).into_response();
    }
    let Some(_place) = edge.budget.form().await else {
        edge.metrics.limited(Limit::Memory);
        let why =
            "This node is processing too many large forms. Submit the form again in a moment.\n";
        return (StatusCode::SERVICE_UNAVAILABLE, why).into_response();
    };
    next.run(request).await
}

/// Returns the form size declared in the headers, or the maximum size if they declare no size.
fn form_bytes(form: &Body) -> usize {
    let most = form.size_hint().upper().and_then(|bytes| usize::try_from(bytes).ok());
    most.unwrap_or(limits::STUDIO_FORM_BYTES_MAX)
}
