//! Chooses the node for a read.
//!
//! While reads are balanced, the client probes all nodes in the background. Only nodes that answered their last probe
//! receive reads. A read therefore does not wait for a node that is known to be down, and a node that recovers is used
//! again.

use std::{
    collections::BTreeMap,
    sync::{Arc, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use rookery_proto::config::v1::ReadBalance;

use super::{Client, TOPOLOGY_INTERVAL, TOPOLOGY_TIMEOUT};
use crate::retry::Policy;

/// Number of calls in a probe. The fastest one counts, because the first one may include the TLS handshake.
const PROBE_CALLS: usize = 3;

#[derive(Default)]
pub(super) struct Balancer {
    latencies: BTreeMap<Arc<str>, Duration>,
    last_probe: Option<Instant>,
    turn: usize,
}

impl Balancer {
    fn choose(&mut self, mode: ReadBalance, has_failed: impl Fn(&str) -> bool) -> Option<Arc<str>> {
        let healthy =
            Vec::from_iter(self.latencies.iter().filter(|(address, _)| !has_failed(address)));
        let (address, _) = if mode == ReadBalance::FastestNode {
            healthy.iter().min_by_key(|(_, latency)| **latency)?
        } else {
            self.turn = self.turn.wrapping_add(1);
            healthy.get(self.turn.checked_rem(healthy.len())?)?
        };
        Some(Arc::clone(address))
    }
}

impl Client {
    /// Returns a copy of this client that prefers the node for the next read. Returns `None` if reads are not balanced,
    /// or if the program has chosen a node.
    pub(super) fn balanced(&self, mode: ReadBalance) -> Option<Self> {
        let is_on = matches!(mode, ReadBalance::RoundRobin | ReadBalance::FastestNode);
        if !is_on || self.has_chosen_node() {
            return None;
        }
        let mut balancer = self.balancer();
        if balancer.last_probe.is_none_or(|time| time.elapsed() >= TOPOLOGY_INTERVAL) {
            balancer.last_probe = Some(Instant::now());
            tokio::spawn(self.with_timeout(TOPOLOGY_TIMEOUT).probe_all());
        }
        let address = balancer.choose(mode, |address| self.nodes().failed.contains_key(address))?;
        Some(Self { preferred: Some(address), ..self.clone() })
    }

    async fn probe_all(self) {
        // If this fails, the addresses that are already known are still worth probing.
        drop(self.refresh_topology().await);
        for address in self.candidates() {
            tokio::spawn(self.pinned(&address).with_policy(Policy::once()).probe(address));
        }
    }

    async fn probe(self, address: Arc<str>) {
        let mut latency = Duration::MAX;
        for _ in 0..PROBE_CALLS {
            let start = Instant::now();
            if self.topology().await.is_err() {
                self.balancer().latencies.remove(&address);
                return;
            }
            latency = latency.min(start.elapsed());
        }
        self.balancer().latencies.insert(address, latency);
    }

    fn balancer(&self) -> MutexGuard<'_, Balancer> {
        self.shared.balancer.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_take_turns_or_use_the_fastest_node_and_skip_failed_nodes() {
        for (mode, failed, expected) in [
            (ReadBalance::RoundRobin, "", "bcab"),
            (ReadBalance::RoundRobin, "b", "caca"),
            (ReadBalance::RoundRobin, "abc", ""),
            (ReadBalance::FastestNode, "", "bbbb"),
            (ReadBalance::FastestNode, "b", "cccc"),
        ] {
            let latencies = [("a", 30), ("b", 10), ("c", 20)]
                .map(|(address, ms)| (Arc::<str>::from(address), Duration::from_millis(ms)));
            let mut balancer = Balancer { latencies: latencies.into(), ..Balancer::default() };
            let chosen = (0..4).filter_map(|_| balancer.choose(mode, |it| failed.contains(it)));
            assert_eq!(Vec::from_iter(chosen).concat(), expected, "{mode:?} without {failed:?}");
        }
    }
}
