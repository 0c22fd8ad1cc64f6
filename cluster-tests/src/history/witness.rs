//! Checks the revisions that the server assigns to writes.
//!
//! For each document:
//! 1. No two writes have the same revision, and a read at a revision returns what was written there.
//! 2. Preconditions held: the previous write is the one whose etag was expected, or there was no document. A deletion
//!    that found a document follows a put.
//! 3. No write is read before it was called.
//! 4. Real time: an operation that ended before another one was called precedes it in the log. If the later one is a
//!    write, its position is strictly higher.
//! 5. If a response reports a log position, its data is at least as new as the document at that position. This includes
//!    stale reads.
//!
//! A read that finds no document has no revision. The check assigns it the earliest position that rules 3 and 4 allow.
//! Only rule 3 puts an upper bound on positions, so the earliest position never restricts later operations more than
//! necessary. A deletion with an unknown outcome and position may be anywhere after its call, so documents with such a
//! deletion are checked less strictly.

use std::collections::BTreeMap;

use super::{
    judge::{VIOLATIONS_MAX, Violation},
    operation::{Change, Condition, Key, Moment, Revision, Value},
    recorder::History,
    timeline::{Act, Step, Timeline},
};

/// Name of this check.
pub const NAME: &str = "witness";

/// Checks every document.
#[must_use]
pub fn check(history: &History, timeline: &Timeline) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (key, steps) in (0..).map(Key).zip(&timeline.keys) {
        if let Err(broken) = check_key(steps) {
            let shown = Step::show(history, &broken.steps);
            violations.push(Violation::at(NAME, history, key, broken.what, shown));
        }
        if violations.len() >= VIOLATIONS_MAX {
            break;
        }
    }
    violations
}

/// A violation of a rule.
#[derive(Debug)]
pub struct RuleViolation<'a> {
    what: String,
    steps: Vec<&'a Step>,
}

fn broken<'a>(what: impl Into<String>, steps: &[&'a Step]) -> RuleViolation<'a> {
    RuleViolation { what: what.into(), steps: steps.to_vec() }
}

/// A write with a known revision.
#[derive(Debug, Clone, Copy)]
pub struct LogEntry<'a> {
    /// State after the write.
    pub state: Option<Value>,
    /// Step of the write.
    pub step: &'a Step,
}

/// The writes of one document in log order.
#[derive(Debug, Default)]
pub struct Log<'a> {
    writes: BTreeMap<Revision, LogEntry<'a>>,
    /// Earliest call time of any deletion whose log position is unknown.
    lost_delete: Option<Moment>,
    /// Earliest call time of any put whose log position is unknown.
    lost_put: Option<Moment>,
}

impl<'a> Log<'a> {
    /// Orders the writes of a document.
    ///
    /// # Errors
    /// Two writes have the same revision (rule 1).
    pub fn new(steps: &'a [Step]) -> Result<Self, RuleViolation<'a>> {
        let mut log = Self::default();
        for step in steps {
            let (change, revision) = match step.act {
                Act::Applied { change, revision, .. } => (change, Some(revision)),
                Act::Unknown { change, revision, .. } => (change, revision),
                Act::Read { .. } | Act::Stale { .. } | Act::Refused { .. } => continue,
            };
            let Some(revision) = revision else {
                let lost = match change {
                    Change::Put(_) => &mut log.lost_put,
                    Change::Delete => &mut log.lost_delete,
                };
                *lost = Some(lost.map_or(step.call, |earlier| earlier.min(step.call)));
                continue;
            };
            let placed = LogEntry { state: change.state(), step };
            if let Some(other) = log.writes.insert(revision, placed) {
                let what = format!("two writes have revision {}", revision.0);
                return Err(broken(what, &[other.step, step]));
            }
        }
        Ok(log)
    }

    /// Returns the last write before `revision`.
    fn before(&self, revision: Revision) -> Option<(Revision, LogEntry<'a>)> {
        self.writes.range(..revision).next_back().map(|(at, placed)| (*at, *placed))
    }

    /// Returns the last write up to and including `revision`.
    #[must_use]
    pub fn at(&self, revision: Revision) -> Option<(Revision, LogEntry<'a>)> {
        self.writes.range(..=revision).next_back().map(|(at, placed)| (*at, *placed))
    }

    /// Returns the last write.
    #[must_use]
    pub fn last(&self) -> Option<(Revision, LogEntry<'a>)> {
        self.writes.iter().next_back().map(|(at, placed)| (*at, *placed))
    }

    /// Returns whether a deletion whose log position is unknown may have taken effect before `end`.
    #[must_use]
    pub fn may_be_deleted(&self, end: Moment) -> bool {
        self.lost_delete.is_some_and(|call| call < end)
    }

    fn may_be_put(&self, end: Moment) -> bool {
        self.lost_put.is_some_and(|call| call < end)
    }
}

/// A log position, encoded as twice the revision. Odd values lie between two revisions and represent the state after a
/// deletion whose revision is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
struct Place(u64);

impl Place {
    fn of(revision: Revision) -> Self {
        Self(revision.0.saturating_mul(2))
    }

    fn revision(self) -> Revision {
        Revision(self.0 / 2)
    }
}

/// Checks one document.
///
/// # Errors
/// Returns the first violation if the document's history breaks a rule.
pub fn check_key(steps: &[Step]) -> Result<(), RuleViolation<'_>> {
    let log = Log::new(steps)?;
    conditions(&log)?;
    for step in steps {
        answers(&log, step)?;
    }
    real_time(&log, steps)
}

/// Checks that the precondition of each applied write held (rule 2).
fn conditions<'a>(log: &Log<'a>) -> Result<(), RuleViolation<'a>> {
    for (revision, LogEntry { step, .. }) in &log.writes {
        let (condition, deletion) = match step.act {
            Act::Applied { change, condition, existed, .. } => {
                (condition, (change == Change::Delete).then_some(existed))
            }
            Act::Unknown { condition, .. } => (condition, None),
            Act::Read { .. } | Act::Stale { .. } | Act::Refused { .. } => continue,
        };
        let before = log.before(*revision);
        let with = |what: &str| {
            let shown: Vec<&Step> = before.iter().map(|(_, p)| p.step).chain([*step]).collect();
            broken(what, &shown)
        };
        let was_there = before.is_some_and(|(_, placed)| placed.state.is_some());
        match condition {
            Condition::None => {}
            Condition::Absent if was_there && !log.may_be_deleted(step.ret) => {
                return Err(with("a create overwrote an existing document"));
            }
            Condition::Absent => {}
            Condition::Is(value, expected) => {
                let is_it = before
                    .is_some_and(|(at, placed)| at == expected && placed.state == Some(value));
                if !is_it {
                    return Err(with(
                        "a conditional write overwrote a version that it did not expect",
                    ));
                }
            }
        }
        match deletion {
            Some(true) if !was_there && !log.may_be_put(step.ret) => {
                return Err(with("a deletion found a document that did not exist"));
            }
            Some(false) if was_there && !log.may_be_deleted(step.ret) => {
                return Err(with("a deletion missed an existing document"));
            }
            Some(_) | None => {}
        }
    }
    Ok(())
}

/// Checks that one response is consistent with the writes in the log (rules 1, 3 and 5).
fn answers<'a>(log: &Log<'a>, step: &'a Step) -> Result<(), RuleViolation<'a>> {
    let (seen, applied) = match step.act {
        Act::Read { seen, applied } | Act::Stale { seen, applied } => (seen, applied),
        Act::Refused { condition, current } => return refused(log, step, condition, current),
        Act::Applied { .. } | Act::Unknown { .. } => return Ok(()),
    };
    if let Some(seen) = seen {
        match log.writes.get(&seen.revision) {
            None => return Err(broken("read at a revision at which it was not written", &[step])),
            Some(placed) if placed.state != Some(seen.value) => {
                return Err(broken(
                    "the value read differs from the value written at that revision",
                    &[placed.step, step],
                ));
            }
            Some(placed) if step.ret < placed.step.call => {
                return Err(broken("read before it was written", &[placed.step, step]));
            }
            Some(_) => {}
        }
    }
    let Some((stood, placed)) = applied.and_then(|applied| log.at(applied)) else { return Ok(()) };
    let is_older = match seen {
        Some(seen) => seen.revision < stood,
        None => {
            let later_delete = log.writes.range(stood..).any(|(_, placed)| placed.state.is_none());
            placed.state.is_some() && !later_delete && !log.may_be_deleted(step.ret)
        }
    };
    if is_older {
        let what = format!("the response reported revision {} but returned older data", stood.0);
        return Err(broken(what, &[placed.step, step]));
    }
    Ok(())
}

/// Checks a refused write: the document reported in the response must not satisfy the precondition.
fn refused<'a>(
    log: &Log<'a>,
    step: &'a Step,
    condition: Condition,
    current: Option<Revision>,
) -> Result<(), RuleViolation<'a>> {
    let held = match condition {
        Condition::None => true,
        Condition::Absent => current.is_none(),
        Condition::Is(_, expected) => current == Some(expected),
    };
    if held {
        return Err(broken("refused although its condition held", &[step]));
    }
    let Some(placed) = current.and_then(|current| log.writes.get(&current)) else { return Ok(()) };
    if placed.state.is_none() {
        return Err(broken(
            "refused because of a revision that is a deletion",
            &[placed.step, step],
        ));
    }
    if step.ret < placed.step.call {
        return Err(broken(
            "refused because of a document that was not written yet",
            &[placed.step, step],
        ));
    }
    Ok(())
}

/// A sweep event. On a tie, calls are processed first, because rule 4 only affects operations that are called later.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Call(usize),
    Return(usize),
}

/// Checks that the log order respects real-time order (rule 4).
fn real_time<'a>(log: &Log<'a>, steps: &'a [Step]) -> Result<(), RuleViolation<'a>> {
    let mut events = Vec::with_capacity(2 * steps.len());
    for (at, step) in steps.iter().enumerate() {
        events.push((step.call, Event::Call(at)));
        events.push((step.ret, Event::Return(at)));
    }
    events.sort_unstable();
    let mut floor = (Place::default(), None);
    let mut places = vec![Place::default(); steps.len()];
    for (_, event) in events {
        match event {
            Event::Call(at) => {
                let step = &steps[at];
                let earlier = floor.1.map(|at: usize| &steps[at]);
                places[at] = place(log, step, floor.0).map_err(|what| {
                    broken(what, &earlier.into_iter().chain([step]).collect::<Vec<_>>())
                })?;
            }
            Event::Return(at) if places[at] > floor.0 && steps[at].ret != Moment::NEVER => {
                floor = (places[at], Some(at));
            }
            Event::Return(_) => {}
        }
    }
    Ok(())
}

/// Returns the log position of a step. It is an error if this position is before `floor`.
fn place(log: &Log<'_>, step: &Step, floor: Place) -> Result<Place, &'static str> {
    let no_older = |revision: Revision| {
        let place = Place::of(revision);
        if place < floor {
            Err("the document is older than a version observed earlier")
        } else {
            Ok(place)
        }
    };
    let later = |revision: Revision| {
        let place = Place::of(revision);
        if place > floor {
            Ok(place)
        } else {
            Err("a write is ordered before an earlier operation")
        }
    };
    match step.act {
        Act::Applied { revision, .. } | Act::Unknown { revision: Some(revision), .. } => {
            later(revision)
        }
        Act::Read { seen: Some(seen), .. } => no_older(seen.revision),
        Act::Refused { current: Some(current), .. } => no_older(current),
        Act::Read { seen: None, .. } | Act::Refused { current: None, .. } => {
            absent(log, step, floor).ok_or("a document that must exist was not found")
        }
        Act::Stale { .. } | Act::Unknown { revision: None, .. } => Ok(floor),
    }
}

/// Returns the first position at or after `floor` at which the document may be absent. Only considers deletions that
/// started before `step` ended.
fn absent(log: &Log<'_>, step: &Step, floor: Place) -> Option<Place> {
    let stands = log.at(floor.revision());
    let is_absent = stands.is_none_or(|(_, placed)| placed.state.is_none());
    let after_lost_delete = floor.0 % 2 == 1;
    if is_absent || after_lost_delete {
        return Some(floor);
    }
    if log.may_be_deleted(step.ret) {
        return Some(Place(floor.0 + 1));
    }
    let mut later = log.writes.range(floor.revision()..);
    let (revision, _) =
        later.find(|(_, placed)| placed.state.is_none() && placed.step.call < step.ret)?;
    Some(Place::of(*revision))
}
