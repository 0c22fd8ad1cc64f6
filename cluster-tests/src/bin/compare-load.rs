//! The load generator of `./dev compare etcd` and `http`. It gives Rookery and etcd the same clients, connections,
//! keys and values, and prints its figures as JSON.
#![allow(clippy::print_stdout)] // Prints its results.

use std::{
    net::SocketAddr,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use clap::{Parser, ValueEnum};
use cluster_tests::{
    connection::{Tls, connect},
    identity::Identity,
};
use futures::future::try_join_all;
use http::uri::PathAndQuery;
use http_body_util::BodyExt as _;
use hyper_util::rt::TokioIo;
use rookery_proto::{
    codec::{CountingCodec, Received},
    document::v1::{
        GetDocumentRequest, GetDocumentResponse, PutDocumentRequest, PutDocumentResponse,
    },
};
use rustls_pki_types::{CertificateDer, pem::PemObject as _};
use tonic::{
    client::Grpc,
    transport::{Channel, Endpoint},
};
use tower::{Service as _, ServiceExt as _};

const CONNECTIONS: usize = 6;
const KEYS: u64 = 1_000;
const VALUE_BYTES: usize = 256;
const DATABASE: &str = "bench";
const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(5);

/// Send puts and gets in a closed loop
#[derive(Debug, Parser)]
struct Arguments {
    /// The system that the nodes run
    system: System,
    /// Address and certificate file of a node, as ADDRESS=FILE
    #[arg(long, required = true)]
    node: Vec<String>,
    /// Certificate file of the client
    #[arg(long)]
    certificate: PathBuf,
    /// Key file of the client
    #[arg(long)]
    key: PathBuf,
    /// The calls to send
    #[arg(long)]
    workload: Workload,
    /// Number of concurrent calls
    #[arg(long)]
    clients: usize,
    /// Duration of the measurement
    #[arg(long)]
    seconds: f64,
    /// Write all keys first
    #[arg(long)]
    preload: bool,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum System {
    Rookery,
    /// Rookery, with gets through the HTTP API
    RookeryHttp,
    Etcd,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Workload {
    Put,
    Get,
    /// Gets with 5 % puts
    Mixed,
}

#[tokio::main]
async fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let identity = Identity::read("client", &arguments.certificate, &arguments.key)?;
    let mut value = br#"{"n":1,"pad":""#.to_vec();
    value.extend((value.len()..VALUE_BYTES - 2).map(|place| b'a' + (place % 23) as u8));
    value.extend(br#""}"#);
    let mut connections = Vec::new();
    for node in arguments.node.iter().cycle().take(CONNECTIONS) {
        let channel = open(node, &identity).await?;
        let grpc = Grpc::new(channel.clone());
        connections.push(Connection {
            system: arguments.system,
            channel,
            grpc,
            value: value.clone(),
        });
    }
    if arguments.preload {
        let writers = (0..64).zip(connections.iter().cycle()).map(|(first, connection)| {
            let mut connection = connection.clone();
            async move {
                for key in (first..KEYS).step_by(64) {
                    connection.put(key).await?;
                }
                anyhow::Ok(())
            }
        });
        try_join_all(writers).await?;
    }

    let start = Instant::now();
    let end = start + Duration::from_secs_f64(arguments.seconds);
    // Few clients use all nodes in turn, so that the result does not depend on which node leads.
    let stride = usize::from(arguments.clients < CONNECTIONS);
    let clients = (0..arguments.clients).map(|number| {
        tokio::spawn(client(number, connections.clone(), stride, arguments.workload, end))
    });
    let results = try_join_all(clients).await?;
    let seconds = start.elapsed().as_secs_f64();
    let (latencies, errors): (Vec<_>, Vec<_>) = results.into_iter().unzip();
    let (mut latencies, errors) = (latencies.concat(), errors.concat());
    ensure!(!latencies.is_empty(), "no call succeeded: {:?}", errors.first());
    latencies.sort_unstable();
    let calls = latencies.len();
    let percentile_ms = |percent: usize| latencies[calls * percent / 100].as_secs_f64() * 1e3;
    let figures = serde_json::json!({
        "calls": calls,
        "per_second": calls as f64 / seconds,
        "p50_ms": percentile_ms(50),
        "p99_ms": percentile_ms(99),
        "errors": errors.len(),
        "error": errors.first(),
    });
    println!("{figures}");
    Ok(())
}

/// Sends one call after the other until `end`. Returns the latencies of the successful calls, and the errors.
async fn client(
    number: usize,
    mut connections: Vec<Connection>,
    stride: usize,
    workload: Workload,
    end: Instant,
) -> (Vec<Duration>, Vec<String>) {
    let (mut latencies, mut errors) = (Vec::new(), Vec::new());
    let (mut turn, mut random) = (number, number as u64);
    loop {
        let start = Instant::now();
        if start >= end {
            return (latencies, errors);
        }
        turn = (turn + stride) % CONNECTIONS;
        // A linear congruential generator, so that both systems get the same sequence.
        random =
            random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let is_put = match workload {
            Workload::Put => true,
            Workload::Get => false,
            Workload::Mixed => (random >> 20).is_multiple_of(20),
        };
        let (connection, key) = (&mut connections[turn], (random >> 33) % KEYS);
        let result = if is_put { connection.put(key).await } else { connection.get(key).await };
        match result {
            Ok(()) => latencies.push(start.elapsed()),
            Err(error) => {
                errors.push(format!("{error:#}"));
                tokio::time::sleep(PAUSE_AFTER_ERROR).await;
            }
        }
    }
}

/// Connects to a node. Unlike the channels of the tests, this one has no timer for each call.
async fn open(node: &str, identity: &Identity) -> Result<Channel> {
    let (address, certificate) = node.split_once('=').context("--node needs ADDRESS=FILE")?;
    let address: SocketAddr = address.parse()?;
    let certificate = CertificateDer::from_pem_file(certificate)?;
    let tls = Tls { versions: rustls::ALL_VERSIONS.to_vec(), ..Tls::default() };
    let config = Arc::new(tls.config(&certificate, Some(identity))?);
    let connector = tower::service_fn(move |_: http::Uri| {
        let config = Arc::clone(&config);
        async move { connect(address, config).await.map(TokioIo::new) }
    });
    // etcd reads the client certificate only for requests with the scheme `https`.
    let origin: http::Uri = format!("https://{address}").parse()?;
    let endpoint = Endpoint::from_shared(format!("http://{address}"))?.origin(origin);
    Ok(endpoint.connect_with_connector(connector).await?)
}

#[derive(Clone)]
struct Connection {
    system: System,
    channel: Channel,
    grpc: Grpc<Channel>,
    value: Vec<u8>,
}

impl Connection {
    async fn put(&mut self, key: u64) -> Result<()> {
        let (id, value) = (format!("bench/{key:08}"), self.value.clone());
        match self.system {
            System::Rookery | System::RookeryHttp => {
                let request = PutDocumentRequest {
                    database: DATABASE.to_owned(),
                    id,
                    collection: Some("Bench".to_owned()),
                    json: value,
                    ..Default::default()
                };
                let path = "/rookery.document.v1.DocumentService/PutDocument";
                let _: PutDocumentResponse = self.call(path, request).await?;
            }
            System::Etcd => {
                let request = etcd::Request { key: id, value };
                let _: etcd::Response = self.call("/etcdserverpb.KV/Put", request).await?;
            }
        }
        Ok(())
    }

    async fn get(&mut self, key: u64) -> Result<()> {
        let id = format!("bench/{key:08}");
        match self.system {
            System::Rookery => {
                let request =
                    GetDocumentRequest { database: DATABASE.to_owned(), id, stale_ok: false };
                let path = "/rookery.document.v1.DocumentService/GetDocument";
                let _: GetDocumentResponse = self.call(path, request).await?;
            }
            System::RookeryHttp => {
                let request =
                    http::Request::get(format!("/v1/databases/{DATABASE}/documents/{id}"));
                let request = request.body(tonic::body::Body::empty())?;
                let (head, body) = self.channel.ready().await?.call(request).await?.into_parts();
                let document = body.collect().await?.to_bytes();
                ensure!(head.status.is_success() && document.len() == VALUE_BYTES, "{document:?}");
            }
            System::Etcd => {
                let request = etcd::Request { key: id, value: Vec::new() };
                let found: etcd::Response = self.call("/etcdserverpb.KV/Range", request).await?;
                ensure!(found.records.len() == 1, "the key {key} does not exist");
            }
        }
        Ok(())
    }

    async fn call<Q, R>(&mut self, path: &'static str, request: Q) -> Result<R>
    where
        Q: prost::Message + 'static,
        R: Received + 'static,
    {
        self.grpc.ready().await?;
        let (request, path) = (tonic::Request::new(request), PathAndQuery::from_static(path));
        Ok(self.grpc.unary(request, path, CountingCodec::<Q, R>::default()).await?.into_inner())
    }
}

/// The fields of etcd's messages (`etcdserverpb`) that the workloads use.
mod etcd {
    use rookery_proto::codec::{Received, Shape};

    /// A `PutRequest`, or a `RangeRequest` for one key if the value is empty.
    #[derive(Clone, PartialEq, prost::Message)]
    pub(super) struct Request {
        #[prost(string, tag = "1")]
        pub key: String,
        #[prost(bytes = "vec", tag = "2")]
        pub value: Vec<u8>,
    }

    /// A `RangeResponse`, or a `PutResponse`, which has no records.
    #[derive(Clone, PartialEq, prost::Message)]
    pub(super) struct Response {
        #[prost(message, repeated, tag = "2")]
        pub records: Vec<KeyValue>,
    }

    #[derive(Clone, PartialEq, prost::Message)]
    pub(super) struct KeyValue {
        #[prost(bytes = "vec", tag = "1")]
        pub key: Vec<u8>,
        #[prost(bytes = "vec", tag = "5")]
        pub value: Vec<u8>,
    }

    impl Received for Response {
        const SHAPE: Option<&'static Shape> = None;
    }
}
