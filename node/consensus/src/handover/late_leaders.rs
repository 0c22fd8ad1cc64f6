//! Transfers leadership away from nodes that look healthy to Raft but cannot serve requests. There are two cases.
//!
//! **The leader of a database cannot reach the leader of the cluster group.** This happens if the link between just
//! these two nodes is broken, in one direction or both. The database leader still reaches a majority of its group, so
//! no election starts. However, its registry becomes stale ([`crate::freshness`]), so it refuses every request,
//! including those that its followers forward. Without a transfer, the database would be unavailable until the link
//! works again.
//!
//! **The leader of the cluster group responds too late.** If this leader's links are slow, its heartbeats still arrive,
//! so there is no election. But a freshness response takes two round trips, and may arrive after the lease that it
//! confirms has expired. Then no other node can authorize calls. With each freshness request, followers report how long
//! the responses have been late.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use openraft::async_runtime::{Instant as _, WatchReceiver as _};
use parking_lot::Mutex;
use rookery_base::names::{GroupId, NodeId};
use rookery_storage::Level;
use tokio::time::Instant;

use crate::{Group, Handover, limits};

/// Tracks which followers report that this leader is too slow to renew their registry leases.
#[derive(Debug, Default)]
pub(crate) struct LateAnswers {
    followers: Mutex<BTreeMap<NodeId, Late>>,
}

/// When responses to a follower started arriving late, and when it last reported that. Both are on this node's boot
/// clock.
#[derive(Debug)]
struct Late {
    since: Duration,
    said: Duration,
}

impl LateAnswers {
    /// Records a follower's report of how long its lease renewals have been arriving late. Zero means that they are on
    /// time.
    pub(crate) fn report(&self, node: NodeId, unanswered: Duration, now: Duration) {
        let mut followers = self.followers.lock();
        if unanswered.is_zero() {
            followers.remove(&node);
        } else {
            followers.insert(node, Late { since: now.saturating_sub(unanswered), said: now });
        }
    }

    /// Returns whether this leader can no longer respond in time to a majority of the voters. A voter counts as late
    /// once its freshness responses have been late for [`limits::ANSWERS_LATE`] under this leader.
    fn are_too_many(&self, voters: &BTreeSet<u64>, led_since: Duration, now: Duration) -> bool {
        let followers = self.followers.lock();
        let late = followers.iter().filter(|(node, late)| {
            voters.contains(&node.0)
                && now.saturating_sub(late.said) < 2 * limits::PEER_ANSWER_TIMEOUT
                && now.saturating_sub(late.since.max(led_since)) >= limits::ANSWERS_LATE
        });
        let late = late.count();
        // If there are only two voters, a transfer does not help, because the slow link between them stays the same.
        late > 1 && voters.len() - late <= voters.len() / 2
    }
}

impl Handover {
    /// Transfers leadership of the cluster group if this node leads it and responds too late. Runs until the node
    /// stops.
    pub(crate) async fn watch_answers(&self) {
        let mut look = tokio::time::interval(limits::ANSWERS_LATE / 4);
        let mut tried = BTreeSet::new();
        loop {
            look.tick().await;
            let Some(group) = self.groups.find(GroupId::CLUSTER).filter(|it| it.is_leader()) else {
                continue;
            };
            let voters: BTreeSet<u64> = group.raft.voter_ids().collect();
            let (now, led_since) = (self.local.clock.boot(), self.freshness.promises.led_since());
            if !self.late_answers.are_too_many(&voters, led_since, now) {
                if now.saturating_sub(led_since) >= 2 * limits::STALE_LEADER_TIMEOUT {
                    tried.clear();
                }
                continue;
            }
            tracing::info!(
                "this node is the cluster leader but responds too slowly to most other nodes; transferring leadership"
            );
            match self.hand_over_excluding(&group, &tried).await {
                Some(to) => drop(tried.insert(to)),
                None => tried.clear(), // All were tried: start again.
            }
            // This delay prevents constant leader changes if all links are slow.
            tokio::time::sleep(limits::HANDOVER_PAUSE).await;
        }
    }

    /// Transfers leadership of databases if this node's registry is stale. Runs until the node stops.
    pub(crate) async fn watch_freshness(&self) {
        let mut look = tokio::time::interval(limits::STALE_LEADER_TIMEOUT / 4);
        let mut handed_over: Option<Instant> = None;
        // For each database, the nodes already tried as its new leader since this node's registry went stale. A node
        // that hands leadership back has a stale registry too, so it is skipped.
        let mut tried: BTreeMap<GroupId, BTreeSet<u64>> = BTreeMap::new();
        loop {
            look.tick().await;
            let stale = self.local.lease.stale_for(self.local.clock.boot());
            if stale.is_zero() {
                tried.clear();
            }
            if !is_due(stale, handed_over.map(|at| at.elapsed())) {
                continue;
            }
            let groups = self.groups.all().into_iter();
            let led: Vec<_> = groups
                .filter(|group| group.id != GroupId::CLUSTER && has_majority(group))
                .collect();
            if led.is_empty() {
                continue;
            }
            handed_over = Some(Instant::now());
            let why = match self.local.room.level() {
                Level::None => "has no disk space for the certificate registry",
                Level::Low | Level::Enough => "has lost contact with the cluster leader",
            };
            tracing::info!(
                databases = led.len(),
                "this node {why}, so it cannot authorize requests; transferring leadership of its databases"
            );
            for group in led {
                let before = tried.entry(group.id).or_default();
                match self.hand_over_excluding(&group, before).await {
                    Some(to) => drop(before.insert(to)),
                    None => before.clear(), // All were tried: start again.
                }
            }
        }
    }
}

/// Returns whether this node leads the group and a majority of its voters are responding. Without a majority, no other
/// node can take over.
fn has_majority(group: &Group) -> bool {
    let metrics = group.raft.metrics();
    let acknowledged = metrics.borrow_watched().last_quorum_acked;
    let answers = acknowledged.is_some_and(|at| at.elapsed() < limits::STALE_LEADER_TIMEOUT);
    group.is_leader() && (answers || group.rest.is_on()) // An idle group has a majority (see `idle`).
}

/// Returns whether to transfer leadership now. Transfers are rate-limited, so that leadership does not change
/// constantly if no node can reach a cluster leader.
fn is_due(stale: Duration, since_the_last: Option<Duration>) -> bool {
    stale >= limits::STALE_LEADER_TIMEOUT
        && since_the_last.is_none_or(|since| since >= limits::HANDOVER_PAUSE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_that_is_too_slow_for_a_majority_hands_over() {
        let at = Duration::from_millis;
        let long = limits::ANSWERS_LATE;
        let now = at(60_000);
        let due = |voters: u64, late: &[(u64, Duration)], led_since| {
            let answers = LateAnswers::default();
            for (node, unanswered) in late {
                answers.report(NodeId(*node), *unanswered, now);
            }
            answers.are_too_many(&(1..=voters).collect(), led_since, now)
        };
        assert!(due(3, &[(2, long), (3, long)], at(0)));
        assert!(!due(3, &[(2, long), (3, long / 2)], at(0)), "one of them for a moment");
        assert!(!due(3, &[(2, long)], at(0)), "a majority is answered");
        assert!(!due(3, &[(2, long), (9, long)], at(0)), "a node without a vote");
        assert!(!due(3, &[(2, long), (3, long)], now - long / 2), "the leader is new");
        assert!(!due(2, &[(2, long)], at(0)), "the link would be the same");
        assert!(!due(5, &[(2, long), (3, long)], at(0)));
        assert!(due(5, &[(2, long), (3, long), (4, long)], at(0)));

        let answers = LateAnswers::default();
        let voters = BTreeSet::from([1, 2, 3]);
        answers.report(NodeId(2), long, now);
        answers.report(NodeId(3), long, now);
        assert!(!answers.are_too_many(&voters, at(0), now + 2 * limits::PEER_ANSWER_TIMEOUT));
        answers.report(NodeId(3), at(0), now + at(1));
        assert!(!answers.are_too_many(&voters, at(0), now + at(1)), "it was answered since");
    }

    #[test]
    fn databases_are_handed_over_after_a_delay_without_flapping() {
        let (short, long) = (limits::STALE_LEADER_TIMEOUT / 2, limits::STALE_LEADER_TIMEOUT);
        for (stale, since_the_last, due) in [
            (Duration::ZERO, None, false),
            (short, None, false),
            (long, None, true),
            (long, Some(short), false),
            (long, Some(limits::HANDOVER_PAUSE), true),
        ] {
            assert_eq!(is_due(stale, since_the_last), due, "{stale:?} {since_the_last:?}");
        }
    }
}
