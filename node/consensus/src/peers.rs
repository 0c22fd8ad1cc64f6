//! The other members: their identities, and how this node calls them.

mod admission;
pub mod diagnostics;
mod dialling;
mod folder_ages;
pub(super) mod forwarding;
pub(super) mod introductions;
pub(super) mod members;
pub mod node_calls;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures::future::join_all;
use parking_lot::Mutex;
use rookery_base::names::NodeId;
use rookery_proto::peer::v1::{ConfirmRequest, channel_request, channel_response};
use rookery_raft::channel::Channels;
use tokio::time::Instant;

use crate::{
    Error, LocalNode,
    groups::{idle::Presence, lost_leaders::LastAppends},
    limits,
};

/// The other members: which ones are admitted, and the channels to them.
pub struct Peers {
    pub(crate) local: Arc<LocalNode>,
    channels: OnceLock<Arc<Channels>>,
    /// The members whose new peer addresses are not in the registry yet.
    moves: Mutex<BTreeMap<NodeId, dialling::Move>>,
    pub(crate) introductions: introductions::Introductions,
    pub(crate) last_appends: LastAppends,
    pub(crate) presence: Presence,
    node_calls: OnceLock<Arc<dyn node_calls::Local>>,
    diagnostics: OnceLock<diagnostics::Handler>,
}

impl Peers {
    pub(crate) fn new(local: &Arc<LocalNode>) -> Arc<Self> {
        Arc::new(Self {
            local: local.clone(),
            channels: Default::default(),
            moves: Default::default(),
            introductions: Default::default(),
            last_appends: Default::default(),
            presence: Default::default(),
            node_calls: Default::default(),
            diagnostics: Default::default(),
        })
    }

    /// Sends a call to a peer and waits up to `timeout` for the response.
    pub(crate) async fn ask_peer(
        &self,
        node: NodeId,
        body: channel_request::Body,
        timeout: Duration,
    ) -> Result<channel_response::Body, Error> {
        self.ask_peer_until(node, body, Instant::now() + timeout).await
    }

    pub(crate) async fn ask_peer_until(
        &self,
        node: NodeId,
        body: channel_request::Body,
        deadline: Instant,
    ) -> Result<channel_response::Body, Error> {
        let channel = self.channels()?.peer(node).ok_or(Error::NoLeader)?;
        Ok(channel.call(body, deadline).await?)
    }

    /// Returns the IDs of the members whose channels are flapping.
    pub(crate) fn flapping_peers(&self) -> BTreeSet<u64> {
        let Ok(channels) = self.channels() else { return BTreeSet::new() };
        let all = channels.members().into_iter().filter_map(|node| channels.peer(node));
        all.filter(|channel| channel.is_flapping()).map(|channel| channel.node().0).collect()
    }

    pub(crate) fn set_suspended(&self, nodes: &BTreeSet<u64>, suspended: bool) {
        let Ok(channels) = self.channels() else { return };
        for channel in nodes.iter().filter_map(|node| channels.peer(NodeId(*node))) {
            channel.set_suspended(suspended);
        }
    }

    /// Returns whether all other members have applied the cluster's log up to `index`. Members that do not respond
    /// count as behind.
    pub async fn known_to_all(&self, index: u64) -> bool {
        let (me, registry) = (self.local.node_id(), self.local.registry());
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
