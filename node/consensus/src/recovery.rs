//! Reads the data folder of a stopped node, and turns it into a new cluster after the loss of the majority (ADR 48).
//!
//! **Invariant:** a recovery is one atomic write. A folder is never partly in the old cluster and partly in the new one.

use std::{collections::BTreeMap, sync::Arc};

use rookery_base::names::{DatabaseId, DatabaseName, GroupId, RequestId, Timestamp};
use rookery_cluster::{Cluster, Placement as _};
use rookery_proto::log::v1::{
    Applied, ClusterCommand, Command, DatabaseRecord, GroupFence, NodeRecord, RecoverCluster,
    SurvivingDatabase, cluster_command, command,
};
use rookery_raft::{
    identity::Identity,
    recovery::StoppedReplica,
    state_machine::{Machine, MachineError},
};
use rookery_state::{
    recovery::{DatabaseFate, DatabaseView, Recovery},
    storage::{Batch, Durability, Error, Overlay, Read, Result, Space, Store},
};
use rookery_storage::Sentinel;

use crate::{
    groups::machines::{DatabaseMachine, machine_error},
    limits,
    peers::members::member,
    proposals::answer,
    replicas::held_databases,
};

/// The author of a recovery in the audit log.
const AUTHOR: &str = "owner of the data folder";

/// Returns the content of a database, or `None` if the node knows no database with this name. Writes nothing.
///
/// # Errors
/// Fails if the node has no replica of the database, or the store is damaged.
pub fn view_database(read: &Arc<dyn Read>, name: &DatabaseName) -> Result<Option<DatabaseView>> {
    let (node, _) = StoppedNode::open(&**read)?;
    let registry = node.cluster.registry();
    let Some(record) = registry.database(name) else { return Ok(None) };
    let Some(replica) = node.replica(record)?.filter(|replica| replica.last.is_some()) else {
        let message = format!("this node has no replica of database {name}; use another node");
        return Err(Error::Folder(message));
    };
    Ok(Some(DatabaseView {
        space: replica.state.space(),
        index: replica.last.map_or(0, |last| last.index),
        cluster_id: registry.cluster_id.clone(),
        id: DatabaseId(record.id),
        last_write_unix_ms: replica.last_command_unix_ms,
        is_incomplete: !record.is_served_by(node.identity.node_id.0),
        read: replica.state.into_view(Arc::clone(read)),
    }))
}

/// Prepares the recovery that makes a node the only member of a cluster with a new ID. Writes nothing by itself.
/// `was_rolled_back` says that the sentinel refuses the folder as an older copy.
///
/// # Errors
/// Fails if the node is not a member, a log is shorter than what was synced, or the store is damaged.
pub fn plan_new_cluster(
    store: Arc<dyn Store>,
    sentinel: Sentinel,
    was_rolled_back: bool,
    now: Timestamp,
) -> Result<Recovery> {
    let (node, group) = StoppedNode::open(store.as_ref())?;
    let registry = node.cluster.registry();
    let me = registry.node(node.identity.node_id).ok_or_else(|| {
        folder_error("this node was removed from its cluster, or never finished joining it; use another node")
    })?;
    let others = || registry.nodes().filter(|other| other.id != me.id);
    let mut recovery = Recovery {
        node: me.name.clone(),
        cluster_id: registry.cluster_id.clone(),
        former_cluster_id: registry.former_cluster_ids.last().cloned().unwrap_or_default(),
        removed_nodes: others().map(|other| other.name.clone()).collect(),
        shares_certificate: others().any(|other| shares_certificate(me, other)),
        was_rolled_back,
        last_change_unix_ms: group.last_command_unix_ms,
        databases: Vec::new(),
        commit: None,
    };
    let is_alone = others().count() == 0 && group.membership.voter_ids().eq([me.id]);
    if is_alone && !was_rolled_back {
        return Ok(recovery);
    }
    check_length(&sentinel, &group)?;
    let mut batch = Batch::default();
    let mut databases = Vec::new();
    for record in registry.databases() {
        let (fate, fence) = node.restart_database(&mut batch, &sentinel, me, record)?;
        databases
            .extend(fence.map(|fence| SurvivingDatabase { id: record.id, fence: Some(fence) }));
        recovery.databases.push(fate);
    }
    recovery.former_cluster_id =
        std::mem::replace(&mut recovery.cluster_id, uuid::Uuid::now_v7().to_string());
    let recover = RecoverCluster {
        cluster_id: recovery.cluster_id.clone(),
        node_id: me.id,
        databases,
        skipped_database_ids: rand::random_range(limits::SKIPPED_DATABASE_IDS),
    };
    node.restart_cluster(&mut batch, group, me, recover, now)?;
    recovery.commit = Some(Box::new(move || {
        store.write(batch, Durability::Synced)?;
        // The nodes that remember a newer copy of the folder belong to the former cluster.
        if was_rolled_back { sentinel.refuse("") } else { Ok(()) }
    }));
    Ok(recovery)
}

fn shares_certificate(one: &NodeRecord, other: &NodeRecord) -> bool {
    let other = member(other);
    std::iter::once(&one.thumbprint).chain(&one.other_thumbprints).any(|it| other.has(it))
}

/// Refuses a log that was truncated. The recovery would hide that for good.
fn check_length(sentinel: &Sentinel, replica: &StoppedReplica<'_>) -> Result<()> {
    let position = &replica.position;
    sentinel.check(GroupId(position.group), position.last_log_id.as_ref(), position.vote.as_ref())
}

/// A stopped member, after the last entry of its cluster log.
struct StoppedNode<'a> {
    read: &'a dyn Read,
    identity: Identity,
    cluster: Cluster,
    /// The databases with data on this node, ordered by ID, and whether each is being destroyed.
    held: Vec<(DatabaseId, bool)>,
}

impl<'a> StoppedNode<'a> {
    /// Also returns the replica of the cluster group.
    fn open(read: &'a dyn Read) -> Result<(Self, StoppedReplica<'a>)> {
        let identity = Identity::load(read)?.filter(Identity::is_member);
        let identity = identity.ok_or_else(|| folder_error("this node belongs to no cluster"))?;
        let machine = StoppedCluster(Cluster::unformed());
        let group =
            StoppedReplica::replay(read, GroupId::CLUSTER, &machine).map_err(folder_error)?;
        Ok((Self { read, identity, cluster: machine.0, held: held_databases(read)? }, group))
    }

    /// Returns this node's replica of a database, which may be empty.
    fn replica(&self, record: &DatabaseRecord) -> Result<Option<StoppedReplica<'a>>> {
        let id = DatabaseId(record.id);
        if self.held.binary_search(&(id, false)).is_err() {
            return Ok(None);
        }
        let machine = DatabaseMachine::default();
        StoppedReplica::replay(self.read, id.into(), &machine).map(Some).map_err(folder_error)
    }

    /// Makes this node the only member of a database's group. Returns no fence if the database is lost.
    fn restart_database(
        &self,
        batch: &mut Batch,
        sentinel: &Sentinel,
        me: &NodeRecord,
        record: &DatabaseRecord,
    ) -> Result<(DatabaseFate, Option<GroupFence>)> {
        let name = record.name.clone();
        let lost =
            DatabaseFate { name, is_lost: true, is_incomplete: false, last_write_unix_ms: 0 };
        let Some(mut replica) = self.replica(record)? else { return Ok((lost, None)) };
        check_length(sentinel, &replica)?;
        let Some(last) = replica.last else { return Ok((lost, None)) };
        let fate = DatabaseFate {
            is_lost: false,
            is_incomplete: !record.is_served_by(me.id),
            last_write_unix_ms: replica.last_command_unix_ms,
            ..lost
        };
        let start = replica.next_start(self.identity.node_id);
        rookery_database::record_gap(&mut replica.state, last.index, start.index)?;
        replica.restart(batch, start, &member(me)).map_err(folder_error)?;
        Ok((
            fate,
            Some(GroupFence { term: start.term, node_id: start.node_id, index: start.index }),
        ))
    }

    /// Applies the recovery to the registry, makes this node the only member of the cluster group, and changes its
    /// identity.
    fn restart_cluster(
        self,
        batch: &mut Batch,
        mut group: StoppedReplica<'_>,
        me: &NodeRecord,
        recover: RecoverCluster,
        now: Timestamp,
    ) -> Result<()> {
        let (cluster_id, id) = (recover.cluster_id.clone(), self.identity.node_id);
        let recover =
            ClusterCommand { command: Some(cluster_command::Command::RecoverCluster(recover)) };
        let command = Command {
            version: self.cluster.registry().command_version(),
            request_id: RequestId::random().as_bytes().to_vec(),
            internal_reason: AUTHOR.to_owned(),
            at_unix_ms: now.0,
            origin_node_id: id.0,
            command: Some(command::Command::Cluster(recover)),
            ..Command::default()
        };
        let start = group.next_start(id);
        let applied = self.cluster.apply(start.index, &command, &mut group.state);
        answer(applied.map_err(folder_error)?).map_err(folder_error)?;
        group.restart(batch, start, &member(me)).map_err(folder_error)?;
        Identity { cluster_id, peers: BTreeMap::from([(id, member(me))]), ..self.identity }
            .put(batch);
        Ok(())
    }
}

fn folder_error(why: impl ToString) -> Error {
    Error::Folder(why.to_string())
}

/// The state machine of the cluster group, without a running node to notify.
struct StoppedCluster(Cluster);

impl Machine for StoppedCluster {
    fn apply(
        &self,
        index: u64,
        command: &Command,
        state: &mut Overlay<'_>,
    ) -> std::result::Result<Applied, MachineError> {
        self.0.apply(index, command, state).map_err(|error| machine_error(index, error))
    }

    fn publish(&self) {
        self.0.publish();
    }

    fn reload(&self, read: &dyn Read, space: Space) -> std::result::Result<(), MachineError> {
        self.0.reload(read, space).map_err(|error| machine_error(0, error))
    }
}
