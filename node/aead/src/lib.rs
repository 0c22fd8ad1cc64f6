//! XChaCha20-Poly1305, as plain functions to encrypt and decrypt.
//!
//! These functions use the crate `chacha20poly1305`. Records and file frames use [`fast`], which gives the same bytes.
//!
//! This is a separate crate so that it is optimized in every build profile. That matters because a node encrypts all
//! stored data more than once: first the records, then the files. `rookery-crypto` chooses the keys, nonces and
//! associated data.

#![forbid(unsafe_code)]

pub mod fast;

use chacha20poly1305::{AeadInOut as _, KeyInit as _, XChaCha20Poly1305};

/// The length of a nonce in bytes.
pub const NONCE_BYTES: usize = 24;
/// The length of a tag in bytes.
pub const TAG_BYTES: usize = 16;

/// Encrypts `buffer` in place and returns the tag. Returns `None` if the buffer is longer than the cipher allows (256
/// GiB).
#[must_use]
pub fn encrypt(
    key: &[u8; 32],
    nonce: [u8; NONCE_BYTES],
    associated_data: &[u8],
    buffer: &mut [u8],
) -> Option<[u8; TAG_BYTES]> {
    let cipher = XChaCha20Poly1305::new(key.into());
    cipher
        .encrypt_inout_detached(&nonce.into(), associated_data, buffer.into())
        .ok()
        .map(Into::into)
}

/// Decrypts `buffer` in place. Returns false and leaves the buffer unchanged if the tag does not match.
#[must_use]
pub fn decrypt(
    key: &[u8; 32],
    nonce: [u8; NONCE_BYTES],
    associated_data: &[u8],
    buffer: &mut [u8],
    tag: [u8; TAG_BYTES],
) -> bool {
    let cipher = XChaCha20Poly1305::new(key.into());
    cipher
        .decrypt_inout_detached(&nonce.into(), associated_data, buffer.into(), &tag.into())
        .is_ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// Returns `len` bytes of deterministic test data, varied by `salt`.
    fn bytes(len: usize, salt: usize) -> Vec<u8> {
        (0..len).map(|at| (at * 31 + salt * 7 + at / 256) as u8).collect()
    }

    #[test]
    fn fast_output_matches_the_chacha20poly1305_crate() {
        for len in (0..300).chain([1_023, 4_076, 4_096, 70_000]) {
            let key: [u8; 32] = bytes(32, len).try_into().unwrap();
            let nonce: [u8; NONCE_BYTES] = bytes(NONCE_BYTES, len + 1).try_into().unwrap();
            let data = bytes(len % 97, 3);
            let content = bytes(len, 5);
            let (mut ours, mut theirs) = (content.clone(), content.clone());
            let tag = fast::encrypt(&key, nonce, &data, &mut ours).unwrap();
            let expected = encrypt(&key, nonce, &data, &mut theirs).unwrap();
            assert_eq!((&ours, tag), (&theirs, expected), "{len}");
            assert!(fast::decrypt(&key, nonce, &data, &mut ours, tag));
            assert!(decrypt(&key, nonce, &data, &mut theirs, tag));
            assert_eq!((&ours, &theirs), (&content, &content));
        }
    }

    #[test]
    fn failed_authentication_leaves_the_buffer_unchanged() {
        let (key, nonce) = ([1; 32], [2; NONCE_BYTES]);
        let mut sealed = bytes(500, 0);
        let tag = encrypt(&key, nonce, b"place", &mut sealed).unwrap();
        let mut other_tag = tag;
        other_tag[0] ^= 1;
        for (key, nonce, data, tag) in [
            ([3; 32], nonce, "place", tag),
            (key, [3; NONCE_BYTES], "place", tag),
            (key, nonce, "another place", tag),
            (key, nonce, "place", other_tag),
        ] {
            let mut buffer = sealed.clone();
            assert!(!decrypt(&key, nonce, data.as_bytes(), &mut buffer, tag));
            assert!(!fast::decrypt(&key, nonce, data.as_bytes(), &mut buffer, tag));
            assert_eq!(buffer, sealed);
        }
    }
}
