//! The report of a run: results by kind of fault, coverage, and exit code.

use std::{collections::BTreeMap, fmt::Write as _, time::Duration};

use comfy_table::{CellAlignment, Table, presets};

use super::{contract::Violation, fault::Kind};

/// Faults that these tests cannot inject on any machine, with the reason.
const NEVER_RUN: [(&str, &str); 6] = [
    ("out of memory (F3)", "a memory limit needs its own cgroup, which a container cannot create"),
    ("CPU starvation (F5)", "the nodes share their CPUs with the test clients"),
    ("packet reordering (F29)", "neither a TCP proxy nor the packet filter can reorder packets"),
    ("DNS changes (F32)", "the test nodes connect by IP address"),
    (
        "a wall clock more than 24 h ahead (F33)",
        "on a majority of nodes, it would permanently expire all test certificates",
    ),
    ("system suspend (F34)", "the boot clock cannot be advanced for a single process"),
];

/// The result of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// No promise was broken, and coverage is sufficient.
    Passed,
    /// A promise was broken.
    Violated,
    /// Inconclusive: coverage is too low, or the harness failed.
    Rejected,
}

impl End {
    /// Returns the exit code of the runner.
    #[must_use]
    pub fn code(self) -> u8 {
        match self {
            Self::Passed => 0,
            Self::Violated => 1,
            Self::Rejected => 2,
        }
    }
}

/// The results of one kind of fault.
#[derive(Debug, Clone, Default)]
pub struct Row {
    /// Number of injections.
    pub injected: usize,
    /// Number of document operations with a known outcome, from the start of the fault until all nodes were ready.
    pub operations: u64,
    /// Number of permission changes that were acknowledged between the start of the fault and full recovery. About half
    /// of them revoke a permission.
    pub changes: u64,
    /// Number of refusals by isolated nodes.
    pub refusals: usize,
    /// Number of violations in steps with this fault.
    pub violations: usize,
    /// Times from the end of the fault until all nodes were ready.
    pub recoveries: Vec<Duration>,
    /// Longest time without an acknowledged write while a majority was healthy, for each injection.
    pub gaps: Vec<Duration>,
}

/// The total coverage of a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Totals {
    /// Document operations with a known outcome.
    pub documents: u64,
    /// Authorization decisions on requests made with certificates whose permissions change.
    pub decisions: u64,
    /// Acknowledged changes that revoked a permission.
    pub revocations: u64,
    /// Number of periods in which a majority stayed healthy long enough to check write availability (L1).
    pub majorities: u64,
    /// Refusals by isolated nodes (L3).
    pub refusals: u64,
    /// Comparisons of two nodes' state hashes at the same index (S5).
    pub states: u64,
}

impl Totals {
    fn named(&self) -> [(&'static str, u64); 6] {
        [
            ("document operations", self.documents),
            ("decisions", self.decisions),
            ("revocations", self.revocations),
            ("checked periods with a healthy majority", self.majorities),
            ("refusals by isolated nodes", self.refusals),
            ("state comparisons", self.states),
        ]
    }
}

/// The minimum coverage of a run.
#[derive(Debug, Clone, Copy)]
pub struct Gate {
    /// Minimum totals.
    pub totals: Totals,
    /// Minimum number of document operations for each kind of fault, over all its injections.
    pub operations_each: u64,
    /// Minimum number of permission changes for each kind of fault, over all its injections (S3).
    pub changes_each: u64,
}

/// The report of a run.
#[derive(Debug, Default)]
pub struct Report {
    /// Random seed for the fault schedule.
    pub seed: u64,
    /// Duration of the fault injection.
    pub took: Duration,
    /// Results by kind. Kinds that this machine cannot inject are in `not_run`.
    pub rows: BTreeMap<Kind, Row>,
    /// Kinds that this machine cannot inject, with the reason.
    pub not_run: Vec<(Kind, String)>,
    /// Broken promises.
    pub violations: Vec<Violation>,
    /// Reasons why the coverage is insufficient, if any.
    pub rejected: Vec<String>,
    /// Total coverage.
    pub totals: Totals,
    /// More statistics, one line each.
    pub coverage: Vec<String>,
}

impl Report {
    /// Adds a reason to `rejected` for each requirement of `gate` that this run does not meet.
    pub fn hold_to(&mut self, gate: Gate) {
        let mut lacks = Vec::new();
        let mut hold = |what: &str, seen: u64, least: u64| {
            if seen < least {
                lacks.push(format!("{seen} {what}, expected at least {least}"));
            }
        };
        for ((what, seen), (_, least)) in self.totals.named().into_iter().zip(gate.totals.named()) {
            hold(what, seen, least);
        }
        for (kind, row) in &self.rows {
            let name = kind.name();
            hold(&format!("injections of {name}"), row.injected as u64, 1);
            if row.injected > 0 {
                let operations = format!("document operations during {name}");
                hold(&operations, row.operations, gate.operations_each);
                hold(&format!("permission changes during {name}"), row.changes, gate.changes_each);
            }
        }
        self.rejected.extend(lacks);
    }

    /// Returns the overall result.
    #[must_use]
    pub fn end(&self) -> End {
        if !self.violations.is_empty() {
            End::Violated
        } else if !self.rejected.is_empty() {
            End::Rejected
        } else {
            End::Passed
        }
    }

    /// Returns the report as text.
    #[must_use]
    pub fn text(&self) -> String {
        let mut text = format!("CHAOS_SEED={} over {:.0} s\n", self.seed, self.took.as_secs_f64());
        let mut line = |line: &str| {
            text.push_str(line);
            text.push('\n');
        };
        line(&self.table());
        for (kind, why) in &self.not_run {
            line(&format!("NOT RUN: {}: {why}", kind.name()));
        }
        for (fault, why) in NEVER_RUN {
            line(&format!("NOT RUN: {fault}: {why}"));
        }
        if !self.not_run.is_empty() {
            line(&format!("{} of {} kinds not run", self.not_run.len(), Kind::ALL.len()));
        }
        self.coverage.iter().for_each(|covered| line(covered));
        let totals = self.totals.named().map(|(what, seen)| format!("{seen} {what}"));
        line(&totals.join(", "));
        for violation in self.violations.iter().take(50) {
            line(&format!("VIOLATION {violation}"));
        }
        for lack in &self.rejected {
            line(&format!("INSUFFICIENT COVERAGE: {lack}"));
        }
        let verdict = match self.end() {
            End::Passed => "PASSED: 0 violations".to_owned(),
            End::Violated => format!("VIOLATED: {} violations", self.violations.len()),
            End::Rejected => "REJECTED: the run is inconclusive".to_owned(),
        };
        line(&verdict);
        text
    }

    fn table(&self) -> String {
        let mut table = Table::new();
        table.load_preset(presets::NOTHING);
        table.set_header([
            "fault",
            "injections",
            "operations",
            "permission changes",
            "refusals",
            "violations",
            "recovery: min",
            "median",
            "max",
            "write gap: max",
        ]);
        for column in table.column_iter_mut().skip(1) {
            column.set_cell_alignment(CellAlignment::Right);
        }
        for (kind, row) in &self.rows {
            let ready = spread(&row.recoveries);
            let mut cells = vec![
                kind.name(),
                row.injected.to_string(),
                row.operations.to_string(),
                row.changes.to_string(),
                row.refusals.to_string(),
                row.violations.to_string(),
            ];
            cells.extend(ready.map(seconds));
            cells.push(seconds(row.gaps.iter().max().copied()));
            table.add_row(cells);
        }
        let all: Vec<Duration> =
            self.rows.values().flat_map(|row| row.recoveries.iter().copied()).collect();
        let mut text = table.to_string();
        let [least, median, most] = spread(&all).map(seconds);
        let _ = write!(text, "\nrecovery time: min {least}, median {median}, max {most}");
        text
    }
}

fn seconds(time: Option<Duration>) -> String {
    time.map_or_else(|| "-".to_owned(), |time| format!("{:.2} s", time.as_secs_f64()))
}

/// Returns the minimum, median and maximum.
fn spread(times: &[Duration]) -> [Option<Duration>; 3] {
    let mut times = times.to_vec();
    times.sort_unstable();
    [times.first().copied(), times.get(times.len() / 2).copied(), times.last().copied()]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a report and a set of coverage thresholds that the report only just meets.
    fn enough() -> (Report, Gate) {
        let totals = Totals {
            documents: 100,
            decisions: 90,
            revocations: 10,
            majorities: 1,
            refusals: 1,
            states: 1,
        };
        let row = Row { injected: 1, operations: 5, changes: 1, ..Row::default() };
        let report = Report { rows: [(Kind::KillAll, row)].into(), totals, ..Report::default() };
        (report, Gate { totals, operations_each: 5, changes_each: 1 })
    }

    fn check(change: fn(&mut Report), end: End, lacks: &[&str]) {
        let (mut report, gate) = enough();
        change(&mut report);
        report.hold_to(gate);
        assert_eq!(report.rejected, lacks);
        assert_eq!(report.end(), end);
    }

    #[test]
    fn run_passes_only_with_enough_coverage_and_no_violations() {
        use End::{Passed, Rejected, Violated};
        check(|_| {}, Passed, &[]);
        let lacks = ["99 document operations, expected at least 100"];
        check(|report| report.totals.documents = 99, Rejected, &lacks);
        check(
            |report| report.totals.decisions = 0,
            Rejected,
            &["0 decisions, expected at least 90"],
        );
        check(
            |report| report.totals.revocations = 9,
            Rejected,
            &["9 revocations, expected at least 10"],
        );
        let lacks = ["0 refusals by isolated nodes, expected at least 1"];
        check(|report| report.totals.refusals = 0, Rejected, &lacks);
        let lacks = ["4 document operations during kill-all, expected at least 5"];
        check(|report| of_all(report).operations = 4, Rejected, &lacks);
        let lacks = ["0 permission changes during kill-all, expected at least 1"];
        check(|report| of_all(report).changes = 0, Rejected, &lacks);
        let lacks = ["0 injections of kill-all, expected at least 1"];
        check(|report| *of_all(report) = Row::default(), Rejected, &lacks);
        // A violation counts even if the coverage is insufficient.
        let broken = |report: &mut Report| {
            let (step, what) = (String::new(), String::new());
            report.violations.push(Violation { promise: "L1", step, at: Duration::ZERO, what });
            report.totals.revocations = 0;
        };
        check(broken, Violated, &["0 revocations, expected at least 10"]);
    }

    fn of_all(report: &mut Report) -> &mut Row {
        report.rows.entry(Kind::KillAll).or_default()
    }
}
