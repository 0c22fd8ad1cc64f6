//! Maintains this node's channels to the other members.
//!
//! A member that has moved can register its new address only after the leader has reached it. It therefore announces
//! the address in each Hello, and this node dials it until the registry has changed (ADR 43).

use std::{collections::BTreeMap, sync::Arc};

use rookery_base::{config, names::NodeId};
use rookery_raft::{
    channel::{self, Channels},
    types::Member,
};

use crate::{Error, Peers, peers::members::Members};

/// A peer address that a member has announced, and the registered address that it replaces.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Move {
    from: String,
    to: String,
}

impl Peers {
    /// Dials the address that an authenticated member has announced in its Hello.
    pub(crate) fn note_address(&self, id: NodeId, member: &Member, address: &str) {
        if address == member.peer_address {
            self.moves.lock().remove(&id);
        } else if config::host_and_port(address).is_ok() {
            let moved = Move { from: member.peer_address.clone(), to: address.to_owned() };
            let mut moves = self.moves.lock();
            if moves.get(&id) != Some(&moved) {
                tracing::info!(peer = %id, from = moved.from, to = moved.to, "a member has moved");
                moves.insert(id, moved);
            }
        }
    }

    /// Opens channels to the other current members, and closes channels to former members.
    pub(crate) fn refresh_channels(&self) {
        let (registry, identity) = (self.local.registry(), self.local.identity());
        let me = identity.node_id;
        let known = Members::new(&registry, &identity);
        self.introductions.settle(&registry, &known);
        let mut members = self.introductions.all();
        members.extend(known.all());
        self.moves.lock().retain(|id, moved| {
            let member = members.get_mut(id).filter(|member| member.peer_address == moved.from);
            member.map(|member| member.peer_address.clone_from(&moved.to)).is_some()
        });
        let Ok(channels) = self.channels() else { return };
        for id in channels.members() {
            if !members.contains_key(&id) {
                channels.remove_member(id);
            }
        }
        for (id, member) in members {
            if id != me
                && let Err(error) = channels.set_member(id, &member)
            {
                tracing::error!(node = %id, %error, "cannot connect to a member");
            }
        }
    }

    /// Returns the channels to other members. They exist once this node is a member.
    pub(crate) fn channels(&self) -> Result<Arc<Channels>, Error> {
        self.channels.get().cloned().ok_or(Error::NoLeader)
    }

    pub(crate) fn open_channels(&self) {
        let identity = self.local.identity();
        let peer = channel::PeerIdentity {
            cluster_id: identity.cluster_id.clone(),
            node_id: identity.node_id,
            incarnation: identity.incarnation,
            peer_address: self.local.config.advertise.peer.clone(),
            tls: self.local.tls.clone(),
            ages: self.local.ages.clone(),
        };
        self.channels.get_or_init(|| Channels::new(Arc::new(peer), self.dial_overrides()));
    }

    pub(crate) fn dial_overrides(&self) -> BTreeMap<String, String> {
        self.local
            .config
            .peers
            .iter()
            .map(|(name, peer)| (name.clone(), peer.dial.clone()))
            .collect()
    }

    pub(crate) fn dial_address(&self, id: NodeId, member: &Member) -> String {
        let overrides = self.dial_overrides();
        let dial = overrides.get(&id.to_string()).or_else(|| overrides.get(&member.name));
        dial.unwrap_or(&member.peer_address).clone()
    }
}
