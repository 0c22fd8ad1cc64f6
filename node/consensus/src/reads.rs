//! Database reads. A node that does not hold the database forwards them to one that does.

use std::{pin::pin, sync::Arc, time::Instant};

use rookery_authz::{DatabaseOperation, DatabasePermit};
use rookery_base::names::{DatabaseId, GroupId, NodeId};
use rookery_database::requests::{self, AnyRead, View};
use rookery_proto::{
    document::v1::Position,
    peer::v1::{self as peer, DatabaseRead},
};

use super::{Consensus, Error, Group, peers::forwarding};
use crate::limits;

impl Consensus {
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
        let group = self.readable_replica(permit.database(), read.stale_ok());
        let work = pin!(async {
            let Some(group) = group else {
                return Box::pin(self.read_there(permit, read, deadline)).await;
            };
            if !read.stale_ok() {
                let read = &mut *read;
                let forwarded = self.linearize_or(&group, deadline, move || {
                    self.read_there(permit, read, deadline)
                });
                if forwarded.await?.is_some() {
                    return Ok(());
                }
            }
            self.read_here(&group, permit, read).await
        });
        self.cancel_if_deleted(permit.database(), work).await
    }

    /// Returns this node's replica, unless it may lag behind because the disk is full. A node with free space then
    /// serves the read.
    pub(super) fn readable_replica(
        &self,
        database: DatabaseId,
        stale_ok: bool,
    ) -> Option<Arc<Group>> {
        let group = self.serving_group(database.into())?;
        (stale_ok || !self.is_full() || group.is_leader()).then_some(group)
    }

    /// Returns the other nodes that hold a database, starting with its leader if that is known.
    pub(super) fn other_replicas(&self, database: DatabaseId) -> Result<Vec<NodeId>, Error> {
        let registry = self.registry();
        let record = registry.database_by_id(database).ok_or(Error::NotLeader)?;
        let leader = self.groups.find(GroupId::from(database)).and_then(|group| group.leader());
        let mut nodes: Vec<NodeId> = record.node_ids.iter().copied().map(NodeId).collect();
        nodes.retain(|node| *node != self.node_id());
        nodes.sort_by_key(|node| Some(*node) != leader);
        Ok(nodes)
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
        let registry = self.registry();
        let record = registry.database_by_id(permit.database());
        let is_consistent = read.is_consistent();
        let shows_operations = permit.operation() == DatabaseOperation::ViewOperations;
        let pause = shows_operations.then(|| self.operations_pause(group)).flatten();
        let mut answer = |state: &dyn rookery_state::storage::Read, space| {
            read.answer(&View {
                read: state,
                space,
                position: Position { index, registry_revision: permit.revision() },
                node: &self.config.node.name,
                cluster_id: &registry.cluster_id,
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

    /// Waits until this node has applied everything that was committed when the call began.
    ///
    /// # Errors
    /// [`Error::NoLeader`] or [`Error::NoQuorum`] if no leader can confirm the read index; [`Error::Timeout`] if the
    /// deadline expires.
    pub(super) async fn linearize(&self, group: &Group, deadline: Instant) -> Result<(), Error> {
        let index = self.wait_for_read_index(group, deadline).await?;
        group.wait_applied(index, deadline).await
    }

    /// Returns a read index. Retries while the group has no leader.
    pub(super) async fn wait_for_read_index(
        &self,
        group: &Group,
        deadline: Instant,
    ) -> Result<u64, Error> {
        loop {
            group.check_not_retired()?;
            match group.reads.index(deadline).await {
                Ok(index) => return Ok(index),
                Err(error) if error.is_transient() => {
                    let pause = std::time::Duration::from_millis(20);
                    if Instant::now() + pause >= deadline {
                        return Err(error);
                    }
                    tokio::time::sleep(pause).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Waits until this node's registry contains everything that was committed when the call began.
    ///
    /// # Errors
    /// [`Error::NoLeader`] or [`Error::NoQuorum`] if no leader can confirm the read index; [`Error::Timeout`] if the
    /// deadline expires.
    pub async fn linearize_cluster(&self, deadline: Instant) -> Result<(), Error> {
        let group = self.group(GroupId::CLUSTER)?;
        self.linearize(&group, deadline).await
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
        for node in self.other_replicas(permit.database())? {
            let patience = deadline.min(Instant::now() + limits::PEER_ANSWER_TIMEOUT);
            let answer = self.forward(node, author, call.clone(), patience).await;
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
    pub(super) async fn serve_forwarded_read(
        &self,
        permit: &DatabasePermit,
        read: &DatabaseRead,
        deadline: Instant,
    ) -> Result<Vec<u8>, Error> {
        let decoded = requests::decode(&read.rpc, &read.request, permit);
        let mut read = decoded.map_err(|refusal| Error::Refused(Box::new(refusal)))?;
        // A forwarded read is never forwarded again, so this node must hold the database.
        let group = self.serving_group(permit.database().into()).ok_or(Error::NotLeader)?;
        if !read.stale_ok() {
            self.linearize_unless_behind(&group, deadline).await?;
        }
        self.read_here(&group, permit, read.as_mut()).await?;
        Ok(read.encode_answer())
    }
}
