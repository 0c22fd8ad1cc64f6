//! Measures the CPU time and memory that idle databases use on each node.
#![allow(clippy::print_stdout)] // Prints its results.

use std::time::Duration;

use anyhow::Result;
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
    let before = cluster.nodes.iter().map(Node::cpu_time).collect::<Result<Vec<_>>>()?;
    tokio::time::sleep(Duration::from_secs(seconds.into())).await;
    let after = cluster.nodes.iter().map(Node::cpu_time).collect::<Result<Vec<_>>>()?;
    for (at, (before, after)) in before.into_iter().zip(after).enumerate() {
        let percent = 100.0 * after.saturating_sub(before).as_secs_f64() / f64::from(seconds);
        let mebibytes = cluster.status(at).await?.resident_bytes >> 20;
        let name = &cluster.nodes[at].name;
        println!("{name}: {percent:.1} % of a core, {mebibytes} MiB with {databases} databases");
    }
    cluster.finish().await
}
