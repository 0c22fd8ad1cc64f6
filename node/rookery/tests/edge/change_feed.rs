//! Tests of database streams, using the change feed.

use std::time::Duration;

use rookery_authz::decide_server;
use rookery_base::{limits, names::RequestId};
use rookery_pki::tls::testing::identity;
use rookery_proto::{
    database::v1::{DeleteDatabaseRequest, DisableDatabaseRequest},
    document::v1::{
        DeleteDocumentRequest, PutDocumentRequest, WatchChangesRequest, WatchChangesResponse,
    },
    log::v1::{ClusterCommand, CreateDatabase, DeleteDatabase, cluster_command::Command},
    security::v1::{Access, Clearance},
};
use rookery_storage::Level;
use tokio::time::timeout;
use tonic::{Code, Streaming};

use super::{Client, Fixture, fixture::deadline, reason, slow_clients::until};

type Feed = Streaming<WatchChangesResponse>;

/// Shorter than the cursor interval, so that the periodic read cannot hide a missed wake-up.
const SOON: Duration = Duration::from_secs(5);

fn request() -> WatchChangesRequest {
    WatchChangesRequest { database: "sales".into(), ..Default::default() }
}

async fn start() -> (Fixture, Client) {
    let fixture = Fixture::start().await;
    fixture.create_database("sales").await;
    let root = fixture.as_root().await;
    (fixture, root)
}

async fn put(client: &Client, id: &str, json: &str) {
    let (database, id, json) = ("sales".into(), id.into(), json.into());
    let put = PutDocumentRequest { database, id, json, ..Default::default() };
    client.documents().put_document(put).await.unwrap();
}

async fn watch(client: &Client, request: WatchChangesRequest) -> Feed {
    let mut changes = client.changes().max_decoding_message_size(limits::MESSAGE_BYTES_MAX);
    changes.watch_changes(request).await.unwrap().into_inner()
}

async fn idle_feed(client: &Client) -> Feed {
    let mut feed = watch(client, request()).await;
    assert!(next_ids(&mut feed).await.is_empty());
    feed
}

async fn next_ids(feed: &mut Feed) -> Vec<String> {
    let message = timeout(SOON, feed.message()).await.unwrap().unwrap().unwrap();
    message.changes.into_iter().map(|change| change.id).collect()
}

async fn end_reason(mut feed: Feed) -> String {
    reason(&timeout(SOON, feed.message()).await.unwrap().unwrap_err())
}

#[tokio::test]
async fn feed_follows_writes_with_and_without_a_usable_replica() {
    // A node with a full disk does not rely on its replica, and accepts only deletes.
    for (level, has_replica) in [(Level::Enough, true), (Level::Low, false)] {
        let (fixture, root) = start().await;
        for id in ["a1", "a2", "b1"] {
            put(&root, id, "{}").await;
        }
        fixture.set_disk(level);
        let mut feed = watch(&root, WatchChangesRequest { prefix: "a".into(), ..request() }).await;
        assert!(next_ids(&mut feed).await.is_empty());
        let linearizable_reads = fixture.linearizable_reads("sales");
        for id in ["b1", "a2"] {
            let delete = DeleteDocumentRequest {
                database: "sales".into(),
                id: id.into(),
                ..Default::default()
            };
            root.documents().delete_document(delete).await.unwrap();
        }
        assert_eq!(next_ids(&mut feed).await, ["a2"]);
        assert_eq!(fixture.linearizable_reads("sales") == linearizable_reads, has_replica);

        let all = WatchChangesRequest { from_start: true, until_current: true, ..request() };
        let mut feed = watch(&root, all).await;
        assert_eq!(next_ids(&mut feed).await, ["a1", "b1", "a2"]);
        assert_eq!(feed.message().await.unwrap(), None);

        let invalid = WatchChangesRequest { after: "nonsense".into(), ..request() };
        let refused = root.changes().watch_changes(invalid).await.unwrap_err();
        assert_eq!(refused.code(), Code::InvalidArgument);
    }
}

#[tokio::test]
async fn idle_feed_ends_with_the_error_of_a_new_call() {
    let (fixture, root) = start().await;
    let reader = identity("reader");
    fixture.register(&reader, Clearance::User, &[("sales", Access::Read)]).await;
    let reader = fixture.connect(Some(&reader)).await;
    let (reader_feed, root_feed) = (idle_feed(&reader).await, idle_feed(&root).await);
    let delete = DeleteDatabaseRequest { name: "sales".into(), ..Default::default() };
    root.databases().delete_database(delete).await.unwrap();
    assert_eq!(end_reason(reader_feed).await, "DATABASE_ACCESS_DENIED");
    assert_eq!(end_reason(root_feed).await, "NOT_FOUND");

    fixture.create_database("sales").await;
    let feed = idle_feed(&root).await;
    let disable = DisableDatabaseRequest { name: "sales".into(), ..Default::default() };
    root.databases().disable_database(disable).await.unwrap();
    assert_eq!(end_reason(feed).await, "DATABASE_DISABLED");
}

#[tokio::test]
async fn feed_does_not_follow_a_recreated_database() {
    rookery_base::cpu::start_control().unwrap();
    let (fixture, root) = start().await;
    let feed = idle_feed(&root).await;
    let (consensus, registry) = (fixture.edge.consensus.clone(), fixture.registry());
    let author = Some(fixture.root.thumbprint());
    let (done, is_done) = std::sync::mpsc::channel();
    rookery_base::cpu::control().spawn(async move {
        for command in [
            Command::DeleteDatabase(DeleteDatabase { name: "sales".into(), keep_seconds: 0 }),
            Command::CreateDatabase(CreateDatabase { name: "sales".into(), ..Default::default() }),
        ] {
            let command = ClusterCommand { command: Some(command) };
            let (operation, now) =
                (rookery_cluster::operation(&command), consensus.local.leader_time());
            let permit =
                decide_server(registry.caller(author), operation, now, registry.revision).unwrap();
            consensus
                .proposals
                .propose_cluster(permit, RequestId::random(), command, deadline())
                .await
                .unwrap();
        }
        done.send(()).unwrap();
    });
    // This blocks the only thread of the runtime, so the stream cannot run between the commands.
    is_done.recv().unwrap();
    put(&root, "a", "{}").await;
    assert_eq!(end_reason(feed).await, "NOT_FOUND");
}

#[tokio::test]
async fn feed_ends_on_a_stale_registry_and_at_shutdown() {
    let (fixture, root) = start().await;
    fixture.set_disk(Level::Low); // The feed then polls.
    let feed = idle_feed(&root).await;
    fixture.set_stale(true);
    assert_eq!(end_reason(feed).await, "AUTHORIZATION_STALE");
    fixture.set_stale(false);
    let feed = idle_feed(&root).await;
    fixture.stop.cancel();
    assert_eq!(end_reason(feed).await, "NODE_STOPPED");
}

#[tokio::test]
async fn idle_feed_sends_a_cursor_from_a_linearizable_read() {
    let (fixture, root) = start().await;
    let mut feed = idle_feed(&root).await;
    let linearizable_reads = fixture.linearizable_reads("sales");
    let message =
        timeout(rookery_services::limits::FEED_CURSOR_INTERVAL + SOON, feed.message()).await;
    let message = message.unwrap().unwrap().unwrap();
    assert!(message.current && !message.cursor.is_empty());
    assert_eq!(fixture.linearizable_reads("sales"), linearizable_reads + 1);
}

#[tokio::test]
async fn slow_reader_holds_one_message_and_loses_nothing() {
    let (fixture, root) = start().await;
    let json = format!("{{\"text\":\"{}\"}}", "x".repeat(3 * 1024 * 1024));
    for id in ["a", "b", "c", "d"] {
        put(&root, id, &json).await;
    }
    let unread = fixture.connections.unread();
    let all = WatchChangesRequest { from_start: true, with_documents: true, ..request() };
    let mut feed = watch(&root, all).await;
    put(&fixture.as_root().await, "e", "{}").await;
    assert!((json.len()..=limits::PAGE_BYTES_MAX).contains(&unread.used_bytes()));
    // The first message contains two documents. If the feed had read ahead, it would report the old version of this document too.
    put(&fixture.as_root().await, "c", "{}").await;
    let mut ids = Vec::new();
    while ids.len() < 5 {
        ids.extend(next_ids(&mut feed).await);
    }
    assert_eq!(ids, ["a", "b", "d", "e", "c"]);
    until("an idle feed holds a reservation", || unread.used_bytes() == 0).await;
}
