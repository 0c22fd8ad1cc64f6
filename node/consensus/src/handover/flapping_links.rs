//! Makes a leader step down if its connections to most voters keep breaking.
//!
//! Each new connection delivers a heartbeat before it breaks, so the followers never start an election, even though
//! entries and forwarded calls are lost. A leadership transfer does not work either, because its target needs the
//! complete log. The leader therefore stops sending on these channels until its lease has expired and the followers
//! have elected another node. For Raft, this is the same as a short partition.

use std::{collections::BTreeSet, time::Duration};

use tokio::time::Instant;

use crate::{Handover, limits};

const CHECK_INTERVAL: Duration = Duration::from_millis(100);

impl Handover {
    /// Suspends flapping channels if their peers can replace this node as a leader. Runs until the node stops.
    pub(crate) async fn watch_links(&self) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let flapping = self.peers.flapping_peers();
            if flapping.is_empty() || !self.is_replaceable_by(&flapping) {
                continue;
            }
            tracing::info!(peers = ?flapping, "connections to most voters keep breaking; stepping down as leader");
            self.peers.set_suspended(&flapping, true);
            let until = Instant::now() + 2 * self.local.config.raft.leader_lease();
            while Instant::now() < until && self.is_replaceable_by(&flapping) {
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
            self.peers.set_suspended(&flapping, false);
            // Pause before trying again. If every node's links are flapping, changing leaders does not help and would
            // only cause repeated elections.
            tokio::time::sleep(limits::HANDOVER_PAUSE).await;
        }
    }

    /// Returns whether this node leads a group in which `peers` are a majority of the voters.
    fn is_replaceable_by(&self, peers: &BTreeSet<u64>) -> bool {
        self.groups
            .all()
            .iter()
            .any(|group| group.is_leader() && is_majority(peers, &group.raft.voter_ids().collect()))
    }
}

fn is_majority(nodes: &BTreeSet<u64>, voters: &BTreeSet<u64>) -> bool {
    nodes.intersection(voters).count() > voters.len() / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_steps_down_only_if_the_flapping_peers_can_elect_another() {
        for (voters, flapping, expected) in [
            (3, &[2, 3][..], true),
            (3, &[2], false),
            (3, &[2, 9], false), // Node 9 is a learner.
            (2, &[2], false),
            (5, &[2, 3], false),
            (5, &[2, 3, 4], true),
        ] {
            let nodes = flapping.iter().copied().collect();
            assert_eq!(
                is_majority(&nodes, &(1..=voters).collect()),
                expected,
                "{flapping:?} of {voters}"
            );
        }
    }
}
