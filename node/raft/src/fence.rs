//! Makes it safe for a node to rejoin a group after it has destroyed its log and its vote (ADR 32).
//!
//! The fence is a committed membership entry from after the node's removal. Nodes whose logs end before it may still
//! count on what the destroyed replica promised. Therefore a replica:
//! 1. ignores candidates whose logs end before the fence, and leaders from before it;
//! 2. starts no election until its own log reaches the fence. Earlier entries may list it as a voter, or even as the
//!    only one.
//!
//! This costs no availability, because a node that lacks a committed entry cannot rightfully lead.

use rookery_proto::log::v1::{self as log, GroupFence};

use crate::types::{LogId, Vote, log_id_from};

/// The oldest log position that a replica deals with. The default admits everything.
#[derive(Debug, Clone, Copy, Default)]
pub struct Fence(Option<LogId>);

impl Fence {
    /// Creates the fence from the record of a database.
    pub fn new(fence: Option<GroupFence>) -> Self {
        Self(fence.map(|GroupFence { term, node_id, index }| {
            log_id_from(&log::LogId { term, node_id, index })
        }))
    }

    pub(crate) fn admits_leader(self, vote: &Vote) -> bool {
        self.0.is_none_or(|fence| vote.leader_id >= fence.leader_id)
    }

    pub(crate) fn admits_candidate(self, last_log_id: Option<LogId>) -> bool {
        last_log_id >= self.0
    }

    /// Returns whether a log that ends at this index has reached the fence.
    pub fn is_reached(self, last_log_index: Option<u64>) -> bool {
        last_log_index >= self.0.map(|fence| fence.index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_nodes_that_know_the_fence_pass() {
        let fence = Fence::new(Some(GroupFence { term: 4, node_id: 2, index: 50 }));
        for (term, node_id, index, as_leader, as_candidate) in [
            (3, 9, 99, false, false),
            (4, 1, 99, false, false),
            (4, 2, 49, true, false),
            (4, 2, 50, true, true),
            (5, 1, 51, true, true),
        ] {
            let last = log_id_from(&log::LogId { term, node_id, index });
            let vote = Vote { leader_id: last.leader_id, committed: true };
            assert_eq!(fence.admits_leader(&vote), as_leader, "{last}");
            assert_eq!(fence.admits_candidate(Some(last)), as_candidate, "{last}");
        }
        assert!(!fence.admits_candidate(None) && Fence::default().admits_candidate(None));
        assert_eq!([None, Some(49), Some(50)].map(|it| fence.is_reached(it)), [false, false, true]);
    }
}
