//! The same cipher for records and file frames, four times as fast for small ones.
//!
//! The construction follows draft-irtf-cfrg-xchacha, section 2.3. HChaCha20 derives a subkey from the key and the first
//! 16 bytes of the nonce. AWS-LC's ChaCha20-Poly1305 implementation, which TLS also uses, then encrypts with this
//! subkey. The tests check that the output matches the `chacha20poly1305` crate.

use aws_lc_rs::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use chacha20::{R20, hchacha};
use zeroize::Zeroize as _;

use crate::{NONCE_BYTES, TAG_BYTES};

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
    let mut content = encrypted.to_vec(); // Small zeroed allocations are slower than this copy.
    decrypt_into(key, nonce, associated_data, encrypted, tag, &mut content).then_some(content)
}

/// Decrypts into `content`, which must be as long as `encrypted`. Returns false if the tag does not match; `content`
/// must not be used then.
#[must_use]
pub fn decrypt_into(
    key: &[u8; 32],
    nonce: [u8; NONCE_BYTES],
    associated_data: &[u8],
    encrypted: &[u8],
    tag: [u8; TAG_BYTES],
    content: &mut [u8],
) -> bool {
    let Some((key, nonce)) = derive(key, nonce) else { return false };
    key.open_separate_gather(nonce, Aad::from(associated_data), encrypted, &tag, content).is_ok()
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
