//! `rookery cluster status` on a healthy and on a degraded cluster.

use anyhow::{Result, ensure};
use cluster_tests::{
    cluster::{Cluster, START_LIMIT},
    wait::eventually,
};

#[tokio::test]
async fn status_reports_a_dead_node_and_missing_replicas() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    for line in [
        "db create sales",
        "db create solo --nodes n3",
        "cluster transfer-leader n1",
        "cluster transfer-leader n2 --group sales",
    ] {
        let output = cluster.run(0, line).await?;
        ensure!(output.code == 0, "{line}: {output:?}");
    }
    let healthy = [
        "n1 ok leader 1 0",
        "n2 ok follower 1 1",
        "n3 ok follower 2 1",
        "The cluster is healthy: 3 nodes, 2 databases.",
    ];
    let printed = check(&cluster, 0, &healthy).await?;
    ensure!(!printed.contains("sales"), "{printed}");
    cluster.nodes[2].kill()?;
    let degraded = [
        "n3 unreachable",
        "sales under-replicated n2 2/3",
        "solo no leader 0/1",
        "node n3 does not respond",
        "database sales has only 2 of 3 replicas running",
        "database solo has no leader",
    ];
    check(&cluster, 8, &degraded).await?;
    let json = cluster.run(0, "cluster status -o jsonl").await?;
    let row = r#""replication":"under-replicated","leader":"n2""#;
    ensure!(json.code == 8 && json.stdout.contains(row), "{json:?}");
    ensure!(cluster.run(0, "cluster status --local").await?.code == 0);
    cluster.finish().await
}

/// Waits until the command has this exit code and prints these texts. Returns its output without the alignment of
/// columns.
async fn check(cluster: &Cluster, code: i32, texts: &[&str]) -> Result<String> {
    eventually("the status", START_LIMIT, async || {
        let output = cluster.run(0, "cluster status").await?;
        let words = output.stdout.split_whitespace().chain(output.stderr.split_whitespace());
        let printed = words.collect::<Vec<_>>().join(" ");
        ensure!(output.code == code && texts.iter().all(|it| printed.contains(it)), "{output:?}");
        Ok(printed)
    })
    .await
}

#[tokio::test]
async fn health_names_the_node_that_a_new_cluster_is_waiting_for() -> Result<()> {
    let mut cluster = Cluster::prepare(2, &[]).await?;
    cluster.nodes[0].start()?;
    eventually("the reason", START_LIMIT, async || {
        let health = cluster.nodes[0].run(&["health"]).await?;
        ensure!(
            health.code == 8 && health.stderr.contains("no response yet from n2"),
            "{health:?}"
        );
        Ok(())
    })
    .await?;
    let status = cluster.run(0, "cluster status").await?;
    ensure!(status.stderr.contains("when all of its nodes are running"), "{status:?}");
    cluster.finish().await
}
