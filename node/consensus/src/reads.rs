//! Database reads. A node that does not hold the database forwards them to one that does.

use std::{pin::pin, sync::Arc};

use rookery_authz::{DatabaseOperation, DatabasePermit};
use rookery_base::names::GroupId;
use rookery_database::requests::{self, AnyRead, View};
use rookery_proto::{
    document::v1::Position,
    peer::v1::{self as peer, DatabaseRead},
};
use tokio::time::Instant;

use super::{Error, Freshness, Group, Groups, LocalNode, Peers, Proposals, peers::forwarding};
use crate::{limits, queries::Queries, replica_calls::ReplicaCalls};

/// The read path: reads, queries, exports and inspections of databases.
pub struct Reads {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) groups: Arc<Groups>,
    pub(crate) freshness: Arc<Freshness>,
    pub(crate) proposals: Arc<Proposals>,
    pub(crate) queries: Queries,
    pub(crate) replica_calls: ReplicaCalls,
}

impl Reads {
    pub(crate) fn new(peers: &Arc<Peers>, proposals: &Arc<Proposals>) -> Arc<Self> {
        Arc::new(Self {
            local: proposals.local.clone(),
            peers: peers.clone(),
            groups: proposals.groups.clone(),
            freshness: proposals.freshness.clone(),
            proposals: proposals.clone(),
            queries: Queries::new(&proposals.local.config),
            replica_calls: Default::default(),
        })
    }

    /// Serves a read on this node, or forwards it to a node that holds the database.
    ///
    /// # Errors
    /// Fails if the read is refused, or with an error such as [`Error::NoLeader`] if the database is unavailable.
    pub async fn read(
        &self,
        permit: &DatabasePermit,
        read: &mut dyn AnyRead,
        deadline: Instant,
    ) -> Result<(), Error> {
        let group = self.groups.readable_replica(permit.database(), read.stale_ok());
        let work = pin!(async {
            let Some(group) = group else {
                return Box::pin(self.read_there(permit, read, deadline)).await;
            };
            if !read.stale_ok() {
                let read = &mut *read;
                let forwarded = self.groups.linearize_or(&group, deadline, move || {
                    self.read_there(permit, read, deadline)
                });
                if forwarded.await?.is_some() {
                    return Ok(());
                }
            }
            self.read_here(&group, permit, read).await
        });
        self.local.cancel_if_deleted(permit.database(), work).await
    }

    async fn read_here(
        &self,
        group: &Group,
        permit: &DatabasePermit,
        read: &mut dyn AnyRead,
    ) -> Result<(), Error> {
        if !read.is_light() {
            rookery_base::cpu::heavy_step().await;
        }
        let (index, _) = group.state.applied();
        let registry = self.local.registry();
        let record = registry.database_by_id(permit.database());
        let is_consistent = read.is_consistent();
        let shows_operations = permit.operation() == DatabaseOperation::ViewOperations;
        let pause = shows_operations.then(|| self.proposals.operations_pause(group)).flatten();
        let mut answer = |state: &dyn rookery_state::storage::Read, space| {
            read.answer(&View {
                read: state,
                space,
                position: Position { index, registry_revision: permit.revision() },
                node: &self.local.config.node.name,
                cluster_id: registry.founding_id(),
                size_bytes_max: record.map_or(0, |record| record.size_bytes_max),
                pause: pause.as_ref(),
            })
        };
        let answered = if is_consistent {
            let (view, space) = group.state.view();
            answer(view.as_ref(), space)
        } else {
            group.state.read(answer)
        };
        group.check_not_retired()?;
        Ok(answered?)
    }

    async fn read_there(
        &self,
        permit: &DatabasePermit,
        read: &mut dyn AnyRead,
        deadline: Instant,
    ) -> Result<(), Error> {
        let author = forwarding::client(permit.author())?;
        let (rpc, request) = read.encode_request();
        let call = peer::forward_request::Call::Read(DatabaseRead {
            group: GroupId::from(permit.database()).0,
            rpc: rpc.to_owned(),
            request,
        });
        let mut last = Error::NoLeader;
        for node in self.groups.other_replicas(permit.database())? {
            let patience = deadline.min(Instant::now() + limits::PEER_ANSWER_TIMEOUT);
            let answer = self.peers.forward(node, author, call.clone(), patience).await;
            let given = match answer.map_err(Error::from) {
                Ok(given) => given,
                Err(error) if error.is_unavailable() => {
                    last = error;
                    continue;
                }
                Err(error) => return Err(error),
            };
            let peer::forward_response::Result::Read(bytes) = given else {
                return Err(Error::unexpected_answer());
            };
            return read.decode_answer(&bytes).map_err(|_| Error::unexpected_answer());
        }
        Err(last)
    }

    /// Serves a read that another node forwarded. `permit` is the result of authorizing the author on this node.
    pub(crate) async fn serve_forwarded_read(
        &self,
        permit: &DatabasePermit,
        read: &DatabaseRead,
        deadline: Instant,
    ) -> Result<Vec<u8>, Error> {
        let decoded = requests::decode(&read.rpc, &read.request, permit);
        let mut read = decoded.map_err(|refusal| Error::Refused(Box::new(refusal)))?;
        // A forwarded read is never forwarded again, so this node must hold the database.
        let group = self.groups.serving_group(permit.database().into()).ok_or(Error::NotLeader)?;
        if !read.stale_ok() {
            self.groups.linearize_unless_behind(&group, deadline).await?;
        }
        self.read_here(&group, permit, read.as_mut()).await?;
        Ok(read.encode_answer())
    }
}
