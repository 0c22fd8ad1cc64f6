//! Reads and compares values directly in JSON text.

use std::{borrow::Cow, cmp::Ordering, iter};

use super::Number;
use crate::limits;

/// The type of a value, in sort order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Null, or a missing value.
    Null,
    /// A string.
    String,
    /// A number.
    Number,
    /// `false`.
    False,
    /// `true`.
    True,
    /// An array.
    Array,
    /// An object.
    Object,
}

/// The measurements of a value that determine the cost of processing it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Extent {
    /// The length of its text.
    pub bytes: usize,
    /// The number of members and elements at all levels. An empty container counts as one.
    pub items: usize,
    /// The number of members at all levels.
    pub names: usize,
    /// The number of comparisons that sorting the members of all objects takes.
    pub comparisons: usize,
    /// The deepest nesting.
    pub depth: usize,
}

/// A value inside valid JSON, or a missing value.
///
/// The slice runs from the value's first byte to the end of the document. The end of the value is found lazily.
#[derive(Debug, Clone, Copy)]
pub struct Value<'a>(&'a [u8]);

impl<'a> Value<'a> {
    /// The value of a member that does not exist.
    pub const MISSING: Self = Self(&[]);

    /// Wraps JSON text; empty text is a missing value. Untrusted text must have passed [`json::validate_value`], whose
    /// depth limit bounds the recursion in this module.
    #[must_use]
    pub fn new(json: &'a [u8]) -> Self {
        Self(json.trim_ascii_start())
    }

    /// Returns whether the value is missing. In comparisons, a missing value behaves like null.
    #[must_use]
    pub fn is_missing(self) -> bool {
        self.0.is_empty()
    }

    /// Returns the type.
    #[must_use]
    pub fn kind(self) -> Kind {
        match self.0 {
            [b'"', ..] => Kind::String,
            [b'-' | b'0'..=b'9', ..] => Kind::Number,
            [b'f', ..] => Kind::False,
            [b't', ..] => Kind::True,
            [b'[', ..] => Kind::Array,
            [b'{', ..] => Kind::Object,
            _ => Kind::Null,
        }
    }

    /// Returns the JSON of the value byte for byte; empty if it is missing.
    #[must_use]
    pub fn raw(self) -> &'a [u8] {
        &self.0[..value_length(self.0)]
    }

    /// Measures the value in one pass. The text need not be valid: measuring stops where it exceeds the limits of a
    /// document, because validation stops there too.
    #[must_use]
    pub fn extent(self) -> Extent {
        let text = self.0;
        if !matches!(self.kind(), Kind::Array | Kind::Object) {
            return Extent { bytes: value_length(text), ..Extent::default() };
        }
        let mut extent = Extent::default();
        // The number of names in each open container. A patch wraps its values in two more levels.
        let mut open = [0u32; limits::DOCUMENT_DEPTH_MAX + 3];
        let (mut offset, mut depth) = (0, 0);
        while offset < text.len() && extent.items <= 2 * limits::DOCUMENT_MEMBERS_MAX {
            match text[offset] {
                b'"' => offset = string_end(text, offset) - 1,
                b',' => extent.items += 1,
                b':' => open[depth] += 1,
                b'[' | b'{' if depth + 1 == open.len() => break,
                b'[' | b'{' => {
                    depth += 1;
                    extent.items += 1;
                    extent.depth = extent.depth.max(depth);
                }
                b']' | b'}' => {
                    let names = std::mem::take(&mut open[depth]) as usize;
                    extent.names += names;
                    extent.comparisons += names * names.max(1).ilog2() as usize;
                    depth -= 1;
                    if depth == 0 {
                        return Extent { bytes: offset + 1, ..extent };
                    }
                }
                _ => {}
            }
            offset += 1;
        }
        Extent { bytes: offset, ..extent }
    }

    /// Returns the decoded UTF-8 bytes of a string. Allocates only if the string has escapes.
    #[must_use]
    pub fn as_bytes(self) -> Option<Cow<'a, [u8]>> {
        if self.kind() == Kind::String { crate::unquote(self.raw()) } else { None }
    }

    /// Like [`Value::as_bytes`], but returns text.
    #[must_use]
    pub fn as_str(self) -> Option<Cow<'a, str>> {
        match self.as_bytes()? {
            Cow::Borrowed(bytes) => str::from_utf8(bytes).ok().map(Cow::Borrowed),
            Cow::Owned(bytes) => String::from_utf8(bytes).ok().map(Cow::Owned),
        }
    }

    /// Returns the number, if the value is one.
    #[must_use]
    pub fn as_number(self) -> Option<Number<'a>> {
        (self.kind() == Kind::Number).then(|| Number::new(self.0))
    }

    /// Returns a member. It is missing if the value is not an object or has no member with this name.
    #[must_use]
    pub fn member(self, name: &str) -> Self {
        let found = self.members().find(|(candidate, _)| **candidate == *name.as_bytes());
        found.map_or(Self::MISSING, |(_, value)| value)
    }

    /// Returns the decoded names and the values of an object, in document order. Other types have no members.
    pub fn members(self) -> impl Iterator<Item = (Cow<'a, [u8]>, Value<'a>)> {
        let mut items = Items::new(self.0, b'{');
        iter::from_fn(move || items.next_member())
    }

    /// Like [`Value::members`], but measures each value instead of skipping it.
    pub fn measured_members(self) -> impl Iterator<Item = (Cow<'a, [u8]>, Value<'a>, Extent)> {
        let mut items = Items::new(self.0, b'{');
        iter::from_fn(move || {
            let (name, value) = items.next_member()?;
            let extent = value.extent();
            items.current = value.0.get(extent.bytes..)?;
            Some((name, value, extent))
        })
    }

    /// Returns the members of an object in the byte order of their names.
    #[must_use]
    pub fn sorted_members(self) -> Vec<(Cow<'a, [u8]>, Self)> {
        let mut members: Vec<_> = self.members().collect();
        members.sort_by(|a, b| a.0.cmp(&b.0));
        members
    }

    /// Returns the elements of an array. Other types have no elements.
    pub fn elements(self) -> impl Iterator<Item = Value<'a>> {
        Items::new(self.0, b'[')
    }

    /// Compares two numbers or two strings. Returns `None` for all other pairs, for which `<` and `>` are false.
    #[must_use]
    pub fn compare(self, other: Value<'_>) -> Option<Ordering> {
        match (self.kind(), other.kind()) {
            (Kind::Number, Kind::Number) => Some(self.as_number()?.compare(&other.as_number()?)),
            (Kind::String, Kind::String) => Some(self.as_bytes()?[..].cmp(&other.as_bytes()?[..])),
            _ => None,
        }
    }

    /// Returns whether two values are equal. Missing equals null, and the order of members does not matter.
    #[must_use]
    pub fn equals(self, other: Value<'_>) -> bool {
        if self.kind() != other.kind() {
            return false;
        }
        match self.kind() {
            Kind::Null | Kind::False | Kind::True => true,
            Kind::String | Kind::Number => self.compare(other) == Some(Ordering::Equal),
            Kind::Array => {
                let mut others = other.elements();
                self.elements().all(|a| others.next().is_some_and(|b| a.equals(b)))
                    && others.next().is_none()
            }
            Kind::Object => {
                let (left, right) = (self.sorted_members(), other.sorted_members());
                left.len() == right.len()
                    && iter::zip(left, right).all(|(a, b)| a.0 == b.0 && a.1.equals(b.1))
            }
        }
    }

    /// Returns the canonical JSON: shortest numbers, fewest escapes, members sorted by name.
    #[must_use]
    pub fn to_canonical(self) -> Vec<u8> {
        let mut json = Vec::new();
        self.write_canonical(&mut json);
        json
    }

    fn write_canonical(self, out: &mut Vec<u8>) {
        match self.kind() {
            Kind::Null => out.extend_from_slice(b"null"),
            Kind::False | Kind::True => out.extend_from_slice(self.raw()),
            Kind::String => write_string(out, &self.as_bytes().unwrap_or_default()),
            Kind::Number => out.extend_from_slice(Number::new(self.0).to_string().as_bytes()),
            Kind::Array => {
                out.push(b'[');
                for (index, element) in self.elements().enumerate() {
                    out.extend((index > 0).then_some(b','));
                    element.write_canonical(out);
                }
                out.push(b']');
            }
            Kind::Object => {
                out.push(b'{');
                for (index, (name, value)) in self.sorted_members().into_iter().enumerate() {
                    out.extend((index > 0).then_some(b','));
                    write_string(out, &name);
                    out.push(b':');
                    value.write_canonical(out);
                }
                out.push(b'}');
            }
        }
    }
}

/// Appends UTF-8 text as a JSON string with the fewest escapes.
pub fn write_string(out: &mut Vec<u8>, text: &[u8]) {
    out.push(b'"');
    for &byte in text {
        match byte {
            b'"' | b'\\' => out.extend_from_slice(&[b'\\', byte]),
            0x08 => out.extend_from_slice(br"\b"),
            0x0c => out.extend_from_slice(br"\f"),
            b'\n' => out.extend_from_slice(br"\n"),
            b'\r' => out.extend_from_slice(br"\r"),
            b'\t' => out.extend_from_slice(br"\t"),
            _ if byte < 0x20 => out.extend_from_slice(format!("\\u{byte:04x}").as_bytes()),
            _ => out.push(byte),
        }
    }
    out.push(b'"');
}

/// The comma-separated items of a container. An item is skipped only when the next one is requested.
struct Items<'a> {
    /// The remaining text, starting at the opening bracket or the current value. Empty after the last item.
    current: &'a [u8],
    has_started: bool,
}

impl<'a> Items<'a> {
    fn new(text: &'a [u8], bracket: u8) -> Self {
        Self {
            current: if text.first() == Some(&bracket) { text } else { &[] },
            has_started: false,
        }
    }

    #[inline]
    fn next_member(&mut self) -> Option<(Cow<'a, [u8]>, Value<'a>)> {
        let item = self.next()?.0;
        let plain_end = skip_plain(item, 1);
        let (name, rest) = if item.first() == Some(&b'"') && item.get(plain_end) == Some(&b'"') {
            (Cow::Borrowed(&item[1..plain_end]), &item[plain_end + 1..])
        } else {
            let (name, rest) = item.split_at(string_end(item, 0));
            (crate::unquote(name)?, rest)
        };
        self.current = rest.trim_ascii_start().get(1..)?.trim_ascii_start();
        Some((name, Value(self.current)))
    }
}

impl<'a> Iterator for Items<'a> {
    type Item = Value<'a>;

    #[inline]
    fn next(&mut self) -> Option<Value<'a>> {
        let mut text = std::mem::take(&mut self.current);
        if self.has_started {
            text = text[value_length(text)..].trim_ascii_start();
        }
        self.has_started = true;
        let [b'[' | b'{' | b',', rest @ ..] = text else { return None };
        let item = rest.trim_ascii_start();
        if matches!(item, [] | [b']' | b'}', ..]) {
            return None;
        }
        self.current = item;
        Some(Value(item))
    }
}

/// Returns the length of the value at the start of `text`.
#[inline]
fn value_length(text: &[u8]) -> usize {
    if text.first() == Some(&b'"') { string_end(text, 0) } else { unquoted_length(text) }
}

/// Returns the length of a value that is not a string.
fn unquoted_length(text: &[u8]) -> usize {
    let (mut offset, mut depth) = (0, 0usize);
    while offset < text.len() {
        match text[offset] {
            b'"' if depth == 0 => return string_end(text, offset),
            b'"' => offset = string_end(text, offset) - 1,
            b'[' | b'{' => depth += 1,
            b']' | b'}' | b',' | b' ' | b'\t' | b'\n' | b'\r' if depth == 0 => return offset,
            b']' | b'}' if depth == 1 => return offset + 1,
            b']' | b'}' => depth -= 1,
            _ => {}
        }
        offset += 1;
    }
    text.len()
}

/// Returns the offset after the string whose opening quote is at `start`.
#[inline]
pub(crate) fn string_end(text: &[u8], start: usize) -> usize {
    let offset = skip_plain(text, start + 1);
    if text.get(offset) == Some(&b'"') { offset + 1 } else { escaped_string_end(text, offset) }
}

/// Advances to the next quote or backslash, eight bytes at a time. May stop earlier in the last seven bytes of the text.
#[inline]
fn skip_plain(text: &[u8], mut offset: usize) -> usize {
    const ONES: u64 = u64::from_le_bytes([1; 8]);
    while let Some(chunk) = text.get(offset..).and_then(<[u8]>::first_chunk::<8>) {
        // Sets the high bit of the first equal byte. Later bytes may be marked wrongly, earlier ones never.
        let mark = |byte: u8| {
            let difference = u64::from_le_bytes(*chunk) ^ (ONES * u64::from(byte));
            difference.wrapping_sub(ONES) & !difference & (ONES << 7)
        };
        let marks = mark(b'"') | mark(b'\\');
        if marks != 0 {
            return offset + marks.trailing_zeros() as usize / 8;
        }
        offset += 8;
    }
    offset
}

/// Like [`string_end`], but starts inside the string, at an offset that is not inside an escape.
fn escaped_string_end(text: &[u8], mut offset: usize) -> usize {
    // This loop has no branch for escapes, because text with many of them would make it unpredictable.
    let mut is_escaped = false;
    while offset < text.len() {
        let byte = text[offset];
        offset += 1;
        if (byte == b'"') & !is_escaped {
            return offset;
        }
        is_escaped = (byte == b'\\') & !is_escaped;
    }
    text.len()
}
