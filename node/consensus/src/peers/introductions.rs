//! Members that this node does not know yet, because they joined while it was offline.
//!
//! A node that restarts with an old registry refuses peers that joined in the meantime. If such a peer were the leader,
//! this node could never update its registry. Therefore this node asks the members that it knows for a list of the
//! current members, over its own channels to them. Members that the registry neither contains nor lists as removed are
//! accepted until the registry contains them.
//!
//! An introduced member may send Raft messages: entries, votes and snapshots. Forwarded client calls are accepted only
//! from members in the registry. An introduction expires when the vouching member is removed, or when a newer registry
//! does not contain the introduced member.
//!
//! This is not a security risk, because the vouching member gains no new abilities: this node already accepts log
//! entries from it.

use std::{collections::BTreeMap, time::Duration};

use parking_lot::Mutex;
use rookery_base::names::{NodeId, Thumbprint};
use rookery_cluster::Registry;
use rookery_proto::{
    log::v1::Peer,
    peer::v1::{StatusRequest, channel_request, channel_response},
};
use rookery_raft::types::{Member, member_from, member_to};
use tokio::sync::Notify;

use super::members::Members;
use crate::{Peers, limits};

/// Members that this node knows only because a known member vouches for them.
#[derive(Debug, Default)]
pub(crate) struct Introductions {
    members: Mutex<BTreeMap<NodeId, Entry>>,
    /// Notified when an unknown peer is refused. This node then asks the known members for the current member list.
    pub wanted: Notify,
}

/// An introduced member, the member that vouches for it, and the time of the introduction on this node's boot clock.
#[derive(Debug)]
struct Entry {
    member: Member,
    voucher: NodeId,
    learned: Duration,
}

impl Introductions {
    /// Returns an introduced member.
    pub(crate) fn find(&self, id: NodeId) -> Option<Member> {
        self.members.lock().get(&id).map(|entry| entry.member.clone())
    }

    /// Returns whether a certificate belongs to an introduced member.
    pub(crate) fn holds(&self, thumbprint: &Thumbprint) -> bool {
        let members = self.members.lock();
        members.values().any(|entry| entry.member.has(thumbprint.as_bytes()))
    }

    /// Returns all introduced members.
    pub(crate) fn all(&self) -> BTreeMap<NodeId, Member> {
        let members = self.members.lock();
        members.iter().map(|(id, entry)| (*id, entry.member.clone())).collect()
    }

    /// Deletes an introduction if this node now knows the member directly, the member was removed, or the node that
    /// vouched for it is no longer a member.
    pub(crate) fn settle(&self, registry: &Registry, known: &Members<'_>) {
        self.members.lock().retain(|id, entry| {
            let pending = !known.contains(*id) && !registry.is_removed(*id);
            pending && known.contains(entry.voucher)
        });
    }

    /// Deletes introductions received before `requested_at` on the boot clock. The registry is newer than they are, so
    /// any node missing from it is not a member.
    pub(crate) fn expire(&self, requested_at: Duration) {
        self.members.lock().retain(|_, entry| entry.learned > requested_at);
    }

    fn learn(
        &self,
        registry: &Registry,
        known: &Members<'_>,
        voucher: NodeId,
        learned: Duration,
        peers: Vec<Peer>,
    ) {
        let mut members = self.members.lock();
        for peer in peers.into_iter().take(limits::NODES_MAX) {
            let id = NodeId(peer.id);
            let unknown = !known.contains(id) && !registry.is_removed(id);
            let entry = Entry { member: member_from(&peer), voucher, learned };
            if unknown && members.len() < limits::NODES_MAX && members.insert(id, entry).is_none() {
                tracing::info!(node = %id, "a member vouched for a node that joined while this node was offline");
            }
        }
    }
}

impl Peers {
    /// Returns the current members, for nodes that request them.
    pub(crate) fn vouch(&self) -> Vec<Peer> {
        let (registry, identity) = (self.local.registry(), self.local.identity());
        let members = Members::new(&registry, &identity).all();
        members.iter().map(|(id, member)| member_to(id.0, member)).collect()
    }

    /// Asks the known members for a list of the current members whenever an unknown peer is refused, at most once a
    /// second.
    pub(crate) async fn learn_members(&self) {
        loop {
            self.introductions.wanted.notified().await;
            let (registry, identity) = (self.local.registry(), self.local.identity());
            let known = Members::new(&registry, &identity);
            for id in known.all().into_keys().filter(|id| *id != identity.node_id) {
                let body = channel_request::Body::Status(StatusRequest {});
                let request = self.ask_peer(id, body, limits::PEER_ANSWER_TIMEOUT);
                if let Ok(channel_response::Body::Status(answer)) = request.await {
                    let learned = self.local.clock.boot();
                    self.introductions.learn(&registry, &known, id, learned, answer.members);
                }
            }
            self.refresh_channels();
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }
}
