//! Consensus errors.

use rookery_authz::Denied;
use rookery_proto::{Reason, log::v1::Refusal, peer::v1 as peer};
use rookery_state::{
    results::{self, Stop},
    storage,
};

/// An error from a consensus operation. The caller needs to handle each variant differently.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The state machine or another node refused the command. This is a normal outcome, not a failure.
    #[error("{}", .0.message)]
    Refused(Box<Refusal>),
    /// The caller does not have the required permission.
    #[error(transparent)]
    Denied(Box<Denied>),
    /// No leader is known: an election is under way, or no majority is reachable.
    #[error(
        "the Raft group has no leader; an election is in progress or a majority of its nodes is unreachable"
    )]
    NoLeader,
    /// This node is or was the leader, but could not reach a quorum.
    #[error("a majority of the Raft group did not respond")]
    NoQuorum,
    /// Another node is the leader.
    #[error("this node is not the leader of the Raft group")]
    NotLeader,
    /// The deadline expired. A write may still take effect.
    #[error("deadline exceeded; a write may still take effect")]
    Timeout,
    /// The certificate registry may be stale.
    #[error("this node cannot confirm that its certificate registry is up to date")]
    Stale,
    /// The registry may be stale because this node has no disk space for registry changes.
    #[error("this node's disk is full, so its certificate registry may be stale")]
    StaleOnFullDisk,
    /// This node has not joined a cluster, or was removed from it.
    #[error("{0}")]
    NotMember(String),
    /// A group has stopped on this node; the node must be restarted.
    #[error("the Raft operation was stopped: {0}")]
    Stopped(String),
    /// The storage failed, or a record cannot be authenticated.
    #[error(transparent)]
    Storage(#[from] storage::Error),
}

impl Error {
    /// Creates a refusal in the state machine's format, for checks made outside the state machine.
    #[must_use]
    pub fn refused(reason: Reason, message: impl Into<String>) -> Self {
        Self::Refused(Box::new(rookery_proto::refusal::refusal(reason, message)))
    }

    /// Returns the error for a peer that responded with the wrong type of message.
    #[must_use]
    pub fn unexpected_answer() -> Self {
        Self::Stopped("unexpected response from a peer".to_owned())
    }

    /// Returns whether this node can retry immediately, without returning the error to the client.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match self {
            Self::NoLeader | Self::NoQuorum | Self::NotLeader => true,
            Self::Refused(_)
            | Self::Denied(_)
            | Self::Timeout
            | Self::Stale
            | Self::StaleOnFullDisk
            | Self::NotMember(_)
            | Self::Stopped(_)
            | Self::Storage(_) => false,
        }
    }

    /// Returns whether the cluster is temporarily unavailable, because no leader with a quorum responded in time. This
    /// node itself is healthy, and the error clears once enough other nodes are available again. A write may still take
    /// effect.
    #[must_use]
    pub fn is_unavailable(&self) -> bool {
        self.is_transient() || matches!(self, Self::Stale | Self::StaleOnFullDisk | Self::Timeout)
    }

    /// Converts the error to a response for a peer that forwarded a call.
    #[must_use]
    pub(crate) fn to_peer(&self) -> peer::PeerError {
        use peer::peer_error::Kind;
        let kind = match self {
            Self::NoLeader | Self::NotLeader | Self::Refused(_) | Self::Denied(_) => {
                Kind::NotLeader
            }
            Self::NoQuorum => Kind::NoQuorum,
            Self::Timeout => Kind::Timeout,
            Self::Stale | Self::StaleOnFullDisk => Kind::Stale,
            Self::NotMember(_) => Kind::NoGroup,
            Self::Stopped(_) | Self::Storage(_) => Kind::Stopped,
        };
        peer::PeerError { kind: kind.into(), message: self.to_string(), leader_id: 0 }
    }
}

impl From<results::Error> for Error {
    fn from(error: results::Error) -> Self {
        if let results::Error::Storage(error) = error {
            return Self::Storage(error);
        }
        Self::Stopped(error.to_string())
    }
}

impl From<Stop> for Error {
    fn from(stop: Stop) -> Self {
        match stop {
            Stop::Refused(refusal) => Self::Refused(Box::new(refusal)),
            Stop::Failed(error) => error.into(),
        }
    }
}

impl From<Denied> for Error {
    fn from(denied: Denied) -> Self {
        Self::Denied(Box::new(denied))
    }
}

impl From<peer::PeerError> for Error {
    fn from(error: peer::PeerError) -> Self {
        use peer::peer_error::Kind;
        match error.kind() {
            Kind::NoGroup | Kind::NotLeader | Kind::Unspecified => Self::NotLeader,
            Kind::NoQuorum => Self::NoQuorum,
            // The peer is stopping, and the other nodes will elect a new leader. Treat it like an unreachable leader.
            Kind::Stopped => Self::NoLeader,
            Kind::Malformed => Self::Stopped(error.message),
            Kind::Stale => Self::Stale,
            Kind::Timeout => Self::Timeout,
        }
    }
}

/// Returns the error for a Raft call that failed because its group has stopped.
pub(crate) fn stopped(error: impl std::fmt::Display) -> Error {
    Error::Stopped(error.to_string())
}
