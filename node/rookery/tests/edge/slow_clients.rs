//! Clients that keep connections or streams open without using them, or do not read responses.

use std::time::Duration;

use futures::future::join_all;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use rookery_base::limits;
use rookery_pki::tls::testing::identity;
use rookery_proto::document::v1::{GetDocumentRequest, PutDocumentRequest};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Streaming};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use super::{BOUNDS, Client, Fixture};

const PATIENCE: Duration = Duration::from_secs(20);
const LARGE_BYTES: usize = limits::DOCUMENT_BYTES_MAX - 100;

async fn watch(client: &Client) -> Streaming<HealthCheckResponse> {
    let stream = client.health().watch(HealthCheckRequest::default()).await;
    let mut stream = stream.unwrap().into_inner();
    assert!(stream.message().await.unwrap().is_some());
    stream
}

pub(super) async fn until(what: &str, holds: impl Fn() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < PATIENCE, "{what}");
        sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn strangers_have_few_health_streams_and_are_disconnected_when_idle() {
    let fixture = Fixture::start().await;
    let root = fixture.as_root().await;
    let stranger = identity("stranger");
    let check = async |who| {
        let client = fixture.connect(who).await;
        let streams = [watch(&client).await, watch(&client).await];
        let third = client.health().watch(HealthCheckRequest::default()).await;
        assert_eq!(third.unwrap_err().code(), Code::ResourceExhausted);
        // A connection with open streams is not idle.
        sleep(BOUNDS.stranger_idle_timeout + Duration::from_millis(500)).await;
        assert!(!client.sender.is_closed());
        drop(streams);
        until("the connection stays open", || client.sender.is_closed()).await;
    };
    tokio::join!(check(None), check(Some(&stranger)));
    assert!(!root.sender.is_closed(), "a registered client was disconnected");
    let silent = fixture.tls(Some(&stranger), &[b"h2"]).await;
    until("a connection without a request stays open", || fixture.connections.open() == 1).await;
    drop(silent);
}

/// Returns a document just under the size limit.
fn large_document() -> Vec<u8> {
    let text = "x".repeat(LARGE_BYTES);
    format!("{{\"text\":\"{text}\"}}").into_bytes()
}

fn get_large() -> GetDocumentRequest {
    GetDocumentRequest { database: "sales".into(), id: "large".into(), stale_ok: false }
}

async fn fixture_with_large_document() -> Fixture {
    let fixture = Fixture::start().await;
    fixture.create_database("sales").await;
    for (id, json) in [("large", large_document()), ("small", b"{}".to_vec())] {
        let (database, id) = ("sales".into(), id.into());
        let put = PutDocumentRequest { database, id, json, ..Default::default() };
        fixture.as_root().await.documents().put_document(put).await.unwrap();
    }
    fixture
}

/// Requests a document and returns the response headers. The body is not read.
async fn unread_response(client: Client) -> Option<http::Response<Incoming>> {
    let message = prost::Message::encode_to_vec(&get_large());
    let mut body = vec![0];
    body.extend(u32::try_from(message.len()).unwrap().to_be_bytes());
    body.extend(message);
    let uri = format!("https://{}/rookery.document.v1.DocumentService/GetDocument", client.address);
    let request = http::Request::post(uri)
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .header("grpc-timeout", "5S")
        .body(tonic::body::Body::new(http_body_util::Full::new(body.into())));
    client.sender.clone().send_request(request.unwrap()).await.ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_responses_are_bounded_and_end_at_their_deadline() {
    let fixture = fixture_with_large_document().await;
    let unread = fixture.connections.unread();
    let (slow, other) = (fixture.as_root().await, fixture.as_root().await);
    let responses = tokio::spawn(join_all((0..40).map(|_| unread_response(slow.clone()))));
    let full = rookery_edge::limits::UNREAD_CONNECTION_BYTES_MAX - 2 * limits::DOCUMENT_BYTES_MAX;
    until("the responses do not wait", || unread.used_bytes() >= full).await;
    let small = GetDocumentRequest { id: "small".into(), ..get_large() };
    timeout(Duration::from_secs(3), other.documents().get_document(small)).await.unwrap().unwrap();
    assert!(unread.used_bytes() <= rookery_edge::limits::UNREAD_CONNECTION_BYTES_MAX);
    let responses = responses.await.unwrap();
    until("the responses outlive their deadline", || unread.used_bytes() == 0).await;
    assert!(!slow.sender.is_closed());
    let mut complete = 0;
    for response in responses.into_iter().flatten() {
        complete += usize::from(
            response.into_body().collect().await.is_ok_and(|it| it.to_bytes().len() > LARGE_BYTES),
        );
    }
    assert!(complete < 10, "{complete} responses were kept");
}

#[tokio::test(flavor = "multi_thread")]
async fn fast_reader_can_fetch_more_than_the_unread_limit() {
    let fixture = fixture_with_large_document().await;
    let client = fixture.as_root().await;
    let expected = large_document();
    let reads = (0..12).map(async |_| {
        let mut documents = client.documents().max_decoding_message_size(limits::MESSAGE_BYTES_MAX);
        let response = documents.get_document(get_large()).await.unwrap();
        response.into_inner().document.unwrap().json
    });
    for json in join_all(reads).await {
        assert!(json == expected, "another document of {} bytes", json.len());
    }
    assert_eq!(fixture.connections.unread().used_bytes(), 0);
}
