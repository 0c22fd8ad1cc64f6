//! The second-factor session of a context. Its token is stored next to the context, in a file that only the owner can read.
//!
//! ```text
//! <folder of context.toml>/session.toml     token, expires_unix_ms     0600
//! ```

use std::{
    fs,
    io::Write as _,
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
    time::{SystemTime, UNIX_EPOCH},
};

use serde::{Deserialize, Serialize};
use tonic::metadata::{Ascii, MetadataValue};
use zeroize::Zeroizing;

use crate::context::Error;

/// Name of the session file, next to `context.toml`.
pub const SESSION_FILE: &str = "session.toml";
/// Metadata key that carries the session token.
pub const SESSION_HEADER: &str = "rookery-session";
/// Maximum size of a session file in bytes.
const FILE_BYTES_MAX: u64 = 4 * 1024;

/// A session that was opened with a one-time code. The token is zeroized on drop and never printed.
#[derive(Clone)]
pub struct Session {
    token: Zeroizing<String>,
    /// Expiry time, in milliseconds since the Unix epoch.
    pub expires_unix_ms: i64,
}

#[derive(Deserialize, Serialize)]
struct SessionFile {
    token: String,
    expires_unix_ms: i64,
}

impl std::fmt::Debug for Session {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Session")
            .field("expires_unix_ms", &self.expires_unix_ms)
            .finish_non_exhaustive()
    }
}

impl Session {
    /// Creates a session from a token that `LogIn` returned.
    #[must_use]
    pub fn new(token: &str, expires_unix_ms: i64) -> Self {
        Self { token: Zeroizing::new(token.to_owned()), expires_unix_ms }
    }

    /// Loads the session from a context folder. An expired or malformed session is deleted.
    #[must_use]
    pub fn load(folder: &Path) -> Option<Self> {
        let path = folder.join(SESSION_FILE);
        let short = fs::metadata(&path).ok()?.len() <= FILE_BYTES_MAX;
        let text =
            if short { Zeroizing::new(fs::read_to_string(&path).ok()?) } else { return None };
        let kept = toml::from_str::<SessionFile>(&text).ok().map(|file| Self {
            token: Zeroizing::new(file.token),
            expires_unix_ms: file.expires_unix_ms,
        });
        let kept = kept.filter(|session| session.expires_unix_ms > now_unix_ms());
        if kept.is_none() {
            let _ = fs::remove_file(&path); // Best effort: the next login overwrites the file anyway.
        }
        kept
    }

    /// Stores the session in a context folder, readable by its owner only.
    ///
    /// # Errors
    /// [`Error::Read`] if the session file cannot be written.
    pub fn keep(&self, folder: &Path) -> Result<(), Error> {
        let path = folder.join(SESSION_FILE);
        let part = folder.join(format!("{SESSION_FILE}.part"));
        let file =
            SessionFile { token: self.token.to_string(), expires_unix_ms: self.expires_unix_ms };
        let text = Zeroizing::new(toml::to_string(&file).unwrap_or_default());
        let _wiped = Zeroizing::new(file.token);
        let write = || {
            let _ = fs::remove_file(&part); // A leftover file may have other permissions.
            let mut options = fs::OpenOptions::new();
            let mut file = options.write(true).create_new(true).mode(0o600).open(&part)?;
            file.write_all(text.as_bytes())?;
            file.sync_all()?;
            fs::rename(&part, &path)
        };
        write().map_err(|source| Error::Read { path: path.clone(), source })
    }

    /// Deletes the session that is stored in a folder, if there is one.
    ///
    /// # Errors
    /// [`Error::Read`] if the session file cannot be deleted.
    pub fn forget(folder: &Path) -> Result<(), Error> {
        let path = folder.join(SESSION_FILE);
        match fs::remove_file(&path) {
            Err(source) if source.kind() != std::io::ErrorKind::NotFound => {
                Err(Error::Read { path, source })
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Returns the token as a gRPC metadata value; `None` if it is empty or contains invalid characters.
    pub(crate) fn metadata(&self) -> Option<MetadataValue<Ascii>> {
        let mut value: MetadataValue<Ascii> = self.token.parse().ok()?;
        value.set_sensitive(true);
        (!self.token.is_empty()).then_some(value)
    }
}

#[allow(clippy::disallowed_methods)] // The client has no other clock. The node checks the expiry too.
fn now_unix_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn session_file_is_private_and_deleted_after_expiry() {
        let folder = tempfile::tempdir().unwrap();
        assert!(Session::load(folder.path()).is_none());
        let later = now_unix_ms() + 60_000;
        Session::new("secret-token", later).keep(folder.path()).unwrap();
        let path = folder.path().join(SESSION_FILE);
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        let loaded = Session::load(folder.path()).unwrap();
        assert_eq!(loaded.metadata().unwrap().to_str().unwrap(), "secret-token");
        assert!(loaded.metadata().unwrap().is_sensitive());
        assert!(!format!("{loaded:?}").contains("secret-token"));

        Session::new("secret-token", 1).keep(folder.path()).unwrap();
        assert!(Session::load(folder.path()).is_none() && !path.exists());
        fs::write(&path, "no session").unwrap();
        assert!(Session::load(folder.path()).is_none() && !path.exists());
        Session::forget(folder.path()).unwrap();
    }

    #[test]
    fn invalid_token_is_not_sent() {
        for token in ["", "a\nb", "ä\u{0}"] {
            assert!(Session::new(token, i64::MAX).metadata().is_none(), "{token:?}");
        }
    }
}
