//! The counters of calls and connections, and the page that shows metrics.

mod page;

use std::{sync::Arc, time::Duration};

use prometheus_client::{
    encoding::EncodeLabelSet,
    metrics::{
        counter::{ConstCounter, Counter},
        family::Family,
        gauge::Gauge,
        histogram::Histogram,
    },
};
use rookery_base::telemetry;
use tonic::Code;

pub use self::page::Page;
use crate::{
    allowance::Limit,
    history::{DatabaseHistories, History},
    listener::Surface,
    rpcs::{Kind, Label},
    spans::Spans,
    traffic::Traffic,
};

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Request {
    rpc: &'static str,
    code: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Listener {
    listener: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Failure {
    listener: &'static str,
    why: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct LimitLabels {
    limit: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Decision {
    operation: &'static str,
    /// "allowed" or the reason for the denial.
    result: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Rpc {
    rpc: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct StorageOperation {
    operation: &'static str,
}

/// Edge metrics. All labels come from fixed sets.
pub struct Metrics {
    requests: Family<Request, Counter>,
    seconds: Family<Rpc, Histogram>,
    /// The total count of `seconds`, which the library does not expose.
    calls: Counter,
    connections: Family<Listener, Gauge>,
    refused: Family<Failure, Counter>,
    limited: Family<LimitLabels, Counter>,
    decisions: Family<Decision, Counter>,
    /// Metrics for the last hour, for users without Prometheus.
    pub history: History,
    /// The same metrics for each database.
    pub(crate) databases: DatabaseHistories,
    /// The single calls, while an Operator watches them.
    pub traffic: Arc<Traffic>,
    /// The spans of calls, if the node exports traces.
    pub spans: Spans,
}

impl Default for Metrics {
    fn default() -> Self {
        let histogram: fn() -> Histogram = || Histogram::new(SECONDS);
        Self {
            requests: Family::default(),
            seconds: Family::new_with_constructor(histogram),
            calls: Counter::default(),
            connections: Family::default(),
            refused: Family::default(),
            limited: Family::default(),
            decisions: Family::default(),
            history: History::default(),
            databases: DatabaseHistories::default(),
            traffic: Arc::default(),
            spans: Spans::default(),
        }
    }
}

/// Upper bounds of the latency buckets in seconds.
const SECONDS: [f64; 14] =
    [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0, 60.0];

impl Metrics {
    /// Adds the counters of this node to a page.
    pub fn add_to(&self, page: &mut Page) {
        page.section("Calls and connections");
        page.add(
            "requests",
            &["rpc", "code"],
            "Requests by RPC or page area, and by gRPC status code",
            self.requests.clone(),
        );
        page.add(
            "request_seconds",
            &["rpc"],
            "Latency of calls, until the response begins",
            self.seconds.clone(),
        );
        page.add(
            "requests_limited",
            &["limit"],
            "Requests refused by a rate limit (calls, bytes) or the request memory limit",
            self.limited.clone(),
        );
        page.add(
            "authorization_decisions",
            &["operation", "result"],
            "Authorization decisions by operation and result",
            self.decisions.clone(),
        );
        page.add("connections", &["listener"], "Open connections", self.connections.clone());
        page.add(
            "connections_refused",
            &["listener", "why"],
            "Connections that ended before their first call, by cause",
            self.refused.clone(),
        );
        let peer_calls = ConstCounter::new(rookery_raft::channel::calls_sent());
        page.add("peer_calls", &[], "Calls sent to other nodes", peer_calls);
        add_storage_and_log(page);
    }

    /// Counts a completed request. The latency is recorded only for RPCs. The RPCs that a page calls are counted
    /// separately.
    pub fn answered(&self, label: Label, code: Code, took: Duration) {
        self.requests.get_or_create(&Request { rpc: label.name, code: code_name(code) }).inc();
        match label.kind {
            Kind::Rpc => {
                self.seconds.get_or_create(&Rpc { rpc: label.name }).observe(took.as_secs_f64());
                self.calls.inc();
                self.history.note(code, took);
            }
            Kind::Page | Kind::Other => {}
        }
    }

    /// Returns the number of RPCs that were answered since the node started.
    #[must_use]
    pub fn calls(&self) -> u64 {
        self.calls.get()
    }

    /// Counts an open connection until the returned guard is dropped.
    #[must_use]
    pub fn connected(&self, surface: Surface) -> OpenConnection {
        let gauge = self.connections.get_or_create(&Listener { listener: surface.name() }).clone();
        gauge.inc();
        OpenConnection(gauge)
    }

    /// Counts a connection that closed before its first call.
    pub fn refused(&self, surface: Surface, why: &'static str) {
        self.refused.get_or_create(&Failure { listener: surface.name(), why }).inc();
    }

    /// Counts a request that was refused because of a limit.
    pub fn limited(&self, limit: Limit) {
        self.limited.get_or_create(&LimitLabels { limit: limit.name() }).inc();
    }

    /// Counts an authorization decision. `result` is "allowed" or the reason for the denial.
    pub fn decided(&self, operation: &'static str, result: &'static str) {
        self.decisions.get_or_create(&Decision { operation, result }).inc();
    }
}

fn add_storage_and_log(page: &mut Page) {
    let operations = Family::<StorageOperation, Counter>::default();
    for (operation, count) in rookery_storage::operation_counts() {
        operations.get_or_create(&StorageOperation { operation }).inc_by(count);
    }
    page.section("Storage and log output");
    page.add(
        "storage_operations",
        &["operation"],
        "Storage operations: record reads, batch writes, log syncs and sentinel syncs",
        operations,
    );
    page.add(
        "storage_sync_seconds",
        &[],
        "Latency of syncing the write-ahead log to disk (fsync)",
        rookery_storage::sync_seconds(),
    );
    page.add(
        "log_lines_dropped",
        &[],
        "Log lines dropped because the log consumer was too slow",
        ConstCounter::new(telemetry::lines_dropped()),
    );
}

/// Counts an open connection until it is dropped.
pub struct OpenConnection(Gauge);

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// Returns the name of a gRPC status code.
#[must_use]
pub fn code_name(code: Code) -> &'static str {
    match code {
        Code::Ok => "OK",
        Code::Cancelled => "CANCELLED",
        Code::Unknown => "UNKNOWN",
        Code::InvalidArgument => "INVALID_ARGUMENT",
        Code::DeadlineExceeded => "DEADLINE_EXCEEDED",
        Code::NotFound => "NOT_FOUND",
        Code::AlreadyExists => "ALREADY_EXISTS",
        Code::PermissionDenied => "PERMISSION_DENIED",
        Code::ResourceExhausted => "RESOURCE_EXHAUSTED",
        Code::FailedPrecondition => "FAILED_PRECONDITION",
        Code::Aborted => "ABORTED",
        Code::OutOfRange => "OUT_OF_RANGE",
        Code::Unimplemented => "UNIMPLEMENTED",
        Code::Internal => "INTERNAL",
        Code::Unavailable => "UNAVAILABLE",
        Code::DataLoss => "DATA_LOSS",
        Code::Unauthenticated => "UNAUTHENTICATED",
    }
}
