//! The files of a debug package. To add one, write its function and add a row to [`NODE_FILES`] or [`CLUSTER_FILES`].
//!
//! **Invariant:** a function lists each field that it writes, so a new field of a record or of the configuration never
//! enters a package by itself. Names, addresses and free text pass through [`Source::named`].

use std::sync::Arc;

use rookery_base::{config::Config, names::GroupId, telemetry::recent};
use rookery_cluster::{Placement as _, Registry};
use rookery_proto::{cluster::v1::NodeStatus, monitoring::v1::NodeAnswer};
use serde_json::{Map, Value, json};

use super::process;
use crate::{Services, log::level_name};

/// The name of a file, and the function that returns its content.
type File = (&'static str, fn(&Source<'_>) -> String);

/// The files in the folder of each node. That node writes them.
pub(super) const NODE_FILES: &[File] = &[
    ("status.json", status),
    ("configuration.json", configuration),
    ("process.json", process),
    ("groups.json", groups),
    ("metrics.txt", metrics),
    ("calls.jsonl", calls),
    ("log.jsonl", log),
];

/// The files about replicated state. The node that received the call writes them.
pub(super) const CLUSTER_FILES: &[File] = &[
    ("nodes.json", nodes),
    ("databases.json", databases),
    ("tasks.json", tasks),
    ("licence.json", licence),
];

/// The settings in every package. Paths and commands are never listed, because they may contain secrets.
const SETTINGS: &[&str] = &[
    "tls.tls12",
    "storage.reserve_mib",
    "storage.cache_mib",
    "raft.heartbeat_ms",
    "raft.election_timeout_min_ms",
    "raft.election_timeout_max_ms",
    "raft.snapshot_after_entries",
    "raft.snapshot_after_mib",
    "raft.hold_entries_ms",
    "raft.idle_ms",
    "raft.lease_reads",
    "raft.balance_after_ms",
    "authorization.freshness_ms",
    "authorization.last_used_interval_ms",
    "authorization.log_time_floor",
    "clients.calls_per_second",
    "clients.mib_per_second",
    "log.level",
    "log.format",
    "log.slow_query_ms",
];

/// The additional settings in a package with names.
const NAMED_SETTINGS: &[&str] = &[
    "node.name",
    "listen.client",
    "listen.peer",
    "listen.ops",
    "advertise.client",
    "advertise.peer",
];

/// What the files are made from.
pub(super) struct Source<'a> {
    services: &'a Services,
    registry: Arc<Registry>,
    status: NodeStatus,
    with_names: bool,
}

impl<'a> Source<'a> {
    pub(super) fn new(services: &'a Services, with_names: bool) -> Self {
        let registry = services.consensus.local.registry();
        Self { services, registry, status: services.consensus.status.status_local(), with_names }
    }

    /// Returns a value only for a package with names. Otherwise its field is null.
    fn named<T>(&self, value: T) -> Option<T> {
        self.with_names.then_some(value)
    }
}

/// Describes the package: its kind, which nodes responded, and what it leaves out.
pub(super) fn manifest(source: &Source<'_>, responses: &[NodeAnswer]) -> String {
    let mut left_out = vec!["documents", "keys, passwords and tokens", "paths and commands"];
    if !source.with_names {
        left_out.extend(["names", "addresses", "error texts", "the text of log events"]);
    }
    let nodes = responses.iter().map(|node| {
        json!({
            "id": node.node_id,
            "name": source.named(&node.node),
            "answered": node.answered,
            "why": source.named(&node.why),
        })
    });
    pretty(json!({
        "cluster_id": source.registry.cluster_id,
        "created_unix_ms": source.services.clock.wall().0,
        "created_by_node": source.services.consensus.local.node_id().0,
        "with_names": source.with_names,
        "left_out": left_out,
        "nodes": Value::from_iter(nodes),
    }))
}

fn nodes(source: &Source<'_>) -> String {
    let nodes = source.registry.nodes().map(|node| {
        json!({
            "id": node.id,
            "name": source.named(&node.name),
            "client_address": source.named(&node.client_address),
            "peer_address": source.named(&node.peer_address),
            "command_version": node.command_version,
        })
    });
    pretty(nodes.collect())
}

fn databases(source: &Source<'_>) -> String {
    let databases = source.registry.databases().map(|database| {
        json!({
            "id": database.id,
            "name": source.named(&database.name),
            "enabled": database.enabled,
            "deleted": database.deletion.is_some(),
            "size_bytes_max": database.size_bytes_max,
            "replicas": database.policy().replicas,
            "node_ids": database.node_ids,
            "learner_ids": database.learner_ids,
            "lost_ids": database.lost_ids,
        })
    });
    pretty(databases.collect())
}

fn tasks(source: &Source<'_>) -> String {
    let now = source.services.clock.wall();
    let tasks = source.registry.instances().take(crate::limits::PAGE_SIZE_MAX).map(|instance| {
        let (status, (state, cause)) = (instance.status(), instance.state(now));
        let errors = status.errors.iter().map(|error| {
            json!({
                "unix_ms": error.unix_ms,
                "reason": error.reason,
                "message": source.named(&error.message),
                "count": error.count,
            })
        });
        json!({
            "id": instance.task.id,
            "name": source.named(instance.task.name()),
            "database_id": instance.database.id,
            "state": state.as_str_name(),
            "reason": cause.reason,
            "runner_id": instance.runner(),
            "epoch": status.epoch,
            "last_success_unix_ms": status.any_unix_ms,
            "errors": Value::from_iter(errors),
        })
    });
    pretty(
        json!({ "count": source.registry.instances().count(), "first": Value::from_iter(tasks) }),
    )
}

fn licence(source: &Source<'_>) -> String {
    let licence = source.registry.licence();
    let contract = licence.contract.as_ref().map(|it| {
        json!({
            "holder": source.named(&it.holder),
            "number": it.number,
            "valid_until_unix_ms": it.valid_until_unix_ms,
        })
    });
    pretty(
        json!({ "contract": contract, "databases_max": licence.databases_max, "tasks_max": licence.tasks_max }),
    )
}

fn status(source: &Source<'_>) -> String {
    let status = &source.status;
    pretty(json!({
        "version": status.version,
        "protocol_version": rookery_proto::PROTOCOL_VERSION,
        "architecture": std::env::consts::ARCH,
        "authorization_fresh": status.authorization_fresh,
        "registry_revision": status.registry_revision,
        "certificate_not_after_unix_ms": status.certificate_not_after_unix_ms,
        "disk_free_bytes": status.disk_free_bytes,
        "disk_full": status.disk_full,
        "disk_reserve_held": status.disk_reserve_held,
        "clock_offset_ms": status.clock_offset_ms,
        "time_confirmed": status.time_confirmed,
    }))
}

fn configuration(source: &Source<'_>) -> String {
    pretty(settings(source.services.consensus.local.configuration(), source.with_names).into())
}

fn settings(config: &Config, with_names: bool) -> Map<String, Value> {
    let all = serde_json::to_value(config).unwrap_or_default();
    let keys = SETTINGS.iter().chain(NAMED_SETTINGS.iter().filter(|_| with_names));
    let value = |key: &str| all.pointer(&format!("/{}", key.replace('.', "/"))).cloned();
    keys.map(|key| ((*key).to_owned(), value(key).unwrap_or_default())).collect()
}

fn process(_: &Source<'_>) -> String {
    let process = process::read();
    let threads = process.threads.iter();
    let threads =
        threads.map(|it| json!({ "name": it.name, "count": it.count, "cpu_ms": it.cpu_ms }));
    pretty(json!({
        "uptime_seconds": process.uptime_seconds,
        "resident_bytes": process.resident_bytes,
        "resident_peak_bytes": process.resident_peak_bytes,
        "swapped_bytes": process.swapped_bytes,
        "usable_memory_bytes": process.usable_memory_bytes,
        "cores": process.cores,
        "user_cpu_ms": process.user_cpu_ms,
        "system_cpu_ms": process.system_cpu_ms,
        "open_files": process.open_files,
        "open_files_max": process.open_files_max,
        "threads": Value::from_iter(threads),
    }))
}

fn groups(source: &Source<'_>) -> String {
    let groups = source.status.groups.iter().map(|group| {
        json!({
            "id": group.group_id,
            "name": source.named(&group.group),
            "role": group.role,
            "leader_id": group.leader_id,
            "term": group.term,
            "last_log_index": group.last_log_index,
            "committed_index": group.committed_index,
            "applied_index": group.applied_index,
            "snapshot_index": group.snapshot_index,
            "voters": group.voters,
            "learners": group.learners,
            "state_hash": group.state_hash,
            "disk_bytes": source.services.consensus.status.disk_bytes(GroupId(group.group_id)),
        })
    });
    pretty(groups.collect())
}

/// Returns the page of the ops listener, which has no names.
fn metrics(source: &Source<'_>) -> String {
    crate::metrics::page(source.services).prometheus()
}

fn calls(source: &Source<'_>) -> String {
    lines(source.services.metrics.history.samples().iter().map(|sample| {
        json!({
            "from_unix_ms": sample.from_unix_ms,
            "duration_ms": sample.duration_ms,
            "calls": sample.calls,
            "failed": sample.failed,
            "denied": sample.denied,
            "p50_us": sample.p50_us,
            "p99_us": sample.p99_us,
        })
    }))
}

fn log(source: &Source<'_>) -> String {
    lines(recent::events(None).items.iter().map(|event| {
        let fields = event.fields.iter().map(|(name, value)| (*name, value.as_str()));
        json!({
            "at_unix_ms": event.at.0,
            "level": level_name(event.level),
            "place": format!("{}:{}", event.file, event.line),
            "message": source.named(&event.message),
            "fields": source.named(fields).map(Value::from_iter),
        })
    }))
}

fn pretty(value: Value) -> String {
    format!("{value:#}\n")
}

fn lines(values: impl Iterator<Item = Value>) -> String {
    values.map(|value| value.to_string() + "\n").collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listed_settings_exist_and_others_are_left_out() {
        let mut config = Config::default();
        config.node.name = "heron".to_owned();
        config.storage.cache_mib = Some(64);
        config.node.data = "/secret".into();
        config.encryption.master_key_exec = Some(vec!["vault".into(), "--token=secret".into()]);
        config.tls.certificate_exec = Some(vec!["secret".into()]);
        for with_names in [false, true] {
            let settings = settings(&config, with_names);
            assert!(!settings.values().any(Value::is_null), "{settings:?}");
            let text = pretty(settings.into());
            assert!(!text.contains("secret"), "{text}");
            assert_eq!(text.contains("heron"), with_names);
        }
    }
}
