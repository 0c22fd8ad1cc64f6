//! Measures the time from killing a leader (kill -9) to the next acknowledged write. The client retries on the other
//! nodes.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

use super::{
    arena::{Arena, DATABASE, MEMBERS},
    fault::{Action, Group},
    watch::{PLANTED, all_ready},
};
use crate::{
    caller::{Caller, put_request},
    cluster::HEAL_LIMIT,
};

/// Timeout for one attempt, after which the client tries the next node.
const ATTEMPT_LIMIT: Duration = Duration::from_millis(500);
const PAUSE: Duration = Duration::from_millis(5);

/// Ratio of database leader kills to cluster group leader kills.
const KILLS_PER_CLUSTER_LEADER: usize = 5;

/// Measured failover times, in ascending order.
#[derive(Debug, Default)]
pub struct Failovers {
    /// Failover times after killing the database leader, which forces an election in its group.
    pub of_database: Vec<Duration>,
    /// Failover times after killing the cluster group leader. If a different node led the database, the database group
    /// needed no election. At worst, the write then waited for a new cluster group leader.
    pub of_cluster: Vec<Duration>,
}

/// Measures `kills` database failovers, and a fifth as many cluster group failovers.
///
/// # Errors
/// The cluster does not recover within the recovery time limit (L2).
pub async fn measure(kills: usize, tell: fn(&str)) -> Result<Failovers> {
    let mut arena = Arena::start().await?;
    // `all_ready` reads this document.
    arena.cluster.admin(0)?.put(DATABASE, PLANTED, "{}").await?;
    let mut failovers = Failovers::default();
    for kill in 0..kills {
        failovers.of_database.push(failover(&mut arena, Group::Database, kill, tell).await?);
    }
    for kill in 0..kills.div_ceil(KILLS_PER_CLUSTER_LEADER) {
        failovers.of_cluster.push(failover(&mut arena, Group::Cluster, kill, tell).await?);
    }
    failovers.of_database.sort_unstable();
    failovers.of_cluster.sort_unstable();
    arena.finish().await?;
    Ok(failovers)
}

/// Kills the leader of a group and returns the time until the next write to the database is acknowledged. Then waits
/// until all nodes are ready.
async fn failover(
    arena: &mut Arena,
    group: Group,
    kill: usize,
    tell: fn(&str),
) -> Result<Duration> {
    let leader = arena.cast(group).await?.leader;
    let others: Vec<Caller> = (0..MEMBERS)
        .filter(|at| *at != leader)
        .map(|at| arena.cluster.admin(at))
        .collect::<Result<_>>()?;
    for other in &others {
        other.put(DATABASE, "failover", "{}").await?; // Opens the connections.
    }
    let began = Instant::now();
    arena.act(&Action::Kill(leader)).await?;
    next_write(&others, kill).await.with_context(|| format!("kill {kill} of {group:?}"))?;
    let took = began.elapsed();
    tell(&format!("kill {kill}: n{}, leader of {group:?}: {took:.2?}", leader + 1));
    arena.heal().await?;
    let ready = all_ready(arena, Instant::now()).await?;
    anyhow::ensure!(ready.after.is_some(), "not ready: {:?}", ready.notes);
    Ok(took)
}

/// Sends the same write, with the same request ID, to one node after another until it is acknowledged.
async fn next_write(callers: &[Caller], number: usize) -> Result<()> {
    let request = put_request(DATABASE, "failover", &format!("{{\"kill\":{number}}}"));
    let began = Instant::now();
    for caller in callers.iter().cycle() {
        let mut documents = caller.documents();
        let answer =
            tokio::time::timeout(ATTEMPT_LIMIT, documents.put_document(request.clone())).await;
        if matches!(answer, Ok(Ok(_))) {
            return Ok(());
        }
        anyhow::ensure!(began.elapsed() < HEAL_LIMIT, "no write was acknowledged: {answer:?}");
        tokio::time::sleep(PAUSE).await;
    }
    Ok(())
}

/// Returns the minimum, median, 99th percentile and maximum of sorted times.
#[must_use]
pub fn figures(times: &[Duration]) -> Option<[Duration; 4]> {
    let at = |percent: usize| times.get((times.len() * percent / 100).min(times.len() - 1));
    Some([*times.first()?, *at(50)?, *at(99)?, *times.last()?])
}
