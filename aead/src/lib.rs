//! XChaCha20-Poly1305, as plain functions to encrypt and decrypt.
//!
//! The construction follows draft-irtf-cfrg-xchacha, section 2.3. HChaCha20 derives a subkey from the key and the first
//! 16 bytes of the nonce. AWS-LC's ChaCha20-Poly1305 implementation, which TLS also uses, then encrypts with this
//! subkey. The tests check that the output matches the `chacha20poly1305` crate. For small records, this crate is four
//! times as fast as that one.
//!
//! This is a separate crate so that it is optimized in every build profile. That matters because a node encrypts all
//! stored data more than once: first the records, then the files. `node/src/crypto` chooses the keys, nonces and
//! associated data.

use aws_lc_rs::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use chacha20::{R20, hchacha};
use zeroize::Zeroize as _;

/// The length of a nonce in bytes.
pub const NONCE_BYTES: usize = 24;
/// The length of a tag in bytes.
pub const TAG_BYTES: usize = 16;

/// Length of the nonce prefix from which HChaCha20 derives the subkey.
const DERIVING_BYTES: usize = 16;

/// Encrypts `buffer` in place and returns the tag. Returns `None` if the buffer is longer than the cipher allows (256
/// GiB).
#[must_use]
pub fn encrypt(
    key: &[u8; 32],
    nonce: [u8; NONCE_BYTES],
    associated_data: &[u8],
    buffer: &mut [u8],
) -> Option<[u8; TAG_BYTES]> {
    let (key, nonce) = derive(key, nonce)?;
    let tag = key.seal_in_place_separate_tag(nonce, Aad::from(associated_data), buffer).ok()?;
    tag.as_ref().try_into().ok()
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
    // AWS-LC overwrites its output before it has checked the tag, so it cannot work in place.
    let content = decrypt_to_vec(key, nonce, associated_data, buffer, tag);
    content.map(|content| buffer.copy_from_slice(&content)).is_some()
}

/// Returns the decrypted content, or `None` if the tag does not match.
#[must_use]
pub fn decrypt_to_vec(
    key: &[u8; 32],
    nonce: [u8; NONCE_BYTES],
    associated_data: &[u8],
    encrypted: &[u8],
    tag: [u8; TAG_BYTES],
) -> Option<Vec<u8>> {
    let (key, nonce) = derive(key, nonce)?;
    let mut content = encrypted.to_vec(); // Small zeroed allocations are slower than this copy.
    key.open_separate_gather(nonce, Aad::from(associated_data), encrypted, &tag, &mut content)
        .ok()?;
    Some(content)
}

/// Derives the subkey and the nonce for ChaCha20-Poly1305.
fn derive(key: &[u8; 32], nonce: [u8; NONCE_BYTES]) -> Option<(LessSafeKey, Nonce)> {
    let (deriving, rest) = nonce.split_at(DERIVING_BYTES);
    let mut derived = hchacha::<R20>(&(*key).into(), &deriving.try_into().ok()?);
    let key = UnboundKey::new(&CHACHA20_POLY1305, &derived).ok();
    derived.as_mut_slice().zeroize();
    let mut short = [0; 12];
    short[4..].copy_from_slice(rest);
    Some((LessSafeKey::new(key?), Nonce::assume_unique_for_key(short)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use chacha20poly1305::{
        AeadInOut, KeyInit, XChaCha20Poly1305,
        aead::{array::Array, inout::InOutBuf},
    };

    use super::*;

    /// Returns `len` bytes of deterministic test data, varied by `salt`.
    fn bytes(len: usize, salt: usize) -> Vec<u8> {
        (0..len).map(|at| (at * 31 + salt * 7 + at / 256) as u8).collect()
    }

    #[test]
    fn output_matches_the_chacha20poly1305_crate() {
        for len in (0..300).chain([1_023, 4_076, 4_096, 70_000]) {
            let key: [u8; 32] = bytes(32, len).try_into().unwrap();
            let nonce: [u8; NONCE_BYTES] = bytes(NONCE_BYTES, len + 1).try_into().unwrap();
            let data = bytes(len % 97, 3);
            let content = bytes(len, 5);
            let (mut ours, mut theirs) = (content.clone(), content.clone());
            let tag = encrypt(&key, nonce, &data, &mut ours).unwrap();
            let expected = XChaCha20Poly1305::new(&Array(key))
                .encrypt_inout_detached(&Array(nonce), &data, InOutBuf::from(theirs.as_mut_slice()))
                .unwrap();
            assert_eq!((&ours, tag.as_slice()), (&theirs, expected.as_slice()), "{len}");
            assert!(decrypt(&key, nonce, &data, &mut ours, tag));
            assert_eq!(ours, content);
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
            assert_eq!(buffer, sealed);
        }
    }
}
