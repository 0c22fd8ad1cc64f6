//! The metrics of tasks and backups. Every node reports all tasks, so that an alert still fires when their runner is down.

use rookery_base::names::Timestamp;
use rookery_cluster::{Instance, Registry};
use rookery_edge::metrics::Page;

use crate::{Services, limits, task};

const LABELS: [&str; 2] = ["task", "database"];

pub(super) fn add(page: &mut Page, services: &Services, registry: &Registry, at: Timestamp) {
    let all = Vec::from_iter(registry.instances());
    page.section("Tasks and backups");
    page.gauges(
        "task_state",
        ["task", "database", "state"],
        "1 for the current state of a task",
        all.iter().map(|it| {
            let state = it.state(at).0.as_str_name().trim_start_matches("TASK_STATE_");
            let [task, database] = ids(it);
            ([task, database, state.to_lowercase()], 1_i64)
        }),
    );
    page.gauges(
        "task_failing",
        LABELS,
        "1 if a task is blocked, or has not succeeded since its last failure",
        all.iter().map(|it| (ids(it), task::is_failing(it, at))),
    );
    add_feeds(page, &all);
    add_backups(page, &all, at);
    page.gauge(
        "operations_running",
        "Backups, restores and imports that run on this node",
        limits::HEAVY_OPERATIONS_MAX.saturating_sub(services.heavy_operations.available_permits()),
    );
}

fn add_feeds(page: &mut Page, all: &[Instance<'_>]) {
    let feeds = all.iter().filter(|it| it.task.feed().is_some());
    let progress = |it: &Instance<'_>| it.status().progress.clone().unwrap_or_default();
    page.gauges(
        "task_changes_behind",
        LABELS,
        "Changes that a replication or ETL task had not sent at its last report; counted up to 100,000",
        feeds.clone().map(|it| (ids(it), progress(it).changes_behind)),
    );
    page.gauges(
        "task_failed_documents",
        LABELS,
        "Documents that a replication or ETL task could not send",
        feeds.map(|it| (ids(it), progress(it).failed_documents)),
    );
}

fn add_backups(page: &mut Page, all: &[Instance<'_>], at: Timestamp) {
    let schedules = all.iter().filter(|it| it.task.backup().is_some());
    page.gauges(
        "backup_last_success_timestamp_seconds",
        LABELS,
        "Time of the newest backup of a schedule; 0 if it has none",
        schedules.clone().map(|it| {
            (ids(it), it.status().last_backup.as_ref().map_or(0, |last| last.unix_ms / 1_000))
        }),
    );
    page.gauges(
        "backup_due_timestamp_seconds",
        LABELS,
        "Time at which the next backup of an enabled schedule is due; in the past until it is complete",
        schedules.filter_map(|it| Some((ids(it), task::next_backup(it, at)?.unix_ms / 1_000))),
    );
}

fn ids(instance: &Instance<'_>) -> [String; 2] {
    [instance.task.id.to_string(), instance.database.id.to_string()]
}
