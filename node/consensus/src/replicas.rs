//! Starts and destroys this node's database replicas, so that they match the registry.

mod first_leader;

use std::{collections::BTreeMap, ops::Bound, sync::Arc, time::Duration};

use rookery_base::names::{DatabaseId, GroupId, NodeId};
use rookery_cluster::{Placement as _, Registry};
use rookery_raft::{fence::Fence, handle, identity::NODE_SPACE, types::Member};
use rookery_state::storage::{self, Batch, ControlFlow, Durability, Read};
use tokio::time::Instant;

use crate::{
    DiskSpace, Error, Freshness, Groups, LocalNode, Operations, Proposals,
    groups::machines::DatabaseMachine, peers::members::member,
};

/// Key prefix of the markers for databases whose data this node holds.
const MARKER: &[u8] = b"group/";
/// The value of a marker while its replica is being destroyed.
const DESTROYING: &[u8] = b"destroying";

/// Starts and destroys the database replicas of this node.
pub(crate) struct Replicas {
    local: Arc<LocalNode>,
    groups: Arc<Groups>,
    disk_space: Arc<DiskSpace>,
    freshness: Arc<Freshness>,
    proposals: Arc<Proposals>,
    operations: Arc<Operations>,
}

impl Replicas {
    pub(crate) fn new(disk_space: &Arc<DiskSpace>, operations: &Arc<Operations>) -> Arc<Self> {
        Arc::new(Self {
            local: operations.local.clone(),
            groups: operations.groups.clone(),
            disk_space: disk_space.clone(),
            freshness: operations.freshness.clone(),
            proposals: operations.proposals.clone(),
            operations: operations.clone(),
        })
    }

    /// Starts the database groups that this node should hold according to the registry. Stops the others, and
    /// destroys their keys and data.
    pub(crate) async fn reconcile_groups(self: &Arc<Self>) -> Result<(), Error> {
        let registry = self.local.registry();
        if !registry.is_formed() {
            return Ok(());
        }
        let me = self.local.node_id();
        let held = held_databases(self.local.store.as_ref())?;
        for (id, is_destroying) in &held {
            if *is_destroying {
                self.destroy_replica(*id)?; // A crash interrupted this.
            }
        }
        let wanted = registry.databases().filter(|record| record.is_held_by(me.0));
        let wanted: Vec<DatabaseId> = wanted.map(|record| DatabaseId(record.id)).collect();
        for id in wanted {
            if let Some(group) = self.groups.find(id.into()) {
                if group.may_campaign() {
                    group.raft.runtime_config().elect(true);
                }
            } else if let Err(error) = self.start_database(&registry, id).await {
                self.not_started(id, &error);
            }
        }
        for (id, is_destroying) in held {
            if is_destroying || !self.is_surplus(id) {
                continue;
            }
            // A node that is replaying the cluster log may see a removal after which it was added again.
            let deadline = Instant::now() + crate::limits::GROUP_STEP_INTERVAL;
            if registry.was_deleted(id) || self.freshness.fresh(deadline).await.is_ok() {
                self.drop_database(id).await?;
            }
        }
        Ok(())
    }

    /// Returns whether a database was deleted or has moved off this node. A node that was removed from the cluster
    /// keeps its data.
    fn is_surplus(&self, id: DatabaseId) -> bool {
        let (registry, me) = (self.local.registry(), self.local.node_id());
        let has_moved = registry.database_by_id(id).is_some_and(|record| !record.is_held_by(me.0));
        registry.was_deleted(id) || (has_moved && registry.node(me).is_some())
    }

    /// Reports that a database cannot be started. A storage error stops the node, because it affects the whole node,
    /// and retries could hide it.
    fn not_started(&self, database: DatabaseId, error: &Error) {
        let storage = matches!(error, Error::Storage(_) | Error::Stopped(_));
        if storage && !self.local.jobs.is_ending() {
            (self.local.on_fatal)(format!("database {database} cannot be started: {error}"));
        } else {
            tracing::error!(%database, %error, "a database cannot be started on this node");
        }
    }

    async fn start_database(
        self: &Arc<Self>,
        registry: &Registry,
        id: DatabaseId,
    ) -> Result<(), Error> {
        let Some(record) = registry.database_by_id(id) else { return Ok(()) };
        let mut marker = Batch::default();
        marker.put(NODE_SPACE, marker_key(id), Vec::new());
        self.local.store.write(marker, Durability::Synced)?;
        let fence = Fence::new(record.fence);
        let group =
            self.groups.start_group(id.into(), Arc::new(DatabaseMachine::default()), fence).await?;
        self.proposals.start_due_task(group.id);
        self.operations.start_operations_task(group.id);
        // Every founding node initializes the group with the same voters, even if one of them has already been removed
        // from the cluster. The remaining voters form a majority, and their leader then drops the removed node from the
        // group. If the voter sets differed, a founding node could become the leader of a separate, empty group.
        // openraft rejects this call if the group already has a log. A fence proves that the group exists, and a
        // founding node with an empty log may then be one that was removed and added again.
        if record.fence.is_some() || !record.founding_node_ids.contains(&self.local.node_id().0) {
            return Ok(());
        }
        let members: BTreeMap<u64, Member> = record
            .founding_node_ids
            .iter()
            .filter_map(|id| Some((*id, member(registry.node_or_removed(NodeId(*id))?))))
            .collect();
        let initialized = group.raft.initialize(members).await;
        match initialized {
            Ok(()) => {
                tracing::info!(database = %id, "starting database group");
                self.spread_leader(group, registry.first_leader(id).map(NodeId));
            }
            Err(openraft::errors::RaftError::APIError(_)) => {}
            Err(openraft::errors::RaftError::Fatal(e)) => {
                return Err(Error::Stopped(e.to_string()));
            }
        }
        Ok(())
    }

    async fn drop_database(&self, id: DatabaseId) -> Result<(), Error> {
        // Decide under the lock: once this node has confirmed that it was added again, no append may reach a replica
        // that is then destroyed.
        let running = {
            let mut groups = self.groups.running.write();
            if !self.is_surplus(id) {
                return Ok(());
            }
            groups.remove(&GroupId::from(id))
        };
        if let Some(running) = running {
            handle::shut_down(running.id, running.raft.clone()).await;
            running.state.retire();
            // openraft does not wait for its state machine, which would fail without the group's key. It skips its
            // backlog now, but the current run can take long on a busy node.
            while Arc::strong_count(&running.machine) > 1 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            // Readers discard their results from now on, so they are only given a moment.
            let patience = Instant::now() + Duration::from_secs(5);
            while Arc::strong_count(&running.state) > 1 && Instant::now() < patience {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        }
        // Also wait for the entries and votes that openraft queued before it stopped. It does not queue new ones.
        self.groups.committer.drained().await.map_err(|error| Error::Stopped(error.to_string()))?;
        self.destroy_replica(id)
    }

    fn destroy_replica(&self, id: DatabaseId) -> Result<(), Error> {
        let group = GroupId::from(id);
        // This synced write also persists the database's removal from the registry, which was an earlier, unsynced
        // write to the same write-ahead log. Otherwise a power failure could undo the deletion after the key is
        // destroyed, and the node would restart with a database that it cannot open.
        let mut marker = Batch::default();
        marker.put(NODE_SPACE, marker_key(id), DESTROYING.to_vec());
        self.local.store.write(marker, Durability::Synced)?;
        tracing::info!(database = %id, "shredding the local replica of a database");
        // Destroy the key first: then the database is unreadable, even if a crash prevents the deletion of its records.
        self.local.sentinel.forget(group)?;
        self.local.store.destroy_key(group)?;
        self.local.store.clear_group(group)?;
        let mut marker = Batch::default();
        marker.delete(NODE_SPACE, marker_key(id));
        self.local.store.write(marker, Durability::Synced)?;
        Ok(())
    }
}

/// Returns the databases with data on this node, and whether each is being destroyed.
pub(crate) fn held_databases(read: &dyn Read) -> storage::Result<Vec<(DatabaseId, bool)>> {
    let mut held = Vec::new();
    let end = [MARKER, &[0xff; 9]].concat();
    read.scan(NODE_SPACE, MARKER, Bound::Excluded(&end), &mut |key, value| {
        if let Some(id) = key.strip_prefix(MARKER).and_then(|rest| rest.try_into().ok()) {
            held.push((DatabaseId(u64::from_be_bytes(id)), value[..] == *DESTROYING));
        }
        ControlFlow::Continue(())
    })?;
    Ok(held)
}

fn marker_key(id: DatabaseId) -> Vec<u8> {
    [MARKER, &id.0.to_be_bytes()].concat()
}
