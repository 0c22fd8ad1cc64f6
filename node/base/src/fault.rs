//! Fault points: places where a test can kill, fail or delay a node, before or after a critical step.
//!
//! The environment variable `FAILPOINTS` sets the actions, using the `fail` crate's syntax. Example:
//! `FAILPOINTS="log-append-after=3*off->return(kill);purge-before=sleep(50)"`. Actions with `return`:
//!
//! | action | effect |
//! | --- | --- |
//! | `return(kill)` | the process exits as with `kill -9`: no destructors run, nothing is flushed |
//! | `return(eio)`, `return(enospc)` | the step fails with this operating system error |
//! | `return` | the step fails with a generic error (no errno) |
//!
//! `panic`, `sleep(ms)`, `delay(ms)`, `pause` and `off` work as in the `fail` crate. Without the cargo feature
//! `fault-points`, a fault point is the constant `Ok(())`. A release build with the feature does not compile.

use std::io;

#[cfg(all(feature = "fault-points", not(debug_assertions)))]
compile_error!("fault points are for tests: build without the feature `fault-points`");

/// The names of all fault points. An unknown name is an error. Otherwise, a test with a typo in the name would run
/// without its fault and pass.
pub const NAMES: &[&str] = &[
    // Saving a group's vote to disk.
    "vote-save-before",
    "vote-save-after",
    // Appending entries: before they are queued, and after they are synced but before the sentinel records them.
    "log-append-before",
    "log-append-after",
    // Before and after notifying openraft that entries are synced and recorded in the sentinel.
    "flush-callback-before",
    "flush-callback-after",
    // Applying a batch of committed entries: before anything is written, and after the results are written, visible and
    // returned to the callers.
    "apply-before",
    "apply-after",
    // Before each command of a database is applied.
    "database-apply-before",
    // Before the changes of a database's entries are written.
    "database-write-before",
    "snapshot-build-before",
    "snapshot-build-after",
    // Before the first chunk is sent, and after the trailer is sent.
    "snapshot-send-before",
    "snapshot-send-after",
    // Before and after a received chunk is stored.
    "snapshot-receive-before",
    "snapshot-receive-after",
    // Writing the batch that activates a received snapshot.
    "snapshot-install-before",
    "snapshot-install-after",
    "purge-before",
    "purge-after",
    // Writing the batch with the applied entries of the cluster group.
    "registry-write-before",
    "registry-write-after",
    "keyring-write-before",
    "keyring-write-after",
    "sentinel-write-before",
    "sentinel-write-after",
    // Every write to the storage engine.
    "store-write-before",
    "store-write-after",
    // After the file of a backup is written, and before its marker makes it count.
    "backup-marker-before",
];

/// Returns whether [`NAMES`] contains a name. Evaluated at compile time.
#[must_use]
pub const fn is_known(name: &str) -> bool {
    let mut at = 0;
    while at < NAMES.len() {
        if equal(NAMES[at].as_bytes(), name.as_bytes()) {
            return true;
        }
        at += 1;
    }
    false
}

const fn equal(one: &[u8], other: &[u8]) -> bool {
    if one.len() != other.len() {
        return false;
    }
    let mut at = 0;
    while at < one.len() {
        if one[at] != other[at] {
            return false;
        }
        at += 1;
    }
    true
}

/// Marks a fault point: `fault_point!("apply-before")?`. Evaluates to an `io::Result<()>`.
#[macro_export]
macro_rules! fault_point {
    ($name:literal) => {{
        const _: () = assert!($crate::fault::is_known($name), "not in fault::NAMES");
        $crate::fault::reached($name)
    }};
}

/// Performs the action that `FAILPOINTS` sets for this fault point.
///
/// # Errors
/// Returns the injected error if `FAILPOINTS` configures one.
#[cfg(not(feature = "fault-points"))]
#[inline(always)]
pub const fn reached(_name: &'static str) -> io::Result<()> {
    Ok(())
}

/// Performs the action that `FAILPOINTS` sets for this fault point.
///
/// # Errors
/// Returns the injected error if `FAILPOINTS` configures one.
#[cfg(feature = "fault-points")]
pub fn reached(name: &'static str) -> io::Result<()> {
    fail::fail_point!(name, |action| armed::act(name, action.as_deref()));
    Ok(())
}

/// Activates the fault points in `FAILPOINTS` and logs a warning.
///
/// # Errors
/// Fails if a fault point is unknown, or an action is invalid.
pub fn arm() -> Result<(), String> {
    let Ok(setting) = std::env::var("FAILPOINTS") else { return Ok(()) };
    if cfg!(not(feature = "fault-points")) {
        tracing::warn!("FAILPOINTS is set, but this binary was built without fault points");
        return Ok(());
    }
    for point in setting.split(';').map(str::trim).filter(|point| !point.is_empty()) {
        let (name, actions) = point.split_once('=').unwrap_or((point, ""));
        if !is_known(name) {
            return Err(format!("FAILPOINTS contains the unknown fault point `{name}`"));
        }
        configure(name, actions).map_err(|why| format!("FAILPOINTS, `{name}`: {why}"))?;
    }
    tracing::warn!(points = setting, "FAILPOINTS is set: fault injection is enabled on this node");
    Ok(())
}

#[cfg(feature = "fault-points")]
fn configure(name: &str, actions: &str) -> Result<(), String> {
    fail::cfg(name, actions)
}

#[cfg(not(feature = "fault-points"))]
fn configure(_: &str, _: &str) -> Result<(), String> {
    Ok(())
}

#[cfg(feature = "fault-points")]
mod armed {
    use std::io;

    pub(super) fn act(name: &str, action: Option<&str>) -> io::Result<()> {
        match action {
            Some("kill") => end_at_once(),
            Some("eio") => Err(io::Error::from_raw_os_error(libc::EIO)),
            Some("enospc") => Err(io::Error::from_raw_os_error(libc::ENOSPC)),
            _ => Err(io::Error::other(format!("injected failure at fault point {name}"))),
        }
    }

    /// Terminates the process like SIGKILL: no further code runs.
    fn end_at_once() -> ! {
        let own = rustix::process::getpid();
        // If the signal cannot be sent, `abort` is the closest alternative.
        let _sent = rustix::process::kill_process(own, rustix::process::Signal::KILL);
        std::process::abort()
    }
}

#[cfg(all(test, feature = "fault-points"))]
mod tests {
    #![allow(clippy::unwrap_used)]

    #[test]
    fn fault_point_performs_only_the_configured_action() {
        assert!(fault_point!("apply-before").is_ok());
        fail::cfg("apply-before", "1*return(eio)->1*return(enospc)->1*return->off").unwrap();
        let numbers = [Some(libc::EIO), Some(libc::ENOSPC), None];
        for number in numbers {
            assert_eq!(fault_point!("apply-before").unwrap_err().raw_os_error(), number);
        }
        assert!(fault_point!("apply-before").is_ok());
        assert!(fault_point!("apply-after").is_ok());
    }
}
