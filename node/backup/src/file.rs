//! The content of one backup file.
//!
//! ```text
//! file    = encrypted(zstd(message(BackupManifest) ‖ message(BackupItem) ‖ …))     see `rookery_crypto::BackupWriter`
//! message = length (4 bytes, big endian) ‖ Protocol Buffers
//! ```

use std::io::{self, BufRead as _, BufReader, Read as _, Write};

use prost::Message;
use rookery_base::names::DatabaseName;
use rookery_crypto::{BackupError, BackupKey, BackupReader, ExpectedBackup, WholeBackup};
use rookery_proto::{
    Reason,
    codec::{self, Received},
    log::v1::{BackupManifest, Refusal},
    refusal::refusal,
};
use zstd::stream::read::Decoder;

use crate::{
    Chain, Location, Marker, Repository, Result,
    chain::{file_name, missing},
    limits,
    store::{Reader, carried},
};

type Decrypted<'a> = BackupReader<BufReader<Reader<'a>>>;

/// A file whose header and manifest are authenticated.
pub(crate) struct OpenFile<'a> {
    pub path: String,
    pub manifest: BackupManifest,
    content: BufReader<Decoder<'static, BufReader<Decrypted<'a>>>>,
    buffer: Vec<u8>,
}

impl<'a> OpenFile<'a> {
    /// Opens the file that a marker names.
    pub(crate) fn open(
        repository: &Repository<'a>,
        chain: &Chain,
        (sequence, marker): (u64, &Marker),
        key: &BackupKey,
        expected: ExpectedBackup<'_>,
    ) -> Result<Self> {
        let path = chain.path(&file_name(sequence, marker.epoch));
        let decrypted = decrypt(repository, &path, marker, key, expected)?;
        let failed = |error| read_error(&path, &error);
        let mut decoder = Decoder::new(decrypted).map_err(failed)?;
        decoder.window_log_max(limits::WINDOW_LOG_MAX).map_err(failed)?;
        let (manifest, buffer) = Default::default();
        let mut file = Self { path, manifest, content: BufReader::new(decoder), buffer };
        let manifest = file.next::<BackupManifest>()?.filter(is_valid);
        file.manifest = manifest.ok_or_else(|| damaged(&file.path, "its manifest is malformed"))?;
        // Anyone with a key can write a manifest, but only into the folder of their own database.
        let BackupManifest { cluster_id, database_id, .. } = &file.manifest;
        if (cluster_id.as_str(), *database_id)
            != (chain.location.cluster_id(), chain.location.database_id)
        {
            return Err(damaged(&file.path, "it belongs to another cluster or database"));
        }
        Ok(file)
    }

    /// Reads the next message, or returns `None` at the authenticated end of the file.
    pub(crate) fn next<M: Received>(&mut self) -> Result<Option<M>> {
        let failed = |error| read_error(&self.path, &error);
        if self.content.fill_buf().map_err(failed)?.is_empty() {
            return Ok(None);
        }
        let mut length = [0; 4];
        self.content.read_exact(&mut length).map_err(failed)?;
        let length = usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
        if length > limits::ITEM_BYTES_MAX {
            return Err(damaged(&self.path, "an item is too large"));
        }
        self.buffer.resize(length, 0);
        self.content.read_exact(&mut self.buffer).map_err(failed)?;
        let is_bounded = M::SHAPE.is_some_and(|shape| codec::check(shape, &self.buffer).is_ok());
        let message = is_bounded.then(|| M::decode(self.buffer.as_slice()).ok()).flatten();
        message.map(Some).ok_or_else(|| damaged(&self.path, "an item is malformed"))
    }

    /// Returns how many bytes of the file have been read.
    pub(crate) fn bytes_read(&self) -> u64 {
        self.content.get_ref().get_ref().get_ref().get_ref().get_ref().bytes
    }

    /// Returns what identifies this file as the predecessor of the next one.
    pub(crate) fn into_predecessor(self) -> WholeBackup {
        self.content.into_inner().finish().into_inner().assume_whole()
    }
}

/// Opens a file and authenticates its header.
pub(crate) fn decrypt<'a>(
    repository: &Repository<'a>,
    path: &str,
    marker: &Marker,
    key: &BackupKey,
    expected: ExpectedBackup<'_>,
) -> Result<Decrypted<'a>> {
    let file = repository.open(path)?.ok_or_else(|| missing(path))?;
    let file = BufReader::with_capacity(2 * rookery_crypto::limits::BACKUP_CHUNK_BYTES, file);
    BackupReader::open(file, key, expected).map_err(|error| {
        match error.get_ref().and_then(|inner| inner.downcast_ref()) {
            // If only the header names another key, the header is damaged.
            Some(BackupError::WrongKey { expected, given })
                if marker.key_id != given.to_string() =>
            {
                let why = format!(
                    "the backup file {path} needs the key {expected}, but this key is {given}"
                );
                refusal(Reason::BackupKeyWrong, why)
            }
            _ => read_error(path, &error),
        }
    })
}

pub(crate) fn write_message(out: &mut impl Write, message: &impl Message) -> io::Result<()> {
    let bytes = message.encode_to_vec();
    let length = u32::try_from(bytes.len()).ok().filter(|_| bytes.len() <= limits::ITEM_BYTES_MAX);
    let length = length.ok_or_else(|| io::Error::other("an item is too large"))?;
    out.write_all(&length.to_be_bytes())?;
    out.write_all(&bytes)
}

fn is_valid(manifest: &BackupManifest) -> bool {
    Location::new(&manifest.cluster_id, manifest.database_id).is_some()
        && DatabaseName::parse(&manifest.database_name).is_ok()
        && (0..=rookery_database::limits::RESTORED_UNIX_MS_MAX).contains(&manifest.unix_ms)
}

/// Converts an error of a reader. It means damage unless it comes from the store or the pace.
pub(crate) fn read_error(path: &str, error: &io::Error) -> Refusal {
    carried(error).unwrap_or_else(|| damaged(path, &error.to_string()))
}

pub(crate) fn damaged(path: &str, why: &str) -> Refusal {
    let message =
        format!("the backup file {path} is damaged: {why}; use another copy or an earlier time");
    refusal(Reason::BackupDamaged, message)
}
