//! Kills nodes immediately before and after every critical write. The nodes must recover automatically.
//!
//! The table contains the fault points of `node/base/src/fault.rs`. For each row, a node of a cluster under load is killed
//! at that point. If a restart reaches the point again, the node is killed a second time. Then it starts without the
//! fault and must be ready in time. A certificate is revoked while the node is down. At the end, every acknowledged
//! write and revocation must be present, and all nodes must have the same state.

#![allow(clippy::print_stdout)] // Prints how often each point was hit.

use std::{
    process::ExitStatus,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use cluster_tests::{
    caller::Caller,
    cluster::{Cluster, HEAL_LIMIT, START_LIMIT},
    identity::Identity,
    logs, scaled,
    wait::eventually,
    workload::Load,
};
use rookery_proto::{
    cluster::v1::TransferLeaderRequest,
    security::v1::{Access, Clearance, WhoAmIRequest},
};

const DATABASE: &str = "ledger";
const WRITERS: usize = 6;
/// Number of acknowledged writes to wait for after each event, which proves that the workload is running.
const PROGRESS: u64 = 10;
/// Maximum time until a node reaches its fault point. Allows for a busy machine.
const DEATH_LIMIT: Duration = Duration::from_secs(40);
/// Maximum time from its first response until a node that needs a snapshot receives one.
const SNAPSHOT_LIMIT: Duration = Duration::from_secs(5);
/// If the restarted node runs for this long, the test assumes that a restart does not reach the fault point.
const RELAPSE_LIMIT: Duration = Duration::from_secs(3);
/// Number of entries between two snapshots.
const SNAPSHOT_AFTER: u64 = 30;
/// Number of missed entries after which a node needs a snapshot. Logs are purged in units of 256 entries.
const ABSENCE: u64 = 2 * 256;

/// The event that makes a node reach its fault point.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Way {
    /// Documents are written continuously.
    Load,
    /// Another node becomes leader, so all nodes save a vote.
    Election,
    /// A certificate is registered.
    Registration,
    /// A database is created, so its key is added to the keyring.
    Creation,
    /// The node was down for so long that it needs a snapshot.
    Absence,
    /// The node is the leader, and another node was down for so long that it needs a snapshot.
    AbsenceOfAnother,
}

const VOTES_AND_LOGS: &[(&str, Way)] = &[
    ("vote-save", Way::Election),
    ("log-append", Way::Load),
    ("sentinel-write", Way::Load),
    ("flush-callback", Way::Load),
    ("apply", Way::Load),
];

const STATE: &[(&str, Way)] = &[
    ("registry-write", Way::Registration),
    ("keyring-write", Way::Creation),
    ("purge", Way::Load),
    ("snapshot-build", Way::Load),
];

const SNAPSHOTS: &[(&str, Way)] = &[
    ("snapshot-receive", Way::Absence),
    ("snapshot-install", Way::Absence),
    ("snapshot-send", Way::AbsenceOfAnother),
];

#[tokio::test]
async fn node_recovers_from_a_crash_at_every_log_fault_point() -> Result<()> {
    survive(VOTES_AND_LOGS).await
}

#[tokio::test]
async fn node_recovers_from_a_crash_at_every_state_fault_point() -> Result<()> {
    survive(STATE).await
}

#[tokio::test]
async fn sender_and_receiver_recover_from_a_crash_during_a_snapshot() -> Result<()> {
    survive(SNAPSHOTS).await
}

/// Fault point, action, event, and text that the last log lines must contain.
const FAILURES: &[(&str, &str, Way, &str)] = &[
    ("store-write-before", "200*off->return(eio)", Way::Load, "data/store cannot be written: "),
    ("store-write-before", "200*off->return(enospc)", Way::Load, "free up disk space"),
    ("sentinel-write-before", "200*off->return(eio)", Way::Load, "data/sentinel/slot"),
    ("keyring-write-before", "return(eio)", Way::Creation, "data/keyring cannot be written: "),
    ("vote-save-before", "return(eio)", Way::Election, "Input/output error"),
    ("log-append-after", "30*off->panic", Way::Load, "the Raft log writer panicked"),
];

#[tokio::test]
async fn node_exits_with_a_reason_on_storage_failure_and_recovers() -> Result<()> {
    let mut ordeal = Ordeal::start().await?;
    for part in
        ["cannot be written", "Input/output", "panicked", "this node is stopping", "stopped"]
    {
        ordeal.cluster.expect_in_logs(part);
    }
    for (point, action, way, reason) in FAILURES {
        let what = || format!("{point}={action}");
        ordeal.fail_at(point, action, *way, reason).await.with_context(what)?;
    }
    ordeal.judge().await
}

/// A cluster under load, with the revocations and rounds so far.
struct Ordeal {
    cluster: Cluster,
    everywhere: Vec<Caller>,
    revoked: Vec<Identity>,
    load: Load,
    rounds: usize,
}

async fn survive(points: &[(&str, Way)]) -> Result<()> {
    let mut ordeal = Ordeal::start().await?;
    for (point, way) in points {
        for side in ["before", "after"] {
            let point = format!("{point}-{side}");
            let begun = Instant::now();
            let deaths =
                ordeal.die_at(&point, *way).await.with_context(|| format!("the point {point}"))?;
            println!("{point}: {deaths} deaths, back after {:.1?}", begun.elapsed());
        }
    }
    ordeal.judge().await
}

/// Limits the load to about 150 writes per second. Most of a test is spent waiting for elections and restarts, and a
/// full load would only take the CPU away from them.
fn throttle(load: &Load) {
    load.set_pause_ms(scaled(30, 0));
}

impl Ordeal {
    async fn start() -> Result<Self> {
        // Low limits, so that a node needs a snapshot after a short absence.
        let settings = [
            ("raft.snapshot_after_entries", SNAPSHOT_AFTER.to_string()),
            ("raft.hold_entries_ms", "500".to_owned()),
        ];
        let settings = settings.each_ref().map(|(key, value)| (*key, value.as_str()));
        let mut cluster = Cluster::start_with(3, &settings).await?;
        cluster.expect_in_logs("FAILPOINTS is set");
        cluster.admin(0)?.create_database(DATABASE, 3).await?;
        let everywhere = cluster.everywhere(Some(&cluster.administrator))?;
        let load = Load::start(&everywhere, DATABASE, WRITERS);
        throttle(&load);
        load.progress(PROGRESS, HEAL_LIMIT).await?;
        Ok(Self { cluster, everywhere, revoked: Vec::new(), load, rounds: 0 })
    }

    /// Checks that a node exits when its storage fails, and prints its last log lines.
    async fn fail_at(&mut self, point: &str, action: &str, way: Way, reason: &str) -> Result<()> {
        let victim = self.rounds % 3;
        self.rounds += 1;
        self.cluster.nodes[victim].kill()?;
        self.revoke_somebody().await?;
        self.cluster.nodes[victim]
            .environment
            .push(("FAILPOINTS".to_owned(), format!("{point}={action}")));
        let status = self.run_until_it_ends(victim, way, DEATH_LIMIT).await?;
        let words = logs::tail(&self.cluster.nodes[victim].log(), 1);
        println!("{point}={action}: {status}: {words}");
        anyhow::ensure!(status.code().is_some_and(|code| code != 0), "the node ended: {status}");
        anyhow::ensure!(words.contains(reason), "its last words are: {words}");
        self.come_back(victim).await
    }

    async fn come_back(&mut self, victim: usize) -> Result<()> {
        self.cluster.nodes[victim].environment.retain(|(name, _)| name != "FAILPOINTS");
        for node in &mut self.cluster.nodes {
            if !node.running() {
                node.start()?;
            }
        }
        // Opening the store takes seconds if other tests keep the disk busy. The chaos test checks the recovery time.
        self.cluster.ready_within(START_LIMIT).await.context("after the last restart")?;
        self.load.progress(PROGRESS, HEAL_LIMIT).await.context("after the last restart")
    }

    /// Tests one row of the table. Returns how many times the node was killed.
    async fn die_at(&mut self, point: &str, way: Way) -> Result<usize> {
        let victim = self.rounds % 3;
        self.rounds += 1;
        self.cluster.nodes[victim].kill()?;
        self.revoke_somebody().await?;
        // These points are reached only after hundreds of entries.
        if matches!(way, Way::Absence | Way::AbsenceOfAnother) || point.starts_with("purge") {
            self.load.set_pause_ms(0);
        }
        if way == Way::Absence {
            self.load.progress(ABSENCE, DEATH_LIMIT).await?;
        }
        self.cluster.nodes[victim]
            .environment
            .push(("FAILPOINTS".to_owned(), format!("{point}=return(kill)")));
        self.start_and_die(victim, way, DEATH_LIMIT).await?;
        let mut deaths = 1;
        if point.ends_with("before")
            && way != Way::AbsenceOfAnother
            && self.start_and_die(victim, way, RELAPSE_LIMIT).await.is_ok()
        {
            deaths += 1;
        }
        if self.cluster.nodes[victim].running() {
            self.cluster.nodes[victim].kill()?;
        }
        throttle(&self.load);
        self.come_back(victim).await?;
        Ok(deaths)
    }

    /// Starts the node and waits until it is killed at its fault point. Fails if it is still running after `limit`.
    async fn start_and_die(&mut self, victim: usize, way: Way, limit: Duration) -> Result<()> {
        let status = self.run_until_it_ends(victim, way, limit).await?;
        anyhow::ensure!(
            status.code().is_none(),
            "the node ended with {status}, and not as if killed"
        );
        Ok(())
    }

    async fn run_until_it_ends(
        &mut self,
        victim: usize,
        way: Way,
        limit: Duration,
    ) -> Result<ExitStatus> {
        let other = (victim + 1) % 3;
        if way == Way::AbsenceOfAnother {
            self.cluster.nodes[other].kill()?;
        }
        self.cluster.nodes[victim].start()?;
        let (begun, written) = (Instant::now(), self.load.acknowledged());
        let (mut led_since, mut other_back) = (None, None);
        while self.cluster.nodes[victim].running() {
            anyhow::ensure!(
                begun.elapsed() < limit,
                "the node did not come by in {limit:?}; {} writes were acknowledged meanwhile",
                self.load.acknowledged() - written
            );
            match way {
                Way::Load | Way::Absence => {}
                Way::Election => {
                    // Choose a node that is not the leader yet, because otherwise there is no election.
                    let [one, another] = [(victim + 1) % 3, (victim + 2) % 3];
                    let to = if self.leads(one).await { another } else { one };
                    self.elect(to).await;
                }
                Way::Registration => self.register_somebody(victim).await,
                Way::Creation => self.create_database(victim).await,
                Way::AbsenceOfAnother => {
                    let acknowledged = self.load.acknowledged();
                    if !self.leads(victim).await {
                        self.elect(victim).await;
                    } else if !self.cluster.nodes[other].running()
                        && acknowledged > *led_since.get_or_insert(acknowledged) + ABSENCE
                    {
                        self.cluster.nodes[other].start()?;
                    }
                    let is_starting = other_back.is_none() && self.cluster.nodes[other].running();
                    if is_starting && self.responds(other).await {
                        other_back = Some(Instant::now());
                    }
                    // The victim is still running, so another leader may have sent the snapshot. Stop the other node
                    // again, so that it needs a new one.
                    if other_back.is_some_and(|since| since.elapsed() > SNAPSHOT_LIMIT) {
                        self.cluster.nodes[other].kill()?;
                        (led_since, other_back) = (None, None);
                    }
                }
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        self.cluster.nodes[victim].wait_exit(limit).await
    }

    /// Requests an election. If the request fails, the next iteration of the caller's loop repeats it.
    async fn elect(&mut self, to: usize) {
        for at in self.cluster.running() {
            let Ok(to_id) = self.node_id(to).await else { return };
            let request = TransferLeaderRequest { group: DATABASE.to_owned(), node_id: to_id };
            let mut cluster = self.everywhere[at].cluster();
            let requested = cluster.transfer_leader(request);
            if matches!(tokio::time::timeout(Duration::from_secs(2), requested).await, Ok(Ok(_))) {
                return;
            }
        }
    }

    async fn node_id(&self, at: usize) -> Result<u64> {
        // Nodes from `rookery init` have IDs starting at 1, ordered by name.
        u64::try_from(at + 1).context("a node id")
    }

    async fn leads(&self, at: usize) -> bool {
        let group = tokio::time::timeout(Duration::from_secs(1), self.cluster.group(at, DATABASE));
        matches!(group.await, Ok(Ok(group)) if group.role == "leader")
    }

    async fn responds(&self, at: usize) -> bool {
        let status = tokio::time::timeout(Duration::from_secs(1), self.cluster.status(at));
        matches!(status.await, Ok(Ok(_)))
    }

    /// Registers a certificate through a node other than `victim`. Errors are ignored, because the victim may be killed
    /// at any time.
    async fn register_somebody(&mut self, victim: usize) {
        let Ok(identity) = Identity::new("somebody") else { return };
        let admin = &self.everywhere[(victim + 1) % 3];
        let request = admin.register(&identity, Clearance::User, &[(DATABASE, Access::Read)]);
        let _in_time = tokio::time::timeout(Duration::from_secs(2), request).await;
    }

    async fn create_database(&mut self, victim: usize) {
        let name = format!("extra-{}", uuid::Uuid::new_v4().simple());
        let admin = &self.everywhere[(victim + 1) % 3];
        let request = admin.create_database(&name, 3);
        let _in_time = tokio::time::timeout(Duration::from_secs(2), request).await;
    }

    /// Registers and revokes a certificate while a node is down.
    async fn revoke_somebody(&mut self) -> Result<()> {
        let identity = Identity::new(&format!("revoked-{}", self.rounds))?;
        let running = self.cluster.running();
        let admin = &self.everywhere[running[0]];
        eventually("a registration", HEAL_LIMIT, async || {
            match admin.register(&identity, Clearance::User, &[(DATABASE, Access::Read)]).await {
                Err(status) if status.code() != tonic::Code::AlreadyExists => Err(status.into()),
                Ok(()) | Err(_) => Ok(()),
            }
        })
        .await?;
        eventually("a revocation", HEAL_LIMIT, async || {
            match admin.revoke(&identity.thumbprint()).await {
                Err(status) if status.code() != tonic::Code::NotFound => Err(status.into()),
                Ok(()) | Err(_) => Ok(()),
            }
        })
        .await?;
        self.revoked.push(identity);
        Ok(())
    }

    /// Checks that every node has all acknowledged writes and revocations, and that all have the same state.
    async fn judge(mut self) -> Result<()> {
        let written = self.load.finish().await?;
        // The workload may have left a connection to a killed process.
        let callers = self.cluster.everywhere(Some(&self.cluster.administrator))?;
        for (at, caller) in callers.iter().enumerate() {
            written.check(caller, DATABASE).await.with_context(|| format!("on node {at}"))?;
        }
        self.cluster.same_state().await?;
        for identity in &self.revoked {
            for node in &self.cluster.nodes {
                let caller = node.caller(Some(identity))?;
                let who = caller.security().who_am_i(WhoAmIRequest {}).await?.into_inner();
                anyhow::ensure!(!who.registered, "{} knows {}", node.name, identity.name);
                let read = caller.get(DATABASE, "load/0/000000").await;
                let denied = matches!(&read, Err(status) if matches!(
                    status.code(),
                    tonic::Code::Unauthenticated | tonic::Code::PermissionDenied
                ));
                anyhow::ensure!(denied, "{}: a revoked certificate read {read:?}", node.name);
            }
        }
        println!(
            "{} acknowledged writes and {} revocations are there",
            written.documents.len(),
            self.revoked.len()
        );
        self.cluster.finish().await
    }
}
