//! Runs the fault proxy as a separate process: `fault-proxy --listen 127.0.0.1:8474` serves the Toxiproxy HTTP API.

use std::net::SocketAddr;

use anyhow::{Context as _, Result};
use clap::Parser;
use cluster_tests::fault_proxy::{Proxies, serve};
use tokio::net::TcpListener;

/// A TCP proxy that injects network faults and implements the Toxiproxy 2 HTTP API.
#[derive(Debug, Parser)]
#[command(version)]
struct Arguments {
    /// Listen address of the HTTP API
    #[arg(long, default_value = "127.0.0.1:8474")]
    listen: SocketAddr,
    /// Random seed for toxicity, jitter and slicing
    #[arg(long, default_value_t = 0)]
    seed: u64,
}

#[tokio::main]
async fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let listener = TcpListener::bind(arguments.listen)
        .await
        .with_context(|| format!("listening on {}", arguments.listen))?;
    serve(listener, Proxies::new(arguments.seed)).await.context("serving")
}
