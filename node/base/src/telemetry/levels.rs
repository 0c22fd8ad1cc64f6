//! Changes the log level of the node's own targets for a limited time.
//!
//! Libraries cannot be changed, because TLS and HTTP libraries print headers and bodies at their lower levels.

use std::{collections::BTreeMap, sync::OnceLock, time::Duration};

use parking_lot::Mutex;
use tokio::{
    task::AbortHandle,
    time::{Instant, sleep_until},
};
use tracing::Level;
use tracing_subscriber::{EnvFilter, Registry, reload};

/// The target that covers all crates of the node, because targets match by prefix.
pub const ALL_TARGETS: &str = "rookery";

/// The targets whose level can be changed.
pub const TARGETS: &[&str] = &[
    ALL_TARGETS,
    "rookery_base",
    "rookery_consensus",
    "rookery_crypto",
    "rookery_edge",
    "rookery_query",
    "rookery_raft",
    "rookery_services",
    "rookery_storage",
    "rookery_studio",
];

static FILTER: OnceLock<Filter> = OnceLock::new();

/// The filter of the installed subscriber.
struct Filter {
    configured: String,
    handle: reload::Handle<EnvFilter, Registry>,
    changes: Mutex<BTreeMap<&'static str, Change>>,
}

struct Change {
    level: Level,
    until: Instant,
    timer: AbortHandle,
}

impl Drop for Change {
    fn drop(&mut self) {
        self.timer.abort();
    }
}

/// One of [`TARGETS`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Target(&'static str);

impl Target {
    /// Returns the target with this name, if its level can be changed.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        TARGETS.iter().copied().find(|target| *target == name).map(Self)
    }
}

/// Parses `error`, `warn`, `info` or `debug`.
#[must_use]
pub fn parse(name: &str) -> Option<Level> {
    let levels = [Level::ERROR, Level::WARN, Level::INFO, Level::DEBUG];
    levels.into_iter().find(|level| level.as_str().eq_ignore_ascii_case(name))
}

/// Returns the filter for the subscriber, with these directives until a level is changed.
pub(super) fn filter(configured: &str) -> anyhow::Result<reload::Layer<EnvFilter, Registry>> {
    let (layer, handle) = reload::Layer::new(EnvFilter::try_new(configured)?);
    let configured = configured.to_owned();
    FILTER.get_or_init(|| Filter { configured, handle, changes: Mutex::default() });
    Ok(layer)
}

/// Sets the level of a target for `duration`, or restores its configured level. Replaces earlier changes of the targets
/// that it covers. Must be called in a Tokio runtime.
pub fn set(target: Target, level: Option<Level>, duration: Duration) {
    let Some(filter) = FILTER.get() else { return };
    filter.update(|changes| {
        changes.retain(|changed, _| !changed.starts_with(target.0));
        let Some(level) = level else { return };
        let until = Instant::now() + duration;
        let timer = tokio::spawn(async move {
            sleep_until(until).await;
            filter.update(|changes| changes.retain(|_, change| change.until > until));
        });
        changes.insert(target.0, Change { level, until, timer: timer.abort_handle() });
    });
}

/// Returns the changed targets, each with its level and the time that is left.
#[must_use]
pub fn changes() -> Vec<(&'static str, Level, Duration)> {
    let Some(filter) = FILTER.get() else { return Vec::new() };
    let (changes, now) = (filter.changes.lock(), Instant::now());
    let left = |until: Instant| until.saturating_duration_since(now);
    changes.iter().map(|(target, change)| (*target, change.level, left(change.until))).collect()
}

impl Filter {
    fn update(&self, edit: impl FnOnce(&mut BTreeMap<&'static str, Change>)) {
        let mut changes = self.changes.lock();
        edit(&mut changes);
        let levels: Vec<_> = changes.iter().map(|(target, it)| (*target, it.level)).collect();
        // Neither step can fail: the directives were parsed at the start, and the subscriber is never dropped.
        if let Ok(filter) = EnvFilter::try_new(directives(&self.configured, &levels)) {
            let _reloaded = self.handle.reload(filter);
        }
    }
}

/// Combines configured and changed levels. The most specific directive wins, so those below a changed target are removed.
fn directives(configured: &str, changes: &[(&str, Level)]) -> String {
    let kept = configured.split(',').filter(|directive| {
        !changes.iter().any(|(target, _)| directive.trim_start().starts_with(*target))
    });
    let changed = changes.iter().map(|(target, level)| format!("{target}={}", level.as_str()));
    kept.map(str::to_owned).chain(changed).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_levels_replace_the_configured_ones_of_their_targets() {
        let configured = "info,rookery_edge=warn,h2=off";
        for (changes, expected) in [
            (vec![], configured),
            (vec![("rookery", Level::DEBUG)], "info,h2=off,rookery=DEBUG"),
            (
                vec![("rookery_raft", Level::WARN)],
                "info,rookery_edge=warn,h2=off,rookery_raft=WARN",
            ),
        ] {
            assert_eq!(directives(configured, &changes), expected);
            assert!(EnvFilter::try_new(expected).is_ok(), "{expected}");
        }
    }
}
