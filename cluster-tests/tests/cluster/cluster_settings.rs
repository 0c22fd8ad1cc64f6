//! The settings of the whole cluster, changed with the command line.

use anyhow::{Result, ensure};
use cluster_tests::{
    binary,
    cluster::{Cluster, START_LIMIT},
    scenario::Runner,
    scenarios,
    wait::eventually,
};
use rookery_proto::cluster::v1::{
    ListDecisionsRequest, observer_service_client::ObserverServiceClient,
};

#[tokio::test]
async fn cluster_admin_changes_the_settings_of_the_cluster() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let runner = Runner::in_order();
    scenarios!(runner, [suspension_and_observer_log_survive_a_failover(&mut cluster)]);
    runner.finish()?;
    cluster.same_state().await?;
    cluster.finish().await
}

async fn suspension_and_observer_log_survive_a_failover(cluster: &mut Cluster) -> Result<()> {
    for line in ["db create sales", "cluster observer suspend", "db replicas sales 2"] {
        ok(cluster, 0, line).await?;
    }
    let leader = cluster.leader("cluster").await?;
    let other = (leader + 1) % 3;
    cluster.nodes[leader].kill()?;
    let log = eventually("the log is served without the old leader", START_LIMIT, async || {
        ok(cluster, other, "cluster observer log").await
    })
    .await?;
    ensure!(log.stdout.contains("suspend") && log.stderr.contains("is suspended"), "{log:?}");
    cluster.nodes[leader].start()?;
    cluster.ready().await?;
    let status = cluster.run(other, "cluster status").await?;
    ensure!(status.stderr.contains("the observer is suspended"), "{status:?}");

    ok(cluster, other, "cluster observer resume").await?;
    let all = eventually("the surplus replica is removed", START_LIMIT, async || {
        let all = decisions(cluster, other).await?;
        ensure!(all.iter().any(|it| it.starts_with("finish the removal of n")), "{all:?}");
        Ok(all)
    })
    .await?;
    ensure!(all[..2] == ["suspend", "resume"], "a decision was made while suspended: {all:?}");
    ensure!(all[2].starts_with("remove the replica on n"), "{all:?}");
    Ok(())
}

/// Reads the observer log with one decision on each page. Returns it oldest first.
async fn decisions(cluster: &Cluster, node: usize) -> Result<Vec<String>> {
    let mut client = ObserverServiceClient::new(cluster.admin(node)?.channel.clone());
    let (mut all, mut page_token) = (Vec::new(), String::new());
    loop {
        let request = ListDecisionsRequest { page_size: 1, page_token };
        let page = client.list_decisions(request).await?.into_inner();
        ensure!(page.decisions.len() == 1, "{page:?}");
        all.insert(0, page.decisions[0].decision.clone());
        page_token = page.next_page_token;
        if page_token.is_empty() {
            return Ok(all);
        }
    }
}

async fn ok(cluster: &Cluster, node: usize, line: &str) -> Result<binary::Output> {
    let output = cluster.run(node, line).await?;
    ensure!(output.code == 0, "{line}: {output:?}");
    Ok(output)
}
