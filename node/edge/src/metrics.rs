//! The metrics of a node, and their output in the Prometheus text format.

use std::{fmt::Write as _, sync::Arc, time::Duration};

use parking_lot::Mutex;
use prometheus_client::{
    encoding::{EncodeLabelSet, text},
    metrics::{counter::Counter, family::Family, gauge::Gauge, histogram::Histogram},
    registry::Registry,
};
use rookery_base::telemetry;
use rookery_proto::cluster::v1::NodeStatus;
use tonic::Code;

use crate::task_metrics::TaskMetrics;
use crate::{
    allowance::Limit,
    expiry::{STATES, Survey},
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
struct Group {
    group: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct StorageOperation {
    operation: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct OfState {
    state: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct OfClearance {
    clearance: &'static str,
}

/// Edge metrics. All labels come from fixed sets, except group names.
pub struct Metrics {
    registry: Mutex<Registry>,
    requests: Family<Request, Counter>,
    seconds: Histogram,
    /// The count of `seconds`, which the library does not expose.
    calls: Counter,
    connections: Family<Listener, Gauge>,
    refused: Family<Failure, Counter>,
    limited: Family<LimitLabels, Counter>,
    decisions: Family<Decision, Counter>,
    applied: Family<Group, Gauge>,
    leader: Family<Group, Gauge>,
    fresh: Gauge,
    revision: Gauge,
    clock_offset: Gauge,
    time_confirmed: Gauge,
    resident: Gauge,
    disk_free: Gauge,
    disk_full: Gauge,
    disk_reserve: Gauge,
    own_not_after: Gauge,
    certificates: Family<OfState, Gauge>,
    earliest_not_after: Family<OfClearance, Gauge>,
    log_dropped: Counter,
    storage_operations: Family<StorageOperation, Counter>,
    peer_calls: Counter,
    /// The state of tasks and backups.
    pub tasks: TaskMetrics,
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
        let metrics = Self {
            registry: Mutex::new(Registry::with_prefix("rookery")),
            requests: Family::default(),
            seconds: Histogram::new(SECONDS),
            calls: Counter::default(),
            connections: Family::default(),
            refused: Family::default(),
            limited: Family::default(),
            decisions: Family::default(),
            applied: Family::default(),
            leader: Family::default(),
            fresh: Gauge::default(),
            revision: Gauge::default(),
            clock_offset: Gauge::default(),
            time_confirmed: Gauge::default(),
            resident: Gauge::default(),
            disk_free: Gauge::default(),
            disk_full: Gauge::default(),
            disk_reserve: Gauge::default(),
            own_not_after: Gauge::default(),
            certificates: Family::default(),
            earliest_not_after: Family::default(),
            log_dropped: Counter::default(),
            storage_operations: Family::default(),
            peer_calls: Counter::default(),
            tasks: TaskMetrics::default(),
            history: History::default(),
            databases: DatabaseHistories::default(),
            traffic: Arc::default(),
            spans: Spans::default(),
        };
        metrics.register();
        metrics
    }
}

/// Upper bounds of the latency buckets in seconds.
const SECONDS: [f64; 14] =
    [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0, 60.0];

impl Metrics {
    fn register(&self) {
        let mut registry = self.registry.lock();
        self.tasks.register(&mut registry);
        registry.register(
            "requests",
            "Requests by RPC or page area, and by gRPC status code",
            self.requests.clone(),
        );
        registry.register("request_seconds", "Call latency in seconds", self.seconds.clone());
        registry.register("connections", "Open connections by listener", self.connections.clone());
        registry.register(
            "connections_refused",
            "Connections that ended before their first call, by cause",
            self.refused.clone(),
        );
        registry.register(
            "requests_limited",
            "Requests refused by a rate limit (calls, bytes) or the request memory limit",
            self.limited.clone(),
        );
        registry.register(
            "authorization_decisions",
            "Authorization decisions by operation and result",
            self.decisions.clone(),
        );
        registry.register("applied_index", "Last applied log index", self.applied.clone());
        registry.register(
            "leader",
            "1 if this node is the leader of the group",
            self.leader.clone(),
        );
        registry.register(
            "authorization_fresh",
            "1 if the registry is fresh enough to authorize calls",
            self.fresh.clone(),
        );
        registry.register(
            "clock_offset_seconds",
            "How far this node's clock is ahead of the cluster time",
            self.clock_offset.clone(),
        );
        registry.register(
            "time_confirmed",
            "0 if writes are refused because the clocks of the nodes disagree",
            self.time_confirmed.clone(),
        );
        registry.register("registry_revision", "Revision of the registry", self.revision.clone());
        registry.register("resident_bytes", "Resident memory", self.resident.clone());
        registry.register(
            "disk_free_bytes",
            "Free disk space for the data folder, in bytes",
            self.disk_free.clone(),
        );
        registry.register(
            "disk_full",
            "1 if writes are refused because the disk is full",
            self.disk_full.clone(),
        );
        registry.register(
            "disk_reserve_held",
            "1 if disk space is reserved for revocations, 0 if it was released",
            self.disk_reserve.clone(),
        );
        registry.register(
            "node_certificate_not_after_seconds",
            "Expiry of this node's certificate, in Unix time",
            self.own_not_after.clone(),
        );
        registry.register(
            "registered_certificates",
            "Registered certificates by state",
            self.certificates.clone(),
        );
        registry.register(
            "certificate_earliest_not_after_seconds",
            "Earliest expiry of a valid certificate by clearance, in Unix time",
            self.earliest_not_after.clone(),
        );
        registry.register(
            "log_lines_dropped",
            "Log lines dropped because the log consumer was too slow",
            self.log_dropped.clone(),
        );
        registry.register(
            "storage_operations",
            "Storage operations: record reads, batch writes, log syncs and sentinel syncs",
            self.storage_operations.clone(),
        );
        registry.register("peer_calls", "Calls sent to other nodes", self.peer_calls.clone());
    }

    /// Counts a completed request. The latency is recorded only for RPCs. The RPCs that a page calls are counted
    /// separately.
    pub fn answered(&self, label: Label, code: Code, took: Duration) {
        self.requests.get_or_create(&Request { rpc: label.name, code: code_name(code) }).inc();
        match label.kind {
            Kind::Rpc => {
                self.seconds.observe(took.as_secs_f64());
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

    fn set_certificates(&self, status: &NodeStatus, survey: &Survey) {
        self.own_not_after.set(status.certificate_not_after_unix_ms.div_euclid(1_000));
        for (state, count) in STATES.iter().copied().zip(survey.by_state) {
            self.certificates.get_or_create(&OfState { state }).set(gauge_value(count));
        }
        self.earliest_not_after.clear(); // Removes clearances that no longer have a valid certificate.
        for (clearance, not_after) in &survey.earliest {
            let label = OfClearance { clearance: clearance.title() };
            self.earliest_not_after.get_or_create(&label).set(not_after.0.div_euclid(1_000));
        }
    }

    /// Returns the metrics as text, after updating the gauges from `status` and `survey`.
    #[must_use]
    pub fn encode(&self, status: &NodeStatus, survey: &Survey) -> String {
        self.set_certificates(status, survey);
        self.fresh.set(i64::from(status.authorization_fresh));
        self.clock_offset.set(status.clock_offset_ms / 1_000);
        self.time_confirmed.set(i64::from(status.time_confirmed));
        self.revision.set(gauge_value(status.registry_revision));
        self.resident.set(gauge_value(status.resident_bytes));
        self.disk_free.set(gauge_value(status.disk_free_bytes));
        self.disk_full.set(i64::from(status.disk_full));
        self.disk_reserve.set(i64::from(status.disk_reserve_held));
        let raise = |counter: &Counter, to: u64| {
            counter.inc_by(to.saturating_sub(counter.get()));
        };
        raise(&self.log_dropped, telemetry::lines_dropped());
        raise(&self.peer_calls, rookery_raft::channel::calls_sent());
        for (operation, count) in rookery_storage::operation_counts() {
            raise(&self.storage_operations.get_or_create(&StorageOperation { operation }), count);
        }
        self.applied.clear(); // Removes deleted databases.
        self.leader.clear();
        for group in &status.groups {
            let label = Group { group: group_label(group.group_id) };
            self.applied.get_or_create(&label).set(gauge_value(group.applied_index));
            self.leader.get_or_create(&label).set(i64::from(group.role == "leader"));
        }
        let mut page = String::new();
        if text::encode(&mut page, &self.registry.lock()).is_err() {
            page.clear();
            let _ = writeln!(page, "# the metrics could not be encoded"); // Writing to a String cannot fail.
        }
        page
    }
}

/// Returns the label of a group. It uses the database ID rather than the name, because the metrics can be read without
/// permissions.
fn group_label(group: u64) -> String {
    if group == 0 { "cluster".to_owned() } else { format!("database {group}") }
}

/// Counts an open connection until it is dropped.
pub struct OpenConnection(Gauge);

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.0.dec();
    }
}

fn gauge_value(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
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
