//! Converts the errors of the encryption layer.

use rookery_state::storage::Error;

/// Returns the storage error for a failure of the keyring, a cipher or the data folder.
pub(crate) fn from_crypto(error: rookery_crypto::Error) -> Error {
    match error {
        rookery_crypto::Error::NoKey(group) => Error::NoKey(group),
        rookery_crypto::Error::Random(why) => Error::Engine(why),
        rookery_crypto::Error::MasterKey(_)
        | rookery_crypto::Error::WrongMasterKey { .. }
        | rookery_crypto::Error::KeyringMissing { .. }
        | rookery_crypto::Error::Keyring { .. }
        | rookery_crypto::Error::Folder(_)
        | rookery_crypto::Error::Io { .. }
        | rookery_crypto::Error::NotAuthentic(_)
        | rookery_crypto::Error::OtherFileKey { .. } => Error::Folder(error.to_string()),
    }
}
