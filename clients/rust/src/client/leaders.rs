//! Sends calls to the leader of their database, which saves the hop from a follower.
//!
//! 1. A node that does not lead a database names the leader in the response header [`LEADER_HEADER`].
//! 2. When a second response names the same leader, the client checks in the background that it can reach that address.
//!    No call waits for a leader behind a firewall, and a program that makes one call opens one connection.
//! 3. Calls then try the leader first. The client forgets it as soon as such a call needs a retry.
//!
//! Every node serves every call, so a wrong leader only costs time.

use std::{
    collections::BTreeMap,
    sync::{Arc, MutexGuard, PoisonError},
    time::Instant,
};

use rookery_proto::LEADER_HEADER;
use tonic::metadata::MetadataMap;

use super::{
    ADDRESSES_MAX, Client, TOPOLOGY_INTERVAL, TOPOLOGY_TIMEOUT, configuration::DATABASES_MAX,
};
use crate::retry::Policy;

/// The leaders that nodes have named, by lowercase database name.
pub(super) type Leaders = BTreeMap<String, Leader>;

pub(super) struct Leader {
    address: Arc<str>,
    is_reachable: bool,
    last_probe: Option<Instant>,
}

impl Client {
    /// Returns a copy of this client that prefers the leader of a database, whose name must be in lower case. Returns
    /// `None` if no leader is known, or if the program has chosen a node.
    pub(crate) fn at_leader(&self, database: &str) -> Option<Self> {
        if self.has_chosen_node() {
            return None;
        }
        let address = self.leaders().get(database).filter(|it| it.is_reachable)?.address.clone();
        Some(Self { preferred: Some(address), ..self.clone() })
    }

    pub(super) fn forget_leader(&self, database: &str) {
        self.leaders().remove(database);
    }

    /// Records the leader that a response names, and probes it if necessary.
    pub(super) fn note_leader(&self, database: &str, metadata: &MetadataMap) {
        let header = metadata.get(LEADER_HEADER).and_then(|value| value.to_str().ok());
        let Some(address) = header.filter(|_| !self.has_chosen_node()) else { return };
        let has_failed = self.nodes().failed.contains_key(address);
        let mut leaders = self.leaders();
        let Some(leader) = leaders.get_mut(database).filter(|it| *it.address == *address) else {
            if leaders.len() >= DATABASES_MAX {
                leaders.pop_first();
            }
            let leader = Leader { address: address.into(), is_reachable: false, last_probe: None };
            leaders.insert(database.to_owned(), leader);
            return;
        };
        let is_due = leader.last_probe.is_none_or(|time| time.elapsed() >= TOPOLOGY_INTERVAL);
        if is_due && (has_failed || !leader.is_reachable) {
            leader.last_probe = Some(Instant::now());
            self.probe_leader(database.to_owned(), leader.address.clone());
        }
    }

    fn probe_leader(&self, database: String, address: Arc<str>) {
        let client =
            self.pinned(&address).with_timeout(TOPOLOGY_TIMEOUT).with_policy(Policy::once());
        tokio::spawn(async move {
            // A response also clears the address's last failure.
            if client.topology().await.is_ok() {
                client.confirm_leader(&database, &address);
            }
        });
    }

    fn confirm_leader(&self, database: &str, address: &Arc<str>) {
        {
            let mut nodes = self.nodes();
            if !nodes.addresses.contains(address) && nodes.addresses.len() < ADDRESSES_MAX {
                nodes.addresses.push(address.clone());
            }
        }
        if let Some(leader) = self.leaders().get_mut(database).filter(|it| it.address == *address) {
            leader.is_reachable = true;
        }
    }

    pub(super) fn has_chosen_node(&self) -> bool {
        self.pinned.is_some() || self.preferred.is_some()
    }

    fn leaders(&self) -> MutexGuard<'_, Leaders> {
        self.shared.leaders.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
