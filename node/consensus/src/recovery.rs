//! Reads the data folder of a stopped node (ADR 48).

use std::sync::Arc;

use rookery_base::names::{DatabaseId, DatabaseName, GroupId};
use rookery_cluster::{Cluster, Placement as _};
use rookery_proto::log::v1::{Applied, Command, DatabaseRecord};
use rookery_raft::{
    identity::Identity,
    recovery::StoppedReplica,
    state_machine::{Machine, MachineError},
};
use rookery_state::{
    recovery::DatabaseView,
    storage::{Error, Overlay, Read, Result, Space},
};

use crate::{
    groups::machines::{DatabaseMachine, machine_error},
    replicas::held_databases,
};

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
