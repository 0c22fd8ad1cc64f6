//! Records the first storage failure and reports it to a callback. Nothing is written after a failure.

use std::{sync::OnceLock, thread};

use parking_lot::Mutex;

type FailureCallback = Box<dyn FnOnce(&str) + Send>;

/// The first failure, if any, and the callback to notify.
#[derive(Default)]
pub(crate) struct FailureLatch {
    why: OnceLock<String>,
    callback: Mutex<Option<FailureCallback>>,
}

impl FailureLatch {
    /// Returns the reason for the first failure, or `None` if there was no failure. After a failure, nothing may be
    /// written.
    #[must_use]
    pub(crate) fn why(&self) -> Option<&str> {
        self.why.get().map(String::as_str)
    }

    /// Sets the callback for the first failure. It is called once, on another thread, or immediately if a failure has
    /// already occurred.
    pub(crate) fn on_failure(&self, callback: impl FnOnce(&str) + Send + 'static) {
        let mut registered = self.callback.lock();
        match self.why.get() {
            Some(why) => {
                drop(registered);
                callback(why);
            }
            None => *registered = Some(Box::new(callback)),
        }
    }

    /// Records a failure and calls the callback. Does nothing if a failure has already been recorded.
    pub(crate) fn fail(&self, why: &str) {
        let callback = {
            let mut callback = self.callback.lock();
            if self.why.set(why.to_owned()).is_err() {
                return;
            }
            callback.take()
        };
        if let Some(callback) = callback {
            let why = why.to_owned();
            // Runs on its own thread, because the callback may block or call this object.
            thread::spawn(move || callback(&why));
        }
    }
}
