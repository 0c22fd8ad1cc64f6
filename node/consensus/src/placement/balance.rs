//! Spreads replicas and leaders evenly over the nodes (ADR 71).
//!
//! The cluster's leader asks all nodes for their load, and starts the moves that [`Balancer`] plans.

use std::{collections::BTreeMap, time::Duration};

use futures::future::join_all;
use rookery_base::names::{DatabaseId, GroupId, NodeId};
use rookery_cluster::{Balancer, Move, NodeLoad, Registry};
use rookery_proto::{
    log::v1::maintain_database::Decision,
    peer::v1::{
        LedDatabase, LoadRequest, LoadResponse, YieldRequest, channel_request, channel_response,
    },
};
use tokio::time::{Instant, sleep};

use crate::{Error, Rebalancer, error::stopped, limits};

impl Rebalancer {
    /// Moves one replica or leader at a time, while this node leads the cluster. Runs until the node stops.
    pub(crate) async fn balance(&self) {
        let stable_time = Duration::from_millis(self.local.config.raft.balance_after_ms);
        if stable_time.is_zero() {
            return;
        }
        let interval =
            (stable_time / 10).clamp(limits::PLACEMENT_INTERVAL, limits::BALANCE_INTERVAL_MAX);
        let (mut balancer, started) = (Balancer::new(stable_time), Instant::now());
        let mut pause = interval;
        loop {
            sleep(std::mem::replace(&mut pause, interval)).await;
            if !self.groups.leads_cluster() {
                balancer = Balancer::new(stable_time);
                continue;
            }
            // A node that restarted between two rounds must miss one of them.
            let loads = self.healthy_loads(2 * interval).await;
            let registry = self.local.registry();
            let Some(next) = balancer.plan(&registry, &loads, started.elapsed()) else { continue };
            if let Err(error) = self.start_move(&registry, next).await {
                tracing::info!(?next, %error, "a move for balance failed");
                continue;
            }
            tracing::info!(?next, "started a move for balance");
            while self.local.registry().is_moving_replicas() {
                sleep(limits::PLACEMENT_INTERVAL).await;
            }
            pause = limits::PLACEMENT_INTERVAL;
        }
    }

    /// Returns the loads of the healthy nodes that have been running for at least `uptime`.
    async fn healthy_loads(&self, uptime: Duration) -> BTreeMap<u64, NodeLoad> {
        let nodes: Vec<u64> = self.local.registry().nodes().map(|node| node.id).collect();
        let mut requests = Vec::new();
        for node in nodes.iter().copied() {
            requests.push(self.load_of(NodeId(node)));
        }
        let responses = join_all(requests).await;
        let flapping = self.peers.flapping_peers();
        let mut loads = BTreeMap::new();
        for (node, response) in nodes.into_iter().zip(responses) {
            if let Ok(load) = response
                && load.healthy
                && !flapping.contains(&node)
                && self.peers.presence.runs_for(NodeId(node), uptime)
            {
                let led = load.led.iter().map(|it| (it.id, it.disk_bytes)).collect();
                loads.insert(node, NodeLoad { free_bytes: load.disk_free_bytes, led });
            }
        }
        loads
    }

    async fn load_of(&self, node: NodeId) -> Result<LoadResponse, Error> {
        if node == self.local.node_id() {
            return self.own_load().await;
        }
        let request = channel_request::Body::Load(LoadRequest {});
        let response = self.peers.ask_peer(node, request, limits::PEER_ANSWER_TIMEOUT).await?;
        let channel_response::Body::Load(load) = response else {
            return Err(Error::unexpected_answer());
        };
        Ok(load)
    }

    /// Returns the health and the load of this node.
    pub(crate) async fn own_load(&self) -> Result<LoadResponse, Error> {
        let mut ids: Vec<GroupId> = Vec::new();
        for group in self.groups.all() {
            if group.id != GroupId::CLUSTER && group.is_leader() {
                ids.push(group.id);
            }
        }
        let status = self.status.clone();
        let measure = move || {
            let mut led = Vec::new();
            for id in ids {
                // A database of unknown size fits on no other node.
                let disk_bytes = status.disk_bytes(id).unwrap_or(u64::MAX);
                led.push(LedDatabase { id: id.0, disk_bytes });
            }
            led
        };
        let led = tokio::task::spawn_blocking(measure).await.map_err(stopped)?;
        // Otherwise a slow disk would get back the leaders that it has just given up.
        let stable_time = Duration::from_millis(self.local.config.raft.balance_after_ms);
        let has_stalled = self.handover.since_stall().is_some_and(|since| since < stable_time);
        Ok(LoadResponse {
            healthy: self.local.is_fresh() && !self.local.is_full() && !has_stalled,
            disk_free_bytes: self.local.room.free_bytes(),
            led,
        })
    }

    async fn start_move(&self, registry: &Registry, next: Move) -> Result<(), Error> {
        match next {
            Move::Replica { database, to } => {
                let record = registry.database_by_id(DatabaseId(database));
                let Some(record) = record else { return Ok(()) };
                let reason = "the node holds fewer databases than others";
                self.record_decision(record, Decision::AddNode(to), reason).await
            }
            Move::Leader { database, from, to } => {
                let (from, request) = (NodeId(from), YieldRequest { group: database, node_id: to });
                if from == self.local.node_id() {
                    return self.yield_for_balance(from, request).await;
                }
                let request = channel_request::Body::YieldLeadership(request);
                self.peers.ask_peer(from, request, 2 * limits::GROUP_STEP_TIMEOUT).await.map(drop)
            }
        }
    }

    /// Transfers leadership of a database at the request of the node `sender`.
    ///
    /// # Errors
    /// [`Error::NotLeader`] if the sender does not lead the cluster, or the plan is outdated; [`Error::Timeout`] if the
    /// successor is behind or does not take over.
    pub(crate) async fn yield_for_balance(
        &self,
        sender: NodeId,
        request: YieldRequest,
    ) -> Result<(), Error> {
        let registry = self.local.registry();
        let record = registry.database_by_id(DatabaseId(request.group));
        let may_move = record.is_some_and(|record| record.preferred_ids.is_empty())
            && !registry.is_observer_suspended()
            && self.groups.group(GroupId::CLUSTER)?.leader() == Some(sender);
        let (group, node) = (self.groups.group(GroupId(request.group))?, NodeId(request.node_id));
        if !may_move || !group.is_leader() {
            return Err(Error::NotLeader);
        }
        if !self.groups.keeps_up(&group, node).await? {
            return Err(Error::Timeout);
        }
        self.yield_to(&group, node).await
    }
}
