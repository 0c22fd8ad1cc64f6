//! The central client configuration and its effect on the Rust client. These scenarios run on the cluster of `conflicts`.

use std::collections::BTreeSet;

use anyhow::{Result, bail, ensure};
use cluster_tests::{cluster::HEAL_LIMIT, request, wait::eventually};
use rookery_client::{Client, Error};
use rookery_proto::{
    config::v1::*, database::v1::GetDatabaseStatisticsRequest, security::v1::Access,
};

use super::{
    conflicts::{cli_json, expect_audited},
    fixture::{Database, refused},
};

pub(super) async fn units_of_work_are_limited(db: &Database, other: &Database) -> Result<()> {
    let own = ClientConfiguration { requests_per_unit_max: 7, ..Default::default() };
    let client = db.via(0).with_configuration(own);
    ensure!(allowed_calls(&client, db).await? == 7);

    let admin = db.as_user(Access::Admin).await?;
    admin.expect_exit(4, "client-config set --requests-per-unit 50").await?;
    db.expect_exit(0, "client-config set --requests-per-unit 50").await?;
    admin.expect_exit(0, "client-config set --db DB --requests-per-unit 5").await?;
    ensure!(allowed_calls(&client, db).await? == 5);
    ensure!(allowed_calls(&client, other).await? == 50);
    let shown = cli_json(&admin, "client-config show --db DB").await?;
    let limits = [0_usize, 1, 2].map(|row| shown[row]["requests_per_unit"].as_u64());
    ensure!(limits == [Some(50), Some(5), Some(5)], "{shown}");
    expect_audited(db, "put-client-configuration", "requests_per_unit_max: 5").await?;

    // A client that only runs queries learns of a change too, and a transaction is a unit of work.
    admin.expect_exit(0, "client-config set --db DB --requests-per-unit 1").await?;
    let query = client.unit_of_work().query(&db.name, "from Carts");
    query.plan().await?;
    refused(query.plan().await, "ResourceExhausted")?;
    let two_reads = client.transaction(&db.name, async |tx| {
        tx.get("a").await?;
        tx.get("b").await
    });
    refused(two_reads.await, "ResourceExhausted")?;

    admin.expect_exit(0, "client-config set --db DB --requests-per-unit 0").await?;
    ensure!(allowed_calls(&client, db).await? == 50);
    let configuration = ClientConfiguration { requests_per_unit_max: 10_001, ..own };
    let request =
        request!(db.name, SetDatabaseClientConfigurationRequest { configuration: configuration });
    let expected = "LIMIT_EXCEEDED configuration.requests_per_unit_max";
    refused(client.set_database_client_configuration(request).await, expected).map(drop)
}

/// Counts the calls that a unit of work allows. They read a missing document, so the header arrives only with errors.
async fn allowed_calls(client: &Client, db: &Database) -> Result<usize> {
    let unit = client.unit_of_work();
    for count in 0..100 {
        let result = unit.get(&db.name, "missing").await;
        if matches!(result, Err(Error::Exhausted(_))) {
            return Ok(count);
        }
        result?;
    }
    bail!("the unit of work has no limit")
}

pub(super) async fn reads_are_balanced(db: &Database) -> Result<()> {
    for (mode, expected) in
        [("round-robin", 3), ("fastest-node", 1), ("round-robin", 3), ("none", 1)]
    {
        db.expect_exit(0, &format!("client-config set --read-balance {mode}")).await?;
        eventually(mode, HEAL_LIMIT, async || {
            let nodes = serving_nodes(&db.client, db).await?;
            ensure!(nodes.len() == expected, "{nodes:?}");
            Ok(())
        })
        .await?;
        ensure!(serving_nodes(&db.via(1), db).await?.len() == 1, "the preferred node was ignored");
    }
    let shown = cli_json(db, "client-config show").await?;
    ensure!(shown[0]["read_balance"] == "none" && shown[0]["requests_per_unit"] == 50, "{shown}");
    Ok(())
}

async fn serving_nodes(client: &Client, db: &Database) -> Result<BTreeSet<String>> {
    let mut nodes = BTreeSet::new();
    for _ in 0..6 {
        let request = GetDatabaseStatisticsRequest { name: db.name.clone(), ..Default::default() };
        nodes.insert(client.get_database_statistics(request).await?.node);
    }
    Ok(nodes)
}
