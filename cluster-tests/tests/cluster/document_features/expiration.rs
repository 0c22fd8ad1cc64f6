//! Expiry of documents and values, and document refresh. These scenarios test timing, so they sleep until fixed times.

use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_tests::{
    cluster::HEAL_LIMIT,
    request,
    wait::eventually,
    writes::{self, now_unix_ms},
};
use rookery_proto::{
    database::v1::{EnableDatabaseRequest, ExpirationSettings},
    document::v1::*,
};

use super::{
    feed::Feed,
    fixture::{Database, refused},
};

/// Maximum delay from an item's due time to the log entry that processes it.
const DELAY_MS_MAX: i64 = 1000;
/// The cluster time is estimated from messages between nodes, so it can differ from the local clock by their latency.
const CLOCK_ERROR_MS_MAX: i64 = 500;

pub(super) async fn sleep_until(unix_ms: i64) {
    let remaining = u64::try_from(unix_ms - now_unix_ms()).unwrap_or(0);
    tokio::time::sleep(Duration::from_millis(remaining)).await;
}

pub(super) async fn lease_can_be_taken_after_it_expires(db: &Database) -> Result<()> {
    let start = now_unix_ms();
    db.expect_exit(0, "value put DB lease 1 --expires 3s").await?;
    let stored = now_unix_ms();
    sleep_until(start + 1000).await;
    db.expect_exit(6, "value put DB lease 2 --new").await?;
    sleep_until(stored + 5000).await;
    db.expect_exit(0, "value put DB lease 3 --new").await
}

pub(super) async fn expired_items_are_absent_for_writers(db: &Database) -> Result<()> {
    let expiry = now_unix_ms() + 300;
    db.write(writes::put_expiring("a", expiry)).await?;
    sleep_until(expiry).await;
    eventually("the cluster time passes the expiry", HEAL_LIMIT, async || {
        db.write(writes::put("clock", "{}")).await?;
        ensure!(db.get("clock").await?.modified_unix_ms >= expiry);
        Ok(())
    })
    .await?;
    db.write(writes::if_new(writes::put("a", "{}"))).await?;
    for write in [writes::put_value("lease", "2", 0), writes::delete_value("lease")] {
        let expired = db.write(writes::put_value("lease", "1", expiry)).await?.etag;
        refused(db.write(writes::if_etag(&expired, write)).await, "Aborted CONCURRENCY")?;
    }
    ensure!(db.get("a").await?.expires_unix_ms == 0);
    Ok(())
}

pub(super) async fn documents_expire_in_an_idle_database(db: &Database) -> Result<()> {
    db.keep_versions(5).await?;
    let expiry = now_unix_ms() + 3000;
    db.write(writes::put_expiring("a", expiry)).await?;
    db.write(writes::add_to_counter("a", "views", 1)).await?;
    // Any call before the deadline could wake the database.
    sleep_until(expiry + DELAY_MS_MAX + 100).await;
    let delay = wait_for_expiry(db).await? - expiry;
    ensure!((0..=DELAY_MS_MAX).contains(&delay), "deleted after {delay} ms");
    db.write(writes::put("a", "{}")).await?;
    ensure!(db.counter("a", "views").await?.is_none(), "the counter outlived its document");
    Ok(())
}

pub(super) async fn expiry_waits_while_the_database_is_disabled(db: &Database) -> Result<()> {
    db.keep_versions(5).await?;
    let expiry = now_unix_ms() + 2500;
    db.write(writes::put_expiring("a", expiry)).await?;
    db.disable().await?;
    sleep_until(expiry + DELAY_MS_MAX).await;
    let enabled = now_unix_ms() - CLOCK_ERROR_MS_MAX;
    let request = EnableDatabaseRequest { name: db.name.clone(), ..Default::default() };
    db.client.enable_database(request).await?;
    ensure!(wait_for_expiry(db).await? >= enabled, "deleted while the database was disabled");
    Ok(())
}

/// Waits until the document `a` has expired on every node. Returns the time of its deletion marker.
async fn wait_for_expiry(db: &Database) -> Result<i64> {
    eventually("the document expires", HEAL_LIMIT, async || {
        for node in 0..3 {
            ensure!(db.local_ids(node).await?.is_empty());
        }
        Ok(())
    })
    .await?;
    let history = db.history("a").await?;
    ensure!(history.len() == 2 && history[0].deleted, "{history:?}");
    ensure!(history[0].author == "expiration");
    Ok(history[0].modified_unix_ms)
}

pub(super) async fn only_values_expire_while_expiration_is_off(db: &Database) -> Result<()> {
    db.set_expiration(ExpirationSettings { disabled: true, lives: Vec::new() }).await?;
    let expiry = now_unix_ms();
    db.batch(vec![writes::put_expiring("a", expiry), writes::put_value("v", "1", expiry)]).await?;
    eventually("the value expires", HEAL_LIMIT, async || {
        let request = request!(db.name, GetValueRequest { key: "v" });
        refused(db.client.get_value(request).await, "NotFound")
    })
    .await?;
    refused(db.write(writes::if_new(writes::put("a", "{}"))).await, "CONCURRENCY")?;
    let mut feed = Feed::open(db, 1, "").await?;
    db.set_expiration(ExpirationSettings::default()).await?;
    feed.expect(ChangeKind::Deleted, "a").await.map(drop)
}

pub(super) async fn put_resets_the_expiry_and_patch_keeps_it(db: &Database) -> Result<()> {
    db.set_lifetime("Sessions", 3600).await?;
    db.write(writes::put_in("a", "Sessions", "{}")).await?;
    let session = db.get("a").await?;
    ensure!(session.expires_unix_ms == session.modified_unix_ms + 3_600_000);
    let later = session.expires_unix_ms + 3_600_000;
    for (write, expiry) in [
        (writes::put_expiring("a", later), later),
        (writes::merge_patch("a", r#"{"n":1}"#), later),
        (writes::put_in("a", "Users", "{}"), 0),
    ] {
        db.write(write).await?;
        ensure!(db.get("a").await?.expires_unix_ms == expiry);
    }
    Ok(())
}

pub(super) async fn refresh_reports_the_document_again(db: &Database) -> Result<()> {
    db.keep_versions(5).await?;
    let mut feed = Feed::open(db, 2, "").await?;
    let json = r#"{"n":1.0}"#;
    let refresh_unix_ms = now_unix_ms() + 2000;
    let put = PutWrite { json: json.into(), refresh_unix_ms, ..Default::default() };
    db.write(writes::put_with("a", put)).await?;
    let stored = feed.expect(ChangeKind::Put, "a").await?;
    let refreshed = feed.expect(ChangeKind::Put, "a").await?;
    ensure!(now_unix_ms() + CLOCK_ERROR_MS_MAX >= refresh_unix_ms, "the refresh came early");
    let document = db.get("a").await?;
    ensure!(document.etag == refreshed.etag && document.etag != stored.etag, "{document:?}");
    ensure!(document.json == json.as_bytes() && document.refresh_unix_ms == 0, "{document:?}");
    ensure!(db.history("a").await?.len() == 1, "the refresh kept an old version");
    Ok(())
}
