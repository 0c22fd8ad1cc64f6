//! Server streams of a database. The rules in [`streams`](super::streams) apply, with these additions:
//!
//! 1. The caller is also authorized again after every registry change. An idle stream therefore ends as soon as its
//!    database is disabled or deleted.
//! 2. A stream is bound to the ID of its database, so it never continues in a new database with the same name.
//! 3. The number of streams is limited for each node and for each certificate.
//! 4. A stream ends with UNAVAILABLE when the node starts to shut down.
//!
//! Messages are framed here, without compression. tonic's encoder would keep a buffer as large as the largest message
//! for the lifetime of the stream, outside of the [`unread`](super::unread) budget.

use std::{collections::BTreeMap, convert::Infallible, sync::Arc};

use axum::body::{Body, Bytes};
use futures::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use http::Extensions;
use http_body_util::StreamBody;
use hyper::body::Frame;
use parking_lot::Mutex;
use prost::Message;
use rookery_authz::{DatabaseOperation, DatabasePermit, TaskRight};
use rookery_base::names::{DatabaseId, Thumbprint};
use rookery_proto::{DatabaseRequest, Reason};
use tokio::{sync::watch, time::Instant};
use tokio_util::sync::CancellationToken;
use tonic::{Code, Response, Status};

use crate::{
    Edge,
    call::{Deadline, Reauthorizes},
    convert,
    decision::{DatabaseCall, disabled},
    limits,
    streams::trailers,
    unread::{Reservation, ReservedBody},
};

/// The messages that a handler produces. Each one must have passed [`Room::fit`](super::unread::Room::fit) or
/// [`ConnectionBudget::hold`](super::unread::ConnectionBudget::hold).
pub type Messages<M> = BoxStream<'static, Result<Response<M>, Status>>;

/// A request extension that signals the shutdown of the listener.
#[derive(Clone, Default)]
pub(super) struct Shutdown(pub Arc<CancellationToken>);

/// Reauthorizes the caller of an open stream.
#[derive(Clone)]
pub struct Authorizer {
    edge: Arc<Edge>,
    extensions: Extensions,
    operation: DatabaseOperation,
    database: DatabaseId,
    /// The author and the kind of an import that has no call.
    import: Option<(Thumbprint, TaskRight)>,
}

impl Authorizer {
    /// Creates an authorizer for the caller, operation and database of a call.
    pub fn new<Q>(edge: &Arc<Edge>, call: &DatabaseCall<Q>) -> Self {
        Self {
            edge: edge.clone(),
            extensions: call.extensions().clone(),
            operation: call.permit.operation(),
            database: call.permit.database(),
            import: None,
        }
    }

    /// Creates an authorizer for an import that the node reads itself, and that the holder of `permit` has started with
    /// the permission `kind`. It has no connection, so it can authorize only writes.
    pub fn without_session(edge: &Arc<Edge>, kind: TaskRight, permit: &DatabasePermit) -> Self {
        Self {
            edge: edge.clone(),
            extensions: Extensions::new(),
            operation: permit.operation(),
            database: permit.database(),
            import: permit.author().thumbprint().map(|author| (author, kind)),
        }
    }

    /// Authorizes the next write to the database with this name.
    ///
    /// # Errors
    /// See [`Self::authorize`].
    pub async fn write_permit(&self, database: &str) -> Result<DatabasePermit, Status> {
        let write =
            if self.import.is_some() { DatabaseOperation::BatchWrite } else { self.operation };
        self.write_permit_as(write, database).await
    }

    /// Same as [`Self::write_permit`], for a write that needs another database operation.
    ///
    /// # Errors
    /// See [`Self::authorize`].
    pub async fn write_permit_as(
        &self,
        write: DatabaseOperation,
        database: &str,
    ) -> Result<DatabasePermit, Status> {
        let Some((author, kind)) = self.import else {
            return Ok(self.authorize_as(write, NameOnly(database.to_owned())).await?.permit);
        };
        let deadline = Instant::now() + limits::STREAM_STEP_TIMEOUT;
        let fresh = self.edge.consensus.freshness.fresh(deadline).await.map_err(convert::status)?;
        let decision =
            fresh.registry.decide_import_write(author, kind, write, self.database, fresh.at);
        let permit = decision.map_err(|denied| convert::status(denied.into()))?;
        match fresh.registry.database_by_id(self.database) {
            Some(record) if record.enabled => Ok(permit),
            Some(record) => Err(disabled(record)),
            None => Err(convert::not_found("database", database)),
        }
    }

    /// Authorizes one step of the stream as a call with its own deadline.
    ///
    /// # Errors
    /// The error that a new call would get, or NOT_FOUND if the name now belongs to another database.
    pub async fn authorize<Q: DatabaseRequest>(
        &self,
        message: Q,
    ) -> Result<DatabaseCall<Q>, Status> {
        self.authorize_as(self.operation, message).await
    }

    /// Same as [`Self::authorize`], for a step that needs another database operation.
    ///
    /// # Errors
    /// See [`Self::authorize`].
    pub async fn authorize_as<Q: DatabaseRequest>(
        &self,
        operation: DatabaseOperation,
        message: Q,
    ) -> Result<DatabaseCall<Q>, Status> {
        let mut extensions = self.extensions.clone();
        extensions.insert(Deadline(Instant::now() + limits::STREAM_STEP_TIMEOUT));
        let call = self.edge.call_to_database(message, extensions, operation).await?;
        if call.permit.database() != self.database {
            let message =
                "The database was deleted, and a new one has the same name. Open a new stream.";
            return Err(convert::Answer::new(Code::NotFound, Reason::NotFound, message).status());
        }
        Ok(call)
    }
}

/// A request that consists only of a database name.
pub struct NameOnly(pub String);

impl DatabaseRequest for NameOnly {
    fn database(&self) -> &str {
        &self.0
    }
}

/// An open stream. It forwards a handler's messages for as long as the caller may receive them.
pub struct DatabaseStream {
    authorizer: Authorizer,
    database_name: String,
    registry_changes: watch::Receiver<u64>,
    shutdown: Shutdown,
    _slot: Slot,
}

impl DatabaseStream {
    /// Opens a stream for an authorized call.
    ///
    /// # Errors
    /// `LIMIT_EXCEEDED` if the node or the certificate has too many open streams.
    pub fn open<Q: DatabaseRequest>(
        edge: &Arc<Edge>,
        slots: &Arc<StreamSlots>,
        call: &DatabaseCall<Q>,
    ) -> Result<Self, Status> {
        // Renewed certificates share the limit of their registration.
        let owner = call.context.thumbprint().map(|it| call.context.registry.primary(&it));
        let mut registry_changes = edge.consensus.local.registry_changes();
        // The channel reports all later changes. This finds those since the call was authorized.
        if !Arc::ptr_eq(&edge.consensus.local.registry(), &call.context.registry) {
            registry_changes.mark_changed();
        }
        Ok(Self {
            _slot: slots.take(owner)?,
            authorizer: Authorizer::new(edge, call),
            database_name: call.message.database().to_owned(),
            registry_changes,
            shutdown: call.extensions().get::<Shutdown>().cloned().unwrap_or_default(),
        })
    }

    /// Returns the response for tonic. It contains an empty placeholder stream, which the attached [`ReservedBody`]
    /// replaces.
    pub fn respond<M: Message + 'static>(
        self,
        messages: Messages<M>,
    ) -> Response<BoxStream<'static, Result<M, Status>>> {
        let frames = stream::unfold(Some((self, messages)), |open| async move {
            let (mut this, mut messages) = open?;
            Some(match this.next(&mut messages).await {
                Ok(Some(bytes)) => (Frame::data(bytes), Some((this, messages))),
                Ok(None) => (trailers(&Status::ok("")), None),
                Err(status) => (trailers(&status), None),
            })
        });
        let body = Body::new(StreamBody::new(frames.fuse().map(Ok::<_, Infallible>)));
        let mut response = Response::new(stream::empty().boxed());
        response.extensions_mut().insert(ReservedBody::new(body));
        response.extensions_mut().insert(Reauthorizes);
        response
    }

    /// Waits for the next message and returns its frame, or `None` at the end of the stream.
    async fn next<M: Message>(
        &mut self,
        messages: &mut Messages<M>,
    ) -> Result<Option<Bytes>, Status> {
        loop {
            let message = tokio::select! {
                biased;
                () = self.shutdown.0.cancelled() => return Err(shutting_down()),
                Ok(()) = self.registry_changes.changed() => None,
                message = messages.next() => match message {
                    Some(message) => Some(message?),
                    None => return Ok(None),
                },
            };
            // This check follows the read, so the caller never receives data that was written after a revocation.
            self.authorizer.authorize(NameOnly(self.database_name.clone())).await?;
            if let Some(message) = message {
                return frame(message).map(Some);
            }
        }
    }
}

/// Converts an internal timeout to UNAVAILABLE, so that the client resumes the stream. DEADLINE_EXCEEDED would
/// wrongly suggest that the client's own deadline had passed.
#[must_use]
pub fn resumable(status: Status) -> Status {
    if status.code() != Code::DeadlineExceeded {
        return status;
    }
    let message = "This node could not reach a quorum of the database's replicas in time. Resume the stream on \
                   another node.";
    convert::Answer::new(Code::Unavailable, Reason::NoQuorum, message).retry().status()
}

fn shutting_down() -> Status {
    let message =
        "The stream was closed because this node is shutting down. Resume it on another node.";
    convert::Answer::new(Code::Unavailable, Reason::NodeStopped, message).retry().status()
}

/// An encoded message that counts against the unread budget until it is dropped.
struct ReservedFrame {
    bytes: Vec<u8>,
    _reservation: Option<Arc<Reservation>>,
}

impl AsRef<[u8]> for ReservedFrame {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Encodes a message (gRPC over HTTP/2, "Length-Prefixed-Message").
fn frame<M: Message>(response: Response<M>) -> Result<Bytes, Status> {
    const FAILED: &str = "Could not encode a stream message";
    let (_, message, mut extensions) = response.into_parts();
    let length = message.encoded_len();
    let prefix = u32::try_from(length).map_err(|error| convert::internal(FAILED, error))?;
    let mut bytes = Vec::with_capacity(5 + length);
    bytes.push(0); // Not compressed.
    bytes.extend(prefix.to_be_bytes());
    message.encode(&mut bytes).map_err(|error| convert::internal(FAILED, error))?;
    Ok(Bytes::from_owner(ReservedFrame { bytes, _reservation: extensions.remove() }))
}

/// The number of open database streams on a node, by certificate.
#[derive(Default)]
pub struct StreamSlots(Mutex<BTreeMap<Option<Thumbprint>, usize>>);

/// A guard that counts one open stream against the limits.
struct Slot {
    slots: Arc<StreamSlots>,
    owner: Option<Thumbprint>,
}

impl StreamSlots {
    fn take(self: &Arc<Self>, owner: Option<Thumbprint>) -> Result<Slot, Status> {
        let mut open = self.0.lock();
        let own = open.get(&owner).copied().unwrap_or(0);
        let used: usize = open.values().sum();
        if !limits::is_fair_share(own + 1, used + 1, limits::DATABASE_STREAMS_MAX) {
            let message = format!(
                "This certificate has reached its share of the node's {} open streams: it has {own}, and {used} are \
                 open in total. Close a stream, or use another node.",
                limits::DATABASE_STREAMS_MAX
            );
            let full =
                convert::Answer::new(Code::ResourceExhausted, Reason::LimitExceeded, message);
            return Err(full.status());
        }
        open.insert(owner, own + 1);
        Ok(Slot { slots: self.clone(), owner })
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut open = self.slots.0.lock();
        if let Some(count @ 2..) = open.remove(&self.owner) {
            open.insert(self.owner, count - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_are_limited_per_certificate_and_per_node() {
        let slots = Arc::new(StreamSlots::default());
        let take_all = |name: &[u8]| -> Vec<Slot> {
            (0..2_000).filter_map(|_| slots.take(Some(Thumbprint::of(name))).ok()).collect()
        };
        let (mut first, second) = (take_all(b"a"), take_all(b"b"));
        assert_eq!((first.len(), second.len(), take_all(b"c").len()), (500, 250, 125));
        first.truncate(400);
        assert_eq!(take_all(b"c").len(), 175);
        drop((first, second));
        assert!(slots.0.lock().is_empty());
    }
}
