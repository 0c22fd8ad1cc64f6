//! Converts the errors of the encryption layer.

use super::Error;
use crate::crypto;

/// Returns the storage error for a failure of the keyring, a cipher or the data folder.
pub(super) fn from_crypto(error: crypto::Error) -> Error {
    match error {
        crypto::Error::NoKey(group) => Error::NoKey(group),
        crypto::Error::Random(why) => Error::Engine(why),
        crypto::Error::MasterKey(_)
        | crypto::Error::WrongMasterKey { .. }
        | crypto::Error::KeyringMissing { .. }
        | crypto::Error::Keyring { .. }
        | crypto::Error::Folder(_)
        | crypto::Error::Io { .. }
        | crypto::Error::NotAuthentic(_)
        | crypto::Error::OtherFileKey { .. } => Error::Folder(error.to_string()),
    }
}
