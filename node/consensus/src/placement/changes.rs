//! Carries out the change in a database's record, on the database's leader.
//!
//! Each step compares the committed Raft membership with the record, so any leader can continue after any step.

use std::{collections::BTreeSet, sync::Arc};

use futures::{StreamExt as _, stream::FuturesUnordered};
use openraft::{ChangeMembers, Precondition};
use rookery_base::names::{DatabaseId, GroupId, NodeId, Thumbprint};
use rookery_cluster::{Layout, Placement as _, change_operation};
use rookery_proto::{
    log::v1::{
        DatabaseRecord, GroupChange, GroupFence,
        group_change::{Kind, State},
        maintain_database::Decision,
    },
    peer::v1::{ConfirmRequest, channel_request},
};
use rookery_raft::types::{Member, Metrics};
use tokio::time::Instant;

use crate::{
    Error, Group, Rebalancer,
    error::stopped,
    groups::{layout_of, voters::within},
    limits,
    peers::members::member_of,
};

/// The next thing to do for the node that a change concerns.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    AddLearner,
    Promote,
    Demote,
    RemoveLearner,
    Done,
    Cancelled,
}

/// Selects the next step. A cancellation has no effect once the voters have changed: going back might need a node
/// that is down. `was_learner` refers to the time before the change.
fn next_step(change: &GroupChange, committed: &Layout, was_learner: bool) -> Step {
    let is_member = committed.nodes.contains(&change.node_id);
    let is_voter = committed.voters.contains(&change.node_id);
    let is_cancelled = change.state() == State::Cancelling;
    match change.kind() {
        Kind::Add | Kind::Promote if is_voter => Step::Done,
        Kind::Add if is_cancelled && is_member => Step::RemoveLearner,
        Kind::Add | Kind::Promote if is_cancelled => Step::Cancelled,
        Kind::Add | Kind::Promote if is_member => Step::Promote,
        Kind::Add | Kind::Promote => Step::AddLearner,
        Kind::Remove | Kind::Demote if is_voter && is_cancelled => Step::Cancelled,
        Kind::Remove | Kind::Demote if is_voter => Step::Demote,
        Kind::Remove if is_member && is_cancelled && was_learner => Step::Cancelled,
        Kind::Remove if is_member => Step::RemoveLearner,
        Kind::Remove | Kind::Demote => Step::Done,
        Kind::Unspecified => Step::Cancelled,
    }
}

impl Rebalancer {
    /// Carries out the changes of all databases that this node leads, concurrently. Runs until the node stops.
    pub(crate) async fn change_groups(&self) {
        let mut registry_changes = self.local.registry_changes();
        let (mut busy, mut work) = (BTreeSet::new(), FuturesUnordered::new());
        loop {
            for group in self.groups.all() {
                if self.changing_record(&group).is_some() && busy.insert(group.id) {
                    work.push(self.change_group(group));
                }
            }
            tokio::select! {
                Some(id) = work.next() => { busy.remove(&id); }
                _ = tokio::time::timeout(limits::PLACEMENT_INTERVAL, registry_changes.changed()) => {}
            }
        }
    }

    /// Returns the record of a database if it has a change in progress and this node leads it.
    fn changing_record(&self, group: &Group) -> Option<Arc<DatabaseRecord>> {
        let record = self.local.registry().database_by_id(group.id.database()?).cloned()?;
        (record.change().is_some() && group.is_leader()).then_some(record)
    }

    async fn change_group(&self, group: Arc<Group>) -> GroupId {
        let started = Instant::now();
        while self.changing_record(&group).is_some() {
            if let Err(error) = self.advance_change(&group).await {
                tracing::debug!(group = %group.id, %error, "a group change is waiting");
            }
            let pause = started.elapsed() / 10;
            tokio::time::sleep(
                pause.clamp(limits::GROUP_STEP_INTERVAL, limits::PLACEMENT_INTERVAL),
            )
            .await;
        }
        group.id
    }

    /// Returns the record and the committed membership, or `None` if they cannot be acted on now.
    ///
    /// The registry is read between this node's election and a confirmation of its leadership. It is therefore at least
    /// as new as the one that any earlier leader used, and no later leader can use an older one.
    async fn settled_view(
        &self,
        group: &Group,
    ) -> Result<Option<(Arc<DatabaseRecord>, Metrics)>, Error> {
        let deadline = Instant::now() + limits::GROUP_STEP_TIMEOUT;
        let vote = group.metrics().vote;
        self.groups.linearize_cluster(deadline).await?;
        let Some(record) = self.changing_record(group) else { return Ok(None) };
        let index = self.groups.lead_read_index(group).await?;
        group.wake();
        group.wait_applied(index, deadline).await?;
        let metrics = group.metrics();
        let is_settled = metrics.vote == vote
            && metrics.state.is_leader()
            && metrics.membership_config.log_id() == metrics.committed_membership_config.log_id();
        Ok(is_settled.then_some((record, metrics)))
    }

    /// Returns the reason why the author of a running change may no longer make it.
    async fn change_denial(
        &self,
        database: DatabaseId,
        change: &GroupChange,
    ) -> Result<Option<&'static str>, Error> {
        if change.automatic || change.state() != State::Running {
            return Ok(None);
        }
        // A change that a node started in its own name has no certificate to revoke.
        let Ok(author) = Thumbprint::from_bytes(&change.author) else { return Ok(None) };
        let fresh = self.freshness.fresh(Instant::now() + limits::GROUP_STEP_TIMEOUT).await?;
        match fresh.decide_task(author, change_operation(change.kind()).name(), database) {
            Err(Error::Denied(denied)) => Ok(Some(denied.reason.code())),
            other => other.map(|()| None),
        }
    }

    async fn advance_change(&self, group: &Group) -> Result<(), Error> {
        let Some((record, metrics)) = self.settled_view(group).await? else { return Ok(()) };
        let Some(change) = record.change() else { return Ok(()) };
        if metrics.membership_config.get_joint_config().len() > 1 {
            // An interrupted step left a joint configuration. An empty change completes it.
            return commit(group, &metrics, ChangeMembers::AddVoterIds(BTreeSet::new())).await;
        }
        if let Some(reason) = self.change_denial(DatabaseId(record.id), change).await? {
            return self.record_decision(&record, Decision::DenyChange(change.id), reason).await;
        }
        let committed = layout_of(&metrics);
        if committed.nodes.iter().any(|node| self.local.registry().is_removed(NodeId(*node))) {
            return Ok(()); // The leader's duties drop these nodes first.
        }
        let (node, ids) = (change.node_id, BTreeSet::from([change.node_id]));
        let is_up = |node| self.local.is_responding(&metrics, node);
        let keeps_quorum = record.target().has_quorum(is_up);
        match next_step(change, &committed, record.learner_ids.contains(&node)) {
            Step::AddLearner => self.add_replica(group, &metrics, change).await,
            Step::Promote
                if keeps_quorum
                    && is_up(node)
                    && self.groups.has_caught_up(group, NodeId(node)).await =>
            {
                commit(group, &metrics, ChangeMembers::AddVoterIds(ids)).await
            }
            Step::Demote if keeps_quorum && node == self.local.node_id().0 => {
                self.handover.hand_over_without_pause(group).await;
                Ok(())
            }
            Step::Demote if keeps_quorum => {
                commit(group, &metrics, ChangeMembers::RemoveVoters(ids)).await
            }
            Step::Promote | Step::Demote => Ok(()),
            Step::RemoveLearner => commit(group, &metrics, ChangeMembers::RemoveNodes(ids)).await,
            Step::Done => self.finish_change(&record, change, &metrics).await,
            Step::Cancelled => {
                let decision = Decision::ChangeCancelled(fence(&metrics)?);
                self.record_decision(&record, decision, "the change was cancelled").await
            }
        }
    }

    /// Reports a committed change. If it removed an unreachable node by hand, requests a substitute first.
    async fn finish_change(
        &self,
        record: &DatabaseRecord,
        change: &GroupChange,
        metrics: &Metrics,
    ) -> Result<(), Error> {
        let lowers_replicas =
            change.kind() == Kind::Remove && !change.automatic && !change.keeps_replicas;
        let (decision, reason) =
            if lowers_replicas && self.stays_unreachable(NodeId(change.node_id)).await {
                (Decision::KeepReplicas(change.id), "the removed node is unreachable")
            } else {
                (Decision::ChangeDone(fence(metrics)?), "the new membership is committed")
            };
        self.record_decision(record, decision, reason).await
    }

    /// Returns whether a node is unreachable for longer than a restart takes.
    async fn stays_unreachable(&self, node: NodeId) -> bool {
        let until = Instant::now() + limits::RESTART_WAIT;
        while !self.status.status_of(node).await.reachable {
            if Instant::now() >= until {
                return true;
            }
            tokio::time::sleep(limits::PLACEMENT_INTERVAL).await;
        }
        false
    }

    /// Starts replicating to a node when it is this database's turn.
    async fn add_replica(
        &self,
        group: &Group,
        metrics: &Metrics,
        change: &GroupChange,
    ) -> Result<(), Error> {
        let (registry, node) = (self.local.registry(), NodeId(change.node_id));
        let ahead = registry.additions_to(node.0).filter(|other| other.id < change.id).count();
        if ahead >= limits::DATABASES_JOINING_MAX {
            return Ok(());
        }
        let Some(member) = member_of(&registry, node) else { return Ok(()) };
        // The node may still have a copy from an earlier membership. Until it has applied this change, it could
        // acknowledge entries with that copy and then destroy it.
        let confirm = channel_request::Body::Confirm(ConfirmRequest {
            index: change.id,
            ..Default::default()
        });
        self.peers.ask_peer(node, confirm, limits::PEER_ANSWER_TIMEOUT).await?;
        commit(group, metrics, ChangeMembers::AddNodes([(node.0, member)].into())).await
    }
}

/// Commits a membership change, unless the leader or the membership differs from `metrics`. Former voters stay as
/// learners.
async fn commit(
    group: &Group,
    metrics: &Metrics,
    change: ChangeMembers<u64, Member>,
) -> Result<(), Error> {
    let unchanged = [
        Precondition::CommittedLeaderId { committed_leader_id: metrics.vote.leader_id },
        Precondition::LastMembershipLogId {
            last_membership_log_id: *metrics.membership_config.log_id(),
        },
    ];
    within(group.raft.change_membership_if(change, true, unchanged)).await?.map_err(stopped)?;
    Ok(())
}

fn fence(metrics: &Metrics) -> Result<GroupFence, Error> {
    let id = metrics.membership_config.log_id().ok_or(Error::NotLeader)?;
    Ok(GroupFence { term: id.leader_id.term, node_id: id.leader_id.node_id, index: id.index })
}

#[cfg(test)]
mod tests {
    use super::{Step::*, *};

    #[test]
    fn removal_of_a_learner_can_be_cancelled_until_it_has_left() {
        let committed = Layout { nodes: [2, 3].into(), voters: [3].into() };
        for (state, node_id, expected) in [
            (State::Running, 2, RemoveLearner),
            (State::Cancelling, 2, Cancelled),
            (State::Cancelling, 1, Done),
        ] {
            let (kind, state) = (Kind::Remove.into(), state.into());
            let change = GroupChange { kind, state, node_id, ..Default::default() };
            assert_eq!(next_step(&change, &committed, true), expected);
        }
    }

    #[test]
    fn every_change_continues_from_every_membership() {
        let committed = Layout { nodes: [2, 3].into(), voters: [3].into() };
        // The steps for a node that is absent, a learner, and a voter.
        for (kind, state, expected) in [
            (Kind::Add, State::Running, [AddLearner, Promote, Done]),
            (Kind::Add, State::Cancelling, [Cancelled, RemoveLearner, Done]),
            (Kind::Promote, State::Running, [AddLearner, Promote, Done]),
            (Kind::Promote, State::Cancelling, [Cancelled, Cancelled, Done]),
            (Kind::Remove, State::Running, [Done, RemoveLearner, Demote]),
            (Kind::Remove, State::Cancelling, [Done, RemoveLearner, Cancelled]),
            (Kind::Demote, State::Running, [Done, Done, Demote]),
            (Kind::Demote, State::Cancelling, [Done, Done, Cancelled]),
        ] {
            let steps = [1, 2, 3].map(|node_id| {
                let (kind, state) = (kind.into(), state.into());
                let change = GroupChange { kind, state, node_id, ..Default::default() };
                next_step(&change, &committed, false)
            });
            assert_eq!(steps, expected, "{kind:?} {state:?}");
        }
    }
}
