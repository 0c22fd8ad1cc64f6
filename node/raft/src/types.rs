//! The types that openraft is configured with, and their conversion to and from protobuf.
//!
//! openraft's serde types are not a wire format. Everything that is sent to another process or written to disk is a
//! `rookery.log.v1` or `rookery.peer.v1` message, and everything that is read back is validated here.

use std::{collections::BTreeMap, fmt, time::Duration};

use bytes::Bytes;
use openraft::{alias, async_runtime::Instant as _, impls::leader_id_adv::LeaderId};
use rookery_proto::{log::v1 as log, peer::v1 as peer};

openraft::declare_raft_types!(
    /// The openraft types of the cluster group and of every database group.
    pub Types:
        D = CommandBytes,
        R = Outcome,
        NodeId = u64,
        Node = Member,
);

pub use rookery_proto::PROTOCOL_VERSION;

/// A log position: the index of an entry, and the term and leader that created it.
pub type LogId = alias::LogIdOf<Types>;
/// A term and its leader or candidate.
pub type Vote = alias::VoteOf<Types>;
/// A log entry.
pub type Entry = alias::EntryOf<Types>;
/// A membership and the log position of the entry that set it.
pub type StoredMembership = alias::StoredMembershipOf<Types>;
/// Voters and learners.
pub type Membership = openraft::Membership<u64, Member>;
/// A point-in-time copy of a group's metrics.
pub type Metrics = openraft::RaftMetrics<Types>;
/// The log position and membership that a snapshot covers.
pub type SnapshotMeta = alias::SnapshotMetaOf<Types>;

/// Returns whether a follower acknowledged its leader's heartbeats within the last `time`. Only the leader has this
/// information. On other nodes, the result is always false.
pub fn answered_within(metrics: &Metrics, node: u64, time: Duration) -> bool {
    let last = metrics.heartbeat.as_ref().and_then(|all| all.get(&node).copied().flatten());
    last.is_some_and(|last| last.elapsed() <= time)
}

/// An encoded `rookery.log.v1.Command`.
#[derive(Clone, PartialEq, Eq)]
pub struct CommandBytes(pub Bytes);

impl fmt::Debug for CommandBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "command of {} bytes", self.0.len())
    }
}

impl fmt::Display for CommandBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// The state machine's reply to a command; `None` for blank and membership entries.
#[derive(Clone, Default)]
pub struct Outcome(pub Option<Box<log::Applied>>);

impl fmt::Debug for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_some() { "outcome" } else { "no outcome" })
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// A member of a group, as stored in the group's membership: its addresses, certificates and data folder.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Member {
    /// Name of the node.
    pub name: String,
    /// host:port of the peer listener.
    pub peer_address: String,
    /// host:port of the client listener.
    pub client_address: String,
    /// SHA-256 of the node's certificate.
    pub thumbprint: Vec<u8>,
    /// Incarnation of the node's data folder: 16 random bytes.
    pub incarnation: Vec<u8>,
    /// SHA-256 of the other certificates that identify the node.
    pub other_thumbprints: Vec<Vec<u8>>,
}

impl Member {
    /// Returns whether a certificate identifies the node.
    #[must_use]
    pub fn has(&self, thumbprint: &[u8]) -> bool {
        self.thumbprint == thumbprint || self.other_thumbprints.iter().any(|it| it == thumbprint)
    }
}

impl fmt::Debug for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.name, self.peer_address)
    }
}

/// The error for a malformed message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("malformed message: {0}")]
pub struct Malformed(pub &'static str);

impl From<Malformed> for std::io::Error {
    fn from(error: Malformed) -> Self {
        Self::new(std::io::ErrorKind::InvalidData, error)
    }
}

/// Converts to protobuf.
pub fn log_id_to(id: &LogId) -> log::LogId {
    log::LogId { term: id.leader_id.term, node_id: id.leader_id.node_id, index: id.index }
}

/// Converts from protobuf.
pub fn log_id_from(id: &log::LogId) -> LogId {
    LogId::new(LeaderId { term: id.term, node_id: id.node_id }, id.index)
}

/// Converts to protobuf.
pub fn vote_to(vote: &Vote) -> log::Vote {
    log::Vote {
        term: vote.leader_id.term,
        node_id: vote.leader_id.node_id,
        committed: vote.committed,
    }
}

/// Converts from protobuf.
pub fn vote_from(vote: &log::Vote) -> Vote {
    Vote {
        leader_id: LeaderId { term: vote.term, node_id: vote.node_id },
        committed: vote.committed,
    }
}

/// Converts to protobuf.
pub fn entry_to(entry: &Entry) -> log::Entry {
    use log::entry::Payload;
    let payload = match &entry.payload {
        openraft::EntryPayload::Blank => Payload::Blank(log::Blank {}),
        openraft::EntryPayload::Normal(command) => Payload::Command(command.0.clone()),
        openraft::EntryPayload::Membership(membership) => {
            Payload::Membership(membership_to(membership))
        }
    };
    log::Entry { log_id: Some(log_id_to(&entry.log_id)), payload: Some(payload) }
}

/// Converts from protobuf.
///
/// # Errors
/// Fails if the position or payload is missing, or the membership is malformed.
pub fn entry_from(entry: log::Entry) -> Result<Entry, Malformed> {
    use log::entry::Payload;
    let log_id =
        entry.log_id.as_ref().map(log_id_from).ok_or(Malformed("the log entry has no position"))?;
    let payload = match entry.payload.ok_or(Malformed("the log entry has no payload"))? {
        Payload::Blank(log::Blank {}) => openraft::EntryPayload::Blank,
        Payload::Command(bytes) => openraft::EntryPayload::Normal(CommandBytes(bytes)),
        Payload::Membership(membership) => {
            openraft::EntryPayload::Membership(membership_from(&membership)?)
        }
    };
    Ok(Entry { log_id, payload })
}

/// Converts to protobuf.
pub fn membership_to(membership: &Membership) -> log::Membership {
    let configurations = membership
        .get_joint_config()
        .iter()
        .map(|voters| log::VoterSet { node_ids: voters.iter().copied().collect() })
        .collect();
    let nodes = membership.nodes().map(|(id, member)| member_to(*id, member)).collect();
    log::Membership { configurations, nodes }
}

/// Converts from protobuf.
///
/// # Errors
/// Fails if a voter has no node record, or the configuration is empty.
pub fn membership_from(membership: &log::Membership) -> Result<Membership, Malformed> {
    let configurations = membership
        .configurations
        .iter()
        .map(|set| set.node_ids.iter().copied().collect())
        .collect();
    let nodes: BTreeMap<u64, Member> =
        membership.nodes.iter().map(|peer| (peer.id, member_from(peer))).collect();
    Membership::new(configurations, nodes).map_err(|_| Malformed("the membership is invalid"))
}

/// Converts to protobuf.
pub fn member_to(id: u64, member: &Member) -> log::Peer {
    log::Peer {
        id,
        name: member.name.clone(),
        peer_address: member.peer_address.clone(),
        client_address: member.client_address.clone(),
        thumbprint: member.thumbprint.clone(),
        incarnation: member.incarnation.clone(),
        other_thumbprints: member.other_thumbprints.clone(),
    }
}

/// Converts from protobuf.
pub fn member_from(peer: &log::Peer) -> Member {
    Member {
        name: peer.name.clone(),
        peer_address: peer.peer_address.clone(),
        client_address: peer.client_address.clone(),
        thumbprint: peer.thumbprint.clone(),
        incarnation: peer.incarnation.clone(),
        other_thumbprints: peer.other_thumbprints.clone(),
    }
}

/// Converts to protobuf.
pub fn stored_membership_to(stored: &StoredMembership) -> log::StoredMembership {
    log::StoredMembership {
        log_id: stored.log_id().as_ref().map(log_id_to),
        membership: Some(membership_to(stored.membership())),
    }
}

/// Converts from protobuf.
///
/// # Errors
/// Same as for [`membership_from`].
pub fn stored_membership_from(
    stored: Option<&log::StoredMembership>,
) -> Result<StoredMembership, Malformed> {
    let Some(stored) = stored else { return Ok(StoredMembership::default()) };
    let Some(membership) = &stored.membership else { return Ok(StoredMembership::default()) };
    if membership.configurations.is_empty() && membership.nodes.is_empty() {
        return Ok(StoredMembership::default());
    }
    let log_id = stored.log_id.as_ref().map(log_id_from);
    Ok(StoredMembership::new(log_id, membership_from(membership)?))
}

/// Converts to protobuf.
pub fn snapshot_meta_to(meta: &SnapshotMeta) -> log::SnapshotMeta {
    log::SnapshotMeta {
        last_log_id: meta.last_log_id.as_ref().map(log_id_to),
        last_membership: Some(stored_membership_to(&meta.last_membership)),
        snapshot_id: String::new(),
    }
}

/// Converts from protobuf.
///
/// # Errors
/// Same as for [`membership_from`].
pub fn snapshot_meta_from(meta: &log::SnapshotMeta) -> Result<SnapshotMeta, Malformed> {
    Ok(SnapshotMeta {
        last_log_id: meta.last_log_id.as_ref().map(log_id_from),
        last_membership: stored_membership_from(meta.last_membership.as_ref())?,
    })
}

/// Converts to protobuf.
pub fn append_to(
    group: u64,
    append: &openraft::raft::AppendEntriesRequest<Types>,
) -> peer::AppendRequest {
    peer::AppendRequest {
        group,
        vote: Some(vote_to(&append.vote)),
        previous: append.prev_log_id.as_ref().map(log_id_to),
        committed: append.leader_commit.as_ref().map(log_id_to),
        entries: append.entries.iter().map(entry_to).collect(),
    }
}

/// Converts from protobuf.
///
/// # Errors
/// Fails if the vote is missing or an entry is malformed.
pub fn append_from(
    append: peer::AppendRequest,
) -> Result<openraft::raft::AppendEntriesRequest<Types>, Malformed> {
    Ok(openraft::raft::AppendEntriesRequest {
        vote: append
            .vote
            .as_ref()
            .map(vote_from)
            .ok_or(Malformed("the append request is missing the `vote` field"))?,
        prev_log_id: append.previous.as_ref().map(log_id_from),
        leader_commit: append.committed.as_ref().map(log_id_from),
        entries: append.entries.into_iter().map(entry_from).collect::<Result<_, _>>()?,
    })
}

/// The shares of free disk space that one group can still claim.
pub struct GroupQuota(pub std::sync::Arc<tokio::sync::Semaphore>);

impl Default for GroupQuota {
    fn default() -> Self {
        Self(tokio::sync::Semaphore::new(crate::limits::GROUP_DISK_SHARES_MAX as usize).into())
    }
}
