//! Records the calls of clients while an Operator watches them. Otherwise a call only reads one atomic flag.
//!
//! **Invariant:** a record contains no text from a request. RPC names come from the contract, and database names from
//! the registry.

use std::{
    net::SocketAddr,
    pin::Pin,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use axum::{
    body::{Body, Bytes, HttpBody},
    extract::Request,
    response::Response,
};
use http::{Extensions, HeaderMap};
use hyper::body::{Frame, SizeHint};
use parking_lot::Mutex;
use prost::Message as _;
use rookery_authz::Permit;
use rookery_base::{
    clock::{Clock as _, SystemClock},
    names::DatabaseName,
    ring::{Cursor, Ring, Unread},
};
use rookery_cluster::Registry;
use rookery_proto::monitoring::v1::TrafficCall;
use tonic::{Code, Status};

use crate::{connections::Connection, error_details, limits, metrics::code_name};

/// The recorded calls of a node.
#[derive(Default)]
pub struct Traffic {
    /// Whether `recording` is set.
    is_watched: AtomicBool,
    recording: Mutex<Option<Recording>>,
}

struct Recording {
    calls: Ring<TrafficCall>,
    /// When the recording ends, unless it is read again.
    until: Instant,
    /// The start of the current second, and the number of calls that were accepted in it.
    second: Instant,
    accepted: u32,
}

impl Traffic {
    /// Returns the calls after a cursor, or no calls and the current position. Starts or extends the recording.
    pub fn read(&self, _: &Permit, after: Option<Cursor>) -> Unread<TrafficCall> {
        self.read_at(after, Instant::now())
    }

    fn read_at(&self, after: Option<Cursor>, now: Instant) -> Unread<TrafficCall> {
        let mut current = self.recording.lock();
        let recording = current.get_or_insert_with(|| Recording {
            calls: Ring::new(limits::RECENT_ITEMS_MAX, limits::RECENT_BYTES_MAX),
            until: now,
            second: now,
            accepted: 0,
        });
        recording.until = now + limits::TRAFFIC_RECORDING_TIME;
        self.is_watched.store(true, Relaxed);
        recording.calls.after(Some(after.unwrap_or(recording.calls.end())))
    }

    /// Returns whether a call that starts now is recorded.
    fn accepts(&self, now: Instant) -> bool {
        if !self.is_watched.load(Relaxed) {
            return false;
        }
        let mut current = self.recording.lock();
        let Some(recording) = current.as_mut().filter(|it| now < it.until) else {
            *current = None;
            self.is_watched.store(false, Relaxed);
            return false;
        };
        if now.saturating_duration_since(recording.second) >= Duration::from_secs(1) {
            (recording.second, recording.accepted) = (now, 0);
        }
        if recording.accepted >= limits::TRAFFIC_CALLS_PER_SECOND_MAX {
            recording.calls.skip();
            return false;
        }
        recording.accepted += 1;
        true
    }

    /// Starts to record a call, if the node is watched.
    pub(crate) fn begin(
        self: &Arc<Self>,
        rpc: &'static str,
        request: &mut Request,
        began: Instant,
    ) -> Option<Box<Recorder>> {
        if !self.accepts(began) {
            return None;
        }
        let connection = request.extensions().get::<Arc<Connection>>()?;
        let remote =
            SocketAddr::new(connection.remote.ip().to_canonical(), connection.remote.port());
        let thumbprint = connection.certificate.as_ref().map(|it| it.thumbprint.to_string());
        let call = TrafficCall {
            thumbprint: thumbprint.unwrap_or_default(),
            remote_address: remote.to_string(),
            rpc: rpc.to_owned(),
            code: code_name(Code::Cancelled).to_owned(),
            ..TrafficCall::default()
        };
        let notes = Arc::new(RequestNotes::default());
        request.extensions_mut().insert(notes.clone());
        let counted = notes.clone();
        *request.body_mut() = observe(std::mem::take(request.body_mut()), move |frame| {
            counted.bytes.fetch_add(data_bytes(frame), Relaxed);
        });
        Some(Box::new(Recorder { traffic: self.clone(), began, call, notes }))
    }
}

/// What the layers learn about a recorded request. It is an extension of that request.
#[derive(Default)]
struct RequestNotes {
    bytes: AtomicU64,
    database: OnceLock<String>,
}

/// Notes the database of a call, if the call is recorded and the database exists.
pub(crate) fn note_database(extensions: &Extensions, name: &str, registry: &Registry) {
    if let Some(notes) = extensions.get::<Arc<RequestNotes>>()
        && notes.database.get().is_none()
        && let Some(record) = DatabaseName::parse(name).ok().and_then(|it| registry.database(&it))
    {
        notes.database.get_or_init(|| record.name.clone());
    }
}

/// A call in progress. It is recorded when this value is dropped, so cancelled calls are recorded too.
pub(crate) struct Recorder {
    traffic: Arc<Traffic>,
    began: Instant,
    call: TrafficCall,
    notes: Arc<RequestNotes>,
}

impl Recorder {
    /// Follows a response to its end.
    pub(crate) fn follow(mut self: Box<Self>, response: Response) -> Response {
        if !response.status().is_success() {
            // A gRPC call from a web page is refused with an HTTP status.
            self.call.code = code_name(Code::InvalidArgument).to_owned();
        }
        self.note_status(response.headers());
        response.map(move |body| observe(body, move |frame| self.note_frame(frame)))
    }

    fn note_frame(&mut self, frame: &Frame<Bytes>) {
        self.call.response_bytes += data_bytes(frame);
        if let Some(trailers) = frame.trailers_ref() {
            self.note_status(trailers);
        }
    }

    /// Notes the code and the reason. The message may quote the request, so it is left out.
    fn note_status(&mut self, headers: &HeaderMap) {
        if let Some(status) = Status::from_header_map(headers) {
            self.call.code = code_name(status.code()).to_owned();
            self.call.reason = error_details::reason(&status).unwrap_or_default();
        }
    }
}

impl Drop for Recorder {
    fn drop(&mut self) {
        let call = TrafficCall {
            at_unix_ms: SystemClock.wall().0,
            database: self.notes.database.get().cloned().unwrap_or_default(),
            request_bytes: self.notes.bytes.load(Relaxed),
            duration_us: u64::try_from(self.began.elapsed().as_micros()).unwrap_or(u64::MAX),
            ..std::mem::take(&mut self.call)
        };
        let bytes = size_of::<TrafficCall>() + call.encoded_len();
        if let Some(recording) = self.traffic.recording.lock().as_mut() {
            recording.calls.push(call, bytes);
        }
    }
}

fn data_bytes(frame: &Frame<Bytes>) -> u64 {
    frame.data_ref().map_or(0, |data| data.len() as u64)
}

/// Returns a body that shows each frame to `observer`. Unlike `map_frame`, it keeps the size hint.
fn observe(body: Body, observer: impl FnMut(&Frame<Bytes>) + Send + Unpin + 'static) -> Body {
    Body::new(ObservedBody { body, observer })
}

struct ObservedBody<F> {
    body: Body,
    observer: F,
}

impl<F: FnMut(&Frame<Bytes>) + Unpin> HttpBody for ObservedBody<F> {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = self.get_mut();
        let next = ready!(Pin::new(&mut this.body).poll_frame(context));
        if let Some(Ok(frame)) = &next {
            (this.observer)(frame);
        }
        Poll::Ready(next)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_are_recorded_only_while_watched_and_at_a_limited_rate() {
        let (traffic, start) = (Traffic::default(), Instant::now());
        assert!(!traffic.accepts(start));
        let cursor = traffic.read_at(None, start).cursor_after(0);
        let max = limits::TRAFFIC_CALLS_PER_SECOND_MAX;
        assert_eq!((0..max + 7).filter(|_| traffic.accepts(start)).count(), max as usize);
        assert_eq!(traffic.read_at(Some(cursor), start).left_out, 7);
        assert_eq!(traffic.read_at(None, start).left_out, 0, "a new watcher has missed nothing");
        assert!(traffic.accepts(start + Duration::from_secs(1)));

        assert!(!traffic.accepts(start + limits::TRAFFIC_RECORDING_TIME));
        assert!(!traffic.is_watched.load(Relaxed) && traffic.recording.lock().is_none());
    }
}
