//! Deleting and restoring databases, sample data, statistics, the transaction list and compaction.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use cluster_tests::{
    caller::reason,
    chaos::clocks::Clocks,
    cluster::{Cluster, HEAL_LIMIT},
    machine, request, scaled,
    scenario::Runner,
    scenarios,
    wait::eventually,
    writes,
};
use rookery_proto::{
    audit::v1::{Filter, ListRecordsRequest},
    database::v1::*,
    document::v1::WatchChangesRequest,
    operation::v1::{GetOperationRequest, Operation, OperationState},
    security::v1::{Access, WhoAmIRequest},
};

use super::fixture::{Database, refused, with_database};

#[tokio::test(flavor = "multi_thread")]
async fn databases_can_be_restored_inspected_and_compacted() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let runner = Runner::independent();
    scenarios!(
        runner,
        concurrently with_database(&cluster),
        [
            undelete_restores_documents_and_access,
            sample_data_waits_while_disabled,
            statistics_and_transactions_are_served_by_every_node,
            invalid_requests_are_refused,
        ]
    );
    scenarios!(runner, [compaction_frees_space_and_skips_a_stopped_node(&mut cluster)]);
    runner.finish()?;
    cluster.finish().await
}

/// Deletes a database with a keep time, and returns its ID.
async fn delete_and_keep(db: &Database, time: &str) -> Result<u64> {
    let output = db.cli(0, &format!("db delete DB --keep {time} --yes -o json")).await?;
    let row: serde_json::Value = serde_json::from_str(&output.stdout).context(output.stderr)?;
    row["id"].as_u64().context("the output has no ID")
}

async fn undelete_restores_documents_and_access(db: &Database) -> Result<()> {
    let user = db.as_user(Access::ReadWrite).await?;
    user.write(writes::put("a", "{}")).await?;
    let mut feed = user.callers[1]
        .changes()
        .watch_changes(request!(db.name, WatchChangesRequest {}))
        .await?
        .into_inner();
    let is_refused_everywhere = async || {
        for caller in &user.callers {
            let status =
                caller.get(&db.name, "a").await.err().context("the User still has access")?;
            ensure!(reason(&status) == "DATABASE_ACCESS_DENIED", "{status:?}");
        }
        anyhow::Ok(())
    };
    let id = delete_and_keep(db, "1h").await?;
    is_refused_everywhere().await?;
    let end = eventually("the feed ends", HEAL_LIMIT, async || {
        feed.message().await.err().context("it is open")
    })
    .await?;
    ensure!(reason(&end) == "DATABASE_ACCESS_DENIED", "{end:?}");
    ensure!(db.cli(1, "db list --deleted").await?.stdout.contains(&db.name));
    user.expect_exit(4, "db list --deleted").await?;

    db.expect_exit(0, "db create DB").await?;
    is_refused_everywhere().await?;
    ensure!(user.client.who_am_i(WhoAmIRequest {}).await?.grants.is_empty());
    let shown = db.cli(0, &format!("cert show {} -o json", user.identity.thumbprint())).await?;
    let shown: serde_json::Value = serde_json::from_str(&shown.stdout).context(shown.stderr)?;
    ensure!(shown["deleted_databases"][format!("{} (ID {id})", db.name)] == "rw", "{shown}");
    let taken = db.cli(2, &format!("db undelete {id}")).await?;
    ensure!(taken.code == 6 && taken.stderr.contains("--as"), "{taken:?}");
    db.expect_exit(0, &format!("db undelete {id} --as earlier")).await?;
    for caller in &user.callers {
        eventually("access is back", HEAL_LIMIT, async || Ok(caller.get("earlier", "a").await?))
            .await?;
    }
    user.callers[0].put("earlier", "b", "{}").await?;
    is_refused_everywhere().await?;

    let id = delete_and_keep(db, "90d").await?;
    db.expect_exit(0, &format!("db destroy {id} --yes")).await?;
    db.expect_exit(5, &format!("db undelete {id}")).await?;
    expect_audited(db, "restore-deleted-database").await
}

async fn expect_audited(db: &Database, operation: &str) -> Result<()> {
    let filter = Some(Filter { operation: operation.to_owned(), ..Default::default() });
    let records =
        db.client.list_records(ListRecordsRequest { filter, ..Default::default() }).await?.records;
    ensure!(records.iter().any(|record| record.reason.is_empty()), "{operation} is not audited");
    Ok(())
}

async fn document_count(db: &Database) -> Result<u64> {
    let request = GetDatabaseStatisticsRequest { name: db.name.clone(), ..Default::default() };
    Ok(db.client.get_database_statistics(request).await?.documents)
}

async fn sample_data_waits_while_disabled(db: &Database) -> Result<()> {
    let scale: u32 = scaled(5, 1_000);
    let request = request!(db.name, CreateSampleDataRequest { scale: scale });
    let id = db.client.create_sample_data(request).await?.operation_id;
    db.disable().await?;
    let request = request!(db.name, GetOperationRequest { id: id.clone() });
    let paused = db.client.get_operation(request).await?.operation.unwrap_or_default();
    // On a busy machine, the operation can end before the database is disabled.
    ensure!(matches!(paused.state(), OperationState::Waiting | OperationState::Done), "{paused:?}");
    for command in ["compact DB", "transactions DB", "sample-data DB", "stats DB --storage"] {
        let output = db.cli(1, &format!("db {command}")).await?;
        // The name of the database also contains the word.
        let says_disabled = output.stderr.replace(&db.name, "").contains("disabled");
        ensure!(output.code == 6 && says_disabled, "{command}: {output:?}");
    }
    db.expect_exit(0, "db enable DB").await?;
    let done = db.client.wait_for_operation(&db.name, &id).await?;
    ensure!(done.state() == OperationState::Done, "{done:?}");
    ensure!(document_count(db).await? == u64::from(scale) * 1_000);
    let order: serde_json::Value = serde_json::from_slice(&db.get("orders/800").await?.json)?;
    for (reference, collection) in
        [(&order["Company"], "Companies"), (&order["Lines"][0]["Product"], "Products")]
    {
        ensure!(db.get(reference.as_str().unwrap_or_default()).await?.collection == collection);
    }
    Ok(())
}

async fn statistics_and_transactions_are_served_by_every_node(db: &Database) -> Result<()> {
    db.recreate_on(&["n1", "n2"]).await?;
    db.keep_versions(5).await?;
    db.batch(vec![writes::put("secret", r#"{"n":1}"#), writes::put_value("v", "123", 0)]).await?;
    refused(db.write(writes::if_etag("1-1-1", writes::delete("secret"))).await, "CONCURRENCY")?;
    db.write(writes::delete("secret")).await?;
    db.callers[2].put(&db.name, "last", "{}").await?;
    for caller in &db.callers {
        let request = request!(db.name, GetStorageStatisticsRequest {});
        let found = caller.databases().get_storage_statistics(request).await?.into_inner();
        let items = [found.old_versions, found.tombstones, found.values];
        let items = items.map(|it| it.map(|it| (it.count, it.bytes)));
        ensure!(items == [Some((1, 7)), Some((1, 0)), Some((1, 3))], "{found:?}");
        ensure!(found.replicas.iter().map(|it| it.node.as_str()).eq(["n1", "n2"]), "{found:?}");

        let request = request!(db.name, ListTransactionsRequest {});
        let mut list =
            caller.databases().list_transactions(request).await?.into_inner().transactions;
        ensure!(list.iter().any(|it| it.kind == "SetRevisionRules"), "{list:?}");
        ensure!(!format!("{list:?}").contains("secret"));
        list.retain(|it| it.kind == "Write" && it.refusal.is_some());
        let results = Vec::from_iter(list.iter().map(|it| (it.writes, it.refusal())));
        ensure!(results == [(1, ""), (1, ""), (1, "CONCURRENCY"), (2, "")], "{list:?}");
        ensure!(list[0].node == "n3" && list[0].author == db.identity.thumbprint(), "{list:?}");
    }
    ensure!(db.cli(2, "db transactions DB --limit 2 -o name").await?.stdout.lines().count() == 2);
    ensure!(db.cli(2, "db stats DB --storage").await?.stdout.contains("tombstones"));
    Ok(())
}

async fn invalid_requests_are_refused(db: &Database) -> Result<()> {
    for command in [
        "delete DB --yes --keep 0s",
        "delete DB --yes --keep 59m",
        "delete DB --yes --keep 91d",
        "sample-data DB --scale 1001",
        "transactions DB --limit 1001",
    ] {
        db.expect_exit(2, &format!("db {command}")).await?;
    }
    db.write(writes::put("orders/800", "{}")).await?;
    let request = request!(db.name, CreateSampleDataRequest {});
    refused(db.client.create_sample_data(request).await, "FailedPrecondition NOT_EMPTY")?;
    ensure!(document_count(db).await? == 1);
    Ok(())
}

async fn compact(db: &Database) -> Result<Operation> {
    let id = db
        .client
        .compact_database(request!(db.name, CompactDatabaseRequest {}))
        .await?
        .operation_id;
    let operation = db.client.wait_for_operation(&db.name, &id).await?;
    ensure!(operation.state() == OperationState::Done, "{operation:?}");
    Ok(operation)
}

async fn compaction_frees_space_and_skips_a_stopped_node(cluster: &mut Cluster) -> Result<()> {
    let db = Database::create(cluster, "compacted").await?;
    db.write(writes::put("large", &format!(r#"{{"text":"{}"}}"#, "x".repeat(500_000)))).await?;
    cluster.same_state().await?;
    ensure!(compact(&db).await?.changed == 3);
    db.write(writes::put("large", "{}")).await?;
    cluster.same_state().await?;
    cluster.nodes[2].stop().await?;
    let operation = compact(&db).await?;
    for node in ["n1", "n2"] {
        let [before, after] =
            ["before", "after"].map(|it| operation.counts[&format!("{node} bytes {it}")]);
        ensure!(before > after + 400_000, "{operation:?}");
    }
    let skipped = Vec::from_iter(operation.failures.iter().map(|it| (&*it.id, &*it.reason)));
    ensure!(skipped == [("n3", "NODE_UNAVAILABLE")], "{operation:?}");
    let request = request!(db.name, GetStorageStatisticsRequest {});
    let replicas = db.client.get_storage_statistics(request).await?.replicas;
    ensure!(replicas[0].disk_bytes > 0 && !replicas[2].error.is_empty(), "{replicas:?}");
    ensure!(db.get("large").await?.json == b"{}");
    expect_audited(&db, "compact-database").await
}

#[tokio::test(flavor = "multi_thread")]
async fn etags_and_cursors_of_another_cluster_are_refused() -> Result<()> {
    let (first, second) = tokio::try_join!(Cluster::start(1), Cluster::start(1))?;
    let mut etags = Vec::new();
    for cluster in [&first, &second] {
        let admin = cluster.admin(0)?;
        admin.create_database("shop", 1).await?;
        etags.push(admin.put("shop", "a", "{}").await?);
        admin.put("shop", "b", "{}").await?;
    }
    let admin = second.admin(0)?;
    let write = admin.batch("shop", vec![writes::if_etag(&etags[0], writes::delete("a"))]).await;
    ensure!(write.is_err_and(|status| reason(&status) == "CONCURRENCY"));
    let request = request!("shop", WatchChangesRequest { after: &etags[0] });
    let feed = admin.changes().watch_changes(request).await;
    ensure!(feed.is_err_and(|status| reason(&status) == "INVALID_ARGUMENT"));
    first.finish().await?;
    second.finish().await
}

#[tokio::test]
async fn kept_database_is_destroyed_when_its_time_is_over() -> Result<()> {
    let mut cluster = Cluster::prepare(1, &[]).await?;
    let clocks = match Clocks::new(&cluster.folder().join("clocks")) {
        Ok(clocks) => clocks,
        Err(why) => {
            machine::not_run("clock jumps", &format!("{why:#}"));
            return Ok(());
        }
    };
    cluster.nodes[0].launcher = clocks.launcher("n1")?;
    cluster.nodes[0].start()?;
    cluster.ready().await?;
    let admin = cluster.admin(0)?;
    for (name, keep_seconds) in [("long", 7_200), ("short", 3_600)] {
        admin.create_database(name, 1).await?;
        admin.put(name, "a", "{}").await?;
        let request =
            DeleteDatabaseRequest { name: name.into(), keep_seconds, ..Default::default() };
        admin.databases().delete_database(request).await?;
    }
    cluster.nodes[0].stop().await?;
    clocks.set("n1", 3_700)?;
    cluster.nodes[0].start()?;
    cluster.ready().await?;
    eventually("the data is destroyed", Duration::from_secs(30), async || {
        ensure!(cluster.nodes[0].logged("shredding"));
        Ok(())
    })
    .await?;
    let admin = cluster.admin(0)?;
    let kept =
        admin.databases().list_deleted_databases(ListDeletedDatabasesRequest::default()).await?;
    let kept = kept.into_inner().records;
    ensure!(kept.len() == 1 && kept[0].name == "long", "{kept:?}");
    let request = RestoreDeletedDatabaseRequest { id: kept[0].id, ..Default::default() };
    admin.databases().restore_deleted_database(request).await?;
    ensure!(admin.get("long", "a").await? == b"{}");
    cluster.finish().await
}
