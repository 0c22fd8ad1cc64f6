//! Starts and stops the Raft groups of a node.

use std::{sync::Arc, time::Duration};

use rookery_base::jobs::ShutdownPolicy;

use crate::{
    AuditLog, Consensus, DiskSpace, Error, Freshness, Groups, Handover, LeaderCalls, LocalNode,
    Operations, Parts, Peers, Proposals, Reads, Rebalancer, Replicas, StatusReports,
    jobs::{CONTROL_JOBS, JOBS},
};

/// How long a graceful shutdown waits for other nodes to take over the groups.
const HAND_OVER: Duration = Duration::from_secs(3);

impl Consensus {
    /// Opens the data folder and starts the groups of a member. A node without a cluster stays passive.
    ///
    /// # Errors
    /// The data folder cannot be trusted: its logs are shorter than what was synced, or a record is damaged.
    pub async fn start(parts: Parts) -> Result<Arc<Self>, Error> {
        let checkpoint = parts.expected.as_ref().and_then(|it| it.audit_checkpoint.clone());
        let local = LocalNode::open(parts)?;
        let peers = Peers::new(&local);
        let groups = Groups::new(&peers)?;
        let disk_space = DiskSpace::new(&groups);
        let freshness = Freshness::new(&peers, &disk_space);
        let status = StatusReports::new(&freshness);
        let handover = Handover::new(&freshness);
        let proposals = Proposals::new(&disk_space, &status);
        let reads = Reads::new(&peers, &proposals);
        let operations = Operations::new(&reads);
        let consensus = Arc::new(Self {
            audit: AuditLog::new(&peers, &proposals, checkpoint),
            leader_calls: LeaderCalls::new(&peers, &proposals),
            rebalancer: Rebalancer::new(&handover, &proposals),
            replicas: Replicas::new(&disk_space, &operations),
            local,
            peers,
            groups,
            disk_space,
            freshness,
            status,
            handover,
            proposals,
            reads,
            operations,
            new_learners: Default::default(),
            joining: Default::default(),
        });
        if consensus.local.identity().is_member() {
            consensus.begin().await?;
        } else if consensus.local.formation.is_some() {
            let this = consensus.clone();
            let forming = async move { this.form().await };
            consensus.local.jobs.spawn("cluster formation", ShutdownPolicy::Drop, forming);
        }
        Ok(consensus)
    }

    /// Starts the cluster group and the background jobs that run on every member.
    pub(crate) async fn begin(self: &Arc<Self>) -> Result<(), Error> {
        self.peers.open_channels();
        self.groups.start_cluster_group().await?;
        self.local.check_name()?;
        self.peers.refresh_channels();
        self.initialize_if_first().await?;
        self.local.jobs.start(JOBS, self);
        let control = rookery_base::cpu::control();
        let _entered = control.enter();
        self.local.jobs.start(CONTROL_JOBS, self);
        Ok(())
    }

    /// Transfers leadership of all groups away from this node, then stops the groups.
    pub async fn shutdown(&self) {
        self.audit.write_last_denials().await;
        let groups = self.groups.all();
        let handed = groups.iter().map(|group| self.handover.hand_over(group));
        drop(tokio::time::timeout(HAND_OVER, futures::future::join_all(handed)).await);
        self.local.jobs.end(Duration::from_secs(1)).await;
        for group in groups {
            rookery_raft::handle::shut_down(group.id, group.raft.clone()).await;
        }
    }
}
