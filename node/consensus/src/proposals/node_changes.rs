//! Checks the commands that add or remove a node, before they reach the log.

use std::collections::BTreeSet;

use rookery_base::names::{GroupId, NodeId, Timestamp};
use rookery_pki::certificates;
use rookery_proto::{
    Reason,
    log::v1::{self as log, ClusterCommand, Proposal, proposal},
};
use subtle::ConstantTimeEq as _;
use tokio::{sync::MutexGuard, time::Instant};

use crate::{Error, Group, Proposals, limits};

impl Proposals {
    /// Makes the removal of a node wait until all earlier ones are applied. Two removals that are checked at the same
    /// time would each count the other's node as a voter that stays. Returns `None` for other commands.
    pub(super) async fn serialize_removal(
        &self,
        group: &Group,
        proposal: &Proposal,
        deadline: Instant,
    ) -> Result<Option<MutexGuard<'_, ()>>, Error> {
        let Some(proposal::Command::Cluster(ClusterCommand {
            command: Some(log::cluster_command::Command::RemoveNode(_)),
        })) = &proposal.command
        else {
            return Ok(None);
        };
        let guard = tokio::time::timeout_at(deadline, self.node_removal.lock()).await;
        let guard = guard.map_err(|_| Error::Timeout)?;
        // The log can hold a removal from an earlier leader, or from a caller that has given up.
        let last_index = group.metrics().last_log_index.unwrap_or(0);
        let until = deadline.min(Instant::now() + limits::GROUP_STEP_TIMEOUT);
        // A new leader may have truncated these entries. The caller retries there.
        group.wait_applied(last_index, until).await.map_err(|_| Error::NotLeader)?;
        Ok(Some(guard))
    }

    /// Checks a command that adds or removes a node before it reaches the log. `apply` cannot check whether other nodes
    /// are reachable, but checks join tokens again.
    pub(super) async fn check_nodes(
        &self,
        group: &Group,
        proposal: &Proposal,
        deadline: Instant,
    ) -> Result<(), Error> {
        use log::cluster_command::Command;
        let Some(proposal::Command::Cluster(command)) = &proposal.command else { return Ok(()) };
        if let Some(Command::JoinNode(join)) = &command.command {
            self.check_token(group, join, deadline).await?;
        }
        if let Some(Command::RemoveNode(remove)) = &command.command
            && !self.local.registry().is_removed(NodeId(remove.node_id))
        {
            self.check_removal(NodeId(remove.node_id)).await?;
        }
        Ok(())
    }

    /// Refuses a join request with an invalid token or an unsuitable certificate. Anybody can send such a request, so
    /// it is checked before it reaches the log.
    async fn check_token(
        &self,
        group: &Group,
        join: &log::JoinNode,
        deadline: Instant,
    ) -> Result<(), Error> {
        self.groups.linearize_cluster(deadline).await?;
        let joined = rookery_base::names::Thumbprint::of(&join.certificate);
        if self
            .local
            .registry()
            .members_of(&joined)
            .any(|node| node.incarnation == join.incarnation)
        {
            return Ok(()); // A node is retrying after a lost response.
        }
        let tokens = group.state.read(rookery_cluster::join_tokens)?;
        let now = self.local.leader_time().0; // This time is fresh, because the call was just authorized.
        let valid = tokens.iter().any(|token| {
            token.id == join.token_id
                && bool::from(token.secret_digest.ct_eq(&join.secret_digest))
                && now <= token.expires_unix_ms
        });
        if valid {
            let unfit = |e: certificates::InputError| {
                Error::refused(Reason::InvalidArgument, format!("the node's certificate {e}"))
            };
            let parsed = certificates::parse(&join.certificate).map_err(unfit)?;
            return certificates::check_registrable(
                &parsed,
                certificates::Usage::Node,
                Timestamp(now),
            )
            .map_err(unfit);
        }
        let why = "the join token is invalid, expired or already used; ask an administrator for a new one";
        Err(Error::refused(Reason::JoinTokenRefused, why))
    }

    /// Refuses to remove a node unless the remaining reachable nodes form a majority of the voters in each of its
    /// groups. This is necessary because a removed node is disconnected immediately.
    async fn check_removal(&self, leaving: NodeId) -> Result<(), Error> {
        // Each node has a shorter timeout, so that the result includes all of them.
        let nodes = self.status.status_all(Instant::now() + limits::DEADLINE_MAX).await;
        let up: BTreeSet<u64> = nodes
            .iter()
            .filter(|status| status.reachable)
            .filter_map(|status| status.node.as_ref().map(|node| node.id))
            .filter(|id| *id != leaving.0)
            .collect();
        let groups = nodes.iter().flat_map(|status| &status.groups);
        // Replicas that are joining or have left report outdated voters, so use the most advanced one of each group.
        let mut groups: Vec<_> = groups.collect();
        groups.sort_by_key(|it| std::cmp::Reverse((it.group_id, it.term, it.last_log_index)));
        groups.dedup_by_key(|group| group.group_id);
        for group in groups.iter().rev().filter(|group| group.voters.contains(&leaving.0)) {
            let staying = group.voters.iter().filter(|id| up.contains(id)).count();
            if staying <= group.voters.len() / 2 {
                let otherwise = if GroupId(group.group_id) == GroupId::CLUSTER {
                    "demote the node (`rookery cluster demote`)"
                } else {
                    "move the database off the node (`rookery db group`)"
                };
                let why = format!(
                    "without node {leaving}, group `{}` would lose its quorum (only {staying} of {} voters online): \
                     bring any offline nodes back first, or {otherwise}",
                    group.group,
                    group.voters.len()
                );
                return Err(Error::refused(Reason::NodeInUse, why));
            }
        }
        Ok(())
    }
}
