//! Detects a flapping channel: one whose connections break repeatedly.

use std::time::Instant;

use parking_lot::Mutex;

use crate::limits;

/// The times of a channel's last two disconnects, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Disconnects(Mutex<[Option<Instant>; 2]>);

impl Disconnects {
    /// Records that an open stream broke. Failed connection attempts do not count.
    pub(crate) fn record(&self, now: Instant) {
        let mut times = self.0.lock();
        *times = [times[1], Some(now)];
    }

    /// Returns whether two streams broke within [`limits::PEER_FLAPPING_WINDOW`]. A peer restart breaks only one.
    pub(crate) fn is_flapping(&self, now: Instant) -> bool {
        let [older, _] = *self.0.lock();
        older.is_some_and(|at| now.saturating_duration_since(at) < limits::PEER_FLAPPING_WINDOW)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn channel_flaps_only_after_two_recent_disconnects() {
        let (start, window) = (Instant::now(), limits::PEER_FLAPPING_WINDOW);
        let disconnects = Disconnects::default();
        disconnects.record(start);
        assert!(!disconnects.is_flapping(start));
        disconnects.record(start + window / 2);
        assert!(disconnects.is_flapping(start + window / 2));
        assert!(!disconnects.is_flapping(start + window));
        disconnects.record(start + 2 * window);
        assert!(!disconnects.is_flapping(start + 2 * window));
    }
}
