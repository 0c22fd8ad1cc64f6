//! Writes PKCS#12 files (RFC 7292): a certificate with its key, or public certificates only.

use p12_keystore::{
    Certificate, EncryptionAlgorithm, KeyStore, KeyStoreEntry, MacAlgorithm, PrivateKey,
    PrivateKeyChain,
};
use rookery_base::names::Thumbprint;
use rustls_pki_types::{PrivatePkcs8KeyDer, pem::PemObject as _};

use crate::certificates::{Error, Secret};

/// Iteration count for PBKDF2 and MAC key derivation; far below the maximum that OpenSSL, NSS and Chromium accept.
const ROUNDS: u32 = 100_000;

/// How a PFX is protected by its password. Both variants use an 8-byte MAC salt, which all readers accept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Protection {
    /// PBES2 with AES-256 and HMAC-SHA-256: OpenSSL 1.1 and newer, NSS, Chromium, Windows 10 1709 and newer, Java.
    #[default]
    Modern,
    /// 3DES and HMAC-SHA-1: older Windows and macOS. Weak: use it to transfer a file to such a machine, not to store it.
    Compatible,
}

impl Protection {
    fn algorithms(self) -> (EncryptionAlgorithm, MacAlgorithm) {
        match self {
            Self::Modern => {
                (EncryptionAlgorithm::PbeWithHmacSha256AndAes256, MacAlgorithm::HmacSha256)
            }
            Self::Compatible => {
                (EncryptionAlgorithm::PbeWithShaAnd3KeyTripleDesCbc, MacAlgorithm::HmacSha1)
            }
        }
    }
}

/// Writes a leaf certificate and its key (PKCS#8 in PEM). The file does not contain issuers, because trust comes only
/// from registration.
pub(super) fn with_key(
    alias: &str,
    der: &[u8],
    key_pem: &Secret,
    password: &Secret,
    protection: Protection,
) -> Result<Vec<u8>, Error> {
    let key = PrivatePkcs8KeyDer::from_pem_slice(key_pem.expose().as_bytes())
        .map_err(|_| Error::Issuer("the private key is not PEM-encoded PKCS#8".to_owned()))?;
    let key = PrivateKey::from_der(key.secret_pkcs8_der()).map_err(Error::Pfx)?;
    let leaf = Certificate::from_der(der).map_err(Error::Pfx)?;
    let id = Thumbprint::of(der).as_bytes()[..20].to_vec();
    let mut store = KeyStore::new();
    let chain = PrivateKeyChain::new(id, key, [leaf]);
    store.add_entry(alias, KeyStoreEntry::PrivateKeyChain(chain));
    write(&store, password, protection)
}

/// Writes public certificates to one file, each under its alias. If two have the same alias, the last one wins. The
/// file contains no key, so the password, which may be empty, only protects against tampering.
///
/// # Errors
/// Fails if a certificate cannot be parsed or the file cannot be encoded.
pub fn collection<'a>(
    certificates: impl IntoIterator<Item = (&'a str, &'a [u8])>,
    password: &Secret,
) -> Result<Vec<u8>, Error> {
    let mut store = KeyStore::new();
    for (alias, der) in certificates {
        let certificate = Certificate::from_der(der).map_err(Error::Pfx)?;
        store.add_entry(alias, KeyStoreEntry::Certificate(certificate));
    }
    write(&store, password, Protection::Modern)
}

fn write(store: &KeyStore, password: &Secret, protection: Protection) -> Result<Vec<u8>, Error> {
    let (encryption, mac) = protection.algorithms();
    store
        .writer(password.expose())
        .encryption_algorithm(encryption)
        .encryption_iterations(ROUNDS)
        .mac_algorithm(mac)
        .mac_iterations(ROUNDS)
        .write()
        .map_err(Error::Pfx)
}
