//! Limits on responses that clients read slowly or not at all.
//!
//! A client can request many large documents and read none of the responses. HTTP/2 flow control then keeps the
//! responses in the node's memory. There are three limits:
//!
//! 1. **Bytes.** The size of a large response is reserved in the budgets of the connection, the certificate and the
//!    node. If one is exhausted, document reads wait ([`Room`]), and other calls fail with `UNREAD_RESPONSES`.
//! 2. **Time.** The client must read a response before the deadline of its call, and each further message of a stream
//!    within [`limits::DEADLINE_DEFAULT`]. While more than half of the node's budget is used, the limit is
//!    [`limits::UNREAD_TIME_SHORT`]. If the limit is exceeded, the stream is reset ([`until_overdue`]). A stream that
//!    cannot be resumed exactly gets more time ([`NotResumable`]).
//! 3. **Buffers.** The HTTP/2 layer receives the response as copied chunks of at most [`limits::RESPONSE_PIECE_BYTES`].
//!    Once the response is dropped, only a few of these chunks can remain buffered.

use std::{
    future::poll_fn,
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use axum::body::{Body, Bytes, HttpBody};
use hyper::{
    body::{Frame, SizeHint},
    rt::Executor,
};
use parking_lot::Mutex;
use rookery_base::cpu;
use rookery_proto::Reason;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, Sleep, sleep_until, timeout_at},
};
use tonic::{Code, Response, Status};

use crate::{convert, limits, streams};

/// Number of bytes that one semaphore permit represents.
const UNIT_BYTES: usize = 1024;
/// How often the node's budget is checked while a response is unread.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

fn units(bytes: usize) -> u32 {
    let bytes = bytes.min(limits::UNREAD_CONNECTION_BYTES_MAX);
    u32::try_from(bytes.div_ceil(UNIT_BYTES)).unwrap_or(u32::MAX)
}

/// Budget for unread responses across all of a listener's connections.
#[derive(Clone)]
pub struct NodeBudget {
    units: Arc<Semaphore>,
    /// Limits the total size of the stream messages that are waiting to acquire `units`.
    waiting_units: Arc<Semaphore>,
    /// Minimum time for a client to read a response.
    time_min: Duration,
}

impl NodeBudget {
    /// Creates a listener's budget.
    #[must_use]
    pub fn new(time_min: Duration) -> Self {
        let units = Semaphore::new(limits::UNREAD_BYTES_MAX / UNIT_BYTES);
        let waiting_units = Arc::new(Semaphore::new(limits::UNREAD_WAITING_BYTES_MAX / UNIT_BYTES));
        Self { units: Arc::new(units), waiting_units, time_min }
    }

    /// Returns the total size of unread responses in bytes, rounded up.
    #[cfg(any(test, feature = "testing"))]
    pub fn used_bytes(&self) -> usize {
        limits::UNREAD_BYTES_MAX - self.units.available_permits() * UNIT_BYTES
    }

    fn is_low(&self) -> bool {
        self.units.available_permits() < limits::UNREAD_BYTES_MAX / UNIT_BYTES / 2
    }
}

/// One certificate's share of a [`NodeBudget`].
#[derive(Debug, Clone)]
pub struct CertificateBudget {
    units: Arc<Semaphore>,
    waiting_units: Arc<Semaphore>,
}

impl Default for CertificateBudget {
    fn default() -> Self {
        let share = |bytes| Arc::new(Semaphore::new(bytes / limits::UNREAD_SHARES / UNIT_BYTES));
        Self {
            units: share(limits::UNREAD_BYTES_MAX),
            waiting_units: share(limits::UNREAD_WAITING_BYTES_MAX),
        }
    }
}

/// Per-connection budget for unread responses.
pub struct ConnectionBudget {
    connection: Arc<Semaphore>,
    certificate: CertificateBudget,
    node: NodeBudget,
}

/// Budget that is reserved for one response and released when dropped.
pub struct Reservation {
    units: u32,
    _permits: [OwnedSemaphorePermit; 3],
}

impl ConnectionBudget {
    /// Creates the budget for a new connection.
    #[must_use]
    pub fn new(node: &NodeBudget, certificate: CertificateBudget) -> Self {
        let units = limits::UNREAD_CONNECTION_BYTES_MAX / UNIT_BYTES;
        Self { connection: Arc::new(Semaphore::new(units)), certificate, node: node.clone() }
    }

    /// Reserves budget for a stream message that cannot be produced again. Unlike [`Room::fit`], it keeps the message
    /// while it waits.
    ///
    /// # Errors
    /// `UNREAD_RESPONSES` if too many messages are waiting, or if there is no room before the deadline.
    pub async fn hold<M: prost::Message>(
        &self,
        message: M,
        deadline: Instant,
    ) -> Result<Response<M>, Status> {
        let bytes = message.encoded_len();
        let mut response = Response::new(message);
        if bytes > limits::RESPONSE_PIECE_BYTES {
            let mut reservation = self.try_reserve(bytes);
            if reservation.is_none()
                && let Ok(_own) = self.certificate.waiting_units.try_acquire_many(units(bytes))
                && let Ok(_waiting) = self.node.waiting_units.try_acquire_many(units(bytes))
            {
                reservation = timeout_at(deadline, self.reserve(bytes)).await.ok().flatten();
            }
            response.extensions_mut().insert(Arc::new(reservation.ok_or_else(no_room)?));
            before_encoding(bytes).await;
        }
        Ok(response)
    }

    fn try_reserve(&self, bytes: usize) -> Option<Reservation> {
        let units = units(bytes);
        let connection = self.connection.clone().try_acquire_many_owned(units).ok()?;
        let certificate = self.certificate.units.clone().try_acquire_many_owned(units).ok()?;
        let node = self.node.units.clone().try_acquire_many_owned(units).ok()?;
        Some(Reservation { units, _permits: [connection, certificate, node] })
    }

    async fn reserve(&self, bytes: usize) -> Option<Reservation> {
        let units = units(bytes);
        let connection = self.connection.clone().acquire_many_owned(units).await.ok()?;
        let certificate = self.certificate.units.clone().acquire_many_owned(units).await.ok()?;
        let node = self.node.units.clone().acquire_many_owned(units).await.ok()?;
        Some(Reservation { units, _permits: [connection, certificate, node] })
    }
}

/// Reserves budget for a read response. If the budget is exhausted, the response is dropped and the read is repeated
/// later, so that waiting responses use no memory.
///
/// ```text
/// loop { read; if fits { return response } else { drop it, wait for room } }
/// ```
#[derive(Default)]
pub struct Room(Option<Reservation>);

impl Room {
    /// Returns the response if its size can be reserved. Otherwise drops it, waits until there is enough budget, and
    /// returns `None`. The caller must then repeat the read.
    ///
    /// # Errors
    /// `UNREAD_RESPONSES` if the client does not read enough of its other responses before the deadline.
    pub async fn fit<M: prost::Message>(
        &mut self,
        budget: &ConnectionBudget,
        message: M,
        deadline: Instant,
    ) -> Result<Option<Response<M>>, Status> {
        let bytes = message.encoded_len();
        if bytes <= limits::RESPONSE_PIECE_BYTES {
            return Ok(Some(Response::new(message)));
        }
        if self.0.as_ref().is_none_or(|reserved| reserved.units < units(bytes)) {
            self.0 = None;
            self.0 = budget.try_reserve(bytes);
        }
        if let Some(reservation) = self.0.take() {
            let mut response = Response::new(message);
            response.extensions_mut().insert(Arc::new(reservation));
            before_encoding(bytes).await;
            return Ok(Some(response));
        }
        drop(message);
        self.0 = timeout_at(deadline, budget.reserve(bytes)).await.map_err(|_| no_room())?;
        Ok(None)
    }
}

/// Makes the encoding and compression of a large response heavy work.
async fn before_encoding(bytes: usize) {
    if bytes > limits::LIGHT_MESSAGE_BYTES_MAX {
        cpu::heavy_step().await;
    }
}

fn no_room() -> Status {
    convert::Answer::new(
        Code::ResourceExhausted,
        Reason::UnreadResponses,
        "Too many large responses are waiting to be read. Read them, or send fewer concurrent calls.",
    )
    .retry()
    .status()
}

/// A response extension that replaces the body with one whose frames hold their own [`Reservation`].
#[derive(Clone)]
pub(super) struct ReservedBody(Arc<Mutex<Option<Body>>>);

impl ReservedBody {
    pub(super) fn new(body: Body) -> Self {
        Self(Arc::new(Mutex::new(Some(body))))
    }

    /// Puts the real body into a response that is metered later.
    pub(super) fn restore(mut response: axum::response::Response) -> axum::response::Response {
        let reserved = response.extensions_mut().remove::<Self>();
        let reserved = reserved.and_then(|body| body.0.lock().take());
        response.map(|body| reserved.unwrap_or(body))
    }
}

/// A response extension for an export. Its reader may pause for [`limits::UNREAD_TIME_LONG`], even if the node's budget
/// is low. Only Operators can export, so other clients cannot hold memory in this way.
#[derive(Clone, Copy)]
pub(super) struct NotResumable;

/// A response extension for a body that sends one message as several frames. These frames share one time limit.
#[derive(Clone, Default)]
pub struct Continuation(Arc<AtomicBool>);

impl Continuation {
    /// Declares whether the next frame belongs to the same message as the previous one.
    pub fn set(&self, is_same_message: bool) {
        self.0.store(is_same_message, Ordering::Relaxed);
    }
}

/// A response body that sends large messages in chunks and counts them against the budget until the client has read
/// them.
pub struct MeteredBody {
    body: Body,
    /// The part of the current message that has not been sent yet.
    rest: Bytes,
    reservation: Option<Arc<Reservation>>,
    /// `None` for a [`ReservedBody`].
    budget: Option<Arc<ConnectionBudget>>,
    /// Deadline for reading the first message. `None` for all further messages.
    deadline: Option<Instant>,
    continuation: Option<Continuation>,
    message: Option<UnreadMessage>,
    is_resumable: bool,
    is_grpc: bool,
    ended: bool,
}

impl MeteredBody {
    /// Wraps the body of a response.
    #[must_use]
    pub fn response(
        mut response: axum::response::Response,
        budget: Arc<ConnectionBudget>,
        deadline: Instant,
        is_grpc: bool,
    ) -> axum::response::Response {
        let reservation = response.extensions_mut().remove::<Arc<Reservation>>();
        let reserved = response.extensions_mut().remove::<ReservedBody>();
        let reserved = reserved.and_then(|body| body.0.lock().take());
        let budget = reserved.is_none().then_some(budget);
        let is_resumable = response.extensions().get::<NotResumable>().is_none();
        let continuation = response.extensions_mut().remove::<Continuation>();
        response.map(|body| {
            let body = reserved.unwrap_or(body);
            let (rest, deadline) = (Bytes::new(), Some(deadline));
            Body::new(Self {
                body,
                rest,
                reservation,
                budget,
                deadline,
                continuation,
                message: None,
                is_resumable,
                is_grpc,
                ended: false,
            })
        })
    }

    /// Ends the response because the budget is exhausted.
    fn refuse(&mut self) -> Result<Frame<Bytes>, axum::Error> {
        self.ended = true;
        let status = no_room();
        if self.is_grpc { Ok(streams::trailers(&status)) } else { Err(axum::Error::new(status)) }
    }
}

impl HttpBody for MeteredBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if self.ended {
            return Poll::Ready(None);
        }
        if self.rest.is_empty() {
            set_unread(None); // If the body is polled again, the previous message was sent.
            let frame = match ready!(Pin::new(&mut self.body).poll_frame(context)) {
                Some(Ok(frame)) => frame,
                end => return Poll::Ready(end),
            };
            let data = match frame.into_data() {
                Ok(data) => data,
                Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
            };
            if !self.continuation.as_ref().is_some_and(|flag| flag.0.load(Ordering::Relaxed)) {
                let since = Instant::now();
                let deadline = self.deadline.take().unwrap_or(since + limits::DEADLINE_DEFAULT);
                self.message =
                    Some(UnreadMessage { since, deadline, is_resumable: self.is_resumable });
            }
            set_unread(self.message);
            if data.len() <= limits::RESPONSE_PIECE_BYTES {
                self.reservation = None;
                return Poll::Ready(Some(Ok(Frame::data(data))));
            }
            if let (None, Some(budget)) = (&self.reservation, &self.budget) {
                let Some(reservation) = budget.try_reserve(data.len()) else {
                    return Poll::Ready(Some(self.refuse()));
                };
                self.reservation = Some(Arc::new(reservation));
            }
            self.rest = data;
        }
        let piece_bytes = self.rest.len().min(limits::RESPONSE_PIECE_BYTES);
        let piece = Bytes::copy_from_slice(&self.rest.split_to(piece_bytes));
        if self.rest.is_empty() {
            self.rest = Bytes::new(); // An empty slice would keep the whole message in memory.
            self.reservation = None;
        }
        Poll::Ready(Some(Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.ended || (self.rest.is_empty() && self.body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        if self.rest.is_empty() { self.body.size_hint() } else { SizeHint::default() }
    }
}

impl Drop for MeteredBody {
    fn drop(&mut self) {
        set_unread(None);
    }
}

/// A message that the client has not read yet.
#[derive(Clone, Copy)]
struct UnreadMessage {
    since: Instant,
    deadline: Instant,
    is_resumable: bool,
}

impl UnreadMessage {
    /// Returns the deadline for reading this message, after which the stream is reset.
    fn ends(&self, node: &NodeBudget) -> Instant {
        if !self.is_resumable {
            return self.since + limits::UNREAD_TIME_LONG;
        }
        if node.is_low() {
            return self.since + limits::UNREAD_TIME_SHORT;
        }
        self.deadline.max(self.since + node.time_min)
    }
}

tokio::task_local! {
    /// The message that this task is currently sending.
    static UNREAD: Arc<Mutex<Option<UnreadMessage>>>;
}

fn set_unread(unread: Option<UnreadMessage>) {
    let _ = UNREAD.try_with(|it| *it.lock() = unread); // Other tasks, for example in tests, have no time limit.
}

/// Runs `serving`, and drops it if one of its responses stays unread for too long.
///
/// This cannot be done in the body, because hyper does not poll a body while it waits for the client.
pub async fn until_overdue(serving: impl Future, node: NodeBudget) {
    let unread = Arc::new(Mutex::new(None));
    let mut serving = pin!(UNREAD.scope(unread.clone(), serving));
    let mut timer: Option<Pin<Box<Sleep>>> = None;
    poll_fn(|context| {
        if serving.as_mut().poll(context).is_ready() {
            return Poll::Ready(());
        }
        loop {
            let Some(waiting) = *unread.lock() else {
                timer = None;
                return Poll::Pending;
            };
            let now = Instant::now();
            let ends = waiting.ends(&node);
            if ends <= now {
                return Poll::Ready(());
            }
            let look = ends.min(now + LOOK_INTERVAL);
            let timer = timer.get_or_insert_with(|| Box::pin(sleep_until(look)));
            ready!(timer.as_mut().poll(context));
            timer.as_mut().reset(look);
        }
    })
    .await;
}

/// Spawns HTTP/2 calls and cancels those whose responses stay unread.
#[derive(Clone)]
pub struct CallExecutor(pub NodeBudget);

impl<F> Executor<F> for CallExecutor
where
    F: Future<Output: Send> + Send + 'static,
{
    fn execute(&self, call: F) {
        tokio::spawn(until_overdue(cpu::metered(call), self.0.clone()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_with_many_connections_gets_only_its_share() {
        let node = NodeBudget::new(limits::UNREAD_TIME_MIN);
        let reserve = |certificate: &CertificateBudget| {
            ConnectionBudget::new(&node, certificate.clone())
                .try_reserve(limits::DOCUMENT_BYTES_MAX)
        };
        let greedy = CertificateBudget::default();
        let _held: Vec<_> = (0..1_000).filter_map(|_| reserve(&greedy)).collect();
        assert_eq!(node.used_bytes(), limits::UNREAD_BYTES_MAX / limits::UNREAD_SHARES);
        assert!(reserve(&CertificateBudget::default()).is_some());
    }

    #[tokio::test]
    async fn frames_of_one_message_share_its_deadline() {
        let node = NodeBudget::new(limits::UNREAD_TIME_MIN);
        let budget = Arc::new(ConnectionBudget::new(&node, CertificateBudget::default()));
        let frames = futures::stream::repeat(Ok::<_, std::convert::Infallible>("row"));
        let mut response = axum::response::Response::new(Body::from_stream(frames));
        let continuation = Continuation::default();
        response.extensions_mut().insert(continuation.clone());
        let first = Instant::now();
        let mut body = MeteredBody::response(response, budget, first, false).into_body();
        let unread = Arc::new(Mutex::new(None));
        for (is_same_message, has_first_deadline) in [(false, true), (true, true), (false, false)] {
            continuation.set(is_same_message);
            let frame = poll_fn(|context| Pin::new(&mut body).poll_frame(context));
            UNREAD.scope(unread.clone(), frame).await.unwrap().unwrap();
            assert_eq!(unread.lock().unwrap().deadline == first, has_first_deadline);
        }
    }
}
