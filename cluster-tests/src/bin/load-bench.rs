//! Compares the ways to load documents with PostgreSQL's COPY, then imports and exports a large file.
#![allow(clippy::print_stdout)] // Prints its results.

use std::{
    cell::Cell,
    fs::{self, File},
    io::{BufWriter, Read as _, Write as _},
    path::Path,
    process::Stdio,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use clap::Parser;
use cluster_tests::{
    binary,
    caller::put_request,
    cluster::Cluster,
    machine::memory_mib,
    orders::{Orders, id},
    queries::postgres::Postgres,
};
use futures::future::try_join_all;
use rookery_proto::document::v1::PutDocumentRequest;

const WRITERS: usize = 64;
const PUT_DURATION: Duration = Duration::from_secs(4);
const METHODS: [&str; 4] = ["puts, 64 clients", "doc bulk", "db import", "PostgreSQL COPY"];

/// Measure bulk insert, import and export on a local three-node cluster
#[derive(Debug, Parser)]
#[command(version)]
struct Arguments {
    /// Number of rounds of the comparison; 0 skips it
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Documents per round and method
    #[arg(long, default_value_t = 50_000)]
    documents: usize,
    /// Approximate size of a document, in bytes
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(100..=4_000_000))]
    document_bytes: u32,
    /// Size of the file that is imported and exported, in MB; 0 skips it
    #[arg(long, default_value_t = 1_000)]
    file_mb: usize,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let Arguments { rounds, documents, document_bytes, file_mb } = Arguments::parse();
    let orders = Orders { bytes: document_bytes as usize };
    println!("Documents of about {document_bytes} bytes, in ID order.");
    println!("Rookery: three nodes, mutual TLS, encryption at rest, calls to the leader.");
    // The two parts are independent, so a failure of the first does not cancel the second.
    let comparison = if rounds > 0 { compare(orders, rounds, documents).await } else { Ok(()) };
    if let Err(error) = &comparison {
        println!("The comparison failed: {error:#}");
    }
    if file_mb > 0 {
        round_trip(orders, (file_mb * 1_000_000).div_ceil(orders.line(0).len())).await?;
    }
    comparison
}

async fn compare(orders: Orders, rounds: usize, count: usize) -> Result<()> {
    println!(
        "PostgreSQL: one server, Unix socket, no encryption, jsonb with a primary key, one transaction."
    );
    let postgres = Postgres::start(&["shared_buffers=512MB", "max_wal_size=4GB"]).await?;
    let mut cluster = start_cluster().await?;
    write_lines(&cluster.folder().join("in.jsonl"), (0..count).map(|at| orders.line(at)))?;
    let rows = cluster.folder().join("in.tsv");
    write_lines(&rows, (0..count).map(|at| format!("{}\t{}", id(at), orders.json(at))))?;
    let mut rates = METHODS.map(|_| Vec::new());
    for round in 0..rounds {
        // The order rotates, so that no method always inherits the same background work.
        for method in (0..METHODS.len()).map(|at| (at + round) % METHODS.len()) {
            let name = format!("orders_{round}_{method}");
            rates[method].push(match method {
                0 => puts(&mut cluster, &name, orders).await?,
                1 => {
                    load(&mut cluster, &name, &format!("doc bulk {name} -f in.jsonl"), count)
                        .await?
                }
                2 => {
                    load(&mut cluster, &name, &format!("db import {name} in.jsonl"), count).await?
                }
                _ => copy(&postgres, &name, &rows, count).await?,
            });
            println!("round {round}, {}: {:.0} documents/s", METHODS[method], rates[method][round]);
        }
    }
    println!(
        "\n| documents/s | median | min | max | median / puts |\n| --- | --- | --- | --- | --- |"
    );
    for rates in &mut rates {
        rates.sort_by(f64::total_cmp);
    }
    for (method, own) in METHODS.iter().zip(&rates) {
        let (median, min, max) = (own[rounds / 2], own[0], own[rounds - 1]);
        println!(
            "| {method} | {median:.0} | {min:.0} | {max:.0} | {:.1} |",
            median / rates[0][rounds / 2]
        );
    }
    cluster.finish().await
}

async fn puts(cluster: &mut Cluster, database: &str, orders: Orders) -> Result<f64> {
    let leader = create(cluster, database).await?;
    let (caller, next, start) = (cluster.admin(leader)?, Cell::new(0), Instant::now());
    let writers = (0..WRITERS).map(async |_| {
        while start.elapsed() < PUT_DURATION {
            let at = next.replace(next.get() + 1);
            let request = put_request(database, &id(at), &orders.json(at));
            caller
                .documents()
                .put_document(PutDocumentRequest { collection: Some("Orders".into()), ..request })
                .await?;
        }
        anyhow::Ok(())
    });
    try_join_all(writers).await?;
    Ok(next.get() as f64 / start.elapsed().as_secs_f64())
}

async fn load(cluster: &mut Cluster, database: &str, line: &str, count: usize) -> Result<f64> {
    let leader = create(cluster, database).await?;
    let seconds = rookery(cluster, leader, line).await?.seconds;
    let stats = rookery(cluster, leader, &format!("db stats {database}")).await?.stdout;
    ensure!(
        serde_json::from_str::<serde_json::Value>(&stats)?["documents"] == count,
        "after `{line}`: {stats}"
    );
    Ok(count as f64 / seconds)
}

async fn copy(postgres: &Postgres, table: &str, rows: &Path, count: usize) -> Result<f64> {
    postgres
        .connect()
        .await?
        .query(&format!("create table {table} (id text primary key, doc jsonb)"))
        .await?;
    let mut psql = postgres.psql();
    psql.arg("--command").arg(format!("\\copy {table} from '{}'", rows.display()));
    let run = measure(psql.into()).await?;
    ensure!(run.stdout.trim() == format!("COPY {count}"), "psql printed: {}", run.stdout);
    // Otherwise autovacuum would process the table while another method is measured.
    postgres.connect().await?.query(&format!("drop table {table}")).await?;
    Ok(count as f64 / run.seconds)
}

async fn round_trip(orders: Orders, count: usize) -> Result<()> {
    let mut cluster = start_cluster().await?;
    let (input, output) = (cluster.folder().join("in.jsonl"), cluster.folder().join("out.jsonl"));
    let header = r#"{"@export":"jsonl","version":1}"#.to_owned();
    let lines = [header].into_iter().chain((0..count).map(|at| orders.line(at)));
    write_lines(&input, lines.chain([format!(r#"{{"@end":true,"documents":{count}}}"#)]))?;
    let mb = fs::metadata(&input)?.len() as f64 / 1e6;
    let leader = create(&mut cluster, "large").await?;
    println!(
        "\n| {mb:.0} MB, {count} documents | seconds | MB/s | peak MiB, client | peak MiB so far, nodes |"
    );
    println!("| --- | --- | --- | --- | --- |");
    for line in ["db import large in.jsonl", "db export large --out out.jsonl"] {
        let Run { seconds, peak_mib: client, .. } = rookery(&cluster, leader, line).await?;
        let nodes: Vec<_> = cluster.nodes.iter().filter_map(|node| peak_mib(node.pid()?)).collect();
        println!("| {line} | {seconds:.1} | {:.1} | {client} | {nodes:?} |", mb / seconds);
    }
    ensure!(are_equal(&input, &output)?, "the exported file differs from the imported one");
    println!("\nThe exported file equals the imported one, byte for byte.");
    cluster.finish().await
}

async fn start_cluster() -> Result<Cluster> {
    Cluster::start_with(3, &[("clients.calls_per_second", "0")]).await
}

/// Creates a database and returns its leader.
async fn create(cluster: &mut Cluster, database: &str) -> Result<usize> {
    rookery(cluster, 0, &format!("db create {database} --size-max none")).await?;
    cluster.leader(database).await
}

fn write_lines(path: &Path, lines: impl Iterator<Item = String>) -> Result<()> {
    let mut file = BufWriter::new(File::create(path)?);
    for line in lines {
        writeln!(file, "{line}")?;
    }
    // Otherwise the kernel would write the file back during the measurement.
    Ok(file.into_inner()?.sync_all()?)
}

fn are_equal(left: &Path, right: &Path) -> Result<bool> {
    let (left, right) = (File::open(left)?, File::open(right)?);
    let next = |file: &File| {
        let mut block = Vec::new();
        file.take(1 << 20).read_to_end(&mut block).map(|_| block)
    };
    loop {
        let (left, right) = (next(&left)?, next(&right)?);
        if left != right || left.is_empty() {
            return Ok(left == right);
        }
    }
}

struct Run {
    seconds: f64,
    peak_mib: u64,
    stdout: String,
}

async fn rookery(cluster: &Cluster, node: usize, line: &str) -> Result<Run> {
    let mut command = binary::command()?;
    command
        .current_dir(cluster.folder())
        .env("ROOKERY_CONTEXT_FILE", &cluster.package)
        .env("ROOKERY_CONFIG", cluster.folder().join("config"))
        .env("ROOKERY_ADDRESS", cluster.nodes[node].addresses.client.to_string())
        .args(line.split(' ').chain(["-o", "json"]));
    measure(command).await.with_context(|| format!("rookery {line}"))
}

/// Runs a command that must succeed, and samples its peak memory until it exits.
async fn measure(mut command: tokio::process::Command) -> Result<Run> {
    let start = Instant::now();
    let child = command.stdout(Stdio::piped()).spawn()?;
    let (pid, mut peak) = (child.id(), 0);
    let mut exit = std::pin::pin!(child.wait_with_output());
    let output = loop {
        match tokio::time::timeout(Duration::from_millis(20), &mut exit).await {
            Ok(output) => break output?,
            Err(_) => peak = pid.and_then(peak_mib).unwrap_or(peak),
        }
    };
    ensure!(output.status.success(), "{}", output.status);
    Ok(Run {
        seconds: start.elapsed().as_secs_f64(),
        peak_mib: peak,
        stdout: String::from_utf8(output.stdout)?,
    })
}

/// Returns the peak resident memory of a running process.
fn peak_mib(pid: u32) -> Option<u64> {
    memory_mib(pid, "VmHWM")
}
