//! What the command line learns from the data folder of a stopped node.

use std::sync::Arc;

use rookery_base::names::DatabaseId;

use crate::storage::{Read, Space};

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
