//! Tests the client against a scripted node, with real TLS and real HTTP/2.
#![allow(clippy::unwrap_used, clippy::panic)]

mod changes;
mod leaders;
mod query;

use std::{collections::VecDeque, net::SocketAddr};

use rookery_proto::document::v1::*;
use sha2::{Digest as _, Sha256};
use tokio_rustls::{TlsAcceptor, rustls as tls_server};
use tonic_types::{ErrorDetails, StatusExt as _};

use super::*;

/// A scripted node: responds to each put with the next script entry and records the request IDs.
#[derive(Default)]
struct Script {
    answers: Mutex<VecDeque<&'static str>>,
    request_ids: Mutex<Vec<String>>,
    /// `after` and `from_start` of each `WatchChanges` request.
    feed_starts: Mutex<Vec<(String, bool)>>,
    /// The page token of each `QueryDocuments` request.
    page_tokens: Mutex<Vec<String>>,
    /// The address that successful puts name as the leader.
    leader: Mutex<Option<String>>,
}

fn status(code: tonic::Code, reason: &str, retry_ms: Option<u64>) -> Status {
    let mut details = ErrorDetails::new();
    details.set_error_info(reason, "rookery", <[(String, String); 0]>::default());
    if let Some(ms) = retry_ms {
        details.set_retry_info(Some(Duration::from_millis(ms)));
    }
    Status::with_error_details(code, reason.to_lowercase(), details)
}

impl Script {
    async fn put_document(
        &self,
        request: tonic::Request<PutDocumentRequest>,
    ) -> Result<Response<PutDocumentResponse>, Status> {
        self.request_ids.lock().unwrap().push(request.into_inner().request_id);
        let answer = self.answers.lock().unwrap().pop_front().unwrap_or("ok");
        match answer {
            "ok" => {
                let mut response =
                    Response::new(PutDocumentResponse { etag: "1".into(), ..Default::default() });
                if let Some(leader) = self.leader.lock().unwrap().as_deref() {
                    response
                        .metadata_mut()
                        .insert(rookery_proto::LEADER_HEADER, leader.parse().unwrap());
                }
                Ok(response)
            }
            "hang" => std::future::pending().await,
            "busy" => Err(status(tonic::Code::Unavailable, "NO_QUORUM", Some(120))),
            "stale" => Err(status(tonic::Code::Unavailable, "AUTHORIZATION_STALE", None)),
            "conflict" => Err(status(tonic::Code::Aborted, "CONCURRENCY", None)),
            "passive" => Err(status(tonic::Code::FailedPrecondition, "NOT_FORMED", None)),
            "denied" => Err(status(tonic::Code::PermissionDenied, "DATABASE_ACCESS_DENIED", None)),
            other => panic!("unknown script step {other}"),
        }
    }
}

/// Serves `PutDocument`, `GetTopology`, `QueryDocuments` and `WatchChanges`. Other calls never get a response.
async fn answer(script: Arc<Script>, request: http::Request<hyper::body::Incoming>) -> Answer {
    if request.uri().path().ends_with("/WatchChanges") {
        return changes::serve(script, request).await;
    }
    if request.uri().path().ends_with("/QueryDocuments") {
        return query::serve(script, request).await;
    }
    if request.uri().path().ends_with("/GetTopology") {
        let topology = tower::service_fn(|_: tonic::Request<GetTopologyRequest>| async {
            Ok::<_, Status>(Response::new(GetTopologyResponse::default()))
        });
        let codec =
            rookery_proto::codec::CountingCodec::<GetTopologyResponse, GetTopologyRequest>::default(
            );
        return Ok(tonic::server::Grpc::new(codec).unary(topology, request).await);
    }
    if !request.uri().path().ends_with("/PutDocument") {
        return std::future::pending().await;
    }
    let put = tower::service_fn(move |request| {
        let script = script.clone();
        async move { script.put_document(request).await }
    });
    let codec =
        rookery_proto::codec::CountingCodec::<PutDocumentResponse, PutDocumentRequest>::default();
    Ok(tonic::server::Grpc::new(codec).unary(put, request).await)
}

type Answer = Result<http::Response<tonic::body::Body>, std::convert::Infallible>;

struct Node {
    address: String,
    script: Arc<Script>,
}

/// Returns a self-signed certificate for `name`.
fn made(name: &str) -> rcgen::CertifiedKey<rcgen::KeyPair> {
    rcgen::generate_simple_self_signed(vec![name.to_owned()]).unwrap()
}

async fn node(certificate: &rcgen::CertifiedKey<rcgen::KeyPair>, answers: &[&'static str]) -> Node {
    let key = rustls_pki_types::PrivateKeyDer::try_from(certificate.signing_key.serialize_der());
    let mut config = tls_server::ServerConfig::builder_with_provider(Arc::new(
        tls_server::crypto::aws_lc_rs::default_provider(),
    ))
    .with_safe_default_protocol_versions()
    .unwrap()
    .with_no_client_auth()
    .with_single_cert(vec![certificate.cert.der().clone()], key.unwrap())
    .unwrap();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let listener =
        tokio::net::TcpListener::bind(SocketAddr::from(([127, 0, 0, 1], 0))).await.unwrap();
    let address = format!("localhost:{}", listener.local_addr().unwrap().port());
    let script = Arc::new(Script {
        answers: Mutex::new(answers.iter().copied().collect()),
        ..Script::default()
    });
    let service = {
        let script = script.clone();
        tower::service_fn(move |request| answer(script.clone(), request))
    };
    tokio::spawn(async move {
        while let Ok((tcp, _)) = listener.accept().await {
            let (acceptor, service) = (acceptor.clone(), service.clone());
            tokio::spawn(async move {
                let stream = acceptor.accept(tcp).await?;
                let service = hyper_util::service::TowerToHyperService::new(service);
                let executor = hyper_util::rt::TokioExecutor::new();
                let io = hyper_util::rt::TokioIo::new(stream);
                let server = hyper_util::server::conn::auto::Builder::new(executor).http2_only();
                server.serve_connection(io, service).await.map_err(std::io::Error::other)
            });
        }
    });
    Node { address, script }
}

fn client(addresses: &[&str], ca_pem: &str, timeout_ms: u64) -> Client {
    let me = made("alice");
    let addresses = addresses.iter().map(|a| (*a).to_owned()).collect();
    let context = Context::from_pem(
        "alice",
        addresses,
        me.cert.pem().as_bytes(),
        me.signing_key.serialize_pem().as_bytes(),
        ca_pem.as_bytes(),
    )
    .unwrap();
    let policy = Policy { attempt_timeout: Duration::from_millis(400), ..Policy::default() };
    Client::with_options(
        &context,
        Options { timeout: Duration::from_millis(timeout_ms), policy, request_id: None },
    )
    .unwrap()
}

async fn put(client: &Client) -> Result<String, Error> {
    client.put("db", "a", "", b"{}".to_vec()).await.map(|answer| answer.etag)
}

/// Runs one put against a scripted node. Checks the result, the number of attempts, and that all of them had the same
/// request ID.
async fn check(answers: &[&'static str], expected: &str, request: usize) {
    let certificate = made("localhost");
    let node = node(&certificate, answers).await;
    let ended = put(&client(&[&node.address], &certificate.cert.pem(), 1500)).await;
    let ended = ended.as_ref().map_or_else(Error::kind, |_| "ok");
    assert_eq!(ended, expected, "{answers:?}");
    let ids = node.script.request_ids.lock().unwrap().clone();
    assert_eq!(ids.len(), request, "{answers:?}");
    assert!(ids.iter().all(|id| *id == ids[0] && Uuid::try_parse(id).is_ok()), "{ids:?}");
}

#[tokio::test]
async fn retries_reuse_the_request_id_and_report_the_outcome_from_the_log() {
    check(&["ok"], "ok", 1).await;
    check(&["stale", "stale", "ok"], "ok", 3).await;
    check(&["busy", "ok"], "ok", 2).await;
    check(&["hang", "ok"], "ok", 2).await;
    check(&["conflict"], "conflict", 1).await;
    check(&["denied"], "denied", 1).await;
    check(&["stale", "hang"], "ok", 3).await;
    // After a timeout, the first attempt may have been applied. The outcome stays unknown unless a retry reaches the
    // Raft log. A retry that is rejected by a permission or limit check does not get that far.
    check(&["hang", "conflict"], "conflict", 2).await;
    check(&["hang", "denied"], "unknown-outcome", 2).await;
    check(&["hang", "hang", "hang", "hang", "hang"], "unknown-outcome", 4).await;
}

#[tokio::test]
async fn retry_delay_from_the_node_is_respected() {
    let certificate = made("localhost");
    let node = node(&certificate, &["busy", "ok"]).await;
    let started = Instant::now();
    put(&client(&[&node.address], &certificate.cert.pem(), 2000)).await.unwrap();
    assert!(started.elapsed() >= Duration::from_millis(120));
}

#[tokio::test]
async fn client_fails_over_to_the_next_node_unless_pinned() {
    let certificate = made("localhost");
    let node = node(&certificate, &[]).await;
    let gone = "localhost:1";
    let client = client(&[gone, &node.address], &certificate.cert.pem(), 3000);
    put(&client).await.unwrap();
    assert_eq!(client.addresses().last().map(String::as_str), Some(gone));
    let pinned = client.pinned(gone).with_policy(Policy::once());
    let error = put(&pinned).await.unwrap_err();
    assert_eq!(error.kind(), "unavailable", "{error}");
}

#[tokio::test]
async fn passive_node_is_tried_once_and_then_skipped() {
    let certificate = made("localhost");
    let (passive, member) = (node(&certificate, &["passive"]).await, node(&certificate, &[]).await);
    let ca = certificate.cert.pem();
    put(&client(&[&passive.address, &member.address], &ca, 3000)).await.unwrap();
    let started = Instant::now();
    let alone = node(&certificate, &["passive"]).await;
    let error = put(&client(&[&alone.address], &ca, 10_000)).await.unwrap_err();
    assert_eq!((error.kind(), error.reason()), ("precondition", "NOT_FORMED"), "{error}");
    assert!(started.elapsed() < Duration::from_secs(5), "{:?}", started.elapsed());
}

#[tokio::test]
async fn wrong_ca_fails_immediately_and_names_the_expected_ca() {
    let (expected, other) = (made("localhost"), made("localhost"));
    let (strange, stranger) = (node(&other, &[]).await, node(&other, &[]).await);
    let ca = expected.cert.pem();
    let started = Instant::now();
    let both = client(&[&strange.address, &stranger.address], &ca, 10_000);
    let error = put(&both).await.unwrap_err();
    assert_eq!(error.kind(), "tls", "{error}");
    assert!(started.elapsed() < Duration::from_secs(5), "{:?}", started.elapsed());
    let thumbprint = hex::encode(&Sha256::digest(expected.cert.der())[..6]);
    let named = format!("is not signed by the CA of context \"alice\" (SHA-256 {thumbprint}…)");
    assert!(error.to_string().contains(&named), "{error}");
    // The client skips a node whose certificate is from an untrusted CA and calls another node.
    let own = node(&expected, &[]).await;
    put(&client(&[&strange.address, &own.address], &ca, 3000)).await.unwrap();
}

#[tokio::test]
async fn servers_are_verified_with_anchor_and_host_name() {
    let (right, other, wrong_name) = (made("localhost"), made("localhost"), made("elsewhere"));
    let node_right = node(&right, &[]).await;
    let node_wrong = node(&wrong_name, &[]).await;
    let check = async |address: &str, ca: &rcgen::CertifiedKey<rcgen::KeyPair>, ok: bool| {
        let client = client(&[address], &ca.cert.pem(), 2000).with_policy(Policy::once());
        match put(&client).await {
            Ok(_) => assert!(ok, "accepted"),
            Err(error) => assert_eq!((ok, error.kind()), (false, "tls"), "{error}"),
        }
    };
    check(&node_right.address, &right, true).await;
    check(&node_right.address, &other, false).await;
    check(&node_wrong.address, &wrong_name, false).await;
}

#[tokio::test]
async fn self_signed_ca_certificate_can_be_its_own_trust_anchor() {
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let cert = params.self_signed(&key).unwrap();
    let ca = rcgen::CertifiedKey { cert, signing_key: key };
    let node = node(&ca, &[]).await;
    put(&client(&[&node.address], &ca.cert.pem(), 2000)).await.unwrap();
}

#[tokio::test]
async fn trust_anchor_is_accepted_regardless_of_its_issuer() {
    let mut params = rcgen::CertificateParams::new(vec![]).unwrap();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let issuer = rcgen::Issuer::new(params, rcgen::KeyPair::generate().unwrap());
    let issued = |host: &str, end: (i32, u8, u8)| {
        let signing_key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::new(vec![host.to_owned()]).unwrap();
        params.not_after = rcgen::date_time_ymd(end.0, end.1, end.2);
        let cert = params.signed_by(&signing_key, &issuer).unwrap();
        rcgen::CertifiedKey { cert, signing_key }
    };
    let (own, twin) = (issued("localhost", (4000, 1, 1)), issued("localhost", (4000, 1, 1)));
    let (expired, elsewhere) =
        (issued("localhost", (2020, 1, 1)), issued("elsewhere", (4000, 1, 1)));
    for (presented, anchor, trusted) in [
        (&own, &own, true),
        (&twin, &own, false),
        (&expired, &expired, false),
        (&elsewhere, &elsewhere, false),
    ] {
        let node = node(presented, &[]).await;
        let client = client(&[&node.address], &anchor.cert.pem(), 2000);
        let response = put(&client.with_policy(Policy::once())).await;
        assert_eq!(response.as_ref().err().map(|error| error.kind()), (!trusted).then_some("tls"));
    }
}

#[tokio::test]
async fn node_error_is_reported_instead_of_a_later_timeout() {
    let certificate = made("localhost");
    let node = node(&certificate, &["busy", "hang", "hang", "hang"]).await;
    let error = put(&client(&[&node.address], &certificate.cert.pem(), 900)).await.unwrap_err();
    assert_eq!((error.kind(), error.reason()), ("unknown-outcome", "NO_QUORUM"), "{error}");
}

#[tokio::test]
async fn reads_time_out_at_the_deadline() {
    let certificate = made("localhost");
    let node = node(&certificate, &[]).await;
    let client = client(&[&node.address], &certificate.cert.pem(), 600);
    let started = Instant::now();
    let error = client.get("db", "a").await.unwrap_err();
    assert_eq!(error.kind(), "timeout");
    assert!(started.elapsed() < Duration::from_secs(2));
}
