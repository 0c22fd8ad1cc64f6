//! Logging: events to standard error, as text or JSON, one per line.
//!
//! ```text
//! event ─> level ─> repeats ─> line ─> buffer ─> thread ─> standard error
//!                      │                  │ full
//!                      └─ suppressed      └─ dropped        both are counted and reported in the log
//! ```
//!
//! Log calls never wait for the log consumer. They write to a bounded buffer, and only the log thread may block.
//! [`recent`] also keeps the events that pass `repeats` in memory, and [`levels`] changes the level at run time.

pub mod levels;
mod output;
pub mod recent;
mod repeats;

use std::{
    backtrace::{Backtrace, BacktraceStatus},
    borrow::Cow,
    io::IsTerminal as _,
    sync::OnceLock,
};

use tracing_subscriber::{layer::SubscriberExt as _, util::SubscriberInitExt as _};

use self::{output::Output, recent::Recent, repeats::Repeats};
use crate::{
    config::{Log, LogFormat},
    limits,
};

/// The log target of the consensus library.
const ENGINE: &str = "openraft";

static OUTPUT: OnceLock<Output> = OnceLock::new();

/// Starts logging to standard error. `RUST_LOG` is ignored; only the configuration applies.
///
/// # Errors
/// Fails if the log level is invalid, another subscriber is already installed, or the log thread cannot be started.
pub fn init(log: &Log) -> anyhow::Result<()> {
    let filter = levels::filter(&directives(&log.level))?;
    let repeats = Repeats::default();
    let output = Output::start(output::standard_error()?, {
        let repeats = repeats.clone();
        move || repeats.tell()
    })?;
    let subscriber = tracing_subscriber::registry().with(filter).with(Recent);
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(output.clone())
        .with_ansi(std::io::stderr().is_terminal());
    let installed = match log.format {
        LogFormat::Text => subscriber.with(lines).with(repeats).try_init(),
        LogFormat::Json => subscriber.with(lines.json()).with(repeats).try_init(),
    };
    installed.map_err(|e| anyhow::anyhow!("cannot initialize logging: {e}"))?;
    OUTPUT.get_or_init(|| output);
    std::panic::set_hook(Box::new(log_panic));
    Ok(())
}

/// Replaces the standard library's panic hook, which writes to standard error directly and would block on a slow
/// reader.
fn log_panic(panic: &std::panic::PanicHookInfo<'_>) {
    let at = panic.location().map(ToString::to_string).unwrap_or_default();
    let why = panic.payload_as_str().unwrap_or_default();
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        tracing::error!(%backtrace, "panicked at {at}: {why}");
    } else {
        tracing::error!("panicked at {at}: {why}");
    }
}

/// Waits up to [`limits::LOG_FLUSH_TIMEOUT`] for all lines to be written. Call it before the process exits.
pub fn flush() {
    if let Some(output) = OUTPUT.get() {
        output.flush(limits::LOG_FLUSH_TIMEOUT);
    }
}

/// Returns how many lines were dropped because the log consumer did not keep up.
#[must_use]
pub fn lines_dropped() -> u64 {
    OUTPUT.get().map_or(0, Output::dropped)
}

/// Limits openraft's logging to errors from its core, unless the configuration sets a level for it. openraft logs a
/// warning for every message that an unreachable peer misses. It also logs each call to a stopped group, although the
/// caller gets an error. Rookery's own peer channel logs once when a peer disconnects or reconnects.
fn directives(level: &str) -> Cow<'_, str> {
    if level.contains(ENGINE) || matches!(level, "error" | "off") {
        return Cow::Borrowed(level);
    }
    Cow::Owned(format!("{level},{ENGINE}=error,{ENGINE}::raft=off,{ENGINE}::core::heartbeat=off"))
}
