//! The read lease of a database: its leader serves linearizable reads without a quorum round (ADR 60).
//!
//! 1. A replica that receives an append promises that it helps no new leader for [`limits::VOTE_PROMISE`]. Its vote, for
//!    itself or for another node, leaves this node only after that time. A restart renews the promise.
//! 2. A leader holds the lease while a majority has accepted appends that were sent within [`limits::READ_LEASE`].
//! 3. A leader gives up the lease before its own vote leaves this node, and before it asks another node to take over.
//!    The votes of such a transfer therefore do not wait.
//!
//! openraft has a lease too, but it is lost in a restart, does not bind a forced candidate, depends on each node's
//! settings, and stops while the machine is suspended. This one does not rely on it.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use openraft::async_runtime::WatchReceiver as _;
use parking_lot::Mutex;
use rookery_base::clock::Clock;

use crate::{
    applied::GroupState,
    handle::Raft,
    limits,
    types::{LogId, Vote},
};

/// A term with its leader or candidate, in the order of Raft.
pub(crate) type Ballot = (u64, u64);

pub(crate) fn ballot(vote: &Vote) -> Ballot {
    (vote.leader_id.term, vote.leader_id.node_id)
}

/// One replica's promises to leaders, and the promises that it has received as a leader.
pub struct ReadLease {
    clock: Arc<dyn Clock>,
    state: Mutex<State>,
}

/// All times are readings of the boot clock.
#[derive(Default)]
struct State {
    promised_until: Duration,
    /// The highest candidate that has this replica's vote.
    voted: Ballot,
    /// The last leadership that this replica has begun to transfer.
    transferred: Option<Ballot>,
    /// For each follower, the leadership and the send time of the newest append that it has accepted.
    accepted: BTreeMap<u64, (Ballot, Duration)>,
    /// The highest commit index that was sent to a follower.
    announced: u64,
}

impl ReadLease {
    /// Creates the lease of a replica that is starting. If it has a stored vote, it may have made a promise just before.
    #[must_use]
    pub fn new(clock: Arc<dyn Clock>, has_vote: bool) -> Arc<Self> {
        let promised_until =
            if has_vote { clock.boot() + limits::VOTE_PROMISE } else { Duration::ZERO };
        Arc::new(Self { clock, state: Mutex::new(State { promised_until, ..State::default() }) })
    }

    /// Returns the index that a linearizable read must wait for, or `None` if this replica does not hold the lease.
    #[must_use]
    pub fn read_index(&self, raft: &Raft, state: &GroupState) -> Option<u64> {
        let applied = state.progress().log_id?;
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        // Once a leader has applied an entry of its own, it has applied everything that earlier leaders committed.
        let is_established = metrics.state.is_leader()
            && metrics.vote.leader_id.term == metrics.current_term
            && metrics.vote.leader_id == applied.leader_id;
        // The voters after a joint membership might elect a leader without any message.
        let [voters] = metrics.membership_config.membership().get_joint_config().as_slice() else {
            return None;
        };
        if !is_established || !voters.contains(&metrics.id) {
            return None;
        }
        let announced = self.announced_if_held(&metrics.vote, voters.iter().copied())?;
        // The commit index in the metrics may be older than what clients and followers have already seen.
        Some(announced.max(state.answered_index()).max(applied.index))
    }

    fn announced_if_held(
        &self,
        leader: &Vote,
        voters: impl ExactSizeIterator<Item = u64>,
    ) -> Option<u64> {
        let (own, majority) = (ballot(leader), voters.len() / 2 + 1);
        let now = self.now();
        let state = self.state.lock();
        let has_promised = |voter: &u64| {
            let accepted = state.accepted.get(voter);
            *voter == leader.leader_id.node_id
                || accepted.is_some_and(|(of, sent)| *of == own && now < *sent + limits::READ_LEASE)
        };
        let is_given_up = state.voted > own || state.transferred >= Some(own);
        (!is_given_up && voters.filter(has_promised).count() >= majority).then_some(state.announced)
    }

    pub(crate) fn now(&self) -> Duration {
        self.clock.boot()
    }

    /// Makes the promise for an append. Must be called before openraft receives the append.
    pub(crate) fn promise(&self, leader: &Vote) {
        let until = self.now() + limits::VOTE_PROMISE;
        let mut state = self.state.lock();
        // openraft rejects the append of a replaced leader, which must not delay the election of the next one.
        if ballot(leader) >= state.voted {
            state.promised_until = state.promised_until.max(until);
        }
    }

    /// Waits until a vote that openraft has cast may leave this node. openraft accepts no more appends from earlier
    /// leaders by now, so all promises to them are known.
    pub(crate) async fn release_vote(&self, candidate: &Vote, is_transfer: bool) {
        let until = {
            let mut state = self.state.lock();
            state.voted = state.voted.max(ballot(candidate));
            if is_transfer { Duration::ZERO } else { state.promised_until }
        };
        while let Some(left) = until.checked_sub(self.now()).filter(|left| !left.is_zero()) {
            tokio::time::sleep(left).await;
        }
    }

    /// Records a commit position. Must be called before it is sent to a follower, whose readers can then see it.
    pub(crate) fn note_announced(&self, committed: Option<LogId>) {
        let mut state = self.state.lock();
        state.announced = state.announced.max(committed.map_or(0, |id| id.index));
    }

    /// Records that a follower has accepted an append. `sent` is a reading of [`Self::now`] from before it was sent.
    pub(crate) fn note_accepted(&self, follower: u64, leader: &Vote, sent: Duration) {
        let mut state = self.state.lock();
        let newest = state.accepted.entry(follower).or_default();
        *newest = (*newest).max((ballot(leader), sent));
    }

    /// Ends the lease for the rest of this leadership. Must be called before another node learns of a transfer.
    pub(crate) fn give_up(&self, leader: &Vote) {
        let mut state = self.state.lock();
        state.transferred = state.transferred.max(Some(ballot(leader)));
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use openraft::impls::leader_id_adv::LeaderId;
    use rookery_base::names::Timestamp;

    use super::*;

    struct ManualClock(Mutex<Duration>);

    impl Clock for ManualClock {
        fn wall(&self) -> Timestamp {
            Timestamp(0)
        }

        fn boot(&self) -> Duration {
            *self.0.lock()
        }
    }

    fn start(has_vote: bool) -> (Arc<ReadLease>, Arc<ManualClock>) {
        let clock = Arc::new(ManualClock(Mutex::new(Duration::from_secs(100))));
        (ReadLease::new(clock.clone(), has_vote), clock)
    }

    fn vote(term: u64, node_id: u64) -> Vote {
        Vote { leader_id: LeaderId { term, node_id }, committed: true }
    }

    fn is_held(lease: &ReadLease, term: u64, voters: &[u64]) -> bool {
        lease.announced_if_held(&vote(term, 1), voters.iter().copied()).is_some()
    }

    fn may_vote(lease: &ReadLease, term: u64, is_transfer: bool) -> bool {
        lease.release_vote(&vote(term, 3), is_transfer).now_or_never().is_some()
    }

    #[test]
    fn lease_needs_recent_promises_from_a_majority_of_voters() {
        let (lease, clock) = start(false);
        assert!(is_held(&lease, 5, &[1]) && !is_held(&lease, 5, &[1, 2, 3]));
        let sent = lease.now();
        *clock.0.lock() += limits::READ_LEASE / 2;
        lease.note_accepted(2, &vote(5, 1), sent);
        assert!(is_held(&lease, 5, &[1, 2, 3]));
        assert!(!is_held(&lease, 6, &[1, 2, 3]), "another term");
        assert!(!is_held(&lease, 5, &[1, 3, 4]), "a learner");
        assert!(!is_held(&lease, 5, &[1, 2, 3, 4]), "only half of the voters");
        *clock.0.lock() += limits::READ_LEASE / 2;
        assert!(!is_held(&lease, 5, &[1, 2, 3]), "the time counts from the sending");
    }

    #[tokio::test]
    async fn transfer_or_vote_ends_the_lease_for_the_rest_of_the_term() {
        for is_transfer in [true, false] {
            let (lease, _) = start(false);
            match is_transfer {
                true => lease.give_up(&vote(5, 1)),
                false => assert!(may_vote(&lease, 6, false)),
            }
            for (term, expected) in [(5, false), (7, true)] {
                lease.note_accepted(2, &vote(term, 1), lease.now());
                assert_eq!(is_held(&lease, term, &[1, 2, 3]), expected);
            }
        }
    }

    #[tokio::test]
    async fn vote_waits_for_the_promise_after_an_append_or_a_restart() {
        for is_restart in [true, false] {
            let (lease, clock) = start(is_restart);
            if !is_restart {
                lease.promise(&vote(5, 1));
            }
            // This clock runs a fifth faster than the leader's.
            *clock.0.lock() += limits::READ_LEASE * 6 / 5;
            assert!(!may_vote(&lease, 6, false) && may_vote(&lease, 6, true));
            *clock.0.lock() += limits::VOTE_PROMISE;
            lease.promise(&vote(5, 1));
            assert!(may_vote(&lease, 7, false), "a replaced leader gets no promise");
        }
    }
}
