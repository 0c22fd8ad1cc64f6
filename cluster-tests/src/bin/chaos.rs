//! Chaos test: starts a cluster in network namespaces, injects faults from a seeded schedule while clients send
//! requests, and checks the promises in `docs/testing.md`.
//!
//! Exit code: 0 if no promise was broken, 1 if one was, 2 if the run is inconclusive (coverage was too low, or the test
//! harness failed).
#![allow(clippy::print_stdout, clippy::print_stderr)] // Prints a report.

use std::{
    process::ExitCode,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use clap::Parser;
use cluster_tests::chaos::{
    fault::Kind,
    isolation::Scenario,
    report::End,
    run::{Length, Plan, run},
};

/// Duration of each isolation scenario.
const SCENARIO_LENGTH: Duration = Duration::from_secs(30);

/// Inject faults into a cluster on this machine and check what its clients observe
#[derive(Debug, Parser)]
#[command(version)]
struct Arguments {
    /// Minutes of fault injection; if not set, each kind of fault is injected once
    #[arg(long)]
    minutes: Option<f64>,
    /// Random seed for the fault schedule; chosen at random if not set
    #[arg(long, env = "CHAOS_SEED")]
    seed: Option<u64>,
    /// Inject only this kind of fault, such as kill-leader; repeatable
    #[arg(long = "fault", value_parser = kind)]
    faults: Vec<Kind>,
    /// Run only the scenarios with a hostile tenant and a slow network, which otherwise follow a run with all faults
    #[arg(long, conflicts_with_all = ["minutes", "faults"])]
    isolation: bool,
    /// List the available fault kinds and exit
    #[arg(long)]
    list: bool,
}

fn kind(text: &str) -> Result<Kind, String> {
    let found = Kind::ALL.into_iter().find(|kind| kind.name() == text);
    found.ok_or_else(|| "unknown fault; use --list to show all faults".to_owned())
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if arguments.list {
        Kind::ALL.iter().for_each(|kind| println!("{}", kind.name()));
        return ExitCode::SUCCESS;
    }
    let seed = arguments.seed.unwrap_or_else(|| rand::random_range(0..1_000_000_000));
    println!("CHAOS_SEED={seed}");
    let length = match arguments.minutes {
        Some(minutes) => Length::For(Duration::from_secs_f64(minutes * 60.0)),
        None => Length::Once,
    };
    let has_scenarios = arguments.faults.is_empty();
    let kinds = if arguments.faults.is_empty() { Kind::ALL.to_vec() } else { arguments.faults };
    let plan = Plan {
        seed,
        length,
        kinds,
        has_backups: true,
        patience: 1,
        tell: |line| println!("{line}"),
    };
    let began = Instant::now();
    match execute(check(Some(&plan).filter(|_| !arguments.isolation), has_scenarios)) {
        Ok(end) => {
            println!("total time: {:.0} s", began.elapsed().as_secs_f64());
            ExitCode::from(end.code())
        }
        Err(why) => {
            eprintln!(
                "REJECTED: the harness failed or was interrupted: {why:?}\nCHAOS_SEED={seed}"
            );
            ExitCode::from(End::Rejected.code())
        }
    }
}

/// Runs the faults and the isolation scenarios, and prints their results.
async fn check(plan: Option<&Plan>, has_scenarios: bool) -> Result<End> {
    let mut end = End::Passed;
    if let Some(plan) = plan {
        let report = run(plan).await?;
        print!("{}", report.text());
        end = report.end();
    }
    for scenario in Scenario::ALL.into_iter().filter(|_| has_scenarios) {
        let outcome = scenario.run(SCENARIO_LENGTH, 1).await;
        let outcome = outcome.with_context(|| format!("scenario {scenario:?}"))?;
        println!("{outcome}");
        for violation in [outcome.violations(), outcome.exceeded_times()].concat() {
            println!("VIOLATION L4 ({scenario:?}): {violation}");
            end = End::Violated;
        }
    }
    Ok(end)
}

/// Runs the checks, or stops early on Ctrl-C or SIGTERM. In both cases, all processes are stopped and all resources
/// removed.
#[tokio::main]
async fn execute(checks: impl Future<Output = Result<End>>) -> Result<End> {
    let mut term = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
    tokio::select! {
        end = checks => end,
        pressed = tokio::signal::ctrl_c() => {
            pressed.context("waiting for Ctrl-C")?;
            anyhow::bail!("interrupted")
        }
        _ = term.recv() => anyhow::bail!("received SIGTERM"),
    }
}
