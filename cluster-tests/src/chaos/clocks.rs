//! Wall clocks that jump: each node runs with libfaketime, which reads the offset of its clock from a file.
//!
//! Only `CLOCK_REALTIME` may jump. Leases use the boot clock and timeouts the monotonic clock, and no real machine
//! sets those. Before the first fault, [`Clocks::prove`] checks on this machine, with the same settings as for the
//! nodes, that libfaketime does not affect these two clocks.
//!
//! Boot clocks can run at different speeds instead. libfaketime cannot do that without breaking timed waits, so the
//! small library `boot_clock.c` does it.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result};

/// Debian paths of the multithreaded variant of libfaketime.
const LIBRARIES: [&str; 3] = [
    "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib/aarch64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib/faketime/libfaketimeMT.so.1",
];
/// Clock offset that [`Clocks::prove`] sets, in seconds.
const PROOF_SECONDS: i64 = 3600;

/// The wall clocks of all nodes, with one file each.
#[derive(Debug)]
pub struct Clocks {
    library: PathBuf,
    folder: PathBuf,
}

impl Clocks {
    /// Creates clocks whose files are in `folder`.
    ///
    /// # Errors
    /// libfaketime is not installed, or it also changes other clocks.
    pub fn new(folder: &Path) -> Result<Self> {
        let found = LIBRARIES.iter().map(PathBuf::from).find(|path| path.is_file());
        let library = found.context("libfaketime is not installed")?;
        fs::create_dir_all(folder)?;
        let clocks = Self { library, folder: folder.to_owned() };
        clocks.prove()?;
        Ok(clocks)
    }

    fn file(&self, clock: &str) -> PathBuf {
        self.folder.join(clock)
    }

    /// Returns the command prefix that starts a process with this wall clock.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn launcher(&self, clock: &str) -> Result<Vec<String>> {
        self.set(clock, 0)?;
        Ok(vec![
            "env".to_owned(),
            format!("LD_PRELOAD={}", self.library.display()),
            format!("FAKETIME_TIMESTAMP_FILE={}", self.file(clock).display()),
            // Fake only the wall clock.
            "FAKETIME_DONT_FAKE_MONOTONIC=1".to_owned(),
            // Read the offset file on every call, so that changes apply at once. Disable libfaketime's shared memory,
            // and do not fake file timestamps.
            "FAKETIME_NO_CACHE=1".to_owned(),
            "FAKETIME_DISABLE_SHM=1".to_owned(),
            "NO_FAKE_STAT=1".to_owned(),
        ])
    }

    /// Same as [`Clocks::launcher`], with a boot clock that runs at `permille` thousandths of the real speed.
    ///
    /// # Errors
    /// The library cannot be compiled, or does not change the boot clock as expected.
    pub fn launcher_with_drift(&self, clock: &str, permille: u32) -> Result<Vec<String>> {
        let mut launcher = self.launcher(clock)?;
        if permille == 1_000 {
            return Ok(launcher);
        }
        // `env` uses the last value of a variable.
        let drift = self.drift_library()?;
        launcher.push(format!("LD_PRELOAD={}:{}", drift.display(), self.library.display()));
        launcher.push(format!("BOOT_CLOCK_PERMILLE={permille}"));
        let boot = |launcher: &[String]| -> Result<f64> {
            read_clocks(launcher)?.get(2).copied().context("the boot clock is missing")
        };
        let (before, drifted, after) = (boot(&[])?, boot(&launcher)?, boot(&[])?);
        let real = drifted * 1000.0 / f64::from(permille);
        anyhow::ensure!(
            (before..=after).contains(&real),
            "the boot clock shows {drifted} s instead of {permille} thousandths of {before} s"
        );
        Ok(launcher)
    }

    /// Compiles `boot_clock.c` on the first call, and returns the path of the library.
    fn drift_library(&self) -> Result<PathBuf> {
        let (source, library) = (self.file("boot_clock.c"), self.file("boot_clock.so"));
        if !library.is_file() {
            fs::write(&source, include_str!("boot_clock.c"))?;
            let mut compiler = Command::new("cc");
            compiler.args(["-shared", "-fPIC", "-O2", "-o"]).arg(&library).arg(&source).arg("-ldl");
            let output = compiler.output().context("running cc")?;
            anyhow::ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        }
        Ok(library)
    }

    /// Sets the offset of a clock in seconds. It applies the next time that a process reads the clock.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn set(&self, clock: &str, seconds: i64) -> Result<()> {
        let file = self.file(clock);
        let next = file.with_extension("next");
        fs::write(&next, format!("{seconds:+}\n"))?;
        fs::rename(&next, &file).context("setting a clock") // Atomic, so that no process reads a partial number.
    }

    /// Checks that the offset file changes the wall clock, but neither the monotonic nor the boot clock.
    fn prove(&self) -> Result<()> {
        let launcher = self.launcher("proof")?;
        self.set("proof", PROOF_SECONDS)?;
        let faked = read_clocks(&launcher)?;
        let real = read_clocks(&[])?;
        let moved: Vec<f64> = faked.iter().zip(&real).map(|(faked, real)| faked - real).collect();
        let [wall, monotonic, boot] = moved[..] else {
            anyhow::bail!("expected three clocks, got {moved:?}")
        };
        // The clocks are read one after another, so allow for some difference.
        let near = |seconds: f64, expected: f64| (seconds - expected).abs() < 30.0;
        anyhow::ensure!(
            near(wall, PROOF_SECONDS as f64),
            "libfaketime moved the wall clock by {wall} s"
        );
        anyhow::ensure!(
            near(monotonic, 0.0) && near(boot, 0.0),
            "libfaketime moved the monotonic clock by {monotonic} s and the boot clock by {boot} s"
        );
        Ok(())
    }
}

/// Returns the wall, monotonic and boot clocks of a process started with `launcher`, in seconds, as the C library
/// reports them.
fn read_clocks(launcher: &[String]) -> Result<Vec<f64>> {
    let script =
        "import time as t; print(t.time(), t.monotonic(), t.clock_gettime(t.CLOCK_BOOTTIME))";
    let mut words: Vec<&str> = launcher.iter().map(String::as_str).collect();
    words.extend(["python3", "-c", script]);
    let output = Command::new(words[0]).args(&words[1..]).output().context("running python3")?;
    anyhow::ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    printed.split_whitespace().map(|word| word.parse().context("parsing a clock value")).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn only_the_wall_clock_is_set_and_boot_clocks_can_drift() {
        let folder = tempfile::tempdir().unwrap();
        match Clocks::new(folder.path()) {
            Ok(clocks) => drop(clocks.launcher_with_drift("slow", 995).unwrap()),
            Err(why) if why.to_string().contains("not installed") => {
                crate::machine::not_run("clock jumps", &format!("{why:#}"));
            }
            Err(why) => panic!("{why:#}"),
        }
    }
}
