//! Checks that a majority has answered appends that were sent after a read began (ADR 60).
//!
//! openraft's read index alone does not prove this. It credits a response with the send time of the newest append that
//! ends at the same entry. So an old response can count for a later commit notice, which may not even have been sent.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use openraft::async_runtime::WatchReceiver as _;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::{
    handle::Raft,
    lease::{Ballot, ballot},
    types::{LogId, Vote},
};

/// Who sent an append, and when. A response proves only that this leader was accepted at some time after that.
pub(crate) struct Stamp {
    pub(crate) vote: Vote,
    pub(crate) round: u64,
    /// The time on the boot clock, if the group has a read lease.
    pub(crate) sent: Option<Duration>,
}

/// The quorum rounds of one group's leader, and the followers that have taken part in them.
#[derive(Default)]
pub struct Confirmations {
    round: AtomicU64,
    /// For each follower, the leadership and the round of the newest append that it has answered.
    answered: Mutex<BTreeMap<u64, (Ballot, u64)>>,
    raised: Notify,
}

impl Confirmations {
    /// Starts a round and returns its number. Must be called before openraft is asked for the read index.
    #[must_use]
    pub fn begin(&self) -> u64 {
        self.round.fetch_add(1, Ordering::SeqCst) + 1
    }

    /// Waits until a majority has confirmed the leader of `read_id` in `round` or later. It sends nothing, because
    /// openraft has sent heartbeats for the read. Returns false if that leader was replaced, or the group has stopped.
    pub async fn wait(&self, raft: &Raft, read_id: LogId, round: u64) -> bool {
        let leader = (read_id.leader_id.term, read_id.leader_id.node_id);
        let mut changes = raft.metrics();
        loop {
            let raised = self.raised.notified();
            {
                let metrics = changes.borrow_watched();
                let voter_sets = metrics.membership_config.membership().get_joint_config();
                if self.is_confirmed(voter_sets, leader, round) {
                    return true;
                }
                if ballot(&metrics.vote) > leader {
                    return false;
                }
            }
            tokio::select! {
                () = raised => {}
                changed = changes.changed() => if changed.is_err() { return false },
            }
        }
    }

    fn is_confirmed(&self, voter_sets: &[BTreeSet<u64>], leader: Ballot, round: u64) -> bool {
        let answered = self.answered.lock();
        let has_confirmed = |voter: &&u64| {
            **voter == leader.1
                || answered.get(*voter).is_some_and(|(of, last)| *of == leader && *last >= round)
        };
        let has_majority =
            |voters: &BTreeSet<u64>| voters.iter().filter(has_confirmed).count() > voters.len() / 2;
        !voter_sets.is_empty() && voter_sets.iter().all(has_majority)
    }

    /// Returns the round of an append that is about to be sent.
    pub(crate) fn round(&self) -> u64 {
        self.round.load(Ordering::SeqCst)
    }

    /// Records that a follower has accepted the leader of an append, whether or not its log matched.
    pub(crate) fn note(&self, follower: u64, leader: &Vote, round: u64) {
        let new = (ballot(leader), round);
        let mut answered = self.answered.lock();
        let newest = answered.entry(follower).or_default();
        if *newest < new {
            *newest = new;
            drop(answered);
            self.raised.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use openraft::impls::leader_id_adv::LeaderId;

    use super::*;

    #[test]
    fn only_appends_that_were_sent_during_the_round_confirm_the_leader() {
        let confirmations = Confirmations::default();
        let vote = Vote { leader_id: LeaderId { term: 5, node_id: 1 }, committed: true };
        let joint: [BTreeSet<u64>; 2] = [BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 3, 4])];
        let before = confirmations.round();
        let round = confirmations.begin();
        confirmations.note(2, &vote, before);
        assert!(!confirmations.is_confirmed(&joint[..1], (5, 1), round), "a late response");
        confirmations.note(2, &vote, confirmations.round());
        assert!(confirmations.is_confirmed(&joint[..1], (5, 1), round));
        assert!(!confirmations.is_confirmed(&joint[..1], (4, 1), round), "another term");
        assert!(!confirmations.is_confirmed(&joint, (5, 1), round), "only the old voters");
        confirmations.note(4, &vote, confirmations.round());
        assert!(confirmations.is_confirmed(&joint, (5, 1), round));
    }
}
