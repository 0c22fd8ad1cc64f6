//! The cost of a put and a get, measured in operation counts, which do not depend on the speed of the machine.

use std::time::Instant;

use anyhow::{Context as _, Result};
use cluster_tests::cluster::Cluster;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

const CALLS: usize = 300;

/// Until a database is idle, its leader polls for background work. A slow machine makes more polls per call.
const POLL_READS_PER_SECOND: f64 = 30.0;

/// The metrics pages read the figures of the database, with a margin.
const SCRAPE_READS: f64 = 30.0;

/// Heartbeats and other calls that do not depend on the load, with a margin.
const BACKGROUND_CALLS_PER_SECOND: f64 = 150.0;

/// Each row has a type of work, its metric, and the maximum count per put and per get, summed over all three nodes. The
/// metrics include background work (heartbeats, registry freshness checks), so the limits are higher than the exact
/// costs.
const COSTS: [(&str, &str, f64, f64); 5] = [
    // Each node syncs its log once.
    ("syncs of the log", "storage_operations_total{operation=\"sync\"}", 3.3, 0.3),
    // The sentinel is synced at most ten times per second.
    ("syncs of the sentinel", "storage_operations_total{operation=\"sentinel-sync\"}", 1.5, 0.3),
    // Each node writes the log entry and the state.
    ("writes", "storage_operations_total{operation=\"write\"}", 6.6, 0.3),
    // Each node reads the document and the stored result for the request ID.
    ("reads", "storage_operations_total{operation=\"read\"}", 9.6, 1.3),
    // A put needs two appends and two commit notifications. A get needs no call, because the leader has a lease.
    ("calls between nodes", "peer_calls_total", 8.0, 0.5),
];

#[tokio::test]
#[allow(clippy::print_stderr)] // Prints figures.
async fn put_and_get_stay_within_their_cost_budgets() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.admin(0)?.create_database("sales", 3).await?;
    let leader = cluster.leader("sales").await?;
    let client = cluster.admin(leader)?;
    // Create the document before the measurement, so that all measured writes are updates.
    client.put("sales", "a", "{\"n\":100}").await?;
    let before = work(&cluster).await?;
    let start = Instant::now();
    for n in 0..CALLS {
        client.put("sales", "a", &format!("{{\"n\":{}}}", 100 + n)).await?;
    }
    let poll_reads = start.elapsed().as_secs_f64() * POLL_READS_PER_SECOND;
    let start = Instant::now();
    let between = work(&cluster).await?;
    for _ in 0..CALLS {
        client.get("sales", "a").await?;
    }
    let after = work(&cluster).await?;
    let get_seconds = start.elapsed().as_secs_f64();
    let mut problems = Vec::new();
    for (at, (name, _, put_max, get_max)) in COSTS.into_iter().enumerate() {
        let polls = if name == "reads" { poll_reads } else { 0.0 };
        let put = (between[at] - before[at] - polls) / CALLS as f64;
        let background = match name {
            "calls between nodes" => get_seconds * BACKGROUND_CALLS_PER_SECOND,
            "reads" => get_seconds * POLL_READS_PER_SECOND + SCRAPE_READS,
            _ => 0.0,
        };
        let get = (after[at] - between[at] - background).max(0.0) / CALLS as f64;
        eprintln!("{name}: {put:.2} for a put, {get:.2} for a get");
        if put > put_max || get > get_max {
            problems.push(format!("{name}: {put:.2} for a put, {get:.2} for a get"));
        }
    }
    anyhow::ensure!(problems.is_empty(), "more than it should be: {problems:#?}");
    cluster.finish().await
}

/// Returns the metrics of [`COSTS`], each summed over all nodes.
async fn work(cluster: &Cluster) -> Result<Vec<f64>> {
    let mut sums = vec![0.0; COSTS.len()];
    for page in metrics(cluster).await? {
        for (sum, (_, metric, ..)) in sums.iter_mut().zip(COSTS) {
            *sum += value(&page, metric)?;
        }
    }
    Ok(sums)
}

/// Returns the number of calls that the running nodes have sent to each other.
pub(crate) async fn calls_between_nodes(cluster: &Cluster) -> Result<f64> {
    let pages = metrics(cluster).await?;
    pages.iter().map(|page| value(page, "peer_calls_total")).sum()
}

/// Returns the metrics pages of all running nodes.
async fn metrics(cluster: &Cluster) -> Result<Vec<String>> {
    let mut pages = Vec::new();
    for node in cluster.nodes.iter().filter(|node| node.pid().is_some()) {
        let mut stream = TcpStream::connect(node.addresses.ops).await?;
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await?;
        let mut page = String::new();
        stream.read_to_string(&mut page).await?;
        pages.push(page);
    }
    Ok(pages)
}

fn value(page: &str, metric: &str) -> Result<f64> {
    let mut lines = page.lines();
    let value = lines.find_map(|line| line.strip_prefix("rookery_")?.strip_prefix(metric));
    Ok(value.with_context(|| format!("no {metric} in {page}"))?.trim().parse()?)
}
