//! File systems for a single test, mounted in a temporary folder. Dropping [`Disks`] unmounts them and deletes the
//! folder.

use std::{
    fmt, fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context as _, Result};
use tempfile::TempDir;

use crate::machine::{missing, not_run, run};

/// Size of a file system. The image is sparse. xfs requires at least 300 MB.
const IMAGE_MEGABYTES: u32 = 320;

/// The type of a file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// ext4 with the mkfs defaults: data is written before the journal (`data=ordered`).
    Ext4,
    /// xfs with the mkfs defaults.
    Xfs,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Ext4 => "ext4",
            Self::Xfs => "xfs",
        })
    }
}

/// A folder with mounted file systems. Declare it before the cluster, so that the cluster is dropped first.
pub struct Disks {
    disks: Vec<Disk>,
    folder: TempDir,
}

/// A file system and its mount point.
pub struct Disk {
    point: PathBuf,
    /// The image or device. `None` for tmpfs.
    source: Option<PathBuf>,
}

impl Disks {
    /// Creates `count` file systems on image files. If this machine does not support this, reports the reason and
    /// returns `None`.
    ///
    /// # Errors
    /// An installed program fails.
    pub fn on_images(fault: &str, kind: Kind, count: usize) -> Result<Option<Self>> {
        let mkfs = format!("mkfs.{kind}");
        let programs = ["mount", "umount", "xfs_io", mkfs.as_str()];
        if let Some(why) = missing(&programs, &["/dev/loop-control"]) {
            not_run(&format!("{fault} on {kind}"), &why);
            return Ok(None);
        }
        let mut disks = Self::empty()?;
        for number in 1..=count {
            let image = disks.folder.path().join(format!("{number}.img"));
            let file = fs::File::create(&image)?;
            file.set_len(u64::from(IMAGE_MEGABYTES) << 20)?;
            make(kind, &image)?;
            if let Err(error) = disks.add(&image) {
                // A container may have loop devices but no permission to mount.
                not_run(&format!("{fault} on {kind}"), &format!("{error:#}"));
                return Ok(None);
            }
        }
        Ok(Some(disks))
    }

    /// Creates a tmpfs of `megabytes` for each of `count` nodes. If this machine does not support this, reports the
    /// reason and returns `None`.
    ///
    /// # Errors
    /// The folder cannot be created.
    pub fn in_memory(fault: &str, megabytes: u32, count: usize) -> Result<Option<Self>> {
        if let Some(why) = missing(&["mount", "umount"], &[]) {
            not_run(fault, &why);
            return Ok(None);
        }
        let mut disks = Self::empty()?;
        for _ in 0..count {
            let disk = Disk { point: disks.next_point()?, source: None };
            let (size, point) = (format!("size={megabytes}m,mode=0755"), disk.text());
            if let Err(error) = run("mount", &["-t", "tmpfs", "-o", &size, "tmpfs", &point]) {
                not_run(fault, &format!("{error:#}"));
                return Ok(None);
            }
            disks.disks.push(disk);
        }
        Ok(Some(disks))
    }

    /// Creates a folder without file systems.
    ///
    /// # Errors
    /// The folder cannot be created.
    pub fn empty() -> Result<Self> {
        let folder = tempfile::Builder::new().prefix("rookery-disks-").tempdir()?;
        Ok(Self { disks: Vec::new(), folder })
    }

    /// Mounts the file system of an image or device, and returns its number.
    ///
    /// # Errors
    /// The file system cannot be mounted.
    pub fn add(&mut self, source: &Path) -> Result<usize> {
        let disk = Disk { point: self.next_point()?, source: Some(source.to_owned()) };
        disk.mount()?;
        self.disks.push(disk);
        Ok(self.disks.len() - 1)
    }

    fn next_point(&self) -> Result<PathBuf> {
        let point = self.folder.path().join(format!("disk{}", self.disks.len() + 1));
        fs::create_dir_all(&point)?;
        Ok(point)
    }

    /// Returns the file system with this number.
    #[must_use]
    pub fn disk(&self, number: usize) -> &Disk {
        &self.disks[number]
    }

    /// Simulates a power cut of all file systems at once: data that is neither fsynced nor in the journal is lost.
    ///
    /// # Errors
    /// The file system does not shut down.
    pub fn cut(&self) -> Result<()> {
        let mut cuts = Vec::new();
        for disk in &self.disks {
            // Without `-f`, the in-memory journal is discarded instead of flushed.
            let mut command = Command::new("xfs_io");
            command.args(["-x", "-c", "shutdown"]).arg(&disk.point).stdin(Stdio::null());
            cuts.push(command.spawn().context("xfs_io")?);
        }
        for mut cut in cuts {
            let status = cut.wait()?;
            anyhow::ensure!(status.success(), "xfs_io shutdown: {status}");
        }
        Ok(())
    }

    /// Unmounts and remounts all file systems, which replays their journals. They must not be in use.
    ///
    /// # Errors
    /// A file system is in use, or cannot be mounted.
    pub fn replay(&self) -> Result<()> {
        self.disks.iter().try_for_each(Disk::replay)
    }
}

/// Creates a file system on an image or device.
///
/// # Errors
/// mkfs fails.
pub fn make(kind: Kind, on: &Path) -> Result<()> {
    let on = on.display().to_string();
    run(&format!("mkfs.{kind}"), &["-q", &on]).map(drop)
}

impl Disk {
    /// Returns the mount point.
    #[must_use]
    pub fn point(&self) -> &Path {
        &self.point
    }

    /// Returns the path for a node's data folder on this file system.
    #[must_use]
    pub fn data(&self) -> PathBuf {
        self.point.join("data")
    }

    fn text(&self) -> String {
        self.point.display().to_string()
    }

    fn mount(&self) -> Result<()> {
        let source = self.source.as_ref().context("a tmpfs is mounted once")?;
        run("mount", &["-o", "loop", &source.display().to_string(), &self.text()]).map(drop)
    }

    /// Unmounts and remounts the file system.
    ///
    /// # Errors
    /// The file system is in use, or cannot be mounted.
    pub fn replay(&self) -> Result<()> {
        run("umount", &[&self.text()])?;
        self.mount()
    }

    /// Makes the file system read-only while files are open, as ext4 does after an error.
    ///
    /// # Errors
    /// mount fails. Only ext4 supports this option.
    pub fn abort(&self) -> Result<()> {
        run("mount", &["-o", "remount,abort", &self.text()]).map(drop)
    }

    /// Returns the number of free bytes.
    ///
    /// # Errors
    /// `df` fails.
    pub fn free(&self) -> Result<u64> {
        let text = run("df", &["--output=avail", "-B1", &self.text()])?;
        text.lines().nth(1).and_then(|line| line.trim().parse().ok()).context("what df prints")
    }
}

impl Drop for Disks {
    fn drop(&mut self) {
        for disk in &self.disks {
            let point = disk.text();
            if run("umount", &[&point]).is_err() {
                // Use a lazy unmount, because an exiting process may still use the file system. The mount disappears
                // immediately for all other processes.
                let _ = run("umount", &["-l", &point]);
            }
        }
    }
}
