//! The audit page and its live updates. No record is lost between loading the page, pausing, and reconnecting.

use hyper::body::Incoming;
use tokio::time::timeout_at;

use super::{
    fixture::deadline,
    studio_data::{Browser, PageReply, started, unescaped},
    *,
};

/// Opens a live stream.
async fn follow(root: &Browser, path: &str, last: Option<&str>) -> Incoming {
    let origin = format!("https://{}", root.client.address);
    let mut request = http::Request::builder().uri(format!("{origin}{path}"));
    if let Some(last) = last {
        request = request.header("last-event-id", last);
    }
    let request = request.body(tonic::body::Body::new(Full::new(Bytes::new()))).unwrap();
    let answer = root.client.sender.clone().send_request(request).await.unwrap();
    assert_eq!(answer.status(), 200, "{path}");
    assert_eq!(answer.headers()["content-type"], "text/event-stream");
    answer.into_body()
}

/// Reads the events of a live stream until they contain the record `sequence`.
async fn events_until(mut stream: Incoming, sequence: u64) -> String {
    let mut text = String::new();
    while !sequences(&text).contains(&sequence) {
        let frame = timeout_at(deadline(), stream.frame()).await.unwrap().unwrap().unwrap();
        text.push_str(std::str::from_utf8(frame.data_ref().unwrap()).unwrap());
    }
    text
}

/// Returns a page's live update URL.
fn live(page: &PageReply) -> String {
    let found = page.text.split_once("data-live=\"").and_then(|(_, rest)| rest.split_once('"'));
    unescaped(found.unwrap_or_else(|| panic!("nothing to follow in {}", page.text)).0)
}

fn sequences(text: &str) -> Vec<u64> {
    let cells = text.split("</td><td class=\"number\">").skip(1);
    cells.map(|it| it.split('<').next().unwrap().parse().unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn live_stream_starts_after_the_last_record_of_the_page() {
    let (fixture, root) = started().await;
    let page = root.get("/studio/audit").await;
    let newest = sequences(&page.text)[0];
    let here = live(&page);
    assert_eq!(here, format!("/studio/audit/live?after={newest}"));
    // Records written after the page was loaded are included, no matter when the live updates start.
    for name in ["one", "two"] {
        fixture.create_database(name).await;
    }
    let response = events_until(follow(&root, &here, None).await, newest + 2).await;
    assert_eq!(sequences(&response), [newest + 2, newest + 1]);
    assert!(response.contains(&format!("id: {}\n", newest + 2)), "{response}");
    // A reconnecting browser sends the ID of its last event.
    let last = (newest + 1).to_string();
    let response = events_until(follow(&root, &here, Some(&last)).await, newest + 2).await;
    assert_eq!(sequences(&response), [newest + 2]);
    // Without a start position, the stream starts with the next new record.
    let from_now = follow(&root, "/studio/audit/live", None).await;
    // Live updates use the page's filters, even if no record matches yet.
    let page = root.get("/studio/audit?operation=enable-database").await;
    page.check(200, &["id=\"no-records\""], &[]);
    let here = live(&page);
    assert_eq!(here, format!("/studio/audit/live?operation=enable-database&after={}", newest + 2));
    let fields = [("db", "sales"), ("to", "disabled")];
    root.post("/studio/database/state", &fields).await.check(303, &[], &[]);
    let fields = [("db", "sales"), ("to", "enabled")];
    root.post("/studio/database/state", &fields).await.check(303, &[], &[]);
    let response = events_until(follow(&root, &here, None).await, newest + 4).await;
    assert_eq!(sequences(&response), [newest + 4]);
    assert_eq!(
        sequences(&events_until(from_now, newest + 4).await).iter().min(),
        Some(&(newest + 3))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_newest_page_is_followed_and_a_verification_keeps_the_filters() {
    let (fixture, root) = started().await;
    for number in 0..110 {
        fixture.create_database(&format!("db{number:03}")).await;
    }
    let first = root.get("/studio/audit?operation=create-database").await;
    assert_eq!(sequences(&first.text).len(), 100);
    let older = first.link("rel=\"next\"").unwrap();
    root.get(&older).await.check(200, &["Newest"], &["data-live"]);
    // Times are shown with seconds.
    let at = first.text.split("<td class=\"date\">").nth(1).unwrap();
    assert_eq!(at.split('<').next().unwrap().len(), "2026-11-22 08:15:30".len(), "{at}");

    first.check(200, &["name=\"operation\" value=\"create-database\""], &[]);
    let fields = [("operation", "create-database"), ("target", "db00")];
    let verified = root.post("/studio/audit/verify", &fields).await;
    verified.check(200, &["The audit log is intact", " records from 1 ", "value=\"db00\""], &[]);
    assert_eq!(sequences(&verified.text).len(), 10, "{}", verified.text);
    root.post("/studio/audit/verify", &[]).await.check(200, &["The audit log is intact"], &[]);
}
