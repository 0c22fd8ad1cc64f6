//! The cluster time, which determines the expiry of certificates and tokens, and the timestamps of log entries. It is
//! the cluster leader's wall clock, clamped to the median of the members' clocks, and never earlier than the last audit
//! log checkpoint.
//!
//! One clock may be wrong by years, and the leader's clock is no better than the others. Members send a clock reading
//! with every freshness request, so the leader knows all clocks. It clamps its own clock to the range between the two
//! middle clocks (with an odd number of clocks, both are the median). If a majority of the clocks is correct, the
//! result always lies within the range of the correct ones (compare fault-tolerant midpoints: Lundelius Welch and Lynch
//! 1988).
//!
//! After a full cluster restart, the leader knows only its own clock, which may be wrong. It announces a time once it
//! has enough readings to outvote a single wrong one, or once two clocks agree. It waits at most
//! [`limits::CLOCKS_WAITED_FOR`], and then announces a time regardless. A time that is not confirmed by other clocks is
//! never used for anything permanent: not for a checkpoint, and not as a lower bound for later timestamps.
//!
//! If all clocks were set back, for example because their batteries died, expired certificates would be accepted again.
//! Therefore the time is never earlier than the last audit log checkpoint, whose time every node has applied
//! (`authorization.log_time_floor`).

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, AtomicI64, Ordering},
    time::Duration,
};

use parking_lot::Mutex;

use crate::{
    limits,
    names::{NodeId, Timestamp},
};

/// The leader's view of the other members' clocks.
#[derive(Debug)]
pub(in crate::consensus) struct ClusterTime {
    heard: Mutex<BTreeMap<NodeId, ClockSample>>,
    /// The time announced by the last leader that this node followed.
    followed: Mutex<Option<ClockSample>>,
    floor: AtomicI64,
    /// Whether this node is the leader and enough members' clocks agree with its time ([`Moment::agreed`]).
    in_force: AtomicBool,
    telling: Mutex<Announcement>,
}

/// A cluster time computed from the members' clock readings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::consensus) struct Moment {
    /// The time.
    pub(in crate::consensus) time: Timestamp,
    /// Whether enough clocks confirm the time, so that a single wrong clock cannot have determined it.
    pub(in crate::consensus) agreed: bool,
}

/// Whether this node, as leader, announces the time.
#[derive(Debug, Clone, Copy)]
enum Announcement {
    /// This node is not the leader, or no node has requested the time yet.
    No,
    /// The leader is waiting for more clock readings. Contains the start of the wait, on the boot clock.
    Waits(Duration),
    /// This node announces the time for as long as it remains the leader.
    Yes,
}

impl Default for ClusterTime {
    fn default() -> Self {
        Self {
            heard: Mutex::default(),
            followed: Mutex::default(),
            floor: AtomicI64::new(i64::MIN),
            in_force: AtomicBool::new(false),
            telling: Mutex::new(Announcement::No),
        }
    }
}

/// The last clock reading of a member.
#[derive(Debug, Clone, Copy)]
struct ClockSample {
    /// The member's wall clock minus this node's boot clock, in milliseconds.
    ahead: i64,
    /// When the reading was received, on this node's boot clock.
    at: Duration,
}

impl ClockSample {
    fn now(wall: Timestamp, boot: Duration) -> Self {
        Self { ahead: wall.0.saturating_sub(millis(boot)), at: boot }
    }

    /// Estimates the member's current clock reading.
    fn at(&self, boot: Duration) -> i64 {
        self.ahead.saturating_add(millis(boot))
    }

    fn is_recent(&self, boot: Duration) -> bool {
        boot.saturating_sub(self.at) <= limits::CLOCK_HEARD_FOR
    }
}

fn millis(boot: Duration) -> i64 {
    i64::try_from(boot.as_millis()).unwrap_or(i64::MAX)
}

impl ClusterTime {
    /// Records the wall clock that a member has just sent.
    pub(in crate::consensus) fn hear(&self, node: NodeId, wall: Timestamp, boot: Duration) {
        self.heard.lock().insert(node, ClockSample::now(wall, boot));
    }

    /// Records the time announced by the leader while this node is a follower. If this node becomes the next leader, it
    /// has no other clock readings at first. To compensate, the previous leader's time is given the weight of two
    /// readings for [`limits::CLOCK_HEARD_FOR`].
    pub(in crate::consensus) fn follow(&self, time: Timestamp, boot: Duration) {
        *self.followed.lock() = Some(ClockSample::now(time, boot));
        *self.telling.lock() = Announcement::No;
    }

    /// Sets the earliest time that may be announced. It never decreases.
    pub(in crate::consensus) fn not_before(&self, seen: Timestamp) {
        self.floor.fetch_max(seen.0, Ordering::Relaxed);
    }

    /// Records whether this node is the leader and enough members' clocks agree with its current time.
    pub(in crate::consensus) fn goes_by(&self, agreed_as_leader: bool) {
        self.in_force.store(agreed_as_leader, Ordering::Relaxed);
    }

    /// Returns whether the time that this node uses is reliable enough for permanent data, such as checkpoints.
    pub(in crate::consensus) fn is_to_last(&self) -> bool {
        self.in_force.load(Ordering::Relaxed)
    }

    /// Returns whether the leader may announce this time to other nodes.
    pub(in crate::consensus) fn may_be_told(&self, moment: Moment, boot: Duration) -> bool {
        let mut telling = self.telling.lock();
        *telling = match *telling {
            Announcement::Yes => Announcement::Yes,
            Announcement::No | Announcement::Waits(_) if moment.agreed => Announcement::Yes,
            Announcement::Waits(since)
                if boot.saturating_sub(since) >= limits::CLOCKS_WAITED_FOR =>
            {
                Announcement::Yes
            }
            Announcement::Waits(since) => Announcement::Waits(since),
            Announcement::No => Announcement::Waits(boot),
        };
        matches!(*telling, Announcement::Yes)
    }

    /// Computes the time for a cluster of `members` nodes. `own` is this node's wall clock.
    pub(in crate::consensus) fn now(
        &self,
        own: Timestamp,
        boot: Duration,
        members: usize,
    ) -> Moment {
        let mut heard = self.heard.lock();
        heard.retain(|_, it| it.is_recent(boot));
        let others = heard.values().map(|it| it.at(boot));
        let mut clocks: Vec<i64> = others.chain([own.0]).collect();
        drop(heard);
        let followed = self.followed.lock().filter(|it| it.is_recent(boot));
        clocks.extend(followed.into_iter().flat_map(|it| [it.at(boot); 2]));
        clocks.sort_unstable();
        let spread =
            clocks.last().zip(clocks.first()).map_or(0, |(last, first)| last.abs_diff(*first));
        let agree = clocks.len() > 1 && u128::from(spread) <= limits::CLOCKS_AGREE.as_millis();
        let middle = |at: usize| clocks.get(at).copied().unwrap_or(own.0);
        let (low, high) = (middle((clocks.len() - 1) / 2), middle(clocks.len() / 2));
        let time = own.0.clamp(low, high).max(self.floor.load(Ordering::Relaxed));
        Moment { time: Timestamp(time), agreed: members < 2 || clocks.len() > 2 || agree }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RIGHT: i64 = 1_800_000_000_000;
    const YEAR: i64 = 365 * 24 * 3_600_000;

    #[test]
    fn one_wrong_clock_of_three_does_not_affect_cluster_time() {
        let check = |own: i64, others: &[i64], expected: i64| {
            let time = ClusterTime::default();
            let boot = Duration::from_secs(100);
            for (node, clock) in (2..).zip(others) {
                time.hear(NodeId(node), Timestamp(RIGHT + clock), boot);
            }
            let later = boot + Duration::from_secs(1);
            let now = time.now(Timestamp(RIGHT + own + 1000), later, 3).time;
            assert_eq!(now, Timestamp(RIGHT + expected + 1000), "{own} with {others:?}");
        };
        check(0, &[], 0);
        check(YEAR, &[], YEAR); // The only known clock.
        check(0, &[3, 5], 3);
        check(YEAR, &[3, 5], 5);
        check(-YEAR, &[3, 5], 3);
        check(4, &[-YEAR, 5], 4);
        check(4, &[YEAR, 5], 5);
        check(0, &[YEAR], 0); // With two clocks, either one could be right.
        check(-YEAR, &[0], -YEAR);
        check(-YEAR, &[YEAR, 1, 2, 3], 2); // The median of five.
        check(7, &[-YEAR, 1, YEAR], 7); // Between the middle two of four: 1 and 7.
    }

    #[test]
    fn new_leader_keeps_the_previous_time_until_peers_report() {
        let time = ClusterTime::default();
        let wrong = Timestamp(RIGHT + YEAR);
        time.follow(Timestamp(RIGHT), Duration::ZERO);
        let soon = Duration::from_secs(1);
        assert_eq!(time.now(wrong, soon, 3).time, Timestamp(RIGHT + 1000));
        time.hear(NodeId(2), Timestamp(RIGHT + 1002), soon);
        time.hear(NodeId(3), Timestamp(RIGHT + 1003), soon);
        assert_eq!(time.now(wrong, soon, 3).time, Timestamp(RIGHT + 1002));
        let late = soon + limits::CLOCK_HEARD_FOR + soon;
        assert_eq!(time.now(wrong, late, 3).time, wrong, "no recent clock reports");
    }

    #[test]
    fn one_wrong_clock_has_no_lasting_effect_after_a_cold_start() {
        let boot = Duration::from_secs(100);
        let wrong = Timestamp(RIGHT + YEAR);
        let ms = Duration::from_millis;
        let time = ClusterTime::default();
        let look = |after: Duration, members: usize| {
            let now = time.now(wrong, boot + after, members);
            let told = time.may_be_told(now, boot + after);
            (now.time.0 - RIGHT - millis(after) < YEAR / 2, now.agreed, told)
        };
        assert_eq!(look(ms(0), 3), (false, false, false), "no clock reports");
        time.hear(NodeId(2), Timestamp(RIGHT), boot);
        assert_eq!(
            look(ms(300), 3),
            (false, false, false),
            "two clocks cannot show which one is right"
        );
        time.hear(NodeId(3), Timestamp(RIGHT), boot);
        assert_eq!(look(ms(400), 3), (true, true, true));
        // Once a leader has announced a time, it keeps doing so even if clock readings stop arriving.
        let alone = limits::CLOCK_HEARD_FOR + ms(1);
        assert_eq!(look(alone, 3), (false, false, true));
        // If the third reading never arrives, the wait times out, but the time is still not used for anything
        // permanent.
        time.follow(Timestamp(RIGHT), Duration::ZERO);
        time.hear(NodeId(2), Timestamp(RIGHT), boot + alone);
        assert_eq!(look(alone, 3), (false, false, false));
        let tired = alone + limits::CLOCKS_WAITED_FOR;
        assert_eq!(look(tired, 3), (false, false, true));
        // Two clocks are enough if they agree. A single-node cluster needs only its own.
        time.hear(NodeId(2), Timestamp(wrong.0 + 1), boot + tired);
        assert_eq!(look(tired, 3), (false, true, true));
        let alone = ClusterTime::default();
        let now = alone.now(wrong, boot, 1);
        assert!(now.agreed && alone.may_be_told(now, boot));
    }

    #[test]
    fn stale_clock_reports_are_ignored_and_time_has_a_lower_bound() {
        let time = ClusterTime::default();
        time.hear(NodeId(2), Timestamp(RIGHT), Duration::ZERO);
        time.hear(NodeId(3), Timestamp(RIGHT), Duration::ZERO);
        let soon = limits::CLOCK_HEARD_FOR;
        assert_eq!(
            time.now(Timestamp(RIGHT + YEAR), soon, 3).time,
            Timestamp(RIGHT + millis(soon))
        );
        let late = soon + Duration::from_millis(1);
        assert_eq!(time.now(Timestamp(RIGHT + YEAR), late, 3).time, Timestamp(RIGHT + YEAR));
        time.not_before(Timestamp(RIGHT));
        time.not_before(Timestamp(RIGHT - YEAR));
        assert_eq!(time.now(Timestamp(RIGHT - YEAR), late, 3).time, Timestamp(RIGHT));
    }
}
