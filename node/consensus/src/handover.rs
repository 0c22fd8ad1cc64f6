//! Transfers leadership away from slow or isolated nodes.

mod flapping_links;
pub(super) mod late_leaders;
mod stalled_disks;
mod transfer;

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{DiskSpace, Freshness, Groups, LocalNode, Peers};

/// Moves leadership to healthier nodes.
pub(crate) struct Handover {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) groups: Arc<Groups>,
    pub(crate) disk_space: Arc<DiskSpace>,
    pub(crate) freshness: Arc<Freshness>,
    /// The followers that report slow lease renewals.
    pub(crate) late_answers: late_leaders::LateAnswers,
    /// When this node last gave up its leaderships because its disk had stalled.
    last_stall: Mutex<Option<Instant>>,
}

impl Handover {
    pub(crate) fn new(freshness: &Arc<Freshness>) -> Arc<Self> {
        Arc::new(Self {
            local: freshness.local.clone(),
            peers: freshness.peers.clone(),
            groups: freshness.groups.clone(),
            disk_space: freshness.disk_space.clone(),
            freshness: freshness.clone(),
            late_answers: Default::default(),
            last_stall: Mutex::new(None),
        })
    }
}
