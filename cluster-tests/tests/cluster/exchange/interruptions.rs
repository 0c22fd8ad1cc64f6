//! Imports that end early: truncated files, cancellation, revocation and crashes.

use std::{fs, io::Cursor, os::unix::fs::PermissionsExt as _, process::Stdio};

use anyhow::{Context as _, Result, ensure};
use cluster_tests::{
    binary,
    caller::request_id,
    cluster::{Cluster, START_LIMIT},
    indexes, request, scaled,
    wait::eventually,
    writes,
};
use rookery_client::{Client, Context, Duplex};
use rookery_proto::{
    exchange::v1::{ImportDatabaseRequest, ImportDatabaseResponse},
    operation::v1::OperationState,
    security::v1::{Access, Clearance, GenerateCertificateRequest},
};
use serde_json::json;
use tokio::{io::AsyncWriteExt as _, time::timeout};

use super::{Database, HEADER, import, jsonl, line, refuse, run};

pub(super) async fn truncated_import_can_be_resumed(cluster: &Cluster) -> Result<()> {
    let database = Database::create(cluster, "truncated").await?;
    let (file, same_id) = (jsonl(1_010), format!("--request-id {}", request_id()));
    let without_closing_line = &file[..file.rfind('{').context("no closing line")?];
    refuse(&database, without_closing_line, &same_id, 2, &format!("{same_id} --partial")).await?;
    let operations = run(&database, "operation list DB -o json").await?;
    ensure!(!operations.contains(&same_id[13..]), "readers see the request ID: {operations}");
    refuse(&database, file.replace(":7.0", ":8.0"), &same_id, 2, "REQUEST_ID_REUSED").await?;
    ensure!(
        run(&database, "db export DB").await? == jsonl(1_000),
        "expected exactly the first batch"
    );
    import(
        &database,
        without_closing_line,
        &format!("{same_id} --partial"),
        json!({"documents": 1_010}),
    )
    .await?;
    ensure!(
        run(&database, "db export DB").await? == file,
        "the resumed import differs from the file"
    );
    let small = super::import_command(&database, line("small", "{}").as_bytes(), "")?;
    let small = database.cli(0, &small).await?;
    ensure!(small.code == 0 && !small.stderr.contains("--request-id"), "{small:?}");
    Ok(())
}

/// The third batch is sent while the second one, which is refused, is still in flight.
pub(super) async fn failed_import_leaves_a_prefix(cluster: &Cluster) -> Result<()> {
    let database = Database::create(cluster, "prefix").await?;
    database.batch(vec![writes::put("d/001999", "{}")]).await?;
    refuse(&database, jsonl(2_010), "", 6, "\"d/001999\": it already exists").await?;
    // A later write is behind all entries of the import.
    database.batch(vec![writes::put("later", "{}")]).await?;
    for (id, exists) in [("d/000999", true), ("d/001000", false), ("d/002000", false)] {
        ensure!(database.client.get(&database.name, id).await?.is_some() == exists, "{id}");
    }
    Ok(())
}

/// Uses a node without a replica, which forwards the request.
pub(super) async fn export_can_be_resumed(cluster: &Cluster) -> Result<()> {
    let database = Database::create(cluster, "resumed").await?;
    database.recreate_on(&["n2"]).await?;
    database.set_lifetime("Other", 60).await?;
    database.batch(["a", "b", "c"].map(|id| writes::put(id, "{}")).into()).await?;
    for format in ["jsonl", "rookery"] {
        let file = run(&database, &format!("db export DB --format {format}")).await?;
        // The rest of the file continues after `b`, so this mark stays.
        let file = file.replacen("\"a\"", "\"A\"", 1);
        let partial = database.folder.join(format!("part.{format}.resumed.partial"));
        fs::write(&partial, &file[..file.find("\"c\"").context("c is missing")?])?;
        let command = format!("db export DB --out part.{format} --resume");
        fs::set_permissions(&partial, fs::Permissions::from_mode(0o644))?;
        database.expect_exit(6, &command).await?;
        fs::set_permissions(&partial, fs::Permissions::from_mode(0o600))?;
        let output = database.cli(0, &command).await?;
        ensure!(output.code == 0 && output.stderr.contains("resumed after \"b\""), "{output:?}");
        let resumed = fs::read_to_string(database.folder.join(format!("part.{format}")))?;
        ensure!(resumed == file && !partial.exists(), "{resumed}");
    }
    Ok(())
}

pub(super) async fn split_batch_is_applied_once(cluster: &Cluster) -> Result<()> {
    let database = Database::create(cluster, "split").await?;
    // The batch exceeds its budget with 256 indexed paths, but not with 248. The real scans are short.
    let paths = ["a.a", "a.b", "a.c", "a.d", "a.e", "a.f", "a.g", "a.h"];
    for number in 0..32 {
        let index = indexes::definition(&format!("i{number}"), "C", &paths);
        database.callers[0].put_index(&database.name, &index).await?;
    }
    let document = |number| format!(r#"{{"a":["{}",{number}]}}"#, "x".repeat(288_000));
    let file = [1, 2, 3, 4].map(|number| line("x/", &document(number))).concat();
    let same_id = format!("--request-id {}", request_id());
    import(&database, &file, &same_id, json!({"documents": 4})).await?;
    let (first, last) = (database.get("x/1").await?, database.get("x/4").await?);
    ensure!(first.revision < last.revision, "the batch was not split");
    ensure!(last.json == document(4).as_bytes(), "the parts are out of order");
    run(&database, "index delete DB i0 --yes").await?;
    import(&database, &file, &same_id, json!({"documents": 4})).await?;
    ensure!(database.client.get(&database.name, "x/5").await?.is_none(), "applied twice");
    Ok(())
}

/// Covers the doors D8 (an operation outlives a permission) and D9 (cancelling the work of others).
pub(super) async fn operation_shows_why_an_import_ended(cluster: &Cluster) -> Result<()> {
    let database = Database::create(cluster, "ended").await?;
    let user = database.as_user(Access::Admin).await?;
    let request = GenerateCertificateRequest {
        name: "importer".into(),
        clearance: Clearance::Operator.into(),
        ..Default::default()
    };
    let operator = Client::new(&Context::from_package(
        &database.client.generate_certificate(request).await?.package,
    )?)?;
    for expected in [OperationState::Interrupted, OperationState::Cancelled, OperationState::Failed]
    {
        let first = request!(database.name, ImportDatabaseRequest { data: line("a", "{}") });
        let opened = eventually("the import starts", START_LIMIT, async || {
            Ok(operator.open_stream(first.clone()).await?)
        });
        let Duplex { sender, mut receiver } = opened.await?;
        let id = receiver.next().await?.context("no first response")?.operation_id;
        if expected == OperationState::Interrupted {
            drop(sender);
        } else if expected == OperationState::Cancelled {
            user.expect_exit(4, &format!("operation cancel DB {id}")).await?;
            run(&database, &format!("operation cancel DB {id}")).await?;
        } else {
            run(&database, "cert disable importer --yes").await?;
            sender.send(ImportDatabaseRequest { end: true, ..Default::default() }).await;
        }
        ensure!(
            timeout(START_LIMIT, receiver.next()).await?.is_err(),
            "the import continued instead of {expected:?}"
        );
        let operation = database.client.wait_for_operation(&database.name, &id).await?;
        ensure!(operation.state() == expected, "expected {expected:?}: {operation:?}");
        ensure!(
            expected != OperationState::Failed || operation.reason == "CERTIFICATE_DISABLED",
            "{operation:?}"
        );
    }
    ensure!(run(&database, "db export DB").await? == jsonl(0), "an import wrote after its end");
    Ok(())
}

/// Kills the client, the leader and the serving node. A batch that was applied twice would fail with `CONCURRENCY`.
pub(super) async fn import_survives_crashes(cluster: &mut Cluster) -> Result<()> {
    let database = Database::create(cluster, "crashes").await?;
    let count = scaled(5_500, 200_000);
    let (file, id) = (jsonl(count), request_id());
    kill_client(cluster, &database, &file.as_bytes()[..HEADER.len() + 80_000], &id).await?;

    let leader = cluster.leader(&database.name).await?;
    let serving = (leader + 1) % 3;
    let (mut operations, mut kills) = (Vec::new(), Vec::new());
    let on_progress = |totals: &ImportDatabaseResponse| {
        operations.push(totals.operation_id.clone());
        if let 2 | 3 = totals.batches {
            let node = &mut cluster.nodes[if totals.batches == 2 { leader } else { serving }];
            kills.push(node.kill().and_then(|()| node.start()));
        }
    };
    let options = request!(database.name, ImportDatabaseRequest { request_id: id.as_str() });
    database.via(serving).import_database(options, Cursor::new(&file), on_progress).await?;
    ensure!(matches!(kills[..], [Ok(()), Ok(())]), "{kills:?}");
    ensure!(operations.first() != operations.last(), "the import was never resumed");
    cluster.ready().await?;
    import(&database, &file, &format!("--request-id {id}"), json!({"documents": count})).await?;
    ensure!(run(&database, "db export DB").await? == file, "the database differs from the file");
    Ok(())
}

/// Pipes the start of a file into `db import`, and kills it after the first batch.
async fn kill_client(cluster: &Cluster, database: &Database, start: &[u8], id: &str) -> Result<()> {
    let mut client = binary::command()?
        .env("ROOKERY_CONTEXT_FILE", &cluster.package)
        .env("ROOKERY_CONFIG", database.folder.join("config"))
        .args(["db", "import", &database.name, "-", "--request-id", id])
        .stdin(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let mut input = client.stdin.take().context("no standard input")?;
    input.write_all(start).await?;
    eventually("the first batch is committed", START_LIMIT, async || {
        database.get("d/000999").await
    })
    .await?;
    Ok(client.kill().await?)
}
