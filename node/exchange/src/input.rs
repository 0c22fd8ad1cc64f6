//! Decompresses a file and splits it into lines, JSON values and raw bytes of bounded size.

use std::{
    fmt::Display,
    io::{self, Cursor, Read},
    mem,
};

use super::Error;
use crate::{encodings::Utf16, limits};

const BUFFER_BYTES: usize = 64 * 1024;
/// Precedes each value of a JSON text sequence (RFC 7464). It counts as whitespace.
pub(super) const RECORD_SEPARATOR: u8 = 0x1e;

pub(super) struct Input<'a> {
    source: Box<dyn Read + 'a>,
    buffer: Vec<u8>,
    /// The unread part of `buffer` is `start..end`.
    start: usize,
    end: usize,
    position: u64,
    is_zstd: bool,
    /// True once the compressed stream has ended too early.
    is_cut: bool,
}

impl<'a> Input<'a> {
    /// Detects gzip (RFC 1952) and zstd (RFC 8878) by their magic numbers.
    pub(super) fn decompressing(mut file: impl Read + 'a) -> Result<Self, Error> {
        let failed = |error| read_error(0, &error);
        let mut magic = Vec::new();
        file.by_ref().take(4).read_to_end(&mut magic).map_err(failed)?;
        let file = Cursor::new(magic.clone()).chain(file);
        let mut is_zstd = false;
        let source: Box<dyn Read + 'a> = match magic.as_slice() {
            [0x1f, 0x8b, ..] => Box::new(flate2::read::MultiGzDecoder::new(file)),
            [0x28, 0xb5, 0x2f, 0xfd] | [0x50..=0x5f, 0x2a, 0x4d, 0x18] => {
                let mut decoder = zstd::Decoder::new(file).map_err(failed)?;
                decoder.window_log_max(limits::IMPORT_ZSTD_WINDOW_LOG_MAX).map_err(failed)?;
                is_zstd = true;
                Box::new(decoder)
            }
            _ => Box::new(file),
        };
        Ok(Self {
            source,
            buffer: vec![0; BUFFER_BYTES],
            start: 0,
            end: 0,
            position: 0,
            is_zstd,
            is_cut: false,
        })
    }

    /// Consumes a byte order mark. After one of UTF-16, the rest of the file is converted to UTF-8.
    pub(super) fn read_byte_order_mark(&mut self) -> Result<(), Error> {
        let unit_from_bytes: fn([u8; 2]) -> u16 = match self.peek(3)? {
            [0xff, 0xfe, ..] => u16::from_le_bytes,
            [0xfe, 0xff, ..] => u16::from_be_bytes,
            [0xef, 0xbb, 0xbf] => {
                self.consume(3);
                return Ok(());
            }
            _ => return Ok(()),
        };
        let buffered = Cursor::new(self.buffer[self.start + 2..self.end].to_vec());
        let source = mem::replace(&mut self.source, Box::new(io::empty()));
        self.source = Box::new(Utf16::new(buffered.chain(source), unit_from_bytes));
        self.end = self.start;
        Ok(())
    }

    pub(super) fn position(&self) -> u64 {
        self.position
    }

    pub(super) fn malformed(&self, why: impl Display) -> Error {
        Error::Malformed(self.position, why.to_string())
    }

    pub(super) fn truncated(&self) -> Error {
        Error::Truncated(self.position)
    }

    /// Returns the next `count` bytes without consuming them, or fewer at the end of the file.
    pub(super) fn peek(&mut self, count: usize) -> Result<&[u8], Error> {
        let bytes = self.fill(count)?;
        Ok(bytes.get(..count).unwrap_or(bytes))
    }

    /// Returns the next 64 KiB without consuming them, or fewer at the end of the file. If the file is truncated within
    /// them, the error is delayed until they have been consumed.
    pub(super) fn look_ahead(&mut self) -> Result<&[u8], Error> {
        match self.fill(BUFFER_BYTES).map(drop) {
            Err(Error::Truncated(_)) => {}
            result => result?,
        }
        Ok(&self.buffer[self.start..self.end])
    }

    /// Consumes bytes that have been peeked.
    pub(super) fn consume(&mut self, count: usize) {
        self.start += count;
        self.position += count as u64;
    }

    /// Skips whitespace and returns the next byte without consuming it.
    pub(super) fn skip_whitespace(&mut self) -> Result<Option<u8>, Error> {
        let is_content = |byte: &u8| !byte.is_ascii_whitespace() && *byte != RECORD_SEPARATOR;
        let end = |bytes: &[u8]| bytes.iter().position(is_content);
        self.scan(end, |_| {})?;
        Ok(self.peek(1)?.first().copied())
    }

    /// Skips whitespace, then consumes `symbol` if it is next. The file must not end here.
    pub(super) fn accept(&mut self, symbol: u8) -> Result<bool, Error> {
        let is_next = self.skip_whitespace()?.ok_or_else(|| self.truncated())? == symbol;
        self.consume(usize::from(is_next));
        Ok(is_next)
    }

    pub(super) fn require(&mut self, symbol: u8) -> Result<(), Error> {
        if self.accept(symbol)? {
            return Ok(());
        }
        Err(self.malformed(format!("expected `{}`", char::from(symbol))))
    }

    pub(super) fn require_end(&mut self) -> Result<(), Error> {
        match self.skip_whitespace()? {
            None => Ok(()),
            Some(_) => Err(self.malformed("there is data after the end of the export")),
        }
    }

    /// Like [`Self::require_end`], but accepts a zstd frame that lacks its end, as RavenDB 5.4 and 6.2 wrote them.
    pub(super) fn require_end_of_content(&mut self) -> Result<(), Error> {
        match self.require_end() {
            Err(Error::Truncated(_)) if self.is_zstd => Ok(()),
            result => result,
        }
    }

    /// Reads a line including its line feed. The last line may lack it, unless its JSON is incomplete.
    pub(super) fn line(&mut self) -> Result<Vec<u8>, Error> {
        let mut line = Vec::new();
        let end = |bytes: &[u8]| bytes.iter().position(|byte| *byte == b'\n').map(|at| at + 1);
        let has_line_feed = self.scan(end, |bytes| line.extend_from_slice(bytes))?;
        if has_line_feed || ValueEnd::default().find(&line).is_some() {
            return Ok(line);
        }
        Err(self.truncated())
    }

    /// Reads one JSON value and nothing after it, without validating it.
    pub(super) fn value(&mut self) -> Result<Vec<u8>, Error> {
        self.skip_whitespace()?;
        let (mut value, mut end) = (Vec::new(), ValueEnd::default());
        if !self.scan(|bytes| end.find(bytes), |bytes| value.extend_from_slice(bytes))? {
            return Err(self.truncated());
        }
        if value.is_empty() {
            return Err(self.malformed("expected a JSON value"));
        }
        Ok(value)
    }

    /// Passes the next `count` bytes to `visit`, in pieces.
    pub(super) fn raw(
        &mut self,
        mut count: u64,
        mut visit: impl FnMut(&[u8]) -> Result<(), Error>,
    ) -> Result<(), Error> {
        while count > 0 {
            let piece =
                self.peek(usize::try_from(count).unwrap_or(usize::MAX).min(BUFFER_BYTES))?;
            let length = piece.len();
            if length == 0 {
                return Err(self.truncated());
            }
            visit(piece)?;
            self.consume(length);
            count -= length as u64;
        }
        Ok(())
    }

    /// Passes bytes to `visit` until `find_end` returns an offset. Returns false if the file ends first.
    pub(super) fn scan(
        &mut self,
        mut find_end: impl FnMut(&[u8]) -> Option<usize>,
        mut visit: impl FnMut(&[u8]),
    ) -> Result<bool, Error> {
        let (start, mut total) = (self.position, 0);
        loop {
            let bytes = self.fill(1)?;
            let end = find_end(bytes);
            let length = end.unwrap_or(bytes.len());
            total += length;
            if total > limits::IMPORT_VALUE_BYTES_MAX {
                let mib = limits::IMPORT_VALUE_BYTES_MAX >> 20;
                return Err(Error::Malformed(
                    start,
                    format!("the next {mib} MiB contain no complete value"),
                ));
            }
            visit(&bytes[..length]);
            self.consume(length);
            if end.is_some() || length == 0 {
                return Ok(end.is_some());
            }
        }
    }

    /// Returns the buffered bytes: at least `count`, unless the file ends first.
    fn fill(&mut self, count: usize) -> Result<&[u8], Error> {
        if self.end - self.start < count {
            self.buffer.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, self.end - self.start);
            while self.end < count {
                let read = if self.is_cut {
                    Err(io::ErrorKind::UnexpectedEof.into())
                } else {
                    self.source.read(&mut self.buffer[self.end..])
                };
                self.is_cut =
                    read.as_ref().is_err_and(|it| it.kind() == io::ErrorKind::UnexpectedEof);
                match read {
                    Ok(0) => break,
                    Ok(length) => self.end += length,
                    // The buffer may hold a whole dump. The error comes again once it is consumed.
                    Err(_) if self.is_cut && self.buffer[..self.end].ends_with(b"}") => break,
                    Err(error) => return Err(read_error(self.position + self.end as u64, &error)),
                }
            }
        }
        Ok(&self.buffer[self.start..self.end])
    }
}

fn read_error(position: u64, error: &io::Error) -> Error {
    if error.kind() == io::ErrorKind::UnexpectedEof {
        return Error::Truncated(position);
    }
    Error::Malformed(position, format!("cannot decode it: {error}"))
}

/// Finds the end of a JSON value that arrives in pieces.
#[derive(Default)]
struct ValueEnd {
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
}

impl ValueEnd {
    fn find(&mut self, bytes: &[u8]) -> Option<usize> {
        for (at, byte) in bytes.iter().enumerate() {
            match byte {
                _ if self.is_escaped => self.is_escaped = false,
                b'"' if self.is_in_string && self.depth == 0 => return Some(at + 1),
                b'"' => self.is_in_string = !self.is_in_string,
                _ if self.is_in_string => self.is_escaped = *byte == b'\\',
                b'{' | b'[' => self.depth += 1,
                b'}' | b']' | b',' if self.depth == 0 => return Some(at),
                b'}' | b']' if self.depth == 1 => return Some(at + 1),
                b'}' | b']' => self.depth -= 1,
                _ => {}
            }
        }
        None
    }
}
