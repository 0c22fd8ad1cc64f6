//! Invalid requests get the documented code, reason and field, and change nothing.

use anyhow::{Result, ensure};
use cluster_tests::{request, writes::*};
use rookery_client::Error;
use rookery_proto::{database::v1::*, document::v1::*};

use super::fixture::{Database, refused};

const LIMIT: &str = "ResourceExhausted LIMIT_EXCEEDED";
const PATCH_FAILED: &str = "FailedPrecondition PATCH_FAILED";

/// Reports all rows that failed, not only the first.
fn all(rows: impl IntoIterator<Item = Result<Error>>) -> Result<()> {
    let failures: Vec<_> =
        rows.into_iter().filter_map(Result::err).map(|error| error.to_string()).collect();
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

fn json_of_size(bytes: usize) -> String {
    format!(r#"{{"text":"{}"}}"#, "x".repeat(bytes - 11))
}

pub(super) async fn invalid_batches_are_refused(db: &Database) -> Result<()> {
    let etag = db.write(put("a", "{}")).await?.etag;
    db.write(add_to_counter("a", "full", i64::MAX)).await?;
    let mut rows = Vec::new();
    for (writes, expected) in [
        (vec![put("a", "{}"), check("b")], "InvalidArgument writes[1].precondition"),
        (vec![merge_patch("a", "{}"), delete("a")], "InvalidArgument writes[1].id"),
        (vec![put_value("v", "1", 0), delete_value("v")], "InvalidArgument writes[1].id"),
        (vec![add_to_counter("a", "n", 1); 2], "InvalidArgument writes[1].id"),
        (vec![put_value("v", "[1,", 0)], "InvalidArgument writes[0].json"),
        (vec![put_value("v", &json_of_size(64 * 1024 + 1), 0)], LIMIT),
        (vec![put("a", "{}"), add_to_counter("missing", "n", 1)], "NotFound"),
        (vec![put_value("v", "1", 0), add_to_counter("a", "full", 1)], LIMIT),
        ((0..100).map(|n| add_to_counter("a", &n.to_string(), 1)).collect(), LIMIT),
    ] {
        rows.push(refused(db.batch(writes).await, expected));
    }
    all(rows)?;
    ensure!(db.get("a").await?.etag == etag);
    ensure!(db.counter("a", "full").await? == Some(i64::MAX));
    ensure!(db.counter("a", "0").await?.is_none());
    ensure!(
        db.client.list_values(request!(db.name, ListValuesRequest {})).await?.values.is_empty()
    );
    Ok(())
}

pub(super) async fn invalid_ids_are_refused(db: &Database) -> Result<()> {
    let etag = db.write(put("a", "{}")).await?.etag;
    let precondition = if_etag(&etag, check("a")).precondition;
    let with_etag =
        request!(db.name, PutDocumentRequest { id: "a/", json: "{}", precondition: precondition });
    let reserve = |prefix: &str, count: u32| {
        let request = request!(db.name, ReserveIdentifiersRequest { prefix: prefix, count: count });
        db.client.reserve_identifiers(request)
    };
    all([
        refused(db.client.get(&db.name, "a/").await, "InvalidArgument id"),
        refused(db.patch("a/", merge("{}")).await, "InvalidArgument id"),
        refused(db.client.delete(&db.name, "a/").await, "InvalidArgument id"),
        refused(db.client.put_document(with_etag).await, "InvalidArgument precondition"),
        refused(reserve("a", 1).await, "InvalidArgument prefix"),
        refused(reserve("a/", 0).await, "InvalidArgument count"),
        refused(reserve("a/", 10_001).await, "LIMIT_EXCEEDED count"),
    ])
}

pub(super) async fn invalid_patches_are_refused(db: &Database) -> Result<()> {
    let etag = db.write(put("a", &json_of_size(100_000))).await?.etag;
    // Each patch starts with a valid operation, which must not take effect.
    let patch = |rest: &str| {
        db.patch("a", operations(&format!(r#"[{{"op":"add","path":"/b","value":{{}}}},{rest}]"#)))
    };
    let before = log_index(db).await?;
    all([
        refused(patch("{").await, "InvalidArgument json_patch"),
        refused(db.patch("a", merge("{")).await, "InvalidArgument merge_patch"),
        refused(patch(r#"{"op":"drop","path":"/b"}"#).await, "InvalidArgument json_patch[1].op"),
        refused(patch(r#"{"op":"remove","path":"b"}"#).await, "InvalidArgument json_patch[1].path"),
        refused(patch(&[r#"{"op":"remove","path":"/b"}"#; 1000].join(",")).await, LIMIT),
    ])?;
    ensure!(log_index(db).await? == before, "a malformed patch reached the log");
    let doubling: Vec<_> =
        (0..40).map(|n| format!(r#"{{"op":"copy","from":"","path":"/{n}"}}"#)).collect();
    all([
        refused(db.patch("missing", merge("{}")).await, "NotFound"),
        refused(
            patch(r#"{"op":"test","path":"/b","value":1}"#).await,
            "FailedPrecondition PATCH_TEST_FAILED",
        ),
        refused(patch(r#"{"op":"replace","path":"","value":[]}"#).await, PATCH_FAILED),
        refused(patch(r#"{"op":"remove","path":""}"#).await, PATCH_FAILED),
        refused(patch(r#"{"op":"move","from":"/b","path":"/b/c"}"#).await, PATCH_FAILED),
        refused(patch(&doubling.join(",")).await, LIMIT),
    ])?;
    let error = refused(patch(r#"{"op":"remove","path":"/absent"}"#).await, PATCH_FAILED)?;
    ensure!(error.to_string().contains("/absent"), "the path is missing: {error}");
    ensure!(db.get("a").await?.etag == etag);
    Ok(())
}

async fn log_index(db: &Database) -> Result<u64> {
    let request = GetDatabaseStatisticsRequest { name: db.name.clone(), ..Default::default() };
    Ok(db.client.get_database_statistics(request).await?.applied_index)
}

pub(super) async fn invalid_settings_are_refused(db: &Database) -> Result<()> {
    let settings =
        || db.client.get_database_settings(request!(db.name, GetDatabaseSettingsRequest {}));
    let outdated =
        request!(db.name, SetRevisionSettingsRequest { expected_etag: settings().await?.etag });
    db.keep_tombstones(3600).await?;
    let before = settings().await?;
    let negative =
        request!(db.name, PutDocumentRequest { id: "a", json: "{}", expires_unix_ms: -1 });
    all([
        refused(db.keep_versions(0).await, "InvalidArgument rules[0].versions_max"),
        refused(db.keep_versions(10_001).await, "rules[0].versions_max"),
        refused(db.set_lifetime("Sessions", 0).await, "InvalidArgument lives[0].seconds"),
        refused(db.keep_tombstones(59).await, "InvalidArgument tombstones_kept_seconds"),
        refused(db.keep_tombstones(u64::MAX).await, "tombstones_kept_seconds"),
        refused(db.client.set_revision_settings(outdated).await, "Aborted CONCURRENCY"),
        refused(db.client.put_document(negative).await, "InvalidArgument expires_unix_ms"),
    ])?;
    ensure!(settings().await? == before);
    Ok(())
}

pub(super) async fn invalid_etags_and_cursors_are_refused(db: &Database) -> Result<()> {
    db.keep_versions(5).await?;
    let other = db.batch(vec![put("a", "{}"), put("b", "{}")]).await?.remove(1).etag;
    db.batch(vec![put("a", "{}"), put("b", "{}")]).await?;
    let revision = request!(db.name, GetRevisionRequest { id: "a", etag: &other });
    let watch = async |after: &str, from_start: bool| {
        let request =
            request!(db.name, WatchChangesRequest { after: after, from_start: from_start });
        db.client.watch_changes(request).next().await
    };
    all([
        refused(db.client.get_revision(revision).await, "NotFound"),
        refused(db.revert("a", &other).await, "NotFound"),
        refused(db.revert("a", "999-999-0").await, "NotFound"),
        refused(db.history("missing").await, "NotFound"),
        refused(watch(&other, true).await, "InvalidArgument after"),
        refused(watch("junk", false).await, "InvalidArgument after"),
    ])
}

pub(super) async fn oversized_reads_are_refused(db: &Database) -> Result<()> {
    for id in ["a", "b", "c"] {
        db.write(put(id, &json_of_size(2_900_000))).await?;
    }
    let get = async |ids: &[&str]| {
        let ids: Vec<_> = ids.iter().map(ToString::to_string).collect();
        let response =
            db.client.get_documents(request!(db.name, GetDocumentsRequest { ids: ids })).await?;
        Ok::<Vec<_>, Error>(response.documents.into_iter().map(|document| document.id).collect())
    };
    ensure!(get(&["c", "missing", "a"]).await? == ["c", "a"]);
    all([refused(get(&["a", "b", "c"]).await, LIMIT), refused(get(&["x"; 1001]).await, LIMIT)])
}
