//! Decides on which threads work runs, so that no certificate or database can delay the others (ADR 38).
//!
//! | work | runs on | limited by |
//! | --- | --- | --- |
//! | control: the cluster group, freshness, their peer connection | the [`control`] thread | nothing else runs there |
//! | light: short steps of calls, Raft of databases | the shared runtime | [`metered`] makes any excess heavy |
//! | heavy: apply, scans, queries, pages, large messages | a thread of its own | a [`Turn`] of its [`Account`] |
//!
//! The cores belong to the process, so this module keeps its state in statics.
//!
//! Not supported: preemption. A turn ends when its work returns, so every step of heavy work must be bounded.

mod accounts;
mod calls;
mod control;
mod turns;

use tokio::runtime::{Handle, RuntimeFlavor};

pub use self::{
    accounts::{Account, Owner},
    calls::{begin_call, heavy_call, heavy_step, inherit, metered},
    control::{control, start_control, stop_control},
    turns::Turn,
};

/// Runs `work` on the current thread, after the runtime has moved this thread's other tasks to another one.
pub fn blocking<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        // A single-threaded runtime, as in tests, or no runtime.
        Ok(_) | Err(_) => work(),
    }
}

fn cores() -> usize {
    static CORES: std::sync::LazyLock<usize> =
        std::sync::LazyLock::new(|| std::thread::available_parallelism().map_or(1, usize::from));
    *CORES
}
