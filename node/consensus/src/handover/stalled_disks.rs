//! Transfers leadership away from a node whose disk has stalled.
//!
//! A leader with a stalled disk is worse than a crashed one. It still sends heartbeats, so there is no election. Its
//! followers store its entries, but the leader itself can neither apply them nor respond. Other nodes can still serve
//! reads and authorize calls. On the stalled leader, both fail at their deadlines, and its readiness check fails too.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;

use crate::{Handover, limits};

impl Handover {
    /// Transfers leadership of all groups away from this node if a disk write takes too long. Runs until the node
    /// stops.
    pub(crate) async fn watch_disk(&self) {
        let mut look = tokio::time::interval(limits::DISK_STALL / 4);
        loop {
            look.tick().await;
            let waited = [&self.groups.committer, &self.groups.cluster_committer]
                .iter()
                .filter_map(|committer| Some(committer.writing_since()?.elapsed()))
                .max();
            if !is_due(waited, self.since_stall()) {
                continue;
            }
            *self.last_stall.lock() = Some(Instant::now());
            tracing::warn!(
                waited_ms = waited.unwrap_or_default().as_millis(),
                "this node's disk is stalled; transferring leadership of its groups"
            );
            let groups = self.groups.all();
            join_all(groups.iter().map(|group| self.hand_over(group))).await;
        }
    }

    /// Returns how long ago this node's disk stalled, or `None` if it has not stalled since the start.
    pub(crate) fn since_stall(&self) -> Option<Duration> {
        self.last_stall.lock().map(|at| at.elapsed())
    }
}

/// Returns whether to transfer leadership now. Transfers are rate-limited, so that leadership does not change
/// constantly if all disks are slow.
fn is_due(waited: Option<Duration>, since_the_last: Option<Duration>) -> bool {
    waited.is_some_and(|waited| waited >= limits::DISK_STALL)
        && since_the_last.is_none_or(|since| since >= limits::DISK_STALL_PAUSE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leadership_is_handed_over_after_a_stall_without_flapping() {
        let (short, long) = (limits::DISK_STALL / 2, limits::DISK_STALL);
        for (waited, since_the_last, due) in [
            (None, None, false),
            (Some(short), None, false),
            (Some(long), None, true),
            (Some(long), Some(short), false),
            (Some(long), Some(limits::DISK_STALL_PAUSE), true),
        ] {
            assert_eq!(is_due(waited, since_the_last), due, "{waited:?} {since_the_last:?}");
        }
    }
}
