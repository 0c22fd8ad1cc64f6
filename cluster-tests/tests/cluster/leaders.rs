//! Clients find the leader of a database.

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
    security::v1::Clearance,
};

const DB: &str = "sales";

#[tokio::test]
async fn leader_serves_its_database() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.admin(0)?.create_database(DB, 3).await?;
    let runner = Runner::in_order();
    scenarios!(
        runner,
        [
            only_authorized_callers_learn_the_leader(&mut cluster),
            client_follows_the_leader(&cluster),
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
