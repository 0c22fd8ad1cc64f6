//! The verdict on all authorization decisions of a run.

use std::{collections::BTreeMap, fmt, time::Duration};

use super::{CertificateHistory, RightsChange, requester::DecidedRequest, requester::Way, ways};
use crate::{
    authorization_history::{self, GRANT_LAG, Moment, NEAR, Request, Version},
    history::{self, Mode},
};

/// Maximum time between an acknowledgement and the start of a request for that request to count towards
/// [`Report::denied`] and [`Report::allowed`].
const FAR: Duration = Duration::from_secs(1);
/// Maximum number of violations in the report.
const VIOLATIONS_MAX: usize = 20;

/// All permission changes by administrators, and all decisions on the certificate holders' requests.
#[derive(Debug)]
pub struct Decisions {
    pub(super) histories: Vec<CertificateHistory>,
    /// Nodes that hold the database. They authorize reads without forwarding them.
    pub(super) holders: Vec<usize>,
    pub(super) nodes: usize,
}

/// The minimum coverage required for a conclusive run.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Gate {
    /// Minimum number of acknowledged changes that revoked a permission.
    pub revocations_min: u64,
    /// Minimum number of requests on each node that started within 100 ms before or after a revocation was
    /// acknowledged.
    pub near_min_by_node: u64,
}

/// The range of times from an acknowledgement to the start of a request, in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Span {
    /// Minimum. Negative if the request started before the acknowledgement.
    pub min_ms: f64,
    /// Maximum.
    pub max_ms: f64,
}

/// The coverage and statistics of a run.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Report {
    /// Number of certificates that the workload managed.
    pub certificates: u64,
    /// Acknowledged changes.
    pub changes: u64,
    /// Acknowledged changes that revoked a permission.
    pub revocations: u64,
    /// Number of requests that were allowed or denied.
    pub requests: u64,
    /// Writes without a response that were applied.
    pub visible_writes: u64,
    /// Requests that started within 100 ms of the acknowledgement of a revocation, by mode and node.
    pub near: BTreeMap<(String, usize), u64>,
    /// Start times of denied requests, measured from when the corresponding revocation was acknowledged.
    pub denied: Option<Span>,
    /// Start times of allowed requests, relative to the acknowledgement of the next revocation. Always negative.
    pub allowed: Option<Span>,
}

/// The verdict on a run.
#[derive(Debug, Clone, PartialEq)]
#[must_use]
pub enum Verdict {
    /// The permission changes explain every decision, and the coverage is sufficient.
    Passed(Report),
    /// The run is inconclusive: there is no violation, but the coverage is insufficient.
    Rejected {
        /// Reasons why the run is inconclusive.
        reasons: Vec<String>,
        /// Coverage and statistics.
        report: Report,
    },
    /// The permission changes do not explain one or more decisions.
    Violated {
        /// The unexplained decisions, at most [`VIOLATIONS_MAX`]. Allowed requests come first.
        violations: Vec<UnexplainedDecision>,
        /// Reasons why the coverage is insufficient, if any.
        reasons: Vec<String>,
        /// Coverage and statistics.
        report: Report,
    },
}

/// A decision that the permission changes do not explain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnexplainedDecision {
    /// True if the request was wrongly allowed, which breaks a promise. False if it was denied because a grant took
    /// effect late.
    pub allowed: bool,
    /// Description of the decision.
    pub what: String,
}

impl fmt::Display for UnexplainedDecision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.what)
    }
}

impl Verdict {
    /// Returns the report of a run that passed.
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

impl Decisions {
    /// Checks every decision. `modes` are the phases of the run. The coverage is counted for each of them.
    pub fn judge(&self, modes: &[Mode], gate: &Gate) -> Verdict {
        let mut report = Report::default();
        let mut violations = Vec::new();
        for history in &self.histories {
            report.certificates += 1;
            self.cover(history, modes, &mut report);
            for way in ways() {
                let found = self.check(history, way, true);
                // A check reports only the first violation. If that is a denial caused by a late grant, also look for
                // requests that were allowed after a revocation, which is more serious.
                let is_denial = found.as_ref().is_some_and(|what| !what.request.allowed);
                let hidden = is_denial.then(|| self.check(history, way, false)).flatten();
                let found = found.into_iter().chain(hidden);
                violations.extend(found.map(|what| UnexplainedDecision {
                    allowed: what.request.allowed,
                    what: format!("{}, {way:?}: {what}", history.name),
                }));
            }
        }
        let reasons = self.lacks(gate, &report);
        if !violations.is_empty() {
            // If there are too many violations, keep requests that were allowed after a revocation rather than late
            // grants.
            violations.sort_by_key(|it| !it.allowed);
            violations.truncate(VIOLATIONS_MAX);
            return Verdict::Violated { violations, reasons, report };
        }
        if reasons.is_empty() {
            Verdict::Passed(report)
        } else {
            Verdict::Rejected { reasons, report }
        }
    }

    /// Checks the decisions for one request type. If `denials` is false, checks only allowed requests.
    fn check(
        &self,
        history: &CertificateHistory,
        way: Way,
        denials: bool,
    ) -> Option<authorization_history::Violation> {
        let versions = versions(&history.changes, way);
        let (ordered, apart): (Vec<_>, Vec<_>) = history
            .requests
            .iter()
            .filter(|requested| requested.way == way && (denials || requested.allowed))
            .partition(|requested| {
                // Some requests are authorized a second time: writes by the leader, and forwarded requests by the node
                // they are forwarded to. A replica that is behind forwards linearizable reads.
                let is_local_read = way == Way::StaleRead && self.holders.contains(&requested.node);
                (is_local_read || way == Way::Stream)
                    && history.changes.iter().all(|c| c.rights.database)
            });
        let ordered: Vec<_> = ordered.into_iter().map(request).collect();
        let apart: Vec<_> = apart.into_iter().map(request).collect();
        authorization_history::check(&versions, &ordered)
            .err()
            .or_else(|| authorization_history::check_apart(&versions, &apart).err())
    }

    fn cover(&self, history: &CertificateHistory, modes: &[Mode], report: &mut Report) {
        let acknowledged = history.changes.iter().skip(1).filter(|c| c.acknowledged.is_some());
        report.changes += acknowledged.count() as u64;
        for pair in history.changes.windows(2) {
            let is_less = pair[1].rights.is_less_than(pair[0].rights);
            report.revocations += u64::from(is_less && pair[1].acknowledged.is_some());
        }
        report.requests += history.requests.len() as u64;
        for request in &history.requests {
            report.visible_writes += u64::from(request.end == Moment::MAX);
        }
        for way in ways() {
            let revocations = revocations(&history.changes, way);
            for request in history.requests.iter().filter(|request| request.way == way) {
                near(request, &revocations, modes, report);
            }
        }
    }

    fn lacks(&self, gate: &Gate, report: &Report) -> Vec<String> {
        let mut lacks = Vec::new();
        if report.revocations < gate.revocations_min {
            let Gate { revocations_min, .. } = gate;
            lacks.push(format!(
                "{} revocations, expected at least {revocations_min}",
                report.revocations
            ));
        }
        for node in 0..self.nodes {
            let rows = report.near.iter().filter(|((_, of), _)| *of == node);
            let near: u64 = rows.map(|(_, count)| count).sum();
            if near < gate.near_min_by_node {
                let least = gate.near_min_by_node;
                lacks.push(format!(
                    "{near} requests near a revocation on n{}, expected at least {least}",
                    node + 1
                ));
            }
        }
        lacks
    }
}

fn request(request: &DecidedRequest) -> Request {
    let DecidedRequest { node, start, end, allowed, .. } = *request;
    Request { node, start, end, allowed }
}

fn versions(changes: &[RightsChange], way: Way) -> Vec<Version> {
    let version = |changed: &RightsChange| {
        let allows = changed.rights.allow(way);
        let lag = if allows { GRANT_LAG } else { Duration::ZERO };
        let acknowledged = changed.acknowledged.map(|moment| moment + lag);
        Version { invoked: changed.invoked, acknowledged, allows }
    };
    changes.iter().map(version).collect()
}

/// The revocation of a permission for one request type. `from` is the acknowledgement of the previous change, and `to`
/// the invocation of the next one.
struct Revocation {
    from: Moment,
    invoked: Moment,
    acknowledged: Moment,
    to: Moment,
}

fn revocations(changes: &[RightsChange], way: Way) -> Vec<Revocation> {
    let mut all = Vec::new();
    for (at, pair) in changes.windows(2).enumerate() {
        let is_less = pair[0].rights.allow(way) && !pair[1].rights.allow(way);
        let (Some(from), Some(acknowledged)) = (pair[0].acknowledged, pair[1].acknowledged) else {
            continue;
        };
        let to = changes.get(at + 2).map_or(Moment::MAX, |next| next.invoked);
        let invoked = pair[1].invoked;
        all.extend(is_less.then_some(Revocation { from, invoked, acknowledged, to }));
    }
    all
}

/// Adds a request to the statistics of the closest revocation.
fn near(request: &DecidedRequest, revocations: &[Revocation], modes: &[Mode], report: &mut Report) {
    let next = revocations.partition_point(|revocation| revocation.from < request.start);
    let Some(revocation) = next.checked_sub(1).map(|at| &revocations[at]) else { return };
    let after = request.start.as_secs_f64() - revocation.acknowledged.as_secs_f64();
    if request.start >= revocation.to || after.abs() > FAR.as_secs_f64() {
        return;
    }
    if after.abs() <= NEAR.as_secs_f64() {
        let mode = mode_at(modes, request.start).to_owned();
        *report.near.entry((mode, request.node)).or_default() += 1;
    }
    // Ignore decisions that may reflect an earlier or later permission change instead of this revocation.
    if request.end > revocation.to || !request.allowed && request.end < revocation.invoked {
        return;
    }
    let span = if request.allowed { &mut report.allowed } else { &mut report.denied };
    let ms = after * 1_000.0;
    let known = span.get_or_insert(Span { min_ms: ms, max_ms: ms });
    (known.min_ms, known.max_ms) = (known.min_ms.min(ms), known.max_ms.max(ms));
}

fn mode_at(modes: &[Mode], at: Moment) -> &str {
    let at = history::Moment::after(at);
    let next = modes.partition_point(|mode| mode.from <= at);
    next.checked_sub(1).map_or("healthy", |last| &modes[last].name)
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { certificates, changes, revocations, requests, visible_writes, .. } = self;
        writeln!(
            f,
            "{certificates} certificates, {changes} changes, {revocations} of them revocations; {requests} requests \
             checked, {visible_writes} unacknowledged writes that became visible"
        )?;
        for (name, span) in [("denied", self.denied), ("allowed", self.allowed)] {
            if let Some(Span { min_ms, max_ms }) = span {
                writeln!(
                    f,
                    "{name}: started {min_ms:.2} to {max_ms:.2} ms after an acknowledgement"
                )?;
            }
        }
        write!(f, "requests within 100 ms of a revocation:")?;
        for ((mode, node), count) in &self.near {
            write!(f, " {mode}/n{}: {count}", node + 1)?;
        }
        Ok(())
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Passed(report) => write!(f, "passed\n{report}"),
            Self::Rejected { reasons, report } => {
                write!(f, "rejected: {}\n{report}", reasons.join("; "))
            }
            Self::Violated { violations, report, .. } => {
                writeln!(f, "{} violations", violations.len())?;
                violations.iter().try_for_each(|it| writeln!(f, "{it}"))?;
                write!(f, "{report}")
            }
        }
    }
}
