//! The scenarios of document ETL.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use cluster_tests::{wait::eventually, writes};
use serde_json::json;

use super::{Contents, DELIVERY_LIMIT, Site, contents, shows};

const GUIDE: &str = "docs/etl.md";

/// Waits until a database of `west` has exactly these IDs, and returns its documents.
async fn holds(site: &Site, database: &str, ids: &str) -> Result<Contents> {
    eventually("the results arrive", DELIVERY_LIMIT, async || {
        let found = contents(&site.west, database).await?;
        ensure!(found.keys().eq(ids.split_whitespace()), "{found:?}");
        Ok(found)
    })
    .await
}

pub(super) async fn the_guide_reshapes_retries_and_cleans(site: &Site) -> Result<()> {
    let (desk, guide) = (&site.desk, include_str!("../../../../../docs/etl.md"));
    let script = guide.split("```js\n").nth(1).and_then(|rest| rest.split("```").next());
    fs::write(desk.0.join("orders.js"), script.context("the script of the guide")?)?;
    desk.run("--context west db create reports").await?;
    site.west.put("reports", "orders/1/foreign", "{}").await?;
    site.follow(GUIDE, 0).await?;
    let first = "customers/1 orders/1 orders/1/OrderLines/1 orders/1/foreign";
    let found = holds(site, "reports", first).await?;
    ensure!(found["orders/1"].1 == json!({ "Customer": "Ada", "Lines": 1 }), "{found:?}");
    let line = ("OrderLines".to_owned(), json!({ "Order": "orders/1", "Product": "tea" }));
    ensure!(found["orders/1/OrderLines/1"] == line, "{found:?}");

    // A document that fails keeps its results, and does not stop the next one.
    let order = |id: &str, json: &str| writes::put_in(id, "Orders", json);
    site.east
        .batch("sales", vec![order("orders/1", "{}"), order("orders/2", r#"{"Lines":[]}"#)])
        .await?;
    holds(site, "reports", &format!("{first} orders/2")).await?;
    let failures = desk.json("task failures sales orders").await?;
    ensure!(
        failures[0]["id"] == "orders/1" && failures[0]["reason"] == "SCRIPT_FAILED",
        "{failures}"
    );
    site.follow(GUIDE, 1).await?;
    shows(desk, "task failures sales orders", |all| all[0]["attempts"].as_u64() > Some(1)).await?;
    let moved = writes::put_in("orders/2", "Archive", "{}");
    site.east.batch("sales", vec![order("orders/1", r#"{"Lines":[]}"#), moved]).await?;
    holds(site, "reports", "customers/1 orders/1 orders/1/foreign").await?;
    shows(desk, "task failures sales orders", |all| *all == json!([])).await?;

    site.follow(GUIDE, 2).await?;
    holds(site, "reports", "orders/1 orders/1/foreign").await.map(drop)
}

pub(super) async fn hostile_scripts_fail_only_their_documents(site: &Site) -> Result<()> {
    let desk = &site.desk;
    let script = "while (this.loop) {}
if (this.large) new Uint8Array(2 ** 30).fill(1);
if (this.throws) throw new Error('on purpose');
loadTo(this.target ?? 'Jobs', { other: load('secret') });";
    fs::write(desk.0.join("jobs.js"), script)?;
    fs::write(desk.0.join("broken.js"), "let a;\nlet = = 1;")?;
    desk.run("db create jobs").await?;
    site.connect("jobs", "results", "etl").await?;
    let put = "task put etl jobs all --to results --collection Jobs --script";
    desk.fails(2, "line 2", &format!("{put} broken.js")).await?;
    desk.fails(4, "PURPOSE_NOT_ALLOWED", "task put replication jobs copy --to results").await?;

    let long_name = json!({ "target": "n".repeat(200) }).to_string();
    let jobs = [
        ("a", r#"{"loop":true}"#),
        ("b", r#"{"large":true}"#),
        ("c", r#"{"throws":true}"#),
        ("d", long_name.as_str()),
        ("e", "{}"),
    ];
    site.east
        .batch("jobs", jobs.map(|(id, json)| writes::put_in(id, "Jobs", json)).to_vec())
        .await?;
    desk.fails(6, "on purpose", "task test jobs c --script jobs.js").await?;
    desk.run(&format!("{put} jobs.js")).await?;
    let shown = desk.run("task show jobs all").await?;
    ensure!(
        shown.contains("Script of main:\n  while (this.loop) {}\n  if (this.large)"),
        "{shown}"
    );
    // The document `secret` exists, but in another database.
    ensure!(holds(site, "results", "e").await?["e"].1 == json!({ "other": null }));
    let failed = desk.run("task failures jobs all -o name").await?;
    ensure!(failed.lines().eq(["a", "b", "c", "d"]), "{failed}");
    // Scripts and errors can contain hosts and the values of documents.
    desk.run("cert generate writer --clearance user --db jobs:rw").await?;
    let shown = desk.run("--context-file writer.zip task show jobs all -o json").await?;
    ensure!(!shown.contains("on purpose") && !shown.contains("results"), "{shown}");
    desk.exits(4, "--context-file writer.zip task failures jobs all").await?;

    let many = (0..20).map(|n| writes::put_in(&format!("many/{n}"), "Jobs", r#"{"throws":true}"#));
    site.east.batch("jobs", many.chain([writes::put_in("f", "Jobs", "{}")]).collect()).await?;
    site.state("jobs all", "failed", "DOCUMENTS_FAILED").await?;
    holds(site, "results", "e").await?;
    let ids = (0..20).map(|n| format!("many/{n}")).chain(["a", "b", "c", "d"].map(str::to_owned));
    site.east.batch("jobs", ids.map(|id| writes::delete(&id)).collect()).await?;
    desk.run("task retry jobs all").await?;
    holds(site, "results", "e f").await?;
    shows(desk, "task failures jobs all", |all| *all == json!([])).await.map(drop)
}

/// Writes the checkpoint as another runner would, with a position that the feed does not have.
pub(super) async fn a_changed_checkpoint_stops_the_runner(site: &Site) -> Result<()> {
    let desk = &site.desk;
    let keys = desk.run("--context west value list results --prefix etl/ -o name").await?;
    let key = keys.lines().next().context("the checkpoint")?;
    site.west.batch("results", vec![writes::put_value(key, r#"{"position":"0-1-1"}"#, 0)]).await?;
    site.east.batch("jobs", vec![writes::put_in("g", "Jobs", "{}"), writes::delete("e")]).await?;
    let was_refused = |task: &serde_json::Value| {
        task["errors"]
            .as_array()
            .is_some_and(|all| all.iter().any(|it| it["reason"] == "STALE_EPOCH"))
    };
    shows(desk, "task show jobs all", was_refused).await?;
    desk.run("task retry jobs all").await?;
    site.state("jobs all", "failed", "SOURCE_GAP").await?;
    holds(site, "results", "e f").await?;
    desk.run("task reset jobs all --clean --yes").await?;
    holds(site, "results", "f g").await.map(drop)
}

/// Only every second document fails, so no batch fails as a whole. The last one does not fit into the list.
pub(super) async fn a_corrected_document_makes_room_in_a_full_list(site: &Site) -> Result<()> {
    let desk = &site.desk;
    let script = "if (this.target) loadTo(this.target, {});";
    fs::write(desk.0.join("full.js"), script)?;
    desk.run("db create full").await?;
    site.connect("full", "full-results", "etl").await?;
    let bad = json!({ "target": "n".repeat(200) }).to_string();
    let job = |n: usize| writes::put_in(&format!("jobs/{n}"), "Jobs", ["{}", bad.as_str()][n % 2]);
    site.east.batch("full", (0..2_002).map(job).collect()).await?;
    desk.run("task put etl full all --to full-results --collection Jobs --script full.js").await?;
    site.state("full all", "failed", "DOCUMENTS_FAILED").await?;

    site.east.batch("full", vec![writes::put_in("jobs/1", "Jobs", r#"{"target":"Jobs"}"#)]).await?;
    desk.run("task retry full all").await?;
    holds(site, "full-results", "jobs/1").await?;
    let failed = desk.run("task failures full all -o name").await?;
    ensure!(failed.lines().count() == 1_000 && failed.contains("jobs/2001"), "{failed}");
    desk.run("task delete full all --yes").await.map(drop)
}
