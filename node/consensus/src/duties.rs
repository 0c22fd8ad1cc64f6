//! Reacts to registry changes: starts and stops groups, updates the channels to other members, and, on a leader,
//! updates the members of its groups.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use openraft::async_runtime::WatchReceiver as _;
use rookery_base::names::{GroupId, NodeId};
use rookery_proto::{
    Reason,
    log::v1::{applied, cluster_outcome},
};

use crate::{
    Consensus, Error, State,
    membership::{administrator_command, members_of},
};

/// How often this module's periodic tasks run when the registry does not change.
const DUTY_INTERVAL: Duration = Duration::from_millis(500);

impl Consensus {
    /// Applies registry changes to this node. Runs until the node stops.
    pub(crate) async fn follow(&self) {
        let mut registry_changes = self.registry_changes();
        loop {
            self.note_leadership(GroupId::CLUSTER);
            self.watch_groups();
            self.follow_registry();
            match self.note_checkpoint() {
                Ok(()) | Err(Error::NotLeader | Error::NotMember(_)) => {} // The group is stopping, or has not started.
                Err(error) => (self.on_fatal)(error.to_string()),
            }
            if let Err(error) = self.reconcile_groups().await {
                tracing::error!(%error, "cannot reconcile the database groups with the registry");
            }
            // Continue after a registry change or after the interval, whichever comes first.
            drop(tokio::time::timeout(DUTY_INTERVAL, registry_changes.changed()).await);
        }
    }

    /// Runs the leader's periodic tasks until the node stops. This is a separate job because a membership change can
    /// take seconds if nodes are down, and must not delay starting new databases.
    pub(crate) async fn lead(&self) {
        let mut registry_changes = self.registry_changes();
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

    /// Stops the node if a group has failed, because of a storage error or an entry that cannot be applied.
    pub(crate) fn watch_groups(&self) {
        for group in self.groups.all() {
            let metrics = group.raft.metrics();
            let state = metrics.borrow_watched().running_state.clone();
            if let Err(fatal) = state
                && !self.jobs.is_ending()
                && self.groups.find(group.id).is_some()
            {
                (self.on_fatal)(format!("group {} stopped: {fatal}", group.id));
            }
        }
    }

    pub(crate) fn follow_registry(&self) {
        let registry = self.registry();
        if !registry.is_formed() {
            return;
        }
        self.refresh_channels();
        let me = self.node_id();
        let next = if registry.is_removed(me) {
            self.freshness.end();
            State::Removed
        } else if registry.node(me).is_none() {
            State::Joining
        } else {
            State::Member
        };
        self.state.send_if_modified(|state| {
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
        self.hand_over_if_disk_full().await;
        let registry = self.registry();
        let cluster = self.group(GroupId::CLUSTER)?;
        if cluster.is_leader() && !registry.is_formed() {
            self.form_registry().await?;
        }
        if !registry.is_formed() {
            return Ok(());
        }
        for group in self.groups.all() {
            if group.is_leader()
                && let Err(error) = self.remove_former_members(&group, &registry).await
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
            if !self.is_full() {
                self.checkpoint_audit(&cluster).await?;
            }
        }
        Ok(())
    }

    pub(crate) async fn form_registry(&self) -> Result<(), Error> {
        let Some(formation) = &self.formation else { return Ok(()) };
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

    /// Returns the unused join tokens, including expired ones.
    ///
    /// # Errors
    /// An availability error such as [`Error::NoLeader`] if the cluster is unavailable; [`Error::Storage`] if the state
    /// cannot be read.
    pub async fn join_tokens(
        &self,
        deadline: Instant,
    ) -> Result<Vec<rookery_proto::log::v1::JoinTokenRecord>, Error> {
        self.linearize_cluster(deadline).await?;
        let group = self.group(GroupId::CLUSTER)?;
        Ok(group.state.read(rookery_cluster::join_tokens)?)
    }
}
