//! The short variant of the chaos test, and separate tests for faults that it covers only by chance: a broken link
//! between two leaders, a leader with flapping links, a hostile tenant and slow networks.
//!
//! The short variant injects every kind of fault once, in an order that depends on a fixed seed. It runs the same
//! checks as the long variant, but allows three times the time for write outages and recovery (L1 and L2 in
//! docs/testing.md), because the machine may be busy.
//!
//! It has three shards, which `.config/nextest.toml` schedules. Each has its own cluster and network, and
//! injects a third of the kinds. The second also takes and restores backups. `CHAOS_SEED` overrides the seed.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use cluster_tests::{
    chaos::{
        arena::{Arena, DATABASE},
        fault::{Action, Group, Kind},
        isolation::Scenario,
        report::End,
        run::{Length, Plan, run},
    },
    cluster::{FAILOVER_LIMIT, HEAL_LIMIT},
    fault_proxy::{self, Attributes, Stream, Toxic},
    machine::not_run,
    net::{self, Fate},
    wait::eventually,
};

/// An arbitrary seed.
const SEED: u64 = 5;
const SHARDS: usize = 3;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn guarantees_hold_under_every_kind_of_fault_shard_1() -> Result<()> {
    check_shard(0).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn guarantees_hold_under_every_kind_of_fault_shard_2() -> Result<()> {
    check_shard(1).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn guarantees_hold_under_every_kind_of_fault_shard_3() -> Result<()> {
    check_shard(2).await
}

/// Returns the shard that injects a kind. Similar kinds are declared next to each other, so every shard gets a mix.
fn shard_of(kind: Kind) -> usize {
    // A run needs one successful join, and the join may fail while a node is killed.
    let kind = if kind == Kind::MembershipInTrouble { Kind::Membership } else { kind };
    kind as usize % SHARDS
}

#[allow(clippy::print_stderr)] // Prints the seed (for reproducing the run) and the report.
async fn check_shard(shard: usize) -> Result<()> {
    let kinds: Vec<Kind> = Kind::ALL.into_iter().filter(|kind| shard_of(*kind) == shard).collect();
    if let Err(why) = net::available() {
        for kind in &kinds {
            not_run(&kind.name(), &format!("{why:#}"));
        }
        eprintln!("{} of {} kinds not run", kinds.len(), Kind::ALL.len());
        return Ok(());
    }
    let seed = match std::env::var("CHAOS_SEED") {
        Ok(text) => text.parse().with_context(|| format!("CHAOS_SEED={text}"))?,
        Err(_) => SEED,
    };
    eprintln!("CHAOS_SEED={seed}");
    let has_backups = shard == shard_of(Kind::KillLeader);
    let plan = Plan {
        seed,
        length: Length::Once,
        kinds,
        has_backups,
        patience: 3,
        tell: |line| eprintln!("{line}"),
    };
    let report = run(&plan).await?;
    for (kind, why) in &report.not_run {
        not_run(&kind.name(), why);
    }
    eprintln!("{}", report.text());
    anyhow::ensure!(report.end() == End::Passed, "{}", report.text());
    Ok(())
}

/// n3 leads the cluster group, n1 leads a database, and the link between them is broken. n1 still reaches a majority,
/// but may not authorize calls without contact with n3. It must hand the database over to n2. With no writes, n3's log
/// is as up to date as n2's, but n1 must not choose the unreachable n3.
#[tokio::test]
#[allow(clippy::print_stderr)] // Prints the duration.
async fn database_leader_cut_off_from_the_cluster_leader_hands_over() -> Result<()> {
    if let Err(why) = net::available() {
        not_run("a link broken between two leaders", &format!("{why:#}"));
        return Ok(());
    }
    let mut arena = Arena::start().await?;
    let (cluster, database, third) = (2, 0, 1);
    eventually("the leaders are apart", HEAL_LIMIT, async || {
        for (group, to) in [(Group::Cluster, cluster), (Group::Database, database)] {
            arena.act(&Action::Transfer(group, to)).await?;
            let leader = arena.cast(group).await?.leader;
            anyhow::ensure!(leader == to, "n{} leads {group:?}", leader + 1);
        }
        Ok(())
    })
    .await?;
    let caller = arena.cluster.admin(third)?;
    caller.put(DATABASE, "before", "{}").await?;
    for (from, to) in [(cluster, database), (database, cluster)] {
        arena.act(&Action::Impair(from, to, Fate::Drop)).await?;
    }
    // n1 may authorize calls until its lease expires. After that, the database is unavailable until another node leads
    // it.
    tokio::time::sleep(FAILOVER_LIMIT / 2).await;
    let began = Instant::now();
    eventually("a write while the link is broken", 2 * FAILOVER_LIMIT, async || {
        Ok(caller.put(DATABASE, "during", "{}").await?)
    })
    .await?;
    eprintln!("a write was acknowledged after {:.2?}", FAILOVER_LIMIT / 2 + began.elapsed());
    arena.heal().await?;
    arena.cluster.ready().await?;
    let leader = arena.cluster.leader(DATABASE).await?;
    anyhow::ensure!(leader == third, "n{} leads", leader + 1);
    arena.finish().await
}

/// Each of the leader's connections closes after 30 KB. Heartbeats still arrive, but an entry larger than that never
/// does.
#[tokio::test]
async fn leader_with_flapping_links_is_replaced() -> Result<()> {
    if let Err(why) = net::available() {
        not_run("flapping links of a leader", &format!("{why:#}"));
        return Ok(());
    }
    let mut arena = Arena::start().await?;
    let cast = arena.cast(Group::Database).await?;
    let limit = Attributes { bytes: 30_000, ..Attributes::default() };
    for follower in &cast.followers {
        let toxic = Toxic::new(fault_proxy::Kind::LimitData, Stream::Upstream, limit);
        arena.act(&Action::Poison(cast.leader, *follower, toxic)).await?;
    }
    let caller = arena.cluster.admin(cast.followers[0])?;
    let document = format!(r#"{{"text":"{}"}}"#, "x".repeat(40_000));
    eventually("a write while the links flap", 2 * FAILOVER_LIMIT, async || {
        Ok(caller.put(DATABASE, "large", &document).await?)
    })
    .await?;
    arena.heal().await?;
    arena.cluster.ready().await?;
    arena.cluster.same_state().await?;
    arena.finish().await
}

/// Runs a scenario briefly, with smaller hostile requests because the node is not optimised. Times are only printed.
#[allow(clippy::print_stderr)] // Prints the measurements.
async fn check_isolation(scenario: Scenario) -> Result<()> {
    if let Err(why) = net::available() {
        not_run(&format!("{scenario:?}"), &format!("{why:#}"));
        return Ok(());
    }
    let outcome = scenario.run(Duration::from_secs(8), 32).await?;
    eprintln!("{outcome}");
    anyhow::ensure!(outcome.violations().is_empty(), "{outcome}\n{:#?}", outcome.violations());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hostile_tenant_does_not_disturb_others_or_its_own_revocation() -> Result<()> {
    check_isolation(Scenario::HostileTenant).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_writes_on_slow_links_commit_without_an_election() -> Result<()> {
    check_isolation(Scenario::SlowLinks).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_serves_with_round_trips_of_300_ms() -> Result<()> {
    check_isolation(Scenario::LongRoundTrips).await
}
