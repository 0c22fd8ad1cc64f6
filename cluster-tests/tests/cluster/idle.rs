//! Idle databases stop their heartbeats. They still respond immediately, keep their leaders, and fail over after a
//! crash.

use std::{collections::BTreeMap, time::Duration};

use anyhow::Result;
use cluster_tests::{
    cluster::{Cluster, FAILOVER_LIMIT, HEAL_LIMIT},
    wait::eventually,
};
use rookery_proto::cluster::v1::TransferLeaderRequest;

use super::costs;

/// Number of databases. If they did not become idle, their heartbeats would generate 270 calls per second.
const DATABASES: usize = 20;
/// Maximum number of calls per second while all databases are idle. The remaining calls come from the cluster group and
/// the nodes themselves. Includes a margin.
const CALLS_AT_REST: f64 = 100.0;

#[tokio::test]
async fn idle_databases_need_no_heartbeats_and_are_served_at_once() -> Result<()> {
    let mut cluster = Cluster::start_with(3, &[("raft.idle_ms", "500")]).await?;
    for at in 0..DATABASES {
        cluster.admin(0)?.create_database(&name(at), 3).await?;
    }
    all_rest(&cluster).await?;
    let terms = leaders(&cluster, 0).await?;
    for node in 0..3 {
        let caller = cluster.admin(node)?;
        for at in 0..DATABASES {
            caller.put(&name(at), "a", &format!("{{\"node\":{node}}}")).await?;
            caller.get(&name(at), "a").await?;
        }
    }
    all_rest(&cluster).await?;
    anyhow::ensure!(leaders(&cluster, 0).await? == terms, "there were elections");

    // A restarted follower must learn the current leaders, and must not become leader of any database.
    let follower = follower_in_both_groups(&mut cluster, &name(0)).await?;
    cluster.nodes[follower].kill()?;
    cluster.nodes[follower].start()?;
    cluster.ready_within(HEAL_LIMIT).await?;
    all_rest(&cluster).await?;
    let id = follower as u64 + 1;
    let (now, observer) = (leaders(&cluster, follower).await?, (follower + 1) % 3);
    for (database, before) in terms.iter().filter(|(_, (_, leader))| *leader != id) {
        anyhow::ensure!(
            now[database] == *before,
            "{database}: {before:?}, now {:?}",
            now[database]
        );
    }

    // Idle databases must notice that their leader has crashed.
    let leader = cluster.leader(&name(0)).await?;
    cluster.nodes[leader].kill()?;
    let caller = cluster.admin(if leader == observer { follower } else { observer })?;
    eventually("a write after the leader's end", FAILOVER_LIMIT, async || {
        Ok(caller.put(&name(0), "b", "{}").await?)
    })
    .await?;
    // The databases become idle again while the crashed node is down. After its restart, the node must receive the
    // missing entries.
    all_rest(&cluster).await?;
    caller.put(&name(0), "c", "{}").await?;
    cluster.nodes[leader].start()?;
    cluster.ready_within(HEAL_LIMIT).await?;
    cluster.same_state().await?;
    cluster.finish().await
}

#[tokio::test]
async fn idle_database_serves_reads_after_a_transfer_to_a_dead_node() -> Result<()> {
    let mut cluster = Cluster::start_with(3, &[("raft.idle_ms", "500")]).await?;
    let database = name(0);
    cluster.admin(0)?.create_database(&database, 3).await?;
    cluster.admin(0)?.put(&database, "a", "{}").await?;
    let leader = cluster.leader(&database).await?;
    let dead = follower_in_both_groups(&mut cluster, &database).await?;
    cluster.nodes[dead].kill()?;
    // Longer than the idle time, and the two checks that a leader waits after it.
    tokio::time::sleep(Duration::from_secs(5)).await;

    let (term, _) = leaders(&cluster, leader).await?[&database];
    let admin = cluster.admin(leader)?;
    let request = TransferLeaderRequest { group: database.clone(), node_id: dead as u64 + 1 };
    anyhow::ensure!(admin.cluster().transfer_leader(request).await.is_err());
    // A write would restart the timers.
    eventually("a read after the failed transfer", HEAL_LIMIT, async || {
        Ok(admin.get(&database, "a").await?)
    })
    .await?;
    anyhow::ensure!(leaders(&cluster, leader).await?[&database].0 > term, "no transfer began");
    cluster.nodes[dead].start()?;
    cluster.ready_within(HEAL_LIMIT).await?;
    cluster.finish().await
}

fn name(at: usize) -> String {
    format!("idle-{at}")
}

/// Returns a node that leads neither the database nor the cluster. If the election of a cluster leader is slow, the other
/// nodes hand over their databases.
async fn follower_in_both_groups(cluster: &mut Cluster, database: &str) -> Result<usize> {
    let next = (cluster.leader(database).await? + 1) % 3;
    Ok(if next == cluster.leader("cluster").await? { (next + 1) % 3 } else { next })
}

/// Returns the term and leader of each database, as reported by one node.
async fn leaders(cluster: &Cluster, node: usize) -> Result<BTreeMap<String, (u64, u64)>> {
    let groups = cluster.status(node).await?.groups.into_iter();
    let databases = groups.filter(|group| group.group != "cluster");
    Ok(databases.map(|group| (group.group, (group.term, group.leader_id))).collect())
}

async fn all_rest(cluster: &Cluster) -> Result<()> {
    eventually("the databases rest", 2 * HEAL_LIMIT, async || {
        let before = costs::calls_between_nodes(cluster).await?;
        tokio::time::sleep(Duration::from_secs(1)).await;
        let calls = costs::calls_between_nodes(cluster).await? - before;
        anyhow::ensure!(calls < CALLS_AT_REST, "{calls} calls a second between nodes");
        Ok(())
    })
    .await
}
