//! Reacts to registry changes: starts and stops groups, updates the channels to other members, and, on a leader,
//! updates the members of its groups.

use std::{collections::BTreeSet, time::Duration};

use rookery_base::names::{GroupId, NodeId};
use rookery_cluster::Registry;
use rookery_proto::{
    Reason,
    log::v1::{applied, cluster_outcome},
};
use tokio::time::Instant;

use crate::{
    Consensus, Error, Group, State,
    error::stopped,
    groups::voters::{members_of, within},
    membership::administrator_command,
    peers::members::member_of,
};

/// How often this module's periodic tasks run when the registry does not change.
const DUTY_INTERVAL: Duration = Duration::from_millis(500);

impl Consensus {
    /// Applies registry changes to this node. Runs until the node stops.
    pub(crate) async fn follow(&self) {
        let mut registry_changes = self.local.registry_changes();
        loop {
            self.freshness.note_leadership(GroupId::CLUSTER);
            self.groups.watch_groups();
            self.follow_registry();
            match self.audit.note_checkpoint() {
                Ok(()) | Err(Error::NotLeader | Error::NotMember(_)) => {} // The group is stopping, or has not started.
                Err(error) => (self.local.on_fatal)(error.to_string()),
            }
            if let Err(error) = self.replicas.reconcile_groups().await {
                tracing::error!(%error, "cannot reconcile the database groups with the registry");
            }
            // Continue after a registry change or after the interval, whichever comes first.
            drop(tokio::time::timeout(DUTY_INTERVAL, registry_changes.changed()).await);
        }
    }

    /// Runs the leader's periodic tasks until the node stops. This is a separate job because a membership change can
    /// take seconds if nodes are down, and must not delay starting new databases.
    pub(crate) async fn lead(&self) {
        let mut registry_changes = self.local.registry_changes();
        loop {
            match self.lead_once().await {
                Err(error) if error.is_transient() => {}
                // This happens, for example, when the leader has just lost its quorum.
                Err(error) if error.is_unavailable() => {
                    tracing::info!(%error, "leader task postponed; will retry");
                }
                Err(error) => {
                    tracing::warn!(%error, "leader task failed; will retry");
                }
                Ok(()) => {}
            }
            // Continue after a registry change or after the interval, whichever comes first.
            drop(tokio::time::timeout(DUTY_INTERVAL, registry_changes.changed()).await);
        }
    }

    pub(crate) fn follow_registry(&self) {
        let registry = self.local.registry();
        if !registry.is_formed() {
            return;
        }
        self.peers.refresh_channels();
        let me = self.local.node_id();
        let next = if registry.is_removed(me) {
            self.local.lease.end();
            State::Removed
        } else if registry.node(me).is_none() {
            State::Joining
        } else {
            State::Member
        };
        self.local.state.send_if_modified(|state| {
            let changed = *state != next;
            if changed {
                tracing::info!(state = ?next, "cluster membership");
                *state = next;
            }
            changed
        });
    }

    /// Runs the leader's periodic tasks once: creates the registry of a new cluster, adds new nodes, removes former
    /// nodes, and writes audit checkpoints.
    pub(crate) async fn lead_once(&self) -> Result<(), Error> {
        self.disk_space.hand_over_if_disk_full().await;
        let registry = self.local.registry();
        let cluster = self.groups.group(GroupId::CLUSTER)?;
        if cluster.is_leader() && !registry.is_formed() {
            self.form_registry().await?;
        }
        if !registry.is_formed() {
            return Ok(());
        }
        for group in self.groups.all() {
            if group.is_leader()
                && let Err(error) = self.groups.remove_former_members(&group, &registry).await
            {
                tracing::info!(group = %group.id, %error, "removed nodes are still in the group");
            }
        }
        if cluster.is_leader() {
            let known: BTreeSet<u64> = members_of(&cluster);
            let new = registry.nodes().map(|record| record.id).find(|id| !known.contains(id));
            if let Some(id) = new {
                self.add_learner(&cluster, &registry, NodeId(id)).await?;
            }
            self.promote_caught_up(&cluster).await?;
            if !self.local.is_full() {
                self.audit.checkpoint_audit(&cluster).await?;
            }
        }
        Ok(())
    }

    pub(crate) async fn form_registry(&self) -> Result<(), Error> {
        let Some(formation) = &self.local.formation else { return Ok(()) };
        let administrators = formation
            .administrators
            .iter()
            .map(|admin| administrator_command(admin.certificate.clone(), admin.name.clone()))
            .collect();
        let deadline = Instant::now() + Duration::from_secs(10);
        match self.propose_formation(administrators, deadline).await {
            Ok(applied) => {
                if let Some(applied::Outcome::Cluster(outcome)) = applied.outcome
                    && let Some(cluster_outcome::Outcome::FormedCluster(formed)) = outcome.outcome
                {
                    tracing::info!(cluster = formed.cluster_id, "the cluster is formed");
                }
                Ok(())
            }
            // Another leader has already created the registry.
            Err(Error::Refused(refusal)) if refusal.reason == Reason::AlreadyFormed => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Adds a registered node to the cluster group as a learner. It becomes a voter once it has caught up.
    pub(crate) async fn add_learner(
        &self,
        group: &Group,
        registry: &Registry,
        id: NodeId,
    ) -> Result<(), Error> {
        let Some(member) = member_of(registry, id) else { return Ok(()) };
        tracing::info!(node = %id, "adding a new member");
        let added = group.raft.add_learner(id.0, member, false);
        within(added).await?.map_err(stopped)?;
        self.new_learners.lock().insert(id);
        Ok(())
    }

    /// Promotes the nodes that this leader added, once they have caught up.
    pub(crate) async fn promote_caught_up(&self, group: &Group) -> Result<(), Error> {
        let waiting: Vec<NodeId> = self.new_learners.lock().iter().copied().collect();
        for id in waiting {
            if matches!(self.groups.keeps_up(group, id).await, Ok(true)) {
                self.groups.promote(id).await?;
                self.new_learners.lock().remove(&id);
            }
        }
        Ok(())
    }
}
