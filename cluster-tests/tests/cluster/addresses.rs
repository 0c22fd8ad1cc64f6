//! Nodes that move to other addresses.

use anyhow::{Result, ensure};
use cluster_tests::{
    cluster::{Cluster, START_LIMIT},
    wait::eventually,
};

/// With two nodes, the cluster has no quorum until the other node dials the new address.
#[tokio::test]
async fn node_moves_to_new_addresses_and_is_not_ready_until_it_is_reached() -> Result<()> {
    for count in [2, 3] {
        let mut cluster = Cluster::start(count).await?;
        cluster.admin(0)?.create_database("sales", u32::try_from(count)?).await?;
        cluster.nodes[1].stop().await?;
        let moved = cluster.change_ports(1)?;
        if count == 3 {
            stays_unready_at_its_old_advertised_address(&mut cluster).await?;
        }
        cluster.nodes[1].set("advertise.client", &moved.client.to_string());
        cluster.nodes[1].set("advertise.peer", &moved.peer.to_string());
        cluster.nodes[1].start()?;
        eventually("the new addresses are registered", START_LIMIT, async || {
            let nodes = cluster.run(0, "cluster nodes -o wide").await?.stdout;
            let has_both =
                [moved.client, moved.peer].iter().all(|it| nodes.contains(&it.to_string()));
            ensure!(has_both, "{nodes}");
            cluster.admin(0)?.put("sales", "a", "{}").await?;
            cluster.admin(1)?.get("sales", "a").await?;
            let health = cluster.nodes[1].run(&["health"]).await?;
            ensure!(health.code == 0, "{health:?}");
            Ok(())
        })
        .await?;
        cluster.same_state().await?;
        cluster.finish().await?;
    }
    Ok(())
}

async fn stays_unready_at_its_old_advertised_address(cluster: &mut Cluster) -> Result<()> {
    cluster.nodes[1].start()?;
    eventually("n2 reports that it is cut off", START_LIMIT, async || {
        let status = cluster.nodes[1].run(&["admin", "status"]).await?;
        ensure!(status.stdout.contains("advertise.peer"), "{status:?}");
        Ok(())
    })
    .await?;
    let health = cluster.nodes[1].run(&["health"]).await?;
    ensure!(health.code == 8, "{health:?}");
    cluster.nodes[1].stop().await.map(drop)
}
