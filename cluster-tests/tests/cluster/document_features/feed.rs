//! The change feed: filters, cursors, forwarding, and the events that end a stream.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use cluster_tests::{cluster::HEAL_LIMIT, request, wait::eventually, writes};
use futures::future::try_join_all;
use rookery_client::Error;
use rookery_proto::{document::v1::*, security::v1::Access};
use tokio::time::{sleep, timeout};
use tonic::Streaming;

use super::fixture::{Database, refused};

/// Maximum time that a stream may stay open after a revocation is acknowledged.
const END_LIMIT: Duration = Duration::from_secs(1);

/// A stream on one node. Unlike the client library, it does not resume after an error.
pub(super) struct Feed(Streaming<WatchChangesResponse>);

impl Feed {
    /// Opens a stream that starts now, and waits for its first cursor.
    pub(super) async fn open(db: &Database, node: usize, collection: &str) -> Result<Self> {
        let request = request!(db.name, WatchChangesRequest { collection: collection });
        let mut feed = Self(db.callers[node].changes().watch_changes(request).await?.into_inner());
        let first = feed.next(HEAL_LIMIT).await?;
        ensure!(first.current && first.changes.is_empty(), "{first:?}");
        Ok(feed)
    }

    async fn open_everywhere(db: &Database) -> Result<Vec<Self>> {
        try_join_all((0..db.callers.len()).map(|node| Self::open(db, node, ""))).await
    }

    async fn next(&mut self, limit: Duration) -> Result<WatchChangesResponse> {
        let message = timeout(limit, self.0.message()).await.context("the feed is silent")?;
        message?.context("the feed has ended")
    }

    /// Waits for the next change, which must arrive well before the periodic cursor message would deliver it.
    pub(super) async fn expect(&mut self, kind: ChangeKind, id: &str) -> Result<Change> {
        let mut changes = Vec::new();
        let deadline = Instant::now() + Duration::from_secs(6);
        while changes.is_empty() {
            changes = self.next(deadline.saturating_duration_since(Instant::now())).await?.changes;
        }
        let actual: Vec<_> =
            changes.iter().map(|change| (change.kind(), change.id.as_str())).collect();
        ensure!(actual == [(kind, id)], "expected {kind:?} of {id}, got {actual:?}");
        Ok(changes.remove(0))
    }

    /// Checks that the stream ends with this error within [`END_LIMIT`], without reporting another change.
    async fn expect_end(mut self, expected: &str) -> Result<()> {
        let end = async {
            loop {
                match self.0.message().await {
                    Ok(Some(message)) if message.changes.is_empty() => {}
                    outcome => return outcome.map_err(|status| Error::from_status(&status)),
                }
            }
        };
        let outcome = timeout(END_LIMIT, end).await.context("the stream is still open")?;
        refused(outcome, expected).map(drop)
    }
}

/// Returns the IDs that have changed after a cursor, or since the start if the cursor is empty.
async fn changed_after(db: &Database, node: usize, cursor: &str) -> Result<Vec<String>, Error> {
    let mut feed = db.via(node).watch_changes(request!(
        db.name,
        WatchChangesRequest { after: cursor, from_start: cursor.is_empty(), until_current: true }
    ));
    let mut ids = Vec::new();
    while let Some(message) = feed.next().await? {
        ids.extend(message.changes.into_iter().map(|change| change.id));
    }
    Ok(ids)
}

pub(super) async fn collection_filter_reports_departures(db: &Database) -> Result<()> {
    let mut feed = Feed::open(db, 1, "Orders").await?;
    db.write(writes::put_in("other", "Users", "{}")).await?;
    for (write, kind) in [
        (writes::put_in("a", "Orders", "{}"), ChangeKind::Put),
        // A put without a collection keeps the current one. An empty collection removes it.
        (writes::put("a", "{}"), ChangeKind::Put),
        (writes::put_in("a", "", "{}"), ChangeKind::LeftCollection),
        (writes::put_in("a", "Orders", "{}"), ChangeKind::Put),
        (writes::delete("a"), ChangeKind::Deleted),
    ] {
        db.write(write).await?;
        feed.expect(kind, "a").await?;
    }
    Ok(())
}

pub(super) async fn node_without_a_replica_serves_the_feed(db: &Database) -> Result<()> {
    db.recreate_on(&["n2"]).await?;
    let mut feed = Feed::open(db, 0, "").await?;
    db.write(writes::put("a", "{}")).await?;
    let cursor = feed.expect(ChangeKind::Put, "a").await?.cursor;
    // Counters and values are not reported.
    db.batch(vec![writes::add_to_counter("a", "views", 1), writes::put_value("v", "1", 0)]).await?;
    db.write(writes::put("b", "{}")).await?;
    feed.expect(ChangeKind::Put, "b").await?;
    for node in 0..3 {
        ensure!(changed_after(db, node, &cursor).await? == ["b"]);
    }
    Ok(())
}

pub(super) async fn stream_ends_when_access_is_withdrawn(db: &Database) -> Result<()> {
    // The streams are on the leader, on a follower, and on a node without a replica.
    db.recreate_on(&["n1", "n2"]).await?;
    let reader = db.as_user(Access::Read).await?;
    let mut feeds = Feed::open_everywhere(&reader).await?;
    db.write(writes::put("before", "{}")).await?;
    try_join_all(feeds.iter_mut().map(|feed| feed.expect(ChangeKind::Put, "before"))).await?;
    db.callers[0].set_grants(&reader.identity.thumbprint(), &[]).await?;
    let ends =
        feeds.into_iter().map(|feed| feed.expect_end("PermissionDenied DATABASE_ACCESS_DENIED"));
    let (written, ended) = tokio::join!(db.write(writes::put("after", "{}")), try_join_all(ends));
    written?;
    ended.map(drop)
}

pub(super) async fn stream_continues_if_read_access_remains(db: &Database) -> Result<()> {
    let other = format!("{}-2", db.name);
    db.callers[0].create_database(&other, 1).await?;
    let user = db.as_user(Access::ReadWrite).await?;
    let (thumbprint, grant) = (user.identity.thumbprint(), (db.name.as_str(), Access::Read));
    let mut feeds = Feed::open_everywhere(&user).await?;
    db.callers[0].set_grants(&thumbprint, &[grant, (&other, Access::Read)]).await?;
    db.expect_exit(0, &format!("db delete {other} --yes")).await?;
    // A node would have ended the streams within this time.
    sleep(END_LIMIT).await;
    db.write(writes::put("a", "{}")).await?;
    try_join_all(feeds.iter_mut().map(|feed| feed.expect(ChangeKind::Put, "a"))).await.map(drop)
}

pub(super) async fn stream_ends_when_the_database_is_disabled(db: &Database) -> Result<()> {
    db.recreate_on(&["n1", "n2"]).await?;
    let feeds = Feed::open_everywhere(db).await?;
    db.disable().await?;
    let ends =
        feeds.into_iter().map(|feed| feed.expect_end("FailedPrecondition DATABASE_DISABLED"));
    try_join_all(ends).await.map(drop)
}

pub(super) async fn cursor_of_a_deleted_database_is_refused(db: &Database) -> Result<()> {
    let etag = db.write(writes::put("a", "{}")).await?.etag;
    let cursor = db.client.read_changes(request!(db.name, ReadChangesRequest {})).await?.cursor;
    db.recreate_on(&["n1", "n2"]).await?;
    // Advance the new log past the cursor, so that the cursor is not refused merely for being ahead of the log.
    for _ in 0..10 {
        db.write(writes::put("a", "{}")).await?;
    }
    for node in 0..3 {
        refused(changed_after(db, node, &cursor).await, "InvalidArgument after")?;
        refused(changed_after(db, node, &etag).await, "InvalidArgument after")?;
    }
    Ok(())
}

pub(super) async fn quiet_stream_advances_its_cursor(db: &Database) -> Result<()> {
    let mut feed = Feed::open(db, 2, "Orders").await?;
    db.write(writes::put_in("a", "Users", "{}")).await?;
    for _ in 0..2 {
        let message = feed.next(Duration::from_secs(13)).await?;
        ensure!(message.changes.is_empty(), "{message:?}");
        ensure!(changed_after(db, 0, &message.cursor).await?.is_empty(), "the cursor is behind");
    }
    Ok(())
}

pub(super) async fn cursor_before_a_pruned_deletion_is_refused(db: &Database) -> Result<()> {
    db.keep_tombstones(60).await?;
    let before = db.write(writes::put("deleted", "{}")).await?.etag;
    db.write(writes::delete("deleted")).await?;
    let after = db.write(writes::put("kept", "{}")).await?.etag;
    sleep(Duration::from_secs(50)).await;
    ensure!(changed_after(db, 0, &before).await? == ["deleted", "kept"]);
    sleep(Duration::from_secs(10)).await;
    for node in 0..3 {
        eventually("the tombstone is pruned", HEAL_LIMIT, async || {
            refused(changed_after(db, node, &before).await, "FailedPrecondition CHANGES_PRUNED")
        })
        .await?;
        ensure!(changed_after(db, node, &after).await?.is_empty());
        ensure!(changed_after(db, node, "").await? == ["kept"]);
    }
    Ok(())
}
