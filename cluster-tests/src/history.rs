//! Recorded histories of document operations, and checkers that decide whether a linearizable store could have produced
//! them.
//!
//! Workloads record requests and responses with a [`Recorder`]. [`Recorder::finish`] returns a [`History`], and
//! [`judge`] runs every checker over it. The checkers cover the promises P1 (documents are linearizable, batches are
//! atomic and serializable) and P2 (acknowledged writes are not lost), and that each request is applied only once.
//!
//! | module | what it checks | needs | cost |
//! | --- | --- | --- | --- |
//! | [`witness`] | revisions from the server: order, real time, preconditions, each write once | revisions | n log n |
//! | [`zone`] | registers with unique values (Gibbons and Korach 1997) | only values | n log n |
//! | [`search`] | conditional writes and deletes (Wing and Gong 1993, Lowe 2017) | only values | bounded by steps and time |
//! | [`batches`] | each batch is visible completely or not at all | both | n log n |
//! | [`finals`] | acknowledged writes are present at the end, and all nodes agree | values | n log n |
//! | [`coverage`] | coverage is high enough for a conclusive result | - | n |
//!
//! Two independent checkers verify each document: one trusts the server's revisions, one does not.
//!
//! **Recording.** `call` is the time before a request is sent, `ret` the time after its response arrived, both from one
//! monotonic clock. A write without a response is [`Outcome::Unknown`]: it may take effect at any time after its call,
//! or never. A read without a response is not recorded. After a write with an unknown outcome, a client must continue
//! with a new client number ([`Recorder::client`]). Every value is written by only one request.
//!
//! **Verdicts.** A run with insufficient coverage, or whose search ran out of time, is [`Verdict::Rejected`]. It has
//! not passed, but is not a violation either.

pub mod batches;
pub mod coverage;
pub mod finals;
mod judge;
mod lines;
mod operation;
mod recorder;
pub mod search;
#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;
mod timeline;
pub mod witness;
pub mod zone;

pub use coverage::{Coverage, Gate};
pub use finals::NodeState;
pub use judge::{Report, Verdict, Violation, judge};
pub use operation::{
    Change, Condition, Group, Key, Kind, Moment, Observation, Operation, Outcome, Revision, Value,
    Write,
};
pub use recorder::{FinalRead, History, KeyInfo, Mode, Recorder, Shape, Ticket};
