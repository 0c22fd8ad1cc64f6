//! Splits a table into rows and cells (RFC 4180). Broken quotes are errors, because they could hide other rows.

use std::borrow::Cow;

use crate::{Error, input::Input, limits};

const QUOTE_HINT: &str = "if quotes are ordinary characters in this file, use --format plain-tsv";

/// The text of a cell, or `None` if it is empty and has no quotes.
pub(super) type Cell<'a> = Option<Cow<'a, str>>;

#[derive(Clone, Copy)]
pub(super) struct Dialect {
    pub delimiter: u8,
    pub has_quotes: bool,
}

pub(super) struct Row {
    pub position: u64,
    pub bytes: Vec<u8>,
    pub cell_count: usize,
    pub has_line_break: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    CellStart,
    Unquoted,
    Quoted,
    AfterQuote,
}

impl Dialect {
    /// Reads a first line such as `sep=;`, which tells Excel the delimiter.
    pub(super) fn read_declaration(input: &mut Input<'_>) -> Result<Option<Self>, Error> {
        let rest = input.look_ahead()?.strip_prefix(b"sep=");
        let Some(&[delimiter @ (b'\t' | b',' | b';' | b'|'), b'\r' | b'\n', ..]) = rest else {
            return Ok(None);
        };
        input.consume("sep=;".len());
        Ok(Some(Self { delimiter, has_quotes: true }))
    }

    /// Takes the tab if the first row has one, and otherwise its most frequent delimiter. Returns `None` for binary
    /// data.
    pub(super) fn detect(start: &[u8]) -> Option<Self> {
        let (mut is_quoted, mut unquoted) = (false, Vec::new());
        for &byte in start.iter().skip_while(|byte| is_line_break(**byte)) {
            match byte {
                b'"' => is_quoted = !is_quoted,
                _ if byte.is_ascii_control() && !byte.is_ascii_whitespace() => return None,
                _ if is_quoted => {}
                _ if is_line_break(byte) => break,
                _ => unquoted.push(byte),
            }
        }
        let count = |delimiter: &u8| unquoted.iter().filter(|byte| *byte == delimiter).count();
        // The last of equally frequent delimiters wins.
        let most_frequent = b"|;,".iter().copied().max_by_key(count)?;
        let delimiter = if unquoted.contains(&b'\t') { b'\t' } else { most_frequent };
        Some(Self { delimiter, has_quotes: true })
    }

    /// Reads the next row that is not an empty line.
    pub(super) fn read_row(self, input: &mut Input<'_>) -> Result<Option<Row>, Error> {
        if !input.scan(|piece| piece.iter().position(|byte| !is_line_break(*byte)), |_| {})? {
            return Ok(None);
        }
        let (position, mut bytes) = (input.position(), Vec::new());
        let (mut state, mut cell_count) = (State::CellStart, 1);
        let mut is_end = |byte: u8| {
            if state != State::Quoted && is_line_break(byte) {
                return true;
            }
            state = self.next_state(state, byte);
            cell_count += usize::from(state == State::CellStart);
            false
        };
        let has_line_break = input.scan(
            |piece| piece.iter().position(|byte| is_end(*byte)),
            |piece| bytes.extend_from_slice(piece),
        )?;
        if state == State::Quoted {
            let why = format!("a quote in this row is never closed; {QUOTE_HINT}");
            return Err(Error::Malformed(position, why));
        }
        Ok(Some(Row { position, bytes, cell_count, has_line_break }))
    }

    fn next_state(self, state: State, byte: u8) -> State {
        let is_quote = self.has_quotes && byte == b'"';
        match state {
            State::Quoted if is_quote => State::AfterQuote,
            State::Quoted => State::Quoted,
            State::CellStart | State::AfterQuote if is_quote => State::Quoted,
            State::CellStart | State::AfterQuote | State::Unquoted => {
                if byte == self.delimiter {
                    State::CellStart
                } else {
                    State::Unquoted
                }
            }
        }
    }

    /// Returns the cells of a row, or why it is invalid.
    pub(super) fn cells(self, row: &Row) -> Result<Vec<Cell<'_>>, String> {
        if row.bytes.len() > limits::DOCUMENT_BYTES_MAX {
            return Err(format!("the row is larger than {} bytes", limits::DOCUMENT_BYTES_MAX));
        }
        if row.cell_count > limits::IMPORT_COLUMNS_MAX {
            return Err(format!("the row has more than {} cells", limits::IMPORT_COLUMNS_MAX));
        }
        let mut rest = str::from_utf8(&row.bytes)
            .map_err(|_| "the row is not UTF-8; save the file with that encoding")?;
        let (delimiter, mut cells) = (char::from(self.delimiter), Vec::new());
        let broken = || format!("there is text after a closing quote; {QUOTE_HINT}");
        loop {
            let (cell, after) = match rest.strip_prefix('"').filter(|_| self.has_quotes) {
                Some(quoted) => {
                    let (text, after) = split_at_closing_quote(quoted).ok_or_else(broken)?;
                    (Some(Cow::Owned(text.replace("\"\"", "\""))), after)
                }
                None => {
                    let (text, after) = rest.split_at(rest.find(delimiter).unwrap_or(rest.len()));
                    ((!text.is_empty()).then_some(Cow::Borrowed(text)), after)
                }
            };
            cells.push(cell);
            if after.is_empty() {
                return Ok(cells);
            }
            rest = after.strip_prefix(delimiter).ok_or_else(broken)?;
        }
    }
}

/// Returns the text before and after the first quote that is not doubled.
fn split_at_closing_quote(text: &str) -> Option<(&str, &str)> {
    let mut end = 0;
    loop {
        end += text[end..].find('"')?;
        if !text[end + 1..].starts_with('"') {
            return Some((&text[..end], &text[end + 1..]));
        }
        end += 2;
    }
}

fn is_line_break(byte: u8) -> bool {
    matches!(byte, b'\r' | b'\n')
}
