//! Deleted data gives its disk space back.

use anyhow::{Result, ensure};
use cluster_tests::{
    cluster::{Cluster, HEAL_LIMIT},
    wait::eventually,
};

const DATABASE: &str = "sales";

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
