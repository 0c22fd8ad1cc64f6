//! Tests listing and closing connections, and page and call metrics, on a single node.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use rookery_pki::tls::{TlsIdentity, testing::identity};
use rookery_proto::{
    monitoring::v1 as monitoring,
    security::v1::{self as security, Clearance},
};
use tokio::time::timeout;
use tonic::{Code, Status};
use tonic_health::pb::HealthCheckRequest;

use super::{Client, Fixture, reason};

async fn list(client: &Client, whose: &str) -> Vec<monitoring::Connection> {
    let request =
        monitoring::ListConnectionsRequest { thumbprint: whose.into(), ..Default::default() };
    client.monitoring().list_connections(request).await.unwrap().into_inner().connections
}

async fn cut(client: &Client, whose: &str, node: &str, id: u64) -> Result<u64, Status> {
    let request = monitoring::CloseConnectionsRequest {
        thumbprint: whose.into(),
        node: node.into(),
        connection_id: id,
        request_id: String::new(),
    };
    let response = client.monitoring().close_connections(request).await?.into_inner();
    Ok(response.nodes.iter().map(|node| node.connections).sum())
}

fn thumbprint(who: &TlsIdentity) -> String {
    who.thumbprint().to_string()
}

async fn who_am_i(client: &Client) -> security::WhoAmIResponse {
    client.security().who_am_i(security::WhoAmIRequest {}).await.unwrap().into_inner()
}

#[tokio::test(flavor = "multi_thread")]
async fn closing_connections_ends_streams_and_keeps_permissions() {
    let fixture = Fixture::start().await;
    let alice = identity("alice");
    fixture.register(&alice, Clearance::User, &[]).await;
    let client = fixture.connect(Some(&alice)).await;
    let mut watch =
        client.health().watch(HealthCheckRequest::default()).await.unwrap().into_inner();
    assert!(watch.message().await.unwrap().is_some());
    let root = fixture.as_root().await;
    let open = list(&root, &thumbprint(&alice)).await;
    assert_eq!((open.len(), open[0].calls, open[0].name.as_str()), (1, 1, "somebody"));
    assert_eq!((open[0].node.as_str(), open[0].surface.as_str()), ("n1", "client"));
    assert_eq!(cut(&root, &thumbprint(&alice), "", 0).await.unwrap(), 1);
    let end = timeout(Duration::from_secs(1), watch.message()).await.expect("the stream ends");
    let end = end.unwrap_err();
    assert_eq!((end.code(), reason(&end).as_str()), (Code::Unavailable, "CONNECTION_CUT"));
    // The connection stays open for two more seconds. It is listed as closing and still serves calls.
    assert_eq!(list(&root, &thumbprint(&alice)).await[0].closing, "closed by an administrator");
    assert!(who_am_i(&client).await.registered);
    assert_eq!(
        cut(&root, &thumbprint(&alice), "n1", open[0].id).await.unwrap(),
        0,
        "the connection is closed"
    );
    assert!(who_am_i(&fixture.connect(Some(&alice)).await).await.registered);
}

#[tokio::test(flavor = "multi_thread")]
async fn closing_connections_requires_permission_to_disable_the_certificate() {
    let fixture = Fixture::start().await;
    let (operator, other, user, admin) =
        (identity("operator"), identity("other"), identity("user"), identity("admin"));
    fixture.register(&operator, Clearance::Operator, &[]).await;
    fixture.register(&other, Clearance::Operator, &[]).await;
    fixture.register(&user, Clearance::User, &[]).await;
    fixture.register(&admin, Clearance::ClusterAdmin, &[]).await;
    let stranger = identity("stranger");
    let mut connected = Vec::new();
    for who in [&operator, &other, &user, &admin, &stranger] {
        let client = fixture.connect(Some(who)).await;
        who_am_i(&client).await;
        connected.push(client);
    }
    let [as_operator, _, as_user, as_admin, _] = connected.as_slice() else { panic!("five") };
    let all = list(as_operator, "").await;
    for who in [&operator, &other, &user, &admin, &stranger] {
        assert!(all.iter().any(|it| it.thumbprint == thumbprint(who)), "an operator sees them all");
    }
    let check = async |client: &Client, whom: &TlsIdentity, expected: Result<u64, &str>| {
        let response =
            cut(client, &thumbprint(whom), "", 0).await.map_err(|status| reason(&status));
        assert_eq!(response.as_ref().map_err(String::as_str).copied(), expected);
    };
    check(as_user, &user, Err("CLEARANCE_TOO_LOW")).await;
    check(as_user, &admin, Err("CLEARANCE_TOO_LOW")).await;
    check(as_operator, &admin, Err("MANAGE_FORBIDDEN")).await;
    check(as_operator, &operator, Err("OWN_CERTIFICATE")).await;
    check(as_operator, &fixture.server, Err("MANAGE_FORBIDDEN")).await;
    check(as_admin, &fixture.server, Err("MANAGE_FORBIDDEN")).await;
    assert_eq!(fixture.audited_denials(6).await, 6, "each denial is recorded");
    check(as_operator, &other, Ok(1)).await;
    check(as_operator, &user, Ok(1)).await;
    check(as_operator, &stranger, Ok(1)).await;
    check(as_admin, &operator, Ok(1)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn closing_connections_validates_the_target() {
    let fixture = Fixture::start().await;
    let root = fixture.as_root().await;
    let alice = thumbprint(&identity("alice"));
    for (whose, node, id, expected) in [
        ("", "", 0, Code::InvalidArgument),
        ("no thumbprint", "", 0, Code::InvalidArgument),
        (alice.as_str(), "", 7, Code::InvalidArgument),
        (alice.as_str(), "n9", 0, Code::NotFound),
    ] {
        let response = cut(&root, whose, node, id).await.unwrap_err();
        assert_eq!(response.code(), expected, "{whose:?} {node:?} {id}: {response:?}");
    }
    assert_eq!(cut(&root, &alice, "n1", u64::MAX).await.unwrap(), 0);
}

/// Requests a Studio page.
async fn get(client: &Client, path: &str) -> (u16, String) {
    let request = http::Request::builder()
        .uri(format!("https://{}{path}", client.address))
        .body(tonic::body::Body::new(Full::new(Bytes::new())))
        .unwrap();
    answered(client, request).await
}

async fn post(client: &Client, path: &str, form: &str) -> (u16, String) {
    let request = http::Request::builder()
        .method("POST")
        .uri(format!("https://{}{path}", client.address))
        .header("content-type", "application/x-www-form-urlencoded")
        .header("sec-fetch-site", "same-origin")
        .body(tonic::body::Body::new(Full::new(Bytes::copy_from_slice(form.as_bytes()))))
        .unwrap();
    answered(client, request).await
}

async fn answered(client: &Client, request: http::Request<tonic::body::Body>) -> (u16, String) {
    let response = client.sender.clone().send_request(request).await.unwrap();
    let status = response.status().as_u16();
    let body = response.into_body().collect().await.unwrap().to_bytes();
    (status, String::from_utf8(body.to_vec()).unwrap())
}

fn counted(fixture: &Fixture) -> String {
    rookery_services::metrics::page(&fixture.services).prometheus()
}

const REFERENCE_HEAD: &str = "# Metrics

<!-- Generated from node/services/src/metrics.rs. To update: UPDATE_EXPECT=1 ./dev test reference_of_metrics -->

Each node serves these metrics at `/metrics`; see [Monitoring](../monitoring.md). A metric with labels is absent while it has no series.

- `group` is `cluster`, or `database` followed by an ID. `database`, `task` and `peer` are IDs.
- Only the leader of a database reports the metrics under [Databases](#databases). Every node reports all tasks.
";

#[tokio::test(flavor = "multi_thread")]
async fn reference_of_metrics_is_current() {
    let fixture = Fixture::start().await;
    let page = rookery_services::metrics::page(&fixture.services);
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/metrics.md");
    expect_test::expect_file![file].assert_eq(&format!("{REFERENCE_HEAD}{}", page.reference()));
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_and_their_calls_are_counted_separately() {
    let fixture = Fixture::start().await;
    let root = fixture.as_root().await;
    let (status, page) = get(&root, "/studio").await;
    assert_eq!(status, 200, "{page}");
    assert!(page.contains("Calls per second") && page.contains("Healthy."), "{page}");
    let (status, _) = get(&root, "/studio/no-such-page").await;
    assert_eq!(status, 404);
    let text = counted(&fixture);
    for line in [
        r#"rookery_requests_total{rpc="studio",code="OK"} 1"#,
        r#"rookery_requests_total{rpc="studio",code="NOT_FOUND"} 1"#,
        r#"rookery_requests_total{rpc="rookery.monitoring.v1.MonitoringService/GetMetrics",code="OK"} 1"#,
        r#"rookery_requests_total{rpc="rookery.cluster.v1.ClusterService/GetStatus",code="OK"} 1"#,
    ] {
        assert!(text.contains(line), "{line}\n{text}");
    }
    assert!(!text.contains(r#"rpc="other""#), "{text}");
    // The connection counts only the client's requests, not the RPCs that a page calls in-process.
    let open = list(&root, &thumbprint(&fixture.root)).await;
    assert_eq!(open.iter().map(|it| it.calls).max(), Some(3), "two pages and this list: {open:?}");
    let text = counted(&fixture);
    let sum = |start: &str| -> u64 {
        let series = text.lines().filter(|it| it.starts_with(start));
        series.map(|it| it.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
    };
    let calls = sum(r#"rookery_requests_total{rpc="rookery."#);
    assert_eq!(sum("rookery_request_seconds_count{"), calls, "pages have no latency:\n{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn overview_accepts_any_range_but_only_existing_databases() {
    let fixture = Fixture::start().await;
    let root = fixture.as_root().await;
    for (query, expected, part) in [
        ("minutes=60", 200, "selected>Last 60 minutes"),
        ("minutes=-1&of=", 200, "selected>Last 15 minutes"),
        ("of=missing", 404, "was not found"),
    ] {
        let (status, page) = get(&root, &format!("/studio?{query}")).await;
        assert!(status == expected && page.contains(part), "{query}: {status} {page}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn certificate_page_lists_connections_and_restricts_closing_them() {
    let fixture = Fixture::start().await;
    let (operator, user) = (identity("operator"), identity("user"));
    fixture.register(&operator, Clearance::Operator, &[]).await;
    fixture.register(&user, Clearance::User, &[]).await;
    let connected = fixture.connect(Some(&user)).await;
    who_am_i(&connected).await;
    let as_operator = fixture.connect(Some(&operator)).await;
    let page_of = async |whom: &TlsIdentity| {
        let (status, page) =
            get(&as_operator, &format!("/studio/certificate?t={}", thumbprint(whom))).await;
        assert_eq!(status, 200, "{page}");
        page.split_once("id=\"connections\">").expect("the section").1.to_owned()
    };
    let page = page_of(&user).await;
    assert!(
        page.contains("1 open") && page.contains(">Close all<") && page.contains(">Close<"),
        "{page}"
    );
    assert!(!page.split_once("PEM").unwrap().0.contains("disabled title"), "{page}");
    let page = page_of(&fixture.root).await;
    assert!(page.contains("disabled title=\"Needs Cluster Admin clearance"), "{page}");
    let page = page_of(&operator).await;
    assert!(page.contains("connections of your own certificate."), "{page}");
    // The same rules apply to a forged form.
    let form = format!("t={}", thumbprint(&fixture.root));
    let (status, page) = post(&as_operator, "/studio/certificate/cut", &form).await;
    assert_eq!(status, 403, "{page}");
    let form = format!("t={}", thumbprint(&user));
    let (status, page) = post(&as_operator, "/studio/certificate/cut", &form).await;
    assert_eq!(status, 200, "{page}");
    assert!(page.contains("1 connection closed") && page.contains("may connect again"), "{page}");
    assert!(page.contains(">closing<"), "{page}");
    let form = format!("t={}&node=n1&id=-1", thumbprint(&user));
    let (status, _) = post(&as_operator, "/studio/certificate/cut", &form).await;
    assert_eq!(status, 422, "no number");
}
