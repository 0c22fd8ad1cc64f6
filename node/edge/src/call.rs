//! The outermost layer of every request: deadline, metrics, and uniform errors.
//!
//! All errors from this server have `google.rpc` details. Errors without details come from tonic, when it cannot decode
//! a message. Their codes are INTERNAL or OUT_OF_RANGE, and their messages contain protobuf field names. This layer
//! replaces them with INVALID_ARGUMENT or RESOURCE_EXHAUSTED and a client-facing message.

use std::{
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use axum::{
    body::{Body, Bytes, HttpBody},
    extract::Request,
    response::{IntoResponse as _, Response},
};
use futures::{FutureExt as _, future::BoxFuture};
use http::{HeaderMap, HeaderValue, StatusCode, header};
use hyper::body::{Frame, SizeHint};
use rookery_base::upload::UploadState;
use rookery_proto::Reason;
use tokio::time::{Instant, error::Elapsed, sleep, timeout_at};
use tonic::{Code, Status};

use crate::{
    connections::{CloseReason, Connection, Ending, OpenCall},
    convert,
    history::CalledDatabase,
    http_api::Translated,
    limits,
    metrics::Metrics,
    rpcs::{Kind, Label},
    second_factor,
    unread::{MeteredBody, NotResumable, ReservedBody},
};

const EXPORT_RPC: &str = "rookery.exchange.v1.ExchangeService/ExportDatabase";

/// The call deadline, attached to every request as an extension.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Deadline(pub Instant);

/// Digest of the session token, attached as an extension to requests with a well-formed token. The token itself is
/// removed from the request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct SessionDigest(pub [u8; 32]);

/// A response extension for streams that reauthorize the caller on every message and every registry change. After a
/// revocation, such a stream has a grace period to end with the error that a new call would get.
#[derive(Clone, Copy)]
pub(super) struct Reauthorizes;

/// Runs `next` within the deadline of the request, and counts and completes its response.
pub(crate) async fn call<F: Future<Output = Response>>(
    metrics: &Metrics,
    label: Label,
    is_upload: bool,
    mut request: Request,
    next: impl FnOnce(Request) -> F,
) -> Response {
    let began = Instant::now();
    let deadline = began + time_allowed(request.headers());
    let is_grpc = is_grpc(request.headers());
    let open_call = request.extensions().get::<Arc<Connection>>().map(Connection::open_call);
    let is_translated = request.extensions_mut().remove::<Translated>().is_some();
    request.extensions_mut().insert(Deadline(deadline));
    let recorder = match is_grpc && label.kind == Kind::Rpc {
        true => metrics.traffic.begin(label.name, &mut request, began.into_std()),
        false => None,
    };
    let database = (label.kind == Kind::Rpc).then(CalledDatabase::default);
    if let Some(database) = &database {
        request.extensions_mut().insert(database.clone());
    }
    let span = metrics.spans.begin(label, request.headers());
    let token = request.headers_mut().remove(second_factor::SESSION_HEADER);
    let digest = token.and_then(|token| second_factor::token_digest(token.to_str().ok()?));
    if let Some(digest) = digest {
        request.extensions_mut().insert(SessionDigest(digest));
    }

    let upload = is_upload.then(UploadState::default);
    if let Some(upload) = &upload {
        request.extensions_mut().insert(upload.clone());
    }
    let end = deadline + limits::DEADLINE_SLACK;
    let outcome = run_until(end, upload.as_ref(), pin!(next(request))).await;
    let mut response = match outcome {
        Ok(response) if is_grpc => own_status(response),
        Ok(response) => response,
        Err(_elapsed) if is_grpc => convert::deadline_exceeded().into_http(),
        Err(_elapsed) => (StatusCode::GATEWAY_TIMEOUT, "The request timed out.\n").into_response(),
    };
    let code = code(&response, is_grpc);
    let took = began.elapsed();
    metrics.answered(label, code, took);
    if let Some(id) = database.and_then(|database| database.get()) {
        metrics.databases.note(id, code, took);
    }
    if let Some(span) = span {
        span.end(began.into_std(), code);
    }
    add_security_headers(response.headers_mut());
    if label.name == EXPORT_RPC {
        response.extensions_mut().insert(NotResumable);
    }
    if let Some(open_call) = open_call
        && !response.body().is_end_stream()
    {
        let metered = if is_translated {
            ReservedBody::restore(response)
        } else {
            let unread = open_call.connection().unread.clone();
            MeteredBody::response(response, unread, deadline, is_grpc)
        };
        response = bounded(metered, open_call, is_grpc, limits::STREAM_LIFE_MAX);
    }
    match recorder {
        Some(recorder) => recorder.follow(response),
        None => response,
    }
}

/// Runs a handler until `end`. A Studio upload that has started by then may take as long as a stream.
async fn run_until<F: Future>(
    end: Instant,
    upload: Option<&UploadState>,
    mut handler: Pin<&mut F>,
) -> Result<F::Output, Elapsed> {
    match timeout_at(end, handler.as_mut()).await {
        Err(_) if upload.is_some_and(UploadState::has_started) => {}
        outcome => return outcome,
    }
    timeout_at(end + limits::STREAM_LIFE_MAX, handler).await
}

/// Returns whether a request is a gRPC call.
pub fn is_grpc(headers: &HeaderMap) -> bool {
    headers
        .get(header::CONTENT_TYPE)
        .and_then(|kind| kind.as_bytes().strip_prefix(b"application/grpc"))
        .is_some_and(|rest| matches!(rest.first(), None | Some(b'+' | b';')))
}

/// Returns the client's `grpc-timeout`, capped at the server's maximum. Returns the default if the header is missing or
/// malformed.
fn time_allowed(headers: &HeaderMap) -> Duration {
    headers
        .get("grpc-timeout")
        .and_then(|value| timeout_value(value.as_bytes()))
        .map_or(limits::DEADLINE_DEFAULT, |requested| requested.min(limits::DEADLINE_MAX))
}

/// Parses one to eight digits and a unit (gRPC over HTTP/2, "Timeout").
fn timeout_value(value: &[u8]) -> Option<Duration> {
    let (unit, digits) = value.split_last()?;
    if digits.is_empty() || digits.len() > 8 || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let count = digits.iter().fold(0_u64, |sum, digit| sum * 10 + u64::from(digit - b'0'));
    Some(match unit {
        b'H' => Duration::from_secs(count * 3600),
        b'M' => Duration::from_secs(count * 60),
        b'S' => Duration::from_secs(count),
        b'm' => Duration::from_millis(count),
        b'u' => Duration::from_micros(count),
        b'n' => Duration::from_nanos(count),
        _ => return None,
    })
}

/// Replaces tonic codec errors with this server's own errors.
fn own_status(response: Response) -> Response {
    let Some(status) = Status::from_header_map(response.headers()) else { return response };
    if !status.details().is_empty() {
        return response;
    }
    let actual = match status.code() {
        Code::Internal => convert::malformed(),
        Code::OutOfRange | Code::ResourceExhausted => convert::too_large(limits::MESSAGE_BYTES_MAX),
        Code::Ok
        | Code::Cancelled
        | Code::Unknown
        | Code::InvalidArgument
        | Code::DeadlineExceeded
        | Code::NotFound
        | Code::AlreadyExists
        | Code::PermissionDenied
        | Code::FailedPrecondition
        | Code::Aborted
        | Code::Unimplemented
        | Code::Unavailable
        | Code::DataLoss
        | Code::Unauthenticated => return response,
    };
    actual.into_http()
}

/// Returns the gRPC code of a response. For pages: OK, or the closest match to the HTTP status.
fn code(response: &Response, is_grpc: bool) -> Code {
    if is_grpc {
        return Status::from_header_map(response.headers())
            .map_or(Code::Ok, |status| status.code());
    }
    match response.status().as_u16() {
        200..400 => Code::Ok,
        404 => Code::NotFound,
        400..500 => Code::InvalidArgument,
        _ => Code::Internal,
    }
}

/// Adds the headers that protect browsers. gRPC responses need none, because calls from pages are refused in plain text.
fn add_security_headers(headers: &mut HeaderMap) {
    if is_grpc(headers) {
        return;
    }
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    // Only Studio assets may be cached. Their handler sets its own Cache-Control header.
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    headers.insert(header::X_FRAME_OPTIONS, HeaderValue::from_static("DENY"));
    // Studio pages set a different policy, because `no-referrer` makes browsers submit forms with `Origin: null`.
    headers.entry(header::REFERRER_POLICY).or_insert(HeaderValue::from_static("no-referrer"));
    headers.entry(header::CONTENT_SECURITY_POLICY).or_insert(HeaderValue::from_static(
        "default-src 'none'; frame-ancestors 'none'; base-uri 'none'; form-action 'none'",
    ));
}

/// Ends a stream when the client certificate loses permissions or expires, or when the stream reaches its maximum
/// lifetime. Data that is ready is still sent: the stream is terminated only while it is waiting for more data.
fn bounded(response: Response, call: OpenCall, is_grpc: bool, life: Duration) -> Response {
    let reauthorizes = response.extensions().get::<Reauthorizes>().is_some();
    let life_end = Instant::now() + life;
    response.map(|body| {
        Body::new(BoundedBody {
            body,
            call,
            reauthorizes,
            life_end,
            end: None,
            is_grpc,
            ended: false,
        })
    })
}

/// Waits until a stream must end, and returns the reason.
async fn wait_for_end(ending: Arc<Ending>, reauthorizes: bool, life_end: Instant) -> StreamEnd {
    let cut = async {
        ending.token().cancelled().await;
        if reauthorizes && ending.reason() == Some(CloseReason::RightsLost) {
            sleep(limits::REVOKED_STREAM_GRACE).await;
        }
    };
    if timeout_at(life_end, cut).await.is_err() {
        return StreamEnd::Life;
    }
    match ending.reason() {
        Some(CloseReason::Expired) => StreamEnd::Expired,
        Some(CloseReason::Cut) => StreamEnd::Cut,
        Some(CloseReason::RightsLost) | None => StreamEnd::RightsLost,
    }
}

struct BoundedBody {
    body: Body,
    call: OpenCall,
    reauthorizes: bool,
    life_end: Instant,
    /// Created when the body first waits. Most responses never do.
    end: Option<BoxFuture<'static, StreamEnd>>,
    is_grpc: bool,
    ended: bool,
}

impl BoundedBody {
    /// Completes when the stream must end, and returns the reason.
    fn poll_end(&mut self, context: &mut Context<'_>) -> Poll<StreamEnd> {
        let end = self.end.get_or_insert_with(|| {
            let ending = self.call.connection().ending().clone();
            wait_for_end(ending, self.reauthorizes, self.life_end).boxed()
        });
        end.as_mut().poll(context)
    }
}

impl HttpBody for BoundedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if self.ended {
            return Poll::Ready(None);
        }
        if let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) {
            return Poll::Ready(frame);
        }
        let Poll::Ready(why) = self.poll_end(context) else { return Poll::Pending };
        self.ended = true;
        if !self.is_grpc {
            return Poll::Ready(Some(Err(axum::Error::new(why))));
        }
        let mut trailers = HeaderMap::new();
        match why.status().add_header(&mut trailers) {
            Ok(()) => Poll::Ready(Some(Ok(Frame::trailers(trailers)))),
            Err(_) => Poll::Ready(Some(Err(axum::Error::new(why)))),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.ended || self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Why a stream was ended.
#[derive(Debug, Clone, Copy, thiserror::Error)]
enum StreamEnd {
    #[error("the client certificate's permissions were reduced, or its session ended")]
    RightsLost,
    #[error("the client certificate has expired")]
    Expired,
    #[error("an administrator closed the connection")]
    Cut,
    #[error("the stream reached its maximum lifetime")]
    Life,
}

impl StreamEnd {
    fn status(self) -> Status {
        let (code, reason, message) = match self {
            Self::RightsLost => (
                Code::Unauthenticated,
                Reason::RightsChanged,
                "The stream was closed because an administrator reduced the permissions of this certificate, or its \
                 session ended. Retry the call to continue with the current permissions.",
            ),
            Self::Expired => (
                Code::Unauthenticated,
                Reason::CertificateExpired,
                "This certificate expired while the stream was open. Ask an administrator for a new one.",
            ),
            Self::Cut => (
                Code::Unavailable,
                Reason::ConnectionCut,
                "An administrator closed this connection. The certificate's permissions are unchanged, so you can \
                 reconnect.",
            ),
            Self::Life => (
                Code::Unavailable,
                Reason::StreamLifeEnded,
                "The stream reached its maximum lifetime of one hour. Open a new stream.",
            ),
        };
        convert::Answer::new(code, reason, message).status()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use futures::{StreamExt as _, stream};
    use http_body_util::BodyExt as _;

    use super::*;
    use crate::connections::{Bounds, Connections};

    const LIFE: Duration = Duration::from_millis(300);

    /// Returns a stream that sends one message and then nothing, on its own connection.
    fn quiet_stream(connections: &Arc<Connections>) -> (Arc<Connection>, Body) {
        let certificate = rookery_pki::tls::testing::identity("alice");
        let der = certificate.certificate_der();
        let certificate = rookery_pki::tls::PeerCertificate {
            thumbprint: rookery_base::names::Thumbprint::of(der),
            der: der.as_ref().into(),
        };
        let mut slot = connections.admit(([127, 0, 0, 1], 1).into()).unwrap();
        let connection = slot.connected(Some(certificate));
        std::mem::forget(slot); // The connection stays open.
        let first = stream::iter([Ok::<_, axum::Error>(Bytes::from_static(b"first"))]);
        let body = Body::from_stream(first.chain(stream::pending()));
        let response = bounded(Response::new(body), connection.open_call(), true, LIFE);
        (connection, response.into_body())
    }

    #[tokio::test]
    async fn idle_stream_ends_for_every_close_reason() {
        type End = fn(&Connections, &Connection);
        let cases: [(&str, End); 4] = [
            ("RIGHTS_CHANGED", |connections, connection| {
                connections.revoke(&[connection.certificate.as_ref().unwrap().thumbprint]);
            }),
            ("CERTIFICATE_EXPIRED", |connections, _| {
                assert_eq!(connections.expire(rookery_base::names::Timestamp(i64::MAX)), 1);
            }),
            ("CONNECTION_CUT", |connections, connection| {
                let whose = connection.certificate.as_ref().unwrap().thumbprint;
                assert_eq!(connections.cut(&[whose], Some(connection.id)), 1);
            }),
            ("STREAM_LIFE_ENDED", |_, _| {}),
        ];
        for (reason, end) in cases {
            let connections = Connections::new(Bounds::CLIENT);
            let (connection, mut body) = quiet_stream(&connections);
            let began = Instant::now();
            assert!(body.frame().await.unwrap().unwrap().is_data(), "{reason}");
            end(&connections, &connection);
            let last = body.frame().await.unwrap().unwrap();
            let status = Status::from_header_map(last.trailers_ref().unwrap()).unwrap();
            let actual = tonic_types::StatusExt::get_details_error_info(&status).unwrap().reason;
            assert_eq!(actual, reason);
            assert!(body.frame().await.is_none(), "{reason}: nothing follows");
            let lived = began.elapsed() >= LIFE;
            assert_eq!(lived, reason == "STREAM_LIFE_ENDED");
        }
    }

    #[tokio::test]
    async fn only_a_started_upload_outlives_the_deadline() {
        let upload = UploadState::default();
        for state in [None, Some(&upload)] {
            let stalled = pin!(sleep(limits::DEADLINE_DEFAULT));
            assert!(run_until(Instant::now(), state, stalled).await.is_err());
        }
        let started = pin!(async {
            upload.start();
            sleep(LIFE).await;
        });
        assert!(run_until(Instant::now(), Some(&upload), started).await.is_ok());
    }

    #[test]
    fn deadlines_are_honoured_and_clamped() {
        let check = |value: Option<&'static str>, expected: Duration| {
            let mut headers = HeaderMap::new();
            if let Some(value) = value {
                headers.insert("grpc-timeout", HeaderValue::from_static(value));
            }
            assert_eq!(time_allowed(&headers), expected, "{value:?}");
        };
        check(Some("5S"), Duration::from_secs(5));
        check(Some("250m"), Duration::from_millis(250));
        check(Some("7u"), Duration::from_micros(7));
        check(Some("0n"), Duration::ZERO);
        check(Some("99999999H"), limits::DEADLINE_MAX);
        check(Some("2M"), limits::DEADLINE_MAX);
        for unreadable in
            [None, Some(""), Some("S"), Some("-5S"), Some("5"), Some("123456789S"), Some("5x")]
        {
            check(unreadable, limits::DEADLINE_DEFAULT);
        }
    }
}
