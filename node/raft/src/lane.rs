//! The connections of a channel, and which calls each of them carries (ADR 38).
//!
//! A message waits behind all earlier messages of its TCP connection. On a slow link, one large entry would otherwise
//! delay heartbeats, revocations and the writes of other databases for seconds.

use rookery_base::names::GroupId;
use rookery_proto::{
    log::v1::{Proposal, cluster_command::Command, proposal},
    peer::v1::{self as peer, channel_request::Body, forward_request::Call},
};

/// One of the connections from this node to a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lane {
    /// The cluster group and freshness. Both ends run on the control thread.
    Control,
    /// Heartbeats, votes and read indexes of databases. It carries no entries and no client data.
    Heartbeat,
    /// Appends and forwarded calls, up to [`PEER_DATA_BYTES_MAX`](crate::limits::PEER_DATA_BYTES_MAX) for each sender.
    Data,
    /// Everything else that is large, or may have a large response.
    Bulk,
}

impl Lane {
    /// Returns the lane of a call. The sender moves a call from [`Lane::Data`] to [`Lane::Bulk`] if it does not fit.
    #[must_use]
    pub fn of(body: &Body) -> Self {
        match body {
            Body::Append(request) => Self::Data.in_group(request.group),
            Body::Vote(request) | Body::PreVote(request) => Self::Heartbeat.in_group(request.group),
            Body::TransferLeader(request) => Self::Heartbeat.in_group(request.group),
            Body::ReadIndex(request) => Self::Heartbeat.in_group(request.group),
            Body::Confirm(request) => Self::Heartbeat.in_group(request.group),
            Body::Forward(request) => Self::of_forward(request),
            Body::Status(_) | Body::AuditHash(_) | Body::FolderAge(_) => Self::Data,
            Body::Load(_) | Body::YieldLeadership(_) => Self::Data,
            Body::Hello(_) | Body::Freshness(_) | Body::Presence(_) => Self::Control,
        }
    }

    /// Same as [`Lane::of`], for a forwarded call.
    #[must_use]
    pub fn of_forward(request: &peer::ForwardRequest) -> Self {
        match &request.call {
            Some(Call::Propose(proposal)) if is_open_to_users(proposal) => Self::Data,
            Some(Call::Propose(proposal)) => Self::Data.in_group(proposal.group),
            Some(Call::Read(_) | Call::Query(_) | Call::Export(_) | Call::Replica(_)) => Self::Bulk,
            Some(Call::Diagnostic(_)) => Self::Bulk,
            Some(Call::Lead(_) | Call::Local(_)) | None => Self::Data,
        }
    }

    /// Returns this lane for a database, and [`Lane::Control`] for the cluster group.
    #[must_use]
    pub fn in_group(self, group: u64) -> Self {
        if GroupId(group) == GroupId::CLUSTER { Self::Control } else { self }
    }
}

/// Returns whether any User can cause this cluster command. Such commands must not occupy the control lane.
fn is_open_to_users(proposal: &Proposal) -> bool {
    let Some(proposal::Command::Cluster(cluster)) = &proposal.command else { return false };
    matches!(
        cluster.command,
        Some(
            Command::RecordAction(_)
                | Command::Owner(_)
                | Command::RenewCertificate(_)
                | Command::EnrolSecondFactor(_)
                | Command::OpenSession(_)
                | Command::NoteWrongCode(_)
        )
    )
}

impl From<Lane> for peer::Lane {
    fn from(lane: Lane) -> Self {
        match lane {
            Lane::Control => Self::Control,
            Lane::Heartbeat => Self::Heartbeat,
            Lane::Data => Self::Data,
            Lane::Bulk => Self::Bulk,
        }
    }
}
