//! The adapters of openraft: the log, the state machine, snapshots, and the channels between nodes.
//!
//! This crate runs one Raft group at a time, and treats commands as bytes. It does not know which groups exist or what
//! their commands mean. Consensus supplies that through two traits: [`state_machine::Machine`] applies a command, and
//! [`peer_service::PeerHandler`] answers the calls of other nodes.
//!
//! | file | content |
//! | --- | --- |
//! | `handle`, `types`, `identity` | starts a group; openraft's types as protobuf; this node's identity |
//! | `log_store`, `committer`, `fence` | the log, its batched writes, and the return of a node that lost it |
//! | `log_compaction`, `log_sizes`, `state_size` | decides which entries are purged |
//! | `state_machine`, `applied`, `snapshot`, `open_views` | applies entries; the applied state and its views |
//! | `network`, `peer_service` | the client side and the server side of Raft messages |
//! | `lease`, `confirmations` | when a leader may serve reads: without a quorum round, and after one |
//! | `channel`, `link`, `lane`, `connection` | the connections to one other node |
//! | `flapping`, `folder_age` | finds unstable links, and data folders that were rolled back |
//! | `recovery` | the replicas of a stopped node |

#![forbid(unsafe_code)]
pub mod applied;
pub mod channel;
pub mod committer;
pub mod confirmations;
mod connection;
pub mod fence;
mod flapping;
pub mod folder_age;
#[cfg(any(test, feature = "testing"))]
pub mod fuzzing;
pub mod handle;
pub mod identity;
mod lane;
pub mod lease;
pub mod limits;
mod link;
pub mod log_compaction;
mod log_sizes;
pub mod log_store;
pub mod network;
mod open_views;
pub mod peer_service;
pub mod recovery;
pub mod snapshot;
pub mod state_machine;
pub mod state_size;
pub mod types;

#[cfg(test)]
mod peer_tests;
#[cfg(test)]
mod raft_tests;
#[cfg(test)]
mod storage_tests;
#[cfg(test)]
mod tests;
