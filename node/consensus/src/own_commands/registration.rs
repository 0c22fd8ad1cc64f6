//! Helpers for registering this node's sealing key and certificates. They check whether the other members have already
//! applied the registration.

use std::time::{Duration, Instant};

use futures::future::join_all;
use rookery_base::names::{GroupId, NodeId};
use rookery_proto::peer::v1::{ConfirmRequest, channel_request, channel_response};

use crate::{Consensus, limits};

impl Consensus {
    /// Returns whether this node leads the cluster group, as far as it knows.
    #[must_use]
    pub fn leads_cluster(&self) -> bool {
        self.groups.find(GroupId::CLUSTER).is_some_and(|group| group.is_leader())
    }

    /// Returns whether all other members have applied the cluster's log up to `index`. Members that do not respond
    /// count as behind.
    pub async fn known_to_all(&self, index: u64) -> bool {
        let (me, registry) = (self.node_id(), self.registry());
        let others = registry.nodes().map(|record| NodeId(record.id)).filter(|id| *id != me);
        let requests = others.map(|node| {
            let body =
                channel_request::Body::Confirm(ConfirmRequest { index, ..Default::default() });
            self.ask_peer(node, body, limits::PEER_ANSWER_TIMEOUT)
        });
        join_all(requests).await.into_iter().all(|answer| {
            matches!(answer, Ok(channel_response::Body::Confirm(c)) if c.applied_index >= index)
        })
    }

    /// Waits until every channel to another node uses this node's current certificate, or until the deadline.
    pub async fn channels_renewed(&self, deadline: Instant) {
        let Ok(channels) = self.channels() else { return };
        while Instant::now() < deadline && !channels.are_current() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}
