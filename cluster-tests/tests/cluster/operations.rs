//! Long-running operations: patch and delete by query, reverts, trims, cancellation and failover.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use cluster_tests::{
    cluster::{Cluster, HEAL_LIMIT},
    indexes, request, scaled,
    scenario::Runner,
    scenarios,
    writes::{self, now_unix_ms},
};
use futures::{StreamExt as _, future::select_all, stream};
use rookery_proto::{
    audit::v1::{Filter, ListRecordsRequest},
    database::v1::EnableDatabaseRequest,
    document::v1::*,
    exchange::v1::{ImportDatabaseRequest, exchange_service_client::ExchangeServiceClient},
    operation::v1::{OperationState::*, *},
    security::v1::{Access, DisableCertificateRequest},
};
use serde_json::Value;
use tokio::time::{sleep, timeout};

use crate::document_features::fixture::{Database, refused, with_database};

const APPEND: &str = r#"[{"op":"add","path":"/log/-","value":1}]"#;
const WAIT_LIMIT: Duration = Duration::from_secs(90);

#[tokio::test(flavor = "multi_thread")]
async fn operations_run_once_and_only_while_they_are_allowed() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let imports = Database::create(&cluster, "imports").await?;
    let db = Database::create(&cluster, "failover").await?;
    let documents = scaled(2_600, 20_000);
    fill(&db, documents).await?;

    // The imports lose their node in the first failover. The other scenarios run while the leader waits for reports.
    let leader = cluster.leader(&db.name).await?;
    let (orphan, streams) = imports_take_turns(&imports, leader).await.context("imports")?;
    db.keep_versions(5).await?;
    let before_patch_unix_ms = db.get(&format!("o/{}", documents - 1)).await?.modified_unix_ms;
    patch_survives_two_leaders(&mut cluster, &db, leader, documents).await.context("failover")?;
    drop(streams);
    revert_survives_its_leader(&mut cluster, &db, before_patch_unix_ms, documents)
        .await
        .context("revert")?;
    patch_fails_when_its_certificate_is_disabled(&db, documents).await.context("revocation")?;
    patch_waits_while_the_database_is_disabled(&db).await.context("disabled database")?;
    let runner = Runner::independent();
    scenarios!(
        runner,
        with_database(&cluster),
        [concurrent_writes_are_tested_again, command_line, revert_and_trim, limits_and_bad_input]
    );
    runner.finish()?;
    ensure!(ended(&imports, &orphan).await?.state() == Interrupted);
    cluster.same_state().await?;
    cluster.finish().await
}

/// Opens three imports on one node. Returns the ID of one that is running, and the streams that keep them open.
async fn imports_take_turns(db: &Database, node: usize) -> Result<(String, impl Sized + use<>)> {
    let (mut ids, mut streams) = (Vec::new(), Vec::new());
    for _ in 0..3 {
        let options = stream::iter([request!(db.name, ImportDatabaseRequest {})]);
        let mut exchange = ExchangeServiceClient::new(db.callers[node].channel.clone());
        streams.push(exchange.import_database(options.chain(stream::pending())).await?);
        ids.push(active(db).await?.first().context("no operation")?.id.clone());
    }
    until(db, &ids[2], |it| it.state() == Waiting).await?;
    let request = request!(db.name, CancelOperationRequest { id: &ids[0] });
    let user = db.as_user(Access::Admin).await?;
    refused(user.client.cancel_operation(request.clone()).await, "CLEARANCE_TOO_LOW")?;
    db.client.cancel_operation(request).await?;
    let running = until(db, &ids[2], |it| it.state() == Running).await?;
    ensure!(running.runner == format!("n{}", node + 1), "{running:?}");
    Ok((running.id, streams))
}

async fn patch_survives_two_leaders(
    cluster: &mut Cluster,
    db: &Database,
    first: usize,
    documents: u64,
) -> Result<()> {
    let id = start_patch(db, "from Orders", writes::operations(APPEND)).await?;
    let kill_leaders = async {
        let before = until(db, &id, |it| it.changed > 0).await?;
        cluster.nodes[first].kill()?;
        cluster.nodes[first].start()?;
        let resumed = until(db, &id, |_| true).await?.changed.max(before.changed);
        let between = until(db, &id, |it| it.changed > resumed).await?;
        let second = between.runner[1..].parse::<usize>()? - 1;
        cluster.nodes[second].kill()?;
        ensure!(between.state() == Running, "the operation ended too early to test anything");
        cluster.nodes[second].start()?;
        cluster.ready().await
    };
    let (operation, ()) = tokio::try_join!(ended(db, &id), kill_leaders)?;
    let Operation { examined, changed, failed, .. } = operation;
    ensure!(
        (operation.state(), examined, changed, failed) == (Done, documents, documents, 0),
        "{operation:?}"
    );
    let rows: Vec<Value> = db.client.query(&db.name, "from Orders").all().await?;
    ensure!(
        rows.len() as u64 == documents && rows.iter().all(|it| it["log"] == serde_json::json!([1]))
    );
    Ok(())
}

async fn revert_survives_its_leader(
    cluster: &mut Cluster,
    db: &Database,
    to_unix_ms: i64,
    documents: u64,
) -> Result<()> {
    let leader = cluster.leader(&db.name).await?;
    let request = request!(db.name, RevertDatabaseRequest { to_unix_ms: to_unix_ms });
    let id = db.client.revert_database(request).await?.operation_id;
    let before = until(db, &id, |it| it.changed > 0).await?;
    cluster.nodes[leader].kill()?;
    ensure!(before.state() == Running, "the operation ended too early to test anything");
    cluster.nodes[leader].start()?;
    let operation = ended(db, &id).await?;
    let outcome = (operation.state(), operation.changed, operation.failed);
    ensure!(outcome == (Done, documents, 0), "{operation:?}");
    ensure!(count(db, "not exists(log[])").await? == documents);
    cluster.ready().await
}

async fn patch_fails_when_its_certificate_is_disabled(db: &Database, documents: u64) -> Result<()> {
    let user = db.as_user(Access::ReadWrite).await?;
    let id = start_patch(&user, "from Orders", writes::merge(r#"{"seen":true}"#)).await?;
    until(db, &id, |it| it.changed > 0).await?;
    let thumbprint = user.identity.thumbprint();
    db.client
        .disable_certificate(DisableCertificateRequest { thumbprint, ..Default::default() })
        .await?;
    let operation = ended(db, &id).await?;
    ensure!(
        (operation.state(), &*operation.reason) == (Failed, "CERTIFICATE_DISABLED"),
        "{operation:?}"
    );
    ensure!(operation.changed < documents && operation.changed == count(db, "seen = true").await?);
    ensure!(operation.started_by == user.identity.thumbprint());
    ensure!(db.history("o/0").await?[0].author == operation.started_by);
    Ok(())
}

async fn patch_waits_while_the_database_is_disabled(db: &Database) -> Result<()> {
    let id = start_patch(db, "from Orders", writes::merge(r#"{"resumed":true}"#)).await?;
    db.disable().await?;
    sleep(Duration::from_millis(500)).await;
    let waiting =
        until(db, &id, |it| it.state() == Waiting && it.reason == "DATABASE_DISABLED").await?;
    db.client
        .enable_database(EnableDatabaseRequest { name: db.name.clone(), ..Default::default() })
        .await?;
    until(db, &id, |it| it.changed > waiting.changed).await?;
    let cancelled = json(db, 1, 0, &format!("operation cancel DB {id}")).await?;
    ensure!(cancelled["changed"] == count(db, "resumed = true").await?, "{cancelled}");
    Ok(())
}

/// While a patch runs, a writer makes the odd documents stop matching, and changes the even ones in another way.
async fn concurrent_writes_are_tested_again(db: &Database) -> Result<()> {
    let documents = scaled(600, 5_000);
    db.callers[0].put_index(&db.name, &indexes::definition("n", "Orders", &["n"])).await?;
    db.callers[0].wait_for_indexes(&db.name, HEAL_LIMIT).await?;
    fill(db, documents).await?;
    let id = start_patch(db, "from Orders where n >= 0", writes::operations(APPEND)).await?;
    for first in (0..documents).step_by(20) {
        let changes = [r#"{"touched":true}"#, r#"{"n":-1,"log":[]}"#].into_iter().cycle();
        let batch = (first..first + 20)
            .zip(changes)
            .map(|(n, json)| writes::merge_patch(&format!("o/{n}"), json));
        db.batch(batch.collect()).await?;
    }
    let operation = ended(db, &id).await?;
    ensure!((operation.state(), operation.failed) == (Done, 0), "{operation:?}");
    for row in db.client.query(&db.name, "from Orders").all::<Value>().await? {
        ensure!(row["log"].as_array().map(Vec::len) == Some((row["n"] != -1).into()), "{row}");
    }
    Ok(())
}

/// The fixture splits arguments at spaces, so the queries use tabs.
async fn command_line(admin: &Database) -> Result<()> {
    admin.recreate_on(&["n1"]).await?;
    let db = &admin.as_user(Access::ReadWrite).await?;
    fill(db, 10).await?;
    db.write(writes::put("o/7", r#"{"n":7}"#)).await?;
    let selection = "DB --where from\tOrders\twhere\tn>$min --param min=4.5";
    ensure!(
        json(db, 1, 0, &format!("doc patch {selection} {APPEND} --dry-run")).await?["changed"] == 5
    );
    ensure!(count(db, "log[] = 1").await? == 0);
    let stopped =
        json(db, 1, 6, &format!("doc patch {selection} {APPEND} --stop-on-failure")).await?;
    ensure!(stopped["state"] == "failed" && stopped["changed"] == 2, "{stopped}");
    let done = json(db, 2, 6, &format!("doc patch {selection} {APPEND}")).await?;
    ensure!(
        done["state"] == "done" && done["changed"] == 4 && done["failures"][0]["id"] == "o/7",
        "{done}"
    );
    let id = done["id"].as_str().context("no ID")?;
    ensure!(json(db, 1, 0, &format!("operation cancel DB {id}")).await? == done);
    ensure!(db.cli(1, &format!("operation show DB {id}")).await?.stdout.contains("PATCH_FAILED"));

    let unconfirmed = db.cli(0, &format!("doc delete {selection}")).await?;
    ensure!(
        unconfirmed.code == 2 && unconfirmed.stderr.contains("5 matching documents"),
        "{unconfirmed:?}"
    );
    db.expect_exit(2, "doc delete DB o/1 --dry-run").await?;
    ensure!(count(db, "true").await? == 10);
    let started = json(db, 1, 0, &format!("doc delete {selection} --yes --no-wait")).await?;
    let id = started["id"].as_str().context("no ID")?;
    ensure!(json(db, 2, 0, &format!("operation watch DB {id}")).await?["changed"] == 5);
    ensure!(count(db, "true").await? == 5);
    let listed = json(db, 1, 0, "operation list DB").await?;
    ensure!(listed[0]["id"] == id && listed.as_array().map(Vec::len) == Some(5), "{listed}");

    let filter = Some(Filter { actor: db.identity.thumbprint(), ..Default::default() });
    let mut records = admin
        .client
        .list_records(ListRecordsRequest { filter, ..Default::default() })
        .await?
        .records;
    records.retain(|it| it.operation.ends_with("-by-query"));
    // The audit log escapes markup characters, including `>`.
    let condition = r"n\u{3e}$min";
    ensure!(
        records.len() == 5 && records.iter().all(|it| it.details.ends_with(condition)),
        "{records:?}"
    );
    Ok(())
}

async fn revert_and_trim(db: &Database) -> Result<()> {
    db.keep_versions(5).await?;
    db.batch(vec![writes::put("changed", r#"{"n":1.10}"#), writes::put("deleted", "{}")]).await?;
    let original = json(db, 0, 0, "doc get DB changed").await?;
    let time = original["modified"].as_str().context("no time")?;
    sleep(Duration::from_millis(300)).await;
    db.batch(vec![
        writes::put("changed", "{}"),
        writes::delete("deleted"),
        writes::put("new", "{}"),
    ])
    .await?;
    let user = db.as_user(Access::ReadWrite).await?;
    ensure!(
        json(&user, 1, 0, &format!("revisions revert DB --to {time} --yes")).await?["changed"] == 3
    );
    ensure!(
        db.get("changed").await?.json == br#"{"n":1.10}"# && db.get("deleted").await?.json == b"{}"
    );
    ensure!(db.history("new").await?[0].deleted);
    let future = request!(db.name, RevertDatabaseRequest { to_unix_ms: now_unix_ms() + 600_000 });
    refused(db.client.revert_database(future).await, "InvalidArgument to_unix_ms")?;

    let rules = [RevisionRule { versions_max: 1, ..Default::default() }];
    let request = request!(db.name, SetRevisionSettingsRequest { rules: rules });
    let trim = ended(db, &db.client.set_revision_settings(request).await?.operation_id).await?;
    ensure!((trim.state(), trim.examined, trim.changed) == (Done, 3, 1), "{trim:?}");
    ensure!(db.history("changed").await?.len() == 2);
    let cancel = request!(db.name, CancelOperationRequest { id: trim.id });
    refused(user.client.cancel_operation(cancel).await, "DATABASE_ACCESS_DENIED").map(drop)
}

async fn limits_and_bad_input(db: &Database) -> Result<()> {
    let delete = |query: &str| request!(db.name, DeleteByQueryRequest { query: query });
    for clause in ["order by n", "limit 1", "select n", "group by n"] {
        let outcome = db.client.delete_by_query(delete(&format!("from Orders {clause}"))).await;
        let error = refused(outcome, "InvalidArgument query")?;
        ensure!(error.failure().and_then(|it| it.query_offset()) == Some(12));
    }
    refused(start_patch(db, "from Orders", writes::operations("[1]")).await, "InvalidArgument")?;
    for id in ["", "x", "99999"] {
        refused(db.client.wait_for_operation(&db.name, id).await, "NotFound")?;
    }

    let padded = format!("from Orders where n=1 {} /* note */ or true", " ".repeat(5000));
    let operation =
        ended(db, &db.client.delete_by_query(delete(&padded)).await?.operation_id).await?;
    ensure!(operation.description == "from Orders where n=1 or true", "{operation:?}");
    let long = |bytes| delete(&format!("from Orders where n = '{}' or true", "x".repeat(bytes)));
    refused(db.client.delete_by_query(long(5000)).await, "InvalidArgument query")?;
    let operation = ended(db, &db.client.delete_by_query(long(1000)).await?.operation_id).await?;
    ensure!(operation.description.ends_with("x…"), "{operation:?}");

    // This condition compares ten billion pairs, so the operations run until they are cancelled.
    db.write(writes::put_in("slow", "Orders", &format!(r#"{{"a":{:?}}}"#, vec![0; 99_000])))
        .await?;
    let slow = delete("from Orders where a[] < a[]");
    let repeated =
        DeleteByQueryRequest { request_id: cluster_tests::caller::request_id(), ..slow.clone() };
    let first = db.via(0).delete_by_query(repeated.clone()).await?;
    for _ in 1..16 {
        db.client.delete_by_query(slow.clone()).await?;
    }
    refused(db.client.delete_by_query(slow).await, "LIMIT_EXCEEDED")?;
    ensure!(db.via(1).delete_by_query(repeated).await? == first);
    db.disable().await?;
    let operations = active(db).await?;
    ensure!(operations.len() == 16);
    for (node, operation) in operations.into_iter().enumerate() {
        let request = request!(db.name, CancelOperationRequest { id: operation.id });
        let cancelled = db.via(node).cancel_operation(request).await?.operation;
        ensure!(cancelled.unwrap_or_default().state() == Cancelled);
    }
    Ok(())
}

async fn fill(db: &Database, documents: u64) -> Result<()> {
    let put = |n| writes::put_in(&format!("o/{n}"), "Orders", &format!(r#"{{"n":{n},"log":[]}}"#));
    for batch in Vec::from_iter((0..documents).map(put)).chunks(1000) {
        db.batch(batch.to_vec()).await?;
    }
    Ok(())
}

async fn start_patch(
    db: &Database,
    query: &str,
    patch: Patch,
) -> Result<String, rookery_client::Error> {
    let request = request!(db.name, PatchByQueryRequest { query: query, patch: patch });
    Ok(db.client.patch_by_query(request).await?.operation_id)
}

async fn count(db: &Database, condition: &str) -> Result<u64> {
    let query = format!("from Orders where {condition} select count() as total");
    let rows: Vec<Value> = db.client.query(&db.name, &query).all().await?;
    rows[0]["total"].as_u64().context("no count")
}

async fn active(db: &Database) -> Result<Vec<Operation>> {
    let request = request!(db.name, ListOperationsRequest { active_only: true });
    Ok(db.client.list_operations(request).await?.operations)
}

async fn ended(db: &Database, id: &str) -> Result<Operation> {
    Ok(timeout(WAIT_LIMIT, db.client.wait_for_operation(&db.name, id)).await??)
}

/// Polls all nodes at once without backing off, so that the operation gets little further than `condition`, even while
/// a node restarts.
async fn until(
    db: &Database,
    id: &str,
    condition: impl Fn(&Operation) -> bool,
) -> Result<Operation> {
    let poll = async |channel| {
        let mut client = operation_service_client::OperationServiceClient::new(channel);
        loop {
            let request = request!(db.name, GetOperationRequest { id: id });
            if let Ok(Ok(response)) =
                timeout(Duration::from_millis(500), client.get_operation(request)).await
            {
                let operation = response.into_inner().operation.unwrap_or_default();
                if condition(&operation) {
                    return Ok(operation);
                }
                ensure!(operation.ended_unix_ms == 0, "ended unexpectedly: {operation:?}");
            }
            sleep(Duration::from_millis(5)).await;
        }
    };
    let polls = db.callers.iter().map(|caller| Box::pin(poll(caller.channel.clone())));
    let (first, ..) = timeout(WAIT_LIMIT, select_all(polls))
        .await
        .with_context(|| format!("operation {id} did not reach the expected state"))?;
    first
}

/// Runs a command, checks its exit code, and returns its output.
async fn json(db: &Database, node: usize, code: i32, line: &str) -> Result<Value> {
    let output = db.cli(node, &format!("{line} -o json")).await?;
    ensure!(output.code == code, "`{line}` should exit with {code}: {output:?}");
    Ok(serde_json::from_str(&output.stdout)?)
}
