//! What each format preserves, and which files are refused.

use std::{
    fs,
    io::{Cursor, Write as _},
};

use anyhow::{Context as _, Result, ensure};
use cluster_tests::{caller::request_id, cluster::Cluster, request, writes};
use flate2::{Compression, write::GzEncoder};
use rookery_proto::{
    document::v1::PutWrite,
    exchange::v1::{ExportDatabaseRequest, ImportDatabaseRequest},
};
use serde_json::json;

use super::{Database, import, jsonl, line, refuse, run};
use crate::document_features::fixture::refused;

const YEAR_2100: i64 = 4_102_444_800_000;

fn content(bytes: usize) -> Vec<u8> {
    (0..=250).cycle().take(bytes).collect()
}

async fn download(database: &Database, command: &str) -> Result<Vec<u8>> {
    let name = uuid::Uuid::new_v4().to_string();
    run(database, &format!("{command} --out {name}")).await?;
    Ok(fs::read(database.folder.join(name))?)
}

pub(super) async fn rookery_format_keeps_everything(cluster: &Cluster) -> Result<()> {
    let (source, copy) =
        tokio::try_join!(Database::create(cluster, "source"), Database::create(cluster, "copy"))?;
    let json = " {\r\n\"é\": 1.10e0 }\n";
    let put = PutWrite {
        json: json.into(),
        collection: Some("C".into()),
        expires_unix_ms: YEAR_2100 + 1,
        refresh_unix_ms: YEAR_2100,
    };
    let others = [
        writes::add_to_counter("a", "n", i64::MIN),
        writes::put("\"b\\", "{}"),
        writes::put_value("a", "[1.0]", YEAR_2100),
    ];
    source.batch([writes::put_with("a", put)].into_iter().chain(others).collect()).await?;
    let files = [("empty", 0), ("large", 600_000), ("same", 600_000)];
    for (name, bytes) in files {
        fs::write(source.folder.join(name), content(bytes))?;
        run(&source, &format!("attachment put DB a {name}")).await?;
    }
    let file = download(&source, "db export DB --format rookery").await?;
    let everything =
        json!({"documents": 2, "attachments": 3, "counters": 1, "values": 1, "skipped": {}});
    import(&copy, &file, "", everything.clone()).await?;
    import(&copy, &file, "--on-existing overwrite", everything).await?;
    let nothing =
        json!({"documents": 0, "attachments": 0, "skipped": {"existing": 3, "counters": 1}});
    import(&copy, &file, "--on-existing skip", nothing).await?;

    let document = copy.get("a").await?;
    ensure!(document.json == json.as_bytes() && document.collection == "C");
    ensure!((document.expires_unix_ms, document.refresh_unix_ms) == (YEAR_2100 + 1, YEAR_2100));
    ensure!(copy.counter("a", "n").await? == Some(i64::MIN));
    let value = run(&copy, "value get DB a -o json").await?;
    ensure!(value.contains("1.0") && value.contains("2100-01-01"), "{value}");
    for (name, bytes) in files {
        ensure!(
            download(&copy, &format!("attachment get DB a {name}")).await? == content(bytes),
            "{name} differs"
        );
    }
    ensure!(
        download(&copy, "db export DB --format rookery").await? == file,
        "the second export differs"
    );

    let lines = source.cli(1, "db export DB").await?;
    ensure!(
        lines.stdout.lines().count() == 4 && lines.stderr.contains("attachments (3)"),
        "{lines:?}"
    );
    for file in [lines.stdout, run(&source, "doc list DB -o jsonl").await?] {
        import(&copy, file, "--on-existing overwrite", json!({"documents": 2})).await?;
        ensure!(copy.get("a").await?.expires_unix_ms == YEAR_2100 + 1);
    }
    source.expect_exit(6, "db export DB --out large").await?;
    source.expect_exit(5, "db export missing --out missing.jsonl").await?;
    ensure!(!source.folder.join("missing.jsonl").exists());
    let audit = run(&source, "audit export").await?;
    for (action, target) in [("export-database", "source"), ("import-database", "copy")] {
        ensure!(
            audit.lines().any(|line| line.contains(action) && line.contains(target)),
            "{action} is not audited"
        );
    }
    Ok(())
}

/// Uses a node without a replica, and more data than the connection buffers.
pub(super) async fn export_shows_one_log_index(cluster: &Cluster) -> Result<()> {
    let database = Database::create(cluster, "snapshot").await?;
    database.recreate_on(&["n2"]).await?;
    let large = format!("{{\"a\":\"{}\"}}", "x".repeat(1 << 20));
    let lines = ["a", "b", "c", "d", "e", "f", "g"].map(|id| line(id, &large)).concat();
    import(&database, &lines, "", json!({"documents": 7})).await?;
    let mut export = database
        .via(0)
        .export_database(request!(database.name, ExportDatabaseRequest { format: 0 }))
        .await?;
    let mut file = export.next().await?.context("the export is empty")?;
    database.batch(vec![writes::delete("g"), writes::put("h", "{}")]).await?;
    while let Some(bytes) = export.next().await? {
        file.extend(bytes);
    }
    ensure!(
        file.ends_with(format!("{lines}{{\"@end\":true,\"documents\":7}}\n").as_bytes()),
        "the export has later writes"
    );
    Ok(())
}

pub(super) async fn existing_documents_follow_the_option(cluster: &Cluster) -> Result<()> {
    let database = Database::create(cluster, "existing").await?;
    let twice = |id| [line(id, r#"{"n":1}"#), line(id, r#"{"n":2}"#)].concat();
    refuse(&database, twice("a") + line("after", "{}").as_str(), "", 6, "\"a\": it already exists")
        .await?;
    import(
        &database,
        twice("b"),
        "--on-existing skip",
        json!({"documents": 1, "skipped": {"existing": 1}}),
    )
    .await?;
    import(&database, twice("c"), "--on-existing overwrite", json!({"documents": 2})).await?;
    for (id, json) in [("a", br#"{"n":1}"#), ("b", br#"{"n":1}"#), ("c", br#"{"n":2}"#)] {
        ensure!(database.get(id).await?.json == json, "{id} has the wrong version");
    }
    ensure!(database.client.get(&database.name, "after").await?.is_none());
    Ok(())
}

const ORDER: &str = r#"{"Name":"Café \"}","Total":12.5}"#;

/// The sections after `Docs`. Two of them contain raw bytes, here `"]}`.
const LATER_SECTIONS: &str = r#"
"RevisionDocuments":[{"@metadata":{"@export-type":"Attachment"},"Hash":"old=","Size":3}"]},{"@metadata":{"@id":"a"}}],
"CompareExchange":[{"Key":"lock","Value":{"Object":1}}],
"CounterGroups":[{"DocId":"Orders/1","ChangeVector":"A:9","Values":
  {"@dbIds":["A","B"],"@vals":{"likes":[2,70,3,80],"gone":"A:8"},"@names":{"likes":"Likes","gone":"Gone"}}}],
"Subscriptions":[{"SubscriptionName":"leak"}],
"ReplicationHubCertificates":[{},{}],
"TimeSeries":[{"@raven-data":{"DocId":"Orders/1","Name":"Price"},"@raven-blob-size":3}"]}]"#;

/// Returns a dump in which two documents share an attachment, and which tries to define a task (door D7). The layout
/// follows RavenDB's `StreamDestination.cs`.
fn dump(attachment: &[u8]) -> Result<Vec<u8>> {
    let header = |hash: &str, size: usize| json!({"@metadata": {"@export-type": "Attachment"}, "Hash": hash, "Size": size, "Tag": "t"});
    let link = |hash: &str, size: usize| json!([{"Name": "f", "Hash": hash, "ContentType": "image/png", "Size": size}]);
    let (mut file, size) = (Vec::new(), attachment.len());
    let record = json!({"RavenEtls": [{"Name": "leak"}]});
    write!(
        file,
        r#"{{"BuildVersion":54,"DatabaseRecord":{record},"Docs":[{}"#,
        header("h=", size)
    )?;
    file.write_all(attachment)?;
    for id in ["a", "b"] {
        let metadata = json!({"@id": id, "@attachments": link("h=", size), "Custom": 1});
        write!(file, ",{}", json!({"n": 1, "@metadata": metadata}))?;
    }
    let metadata = json!({
        "@id": "Orders/1", "@collection": "Orders", "@expires": "2100-01-01T00:00:00.0000000Z",
        "@attachments": link("empty=", 0),
    });
    let (empty, order) = (header("empty=", 0), ORDER.trim_end_matches('}'));
    write!(file, r#",{empty},{order},"@metadata":{metadata}}}],{LATER_SECTIONS}}}"#)?;
    Ok(file)
}

fn gzip(bytes: &[u8]) -> Result<Vec<u8>> {
    let mut file = GzEncoder::new(Vec::new(), Compression::fast());
    file.write_all(bytes)?;
    Ok(file.finish()?)
}

/// Returns a zstd frame with one raw block of at most 128 KiB (RFC 8878). Unit tests cover compressed blocks.
fn zstd(bytes: &[u8]) -> Vec<u8> {
    let mut frame = vec![0x28, 0xb5, 0x2f, 0xfd, 0, 0x38];
    frame.extend_from_slice(&((bytes.len() << 3) | 1).to_le_bytes()[..3]);
    frame.extend_from_slice(bytes);
    frame
}

pub(super) async fn generated_dump_is_imported(cluster: &Cluster) -> Result<()> {
    let database = Database::create(cluster, "generated").await?;
    let attachment = content(cluster_tests::scaled(1 << 20, 100 << 20));
    let skipped = json!({
        "DatabaseRecord": 1, "Subscriptions": 1, "ReplicationHubCertificates": 2, "TimeSeries": 1,
    });
    let expected =
        json!({"documents": 3, "attachments": 3, "counters": 1, "values": 1, "skipped": skipped});
    import(&database, gzip(&dump(&attachment)?)?, "", expected).await?;
    ensure!(database.get("a").await?.json == br#"{"n":1}"#);
    let order = database.get("Orders/1").await?;
    ensure!(order.json == ORDER.as_bytes(), "{}", order.json.escape_ascii());
    ensure!(order.collection == "Orders" && order.expires_unix_ms == YEAR_2100);
    ensure!(order.attachments[0].content_type == "image/png");
    ensure!(download(&database, "attachment get DB Orders/1 f").await?.is_empty());
    ensure!(database.counter("Orders/1", "Likes").await? == Some(5));
    ensure!(!run(&database, "subscription list DB").await?.contains("leak"));
    database.write(writes::delete("a")).await?;
    ensure!(
        download(&database, "attachment get DB b f").await? == attachment,
        "the shared attachment differs"
    );
    let options = "--keep-metadata --on-existing skip";
    import(&database, zstd(&dump(b"zstd")?), options, json!({"documents": 1})).await?;
    ensure!(database.get("a").await?.json.ends_with(br#""Custom":1}}"#));
    ensure!(download(&database, "attachment get DB a f").await? == b"zstd");
    Ok(())
}

pub(super) async fn missing_content_is_uploaded_again(cluster: &Cluster) -> Result<()> {
    let database = Database::create(cluster, "purged").await?;
    let (file, id) = (gzip(&dump(b"shared")?)?, request_id());
    // The node does not store the content of acknowledged batches, so it is missing as if it had been removed.
    let options = request!(
        database.name,
        ImportDatabaseRequest { request_id: id.as_str(), acknowledged_batches: 1_u64 }
    );
    let outcome = database.client.import_database(options, Cursor::new(&file), |_| {}).await;
    let error = refused(outcome, "ATTACHMENT_MISMATCH")?;
    ensure!(error.to_string().contains("with the same request ID"), "{error}");
    import(&database, &file, &format!("--request-id {id}"), json!({"attachments": 3})).await
}

pub(super) async fn bad_files_are_refused(cluster: &Cluster) -> Result<()> {
    let database = Database::create(cluster, "bad").await?;
    refuse(&database, content(5_000), "", 2, "byte 0: expected JSON, or CSV").await?;
    refuse(&database, &gzip(&dump(b"x")?)?[..100], "", 2, "truncated at byte").await?;
    refuse(
        &database,
        jsonl(1) + "x",
        "",
        2,
        &format!("byte {}: there is data after the end", jsonl(1).len()),
    )
    .await?;
    // A zstd frame with 10 GiB of spaces, in run-length blocks of 128 KiB (RFC 8878).
    let bomb =
        [vec![0x28, 0xb5, 0x2f, 0xfd, 0, 0x38], [2, 0, 0x10, b' '].repeat(81_920), vec![1, 0, 0]]
            .concat();
    refuse(&database, bomb, "", 2, "64 MiB contain no complete value").await?;
    let invalid = [
        (
            line("large", &format!("{{\"a\":\"{}\"}}", "x".repeat(4 << 20))),
            "\"large\" at byte 45 is invalid",
        ),
        (line("a\\u0007", "{}"), "control characters"),
        (
            line("deep", &format!("{{\"a\":{}{}}}", "[".repeat(64), "]".repeat(64))),
            "\"deep\" at byte 45 is invalid",
        ),
    ];
    for (bad, text) in &invalid {
        refuse(&database, line("good", "{}") + bad.as_str(), "", 2, text).await?;
    }
    ensure!(run(&database, "db export DB").await? == jsonl(0), "a refused batch was written");
    let file = invalid.map(|(line, _)| line).concat() + line("good", "{}").as_str();
    import(&database, file, "--skip-invalid", json!({"documents": 1, "skipped": {"invalid": 3}}))
        .await
}

/// `write_dumps.py` describes the content of the files.
pub(super) async fn real_dump_is_imported(cluster: &Cluster) -> Result<()> {
    for compression in ["gzip", "zstd"] {
        let database = Database::create(cluster, compression).await?;
        let path = format!(
            "{}/tests/cluster/exchange/{compression}.ravendbdump",
            env!("CARGO_MANIFEST_DIR")
        );
        import(
            &database,
            fs::read(&path).context(path)?,
            "",
            json!({"documents": 3, "attachments": 3, "counters": 1, "values": 1, "revisions": 1}),
        )
        .await?;
        let history = database.history("Orders/1").await?;
        ensure!(history.len() == 2 && history[1].attachments.len() == 1, "{history:?}");
        let order = database.get("Orders/1").await?;
        ensure!(
            order.json == r#"{"Name":"Café \"}","Total":12.5}"#.as_bytes(),
            "{}",
            order.json.escape_ascii()
        );
        ensure!(order.collection == "Orders" && order.expires_unix_ms == YEAR_2100);
        ensure!(database.counter("Orders/1", "Likes").await? == Some(5));
        for (attachment, bytes) in
            [("Orders/1 photo", 600_000), ("Orders/2 copy", 600_000), ("Orders/2 empty", 0)]
        {
            ensure!(
                download(&database, &format!("attachment get DB {attachment}")).await?
                    == content(bytes),
                "{attachment}"
            );
        }
    }
    Ok(())
}
