//! A real browser: Debian's headless Chromium, driven through chromedriver (W3C WebDriver), with client certificates in
//! its own NSS store.
//!
//! ```text
//! Profile   a temporary HOME with .pki/nssdb: the cluster's CA, at most one client certificate; downloads
//!   └ Browser   chromedriver with that HOME, and the Chromium that it starts; both are killed on drop
//!       └ look    automatic checks of the current page
//! Site      the same pages without a browser: HTTPS with a client certificate, fast enough to test hundreds of pages
//! Html      the visible content of such a page: its text and controls
//! ```
//!
//! Chromium asks which certificate to send unless a machine-wide policy selects one ([`policy`]). Each profile has at
//! most one certificate, so each profile represents one identity. Every wait has a timeout.

mod axe;
mod driver;
pub mod html;
mod look;
mod policy;
mod profile;
mod site;
mod wording;

pub use driver::{Browser, MEDIUM, NARROW, Size, Theme, WIDE};
pub use html::{Control, Html};
pub use look::Findings;
pub use policy::choose_certificates;
pub use profile::Profile;
pub use site::{Answer, Site};

use std::path::PathBuf;

use anyhow::{Context as _, Result};
use rustix::{
    process::geteuid,
    thread::{CapabilitySet, UnshareFlags},
};

use crate::machine;

/// Path of the browser.
const CHROMIUM: &str = "/usr/bin/chromium";
/// Path of chromedriver.
const CHROMEDRIVER: &str = "/usr/bin/chromedriver";

/// Prepares the calling test for a browser, and returns whether this machine can run one. If it cannot, prints
/// `NOT RUN` with the reason. Call it before the test starts a node, because it changes the network namespace.
#[must_use]
pub fn prepare(what: &str) -> bool {
    let programs = ["chromium", "chromedriver", "certutil", "pk12util", "openssl", "ip"];
    let why = machine::missing_program(&programs).or_else(|| {
        let prepared =
            choose_certificates().and_then(|()| isolate_network()).and_then(|()| limit_priority());
        prepared.err().map(|error| format!("{error:#}"))
    });
    match why {
        Some(why) => {
            machine::not_run(what, &why);
            false
        }
        None => true,
    }
}

/// Moves this thread into a new network namespace with only a loopback interface. Threads and processes that it starts
/// afterwards inherit the namespace.
///
/// Chromium aborts all requests with `ERR_NETWORK_CHANGED` when any interface gains or loses an address. In the
/// namespace of the machine, this happens whenever a chaos test starts or ends. Only root can create a namespace, and
/// only root runs the chaos tests, so this does nothing for other users.
fn isolate_network() -> Result<()> {
    if !geteuid().is_root() {
        return Ok(());
    }
    #[allow(deprecated)] // The function is unsound only with `UnshareFlags::FILES`.
    rustix::thread::unshare(UnshareFlags::NEWNET).context("creating a network namespace")?;
    machine::run("ip", &["link", "set", "lo", "up"]).map(drop)
}

/// Keeps the programs that this thread starts from raising their priority.
///
/// As root, Chromium runs some of its threads at nice -8, where each gets six times the CPU share of a node's thread.
/// The nodes of this and other tests would starve.
fn limit_priority() -> Result<()> {
    if !geteuid().is_root() {
        return Ok(());
    }
    rustix::thread::remove_capability_from_bounding_set(CapabilitySet::SYS_NICE)
        .context("dropping CAP_SYS_NICE")
}

/// Returns the folder for screenshots: `studio-screenshots` in the target folder or the temporary folder.
#[must_use]
pub fn screenshots() -> PathBuf {
    let target = std::env::var_os("CARGO_TARGET_DIR").map(PathBuf::from);
    target.unwrap_or_else(std::env::temp_dir).join("studio-screenshots")
}
