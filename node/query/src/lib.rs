//! Parses, plans and executes queries on one snapshot of a database.
//!
//! | file | content |
//! | --- | --- |
//! | `lexer`, `parser`, `syntax` | from text and parameters to a validated query |
//! | `request` | validation of the other request fields; page tokens |
//! | `filter` | queries with only `from` and `where`, for operations and subscriptions |
//! | `plan` | the choice of an index, its bounds, and the suggestion of a better one |
//! | `source` | reads the candidate documents of a plan |
//! | `diagnosis` | notes on fields that are missing or have another type |
//! | `evaluate`, `sorting`, `groups` | conditions and columns, `order by`, `group by` |
//! | `execute`, `output` | runs a plan, and turns rows into pages and messages |
//! | `meter`, `scheduler` | the limits of one query, and of all queries on a node |
//! | `slow` | the log of slow queries |
//!
//! This crate does not authorize callers or choose snapshots, and never writes.
//!
//! **Invariant:** the rows and their order do not depend on the plan. An index only yields candidates, and each of them
//! is tested against the whole condition. Bounds may therefore be too wide, but never too narrow.

#![forbid(unsafe_code)]

mod diagnosis;
mod evaluate;
mod execute;
mod filter;
#[cfg(any(test, feature = "testing"))]
pub mod fuzzing;
mod groups;
mod lexer;
pub mod limits;
mod meter;
mod output;
mod parser;
mod plan;
mod request;
mod scheduler;
mod slow;
mod sorting;
mod source;
mod syntax;
#[cfg(any(test, feature = "testing"))]
mod testing;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use rookery_proto::{Reason, document::v1::Position, log::v1::Refusal, refusal::refusal};
use rookery_state::{
    results::{self, Stop},
    storage::{self, Read, Space},
};

pub use self::{
    filter::{Filter, FilterPage},
    lexer::without_padding,
    request::Request,
    scheduler::{Scheduler, busy},
};

/// The state of a database at one log position.
pub struct Snapshot {
    /// A consistent view of the store.
    pub read: Arc<dyn Read>,
    /// The keyspace of the database.
    pub space: Space,
    /// The log index of the view, and the registry revision that authorized the query.
    pub position: Position,
}

/// Why a query did not finish.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("{}", .0.message)]
    Refused(Box<Refusal>),
    /// The query has run out of time, reads or memory. An index may help.
    #[error("{}", .0.message)]
    TooExpensive(Box<Refusal>),
    #[error(transparent)]
    Failed(#[from] results::Error),
    /// The client has disconnected, or the query must restart on a worker thread.
    #[error("the query was interrupted")]
    Interrupted,
}

type Result<T, E = Error> = std::result::Result<T, E>;

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(Box::new(refusal))
    }
}

impl From<storage::Error> for Error {
    fn from(error: storage::Error) -> Self {
        Self::Failed(error.into())
    }
}

impl Error {
    fn into_stop(self) -> Stop {
        match self {
            Self::Refused(refusal) | Self::TooExpensive(refusal) => Stop::Refused(*refusal),
            Self::Failed(error) => Stop::Failed(error),
            Self::Interrupted => Stop::Refused(interrupted()),
        }
    }
}

/// Returns the error for a query that has reached its deadline.
#[must_use]
pub fn deadline_exceeded() -> Refusal {
    let message = "the query did not finish before its deadline; add an index, use paging, or allow more time";
    refusal(Reason::DeadlineExceeded, message)
}

/// Returns the error for a query whose node has failed or no longer has the query's state.
#[must_use]
pub fn interrupted() -> Refusal {
    let message = "the node that was running the query could not finish it; run the query again";
    scheduler::retryable(refusal(Reason::QueryInterrupted, message))
}
