//! The report of a verification of a data folder.

use std::collections::BTreeMap;

use rookery_base::names::GroupId;

use crate::limits;

/// A failed check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// The location: a file, or a table with group and generation.
    pub place: String,
    /// The reason. Never includes record content.
    pub why: String,
}

/// The result of a verification.
#[derive(Debug, Clone, Default)]
pub struct Verification {
    /// Number of store files whose headers were checked.
    pub files: u64,
    /// Number of records that could be opened, by table and group.
    pub records: BTreeMap<(&'static str, GroupId), u64>,
    /// Number of failures.
    pub failures: u64,
    /// The first failures, at most [`limits::VERIFY_FAILURES_MAX`].
    pub listed: Vec<Failure>,
}

impl Verification {
    /// Adds a failure.
    pub fn fail(&mut self, place: impl Into<String>, why: impl Into<String>) {
        self.failures += 1;
        if self.listed.len() < limits::VERIFY_FAILURES_MAX {
            self.listed.push(Failure { place: place.into(), why: why.into() });
        }
    }
}
