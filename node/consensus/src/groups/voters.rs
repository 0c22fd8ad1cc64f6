//! Group membership changes: promotes learners, demotes voters, removes nodes, and transfers leadership.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use openraft::{ChangeMembers, async_runtime::WatchReceiver as _};
use rookery_authz::Permit;
use rookery_base::{
    jobs::ShutdownPolicy,
    names::{GroupId, NodeId},
};
use rookery_cluster::Registry;
use rookery_proto::Reason;
use rookery_raft::types::{self, Member, Metrics};
use tokio::time::Instant;

use crate::{Error, Group, Groups, error::stopped};

/// How long to wait for a membership change. After a timeout, the change continues and its result is checked later.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

impl Groups {
    /// Promotes a cluster group learner to voter.
    ///
    /// # Errors
    /// [`Error::NotLeader`] if another node is the leader; a refusal if the change is not possible now.
    pub(crate) async fn promote(&self, id: NodeId) -> Result<(), Error> {
        self.change(GroupId::CLUSTER, ChangeMembers::AddVoterIds(BTreeSet::from([id.0])), true)
            .await
    }

    /// Demotes a cluster group voter to learner.
    ///
    /// # Errors
    /// [`Error::NotLeader`] if another node is the leader; a refusal if the change is not possible now.
    pub(crate) async fn demote(&self, id: NodeId) -> Result<(), Error> {
        self.change(GroupId::CLUSTER, ChangeMembers::RemoveVoters(BTreeSet::from([id.0])), true)
            .await
    }

    pub(crate) async fn change(
        &self,
        group: GroupId,
        change: ChangeMembers<u64, Member>,
        retain: bool,
    ) -> Result<(), Error> {
        use openraft::errors::{ClientWriteError, RaftError};
        let group = self.group(group)?;
        self.renew_lease(&group).await?;
        match within(group.raft.change_membership(change, retain)).await? {
            Ok(_) => Ok(()),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => Err(Error::NotLeader),
            Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(error))) => {
                Err(not_changed(&error))
            }
            Err(fatal) => Err(stopped(fatal)),
        }
    }

    /// Transfers leadership of a group to a node.
    ///
    /// # Errors
    /// [`Error::NotLeader`] if another node is the leader; a refusal if the node is not a voter; [`Error::Timeout`] if
    /// it does not take over in time.
    pub(crate) async fn transfer_leader(
        &self,
        group: GroupId,
        to: NodeId,
        deadline: Instant,
    ) -> Result<(), Error> {
        let group = self.group(group)?;
        if !group.is_leader() {
            return Err(Error::NotLeader);
        }
        if to == self.local.node_id() {
            return Ok(());
        }
        if !group.raft.voter_ids().any(|voter| voter == to.0) {
            return Err(Error::refused(
                Reason::FailedPrecondition,
                format!("node {to} is not a voter in this group, so it cannot become the leader"),
            ));
        }
        self.start_transfer(&group, to).await?;
        let left = deadline.saturating_duration_since(Instant::now());
        let taken = |metrics: &Metrics| metrics.current_leader == Some(to.0);
        group
            .raft
            .wait(Some(left))
            .metrics(taken, "leadership")
            .await
            .map_err(|_| Error::Timeout)?;
        Ok(())
    }

    /// Asks a voter to take over a group. If no election follows, asks all other voters in turn.
    ///
    /// openraft never abandons a transfer, and serves nothing until the next election. The followers of an idle database
    /// have no timers, so they would not start one.
    ///
    /// # Errors
    /// If the group has stopped.
    pub(crate) async fn start_transfer(&self, group: &Arc<Group>, to: NodeId) -> Result<(), Error> {
        let term = group.metrics().current_term;
        if group.yielded_term.swap(term, Ordering::Relaxed) != term {
            let (group, me) = (group.clone(), self.local.node_id().0);
            let pause = self.local.config.raft.leader_lease();
            let retries = async move {
                let mut asked = to.0;
                loop {
                    tokio::time::sleep(pause).await;
                    let others = || group.raft.voter_ids().filter(|voter| *voter != me);
                    let next = others().filter(|voter| *voter > asked).min();
                    asked = next.or_else(|| others().min()).unwrap_or(asked);
                    let is_pending = group.is_leader() && group.metrics().current_term == term;
                    if !is_pending || group.raft.trigger().transfer_leader(asked).await.is_err() {
                        return;
                    }
                }
            };
            self.local.jobs.spawn("leadership transfer", ShutdownPolicy::Drop, retries);
        }
        group.raft.trigger().transfer_leader(to.0).await.map_err(stopped)
    }

    /// Makes this node a candidate in a group, unless it is the leader. Returns the leader after the election, and its
    /// term.
    ///
    /// # Errors
    /// A refusal if this node cannot lead the group; [`Error::Timeout`] if no leader is elected in time.
    pub async fn force_election(
        &self,
        _permit: &Permit,
        group: GroupId,
        deadline: Instant,
    ) -> Result<(NodeId, u64), Error> {
        let me = self.local.node_id().0;
        let refused = |reason: Reason, problem: &str| {
            let name = &self.local.config.node.name;
            Error::refused(reason, format!("node {name} cannot be elected, because it {problem}"))
        };
        let Some(group) = self.find(group) else {
            return Err(refused(
                Reason::NotHeldHere,
                "has no replica of this group; use another node",
            ));
        };
        if !group.raft.voter_ids().any(|voter| voter == me) {
            let problem = "is not a voter in this group; promote it first";
            return Err(refused(Reason::FailedPrecondition, problem));
        }
        // openraft's trigger ignores that the fence has disabled elections.
        if !group.may_campaign() {
            return Err(refused(
                Reason::ReplicaBehind,
                "is still receiving the log; try again later",
            ));
        }
        let term = group.metrics().current_term;
        group.wake();
        // No pre-vote, because the other voters refuse it as long as they have a leader.
        group.raft.trigger().elect(false).await.map_err(stopped)?;
        let is_over = |metrics: &Metrics| {
            metrics.current_leader.is_some_and(|leader| leader == me || metrics.current_term > term)
        };
        let left = deadline.saturating_duration_since(Instant::now());
        let waited = group.raft.wait(Some(left)).metrics(is_over, "election").await;
        let metrics = waited.map_err(|_| Error::Timeout)?;
        Ok((NodeId(metrics.current_leader.unwrap_or_default()), metrics.current_term))
    }

    /// Builds a snapshot of a group, so that its log can be purged. Returns the index that the snapshot covers.
    ///
    /// # Errors
    /// [`Error::Timeout`] if the deadline expires; [`Error::Stopped`] if the group has stopped.
    pub async fn snapshot(
        &self,
        _permit: &Permit,
        group: GroupId,
        deadline: Instant,
    ) -> Result<u64, Error> {
        let group = self.group(group)?;
        let applied = group.state.applied().0;
        group.raft.trigger().snapshot().await.map_err(stopped)?;
        let covers = |metrics: &Metrics| {
            metrics.snapshot.as_ref().is_some_and(|log_id| log_id.index >= applied)
        };
        let left = deadline.saturating_duration_since(Instant::now());
        let waited = group.raft.wait(Some(left)).metrics(covers, "snapshot").await;
        let metrics = waited.map_err(|_| Error::Timeout)?;
        Ok(metrics.snapshot.as_ref().map_or(0, |log_id| log_id.index))
    }

    /// Removes nodes that no longer belong to the cluster from a group that this node leads.
    pub(crate) async fn remove_former_members(
        &self,
        group: &Group,
        registry: &Registry,
    ) -> Result<(), Error> {
        let gone: BTreeSet<u64> =
            members_of(group).into_iter().filter(|id| registry.is_removed(NodeId(*id))).collect();
        if gone.is_empty() {
            return Ok(());
        }
        tracing::info!(group = %group.id, nodes = ?gone, "dropping removed nodes from the group");
        let voters: BTreeSet<u64> = group.raft.voter_ids().collect();
        let leaving: BTreeSet<u64> = gone.intersection(&voters).copied().collect();
        if leaving.len() == voters.len() {
            tracing::warn!(group = %group.id, "all voters of a group were removed from the cluster; leaving the \
                                               group unchanged");
            return Ok(());
        }
        if leaving.is_empty() {
            return self.change(group.id, ChangeMembers::RemoveNodes(gone), false).await;
        }
        self.change(group.id, ChangeMembers::RemoveVoters(leaving), false).await
    }
}

/// Converts an openraft membership change error into a refusal that says what to do.
fn not_changed(
    error: &openraft::errors::ChangeMembershipError<
        openraft::alias::CommittedLeaderIdOf<types::Types>,
        u64,
    >,
) -> Error {
    use openraft::errors::ChangeMembershipError;
    match error {
        // `UncommittedLeaderLog` means that the leader has only just been elected.
        ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_) => {
            Error::refused(
                Reason::ChangeUnderWay,
                "a membership change is already in progress, or the leader was just elected; try again in a moment",
            )
        }
        ChangeMembershipError::EmptyMembership(_) => Error::refused(
            Reason::LastVoter,
            "cannot demote the only voter in the group; promote another node first",
        ),
        ChangeMembershipError::LearnerNotFound(missing) => Error::refused(
            Reason::NotAFollower,
            format!(
                "node {} is not replicating the group yet; try again in a moment",
                missing.node_id
            ),
        ),
        ChangeMembershipError::UnsupportedMembershipTransition(_)
        | ChangeMembershipError::NodeMetadataChanged(_) => Error::refused(
            Reason::ChangeRefused,
            format!("the group rejected the membership change: {error}"),
        ),
    }
}

pub(crate) fn members_of(group: &Group) -> BTreeSet<u64> {
    let metrics = group.raft.metrics();
    let metrics = metrics.borrow_watched();
    metrics.membership_config.membership().nodes().map(|(id, _)| *id).collect()
}

pub(crate) async fn within<T>(work: impl Future<Output = T>) -> Result<T, Error> {
    tokio::time::timeout(CHANGE_TIMEOUT, work).await.map_err(|_| Error::Timeout)
}
