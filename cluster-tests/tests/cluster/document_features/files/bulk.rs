//! Bulk inserts, through the Rust client and `doc bulk`.

use std::{fs::File, time::Duration};

use anyhow::{Context as _, Result, ensure};
use cluster_tests::{
    cluster::{Cluster, START_LIMIT},
    indexes, request, scaled,
    wait::eventually,
    writes::put,
};
use rookery_client::Duplex;
use rookery_proto::{document::v1::*, security::v1::Access};
use tokio::io::AsyncWriteExt as _;
use uuid::Uuid;

use super::{command, statistics};
use crate::document_features::fixture::{Database, refused};

pub(super) async fn batches_are_answered_in_order_and_applied_once(db: &Database) -> Result<()> {
    let session = Uuid::new_v4();
    for (header, field) in [
        (request!("", BulkWriteRequest { session: session }), "database"),
        (request!(db.name, BulkWriteRequest {}), "session"),
        (request!(db.name, BulkWriteRequest { session: session, on_existing: 9 }), "on_existing"),
    ] {
        refused(db.client.open_stream(header).await, &format!("InvalidArgument {field}"))?;
    }
    let send = async |node, batches: Vec<(u64, Write)>| {
        let batches = futures::stream::iter(batches.into_iter().map(|(n, it)| (n, vec![it])));
        let mut insert = db.via(node).bulk_insert(&db.name, session, OnExisting::Fail, batches);
        let mut responses = Vec::new();
        while let Some(it) = insert.next().await? {
            responses.push(format!("{}:{}:{}", it.sequence, it.written, it.reason));
        }
        anyhow::Ok(responses.join(" "))
    };
    db.write(put("a", "{}")).await?;
    let writes = [put("n/", "{}"), put("b", "["), Write::default(), put("a", "{}"), put("b", "{}")];
    let responses = send(0, (1..).zip(writes).collect()).await?;
    let expected = "1:1: 2:0:INVALID_ARGUMENT 3:0:INVALID_ARGUMENT 4:0:CONCURRENCY 5:1:";
    ensure!(responses == expected, "{responses}");
    let index = statistics(db).await?.applied_index;
    for node in 0..3 {
        ensure!(send(node, vec![(1, put("n/", "{}")); 10]).await? == ["1:1:"; 10].join(" "));
    }
    // An election would add an entry, but not ten.
    ensure!(statistics(db).await?.applied_index < index + 10, "repeated batches entered the log");
    let responses = send(1, vec![(1, put("c", "{}")), (6, put("d", "{}"))]).await?;
    ensure!(responses == "1:0:REQUEST_ID_REUSED 6:1:", "{responses}");
    ensure!(statistics(db).await?.documents == 4);
    Ok(())
}

pub(super) async fn load_resumes_after_the_limit_is_raised(db: &Database) -> Result<()> {
    let before = statistics(db).await?;
    let file = "{\"id\":\"a\",\"document\":{\"n\":1}}\n".to_owned() + lines(9, 0).as_str();
    std::fs::write(db.folder.join("full.jsonl"), &file)?;
    db.expect_exit(0, &format!("db set DB --size-max {}", before.size_bytes + 1200)).await?;
    let output =
        db.cli(0, "doc bulk DB -f full.jsonl --skip-existing --batch 2 --parallel 1").await?;
    let resume = printed_command(&output.stderr)?;
    ensure!(output.code == 8 && resume.ends_with("--from-line 5"), "{output:?}");
    db.expect_exit(0, "db set DB --size-max 10GiB").await?;
    std::fs::write(db.folder.join("full.jsonl"), format!("\n{file}"))?;
    db.expect_exit(2, resume).await?;
    std::fs::write(db.folder.join("full.jsonl"), file)?;
    db.expect_exit(0, resume).await?;
    ensure!(statistics(db).await?.documents == before.documents + 9);
    ensure!(db.get("a").await?.json == b"{}");
    Ok(())
}

pub(super) async fn only_unsent_lines_may_be_edited(db: &Database) -> Result<()> {
    let (before, path) = (statistics(db).await?.documents, db.folder.join("edited.jsonl"));
    std::fs::write(&path, lines(3, 0) + "malformed\n")?;
    let first = db.cli(0, "doc bulk DB -f edited.jsonl --batch 2").await?;
    let resume = printed_command(&first.stderr)?;
    std::fs::write(&path, format!("\n{}", lines(4, 0)))?;
    let output = db.cli(0, resume).await?;
    ensure!(output.code == 2 && output.stderr.contains("the file has changed"), "{output:?}");
    std::fs::write(&path, lines(4, 0))?;
    db.expect_exit(0, resume).await?;
    ensure!(statistics(db).await?.documents == before + 4);
    Ok(())
}

pub(super) async fn expensive_batches_are_split_and_applied_once(db: &Database) -> Result<()> {
    // Each document costs over a quarter of the budget with 320 indexed paths. The real scans are short.
    let paths = ["a.a", "a.b", "a.c", "a.d", "a.e", "a.f", "a.g", "a.h"];
    for number in 0..40 {
        let index = indexes::definition(&format!("i{number}"), "C", &paths);
        db.callers[0].put_index(&db.name, &index).await?;
    }
    db.expect_exit(0, "index put DB unique --collection C --field u --unique").await?;
    let line = |u| {
        let document = format!(r#"{{"u":{u},"a":["{}"]}}"#, "x".repeat(250_000));
        format!(r#"{{"id":"split/","collection":"C","document":{document}}}"#) + "\n"
    };
    std::fs::write(db.folder.join("split.jsonl"), [1, 2, 3, 3].map(line).concat())?;
    let before = statistics(db).await?.documents;
    let first = db.cli(0, "doc bulk DB -f split.jsonl").await?;
    let resumed = db.cli(0, printed_command(&first.stderr)?).await?;
    for output in [first, resumed] {
        ensure!(output.stderr.contains("lines 3 to 4 were not stored"), "{output:?}");
    }
    ensure!(statistics(db).await?.documents == before + 2);
    Ok(())
}

pub(super) async fn lost_access_ends_the_stream(db: &Database) -> Result<()> {
    let writer = db.as_user(Access::ReadWrite).await?;
    let header = request!(db.name, BulkWriteRequest { session: Uuid::new_v4() });
    let Duplex { sender, mut receiver } = writer.client.open_stream(header).await?;
    sender.send(request!("", BulkWriteRequest { writes: [put("early", "{}")] })).await;
    ensure!(receiver.next().await?.is_some_and(|it| it.written == 1));
    db.callers[0].set_grants(&writer.identity.thumbprint(), &[(&db.name, Access::Read)]).await?;
    let late = request!("", BulkWriteRequest { sequence: 1_u64, writes: [put("late", "{}")] });
    sender.send(late).await;
    ensure!(receiver.next().await.is_err());
    ensure!(db.client.get(&db.name, "late").await?.is_none());
    db.get("early").await.map(drop)
}

pub(super) async fn killed_load_resumes_exactly(
    cluster: &mut Cluster,
    db: &Database,
) -> Result<()> {
    let (count, before) = (scaled(2_000, 200_000), statistics(db).await?.documents);
    let leader = cluster.leader(&db.name).await?;
    let line = format!("doc bulk loads -f - --batch {}", scaled(70, 1_000));
    let mut load = command(cluster, &line)?.spawn()?;
    let mut input = load.stdin.take().context("no pipe")?;
    input.write_all(lines(count / 2, 0).as_bytes()).await?;
    wait_for_more_documents(db, before).await?;
    load.start_kill()?;
    cluster.nodes[leader].kill()?;
    cluster.nodes[leader].start()?;
    let messages = String::from_utf8(load.wait_with_output().await?.stderr)?;
    let path = db.folder.join("load.jsonl");
    std::fs::write(&path, lines(count, 0))?;
    let mut resume = command(cluster, printed_command(&messages)?)?;
    let output = resume.stdin(File::open(path)?).output().await?;
    ensure!(output.status.success(), "{output:?}");
    ensure!(statistics(db).await?.documents == before + count as u64);
    cluster.ready().await
}

pub(super) async fn load_waits_for_a_quorum(cluster: &mut Cluster, db: &Database) -> Result<()> {
    let (count, batch) = scaled((2_000, 20), (200_000, 1_000));
    let before = statistics(db).await?.documents;
    let line = format!("doc bulk loads -f - --batch {batch}");
    let mut load = command(cluster, &line)?.spawn()?;
    let mut input = load.stdin.take().context("no pipe")?;
    input.write_all(lines(batch, 500).as_bytes()).await?;
    wait_for_more_documents(db, before).await?;
    // The client is connected to the first node, so it also has to send its batches again.
    cluster.nodes[..2].iter_mut().try_for_each(|node| node.kill())?;
    let rest = lines(count - batch, 500);
    let writer = tokio::spawn(async move { input.write_all(rest.as_bytes()).await });
    tokio::time::sleep(Duration::from_secs(scaled(1, 20))).await;
    ensure!(!writer.is_finished(), "the client has read all its input, or has given up");
    let status = std::fs::read_to_string(format!("/proc/{}/status", load.id().context("no PID")?))?;
    let memory = status.split_whitespace().skip_while(|word| *word != "RssAnon:").nth(1);
    ensure!(memory.context("no RssAnon")?.parse::<u64>()? < 64 * 1024, "{status}");
    cluster.nodes[..2].iter_mut().try_for_each(|node| node.start())?;
    let output = load.wait_with_output().await?;
    ensure!(output.status.success(), "{output:?}");
    ensure!(statistics(db).await?.documents == before + count as u64);
    cluster.ready().await
}

fn lines(count: usize, padding: usize) -> String {
    let text = "x".repeat(padding);
    format!("{{\"id\":\"x/\",\"@expires\":\"1d\",\"document\":{{\"t\":\"{text}\"}}}}\n")
        .repeat(count)
}

/// Returns the arguments of the last command that a load printed.
fn printed_command(messages: &str) -> Result<&str> {
    let start = messages.rfind("doc bulk").with_context(|| format!("no command in {messages}"))?;
    Ok(messages[start..].trim_end())
}

async fn wait_for_more_documents(db: &Database, before: u64) -> Result<()> {
    eventually("a batch is stored", START_LIMIT, async || {
        ensure!(statistics(db).await?.documents > before);
        Ok(())
    })
    .await
}
