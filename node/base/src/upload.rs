//! The state of a streamed upload, which the edge and a Studio page share.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

/// A request extension that tells the listener to extend the deadline of an upload.
#[derive(Debug, Clone, Default)]
pub struct UploadState(Arc<AtomicBool>);

impl UploadState {
    /// Records that the user has the permission and an upload slot, and that the file has begun.
    pub fn start(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Returns whether [`Self::start`] was called.
    #[must_use]
    pub fn has_started(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}
