//! Sealed records: encrypted with XChaCha20-Poly1305 (draft-irtf-cfrg-xchacha) and a random nonce, and bound to their
//! location.
//!
//! ```text
//! sealed = version 1 (1 byte) ‖ key version (4, big endian) ‖ nonce (24) ‖ ciphertext ‖ tag (16)
//! associated data = "rookery seal" ‖ version ‖ key version ‖ purpose (1) ‖ group (8) ‖ table (1) ‖ key (the rest)
//! ```
//!
//! All fields of the associated data except the last have a fixed width, so different locations always have different
//! encodings.

use rookery_base::names::GroupId;

use super::{Error, Result, random};

const VERSION: u8 = 1;
const HEADER_BYTES: usize = 1 + 4;
const NONCE_BYTES: usize = rookery_aead::NONCE_BYTES;
const TAG_BYTES: usize = rookery_aead::TAG_BYTES;
const DOMAIN: &[u8; 12] = b"rookery seal";
pub(super) const WRONG_TAG: Error = Error::NotAuthentic("the authentication tag does not match");
pub(super) const TOO_LARGE: Error = Error::NotAuthentic("the data is too large to encrypt");

/// Number of bytes that sealing adds to a record.
pub const SEAL_OVERHEAD_BYTES: usize = HEADER_BYTES + NONCE_BYTES + TAG_BYTES;

/// The purpose of a sealed record. The record cannot be opened for a different purpose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// A value stored in a table.
    Record,
    /// A record in the sentinel file, which detects truncated logs.
    Sentinel,
    /// The node's private sealing key.
    SealingKey,
    /// The node's certificates and their keys.
    ServerCertificates,
}

impl Purpose {
    fn number(self) -> u8 {
        match self {
            Self::Record => 3,
            Self::Sentinel => 4,
            Self::SealingKey => 5,
            Self::ServerCertificates => 6,
        }
    }
}

/// The location of a sealed record, which is part of the associated data. A record that was moved elsewhere cannot be
/// opened.
#[derive(Debug, Clone, Copy)]
pub struct Place<'a> {
    /// The purpose of the record.
    pub purpose: Purpose,
    /// The Raft group whose data key seals it.
    pub group: GroupId,
    /// The table's number; 0 outside of tables.
    pub table: u8,
    /// The complete key of the record.
    pub key: &'a [u8],
}

impl Place<'_> {
    fn associated_data(&self, header: &[u8; HEADER_BYTES]) -> Vec<u8> {
        let mut data = Vec::new();
        self.write_associated_data(header, &mut data);
        data
    }

    fn write_associated_data(&self, header: &[u8; HEADER_BYTES], data: &mut Vec<u8>) {
        data.reserve(DOMAIN.len() + HEADER_BYTES + 10 + self.key.len());
        data.extend_from_slice(DOMAIN);
        data.extend_from_slice(header);
        data.push(self.purpose.number());
        data.extend_from_slice(&self.group.0.to_be_bytes());
        data.push(self.table);
        data.extend_from_slice(self.key);
    }
}

/// Memory for opening many records, one at a time.
#[derive(Default)]
pub struct OpenBuffer {
    associated_data: Vec<u8>,
    /// Never shrinks, so that it is not filled with zeros again for each record.
    content: Vec<u8>,
}

impl OpenBuffer {
    /// Returns a copy of a value that has no seal.
    pub fn copy(&mut self, value: &[u8]) -> &[u8] {
        if self.content.len() < value.len() {
            self.content.resize(value.len(), 0);
        }
        let content = &mut self.content[..value.len()];
        content.copy_from_slice(value);
        content
    }
}

/// Random nonces for the records of one batch. One system call generates them all, because a call costs nearly as much
/// as sealing a small record. Do not generate them long before the batch is sealed: a fork or VM snapshot of the
/// process would use the same nonces (see [`random`]).
pub struct Nonces(std::vec::IntoIter<[u8; NONCE_BYTES]>);

impl Nonces {
    /// Generates nonces for `count` records.
    ///
    /// # Errors
    /// [`Error::Random`] if the random number generator fails.
    pub fn draw(count: usize) -> Result<Self> {
        let mut nonces = vec![[0; NONCE_BYTES]; count];
        random(nonces.as_flattened_mut())?;
        Ok(Self(nonces.into_iter()))
    }

    /// Returns an unused nonce. Generates another one if none is left.
    pub(super) fn take(&mut self) -> Result<[u8; NONCE_BYTES]> {
        if let Some(nonce) = self.0.next() {
            return Ok(nonce);
        }
        let mut nonce = [0; NONCE_BYTES];
        random(&mut nonce)?;
        Ok(nonce)
    }
}

/// Seals `content` for `place` with `key`, whose version is `key_version`.
pub(super) fn seal(
    key: &[u8; 32],
    key_version: u32,
    nonce: [u8; NONCE_BYTES],
    place: &Place<'_>,
    content: &[u8],
) -> Result<Vec<u8>> {
    let header = header(key_version);
    let mut sealed = Vec::with_capacity(content.len() + SEAL_OVERHEAD_BYTES);
    sealed.extend_from_slice(&header);
    sealed.extend_from_slice(&nonce);
    sealed.extend_from_slice(content);
    let (_, body) = sealed.split_at_mut(HEADER_BYTES + NONCE_BYTES);
    let data = place.associated_data(&header);
    let tag = if place.purpose == Purpose::Record {
        rookery_aead::fast::encrypt(key, nonce, &data, body).ok_or(TOO_LARGE)?
    } else {
        encrypt(key, nonce, &data, body)?
    };
    sealed.extend_from_slice(&tag);
    Ok(sealed)
}

fn header(key_version: u32) -> [u8; HEADER_BYTES] {
    let [a, b, c, d] = key_version.to_be_bytes();
    [VERSION, a, b, c, d]
}

/// Returns the version of the key that sealed a record. The version is not authenticated yet.
///
/// # Errors
/// [`Error::NotAuthentic`] if the record is too short or has an unknown version.
pub fn key_version(sealed: &[u8]) -> Result<u32> {
    match sealed {
        [VERSION, a, b, c, d, rest @ ..] if rest.len() >= NONCE_BYTES + TAG_BYTES => {
            Ok(u32::from_be_bytes([*a, *b, *c, *d]))
        }
        [VERSION, ..] | [] => Err(Error::NotAuthentic("the record is too short")),
        _ => Err(Error::NotAuthentic("the record has an unknown version")),
    }
}

/// Opens a record that was sealed for `place`. `key` must be the key with the version that [`key_version`] returns.
pub(super) fn open(key: &[u8; 32], place: &Place<'_>, sealed: &[u8]) -> Result<Vec<u8>> {
    let header = header(key_version(sealed)?);
    let (nonce, body, tag) = split(sealed)?;
    let data = place.associated_data(&header);
    if place.purpose == Purpose::Record {
        return rookery_aead::fast::decrypt_to_vec(key, *nonce, &data, body, *tag).ok_or(WRONG_TAG);
    }
    let mut content = body.to_vec();
    decrypt(key, *nonce, &data, &mut content, *tag).map(|()| content)
}

/// Like [`open`], but returns the content in `buffer`.
pub(super) fn open_into<'b>(
    key: &[u8; 32],
    place: &Place<'_>,
    sealed: &[u8],
    buffer: &'b mut OpenBuffer,
) -> Result<&'b [u8]> {
    let header = header(key_version(sealed)?);
    let (nonce, body, tag) = split(sealed)?;
    let OpenBuffer { associated_data, content } = buffer;
    associated_data.clear();
    place.write_associated_data(&header, associated_data);
    if content.len() < body.len() {
        *content = vec![0; body.len() + body.len() / 4];
    }
    let content = &mut content[..body.len()];
    if rookery_aead::fast::decrypt_into(key, *nonce, associated_data, body, *tag, content) {
        return Ok(content);
    }
    Err(WRONG_TAG)
}

/// Returns the nonce, the ciphertext and the tag of a record.
fn split(sealed: &[u8]) -> Result<(&[u8; NONCE_BYTES], &[u8], &[u8; TAG_BYTES])> {
    let parts = || {
        let (nonce, rest) = sealed.get(HEADER_BYTES..)?.split_first_chunk::<NONCE_BYTES>()?;
        let (body, tag) = rest.split_last_chunk::<TAG_BYTES>()?;
        Some((nonce, body, tag))
    };
    parts().ok_or(Error::NotAuthentic("the record is too short"))
}

/// Encrypts `buffer` in place and returns the tag.
pub(super) fn encrypt(
    key: &[u8; 32],
    nonce: [u8; NONCE_BYTES],
    associated_data: &[u8],
    buffer: &mut [u8],
) -> Result<[u8; TAG_BYTES]> {
    rookery_aead::encrypt(key, nonce, associated_data, buffer).ok_or(TOO_LARGE)
}

/// Decrypts `buffer` in place. If the tag does not match, returns an error and leaves the buffer unchanged.
pub(super) fn decrypt(
    key: &[u8; 32],
    nonce: [u8; NONCE_BYTES],
    associated_data: &[u8],
    buffer: &mut [u8],
    tag: [u8; TAG_BYTES],
) -> Result<()> {
    if rookery_aead::decrypt(key, nonce, associated_data, buffer, tag) {
        return Ok(());
    }
    Err(WRONG_TAG)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::collections::BTreeSet;

    use super::*;

    const KEY: [u8; 32] = [7; 32];

    fn place(key: &[u8]) -> Place<'_> {
        Place { purpose: Purpose::Record, group: GroupId(3), table: 2, key }
    }

    #[test]
    fn xchacha20_poly1305_matches_the_draft_test_vector() {
        // draft-irtf-cfrg-xchacha-03, appendix A.3.1.
        let key: [u8; 32] = std::array::from_fn(|i| 0x80 + u8::try_from(i).unwrap());
        let nonce: [u8; 24] = std::array::from_fn(|i| 0x40 + u8::try_from(i).unwrap());
        let data = hex::decode("50515253c0c1c2c3c4c5c6c7").unwrap();
        let plain = "Ladies and Gentlemen of the class of '99: If I could offer you only one tip for the future, \
                     sunscreen would be it.";
        let mut buffer = plain.as_bytes().to_vec();
        let tag = encrypt(&key, nonce, &data, &mut buffer).unwrap();
        assert_eq!(
            hex::encode(&buffer),
            "bd6d179d3e83d43b9576579493c0e939572a1700252bfaccbed2902c21396cbb731c7f1b0b4aa6440bf3a82f4eda7e39\
             ae64c6708c54c216cb96b72e1213b4522f8c9ba40db5d945b11b69b982c1bb9e3f3fac2bc369488f76b2383565d3fff9\
             21f9664c97637da9768812f615c68b13b52e"
        );
        assert_eq!(hex::encode(tag), "c0875924c1c7987947deafd8780acf49");
        decrypt(&key, nonce, &data, &mut buffer, tag).unwrap();
        assert_eq!(buffer, plain.as_bytes());
    }

    #[test]
    fn altered_vectors_are_refused() {
        let nonce = [1; 24];
        let mut sealed = b"content".to_vec();
        let tag = encrypt(&KEY, nonce, b"data", &mut sealed).unwrap();
        let refused = |key, nonce, data: &[u8], body: &[u8], tag| {
            decrypt(key, nonce, data, &mut body.to_vec(), tag).is_err()
        };
        assert!(!refused(&KEY, nonce, b"data", &sealed, tag));
        assert!(refused(&[8; 32], nonce, b"data", &sealed, tag));
        assert!(refused(&KEY, [2; 24], b"data", &sealed, tag));
        assert!(refused(&KEY, nonce, b"dat", &sealed, tag));
        assert!(refused(&KEY, nonce, b"data", &sealed[1..], tag));
        assert!(refused(&KEY, nonce, b"data", &sealed, [0; 16]));
    }

    #[test]
    fn sealed_record_format_is_stable() {
        let sealed = seal(&KEY, 0x0102_0304, [9; 24], &place(b"key"), b"content").unwrap();
        assert_eq!(
            hex::encode(&sealed),
            "0101020304090909090909090909090909090909090909090909090909dd1d8cfe19c40dd93819c5\
             aeb01756af27b6a9918d626d"
        );
        assert_eq!(sealed.len(), b"content".len() + SEAL_OVERHEAD_BYTES);
        assert_eq!(key_version(&sealed).unwrap(), 0x0102_0304);
        assert_eq!(open(&KEY, &place(b"key"), &sealed).unwrap(), b"content");
    }

    #[test]
    fn a_flipped_bit_anywhere_is_refused() {
        let sealed = seal(&KEY, 1, [9; 24], &place(b"key"), b"content").unwrap();
        for bit in 0..sealed.len() * 8 {
            let mut flipped = sealed.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(open(&KEY, &place(b"key"), &flipped).is_err(), "bit {bit}");
        }
        for len in 0..sealed.len() {
            assert!(open(&KEY, &place(b"key"), &sealed[..len]).is_err(), "length {len}");
        }
    }

    #[test]
    fn record_opens_only_at_its_original_location() {
        let sealed = seal(&KEY, 1, [9; 24], &place(b"key"), b"content").unwrap();
        let here = place(b"key");
        for (elsewhere, what) in [
            (Place { purpose: Purpose::Sentinel, ..here }, "purpose"),
            (Place { group: GroupId(4), ..here }, "group"),
            (Place { table: 1, ..here }, "table"),
            (Place { key: b"kez", ..here }, "key"),
            (Place { key: b"key\0", ..here }, "longer key"),
            (Place { key: b"", ..here }, "no key"),
        ] {
            assert!(open(&KEY, &elsewhere, &sealed).is_err(), "{what}");
        }
    }

    #[test]
    fn reused_buffer_returns_only_the_authentic_content_of_each_record() {
        let mut buffer = OpenBuffer::default();
        for length in [0_u8, 200, 3, 250, 0] {
            let content = vec![length; usize::from(length)];
            let sealed = seal(&KEY, 1, [length; 24], &place(b"key"), &content).unwrap();
            assert!(open_into(&KEY, &place(b"other"), &sealed, &mut buffer).is_err());
            for offset in 0..sealed.len() {
                let mut flipped = sealed.clone();
                flipped[offset] ^= 1;
                assert!(open_into(&KEY, &place(b"key"), &flipped, &mut buffer).is_err());
                assert!(open_into(&KEY, &place(b"key"), &sealed[..offset], &mut buffer).is_err());
            }
            assert_eq!(open_into(&KEY, &place(b"key"), &sealed, &mut buffer).unwrap(), content);
        }
    }

    #[test]
    fn nonces_differ() {
        let draw = |count| {
            let mut nonces = Nonces::draw(count).unwrap();
            std::array::from_fn::<_, 3, _>(|_| nonces.take().unwrap())
        };
        // The second batch preallocates only one nonce, so the other two must be generated on demand.
        let nonces = [draw(3), draw(1)].concat();
        assert_eq!(BTreeSet::from_iter(&nonces).len(), nonces.len());
    }
}
