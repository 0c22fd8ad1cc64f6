//! Reads a secret from the standard output of a command, with limits on size and time.

use std::{
    io::{self, Read},
    os::unix::process::CommandExt as _,
    process::{Child, Command, Stdio},
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, kill_process_group};
use zeroize::Zeroizing;

/// Maximum size of the standard error output that is logged, in bytes.
const STDERR_BYTES_MAX: u64 = 4 * 1024;
/// Polling interval while waiting for the command to exit.
const PAUSE: Duration = Duration::from_millis(5);

/// Runs a command and returns its standard output. Its standard error is logged with `purpose` as the message.
///
/// At most `bytes_max` bytes of the output are read. To detect longer output, pass one byte more than is allowed. The
/// command runs in its own process group, which is killed on timeout.
///
/// # Errors
/// Fails if the command cannot be started, exits with an error, or runs longer than `limit`. The error text is meant to
/// be printed after the command's name.
pub fn secret_output(
    program: &str,
    arguments: &[String],
    purpose: &'static str,
    bytes_max: usize,
    limit: Duration,
) -> Result<Zeroizing<Vec<u8>>, String> {
    let mut child = Command::new(program)
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0)
        .spawn()
        .map_err(|error| format!("cannot be started: {error}"))?;
    let (sender, output) = mpsc::channel();
    if let Some(stdout) = child.stdout.take() {
        thread::spawn(move || sender.send(read(stdout, bytes_max)));
    }
    if let Some(stderr) = child.stderr.take() {
        let program = program.to_owned();
        thread::spawn(move || log_lines(&program, purpose, stderr));
    }
    let outcome = wait(&mut child, &output, limit);
    if outcome.is_err() {
        // The process may already have exited or been killed. Both calls are safe, and `wait` reaps it.
        let _ = child.kill();
        let _ = child.wait();
    }
    outcome
}

/// Reads the command's output. Allocates the whole capacity at once, because a growing buffer would leave copies of the
/// secret in freed memory.
fn read(stdout: impl Read, bytes_max: usize) -> io::Result<Zeroizing<Vec<u8>>> {
    let mut content = Zeroizing::new(Vec::with_capacity(bytes_max));
    stdout.take(bytes_max as u64).read_to_end(&mut content)?;
    Ok(content)
}

/// Waits until the command has closed its output and exited successfully, or until the timeout.
fn wait(
    child: &mut Child,
    output: &mpsc::Receiver<io::Result<Zeroizing<Vec<u8>>>>,
    limit: Duration,
) -> Result<Zeroizing<Vec<u8>>, String> {
    let until = Instant::now() + limit;
    let late = || format!("timed out after {} s and was killed", limit.as_secs_f32());
    let content = match output.recv_timeout(limit) {
        Ok(content) => {
            content.map_err(|error| format!("produced output that could not be read: {error}"))?
        }
        Err(_) => {
            end_group(child);
            return Err(late());
        }
    };
    loop {
        match child.try_wait() {
            Ok(Some(status)) if status.success() => return Ok(content),
            Ok(Some(status)) => return Err(format!("failed: {status}")),
            Ok(None) if Instant::now() < until => thread::sleep(PAUSE),
            Ok(None) => {
                end_group(child);
                return Err(late());
            }
            Err(error) => return Err(format!("has an unknown exit status: {error}")),
        }
    }
}

/// Kills the command and all processes that it started. The command must not have been reaped yet, because its process
/// ID could be reused.
fn end_group(child: &Child) {
    // The group may have no processes left.
    let _ = kill_process_group(Pid::from_child(child), Signal::KILL);
}

fn log_lines(program: &str, purpose: &'static str, stderr: impl Read) {
    let mut text = Vec::new();
    // On a read error, log whatever was read so far.
    let _ = stderr.take(STDERR_BYTES_MAX).read_to_end(&mut text);
    for line in String::from_utf8_lossy(&text).lines() {
        tracing::warn!(program, line = %line.escape_debug(), "{purpose}");
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn command_must_print_and_succeed_in_time() {
        let check = |script: &str, expected: Result<&str, &str>| {
            let arguments = ["-c", script].map(str::to_owned);
            let limit = Duration::from_millis(500);
            let got = secret_output("sh", &arguments, "a test's command", 8, limit);
            let got = got.map(|content| String::from_utf8_lossy(&content).into_owned());
            match (got, expected) {
                (Ok(got), Ok(expected)) => assert_eq!(got, expected),
                (Err(got), Err(part)) => assert!(got.contains(part), "{got}"),
                (got, expected) => unreachable!("{script}: {got:?}, expected {expected:?}"),
            }
        };
        check("printf abc; echo words >&2", Ok("abc"));
        check("printf 0123456789", Ok("01234567"));
        check("printf abc; exit 3", Err("failed"));
        check("printf secret; exec sleep 5", Err("timed out"));
        check("kill -9 $$", Err("failed"));
        // Processes that the command has started are killed too.
        let folder = tempfile::tempdir().unwrap();
        let late = folder.path().join("late");
        let script = format!("(sleep 1; touch {}) & exec sleep 5", late.display());
        check(&script, Err("timed out"));
        thread::sleep(Duration::from_millis(1200));
        assert!(!late.exists());
        let none = secret_output("/nowhere/at/all", &[], "none", 8, Duration::from_secs(1));
        assert!(none.is_err_and(|why| why.contains("cannot be started")));
    }
}
