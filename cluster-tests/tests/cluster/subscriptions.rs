//! Subscriptions on real nodes. The scenarios share one cluster, and the last one kills its nodes.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Context as _, Result, ensure};
use cluster_tests::{
    cluster::{Cluster, HEAL_LIMIT},
    request, scaled,
    scenario::Runner,
    scenarios,
    wait::eventually,
    writes,
};
use rookery_client::{Error, Worker};
use rookery_proto::{document::v1::*, security::v1::Access};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::document_features::{
    conflicts::expect_audited,
    fixture::{Database, refused, with_database},
};

#[tokio::test(flavor = "multi_thread")]
async fn subscriptions_deliver_every_document_to_one_worker() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let runner = Runner::independent();
    scenarios!(
        runner,
        concurrently with_timeout(&cluster),
        [
            documents_arrive_in_the_order_of_their_last_change,
            slow_worker_keeps_its_hold_while_another_waits,
            lost_access_ends_the_stream_and_keeps_the_progress,
            invalid_input_is_refused,
            calls_without_effect_do_not_reach_the_log,
            command_line_manages_and_takes_over,
        ]
    );
    scenarios!(runner, [worker_survives_the_loss_of_its_node_and_the_leader(&mut cluster)]);
    runner.finish()?;
    cluster.same_state().await?;
    cluster.finish().await
}

/// Runs a scenario in a new database. It needs a timeout, because a worker waits forever for its next batch.
async fn with_timeout(
    cluster: &Cluster,
    name: &str,
    scenario: impl AsyncFnOnce(&Database) -> Result<()>,
) -> Result<()> {
    timeout(Duration::from_secs(120), with_database(cluster, name, scenario)).await?
}

async fn documents_arrive_in_the_order_of_their_last_change(db: &Database) -> Result<()> {
    db.recreate_on(&["n1", "n2"]).await?; // The worker's node has no replica.
    put(db, &["a", "b", "deleted", "c"], 1).await?;
    put(db, &["a"], 2).await?;
    db.batch(vec![writes::delete("deleted"), writes::put_in("x", "Other", r#"{"n":1}"#)]).await?;
    create(db, "from Orders where n > 0").await?;
    let mut worker = worker(db, 2, ConsumeMode::Unspecified);
    expect(&mut worker, &["b", "c"]).await?;
    process(&mut worker, &["b", "c"]).await?;
    process(&mut worker, &["a"]).await?;
    put(db, &["d", "e", "f", "g", "h"], 0).await?;
    put(db, &["b"], 3).await?;
    process(&mut worker, &["b"]).await?;
    put(db, &["skipped"], 0).await?;
    ensure!(timeout(Duration::from_secs(1), worker.next()).await.is_err());
    let query = "from Orders".to_owned();
    let update = request!(db.name, UpdateSubscriptionRequest { name: "s", query: query });
    db.client.update_subscription(update).await?;
    process(&mut worker, &["skipped"]).await?;
    db.client
        .delete_subscription(request!(db.name, DeleteSubscriptionRequest { name: "s" }))
        .await?;
    refused(worker.next().await, "NotFound").map(drop)
}

async fn slow_worker_keeps_its_hold_while_another_waits(db: &Database) -> Result<()> {
    put(db, &["a"], 1).await?;
    create(db, "from Orders").await?;
    let mut first = worker(db, 0, ConsumeMode::Unspecified);
    expect(&mut first, &["a"]).await?;
    let after_one_hold = Instant::now() + Duration::from_secs(scaled(11, 70));
    let mut second = worker(db, 1, ConsumeMode::Wait);
    tokio::select! {
        batch = second.next() => anyhow::bail!("the second worker did not wait: {batch:?}"),
        () = sleep_until(after_one_hold) => drop(first),
    }
    // A hold takes at least 7 seconds to expire. Only a full run has a machine quiet enough to measure this.
    let limit = Duration::from_secs(scaled(60, 6));
    let cursor = timeout(limit, expect(&mut second, &["a"])).await??;
    let mut third = worker(db, 2, ConsumeMode::TakeOver);
    expect(&mut third, &["a"]).await?;
    refused(second.acknowledge(&cursor).await, "FailedPrecondition SUBSCRIPTION_TAKEN")?;
    third.close().await;
    ensure!(subscription(db).await?.worker.is_empty(), "closing did not release the hold");
    refused(second.acknowledge(&cursor).await, "SUBSCRIPTION_TAKEN").map(drop)
}

async fn calls_without_effect_do_not_reach_the_log(db: &Database) -> Result<()> {
    const CALLS: u64 = 20;
    let log_index = async || {
        let request = request!(db.name, ListSubscriptionsRequest {});
        let position = db.client.list_subscriptions(request).await?.position;
        anyhow::Ok(position.context("no position")?.index)
    };
    put(db, &["a"], 1).await?;
    let (started, before) = (Instant::now(), log_index().await?);
    for _ in 0..CALLS {
        refused(worker(db, 0, ConsumeMode::Unspecified).next().await, "NotFound")?;
    }
    create(db, "from Orders").await?;
    let mut first = worker(db, 1, ConsumeMode::Unspecified);
    let cursor = expect(&mut first, &["a"]).await?;
    for _ in 0..CALLS {
        first.acknowledge(&cursor).await?;
        refused(worker(db, 2, ConsumeMode::Unspecified).next().await, "SUBSCRIPTION_IN_USE")?;
    }
    // The hold is renewed every three seconds, and an election adds an entry.
    let (entries, renewals) = (log_index().await? - before, started.elapsed().as_secs() / 3);
    ensure!(entries < CALLS + renewals, "{entries} log entries");
    first.close().await;
    Ok(())
}

async fn lost_access_ends_the_stream_and_keeps_the_progress(db: &Database) -> Result<()> {
    put(db, &["a"], 1).await?;
    create(db, "from Orders").await?;
    let reader = db.as_user(Access::Read).await?;
    let mut first = worker(&reader, 1, ConsumeMode::Unspecified);
    process(&mut first, &["a"]).await?;
    db.callers[0].set_grants(&reader.identity.thumbprint(), &[]).await?;
    let limit = Duration::from_secs(scaled(20, 1));
    refused(timeout(limit, first.next()).await?, "DATABASE_ACCESS_DENIED")?;
    // The node can no longer act for this worker, so the hold expires as if the node had failed.
    put(db, &["b"], 1).await?;
    let mut second = worker(db, 0, ConsumeMode::Wait);
    process(&mut second, &["b"]).await?;
    let disable = request!(db.name, UpdateSubscriptionRequest { name: "s", disabled: true });
    db.client.update_subscription(disable).await?;
    refused(second.next().await, "SUBSCRIPTION_DISABLED").map(drop)
}

async fn invalid_input_is_refused(db: &Database) -> Result<()> {
    for query in ["", "from Orders where", "from Orders order by n", "from Orders where n = $n"] {
        refused(create(db, query).await, "InvalidArgument")?;
    }
    refused(worker(db, 0, ConsumeMode::Wait).next().await, "NotFound")?;
    create(db, "from Orders").await?;
    refused(create(db, "from Orders").await, "AlreadyExists")?;
    for (open, field) in [
        (request!(db.name, ConsumeOpen { name: "s", worker: "me" }), "worker"),
        (request!(db.name, ConsumeOpen { name: "s", mode: 9 }), "mode"),
        (request!(db.name, ConsumeOpen { name: "s", documents_max: 4097_u32 }), "documents_max"),
    ] {
        refused(db.client.worker(open).next().await, &format!("InvalidArgument {field}"))?;
    }
    put(db, &["a", "b"], 1).await?;
    let mut worker = worker(db, 0, ConsumeMode::Unspecified);
    process(&mut worker, &["a", "b"]).await?;
    let behind = db.get("a").await?.etag;
    let ahead = format!("{}-999999-0", behind.split('-').next().context("an etag")?);
    for cursor in [behind.as_str(), ahead.as_str(), "999-1-0", ""] {
        refused(worker.acknowledge(cursor).await, "InvalidArgument acknowledge")?;
    }
    Ok(())
}

/// Arguments are split at spaces, so the queries use tabs.
async fn command_line_manages_and_takes_over(db: &Database) -> Result<()> {
    put(db, &["before"], 1).await?;
    db.expect_exit(0, "subscription create DB s from\tOrders").await?;
    put(db, &["a"], 1).await?;
    db.expect_exit(1, "subscription consume DB s --exec false").await?;
    let take_over = async {
        eventually("the batch is acknowledged", HEAL_LIMIT, async || {
            ensure!(subscription(db).await?.acknowledged_unix_ms > 0);
            Ok(())
        })
        .await?;
        let list = db.cli(0, "subscription list DB").await?.stdout;
        ensure!(list.contains("active") && list.contains("n2"), "{list}");
        db.expect_exit(6, "subscription consume DB s").await?;
        db.cli(2, "subscription consume DB s --take-over --batches 1 -o name").await
    };
    let old = async {
        let output = db.cli(1, "subscription consume DB s -o name").await?;
        put(db, &["b"], 1).await.map(|()| output)
    };
    let (old, new) = tokio::try_join!(old, take_over)?;
    ensure!(old.code == 6 && old.stdout == "a\n" && old.stderr.contains("taken over"), "{old:?}");
    ensure!(new.code == 0 && new.stdout == "b\n", "{new:?}");
    db.expect_exit(0, "subscription update DB s from\tOther --disable").await?;
    ensure!(subscription(db).await?.query == "from\tOther");
    db.expect_exit(6, "subscription consume DB s --wait").await?;
    db.expect_exit(0, "subscription delete DB s --yes").await?;
    for verb in ["create", "disable", "delete"] {
        expect_audited(db, "manage-subscription", &format!("{verb} subscription s")).await?;
    }
    db.expect_exit(5, "subscription consume DB s").await
}

/// Appends each batch to a file. After the second and the fifth one, waits until the test has killed a node.
const SCRIPT: &str = r#"cat >> processed
echo >> batches
n=$(($(wc -l < batches)))
case $n in 2|5) touch "paused$n"; while [ -e "paused$n" ]; do sleep 0.05; done;; esac"#;

async fn worker_survives_the_loss_of_its_node_and_the_leader(cluster: &mut Cluster) -> Result<()> {
    let db = Database::create(cluster, "failover").await?;
    let batches: usize = scaled(10, 100);
    for _ in 0..batches {
        put(&db, &["orders/"; 100], 1).await?;
    }
    db.expect_exit(0, "subscription create DB s from\tOrders --from start").await?;
    std::fs::write(db.folder.join("script"), SCRIPT)?;
    // Without a fixed address, the command can use all nodes.
    let environment = [
        ("ROOKERY_CONTEXT_FILE".to_owned(), cluster.package.display().to_string()),
        ("ROOKERY_CONFIG".to_owned(), db.folder.join("config").display().to_string()),
    ];
    let line = format!(
        "subscription consume failover s --exec sh\tscript --batch-size 100 --batches {batches}"
    );
    let arguments = Vec::from_iter(line.split(' '));
    let consume = cluster_tests::binary::succeed(&db.folder, &environment, &arguments);
    let kill = async {
        for marker in ["paused2", "paused5"] {
            // Needs no deadline: the command either gets this far or fails.
            while !db.folder.join(marker).exists() {
                sleep(Duration::from_millis(20)).await;
            }
            restart(cluster).await?;
            let victim = match marker {
                "paused2" => subscription(&db).await?.worker_node[1..].parse::<usize>()? - 1,
                _ => cluster.leader(&db.name).await?,
            };
            cluster.nodes[victim].kill()?;
            std::fs::remove_file(db.folder.join(marker))?;
        }
        anyhow::Ok(())
    };
    tokio::try_join!(consume, kill)?;
    // The worker acknowledges its batch after reconnecting, so not even that batch is repeated.
    let processed = std::fs::read_to_string(db.folder.join("processed"))?;
    let counts = (processed.lines().count(), BTreeSet::from_iter(processed.lines()).len());
    ensure!(counts == (batches * 100, batches * 100), "{counts:?}");
    restart(cluster).await?;
    // The progress is on the server, so a new worker receives no acknowledged document either.
    put(&db, &["last"], 1).await?;
    let mut next = worker(&db, 0, ConsumeMode::TakeOver);
    process(&mut next, &["last"]).await?;
    next.close().await;
    Ok(())
}

async fn restart(cluster: &mut Cluster) -> Result<()> {
    for node in &mut cluster.nodes {
        if !node.running() {
            node.start()?;
        }
    }
    cluster.ready().await
}

async fn create(db: &Database, query: &str) -> Result<(), Error> {
    let request =
        request!(db.name, CreateSubscriptionRequest { name: "s", query: query, from_start: true });
    db.client.create_subscription(request).await.map(drop)
}

async fn subscription(db: &Database) -> Result<Subscription> {
    let request = request!(db.name, GetSubscriptionRequest { name: "s" });
    db.client.get_subscription(request).await?.subscription.context("no subscription")
}

async fn put(db: &Database, ids: &[&str], n: u32) -> Result<()> {
    let json = format!("{{\n\"n\":{n}}}");
    db.batch(ids.iter().map(|id| writes::put_in(id, "Orders", &json)).collect()).await?;
    Ok(())
}

fn worker(db: &Database, node: usize, mode: ConsumeMode) -> Worker {
    db.via(node)
        .worker(request!(db.name, ConsumeOpen { name: "s", mode: mode, documents_max: 2_u32 }))
}

/// Checks the next batch and returns its cursor.
async fn expect(worker: &mut Worker, expected: &[&str]) -> Result<String> {
    let batch = worker.next().await?;
    let ids = Vec::from_iter(batch.documents.iter().map(|document| document.id.as_str()));
    ensure!(ids == expected, "expected {expected:?}, got {ids:?}");
    Ok(batch.cursor)
}

async fn process(worker: &mut Worker, expected: &[&str]) -> Result<()> {
    let cursor = expect(worker, expected).await?;
    Ok(worker.acknowledge(&cursor).await?)
}
