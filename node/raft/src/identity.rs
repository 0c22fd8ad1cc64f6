//! This node's identity: a record in the data folder. It survives restarts, but not the loss of the folder.

use std::collections::BTreeMap;

use prost::Message as _;
use rookery_base::names::{GroupId, Incarnation, NodeId};
use rookery_proto::{log::v1 as log, peer::v1 as peer};
use rookery_state::storage::{self, Batch, Durability, Read, Space, Store, Table};

use super::types::{Member, PROTOCOL_VERSION, member_from, member_to};

/// The keyspace for the node's own records.
pub const NODE_SPACE: Space = Space { table: Table::Node, group: GroupId::CLUSTER, generation: 0 };

const IDENTITY_KEY: &[u8] = b"identity";

/// This node's identity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// Empty while the node is passive.
    pub cluster_id: String,
    /// 0 while the node is passive.
    pub node_id: NodeId,
    /// Random bytes that identify this data folder.
    pub incarnation: Incarnation,
    /// The members at the time this node joined. Used until the registry is available.
    pub peers: BTreeMap<NodeId, Member>,
}

impl Identity {
    /// Reads the record from the data folder, or creates one with a new incarnation if the folder is empty.
    ///
    /// # Errors
    /// Fails if the store cannot be accessed or a record is malformed.
    pub fn load_or_make(store: &dyn Store) -> storage::Result<Self> {
        if let Some(identity) = Self::load(store)? {
            return Ok(identity);
        }
        let bytes: [u8; 16] = rand::random();
        let incarnation =
            Incarnation::from_bytes(&bytes).map_err(|e| storage::Error::Folder(e.to_string()))?;
        let identity = Self {
            cluster_id: String::new(),
            node_id: NodeId(0),
            incarnation,
            peers: BTreeMap::new(),
        };
        identity.save(store)?;
        Ok(identity)
    }

    /// Reads the record from the data folder, if there is one.
    ///
    /// # Errors
    /// Same as for [`Identity::load_or_make`].
    pub fn load(read: &dyn Read) -> storage::Result<Option<Self>> {
        let damaged =
            || storage::Error::Folder("the data folder's identity record is damaged".to_owned());
        let bytes = read.get(NODE_SPACE, IDENTITY_KEY)?;
        bytes.map(|bytes| Self::decode(&bytes).ok_or_else(damaged)).transpose()
    }

    /// Writes the record durably.
    ///
    /// # Errors
    /// Fails if the store cannot be written.
    pub fn save(&self, store: &dyn Store) -> storage::Result<()> {
        let mut batch = Batch::default();
        self.put(&mut batch);
        store.write(batch, Durability::Synced)
    }

    /// Adds the record to a batch.
    pub fn put(&self, batch: &mut Batch) {
        let record = log::NodeIdentity {
            cluster_id: self.cluster_id.clone(),
            node_id: self.node_id.0,
            incarnation: self.incarnation.as_bytes().to_vec(),
            peers: self.peers.iter().map(|(id, member)| member_to(id.0, member)).collect(),
        };
        batch.put(NODE_SPACE, IDENTITY_KEY, record.encode_to_vec());
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let record = log::NodeIdentity::decode(bytes).ok()?;
        Some(Self {
            cluster_id: record.cluster_id,
            node_id: NodeId(record.node_id),
            incarnation: Incarnation::from_bytes(&record.incarnation).ok()?,
            peers: record.peers.iter().map(|p| (NodeId(p.id), member_from(p))).collect(),
        })
    }

    /// Returns whether the node belongs to a cluster.
    #[must_use]
    pub fn is_member(&self) -> bool {
        !self.cluster_id.is_empty()
    }

    /// Returns the Hello that this node sends to its peers.
    #[must_use]
    pub fn hello(&self, age: log::FolderAge) -> peer::Hello {
        peer::Hello {
            age: Some(age),
            cluster_id: self.cluster_id.clone(),
            node_id: self.node_id.0,
            incarnation: self.incarnation.as_bytes().to_vec(),
            version: PROTOCOL_VERSION,
            ..peer::Hello::default()
        }
    }
}
