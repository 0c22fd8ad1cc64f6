//! Calls that inspect or compact one replica of a database: its files, its log and its open reads.
//!
//! The replica authorizes the client again. Its scans run one at a time, off the async threads.

mod compactions;
mod scan_queue;
mod transactions;

use std::time::Duration;

use prost::Message as _;
use rookery_authz::{DatabaseOperation, DatabasePermit, ServerOperation};
use rookery_base::names::{DatabaseId, NodeId, Thumbprint};
use rookery_proto::peer::v1::{
    ReplicaAnswer, ReplicaCall, forward_request, forward_response, replica_call::Action,
};
use rookery_raft::log_compaction;
use rookery_state::storage::{Read, Space};
use tokio::{
    task::spawn_blocking,
    time::{Instant, timeout, timeout_at},
};

use super::{Error, Fresh, Group, Reads, peers::forwarding};
use crate::limits;

/// The state of the replica calls on this node.
#[derive(Default)]
pub(super) struct ReplicaCalls {
    scans: scan_queue::ScanQueue,
    compactions: compactions::Compactions,
}

fn authorize(
    fresh: &Fresh,
    author: Thumbprint,
    database: DatabaseId,
    action: Action,
) -> Result<(), Error> {
    let operation = match action {
        Action::Status(_) | Action::Count(_) => DatabaseOperation::ViewStatistics,
        Action::Transactions(_) => DatabaseOperation::ViewTransactions,
        Action::Compact(_) => {
            return fresh.decide_task(author, ServerOperation::CompactDatabase.name(), database);
        }
    };
    let caller = fresh.registry.caller(Some(author));
    Ok(rookery_authz::decide_database(
        caller,
        operation,
        database,
        fresh.at,
        fresh.registry.revision,
    )
    .map(drop)?)
}

impl Reads {
    /// Sends a call to the replica on `node`, or else to the first replica that is available.
    ///
    /// # Errors
    /// Fails if the call is refused, or with an error such as [`Error::NoLeader`] if no replica responds.
    pub async fn inspect_replica(
        &self,
        permit: &DatabasePermit,
        node: Option<NodeId>,
        action: Action,
        deadline: Instant,
    ) -> Result<ReplicaAnswer, Error> {
        let (author, database) = (forwarding::client(permit.author())?, permit.database());
        let nodes = match node {
            Some(node) => vec![node],
            None => [vec![self.local.node_id()], self.groups.other_replicas(database)?].concat(),
        };
        let mut last = Error::NoLeader;
        for node in nodes {
            let deadline = deadline.min(Instant::now() + limits::INSPECTION_TIMEOUT);
            match self.call_replica(node, author, database, action, deadline).await {
                Err(error) if error.is_unavailable() => last = error,
                result => return result,
            }
        }
        Err(last)
    }

    /// Sends a call to one node, which may be this one.
    pub(crate) async fn call_replica(
        &self,
        node: NodeId,
        author: Thumbprint,
        database: DatabaseId,
        action: Action,
        deadline: Instant,
    ) -> Result<ReplicaAnswer, Error> {
        if node == self.local.node_id() {
            let fresh = self.freshness.fresh(deadline).await?;
            return self.serve_replica(&fresh, author, database, action, deadline).await;
        }
        let call = ReplicaCall { group: database.0, action: Some(action) };
        let response =
            self.peers.forward(node, author, forward_request::Call::Replica(call), deadline);
        let forward_response::Result::Read(bytes) = response.await? else {
            return Err(Error::unexpected_answer());
        };
        ReplicaAnswer::decode(bytes.as_slice()).map_err(|_| Error::unexpected_answer())
    }

    /// Authorizes a call and serves it from this node's replica.
    pub(crate) async fn serve_replica(
        &self,
        fresh: &Fresh,
        author: Thumbprint,
        database: DatabaseId,
        action: Action,
        deadline: Instant,
    ) -> Result<ReplicaAnswer, Error> {
        authorize(fresh, author, database, action)?;
        let stale_ok = matches!(action, Action::Status(_) | Action::Compact(_));
        let group = self.groups.readable_replica(database, stale_ok).ok_or(Error::NotLeader)?;
        let mut answer = ReplicaAnswer::default();
        match action {
            Action::Status(_) => {
                answer.disk_bytes = self.local.store.disk_bytes(group.id)?;
                let age = group.state.oldest_view_age();
                answer.oldest_read_age_ms = age.and_then(|age| age.as_millis().try_into().ok());
            }
            Action::Count(_) => {
                let counting = self.scan_replica(author, &group, deadline, |read, space, _| {
                    Ok(rookery_database::statistics::count(read, space)?)
                });
                answer.statistics = Some(counting.await?);
            }
            Action::Transactions(limit) => {
                let registry = fresh.registry.clone();
                let listing =
                    self.scan_replica(author, &group, deadline, move |read, space, applied| {
                        transactions::list(read, space, applied, limit as usize, &registry)
                    });
                answer.transactions = listing.await?;
            }
            Action::Compact(operation) => {
                let compactions = &self.replica_calls.compactions;
                let hold = Duration::from_millis(self.local.config.raft.hold_entries_ms);
                let (replica, committer) = (group.clone(), self.groups.committer.clone());
                // The log still contains the deleted documents. If it cannot be purged, the state is compacted anyway.
                let purge = async move {
                    let (raft, state, transfers) =
                        (&replica.raft, &replica.state, &replica.transfers);
                    let purging =
                        log_compaction::purge_now(raft, state, transfers, operation, hold);
                    let _purged = timeout(limits::PURGE_TIMEOUT, purging).await;
                    drop(committer.drained().await);
                };
                if let Some(sizes) =
                    compactions.poll(&self.local.store, group.id, operation, purge).await?
                {
                    answer.disk_bytes_before = Some(sizes.bytes_before);
                    answer.disk_bytes = sizes.bytes_after;
                }
            }
        }
        Ok(answer)
    }

    /// Runs `scan` on a linearizable view of a replica. Its last argument is the applied index.
    async fn scan_replica<T: Send + 'static>(
        &self,
        author: Thumbprint,
        group: &Group,
        deadline: Instant,
        scan: impl FnOnce(&dyn Read, Space, u64) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let work = self.local.cancel_if_deleted(DatabaseId(group.id.0), async {
            self.groups.linearize(group, deadline).await?;
            let (applied, _) = group.state.applied();
            // An entry can be applied before this node has written it to its own log.
            self.groups
                .committer
                .drained()
                .await
                .map_err(|error| Error::Stopped(error.to_string()))?;
            let turn = self.replica_calls.scans.wait(author).await;
            let (view, space) = group.state.view();
            let task = spawn_blocking(move || {
                let _turn = turn; // The scan continues even if its caller gives up.
                scan(view.as_ref(), space, applied)
            });
            let result = task.await.map_err(|error| Error::Stopped(error.to_string()))?;
            group.check_not_retired()?;
            result
        });
        timeout_at(deadline, work).await.unwrap_or(Err(Error::Timeout))
    }
}
