//! Measures failover times: from killing a leader (kill -9) to the next acknowledged write. The client retries on the
//! other nodes.
#![allow(clippy::print_stdout)] // Prints its results.

use anyhow::{Context as _, Result};
use clap::Parser;
use cluster_tests::chaos::failover::{figures, measure};

/// Measure failover times on a local three-node cluster
#[derive(Debug, Parser)]
#[command(version)]
struct Arguments {
    /// Number of times to kill the database leader; the cluster group leader is killed one-fifth as often
    #[arg(long, default_value_t = 50)]
    kills: usize,
}

#[tokio::main]
async fn main() -> Result<()> {
    let kills = Arguments::parse().kills;
    let failovers = measure(kills, |line| println!("{line}")).await?;
    let [least, median, late, most] =
        figures(&failovers.of_database).context("no failovers were measured")?;
    println!(
        "{kills} kills of the database's leader: \
         min {least:.2?}, median {median:.2?}, p99 {late:.2?}, max {most:.2?}"
    );
    let [_, median, _, most] =
        figures(&failovers.of_cluster).context("no failovers were measured")?;
    let kills = failovers.of_cluster.len();
    println!("{kills} kills of the cluster group's leader: median {median:.2?}, max {most:.2?}");
    Ok(())
}
