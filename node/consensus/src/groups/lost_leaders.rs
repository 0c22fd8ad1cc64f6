//! Faster failover: followers start an election as soon as an unresponsive leader's lease expires.
//!
//! Normally a follower waits for the lease, which is as long as the longest election timeout, and then for its own
//! election timeout. The second wait avoids split votes. Here the followers take turns instead.
//!
//! A leader sends an append to each follower at every heartbeat, so silence means that it has crashed, has stalled, or
//! cannot reach this node. openraft starts these elections with a pre-vote: a leader that still reaches a majority is
//! not replaced.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use parking_lot::Mutex;
use rookery_base::{
    config,
    names::{GroupId, NodeId},
};
use tokio::time::Instant;

use crate::{Group, Groups};

/// Interval between checks for silent leaders.
const LOOK_INTERVAL: Duration = Duration::from_millis(25);

/// The time of the last append from each leader, in any group.
#[derive(Debug, Default)]
pub(crate) struct LastAppends(Mutex<BTreeMap<NodeId, Instant>>);

impl LastAppends {
    /// Records that an append has just arrived.
    pub(crate) fn note(&self, leader: NodeId) {
        self.0.lock().insert(leader, Instant::now());
    }

    /// Returns whether a node sent an append no more than `within` ago.
    pub(crate) fn is_heard(&self, leader: NodeId, within: Duration) -> bool {
        self.0.lock().get(&leader).is_some_and(|at| at.elapsed() < within)
    }

    /// Returns the nodes that have sent nothing for at least `shortest`, and how long they have been silent.
    fn silent(&self, shortest: Duration) -> BTreeMap<NodeId, Duration> {
        let last = self.0.lock();
        let silence = last.iter().map(|(node, at)| (*node, at.elapsed()));
        silence.filter(|(_, silence)| *silence >= shortest).collect()
    }
}

impl Groups {
    /// Returns whether this node leads the cluster, or has recently received a message from a leader. Otherwise it
    /// cannot serve, even if its own calls to the leader succeed and keep its registry fresh.
    #[must_use]
    pub fn is_reached(&self) -> bool {
        let within = 2 * self.local.config.raft.leader_lease();
        self.leads_cluster()
            || self.peers.last_appends.0.lock().values().any(|at| at.elapsed() < within)
    }

    /// Starts elections to replace lost leaders. Runs until the node stops.
    pub(crate) async fn replace_lost_leaders(&self) {
        let times = &self.local.config.raft;
        let mut look = tokio::time::interval(LOOK_INTERVAL);
        let mut before = Instant::now();
        loop {
            look.tick().await;
            let since_last_look = before.elapsed();
            before = Instant::now();
            let silent = self.peers.last_appends.silent(times.leader_lease());
            if silent.is_empty() {
                continue;
            }
            for group in self.all() {
                let Some((leader, silence)) =
                    group.leader().and_then(|leader| silent.get_key_value(&leader))
                else {
                    continue;
                };
                let Some(turn) = self.turn(&group, *leader) else { continue };
                let earlier = silence.saturating_sub(since_last_look);
                if turn.attempts(*silence, times) > turn.attempts(earlier, times) {
                    group.wake();
                    // Fails only if the group has stopped.
                    let _ = group.raft.trigger().elect(true).await;
                }
            }
        }
    }

    /// A replica that is still applying old entries could not serve as the leader of a database, so it lets the others
    /// go first. openraft's own timer still starts its election later.
    fn turn(&self, group: &Group, leader: NodeId) -> Option<Turn> {
        Turn::new(&group.raft.voter_ids().collect(), leader, self.local.node_id(), group.id)
            .filter(|_| group.may_campaign())
            .filter(|_| group.id == GroupId::CLUSTER || !group.has_backlog())
    }
}

/// A follower's position in the order for starting elections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Turn {
    place: u32,
    followers: u32,
}

impl Turn {
    /// Returns `None` for a non-voter. The order depends on the group, so that one node does not become the leader of
    /// all groups.
    fn new(voters: &BTreeSet<u64>, leader: NodeId, node: NodeId, group: GroupId) -> Option<Self> {
        let followers: Vec<_> = voters.iter().filter(|voter| **voter != leader.0).collect();
        let place = followers.iter().position(|voter| **voter == node.0)?;
        let count = followers.len() as u64;
        let place = (place as u64 + group.0 % count) % count;
        Some(Self { place: u32::try_from(place).ok()?, followers: u32::try_from(count).ok()? })
    }

    /// Returns how many elections the follower should have started once the leader has been silent for `silence`. After
    /// two election timeouts, further elections are left to openraft.
    fn attempts(self, silence: Duration, times: &config::Raft) -> u32 {
        let heartbeat = Duration::from_millis(times.heartbeat_ms);
        // The other followers may have received the leader's last append a little later.
        let first = times.leader_lease() + heartbeat / 4 + self.place * heartbeat;
        let Some(waited) = silence.min(2 * times.leader_lease()).checked_sub(first) else {
            return 0;
        };
        let round = self.followers * heartbeat;
        u32::try_from(waited.as_millis() / round.as_millis().max(1)).map_or(u32::MAX, |it| it + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn followers_start_elections_in_turn() {
        let voters = BTreeSet::from([1, 2, 3]);
        let places = |group| {
            [1, 2, 3].map(|node| {
                Turn::new(&voters, NodeId(2), NodeId(node), GroupId(group)).map(|it| it.place)
            })
        };
        assert_eq!(places(0), [Some(0), None, Some(1)]);
        assert_eq!(places(1), [Some(1), None, Some(0)]);
        assert_eq!(Turn::new(&voters, NodeId(2), NodeId(9), GroupId(0)), None, "it has no vote");
    }

    #[test]
    fn elections_begin_after_the_lease_and_end_after_two() {
        let times = config::Raft::default();
        let heartbeat = Duration::from_millis(times.heartbeat_ms);
        let [first, second] = [0, 1].map(|place| Turn { place, followers: 2 });
        let attempts = |turn: Turn, silence| turn.attempts(silence, &times);
        assert_eq!(attempts(first, times.leader_lease()), 0);
        assert_eq!(attempts(first, times.leader_lease() + heartbeat), 1);
        assert_eq!(attempts(second, times.leader_lease() + heartbeat), 0);
        assert_eq!(attempts(second, times.leader_lease() + 2 * heartbeat), 1);
        assert_eq!(attempts(first, times.leader_lease() + 3 * heartbeat), 2);
        let last = attempts(first, 2 * times.leader_lease());
        assert_eq!(attempts(first, 100 * times.leader_lease()), last);
    }

    #[test]
    fn a_leader_is_silent_while_it_sends_no_appends() {
        let last = LastAppends::default();
        last.note(NodeId(3));
        assert_eq!(last.silent(Duration::ZERO).len(), 1);
        assert!(last.silent(Duration::from_secs(60)).is_empty());
    }
}
