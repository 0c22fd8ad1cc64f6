//! Splits the input into parts, and mutates valid input with a script.

#![allow(clippy::unwrap_used, clippy::panic, missing_docs)] // A violated property must abort the run.

pub mod names;

/// A cursor over the fuzz input. Reading past the end yields zeros or empty slices, so every input is valid.
pub struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn byte(&mut self) -> u8 {
        let Some((byte, rest)) = self.0.split_first() else { return 0 };
        self.0 = rest;
        *byte
    }

    pub fn short(&mut self) -> usize {
        usize::from(u16::from_be_bytes([self.byte(), self.byte()]))
    }

    /// Takes at most `most` bytes.
    pub fn bytes(&mut self, most: usize) -> &'a [u8] {
        let (taken, rest) = self.0.split_at(most.min(self.0.len()));
        self.0 = rest;
        taken
    }

    /// Takes bytes with a 2-byte length prefix.
    pub fn piece(&mut self) -> &'a [u8] {
        let most = self.short();
        self.bytes(most)
    }

    pub fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.0)
    }
}

/// Appends bytes in the format that [`Input::piece`] reads.
pub fn push_piece(to: &mut Vec<u8>, piece: &[u8]) {
    let bytes = u16::try_from(piece.len()).expect("seed pieces are short");
    to.extend(bytes.to_be_bytes());
    to.extend_from_slice(piece);
}

/// Mutates valid input. Each step of the script (8 bytes: operation, two positions, a value) flips, sets, truncates,
/// removes, inserts, repeats, overwrites or appends bytes. An empty script changes nothing.
#[must_use]
pub fn mutate(valid: &[u8], script: &[u8]) -> Vec<u8> {
    let mut bytes = valid.to_vec();
    let mut script = Input::new(script);
    while !script.is_empty() && bytes.len() < 4 * valid.len() + 4_096 {
        let (what, one, two) = (script.byte(), wide(&mut script), wide(&mut script));
        let value = script.byte();
        step(&mut bytes, what, one, two, value);
    }
    bytes
}

fn wide(script: &mut Input<'_>) -> usize {
    usize::from(script.byte()) << 16 | script.short()
}

fn step(bytes: &mut Vec<u8>, what: u8, one: usize, two: usize, value: u8) {
    let end = bytes.len();
    if end == 0 {
        bytes.push(value);
        return;
    }
    let (one, two) = (one % end, two % end);
    let (from, to) = (one.min(two), one.max(two) + 1);
    match what % 8 {
        0 => bytes[one] ^= 1 << (value % 8),
        1 => bytes[one] = value,
        2 => bytes.truncate(one),
        3 => drop(bytes.drain(from..to)),
        4 => bytes.insert(one, value),
        5 => {
            let copied = bytes[from..to.min(from + 64)].to_vec();
            bytes.splice(from..from, copied);
        }
        6 => {
            let span = usize::from(value % 32) + 1;
            let copied = bytes[one..(one + span).min(end)].to_vec();
            let room = copied.len().min(end - two);
            bytes[two..two + room].copy_from_slice(&copied[..room]);
        }
        _ => bytes.extend(std::iter::repeat_n(value, one % 64 + 1)),
    }
}

/// Returns seed scripts for [`mutate`], used by targets that generate their own valid input.
pub fn script_seeds() -> Vec<Vec<u8>> {
    (0..8).map(|what| vec![what, 0, 0, 20, 0, 0, 30, 5]).chain([Vec::new()]).collect()
}
