//! The request side of bidirectional streams. [`database_streams`](super::database_streams) is the response side.
//!
//! The first message names the database. Every message is then treated like a call of its own: it counts against the
//! rate limits, its size and elements are checked before it is decoded, and it is authorized with a fresh registry.
//!
//! A message is read only when the handler asks for it, so HTTP/2 flow control holds a fast client back. For the same
//! reason, a stream that exceeds a rate limit is slowed down instead of refused.

use std::sync::Arc;

use futures::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use http::Extensions;
use parking_lot::Mutex;
use rookery_authz::DatabaseOperation;
use rookery_proto::{DuplexRequest, Reason};
use tokio::time::{Instant, sleep, timeout_at};
use tonic::{Code, Status};

use crate::{
    Edge,
    allowance::{Allowance, Charge, ExceededLimit, Limit},
    convert,
    database_streams::{Authorizer, NameOnly},
    decision::{DatabaseCall, arrived},
    limits,
    request_body::StreamBody,
};

/// A request extension that carries the body past tonic, whose decoder would buffer messages outside of the memory
/// budget.
#[derive(Clone)]
pub(super) struct AdmittedBody(Arc<Mutex<Option<StreamBody>>>);

impl AdmittedBody {
    pub(super) fn new(body: StreamBody) -> Self {
        Self(Arc::new(Mutex::new(Some(body))))
    }
}

/// An authorized message.
pub struct Received<Q> {
    /// The message with its permit and deadline.
    pub call: DatabaseCall<Q>,
    /// Must be kept for as long as the content of the message is in memory.
    pub memory: HeldMemory,
}

/// A message's share of the request memory budget, released on drop.
pub struct HeldMemory {
    edge: Arc<Edge>,
    allowance: Arc<Allowance>,
    charge: Charge,
    bytes: usize,
}

impl HeldMemory {
    /// Returns the encoded size of the message, without compression.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for HeldMemory {
    fn drop(&mut self) {
        self.edge.budget.release(&self.allowance, std::mem::take(&mut self.charge));
    }
}

/// The messages that follow the first one.
pub struct Requests<Q> {
    messages: BoxStream<'static, Result<Received<Q>, Status>>,
    /// When the wait for the next message began. Cancelling `next` must not restart the idle timeout.
    waiting_since: Option<Instant>,
}

impl<Q: DuplexRequest> Requests<Q> {
    /// Reads and authorizes the first message of a stream.
    ///
    /// # Errors
    /// Fails if the message is missing or invalid, or with the errors of [`Edge::decide_database`].
    pub async fn open(
        edge: &Arc<Edge>,
        mut extensions: Extensions,
        operation: DatabaseOperation,
    ) -> Result<(Received<Q>, Self), Status> {
        let body = extensions.remove::<AdmittedBody>().and_then(|body| body.0.lock().take());
        let body = body
            .ok_or_else(|| convert::internal("Could not read the stream", "it was not admitted"))?;
        let allowance = arrived(&extensions)?.connection.allowance.clone();
        let mut source = Source { edge: edge.clone(), allowance, body };
        let first = source.read::<Q>().await?.filter(|(first, _)| !first.database().is_empty());
        let (message, memory) = first.ok_or_else(|| {
            convert::invalid("database", "must be set in the first message of the stream")
        })?;
        let call = edge.call_to_database(message, extensions, operation).await?;
        let state = (source, Authorizer::new(edge, &call), call.message.database().to_owned());
        let messages = stream::try_unfold(state, |(mut source, authorizer, name)| async move {
            let Some((message, memory)) = source.read::<Q>().await? else { return Ok(None) };
            let mut call = authorizer.authorize(NameOnly(name.clone())).await?.carrying(message);
            call.context.deadline = Instant::now() + limits::DEADLINE_DEFAULT;
            Ok::<_, Status>(Some((Received { call, memory }, (source, authorizer, name))))
        });
        Ok((Received { call, memory }, Self { messages: messages.boxed(), waiting_since: None }))
    }

    /// Returns the next message, or `None` if the client has stopped sending. A cancelled call can look the same, so
    /// `None` does not prove that an upload is complete. This method is cancel safe.
    ///
    /// # Errors
    /// Fails if the message is invalid, is denied, or does not arrive within [`limits::STREAM_IDLE_TIMEOUT`].
    pub async fn next(&mut self) -> Result<Option<Received<Q>>, Status> {
        let since = *self.waiting_since.get_or_insert_with(Instant::now);
        let next = timeout_at(since + limits::STREAM_IDLE_TIMEOUT, self.next_untimed()).await;
        self.waiting_since = None;
        next.map_err(|_| idle())?
    }

    /// Same as [`Self::next`], but waits for as long as the client answers HTTP/2 pings. Use it only for small
    /// messages, because a partial message holds its memory.
    ///
    /// # Errors
    /// Fails if the message is invalid or denied.
    pub async fn next_untimed(&mut self) -> Result<Option<Received<Q>>, Status> {
        self.messages.next().await.transpose()
    }
}

fn idle() -> Status {
    let message = format!(
        "The stream was closed because no complete message arrived within {} seconds. Open a new stream.",
        limits::STREAM_IDLE_TIMEOUT.as_secs()
    );
    convert::Answer::new(Code::Unavailable, Reason::StreamIdle, message).retry().status()
}

/// Reads messages within the limits of a certificate.
struct Source {
    edge: Arc<Edge>,
    allowance: Arc<Allowance>,
    body: StreamBody,
}

impl Source {
    async fn read<Q: DuplexRequest>(&mut self) -> Result<Option<(Q, HeldMemory)>, Status> {
        // One frame can contain thousands of messages, and reading them never waits.
        tokio::task::coop::consume_budget().await;
        let (edge, allowance) = (&self.edge, &self.allowance);
        let Some(header) = self.body.header().await? else { return Ok(None) };
        throttle(edge, || edge.budget.call(allowance)).await?;
        let reserve = || {
            let mut memory = edge.budget.request(allowance);
            memory.take(header.length).map(|()| memory)
        };
        let mut memory = throttle(edge, reserve).await?;
        let bytes = self.body.message(header, &mut memory).await.map_err(|why| edge.over(why))?;
        let message = Q::decode(bytes.as_slice()).map_err(|_| convert::malformed())?;
        let held = HeldMemory {
            edge: edge.clone(),
            allowance: allowance.clone(),
            charge: memory.detach(),
            bytes: bytes.len(),
        };
        Ok(Some((message, held)))
    }
}

/// Repeats `attempt` until the limits allow it. The wait for memory is bounded, because streams that hold memory could
/// otherwise wait for each other.
async fn throttle<T>(
    edge: &Edge,
    attempt: impl Fn() -> Result<T, ExceededLimit>,
) -> Result<T, Status> {
    let started = Instant::now();
    loop {
        let exceeded = match attempt() {
            Ok(value) => return Ok(value),
            Err(exceeded) => exceeded,
        };
        if exceeded.limit == Limit::Memory && started.elapsed() >= limits::STREAM_STEP_TIMEOUT {
            return Err(edge.over(exceeded.into()));
        }
        sleep(exceeded.retry_after).await;
    }
}
