//! Starts queries on a snapshot of this node's replica, or on a node that has a replica.
//!
//! A forwarded query stays open on the other node, so all its messages come from one snapshot. This node fetches them
//! one at a time, and the other node authorizes the client for each message. While the query is still running, the
//! other node responds with empty messages. This distinguishes a slow query from an unreachable node.
//! Exports are forwarded in the same way.

mod exports;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use parking_lot::Mutex;
use prost::Message;
use rookery_authz::DatabasePermit;
use rookery_base::{
    config::Config,
    names::{GroupId, NodeId, Thumbprint},
};
use rookery_database::requests::Reader;
use rookery_proto::{
    Reason,
    document::v1::{Position, QueryDocumentsRequest, QueryDocumentsResponse},
    exchange::v1::ExportDatabaseResponse,
    log::v1::Refusal,
    peer::v1::{QueryStep, forward_request::Call, forward_response, query_step::Action},
};
use rookery_query::{Request, Scheduler, Snapshot};
use rookery_raft::state_machine::MachineError;
use tokio::{
    runtime::Handle,
    time::{Instant, sleep_until, timeout},
};

pub use self::exports::ExportMessages;
use super::{Error, Group, Peers, Reads, peers::forwarding};
use crate::limits;

/// The messages of a running query. Dropping the stream cancels the query.
pub type QueryMessages = Messages<QueryDocumentsResponse>;

type Messages<M> = BoxStream<'static, Result<M, Error>>;

/// A message of a stream that can be forwarded. Its encoding is never empty.
pub(super) trait Streamed: Message + Default + Send + 'static {
    fn call(step: QueryStep) -> Call;

    fn is_last(&self) -> bool;

    /// Returns the error for a stream whose node has failed.
    fn interrupted() -> Refusal;
}

impl Streamed for QueryDocumentsResponse {
    fn call(step: QueryStep) -> Call {
        Call::Query(step)
    }

    fn is_last(&self) -> bool {
        self.summary.is_some()
    }

    fn interrupted() -> Refusal {
        rookery_query::interrupted()
    }
}

/// The queries that run on this node.
pub(super) struct Queries {
    scheduler: Arc<Scheduler>,
    pub forwarded: Forwarded<QueryDocumentsResponse>,
    exports: Forwarded<ExportDatabaseResponse>,
}

impl Queries {
    pub(super) fn new(config: &Config) -> Self {
        let scheduler = Scheduler::new(Duration::from_millis(config.log.slow_query_ms));
        Self {
            scheduler: Arc::new(scheduler),
            forwarded: Forwarded::default(),
            exports: Forwarded::default(),
        }
    }
}

/// The streams that this node serves for other nodes.
#[derive(Default)]
pub(super) struct Forwarded<M>(Arc<Mutex<BTreeMap<QueryKey, Arc<OpenQuery<M>>>>>);

/// Identifies a forwarded query. Only the same node can continue it, for the same client and database.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct QueryKey {
    pub node: NodeId,
    pub author: Thumbprint,
    pub group: u64,
    pub id: u64,
}

struct OpenQuery<M> {
    messages: tokio::sync::Mutex<Messages<M>>,
    /// Closes the query at its deadline, in case the forwarding node has failed.
    expiry: tokio::task::AbortHandle,
}

impl<M> Drop for OpenQuery<M> {
    fn drop(&mut self) {
        self.expiry.abort();
    }
}

impl Reads {
    /// Starts a query on this node, or on a node that holds the database.
    ///
    /// # Errors
    /// Same as for [`Self::read`].
    pub async fn query(
        &self,
        permit: &DatabasePermit,
        request: Request,
        deadline: Instant,
    ) -> Result<QueryMessages, Error> {
        let work = async {
            let stale_ok = request.message().stale_ok;
            let forward = || self.query_there(permit, request.message().encode_to_vec(), deadline);
            let Some(group) = self.groups.readable_replica(permit.database(), stale_ok) else {
                return Box::pin(forward()).await;
            };
            if !stale_ok
                && let Some(messages) = self.groups.linearize_or(&group, deadline, forward).await?
            {
                return Ok(messages);
            }
            self.query_here(&group, permit, request, deadline)
        };
        self.local.cancel_if_deleted(permit.database(), std::pin::pin!(work)).await
    }

    fn query_here(
        &self,
        group: &Group,
        permit: &DatabasePermit,
        request: Request,
        deadline: Instant,
    ) -> Result<QueryMessages, Error> {
        self.query_replica(
            group,
            request,
            permit.author().thumbprint(),
            permit.revision(),
            deadline,
        )
    }

    /// Starts an authorized query on the current state of a local replica.
    pub(crate) fn query_replica(
        &self,
        group: &Group,
        request: Request,
        author: Option<Thumbprint>,
        registry_revision: u64,
        deadline: Instant,
    ) -> Result<QueryMessages, Error> {
        // Renewed certificates share the limits of their registration.
        let owner = author.map(|it| self.local.registry().primary(&it));
        let messages = self.queries.scheduler.start(
            request,
            snapshot(group, registry_revision)?,
            owner,
            deadline.into_std(),
        )?;
        Ok(messages.map_err(Error::from).boxed())
    }

    async fn query_there<M: Streamed>(
        &self,
        permit: &DatabasePermit,
        request: Vec<u8>,
        deadline: Instant,
    ) -> Result<Messages<M>, Error> {
        let author = forwarding::client(permit.author())?;
        let group = GroupId::from(permit.database()).0;
        let mut last = Error::NoLeader;
        for node in self.groups.other_replicas(permit.database())? {
            let peers = self.peers.clone();
            let key = QueryKey { node, author, group, id: rand::random() };
            let mut remote = RemoteQuery { peers, key, deadline, wrap: M::call, is_open: true };
            match remote
                .step::<M>(Action::Start(request.clone()), limits::PEER_ANSWER_TIMEOUT)
                .await
            {
                Ok(first) => {
                    let rest = stream::try_unfold(remote, RemoteQuery::next_message::<M>);
                    return Ok(stream::iter(first.map(Ok)).chain(rest).boxed());
                }
                Err(error) if error.is_unavailable() => last = error,
                Err(error) => return Err(error),
            }
        }
        Err(last)
    }

    /// Starts or continues a query for another node. Returns the next message, or an empty response if that message is
    /// not ready yet.
    pub(crate) async fn serve_forwarded_query(
        &self,
        permit: &DatabasePermit,
        key: QueryKey,
        step: QueryStep,
        step_deadline: Instant,
    ) -> Result<Vec<u8>, Error> {
        if let Some(Action::Start(bytes)) = step.action {
            let deadline = Instant::now()
                + Duration::from_millis(step.timeout_ms.into()).min(limits::DEADLINE_MAX);
            let message = QueryDocumentsRequest::decode(bytes.as_slice()).map_err(|_| {
                Error::refused(Reason::InvalidArgument, "the forwarded query is malformed")
            })?;
            let request = Request::new(message, Reader::from(permit)).map_err(refused)?;
            // A forwarded query is never forwarded again, so this node must hold the database.
            let group =
                self.groups.serving_group(permit.database().into()).ok_or(Error::NotLeader)?;
            if !request.message().stale_ok {
                self.groups.linearize_unless_behind(&group, step_deadline).await?;
            }
            let messages = self.query_here(&group, permit, request, deadline)?;
            self.queries.forwarded.open(key, messages, deadline)?;
        }
        let time_left = step_deadline.saturating_duration_since(Instant::now());
        self.queries.forwarded.poll(key, limits::FORWARDED_QUERY_POLL.min(time_left / 2)).await
    }
}

impl<M: Streamed> Forwarded<M> {
    fn open(&self, key: QueryKey, messages: Messages<M>, deadline: Instant) -> Result<(), Error> {
        let mut open = self.0.lock();
        if open.len() >= limits::FORWARDED_QUERIES_MAX {
            return Err(refused(rookery_query::busy()));
        }
        let forwarded = Arc::downgrade(&self.0);
        let expiry = tokio::spawn(async move {
            sleep_until(deadline + limits::DEADLINE_SLACK).await;
            if let Some(forwarded) = forwarded.upgrade() {
                forwarded.lock().remove(&key);
            }
        });
        open.insert(
            key,
            Arc::new(OpenQuery { messages: messages.into(), expiry: expiry.abort_handle() }),
        );
        Ok(())
    }

    async fn poll(&self, key: QueryKey, wait: Duration) -> Result<Vec<u8>, Error> {
        let lost = || refused(M::interrupted());
        let open = self.0.lock().get(&key).cloned().ok_or_else(lost)?;
        let mut messages = open.messages.try_lock().map_err(|_| lost())?;
        let Ok(next) = timeout(wait, messages.next()).await else { return Ok(Vec::new()) };
        if !matches!(&next, Some(Ok(message)) if !message.is_last()) {
            self.close(key);
        }
        Ok(next.ok_or_else(lost)??.encode_to_vec())
    }

    pub(super) fn close(&self, key: QueryKey) {
        self.0.lock().remove(&key);
    }
}

/// A query that runs on the node `key.node`. Dropping it cancels the query there.
struct RemoteQuery {
    peers: Arc<Peers>,
    key: QueryKey,
    deadline: Instant,
    wrap: fn(QueryStep) -> Call,
    is_open: bool,
}

impl RemoteQuery {
    async fn next_message<M: Streamed>(mut self) -> Result<Option<(M, Self)>, Error> {
        while self.is_open {
            if Instant::now() >= self.deadline {
                return Err(refused(rookery_query::deadline_exceeded()));
            }
            match self.step(Action::Next(true), limits::STREAM_STEP_TIMEOUT).await {
                Ok(Some(message)) => return Ok(Some((message, self))),
                Ok(None) => {}
                // Do not retry: no other node has this snapshot, and repeating a step could skip a message.
                Err(error) if error.is_unavailable() => return Err(refused(M::interrupted())),
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    async fn step<M: Streamed>(
        &mut self,
        action: Action,
        wait: Duration,
    ) -> Result<Option<M>, Error> {
        let until = (Instant::now() + wait).min(self.deadline + limits::DEADLINE_SLACK);
        let response =
            self.peers.forward(self.key.node, self.key.author, self.call(action), until).await?;
        let forward_response::Result::Read(bytes) = response else {
            return Err(Error::unexpected_answer());
        };
        let message = M::decode(bytes.as_slice()).map_err(|_| Error::unexpected_answer())?;
        self.is_open = !message.is_last();
        Ok((!bytes.is_empty()).then_some(message))
    }

    fn call(&self, action: Action) -> Call {
        let time_left = self.deadline.saturating_duration_since(Instant::now());
        let timeout_ms = u32::try_from(time_left.as_millis()).unwrap_or(u32::MAX);
        (self.wrap)(QueryStep {
            group: self.key.group,
            id: self.key.id,
            timeout_ms,
            action: Some(action),
        })
    }
}

impl Drop for RemoteQuery {
    fn drop(&mut self) {
        if self.is_open
            && let Ok(runtime) = Handle::try_current()
        {
            let (peers, key, call) =
                (self.peers.clone(), self.key, self.call(Action::Cancel(true)));
            runtime.spawn(async move {
                // If this call fails, the query ends at its deadline.
                let until = Instant::now() + limits::PEER_ANSWER_TIMEOUT;
                drop(peers.forward(key.node, key.author, call, until).await);
            });
        }
    }
}

pub(crate) fn snapshot(group: &Group, registry_revision: u64) -> Result<Snapshot, Error> {
    let view = group.state.view_with_record();
    group.check_not_retired()?;
    let (read, space, applied) = view.map_err(|error| match error {
        MachineError::Storage(error) => Error::Storage(error),
        MachineError::Entry { .. } | MachineError::Record { .. } => {
            Error::Stopped(error.to_string())
        }
    })?;
    let position = Position { index: applied.state().index, registry_revision };
    Ok(Snapshot { read, space, position })
}

fn refused(refusal: Refusal) -> Error {
    Error::Refused(Box::new(refusal))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn forwarded_query_is_private_and_ends_when_cancelled_or_expired() {
        let queries = Forwarded::<QueryDocumentsResponse>::default();
        let key = QueryKey { node: NodeId(1), author: Thumbprint::of(b"a"), group: 1, id: 7 };
        queries
            .open(key, stream::pending().boxed(), Instant::now() + limits::DEADLINE_MAX)
            .unwrap();
        assert!(queries.poll(key, Duration::ZERO).await.unwrap().is_empty());
        let other = QueryKey { author: Thumbprint::of(b"b"), ..key };
        assert!(queries.poll(other, Duration::ZERO).await.is_err());
        queries.close(key);
        assert!(queries.poll(key, Duration::ZERO).await.is_err());

        queries
            .open(key, stream::pending().boxed(), Instant::now() - limits::DEADLINE_SLACK)
            .unwrap();
        let expired = async { while queries.poll(key, Duration::from_millis(5)).await.is_ok() {} };
        timeout(Duration::from_secs(10), expired).await.unwrap();
    }
}
