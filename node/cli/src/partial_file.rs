//! A new file that gets its name only when it is complete. An incomplete file could be mistaken for a backup.

use std::{
    fs::{self, File, OpenOptions, TryLockError},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use crate::{CommandError, Result, audit::new_file};

/// A file that only its owner can read. It is deleted on drop unless it was published or can be resumed.
pub(crate) struct PartialFile {
    pub(crate) file: File,
    partial: PathBuf,
    path: PathBuf,
    is_resumable: bool,
}

impl PartialFile {
    /// Creates a file beside `path`. Fails at once if that name is taken.
    pub(crate) fn create(path: &Path) -> Result<Self> {
        new_file(path)?;
        fs::remove_file(path).map_err(|error| CommandError::file(path, &error))?;
        let partial = path.with_file_name(format!("export-{}.partial", uuid::Uuid::now_v7()));
        Ok(Self { file: new_file(&partial)?, partial, path: path.to_owned(), is_resumable: false })
    }

    /// Like [`Self::create`], for the file `PATH.SOURCE.partial`. It stays after a failure unless it is empty, and the
    /// next call opens it again with its content.
    pub(crate) fn resumable(path: &Path, source: &str) -> Result<Self> {
        new_file(path)?;
        fs::remove_file(path).map_err(|error| CommandError::file(path, &error))?;
        let mut partial = path.as_os_str().to_owned();
        partial.push(format!(".{source}.partial"));
        let partial = PathBuf::from(partial);
        let conflict = |why: &str| CommandError::conflict(format!("{} {why}", partial.display()));
        // The name is predictable, so another user could have prepared the file.
        let user = rustix::process::geteuid().as_raw();
        match fs::symlink_metadata(&partial) {
            Ok(it) if it.is_file() && it.uid() == user && it.mode() & 0o077 == 0 => {}
            Ok(_) => return Err(conflict("is not a private file of this user; delete it")),
            Err(_) => drop(new_file(&partial)?),
        }
        let file = OpenOptions::new().read(true).write(true).open(&partial);
        let file = file.map_err(|error| CommandError::file(&partial, &error))?;
        // Some file systems have no locks.
        if matches!(file.try_lock(), Err(TryLockError::WouldBlock)) {
            return Err(conflict("is being written by another command; wait until it has ended"));
        }
        Ok(Self { file, partial, path: path.to_owned(), is_resumable: true })
    }

    /// Returns whether the file stays when this value is dropped.
    pub(crate) fn is_kept(&self) -> bool {
        self.is_resumable && self.file.metadata().is_ok_and(|it| it.len() > 0)
    }

    /// Durably gives the file its final name, which must still be free.
    pub(crate) fn publish(self) -> Result<()> {
        let path = self.path.as_path();
        let failed = |error| CommandError::file(path, &error);
        self.file.sync_all().map_err(failed)?;
        // Claim the name first, because a rename replaces an existing file.
        new_file(path)?;
        fs::rename(&self.partial, path)
            .inspect_err(|_| drop(fs::remove_file(path)))
            .map_err(failed)?;
        // A directory can be writable without being readable.
        File::open(path.with_file_name(".")).map_or(Ok(()), |it| it.sync_all()).map_err(failed)
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        if !self.is_kept() {
            let _ = fs::remove_file(&self.partial); // A published file no longer has this name.
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn finished_file_never_replaces_another_one() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("export");
        let files = [("first", true), ("second", false)]
            .map(|(content, is_free)| (PartialFile::create(&path).unwrap(), content, is_free));
        for (mut partial, content, is_free) in files {
            partial.file.write_all(content.as_bytes()).unwrap();
            assert_eq!(partial.publish().is_ok(), is_free);
            assert_eq!(fs::read_to_string(&path).unwrap(), "first");
        }
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }
}
