//! Replicas and leaders spread evenly over the nodes.

use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_tests::{cluster::Cluster, wait::eventually};

const DATABASES: usize = 12;
const LIMIT: Duration = Duration::from_secs(90);
const BALANCE_AFTER: &str = "raft.balance_after_ms";

#[tokio::test]
async fn databases_are_even_when_new_and_after_a_node_returns_or_joins() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let names: Vec<String> = (0..DATABASES).map(|number| format!("d{number}")).collect();
    let admin = cluster.admin(0)?;
    let mut led = [0; 3];
    for name in &names {
        admin.create_database(name, 3).await?;
        led[cluster.leader(name).await?] += 1;
        eventually("the first write", LIMIT, async || Ok(admin.put(name, "a", "{}").await?))
            .await?;
    }
    // Balancing is still off. Each node should lead four, but a busy machine can delay a transfer for too long.
    ensure!(led.iter().all(|count| (3..=5).contains(count)), "{led:?}");

    for node in 0..3 {
        cluster.nodes[node].stop().await?;
        eventually("the other nodes lead all databases", LIMIT, async || {
            let (_, next) = load(&cluster, (node + 1) % 3).await?;
            let (_, previous) = load(&cluster, (node + 2) % 3).await?;
            ensure!(next + previous == DATABASES, "they lead {next} and {previous}");
            Ok(())
        })
        .await?;
        cluster.nodes[node].set(BALANCE_AFTER, "1000");
        cluster.nodes[node].start()?;
        cluster.ready().await?;
    }
    wait_for_loads(&cluster, (12, 4)).await?;

    let new = cluster.add_passive("n4")?;
    cluster.nodes[new].set(BALANCE_AFTER, "1000");
    cluster.nodes[new].start()?;
    let token = cluster.join_token(60).await?;
    let output = cluster.join(new, 0, &token).await?;
    ensure!(output.code == 0, "{output:?}");
    wait_for_loads(&cluster, (9, 3)).await?;

    let admin = cluster.admin(new)?;
    for name in &names {
        let read = eventually("a read", LIMIT, async || Ok(admin.get(name, "a").await?)).await?;
        ensure!(read == "{}".as_bytes(), "{name} lost its document");
    }
    let log = cluster.run(0, "cluster observer log -o json").await?.stdout;
    ensure!(log.contains("the node holds fewer databases than others"), "{log}");
    cluster.same_state().await?;
    cluster.finish().await
}

/// Returns how many databases a node holds, and how many it leads.
async fn load(cluster: &Cluster, node: usize) -> Result<(usize, usize)> {
    let mut groups = cluster.status(node).await?.groups;
    groups.retain(|group| group.group != "cluster");
    Ok((groups.len(), groups.iter().filter(|group| group.role == "leader").count()))
}

async fn wait_for_loads(cluster: &Cluster, expected: (usize, usize)) -> Result<()> {
    eventually(&format!("each node holds and leads {expected:?}"), LIMIT, async || {
        let mut loads = Vec::new();
        for node in 0..cluster.nodes.len() {
            loads.push(load(cluster, node).await?);
        }
        ensure!(loads.iter().all(|it| *it == expected), "{loads:?}");
        Ok(())
    })
    .await
}
