//! Checks conditional writes, creations and deletions, by searching for an order that explains them.
//!
//! Sources: Wing and Gong, *Testing and Verifying Concurrent Objects*, Journal of Parallel and Distributed Computing
//! 17, 1993: choose an operation that no other one must precede, apply it to the model, continue, and backtrack if no
//! operation fits. Lowe, *Testing for linearizability*, Concurrency and Computation 29(4), 2017: remember each set of
//! chosen operations with its resulting state, and do not continue from the same combination twice. Two further
//! optimisations keep the result exact:
//!
//! 1. An operation that fits and does not change the state (a read, a refusal, a deletion of a missing document) is
//!    chosen immediately, because it can be moved to this point in any valid order.
//! 2. Writes with an unknown outcome are tried last and are optional: the search ends when every known operation is
//!    chosen.
//!
//! Each document is searched separately, because linearizability is local (Herlihy and Wing 1990). The state is its
//! value. Values are unique, so "has this etag" is equivalent to "has this value". The search is limited by steps and
//! time. If it reaches a limit, the result is inconclusive.

use std::{collections::BTreeSet, time::Instant};

use super::{
    judge::{VIOLATIONS_MAX, Violation},
    operation::{Change, Condition, Key, Moment, Value},
    recorder::History,
    timeline::{Act, Step, Timeline},
    zone,
};

/// Name of this check.
pub const NAME: &str = "search";
/// Maximum number of steps for one document.
pub const STEPS_MAX: u64 = 5_000_000;
/// Number of steps between deadline checks.
const STEPS_BETWEEN_LOOKS: u64 = 4096;

/// The result of all searches.
#[derive(Debug, Default)]
pub struct Summary {
    /// Number of searched documents.
    pub keys: u64,
    /// Total number of search steps across all documents.
    pub steps: u64,
    /// Documents without a valid order.
    pub violations: Vec<Violation>,
    /// Descriptions of documents whose search reached a limit.
    pub gave_up: Vec<String>,
}

/// Searches every document that the zone check does not cover, until `deadline`.
#[must_use]
pub fn check(history: &History, timeline: &Timeline, deadline: Instant) -> Summary {
    let mut searched = Summary::default();
    for (key, steps) in (0..).map(Key).zip(&timeline.keys) {
        if zone::applies(steps) || searched.violations.len() >= VIOLATIONS_MAX {
            continue;
        }
        searched.keys += 1;
        let (found, taken) = check_key(steps, STEPS_MAX, deadline);
        searched.steps += taken;
        match found {
            SearchResult::Order => {}
            SearchResult::NoOrder { explained, stuck } => {
                let what = format!("no order explains more than {explained} operations; then");
                let shown = Step::show(history, &stuck.iter().collect::<Vec<_>>());
                searched.violations.push(Violation::at(NAME, history, key, what, shown));
            }
            SearchResult::GaveUp => searched.gave_up.push(format!(
                "the search of {} gave up after {taken} steps",
                history.keys.get(key.0 as usize).map_or("?", |info| info.id.as_str())
            )),
        }
    }
    searched
}

/// The result of one search.
#[derive(Debug, PartialEq, Eq)]
pub enum SearchResult {
    /// A valid order exists.
    Order,
    /// No valid order exists.
    NoOrder {
        /// Maximum number of operations with a known outcome that could be ordered.
        explained: usize,
        /// The operations that could have come next. None of them is consistent with the state at that point.
        stuck: Vec<Step>,
    },
    /// The search reached a limit.
    GaveUp,
}

/// An operation to be ordered by the search.
#[derive(Debug, Clone, Copy)]
struct Call<'a> {
    call: Moment,
    ret: Moment,
    step: &'a Step,
}

impl Call<'_> {
    /// Returns the state after the operation, or `None` if its response is impossible in `state`.
    fn apply(&self, state: Option<Value>) -> Option<Option<Value>> {
        let holds = |condition| match condition {
            Condition::None => true,
            Condition::Absent => state.is_none(),
            Condition::Is(value, _) => state == Some(value),
        };
        let (fits, after) = match self.step.act {
            Act::Read { seen, .. } => (state == seen.map(|seen| seen.value), state),
            Act::Stale { .. } => (true, state),
            Act::Applied { change, condition, existed, .. } => {
                let is_as_expected = change != Change::Delete || existed == state.is_some();
                (is_as_expected && holds(condition), change.state())
            }
            Act::Refused { condition, .. } => (!holds(condition), state),
            Act::Unknown { change, condition, .. } => (holds(condition), change.state()),
        };
        fits.then_some(after)
    }
}

/// A set of chosen operations with the resulting state. The set contains all completed operations before `first`, and
/// those whose bits are set.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Configuration {
    first: usize,
    bits: Box<[u64]>,
    unknown: Box<[u64]>,
    state: Option<Value>,
}

/// A choice that can be undone.
struct Choice {
    taken: usize,
    is_unknown: bool,
    state_before: Option<Value>,
    first_before: usize,
}

#[derive(Default)]
struct Bits(Vec<u64>);

impl Bits {
    fn of(length: usize) -> Self {
        Self(vec![0; length.div_ceil(64)])
    }

    fn has(&self, at: usize) -> bool {
        self.0[at / 64] >> (at % 64) & 1 == 1
    }

    fn flip(&mut self, at: usize) {
        self.0[at / 64] ^= 1 << (at % 64);
    }
}

struct Search<'a> {
    known: Vec<Call<'a>>,
    unknown: Vec<Call<'a>>,
    taken: Bits,
    taken_unknown: Bits,
    /// The first operation with a known outcome that has not been chosen yet.
    first: usize,
    count: usize,
    state: Option<Value>,
    choices: Vec<Choice>,
    reached: BTreeSet<Configuration>,
    /// The furthest that the search got: how many operations with a known outcome it ordered, and the candidates for
    /// the next one.
    best: (usize, Vec<Step>),
}

/// Searches for a valid order of the operations on one document. Returns the result and the number of steps.
#[must_use]
pub fn check_key(steps: &[Step], steps_max: u64, deadline: Instant) -> (SearchResult, u64) {
    let mut search = Search::new(steps);
    let mut taken = 0;
    // The last candidate that failed in the current state. Only the candidates after it remain to be tried.
    let mut after = None;
    loop {
        if search.count == search.known.len() {
            return (SearchResult::Order, taken);
        }
        taken += 1;
        let is_late = taken % STEPS_BETWEEN_LOOKS == 0 && Instant::now() > deadline;
        if taken > steps_max || is_late {
            return (SearchResult::GaveUp, taken);
        }
        match search.forward(after) {
            true => after = None,
            false => match search.back() {
                Some(nowhere) => after = Some(nowhere),
                None => {
                    let (explained, stuck) = search.best;
                    return (SearchResult::NoOrder { explained, stuck }, taken);
                }
            },
        }
    }
}

impl<'a> Search<'a> {
    fn new(steps: &'a [Step]) -> Self {
        let (mut known, mut unknown) = (Vec::new(), Vec::new());
        for step in steps {
            let call = Call { call: step.call, ret: step.ret, step };
            match step.act {
                Act::Stale { .. } => {}
                Act::Unknown { .. } => unknown.push(call),
                Act::Read { .. } | Act::Applied { .. } | Act::Refused { .. } => known.push(call),
            }
        }
        known.sort_by_key(|call| call.call);
        unknown.sort_by_key(|call| call.call);
        Self {
            taken: Bits::of(known.len()),
            taken_unknown: Bits::of(unknown.len()),
            known,
            unknown,
            first: 0,
            count: 0,
            state: None,
            choices: Vec::new(),
            reached: BTreeSet::new(),
            best: (0, Vec::new()),
        }
    }

    /// Returns the operations that may come next, because no other remaining operation must precede them. An operation
    /// must precede another one if it ended before the other one was called. Operations with a known outcome come
    /// first, ordered by end time, because the one that ends first constrains the others most. Those with an unknown
    /// outcome follow, numbered from `known.len()`.
    fn candidates(&self) -> Vec<usize> {
        let mut candidates = Vec::new();
        let mut earliest = Moment::NEVER;
        for (at, call) in self.known.iter().enumerate().skip(self.first) {
            if call.call > earliest {
                break;
            }
            if !self.taken.has(at) {
                candidates.push(at);
                earliest = earliest.min(call.ret);
            }
        }
        candidates.retain(|at| self.known[*at].call <= earliest);
        candidates.sort_by_key(|at| self.known[*at].ret);
        let unknown = self.unknown.iter().enumerate();
        let open = unknown.take_while(|(_, call)| call.call <= earliest);
        let open = open.filter(|(at, _)| !self.taken_unknown.has(*at));
        candidates.extend(open.map(|(at, _)| self.known.len() + at));
        candidates
    }

    /// Chooses the next candidate, starting past `after`, that is valid in the current state. Returns false if there is
    /// no such candidate.
    fn forward(&mut self, after: Option<usize>) -> bool {
        let candidates = self.candidates();
        // If an operation is valid in the current state and leaves it unchanged, no alternatives need to be tried.
        if after.is_none() {
            for &at in candidates.iter().filter(|at| **at < self.known.len()) {
                if self.known[at].apply(self.state) == Some(self.state) {
                    self.take(at, self.state);
                    return true;
                }
            }
        }
        let tried = candidates.iter().position(|at| Some(*at) == after);
        for &at in candidates.iter().skip(tried.map_or(0, |place| place + 1)) {
            let call = match at.checked_sub(self.known.len()) {
                None => self.known[at],
                Some(place) => self.unknown[place],
            };
            let Some(state) = call.apply(self.state) else { continue };
            self.take(at, state);
            if self.reached.insert(self.reached()) {
                return true;
            }
            self.undo();
        }
        if self.count >= self.best.0 {
            let stuck = candidates.iter().filter_map(|at| self.known.get(*at));
            self.best = (self.count, stuck.map(|call| *call.step).collect());
        }
        false
    }

    fn take(&mut self, at: usize, after: Option<Value>) {
        let (state_before, first_before) = (self.state, self.first);
        let is_unknown = at >= self.known.len();
        if is_unknown {
            self.taken_unknown.flip(at - self.known.len());
        } else {
            self.taken.flip(at);
            self.count += 1;
            while self.first < self.known.len() && self.taken.has(self.first) {
                self.first += 1;
            }
        }
        self.state = after;
        self.choices.push(Choice { taken: at, is_unknown, state_before, first_before });
    }

    /// Undoes the last choice and returns it.
    fn undo(&mut self) -> Option<Choice> {
        let choice = self.choices.pop()?;
        if choice.is_unknown {
            self.taken_unknown.flip(choice.taken - self.known.len());
        } else {
            self.taken.flip(choice.taken);
            self.count -= 1;
        }
        (self.state, self.first) = (choice.state_before, choice.first_before);
        Some(choice)
    }

    /// Backtracks to the last choice that may have alternatives, and returns the failed candidate.
    fn back(&mut self) -> Option<usize> {
        loop {
            let choice = self.undo()?;
            let call = match choice.taken.checked_sub(self.known.len()) {
                None => self.known[choice.taken],
                Some(place) => self.unknown[place],
            };
            let was_no_choice = !choice.is_unknown && call.apply(self.state) == Some(self.state);
            if !was_no_choice {
                return Some(choice.taken);
            }
        }
    }

    fn reached(&self) -> Configuration {
        // All bits before `first` are set, so their words need not be stored.
        let from = self.first / 64;
        let words = self.taken.0.get(from..).unwrap_or_default();
        let end = words.iter().rposition(|word| *word != 0).map_or(0, |last| last + 1);
        Configuration {
            first: self.first,
            bits: words[..end].into(),
            unknown: self.taken_unknown.0.as_slice().into(),
            state: self.state,
        }
    }
}
