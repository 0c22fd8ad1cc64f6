//! Queries and indexes: generated queries in every mode, unique indexes, revocation, deadlines and failover.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use cluster_tests::{
    caller::{Caller, reason},
    cluster::{Cluster, HEAL_LIMIT, START_LIMIT},
    indexes, machine,
    queries::{self, Options},
    request,
    scenario::Runner,
    scenarios,
    wait::eventually,
    writes,
};
use futures::future::{join_all, try_join_all};
use rookery_proto::{
    document::v1::QueryDocumentsRequest,
    index::v1::{IndexAction, IndexDefinition, IndexState, ListIndexesRequest},
    security::v1::{Access, Clearance},
};
use tonic::{Code, Request};

/// This database has two replicas, so there is one leader, one follower and one forwarding node.
const DB: &str = "shop";

#[tokio::test(flavor = "multi_thread")]
#[allow(clippy::print_stderr)] // Prints the coverage.
async fn generated_queries_agree_with_the_reference_and_postgresql() -> Result<()> {
    let seed = machine::parameter("QUERIES_SEED", rand::random())?;
    let report = queries::run(&Options { seed, count: 500, exhaustive: false }).await?;
    eprintln!("{report}");
    let is_meaningful =
        report.with_rows >= 250 && report.in_postgres >= 300 && report.indexed() >= 150;
    ensure!(is_meaningful, "the queries cover too little");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn queries_and_indexes_handle_races_revocation_and_failover() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let callers = cluster.everywhere(Some(&cluster.administrator))?;
    callers[0].create_database(DB, 2).await?;
    for caller in &callers {
        eventually("the database is writable", HEAL_LIMIT, async || {
            Ok(caller.put(DB, "a", "{}").await?)
        })
        .await?;
    }
    let runner = Runner::in_order();
    scenarios!(
        runner,
        [
            one_writer_gets_a_unique_value(&callers),
            slow_query_ends_at_its_deadline(&callers),
            query_ends_when_access_is_withdrawn(&mut cluster),
            new_leader_completes_the_back_fill(&mut cluster),
        ]
    );
    runner.finish()?;
    cluster.finish().await
}

async fn one_writer_gets_a_unique_value(callers: &[Caller]) -> Result<()> {
    let index = IndexDefinition {
        unique: true,
        ..indexes::definition("Emails", "Users", &["lower(Email)"])
    };
    callers[0].put_index(DB, &index).await?;
    callers[0].wait_for_indexes(DB, HEAL_LIMIT).await?;
    // The second round shows that deleting the winner frees the value.
    for _ in 0..2 {
        let puts = (0..30_usize).map(|number| {
            let json =
                [r#"{"Email":"ann@example.com"}"#, r#"{"Email":"Ann@Example.com"}"#][number % 2];
            callers[number % 3]
                .batch(DB, vec![writes::put_in(&format!("users/{number}"), "Users", json)])
        });
        let mut winners = Vec::new();
        for outcome in join_all(puts).await {
            match outcome {
                Ok(mut results) => winners.push(results.remove(0).id),
                Err(status) => ensure!(
                    status.code() == Code::Aborted && reason(&status) == "UNIQUE_VIOLATION",
                    status
                ),
            }
        }
        let page =
            callers[1].query(request!(DB, QueryDocumentsRequest { query: "from Users" })).await?;
        let stored: Vec<_> = page.rows.into_iter().map(|row| row.id).collect();
        ensure!(winners.len() == 1 && stored == winners, "accepted {winners:?}, stored {stored:?}");
        callers[2].batch(DB, vec![writes::delete(&winners[0])]).await?;
    }
    Ok(())
}

async fn slow_query_ends_at_its_deadline(callers: &[Caller]) -> Result<()> {
    // Comparing these arrays takes 900 million steps.
    let json = serde_json::json!({ "A": vec![1; 30_000], "B": vec![2; 30_000] }).to_string();
    callers[0].batch(DB, vec![writes::put_in("pairs/1", "Pairs", &json)]).await?;
    let calls = callers.iter().map(async |caller| {
        caller.get(DB, "pairs/1").await?;
        let query = "from Pairs where A[] = B[] select count()";
        let mut request = Request::new(request!(DB, QueryDocumentsRequest { query: query }));
        request.set_timeout(Duration::from_millis(1500));
        let start = Instant::now();
        let status = caller.query(request).await.err().context("the query finished")?;
        ensure!(
            status.code() == Code::DeadlineExceeded && status.message().contains("query"),
            status
        );
        ensure!(start.elapsed() < Duration::from_secs(5), "it took {:?}", start.elapsed());
        anyhow::Ok(())
    });
    try_join_all(calls).await.map(drop)
}

async fn query_ends_when_access_is_withdrawn(cluster: &mut Cluster) -> Result<()> {
    // Each row is 1 MB, so the result is much larger than all buffers between the node and the client.
    const ROWS: usize = 32;
    let admin = cluster.admin(0)?;
    let json = format!(r#"{{"Text":"{}"}}"#, "x".repeat(16_000));
    admin.batch(DB, vec![writes::put_in("texts/", "Texts", &json); ROWS]).await?;
    let columns: Vec<_> = (0..64).map(|number| format!("Text as c{number}")).collect();
    let query = format!("from Texts select {}", columns.join(", "));
    let reader = cluster.register("reader", Clearance::User, &[(DB, Access::Read)]).await?;
    let (callers, mut streams) = (cluster.everywhere(Some(&reader))?, Vec::new());
    for caller in &callers {
        let request = request!(DB, QueryDocumentsRequest { query: &query });
        let mut stream = caller.documents().query_documents(request).await?.into_inner();
        stream.message().await?.context("the stream is empty")?;
        streams.push(stream);
    }
    admin.set_grants(&reader.thumbprint(), &[]).await?;
    for mut stream in streams {
        let mut rows = 0;
        let status = loop {
            match stream.message().await {
                Ok(message) => rows += message.context("the query finished")?.rows.len(),
                Err(status) => break status,
            }
        };
        ensure!(reason(&status) == "DATABASE_ACCESS_DENIED", status);
        ensure!(rows < ROWS / 2, "{rows} rows arrived after the revocation");
    }
    Ok(())
}

async fn new_leader_completes_the_back_fill(cluster: &mut Cluster) -> Result<()> {
    const DB: &str = "failover";
    let callers = cluster.everywhere(Some(&cluster.administrator))?;
    callers[0].create_database(DB, 3).await?;
    for _ in 0..5 {
        callers[0]
            .batch(DB, vec![writes::put_in("items/", "Items", r#"{"Kind":1,"Price":0.1}"#); 1000])
            .await?;
    }
    // The totals of an aggregate index reveal both skipped and repeated steps.
    callers[0].build_partially(DB, &indexes::aggregate("Totals", "Items", "Kind", "Price")).await?;
    let leader = cluster.leader(DB).await?;
    callers[leader].set_index_state(DB, "Totals", IndexAction::Start).await?;
    cluster.nodes[leader].kill()?;
    let survivor = &callers[(leader + 1) % 3];
    let list = survivor
        .indexes()
        .list_indexes(request!(DB, ListIndexesRequest { stale_ok: true }))
        .await?;
    let is_unfinished =
        list.get_ref().indexes.iter().any(|index| index.state() != IndexState::Ready);
    ensure!(is_unfinished, "the kill did not interrupt the back-fill");
    survivor.wait_for_indexes(DB, START_LIMIT).await?;
    cluster.nodes[leader].start()?;
    cluster.ready().await?;
    for caller in cluster.everywhere(Some(&cluster.administrator))? {
        let query = "from Items group by Kind select count(), sum(Price)";
        let page = caller.query(request!(DB, QueryDocumentsRequest { query: query })).await?;
        let rows: Vec<_> = page.rows.iter().map(|row| String::from_utf8_lossy(&row.json)).collect();
        ensure!(page.summary.index == "Totals", "{:?}", page.summary);
        ensure!(rows == [r#"{"Count":5000,"Price":500}"#], "{rows:?}");
    }
    cluster.same_state().await.map(drop)
}
