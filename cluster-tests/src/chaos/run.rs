//! Runs a chaos test: starts the cluster and its clients, performs the steps of the schedule, and returns the report.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use rand::{SeedableRng as _, rngs::StdRng};

use super::{
    arena::{Arena, MEMBERS},
    backups::Unfinished,
    contract::{self, Violation},
    effects::is_every_kind,
    fault::{Kind, actions},
    health::{Health, Interval},
    report::{Gate, Report, Totals},
    schedule::{Schedule, Step},
    watch::{Watch, all_ready, replicas},
    work::{Pace, Work},
};
use crate::{cluster::HEAL_LIMIT, wait::eventually};

/// Time without faults in which a replica must catch up. The largest snapshots of a 15-minute run take about 15 s.
const CATCH_UP_LIMIT: Duration = Duration::from_secs(60);

/// Faults cause warnings, so warnings are only counted in the report. Errors and panics are violations.
const EXPECTED_IN_LOGS: &str = " WARN ";
/// Minimum coverage of a full run, per minute. Over 15 minutes, this adds up to 200,000 document operations, 200,000
/// authorization decisions, and 2,000 revocations.
const FULL: Rates = Rates { documents: 13_334, decisions: 13_334, revocations: 134 };
/// Minimum coverage of a short or partial run, per minute. It is lower because such runs may share the machine with
/// other tests, or inject only faults that leave little time for successful operations.
const BRIEF: Rates = Rates { documents: 500, decisions: 500, revocations: 12 };

/// Minimum coverage per minute.
struct Rates {
    documents: u64,
    decisions: u64,
    revocations: u64,
}

/// The length of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Length {
    /// Injects each kind of fault once, for its minimum duration.
    Once,
    /// Injects faults until this much time has passed.
    For(Duration),
}

/// The parameters of a run.
#[derive(Debug, Clone)]
pub struct Plan {
    /// Random seed for the fault schedule.
    pub seed: u64,
    /// Length of the run.
    pub length: Length,
    /// Kinds of fault to inject.
    pub kinds: Vec<Kind>,
    /// Whether backups are taken and restored during the faults.
    pub has_backups: bool,
    /// Multiplier for the time limits on write outages (L1) and recovery (L2). With 1, the promised limits apply. On
    /// shared machines, use a higher value and rely on the measured times in the report instead.
    pub patience: u32,
    /// Callback for progress messages, at the start and end of each step.
    pub tell: fn(&str),
}

impl Plan {
    /// Returns whether every kind of fault is injected for a realistic time. Only such runs are required to cover every
    /// check. With minimum durations, no node is isolated long enough to check its refusals, and no follower is
    /// disconnected long enough to need a snapshot.
    fn is_full(&self) -> bool {
        match self.length {
            Length::Once => false,
            Length::For(_) => is_every_kind(&self.kinds),
        }
    }
}

/// Performs a complete run and returns its report.
///
/// # Errors
/// The test harness fails, so there is no result.
pub async fn run(plan: &Plan) -> Result<Report> {
    // Short runs share the machine with other tests, where moves could prolong a recovery beyond its limit.
    let arena = match plan.length {
        Length::Once => Arena::start().await,
        Length::For(_) => Arena::start_balancing().await,
    };
    let mut arena = arena.context("starting the cluster")?;
    arena.cluster.expect_in_logs(EXPECTED_IN_LOGS);
    let (kinds, not_run) = possible(plan, &arena);
    let (pace, unfinished) = match plan.length {
        Length::Once => (Pace::BRIEF, Unfinished::Cancel),
        Length::For(_) => (Pace::FULL, Unfinished::Await),
    };
    let watch = Watch::start(&arena, pace.watch_slowdown).await?;
    let clocks_jump = kinds.iter().any(|kind| kind.sets_clocks());
    let backups = plan.has_backups.then_some(unfinished);
    let work = Work::start(&arena, plan.seed, pace, clocks_jump, backups).await?;
    let mut run = Run {
        plan,
        began: Instant::now(),
        health: Health::of(&(0..MEMBERS).collect::<Vec<_>>()),
        since: Instant::now(),
        intervals: Vec::new(),
        report: Report { seed: plan.seed, not_run, ..Report::default() },
        lost: false,
        laggards: 0,
        has_laggard: false,
        arena,
        work,
    };
    run.report.rows = kinds.iter().map(|kind| (*kind, Default::default())).collect();
    // A short run selects from the schedule of all kinds. A seed then produces the same fault in every selection.
    let (schedule, steps) = match plan.length {
        Length::Once => (Schedule::new(plan.seed, &Kind::ALL, true), Kind::ALL.len()),
        Length::For(_) => (Schedule::new(plan.seed, &kinds, false), usize::MAX),
    };
    let is_selected = |step: &Step| step.faults.iter().all(|fault| kinds.contains(&fault.kind));
    for step in schedule.take(steps).filter(is_selected) {
        let over = matches!(plan.length, Length::For(limit) if run.began.elapsed() >= limit);
        // If a node does not recover, all further steps would fail for the same reason.
        if over || run.lost {
            break;
        }
        run.step(&step).await.with_context(|| format!("step {}", step.name()))?;
    }
    run.finish(watch).await
}

/// Returns the kinds that this machine can inject, and those that it cannot, with the reason.
fn possible(plan: &Plan, arena: &Arena) -> (Vec<Kind>, Vec<(Kind, String)>) {
    let loss = arena.network().loses_by_chance().err().map(|why| format!("{why:#}"));
    let why_not = |kind: &Kind| {
        if *kind == Kind::Loss {
            loss.clone()
        } else if kind.sets_clocks() {
            arena.no_clocks.clone()
        } else {
            None
        }
    };
    let mut kinds = Vec::new();
    let mut not_run = Vec::new();
    for kind in &plan.kinds {
        match why_not(kind) {
            None => kinds.push(*kind),
            Some(why) => not_run.push((*kind, why)),
        }
    }
    (kinds, not_run)
}

struct Run<'a> {
    plan: &'a Plan,
    began: Instant,
    health: Health,
    /// Start of the current interval, in which the state of the cluster does not change.
    since: Instant,
    intervals: Vec<Interval>,
    report: Report,
    /// Whether any node failed to recover from a fault.
    lost: bool,
    /// How often a node was still catching up at the end of a step.
    laggards: usize,
    /// Whether a node was still catching up when the current step began.
    has_laggard: bool,
    work: Work,
    // This field must be the last one, because fields are dropped in order: the cluster must outlive its clients.
    arena: Arena,
}

impl Run<'_> {
    /// Injects the faults of a step, heals them, waits until all nodes are ready, and then pauses.
    async fn step(&mut self, step: &Step) -> Result<()> {
        let name = step.name();
        let (began, before) = (Instant::now(), self.work.counts());
        self.work.mode(&name);
        self.inject(step, &name).await?;
        self.close_interval(&name);
        self.health.healing();
        self.arena.heal().await?;
        let healed = Instant::now();
        let ready = all_ready(&self.arena, healed).await?;
        self.close_interval(&name);
        self.note_deaths(&name);
        if let Some(took) = ready.after {
            self.note_recovery(step, took);
        }
        self.lost = ready.after.is_none();
        if ready.after.is_none_or(|took| took > HEAL_LIMIT * self.plan.patience) {
            let what = format!(
                "all nodes were ready after {:?}:\n{}",
                ready.after,
                ready.notes.join("\n")
            );
            self.violated("L2", &name, what);
        }
        self.arena.remove_spare().await?;
        self.arena.restore_replicas().await?;
        self.close_interval(&name);
        self.health.healed();
        self.work.mode("healthy");
        let after = self.work.counts();
        for fault in &step.faults {
            let row = self.report.rows.entry(fault.kind).or_default();
            row.injected += 1;
            row.operations += after.operations - before.operations;
            row.changes += after.changes - before.changes;
        }
        (self.plan.tell)(&format!(
            "{:7.1} s  {name}: {:.1} s, {} document operations, {} permission changes",
            (began - self.began).as_secs_f64(),
            began.elapsed().as_secs_f64(),
            after.operations - before.operations,
            after.changes - before.changes,
        ));
        self.rest(Duration::from_millis(step.calm_ms)).await;
        Ok(())
    }

    /// Pauses between two steps, and notes the nodes that have not caught up by then.
    ///
    /// A snapshot takes longer as the database grows. The next step does not wait for it, so that faults overlap with
    /// transfers. The step after that does wait: otherwise a stuck replica would suspend L1 for the rest of the run.
    async fn rest(&mut self, pause: Duration) {
        let before = replicas(&self.arena).await;
        let committed = before.values().map(|replica| replica.committed_index).max().unwrap_or(0);
        tokio::join!(tokio::time::sleep(pause), self.work.resolve_unknown());
        if std::mem::take(&mut self.has_laggard) {
            self.wait_for_replicas(committed).await;
        }
        let after = replicas(&self.arena).await;
        self.close_interval("calm");
        self.note_deaths("calm");
        for (node, replica) in after {
            if replica.last_log_index < committed {
                self.health.catching_up(node);
                self.laggards += 1;
                self.has_laggard = true;
            }
        }
    }

    /// Waits until the log of every replica reaches `index`. Ends the run with a violation if one does not.
    async fn wait_for_replicas(&mut self, index: u64) {
        let caught_up = eventually("all replicas catch up", CATCH_UP_LIMIT, async || {
            let replicas = replicas(&self.arena).await;
            for node in 0..MEMBERS {
                let last = replicas.get(&node).map_or(0, |replica| replica.last_log_index);
                anyhow::ensure!(last >= index, "n{} has {last} of {index} entries", node + 1);
            }
            Ok(())
        });
        if let Err(error) = caught_up.await {
            self.lost = true;
            self.violated("L2", "calm", format!("{error:#}"));
        }
    }

    /// Performs the actions of the step's faults, ordered by time.
    async fn inject(&mut self, step: &Step, name: &str) -> Result<()> {
        let mut timed = Vec::new();
        for planned in &step.faults {
            let cast = self.arena.cast(planned.group).await?;
            timed.extend(actions(planned, &cast, &mut StdRng::seed_from_u64(planned.seed)));
        }
        timed.sort_by_key(|(at, _)| *at);
        let began = Instant::now();
        for (at, action) in timed {
            tokio::time::sleep_until((began + Duration::from_millis(at)).into()).await;
            self.close_interval(name);
            // The old state ends when the action starts. The new state begins when the action is complete.
            self.health.after(&action);
            self.arena.act(&action).await.with_context(|| format!("{action:?}"))?;
            self.since = Instant::now();
        }
        tokio::time::sleep_until((began + Duration::from_millis(step.ends_ms())).into()).await;
        Ok(())
    }

    fn close_interval(&mut self, step: &str) {
        let (from, to) = (self.since, Instant::now());
        self.since = to;
        let (health, step) = (self.health.clone(), step.to_owned());
        self.intervals.push(Interval { from, to, health, step });
    }

    fn note_recovery(&mut self, step: &Step, took: Duration) {
        for fault in &step.faults {
            self.report.rows.entry(fault.kind).or_default().recoveries.push(took);
        }
    }

    /// Reports unexpected exits as violations. Without this, they would go unnoticed, because every node is restarted.
    fn note_deaths(&mut self, step: &str) {
        for what in self.arena.take_deaths() {
            self.violated("processes", step, what);
        }
    }

    fn violated(&mut self, promise: &'static str, step: &str, what: String) {
        let (step, at) = (step.to_owned(), self.began.elapsed());
        (self.plan.tell)(&format!("VIOLATION {promise} ({step}): {what}"));
        self.report.violations.push(Violation { promise, step, at, what });
    }

    /// Stops the clients, reads all documents, compares states, checks the logs, and returns the report.
    async fn finish(self, watch: Watch) -> Result<Report> {
        let Self { plan, began, intervals, laggards, mut report, work, mut arena, .. } = self;
        report.took = began.elapsed();
        let seen = watch.finish().await?;
        let (judged, violations) = contract::judge(&intervals, &seen, began, plan.patience);
        report.violations.extend(violations);
        let verdict = match work.finish(&arena).await {
            Ok(verdict) => verdict,
            Err(why) => {
                let kept = keep_logs(&arena, plan.seed);
                let kept = kept.display();
                return Err(why.context(format!("the final reads; the logs are kept in {kept}")));
            }
        };
        let (compared, _) = seen.states();
        report.totals = Totals {
            majorities: judged.majorities as u64,
            refusals: judged.refusals.refused_calls() as u64,
            states: compared,
            ..verdict.totals
        };
        report.coverage.push(format!("L1: {laggards} times, a node was still catching up"));
        report.coverage.push(format!("L3: {}", judged.refusals));
        report.rejected.extend(verdict.rejected);
        report.coverage.extend(verdict.coverage);
        let mut broken = |promise, what| {
            let (step, at) = ("final checks".to_owned(), began.elapsed());
            report.violations.push(Violation { promise, step, at, what });
        };
        verdict.violations.into_iter().for_each(|(promise, what)| broken(promise, what));
        arena.take_deaths().into_iter().for_each(|what| broken("processes", what));
        if let Err(why) = arena.cluster.same_state().await {
            broken("S5", format!("{why:#}"));
        }
        report.coverage.extend(warnings(&arena));
        let effects = arena.effects();
        report.coverage.push(arena.proxy_description.clone());
        report.coverage.push(effects.text());
        report.coverage.push(moves_for_balance(&arena));
        report.rejected.extend(effects.lacks(plan.is_full()));
        let kept = keep_logs(&arena, plan.seed);
        if let Err(why) = arena.finish().await {
            broken("logs", format!("{why:#}"));
        }
        if report.violations.is_empty() {
            // Ignore the error: at worst, some unneeded logs are left behind.
            let _ = std::fs::remove_dir_all(&kept);
        } else {
            let kept = kept.display();
            report.coverage.push(format!("the logs of the nodes are kept in {kept}"));
        }
        attribute(&mut report, judged);
        report.hold_to(gate(plan, report.took));
        Ok(report)
    }
}

/// Counts the moves for balance in the logs of the nodes.
fn moves_for_balance(arena: &Arena) -> String {
    let mut moves = 0;
    for node in &arena.cluster.nodes {
        let log = std::fs::read(node.log()).unwrap_or_default();
        moves += String::from_utf8_lossy(&log).matches("started a move for balance").count();
    }
    format!("{moves} moves of replicas or leaders for balance")
}

/// Counts the warnings of all nodes, grouped by their first words.
fn warnings(arena: &Arena) -> Vec<String> {
    let mut warnings: BTreeMap<String, usize> = BTreeMap::new();
    for node in &arena.cluster.nodes {
        let log = std::fs::read(node.log()).unwrap_or_default();
        for line in String::from_utf8_lossy(&log).lines() {
            let Some((_, said)) = line.split_once(EXPECTED_IN_LOGS) else { continue };
            let words: String = said.chars().filter(|letter| !letter.is_ascii_digit()).collect();
            *warnings.entry(words.chars().take(120).collect()).or_default() += 1;
        }
    }
    let mut lines: Vec<_> =
        warnings.into_iter().map(|(said, often)| format!("logged {often} times: {said}")).collect();
    lines.truncate(20);
    lines
}

/// Copies the logs of the nodes to a folder that outlives the cluster.
fn keep_logs(arena: &Arena, seed: u64) -> PathBuf {
    // Concurrent runs may have the same seed, and a run that passes deletes its folder.
    let folder = std::env::temp_dir().join(format!("rookery-chaos-{seed}-{}", std::process::id()));
    let _ = std::fs::create_dir_all(&folder); // Best effort: if this fails, the logs are not kept.
    for node in &arena.cluster.nodes {
        let _ = std::fs::copy(node.log(), folder.join(format!("{}.log", node.name)));
    }
    folder
}

/// Adds the results of each step to the rows for the faults that it injected.
fn attribute(report: &mut Report, judged: contract::Coverage) {
    let is_of = |step: &str, kind: &Kind| step.split(" + ").any(|name| name == kind.name());
    for (kind, row) in &mut report.rows {
        row.gaps.extend(judged.gaps.iter().filter(|(step, _)| is_of(step, kind)).map(|of| of.1));
        let refused = judged.refused.iter().filter(|(step, _)| is_of(step, kind));
        row.refusals += refused.map(|of| of.1).sum::<usize>();
        row.violations +=
            report.violations.iter().filter(|violation| is_of(&violation.step, kind)).count();
    }
}

fn gate(plan: &Plan, took: Duration) -> Gate {
    let full = plan.is_full();
    let rates = if full { FULL } else { BRIEF };
    let part = |a_minute: u64| a_minute * took.as_secs() / 60;
    let any = u64::from(full);
    let totals = Totals {
        documents: part(rates.documents),
        decisions: part(rates.decisions),
        revocations: part(rates.revocations),
        majorities: any,
        refusals: any,
        states: any,
    };
    let operations_each = match plan.length {
        Length::Once => 3,
        Length::For(_) => 50,
    };
    Gate { totals, operations_each, changes_each: any }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_run_requires_more_coverage_than_a_short_or_partial_run() {
        let quarter = Duration::from_mins(15);
        let of = |length, kinds: &[Kind]| {
            let plan = Plan {
                seed: 1,
                length,
                kinds: kinds.to_vec(),
                has_backups: true,
                patience: 1,
                tell: |_| {},
            };
            let Gate { totals, operations_each, changes_each } = gate(&plan, quarter);
            (totals.documents, totals.refusals, operations_each, changes_each)
        };
        assert_eq!(of(Length::For(quarter), &Kind::ALL), (200_010, 1, 50, 1));
        assert_eq!(of(Length::For(quarter), &[Kind::KillAll]), (7_500, 0, 50, 0));
        assert_eq!(of(Length::Once, &Kind::ALL), (7_500, 0, 3, 0));
    }
}
