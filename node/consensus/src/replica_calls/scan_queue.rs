//! Lets certificates take turns at scanning, so that one of them cannot fill the queue.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use rookery_base::names::Thumbprint;
use tokio::sync::{Mutex, OwnedMutexGuard};

/// A first-in, first-out queue in which each certificate has at most one place.
#[derive(Default)]
pub(super) struct ScanQueue {
    node: Arc<Mutex<()>>,
    /// One lock for each certificate with a call in progress.
    authors: Mutex<BTreeMap<Thumbprint, Weak<Mutex<()>>>>,
}

impl ScanQueue {
    /// Waits for a turn, which lasts until the guards are dropped.
    pub(super) async fn wait(&self, author: Thumbprint) -> [OwnedMutexGuard<()>; 2] {
        let own = {
            let mut authors = self.authors.lock().await;
            authors.retain(|_, lock| lock.strong_count() > 0);
            let own = authors.get(&author).and_then(Weak::upgrade).unwrap_or_default();
            authors.insert(author, Arc::downgrade(&own));
            own
        };
        [own.lock_owned().await, self.node.clone().lock_owned().await]
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn backlog_of_one_certificate_delays_another_by_one_scan() {
        let queue = ScanQueue::default();
        let running = queue.wait(Thumbprint::of(b"a")).await;
        let mut backlog = pin!(queue.wait(Thumbprint::of(b"a")));
        let mut other = pin!(queue.wait(Thumbprint::of(b"b")));
        assert!(backlog.as_mut().now_or_never().is_none());
        assert!(other.as_mut().now_or_never().is_none());
        drop(running);
        assert!(backlog.as_mut().now_or_never().is_none());
        assert!(other.now_or_never().is_some());
        assert!(backlog.now_or_never().is_some());
    }
}
