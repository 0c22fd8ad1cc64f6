//! Encryption of the storage engine's files: an authenticated header, then authenticated frames.
//!
//! ```text
//! header = "ROOKERYF" (8) ‖ version 2 (1) ‖ key version (4, big endian) ‖ key ID (8) ‖ nonce (24) ‖ tag (16) ‖ zeros
//!          to 4,096 bytes
//! frame  = length of the content (4, big endian) ‖ tag (16) ‖ content (1 to 4,076), encrypted
//! ```
//!
//! The nonce is random for each file. The tag in the header is the XChaCha20-Poly1305 tag of an empty message, with the
//! preceding fields and the file name as associated data. A frame is encrypted with XChaCha20-Poly1305 and the nonce
//! `nonce[..16] ‖ offset of the frame in the file (8, big endian)`. Headers and frames have different keys, both
//! derived from the file key.
//!
//! A frame is therefore authentic only at its own offset in its own file. Changed, missing and reordered frames are
//! detected, and so are frames from other files. The cipher cannot detect that a file was truncated at a frame
//! boundary. Such truncation is detected by recording minimum lengths: in the sentinel for logs, and in the manifest
//! for tables. Files are append-only, so no nonce is used twice.

use std::sync::Arc;

use super::{Error, KeyId, Keyring, Result, SecretKey, random, seal};

/// The length of the header before the first frame: one page, so that full frames are aligned to pages.
pub const FILE_HEADER_BYTES: usize = 4_096;
/// The length of a full frame: one page.
pub const FRAME_BYTES_MAX: usize = 4_096;
/// Number of bytes that encryption adds to the content of a frame.
pub const FRAME_OVERHEAD_BYTES: usize = LENGTH_BYTES + TAG_BYTES;

const MAGIC: &[u8; 8] = b"ROOKERYF";
const VERSION: u8 = 2;
const LENGTH_BYTES: usize = 4;
const NONCE_BYTES: usize = 24;
const TAG_BYTES: usize = 16;
const FIELDS_BYTES: usize = 8 + 1 + 4 + 8 + NONCE_BYTES;
const HEADER_LABEL: &str = "rookery file header v2";

/// Creates and authenticates file headers using a keyring's file keys.
#[derive(Clone)]
pub struct FileCipher {
    keyring: Arc<Keyring>,
}

impl FileCipher {
    /// Creates a file cipher that uses this keyring's file keys.
    #[must_use]
    pub fn new(keyring: Arc<Keyring>) -> Self {
        Self { keyring }
    }

    /// Returns the file key version from a header, or `None` if the header is malformed. Does not authenticate the
    /// header.
    #[must_use]
    pub fn key_version(header: &[u8]) -> Option<u32> {
        parse_header(header).ok().map(|fields| fields.key_version)
    }

    /// Writes the header of a new file, with a random nonce.
    ///
    /// # Errors
    /// [`Error::Random`] if the random number generator fails.
    pub fn new_header(&self, name: &str, header: &mut [u8; FILE_HEADER_BYTES]) -> Result<()> {
        let mut nonce = [0; NONCE_BYTES];
        random(&mut nonce)?;
        let keys = self.keyring.keys();
        let (version, key) = keys.file_key();
        write_header(key, version, nonce, name, header)
    }

    /// Authenticates the header of a file and returns the cipher for its frames.
    ///
    /// # Errors
    /// [`Error::NotAuthentic`] if the header fails authentication; [`Error::OtherFileKey`] if the file key is not in
    /// the keyring.
    pub fn open(&self, name: &str, header: &[u8]) -> Result<FrameCipher> {
        let keys = self.keyring.keys();
        let fields = parse_header(header)?;
        let Some(key) = keys.file_key_of_version(fields.key_version) else {
            return Err(other_key(&fields));
        };
        open_header(key, name, &fields)
    }
}

struct Fields<'a> {
    all: &'a [u8],
    key_version: u32,
    key_id: KeyId,
    nonce: [u8; NONCE_BYTES],
    tag: [u8; TAG_BYTES],
}

fn other_key(fields: &Fields<'_>) -> Error {
    Error::OtherFileKey { id: fields.key_id, version: fields.key_version }
}

fn write_header(
    key: &[u8; 32],
    key_version: u32,
    nonce: [u8; NONCE_BYTES],
    name: &str,
    header: &mut [u8; FILE_HEADER_BYTES],
) -> Result<()> {
    let mut fields = Vec::with_capacity(FIELDS_BYTES);
    fields.extend_from_slice(MAGIC);
    fields.push(VERSION);
    fields.extend_from_slice(&key_version.to_be_bytes());
    fields.extend_from_slice(&key_id(key).0);
    fields.extend_from_slice(&nonce);
    let tag_key = SecretKey::derive(key, HEADER_LABEL);
    let tag = seal::encrypt(tag_key.expose(), nonce, &associated_data(&fields, name), &mut [])?;
    header.fill(0);
    header[..FIELDS_BYTES].copy_from_slice(&fields);
    header[FIELDS_BYTES..FIELDS_BYTES + TAG_BYTES].copy_from_slice(&tag);
    Ok(())
}

fn key_id(key: &[u8; 32]) -> KeyId {
    KeyId::of("rookery file key v1", key)
}

/// Returns the associated data of a header. The fields have a fixed length, so different names always have different
/// encodings.
fn associated_data(fields: &[u8], name: &str) -> Vec<u8> {
    [HEADER_LABEL.as_bytes(), fields, bound_name(name).as_bytes()].concat()
}

/// Returns the file name to authenticate with the header, or an empty string if the file may be renamed. Logs, tables
/// and manifests are bound to their name, because it never changes. The engine renames its other files after writing
/// them, so those are not bound to a name.
fn bound_name(name: &str) -> &str {
    let is_kept =
        name.starts_with("MANIFEST-") || matches!(name.rsplit_once('.'), Some((_, "log" | "sst")));
    if is_kept { name } else { "" }
}

fn parse_header(header: &[u8]) -> Result<Fields<'_>> {
    const SHORT: Error = Error::NotAuthentic("the file header is too short");
    if header.len() != FILE_HEADER_BYTES {
        return Err(SHORT);
    }
    let (all, rest) = header.split_at(FIELDS_BYTES);
    let (magic, fields) = all.split_first_chunk::<8>().ok_or(SHORT)?;
    let (version, fields) = fields.split_first().ok_or(SHORT)?;
    let (key_version, fields) = fields.split_first_chunk::<4>().ok_or(SHORT)?;
    let (key_id, nonce) = fields.split_first_chunk::<8>().ok_or(SHORT)?;
    let (tag, zeros) = rest.split_first_chunk::<TAG_BYTES>().ok_or(SHORT)?;
    if magic != MAGIC {
        return Err(Error::NotAuthentic("not an encrypted Rookery file"));
    }
    if *version != VERSION {
        return Err(Error::NotAuthentic("the file header has an unknown version"));
    }
    if zeros.iter().any(|byte| *byte != 0) {
        return Err(Error::NotAuthentic("the file header was modified"));
    }
    Ok(Fields {
        all,
        key_version: u32::from_be_bytes(*key_version),
        key_id: KeyId(*key_id),
        nonce: nonce.try_into().map_err(|_| SHORT)?,
        tag: *tag,
    })
}

fn open_header(key: &[u8; 32], name: &str, fields: &Fields<'_>) -> Result<FrameCipher> {
    if key_id(key) != fields.key_id {
        return Err(other_key(fields));
    }
    let tag_key = SecretKey::derive(key, HEADER_LABEL);
    let data = associated_data(fields.all, name);
    seal::decrypt(tag_key.expose(), fields.nonce, &data, &mut [], fields.tag)
        .map_err(|_| Error::NotAuthentic("the file header was modified or the file was renamed"))?;
    Ok(FrameCipher { key: SecretKey::derive(key, "rookery file frame v2"), nonce: fields.nonce })
}

/// Seals and opens the frames of one file.
pub struct FrameCipher {
    key: SecretKey,
    nonce: [u8; NONCE_BYTES],
}

impl FrameCipher {
    /// Seals a frame in place. The content begins after the first [`FRAME_OVERHEAD_BYTES`], which the function fills
    /// with the length and the tag. `offset` is the position of the frame in the file, including the header. Never seal
    /// two frames at the same offset, because that would use a nonce twice.
    ///
    /// # Errors
    /// [`Error::NotAuthentic`] if the frame has no content or is longer than [`FRAME_BYTES_MAX`].
    pub fn seal(&self, offset: u64, frame: &mut [u8]) -> Result<()> {
        let (length, head, content) = split(frame)?;
        let tag =
            rookery_aead::fast::encrypt(self.key.expose(), self.nonce_at(offset), &[], content)
                .ok_or(seal::TOO_LARGE)?;
        head[..LENGTH_BYTES].copy_from_slice(&length.to_be_bytes());
        head[LENGTH_BYTES..].copy_from_slice(&tag);
        Ok(())
    }

    /// Opens a frame in place. Its content begins after the first [`FRAME_OVERHEAD_BYTES`].
    ///
    /// # Errors
    /// [`Error::NotAuthentic`] if this frame was not sealed at this offset of this file.
    pub fn open(&self, offset: u64, frame: &mut [u8]) -> Result<()> {
        let (length, head, content) = split(frame)?;
        let (length_read, tag) = head.split_at(LENGTH_BYTES);
        if length_read != length.to_be_bytes() {
            return Err(Error::NotAuthentic("a frame length was modified"));
        }
        let tag = tag.try_into().expect("the head is a length and a tag");
        rookery_aead::fast::decrypt(self.key.expose(), self.nonce_at(offset), &[], content, tag)
            .then_some(())
            .ok_or(seal::WRONG_TAG)
    }

    fn nonce_at(&self, offset: u64) -> [u8; NONCE_BYTES] {
        let mut nonce = self.nonce;
        nonce[NONCE_BYTES - 8..].copy_from_slice(&offset.to_be_bytes());
        nonce
    }
}

/// Splits a frame into its content length, its length and tag bytes, and its content.
fn split(frame: &mut [u8]) -> Result<(u32, &mut [u8], &mut [u8])> {
    let length = frame.len().saturating_sub(FRAME_OVERHEAD_BYTES);
    if length == 0 || frame.len() > FRAME_BYTES_MAX {
        return Err(Error::NotAuthentic("invalid frame length"));
    }
    let (head, content) = frame.split_at_mut(FRAME_OVERHEAD_BYTES);
    let length = u32::try_from(length).expect("a frame is at most one page");
    Ok((length, head, content))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]
    use super::*;

    const NAME: &str = "000012.log";

    fn header() -> [u8; FILE_HEADER_BYTES] {
        let mut header = [0; FILE_HEADER_BYTES];
        write_header(&[5; 32], 2, [6; 24], NAME, &mut header).unwrap();
        header
    }

    fn open(key: &[u8; 32], name: &str, header: &[u8]) -> Result<FrameCipher> {
        open_header(key, name, &parse_header(header)?)
    }

    fn frame(content: &[u8]) -> Vec<u8> {
        [[0; FRAME_OVERHEAD_BYTES].as_slice(), content].concat()
    }

    #[test]
    fn file_format_is_stable() {
        let header = header();
        assert_eq!(
            hex::encode(&header[..FIELDS_BYTES + TAG_BYTES]),
            "524f4f4b455259460200000002e08c126170569219060606060606060606060606060606060606060606\
             0606061eeb7b883411d41d9ce1026bd23e1648"
        );
        assert!(header[FIELDS_BYTES + TAG_BYTES..].iter().all(|byte| *byte == 0));
        let mut frame = frame(b"some content");
        open(&[5; 32], NAME, &header).unwrap().seal(4_096, &mut frame).unwrap();
        assert_eq!(
            hex::encode(frame),
            "0000000c52118dbe150af51bf71679d3beffcc0cb19abf751dc7fa077c9eb250"
        );
    }

    #[test]
    fn a_changed_header_another_key_and_another_name_are_refused() {
        let header = header();
        for bit in (0..(FIELDS_BYTES + TAG_BYTES + 1) * 8).chain([FILE_HEADER_BYTES * 8 - 1]) {
            let mut flipped = header;
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(open(&[5; 32], NAME, &flipped).is_err(), "bit {bit}");
        }
        for len in [0, 1, FIELDS_BYTES, FILE_HEADER_BYTES - 1] {
            assert!(open(&[5; 32], NAME, &header[..len]).is_err(), "length {len}");
        }
        for name in ["000013.log", "000012.sst", "MANIFEST-000012", "CURRENT", ""] {
            assert!(open(&[5; 32], name, &header).is_err(), "{name}");
        }
        let Err(error) = open(&[4; 32], NAME, &header) else { panic!("another key opens it") };
        let id = KeyId::of("rookery file key v1", &[5; 32]).to_string();
        assert!(error.to_string().contains(&id), "{error}");
    }

    #[test]
    fn a_renamed_file_opens_if_the_engine_renames_its_kind() {
        let mut header = [0; FILE_HEADER_BYTES];
        write_header(&[5; 32], 2, [6; 24], "000012.dbtmp", &mut header).unwrap();
        assert!(open(&[5; 32], "CURRENT", &header).is_ok());
        assert!(open(&[5; 32], "000012.log", &header).is_err());
    }

    #[test]
    fn frame_opens_only_if_unmodified_and_at_its_original_location() {
        let cipher = open(&[5; 32], NAME, &header()).unwrap();
        for length in [1, 300, FRAME_BYTES_MAX - FRAME_OVERHEAD_BYTES] {
            let content = vec![7; length];
            let mut sealed = frame(&content);
            cipher.seal(5_000, &mut sealed).unwrap();
            let opens = |cipher: &FrameCipher, offset, frame: &[u8]| {
                let mut frame = frame.to_vec();
                cipher.open(offset, &mut frame).is_ok() && frame[FRAME_OVERHEAD_BYTES..] == content
            };
            assert!(opens(&cipher, 5_000, &sealed));
            assert!(!opens(&cipher, 5_001, &sealed), "another offset");
            assert!(!opens(&cipher, 5_000, &sealed[..sealed.len() - 1]), "cut");
            for bit in (0..sealed.len() * 8).step_by(if length > 300 { 97 } else { 1 }) {
                let mut flipped = sealed.clone();
                flipped[bit / 8] ^= 1 << (bit % 8);
                assert!(!opens(&cipher, 5_000, &flipped), "bit {bit}");
            }
            let mut other = [0; FILE_HEADER_BYTES];
            write_header(&[5; 32], 2, [7; 24], NAME, &mut other).unwrap();
            assert!(!opens(&open(&[5; 32], NAME, &other).unwrap(), 5_000, &sealed), "another file");
        }
    }

    #[test]
    fn empty_or_oversized_frame_is_refused() {
        let cipher = open(&[5; 32], NAME, &header()).unwrap();
        for length in [0, FRAME_OVERHEAD_BYTES, FRAME_BYTES_MAX + 1] {
            assert!(cipher.seal(4_096, &mut vec![0; length]).is_err(), "{length}");
            assert!(cipher.open(4_096, &mut vec![0; length]).is_err(), "{length}");
        }
    }
}
