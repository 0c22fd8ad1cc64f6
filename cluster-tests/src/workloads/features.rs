//! A seeded mix of all database commands, with a reader that builds a copy of the documents from the change feed.
//!
//! The workload fails if a command gets an unexpected error or if the copy differs from the database at the end. Callers
//! compare the state hashes of the nodes. They must do so at equal log indexes, because expiry, refresh and trimming
//! append entries for a few seconds after the workload has stopped.
//!
//! The workload uses its own ID prefix and collections, so it can share a database with other workloads.

mod commands;
mod conflicts;
mod files;
mod indexes;
mod mirror;
mod subscriptions;

use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};

use anyhow::{Context as _, Result, bail, ensure};
use parking_lot::Mutex;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tokio::{
    task::JoinHandle,
    time::{sleep, timeout},
};
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::{Code, Status};

use super::{Nodes, pace::Pace};
use crate::{caller::reason, cluster::HEAL_LIMIT, wait::eventually, workload::worth_a_retry};
use commands::{Kind, Step};
use mirror::Mirror;

/// Prefix of all document IDs and value keys.
const PREFIX: &str = "features/";
/// Number of concurrent writers.
const WRITERS: usize = 4;
/// Timeout for one step. Steps with an unknown outcome are not retried.
const STEP_LIMIT: Duration = Duration::from_secs(2);
/// Backoff after a node was unavailable.
const BACKOFF: Duration = Duration::from_millis(20);

/// The running workload. Dropping it stops its tasks.
pub struct Load {
    shared: Arc<Shared>,
    writers: Vec<JoinHandle<Result<()>>>,
    reader: JoinHandle<Result<Mirror>>,
    stop: DropGuard,
}

struct Shared {
    nodes: Arc<Nodes>,
    database: String,
    pace: Pace,
    stop: CancellationToken,
    /// Number of successful steps of each kind.
    succeeded: Mutex<BTreeMap<Kind, u64>>,
}

/// Coverage statistics of a successful run.
#[derive(Debug)]
pub struct Report {
    /// Number of successful steps.
    pub steps: u64,
    /// Number of changes that the feed reported.
    pub changes: usize,
    /// Number of documents in the final comparison.
    pub documents: usize,
    /// How often the reader had to start over because its cursor was pruned.
    pub restarts: usize,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { steps, changes, documents, restarts } = self;
        write!(f, "{steps} steps, {changes} changes in the feed, {restarts} pruned cursors, ")?;
        write!(f, "{documents} documents compared")
    }
}

impl Load {
    /// Starts the writers and the reader. The callers in `nodes` need Admin access to the database.
    #[must_use]
    pub fn start(
        nodes: &Arc<Nodes>,
        database: &str,
        steps_per_second: Option<f64>,
        seed: u64,
    ) -> Self {
        let shared = Arc::new(Shared {
            nodes: Arc::clone(nodes),
            database: database.to_owned(),
            pace: Pace::new(steps_per_second),
            stop: CancellationToken::new(),
            succeeded: Mutex::default(),
        });
        let mut seeds = StdRng::seed_from_u64(seed);
        let writers = (0..WRITERS)
            .map(|_| tokio::spawn(write(Arc::clone(&shared), seeds.random())))
            .collect();
        let reader = tokio::spawn(read(Arc::clone(&shared)));
        let stop = shared.stop.clone().drop_guard();
        Self { shared, writers, reader, stop }
    }

    /// Waits until `more` additional steps have succeeded, including at least one of every kind. Returns early if a
    /// writer has failed; [`Load::finish`] reports its error.
    ///
    /// # Errors
    /// Fails if the steps do not succeed within `limit`.
    pub async fn progress(&self, more: u64, limit: Duration) -> Result<()> {
        let before = self.shared.succeeded.lock().clone();
        let goal = self.shared.steps() + more;
        eventually("successful steps", limit, async || {
            if self.writers.iter().any(JoinHandle::is_finished) {
                return Ok(());
            }
            ensure!(self.shared.steps() >= goal, "{} of {goal}", self.shared.steps());
            let now = self.shared.succeeded.lock();
            for (kind, _) in commands::MIX {
                ensure!(now.get(kind) > before.get(kind), "no {kind:?} step succeeded");
            }
            Ok(())
        })
        .await
    }

    /// Stops the workload and compares the copy with the documents on every node. The cluster must be healthy.
    ///
    /// # Errors
    /// Fails if a call got an unexpected error, or if the copy or an index differs from the documents.
    pub async fn finish(self) -> Result<Report> {
        let Self { shared, writers, reader, stop } = self;
        drop(stop);
        for writer in writers {
            writer.await??;
        }
        let mut mirror = reader.await??;
        eventually("the default tombstone retention", HEAL_LIMIT, async || {
            Ok(commands::reset_retention(&shared.nodes.at(0).1, &shared.database).await?)
        })
        .await?;
        for node in 0..shared.nodes.len() {
            let (_, caller) = shared.nodes.at(node);
            // A document can expire between the end of the feed and the listing. A lost change fails every attempt.
            let what = format!("the copy from the feed equals the documents on n{}", node + 1);
            eventually(&what, HEAL_LIMIT, async || mirror.compare(&caller).await).await?;
            for index in indexes::permanent() {
                eventually("an index agrees with a scan", HEAL_LIMIT, async || {
                    let compared = indexes::compare(&caller, &shared.database, &index).await?;
                    ensure!(compared, "the database is still changing");
                    Ok(())
                })
                .await?;
            }
        }
        Ok(mirror.report(shared.steps()))
    }
}

impl Shared {
    fn steps(&self) -> u64 {
        self.succeeded.lock().values().sum()
    }
}

async fn write(shared: Arc<Shared>, seed: u64) -> Result<()> {
    let mut rng = StdRng::seed_from_u64(seed);
    while !shared.stop.is_cancelled() {
        shared.pace.turn().await;
        let (_, caller) = shared.nodes.at(rng.random_range(0..shared.nodes.len()));
        let step = Step::random(&mut rng, shared.steps());
        match timeout(STEP_LIMIT, step.run(&caller, &shared.database)).await {
            Ok(Ok(())) => *shared.succeeded.lock().entry(step.kind).or_default() += 1,
            Ok(Err(status)) if step.may_fail_with(&status) => {}
            Ok(Err(status)) if !is_transient(&status) => bail!("{step:?} failed: {status:?}"),
            Ok(Err(_)) | Err(_) => sleep(BACKOFF).await,
        }
    }
    Ok(())
}

/// Follows the feed, and resumes it on the next node whenever the stream breaks or stalls.
async fn read(shared: Arc<Shared>) -> Result<Mirror> {
    let mut mirror = Mirror::new(&shared.database);
    for node in 0.. {
        let (_, caller) = shared.nodes.at(node);
        match shared.stop.run_until_cancelled(mirror.follow(&caller, false)).await {
            None => break,
            Some(Ok(())) => bail!("the change feed ended without an error"),
            Some(Err(status)) if is_transient(&status) => sleep(BACKOFF).await,
            Some(Err(status)) => return Err(status).context("following the change feed"),
        }
    }
    Ok(mirror)
}

/// Returns whether a fault can explain the error.
fn is_transient(status: &Status) -> bool {
    let reason = reason(status);
    // HTTP/2 connection errors carry no reason code. A node that resumes after a pause finds many cancelled calls and
    // closes the connection with ENHANCE_YOUR_CALM, which gRPC reports as RESOURCE_EXHAUSTED.
    let connection_broke =
        matches!(status.code(), Code::Internal | Code::ResourceExhausted) && reason.is_empty();
    // A node with a wrong clock can reject a valid certificate or prune tombstones early.
    let wrong_clock = matches!(reason.as_str(), "CERTIFICATE_NOT_YET_VALID" | "CHANGES_PRUNED");
    worth_a_retry(status.code()) || connection_broke || wrong_clock
}
