//! Merges between two databases, and their conflicts.

use std::io::Cursor;

use anyhow::{Context as _, Result, ensure};
use cluster_tests::{
    cluster::{Cluster, HEAL_LIMIT},
    request,
    scenario::Runner,
    scenarios,
    wait::eventually,
    writes,
};
use rookery_client::Error;
use rookery_proto::{
    audit::v1::{Filter, ListRecordsRequest},
    document::v1::*,
    security::v1::Access,
};
use serde_json::{Value, json};

use super::{
    client_configuration,
    fixture::{Database, refused},
};

#[tokio::test(flavor = "multi_thread")]
async fn conflicts_and_client_configuration_work_on_every_node() -> Result<()> {
    let mut cluster = Cluster::start_with(3, &[]).await?;
    let east = Database::create(&cluster, "east").await?;
    let west = Database::create(&cluster, "west").await?;
    let runner = Runner::in_order();
    scenarios!(
        runner,
        [
            databases_converge_in_both_orders(&east, &west),
            source_is_bound_to_its_first_sender(&east, &west),
            invalid_requests_are_refused(&east),
            losing_version_keeps_its_attachments(&east),
            manual_conflicts_are_resolved_and_audited(&east),
            client_configuration::units_of_work_are_limited(&east, &west),
            client_configuration::reads_are_balanced(&west),
        ]
    );
    runner.finish()?;
    cluster.same_state().await?;
    cluster.finish().await
}

async fn databases_converge_in_both_orders(east: &Database, west: &Database) -> Result<()> {
    for db in [east, west] {
        let rules = cli_json(db, "conflict rule DB --collection Carts merge").await?;
        ensure!(rules["collections"] == json!({ "Carts": "merge" }), "{rules}");
    }
    for (id, collection, first, second, members) in [
        ("a", "", east, west, 1),
        ("b", "", west, east, 1),
        ("c", "Carts", east, west, 2),
        ("d", "Carts", west, east, 2),
    ] {
        east.write(writes::put_in(id, collection, r#"{"east":1}"#)).await?;
        west.write(writes::put_in(id, collection, r#"{"west":1}"#)).await?;
        let originals = [version(first, id).await?, version(second, id).await?];
        ensure!(merge(second, &originals[0]).await?.conflicts == 1);
        ensure!(merge(first, &originals[1]).await?.conflicts == 1);
        let result = version(east, id).await?;
        ensure!(result == version(west, id).await? && result.vector.len() == 2, "{result:?}");
        ensure!(serde_json::from_slice::<serde_json::Map<_, _>>(&result.json)?.len() == members);
        for db in [east, west] {
            let before = db.get(id).await?;
            for version in originals.iter().chain([&result]) {
                ensure!(merge(db, version).await?.ignored == 1);
            }
            ensure!(db.get(id).await? == before && !before.conflicted);
        }
    }
    east.write(writes::delete("d")).await?;
    ensure!(merge(west, &version(east, "d").await?).await?.applied == 1);
    let feed =
        west.cli(1, "doc watch DB --versions --prefix d --from-start --until-current").await?;
    let change: Value = serde_json::from_str(feed.stdout.lines().next().context("no output")?)?;
    ensure!(change["deleted"] == true && change["vector"][1]["index"].is_u64(), "{change}");
    Ok(())
}

async fn source_is_bound_to_its_first_sender(east: &Database, west: &Database) -> Result<()> {
    let user = west.as_user(Access::ReadWrite).await?;
    east.write(writes::put("e", "{}")).await?;
    let version = version(east, "e").await?;
    let source = &version.vector[0].source;
    ensure!(cli_json(east, "conflict rule DB").await?["source"] == *source);
    refused(merge(&user, &version).await, "PermissionDenied SOURCE_IN_USE")?;
    let accept = format!("conflict accept-source DB {source} {}", user.identity.thumbprint());
    user.expect_exit(4, &accept).await?;
    west.expect_exit(0, &accept).await?;
    ensure!(merge(&user, &version).await?.applied == 1);
    west.expect_exit(0, &format!("{accept} --revoke")).await?;
    refused(merge(&user, &version).await, "SOURCE_IN_USE").map(drop)
}

async fn invalid_requests_are_refused(db: &Database) -> Result<()> {
    db.write(writes::put("f", "{}")).await?;
    let mut ahead = version(db, "f").await?;
    ahead.vector[0].index += 1_000;
    refused(merge(db, &ahead).await, "InvalidArgument versions[0].vector")?;
    let future = foreign("f", "{}", 6 * 60_000);
    refused(merge(db, &future).await, "InvalidArgument versions[0].modified_unix_ms")?;
    let empty = request!(db.name, ResolveConflictRequest { id: "f" });
    refused(db.client.resolve_conflict(empty).await, "InvalidArgument resolution")?;
    let unset = request!(db.name, SetConflictRulesRequest { rules: [ConflictRule::default()] });
    refused(db.client.set_conflict_rules(unset).await, "InvalidArgument rules[0].strategy")?;
    db.expect_exit(5, "conflict resolve DB f --delete").await
}

async fn losing_version_keeps_its_attachments(db: &Database) -> Result<()> {
    db.write(writes::put("g", "{}")).await?;
    let header = request!(db.name, PutAttachmentRequest { id: "g", name: "note" });
    db.client.put_attachment(header, Cursor::new(b"hello")).await?;
    merge(db, &foreign("g", "", 60_000)).await?;
    ensure!(db.client.get(&db.name, "g").await?.is_none());
    // Wait for a run of the due list, which would delete content without references.
    db.write(writes::put_expiring("timer", 1)).await?;
    eventually("the due list runs", HEAL_LIMIT, async || {
        ensure!(db.client.get(&db.name, "timer").await?.is_none());
        Ok(())
    })
    .await?;
    db.expect_exit(0, "conflict resolve DB g --keep 1").await?;
    let mut content = Vec::new();
    let request = request!(db.name, ReadAttachmentRequest { id: "g", name: "note" });
    db.client.download_attachment(request, &mut content).await?;
    ensure!(content == b"hello");
    Ok(())
}

async fn manual_conflicts_are_resolved_and_audited(db: &Database) -> Result<()> {
    db.expect_exit(0, "conflict rule DB manual").await?;
    std::fs::write(db.folder.join("resolved.json"), r#"{"n":3}"#)?;
    for (id, option, expected) in [
        ("h", "--keep 1", Some(r#"{"n":1}"#)),
        ("i", "--file resolved.json", Some(r#"{"n":3}"#)),
        ("j", "--delete", None),
    ] {
        db.write(writes::put(id, r#"{"n":1}"#)).await?;
        merge(db, &foreign(id, r#"{"n":2}"#, 60_000)).await?;
        ensure!(db.get(id).await?.conflicted);
        let open = cli_json(db, "conflict list DB --open").await?;
        ensure!(open[0]["id"] == id && open[1].is_null(), "{open}");
        let shown = cli_json(db, &format!("conflict show DB {id}")).await?;
        ensure!(shown[0]["document"]["n"] == 2 && shown[1]["document"]["n"] == 1, "{shown}");
        db.expect_exit(0, &format!("conflict resolve DB {id} {option}")).await?;
        let actual = db.client.get(&db.name, id).await?.map(|it| (it.json, it.conflicted));
        ensure!(actual == expected.map(|json| (json.as_bytes().to_vec(), false)), "{actual:?}");
    }
    expect_audited(db, "configure-conflicts", "keep version 1 of document h").await
}

/// Returns a version from a third database, modified at an offset from now. Empty JSON means a deletion.
fn foreign(id: &str, json: &str, offset_ms: i64) -> ForeignVersion {
    ForeignVersion {
        id: id.into(),
        collection: String::new(),
        json: json.into(),
        deleted: json.is_empty(),
        modified_unix_ms: writes::now_unix_ms() + offset_ms,
        vector: vec![VectorPart { source: "f".repeat(32), index: 1 }],
    }
}

async fn version(db: &Database, id: &str) -> Result<ForeignVersion> {
    let request = request!(
        db.name,
        WatchChangesRequest { prefix: id, from_start: true, with_versions: true }
    );
    let mut message = db.via(2).watch_changes(request).next().await?.context("the feed ended")?;
    message.changes.pop().and_then(|change| change.version).context("the feed has no version")
}

async fn merge(db: &Database, version: &ForeignVersion) -> Result<MergeCounts, Error> {
    let request = request!(db.name, MergeDocumentsRequest { versions: [version.clone()] });
    Ok(db.via(1).merge_documents(request).await?.counts.unwrap_or_default())
}

pub(crate) async fn cli_json(db: &Database, line: &str) -> Result<Value> {
    let output = db.cli(0, &format!("{line} -o json")).await?;
    serde_json::from_str(&output.stdout).with_context(|| format!("{line}: {output:?}"))
}

/// Waits for an audit record about the database that has this operation and contains `text`.
pub(crate) async fn expect_audited(db: &Database, operation: &str, text: &str) -> Result<()> {
    let filter = Some(Filter { target: db.name.clone(), ..Default::default() });
    let request = ListRecordsRequest { filter, ..Default::default() };
    eventually("the audit record", HEAL_LIMIT, async || {
        let mut records = db.client.list_records(request.clone()).await?.records;
        records.retain(|record| record.operation == operation);
        ensure!(format!("{records:?}").contains(text), "{records:?}");
        Ok(())
    })
    .await
}
