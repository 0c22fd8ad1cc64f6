//! The Raft groups of a node. Only this crate and `rookery-raft` use openraft.
//!
//! The `cluster` group spans all nodes and holds the registry. Each database has a group of its own on the nodes listed
//! in its record. All groups of a node share one store and one channel to each peer. The databases share a committer,
//! so one fsync serves many of them. The cluster group has its own, and runs on the control thread.
//!
//! [`Consensus`] consists of components. Each has references only to components that are listed before it, so they
//! cannot call each other in a cycle. A few plain tables, such as the lease and the denials, are stored in a lower
//! component but defined beside the code that maintains them.
//!
//! | component | files | content |
//! | --- | --- | --- |
//! | [`LocalNode`] | `local_node` | configuration, identity, store and registry of this node |
//! | [`Peers`] | `peers` | which members are admitted; the client side of calls between nodes |
//! | [`Groups`] | `groups` | the running groups: routing, read indexes, voters, idle groups, lost leaders |
//! | `DiskSpace` | `disk_space` | full disks: which writes are refused, and which node leads instead |
//! | [`Freshness`] | `freshness` | strict revocation: how old a registry may be; the cluster time |
//! | [`StatusReports`] | `status` | the status of nodes and groups, for display |
//! | `Handover` | `handover` | transfers leadership away from slow or isolated nodes |
//! | [`Proposals`] | `proposals` | turns authorized commands into log entries, on this node or on the leader |
//! | [`Reads`] | `reads`, `queries`, `replica_calls` | reads, queries and inspections, here or on a replica |
//! | [`AuditLog`] | `audit` | reading the audit log, signing checkpoints, and recording denials |
//! | [`LeaderCalls`] | `leader_calls` | calls that only the leader of a group can serve |
//! | [`Operations`] | `operations` | advances long-running operations on the leader of their database |
//! | `Rebalancer` | `placement` | adds, removes and replaces the nodes of databases; balances replicas and leaders |
//! | `Replicas` | `replicas` | starts and destroys this node's replicas, as the registry says |
//! | [`Consensus`] | `lifecycle`, `jobs`, `membership`, `cluster_backup`, `duties` | starts the components; forms and joins a cluster |
//! | [`PeerCalls`] | `peer_calls` | the server side of calls between nodes |
//!
//! [`recovery`] is not a component: it works on the data folder of a stopped node.
//!
//! **Invariant:** nothing enters a log without a [`Permit`](rookery_authz::Permit) for its author, and a forwarded
//! command contains the thumbprint of its author, never that of the node that forwards it.

#![forbid(unsafe_code)]

pub mod audit;
mod cluster_backup;
mod disk_space;
mod duties;
mod error;
mod freshness;
mod groups;
mod handover;
pub mod jobs;
mod leader_calls;
mod lifecycle;
pub mod limits;
mod local_node;
mod membership;
mod operations;
mod peer_calls;
pub mod peers;
mod placement;
mod proposals;
mod queries;
mod reads;
pub mod recovery;
mod replica_calls;
mod replicas;
mod status;

use std::{collections::BTreeSet, sync::Arc};

use rookery_base::names::NodeId;

pub use self::{
    audit::{AuditLog, denials::Denial},
    error::Error,
    freshness::{Fresh, Freshness},
    groups::Groups,
    leader_calls::LeaderCalls,
    local_node::{LocalNode, Parts, State},
    operations::Operations,
    peer_calls::PeerCalls,
    peers::Peers,
    proposals::Proposals,
    queries::{ExportMessages, QueryMessages},
    reads::Reads,
    status::{
        StatusReports,
        health::{GroupHealth, MemberHealth},
    },
};
use self::{
    disk_space::DiskSpace, groups::Group, handover::Handover, placement::Rebalancer,
    replicas::Replicas,
};

/// The components of this crate, from the bottom up. Its own methods start and stop them, and form or join a cluster.
pub struct Consensus {
    /// This node's configuration, identity and registry.
    pub local: Arc<LocalNode>,
    /// The other members.
    pub peers: Arc<Peers>,
    /// The Raft groups that run on this node.
    pub groups: Arc<Groups>,
    disk_space: Arc<DiskSpace>,
    /// The registry for authorizing calls, and the cluster time.
    pub freshness: Arc<Freshness>,
    /// The status of nodes and groups.
    pub status: Arc<StatusReports>,
    handover: Arc<Handover>,
    /// The write path.
    pub proposals: Arc<Proposals>,
    /// The read path.
    pub reads: Arc<Reads>,
    /// The audit log.
    pub audit: Arc<AuditLog>,
    /// Calls that only the leader of a group can serve.
    pub leader_calls: Arc<LeaderCalls>,
    /// Long-running operations.
    pub operations: Arc<Operations>,
    rebalancer: Arc<Rebalancer>,
    replicas: Arc<Replicas>,
    /// Nodes that this leader added as learners and will promote to voters.
    new_learners: parking_lot::Mutex<BTreeSet<NodeId>>,
    /// Serializes attempts to bootstrap or join a cluster.
    joining: tokio::sync::Mutex<()>,
}
