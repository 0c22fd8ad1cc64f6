//! Tests how the change feed resumes, against scripted nodes.

use futures::{StreamExt as _, stream};

use super::*;
use crate::ChangeFeed;

/// Serves `WatchChanges` with the next script entry: a list of cursors to send and failures to simulate.
pub(super) async fn serve(
    script: Arc<Script>,
    request: http::Request<hyper::body::Incoming>,
) -> Answer {
    let watch = tower::service_fn(move |request: tonic::Request<WatchChangesRequest>| {
        let request = request.into_inner();
        script.feed_starts.lock().unwrap().push((request.after, request.from_start));
        let steps = script.answers.lock().unwrap().pop_front().unwrap_or("busy");
        let steps: Vec<String> = steps.split(' ').map(str::to_owned).collect();
        std::future::ready(Ok::<_, Status>(Response::new(stream::iter(steps).then(play))))
    });
    let codec =
        rookery_proto::codec::CountingCodec::<WatchChangesResponse, WatchChangesRequest>::default();
    Ok(tonic::server::Grpc::new(codec).server_streaming(watch, request).await)
}

async fn play(step: String) -> Result<WatchChangesResponse, Status> {
    match step.as_str() {
        "hang" => std::future::pending().await,
        "busy" => Err(status(tonic::Code::Unavailable, "NO_QUORUM", None)),
        "broken" => Err(Status::unknown("h2 protocol error")),
        "pruned" => Err(status(tonic::Code::FailedPrecondition, "CHANGES_PRUNED", None)),
        _ => Ok(WatchChangesResponse {
            current: step == "current",
            cursor: step,
            changes: Vec::new(),
        }),
    }
}

fn feed(client: &Client) -> ChangeFeed {
    client.watch_changes(WatchChangesRequest {
        from_start: true,
        until_current: true,
        ..Default::default()
    })
}

#[tokio::test]
async fn feed_resumes_from_its_cursor_on_another_node() {
    let certificate = made("localhost");
    for steps in ["c1", "c1 busy", "c1 broken", "c1 hang"] {
        let first = node(&certificate, &[steps]).await;
        let second = node(&certificate, &["current"]).await;
        let client = client(&[&first.address, &second.address], &certificate.cert.pem(), 5000);
        let mut feed =
            feed(&client.with_policy(Policy::default())).with_idle_timeout(Duration::from_secs(1));
        let mut cursors = Vec::new();
        // Cancelling `next` must neither lose a message nor postpone the idle timeout.
        for _ in 0..20 {
            if let Ok(message) = tokio::time::timeout(Duration::from_millis(700), feed.next()).await
            {
                cursors.extend(message.unwrap().map(|message| message.cursor));
            }
        }
        assert_eq!(cursors, ["c1", "current"], "{steps}");
        assert_eq!(*first.script.feed_starts.lock().unwrap(), [(String::new(), true)], "{steps}");
        assert_eq!(*second.script.feed_starts.lock().unwrap(), [("c1".to_owned(), false)]);
    }
}

#[tokio::test]
async fn feed_reports_each_interruption() {
    let certificate = made("localhost");
    let node = node(&certificate, &["c1 busy", "current"]).await;
    let client = client(&[&node.address], &certificate.cert.pem(), 5000);
    let (mut feed, mut reasons) = (feed(&client.with_policy(Policy::default())), Vec::new());
    while feed.next_with(|error| reasons.push(error.reason().to_owned())).await.unwrap().is_some() {
    }
    assert_eq!(reasons, ["NO_QUORUM"]);
}

#[tokio::test]
async fn feed_reports_refusals_and_repeated_failures_and_keeps_its_cursor() {
    let certificate = made("localhost");
    let node = node(&certificate, &["c1 pruned", "busy", "busy", "current"]).await;
    let client = client(&[&node.address], &certificate.cert.pem(), 5000);
    let mut feed = feed(&client.with_policy(Policy { attempts_max: 2, ..Policy::default() }));
    assert_eq!(feed.cursor(), None);
    feed.next().await.unwrap();
    assert_eq!(feed.next().await.unwrap_err().reason(), "CHANGES_PRUNED");
    assert_eq!(feed.next().await.unwrap_err().reason(), "NO_QUORUM");
    assert_eq!(feed.cursor(), Some("c1"));
    let last = tokio::spawn(async move { feed.next().await }).await.unwrap();
    assert!(last.unwrap().unwrap().current);
}
