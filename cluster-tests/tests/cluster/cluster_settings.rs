//! The settings of the whole cluster, changed with the command line.

use anyhow::{Context as _, Result, ensure};
use cluster_tests::{
    binary,
    cluster::{Cluster, START_LIMIT},
    scenario::Runner,
    scenarios,
    wait::eventually,
};
use rookery_proto::{
    cluster::v1::{ListDecisionsRequest, observer_service_client::ObserverServiceClient},
    security::v1::{Clearance, ListNotificationsRequest},
};

#[tokio::test]
async fn cluster_admin_changes_the_settings_of_the_cluster() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let runner = Runner::in_order();
    scenarios!(
        runner,
        [
            suspension_and_observer_log_survive_a_failover(&mut cluster),
            only_a_voter_can_force_an_election(&cluster),
            node_uses_the_stored_election_timeout_after_its_restart(&mut cluster),
            ended_contract_causes_a_notice_and_limits_apply(&mut cluster),
        ]
    );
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

async fn only_a_voter_can_force_an_election(cluster: &Cluster) -> Result<()> {
    for line in ["db create votes", "db create solo --nodes n1"] {
        ok(cluster, 0, line).await?;
    }
    let before = eventually("all replicas know the leader", START_LIMIT, async || {
        let group = cluster.group(0, "votes").await?;
        for node in 1..3 {
            let other = cluster.group(node, "votes").await?;
            let agrees = other.leader_id == group.leader_id && other.term == group.term;
            ensure!(agrees && other.leader_id != 0 && other.voters.len() == 3, "{other:?}");
        }
        Ok(group)
    })
    .await?;
    let follower = before.leader_id % 3 + 1;
    let line = format!("cluster elect n{follower} --group votes -o json");
    let output = ok(cluster, 0, &line).await?;
    let elected: serde_json::Value = serde_json::from_str(&output.stdout)?;
    let term = elected["term"].as_u64().context("no term")?;
    ensure!(term > before.term && elected["leader"].is_string(), "{before:?} {elected}");
    let audit = ok(cluster, 0, "audit list --operation force-election").await?;
    ensure!(audit.stdout.contains("force-election"), "{audit:?}");

    refused(cluster, "cluster elect n2 --group solo", "NOT_HELD_HERE").await?;
    ok(cluster, 0, "db group demote votes n3").await?;
    eventually("n3 knows that it is a learner", START_LIMIT, async || {
        let group = cluster.group(2, "votes").await?;
        ensure!(group.voters == [1, 2], "{group:?}");
        Ok(())
    })
    .await?;
    refused(cluster, "cluster elect n3 --group votes", "is not a voter").await
}

async fn node_uses_the_stored_election_timeout_after_its_restart(
    cluster: &mut Cluster,
) -> Result<()> {
    refused(cluster, "cluster election-timeout set 449ms 2s", "three heartbeat intervals").await?;
    ok(cluster, 0, "cluster election-timeout set 700ms 1400ms").await?;
    expect_restarts(cluster, "n1, n2, n3").await?;
    ensure!(cluster.status(2).await?.election_timeout_min_ms == 600);
    ensure!(cluster.nodes[2].stop().await? == 0);
    cluster.nodes[2].start()?;
    cluster.ready().await?;
    let status = cluster.status(2).await?;
    let used = (status.election_timeout_min_ms, status.election_timeout_max_ms);
    ensure!(used == (700, 1_400), "{status:?}");
    expect_restarts(cluster, "n1, n2").await?;
    ok(cluster, 0, "cluster election-timeout reset").await?;
    expect_restarts(cluster, "n3").await
}

async fn ended_contract_causes_a_notice_and_limits_apply(cluster: &mut Cluster) -> Result<()> {
    let line = "licence activate --holder <b>\u{1b}[2J --valid-until 2001-02-03";
    let output = ok(cluster, 0, line).await?;
    ensure!(output.stderr.contains("the support contract has ended"), "{output:?}");
    for text in ["<b>\u{fffd}[2J", "2001-02-03T23:59:59Z"] {
        ensure!(output.stdout.contains(text), "{output:?}");
    }
    let operator = cluster.register("operator", Clearance::Operator, &[]).await?;
    for (identity, expected) in [(&cluster.administrator, true), (&operator, false)] {
        let caller = cluster.nodes[1].caller(Some(identity))?;
        eventually("only Cluster Admins get the notice", START_LIMIT, async || {
            let request = ListNotificationsRequest::default();
            let found = caller.trust().list_notifications(request).await?.into_inner();
            let has_notice =
                found.notifications.iter().any(|it| it.kind == "SUPPORT_CONTRACT_ENDED");
            ensure!(has_notice == expected, "{found:?}");
            Ok(())
        })
        .await?;
    }
    ok(cluster, 0, "licence limits --databases 1").await?;
    refused(cluster, "db create more", "LIMIT_EXCEEDED").await?;
    ok(cluster, 0, "licence limits --databases 0").await?;
    ok(cluster, 0, "db create more").await.map(drop)
}

/// Waits until `cluster status` succeeds, and names exactly these nodes for a restart.
async fn expect_restarts(cluster: &Cluster, nodes: &str) -> Result<()> {
    let note = format!("one at a time: {nodes}\n");
    eventually("the nodes to restart", START_LIMIT, async || {
        let status = ok(cluster, 0, "cluster status").await?;
        ensure!(status.stderr.contains(&note), "{status:?}");
        Ok(())
    })
    .await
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

async fn refused(cluster: &Cluster, line: &str, text: &str) -> Result<()> {
    let output = cluster.run(0, line).await?;
    ensure!(output.code != 0 && output.stderr.contains(text), "{line}: {output:?}");
    Ok(())
}
