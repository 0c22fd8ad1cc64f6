//! What the test machine supports, and how a test reports what it had to skip.
//!
//! If the machine lacks something, the test prints `NOT RUN: <fault>: <why>` and appends the same line to the file that
//! `ROOKERY_NOT_RUN` names. The summary of `./dev test` lists these lines.

use std::{env, fs::OpenOptions, io::Write as _, path::Path, process::Command, str::FromStr};

use anyhow::{Context as _, Result};

/// Reports that this machine cannot inject a fault, and why. A summary counts these lines.
#[allow(clippy::print_stdout)] // Shown in the test output.
pub fn not_run(fault: &str, why: &str) {
    let line = format!("NOT RUN: {fault}: {why}");
    println!("{line}");
    let Some(path) = env::var_os("ROOKERY_NOT_RUN") else { return };
    let file = OpenOptions::new().create(true).append(true).open(path);
    if let Ok(mut file) = file {
        // Errors are ignored, because the line was already printed.
        let _ = writeln!(file, "{line}");
    }
}

/// Parses the environment variable `name`, such as `POWER_CUT_ROUNDS`. Returns `otherwise` if it is not set, as in
/// `./dev test`.
///
/// # Errors
/// The value of the variable cannot be parsed.
pub fn parameter<T: FromStr>(name: &str, otherwise: T) -> Result<T> {
    match env::var(name) {
        Ok(text) => text.parse().ok().with_context(|| format!("{name} is {text:?}")),
        Err(_) => Ok(otherwise),
    }
}

/// Returns `full` if `ROOKERY_FULL_SIZE=1`, and otherwise `small`, which keeps `./dev test` fast.
pub fn scaled<T>(small: T, full: T) -> T {
    if env::var_os("ROOKERY_FULL_SIZE").is_some_and(|value| value == "1") { full } else { small }
}

/// Returns why this machine cannot inject faults of this kind: no root, a missing program or a missing device. Returns
/// `None` if it can.
#[must_use]
pub fn missing(programs: &[&str], devices: &[&str]) -> Option<String> {
    let root = Command::new("id").arg("-u").output().is_ok_and(|it| it.stdout == b"0\n");
    if !root {
        return Some("this needs root".to_owned());
    }
    missing_program(programs).or_else(|| {
        let device = devices.iter().find(|device| !Path::new(device).exists())?;
        Some(format!("there is no {device}"))
    })
}

/// Describes the first of these programs that is not installed, if any.
#[must_use]
pub fn missing_program(programs: &[&str]) -> Option<String> {
    let absent = |program: &&&str| {
        let found = env::var_os("PATH").is_some_and(|path| {
            env::split_paths(&path).any(|folder| folder.join(program).is_file())
        });
        !found
    };
    programs.iter().find(absent).map(|program| format!("there is no program {program}"))
}

/// Returns a memory size from the status of a running process, such as `VmRSS` (resident) or `VmHWM` (its peak).
#[must_use]
pub fn memory_mib(pid: u32, field: &str) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let (_, rest) = status.split_once(&format!("{field}:"))?;
    let kib: u64 = rest.split_whitespace().next()?.parse().ok()?;
    Some(kib / 1024)
}

/// Runs a program that must succeed.
///
/// # Errors
/// The program cannot be started, or it fails. The error contains its standard error.
pub fn run(program: &str, arguments: &[&str]) -> Result<String> {
    let output = Command::new(program).args(arguments).output().context(program.to_owned())?;
    anyhow::ensure!(
        output.status.success(),
        "`{program} {}`: {}: {}",
        arguments.join(" "),
        output.status,
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
