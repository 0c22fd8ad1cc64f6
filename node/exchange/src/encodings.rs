//! Converts the text encodings of Windows programs to UTF-8.

use std::{
    collections::VecDeque,
    io::{self, BufRead as _, BufReader, Read},
};

/// The bytes 0x80 to 0x9f of Windows-1252. All other bytes equal their code point.
const WINDOWS_1252: [char; 32] = [
    '\u{20ac}', '\u{81}', '\u{201a}', '\u{192}', '\u{201e}', '\u{2026}', '\u{2020}', '\u{2021}',
    '\u{2c6}', '\u{2030}', '\u{160}', '\u{2039}', '\u{152}', '\u{8d}', '\u{17d}', '\u{8f}',
    '\u{90}', '\u{2018}', '\u{2019}', '\u{201c}', '\u{201d}', '\u{2022}', '\u{2013}', '\u{2014}',
    '\u{2dc}', '\u{2122}', '\u{161}', '\u{203a}', '\u{153}', '\u{9d}', '\u{17e}', '\u{178}',
];

pub(super) fn from_windows_1252(bytes: &[u8]) -> String {
    let decode = |byte: &u8| {
        let special = WINDOWS_1252.get(usize::from(byte.wrapping_sub(0x80)));
        special.copied().unwrap_or(char::from(*byte))
    };
    bytes.iter().map(decode).collect()
}

/// Returns whether text is likely in Windows-1252. In the encodings of other scripts, whole words are not ASCII.
pub(super) fn is_windows_1252(bytes: &[u8]) -> bool {
    str::from_utf8(bytes).is_err() && bytes.split(u8::is_ascii).all(|run| run.len() < 4)
}

/// Reads UTF-16 as UTF-8.
pub(super) struct Utf16<R> {
    source: BufReader<R>,
    unit_from_bytes: fn([u8; 2]) -> u16,
    text: VecDeque<u8>,
}

impl<R: Read> Utf16<R> {
    pub(super) fn new(source: R, unit_from_bytes: fn([u8; 2]) -> u16) -> Self {
        Self { source: BufReader::new(source), unit_from_bytes, text: VecDeque::new() }
    }

    fn read_unit(&mut self) -> io::Result<u16> {
        let mut bytes = [0; 2];
        self.source.read_exact(&mut bytes)?;
        Ok((self.unit_from_bytes)(bytes))
    }

    fn decode_character(&mut self) -> io::Result<()> {
        let first = self.read_unit()?;
        let second = if (0xd800..0xdc00).contains(&first) { self.read_unit()? } else { 0 };
        let Some(Ok(character)) = char::decode_utf16([first, second]).next() else {
            return Err(io::Error::other("the text is not valid UTF-16"));
        };
        self.text.extend(character.encode_utf8(&mut [0; 4]).bytes());
        Ok(())
    }
}

impl<R: Read> Read for Utf16<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.text.is_empty() && !self.source.fill_buf()?.is_empty() {
            self.decode_character()?;
            // Further characters must not need the source, because its error would discard the earlier ones.
            while self.source.buffer().len() >= 4 {
                self.decode_character()?;
            }
        }
        self.text.read(buffer)
    }
}
