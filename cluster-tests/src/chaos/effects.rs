//! Counts the cluster changes requested during fault injection, such as joins, and how many of them succeeded. A type
//! of change counts as tested only if it succeeded at least once.

use std::path::Path;

use super::fault::Kind;

/// The line that the Raft engine (openraft) logs after installing a snapshot.
const INSTALLED: &str = "Done install complete snapshot";
/// Log filter for the nodes: the default, extended to include the [`INSTALLED`] message.
pub const LOG_LEVEL: &str = "info,openraft=error,openraft::raft=off,openraft::core::heartbeat=off,\
                             openraft::core::sm::worker=info";

/// How often a change was requested, and how often it succeeded.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Tally {
    /// Number of requests.
    pub requested: usize,
    /// Number of acknowledgements.
    pub took_place: usize,
}

impl Tally {
    /// Counts a request, and whether it succeeded.
    pub fn note(&mut self, took_place: bool) {
        self.requested += 1;
        self.took_place += usize::from(took_place);
    }
}

/// The outcomes of all changes in a run.
#[derive(Debug, Clone, Default)]
pub struct Effects {
    /// Leadership transfers to a node that was not the leader.
    pub transfers: Tally,
    /// Joins by nodes with an empty data folder.
    pub joins: Tally,
    /// Removals of nodes that had joined.
    pub removals: Tally,
    /// Database re-creations in which both the deletion and the creation were acknowledged.
    pub recreations: Tally,
    /// Number of snapshots that nodes received and installed. Nodes install them on their own, so there is no request
    /// count.
    pub snapshots: usize,
}

impl Effects {
    fn tallies(&self) -> [(&'static str, Tally); 4] {
        [
            ("leadership transfers", self.transfers),
            ("joins", self.joins),
            ("removals", self.removals),
            ("database re-creations", self.recreations),
        ]
    }

    /// Returns a summary as text.
    #[must_use]
    pub fn text(&self) -> String {
        let describe = |(what, Tally { requested, took_place }): &(&str, Tally)| {
            format!("{took_place} of {requested} {what}")
        };
        let tallies: Vec<_> = self.tallies().iter().map(describe).collect();
        format!("completed: {}; {} snapshots installed", tallies.join(", "), self.snapshots)
    }

    /// Lists the types of changes that were requested but never succeeded. If the run has every kind of fault (`full`),
    /// also lists types that were never requested.
    #[must_use]
    pub fn lacks(&self, full: bool) -> Vec<String> {
        let never = |tally: Tally| tally.took_place == 0 && (full || tally.requested > 0);
        let lacking = self.tallies().into_iter().filter(|(_, tally)| never(*tally));
        let mut lacks: Vec<_> = lacking
            .map(|(what, tally)| format!("0 of {} {what} completed", tally.requested))
            .collect();
        if full && self.snapshots == 0 {
            lacks.push("no snapshot was installed".to_owned());
        }
        lacks
    }
}

/// Counts the snapshots that a node has installed, according to its log.
#[must_use]
pub fn snapshots_installed(log: &Path) -> usize {
    let log = std::fs::read(log).unwrap_or_default(); // A node that never ran has no log.
    String::from_utf8_lossy(&log).lines().filter(|line| line.contains(INSTALLED)).count()
}

/// Returns whether `kinds` contains every kind of fault.
#[must_use]
pub fn is_every_kind(kinds: &[Kind]) -> bool {
    Kind::ALL.iter().all(|kind| kinds.contains(kind))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn required_effects_that_never_occurred_are_reported() {
        let mut effects = Effects::default();
        assert_eq!(effects.lacks(false), Vec::<String>::new());
        assert_eq!(effects.lacks(true).len(), 5);
        effects.joins.note(false);
        assert_eq!(effects.lacks(false), ["0 of 1 joins completed"]);
        effects.joins.note(true);
        assert_eq!(effects.lacks(false), Vec::<String>::new());
        for tally in [&mut effects.transfers, &mut effects.removals, &mut effects.recreations] {
            tally.note(true);
        }
        assert_eq!(effects.lacks(true), ["no snapshot was installed"]);
        effects.snapshots = 1;
        assert_eq!(effects.lacks(true), Vec::<String>::new());
        let text = "completed: 1 of 1 leadership transfers, 1 of 2 joins, 1 of 1 removals, \
                    1 of 1 database re-creations; 1 snapshots installed";
        assert_eq!(effects.text(), text);
    }
}
