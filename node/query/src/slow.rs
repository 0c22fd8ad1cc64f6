//! Logs slow queries, at a limited rate.
//!
//! **Invariant:** an event contains no text of the query and no error message, because literals and parameters can be
//! document content. The plan names only the collection, the index and the fields of that index.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use rookery_base::names::Thumbprint;

use super::{Error, execute::Execution};
use crate::limits;

/// The log of slow queries. The default logs nothing.
#[derive(Default)]
pub(super) struct SlowQueries {
    /// Zero disables the log.
    threshold: Duration,
    window: Mutex<Window>,
}

/// The events of the current [`limits::SLOW_QUERY_WINDOW`].
#[derive(Default)]
struct Window {
    since: Option<Instant>,
    logged: BTreeMap<Option<Thumbprint>, u32>,
    /// The number of slow queries since the last event.
    left_out: u64,
}

impl SlowQueries {
    pub(crate) fn new(threshold: Duration) -> Self {
        Self { threshold, window: Mutex::default() }
    }

    /// Logs a query that has just ended, if it was slow. The time that it has waited for its client does not count.
    pub(crate) fn note(
        &self,
        execution: &Execution,
        owner: Option<Thumbprint>,
        error: Option<&Error>,
        stalled: Duration,
    ) {
        let duration = execution.budget.started.elapsed().saturating_sub(stalled);
        let Some(left_out) = self.admit(owner, duration, Instant::now) else { return };
        let (reader, work) = (execution.reader(), execution.work.get());
        let outcome = match error {
            None => "OK",
            Some(Error::Refused(refusal) | Error::TooExpensive(refusal)) => refusal.reason.as_str(),
            Some(Error::Failed(_)) => "INTERNAL",
            Some(Error::Interrupted) => "CANCELLED",
        };
        tracing::info!(
            database = reader.database.0,
            certificate = reader.caller.map(tracing::field::display),
            duration_ms = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX),
            entries_read = work.entries_read,
            documents_read = work.documents_read,
            rows = work.rows,
            plan = execution.describe_plan(),
            outcome,
            left_out,
            "slow query"
        );
    }

    /// Decides whether a query is logged. If so, returns how many slow queries were left out before it.
    fn admit(
        &self,
        owner: Option<Thumbprint>,
        duration: Duration,
        now: impl FnOnce() -> Instant,
    ) -> Option<u64> {
        if self.threshold.is_zero() || duration < self.threshold {
            return None;
        }
        let (mut window, now) = (self.window.lock(), now());
        if window.since.is_none_or(|since| now >= since + limits::SLOW_QUERY_WINDOW) {
            window.since = Some(now);
            window.logged.clear();
        }
        let own = window.logged.get(&owner).copied().unwrap_or(0);
        if own >= limits::SLOW_QUERIES_PER_CERTIFICATE_MAX
            || window.logged.values().sum::<u32>() >= limits::SLOW_QUERIES_MAX
        {
            window.left_out += 1;
            return None;
        }
        window.logged.insert(owner, own + 1);
        Some(std::mem::take(&mut window.left_out))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn only_slow_queries_are_logged_and_zero_disables_the_log() {
        let log = SlowQueries::new(SECOND);
        assert_eq!(log.admit(None, SECOND / 2, Instant::now), None);
        assert_eq!(log.admit(None, SECOND, Instant::now), Some(0));
        assert_eq!(SlowQueries::new(Duration::ZERO).admit(None, SECOND, Instant::now), None);
    }

    #[test]
    fn one_certificate_cannot_flood_the_log_or_hide_the_queries_of_others() {
        let (log, start) = (SlowQueries::new(SECOND), Instant::now());
        let admit = |name: u8, at: Instant| log.admit(Some(Thumbprint::of(&[name])), SECOND, || at);
        let share = limits::SLOW_QUERIES_PER_CERTIFICATE_MAX;
        assert_eq!((0..share + 7).filter_map(|_| admit(0, start)).count(), share as usize);
        assert_eq!(admit(1, start), Some(7));
        let others = (2..=u8::MAX).filter_map(|name| admit(name, start)).count();
        assert_eq!(others, (limits::SLOW_QUERIES_MAX - share - 1) as usize);
        assert!(admit(0, start + limits::SLOW_QUERY_WINDOW).is_some());
    }
}
