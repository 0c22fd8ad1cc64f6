//! Groups a history by document: the steps of all operations on each document, ordered by call time.
//!
//! This also determines when writes with an unknown outcome were applied. Every value is written by only one request. A
//! read of that value therefore reveals the request's log position, which holds for every document in the same batch. A
//! value with two revisions was applied twice.

use std::collections::BTreeMap;

use super::{
    judge::{VIOLATIONS_MAX, Violation},
    operation::{
        Change, Condition, Key, Kind, Moment, Observation, Operation, Outcome, Revision, Value,
        Write,
    },
    recorder::History,
};

/// Name of this check in violations.
const NAME: &str = "order";

/// The effect of one operation on one document.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Act {
    /// A linearizable read.
    Read {
        /// The document that the read returned.
        seen: Option<Observation>,
        /// Lower bound on the node's applied index. Unknown if there was no document.
        applied: Option<Revision>,
    },
    /// A read that may be stale.
    Stale {
        /// The document that the read returned.
        seen: Option<Observation>,
        /// Lower bound on the node's applied index.
        applied: Option<Revision>,
    },
    /// An acknowledged write.
    Applied {
        /// Whether the write stores a value or deletes the document.
        change: Change,
        /// The condition that must hold for the write to be applied.
        condition: Condition,
        /// For deletions: whether the document existed.
        existed: bool,
        /// Log position.
        revision: Revision,
    },
    /// A write that was refused because its precondition on this document did not hold.
    Refused {
        /// The precondition that did not hold.
        condition: Condition,
        /// Revision of the document when the write was refused.
        current: Option<Revision>,
    },
    /// A write with an unknown outcome. `revision` is known if its value was read.
    Unknown {
        /// Effect, if it was applied.
        change: Change,
        /// The condition that must hold for the write to be applied.
        condition: Condition,
        /// Log position, derived from reads.
        revision: Option<Revision>,
    },
}

/// One step on one document.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Step {
    /// Index of the operation in the history. `None` for a final read.
    pub operation: Option<u32>,
    /// Time before the request was sent.
    pub call: Moment,
    /// Time after the response arrived.
    pub ret: Moment,
    /// Effect of the step.
    pub act: Act,
}

impl Step {
    /// Returns the operations that the given steps belong to, for a report.
    #[must_use]
    pub fn show(history: &History, steps: &[&Self]) -> Vec<Operation> {
        let places = steps.iter().filter_map(|step| step.operation);
        places.filter_map(|place| history.operations.get(place as usize).cloned()).collect()
    }
}

/// The steps on each document, by [`Key`].
#[derive(Debug, Default)]
pub struct Timeline {
    /// Steps of each document, ordered by call time.
    pub keys: Vec<Vec<Step>>,
}

/// The operation that wrote a value, and the outcome of that write.
#[derive(Debug, Clone, Copy)]
struct ValueOrigin {
    /// Index in the history of the operation that wrote the value.
    operation: u32,
    revision: Option<Revision>,
    refused: bool,
}

struct Builder<'a> {
    history: &'a History,
    values: BTreeMap<Value, ValueOrigin>,
    violations: Vec<Violation>,
}

impl Timeline {
    /// Builds the timeline of a history. Reports observed values that were never written, whose write was refused, or
    /// that have two revisions.
    #[must_use]
    pub fn new(history: &History) -> (Self, Vec<Violation>) {
        let mut builder = Builder { history, values: BTreeMap::new(), violations: Vec::new() };
        builder.writes();
        builder.repeats();
        builder.reads();
        builder.one_request_a_revision();
        let keys = builder.steps();
        builder.violations.truncate(VIOLATIONS_MAX);
        (Self { keys }, builder.violations)
    }
}

impl Builder<'_> {
    fn report(&mut self, key: Key, what: String, operations: &[u32]) {
        if self.violations.len() >= VIOLATIONS_MAX {
            return;
        }
        let operations = operations
            .iter()
            .filter_map(|at| self.history.operations.get(*at as usize).cloned())
            .collect();
        self.violations.push(Violation::at(NAME, self.history, key, what, operations));
    }

    /// Collects every value with the request that wrote it.
    fn writes(&mut self) {
        for (at, operation) in (0..).zip(&self.history.operations) {
            if operation.repeated {
                continue;
            }
            let revision = match &operation.outcome {
                Outcome::Applied { revision, .. } => Some(*revision),
                Outcome::Refused { .. }
                | Outcome::Unknown
                | Outcome::Found { .. }
                | Outcome::Absent
                | Outcome::Listed { .. } => None,
            };
            let refused = matches!(operation.outcome, Outcome::Refused { .. });
            for write in operation.writes() {
                let Change::Put(value) = write.change else { continue };
                let written = ValueOrigin { operation: at, revision, refused };
                if let Some(other) = self.values.insert(value, written)
                    && other.operation != at
                {
                    let what = format!("the harness wrote {value} in two requests");
                    self.report(write.key, what, &[other.operation, at]);
                }
            }
        }
    }

    /// Checks that repeated requests got the same response as the first time.
    fn repeats(&mut self) {
        for (at, operation) in (0..).zip(&self.history.operations) {
            if !operation.repeated {
                continue;
            }
            for write in operation.writes() {
                let Change::Put(value) = write.change else { continue };
                if let Outcome::Applied { revision, .. } = operation.outcome {
                    let seen = Observation { value, revision };
                    self.place(write.key, seen, Some(at), "answered again");
                } else if operation.outcome.is_known()
                    && let Some(ValueOrigin { operation: first, revision: Some(_), .. }) =
                        self.values.get(&value).copied()
                {
                    let what = format!("{value} was applied, but a retry got a different response");
                    self.report(write.key, what, &[first, at]);
                }
            }
        }
    }

    fn reads(&mut self) {
        for (at, operation) in (0..).zip(&self.history.operations) {
            match &operation.kind {
                Kind::Read(key) | Kind::StaleRead(key) => {
                    if let Outcome::Found { seen, .. } = &operation.outcome {
                        self.place(*key, *seen, Some(at), "read");
                    }
                }
                Kind::List(group) => {
                    let Outcome::Listed { seen, .. } = &operation.outcome else { continue };
                    let keys = self.history.groups.get(group.0 as usize);
                    for (key, seen) in keys.into_iter().flatten().zip(seen) {
                        if let Some(seen) = seen {
                            self.place(*key, *seen, Some(at), "listed");
                        }
                    }
                }
                // The value and revision in this condition come from an earlier read by the client.
                Kind::Write(_) | Kind::Batch(_) => {
                    for write in operation.writes().iter().filter(|_| !operation.repeated) {
                        if let Condition::Is(value, revision) = write.condition {
                            self.place(
                                write.key,
                                Observation { value, revision },
                                Some(at),
                                "expected",
                            );
                        }
                    }
                }
            }
        }
        for read in &self.history.finals {
            if let Some(seen) = read.seen {
                self.place(read.key, seen, None, "read at the end");
            }
        }
    }

    /// Records the revision of a value that was observed in the document `key`. Reports a violation if this contradicts
    /// the history.
    fn place(&mut self, key: Key, seen: Observation, at: Option<u32>, how: &str) {
        let Observation { value, revision } = seen;
        let by: Vec<u32> = at.into_iter().collect();
        let Some(written) = self.values.get_mut(&value) else {
            let what = if value == Value::GARBLED {
                format!("bytes that no client wrote were {how}")
            } else {
                format!("{value}, which no client wrote, was {how}")
            };
            return self.report(key, what, &by);
        };
        let operation = written.operation;
        let known = *written.revision.get_or_insert(revision);
        let refused = written.refused;
        let both = [&[operation], by.as_slice()].concat();
        let place = operation as usize;
        let description =
            self.history.operations.get(place).map(Operation::writes).unwrap_or_default();
        if refused {
            self.report(key, format!("{value} was refused but still {how}"), &both);
        } else if !description.iter().any(|w| w.key == key && w.change == Change::Put(value)) {
            self.report(key, format!("{value} was {how}, but written to another document"), &both);
        } else if known != revision {
            let what = format!(
                "{value} has revision {} and was {how} at {}: it was applied twice",
                known.0, revision.0
            );
            self.report(key, what, &both);
        }
    }

    /// Checks that no two requests have the same log position.
    fn one_request_a_revision(&mut self) {
        let mut places: Vec<(Revision, u32)> = (0..)
            .zip(&self.history.operations)
            .filter(|(_, operation)| !operation.repeated)
            .filter_map(|(at, operation)| {
                let Outcome::Applied { revision, .. } = operation.outcome else { return None };
                Some((revision, at))
            })
            .collect();
        places.sort_unstable();
        for pair in places.windows(2) {
            if pair[0].0 == pair[1].0 {
                let operation = &self.history.operations[pair[0].1 as usize];
                let Some(key) = operation.writes().first().map(|write| write.key) else { continue };
                let what = format!("two requests have revision {}", pair[0].0.0);
                self.report(key, what, &[pair[0].1, pair[1].1]);
            }
        }
    }

    fn steps(&self) -> Vec<Vec<Step>> {
        let mut keys = vec![Vec::new(); self.history.keys.len()];
        let mut end = Moment::ZERO;
        for (at, operation) in (0..).zip(&self.history.operations) {
            end = end.max(operation.call);
            if operation.ret != Moment::NEVER {
                end = end.max(operation.ret);
            }
            if !operation.repeated {
                self.steps_of(at, operation, &mut keys);
            }
        }
        let call = Moment(end.0 + 1);
        for read in &self.history.finals {
            if let Some(steps) = keys.get_mut(read.key.0 as usize) {
                let act = Act::Read { seen: read.seen, applied: None };
                steps.push(Step { operation: None, call, ret: Moment::NEVER, act });
            }
        }
        for steps in &mut keys {
            steps.sort_by_key(|step| step.call);
        }
        keys
    }

    fn steps_of(&self, at: u32, operation: &Operation, keys: &mut [Vec<Step>]) {
        let mut add = |key: Key, act: Act| {
            if let Some(steps) = keys.get_mut(key.0 as usize) {
                let (call, ret) = (operation.call, operation.ret);
                steps.push(Step { operation: Some(at), call, ret, act });
            }
        };
        match &operation.kind {
            Kind::Read(key) => {
                if let Some((seen, applied)) = found(&operation.outcome) {
                    add(*key, Act::Read { seen, applied });
                }
            }
            Kind::StaleRead(key) => {
                if let Some((seen, applied)) = found(&operation.outcome) {
                    add(*key, Act::Stale { seen, applied });
                }
            }
            Kind::List(group) => {
                let Outcome::Listed { seen, applied } = &operation.outcome else { return };
                let documents = self.history.groups.get(group.0 as usize);
                for (key, seen) in documents.into_iter().flatten().zip(seen) {
                    add(*key, Act::Read { seen: *seen, applied: Some(*applied) });
                }
            }
            Kind::Write(_) | Kind::Batch(_) => {
                let elsewhere = self.resolved(operation);
                for (place, write) in operation.writes().iter().enumerate() {
                    if let Some(act) = act(place, *write, &operation.outcome, elsewhere) {
                        add(write.key, act);
                    }
                }
            }
        }
    }

    /// Returns the log position of an operation, derived from reads of its values.
    fn resolved(&self, operation: &Operation) -> Option<Revision> {
        operation.writes().iter().find_map(|write| match write.change {
            Change::Put(value) => self.values.get(&value)?.revision,
            Change::Delete => None,
        })
    }
}

/// Returns the result of a read, or `None` for other outcomes.
fn found(outcome: &Outcome) -> Option<(Option<Observation>, Option<Revision>)> {
    match outcome {
        Outcome::Found { seen, applied } => Some((Some(*seen), Some(*applied))),
        Outcome::Absent => Some((None, None)),
        Outcome::Applied { .. }
        | Outcome::Listed { .. }
        | Outcome::Refused { .. }
        | Outcome::Unknown => None,
    }
}

/// Returns the effect of one write in an operation, or `None` if its batch was refused because of a different document.
fn act(place: usize, write: Write, outcome: &Outcome, resolved: Option<Revision>) -> Option<Act> {
    let Write { key, change, condition } = write;
    match outcome {
        Outcome::Applied { revision, existed } => {
            let existed = existed >> place & 1 == 1;
            Some(Act::Applied { change, condition, existed, revision: *revision })
        }
        Outcome::Refused { key: blamed, current } if *blamed == key => {
            Some(Act::Refused { condition, current: *current })
        }
        Outcome::Unknown => Some(Act::Unknown { change, condition, revision: resolved }),
        Outcome::Refused { .. }
        | Outcome::Found { .. }
        | Outcome::Absent
        | Outcome::Listed { .. } => None,
    }
}
