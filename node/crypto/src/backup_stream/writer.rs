//! The writer of a backup stream. It encrypts the content chunk by chunk. The stream is a valid backup only after
//! `finish`.

use std::io::{self, Write};

use rookery_base::names::DatabaseId;
use zeroize::Zeroizing;

use super::{
    BackupError, BackupHeader, BackupKey, ChainId, Position, TAG_BYTES, WholeBackup, nonce,
    random_bytes,
};
use crate::{SecretKey, seal};

/// Encrypts the content that is written to it, and writes the result to `out`. It holds one chunk in memory.
///
/// If the writer is dropped before [`BackupWriter::finish`], the stream has no last chunk, and every reader refuses it
/// as truncated. `flush` only flushes `out`. Content of an incomplete chunk stays in memory until the chunk is full or
/// `finish` is called.
pub struct BackupWriter<W: Write> {
    out: W,
    key: SecretKey,
    header: BackupHeader,
    /// Content of the current chunk. A full chunk stays here until the next write or `finish`, because only then is it
    /// known whether the chunk is the last.
    buffer: Zeroizing<Vec<u8>>,
    chunk: u64,
    failed: Option<String>,
}

impl<W: Write> BackupWriter<W> {
    /// Begins a full backup of a database, which starts a new chain.
    ///
    /// # Errors
    /// [`BackupError::ChunkBytes`] if the chunk size is out of range; [`BackupError::Random`] if the random number
    /// generator fails. Also fails if the header cannot be written to `out`.
    pub fn full(
        out: W,
        key: &BackupKey,
        database: DatabaseId,
        chunk_bytes: usize,
    ) -> io::Result<Self> {
        let at = Position::Full(database, ChainId(random_bytes()?));
        Self::begin(out, key, &at, chunk_bytes, random_bytes()?)
    }

    /// Begins the incremental backup that follows `previous` in its chain. `key` may differ from the key used for
    /// `previous`.
    ///
    /// # Errors
    /// Same as for [`BackupWriter::full`].
    pub fn after(
        out: W,
        key: &BackupKey,
        previous: &WholeBackup,
        chunk_bytes: usize,
    ) -> io::Result<Self> {
        Self::begin(out, key, &Position::After(previous), chunk_bytes, random_bytes()?)
    }

    pub(super) fn begin(
        mut out: W,
        key: &BackupKey,
        at: &Position<'_>,
        chunk_bytes: usize,
        salt: [u8; 32],
    ) -> io::Result<Self> {
        let header = BackupHeader::new(key, at, chunk_bytes, salt)?;
        out.write_all(&header.encode())?;
        let key = header.derive(key, "rookery backup v1 chunks");
        // Preallocated, because a growing buffer would leave copies of the content in memory.
        let buffer = Zeroizing::new(Vec::with_capacity(chunk_bytes + TAG_BYTES));
        Ok(Self { out, key, header, buffer, chunk: 0, failed: None })
    }

    /// Returns the header of the stream.
    #[must_use]
    pub fn header(&self) -> &BackupHeader {
        &self.header
    }

    /// Writes the last chunk and flushes `out`. The stream is a valid backup only after this call. Returns `out`, which
    /// the caller must fsync, and the [`WholeBackup`] that the next incremental backup requires.
    ///
    /// # Errors
    /// Fails if this or any earlier write to `out` failed. After an error, the stream is not a valid backup.
    pub fn finish(mut self) -> io::Result<(W, WholeBackup)> {
        self.usable()?;
        self.put_chunk(true)?;
        self.out.flush()?;
        Ok((self.out, WholeBackup::new(self.header)))
    }

    fn usable(&self) -> io::Result<()> {
        self.failed.clone().map_or(Ok(()), |why| Err(BackupError::Failed(why).into()))
    }

    fn put_chunk(&mut self, last: bool) -> io::Result<()> {
        let nonce = nonce(self.chunk, last);
        let tag = seal::encrypt(self.key.expose(), nonce, &[], &mut self.buffer)
            .map_err(|_| BackupError::Chunk(self.chunk))?;
        self.buffer.extend_from_slice(&tag);
        self.chunk = self.chunk.checked_add(1).ok_or(BackupError::Chunk(self.chunk))?;
        let written = self.out.write_all(&self.buffer);
        self.buffer.clear();
        written
    }
}

impl<W: Write> Write for BackupWriter<W> {
    fn write(&mut self, content: &[u8]) -> io::Result<usize> {
        self.usable()?;
        if content.is_empty() {
            return Ok(0);
        }
        if self.buffer.len() == self.header.chunk_bytes {
            // A failed write may have written part of the chunk, and readers would refuse everything after it. The
            // error is therefore permanent.
            self.put_chunk(false).inspect_err(|error| self.failed = Some(error.to_string()))?;
        }
        let room = self.header.chunk_bytes - self.buffer.len();
        let (taken, _) = content.split_at(room.min(content.len()));
        self.buffer.extend_from_slice(taken);
        Ok(taken.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.usable()?;
        self.out.flush()
    }
}
