//! The cluster secret: a key that all members share. It encrypts secrets in the replicated state.
//!
//! ```text
//! sealed = version 1 (1 byte) ‖ nonce (24) ‖ ciphertext ‖ tag (16)        XChaCha20-Poly1305, random or derived nonce
//! associated data = "rookery cluster secret" ‖ version ‖ key ID (8) ‖ owner (32) ‖ purpose (the rest)
//! ```
//!
//! All fields of the associated data except the last have a fixed width, so different owners and purposes always have
//! different encodings. The cluster secret itself is also in the replicated state, sealed for each member with that
//! member's sealing key.

use rookery_base::names::{RequestId, Thumbprint};
use zeroize::Zeroizing;

use super::{
    Error, Result, SecretKey, random,
    seal::{decrypt, encrypt},
};

const VERSION: u8 = 1;
const NONCE_BYTES: usize = 24;
const TAG_BYTES: usize = 16;
const DOMAIN: &[u8; 22] = b"rookery cluster secret";

/// A cluster secret and its ID in the replicated state.
#[derive(Debug)]
pub struct ClusterSecret {
    id: u64,
    key: SecretKey,
}

impl ClusterSecret {
    /// Creates a cluster secret from its 32 bytes.
    ///
    /// # Errors
    /// [`Error::NotAuthentic`] if the length is wrong.
    pub fn take(id: u64, bytes: &Zeroizing<Vec<u8>>) -> Result<Self> {
        let mut key: [u8; 32] = bytes
            .as_slice()
            .try_into()
            .map_err(|_| Error::NotAuthentic("a cluster secret must be 32 bytes long"))?;
        Ok(Self { id, key: SecretKey::take(&mut key) })
    }

    /// Returns the ID of the cluster secret in the replicated state.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Returns the 32 bytes, so that the caller can seal them for a member.
    #[must_use]
    pub fn expose(&self) -> &[u8; 32] {
        self.key.expose()
    }

    /// Seals `content`. [`ClusterSecret::open`] needs the same purpose and owner to open it.
    ///
    /// # Errors
    /// [`Error::Random`] if the random number generator fails.
    pub fn seal(&self, purpose: &str, owner: &Thumbprint, content: &[u8]) -> Result<Vec<u8>> {
        let mut nonce = [0; NONCE_BYTES];
        random(&mut nonce)?;
        self.seal_with(nonce, purpose, owner, content)
    }

    /// Same as [`ClusterSecret::seal`], but a retry of a request gets the same bytes, and so proposes the same command.
    /// The nonce is derived from all inputs, so a reused request ID never repeats it for other content.
    ///
    /// # Errors
    /// Fails only if the cipher refuses the size of the content.
    pub fn seal_for_request(
        &self,
        request: RequestId,
        purpose: &str,
        owner: &Thumbprint,
        content: &[u8],
    ) -> Result<Vec<u8>> {
        let bound = self.bound_to(purpose, owner);
        let length = (bound.len() as u64).to_be_bytes();
        let inputs: [&[u8]; 5] =
            [b"rookery nonce v1", request.as_bytes(), &length, &bound, content];
        let mut nonce = [0; NONCE_BYTES];
        hkdf::Hkdf::<sha2::Sha256>::new(None, self.key.expose())
            .expand_multi_info(&inputs, &mut nonce)
            .expect("24 bytes is within the HKDF-SHA256 limit of 8,160");
        self.seal_with(nonce, purpose, owner, content)
    }

    fn seal_with(
        &self,
        nonce: [u8; NONCE_BYTES],
        purpose: &str,
        owner: &Thumbprint,
        content: &[u8],
    ) -> Result<Vec<u8>> {
        let mut sealed = Vec::with_capacity(1 + NONCE_BYTES + content.len() + TAG_BYTES);
        sealed.push(VERSION);
        sealed.extend_from_slice(&nonce);
        sealed.extend_from_slice(content);
        let (_, body) = sealed.split_at_mut(1 + NONCE_BYTES);
        let tag = encrypt(self.key.expose(), nonce, &self.bound_to(purpose, owner), body)?;
        sealed.extend_from_slice(&tag);
        Ok(sealed)
    }

    /// Opens content that [`ClusterSecret::seal`] sealed for the same owner and purpose.
    ///
    /// # Errors
    /// [`Error::NotAuthentic`] if the content was modified, or was sealed with a different secret, owner or purpose.
    pub fn open(
        &self,
        purpose: &str,
        owner: &Thumbprint,
        sealed: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>> {
        let short =
            Error::NotAuthentic("the encrypted data is too short or has an unknown version");
        let Some((&VERSION, rest)) = sealed.split_first() else { return Err(short) };
        let Some((nonce, rest)) = rest.split_first_chunk::<NONCE_BYTES>() else {
            return Err(short);
        };
        let Some((body, tag)) = rest.split_last_chunk::<TAG_BYTES>() else { return Err(short) };
        let mut content = Zeroizing::new(body.to_vec());
        let bound = self.bound_to(purpose, owner);
        decrypt(self.key.expose(), *nonce, &bound, &mut content, *tag)?;
        Ok(content)
    }

    fn bound_to(&self, purpose: &str, owner: &Thumbprint) -> Vec<u8> {
        let id = self.id.to_be_bytes();
        [DOMAIN.as_slice(), &[VERSION], &id, owner.as_bytes(), purpose.as_bytes()].concat()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn secret(id: u64) -> ClusterSecret {
        ClusterSecret::take(id, &Zeroizing::new(vec![7; 32])).unwrap()
    }

    #[test]
    fn sealed_data_opens_only_with_the_same_owner_purpose_and_key() {
        let (alice, bob) = (Thumbprint::of(b"alice"), Thumbprint::of(b"bob"));
        let sealed = secret(3).seal("totp", &alice, b"content").unwrap();
        assert!(!sealed.windows(7).any(|window| window == b"content"));
        assert_eq!(secret(3).open("totp", &alice, &sealed).unwrap().as_slice(), b"content");
        assert!(secret(3).open("totp", &bob, &sealed).is_err());
        assert!(secret(3).open("totq", &alice, &sealed).is_err());
        assert!(secret(4).open("totp", &alice, &sealed).is_err());
        for place in 0..sealed.len() {
            let mut altered = sealed.clone();
            altered[place] ^= 1;
            assert!(secret(3).open("totp", &alice, &altered).is_err(), "byte {place}");
            assert!(secret(3).open("totp", &alice, &sealed[..place]).is_err(), "{place} bytes");
        }
    }

    #[test]
    fn derived_nonce_repeats_only_if_all_inputs_do() {
        let (id, alice) = (RequestId::random(), Thumbprint::of(b"alice"));
        let sealed = secret(3).seal_for_request(id, "login", &alice, b"one").unwrap();
        assert_eq!(secret(3).seal_for_request(id, "login", &alice, b"one").unwrap(), sealed);
        assert_eq!(secret(3).open("login", &alice, &sealed).unwrap().as_slice(), b"one");
        for other in [
            secret(3).seal_for_request(RequestId::random(), "login", &alice, b"one"),
            secret(3).seal_for_request(id, "logi", &alice, b"none"),
            secret(3).seal_for_request(id, "login", &Thumbprint::of(b"bob"), b"one"),
            secret(3).seal_for_request(id, "login", &alice, b"two"),
        ] {
            assert_ne!(other.unwrap()[..=NONCE_BYTES], sealed[..=NONCE_BYTES]);
        }
    }

    #[test]
    fn cluster_secret_is_32_bytes_and_is_never_printed() {
        for length in [0, 31, 33] {
            assert!(ClusterSecret::take(1, &Zeroizing::new(vec![7; length])).is_err());
        }
        assert_eq!(format!("{:?}", secret(1)), "ClusterSecret { id: 1, key: SecretKey(..) }");
    }
}
