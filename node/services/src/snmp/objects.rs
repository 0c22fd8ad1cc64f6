//! The values that SNMP can read. To add one, add a row to [`NODE_OBJECTS`] and to docs/monitoring.md.
//!
//! The numbers and units are those of RavenDB. As there, OIDs do not end with `.0`.

use std::time::Duration;

use rookery_base::names::{GroupId, Timestamp};
use rookery_outbound::agentx::Value;
use rookery_proto::{
    cluster::v1::{GroupStatus, NodeStatus},
    monitoring::v1::Process,
};

use crate::{Services, debug, task::is_failing};

/// The branch of the databases. The ID of a database follows it.
pub(super) const DATABASES: [u32; 2] = [5, 2];

/// A value of the node.
pub(super) struct Object {
    /// The OID below the root.
    pub arcs: &'static [u32],
    pub name: &'static str,
    pub description: &'static str,
    pub read: fn(&Snapshot) -> Value,
}

/// The values of the node, ordered by OID.
pub(super) const NODE_OBJECTS: &[Object] = &[
    Object {
        arcs: &[1, 2, 1],
        name: "rookeryVersion",
        description: "Version of the node",
        read: |it| Value::Text(it.status.version.clone()),
    },
    Object {
        arcs: &[1, 3],
        name: "rookeryUptime",
        description: "Time since the node started",
        read: |it| Value::Ticks(wrapped(it.process.uptime_seconds.wrapping_mul(100))),
    },
    Object {
        arcs: &[1, 5, 1],
        name: "rookeryCpu",
        description: "CPU use since the previous reading, in percent of all cores",
        read: |it| gauge(it.cpu_percent),
    },
    Object {
        arcs: &[1, 7, 2],
        name: "rookeryRequests",
        description: "Number of calls since the node started",
        read: |it| Value::Counter(wrapped(it.calls)),
    },
    Object {
        arcs: &[1, 10, 3],
        name: "rookeryDiskFree",
        description: "Free disk space for the data folder, in MiB",
        read: |it| gauge(it.status.disk_free_bytes >> 20),
    },
    Object {
        arcs: &[1, 11, 2],
        name: "rookeryCertificateTimeLeft",
        description: "Time until the certificate of the node expires, at most 497 days",
        read: |it| {
            let left_ms = it.status.certificate_not_after_unix_ms.saturating_sub(it.at.0);
            Value::Ticks(u32::try_from(left_ms.max(0) / 10).unwrap_or(u32::MAX))
        },
    },
    Object {
        arcs: &[1, 13, 1],
        name: "rookeryRunningBackups",
        description: "Number of backups that the node is writing",
        read: |it| gauge(it.running_backups),
    },
    Object {
        arcs: &[1, 20, 4],
        name: "rookeryFailedEtlTasks",
        description: "Number of failing tasks in the cluster, other than backups",
        read: |it| gauge(it.failing_tasks),
    },
    Object {
        arcs: &[3, 1, 2],
        name: "rookeryState",
        description: "Role in the cluster group: Leader, Follower, Candidate, Learner, Stopped or Passive",
        read: |it| Value::Text(it.role()),
    },
    Object {
        arcs: &[3, 2, 1],
        name: "rookeryTerm",
        description: "Raft term of the cluster group",
        read: |it| gauge(it.cluster_group().map_or(0, |group| group.term)),
    },
];

/// A value with its OID below the root.
pub(super) struct Entry {
    pub arcs: Vec<u32>,
    pub name: String,
    pub description: &'static str,
    /// Empty for a value of the node.
    pub database: String,
    pub value: Value,
}

/// The state of this node at one moment.
#[derive(Default)]
pub(super) struct Snapshot {
    /// The time since the machine booted.
    pub taken: Duration,
    at: Timestamp,
    status: NodeStatus,
    process: Process,
    cpu_percent: u64,
    calls: u64,
    running_backups: u64,
    failing_tasks: u64,
    /// The databases of which this node has a replica, ordered by ID.
    databases: Vec<Database>,
}

struct Database {
    id: u32,
    name: String,
    documents: u64,
}

impl Snapshot {
    /// Reads the state, which is heavy work. CPU use is measured since `previous`, or since the node started.
    pub(super) fn take(services: &Services, previous: Option<&Self>) -> Self {
        let (registry, reports) = (services.consensus.local.registry(), &services.consensus.status);
        let (taken, at) = (services.clock.boot(), services.clock.wall());
        let process = debug::process_here().process.unwrap_or_default();
        let (used_ms, elapsed) = match previous {
            Some(it) => (cpu_ms(&it.process), taken.saturating_sub(it.taken)),
            None => (0, Duration::from_secs(process.uptime_seconds)),
        };
        let available_ms = elapsed.as_millis() * u128::from(process.cores);
        let used_ms = u128::from(cpu_ms(&process).saturating_sub(used_ms));
        let cpu_percent = (used_ms * 100).checked_div(available_ms).unwrap_or(0).min(100);
        let failing =
            registry.instances().filter(|it| it.task.backup().is_none() && is_failing(it, at));
        let databases = registry.databases().filter(|it| it.deletion.is_none()).filter_map(|it| {
            Some(Database {
                id: u32::try_from(it.id).ok()?,
                name: it.name.clone(),
                documents: reports.documents(GroupId(it.id))?,
            })
        });
        Self {
            taken,
            at,
            status: reports.status_local(),
            process,
            cpu_percent: u64::try_from(cpu_percent).unwrap_or(0),
            calls: services.metrics.calls(),
            running_backups: services.backup_queue.running() as u64,
            failing_tasks: failing.count() as u64,
            databases: databases.collect(),
        }
    }

    /// Returns all values, ordered by OID.
    pub(super) fn entries(&self, with_names: bool) -> Vec<Entry> {
        let mut entries = Vec::from_iter(NODE_OBJECTS.iter().map(|object| Entry {
            arcs: object.arcs.to_vec(),
            name: object.name.to_owned(),
            description: object.description,
            database: String::new(),
            value: (object.read)(self),
        }));
        for Database { id, name, documents } in &self.databases {
            let entry = |column: u32, description: &'static str, value: Value| Entry {
                arcs: super::below(&DATABASES, &[*id, 1, column]),
                name: format!("rookeryDatabases.{id}.1.{column}"),
                description,
                database: name.clone(),
                value,
            };
            if with_names {
                entries.push(entry(1, "Name of the database", Value::Text(name.clone())));
            }
            entries.push(entry(4, "Number of documents", gauge(*documents)));
        }
        entries
    }

    fn cluster_group(&self) -> Option<&GroupStatus> {
        self.status.groups.iter().find(|group| group.group_id == GroupId::CLUSTER.0)
    }

    fn role(&self) -> String {
        let mut letters = self.cluster_group().map_or("passive", |it| it.role.as_str()).chars();
        let first = letters.next().map(|first| first.to_ascii_uppercase());
        first.into_iter().chain(letters).collect()
    }
}

fn cpu_ms(process: &Process) -> u64 {
    process.user_cpu_ms.saturating_add(process.system_cpu_ms)
}

fn gauge(number: u64) -> Value {
    Value::Gauge(u32::try_from(number).unwrap_or(u32::MAX))
}

/// Returns the low 32 bits. SNMP expects counters and uptimes to wrap.
fn wrapped(number: u64) -> u32 {
    u32::try_from(number & u64::from(u32::MAX)).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_wrap_and_gauges_stop_at_their_bounds() {
        let read = |snapshot: &Snapshot, name: &str| {
            snapshot.entries(false).into_iter().find(|it| it.name == name).map(|it| it.value)
        };
        let mut snapshot = Snapshot { calls: (1 << 32) + 7, ..Snapshot::default() };
        snapshot.status.disk_free_bytes = u64::MAX;
        assert_eq!(read(&snapshot, "rookeryRequests"), Some(Value::Counter(7)));
        assert_eq!(read(&snapshot, "rookeryDiskFree"), Some(Value::Gauge(u32::MAX)));
        assert_eq!(read(&snapshot, "rookeryState"), Some(Value::Text("Passive".to_owned())));
        for (not_after, ticks) in [(-5_000, 0), (5_000, 500), (i64::MAX, u32::MAX)] {
            snapshot.status.certificate_not_after_unix_ms = not_after;
            assert_eq!(read(&snapshot, "rookeryCertificateTimeLeft"), Some(Value::Ticks(ticks)));
        }
    }
}
