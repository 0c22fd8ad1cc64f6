//! Tracks the open views of a group. An old view keeps compactions from freeing overwritten records.

use std::{
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use rookery_state::storage::Read;

/// Views with the time at which they were opened, oldest first. Some may be closed already.
#[derive(Default)]
pub(crate) struct OpenViews(Mutex<Vec<(Weak<dyn Read>, Instant)>>);

impl OpenViews {
    pub(crate) fn track(&self, view: Arc<dyn Read>) -> Arc<dyn Read> {
        let mut views = self.0.lock();
        // Cleaning up only when the list is full keeps the amortized cost constant.
        if views.len() == views.capacity() {
            views.retain(|(view, _)| view.strong_count() > 0);
            let open = views.len();
            views.reserve(open);
        }
        views.push((Arc::downgrade(&view), Instant::now()));
        view
    }

    pub(crate) fn oldest_age(&self) -> Option<Duration> {
        self.0.lock().iter().find(|(view, _)| view.strong_count() > 0).map(|(_, at)| at.elapsed())
    }
}

#[cfg(test)]
mod tests {
    use rookery_state::results::testing::Memory;

    use super::*;

    #[test]
    fn only_open_views_are_remembered() {
        let views = OpenViews::default();
        let first = views.track(Arc::new(Memory::default()));
        let opened = Instant::now();
        for _ in 0..1_000 {
            views.track(Arc::new(Memory::default()));
        }
        assert!(views.0.lock().len() < 10);
        assert!(Some(opened.elapsed()) <= views.oldest_age());
        drop(first);
        assert_eq!(views.oldest_age(), None);
    }
}
