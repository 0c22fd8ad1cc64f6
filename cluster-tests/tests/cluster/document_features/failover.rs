//! Document features while nodes are killed.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use anyhow::{Result, ensure};
use cluster_tests::{
    chaos::effects::{LOG_LEVEL, snapshots_installed},
    cluster::{Cluster, START_LIMIT},
    request, scaled,
    scenario::Runner,
    scenarios,
    wait::eventually,
    workloads::{Nodes, features},
    writes::{self, now_unix_ms},
};
use futures::future::try_join_all;
use rookery_proto::document::v1::BatchWriteRequest;

use super::{expiration::sleep_until, fixture::Database, updates::generate_ids};

#[tokio::test(flavor = "multi_thread")]
async fn ids_counters_and_expiry_survive_the_loss_of_the_leader() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let runner = Runner::independent();
    scenarios!(
        runner,
        [
            retried_puts_get_consecutive_ids(&mut cluster),
            new_leader_deletes_expired_documents(&mut cluster),
            lease_expires_while_all_nodes_are_down(&mut cluster),
            retried_additions_count_once(&mut cluster),
        ]
    );
    runner.finish()?;
    cluster.finish().await
}

async fn retried_puts_get_consecutive_ids(cluster: &mut Cluster) -> Result<()> {
    let db = Database::create(cluster, "ids").await?;
    let acknowledged = AtomicUsize::new(0);
    kill_leader_during(cluster, &db, generate_ids(&db, &acknowledged), &acknowledged, 1).await
}

async fn retried_additions_count_once(cluster: &mut Cluster) -> Result<()> {
    let db = Database::create(cluster, "counters").await?;
    let etag = db.write(writes::put("a", "{}")).await?.etag;
    let acknowledged = AtomicUsize::new(0);
    let add = writes::add_to_counter("a", "views", 1);
    let request = request!(db.name, BatchWriteRequest { writes: [add] });
    let additions_each: i64 = scaled(20, 100);
    let clients = (0..100).map(async |client| {
        for _ in 0..additions_each {
            db.via(client).batch_write(request.clone()).await?;
            acknowledged.fetch_add(1, Ordering::Relaxed);
        }
        anyhow::Ok(())
    });
    kill_leader_during(cluster, &db, try_join_all(clients), &acknowledged, scaled(400, 2000))
        .await?;
    ensure!(db.counter("a", "views").await? == Some(100 * additions_each));
    ensure!(db.get("a").await?.etag == etag);
    Ok(())
}

/// Kills the leader as soon as `threshold` calls of `work` are acknowledged, and restarts it when `work` is done.
async fn kill_leader_during<T>(
    cluster: &mut Cluster,
    db: &Database,
    work: impl Future<Output = Result<T>>,
    acknowledged: &AtomicUsize,
    threshold: usize,
) -> Result<()> {
    let leader = cluster.leader(&db.name).await?;
    let kill = async {
        // Needs no deadline: `work` either reaches the threshold or fails.
        while acknowledged.load(Ordering::Relaxed) < threshold {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        cluster.nodes[leader].kill()?;
        Ok(acknowledged.load(Ordering::Relaxed))
    };
    let (_, before_kill) = tokio::try_join!(work, kill)?;
    ensure!(before_kill < acknowledged.load(Ordering::Relaxed), "the kill interrupted no call");
    restart(cluster).await?;
    // The restarted node may have thousands of entries to apply.
    eventually("the node catches up", START_LIMIT, async || cluster.same_state().await.map(drop))
        .await
}

async fn new_leader_deletes_expired_documents(cluster: &mut Cluster) -> Result<()> {
    let db = Database::create(cluster, "expiry").await?;
    let start = now_unix_ms();
    db.batch((0..1000).map(|_| writes::put_expiring("sessions/", start + 5000)).collect()).await?;
    db.get("sessions/1000").await?;
    let leader = cluster.leader(&db.name).await?;
    sleep_until(start + 4000).await;
    cluster.nodes[leader].kill()?;
    cluster.leader(&db.name).await?;
    let survivors = cluster.running();
    eventually("the documents expire", Duration::from_secs(3), async || {
        for &node in &survivors {
            let remaining = db.local_ids(node).await?.len();
            ensure!(remaining == 0, "n{} still has {remaining} documents", node + 1);
        }
        Ok(())
    })
    .await?;
    restart(cluster).await?;
    cluster.same_state().await.map(drop)
}

async fn lease_expires_while_all_nodes_are_down(cluster: &mut Cluster) -> Result<()> {
    let db = Database::create(cluster, "leases").await?;
    let expiry = now_unix_ms() + 1000;
    db.write(writes::put_value("lease", "1", expiry)).await?;
    for node in &mut cluster.nodes {
        node.kill()?;
    }
    sleep_until(expiry).await;
    restart(cluster).await?;
    db.write(writes::if_new(writes::put_value("lease", "2", 0))).await?;
    Ok(())
}

/// Starts every node that is down.
async fn restart(cluster: &mut Cluster) -> Result<()> {
    for node in &mut cluster.nodes {
        if !node.running() {
            node.start()?;
        }
    }
    cluster.ready().await
}

#[tokio::test(flavor = "multi_thread")]
#[allow(clippy::print_stderr)] // Prints the seed and the coverage.
async fn replicas_and_feed_agree_after_kills_and_snapshots() -> Result<()> {
    const DB: &str = "mixed";
    let seed =
        std::env::var("FEATURES_SEED").map_or(Ok(rand::random()), |seed| seed.parse::<u64>())?;
    eprintln!("FEATURES_SEED={seed}");
    let settings = [
        ("raft.snapshot_after_entries", "50"),
        ("raft.hold_entries_ms", "500"),
        ("log.level", LOG_LEVEL),
    ];
    let mut cluster = Cluster::start_with(3, &settings).await?;
    let nodes = Arc::new(Nodes::new(Database::create(&cluster, DB).await?.callers));
    let load = features::Load::start(&nodes, DB, Some(200.0), seed);
    load.progress(100, START_LIMIT).await?;
    // Killing each node in turn hits the leader and the node that serves the feed at least once. In the end, every
    // replica has been restored from a snapshot.
    for victim in 0..3 {
        let log = cluster.nodes[victim].log();
        let installed = snapshots_installed(&log);
        cluster.nodes[victim].kill()?;
        // Logs are purged 256 entries at a time, and the entries of the last half second are retained.
        load.progress(600, 2 * START_LIMIT).await?;
        restart(&mut cluster).await?;
        eventually("the node installs a snapshot", START_LIMIT, async || {
            ensure!(snapshots_installed(&log) > installed);
            Ok(())
        })
        .await?;
        load.progress(100, START_LIMIT).await?;
    }
    let report = load.finish().await?;
    eprintln!("{report}");
    ensure!(report.documents >= 50 && report.restarts == 0, "{report}");
    cluster.same_state().await?;
    cluster.finish().await
}
