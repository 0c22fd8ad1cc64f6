//! A long-running differential test with generated queries.
#![allow(clippy::print_stdout)] // Prints its results.

use anyhow::Result;
use clap::Parser;
use cluster_tests::queries::{self, Options};

/// Compare generated queries on a local cluster with a reference evaluator and with PostgreSQL
#[derive(Debug, Parser)]
#[command(version)]
struct Arguments {
    /// Number of generated queries
    #[arg(long, default_value_t = 10_000)]
    count: usize,
    /// Seed of the first round; random by default
    #[arg(long, env = "QUERIES_SEED")]
    seed: Option<u64>,
    /// Run each query on one node per mode instead of on all nodes
    #[arg(long)]
    quick: bool,
}

#[tokio::main]
async fn main() -> Result<()> {
    let Arguments { count, seed, quick } = Arguments::parse();
    let options = Options { seed: seed.unwrap_or_else(rand::random), count, exhaustive: !quick };
    println!("{}", queries::run(&options).await?);
    Ok(())
}
