//! The metrics of Raft groups and databases.

use std::time::Instant;

use rookery_base::names::GroupId;
use rookery_cluster::{Placement as _, Registry};
use rookery_consensus::{GroupHealth, StatusReports};
use rookery_database::statistics::Figures;
use rookery_edge::metrics::Page;
use rookery_proto::cluster::v1::{GroupStatus, NodeStatus};

use crate::limits;

pub(super) fn add_raft(page: &mut Page, status: &NodeStatus, health: &[GroupHealth]) {
    page.section("Raft groups");
    page.gauges(
        "has_leader",
        ["group"],
        "1 if this node leads the group with a quorum, or receives messages from its leader",
        health.iter().map(|group| (label(group.id.0), group.has_leader)),
    );
    let mut add = |name: &str, help: &str, value: fn(&GroupStatus) -> u64| {
        let samples = status.groups.iter().map(|group| (label(group.group_id), value(group)));
        page.gauges(name, ["group"], help, samples);
    };
    add("leader", "1 if this node is the leader of the group", |it| u64::from(it.role == "leader"));
    add("term", "Raft term, which increases with each election", |it| it.term);
    add("applied_index", "Last applied log index", |it| it.applied_index);
    add("apply_lag_entries", "Committed log entries that this node has not applied yet", |it| {
        it.committed_index.saturating_sub(it.applied_index)
    });
}

pub(super) fn add_replication(page: &mut Page, registry: &Registry, health: &[GroupHealth]) {
    let nodes = registry.nodes().count();
    let wanted = registry.databases().map(|it| (it.id, nodes.min(it.policy().replicas as usize)));
    page.gauges(
        "replicas_wanted",
        ["group"],
        "Replicas that the group should have, at most one for each node. Every node reports all groups",
        wanted.chain([(GroupId::CLUSTER.0, nodes)]).map(|(id, count)| (label(id), count)),
    );
    let led = health.iter().filter(|group| !group.members.is_empty());
    page.gauges(
        "replicas_responding",
        ["group"],
        "Replicas that respond to the leader, including its own. Only the leader reports it",
        led.clone().map(|group| {
            (label(group.id.0), group.members.iter().filter(|it| it.is_responding).count())
        }),
    );
    page.gauges(
        "replication_lag_entries",
        ["group"],
        "Log entries that the slowest responding replica lacks. Only the leader reports it",
        led.map(|group| {
            let responding = group.members.iter().filter(|it| it.is_responding);
            (label(group.id.0), responding.map(|it| it.lag_entries).max().unwrap_or(0))
        }),
    );
    let cluster = health.iter().filter(|group| group.id == GroupId::CLUSTER);
    let members = cluster.flat_map(|group| &group.members);
    page.gauges(
        "peer_up",
        ["peer"],
        "1 if the node with this ID responds. Only the leader of the cluster group reports it",
        members.map(|it| ([it.node.0.to_string()], it.is_responding)),
    );
}

/// Only the leader of a database reads its figures, so that the nodes share this work.
pub(super) fn add_databases(
    page: &mut Page,
    reports: &StatusReports,
    registry: &Registry,
    health: &[GroupHealth],
) {
    let led = health.iter().filter(|group| !group.members.is_empty());
    let records = led.filter_map(|group| registry.database_by_id(group.id.database()?));
    let records = Vec::from_iter(records.filter(|record| record.deletion.is_none()));
    let began = Instant::now();
    let in_time =
        records.iter().take_while(|_| began.elapsed() < limits::METRICS_DATABASES_TIMEOUT);
    let figures: Vec<(u64, Figures)> =
        in_time.filter_map(|it| Some((it.id, reports.figures(GroupId(it.id))?))).collect();
    // Backlogs come last. They cost far more, and must not use up the time for the sizes.
    let in_time =
        figures.iter().take_while(|_| began.elapsed() < limits::METRICS_DATABASES_TIMEOUT);
    let backlogs: Vec<(u64, u64)> = in_time
        .filter_map(|(id, _)| Some((*id, reports.subscription_changes_behind(GroupId(*id))?)))
        .collect();
    page.section("Databases");
    page.gauges(
        "database_size_max_bytes",
        ["database"],
        "Size limit of the database; 0 if it has no limit",
        records.iter().map(|it| ([it.id.to_string()], it.size_bytes_max)),
    );
    let mut add = |name: &str, help: &str, value: fn(&Figures) -> u64| {
        let samples = figures.iter().map(|(id, figures)| ([id.to_string()], value(figures)));
        page.gauges(name, ["database"], help, samples);
    };
    add("database_size_bytes", "Size that counts against the limit", |it| it.size_bytes);
    add("database_documents", "Documents in the database", |it| it.documents);
    add("indexes_building", "Indexes that are being built", |it| it.indexes_building);
    add("indexes_failed", "Indexes whose build has failed", |it| it.indexes_failed);
    page.gauges(
        "subscription_changes_behind",
        ["database"],
        "Changes that the slowest enabled subscription has not processed; counted up to 10,000",
        backlogs.iter().map(|(id, count)| ([id.to_string()], *count)),
    );
    page.gauge(
        "databases_unreported",
        "Databases that this node leads, but could not read completely for this page within 3 seconds",
        records.len() - backlogs.len(),
    );
}

fn label(group: u64) -> [String; 1] {
    [if group == GroupId::CLUSTER.0 { "cluster".to_owned() } else { format!("database {group}") }]
}
