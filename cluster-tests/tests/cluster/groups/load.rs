//! Constant load on one database through the Rust client. Any error that the library returns fails the test.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use cluster_tests::scaled;
use rookery_client::Client;
use rookery_proto::{
    database::v1::GetDatabaseStatisticsRequest, document::v1::WatchChangesRequest,
};
use tokio::task::JoinHandle;

/// The ID of the document that ends the feed.
const LAST: &str = "last";

pub(super) struct Load {
    database: &'static str,
    stop: Arc<AtomicBool>,
    writer: JoinHandle<Result<BTreeSet<String>>>,
    feed: JoinHandle<Result<BTreeSet<String>>>,
}

impl Load {
    pub(super) fn start(client: &Client, database: &'static str) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let writer = tokio::spawn(write(client.clone(), database, stop.clone()));
        Self { database, stop, writer, feed: tokio::spawn(follow(client.clone(), database)) }
    }

    /// Stops the load. Checks that the live feed and the database have exactly the acknowledged writes.
    pub(super) async fn finish(self, client: &Client) -> Result<()> {
        let database = self.database;
        self.stop.store(true, Relaxed);
        let written = self.writer.await?.with_context(|| format!("the load on {database}"))?;
        ensure!(written.len() >= 20, "only {} writes to {database}", written.len());
        client.put(database, LAST, "", b"{}".to_vec()).await?;
        let followed = tokio::time::timeout(super::LIMIT, self.feed).await???;
        ensure!(followed == written, "the feed of {database} differs from the writes");
        ensure!(follow(client.clone(), database).await? == written, "{database} lost writes");
        let request = GetDatabaseStatisticsRequest { name: database.into(), ..Default::default() };
        ensure!(
            client.get_database_statistics(request).await?.documents == written.len() as u64 + 1
        );
        Ok(())
    }
}

/// Writes through all known nodes in turn, and reads each document back through the next node.
async fn write(client: Client, database: &str, stop: Arc<AtomicBool>) -> Result<BTreeSet<String>> {
    let mut written = BTreeSet::new();
    while !stop.load(Relaxed) {
        let (number, addresses) = (written.len(), client.addresses());
        let via = |turn: usize| client.preferring(&addresses[turn % addresses.len()]);
        let (id, json) = (format!("d{number}"), format!(r#"{{"n":{number}}}"#).into_bytes());
        via(number).put(database, &id, "", json.clone()).await?;
        let read = via(number + 1).get(database, &id).await?;
        ensure!(read.is_some_and(|document| document.json == json), "{id} is not readable");
        written.insert(id);
        tokio::time::sleep(Duration::from_millis(scaled(60, 0))).await;
    }
    Ok(written)
}

async fn follow(client: Client, database: &str) -> Result<BTreeSet<String>> {
    let request =
        WatchChangesRequest { database: database.into(), from_start: true, ..Default::default() };
    let (mut feed, mut ids) = (client.watch_changes(request), BTreeSet::new());
    while !ids.remove(LAST) {
        for change in feed.next().await?.context("the feed ended")?.changes {
            ensure!(ids.insert(change.id), "the feed repeated a change");
        }
    }
    Ok(ids)
}
