//! Checks that neither another tenant nor a slow network keeps a cluster from serving (promise L4 in
//! `docs/testing.md`).
//!
//! In each scenario, a bystander writes and reads small documents of its own database on every node. None of its calls
//! may fail, and no group may hold an election. The scenario ends with a revocation.

use std::{
    collections::BTreeMap,
    fmt,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use rookery_proto::security::v1::{Access, Clearance};
use tokio::task::JoinSet;

use super::{
    arena::{Arena, BRIEF, DATABASE, MEMBERS},
    fault::Action,
    hostile::Tenant,
};
use crate::{
    caller::Caller,
    cluster::Cluster,
    fault_proxy::{Attributes, Kind, Stream, Toxic},
    writes::put,
};

const P99_MAX: Duration = Duration::from_millis(250);
const REVOCATION_MAX: Duration = Duration::from_secs(1);
const BYSTANDER_PAUSE: Duration = Duration::from_millis(20);
const SLOW_LINK_MBIT: u32 = 20;
const ONE_WAY_DELAY_MS: u64 = 150;
/// The settings that `docs/nodes.md` recommends for round trips of up to 300 ms.
const DISTANT: [(&str, &str); 4] = [
    ("raft.heartbeat_ms", "600"),
    ("raft.election_timeout_min_ms", "2400"),
    ("raft.election_timeout_max_ms", "4800"),
    ("authorization.freshness_ms", "4000"),
];

/// What the bystander has to live with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scenario {
    /// A User sends the most expensive accepted requests ([`Tenant`]).
    HostileTenant,
    /// Each node sends at most 20 Mbit/s, and a User writes batches of 8 MB.
    SlowLinks,
    /// The round trip between nodes takes 300 ms.
    LongRoundTrips,
}

impl Scenario {
    /// All scenarios.
    pub const ALL: [Self; 3] = [Self::HostileTenant, Self::SlowLinks, Self::LongRoundTrips];

    /// Runs the scenario on a new cluster for `length`. The hostile tenant's requests are divided by `scale`.
    ///
    /// # Errors
    /// The harness fails, a large write or the revocation fails, or a node logs an error.
    pub async fn run(self, length: Duration, scale: usize) -> Result<Outcome> {
        let settings: &[_] = if self == Self::LongRoundTrips { &DISTANT } else { &[] };
        let mut arena = Arena::start_with(settings).await?;
        arena.cluster.expect_in_logs(" WARN ");
        let cluster = &mut arena.cluster;
        let grant = |database| [(database, Access::ReadWrite)];
        let bystander = cluster.register("bystander", Clearance::User, &grant(DATABASE)).await?;
        let bystanders = cluster.everywhere(Some(&bystander))?;
        let tenant = match self {
            Self::HostileTenant => Some(Tenant::prepare(cluster, scale).await?),
            Self::SlowLinks | Self::LongRoundTrips => None,
        };
        let other = match &tenant {
            Some(tenant) => tenant.identity.clone(),
            None => cluster.register("other", Clearance::User, &grant(BRIEF)).await?,
        };
        cluster.ready().await?;
        self.impair(&mut arena).await?;

        let cluster = &arena.cluster;
        let terms_before = terms(cluster).await?;
        let attack = tenant.as_ref().map(|tenant| tenant.attack(cluster)).transpose()?;
        let mut notes = tenant.map(|tenant| tenant.accepted).unwrap_or_default();
        let began = Instant::now();
        let mut watchers = JoinSet::new();
        for (node, caller) in bystanders.into_iter().enumerate() {
            watchers.spawn(watch(caller, node, began + length));
        }
        let admin = cluster.admin(0)?;
        let revoke = async {
            tokio::time::sleep(length * 3 / 4).await;
            let began = Instant::now();
            admin.revoke(&other.thumbprint()).await.context("the revocation")?;
            anyhow::Ok(began.elapsed())
        };
        let (revocation, ()) = tokio::try_join!(revoke, async {
            if self == Self::SlowLinks {
                notes = write_large(&admin, began + length).await?;
            }
            Ok(())
        })?;
        let (mut latencies, mut failures) = (Vec::new(), Vec::new());
        for call in watchers.join_all().await.into_iter().flatten() {
            match call {
                Ok(latency) => latencies.push(latency),
                Err(failure) => failures.push(failure),
            }
        }
        latencies.sort_unstable();
        let terms = terms(cluster).await?.into_iter();
        let elections = terms.filter(|(group, term)| terms_before.get(group) != Some(term));
        let elections = elections.map(|(group, _)| group).collect();
        drop(attack);
        arena.heal().await?;
        arena.finish().await?;
        Ok(Outcome { scenario: self, latencies, failures, elections, revocation, notes })
    }

    async fn impair(self, arena: &mut Arena) -> Result<()> {
        for from in 0..MEMBERS {
            if self == Self::SlowLinks {
                arena.network().limit_rate(from, SLOW_LINK_MBIT)?;
            }
            for to in (0..MEMBERS).filter(|to| *to != from && self == Self::LongRoundTrips) {
                for stream in [Stream::Upstream, Stream::Downstream] {
                    let delay = Attributes { latency: ONE_WAY_DELAY_MS, ..Attributes::default() };
                    let toxic = Toxic::new(Kind::Latency, stream, delay);
                    arena.act(&Action::Poison(from, to, toxic)).await?;
                }
            }
        }
        Ok(())
    }
}

/// What the bystander and the administrator observed.
#[derive(Debug)]
pub struct Outcome {
    scenario: Scenario,
    /// Of the successful calls, in ascending order.
    latencies: Vec<Duration>,
    failures: Vec<String>,
    /// The groups whose term changed.
    elections: Vec<String>,
    revocation: Duration,
    notes: Vec<String>,
}

impl Outcome {
    /// Returns the broken promises that do not depend on the speed of the machine.
    #[must_use]
    pub fn violations(&self) -> Vec<String> {
        let elections = self.elections.iter().map(|group| format!("an election in {group}"));
        let mut violations: Vec<_> =
            self.failures.iter().take(5).cloned().chain(elections).collect();
        if self.latencies.is_empty() {
            violations.push("the bystander completed no call".to_owned());
        }
        violations
    }

    /// Returns the promised times that were exceeded. They apply to optimised builds on a quiet machine.
    #[must_use]
    pub fn exceeded_times(&self) -> Vec<String> {
        let mut exceeded = Vec::new();
        if self.scenario == Scenario::HostileTenant && self.percentile(99) >= P99_MAX {
            exceeded.push(format!("the bystander's p99 is not under {P99_MAX:?}"));
        }
        if self.scenario != Scenario::LongRoundTrips && self.revocation >= REVOCATION_MAX {
            exceeded.push(format!("the revocation took {REVOCATION_MAX:?} or longer"));
        }
        exceeded
    }

    fn percentile(&self, percent: usize) -> Duration {
        let rank = (self.latencies.len() * percent).div_ceil(100);
        self.latencies.get(rank.saturating_sub(1)).copied().unwrap_or_default()
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [median, p99, max] = [50, 99, 100].map(|percent| self.percentile(percent));
        write!(
            f,
            "{:?}: {} calls, {} failed; median {median:.1?}, p99 {p99:.1?}, max {max:.1?}; revocation {:.1?}; {} \
             elections",
            self.scenario,
            self.latencies.len() + self.failures.len(),
            self.failures.len(),
            self.revocation,
            self.elections.len(),
        )?;
        self.notes.iter().try_for_each(|note| write!(f, "\n  accepted: {note}"))
    }
}

/// Alternates puts and linearizable gets on one node. Returns the latency or the failure of each call.
async fn watch(caller: Caller, node: usize, until: Instant) -> Vec<Result<Duration, String>> {
    let (id, mut calls) = (format!("bystander/{node}"), Vec::new());
    while Instant::now() < until {
        let began = Instant::now();
        let result = match calls.len() % 2 {
            0 => caller.put(DATABASE, &id, "{}").await.map(drop),
            _ => caller.get(DATABASE, &id).await.map(drop),
        };
        let failure = |status| format!("a call on n{} failed: {status}", node + 1);
        calls.push(result.map(|()| began.elapsed()).map_err(failure));
        tokio::time::sleep(BYSTANDER_PAUSE).await;
    }
    calls
}

/// Writes batches of 8 MB, one after the other, and describes how long each took.
async fn write_large(caller: &Caller, until: Instant) -> Result<Vec<String>> {
    let json = format!(r#"{{"text":"{}"}}"#, "x".repeat(1_000_000));
    let mut notes = Vec::new();
    while Instant::now() < until {
        let began = Instant::now();
        let writes = (0..8).map(|number| put(&format!("large/{number}"), &json)).collect();
        caller.batch(BRIEF, writes).await.context("a batch of 8 MB")?;
        notes.push(format!("8 MB in {:.1?}", began.elapsed()));
    }
    Ok(notes)
}

/// Returns the highest term of each group.
async fn terms(cluster: &Cluster) -> Result<BTreeMap<String, u64>> {
    let mut terms = BTreeMap::new();
    for node in 0..MEMBERS {
        for group in cluster.status(node).await?.groups {
            let term: &mut u64 = terms.entry(group.group).or_default();
            *term = group.term.max(*term);
        }
    }
    Ok(terms)
}
