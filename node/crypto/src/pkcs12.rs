//! Password checks and decryption of PKCS#12 files (RFC 7292, RFC 8018). This is only for files created by other
//! programs. The node does not protect its own data this way.
//!
//! Old, weak ciphers are supported because such files still exist. Their content is public (certificates), ignored
//! (private keys), or wiped after use (the private key of an imported server certificate). This module does not limit
//! the number of key derivation rounds: the caller must check [`Scheme::rounds`] and [`Mac::rounds`] first.

use cbc::cipher::{BlockModeDecrypt as _, KeyIvInit as _, block_padding::Pkcs7};
use hmac::{Hmac, KeyInit as _, Mac as _};
use pkcs5::{EncryptionScheme, pbes2};
use pkcs12::kdf::{Pkcs12KeyType, derive_key};
use sha1::Sha1;
use sha2::{Sha224, Sha256, Sha384, Sha512};
use zeroize::Zeroizing;

/// A password in the two encodings that PKCS#12 files use.
pub struct Password {
    /// UTF-8, for PBES2.
    text: Zeroizing<Vec<u8>>,
    /// UTF-16, big endian, with a terminating zero, for PKCS#12's own key derivation (RFC 7292, B.1).
    wide: Zeroizing<Vec<u8>>,
}

impl Password {
    /// Encodes a password, which may be empty.
    #[must_use]
    pub fn new(text: &str) -> Self {
        // Preallocated, because a growing buffer would leave copies of the password in memory.
        let mut wide = Zeroizing::new(Vec::with_capacity(2 * text.len() + 2));
        wide.extend(text.encode_utf16().flat_map(u16::to_be_bytes));
        wide.extend([0, 0]);
        Self { text: Zeroizing::new(text.as_bytes().to_vec()), wide }
    }

    /// Returns the encoding of "no password". Some programs encode it as an empty string without the terminating zero.
    #[must_use]
    pub fn absent() -> Self {
        Self { text: Zeroizing::default(), wide: Zeroizing::default() }
    }
}

/// The hash function of a [`Mac`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hash {
    /// SHA-1, used by older programs.
    Sha1,
    /// SHA-224.
    Sha224,
    /// SHA-256.
    Sha256,
    /// SHA-384.
    Sha384,
    /// SHA-512.
    Sha512,
}

/// The MAC that authenticates a file and verifies its password (RFC 7292, section 5.1).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mac {
    /// The hash function used for key derivation and the HMAC.
    pub hash: Hash,
    /// The key derivation salt.
    pub salt: Vec<u8>,
    /// The number of key derivation rounds.
    pub rounds: u32,
    /// The expected MAC, from the file.
    pub expected: Vec<u8>,
}

/// Verifies a MAC. This is a macro because the code differs only in the type of the hash function.
macro_rules! verify {
    ($hash:ty, $mac:expr, $password:expr, $content:expr) => {{
        let bytes = <$hash as sha2::Digest>::output_size();
        let key = derived::<$hash>($password, &$mac.salt, Pkcs12KeyType::Mac, $mac.rounds, bytes);
        Hmac::<$hash>::new_from_slice(&key).is_ok_and(|mut hmac| {
            hmac.update($content);
            hmac.verify_slice(&$mac.expected).is_ok()
        })
    }};
}

impl Mac {
    /// Returns true if the password is correct and the content is unchanged. Compares in constant time.
    #[must_use]
    pub fn holds(&self, password: &Password, content: &[u8]) -> bool {
        match self.hash {
            Hash::Sha1 => verify!(Sha1, self, password, content),
            Hash::Sha224 => verify!(Sha224, self, password, content),
            Hash::Sha256 => verify!(Sha256, self, password, content),
            Hash::Sha384 => verify!(Sha384, self, password, content),
            Hash::Sha512 => verify!(Sha512, self, password, content),
        }
    }
}

/// A legacy cipher defined by PKCS#12 itself (RFC 7292, appendix C).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OldCipher {
    /// pbeWithSHAAnd3-KeyTripleDES-CBC.
    TripleDes,
    /// pbeWithSHAAnd40BitRC2-CBC.
    Rc2,
}

/// The encryption scheme for one part of a file.
#[derive(Debug, Clone, PartialEq)]
pub enum Scheme {
    /// PBES2 with PBKDF2 and AES.
    Modern(Box<pbes2::Parameters>),
    /// A legacy cipher with PKCS#12 key derivation.
    Old {
        /// The cipher.
        cipher: OldCipher,
        /// The key derivation salt.
        salt: Vec<u8>,
        /// The number of key derivation rounds.
        rounds: u32,
    },
}

impl Scheme {
    /// Parses a PBES2 AlgorithmIdentifier. Returns `None` if it is malformed or not supported, e.g. scrypt.
    #[must_use]
    pub fn modern(algorithm_der: &[u8]) -> Option<Self> {
        let EncryptionScheme::Pbes2(parameters) = EncryptionScheme::try_from(algorithm_der).ok()?
        else {
            return None;
        };
        parameters.kdf.pbkdf2()?;
        Some(Self::Modern(Box::new(parameters)))
    }

    /// Returns the number of key derivation rounds that the file specifies.
    #[must_use]
    pub fn rounds(&self) -> u32 {
        match self {
            Self::Modern(parameters) => {
                parameters.kdf.pbkdf2().map_or(u32::MAX, |kdf| kdf.iteration_count)
            }
            Self::Old { rounds, .. } => *rounds,
        }
    }

    /// Returns the total number of rounds that [`Self::decrypt`] computes. Some keys need more than one run of the key
    /// derivation.
    #[must_use]
    pub fn cost(&self) -> u64 {
        let runs = match self {
            // One key derivation run with SHA-1 yields 20 bytes, which is too short for an AES-192 key.
            Self::Modern(parameters) => {
                let prf = parameters.kdf.pbkdf2().map(|kdf| kdf.prf);
                let bytes = match prf {
                    Some(pbes2::Pbkdf2Prf::HmacWithSha1) => 20,
                    Some(pbes2::Pbkdf2Prf::HmacWithSha224) => 28,
                    _ => 32, // The other hash functions yield at least 32 bytes.
                };
                parameters.encryption.key_size().div_ceil(bytes) as u64
            }
            // A 3DES key is 24 bytes long and takes two runs. The initialisation vector takes another one.
            Self::Old { cipher: OldCipher::TripleDes, .. } => 3,
            Self::Old { cipher: OldCipher::Rc2, .. } => 2,
        };
        u64::from(self.rounds()) * runs
    }

    /// Decrypts a part of a file. Returns `None` if the password or the ciphertext is wrong.
    #[must_use]
    pub fn decrypt(&self, password: &Password, ciphertext: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
        let mut buffer = Zeroizing::new(ciphertext.to_vec());
        let bytes = match self {
            Self::Modern(parameters) => {
                parameters.decrypt_in_place(&*password.text, &mut buffer).ok()?.len()
            }
            Self::Old { cipher, salt, rounds } => {
                let key = |kind, bytes| derived::<Sha1>(password, salt, kind, *rounds, bytes);
                let initial = key(Pkcs12KeyType::Iv, 8);
                match cipher {
                    OldCipher::TripleDes => {
                        let key = key(Pkcs12KeyType::EncryptionKey, 24);
                        type Cbc = cbc::Decryptor<des::TdesEde3>;
                        let cbc = Cbc::new_from_slices(&key, &initial).ok()?;
                        cbc.decrypt_padded::<Pkcs7>(&mut buffer).ok()?.len()
                    }
                    OldCipher::Rc2 => {
                        let key = key(Pkcs12KeyType::EncryptionKey, 5);
                        type Cbc = cbc::Decryptor<rc2::Rc2>;
                        let cbc = Cbc::new_from_slices(&key, &initial).ok()?;
                        cbc.decrypt_padded::<Pkcs7>(&mut buffer).ok()?.len()
                    }
                }
            }
        };
        buffer.truncate(bytes);
        Some(buffer)
    }
}

fn derived<D>(
    password: &Password,
    salt: &[u8],
    kind: Pkcs12KeyType,
    rounds: u32,
    bytes: usize,
) -> Zeroizing<Vec<u8>>
where
    D: sha2::Digest + hmac::digest::FixedOutputReset + hmac::digest::block_api::BlockSizeUser,
{
    let rounds = i32::try_from(rounds).unwrap_or(i32::MAX);
    Zeroizing::new(derive_key::<D>(&password.wide, salt, kind, rounds, bytes))
}
