//! Starts queries on a snapshot of this node's replica, or on a node that has a replica.
//!
//! A forwarded query stays open on the other node, so all its messages come from one snapshot. This node fetches them
//! one at a time, and the other node authorizes the client for each message. While the query is still running, the
//! other node responds with empty messages. This distinguishes a slow query from an unreachable node.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use futures::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use parking_lot::Mutex;
use prost::Message as _;
use rookery_proto::{
    document::v1::{Position, QueryDocumentsRequest, QueryDocumentsResponse},
    log::v1::Refusal,
    peer::v1::{QueryStep, forward_request::Call, forward_response, query_step::Action},
};
use tokio::{
    runtime::Handle,
    time::{sleep_until, timeout},
};

use super::{Consensus, Error, Group, groups::state_machine::MachineError, peers::forwarding};
use crate::{
    authz::DatabasePermit,
    database::requests::Reader,
    limits,
    names::{GroupId, NodeId, Thumbprint},
    query::{self, Request, Scheduler, Snapshot},
};

/// The messages of a running query. Dropping the stream cancels the query.
pub type QueryMessages = BoxStream<'static, Result<QueryDocumentsResponse, Error>>;

/// The queries that run on this node.
#[derive(Default)]
pub(super) struct Queries {
    scheduler: Arc<Scheduler>,
    forwarded: Arc<Mutex<BTreeMap<QueryKey, Arc<OpenQuery>>>>,
}

/// Identifies a forwarded query. Only the same node can continue it, for the same client and database.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct QueryKey {
    pub node: NodeId,
    pub author: Thumbprint,
    pub group: u64,
    pub id: u64,
}

struct OpenQuery {
    messages: tokio::sync::Mutex<QueryMessages>,
    /// Closes the query at its deadline, in case the forwarding node has failed.
    expiry: tokio::task::AbortHandle,
}

impl Drop for OpenQuery {
    fn drop(&mut self) {
        self.expiry.abort();
    }
}

impl Consensus {
    /// Starts a query on this node, or on a node that holds the database.
    ///
    /// # Errors
    /// Same as for [`Consensus::read`].
    pub async fn query(
        &self,
        permit: &DatabasePermit,
        request: Request,
        deadline: Instant,
    ) -> Result<QueryMessages, Error> {
        let work = async {
            match self.readable_replica(permit.database(), request.message().stale_ok) {
                Some(group) => self.query_here(&group, permit, request, deadline, deadline).await,
                None => Box::pin(self.query_there(permit, request.message(), deadline)).await,
            }
        };
        self.while_it_stands(permit.database(), std::pin::pin!(work)).await
    }

    async fn query_here(
        &self,
        group: &Group,
        permit: &DatabasePermit,
        request: Request,
        start_deadline: Instant,
        deadline: Instant,
    ) -> Result<QueryMessages, Error> {
        if !request.message().stale_ok {
            self.linearize(group, start_deadline).await?;
        }
        let (read, space, applied) =
            group.state.view_with_record().map_err(|error| match error {
                MachineError::Storage(error) => Error::Storage(error),
                MachineError::Entry { .. } | MachineError::Record { .. } => {
                    Error::Stopped(error.to_string())
                }
            })?;
        let position =
            Position { index: applied.state().index, registry_revision: permit.revision() };
        // Renewed certificates share the limits of their registration.
        let owner = permit.author().thumbprint().map(|it| self.registry().primary(&it));
        let messages = self.queries.scheduler.start(
            request,
            Snapshot { read, space, position },
            owner,
            deadline,
        )?;
        Ok(messages.map_err(Error::from).boxed())
    }

    async fn query_there(
        &self,
        permit: &DatabasePermit,
        request: &QueryDocumentsRequest,
        deadline: Instant,
    ) -> Result<QueryMessages, Error> {
        let author = forwarding::client(permit.author())?;
        let group = GroupId::from(permit.database()).0;
        let mut last = Error::NoLeader;
        for node in self.other_replicas(permit.database())? {
            let consensus = self.arc().ok_or(Error::NotLeader)?;
            let key = QueryKey { node, author, group, id: rand::random() };
            let mut remote = RemoteQuery { consensus, key, deadline, is_open: true };
            match remote
                .step(Action::Start(request.encode_to_vec()), limits::PEER_ANSWER_TIMEOUT)
                .await
            {
                Ok(first) => {
                    let rest = stream::try_unfold(remote, RemoteQuery::next_message);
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
    pub(super) async fn serve_forwarded_query(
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
                Error::refused("INVALID_ARGUMENT", "the forwarded query is malformed")
            })?;
            let request = Request::new(message, Reader::from(permit)).map_err(refused)?;
            // A forwarded query is never forwarded again, so this node must hold the database.
            let group = self.group(permit.database().into())?;
            let messages =
                self.query_here(&group, permit, request, step_deadline, deadline).await?;
            self.queries.open(key, messages, deadline)?;
        }
        let time_left = step_deadline.saturating_duration_since(Instant::now());
        self.queries.poll(key, limits::FORWARDED_QUERY_POLL.min(time_left / 2)).await
    }
}

impl Queries {
    fn open(&self, key: QueryKey, messages: QueryMessages, deadline: Instant) -> Result<(), Error> {
        let mut open = self.forwarded.lock();
        if open.len() >= limits::FORWARDED_QUERIES_MAX {
            return Err(refused(query::busy()));
        }
        let forwarded = Arc::downgrade(&self.forwarded);
        let expiry = tokio::spawn(async move {
            sleep_until((deadline + limits::DEADLINE_SLACK).into()).await;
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
        let lost = || refused(query::interrupted());
        let open = self.forwarded.lock().get(&key).cloned().ok_or_else(lost)?;
        let mut messages = open.messages.try_lock().map_err(|_| lost())?;
        let Ok(next) = timeout(wait, messages.next()).await else { return Ok(Vec::new()) };
        if !matches!(&next, Some(Ok(message)) if message.summary.is_none()) {
            self.close(key);
        }
        Ok(next.ok_or_else(lost)??.encode_to_vec())
    }

    pub(super) fn close(&self, key: QueryKey) {
        self.forwarded.lock().remove(&key);
    }
}

/// A query that runs on the node `key.node`. Dropping it cancels the query there.
struct RemoteQuery {
    consensus: Arc<Consensus>,
    key: QueryKey,
    deadline: Instant,
    is_open: bool,
}

impl RemoteQuery {
    async fn next_message(mut self) -> Result<Option<(QueryDocumentsResponse, Self)>, Error> {
        while self.is_open {
            if Instant::now() >= self.deadline {
                return Err(refused(query::deadline_exceeded()));
            }
            match self.step(Action::Next(true), limits::STREAM_STEP_TIMEOUT).await {
                Ok(Some(message)) => return Ok(Some((message, self))),
                Ok(None) => {}
                // Do not retry: no other node has this snapshot, and repeating a step could skip a message.
                Err(error) if error.is_unavailable() => return Err(refused(query::interrupted())),
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    async fn step(
        &mut self,
        action: Action,
        wait: Duration,
    ) -> Result<Option<QueryDocumentsResponse>, Error> {
        let until = (Instant::now() + wait).min(self.deadline + limits::DEADLINE_SLACK);
        let response = self
            .consensus
            .forward(self.key.node, self.key.author, self.call(action), until)
            .await?;
        let forward_response::Result::Read(bytes) = response else {
            return Err(Error::unexpected_answer());
        };
        let message = QueryDocumentsResponse::decode(bytes.as_slice())
            .map_err(|_| Error::unexpected_answer())?;
        self.is_open = message.summary.is_none();
        Ok((!bytes.is_empty()).then_some(message))
    }

    fn call(&self, action: Action) -> Call {
        let time_left = self.deadline.saturating_duration_since(Instant::now());
        let timeout_ms = u32::try_from(time_left.as_millis()).unwrap_or(u32::MAX);
        Call::Query(QueryStep {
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
            let (consensus, key, call) =
                (self.consensus.clone(), self.key, self.call(Action::Cancel(true)));
            runtime.spawn(async move {
                // If this call fails, the query ends at its deadline.
                let until = Instant::now() + limits::PEER_ANSWER_TIMEOUT;
                drop(consensus.forward(key.node, key.author, call, until).await);
            });
        }
    }
}

fn refused(refusal: Refusal) -> Error {
    Error::Refused(Box::new(refusal))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn forwarded_query_is_private_and_ends_when_cancelled_or_expired() {
        let queries = Queries::default();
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
