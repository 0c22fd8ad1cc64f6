//! Replicas that have stored their log, but are slow to apply it.

use anyhow::{Result, ensure};
use cluster_tests::{binary, cluster::Cluster, wait::eventually};

use super::LIMIT;

/// Starts three nodes. n3 pauses before it applies a command of a database.
async fn start(action: &str) -> Result<Cluster> {
    let mut cluster = Cluster::prepare(3, &[]).await?;
    let fault = ("FAILPOINTS".to_owned(), format!("database-apply-before={action}"));
    cluster.nodes[2].environment.push(fault);
    cluster.expect_in_logs("FAILPOINTS is set");
    for node in &mut cluster.nodes {
        node.start()?;
    }
    cluster.ready().await?;
    Ok(cluster)
}

async fn ok(cluster: &Cluster, node: usize, line: &str) -> Result<binary::Output> {
    let output = cluster.run(node, line).await?;
    ensure!(output.code == 0, "{line}: {output:?}");
    Ok(output)
}

#[tokio::test]
async fn new_replica_is_added_only_after_it_has_applied_its_log() -> Result<()> {
    let cluster = start("20*sleep(250)").await?;
    ok(&cluster, 0, "db create sales --nodes n1").await?;
    for number in 0..20 {
        cluster.admin(0)?.put("sales", &format!("d{number}"), "{}").await?;
    }
    let written = cluster.group(0, "sales").await?.applied_index;
    ok(&cluster, 0, "db group add sales n3").await?;
    let applied = cluster.group(2, "sales").await?.applied_index;
    ensure!(applied >= written, "n3 was added at index {applied} of {written}");
    ok(&cluster, 0, "db group remove sales n1 --yes").await?;
    cluster.admin(2)?.get("sales", "d19").await?;
    cluster.finish().await
}

#[tokio::test]
async fn replica_that_is_behind_forwards_reads_and_does_not_become_the_leader() -> Result<()> {
    let mut cluster = start("sleep(500)").await?;
    ok(&cluster, 0, "db create sales").await?;
    ok(&cluster, 0, "cluster transfer-leader n1").await?;
    ok(&cluster, 0, "cluster transfer-leader n1 --group sales").await?;
    // Write concurrently, so that n3 falls far behind even on a slow machine.
    let (admin, ids) = (cluster.admin(0)?, Vec::from_iter((0..200).map(|it| format!("d{it}"))));
    for chunk in ids.chunks(25) {
        futures::future::try_join_all(chunk.iter().map(|id| admin.put("sales", id, "{}"))).await?;
    }
    let written = cluster.group(0, "sales").await?.applied_index;

    cluster.admin(2)?.get("sales", "d199").await?;
    let query = ["doc", "query", "sales", "from @all_docs select count()"];
    ensure!(cluster.run_arguments(2, &query).await?.stdout.contains("200"));
    ensure!(ok(&cluster, 2, "db export sales").await?.stdout.contains("d199"));
    let refused = cluster.run(0, "cluster transfer-leader n3 --group sales").await?;
    ensure!(refused.stderr.contains("REPLICA_BEHIND"), "{refused:?}");
    // Both followers have the whole log, and a tie would go to n3.
    cluster.nodes[0].stop().await?;
    eventually("n2 leads", LIMIT, async || {
        ensure!(cluster.group(1, "sales").await?.role == "leader");
        Ok(())
    })
    .await?;
    ensure!(cluster.group(2, "sales").await?.applied_index < written, "n3 was not behind");
    cluster.nodes[2].kill()?;
    cluster.finish().await
}
