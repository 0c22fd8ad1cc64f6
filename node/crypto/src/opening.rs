//! Opens a data folder's keyring at startup, with the current or the next master key.
//!
//! A master key rotation atomically replaces the keyring file with one that is sealed with the next master key. The
//! file contains the ID of its master key. At startup the node uses the master key with this ID, and reports whether it
//! was the current or the next one.

use std::{path::Path, sync::Arc};

use super::{
    Error, KeyId, Keyring, MasterKey, MasterKeySource, PassphraseSource, Result, master, passphrase,
};

/// An open keyring and the source of its master key.
pub struct OpenedKeyring {
    /// The keyring. It locks the data folder for this process while it is open.
    pub keyring: Arc<Keyring>,
    /// True if the next master key opened the keyring. The rotation is then complete, but the configuration still names
    /// the old master key as the current one.
    pub by_next: bool,
}

/// Opens a data folder's keyring with the master key from `current`, or from `next` if the keyring is sealed with that
/// one. If the folder has neither a keyring nor data, creates a keyring with the master key from `current`.
///
/// # Errors
/// Same as for [`MasterKey::load`] and [`Keyring::open`]. After an error, nothing has changed.
pub fn open_keyring(
    folder: &Path,
    current: &MasterKeySource,
    next: Option<&MasterKeySource>,
) -> Result<OpenedKeyring> {
    let (master, by_next) = find_master_key(folder, current, next)?;
    let keyring = Keyring::open(folder, &master)?;
    passphrase::settle(folder, &master)?;
    Ok(OpenedKeyring { keyring, by_next })
}

/// Loads the master key like [`open_keyring`], but changes and locks nothing. Skips a passphrase that must be typed.
///
/// # Errors
/// The master key cannot be loaded, or the keyring was sealed with another one.
pub fn check_master_key(
    folder: &Path,
    current: &MasterKeySource,
    next: Option<&MasterKeySource>,
) -> Result<()> {
    let prompt = MasterKeySource::Passphrase(PassphraseSource::Prompt);
    if *current == prompt || next == Some(&prompt) {
        return Ok(());
    }
    let sealed_by = Keyring::sealed_by(folder)?;
    if let (MasterKeySource::Passphrase(source), None) = (current, sealed_by) {
        return master::passphrase_of(source).map(drop); // Deriving the key would create its salt file.
    }
    let given = find_master_key(folder, current, next)?.0.id();
    match sealed_by.filter(|expected| *expected != given) {
        Some(expected) => Err(Error::WrongMasterKey { expected, given }),
        None => Ok(()),
    }
}

/// Returns the master key for a data folder, and whether it is the next one.
fn find_master_key(
    folder: &Path,
    current: &MasterKeySource,
    next: Option<&MasterKeySource>,
) -> Result<(MasterKey, bool)> {
    let sealed_by = Keyring::sealed_by(folder)?;
    let first = MasterKey::load(current, folder, sealed_by);
    let fits = |key: &MasterKey| sealed_by.is_none_or(|expected| key.id() == expected);
    if first.as_ref().is_ok_and(fits) {
        return Ok((first?, false));
    }
    let (Some(next), Some(expected)) = (next, sealed_by) else {
        return Ok((first?, false));
    };
    match MasterKey::load(next, folder, sealed_by) {
        Ok(second) if second.id() == expected => {
            tracing::warn!(
                master_key = %expected,
                source = %next,
                "the keyring is encrypted with the next master key, so the rotation is complete. Set the new key in \
                 [encryption] and delete [encryption.next]; this data folder no longer needs the old key"
            );
            Ok((second, true))
        }
        second => Err(neither(expected, first, second)),
    }
}

/// Returns the error to report when neither master key opens the keyring.
fn neither(expected: KeyId, current: Result<MasterKey>, next: Result<MasterKey>) -> Error {
    match (current, next) {
        (Ok(current), Ok(next)) => Error::MasterKey(format!(
            "the keyring of this data folder was encrypted with master key {expected}, but the current key is {} and \
             the next one is {}; nothing was changed",
            current.id(),
            next.id()
        )),
        (Ok(current), Err(_)) => Error::WrongMasterKey { expected, given: current.id() },
        (Err(error), _) => error,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::{fs, os::unix::fs::PermissionsExt as _, path::PathBuf};

    use super::*;
    use crate::PassphraseSource;

    fn key_file(folder: &Path, name: &str, byte: u8) -> MasterKeySource {
        let path = folder.join(name);
        let key: Vec<u8> = (0..32).map(|i| i ^ byte).collect();
        fs::write(&path, key).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        MasterKeySource::File(path)
    }

    fn id(source: &MasterKeySource, data: &Path) -> KeyId {
        MasterKey::load(source, data, Keyring::sealed_by(data).unwrap()).unwrap().id()
    }

    struct Folder {
        _parent: tempfile::TempDir,
        data: PathBuf,
        old: MasterKeySource,
        new: MasterKeySource,
    }

    fn folder() -> Folder {
        let parent = tempfile::tempdir().unwrap();
        let data = parent.path().join("data");
        let (old, new) = (key_file(parent.path(), "old", 1), key_file(parent.path(), "new", 2));
        drop(open_keyring(&data, &old, None).unwrap());
        Folder { _parent: parent, data, old, new }
    }

    #[test]
    fn either_master_key_opens_at_each_point_of_a_rotation() {
        let it = folder();
        let opened = open_keyring(&it.data, &it.old, Some(&it.new)).unwrap();
        assert!(!opened.by_next, "before the rotation");
        opened.keyring.rewrap(&MasterKey::load_next(&it.new, &it.data).unwrap()).unwrap();
        drop(opened);
        assert!(open_keyring(&it.data, &it.old, Some(&it.new)).unwrap().by_next);
        // The old master key file has already been deleted, but the configuration still names it.
        let MasterKeySource::File(path) = &it.old else { unreachable!() };
        fs::remove_file(path).unwrap();
        assert!(open_keyring(&it.data, &it.old, Some(&it.new)).unwrap().by_next);
        assert!(!open_keyring(&it.data, &it.new, None).unwrap().by_next);
        assert!(!path.exists(), "no key is generated for a missing file");
    }

    #[test]
    fn wrong_key_error_reports_both_ids() {
        let it = folder();
        let expected = id(&it.old, &it.data).to_string();
        let given = id(&it.new, &it.data).to_string();
        // A command that prints a different key each time.
        let random = ["sh", "-c", "head -c 32 /dev/urandom"].map(str::to_owned).to_vec();
        for (current, next, parts) in [
            (it.new.clone(), None, vec![expected.as_str(), &given]),
            (MasterKeySource::Command(random.clone()), None, vec![expected.as_str(), "was given"]),
            (it.new.clone(), Some(it.new.clone()), vec![expected.as_str(), &given, "the next one"]),
        ] {
            let before = fs::read(it.data.join("keyring")).unwrap();
            let Err(error) = open_keyring(&it.data, &current, next.as_ref()) else {
                unreachable!("opened with {current:?}")
            };
            let error = error.to_string();
            assert!(parts.iter().all(|part| error.contains(part)), "{error}");
            assert_eq!(fs::read(it.data.join("keyring")).unwrap(), before);
        }
    }

    #[test]
    fn folder_rotates_from_a_key_to_a_passphrase_to_another_passphrase() {
        let it = folder();
        let passphrase = |words: &str| {
            let words = ["echo", words].map(str::to_owned).to_vec();
            MasterKeySource::Passphrase(PassphraseSource::Command(words))
        };
        let (first, second) = (passphrase("first passphrase"), passphrase("second passphrase"));
        for (from, to) in [(&it.old, &first), (&first, &second), (&second, &it.new)] {
            let opened = open_keyring(&it.data, from, None).unwrap();
            let next = MasterKey::load_next(to, &it.data).unwrap();
            opened.keyring.rewrap(&next).unwrap();
            // The node restarts: only the new master key opens the folder now.
            drop(opened);
            assert!(open_keyring(&it.data, from, None).is_err());
            drop(open_keyring(&it.data, to, None).unwrap());
            assert!(!it.data.join("master.kdf.next").exists());
        }
    }
}
