//! The cluster time, which determines the expiry of certificates and tokens, and the timestamps of log entries. It is
//! the cluster leader's wall clock, clamped to the median of the members' clocks.
//!
//! One clock may be wrong by years, and the leader's clock is no better than the others. Members send a clock reading
//! with every freshness request, so the leader knows all clocks. It clamps its own clock to the range between the two
//! middle clocks (with an odd number of clocks, both are the median). If a majority of the clocks is correct, the
//! result always lies within the range of the correct ones (compare fault-tolerant midpoints: Lundelius Welch and Lynch
//! 1988).
//!
//! The time is *confirmed* when at least two clocks, and most of those heard, agree with it. A single voter that hears
//! no other clock confirms its own. Every node carries the last confirmed time forward on its boot clock. While the
//! clocks disagree, that time is the cluster time, and it stays confirmed (ADR 40).
//!
//! After a full cluster restart, no node has a confirmed time. The leader waits for one for at most
//! [`limits::CLOCKS_WAITED_FOR`], and then announces an unconfirmed time, so that calls can be authorized.
//!
//! **Invariant:** a command that bases something permanent on its timestamp enters a log only with a confirmed time
//! ([`crate::Freshness::check_time`]).
//!
//! If all clocks were set back, for example because their batteries died, expired certificates would be accepted again.
//! Therefore the last audit log checkpoint is a *floor* for the time of certificates and of the cluster group
//! (`authorization.log_time_floor`), and the leader writes a checkpoint whenever a certificate expires. Databases ignore
//! the floor: after clocks that were ahead are corrected, new documents must not expire at once.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicI64, Ordering},
    time::Duration,
};

use parking_lot::Mutex;
use rookery_base::names::{GroupId, NodeId, Timestamp};
use rookery_proto::{
    Reason,
    log::v1::{Proposal, cluster_command::Command, proposal},
};

use crate::{Error, Freshness, limits};

/// The confirmed time, and the leader's view of the other members' clocks.
#[derive(Debug)]
pub(crate) struct ClusterTime {
    heard: Mutex<BTreeMap<NodeId, ClockSample>>,
    /// The last confirmed time. Once set, it is only ever replaced.
    confirmed: Mutex<Option<ClockSample>>,
    floor: AtomicI64,
    /// The last state that was logged.
    health: Mutex<Health>,
    telling: Mutex<Announcement>,
}

/// A cluster time computed from the members' clock readings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Moment {
    /// The time.
    pub(crate) time: Timestamp,
    /// Whether enough clocks confirm the time, so that a single wrong clock cannot have determined it.
    pub(crate) is_confirmed: bool,
}

/// The state of this node's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Health {
    Good,
    /// The clock differs from the confirmed time.
    Wrong,
    /// The clocks agree on a time long before the floor.
    BehindFloor,
    /// The clocks disagree, and there is no confirmed time to compare them with.
    Unconfirmed,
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
            confirmed: Mutex::default(),
            floor: AtomicI64::new(i64::MIN),
            health: Mutex::new(Health::Good),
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
    pub(crate) fn hear(&self, node: NodeId, wall: Timestamp, boot: Duration) {
        self.heard.lock().insert(node, ClockSample::now(wall, boot));
    }

    /// Continues from the confirmed time of a member, unless this node has one.
    pub(crate) fn adopt(&self, confirmed: Timestamp, boot: Duration) {
        self.confirmed.lock().get_or_insert(ClockSample::now(confirmed, boot));
    }

    /// Records the time announced by the leader while this node is a follower.
    pub(crate) fn follow(&self, moment: Moment, boot: Duration) {
        if moment.is_confirmed {
            *self.confirmed.lock() = Some(ClockSample::now(moment.time, boot));
        }
        *self.telling.lock() = Announcement::No;
    }

    /// Raises the floor. It never decreases.
    fn not_before(&self, seen: Timestamp) {
        self.floor.fetch_max(seen.0, Ordering::Relaxed);
    }

    /// Returns `time`, or the floor if that is later.
    pub(crate) fn floored(&self, time: Timestamp) -> Timestamp {
        Timestamp(time.0.max(self.floor.load(Ordering::Relaxed)))
    }

    /// Returns the confirmed time, if this node has learned it since it started.
    pub(crate) fn confirmed(&self, boot: Duration) -> Option<Timestamp> {
        self.confirmed.lock().map(|sample| Timestamp(sample.at(boot)))
    }

    /// Returns whether the leader may announce this time to other nodes.
    pub(crate) fn may_announce(&self, moment: Moment, boot: Duration) -> bool {
        let mut telling = self.telling.lock();
        *telling = match *telling {
            Announcement::Yes => Announcement::Yes,
            Announcement::No | Announcement::Waits(_) if moment.is_confirmed => Announcement::Yes,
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

    /// Computes the time as the leader of `voters` voters. `own` is this node's wall clock.
    pub(crate) fn now(&self, own: Timestamp, boot: Duration, voters: usize) -> Moment {
        let mut heard = self.heard.lock();
        heard.retain(|_, it| it.is_recent(boot));
        let others = heard.values().map(|it| it.at(boot));
        let mut clocks: Vec<i64> = others.chain([own.0]).collect();
        drop(heard);
        clocks.sort_unstable();
        let middle = |at: usize| clocks.get(at).copied().unwrap_or(own.0);
        let (low, high) = (middle((clocks.len() - 1) / 2), middle(clocks.len() / 2));

        let mut confirmed = self.confirmed.lock();
        let carried = confirmed.map(|sample| sample.at(boot));
        let median = carried.unwrap_or(own.0).clamp(low, high);
        let agreeing = clocks.iter().filter(|clock| agree(**clock, median)).count();
        let is_agreed = agreeing >= voters.min(2) && agreeing * 2 > clocks.len();
        let time = Timestamp(if is_agreed { median } else { carried.unwrap_or(median) });
        if is_agreed {
            *confirmed = Some(ClockSample::now(time, boot));
        }
        drop(confirmed);
        if let Some(before) = carried.filter(|before| is_agreed && !agree(*before, time.0)) {
            let seconds = time.0.saturating_sub(before) / 1000;
            tracing::warn!(
                seconds,
                "the cluster time has jumped, because most clocks were changed"
            );
        }
        Moment { time, is_confirmed: is_agreed || carried.is_some() }
    }

    /// Logs when this node's clock becomes wrong or right. `own` is its reading at the time of `moment`.
    pub(crate) fn report(&self, moment: Moment, own: Timestamp, is_leader: bool) {
        let offset_ms = own.0.saturating_sub(moment.time.0);
        let is_off = Duration::from_millis(offset_ms.unsigned_abs()) > limits::CLOCK_OFFSET_WARNING;
        let health = if moment.is_confirmed && is_off {
            Health::Wrong
        } else if moment.is_confirmed {
            let is_behind = !agree(moment.time.0, self.floored(moment.time).0);
            if is_behind { Health::BehindFloor } else { Health::Good }
        } else if is_leader && self.heard.lock().is_empty() {
            return; // No other member has reported its clock yet.
        } else {
            Health::Unconfirmed
        };
        if std::mem::replace(&mut *self.health.lock(), health) == health {
            return;
        }
        match health {
            Health::Good => tracing::info!("this node's clock agrees with the cluster time"),
            Health::Wrong => tracing::warn!(
                offset_seconds = offset_ms / 1000,
                "this node's clock differs from the cluster time; check its time synchronization"
            ),
            Health::BehindFloor => tracing::warn!(
                "the clocks are behind the last audit checkpoint, so certificates are checked against its time; \
                 correct the clocks. If they were ahead and are right now, set `authorization.log_time_floor = false`"
            ),
            Health::Unconfirmed => tracing::warn!("{UNCONFIRMED}"),
        }
    }
}

const UNCONFIRMED: &str = "the clocks of the nodes disagree, so writes are refused to protect data that expires; \
                           correct the wrong clock, or start the nodes that are down";

fn agree(first_ms: i64, second_ms: i64) -> bool {
    Duration::from_millis(first_ms.abs_diff(second_ms)) <= limits::CLOCKS_AGREE
}

impl Freshness {
    /// Returns whether this node knows a time that no single wrong clock can have determined.
    #[must_use]
    pub fn is_time_confirmed(&self) -> bool {
        self.confirmed_time().is_some()
    }

    pub(crate) fn confirmed_time(&self) -> Option<Timestamp> {
        self.cluster_time.confirmed(self.local.clock.boot())
    }

    /// Returns how far this node's clock is ahead of the cluster time, or 0 if that time is not known.
    pub(crate) fn clock_offset_ms(&self) -> i64 {
        let time = self
            .confirmed_time()
            .or_else(|| self.local.is_fresh().then(|| self.local.leader_time()));
        time.map_or(0, |time| self.local.clock.wall().0.saturating_sub(time.0))
    }

    /// Updates the floor from the last checkpoint, and applies it to `time`.
    pub(crate) fn apply_time_floor(&self, time: Timestamp) -> Timestamp {
        if self.local.config.authorization.log_time_floor
            && let Some(group) = self.groups.find(GroupId::CLUSTER)
            && let Ok(Some(head)) = group.state.read(rookery_cluster::audit_head)
        {
            self.cluster_time.not_before(Timestamp(head.checkpoint_unix_ms));
        }
        self.cluster_time.floored(time)
    }

    /// Returns the timestamp of a new entry: the confirmed time. It does not follow small steps back, but it does follow
    /// the correction of a wrong time. Without a confirmed time, only the commands that [`Self::check_time`] allows use
    /// the result.
    pub(crate) fn entry_time(&self) -> i64 {
        let Some(Timestamp(now)) = self.confirmed_time() else {
            return if self.local.is_fresh() {
                self.local.leader_time().0
            } else {
                self.local.clock.wall().0
            };
        };
        let next = |last: i64| if agree(last, now) { last.max(now) } else { now };
        next(self.last_stamp.update(Ordering::Relaxed, Ordering::Relaxed, next))
    }

    /// Refuses a command that needs a confirmed time, unless this node has one.
    pub(crate) fn check_time(&self, proposal: &Proposal) -> Result<(), Error> {
        if needs_confirmed_time(proposal) && !self.is_time_confirmed() {
            return Err(Error::refused(Reason::TimeUnconfirmed, UNCONFIRMED));
        }
        Ok(())
    }

    /// Returns the cluster time, which determines when certificates and tokens expire. Only valid while this node leads
    /// the cluster group.
    pub(crate) fn time_as_leader(&self) -> Moment {
        let mut moment = self.agreed_time();
        moment.time = self.apply_time_floor(moment.time);
        moment
    }

    /// Same as [`Self::time_as_leader`], but without the floor. Each node applies that itself.
    pub(super) fn agreed_time(&self) -> Moment {
        let group = self.groups.find(GroupId::CLUSTER);
        let voters = group.map_or(usize::MAX, |group| group.raft.voter_ids().count());
        self.cluster_time.now(self.local.clock.wall(), self.local.clock.boot(), voters)
    }

    /// Returns the result of [`Self::agreed_time`] if the leader is ready to announce it to other nodes.
    ///
    /// # Errors
    /// [`Error::Stale`] for a short time after a full cluster restart, while the time may depend on a single wrong
    /// clock.
    pub(super) fn time_to_announce(&self) -> Result<Moment, Error> {
        let moment = self.agreed_time();
        let may_announce = self.cluster_time.may_announce(moment, self.local.clock.boot());
        may_announce.then_some(moment).ok_or(Error::Stale)
    }
}

/// Returns whether a wrong timestamp could do lasting harm. Every database command can expire something or start a
/// retention period. Revocations and repairs of the cluster must work with any clock.
fn needs_confirmed_time(proposal: &Proposal) -> bool {
    let Some(proposal::Command::Cluster(cluster)) = &proposal.command else { return true };
    let Some(command) = &cluster.command else { return false };
    matches!(command, Command::DeleteDatabase(delete) if delete.keep_seconds != 0)
        || matches!(command, Command::DestroyDeletedDatabase(destroy) if destroy.expired)
        || matches!(
            command,
            Command::PurgeCertificates(_)
                | Command::CheckpointAudit(_)
                | Command::NoteExpiry(_)
                | Command::RecordUse(_)
                | Command::PutTask(_)
                | Command::ReportTask(_)
        )
}

#[cfg(test)]
mod tests {
    use super::*;

    const RIGHT: i64 = 1_800_000_000_000;
    const YEAR: i64 = 365 * 24 * 3_600_000;

    /// Returns the error of the cluster time at `boot`, and whether it is confirmed. `errors` are those of the clocks
    /// that answer, starting with the leader's.
    fn measure(time: &ClusterTime, boot: Duration, voters: usize, errors: &[i64]) -> (i64, bool) {
        let right = RIGHT + millis(boot);
        for (node, error) in (2..).zip(&errors[1..]) {
            time.hear(NodeId(node), Timestamp(right + error), boot);
        }
        let moment = time.now(Timestamp(right + errors[0]), boot, voters);
        assert_eq!(time.confirmed(boot), moment.is_confirmed.then_some(moment.time));
        (moment.time.0 - right, moment.is_confirmed)
    }

    #[test]
    fn after_a_cold_start_two_clocks_and_most_of_those_heard_confirm_the_time() {
        let cases: &[(usize, &[i64], (i64, bool))] = &[
            (1, &[YEAR], (YEAR, true)),
            (1, &[YEAR, 0], (YEAR, false)),
            (2, &[0], (0, false)),
            (2, &[0, 5], (0, true)),
            (3, &[YEAR], (YEAR, false)),
            (3, &[3, 5], (3, true)),
            (3, &[0, YEAR], (0, false)),
            (3, &[-YEAR, 0], (-YEAR, false)),
            (3, &[0, 3, 5], (3, true)),
            (3, &[YEAR, 3, 5], (5, true)),
            (3, &[-YEAR, 3, 5], (3, true)),
            (3, &[4, YEAR, 5], (5, true)),
            (3, &[0, YEAR, 2 * YEAR], (YEAR, false)),
            (5, &[YEAR, YEAR, 0, 0], (YEAR, false)),
            (5, &[-YEAR, YEAR, 1, 2, 3], (2, true)),
        ];
        for (voters, errors, expected) in cases {
            let actual = measure(&ClusterTime::default(), Duration::ZERO, *voters, errors);
            assert_eq!(actual, *expected, "{voters} voters with {errors:?}");
        }
    }

    #[test]
    fn confirmed_time_continues_while_the_clocks_disagree() {
        let time = ClusterTime::default();
        let rounds: &[(&[i64], i64)] = &[
            (&[YEAR, 0, 0], 0),
            (&[YEAR, 0], 0),
            (&[YEAR], 0),
            (&[0, -YEAR], 0),
            (&[200_000, 0], 0),
            (&[YEAR, YEAR], YEAR),
        ];
        for (round, (errors, expected)) in (0_u32..).zip(rounds) {
            let boot = limits::CLOCK_HEARD_FOR * 2 * round;
            assert_eq!(measure(&time, boot, 3, errors), (*expected, true), "{errors:?}");
        }
    }

    #[test]
    fn new_leader_continues_only_a_confirmed_time() {
        let (start, later) = (Duration::ZERO, Duration::from_secs(3600));
        for (is_confirmed, expected) in [(true, (0, true)), (false, (YEAR, false))] {
            let time = ClusterTime::default();
            time.follow(Moment { time: Timestamp(RIGHT), is_confirmed }, start);
            assert_eq!(measure(&time, later, 3, &[YEAR, 0]), expected);
        }
        let restarted = ClusterTime::default();
        restarted.adopt(Timestamp(RIGHT), start);
        restarted.adopt(Timestamp(RIGHT + YEAR), start);
        assert_eq!(measure(&restarted, later, 3, &[YEAR, 0]), (0, true));
    }

    #[test]
    fn unconfirmed_time_is_announced_only_after_a_wait() {
        let time = ClusterTime::default();
        let moment = |is_confirmed| Moment { time: Timestamp(RIGHT), is_confirmed };
        assert!(!time.may_announce(moment(false), Duration::ZERO));
        assert!(!time.may_announce(moment(false), limits::CLOCKS_WAITED_FOR / 2));
        assert!(time.may_announce(moment(false), limits::CLOCKS_WAITED_FOR));
        assert!(ClusterTime::default().may_announce(moment(true), Duration::ZERO));
    }

    #[test]
    fn time_has_a_lower_bound() {
        let time = ClusterTime::default();
        time.not_before(Timestamp(RIGHT));
        time.not_before(Timestamp(RIGHT - YEAR));
        assert_eq!(time.floored(Timestamp(RIGHT - YEAR)), Timestamp(RIGHT));
    }

    #[test]
    fn confirmed_time_follows_corrected_clocks_below_a_future_checkpoint() {
        let time = ClusterTime::default();
        assert_eq!(measure(&time, Duration::ZERO, 3, &[YEAR; 3]), (YEAR, true));
        time.not_before(Timestamp(RIGHT + YEAR));
        assert_eq!(measure(&time, Duration::ZERO, 3, &[0; 3]), (0, true));
    }
}
