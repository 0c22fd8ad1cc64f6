//! Transactions of the Rust client against a real node, with conflicts at chosen moments.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use anyhow::{Context as _, Result};
use cluster_tests::cluster::Cluster;
use rookery_client::{Client, Context, Error};
use rookery_proto::document::v1::{Patch, PutValue, patch::Change, precondition::Condition};

const DB: &str = "sales";

#[tokio::test]
async fn transactions_validate_their_reads_and_see_their_writes() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    cluster.admin(0)?.create_database(DB, 1).await?;
    let client = Client::new(&Context::from_package(&std::fs::read(&cluster.package)?)?)?;
    // Spawning proves that transactions are `Send`, even if their closures borrow.
    tokio::spawn(async move {
        reads_are_validated(&client).await?;
        errors_after_stale_reads_are_retried(&client).await?;
        retries_are_limited(&client).await?;
        writes_are_visible_and_committed(&client).await?;
        aborted_transactions_write_nothing(&client).await
    })
    .await??;
    cluster.finish().await
}

async fn reads_are_validated(client: &Client) -> Result<()> {
    // For each ID, the first round reads a missing document and the second reads an existing one.
    for (id, target) in [("a", Some("a")), ("b", Some("other")), ("c", None)].repeat(2) {
        let attempts = AtomicU32::new(0);
        client
            .transaction(DB, async |tx| {
                let first = tx.get(id).await?;
                if attempts.fetch_add(1, Relaxed) == 0 {
                    client.put(DB, id, "", b"{}".to_vec()).await?;
                }
                assert_eq!(tx.get_many(&["missing", id]).await?, [None, first]);
                if let Some(target) = target {
                    tx.put(target, b"{}".to_vec());
                }
                Ok(())
            })
            .await?;
        assert_eq!(attempts.into_inner(), 2, "read {id}, wrote {target:?}");
    }
    Ok(())
}

async fn errors_after_stale_reads_are_retried(client: &Client) -> Result<()> {
    let attempts = AtomicU32::new(0);
    let failed = client.transaction(DB, async |tx| {
        tx.get("stale").await?;
        if attempts.fetch_add(1, Relaxed) == 0 {
            client.put(DB, "stale", "", b"{}".to_vec()).await?;
        }
        tx.get("missing").await?;
        tx.put("loser", b"{}".to_vec());
        tx.get("invalid/").await
    });
    assert!(matches!(failed.await, Err(Error::Invalid(_))));
    assert_eq!((attempts.into_inner(), client.get(DB, "loser").await?), (2, None));
    Ok(())
}

async fn retries_are_limited(client: &Client) -> Result<()> {
    let attempts = AtomicU32::new(0);
    let result = client
        .transaction(DB, async |tx| {
            attempts.fetch_add(1, Relaxed);
            tx.get("contended").await?;
            tx.put("loser", b"{}".to_vec());
            client.put(DB, "contended", "", b"{}".to_vec()).await
        })
        .await;
    assert!(matches!(result, Err(Error::Conflict(_))), "{result:?}");
    assert_eq!((attempts.into_inner(), client.get(DB, "loser").await?), (6, None));
    Ok(())
}

async fn writes_are_visible_and_committed(client: &Client) -> Result<()> {
    let json = br#"{"n":1.10}"#.to_vec();
    client.put(DB, "a", "Letters", b"{}".to_vec()).await?;
    client
        .transaction(DB, async |tx| {
            tx.put("a", json.clone());
            let pending = tx.get("a").await?.unwrap_or_default();
            assert_eq!((&pending.json, pending.collection.as_str()), (&json, "Letters"));
            assert!(tx.patch("a", Patch::default()).is_err());
            tx.add_to_counter("a", "views", 2)?;
            tx.add_to_counter("a", "views", 3)?;
            tx.add_to_counter("b", "views", 1)?;
            tx.delete("b");
            assert_eq!(tx.get("b").await?, None);
            let change = Some(Change::MergePatch(json.clone()));
            tx.patch("c", Patch { change, ..Patch::default() })?;
            assert!(matches!(tx.get("c").await, Err(Error::Invalid(_))));
            tx.put("new/", json.clone());
            tx.put("new/", json.clone());
            let value = PutValue { json: json.clone(), expires_unix_ms: 0 };
            tx.put_value("a", value, Some(Condition::MustNotExist(true)));
            Ok(())
        })
        .await?;
    for document in client.get_many(DB, &["a", "c", "new/1", "new/2"]).await? {
        assert_eq!(document.context("a write is missing")?.json, json);
    }
    assert_eq!(client.get(DB, "b").await?, None);
    assert_eq!(client.counters(DB, "a").await?["views"], 5);
    assert_eq!(client.value(DB, "a").await?.context("the value is missing")?.json, json);
    assert_eq!(client.value(DB, "b").await?, None);
    assert!(client.value("nowhere", "a").await.is_err());
    assert!(!client.merge_patch(DB, "c", json).await?.changed);
    let remove = br#"[{"op":"remove","path":"/n"}]"#.to_vec();
    assert!(client.json_patch(DB, "c", remove).await?.changed);
    Ok(())
}

async fn aborted_transactions_write_nothing(client: &Client) -> Result<()> {
    let failed = client.transaction(DB, async |tx| {
        tx.delete("a");
        tx.get("invalid/").await
    });
    assert!(matches!(failed.await, Err(Error::Invalid(_))));
    let rolled_back = client.transaction(DB, async |tx| {
        tx.delete("a");
        tx.delete_value("a", None);
        tx.rollback();
        Ok(())
    });
    rolled_back.await?;
    assert!(client.get(DB, "a").await?.is_some());
    assert!(client.value(DB, "a").await?.is_some());
    Ok(())
}
