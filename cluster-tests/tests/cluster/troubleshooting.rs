//! Logs, traffic and debug packages: what they show, what they must never show, and how they survive failures.

mod secrets;

use std::{sync::Arc, time::Duration};

use anyhow::{Context as _, Result, ensure};
use cluster_tests::{
    caller::{Caller, reason},
    cluster::Cluster,
    connection::{self, Tls},
    identity::{Identity, package_entry},
    scenario::Runner,
    scenarios,
    wait::eventually,
};
use hyper_util::rt::TokioIo;
use rookery_proto::{
    audit::v1::{Filter, ListRecordsRequest},
    monitoring::v1::{
        ListLogLevelsRequest, LogEvent, NodeLogLevels, NodeProgress, SetLogLevelRequest,
        TailLogsRequest, TailLogsResponse, WatchTrafficRequest,
        log_service_client::LogServiceClient, traffic_service_client::TrafficServiceClient,
    },
    security::v1::{Access, Clearance},
};
use serde_json::Value;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};
use tonic::{
    Code, Status, Streaming,
    transport::{Channel, Endpoint},
};

const SOON: Duration = Duration::from_secs(40);

#[tokio::test]
async fn operators_see_logs_traffic_and_packages_of_all_nodes_without_secrets() -> Result<()> {
    let mut cluster = Cluster::start_with(3, &[("log.slow_query_ms", "1")]).await?;
    cluster.admin(0)?.create_database("sales", 3).await?;
    let operator = cluster.register("operator", Clearance::Operator, &[]).await?;
    let alice = cluster.register("alice", Clearance::User, &[("sales", Access::ReadWrite)]).await?;
    let runner = Runner::in_order();
    scenarios!(runner, concurrently [
        secrets::planted_markers_appear_nowhere(&cluster, &operator, &alice),
        slow_readers_are_disconnected(&cluster),
        libraries_and_trace_cannot_be_enabled(&cluster, &operator),
        processes_are_listed(&cluster)
    ]);
    scenarios!(
        runner,
        [
            level_applies_to_one_node_and_ends_by_itself(&cluster),
            actions_are_audited(&cluster),
            stream_ends_with_the_clearance(&cluster, &operator),
            failed_node_is_named_and_the_stream_continues(&mut cluster),
        ]
    );
    runner.finish()?;
    cluster.finish().await
}

fn logs(caller: &Caller) -> LogServiceClient<Channel> {
    LogServiceClient::new(caller.channel.clone())
}

fn traffic(caller: &Caller) -> TrafficServiceClient<Channel> {
    TrafficServiceClient::new(caller.channel.clone())
}

fn level(level: &str, target: &str, node: &str, seconds: u32) -> SetLogLevelRequest {
    let (level, target, node) = (level.to_owned(), target.to_owned(), node.to_owned());
    SetLogLevelRequest { target, level, node, seconds, ..Default::default() }
}

/// Changes a level, and returns the changed targets of the affected nodes.
async fn set_level(caller: &Caller, request: SetLogLevelRequest) -> Result<Vec<String>> {
    eventually("the level is set", SOON, async || {
        changed_targets(logs(caller).set_log_level(request.clone()).await?.into_inner().nodes)
    })
    .await
}

fn changed_targets(nodes: Vec<NodeLogLevels>) -> Result<Vec<String>> {
    let mut changed = Vec::new();
    for levels in nodes {
        let node = levels.node.context("no node")?;
        ensure!(node.answered, "{node:?}");
        changed.extend(levels.changes.iter().map(|it| format!("{} {}", node.node, it.target)));
    }
    Ok(changed)
}

async fn wait_for_configured_levels(caller: &Caller) -> Result<()> {
    eventually("all changes have ended", SOON, async || {
        let listed = logs(caller).list_log_levels(ListLogLevelsRequest {}).await?.into_inner();
        let changed = changed_targets(listed.nodes)?;
        ensure!(changed.is_empty(), "{changed:?}");
        Ok(())
    })
    .await
}

/// Returns the number of nodes that have responded.
fn answered(nodes: &[NodeProgress]) -> usize {
    nodes.iter().filter(|it| it.node.as_ref().is_some_and(|node| node.answered)).count()
}

/// Reads a stream until it fails.
async fn end_of<M>(stream: &mut Streaming<M>) -> Result<Status> {
    loop {
        match timeout(SOON, stream.message()).await.context("the stream is still open")? {
            Ok(message) => ensure!(message.is_some(), "the stream ended without an error"),
            Err(status) => return Ok(status),
        }
    }
}

/// A log stream that is resumed with its cursors after an error.
struct Tail {
    caller: Caller,
    request: TailLogsRequest,
    stream: Option<Streaming<TailLogsResponse>>,
    /// The events of all complete batches, and the nodes of the last one.
    events: Vec<LogEvent>,
    nodes: Vec<NodeProgress>,
}

impl Tail {
    fn new(caller: Caller, target: &str, text: &str) -> Self {
        let (target, text) = (target.to_owned(), text.to_owned());
        let request = TailLogsRequest { target, text, follow: true, ..Default::default() };
        Self { caller, request, stream: None, events: Vec::new(), nodes: Vec::new() }
    }

    async fn until(&mut self, what: &str, is_done: fn(&Self) -> bool) -> Result<()> {
        eventually(what, SOON, async || {
            while !is_done(self) {
                self.read_batch().await?;
            }
            Ok(())
        })
        .await
    }

    async fn read_batch(&mut self) -> Result<()> {
        let mut stream = match self.stream.take() {
            Some(stream) => stream,
            None => logs(&self.caller).tail_logs(self.request.clone()).await?.into_inner(),
        };
        let mut events = Vec::new();
        self.nodes = loop {
            let message = stream.message().await?.context("the stream ended")?;
            events.extend(message.events);
            if !message.nodes.is_empty() {
                break message.nodes;
            }
        };
        self.events.extend(events);
        self.request.after = self.nodes.iter().filter_map(|it| it.cursor).collect();
        self.stream = Some(stream);
        Ok(())
    }
}

async fn slow_readers_are_disconnected(cluster: &Cluster) -> Result<()> {
    let (node, admin) = (&cluster.nodes[0], cluster.admin(0)?);
    let address = node.addresses.client;
    let tls = Arc::new(Tls::default().config(node.certificate(), Some(&cluster.administrator))?);
    let connector = tower::service_fn(move |_: http::Uri| {
        let tls = Arc::clone(&tls);
        async move { connection::connect(address, tls).await.map(TokioIo::new) }
    });
    // With this window, a few unread messages block the stream.
    let endpoint = Endpoint::from_shared(format!("http://{address}"))?;
    let channel =
        endpoint.initial_stream_window_size(256_u32).connect_with_connector_lazy(connector);
    let slow = Caller { channel };
    let request = TailLogsRequest { follow: true, last: Some(0), ..Default::default() };
    let mut events = logs(&slow).tail_logs(request).await?.into_inner();
    let mut calls =
        traffic(&slow).watch_traffic(WatchTrafficRequest::default()).await?.into_inner();
    eventually("the node closes both streams", SOON, async || {
        // This is both a call and a log event.
        logs(&admin).set_log_level(level("info", "rookery_studio", "n1", 0)).await?;
        for operation in ["watch-admin-logs", "watch-traffic"] {
            ensure!(node.logged(&format!("slow reader operation={operation:?}")), "{operation}");
        }
        Ok(())
    })
    .await?;
    for status in [end_of(&mut events).await?, end_of(&mut calls).await?] {
        let outcome = (status.code(), reason(&status));
        ensure!(outcome == (Code::ResourceExhausted, "READER_TOO_SLOW".to_owned()), "{status:?}");
    }
    Ok(())
}

async fn libraries_and_trace_cannot_be_enabled(
    cluster: &Cluster,
    operator: &Identity,
) -> Result<()> {
    let caller = cluster.nodes[2].caller(Some(operator))?;
    for (request, advice) in [
        (level("trace", "", "", 0), "info, debug"),
        (level("5", "", "", 0), "info, debug"),
        (level("debug,h2=trace", "", "", 0), "info, debug"),
        (level("error", "rustls", "", 0), "rookery_raft"),
        (level("debug", "h2", "", 0), "rookery_raft"),
        (level("debug", "r", "", 0), "rookery_raft"),
        (level("debug", "rookery,h2", "", 0), "rookery_raft"),
        (level("debug", "", "", 24 * 3600 + 1), "24 hours"),
    ] {
        let status = logs(&caller).set_log_level(request.clone()).await.err();
        let status = status.with_context(|| format!("{request:?} was accepted"))?;
        ensure!(status.code() == Code::InvalidArgument, "{request:?}: {status:?}");
        ensure!(status.message().contains(advice), "{request:?}: {status:?}");
    }
    for request in [
        TailLogsRequest { level: "trace".to_owned(), ..Default::default() },
        TailLogsRequest { text: "x".repeat(257), ..Default::default() },
    ] {
        let status = logs(&caller).tail_logs(request).await.err().context("it was accepted")?;
        ensure!(status.code() == Code::InvalidArgument, "{status:?}");
    }
    Ok(())
}

/// Runs a command until all nodes respond, and returns its output.
async fn run(cluster: &Cluster, line: &str) -> Result<String> {
    eventually(line, SOON, async || {
        let output = cluster.run(0, line).await?;
        ensure!(output.code == 0, "{output:?}");
        Ok(output.stdout)
    })
    .await
}

async fn processes_are_listed(cluster: &Cluster) -> Result<()> {
    let rows: Vec<Value> = serde_json::from_str(&run(cluster, "debug process -o json").await?)?;
    ensure!(rows.len() == 3, "{rows:?}");
    for (row, node) in rows.iter().zip(&cluster.nodes) {
        ensure!(row["pid"].as_u64() == node.pid().map(u64::from), "{row}");
        for field in ["resident_bytes", "user_cpu_ms", "threads", "open_files"] {
            ensure!(row[field].as_u64().is_some_and(|value| value > 0), "{field}: {row}");
        }
    }
    Ok(())
}

/// Causes an event of the level `debug` on every node. Returns how many such events each node has.
async fn fail_handshakes(cluster: &Cluster) -> Result<[usize; 3]> {
    for node in &cluster.nodes {
        let mut stream = TcpStream::connect(node.addresses.client).await?;
        stream.write_all(b"\x16 is not a handshake").await?;
        stream.shutdown().await?;
        let _closed = stream.read_to_end(&mut Vec::new()).await;
    }
    let mut tail = Tail::new(cluster.admin(0)?, "rookery_edge", "handshake failed");
    tail.until("all nodes respond", |tail| answered(&tail.nodes) == 3).await?;
    Ok(["n1", "n2", "n3"].map(|node| tail.events.iter().filter(|it| it.node == node).count()))
}

async fn level_applies_to_one_node_and_ends_by_itself(cluster: &Cluster) -> Result<()> {
    let admin = cluster.admin(0)?;
    ensure!(set_level(&admin, level("default", "", "", 0)).await?.is_empty());
    let before = fail_handshakes(cluster).await?;
    let changed = set_level(&admin, level("debug", "rookery_edge", "n2", 0)).await?;
    ensure!(changed == ["n2 rookery_edge"], "{changed:?}");
    let during = eventually("n2 logs the event", SOON, async || {
        let counts = fail_handshakes(cluster).await?;
        ensure!(counts[1] > before[1], "{counts:?}");
        Ok(counts)
    })
    .await?;
    ensure!([during[0], during[2]] == [before[0], before[2]], "{before:?}, then {during:?}");

    set_level(&admin, level("debug", "rookery_edge", "n2", 1)).await?;
    wait_for_configured_levels(&admin).await?;
    let after = fail_handshakes(cluster).await?;
    let later = fail_handshakes(cluster).await?;
    ensure!(after == later, "{after:?}, then {later:?}");
    Ok(())
}

async fn actions_are_audited(cluster: &Cluster) -> Result<()> {
    let admin = cluster.admin(0)?;
    for (operation, target, details) in [
        ("watch-admin-logs", "all nodes", ""),
        ("watch-traffic", "all nodes", ""),
        ("configure-admin-logs", "node 2", "rookery_edge=debug for 600 s"),
        ("cluster-debug-package", "all nodes", "with names"),
    ] {
        let (operation, target) = (operation.to_owned(), target.to_owned());
        let filter = Filter { operation, target, ..Filter::default() };
        let request = ListRecordsRequest { filter: Some(filter), ..Default::default() };
        let records = admin.audit().list_records(request.clone()).await?.into_inner().records;
        ensure!(records.iter().any(|it| it.details == details), "{request:?}: {records:?}");
    }
    Ok(())
}

async fn stream_ends_with_the_clearance(cluster: &Cluster, operator: &Identity) -> Result<()> {
    let caller = cluster.nodes[1].caller(Some(operator))?;
    let request = WatchTrafficRequest::default();
    let mut calls = traffic(&caller).watch_traffic(request).await?.into_inner();
    cluster.admin(0)?.revoke(&operator.thumbprint()).await?;
    let status = end_of(&mut calls).await?;
    ensure!(status.code() == Code::Unauthenticated, "{status:?}");
    Ok(())
}

async fn failed_node_is_named_and_the_stream_continues(cluster: &mut Cluster) -> Result<()> {
    let leader = cluster.leader("cluster").await?;
    let (failing, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let name = cluster.nodes[failing].name.clone();
    set_level(&cluster.admin(leader)?, level("debug", "rookery_studio", &name, 0)).await?;
    let mut tail = Tail::new(cluster.admin(failing)?, "rookery::server", "started");
    tail.until("the start of each node is shown", |tail| tail.events.len() == 3).await?;

    cluster.nodes[failing].kill()?;
    tail.caller = cluster.admin(other)?;
    tail.until("the failed node is named", |tail| answered(&tail.nodes) == 2).await?;
    let file = cluster.folder().join("partial.zip");
    let output = cluster.run(leader, "debug package --out partial.zip").await?;
    ensure!(output.code == 8 && output.stderr.contains(&format!("{name}: ")), "{output:?}");
    let manifest = package_entry(&std::fs::read(file)?, "manifest.json")?;
    let manifest: Value = serde_json::from_slice(&manifest)?;
    ensure!(manifest["nodes"][failing]["answered"] == false, "{manifest}");

    cluster.nodes[failing].start()?;
    tail.until("the restart is shown", |tail| tail.events.len() > 3).await?;
    let nodes: Vec<&str> = tail.events.iter().map(|it| it.node.as_str()).collect();
    ensure!(nodes[3..] == [name.as_str()], "an event was repeated: {nodes:?}");
    cluster.ready().await?;
    wait_for_configured_levels(&cluster.admin(leader)?).await
}
