//! Tests of bidirectional streams, using subscriptions.

use std::{io::Write as _, time::Duration};

use flate2::{Compression, write::GzEncoder};
use futures::{StreamExt as _, stream};
use prost::Message as _;
use rookery_base::config::Clients;
use rookery_proto::{
    DuplexRequest as _,
    document::v1::{
        ConsumeOpen, ConsumeRequest, CreateSubscriptionRequest, GetSubscriptionRequest,
        consume_request::Message,
    },
};
use tokio::time::{Instant, timeout};
use tonic::Code;

use super::{Client, Fixture, reason};

/// Creates a subscription. Also returns a valid acknowledgement.
async fn start(rates: Clients) -> (Fixture, Client, Vec<u8>) {
    let fixture = Fixture::with_rates(rates).await;
    fixture.create_database("sales").await;
    let root = fixture.as_root().await;
    let (database, name, query) = ("sales".into(), "s".into(), "from Orders".into());
    let create = CreateSubscriptionRequest { database, name, query, ..Default::default() };
    root.subscriptions().create_subscription(create).await.unwrap();
    let get =
        GetSubscriptionRequest { database: "sales".into(), name: "s".into(), stale_ok: false };
    let cursor = root.subscriptions().get_subscription(get).await.unwrap().into_inner().scan_cursor;
    (fixture, root, ConsumeRequest { message: Some(Message::Acknowledge(cursor)) }.encode_to_vec())
}

pub(super) fn open() -> ConsumeRequest {
    let (database, name, worker) = ("sales".into(), "s".into(), uuid::Uuid::max().to_string());
    let open = ConsumeOpen { database, name, worker, ..Default::default() };
    ConsumeRequest { message: Some(Message::Open(open)) }
}

pub(super) fn framed(flag: u8, message: &[u8]) -> Vec<u8> {
    let length = u32::try_from(message.len()).unwrap().to_be_bytes();
    [&[flag], length.as_slice(), message].concat()
}

fn compressed(message: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(message).unwrap();
    framed(1, &encoder.finish().unwrap())
}

#[tokio::test]
async fn every_message_is_checked() {
    let (_fixture, root, ack) = start(Clients::default()).await;
    let open = framed(0, &open().encode_to_vec());
    let bomb = compressed(&vec![0; rookery_edge::limits::REQUEST_BYTES_MAX + 1]);
    for (case, encoding, second, expected) in [
        ("valid", "identity", framed(0, &ack), ""),
        ("compressed", "gzip", compressed(&ack), ""),
        ("undeclared compression", "identity", compressed(&ack), "MALFORMED_REQUEST"),
        ("bomb", "gzip", bomb, "MESSAGE_TOO_LARGE"),
        ("header of 4 GiB", "identity", vec![0, 255, 255, 255, 255], "MESSAGE_TOO_LARGE"),
        ("truncated header", "identity", vec![0, 0], "MALFORMED_REQUEST"),
        ("truncated message", "identity", vec![0, 0, 0, 0, 9, 1], "MALFORMED_REQUEST"),
        ("garbage", "identity", framed(0, &[255; 40]), "MALFORMED_REQUEST"),
        ("second open", "identity", open.clone(), "INVALID_ARGUMENT"),
    ] {
        let body = [open.clone(), second].concat();
        let answer = root.raw(ConsumeRequest::PATH, &[("grpc-encoding", encoding)], &body).await;
        let outcome = (answer.reason.as_str(), answer.code == Code::Ok);
        assert_eq!(outcome, (expected, expected.is_empty()), "{case}: {answer:?}");
    }
    for without_database in [Vec::new(), framed(0, &ack)] {
        let answer = root.raw(ConsumeRequest::PATH, &[], &without_database).await;
        assert_eq!(answer.reason, "INVALID_ARGUMENT");
    }
}

#[tokio::test]
async fn rate_limit_slows_a_stream_down() {
    let (_fixture, root, ack) = start(Clients { calls_per_second: 4, mib_per_second: 0 }).await;
    // The burst allows 21 messages.
    let body = [framed(0, &open().encode_to_vec()), framed(0, &ack).repeat(23)].concat();
    let started = Instant::now();
    assert_eq!(root.raw(ConsumeRequest::PATH, &[], &body).await.code, Code::Ok);
    assert!(started.elapsed() >= Duration::from_millis(700));
}

#[tokio::test]
async fn idle_stream_ends_at_shutdown() {
    let (fixture, root, _) = start(Clients::default()).await;
    let requests = stream::iter([open()]).chain(stream::pending());
    let mut responses = root.subscriptions().consume(requests).await.unwrap().into_inner();
    fixture.stop.cancel();
    let end = timeout(Duration::from_secs(5), responses.message()).await.unwrap();
    assert_eq!(reason(&end.unwrap_err()), "NODE_STOPPED");
}
