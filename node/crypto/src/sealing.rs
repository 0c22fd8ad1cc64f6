//! Public-key encryption of secrets for one node: anyone with its public key can seal a secret, and only that node can
//! open it.
//!
//! ```text
//! sealed = version 1 (1 byte) ‖ encapsulated key (32) ‖ ciphertext ‖ tag (16)
//! info   = "rookery sealing v1" ‖ 0 ‖ purpose          associated data = the context
//! ```
//!
//! HPKE (RFC 9180) in base mode: DHKEM(X25519, HKDF-SHA256), HKDF-SHA256, ChaCha20-Poly1305, with one message per key
//! encapsulation. Base mode does not authenticate the sender. The caller must accept sealed secrets only from a sender
//! that is authorized to send them.
//!
//! The private key is created once per data folder and stored beside the keyring, sealed with the node's own data key.
//! If the folder is deleted, the private key is lost. A copy of its file is useless without the master key.

use std::{
    fmt,
    fs::File,
    io::{self, Read as _},
    path::Path,
};

use hpke::{
    Deserializable as _, Kem as _, OpModeR, OpModeS, Serializable as _, aead::ChaCha20Poly1305,
    kdf::HkdfSha256, kem::X25519HkdfSha256, single_shot_open, single_shot_seal,
};
use rookery_base::names::GroupId;
use zeroize::Zeroizing;

use super::{Error, Keyring, Place, Purpose, Result, SecretKey, folder, random};

/// Name of the private key file in the data folder.
pub const SEALING_KEY_FILE: &str = "sealing";
/// Number of bytes that sealing adds to the plaintext.
pub const SEALING_OVERHEAD_BYTES: usize = 1 + ENCAPSULATED_BYTES + TAG_BYTES;

const VERSION: u8 = 1;
const ENCAPSULATED_BYTES: usize = 32;
const TAG_BYTES: usize = 16;
const DOMAIN: &[u8] = b"rookery sealing v1\0";
/// The location (associated data) that the sealed private key is bound to.
const PLACE: Place<'static> =
    Place { purpose: Purpose::SealingKey, group: GroupId::CLUSTER, table: 0, key: b"sealing key" };

type Kem = X25519HkdfSha256;

/// A node's sealing key pair (X25519). The private key is wiped when dropped and never printed.
pub struct SealingKey {
    secret: SecretKey,
    public: SealingPublicKey,
}

impl SealingKey {
    /// Reads a data folder's sealing key. Creates it if it does not exist.
    ///
    /// # Errors
    /// [`Error::NotAuthentic`] if the file was changed or belongs to another folder; [`Error::Io`] if a file operation
    /// fails; [`Error::Random`] if the random number generator fails.
    pub fn open_or_make(folder: &Path, keyring: &Keyring) -> Result<Self> {
        let path = folder.join(SEALING_KEY_FILE);
        if let Some(sealed) = read(&path)? {
            let mut opened = Zeroizing::new(keyring.keys().open(&PLACE, &sealed)?);
            let bytes: &mut [u8; 32] = opened.as_mut_slice().try_into().map_err(|_| {
                Error::NotAuthentic("the node's private encryption key has the wrong length")
            })?;
            return Self::from_secret(SecretKey::take(bytes));
        }
        let key = Self::make()?;
        folder::replace_file(&path, &keyring.keys().seal(&PLACE, key.secret.expose())?)?;
        tracing::info!(public = %key.public, "generated this node's sealing key");
        Ok(key)
    }

    /// Rewrites the key file, sealed with the node's newest data key.
    ///
    /// # Errors
    /// [`Error::Io`] if a file operation fails; [`Error::Random`] if the random number generator fails. After an error,
    /// the key file is still valid.
    pub fn reseal(&self, folder: &Path, keyring: &Keyring) -> Result<()> {
        let sealed = keyring.keys().seal(&PLACE, self.secret.expose())?;
        folder::replace_file(&folder.join(SEALING_KEY_FILE), &sealed)
    }

    /// Returns a new key without storing it.
    ///
    /// # Errors
    /// [`Error::Random`] if the random number generator fails.
    pub fn make() -> Result<Self> {
        Self::from_secret(SecretKey::random()?)
    }

    pub(super) fn from_secret(secret: SecretKey) -> Result<Self> {
        let private = private(&secret)?;
        let mut public = [0; 32];
        public.copy_from_slice(&Kem::sk_to_pk(&private).to_bytes());
        Ok(Self { secret, public: SealingPublicKey(public) })
    }

    /// Returns the public key, which others use to seal secrets for this node.
    #[must_use]
    pub fn public(&self) -> SealingPublicKey {
        self.public
    }

    /// Opens a secret that was sealed for this key, with the same purpose and context.
    ///
    /// # Errors
    /// [`Error::NotAuthentic`] if it was sealed for a different key, purpose or context, or was changed.
    pub fn open(&self, purpose: &str, context: &[u8], sealed: &[u8]) -> Result<Zeroizing<Vec<u8>>> {
        let refused = || {
            Error::NotAuthentic(
                "the secret is damaged, or was encrypted for another node or purpose",
            )
        };
        let [VERSION, rest @ ..] = sealed else {
            return Err(Error::NotAuthentic("the encrypted secret has an unknown format version"));
        };
        let (encapsulated, ciphertext) =
            rest.split_at_checked(ENCAPSULATED_BYTES).ok_or_else(refused)?;
        let encapsulated =
            <Kem as hpke::Kem>::EncappedKey::from_bytes(encapsulated).map_err(|_| refused())?;
        single_shot_open::<ChaCha20Poly1305, HkdfSha256, Kem>(
            &OpModeR::Base,
            &private(&self.secret)?,
            &encapsulated,
            &info(purpose),
            ciphertext,
            context,
        )
        .map(Zeroizing::new)
        .map_err(|_| refused())
    }
}

impl fmt::Debug for SealingKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SealingKey({})", self.public)
    }
}

/// The public key of a node's sealing key pair.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct SealingPublicKey([u8; 32]);

impl SealingPublicKey {
    /// Creates a public key from its 32 bytes (X25519).
    ///
    /// # Errors
    /// [`Error::NotAuthentic`] if the length is wrong.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self> {
        let bytes: [u8; 32] = bytes.try_into().map_err(|_| {
            Error::NotAuthentic("a node's public encryption key must be 32 bytes long")
        })?;
        Ok(Self(bytes))
    }

    /// Returns the 32 bytes of the key.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// Seals `plaintext` for the holder of the private key. [`SealingKey::open`] needs the same purpose and context to
    /// open it.
    ///
    /// # Errors
    /// [`Error::Random`] if the random number generator fails; [`Error::NotAuthentic`] if the public key is a point of
    /// low order, which HPKE rejects.
    pub fn seal(&self, purpose: &str, context: &[u8], plaintext: &[u8]) -> Result<Vec<u8>> {
        random(&mut [0; 1])?; // Checked first, because the library panics without randomness.
        let unusable = || Error::NotAuthentic("this public key cannot be used for encryption");
        let recipient =
            <Kem as hpke::Kem>::PublicKey::from_bytes(&self.0).map_err(|_| unusable())?;
        let (encapsulated, ciphertext) = single_shot_seal::<ChaCha20Poly1305, HkdfSha256, Kem>(
            &OpModeS::Base,
            &recipient,
            &info(purpose),
            plaintext,
            context,
        )
        .map_err(|_| unusable())?;
        Ok([[VERSION].as_slice(), &encapsulated.to_bytes(), &ciphertext].concat())
    }
}

impl fmt::Display for SealingPublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for SealingPublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SealingPublicKey({self})")
    }
}

fn private(secret: &SecretKey) -> Result<<Kem as hpke::Kem>::PrivateKey> {
    <Kem as hpke::Kem>::PrivateKey::from_bytes(secret.expose())
        .map_err(|_| Error::NotAuthentic("the node's private encryption key is not an X25519 key"))
}

fn info(purpose: &str) -> Vec<u8> {
    [DOMAIN, purpose.as_bytes()].concat()
}

fn read(path: &Path) -> Result<Option<Vec<u8>>> {
    let failed = || {
        Error::io(format!("the node's private encryption key {} cannot be read", path.display()))
    };
    let file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(failed()(error)),
    };
    let mut sealed = Vec::new();
    file.take(1_024).read_to_end(&mut sealed).map_err(failed())?;
    Ok(Some(sealed))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::MasterKey;

    #[test]
    fn the_test_vector_of_rfc_9180_opens() {
        // RFC 9180, appendix A.2.1: base mode, X25519, HKDF-SHA256, ChaCha20-Poly1305, sequence number 0.
        let hex = |text: &str| hex::decode(text.replace(' ', "")).unwrap();
        let secret = hex("8057991eef8f1f1af18f4a9491d16a1ce333f695d4db8e38da75975c4478e0fb");
        let public = hex("4310ee97d88cc1f088a5576c77ab0cf5c3ac797f3d95139c6c84b5429c59662a");
        let encapsulated = hex("1afa08d3dec047a643885163f1180476fa7ddb54c6a8029ea33f95796bf2ac4a");
        let key =
            SealingKey::from_secret(SecretKey::take(&mut secret.try_into().unwrap())).unwrap();
        assert_eq!(key.public().as_bytes().as_slice(), public);
        let opened = single_shot_open::<ChaCha20Poly1305, HkdfSha256, Kem>(
            &OpModeR::Base,
            &private(&key.secret).unwrap(),
            &<Kem as hpke::Kem>::EncappedKey::from_bytes(&encapsulated).unwrap(),
            &hex("4f6465206f6e2061204772656369616e2055726e"),
            &hex(
                "1c5250d8034ec2b784ba2cfd69dbdb8af406cfe3ff938e131f0def8c8b60b4db21993c62ce81883d2dd1b51a28",
            ),
            b"Count-0",
        );
        assert_eq!(opened.unwrap(), b"Beauty is truth, truth beauty");
    }

    #[test]
    fn secret_opens_only_for_the_same_node_purpose_and_context() {
        let key = SealingKey::make().unwrap();
        let sealed = key.public().seal("purpose", b"context", b"secret").unwrap();
        assert_eq!(sealed.len(), b"secret".len() + SEALING_OVERHEAD_BYTES);
        assert_eq!(key.open("purpose", b"context", &sealed).unwrap().as_slice(), b"secret");
        assert_ne!(sealed, key.public().seal("purpose", b"context", b"secret").unwrap());
        let other = SealingKey::make().unwrap();
        assert!(other.open("purpose", b"context", &sealed).is_err(), "another node");
        assert!(key.open("purposes", b"context", &sealed).is_err(), "another purpose");
        assert!(key.open("purpose", b"", &sealed).is_err(), "another context");
        for place in 0..sealed.len() {
            let mut altered = sealed.clone();
            altered[place] ^= 1;
            assert!(key.open("purpose", b"context", &altered).is_err(), "byte {place}");
            assert!(key.open("purpose", b"context", &sealed[..place]).is_err(), "cut at {place}");
        }
        let low_order = SealingPublicKey::from_bytes(&[0; 32]).unwrap();
        assert!(low_order.seal("purpose", b"", b"secret").is_err());
        assert!(SealingPublicKey::from_bytes(&[1; 31]).is_err());
    }

    #[test]
    fn sealing_key_is_persisted_encrypted() {
        let folder = tempfile::tempdir().unwrap();
        let data = folder.path().join("data");
        let keyring = Keyring::open(&data, &MasterKey::random().unwrap()).unwrap();
        let first = SealingKey::open_or_make(&data, &keyring).unwrap();
        let again = SealingKey::open_or_make(&data, &keyring).unwrap();
        assert_eq!(first.public(), again.public());
        let file = data.join(SEALING_KEY_FILE);
        let stored = std::fs::read(&file).unwrap();
        assert!(!stored.windows(32).any(|window| window == first.secret.expose()));
        assert!(!format!("{first:?}").contains(&hex::encode(first.secret.expose())));
        for altered in [&stored[1..], &stored[..stored.len() - 1], &[]] {
            std::fs::write(&file, altered).unwrap();
            assert!(SealingKey::open_or_make(&data, &keyring).is_err());
        }
        std::fs::remove_file(&file).unwrap();
        let new = SealingKey::open_or_make(&data, &keyring).unwrap();
        assert_ne!(new.public(), first.public(), "a wiped folder has another key");
    }
}
