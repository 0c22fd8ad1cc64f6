//! Finds the `rookery` binary that was built next to the tests, and runs its commands.

use std::{
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use anyhow::{Context as _, Result, bail};
use tokio::process::Command;

/// Timeout for a command run by a test.
const COMMAND_LIMIT: Duration = Duration::from_secs(60);

/// Returns the path of the binary: `ROOKERY_BIN`, or `rookery` in the target folder of this program.
///
/// # Errors
/// The binary does not exist. The error says how to build it.
pub fn path() -> Result<PathBuf> {
    if let Some(path) = std::env::var_os("ROOKERY_BIN") {
        let path = PathBuf::from(path);
        anyhow::ensure!(
            path.is_file(),
            "ROOKERY_BIN is set to {}, which is not a file",
            path.display()
        );
        return Ok(path);
    }
    let program = std::env::current_exe().context("locating this executable")?;
    let beside = program.ancestors().skip(1).take(2).map(|folder| folder.join("rookery"));
    match beside.into_iter().find(|candidate| candidate.is_file()) {
        Some(path) => Ok(path),
        None => bail!(
            "there is no `rookery` binary beside {}; run `cargo build -p rookery` first, or set ROOKERY_BIN",
            program.display()
        ),
    }
}

/// The result of a command.
#[derive(Debug)]
pub struct Output {
    /// Exit code, or -1 if the command was killed by a signal.
    pub code: i32,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
}

/// Runs `rookery` with `arguments` in `folder`. Does not inherit this process's `ROOKERY_` variables.
///
/// # Errors
/// The binary is missing, or the command does not exit within a minute.
pub async fn run(
    folder: &Path,
    environment: &[(String, String)],
    arguments: &[&str],
) -> Result<Output> {
    let mut command = command()?;
    command.current_dir(folder).args(arguments).envs(environment.iter().cloned());
    command.stdin(Stdio::null()).kill_on_drop(true);
    let output = tokio::time::timeout(COMMAND_LIMIT, command.output())
        .await
        .with_context(|| format!("`rookery {}` timed out", arguments.join(" ")))??;
    Ok(Output {
        code: output.status.code().unwrap_or(-1),
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    })
}

/// Same as [`run`], for commands that must succeed. Returns their standard output.
///
/// # Errors
/// Same as for [`run`], or the exit code is not 0. The error contains the output.
pub async fn succeed(
    folder: &Path,
    environment: &[(String, String)],
    arguments: &[&str],
) -> Result<String> {
    let output = run(folder, environment, arguments).await?;
    anyhow::ensure!(
        output.code == 0,
        "`rookery {}` exited with {}\n{}{}",
        arguments.join(" "),
        output.code,
        output.stdout,
        output.stderr
    );
    Ok(output.stdout)
}

/// Returns a command that runs the binary without inheriting any `ROOKERY_` variables.
///
/// # Errors
/// The binary is missing.
pub fn command() -> Result<Command> {
    launched(&[])
}

/// Same as [`command`], but starts the binary through a launcher, such as `nsenter`, that replaces itself with the
/// binary.
///
/// # Errors
/// The binary is missing.
pub fn launched(launcher: &[String]) -> Result<Command> {
    let path = path()?;
    let mut command = match launcher.split_first() {
        None => Command::new(path),
        Some((program, arguments)) => {
            let mut command = Command::new(program);
            command.args(arguments).arg(path);
            command
        }
    };
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("ROOKERY_") {
            command.env_remove(name);
        }
    }
    command.env("NO_COLOR", "1");
    Ok(command)
}
