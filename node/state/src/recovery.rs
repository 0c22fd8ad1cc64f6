//! What the command line learns from the data folder of a stopped node.

use std::sync::Arc;

use rookery_base::names::DatabaseId;

use crate::storage::{self, Read, Space};

/// The content of a database on a stopped node, after the last entry of its log.
pub struct DatabaseView {
    /// The records.
    pub read: Arc<dyn Read>,
    /// The keyspace that holds the records.
    pub space: Space,
    /// The index of the last entry.
    pub index: u64,
    /// The ID of the node's cluster.
    pub cluster_id: String,
    /// The ID of the database.
    pub id: DatabaseId,
    /// The time of the last command, or 0 if the log no longer contains it.
    pub last_write_unix_ms: i64,
    /// Whether the node was only joining or leaving the database, so that it may lack any number of writes.
    pub is_incomplete: bool,
}

/// Writes a recovery to the data folder, in one atomic step.
pub type Commit = Box<dyn FnOnce() -> storage::Result<()>>;

/// The recovery of a cluster from one of its nodes, before anything is written.
pub struct Recovery {
    /// The name of the node.
    pub node: String,
    /// The ID of the cluster afterwards.
    pub cluster_id: String,
    /// The ID of the cluster before its last recovery; empty if it never had one.
    pub former_cluster_id: String,
    /// The names of the members that are given up.
    pub removed_nodes: Vec<String>,
    /// Whether one of them has a certificate of this node, which therefore cannot be revoked.
    pub shares_certificate: bool,
    /// Whether other nodes have refused the folder as an older copy.
    pub was_rolled_back: bool,
    /// The time of the last command of the cluster group, or 0 if the log no longer contains it.
    pub last_change_unix_ms: i64,
    /// The databases, ordered by ID.
    pub databases: Vec<DatabaseFate>,
    /// `None` if there is nothing to do, because the node already is the only member.
    pub commit: Option<Commit>,
}

/// What a recovery does with a database.
pub struct DatabaseFate {
    /// The name of the database.
    pub name: String,
    /// Whether the node has no replica.
    pub is_lost: bool,
    /// See [`DatabaseView::is_incomplete`].
    pub is_incomplete: bool,
    /// See [`DatabaseView::last_write_unix_ms`].
    pub last_write_unix_ms: i64,
}
