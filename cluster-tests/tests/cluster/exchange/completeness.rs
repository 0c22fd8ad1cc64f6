//! What an import takes besides documents, and how it reports the rest.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use cluster_tests::{cluster::Cluster, writes};
use serde_json::{Value, json};

use super::{Database, import, import_command, jsonl, refuse, run};

fn dump(name: &str) -> Result<Vec<u8>> {
    let path = format!("{}/../node/exchange/dumps/{name}.ravendbdump", env!("CARGO_MANIFEST_DIR"));
    fs::read(&path).context(path)
}

async fn result_of(database: &Database, file: &[u8], options: &str) -> Result<Value> {
    let line = import_command(database, file, &format!("-o json {options}"))?;
    Ok(serde_json::from_str(&run(database, &line).await?)?)
}

pub(super) async fn dumps_keep_their_meaning(cluster: &Cluster) -> Result<()> {
    let database = Database::create(cluster, "meaning").await?;
    let expected = json!({"documents": 3, "settings": 1, "sequences": 1});
    import(&database, dump("identities-7")?, "--dry-run", expected).await?;
    // The dry run has stored no documents, so the setting applies.
    let expected = json!({"documents": 3, "settings": 1, "skipped": {}, "truncated": false});
    import(&database, dump("expiration-off-6")?, "--partial", expected).await?;
    // A write would delete an expired document first, and then miss it.
    database.write(writes::add_to_counter("sessions/1", "n", 1)).await?;

    let expected = json!({"documents": 3, "sequences": 1, "skipped": {"settings": 1}});
    import(&database, dump("identities-7")?, "", expected).await?;
    ensure!(database.write(writes::put("invoices/", "{}")).await?.id == "invoices/6");

    let result = result_of(&database, &dump("counters-150-7")?, "").await?;
    ensure!(result["counters"] == 100 && result["skipped"]["counters"] == 50, "{result}");
    ensure!(result["omissions"][50]["id"] == "c/1", "{result}");
    Ok(())
}

pub(super) async fn losses_are_reported(cluster: &Cluster) -> Result<()> {
    let database = Database::create(cluster, "losses").await?;
    let empty = r#"{"DatabaseRecord":{"Expiration":{"Disabled":false}},"Docs":[]}"#;
    refuse(&database, empty, "", 2, "contains no documents").await?;
    let expired = r#"{"id":"old","document":{},"@expires":"2001-01-01T00:00:00Z"}"#;
    refuse(&database, expired, "", 2, "all its documents have expired").await?;

    let file = jsonl(2);
    let expected = json!({"documents": 1, "truncated": true});
    import(&database, &file[..file.len() - 40], "--partial", expected).await?;

    // The database has a document now, so it keeps expiration on.
    let output =
        database.cli(0, &import_command(&database, &dump("expiration-off-5")?, "")?).await?;
    let is_reported = ["\"sessions/1\": the document has expired", "turn off expiration"]
        .iter()
        .all(|text| output.stderr.contains(text));
    ensure!(output.code == 0 && is_reported, "{output:?}");
    let result =
        result_of(&database, &dump("expiration-off-7")?, "--on-existing overwrite").await?;
    ensure!(result["documents"] == 2 && result["skipped"]["expired"] == 1, "{result}");
    Ok(())
}

pub(super) async fn rookery_format_carries_definitions(cluster: &Cluster) -> Result<()> {
    let (source, copy) = tokio::try_join!(
        Database::create(cluster, "defined"),
        Database::create(cluster, "redefined")
    )?;
    // This document must not get the lifetime that is set after it.
    source.write(writes::put_in("orders/", "Orders", "{}")).await?;
    source.set_lifetime("Orders", 86_400).await?;
    source.keep_versions(7).await?;
    source.keep_tombstones(3_600).await?;
    run(&source, "conflict rule DB --collection Orders manual").await?;
    run(&source, "index put DB ByCountry --collection Orders --field Country").await?;
    let file = run(&source, "db export DB --format rookery").await?;
    let expected = json!({"documents": 1, "sequences": 1, "settings": 5, "indexes": 1});
    import(&copy, &file, "", expected).await?;
    ensure!(run(&copy, "db export DB --format rookery").await? == file, "the copy differs");
    Ok(())
}
