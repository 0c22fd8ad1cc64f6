//! Runs the programs that create networks, and reports their errors.

use std::process::{Command, Stdio};

use anyhow::{Context as _, Result};

/// Runs a program and waits for it to exit.
pub(super) fn tool(program: &str, arguments: &[&str]) -> Result<()> {
    output(program, arguments).map(drop)
}

/// Runs a program, waits for it to exit and returns its standard output.
pub(super) fn output(program: &str, arguments: &[&str]) -> Result<String> {
    let output = Command::new(program)
        .args(arguments)
        .stdin(Stdio::null())
        .output()
        .with_context(|| format!("running {program}"))?;
    let said = String::from_utf8_lossy(&output.stderr);
    anyhow::ensure!(
        output.status.success(),
        "`{program} {}`: {}: {}",
        arguments.join(" "),
        output.status,
        said.trim()
    );
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Runs `ip` (iproute2).
pub(super) fn ip(arguments: &[&str]) -> Result<()> {
    tool("ip", arguments)
}

/// Runs a command in the network namespace that the file `namespace` refers to.
pub(super) fn nsenter(namespace: &str, command: &[&str]) -> Result<()> {
    let net = format!("--net={namespace}");
    tool("nsenter", &[&[net.as_str(), "--"], command].concat())
}
