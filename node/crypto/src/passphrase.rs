//! Derives the master key from a passphrase with Argon2id (RFC 9106). The salt and parameters are stored in a small
//! file in the data folder.
//!
//! ```text
//! master.kdf = "ROOKERYP" (8) ‖ version 1 (1) ‖ memory in KiB (4) ‖ passes (4) ‖ lanes (4) ‖ salt (32) ‖ tag (32)
//! root       = Argon2id(passphrase, salt, memory, passes, lanes)                       integers are big endian
//! master key = HKDF-SHA256(root, "rookery passphrase master key v1")
//! tag        = HKDF-SHA256(root, "rookery passphrase tag v1" ‖ the fields before it)
//! ```
//!
//! The file contains no secret. Its parameters are checked against limits, so a malicious file cannot exhaust memory or
//! CPU time. The tag detects a wrong passphrase and a changed file. Without the tag, both would look like a keyring
//! sealed with a different master key. A passphrase is useless without its file, so a lost file is never replaced: a
//! new file is created only if there is no keyring.
//!
//! A rotation to a new passphrase writes `master.kdf.next` before it replaces the keyring, and then renames
//! `master.kdf.next` to `master.kdf`. At any time, one of the two files therefore belongs to the master key that seals
//! the keyring, even after a crash.

use std::{
    fs,
    io::{self, Read as _},
    path::Path,
};

use argon2::{Algorithm, Argon2, Block, Params, Version};
use sha2::Sha256;
use subtle::ConstantTimeEq as _;
use zeroize::{Zeroize as _, Zeroizing};

use super::{Error, KeyId, MasterKey, Result, SecretKey, folder, random, refuse_master};
use crate::limits;

/// Name of the file in the data folder that holds the salt and parameters.
pub const KDF_FILE: &str = "master.kdf";
/// Name of the file that holds the next master key's salt and parameters during a rotation.
const KDF_NEXT_FILE: &str = "master.kdf.next";

const MAGIC: &[u8; 8] = b"ROOKERYP";
const VERSION: u8 = 1;
const SALT_BYTES: usize = 32;
const FIELDS_BYTES: usize = 8 + 1 + 3 * 4 + SALT_BYTES;
const TAG_BYTES: usize = 32;

/// The Argon2id parameters and salt.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Stretch {
    memory_kib: u32,
    passes: u32,
    lanes: u32,
    salt: [u8; SALT_BYTES],
}

impl Stretch {
    /// Returns the second recommended parameter set from RFC 9106, section 4 (64 MiB, three passes, four lanes), with a
    /// new salt.
    fn new() -> Result<Self> {
        let mut salt = [0; SALT_BYTES];
        random(&mut salt)?;
        Ok(Self { memory_kib: 64 * 1024, passes: 3, lanes: 4, salt })
    }

    fn fields(&self) -> Vec<u8> {
        let mut fields = Vec::with_capacity(FIELDS_BYTES + TAG_BYTES);
        fields.extend_from_slice(MAGIC);
        fields.push(VERSION);
        for number in [self.memory_kib, self.passes, self.lanes] {
            fields.extend_from_slice(&number.to_be_bytes());
        }
        fields.extend_from_slice(&self.salt);
        fields
    }

    /// Parses the file. Checks the limits before memory is allocated.
    fn parse(content: &[u8]) -> std::result::Result<(Self, [u8; TAG_BYTES]), &'static str> {
        const SHORT: &str = "has the wrong length";
        if content.len() != FIELDS_BYTES + TAG_BYTES {
            return Err(SHORT);
        }
        let (magic, rest) = content.split_first_chunk::<8>().ok_or(SHORT)?;
        let (version, rest) = rest.split_first().ok_or(SHORT)?;
        let (numbers, rest) = rest.split_first_chunk::<12>().ok_or(SHORT)?;
        let (salt, tag) = rest.split_first_chunk::<SALT_BYTES>().ok_or(SHORT)?;
        if magic != MAGIC {
            return Err("is not a passphrase parameter file");
        }
        if *version != VERSION {
            return Err("has an unsupported format version");
        }
        let number = |i: usize| {
            let bytes = numbers.get(i * 4..).and_then(|rest| rest.first_chunk::<4>());
            bytes.map(|bytes| u32::from_be_bytes(*bytes)).ok_or(SHORT)
        };
        let (memory_kib, passes, lanes) = (number(0)?, number(1)?, number(2)?);
        if !limits::KDF_MEMORY_KIB.contains(&memory_kib)
            || !limits::KDF_PASSES.contains(&passes)
            || !limits::KDF_LANES.contains(&lanes)
        {
            return Err("has key derivation parameters outside the supported range");
        }
        let tag = tag.try_into().map_err(|_| SHORT)?;
        Ok((Self { memory_kib, passes, lanes, salt: *salt }, tag))
    }

    /// Derives the master key and the file's tag from a passphrase.
    fn derive(&self, passphrase: &[u8]) -> Result<(MasterKey, [u8; TAG_BYTES])> {
        let failed = |why: String| {
            Error::MasterKey(format!("cannot derive a key from the passphrase: {why}"))
        };
        let params = Params::new(self.memory_kib, self.passes, self.lanes, Some(32))
            .map_err(|error| failed(error.to_string()))?;
        let count = params.block_count();
        let mut blocks = Vec::new();
        blocks.try_reserve_exact(count).map_err(|_| {
            failed(format!("failed to allocate {} MiB of memory", self.memory_kib / 1024))
        })?;
        blocks.resize(count, Block::default());
        let mut blocks = Zeroizing::new(blocks);
        let mut root = SecretKey::take(&mut [0; 32]);
        Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
            .hash_password_into_with_memory(
                passphrase,
                &self.salt,
                root.0.bytes_mut(),
                blocks.as_mut_slice(),
            )
            .map_err(|error| failed(error.to_string()))?;
        let master = SecretKey::derive(root.expose(), "rookery passphrase master key v1");
        let mut tag = [0; TAG_BYTES];
        hkdf::Hkdf::<Sha256>::new(None, root.expose())
            .expand_multi_info(&[b"rookery passphrase tag v1", &self.fields()], &mut tag)
            .map_err(|error| failed(error.to_string()))?;
        Ok((MasterKey::new(master)?, tag))
    }
}

/// Derives a data folder's master key from a passphrase. `sealed_by` is the ID of the master key that seals the
/// keyring. If it is `None`, there is no keyring yet, and the salt and parameters are created if they are missing.
///
/// # Errors
/// [`Error::MasterKey`] if there is a keyring but no KDF file, if the file is damaged or its parameters exceed a limit,
/// or if the passphrase is wrong.
pub(super) fn load(
    folder: &Path,
    passphrase: &[u8],
    sealed_by: Option<KeyId>,
) -> Result<MasterKey> {
    let mut first = None;
    for name in [KDF_FILE, KDF_NEXT_FILE] {
        let path = folder.join(name);
        let Some(content) = read(&path)? else { continue };
        let key = open(&path, &content, passphrase).map(|key| key.settling(name == KDF_NEXT_FILE));
        if key.as_ref().is_ok_and(|key| sealed_by.is_none_or(|expected| key.id() == expected)) {
            return key;
        }
        first.get_or_insert(key);
    }
    match (first, sealed_by) {
        (Some(first), _) => first,
        (None, Some(_)) => refuse_master(format!(
            "{} is missing, and the master key cannot be derived from the passphrase without it; restore it from a \
             copy",
            folder.join(KDF_FILE).display()
        )),
        (None, None) => {
            folder::make_private_folder(folder)?;
            make(&folder.join(KDF_FILE), passphrase)
        }
    }
}

/// Derives the next master key for a rotation, with a new salt. Once this key seals the keyring, [`settle`] renames the
/// salt file.
pub(super) fn next(folder: &Path, passphrase: &[u8]) -> Result<MasterKey> {
    let key = make(&folder.join(KDF_NEXT_FILE), passphrase)?;
    Ok(key.settling(true))
}

/// Renames [`KDF_NEXT_FILE`] to [`KDF_FILE`] if it belongs to the master key in use. This happens at the end of a
/// rotation, or at the next startup after a crash.
pub(super) fn settle(folder: &Path, in_use: &MasterKey) -> Result<()> {
    if !in_use.settles {
        return Ok(());
    }
    let next = folder.join(KDF_NEXT_FILE);
    fs::rename(&next, folder.join(KDF_FILE))
        .map_err(Error::io(format!("{} cannot be renamed", next.display())))?;
    folder::sync_folder(folder)
}

fn make(path: &Path, passphrase: &[u8]) -> Result<MasterKey> {
    let stretch = Stretch::new()?;
    let (key, tag) = stretch.derive(passphrase)?;
    folder::replace_file(path, &[stretch.fields().as_slice(), &tag].concat())?;
    Ok(key)
}

fn open(path: &Path, content: &[u8], passphrase: &[u8]) -> Result<MasterKey> {
    let (stretch, tag) = Stretch::parse(content)
        .or_else(|why| refuse_master(format!("{} {why}", path.display())))?;
    let (key, expected) = stretch.derive(passphrase)?;
    if bool::from(expected.ct_eq(&tag)) {
        return Ok(key);
    }
    refuse_master(format!("the passphrase is wrong, or {} was changed", path.display()))
}

fn read(path: &Path) -> Result<Option<Vec<u8>>> {
    let failed = || Error::io(format!("{} cannot be read", path.display()));
    let file = match fs::File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(failed()(error)),
    };
    let mut content = Vec::new();
    let bytes_max = (FIELDS_BYTES + TAG_BYTES) as u64 + 1;
    file.take(bytes_max).read_to_end(&mut content).map_err(failed())?;
    Ok(Some(content))
}

/// Strips the line ending from a passphrase and checks its length.
///
/// # Errors
/// [`Error::MasterKey`] if the passphrase is too short or too long.
pub(super) fn checked(mut content: Zeroizing<Vec<u8>>, shown: &str) -> Result<Zeroizing<Vec<u8>>> {
    if content.last() == Some(&b'\n') {
        content.pop();
    }
    if content.last() == Some(&b'\r') {
        content.pop();
    }
    let bounds = limits::PASSPHRASE_BYTES;
    if bounds.contains(&content.len()) {
        return Ok(content);
    }
    content.zeroize();
    let (least, most) = (bounds.start(), bounds.end());
    refuse_master(format!("the passphrase from {shown} must be {least} to {most} bytes long"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const PASSPHRASE: &[u8] = b"correct horse battery";

    /// The cheapest parameters within the limits.
    fn light() -> Stretch {
        Stretch { memory_kib: 19 * 1024, passes: 1, lanes: 1, salt: [7; SALT_BYTES] }
    }

    fn write_light(path: &Path) -> MasterKey {
        let (key, tag) = light().derive(PASSPHRASE).unwrap();
        fs::write(path, [light().fields().as_slice(), &tag].concat()).unwrap();
        key
    }

    /// Checks the test vector from RFC 9106, section 5.3, with the same library function as [`Stretch::derive`].
    #[test]
    fn argon2id_matches_the_rfc_9106_test_vector() {
        let data = argon2::AssociatedData::new(&[4; 12]).unwrap();
        let mut params = argon2::ParamsBuilder::new();
        let params = params.m_cost(32).t_cost(3).p_cost(4).data(data).build().unwrap();
        let mut blocks = vec![Block::default(); params.block_count()];
        let mut tag = [0; 32];
        Argon2::new_with_secret(&[3; 8], Algorithm::Argon2id, Version::V0x13, params)
            .unwrap()
            .hash_password_into_with_memory(&[1; 32], &[2; 16], &mut tag, &mut blocks)
            .unwrap();
        let expected = "0d640df58d78766c08c037a34a8b53c9d01ef0452d75b65eb52520e96b01e659";
        assert_eq!(hex::encode(tag), expected);
    }

    #[test]
    fn file_format_and_derived_key_are_stable() {
        let (key, tag) = light().derive(PASSPHRASE).unwrap();
        assert_eq!(
            format!("{} {}", key.id(), hex::encode(tag)),
            "7fc28c30ba42b192 7d5ba9edfeb4f369c100b3fd22a3a3cab0def9f4987de5a126c17f53e5294b26"
        );
        assert_eq!(
            hex::encode(light().fields()),
            format!("524f4f4b45525950010000{}0000000100000001{}", "4c00", "07".repeat(32))
        );
    }

    #[test]
    fn a_changed_file_and_a_wrong_passphrase_are_refused() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(KDF_FILE);
        let id = write_light(&path).id();
        assert_eq!(load(folder.path(), PASSPHRASE, Some(id)).unwrap().id(), id);
        let check = |passphrase: &[u8], part: &str| {
            let error = load(folder.path(), passphrase, Some(id)).unwrap_err().to_string();
            assert!(error.contains(part), "{error}");
        };
        check(b"correct horse batterz", "wrong, or");
        let good = fs::read(&path).unwrap();
        // Flips one bit in each field. The bits are chosen to keep the Argon2 cost low, so that the test stays fast.
        for (at, part) in [
            (0, "not a passphrase parameter file"),
            (8, "version"),
            (9, "outside the supported range"),
            (13, "outside the supported range"),
            (17, "outside the supported range"),
            (12, "wrong, or"),
            (21, "wrong, or"),
            (FIELDS_BYTES, "wrong, or"),
            (good.len() - 1, "wrong, or"),
        ] {
            let mut bad = good.clone();
            bad[at] ^= 0x20;
            fs::write(&path, &bad).unwrap();
            check(PASSPHRASE, part);
        }
        fs::write(&path, &good[..good.len() - 1]).unwrap();
        check(PASSPHRASE, "wrong length");
        fs::remove_file(&path).unwrap();
        check(PASSPHRASE, "is missing");
        assert!(!path.exists(), "no new file is created if a keyring exists");
    }

    #[test]
    fn hostile_parameters_are_refused_before_key_derivation() {
        for (memory_kib, passes, lanes) in [
            (u32::MAX, 1, 1),
            (1024 * 1024 + 1, 1, 1),
            (1024, 1, 1),
            (64 * 1024, 17, 1),
            (64 * 1024, 0, 1),
            (64 * 1024, 1, 0),
            (64 * 1024, 1, 1_000_000),
        ] {
            let hostile = Stretch { memory_kib, passes, lanes, salt: [0; SALT_BYTES] };
            let content = [hostile.fields(), vec![0; TAG_BYTES]].concat();
            let refused = Stretch::parse(&content);
            assert!(refused.is_err_and(|why| why.contains("supported range")), "{hostile:?}");
        }
    }

    #[test]
    fn rotation_to_a_passphrase_is_recoverable_at_each_step() {
        let folder = tempfile::tempdir().unwrap();
        let data = folder.path().join("data");
        let old = load(&data, PASSPHRASE, None).unwrap();
        let other = b"another passphrase altogether";
        let new = next(&data, other).unwrap();
        let has =
            |passphrase: &[u8], sealed_by| load(&data, passphrase, Some(sealed_by)).unwrap().id();
        // The old passphrase must work until the keyring is replaced, and the new one must work afterwards.
        assert_eq!(has(PASSPHRASE, old.id()), old.id());
        assert_eq!(has(other, new.id()), new.id());
        settle(&data, &old).unwrap();
        assert!(data.join(KDF_NEXT_FILE).exists(), "the next one is not in use yet");
        settle(&data, &load(&data, other, Some(new.id())).unwrap()).unwrap();
        assert!(!data.join(KDF_NEXT_FILE).exists());
        assert_eq!(has(other, new.id()), new.id());
    }

    #[test]
    fn passphrase_drops_its_trailing_newline_and_has_length_limits() {
        for (content, expected) in [
            ("twelve bytes\n", Some("twelve bytes")),
            ("twelve bytes\r\n", Some("twelve bytes")),
            ("twelve bytes", Some("twelve bytes")),
            ("a line\nanother\n\n", Some("a line\nanother\n")),
            ("eleven byte\n", None),
            ("", None),
        ] {
            let got = checked(Zeroizing::new(content.as_bytes().to_vec()), "a test").ok();
            assert_eq!(got.as_ref().map(|got| got.as_slice()), expected.map(str::as_bytes));
        }
        assert!(checked(Zeroizing::new(vec![b'a'; 1025]), "a test").is_err());
    }
}
