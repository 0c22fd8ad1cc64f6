//! The metrics of a node, for Prometheus, OTLP and the debug package. docs/reference/metrics.md is generated from them.
//!
//! Gauges are read when the page is requested, so they add no work to calls. Labels are IDs and not names, because the
//! page can be read without permissions.

mod groups;
mod tasks;

use std::time::Duration;

use rookery_base::{cpu, names::Timestamp};
use rookery_cluster::Registry;
use rookery_edge::{expiry, metrics::Page};
use rookery_proto::cluster::v1::NodeStatus;

use crate::{Services, debug};

/// Reads all metrics.
#[must_use]
pub fn page(services: &Services) -> Page {
    // Any process that reaches the ops listener can request pages. Together they may use one core.
    static TURN: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
    cpu::blocking(|| {
        let _turn = TURN.lock();
        let consensus = &services.consensus;
        let (registry, at) = (consensus.local.registry(), services.clock.wall());
        let (status, health) = (consensus.status.status_local(), consensus.status.health());
        let mut page = Page::default();
        add_node(&mut page, &status);
        add_process(&mut page);
        services.metrics.add_to(&mut page);
        groups::add_raft(&mut page, &status, &health);
        groups::add_replication(&mut page, &registry, &health);
        groups::add_databases(&mut page, &consensus.status, &registry, &health);
        tasks::add(&mut page, services, &registry, at);
        add_certificates(&mut page, &status, &registry, at);
        page
    })
}

fn add_node(page: &mut Page, status: &NodeStatus) {
    page.section("Node");
    page.gauges("build_info", ["version"], "Always 1", [([status.version.clone()], 1_i64)]);
    page.gauge(
        "node_id",
        "ID of this node; 0 if it is not a member",
        status.node.as_ref().map_or(0, |node| node.id),
    );
    page.gauge(
        "authorization_fresh",
        "1 if the registry is fresh enough to authorize calls",
        status.authorization_fresh,
    );
    page.gauge("registry_revision", "Revision of the registry", status.registry_revision);
    page.gauge(
        "clock_offset_seconds",
        "How far this node's clock is ahead of the cluster time",
        status.clock_offset_ms / 1_000,
    );
    page.gauge(
        "time_confirmed",
        "0 if writes are refused because the clocks of the nodes disagree",
        status.time_confirmed,
    );
    page.gauge("disk_free_bytes", "Free disk space for the data folder", status.disk_free_bytes);
    page.gauge("disk_full", "1 if writes are refused because the disk is full", status.disk_full);
    page.gauge(
        "disk_reserve_held",
        "1 if disk space is reserved for revocations, 0 if it was released",
        status.disk_reserve_held,
    );
}

fn add_process(page: &mut Page) {
    let process = debug::process_here().process.unwrap_or_default();
    let cpu_time = Duration::from_millis(process.user_cpu_ms.saturating_add(process.system_cpu_ms));
    page.section("Process");
    page.gauge("uptime_seconds", "Time since the node started", process.uptime_seconds);
    page.seconds("cpu_seconds", "CPU time of the node, without its script workers", cpu_time);
    page.gauge("cpu_cores", "Cores that the node may use", process.cores);
    page.gauge("resident_bytes", "Resident memory", process.resident_bytes);
    page.gauge(
        "usable_memory_bytes",
        "Memory of the machine, or the limit of the container; 0 if unknown",
        process.usable_memory_bytes,
    );
    page.gauge("open_files", "Open file descriptors", process.open_files);
    page.gauge("open_files_max", "Limit on open file descriptors", process.open_files_max);
}

fn add_certificates(page: &mut Page, status: &NodeStatus, registry: &Registry, at: Timestamp) {
    let survey = expiry::survey(registry, at);
    page.section("Certificates");
    page.gauge(
        "node_certificate_not_after_seconds",
        "Expiry of this node's certificate, in Unix time",
        status.certificate_not_after_unix_ms.div_euclid(1_000),
    );
    page.gauges(
        "registered_certificates",
        ["state"],
        "Registered certificates by state",
        expiry::STATES.map(|state| [state.to_owned()]).into_iter().zip(survey.by_state),
    );
    page.gauges(
        "certificate_earliest_not_after_seconds",
        ["clearance"],
        "Earliest expiry of a valid certificate by clearance, in Unix time",
        survey
            .earliest
            .iter()
            .map(|(key, end)| ([key.title().to_owned()], end.0.div_euclid(1_000))),
    );
}
