//! Tests of the rules, and of the connector and the client with real sockets and hostile servers.
#![allow(clippy::unwrap_used)]

use std::{
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::FutureExt as _;
use http::{Request, Response};
use rookery_base::destination::Endpoint;
use rookery_proto::{
    security::v1::OutboundRule,
    task::v1::{S3Target, TlsSettings, tls_settings::Trust},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
};

use crate::{
    Bounds, Client, Connector, Denial, Error, Policy, limits, remote_build,
    s3::{Bucket, Download},
};

const BOUNDS: Bounds = Bounds { timeout: Duration::from_secs(60), bytes_max: 1 << 16 };
const LOOPBACK: &str = "127.0.0.0/8:* internal plaintext";

/// Parses rules such as `example.com:443 internal plaintext`.
fn policy(rules: &[&str], listeners: &[&str]) -> Policy {
    let rule = |text: &&str| OutboundRule {
        destination: text.split(' ').next().unwrap().to_owned(),
        internal: text.contains(" internal"),
        plaintext: text.contains(" plaintext"),
    };
    let listeners = listeners.iter().map(|text| endpoint(text)).collect();
    Policy::new(rules.iter().map(rule).collect(), listeners)
}

fn endpoint(text: &str) -> Endpoint {
    text.parse().unwrap()
}

fn connector(rules: &[&str], listeners: &[&str]) -> Connector {
    let policy = policy(rules, listeners);
    Connector::new(move || Some(policy.clone()))
}

/// Makes the n-th DNS query return the n-th answer. Returns the number of queries so far.
fn answer_with(connector: &mut Connector, answers: &[&[&str]]) -> Arc<AtomicUsize> {
    let parse = |answer: &&[&str]| -> Vec<IpAddr> {
        answer.iter().map(|address| address.parse().unwrap()).collect()
    };
    let answers: Vec<Vec<IpAddr>> = answers.iter().map(parse).collect();
    let queries = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&queries);
    connector.resolver = Arc::new(move |_: String| {
        std::future::ready(answers[counter.fetch_add(1, SeqCst)].clone()).boxed()
    });
    queries
}

fn plaintext() -> TlsSettings {
    TlsSettings { trust: Some(Trust::Plaintext(true)) }
}

fn needs(internal: bool, plaintext: bool) -> Option<Denial> {
    Some(Denial::NeedsRule { internal, plaintext })
}

fn denial<T>(result: Result<T, Error>) -> Option<Denial> {
    if let Err(Error::NotAllowed(_, denial)) = result { Some(denial) } else { None }
}

fn response(status: &str, body: &str) -> String {
    format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{body}", body.len())
}

/// A server that answers requests with fixed bytes.
struct Server {
    port: u16,
    connections: Arc<AtomicUsize>,
}

impl Server {
    /// Sends `head` after each request, and then `filler` without end. Never closes a connection.
    async fn start(head: &str, filler: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let connections = Arc::new(AtomicUsize::new(0));
        let (counter, head, filler) =
            (Arc::clone(&connections), head.to_owned(), filler.to_owned());
        tokio::spawn(async move {
            let mut open = Vec::new();
            while let Ok((mut stream, _)) = listener.accept().await {
                counter.fetch_add(1, SeqCst);
                let _first_byte = stream.read_u8().await;
                let mut written = stream.write_all(head.as_bytes()).await;
                while written.is_ok() && !filler.is_empty() {
                    written = stream.write_all(filler.as_bytes()).await;
                }
                open.push(stream);
            }
        });
        Self { port, connections }
    }

    fn url(&self, host: &str) -> String {
        format!("http://{host}:{}/", self.port)
    }
}

async fn get(connector: &Connector, url: &str, bounds: Bounds) -> Result<Response<Bytes>, Error> {
    let client = Client::new(connector.clone(), &plaintext())?;
    client.fetch(Request::get(url).body(Bytes::new()).unwrap(), bounds).await
}

#[test]
fn host_port_and_options_must_match_one_rule() {
    let rules = [
        "s3.example.com:443",
        "*.example.org:*",
        "10.1.0.0/16:9000 internal",
        "10.1.0.0/16:9000 plaintext",
        "192.168.0.1:80 internal plaintext",
        "[2001:db8::]/32:443",
        "127.0.0.0/8:443",
    ];
    for (destination, plaintext, expected) in [
        ("S3.example.com:443", false, None),
        ("s3.example.com:444", false, needs(false, false)),
        ("s3.example.com:443", true, needs(false, true)),
        ("a.s3.example.com:443", false, needs(false, false)),
        ("a.b.example.org:1", false, None),
        ("example.org:1", false, needs(false, false)),
        ("evilexample.org:1", false, needs(false, false)),
        ("10.1.255.1:9000", false, None),
        ("[::ffff:10.1.0.1]:9000", false, None),
        ("10.2.0.1:9000", false, needs(true, false)),
        ("10.1.0.1:9000", true, needs(true, true)),
        ("192.168.0.1:80", true, None),
        ("[2001:db8::1]:443", false, None),
        ("32.1.13.184:443", false, needs(false, false)),
        ("127.0.0.1:443", false, needs(true, false)),
    ] {
        let destination = endpoint(destination);
        let denial = policy(&rules, &[]).check(&destination, plaintext).err();
        assert_eq!(denial, expected, "{destination}");
        assert!(policy(&[], &[]).check(&destination, plaintext).is_err(), "{destination}");
    }
}

#[test]
fn internal_addresses_need_an_option_and_metadata_services_are_always_refused() {
    let public = "8.8.8.8 172.32.0.1 2606:4700::1 64:ff9b::808:808";
    let internal = "127.0.0.2 10.0.0.5 172.31.0.1 192.168.1.1 100.64.0.1 ::1 fd12::1 ::ffff:10.0.0.5 \
                    64:ff9b::a00:5 2002:7f00:1::";
    let forbidden = "169.254.169.254 ::ffff:169.254.169.254 64:ff9b::a9fe:a9fe fe80::1 0.0.0.0 :: 224.0.0.1 \
                     255.255.255.255 ff02::1 fd00:ec2::254 100.100.100.200 168.63.129.16";
    let always = Some(Denial::Forbidden);
    for (addresses, without_option, with_option) in
        [(public, None, None), (internal, needs(true, false), None), (forbidden, always, always)]
    {
        for address in addresses.split(' ') {
            let check = |policy: Policy| {
                policy.check_address(&endpoint("a.test:1"), address.parse().unwrap(), false).err()
            };
            assert_eq!(check(policy(&["a.test:1"], &[])), without_option, "{address}");
            assert_eq!(check(policy(&["a.test:1 internal"], &[])), with_option, "{address}");
            assert_eq!(check(Policy::without_rules(Vec::new())), with_option, "{address}");
        }
    }
    assert_eq!(Policy::without_rules(Vec::new()).check(&endpoint("a.test:1"), true).err(), always);
}

#[tokio::test]
async fn name_without_a_rule_is_refused_before_any_dns_query() {
    let mut connector = connector(&[LOOPBACK, "other.test:* internal plaintext"], &[]);
    let queries = answer_with(&mut connector, &[&["127.0.0.1"]]);
    assert_eq!(denial(get(&connector, "http://a.test/", BOUNDS).await), needs(false, true));
    assert_eq!(queries.load(SeqCst), 0);
}

#[tokio::test]
async fn changing_dns_answers_cannot_lead_to_an_unchecked_address() {
    let server = Server::start(&response("200 OK", "hello"), "").await;
    let url = server.url("a.test");
    let mut internal = connector(&["a.test:* internal plaintext"], &[]);
    let queries = answer_with(&mut internal, &[&["127.0.0.1"], &["127.0.0.1", "169.254.169.254"]]);
    assert_eq!(get(&internal, &url, BOUNDS).await.unwrap().into_body(), "hello");
    assert_eq!(queries.load(SeqCst), 1);
    assert_eq!(denial(get(&internal, &url, BOUNDS).await), Some(Denial::Forbidden));

    let mut public = connector(&["a.test:* plaintext"], &[]);
    answer_with(&mut public, &[&["8.8.8.8", "127.0.0.1"]]);
    assert_eq!(denial(get(&public, &url, BOUNDS).await), needs(true, true));
    assert_eq!(server.connections.load(SeqCst), 1);
}

#[tokio::test]
async fn listeners_of_the_cluster_are_refused_under_every_address() {
    let rules = [LOOPBACK, "localhost:* internal plaintext", "192.0.2.0/24:* plaintext"];
    let connector = connector(&rules, &["127.0.0.1:7444", "192.0.2.7:7445"]);
    for host in ["127.0.0.1:7444", "127.0.0.9:7444", "localhost:7444", "192.0.2.7:7445"] {
        let result = get(&connector, &format!("http://{host}/"), BOUNDS).await;
        assert_eq!(denial(result), Some(Denial::Forbidden), "{host}");
    }
}

#[tokio::test]
async fn policy_is_read_for_every_request() {
    let server = Server::start(&response("200 OK", ""), "").await;
    let is_allowed = Arc::new(AtomicBool::new(true));
    let switch = Arc::clone(&is_allowed);
    let connector =
        Connector::new(move || is_allowed.load(SeqCst).then(|| policy(&[LOOPBACK], &[])));
    get(&connector, &server.url("127.0.0.1"), BOUNDS).await.unwrap();
    switch.store(false, SeqCst);
    let result = get(&connector, &server.url("127.0.0.1"), BOUNDS).await;
    assert_eq!(denial(result), Some(Denial::Withdrawn));
}

#[tokio::test]
async fn redirects_are_not_followed() {
    let target = Server::start(&response("200 OK", "secret"), "").await;
    let redirect = response(&format!("302 Found\r\nlocation: {}", target.url("127.0.0.1")), "");
    let server = Server::start(&redirect, "").await;
    let result = get(&connector(&[LOOPBACK], &[]), &server.url("127.0.0.1"), BOUNDS).await;
    assert_eq!(result.unwrap().status(), 302);
    assert_eq!(target.connections.load(SeqCst), 0);
}

#[tokio::test]
async fn client_with_tls_settings_never_sends_plaintext() {
    let server = Server::start(&response("200 OK", ""), "").await;
    let settings = TlsSettings { trust: Some(Trust::PublicRoots(true)) };
    let client = Client::new(connector(&[LOOPBACK], &[]), &settings).unwrap();
    let request = Request::get(server.url("127.0.0.1")).body(Bytes::new()).unwrap();
    assert!(matches!(client.fetch(request, BOUNDS).await, Err(Error::Invalid(_))));
    assert_eq!(server.connections.load(SeqCst), 0);
    for trust in [None, Some(Trust::Plaintext(false)), Some(Trust::Ca(b"text".to_vec()))] {
        assert!(Client::new(connector(&[], &[]), &TlsSettings { trust }).is_err());
    }
}

#[tokio::test]
async fn closed_ports_other_protocols_and_endless_responses_give_the_same_error() {
    let connector = connector(&[LOOPBACK], &[]);
    let closed = get(&connector, "http://127.0.0.1:1/", BOUNDS).await;
    assert_eq!(closed.err(), Some(Error::Unreachable));
    let short = Bounds { timeout: Duration::from_millis(200), ..BOUNDS };
    // Without a size limit, the endless responses would outlast the test runner's patience.
    let long = Bounds { timeout: Duration::from_secs(3600), ..BOUNDS };
    let filler = "x".repeat(4096);
    for (head, filler, bounds) in [
        ("SSH-2.0-OpenSSH\r\n", "", long),
        ("", "", short),
        ("HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nhalf", "", short),
        ("HTTP/1.1 200 OK\r\nname: ", filler.as_str(), long),
        ("HTTP/1.1 200 OK\r\n\r\n", filler.as_str(), long),
    ] {
        let server = Server::start(head, filler).await;
        let result = get(&connector, &server.url("127.0.0.1"), bounds).await;
        assert_eq!(result.err(), Some(Error::Unreachable), "{head}");
    }
}

#[tokio::test]
async fn remote_build_reports_ravendb_and_nothing_of_other_services() {
    for (body, expected) in [
        (
            r#"{"BuildVersion":62,"ProductVersion":"6.2","CommitHash":"a377982","FullVersion":"6.2.1"}"#,
            Ok(("6.2.1".to_owned(), 62)),
        ),
        (r#"{"BuildVersion":62,"FullVersion":"password: x"}"#, Err(Error::Unreachable)),
        ("an internal page", Err(Error::Unreachable)),
    ] {
        let server = Server::start(&response("200 OK", body), "").await;
        let destination = endpoint(&format!("127.0.0.1:{}", server.port));
        let build = remote_build(connector(&[LOOPBACK], &[]), &destination, true).await;
        assert_eq!(build.map(|it| (it.version, it.build)), expected);
    }
}

fn bucket(server: &Server) -> Bucket {
    let target = S3Target {
        address: format!("127.0.0.1:{}", server.port),
        bucket: "backups".to_owned(),
        access_key_id: "key".to_owned(),
        tls: Some(plaintext()),
        ..S3Target::default()
    };
    Bucket::open(connector(&[LOOPBACK], &[]), &target, "secret").unwrap()
}

#[tokio::test]
async fn hostile_s3_server_cannot_cause_a_panic_or_endless_work() {
    let page = |token: &str| {
        let token = format!("<NextContinuationToken>{token}</NextContinuationToken>");
        response("200 OK", &format!("<ListBucketResult>{token}</ListBucketResult>"))
    };
    let huge = "x".repeat(70_000);
    for head in [
        page(&huge),
        response("200 OK", "<html><body>an internal page</body></html>"),
        response("403 Forbidden", "an internal page"),
    ] {
        let server = Server::start(&head, "").await;
        assert_eq!(bucket(&server).list("").await, Err(Error::Unreachable));
    }

    let server = Server::start(&page("again"), "").await;
    assert!(matches!(bucket(&server).list("").await, Err(Error::Invalid(_))));
    assert_eq!(server.connections.load(SeqCst), limits::PAGES_MAX);

    let root = "InitiateMultipartUploadResult";
    let started = response("200 OK", &format!("<{root}><UploadId>{huge}</UploadId></{root}>"));
    let server = Server::start(&started, "").await;
    let mut upload = bucket(&server).upload("a").unwrap();
    let part = vec![0; limits::SMALL_PART_BYTES];
    assert_eq!(upload.write(&part).await, Err(Error::Unreachable));
    assert!(matches!(upload.finish().await, Err(Error::Invalid(_))));

    let endless = "HTTP/1.1 200 OK\r\ncontent-length: 5\r\ntransfer-encoding: chunked\r\n\r\n";
    let server = Server::start(endless, "9\r\n123456789\r\n").await;
    let read = match bucket(&server).get("a").await {
        Ok(mut download) => read_to_end(&mut download).await,
        Err(error) => Err(error),
    };
    assert_eq!(read, Err(Error::Unreachable));
}

async fn read_to_end(download: &mut Download) -> Result<(), Error> {
    while download.read().await?.is_some() {}
    Ok(())
}

#[tokio::test]
async fn names_cannot_lead_out_of_the_prefix() {
    let server = Server::start(&response("200 OK", ""), "").await;
    for name in ["", "/a", "../a", "a/../../b", "a//b", "a?acl", "a%2fb", "a b"] {
        assert!(matches!(bucket(&server).delete(name).await, Err(Error::Invalid(_))), "{name}");
    }
    assert_eq!(server.connections.load(SeqCst), 0);
}
