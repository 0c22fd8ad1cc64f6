//! Measures the CPU time and memory that idle databases use on each node.
#![allow(clippy::print_stdout)] // Prints its results.

use std::{fs, time::Duration};

use anyhow::{Context as _, Result};
use clap::Parser;
use cluster_tests::{cluster::Cluster, node::Node};
use futures::{StreamExt as _, TryStreamExt as _};

/// Number of databases that are created concurrently.
const AT_ONCE: usize = 8;
/// Time to wait for new databases to become idle.
const REST: Duration = Duration::from_secs(20);

/// Measure the CPU and memory usage of idle databases on a local three-node cluster
#[derive(Debug, Parser)]
#[command(version)]
struct Arguments {
    /// Number of empty databases
    #[arg(long, default_value_t = 1_000)]
    databases: usize,
    /// Duration of the measurement in seconds
    #[arg(long, default_value_t = 30)]
    seconds: u32,
}

#[tokio::main]
async fn main() -> Result<()> {
    let Arguments { databases, seconds } = Arguments::parse();
    let cluster = Cluster::start(3).await?;
    let admin = cluster.admin(0)?;
    futures::stream::iter(0..databases)
        .map(|at| {
            let admin = admin.clone();
            async move { admin.create_database(&format!("idle-{at}"), 3).await }
        })
        .buffer_unordered(AT_ONCE)
        .try_collect::<()>()
        .await?;
    tokio::time::sleep(REST).await;
    let before = cluster.nodes.iter().map(cpu_ticks).collect::<Result<Vec<_>>>()?;
    tokio::time::sleep(Duration::from_secs(seconds.into())).await;
    let after = cluster.nodes.iter().map(cpu_ticks).collect::<Result<Vec<_>>>()?;
    for (at, (before, after)) in before.into_iter().zip(after).enumerate() {
        // The kernel counts CPU time in hundredths of a second, so ticks per second equal the CPU usage in percent.
        let percent = (after - before) as f64 / f64::from(seconds);
        let mebibytes = cluster.status(at).await?.resident_bytes >> 20;
        let name = &cluster.nodes[at].name;
        println!("{name}: {percent:.1} % of a core, {mebibytes} MiB with {databases} databases");
    }
    cluster.finish().await
}

/// Returns the user and system time that a node has used since startup, in ticks.
fn cpu_ticks(node: &Node) -> Result<u64> {
    let pid = node.pid().context("the node is not running")?;
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    // The process name before the last parenthesis may contain spaces. User and system time are fields 14 and 15.
    let (_, fields) = stat.rsplit_once(") ").context("malformed stat file in /proc")?;
    let times = fields.split(' ').skip(11).take(2).map(str::parse::<u64>);
    Ok(times.sum::<Result<_, _>>()?)
}
