//! The data folder: accessible only to its owner, used by one process at a time, with files that are replaced
//! atomically.

use std::{
    fs::{self, File, OpenOptions, TryLockError},
    io::{self, Seek, Write},
    os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt},
    path::Path,
};

use super::{Error, Result};

/// Name of the subfolder with the storage engine's files.
pub const STORE_FOLDER: &str = "store";
/// Name of the subfolder with the sentinel.
pub const SENTINEL_FOLDER: &str = "sentinel";

const LOCK_FILE: &str = "lock";

/// Creates a folder with mode 0700 if it does not exist. Removes the group's access to a folder of this user, because
/// Kubernetes adds it each time it mounts a volume.
///
/// # Errors
/// [`Error::Folder`] if the path is not a folder, or other users can access it; [`Error::Io`] if a file operation fails.
pub fn make_private_folder(path: &Path) -> Result<()> {
    let shown = path.display();
    let failed = || Error::io(format!("the folder {shown} cannot be used"));
    match fs::DirBuilder::new().mode(0o700).create(path) {
        Ok(()) => sync_parent(path)?,
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        Err(error) => return Err(failed()(error)),
    }
    let metadata = fs::metadata(path).map_err(failed())?;
    check_folder(path, &metadata)?;
    if metadata.uid() == rookery_base::os::effective_user() && metadata.mode() & 0o070 != 0 {
        fs::set_permissions(path, fs::Permissions::from_mode(0o700)).map_err(failed())?;
        tracing::info!(path = %shown, "removed the group's access to a folder");
    }
    Ok(())
}

/// Checks that [`make_private_folder`] will accept a data folder and its subfolders. Changes nothing.
///
/// # Errors
/// Same as for [`make_private_folder`].
pub fn check_data_folder(path: &Path) -> Result<()> {
    let failed = |path: &Path| Error::io(format!("the folder {} cannot be used", path.display()));
    for folder in [path.to_owned(), path.join(STORE_FOLDER), path.join(SENTINEL_FOLDER)] {
        match fs::metadata(&folder) {
            Ok(metadata) => check_folder(&folder, &metadata)?,
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(failed(&folder)(error));
            }
            Err(_) => {}
        }
    }
    let written = if path.exists() { path } else { parent(path) };
    check_writable(written).map_err(failed(written))
}

/// Accepts a folder of this user that is closed to others. Also accepts the root of a volume, which belongs to root and
/// is shared with this user's group. Its mode cannot be changed, but all that a node creates in it is private.
fn check_folder(path: &Path, metadata: &fs::Metadata) -> Result<()> {
    let (shown, owner, mode) = (path.display(), metadata.uid(), metadata.mode() & 0o7777);
    let why = if !metadata.is_dir() {
        format!("{shown} is not a folder")
    } else if owner == rookery_base::os::effective_user() {
        if mode & 0o007 == 0 {
            return Ok(());
        }
        format!("{shown} is accessible to other users (mode {mode:04o}); run: chmod 0700 {shown}")
    } else if owner != 0 || check_writable(path).is_err() {
        format!("{shown} belongs to another user (uid {owner}); give it to the node's user")
    } else if mode & 0o002 != 0 {
        format!(
            "every user can write to {shown} (mode {mode:04o}); set node.data to a new folder inside it"
        )
    } else {
        return Ok(());
    };
    Err(Error::Folder(why))
}

fn check_writable(folder: &Path) -> io::Result<()> {
    use rustix::fs::Access;
    Ok(rustix::fs::access(folder, Access::WRITE_OK | Access::EXEC_OK)?)
}

/// Fsyncs a folder, so that created, renamed and deleted files in it survive a power cut.
///
/// # Errors
/// [`Error::Io`] if the folder cannot be opened or synced.
pub fn sync_folder(path: &Path) -> Result<()> {
    let failed = || Error::io(format!("the folder {} cannot be synced", path.display()));
    File::open(path).map_err(failed())?.sync_all().map_err(failed())
}

fn sync_parent(path: &Path) -> Result<()> {
    sync_folder(parent(path))
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Locks the data folder for this process until the returned file is dropped.
pub(super) fn lock(folder: &Path) -> Result<File> {
    let path = folder.join(LOCK_FILE);
    let failed = || Error::io(format!("the file {} cannot be locked", path.display()));
    let file = OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .mode(0o600)
        .open(&path)
        .map_err(failed())?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(Error::Folder(format!(
            "{} is in use by another process; stop that process, or use a different data folder",
            folder.display()
        ))),
        Err(TryLockError::Error(error)) => Err(failed()(error)),
    }
}

/// Atomically replaces a file, or creates it, with this content and mode 0600. After a crash, either the old or the new
/// file exists.
///
/// Afterwards the old content is overwritten with zeros. This has no effect on copy-on-write file systems, and it does
/// not reach spare blocks on SSDs.
///
/// # Errors
/// [`Error::Io`] if a file operation fails. After an error, either the old or the new file exists, and a temporary file
/// may remain.
pub fn replace_file(path: &Path, content: &[u8]) -> Result<()> {
    let failed = || Error::io(format!("the file {} cannot be replaced", path.display()));
    let new = path.with_extension("new");
    match fs::remove_file(&new) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed()(error)),
        Ok(()) | Err(_) => {}
    }
    let old = OpenOptions::new().write(true).open(path).ok();
    let mut file =
        OpenOptions::new().write(true).create_new(true).mode(0o600).open(&new).map_err(failed())?;
    file.write_all(content).and_then(|()| file.sync_all()).map_err(failed())?;
    fs::rename(&new, path).map_err(failed())?;
    sync_parent(path)?;
    if let Some(old) = old
        && let Err(error) = wipe(old)
    {
        tracing::warn!(%error, path = %path.display(), "could not securely erase the old version of the file");
    }
    Ok(())
}

fn wipe(mut file: File) -> io::Result<()> {
    let len = file.metadata()?.len();
    file.rewind()?;
    io::copy(&mut io::Read::take(io::repeat(0), len), &mut file)?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_folder_is_made_private_and_an_open_one_is_refused() {
        let parent = tempfile::tempdir().unwrap();
        let folder = parent.path().join("data");
        make_private_folder(&folder).unwrap();
        assert_eq!(fs::metadata(&folder).unwrap().mode() & 0o777, 0o700);
        make_private_folder(&folder).unwrap();
        for mode in [0o750, 0o2770] {
            fs::set_permissions(&folder, fs::Permissions::from_mode(mode)).unwrap();
            check_data_folder(&folder).unwrap();
            assert_eq!(
                fs::metadata(&folder).unwrap().mode() & 0o7777,
                mode,
                "a check changes nothing"
            );
            make_private_folder(&folder).unwrap();
            assert_eq!(fs::metadata(&folder).unwrap().mode() & 0o7777, 0o700);
        }
        for mode in [0o755, 0o705, 0o777, 0o701] {
            fs::set_permissions(&folder, fs::Permissions::from_mode(mode)).unwrap();
            let error = make_private_folder(&folder).unwrap_err().to_string();
            assert!(error.contains("chmod 0700"), "{error}");
        }
        let file = parent.path().join("file");
        fs::write(&file, "").unwrap();
        assert!(make_private_folder(&file).unwrap_err().to_string().contains("not a folder"));
        assert!(make_private_folder(&parent.path().join("no/where")).is_err());
    }

    #[test]
    fn file_is_replaced_atomically_and_stays_private() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("file");
        fs::write(folder.path().join("file.new"), "left over by a crash").unwrap();
        for content in ["one", "longer than one", ""] {
            let before = File::open(&path).ok();
            replace_file(&path, content.as_bytes()).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), content);
            assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
            if let Some(mut before) = before {
                let mut old = Vec::new();
                io::Read::read_to_end(&mut before, &mut old).unwrap();
                assert!(old.iter().all(|byte| *byte == 0), "the old content was overwritten");
            }
        }
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }
}
