//! Checks a run's observations against the state consistency (S5) and liveness (L1 to L3) promises in
//! `docs/testing.md`.

use std::time::{Duration, Instant};

use tonic::Code;

use super::{
    health::Interval,
    watch::{Observations, Outcome, Sample},
};
use crate::{cluster::FAILOVER_LIMIT, probes::Call};

/// How long an isolated node may continue to serve requests (L3): the registry lease (1 s), the lease margin, and the
/// delay between injecting a fault and recording it on a busy machine.
pub const GRACE: Duration = Duration::from_millis(1_300);

/// A broken promise.
#[derive(Debug, Clone)]
pub struct Violation {
    /// ID of the promise, such as "L1".
    pub promise: &'static str,
    /// Name of the schedule step in which the violation occurred.
    pub step: String,
    /// Time since the start of the run.
    pub at: Duration,
    /// Description of the observation.
    pub what: String,
}

impl std::fmt::Display for Violation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { promise, step, at, what } = self;
        write!(f, "{promise} at {:.1} s ({step}): {what}", at.as_secs_f64())
    }
}

/// Coverage of the checks for write availability (L1) and for refusals by isolated nodes (L3).
#[derive(Debug, Default)]
pub struct Coverage {
    /// Number of periods in which a majority stayed healthy long enough to check write availability (L1).
    pub majorities: usize,
    /// For each period with a healthy majority: the step, and the longest time without an acknowledged write.
    pub gaps: Vec<(String, Duration)>,
    /// Outcomes of all calls to isolated nodes after the grace period.
    pub refusals: Refusals,
    /// For each period with isolated nodes: the step, and the number of refusals.
    pub refused: Vec<(String, usize)>,
}

/// Counts of failed calls to isolated nodes, by outcome. Isolated nodes are required to refuse calls (promise L3).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Refusals {
    /// The node responded with UNAVAILABLE.
    pub unavailable: usize,
    /// The node responded with DEADLINE_EXCEEDED.
    pub deadline: usize,
    /// The deadline expired in the client before a response arrived.
    pub too_late: usize,
    /// The connection failed. This does not show whether the node refuses calls.
    pub broken: usize,
}

impl Refusals {
    /// Returns the number of calls that a node explicitly refused, excluding client-side failures.
    #[must_use]
    pub fn refused_calls(&self) -> usize {
        self.unavailable + self.deadline
    }

    fn add(&mut self, other: Self) {
        self.unavailable += other.unavailable;
        self.deadline += other.deadline;
        self.too_late += other.too_late;
        self.broken += other.broken;
    }
}

impl std::fmt::Display for Refusals {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { unavailable, deadline, too_late, broken } = self;
        write!(
            f,
            "isolated nodes: {unavailable} UNAVAILABLE, {deadline} DEADLINE_EXCEEDED, \
             {too_late} client timeouts, {broken} connection failures"
        )
    }
}

/// Checks the promises for all intervals of a run that started at `began`. The maximum time allowed without a
/// successful write (L1) is multiplied by `patience`.
#[must_use]
pub fn judge(
    intervals: &[Interval],
    seen: &Observations,
    began: Instant,
    patience: u32,
) -> (Coverage, Vec<Violation>) {
    let (mut judged, mut violations) = (Coverage::default(), Vec::new());
    let mut acknowledged: Vec<(Instant, usize)> = {
        // A canary gives up long before the limit, so only the probes see a slow write succeed.
        let (canaries, probes) = (seen.writes.lock(), seen.probes.lock());
        let writes = canaries.iter().chain(probes.iter()).filter(|it| it.call == Call::Write);
        let served = writes.filter(|write| write.outcome == Outcome::Served);
        served.map(|write| (write.end, write.node)).collect()
    };
    acknowledged.sort_unstable();
    for run in runs(intervals, |interval| interval.health.majority()) {
        if run.nodes.is_empty() {
            continue;
        }
        let gap = longest_gap(&acknowledged, &run);
        judged.majorities += usize::from(run.to - run.from > FAILOVER_LIMIT);
        judged.gaps.push((run.step.clone(), gap));
        if gap > FAILOVER_LIMIT * patience {
            let who: Vec<_> = run.nodes.iter().map(|node| format!("n{}", node + 1)).collect();
            violations.push(Violation {
                promise: "L1",
                step: run.step.clone(),
                at: run.from - began,
                what: format!("no write succeeded for {gap:?} with the majority {who:?} healthy"),
            });
        }
    }
    for run in runs(intervals, |interval| interval.health.isolated()) {
        let refusals = alone(&run, seen, began, &mut violations);
        judged.refusals.add(refusals);
        judged.refused.push((run.step, refusals.refused_calls()));
    }
    let (_, differ) = seen.states();
    violations.extend(differ.into_iter().map(|(at, what)| {
        let during = intervals.iter().rev().find(|interval| interval.from <= at);
        let step = during.map(|interval| interval.step.clone()).unwrap_or_default();
        Violation { promise: "S5", step, at: at - began, what }
    }));
    (judged, violations)
}

/// A sequence of consecutive intervals within one step, during which the healthy majority (or the set of isolated
/// nodes) stays the same.
struct Run {
    from: Instant,
    to: Instant,
    nodes: Vec<usize>,
    step: String,
}

fn runs(intervals: &[Interval], of: impl Fn(&Interval) -> Vec<usize>) -> Vec<Run> {
    let mut runs: Vec<Run> = Vec::new();
    for interval in intervals {
        let nodes = of(interval);
        match runs.last_mut() {
            Some(last) if last.nodes == nodes && last.step == interval.step => {
                last.to = interval.to
            }
            Some(_) | None => runs.push(Run {
                from: interval.from,
                to: interval.to,
                nodes,
                step: interval.step.clone(),
            }),
        }
    }
    runs
}

/// Returns the longest time in `run` without an acknowledged write on any of its nodes. This includes the gaps before
/// the first and after the last write.
fn longest_gap(acknowledged: &[(Instant, usize)], run: &Run) -> Duration {
    let first = acknowledged.partition_point(|(at, _)| *at < run.from);
    let within = acknowledged[first..].iter().take_while(|(at, _)| *at <= run.to);
    let mut last = run.from;
    let mut gap = Duration::ZERO;
    for (at, _) in within.filter(|(_, node)| run.nodes.contains(node)) {
        gap = gap.max(*at - last);
        last = *at;
    }
    gap.max(run.to - last)
}

/// Checks that the isolated nodes in `run` refuse calls in time, with UNAVAILABLE or DEADLINE_EXCEEDED (L3).
/// Client-side failures are counted, but are not violations.
fn alone(
    run: &Run,
    seen: &Observations,
    began: Instant,
    violations: &mut Vec<Violation>,
) -> Refusals {
    let mut refusals = Refusals::default();
    let mut broken = |sample: &Sample, what: String| {
        violations.push(Violation {
            promise: "L3",
            step: run.step.clone(),
            at: sample.start - began,
            what: format!("n{}, {}: {what}", sample.node + 1, sample.call.name()),
        });
    };
    let (writes, probes) = (seen.writes.lock(), seen.probes.lock());
    for sample in writes.iter().chain(probes.iter()) {
        let is_of_run = run.nodes.contains(&sample.node) && sample.start >= run.from + GRACE;
        // A call that outlasted the isolation may have been served after the node reconnected.
        if !is_of_run || sample.end > run.to {
            continue;
        }
        match sample.outcome {
            Outcome::Served => {
                broken(
                    sample,
                    format!("served {:.2?} after it was cut off", sample.start - run.from),
                );
            }
            Outcome::Nothing => {
                broken(sample, format!("no answer in {:?}", sample.end - sample.start))
            }
            Outcome::Refused(Code::Unavailable) => refusals.unavailable += 1,
            Outcome::Refused(Code::DeadlineExceeded) => refusals.deadline += 1,
            Outcome::Refused(code) => broken(sample, format!("refused with {code:?}")),
            Outcome::TooLate => refusals.too_late += 1,
            Outcome::Broken => refusals.broken += 1,
        }
    }
    refusals
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::{
        chaos::{fault::Action, health::Health},
        net::Fate,
    };

    const SECOND: Duration = Duration::from_secs(1);

    /// Isolates n1 for `seconds` and checks that exactly the given `promises` are broken. `served` contains the time in
    /// seconds and the node of each successful write.
    fn check(seconds: u32, served: &[(u32, usize)], promises: &[&str]) {
        let outcome: Vec<_> =
            served.iter().map(|(at, node)| (*at, *node, Outcome::Served)).collect();
        let (_, broken) = judged(seconds, &outcome);
        assert_eq!(broken, promises, "{seconds} s, {served:?}");
    }

    /// Isolates n1 for `seconds` and returns the broken promises. `outcome` contains the time in seconds, the node and
    /// the outcome of each write.
    fn judged(seconds: u32, outcome: &[(u32, usize, Outcome)]) -> (Refusals, Vec<&'static str>) {
        let began = Instant::now();
        let mut health = Health::of(&[0, 1, 2]);
        for (from, to) in [(0, 1), (1, 0), (0, 2), (2, 0)] {
            health.after(&Action::Impair(from, to, Fate::Drop));
        }
        let interval =
            Interval { from: began, to: began + seconds * SECOND, health, step: "x".into() };
        let seen = Observations::default();
        for &(second, node, outcome) in outcome {
            let start = began + second * SECOND;
            let (end, call) = (start + SECOND / 10, Call::Write);
            seen.writes.lock().push(Sample { node, start, end, outcome, call });
        }
        let (judged, violations) = judge(&[interval], &seen, began, 1);
        let broken = violations.iter().map(|violation| violation.promise).collect();
        (judged.refusals, broken)
    }

    #[test]
    fn unavailable_majority_and_serving_isolated_node_are_violations() {
        check(3, &[], &[]);
        check(5, &[], &["L1"]);
        check(5, &[(2, 1), (4, 2)], &[]);
        check(9, &[(2, 1), (3, 2), (8, 1)], &["L1"]);
        check(5, &[(1, 0), (2, 1)], &[]); // Within the grace period.
        check(5, &[(2, 1), (3, 0)], &["L3"]);
        check(5, &[(3, 0)], &["L1", "L3"]); // Writes on the isolated node do not count for the majority.
    }

    #[test]
    fn isolated_node_must_refuse_with_one_of_two_codes() {
        let check = |outcome: Outcome, refusals: Refusals, promises: &[&str]| {
            let seen = judged(3, &[(1, 1, Outcome::Served), (2, 0, outcome)]);
            assert_eq!(seen, (refusals, promises.to_vec()), "{outcome:?}");
        };
        let none = Refusals::default();
        check(Outcome::Refused(Code::Unavailable), Refusals { unavailable: 1, ..none }, &[]);
        check(Outcome::Refused(Code::DeadlineExceeded), Refusals { deadline: 1, ..none }, &[]);
        check(Outcome::TooLate, Refusals { too_late: 1, ..none }, &[]);
        check(Outcome::Broken, Refusals { broken: 1, ..none }, &[]);
        check(Outcome::Refused(Code::Internal), none, &["L3"]);
        check(Outcome::Refused(Code::PermissionDenied), none, &["L3"]);
        check(Outcome::Nothing, none, &["L3"]);
        check(Outcome::Served, none, &["L3"]);
        // A failed write does not count as a success.
        assert_eq!(judged(5, &[(2, 1, Outcome::Refused(Code::Unavailable))]).1, ["L1"]);
    }

    #[test]
    fn slow_write_within_the_limit_counts_but_a_read_does_not() {
        for (call, seconds, outcome, expected) in [
            (Call::Write, 2, Outcome::Served, 0),
            (Call::Write, 4, Outcome::Served, 1),
            (Call::Write, 2, Outcome::Refused(Code::Unavailable), 1),
            (Call::Read, 2, Outcome::Served, 1),
        ] {
            let (start, health) = (Instant::now(), Health::of(&[0, 1, 2]));
            let interval =
                Interval { from: start, to: start + 5 * SECOND, health, step: "x".into() };
            let (seen, end) = (Observations::default(), start + seconds * SECOND);
            seen.probes.lock().push(Sample { node: 0, start, end, outcome, call });
            let (_, violations) = judge(&[interval], &seen, start, 1);
            assert_eq!(violations.len(), expected, "{call:?} {outcome:?} after {seconds} s");
        }
    }

    #[test]
    fn different_states_at_the_same_index_are_detected() {
        let seen = Observations::default();
        seen.note_for_tests(0, (1, 7), "a");
        seen.note_for_tests(1, (1, 7), "a");
        seen.note_for_tests(1, (1, 8), "b");
        assert_eq!(judge(&[], &seen, Instant::now(), 1).1.len(), 0);
        seen.note_for_tests(2, (1, 8), "c");
        let (_, violations) = judge(&[], &seen, Instant::now(), 1);
        assert_eq!(violations.len(), 1);
        assert_eq!(violations[0].promise, "S5");
    }
}
