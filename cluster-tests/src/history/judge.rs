//! Runs every checker over one history and returns the verdict.

use std::{
    fmt,
    time::{Duration, Instant},
};

use super::{
    batches,
    coverage::{Coverage, Gate},
    finals,
    operation::{Key, Operation},
    recorder::History,
    search,
    timeline::Timeline,
    witness, zone,
};

/// Maximum number of violations that one checker reports. The first ones are usually enough to find the cause.
pub(super) const VIOLATIONS_MAX: usize = 20;
/// Total time limit for all searches.
const SEARCH_LIMIT: Duration = Duration::from_secs(300);

/// A violation: responses that a linearizable store cannot produce.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// Name of the checker that found it.
    pub check: &'static str,
    /// ID of the document, if the violation is about a single one.
    pub document: String,
    /// Description of the violation.
    pub what: String,
    /// Operations that prove the violation.
    pub operations: Vec<Operation>,
}

impl Violation {
    /// Creates a violation for one document.
    #[must_use]
    pub fn at(
        check: &'static str,
        history: &History,
        key: Key,
        what: String,
        operations: Vec<Operation>,
    ) -> Self {
        let document = history.keys.get(key.0 as usize).map(|info| info.id.clone());
        Self { check, document: document.unwrap_or_default(), what, operations }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}: {}", self.check, self.document, self.what)?;
        for operation in &self.operations {
            write!(f, "\n    {operation}")?;
        }
        Ok(())
    }
}

/// The statistics of a check.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Report {
    /// Coverage of the run.
    pub coverage: Coverage,
    /// Number of documents that the zone check covered.
    pub zones: u64,
    /// Number of documents that the search covered.
    pub searched: u64,
    /// Total number of search steps across all documents.
    pub search_steps: u64,
    /// Duration of each checker.
    pub took: Vec<(&'static str, Duration)>,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { coverage, zones, searched, search_steps, took } = self;
        write!(
            f,
            "{coverage}\n{zones} documents checked by zones, {searched} by search ({search_steps} steps);"
        )?;
        for (check, time) in took {
            write!(f, " {check} {time:.1?}")?;
        }
        Ok(())
    }
}

/// The verdict on a run.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub enum Verdict {
    /// No violation was found, and the coverage is sufficient.
    Passed(Report),
    /// The run is inconclusive: its coverage is insufficient, or a search reached its limit.
    Rejected {
        /// Reasons why the run is inconclusive.
        reasons: Vec<String>,
        /// Coverage and checker statistics.
        report: Report,
    },
    /// A promise was broken.
    Violated {
        /// Violations, at most [`VIOLATIONS_MAX`] per checker.
        violations: Vec<Violation>,
        /// Coverage and checker statistics.
        report: Report,
    },
}

impl Verdict {
    /// Returns the statistics, whatever the verdict.
    #[must_use]
    pub fn report(&self) -> &Report {
        match self {
            Self::Passed(report)
            | Self::Rejected { report, .. }
            | Self::Violated { report, .. } => report,
        }
    }

    /// Returns the statistics of a run that passed.
    ///
    /// # Errors
    /// The run did not pass. The error contains the full verdict.
    pub fn passed(self) -> anyhow::Result<Report> {
        match self {
            Self::Passed(report) => Ok(report),
            Self::Rejected { .. } | Self::Violated { .. } => Err(anyhow::anyhow!("{self}")),
        }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Passed(report) => write!(f, "passed\n{report}"),
            Self::Rejected { reasons, report } => {
                write!(f, "rejected: {}\n{report}", reasons.join("; "))
            }
            Self::Violated { violations, report } => {
                writeln!(f, "{} violations", violations.len())?;
                for violation in violations {
                    writeln!(f, "{violation}")?;
                }
                write!(f, "{report}")
            }
        }
    }
}

/// Checks a history with every checker. Any violation makes the verdict [`Verdict::Violated`]. Without violations, a
/// run that does not meet `gate` is rejected.
pub fn judge(history: &History, gate: &Gate) -> Verdict {
    let mut report = Report { coverage: Coverage::of(history), ..Report::default() };
    let mut violations = Vec::new();
    let mut took = Vec::new();
    let mut timed = |check: &'static str, run: &mut dyn FnMut() -> Vec<Violation>| {
        let began = Instant::now();
        violations.extend(run());
        took.push((check, began.elapsed()));
    };
    let mut timeline = Timeline::default();
    timed("order", &mut || {
        let (made, found) = Timeline::new(history);
        timeline = made;
        found
    });
    timed(witness::NAME, &mut || witness::check(history, &timeline));
    timed(batches::NAME, &mut || batches::check(history, &timeline));
    timed(finals::NAME, &mut || finals::check(history, &timeline));
    timed(zone::NAME, &mut || {
        let (zones, found) = zone::check(history, &timeline);
        report.zones = zones;
        found
    });
    let mut searched = search::Summary::default();
    timed(search::NAME, &mut || {
        searched = search::check(history, &timeline, Instant::now() + SEARCH_LIMIT);
        std::mem::take(&mut searched.violations)
    });
    (report.searched, report.search_steps, report.took) = (searched.keys, searched.steps, took);
    if !violations.is_empty() {
        return Verdict::Violated { violations, report };
    }
    let mut reasons = gate.lacks(history, &report.coverage);
    reasons.extend(searched.gave_up);
    if reasons.is_empty() { Verdict::Passed(report) } else { Verdict::Rejected { reasons, report } }
}
