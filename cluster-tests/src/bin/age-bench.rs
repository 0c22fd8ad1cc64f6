//! Measures whether calls become slower as a database grows or ages, and whether memory and disk use level off.
#![allow(clippy::print_stdout)] // Prints its results.

use std::{
    fs,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use clap::Parser;
use cluster_tests::{
    backup_schedule::pinned_clients,
    caller::Caller,
    cluster::Cluster,
    indexes,
    machine::memory_mib,
    orders::{COLLECTION, Orders, id},
    request, writes,
};
use futures::future::try_join_all;
use rookery_proto::{database::v1::CreateDatabaseRequest, document::v1::QueryDocumentsRequest};
use tokio::time::{MissedTickBehavior, interval, sleep};

const DATABASE: &str = "orders";
const ORDERS: Orders = Orders { bytes: 200 };
/// The number of documents that calls use. They are spread over the database, so each one has its own block.
const WORKING_SET: u32 = 10_000;
const CLIENTS: u32 = 16;
/// The number of IDs for expiring documents. They are reused, because each deleted ID keeps a tombstone for two weeks.
const SESSIONS: u32 = 50_000;
const SESSION_LIFE_MS: i64 = 20_000;
/// The compactions of a load have ended when no store changes its size for this long.
const SETTLE_TIME: Duration = Duration::from_secs(15);
const ROUND: Duration = Duration::from_millis(500);
const ROUNDS: usize = 7;
/// These fill the cache, and are not counted.
const WARM_UP_ROUNDS: usize = 4;
/// The size of the cluster that all others are compared with. It receives no calls between the measurements.
const REFERENCE_DOCUMENTS: u32 = 100_000;

/// Measure puts, gets and indexed queries on a local three-node cluster, by size and by age
#[derive(Debug, Parser)]
#[command(version)]
struct Arguments {
    /// Numbers of documents; each gets its own cluster
    #[arg(long, value_delimiter = ',', default_value = "100000,5000000")]
    documents: Vec<u32>,
    /// Duration of the overwrites and expirations in the first cluster; results are pruned after 61 minutes
    #[arg(long, default_value_t = 70)]
    minutes: u64,
    /// Minutes between two measurements
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..))]
    interval_minutes: u64,
    /// Rate of the writes between the measurements; half of them expire
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    writes_per_second: u32,
    /// Cache size of each node
    #[arg(long, default_value_t = 256)]
    cache_mib: u32,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let arguments = Arguments::parse();
    ensure!(
        arguments.documents.iter().all(|count| *count >= WORKING_SET),
        "use at least {WORKING_SET} documents"
    );
    println!(
        "{CLIENTS} clients call the leader, for {WORKING_SET} documents of about {} bytes.",
        ORDERS.bytes
    );
    println!(
        "Rates are the median of {ROUNDS} rounds. Memory and disk use are those of the leader."
    );
    println!(
        "Percentages compare with a cluster of {REFERENCE_DOCUMENTS} documents, measured in turns."
    );
    let mut reference = load(REFERENCE_DOCUMENTS, arguments.cache_mib).await?;
    println!("\n| documents | minutes | puts/s | gets/s | queries/s | resident MiB | disk MiB |");
    println!("| --- | --- | --- | --- | --- | --- | --- |");
    for (position, &count) in arguments.documents.iter().enumerate() {
        let mut cluster = load(count, arguments.cache_mib).await?;
        let start = Instant::now();
        let duration = Duration::from_secs(if position == 0 { arguments.minutes * 60 } else { 0 });
        loop {
            let leader = cluster.leader(DATABASE).await?;
            let workload = Workload { caller: cluster.admin(leader)?, count };
            let minutes = start.elapsed().as_secs() / 60;
            let reference_leader = reference.leader(DATABASE).await?;
            let caller = reference.admin(reference_leader)?;
            let rates = workload.compare(&Workload { caller, count: REFERENCE_DOCUMENTS }).await?;
            let (memory, disk) = usage_mib(&cluster, leader)?;
            println!("| {count} | {minutes} | {} | {memory} | {disk} |", rates.join(" | "));
            let Some(left) = duration.checked_sub(start.elapsed()) else { break };
            let step = left.min(Duration::from_secs(arguments.interval_minutes * 60));
            workload.age(step, arguments.writes_per_second).await?;
        }
        cluster.finish().await?;
    }
    reference.finish().await
}

fn median(mut figures: [f64; ROUNDS]) -> f64 {
    figures.sort_by(f64::total_cmp);
    figures[ROUNDS / 2]
}

/// Returns a cluster with this many documents, and an index on them.
async fn load(count: u32, cache_mib: u32) -> Result<Cluster> {
    let cache_mib = cache_mib.to_string();
    let settings = [("storage.cache_mib", cache_mib.as_str()), ("clients.calls_per_second", "0")];
    let mut cluster = Cluster::start_with(3, &settings).await?;
    cluster.expect_in_logs("Stalling writes");
    let name = DATABASE.to_owned();
    let request = CreateDatabaseRequest { name, size_bytes_max: Some(0), ..Default::default() };
    pinned_clients(&cluster)?[0].create_database(request).await?;
    let leader = cluster.leader(DATABASE).await?;
    let caller = cluster.admin(leader)?;
    caller.put_index(DATABASE, &indexes::definition("Number", COLLECTION, &["Number"])).await?;
    caller.wait_for_indexes(DATABASE, Duration::from_secs(60)).await?;
    ORDERS.insert(&pinned_clients(&cluster)?[leader], DATABASE, count as usize).await?;
    let mut previous = Vec::new();
    loop {
        let sizes = (0..cluster.nodes.len()).map(|node| Ok(usage_mib(&cluster, node)?.1));
        let sizes = sizes.collect::<Result<Vec<_>>>()?;
        if sizes == previous {
            return Ok(cluster);
        }
        previous = sizes;
        sleep(SETTLE_TIME).await;
    }
}

/// Returns the resident memory of a node and the size of its store.
fn usage_mib(cluster: &Cluster, node: usize) -> Result<(u64, u64)> {
    let node = &cluster.nodes[node];
    let memory =
        node.pid().and_then(|pid| memory_mib(pid, "VmRSS")).context("the node has exited")?;
    // A compaction can delete a file at any time.
    let files =
        fs::read_dir(node.data().join("store"))?.filter_map(|file| file.ok()?.metadata().ok());
    Ok((memory, files.map(|file| file.len()).sum::<u64>() >> 20))
}

#[derive(Clone, Copy)]
enum Call {
    Put,
    Get,
    Query,
    PutExpiring,
}

struct Workload {
    caller: Caller,
    count: u32,
}

impl Workload {
    /// Returns the table cells for puts, gets and queries. The speed of a shared machine changes within an hour, so only
    /// the ratio to a reference shows a trend.
    async fn compare(&self, reference: &Self) -> Result<Vec<String>> {
        let mut cells = Vec::new();
        for call in [Call::Put, Call::Get, Call::Query] {
            for workload in [self, reference].repeat(WARM_UP_ROUNDS) {
                workload.rate(call).await?;
            }
            let (mut rates, mut ratios) = ([0.0; ROUNDS], [0.0; ROUNDS]);
            for (rate, ratio) in rates.iter_mut().zip(&mut ratios) {
                *rate = self.rate(call).await?;
                *ratio = *rate / reference.rate(call).await?;
            }
            cells.push(format!("{:.0} ({:.0} %)", median(rates), median(ratios) * 100.0));
        }
        Ok(cells)
    }

    async fn rate(&self, call: Call) -> Result<f64> {
        let start = Instant::now();
        let clients = (0..CLIENTS).map(|_| async move {
            let mut calls = 0_u32;
            while start.elapsed() < ROUND {
                self.send(call).await?;
                calls += 1;
            }
            anyhow::Ok(calls)
        });
        let calls: u32 = try_join_all(clients).await?.into_iter().sum();
        Ok(f64::from(calls) / start.elapsed().as_secs_f64())
    }

    /// Overwrites documents and creates expiring ones, at a fixed rate.
    async fn age(&self, duration: Duration, per_second: u32) -> Result<()> {
        let start = Instant::now();
        let clients = (0..CLIENTS).map(|client: u32| async move {
            let mut ticks = interval(Duration::from_secs(CLIENTS.into()) / per_second);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
            while start.elapsed() < duration {
                ticks.tick().await;
                self.send(if client.is_multiple_of(2) { Call::Put } else { Call::PutExpiring })
                    .await?;
            }
            anyhow::Ok(())
        });
        try_join_all(clients).await.map(drop)
    }

    async fn send(&self, call: Call) -> Result<()> {
        let at = (rand::random_range(0..WORKING_SET) * (self.count / WORKING_SET)) as usize;
        match call {
            Call::Put => {
                let write = writes::put_in(&id(at), COLLECTION, &ORDERS.json(at));
                self.caller.batch(DATABASE, vec![write]).await?;
            }
            Call::Get => drop(self.caller.get(DATABASE, &id(at)).await?),
            Call::Query => {
                let query = format!("from {COLLECTION} where Number = {at}");
                let page = self
                    .caller
                    .query(request!(DATABASE, QueryDocumentsRequest { query: query }))
                    .await?;
                ensure!(
                    page.rows.len() == 1 && page.summary.index == "Number",
                    "{:?}",
                    page.summary
                );
            }
            Call::PutExpiring => {
                let session = format!("sessions/{}", rand::random_range(0..SESSIONS));
                let write = writes::put_expiring(&session, writes::now_unix_ms() + SESSION_LIFE_MS);
                self.caller.batch(DATABASE, vec![write]).await?;
            }
        }
        Ok(())
    }
}
