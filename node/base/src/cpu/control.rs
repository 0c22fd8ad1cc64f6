//! The control thread: a runtime on which no database and no client call runs.

use std::{io, time::Duration};

use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle, Runtime};

static RUNTIME: Mutex<Option<Runtime>> = Mutex::new(None);

/// Starts the control thread, unless it is already running.
///
/// # Errors
/// The thread cannot be started.
pub fn start_control() -> io::Result<()> {
    let mut runtime = RUNTIME.lock();
    if runtime.is_none() {
        // A multi-threaded runtime replaces its worker while that waits for the disk.
        let mut builder = Builder::new_multi_thread();
        *runtime = Some(builder.worker_threads(1).thread_name("control").enable_all().build()?);
    }
    Ok(())
}

/// Returns the runtime for control work, or the current runtime if the control thread is not running.
#[must_use]
pub fn control() -> Handle {
    RUNTIME.lock().as_ref().map_or_else(Handle::current, |runtime| runtime.handle().clone())
}

/// Cancels all control work, and waits up to `timeout` for the thread to exit. Call it outside of any runtime.
pub fn stop_control(timeout: Duration) {
    let runtime = RUNTIME.lock().take();
    if let Some(runtime) = runtime {
        runtime.shutdown_timeout(timeout);
    }
}
