//! Keys and encryption. No other crate uses an AEAD directly or handles raw data keys. "Seal" means to encrypt with
//! authentication, and "open" means to authenticate and decrypt.
//!
//! ```text
//! master key (file, environment, command, passphrase; never stored)
//!   └─ keyring: `keyring` in the data folder, sealed with the master key
//!        ├─ file key          encrypts the files of the storage engine     -> FileCipher
//!        ├─ data key, group 0 the node's own table and the cluster's state -> Keys::seal, Keys::open
//!        └─ data key, group n one database: destroying this key makes the data unreadable
//!
//! sealing key: `sealing` in the data folder, sealed with the node's own data key -> SealingKey, for secrets sent to the node
//! backup key: a data key or a separate key; keys derived from it encrypt backups -> BackupWriter, BackupReader
//! cluster secret: shared by all members, sealed for each of them -> ClusterSecret, for secrets in the replicated state
//! ```
//!
//! Each node has its own data keys. They are created on that node, stored only in its keyring, and never written to a
//! Raft log. There is deliberately no default key, no way to print a key, and no way to run without one.

mod backup_files;
mod backup_stream;
mod cluster_secret;
mod file;
mod folder;
#[cfg(any(test, feature = "testing"))]
pub mod fuzzing;
mod keyring;
pub mod limits;
mod master;
pub mod memory;
mod opening;
mod passphrase;
pub mod pkcs12;
mod recovery;
mod seal;
mod sealing;
#[cfg(test)]
mod wycheproof_tests;

use std::{fmt, io, path::PathBuf};

use rookery_base::names::GroupId;
use sha2::{Digest, Sha256};
use zeroize::Zeroize;

pub use backup_files::{cluster_backup_reader, cluster_backup_writer, read_backup_key};
pub use backup_stream::{
    BACKUP_HEADER_BYTES, BackupError, BackupHeader, BackupKey, BackupReader, BackupWriter, ChainId,
    ExpectedBackup, WholeBackup,
};
pub use cluster_secret::ClusterSecret;
pub use file::{FILE_HEADER_BYTES, FRAME_BYTES_MAX, FRAME_OVERHEAD_BYTES, FileCipher, FrameCipher};
pub use folder::{
    SENTINEL_FOLDER, STORE_FOLDER, check_data_folder, make_private_folder, replace_file,
    sync_folder,
};
pub use keyring::{KEYRING_FILE, Keyring, Keys};
pub use master::{MASTER_KEY_COMMAND_TIMEOUT, MasterKey, MasterKeySource, PassphraseSource};
pub use opening::{OpenedKeyring, check_master_key, open_keyring};
pub use passphrase::KDF_FILE;
pub use recovery::{RecoveryExport, RecoveryKey};
pub use seal::{
    Nonces, OpenBuffer, Place, Purpose, SEAL_OVERHEAD_BYTES, key_version as sealed_key_version,
};
pub use sealing::{SEALING_KEY_FILE, SEALING_OVERHEAD_BYTES, SealingKey, SealingPublicKey};

/// An error in key management or encryption.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The master key cannot be loaded from its source. The message says what to do.
    #[error("master key: {0}")]
    MasterKey(String),
    /// The keyring was sealed with a different master key.
    #[error(
        "the keyring of this data folder was encrypted with master key {expected}, but master key {given} was given; \
         nothing was changed"
    )]
    WrongMasterKey {
        /// The master key ID in the keyring header.
        expected: KeyId,
        /// The ID of the given master key.
        given: KeyId,
    },
    /// The data folder contains data, but no keyring to decrypt it with.
    #[error(
        "{folder} contains data ({found}) but no keyring; restore the file `keyring` from a copy. A new keyring was \
         not created, because only the original can decrypt the data"
    )]
    KeyringMissing {
        /// The data folder.
        folder: PathBuf,
        /// The subfolder that contains data.
        found: String,
    },
    /// The keyring file is damaged or has an unknown version.
    #[error("the keyring {path} cannot be used: {why}; nothing was changed")]
    Keyring {
        /// The path of the keyring file.
        path: PathBuf,
        /// The failed check.
        why: &'static str,
    },
    /// A folder, a file or the keyring cannot be used, e.g. because other users can access it. The message says what to
    /// do.
    #[error("{0}")]
    Folder(String),
    /// A file system operation failed.
    #[error("{what}: {source}")]
    Io {
        /// The operation that failed, with the path.
        what: String,
        /// The cause.
        source: io::Error,
    },
    /// The group has no data key: it never had one, or it was destroyed.
    #[error("no data key for group {0}")]
    NoKey(GroupId),
    /// Sealed data failed authentication. It was changed, or it was sealed with a different key or for a different
    /// location.
    #[error("cryptographic operation failed: {0}")]
    NotAuthentic(&'static str),
    /// A storage engine file was written with a key that is not in this keyring.
    #[error(
        "the file was written with file key {id} (version {version}), which is not in this keyring"
    )]
    OtherFileKey {
        /// The key ID in the file's header.
        id: KeyId,
        /// The key version in the file's header.
        version: u32,
    },
    /// The operating system's random number generator failed.
    #[error("cannot get random bytes from the operating system: {0}")]
    Random(String),
}

fn refuse_master<T>(why: impl Into<String>) -> Result<T> {
    Err(Error::MasterKey(why.into()))
}

impl Error {
    fn io(what: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let what = what.into();
        move |source| Self::Io { what, source }
    }
}

/// A result with this module's [`Error`] type.
pub type Result<T> = std::result::Result<T, Error>;

/// A 32-byte secret key in locked memory. It is wiped when dropped and never printed.
pub struct SecretKey(memory::Slot);

impl SecretKey {
    /// Returns a new key from the operating system's random number generator.
    ///
    /// # Errors
    /// [`Error::Random`] if the random number generator fails.
    pub fn random() -> Result<Self> {
        let mut key = Self(memory::Slot::zeroed());
        random(key.0.bytes_mut())?;
        Ok(key)
    }

    /// Copies 32 bytes into a new key and wipes the original.
    pub fn take(bytes: &mut [u8; 32]) -> Self {
        let mut key = Self(memory::Slot::zeroed());
        key.0.bytes_mut().copy_from_slice(bytes);
        bytes.zeroize();
        key
    }

    /// Returns the raw key bytes. Use sparingly, because each call site could leak the key.
    #[must_use]
    pub fn expose(&self) -> &[u8; 32] {
        self.0.bytes()
    }

    /// Derives a key for one purpose (HKDF-SHA256, RFC 5869).
    fn derive(key: &[u8; 32], purpose: &'static str) -> Self {
        let mut derived = Self(memory::Slot::zeroed());
        hkdf::Hkdf::<Sha256>::new(None, key)
            .expand(purpose.as_bytes(), derived.0.bytes_mut())
            .expect("32 bytes is within the HKDF-SHA256 limit of 8,160");
        derived
    }
}

impl fmt::Debug for SecretKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretKey(..)")
    }
}

/// A key ID: the first 8 bytes of the key's domain-separated SHA-256 hash.
///
/// It is safe to print, because it does not help to recover the key: a key has 256 random bits or is derived from a
/// passphrase with Argon2id.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct KeyId([u8; 8]);

impl KeyId {
    fn of(domain: &'static str, key: &[u8; 32]) -> Self {
        let digest = Sha256::new().chain_update(domain).chain_update([0]).chain_update(key);
        let digest: [u8; 32] = digest.finalize().into();
        Self(digest.first_chunk().copied().expect("a 32-byte digest has at least 8 bytes"))
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "KeyId({self})")
    }
}

/// Fills `bytes` from the operating system's random number generator.
///
/// Keys and nonces come directly from the operating system, not from a generator in this process. Otherwise a copy of
/// the process (a fork, or a restored VM snapshot) would continue the same random sequence and use a nonce twice.
///
/// # Errors
/// [`Error::Random`] if the random number generator fails.
pub fn random(bytes: &mut [u8]) -> Result<()> {
    getrandom::fill(bytes).map_err(|error| Error::Random(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_never_printed() {
        let key = SecretKey::take(&mut [0xab; 32]);
        assert_eq!(format!("{key:?}"), "SecretKey(..)");
    }

    #[test]
    fn a_key_id_depends_on_the_domain_and_does_not_change() {
        assert_eq!(KeyId::of("rookery test", &[1; 32]).to_string(), "39b44d7866f9bfce");
        assert_ne!(KeyId::of("a", &[1; 32]), KeyId::of("b", &[1; 32]));
    }
}
