//! Deleted data gives its disk space back.

use std::{fs, time::Duration};

use anyhow::{Result, ensure};
use cluster_tests::{
    cluster::{Cluster, HEAL_LIMIT},
    request,
    wait::eventually,
    writes,
};
use rookery_client::{Client, Context};
use rookery_proto::database::v1::CompactDatabaseRequest;

const DATABASE: &str = "sales";
const RECLAIM_LIMIT: Duration = Duration::from_secs(90);

/// Stores documents of 1 MiB under `ids` different IDs.
async fn load(cluster: &Cluster, mib: usize, ids: usize) -> Result<()> {
    let (caller, json) = (cluster.admin(0)?, format!(r#"{{"a":"{}"}}"#, "x".repeat(1 << 20)));
    for number in 0..mib {
        caller.put(DATABASE, &(number % ids).to_string(), &json).await?;
    }
    Ok(())
}

async fn delete_documents(cluster: &Cluster, ids: usize) -> Result<()> {
    let deletes = (0..ids).map(|id| writes::delete(&id.to_string())).collect();
    Ok(cluster.admin(0)?.batch(DATABASE, deletes).await.map(drop)?)
}

async fn store_shrinks_below(cluster: &Cluster, mib: u64) -> Result<()> {
    eventually("the store shrinks", RECLAIM_LIMIT, async || {
        let mut bytes = 0;
        for file in fs::read_dir(cluster.nodes[0].data().join("store"))? {
            bytes += file?.metadata()?.len();
        }
        ensure!(bytes < mib << 20, "it has {} MiB instead of {mib}", bytes >> 20);
        Ok(())
    })
    .await
}

#[tokio::test]
async fn space_comes_back_after_a_compaction_and_after_a_deletion() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    cluster.admin(0)?.create_database(DATABASE, 1).await?;
    load(&cluster, 20, 20).await?;
    delete_documents(&cluster, 20).await?;
    let client = Client::new(&Context::from_package(&fs::read(&cluster.package)?)?)?;
    let started = client.compact_database(request!(DATABASE, CompactDatabaseRequest {})).await?;
    client.wait_for_operation(DATABASE, &started.operation_id).await?;
    store_shrinks_below(&cluster, 2).await?;

    load(&cluster, 20, 20).await?;
    delete_database(&cluster).await?;
    store_shrinks_below(&cluster, 2).await?;
    cluster.finish().await
}

#[tokio::test]
async fn log_and_files_shrink_with_their_database() -> Result<()> {
    let cluster = Cluster::start_with(1, &[("raft.hold_entries_ms", "500")]).await?;
    cluster.admin(0)?.create_database(DATABASE, 1).await?;
    load(&cluster, 60, 60).await?;
    delete_documents(&cluster, 60).await?;
    // What remains is the log of a small database.
    store_shrinks_below(&cluster, 30).await?;
    cluster.finish().await
}

async fn delete_database(cluster: &Cluster) -> Result<()> {
    let request = rookery_proto::database::v1::DeleteDatabaseRequest {
        name: DATABASE.to_owned(),
        request_id: cluster_tests::caller::request_id(),
        ..Default::default()
    };
    Ok(cluster.admin(0)?.databases().delete_database(request).await.map(drop)?)
}

#[tokio::test]
async fn the_key_of_a_deleted_database_outlives_a_slow_apply() -> Result<()> {
    let mut cluster = Cluster::start(1).await?;
    cluster.admin(0)?.create_database(DATABASE, 1).await?;
    cluster.nodes[0].stop().await?;
    cluster.expect_in_logs("FAILPOINTS is set");
    let slow = ("FAILPOINTS".to_owned(), "database-write-before=sleep(8000)".to_owned());
    cluster.nodes[0].environment.push(slow);
    cluster.nodes[0].start()?;
    // The new leader's first entry is being applied.
    eventually("the deletion", HEAL_LIMIT, async || {
        ensure!(cluster.group(0, DATABASE).await?.role == "leader");
        delete_database(&cluster).await
    })
    .await?;
    eventually("the replica is destroyed", 2 * HEAL_LIMIT, async || {
        ensure!(cluster.nodes[0].logged("shredding the local replica"));
        Ok(())
    })
    .await?;
    // A write without the key would be logged as an error by now, or while the node stops.
    cluster.finish().await
}
