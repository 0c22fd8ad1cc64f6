//! Follows the size of a database, which bounds its log. If it shrinks a lot, the store reclaims the space.

use std::{
    sync::{Arc, Weak},
    time::Instant,
};

use rookery_state::{
    results,
    storage::{Read, Space},
};

use super::applied::GroupState;
use crate::limits;

/// Returns the size of a database in bytes.
pub type ReadSize = fn(&dyn Read, Space) -> Result<u64, results::Error>;

/// The size of a database as of a recent reading. The default value has no database, and its size is unlimited.
#[derive(Default)]
pub struct StateSize {
    state: Weak<GroupState>,
    read_size: Option<ReadSize>,
    last: Option<Reading>,
    /// The largest size since space was last reclaimed.
    peak_bytes: u64,
}

struct Reading {
    at: Instant,
    index: u64,
    bytes: u64,
}

impl StateSize {
    /// Follows the size of a group. The size of the cluster group is unlimited.
    pub fn of(state: &Arc<GroupState>, read_size: ReadSize) -> Self {
        let state = state.group().database().map(|_| Arc::downgrade(state)).unwrap_or_default();
        Self { state, read_size: Some(read_size), ..Self::default() }
    }

    /// Returns whether entries were applied since the last reading.
    pub(crate) fn is_outdated(&self) -> bool {
        let read_index = self.last.as_ref().map(|last| last.index);
        self.state
            .upgrade()
            .is_some_and(|it| !it.is_retired() && Some(it.applied().0) != read_index)
    }

    /// Returns the size, and reads it again if it is old.
    pub(crate) fn mib(&mut self) -> usize {
        let is_recent = |last: &Reading| last.at.elapsed() < limits::STATE_SIZE_INTERVAL;
        if self.is_outdated() && !self.last.as_ref().is_some_and(is_recent) {
            self.read();
        }
        self.last.as_ref().and_then(|last| (last.bytes >> 20).try_into().ok()).unwrap_or(usize::MAX)
    }

    fn read(&mut self) {
        let Some((state, read_size)) = self.state.upgrade().zip(self.read_size) else { return };
        let (index, _) = state.applied();
        // The state machine reports a store that cannot be read.
        let Ok(bytes) = state.read(read_size) else { return };
        self.last = Some(Reading { at: Instant::now(), index, bytes });
        self.peak_bytes = self.peak_bytes.max(bytes);
        // Rewriting the rest then costs at most three times what was deleted.
        if self.peak_bytes - bytes >= limits::RECLAIMED_BYTES_MIN.max(self.peak_bytes / 4) {
            state.store().reclaim_state(state.group());
            self.peak_bytes = bytes;
        }
    }
}
