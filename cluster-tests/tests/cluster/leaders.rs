//! Clients find the leader of a database, which serves their reads under a lease.

use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_tests::{
    caller::put_request,
    cluster::{Cluster, HEAL_LIMIT},
    identity::Identity,
    scenario::Runner,
    scenarios,
    wait::eventually,
};
use rookery_client::{Client, Context};
use rookery_proto::{
    LEADER_HEADER, cluster::v1::TransferLeaderRequest, database::v1::GetDatabaseStatisticsRequest,
    document::v1::GetDocumentRequest, security::v1::Clearance,
};

use super::costs;

const DB: &str = "sales";

#[tokio::test]
async fn leader_serves_its_database() -> Result<()> {
    // A stale registry would stop a cut-off leader before its read lease has to.
    let mut cluster = Cluster::prepare(3, &[("authorization.freshness_ms", "30000")]).await?;
    cluster.nodes[0].set("raft.lease_reads", "false");
    for node in &mut cluster.nodes {
        node.start()?;
    }
    cluster.ready().await?;
    cluster.admin(0)?.create_database(DB, 3).await?;
    let runner = Runner::in_order();
    scenarios!(
        runner,
        [
            only_authorized_callers_learn_the_leader(&mut cluster),
            leader_without_lease_reads_asks_a_majority(&cluster),
            client_follows_the_leader(&cluster),
            paused_leader_serves_no_old_data(&mut cluster),
            lease_expires_without_followers(&mut cluster),
        ]
    );
    runner.finish()?;
    cluster.finish().await
}

async fn only_authorized_callers_learn_the_leader(cluster: &mut Cluster) -> Result<()> {
    let outsider = cluster.register("outsider", Clearance::User, &[]).await?;
    let stranger = Identity::new("stranger")?;
    for caller in
        [cluster.everywhere(Some(&outsider))?, cluster.everywhere(Some(&stranger))?].concat()
    {
        let refusal =
            caller.documents().put_document(put_request(DB, "a", "{}")).await.unwrap_err();
        ensure!(!refusal.metadata().contains_key(LEADER_HEADER), "{refusal:?}");
    }
    let admins = cluster.everywhere(Some(&cluster.administrator))?;
    eventually("both followers name the leader", HEAL_LIMIT, async || {
        let mut named = Vec::new();
        for admin in &admins {
            let response = admin.documents().put_document(put_request(DB, "a", "{}")).await?;
            if let Some(address) = response.metadata().get(LEADER_HEADER) {
                named.push(address.to_str()?.to_owned());
            }
        }
        ensure!(named.len() == 2 && named[0] == named[1], "{named:?}");
        Ok(())
    })
    .await
}

async fn client_follows_the_leader(cluster: &Cluster) -> Result<()> {
    let client = Client::new(&Context::from_package(&std::fs::read(&cluster.package)?)?)?;
    for node_id in [2, 3] {
        eventually("the leader serves the client", 2 * HEAL_LIMIT, async || {
            client.transfer_leader(TransferLeaderRequest { group: DB.to_owned(), node_id }).await?;
            let request =
                GetDatabaseStatisticsRequest { name: DB.to_owned(), ..Default::default() };
            let node = client.get_database_statistics(request).await?.node;
            ensure!(node == format!("n{node_id}"), "{node} served the read");
            Ok(())
        })
        .await?;
    }
    Ok(())
}

async fn leader_without_lease_reads_asks_a_majority(cluster: &Cluster) -> Result<()> {
    let admin = cluster.admin(0)?;
    let calls = eventually("reads on n1", 2 * HEAL_LIMIT, async || {
        admin.put(DB, "a", "{}").await?;
        admin
            .cluster()
            .transfer_leader(TransferLeaderRequest { group: DB.to_owned(), node_id: 1 })
            .await?;
        let before = costs::calls_between_nodes(cluster).await?;
        for _ in 0..100 {
            admin.get(DB, "a").await?;
        }
        Ok(costs::calls_between_nodes(cluster).await? - before)
    })
    .await?;
    ensure!(calls >= 100.0, "{calls} calls between nodes for 100 reads");
    Ok(())
}

async fn paused_leader_serves_no_old_data(cluster: &mut Cluster) -> Result<()> {
    // Calls that were cancelled while a node was paused all arrive at once when the node resumes.
    cluster.expect_in_logs("remotely-reset pending-accept streams reached limit");
    let leader = cluster.leader(DB).await?;
    let (old, other) = (cluster.admin(leader)?, cluster.admin((leader + 1) % 3)?);
    eventually("the first write", HEAL_LIMIT, async || Ok(old.put(DB, "b", "{}").await?)).await?;
    cluster.nodes[leader].pause()?;
    let json = r#"{"new":true}"#;
    let written = eventually("a write to a new leader", 2 * HEAL_LIMIT, async || {
        Ok(other.put(DB, "b", json).await?)
    })
    .await;
    // The read is sent first, so that it competes with the messages of the new leader.
    let read = eventually("a read on the old leader", 2 * HEAL_LIMIT, async || {
        Ok(old.get(DB, "b").await?)
    });
    let (read, resumed) = tokio::join!(read, async {
        tokio::time::sleep(Duration::from_millis(50)).await;
        cluster.nodes[leader].resume()
    });
    resumed?;
    written?;
    ensure!(read? == json.as_bytes(), "the old leader served the old document");
    cluster.ready().await
}

async fn lease_expires_without_followers(cluster: &mut Cluster) -> Result<()> {
    let (leader, admin) = (1, cluster.admin(1)?);
    eventually("n2 leads and has a lease", 2 * HEAL_LIMIT, async || {
        let transfer = TransferLeaderRequest { group: DB.to_owned(), node_id: 2 };
        admin.cluster().transfer_leader(transfer).await?;
        admin.put(DB, "c", "{}").await?;
        admin.get(DB, "c").await?;
        ensure!(cluster.leader(DB).await? == leader, "another node leads");
        Ok(())
    })
    .await?;
    let followers = [&cluster.nodes[0], &cluster.nodes[2]];
    followers.iter().try_for_each(|node| node.pause())?;
    tokio::time::sleep(Duration::from_millis(600)).await; // The lease lasts for 400 ms.
    let linearizable = tokio::time::timeout(Duration::from_millis(500), admin.get(DB, "c")).await;
    let request =
        GetDocumentRequest { database: DB.to_owned(), id: "c".to_owned(), stale_ok: true };
    let stale = admin.documents().get_document(request).await;
    followers.iter().try_for_each(|node| node.resume())?;
    stale?;
    ensure!(!matches!(linearizable, Ok(Ok(_))), "the leader answered after its lease had expired");
    cluster.ready().await
}
