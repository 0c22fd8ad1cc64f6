//! The reader of a backup stream. It returns only authenticated content, and reports the end only after the last chunk.

use std::io::{self, Read};

use zeroize::{Zeroize as _, Zeroizing};

use super::{
    BACKUP_HEADER_BYTES, BackupError, BackupHeader, BackupKey, ExpectedBackup, NONCE_BYTES,
    TAG_BYTES, nonce,
};
use crate::{SecretKey, seal};

/// Proof that a backup was completely written or read. The next incremental backup in its chain requires it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WholeBackup(BackupHeader);

impl WholeBackup {
    pub(super) fn new(header: BackupHeader) -> Self {
        Self(header)
    }

    /// Returns the header.
    #[must_use]
    pub fn header(&self) -> &BackupHeader {
        &self.0
    }
}

/// Decrypts a backup stream. It holds one chunk in memory.
///
/// `read` returns the content of a chunk only after the chunk was authenticated at its position. It returns 0 only
/// after the last chunk, and only if no data follows that chunk. After an error, each call returns the same error.
///
/// Content that was returned before an error is authentic, but may be incomplete. A restore must therefore keep it
/// separate until [`BackupReader::finish`] succeeds.
pub struct BackupReader<R: Read> {
    input: R,
    key: SecretKey,
    header: BackupHeader,
    /// The current chunk: first its ciphertext, then its content.
    buffer: Zeroizing<Vec<u8>>,
    /// Number of content bytes in `buffer` that were already returned.
    given: usize,
    /// A one-byte lookahead past the current chunk. If set, the current chunk is not the last.
    ahead: Option<u8>,
    chunk: u64,
    state: State,
}

enum State {
    Chunks,
    End,
    Failed(BackupError),
}

impl<R: Read> BackupReader<R> {
    /// Reads and authenticates the header and compares it with the expected backup. Reads no content.
    ///
    /// # Errors
    /// Returns a [`BackupError`] wrapped in an [`io::Error`] if the header is invalid or does not match `key` or
    /// `expected`. Also fails if `input` cannot be read.
    pub fn open(mut input: R, key: &BackupKey, expected: ExpectedBackup<'_>) -> io::Result<Self> {
        let mut bytes = [0; BACKUP_HEADER_BYTES];
        input.read_exact(&mut bytes).map_err(|error| {
            let short = error.kind() == io::ErrorKind::UnexpectedEof;
            let malformed =
                BackupError::Malformed("the file is too short to contain a backup header");
            if short { malformed.into() } else { error }
        })?;
        let header = BackupHeader::parse(&bytes)?;
        let key = header.prove(key, expected)?;
        let buffer = Zeroizing::new(Vec::with_capacity(header.chunk_bytes + TAG_BYTES));
        Ok(Self {
            input,
            key,
            header,
            buffer,
            given: 0,
            ahead: None,
            chunk: 0,
            state: State::Chunks,
        })
    }

    /// Returns the authenticated header.
    #[must_use]
    pub fn header(&self) -> &BackupHeader {
        &self.header
    }

    /// Returns the encrypted input.
    #[must_use]
    pub fn get_ref(&self) -> &R {
        &self.input
    }

    /// Returns the proof that the whole backup was read.
    ///
    /// # Errors
    /// [`BackupError::Failed`] if the backup was not read to its end. If an earlier `read` failed, returns that error.
    pub fn finish(self) -> io::Result<WholeBackup> {
        match self.state {
            State::End if self.given == self.buffer.len() => Ok(WholeBackup::new(self.header)),
            State::End | State::Chunks => {
                Err(BackupError::Failed("the file was not read completely".to_owned()).into())
            }
            State::Failed(error) => Err(error.into()),
        }
    }

    /// Returns the proof without reading the rest. Only for a backup that is known to have been written completely.
    #[must_use]
    pub fn assume_whole(self) -> WholeBackup {
        WholeBackup::new(self.header)
    }

    /// Fetches, authenticates and decrypts the next chunk.
    fn next_chunk(&mut self) -> io::Result<()> {
        self.buffer.zeroize();
        self.given = 0;
        let last = self.fetch()?;
        let chunk = self.chunk;
        let Some(content_bytes) = self.buffer.len().checked_sub(TAG_BYTES) else {
            return Err(BackupError::CutOff(chunk).into());
        };
        if !self.open_chunk(content_bytes, last) {
            return Err(self.diagnose(content_bytes, last).into());
        }
        if last && content_bytes == 0 && chunk > 0 {
            // Reject an empty final chunk that follows a full one, because the writer never produces it.
            return Err(BackupError::Chunk(chunk).into());
        }
        self.buffer.truncate(content_bytes);
        self.chunk = chunk.checked_add(1).ok_or(BackupError::Chunk(chunk))?;
        if last {
            self.state = State::End;
        }
        Ok(())
    }

    /// Reads an encrypted chunk and the first byte after it. Returns true if the stream ends with this chunk.
    fn fetch(&mut self) -> io::Result<bool> {
        let most = self.header.chunk_bytes + TAG_BYTES;
        self.buffer.extend(self.ahead.take());
        let wanted = most - self.buffer.len();
        (&mut self.input).take(wanted as u64).read_to_end(&mut self.buffer)?;
        if self.buffer.len() < most {
            return Ok(true);
        }
        let mut ahead = [0];
        loop {
            match self.input.read(&mut ahead) {
                Ok(0) => return Ok(true),
                Ok(_) => {
                    self.ahead = Some(ahead[0]);
                    return Ok(false);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }

    fn open_chunk(&mut self, content_bytes: usize, last: bool) -> bool {
        let nonce: [u8; NONCE_BYTES] = nonce(self.chunk, last);
        let (content, tag) = self.buffer.split_at_mut(content_bytes);
        let Ok(tag) = (&*tag).try_into() else { return false };
        seal::decrypt(self.key.expose(), nonce, &[], content, tag).is_ok()
    }

    /// Determines why a chunk cannot be decrypted. The chunk itself may be intact if the stream was truncated or
    /// extended.
    fn diagnose(&mut self, content_bytes: usize, last: bool) -> BackupError {
        let chunk = self.chunk;
        match (self.open_chunk(content_bytes, !last), last) {
            (true, true) => BackupError::CutOff(chunk),
            (true, false) => BackupError::Appended(chunk),
            (false, _) => BackupError::Chunk(chunk),
        }
    }

    fn fail(&mut self, error: io::Error) -> io::Error {
        self.buffer.zeroize();
        self.given = 0;
        let known = error.get_ref().and_then(|inner| inner.downcast_ref::<BackupError>());
        let remembered = known.cloned().unwrap_or_else(|| BackupError::Failed(error.to_string()));
        self.state = State::Failed(remembered);
        error
    }
}

impl<R: Read> Read for BackupReader<R> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        if to.is_empty() {
            return Ok(0);
        }
        if self.given == self.buffer.len() {
            match &self.state {
                State::Failed(error) => return Err(error.clone().into()),
                State::End => return Ok(0),
                State::Chunks => self.next_chunk().map_err(|error| self.fail(error))?,
            }
        }
        let content = self.buffer.get(self.given..).unwrap_or_default();
        let (now, _) = content.split_at(content.len().min(to.len()));
        to[..now.len()].copy_from_slice(now);
        self.given += now.len();
        Ok(now.len())
    }
}
