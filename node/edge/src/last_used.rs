//! Collects certificate usage on this node until it is reported to the cluster.
//!
//! ```text
//! request ─► connection: recorded in this minute? ──yes──► nothing (one atomic load)
//!                         └──no──► a locked map, once per minute and connection ─► RecordUse, once per interval
//! ```
//!
//! The `decide` benchmark measures the fast path, in which the use has already been recorded for this minute.

use std::collections::{BTreeMap, btree_map::Entry};

use parking_lot::Mutex;
use rookery_base::names::{Thumbprint, Timestamp};

use crate::limits;

/// Length of a minute in milliseconds.
pub const MINUTE_MS: i64 = 60_000;

/// Returns the minute of Unix time that contains `at`.
pub fn minute(at: Timestamp) -> i64 {
    at.0.div_euclid(MINUTE_MS)
}

/// Usage not yet reported to the cluster: the minute in which each certificate was last used.
#[derive(Debug, Default)]
pub struct Uses {
    waiting: Mutex<BTreeMap<Thumbprint, i64>>,
}

impl Uses {
    /// Records that a certificate was used in this minute. If the map is full, certificates that are not already in it
    /// are ignored.
    pub fn note(&self, thumbprint: Thumbprint, minute: i64) {
        let mut waiting = self.waiting.lock();
        let full = waiting.len() >= limits::USES_WAITING_MAX;
        match waiting.entry(thumbprint) {
            Entry::Occupied(mut known) => *known.get_mut() = minute.max(*known.get()),
            Entry::Vacant(new) if !full => drop(new.insert(minute)),
            Entry::Vacant(_) => {}
        }
    }

    /// Drains the recorded usage so that it can be reported to the cluster.
    pub fn take(&self) -> BTreeMap<Thumbprint, i64> {
        std::mem::take(&mut *self.waiting.lock())
    }

    /// Requeues usage that could not be reported.
    pub fn put_back(&self, untold: impl IntoIterator<Item = (Thumbprint, i64)>) {
        untold.into_iter().for_each(|(thumbprint, minute)| self.note(thumbprint, minute));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latest_use_is_queued_and_restored_after_a_failed_report() {
        let uses = Uses::default();
        let (alice, bob) = (Thumbprint::of(b"alice"), Thumbprint::of(b"bob"));
        uses.note(alice, 7);
        uses.note(bob, 7);
        uses.note(alice, 6);
        let taken = uses.take();
        assert_eq!(taken, BTreeMap::from([(alice, 7), (bob, 7)]));
        assert!(uses.take().is_empty());
        uses.note(alice, 8);
        uses.put_back(taken);
        assert_eq!(uses.take(), BTreeMap::from([(alice, 8), (bob, 7)]));
    }

    #[test]
    fn pending_uses_are_bounded() {
        let uses = Uses::default();
        let thumbprint = |n: usize| Thumbprint::of(&n.to_be_bytes());
        (0..limits::USES_WAITING_MAX + 5).for_each(|n| uses.note(thumbprint(n), 1));
        uses.note(thumbprint(0), 2);
        let taken = uses.take();
        assert_eq!(taken.len(), limits::USES_WAITING_MAX);
        assert_eq!(taken.get(&thumbprint(0)), Some(&2));
    }
}
