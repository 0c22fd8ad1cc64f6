//! The workloads and their checkers: documents (S1, S2, S4), authorization decisions (S3), the change feed and backups.

use std::sync::Arc;

use anyhow::{Context as _, Result};

use super::{
    arena::{Arena, DATABASE, MEMBERS},
    backups::{Backups, Unfinished},
    report::Totals,
};
use crate::{
    history::{self, Gate, Recorder, judge},
    workloads::{
        Load, Nodes, Plan,
        authorization::{self, Administrators, Door},
        features, settle,
    },
};

/// Number of document clients.
const CLIENTS: usize = 32;
/// Number of certificates whose permissions change, each with its own administrator.
const CERTIFICATES: usize = 16;
/// Minimum number of requests per node that must start at about the time a revocation is acknowledged. A shard of
/// the short run must reach it too.
const NEAR_MIN: u64 = 10;

/// The rates of the clients.
#[derive(Debug, Clone, Copy)]
pub struct Pace {
    /// Document operations per second across all clients.
    pub operations: f64,
    /// Steps of the document feature workload per second. The rate is low to avoid slowing down other clients.
    pub features: f64,
    /// Permission changes per second. About half of them revoke a permission. Many complete only after a fault has
    /// ended.
    pub changes: f64,
    /// Multiplier for the pauses of canaries and probes.
    pub watch_slowdown: u32,
}

impl Pace {
    /// The rates of a long run. Two cores sustain them during faults, so queueing does not inflate the recovery times.
    pub const FULL: Self =
        Self { operations: 260.0, features: 6.0, changes: 10.0, watch_slowdown: 1 };
    /// The rates of a short run. Two cores sustain three such runs at the same time.
    pub const BRIEF: Self =
        Self { operations: 80.0, features: 4.0, changes: 4.0, watch_slowdown: 3 };
}

/// Progress so far.
#[derive(Debug, Clone, Copy, Default)]
pub struct Counts {
    /// Document operations with a known outcome.
    pub operations: u64,
    /// Acknowledged permission changes.
    pub changes: u64,
}

/// The running workloads.
pub struct Work {
    recorder: Arc<Recorder>,
    nodes: Arc<Nodes>,
    load: Load,
    features: features::Load,
    administrators: Administrators,
    backups: Option<Backups>,
    /// Number of writes with an unknown outcome that were resolved between faults.
    resolved: usize,
}

/// The result of the checkers.
#[derive(Debug, Default)]
pub struct Verdict {
    /// The broken promises, each with a description.
    pub violations: Vec<(&'static str, String)>,
    /// Reasons why the run is inconclusive, if any.
    pub rejected: Vec<String>,
    /// Coverage statistics for the report, one line each.
    pub coverage: Vec<String>,
    /// Total coverage.
    pub totals: Totals,
}

impl Work {
    /// Starts the workloads. If the run changes clocks (`clocks_jump`), they use no certificates that expire,
    /// because expiry depends on the wall clock. Without `backups`, no backups are taken.
    ///
    /// # Errors
    /// The cluster refuses the workloads' setup requests.
    pub async fn start(
        arena: &Arena,
        seed: u64,
        pace: Pace,
        clocks_jump: bool,
        backups: Option<Unfinished>,
    ) -> Result<Self> {
        let backups = match backups {
            Some(unfinished) => {
                Some(Backups::start(arena, unfinished).await.context("the backups")?)
            }
            None => None,
        };
        let recorder = Arc::new(Recorder::default());
        let nodes = Arc::new(Nodes::new(arena.admins()?));
        let doors = arena.cluster.nodes[..MEMBERS].iter().map(Door::of).collect();
        let plan = authorization::Plan {
            certificates: CERTIFICATES,
            changes_per_second: Some(pace.changes),
            expiry: !clocks_jump,
            ..authorization::Plan::default()
        };
        let administrators =
            Administrators::start(&nodes, doors, recorder.began(), plan, seed).await;
        let administrators = administrators.context("the administrators")?;
        let plan = Plan {
            database: DATABASE.to_owned(),
            clients: CLIENTS,
            operations_per_second: Some(pace.operations),
            ..Plan::default()
        };
        let load = Load::start(&nodes, &recorder, plan, seed);
        let features = features::Load::start(&nodes, DATABASE, Some(pace.features), seed);
        Ok(Self { recorder, nodes, load, features, administrators, backups, resolved: 0 })
    }

    /// Returns the progress so far.
    #[must_use]
    pub fn counts(&self) -> Counts {
        Counts { operations: self.recorder.known(), changes: self.administrators.changes() }
    }

    /// Starts a new phase of the run, typically named after a fault. Coverage is counted per phase.
    pub fn mode(&self, name: &str) {
        self.recorder.mode(name);
    }

    /// Retries the writes with an unknown outcome. Call it while the cluster is healthy.
    pub async fn resolve_unknown(&mut self) {
        self.resolved += self.load.resolve_unknown().await;
    }

    /// Stops the workloads, reads all documents on every node, and checks the history.
    ///
    /// # Errors
    /// The final reads fail.
    pub async fn finish(self, arena: &Arena) -> Result<Verdict> {
        let Self { recorder, nodes, load, features, administrators, backups, mut resolved } = self;
        let decisions = administrators.finish().await.context("the administrators")?;
        let answers = load.finish().await.context("the document clients")?;
        let mut verdict = Verdict::default();
        match features.finish().await {
            Ok(report) => verdict.coverage.push(format!("features: {report}")),
            Err(error) => verdict.violations.push(("features", format!("{error:#}"))),
        }
        if let Some(backups) = backups {
            let (coverage, violations) = backups.finish().await.context("the backups")?;
            verdict.coverage.push(coverage);
            verdict.violations.extend(violations.into_iter().map(|what| ("backups", what)));
        }
        resolved += settle(&nodes, &arena.admins()?, &recorder, &answers).await?;
        let history = recorder.finish();
        let gate = authorization::Gate { revocations_min: 1, near_min_by_node: NEAR_MIN };
        verdict.add_decisions(decisions.judge(&history.modes, &gate));
        let gate = Gate { final_nodes: MEMBERS, known_min_by_mode: 0, ..Gate::default() };
        verdict.add_documents(judge(&history, &gate));
        verdict.coverage.push(format!("{resolved} unknown writes were resolved by a retry"));
        Ok(verdict)
    }
}

impl Verdict {
    fn add_decisions(&mut self, judged: authorization::Verdict) {
        let report = match judged {
            authorization::Verdict::Passed(report) => report,
            authorization::Verdict::Rejected { reasons, report } => {
                self.rejected.extend(reasons);
                report
            }
            authorization::Verdict::Violated { violations, reasons, report } => {
                self.rejected.extend(reasons);
                // Promise S3 only forbids allowing a request after a revocation. On a busy machine a node may apply a
                // grant late, but that never allows an unauthorized request. Late grants are reported, but are not
                // violations.
                let (broken, late): (Vec<_>, Vec<_>) =
                    violations.into_iter().partition(|it| it.allowed);
                self.coverage.extend(late.into_iter().map(|it| format!("late grant: {it}")));
                self.violations.extend(broken.into_iter().map(|it| ("S3", it.what)));
                report
            }
        };
        self.totals.decisions = report.requests;
        self.totals.revocations = report.revocations;
        self.coverage.push(format!("S3: {report}"));
    }

    fn add_documents(&mut self, judged: history::Verdict) {
        self.totals.documents = judged.report().coverage.all.known();
        self.coverage.push(format!("{}", judged.report()));
        match judged {
            history::Verdict::Passed(_) => {}
            history::Verdict::Rejected { reasons, .. } => self.rejected.extend(reasons),
            history::Verdict::Violated { violations, .. } => {
                let reported =
                    violations.iter().map(|violation| ("S1/S2/S4", violation.to_string()));
                self.violations.extend(reported);
            }
        }
    }
}
