//! The encrypted backup format: a stream of chunks. Each chunk is authenticated together with its position, and the
//! last chunk is marked.
//!
//! ```text
//! stream = header (149) ‖ chunk 0 ‖ chunk 1 ‖ … ‖ last chunk                              integers are big endian
//! header = "ROOKERYB" (8) ‖ version 1 (1) ‖ key ID (8) ‖ database (8) ‖ chain (16) ‖ sequence (8) ‖ previous (32)
//!          ‖ chunk bytes (4) ‖ salt (32) ‖ check (32)
//! chunk  = ciphertext (chunk bytes; 0 to chunk bytes in the last chunk) ‖ tag (16)
//! nonce  = zeros (15) ‖ number of the chunk (8) ‖ 1 for the last chunk, else 0 (1)
//! ```
//!
//! The cipher is XChaCha20-Poly1305 in the STREAM construction (Hoang, Reyhanitabar, Rogaway, Vizár 2015: online
//! authenticated encryption), which detects reordering, truncation and appended data. HKDF-SHA256 (RFC 5869) derives
//! two keys from the backup key and the salt. HKDF's `info` input selects the key:
//! - `"rookery backup v1 chunks" ‖ header without check`: the key that encrypts the chunks. If any bit of the header
//!   was changed, no chunk can be decrypted.
//! - `"rookery backup v1 check" ‖ header without check`: the `check` field, which authenticates the header before any
//!   chunk is read. It also guarantees that only one key can open the stream (key commitment). The cipher's tags alone
//!   do not guarantee that.
//!
//! Each stream has its own keys, because its salt has 256 random bits. Nonces can therefore be counters.
//!
//! A chain consists of a full backup (sequence 0) and its incremental backups (sequence 1, 2, …). Each header contains
//! the chain ID and the sequence number. Its `previous` field holds the preceding backup's `check` field (zeros in a
//! full backup). The reader therefore refuses an incremental backup from a different chain or database, and one that
//! follows a different attempt at the preceding backup. [`ExpectedBackup::After`] requires a [`WholeBackup`], which exists
//! only for a backup that was completely written or read.
//!
//! The header is not encrypted, and the size of the stream reveals the length of the content.

mod reader;
#[cfg(test)]
mod tests;
mod writer;

use std::{fmt, io};

use rookery_base::names::{DatabaseId, GroupId};
use subtle::ConstantTimeEq as _;

use super::{KeyId, Keys, SecretKey, random};
use crate::limits;

pub use reader::{BackupReader, WholeBackup};
pub use writer::BackupWriter;

/// Length of the header in bytes. The first chunk follows it.
pub const BACKUP_HEADER_BYTES: usize = FIELDS_BYTES + CHECK_BYTES;

const MAGIC: &[u8; 8] = b"ROOKERYB";
const VERSION: u8 = 1;
const FIELDS_BYTES: usize = 8 + 1 + 8 + 8 + 16 + 8 + 32 + 4 + SALT_BYTES;
const SALT_BYTES: usize = 32;
const CHECK_BYTES: usize = 32;
const NONCE_BYTES: usize = 24;
const TAG_BYTES: usize = 16;

/// An error when writing or reading a backup stream. After an error, no more content is written or returned.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BackupError {
    /// The stream is not in this format, or has an unknown version.
    #[error("cannot process the encrypted backup: {0}")]
    Malformed(&'static str),
    /// The stream was encrypted with a different key.
    #[error("the backup was encrypted with key {expected}, but key {given} was given")]
    WrongKey {
        /// The key ID in the header.
        expected: KeyId,
        /// The ID of the given key.
        given: KeyId,
    },
    /// The header failed authentication with this key.
    #[error("the backup header was modified or damaged")]
    Header,
    /// The backup is authentic, but not the expected one.
    #[error("wrong backup: its {field} is {found}, expected {expected}")]
    Other {
        /// The header field that differs: `database`, `chain`, `sequence` or `predecessor`.
        field: &'static str,
        /// The expected value.
        expected: String,
        /// The value in the header.
        found: String,
    },
    /// A chunk failed authentication at its position.
    #[error("chunk {0} of the backup was modified, damaged or moved")]
    Chunk(u64),
    /// The stream is truncated.
    #[error("the backup is truncated in or after chunk {0}")]
    CutOff(u64),
    /// Data follows the last chunk.
    #[error("unexpected data after the last chunk ({0}) of the backup")]
    Appended(u64),
    /// The chunk size is out of bounds.
    #[error(
        "invalid chunk size of {0} bytes: must be between {min} and {max}",
        min = limits::BACKUP_CHUNK_BYTES_MIN,
        max = limits::BACKUP_CHUNK_BYTES_MAX
    )]
    ChunkBytes(usize),
    /// The group has no data key, or none with the ID given in the backup header.
    #[error("there is no key for this backup: {0}")]
    NoKey(String),
    /// The operating system's random number generator failed.
    #[error("{0}")]
    Random(String),
    /// An earlier read or write failed, or the backup was not read to its end.
    #[error("cannot continue processing the backup: {0}")]
    Failed(String),
}

impl From<BackupError> for io::Error {
    fn from(error: BackupError) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// A backup key: either a database's data key or a dedicated key.
///
/// It never encrypts data directly: each backup is encrypted with keys derived from it. A backup therefore does not
/// help an attacker to decrypt other data that is sealed with the same data key.
pub struct BackupKey {
    key: SecretKey,
    id: KeyId,
}

impl BackupKey {
    /// Creates a backup key from a dedicated key, which must be 32 random bytes.
    #[must_use]
    pub fn given(key: SecretKey) -> Self {
        let id = KeyId::of("rookery backup key v1", key.expose());
        Self { key, id }
    }

    /// Returns a group's newest data key as a backup key. Only this node can read such a backup, and only until it
    /// destroys the data key, which happens when the database is deleted or a key rotation completes.
    ///
    /// # Errors
    /// [`BackupError::NoKey`] if the group has no data key.
    pub fn of_group(keys: &Keys, group: GroupId) -> Result<Self, BackupError> {
        keys.data_keys(group).last().map(Self::copy).ok_or_else(|| no_key(group, None))
    }

    /// Returns the group's data key that matches the ID in a backup header. This may be an older key.
    ///
    /// # Errors
    /// [`BackupError::NoKey`] if the group has no data key with this ID.
    pub fn find(keys: &Keys, group: GroupId, id: KeyId) -> Result<Self, BackupError> {
        let mut held = keys.data_keys(group).map(Self::copy);
        held.find(|key| key.id == id).ok_or_else(|| no_key(group, Some(id)))
    }

    /// Returns the ID of the key, as used in headers and errors.
    #[must_use]
    pub fn id(&self) -> KeyId {
        self.id
    }

    fn copy(key: &[u8; 32]) -> Self {
        Self::given(SecretKey::take(&mut key.to_owned()))
    }
}

impl fmt::Debug for BackupKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BackupKey({})", self.id)
    }
}

fn no_key(group: GroupId, id: Option<KeyId>) -> BackupError {
    BackupError::NoKey(match id {
        Some(id) => format!("group {group} has no data key {id}"),
        None => format!("group {group} has no data key"),
    })
}

/// The ID of a backup chain: a full backup and its incremental backups.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct ChainId([u8; 16]);

impl fmt::Display for ChainId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for ChainId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ChainId({self})")
    }
}

/// The backup that a reader expects. If the stream contains a different backup, the reader reports the mismatch before
/// returning any content.
#[derive(Debug, Clone, Copy)]
pub enum ExpectedBackup<'a> {
    /// A full backup of this database, from any chain.
    Full(DatabaseId),
    /// The incremental backup that follows this backup.
    After(&'a WholeBackup),
    /// The backup of this database with this sequence number, whatever precedes it.
    Numbered(DatabaseId, u64),
}

/// The header of a backup stream. A [`BackupReader`] returns an authenticated header. [`BackupHeader::parse`] does not
/// authenticate it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupHeader {
    /// The ID of the backup key.
    pub key: KeyId,
    /// The database that was backed up.
    pub database: DatabaseId,
    /// The chain that the backup belongs to.
    pub chain: ChainId,
    /// 0 for a full backup, 1 for the first incremental backup after it.
    pub sequence: u64,
    /// Number of content bytes in each chunk except the last, which can be shorter.
    pub chunk_bytes: usize,
    previous: [u8; CHECK_BYTES],
    salt: [u8; SALT_BYTES],
    check: [u8; CHECK_BYTES],
}

impl BackupHeader {
    /// Parses a header without authenticating it. Use it only to choose the key.
    ///
    /// # Errors
    /// [`BackupError::Malformed`] if the file signature or version is unknown; [`BackupError::ChunkBytes`] if the chunk
    /// size is out of range.
    pub fn parse(bytes: &[u8; BACKUP_HEADER_BYTES]) -> Result<Self, BackupError> {
        const SHORT: BackupError = BackupError::Malformed("the header is too short");
        let mut rest = bytes.as_slice();
        if *take::<8>(&mut rest).ok_or(SHORT)? != *MAGIC {
            return Err(BackupError::Malformed("the file signature is not recognized"));
        }
        if *take::<1>(&mut rest).ok_or(SHORT)? != [VERSION] {
            return Err(BackupError::Malformed("the format version is not supported"));
        }
        let key = KeyId(*take(&mut rest).ok_or(SHORT)?);
        let database = DatabaseId(u64::from_be_bytes(*take(&mut rest).ok_or(SHORT)?));
        let chain = ChainId(*take(&mut rest).ok_or(SHORT)?);
        let sequence = u64::from_be_bytes(*take(&mut rest).ok_or(SHORT)?);
        let previous = *take(&mut rest).ok_or(SHORT)?;
        let chunk_bytes = u32::from_be_bytes(*take(&mut rest).ok_or(SHORT)?);
        let chunk_bytes = usize::try_from(chunk_bytes).unwrap_or(usize::MAX);
        check_chunk_bytes(chunk_bytes)?;
        let (salt, check) = (*take(&mut rest).ok_or(SHORT)?, *take(&mut rest).ok_or(SHORT)?);
        Ok(Self { key, database, chain, sequence, chunk_bytes, previous, salt, check })
    }

    /// Returns the header of a new stream. `salt` must be random.
    fn new(
        key: &BackupKey,
        at: &Position<'_>,
        chunk_bytes: usize,
        salt: [u8; SALT_BYTES],
    ) -> Result<Self, BackupError> {
        check_chunk_bytes(chunk_bytes)?;
        let (database, chain, sequence, previous) = match at {
            Position::Full(database, chain) => (*database, *chain, 0, [0; CHECK_BYTES]),
            Position::After(whole) => {
                let before = whole.header();
                (before.database, before.chain, before.following()?, before.check)
            }
        };
        let check = [0; CHECK_BYTES];
        let key_id = key.id;
        let mut header =
            Self { key: key_id, database, chain, sequence, chunk_bytes, previous, salt, check };
        header.check = *header.derive(key, "rookery backup v1 check").expose();
        Ok(header)
    }

    fn following(&self) -> Result<u64, BackupError> {
        self.sequence
            .checked_add(1)
            .ok_or(BackupError::Malformed("the backup chain has reached its maximum length"))
    }

    fn fields(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(BACKUP_HEADER_BYTES);
        bytes.extend_from_slice(MAGIC);
        bytes.push(VERSION);
        bytes.extend_from_slice(&self.key.0);
        bytes.extend_from_slice(&self.database.0.to_be_bytes());
        bytes.extend_from_slice(&self.chain.0);
        bytes.extend_from_slice(&self.sequence.to_be_bytes());
        bytes.extend_from_slice(&self.previous);
        let chunk_bytes = u32::try_from(self.chunk_bytes).unwrap_or(u32::MAX); // Always fits: see `check_chunk_bytes`.
        bytes.extend_from_slice(&chunk_bytes.to_be_bytes());
        bytes.extend_from_slice(&self.salt);
        bytes
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = self.fields();
        bytes.extend_from_slice(&self.check);
        bytes
    }

    /// Derives a key that is specific to this header.
    fn derive(&self, key: &BackupKey, purpose: &str) -> SecretKey {
        let mut derived = zeroize::Zeroizing::new([0; 32]);
        let info = [purpose.as_bytes(), &self.fields()].concat();
        hkdf::Hkdf::<sha2::Sha256>::new(Some(&self.salt), key.key.expose())
            .expand(&info, derived.as_mut_slice())
            .expect("32 bytes is within the HKDF-SHA256 limit of 8,160");
        SecretKey::take(&mut derived)
    }

    /// Authenticates the header, compares it with the expected backup, and returns the key for the chunks.
    fn prove(
        &self,
        key: &BackupKey,
        expected: ExpectedBackup<'_>,
    ) -> Result<SecretKey, BackupError> {
        if self.key != key.id {
            return Err(BackupError::WrongKey { expected: self.key, given: key.id });
        }
        let check = self.derive(key, "rookery backup v1 check");
        if !bool::from(check.expose().ct_eq(&self.check)) {
            return Err(BackupError::Header);
        }
        self.compare(expected)?;
        Ok(self.derive(key, "rookery backup v1 chunks"))
    }

    fn compare(&self, expected: ExpectedBackup<'_>) -> Result<(), BackupError> {
        let (database, chain, sequence, previous) = match expected {
            ExpectedBackup::Full(database) => (database, self.chain, 0, [0; CHECK_BYTES]),
            ExpectedBackup::Numbered(database, sequence) => {
                (database, self.chain, sequence, self.previous)
            }
            ExpectedBackup::After(whole) => {
                let before = whole.header();
                (before.database, before.chain, before.following()?, before.check)
            }
        };
        differs("database", &self.database, &database)?;
        differs("chain", &self.chain, &chain)?;
        differs("sequence", &self.sequence, &sequence)?;
        differs("predecessor", &hex::encode(self.previous), &hex::encode(previous))
    }
}

/// The position of a new stream in its chain.
enum Position<'a> {
    Full(DatabaseId, ChainId),
    After(&'a WholeBackup),
}

fn differs<T: PartialEq + fmt::Display>(
    field: &'static str,
    found: &T,
    expected: &T,
) -> Result<(), BackupError> {
    if found == expected {
        return Ok(());
    }
    Err(BackupError::Other { field, expected: expected.to_string(), found: found.to_string() })
}

fn check_chunk_bytes(bytes: usize) -> Result<(), BackupError> {
    let allowed = limits::BACKUP_CHUNK_BYTES_MIN..=limits::BACKUP_CHUNK_BYTES_MAX;
    if allowed.contains(&bytes) { Ok(()) } else { Err(BackupError::ChunkBytes(bytes)) }
}

fn take<'a, const BYTES: usize>(rest: &mut &'a [u8]) -> Option<&'a [u8; BYTES]> {
    let (taken, left) = rest.split_first_chunk()?;
    *rest = left;
    Some(taken)
}

/// Returns the nonce of a chunk. It is unique within the stream, and depends on whether the chunk is the last one.
fn nonce(chunk: u64, last: bool) -> [u8; NONCE_BYTES] {
    let mut nonce = [0; NONCE_BYTES];
    nonce[15..23].copy_from_slice(&chunk.to_be_bytes());
    nonce[23] = u8::from(last);
    nonce
}

fn random_bytes<const BYTES: usize>() -> Result<[u8; BYTES], BackupError> {
    let mut bytes = [0; BYTES];
    random(&mut bytes).map_err(|error| BackupError::Random(error.to_string()))?;
    Ok(bytes)
}
