//! Access to a group for the tests of higher layers, which cannot otherwise bypass the permits.

use std::sync::atomic::Ordering;

use rookery_base::names::GroupId;
use rookery_raft::handle::Raft;

use crate::Groups;

impl Groups {
    /// Returns the openraft handle of a running group.
    #[must_use]
    pub fn raft_of(&self, id: GroupId) -> Option<Raft> {
        self.find(id).map(|group| group.raft.clone())
    }

    /// Returns how many rounds of linearizable reads a running group has started.
    #[must_use]
    pub fn read_rounds_of(&self, id: GroupId) -> Option<u64> {
        self.find(id).map(|group| group.reads.rounds.load(Ordering::Relaxed))
    }
}
