//! The browser policy that makes Chromium send a client certificate without asking.
//!
//! Chromium reads the policy from a fixed folder, so it applies to the whole machine. Therefore it covers only loopback
//! addresses. It is written once, and all concurrent tests share it.

use std::{fs, path::Path};

use anyhow::{Context as _, Result};

const FOLDER: &str = "/etc/chromium/policies/managed";
const FILE: &str = "rookery-tests.json";
/// Only root can write the folder. For other users, `./dev test` installs this file with sudo.
const POLICY: &str = include_str!("policy.json");

/// Makes Chromium choose the first certificate in its store for every port on this machine.
///
/// # Errors
/// The folder cannot be written.
pub fn choose_certificates() -> Result<()> {
    let path = Path::new(FOLDER).join(FILE);
    if fs::read_to_string(&path).is_ok_and(|written| written == POLICY) {
        return Ok(());
    }
    fs::create_dir_all(FOLDER).with_context(|| format!("creating {FOLDER}"))?;
    // Write a temporary file and rename it, because another test's browser may read the folder at the same time.
    let draft = Path::new(FOLDER).join(format!("{FILE}.{}", std::process::id()));
    fs::write(&draft, POLICY).with_context(|| format!("writing {}", draft.display()))?;
    fs::rename(&draft, &path).with_context(|| format!("writing {}", path.display()))
}
