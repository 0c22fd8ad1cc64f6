//! Stops heartbeats for idle databases, meaning those with no recent write attempts.
//!
//! A heartbeat takes about 0.1 ms of CPU time on each node, and each database needs seven heartbeats a second.
//! Therefore the replicas of an idle database stop their Raft timers, and the nodes monitor each other instead:
//! 1. In each heartbeat interval, a node that leads idle databases sends one presence message to each node with
//!    replicas of them, instead of one heartbeat per database.
//! 2. Followers that receive no presence message for the length of a lease start elections, just as if heartbeats had
//!    stopped ([`super::lost_leaders`]).
//! 3. As long as followers receive presence messages, they refuse pre-votes, just as they would after a heartbeat.
//!
//! Reads need no timers. The first write renews the leader's lease with one round of heartbeats and starts the timers.
//! A periodic check also starts the timers if it finds a new entry, a new leader, a restarted node, or a reachable
//! follower that lags behind.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use openraft::async_runtime::WatchReceiver as _;
use parking_lot::Mutex;
use rookery_base::{
    jobs::ShutdownPolicy,
    names::{GroupId, NodeId},
};
use rookery_proto::{
    log::v1::FolderAge,
    peer::v1::{PresenceRequest, channel_request},
};
use rookery_raft::types::{self, Metrics};
use tokio::time::Instant;

use crate::{Error, Group, Groups};

/// How often databases are checked for idleness.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// Whether the timers of a group are stopped on this node.
#[derive(Debug, Default)]
pub(crate) struct Rest {
    is_on: AtomicBool,
    ended: Mutex<Option<Instant>>,
    was_used: AtomicBool,
}

impl Rest {
    /// Returns whether the group's Raft timers are stopped.
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// Returns whether the timers are stopped, or were stopped no more than `within` ago.
    fn was_on(&self, within: Duration) -> bool {
        self.is_on() || self.ended.lock().is_some_and(|at| at.elapsed() < within)
    }
}

impl Group {
    /// Records a write attempt, which resets the idle timeout.
    pub(crate) fn note_use(&self) {
        self.rest.was_used.store(true, Ordering::Relaxed);
    }

    /// Restarts the group's Raft timers.
    pub(crate) fn wake(&self) {
        self.note_use();
        self.set_rest(false);
    }

    fn set_rest(&self, rests: bool) {
        if self.rest.is_on.swap(rests, Ordering::Relaxed) != rests {
            *self.rest.ended.lock() = (!rests).then(Instant::now);
            self.raft.runtime_config().tick(!rests);
        }
    }
}

/// What this node knows about the other nodes: when they started, and when they last acknowledged a presence message.
#[derive(Debug, Default)]
pub(crate) struct Presence {
    nodes: Mutex<BTreeMap<NodeId, Process>>,
    /// The other nodes with replicas of the idle databases that this node leads.
    followers: Mutex<BTreeSet<NodeId>>,
}

#[derive(Debug, Default)]
struct Process {
    /// Identifies the node's current run. Changes on every restart.
    session: Vec<u8>,
    first_heard: Option<Instant>,
    last_answer: Option<Instant>,
}

impl Presence {
    /// Records the session ID of a peer that opened a stream to this node. A new session ID means that the peer has
    /// restarted.
    pub(crate) fn note_process(&self, node: NodeId, age: Option<&FolderAge>) {
        let Some(session) = age.and_then(|age| age.sessions.last()) else { return };
        let mut nodes = self.nodes.lock();
        let process = nodes.entry(node).or_default();
        if process.session != session.id {
            process.session.clone_from(&session.id);
            process.first_heard = Some(Instant::now());
        }
    }

    fn note_answer(&self, node: NodeId) {
        self.nodes.lock().entry(node).or_default().last_answer = Some(Instant::now());
    }

    /// Returns whether a node has been running for at least `time`. Also true if its start time is unknown.
    pub(crate) fn runs_for(&self, node: NodeId, time: Duration) -> bool {
        let first_heard = self.nodes.lock().get(&node).and_then(|process| process.first_heard);
        first_heard.is_none_or(|at| at.elapsed() >= time)
    }

    pub(crate) fn answered_within(&self, node: NodeId, time: Duration) -> bool {
        let last_answer = self.nodes.lock().get(&node).and_then(|process| process.last_answer);
        last_answer.is_some_and(|at| at.elapsed() < time)
    }
}

/// The part of a group's metrics that changes when the database is used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Position {
    term: u64,
    leader: Option<u64>,
    last: Option<u64>,
}

impl Groups {
    /// Stops the Raft timers of idle databases, and restarts them on activity. Runs until the node stops.
    pub(crate) async fn rest_idle_databases(&self) {
        if self.local.config.raft.idle_ms == 0 {
            return;
        }
        let mut look = tokio::time::interval(LOOK_INTERVAL);
        let mut before: BTreeMap<GroupId, (Position, Instant)> = BTreeMap::new();
        loop {
            look.tick().await;
            let mut now = BTreeMap::new();
            let mut followers = BTreeSet::new();
            for group in self.all().iter().filter(|group| group.id != GroupId::CLUSTER) {
                let metrics = group.raft.metrics();
                let metrics = metrics.borrow_watched();
                let position = Position {
                    term: metrics.current_term,
                    leader: metrics.current_leader,
                    last: metrics.last_log_index,
                };
                let was_used = group.rest.was_used.swap(false, Ordering::Relaxed);
                let known = before.get(&group.id).filter(|known| known.0 == position && !was_used);
                let since = known.map_or_else(Instant::now, |(_, since)| *since);
                let rests = self.may_rest(&metrics, since.elapsed());
                group.set_rest(rests);
                if rests && metrics.current_leader == Some(self.local.node_id().0) {
                    let nodes = metrics.membership_config.membership().nodes();
                    followers.extend(nodes.map(|(node, _)| NodeId(*node)));
                }
                now.insert(group.id, (position, since));
            }
            followers.remove(&self.local.node_id());
            *self.peers.presence.followers.lock() = followers;
            before = now;
        }
    }

    /// Returns whether a database may stop its timers on this node. `unchanged` is the time since its position last
    /// changed.
    fn may_rest(&self, metrics: &Metrics, unchanged: Duration) -> bool {
        let idle = Duration::from_millis(self.local.config.raft.idle_ms);
        let lease = self.local.config.raft.leader_lease();
        let Some(leader) = metrics.current_leader.map(NodeId) else { return false };
        let applied = metrics.last_applied.as_ref().map(|log_id| log_id.index);
        if unchanged < idle || applied != metrics.last_log_index {
            return false;
        }
        if leader != self.local.node_id() {
            return self.peers.last_appends.is_heard(leader, lease)
                && self.peers.presence.runs_for(leader, idle);
        }
        // The leader keeps sending heartbeats until the followers have stopped their Raft timers. It does not wait for
        // a node that is offline: the timers start again when that node is back.
        let answers = |node| {
            types::answered_within(metrics, node, lease)
                || self.peers.presence.answered_within(NodeId(node), lease)
        };
        let has_all = |node| {
            let matched = metrics.replication.as_ref().and_then(|all| all.get(&node)?.as_ref());
            matched.map(|log_id| log_id.index) == metrics.last_log_index
        };
        let membership = metrics.membership_config.membership();
        let mut others = membership.nodes().map(|(node, _)| *node).filter(|node| *node != leader.0);
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        let up = voters.iter().filter(|voter| **voter == leader.0 || answers(**voter)).count();
        // If its registry is stale, this node must transfer leadership of its databases (`late_leaders`).
        self.local.is_fresh()
            && unchanged >= idle + 2 * LOOK_INTERVAL
            && up > voters.len() / 2
            && others.all(|node| {
                self.peers.presence.runs_for(NodeId(node), idle + 2 * LOOK_INTERVAL)
                    && (has_all(node) || !answers(node))
            })
    }

    /// Renews the lease of an idle database that this node leads. Without the lease, openraft accepts no entries.
    ///
    /// # Errors
    /// Same as for [`Self::lead_read_index`].
    pub(crate) async fn renew_lease(&self, group: &Group) -> Result<(), Error> {
        if group.rest.is_on() {
            Box::pin(self.lead_read_index(group)).await?;
            group.wake();
        }
        Ok(())
    }

    /// Sends presence messages to the followers of idle databases. Runs until the node stops.
    pub(crate) async fn show_presence(self: &Arc<Self>) {
        let times = &self.local.config.raft;
        let mut beat = tokio::time::interval(Duration::from_millis(times.heartbeat_ms));
        loop {
            beat.tick().await;
            let followers = self.peers.presence.followers.lock().clone();
            for node in followers {
                let this = self.clone();
                let telling = async move {
                    let presence = channel_request::Body::Presence(PresenceRequest {});
                    let timeout = this.local.config.raft.leader_lease();
                    if this.peers.ask_peer(node, presence, timeout).await.is_ok() {
                        this.peers.presence.note_answer(node);
                    }
                };
                self.local.jobs.spawn("presence", ShutdownPolicy::Drop, telling);
            }
        }
    }

    /// Returns whether a candidate's pre-vote is refused because the database is idle and its leader is alive.
    pub(crate) fn refuses_pre_vote(&self, group: GroupId, candidate: NodeId) -> bool {
        // After the timers have started again, openraft itself does not refuse pre-votes until it receives a heartbeat.
        // Therefore this check continues for one more lease.
        let lease = self.local.config.raft.leader_lease();
        let Some(group) = self.find(group).filter(|group| group.rest.was_on(lease)) else {
            return false;
        };
        match group.leader() {
            Some(leader) if leader == self.local.node_id() => {
                group.wake(); // The candidate needs heartbeats to discover the leader.
                true
            }
            Some(leader) => leader != candidate && self.peers.last_appends.is_heard(leader, lease),
            None => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use rookery_proto::log::v1::FolderSession;

    use super::*;

    #[test]
    fn restarted_node_counts_as_a_new_process() {
        let presence = Presence::default();
        let (node, long) = (NodeId(2), Duration::from_secs(60));
        let hello = |id: u8| {
            let sessions = vec![FolderSession { id: vec![id; 16], ticks: 1 }];
            presence.note_process(node, Some(&FolderAge { sessions, ..FolderAge::default() }));
        };
        assert!(presence.runs_for(node, long), "no start is known yet");
        hello(1);
        assert!(!presence.runs_for(node, long));
        let first = presence.nodes.lock()[&node].first_heard;
        hello(1);
        assert_eq!(presence.nodes.lock()[&node].first_heard, first, "another stream");
        hello(2);
        assert!(presence.nodes.lock()[&node].first_heard > first);
        assert!(!presence.answered_within(node, long));
        presence.note_answer(node);
        assert!(presence.answered_within(node, long));
    }
}
