//! The one rule for all files that contain a key, a password or a passphrase of a node.
//!
//! The file must belong to this process's user or to root. Other users must have no access. The group may read the file
//! only if it is read-only for this process, as in a Kubernetes volume. Symbolic links are followed, and the rule applies
//! to the file that was opened.

use std::{
    fs::{File, OpenOptions},
    io::{self, Read as _},
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    path::Path,
};

use zeroize::Zeroizing;

/// Why a file cannot be used. The message follows the path of the file.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file cannot be opened or read.
    #[error("cannot be read: {0}")]
    Io(#[from] io::Error),
    /// The path names a folder, a pipe or a device.
    #[error("is not a regular file")]
    NotRegular,
    /// The file belongs to the user with this ID.
    #[error("belongs to another user (uid {0})")]
    Owner(u32),
    /// The file has these permissions.
    #[error("is accessible to other users (mode {0:04o})")]
    Mode(u32),
}

impl Error {
    /// Returns what to do.
    #[must_use]
    pub fn advice(&self) -> &'static str {
        match self {
            Self::Io(_) | Self::NotRegular => "check the path and the permissions",
            Self::Owner(_) => {
                "run this as that user, or give the file to the node's user or to root"
            }
            Self::Mode(_) => {
                "run `chmod 0600` on it, or set `defaultMode: 0440` in a Kubernetes volume"
            }
        }
    }
}

/// Opens a regular file that need not be secret. Does not block if the path names a pipe.
///
/// # Errors
/// [`Error::Io`] or [`Error::NotRegular`].
pub fn open_regular(path: &Path) -> Result<File, Error> {
    let file = OpenOptions::new().read(true).custom_flags(libc::O_NONBLOCK).open(path)?;
    if file.metadata()?.is_file() { Ok(file) } else { Err(Error::NotRegular) }
}

/// Opens a secret file.
///
/// # Errors
/// The file cannot be opened, or it violates the rule.
pub fn open(path: &Path) -> Result<File, Error> {
    let file = open_regular(path)?;
    let metadata = file.metadata()?;
    check(metadata.uid(), metadata.mode() & 0o7777, super::effective_user())?;
    Ok(file)
}

/// Reads at most `bytes_max` + 1 bytes, so that the caller can detect a file that is too long.
///
/// # Errors
/// [`Error::Io`] if the file cannot be read.
pub fn read(file: File, bytes_max: usize) -> Result<Zeroizing<Vec<u8>>, Error> {
    // Preallocated, because a growing buffer would leave parts of the secret in memory.
    let mut content = Zeroizing::new(Vec::with_capacity(bytes_max + 1));
    file.take(bytes_max as u64 + 1).read_to_end(&mut content)?;
    Ok(content)
}

fn check(owner: u32, mode: u32, user: u32) -> Result<(), Error> {
    if owner != user && owner != 0 {
        return Err(Error::Owner(owner));
    }
    // A file that this user wrote with mode 0640 is usually the result of a umask, and not shared on purpose.
    let is_read_only = owner != user || mode & 0o200 == 0;
    let allowed = if is_read_only { 0o640 } else { 0o600 };
    if mode & 0o777 & !allowed == 0 { Ok(()) } else { Err(Error::Mode(mode)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_owner_and_a_reading_group_may_have_access() {
        const NODE: u32 = 65_532;
        for (owner, mode, user, expected) in [
            (NODE, 0o600, NODE, true),
            (NODE, 0o440, NODE, true),
            (0, 0o440, NODE, true), // A Kubernetes secret with fsGroup, or a systemd credential.
            (0, 0o640, NODE, true), // Debian's group ssl-cert.
            (0, 0o440, 0, true),
            (0, 0o640, 0, false),
            (NODE, 0o640, NODE, false),
            (0, 0o660, NODE, false),
            (0, 0o444, NODE, false),
            (1_000, 0o440, NODE, false),
            (NODE, 0o600, 0, false),
        ] {
            assert_eq!(check(owner, mode, user).is_ok(), expected, "{owner} {mode:o} {user}");
        }
    }
}
