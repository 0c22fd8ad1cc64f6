//! Admission of requests: size limits for different callers, compression, and messages in several frames.

use std::{convert::Infallible, io::Write as _, time::Duration};

use bytes::Bytes;
use flate2::{Compression, write::GzEncoder};
use futures::{StreamExt as _, stream};
use http_body_util::{Full, StreamBody};
use hyper::body::Frame;
use prost::Message as _;
use rookery_authz::{RpcRule, ServerRule};
use rookery_base::{config::Clients, limits};
use rookery_edge::rpcs::of_clients;
use rookery_pki::tls::testing::identity;
use rookery_proto::{
    database::v1::ListDatabasesRequest,
    document::v1::{GetDocumentRequest, PutDocumentRequest},
    security::v1::{Access, Clearance, WhoAmIRequest},
};
use tokio::time::Instant;
use tonic::{Code, Status, body::Body};
use tonic_types::StatusExt as _;

use super::{Client, Fixture, reason};

const PUT: &str = "rookery.document.v1.DocumentService/PutDocument";

/// Sends a call with these body frames. If `ends` is false, the body stays open after them.
async fn call(
    client: &Client,
    rpc: &str,
    encoding: &str,
    frames: Vec<Bytes>,
    ends: bool,
) -> Status {
    let frames = stream::iter(frames).map(|data| Ok::<_, Infallible>(Frame::data(data)));
    let body = if ends {
        Body::new(StreamBody::new(frames))
    } else {
        Body::new(StreamBody::new(frames.chain(stream::pending())))
    };
    send(client, rpc, encoding, body).await
}

async fn send(client: &Client, rpc: &str, encoding: &str, body: Body) -> Status {
    let request = http::Request::post(format!("https://{}/{rpc}", client.address))
        .header("content-type", "application/grpc")
        .header("grpc-encoding", encoding);
    let request = client.sender.clone().send_request(request.body(body).unwrap());
    let answer = tokio::time::timeout(Duration::from_secs(10), request).await;
    let answer = answer.unwrap_or_else(|_| panic!("{rpc} waits for the message")).unwrap();
    Status::from_header_map(answer.headers()).unwrap_or_else(|| Status::ok(""))
}

fn framed(flag: u8, message: &[u8]) -> Bytes {
    let length = u32::try_from(message.len()).unwrap().to_be_bytes();
    [&[flag], length.as_slice(), message].concat().into()
}

#[tokio::test(flavor = "multi_thread")]
async fn callers_are_refused_before_their_message_is_read_and_audited_once() {
    for who in [None, Some(identity("stranger"))] {
        // One node would not audit the denials of both callers at once: they exceed its burst size.
        let (fixture, mut refused) = (Fixture::start().await, 0);
        let mut client = fixture.connect(who.as_ref()).await;
        for (rpc, rule) in of_clients() {
            let open = |rule| matches!(rule, ServerRule::Public | ServerRule::JoinToken);
            if matches!(rule, RpcRule::Server(operation) if open(operation.rule())) {
                continue;
            }
            let status = call(&client, rpc, "identity", Vec::new(), false).await;
            assert_eq!(status.code(), Code::Unauthenticated, "{rpc}");
            refused += 1;
            // Reconnect periodically, because unfinished requests keep their streams open and would hit the stream
            // limit.
            if refused % 30 == 0 {
                client = fixture.connect(who.as_ref()).await;
            }
        }
        assert!(refused > 50);
        assert_eq!(fixture.audited_denials(refused).await, refused);
    }
}

/// HTTP/2 closes a connection after 1,024 stream resets, so this test sends more refused requests than that.
#[tokio::test(flavor = "multi_thread")]
async fn refusals_whose_messages_arrive_late_leave_the_connection_open() {
    let fixture = Fixture::start().await;
    let client = fixture.connect(Some(&identity("stranger"))).await;
    let calls = stream::iter(0..1_200).map(|_| async {
        let late = stream::once(async {
            tokio::time::sleep(Duration::from_millis(5)).await;
            Ok::<_, Infallible>(Frame::data(framed(0, b"")))
        });
        send(&client, PUT, "identity", Body::new(StreamBody::new(late))).await.code()
    });
    let codes: Vec<_> = calls.buffer_unordered(16).collect().await;
    assert!(codes.iter().all(|code| *code == Code::Unauthenticated), "{codes:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn message_size_limit_depends_on_rpc_and_caller() {
    let fixture = Fixture::start().await;
    fixture.create_database("sales").await;
    let (reader, writer) = (identity("reader"), identity("writer"));
    fixture.register(&reader, Clearance::User, &[("sales", Access::Read)]).await;
    fixture.register(&writer, Clearance::User, &[("sales", Access::ReadWrite)]).await;
    let (who_am_i, upload) = (
        "rookery.security.v1.SecurityService/WhoAmI",
        "rookery.security.v1.SecurityService/UploadCertificate",
    );
    for (who, rpc, bytes_max) in [
        (None, who_am_i, rookery_edge::limits::STRANGER_REQUEST_BYTES_MAX),
        (None, "grpc.health.v1.Health/Check", rookery_edge::limits::STRANGER_REQUEST_BYTES_MAX),
        (Some(&reader), PUT, rookery_edge::limits::REQUEST_BYTES_MAX),
        (Some(&writer), PUT, limits::MESSAGE_BYTES_MAX),
        (
            Some(&writer),
            "rookery.document.v1.DocumentService/GetDocument",
            rookery_edge::limits::REQUEST_BYTES_MAX,
        ),
        (Some(&fixture.root), upload, 2 * 1024 * 1024),
    ] {
        let client = fixture.connect(who).await;
        for (bytes, expected) in
            [(bytes_max, "MALFORMED_REQUEST"), (bytes_max + 1, "MESSAGE_TOO_LARGE")]
        {
            // The header announces the size, but no data follows.
            let length = u32::try_from(bytes).unwrap().to_be_bytes();
            let header = Bytes::from([&[0], length.as_slice()].concat());
            let status = call(&client, rpc, "identity", vec![header], true).await;
            assert_eq!(reason(&status), expected, "{bytes} bytes for {rpc}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn message_is_reassembled_regardless_of_framing() {
    let fixture = Fixture::start().await;
    fixture.create_database("sales").await;
    let client = fixture.as_root().await;
    let gzip = |data: &[u8]| {
        let mut packing = GzEncoder::new(Vec::new(), Compression::fast());
        packing.write_all(data).unwrap();
        packing.finish().unwrap()
    };
    for json_bytes in [20, 3_000_000] {
        let json = format!("{{\"a\":\"{}\"}}", "x".repeat(json_bytes)).into_bytes();
        let message = |id: &str| {
            let (database, id) = ("sales".into(), id.into());
            PutDocumentRequest { database, id, json: json.clone(), ..Default::default() }
                .encode_to_vec()
        };
        let in_pieces = |message: Bytes, size: usize| -> Vec<Bytes> {
            message.chunks(size).map(Bytes::copy_from_slice).collect()
        };
        for (id, encoding, frames) in [
            ("whole", "identity", vec![framed(0, &message("whole"))]),
            ("pieces", "identity", in_pieces(framed(0, &message("pieces")), 1 + json_bytes / 100)),
            ("packed", "gzip", vec![framed(1, &gzip(&message("packed")))]),
            ("packed-pieces", "gzip", in_pieces(framed(1, &gzip(&message("packed-pieces"))), 7)),
            ("not-packed", "gzip", vec![framed(0, &message("not-packed"))]),
        ] {
            let status = call(&client, PUT, encoding, frames, true).await;
            assert_eq!(status.code(), Code::Ok, "{id}: {status:?}");
            let get =
                GetDocumentRequest { database: "sales".into(), id: id.into(), stale_ok: false };
            let mut documents = client.documents().max_decoding_message_size(usize::MAX);
            let found = documents.get_document(get);
            assert!(found.await.unwrap().into_inner().document.unwrap().json == json, "{id}");
        }
        let two = vec![framed(0, &message("one")), framed(0, &message("two"))];
        let status = call(&client, PUT, "identity", two, true).await;
        assert_eq!(reason(&status), "MALFORMED_REQUEST");
    }
}

/// Calls `WhoAmI` as a client that accepts gzip, with one more header. Returns the headers of the response.
async fn response_headers(client: &Client, name: &str, value: &str) -> http::HeaderMap {
    let rpc = "rookery.security.v1.SecurityService/WhoAmI";
    let request = http::Request::post(format!("https://{}/{rpc}", client.address))
        .header("content-type", "application/grpc")
        .header("grpc-accept-encoding", "identity, deflate, gzip")
        .header(name, value)
        .body(Body::new(Full::new(framed(0, &[]))));
    client.sender.clone().send_request(request.unwrap()).await.unwrap().headers().clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn response_is_compressed_only_if_the_client_compresses() {
    let fixture = Fixture::start().await;
    let client = fixture.as_root().await;
    for (encoding, expected) in [("identity", None), ("gzip", Some("gzip"))] {
        let headers = response_headers(&client, "grpc-encoding", encoding).await;
        assert!(!headers.contains_key("grpc-status"), "{headers:?}");
        assert_eq!(headers.get("grpc-encoding").map(|it| it.to_str().unwrap()), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_responses_that_a_browser_can_get_have_headers_for_browsers() {
    let fixture = Fixture::start().await;
    let client = fixture.as_root().await;
    for (name, value, is_browser) in [("te", "trailers", false), ("origin", "null", true)] {
        let headers = response_headers(&client, name, value).await;
        assert_eq!(headers["content-type"] != "application/grpc", is_browser, "{headers:?}");
        for header in ["content-security-policy", "x-content-type-options", "cache-control"] {
            assert_eq!(headers.contains_key(header), is_browser, "{headers:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn all_connections_of_a_certificate_share_its_rate_limit() {
    let fixture = Fixture::with_rates(Clients { calls_per_second: 1, mib_per_second: 0 }).await;
    let began = Instant::now();
    let clients = [fixture.as_root().await, fixture.as_root().await];
    let mut passed = 0;
    for client in clients.iter().cycle().take(30) {
        let list = client.databases().list_databases(ListDatabasesRequest::default()).await;
        match list {
            Ok(_) => passed += 1,
            Err(status) => {
                assert_eq!(
                    (status.code(), &*reason(&status)),
                    (Code::ResourceExhausted, "RATE_LIMITED")
                );
                assert!(status.get_details_retry_info().unwrap().retry_delay.is_some());
            }
        }
    }
    let burst = rookery_edge::limits::CLIENT_BURST + Duration::from_secs(2) + began.elapsed();
    assert!(passed > 0 && passed <= burst.as_secs(), "{passed} calls passed");
    let stranger = fixture.connect(None).await;
    stranger.security().who_am_i(WhoAmIRequest {}).await.unwrap();
}
