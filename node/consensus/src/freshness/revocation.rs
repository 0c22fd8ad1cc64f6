//! Waits until the other nodes know a change of the registry, or can no longer authorize calls without it.

use std::{collections::BTreeSet, time::Duration};

use futures::future::join_all;
use rookery_base::names::NodeId;
use rookery_cluster::Registry;
use rookery_proto::peer::v1::{ConfirmRequest, channel_request, channel_response};
use tokio::time::Instant;

use crate::{Error, Freshness, limits};

impl Freshness {
    /// Waits until no node can authorize calls with a registry older than `index` (step 5 of `freshness`).
    ///
    /// `term` is the term of the entry. If this node has not recorded its leadership in that term, either it has not
    /// yet noticed that it is the leader, or another leader wrote the entry. In both cases, this node does not know
    /// which leases have been granted, so it waits until every possible lease has expired.
    pub(crate) async fn wait_revoked(
        &self,
        before: &Registry,
        index: u64,
        term: u64,
        deadline: Instant,
    ) -> Result<(), Error> {
        self.promises.lead(term, self.local.clock.boot());
        let me = self.local.node_id();
        let after = self.local.registry();
        let nodes: BTreeSet<NodeId> = before
            .all_nodes()
            .chain(after.all_nodes())
            .map(|record| NodeId(record.id))
            .filter(|id| *id != me)
            .collect();
        let waits = nodes.into_iter().map(|node| self.wait_confirmed(node, index));
        tokio::time::timeout_at(deadline, join_all(waits)).await.map_err(|_| Error::Timeout)?;
        Ok(())
    }

    /// Waits for the other nodes to apply a change that revokes nothing, so that the client sees it on any node. A node
    /// that does not respond may still decide with its older registry until its lease expires. The wait is limited,
    /// because security does not depend on it. Revocations use `wait_revoked`.
    pub(crate) async fn wait_known(&self, index: u64, term: u64, deadline: Instant) {
        self.promises.lead(term, self.local.clock.boot());
        let me = self.local.node_id();
        let registry = self.local.registry();
        let others = registry.nodes().map(|record| NodeId(record.id)).filter(|id| *id != me);
        let waits = others.map(|node| async move {
            let body =
                channel_request::Body::Confirm(ConfirmRequest { index, ..Default::default() });
            if self.peers.ask_peer(node, body, limits::GRANT_KNOWN_WAIT).await.is_err() {
                self.wait_confirmed(node, index).await;
            }
        });
        let until = deadline.min(Instant::now() + limits::GRANT_LEASE_WAIT);
        drop(tokio::time::timeout_at(until, join_all(waits)).await);
    }

    /// Waits until `node` has applied `index`, or until every freshness lease granted to it has expired.
    async fn wait_confirmed(&self, node: NodeId, index: u64) {
        let over = self.promises.over(node, self.local.lease_duration());
        loop {
            let left = over.saturating_sub(self.local.clock.boot());
            if left.is_zero() {
                return;
            }
            let body =
                channel_request::Body::Confirm(ConfirmRequest { index, ..Default::default() });
            match self.peers.ask_peer(node, body, left).await {
                Ok(channel_response::Body::Confirm(answer)) if answer.applied_index >= index => {
                    return;
                }
                Ok(_) | Err(_) => {}
            }
            let left = over.saturating_sub(self.local.clock.boot());
            tokio::time::sleep(left.min(Duration::from_millis(20))).await;
        }
    }
}
