//! One recorded operation: client, node, request, times and response.

use std::{fmt, time::Duration};

use serde::{Deserialize, Serialize};

/// Nanoseconds since the start of the recorder, from one monotonic clock.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub struct Moment(pub u64);

impl Moment {
    /// The start of the recording.
    pub const ZERO: Self = Self(0);
    /// Later than every other moment. Used as the end of operations without a response.
    pub const NEVER: Self = Self(u64::MAX);

    /// Returns the moment that is `since` after the start of the recording.
    #[must_use]
    pub fn after(since: Duration) -> Self {
        Self(u64::try_from(since.as_nanos()).unwrap_or(u64::MAX - 1))
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::NEVER {
            return f.write_str("never");
        }
        write!(f, "{:.3}ms", self.0 as f64 / 1e6)
    }
}

/// A document, as an index into [`super::History::keys`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Key(pub u32);

/// A group of documents that batches write together, as an index into [`super::History::groups`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Group(pub u32);

/// A unique value written by a single request: `client:counter`. A batch writes the same value to all its documents.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Value(pub u64);

impl Value {
    /// Represents bytes that no workload writes.
    pub const GARBLED: Self = Self(u64::MAX);

    /// Returns the `counter`-th value of `client`.
    #[must_use]
    pub fn new(client: u32, counter: u32) -> Self {
        Self(u64::from(client) << 32 | u64::from(counter))
    }

    /// Returns the JSON document with this value.
    #[must_use]
    pub fn json(self) -> String {
        format!("{{\"value\":\"{self}\"}}")
    }

    /// Returns the value of a document, or [`Value::GARBLED`] if [`Value::json`] cannot have produced these bytes.
    #[must_use]
    pub fn parse(json: &[u8]) -> Self {
        let parsed = || {
            let text = std::str::from_utf8(json).ok()?;
            let text = text.strip_prefix("{\"value\":\"")?.strip_suffix("\"}")?;
            let (client, counter) = text.split_once(':')?;
            let value = Self::new(client.parse().ok()?, counter.parse().ok()?);
            (value.to_string() == text).then_some(value) // Rejects leading zeros and signs.
        };
        parsed().unwrap_or(Self::GARBLED)
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.0 >> 32, self.0 & u64::from(u32::MAX))
    }
}

/// The position of a write in the log of its database, starting at 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Revision(pub u64);

/// The effect of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Stores this value.
    Put(Value),
    /// Deletes the document.
    Delete,
}

impl Change {
    /// Returns the value after the write, or `None` after a deletion.
    #[must_use]
    pub fn state(self) -> Option<Value> {
        match self {
            Self::Put(value) => Some(value),
            Self::Delete => None,
        }
    }
}

/// The precondition of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    /// No condition.
    None,
    /// The document must not exist.
    Absent,
    /// The document must still have this value, and the etag of this revision.
    Is(Value, Revision),
}

/// One write, on its own or in a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Write {
    /// The document to write.
    pub key: Key,
    /// Whether the write stores a value or deletes the document.
    pub change: Change,
    /// The condition that must hold for the write to be applied.
    pub condition: Condition,
}

/// The type of a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// A linearizable read.
    Read(Key),
    /// A read from the node's own replica, which may be stale.
    StaleRead(Key),
    /// One write.
    Write(Write),
    /// Several writes within one group, at most 32, applied atomically.
    Batch(Box<[Write]>),
    /// A linearizable list of all documents in a group.
    List(Group),
}

/// A document as returned by a read or a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Observation {
    /// Value of the document.
    pub value: Value,
    /// Revision of the write that stored it.
    pub revision: Revision,
}

/// The outcome of a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The write or batch was applied at `revision`. Bit `i` of `existed` is set if its `i`-th write is a deletion that
    /// found a document.
    Applied {
        /// Position in the log.
        revision: Revision,
        /// Deletions that found a document, as a bit set.
        existed: u32,
    },
    /// The read found a document. The node had applied the log at least up to `applied` at the time of the read.
    Found {
        /// The document.
        seen: Observation,
        /// The node's applied index.
        applied: Revision,
    },
    /// The read found no document.
    Absent,
    /// The list returned these documents, in the order of the group's keys.
    Listed {
        /// The documents, `None` for missing ones.
        seen: Box<[Option<Observation>]>,
        /// The node's applied index.
        applied: Revision,
    },
    /// A precondition did not hold, so nothing was written.
    Refused {
        /// Document whose precondition did not hold.
        key: Key,
        /// Revision of this document when the write was refused, or `None` if it did not exist.
        current: Option<Revision>,
    },
    /// There was no response to a write. It may take effect at any time, or never.
    Unknown,
}

impl Outcome {
    /// Returns whether there was a response.
    #[must_use]
    pub fn is_known(&self) -> bool {
        *self != Self::Unknown
    }
}

/// One recorded operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// Client number. A client runs one operation at a time, and its number is retired after an unknown outcome.
    pub client: u32,
    /// The node that responded, or the last one that was tried.
    pub node: u8,
    /// Whether the client sent an acknowledged request again on purpose, with the same value and request ID. This must
    /// have no effect.
    pub repeated: bool,
    /// Time just before the first attempt was sent.
    pub call: Moment,
    /// Time just after the response arrived, or [`Moment::NEVER`] if there was none.
    pub ret: Moment,
    /// Type of the request.
    pub kind: Kind,
    /// Outcome.
    pub outcome: Outcome,
}

impl Operation {
    /// Returns the writes of the operation. The list is empty for reads.
    #[must_use]
    pub fn writes(&self) -> &[Write] {
        match &self.kind {
            Kind::Write(write) => std::slice::from_ref(write),
            Kind::Batch(writes) => writes,
            Kind::Read(_) | Kind::StaleRead(_) | Kind::List(_) => &[],
        }
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { client, node, repeated, call, ret, kind, outcome } = self;
        let again = if *repeated { " (again)" } else { "" };
        let node = u32::from(*node) + 1;
        write!(f, "client {client} on n{node}, {call} to {ret}{again}: {kind:?} -> {outcome:?}")
    }
}
