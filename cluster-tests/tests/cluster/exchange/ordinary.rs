//! Imports of JSON, CSV and the exports of MongoDB and CouchDB. The unit tests cover the details of each format.

use std::{env, fs, path::PathBuf};

use anyhow::{Result, ensure};
use cluster_tests::{cluster::Cluster, machine};
use serde_json::{Value, json};

use super::{Database, import, jsonl, refuse, run};

async fn count(database: &Database, query: &str) -> Result<usize> {
    let rows: Vec<Value> = database.client.query(&database.name, query).all().await?;
    Ok(rows.len())
}

pub(super) async fn other_formats_are_imported(cluster: &Cluster) -> Result<()> {
    let database = Database::create(cluster, "ordinary").await?;
    let table = "code,n\n00123,1.10\n0E8,\n";
    let options = "--collection Codes --id-field code";
    let samples = json!([
        {"id": "00123", "collection": "Codes", "text": r#"{"code":"00123","n":1.10}"#},
        {"id": "0E8", "collection": "Codes", "text": r#"{"code":"0E8","n":null}"#},
    ]);
    let preview =
        json!({"documents": 2, "types": {"code": "text", "n": "number"}, "samples": samples});
    import(&database, table, &format!("{options} --dry-run"), preview).await?;
    ensure!(database.client.get(&database.name, "0E8").await?.is_none(), "the dry run has written");
    import(&database, table, &format!("{options} --types n=text"), json!({"format": "CSV"}))
        .await?;
    ensure!(database.get("00123").await?.json == br#"{"code":"00123","n":"1.10"}"#);

    let mongodb = r#"{"_id":{"$oid":"0123456789abcdef01234567"},"n":{"$numberInt":"10"}}"#;
    import(&database, mongodb, "", json!({"documents": 1, "collection": "ordinary"})).await?;
    ensure!(count(&database, "from ordinary where n > 9").await? == 1);

    let couchdb = r#"{"total_rows":1,"offset":0,"rows":[{"id":"a","key":"a","value":{"rev":"1-a"},"doc":
        {"_id":"a","_rev":"1-a","_attachments":{"f":{"content_type":"text/plain","data":"YWJj"}}}}]}"#;
    import(&database, couchdb, "", json!({"documents": 1, "attachments": 1})).await?;
    run(&database, "attachment get DB a f --out couchdb-attachment").await?;
    ensure!(fs::read(database.folder.join("couchdb-attachment"))? == b"abc");

    // The last row comes after the sample, so the command sends the file twice.
    let large = format!("zip,text\n{}00123,x\n", format!("1,{}\n", "x".repeat(1 << 20)).repeat(4));
    import(&database, large, "--collection Large", json!({"documents": 5})).await?;
    ensure!(database.get("large/1").await?.json.starts_with(br#"{"zip":"1","#));

    for empty in ["[]", "a,b\n", jsonl(0).as_str()] {
        refuse(&database, empty, "", 2, "contains no documents").await?;
    }
    refuse(&database, "[1,2]", "--skip-invalid", 2, "all its documents are invalid").await
}

pub(super) async fn public_data_sets_are_imported(cluster: &Cluster) -> Result<()> {
    let Some(folder) = env::var_os("ROOKERY_JSON_DATA").map(PathBuf::from) else {
        machine::not_run("imports of vega-datasets", "ROOKERY_JSON_DATA is not set");
        return Ok(());
    };
    let database = Database::create(cluster, "vega").await?;
    for (name, documents) in [("penguins.json", 344), ("airports.csv", 3_376)] {
        fs::copy(folder.join(name), database.folder.join(name))?;
        let output = run(&database, &format!("db import DB {name} -o json")).await?;
        let result: Value = serde_json::from_str(&output)?;
        ensure!(result["documents"] == documents, "{result}");
    }
    for (query, expected) in [
        ("from penguins where `Body Mass (g)` >= 6000", 4),
        ("from penguins where Sex = null", 10),
        ("from airports where iata = '0E8' and latitude = 35.71765889", 1),
        ("from airports where name = 'W. H. \"Bud\" Barron'", 1),
    ] {
        let found = count(&database, query).await?;
        ensure!(found == expected, "{query}: {found} rows");
    }
    Ok(())
}
