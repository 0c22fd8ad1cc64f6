//! JSON documents: validation, [`paths`] into them, and [`patch`]es. All work is bounded and has a [`cost`].
//!
//! A document is one JSON object (RFC 8259), kept byte for byte. It is not parsed into values: numbers keep their
//! digits, and members keep their order. The validation is a single pass without recursion. It allocates only for open
//! containers and for the member names of open objects, which it needs to find duplicates.

#![forbid(unsafe_code)]

pub mod characters;
pub mod cost;
#[cfg(any(test, feature = "testing"))]
pub mod fuzzing;
pub mod limits;
pub mod patch;
pub mod paths;

use std::borrow::Cow;

use crate::paths::Number;

/// The digits of 2¹⁰²⁴ − 2⁹⁷⁰, the smallest number that rounds to infinity as a double.
const OVERFLOW_DIGITS: &str = "\
    1797693134862315807937289714053034150799341327100378269361737789804449682927647509466490179775872070963\
    3028641669288791094655554785194040263065748867150582068190890200070838367627385484581771153176447573027\
    0069855571366959622842914819860834936475292719074168444365510704342711559699508093042880177904174497792";
/// Objects with more members than this are checked for duplicate names by hashing instead of sorting.
const SORTED_NAMES_MAX: usize = 32;

/// The position and cause of an error in a document.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line}, column {column} (byte {offset}): {rule}")]
pub struct InvalidJson {
    /// Line of the error, starting at 1.
    pub line: usize,
    /// Column of the error in characters, starting at 1.
    pub column: usize,
    /// Offset of the first byte that breaks the rule.
    pub offset: usize,
    /// The violated rule.
    pub rule: Rule,
}

/// A validation rule that a JSON document can violate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Rule {
    /// At most `limits::DOCUMENT_BYTES_MAX` bytes.
    #[error("the document is larger than {} bytes", limits::DOCUMENT_BYTES_MAX)]
    Size,
    /// At most `limits::DOCUMENT_DEPTH_MAX` levels.
    #[error("the document is nested deeper than {} levels", limits::DOCUMENT_DEPTH_MAX)]
    Depth,
    /// At most `limits::DOCUMENT_MEMBERS_MAX` members and elements.
    #[error(
        "the document has more than {} fields and array elements",
        limits::DOCUMENT_MEMBERS_MAX
    )]
    Members,
    /// At most `limits::MEMBER_NAME_BYTES_MAX` bytes in a member name.
    #[error("a field name is longer than {} bytes", limits::MEMBER_NAME_BYTES_MAX)]
    NameLength,
    /// Must be UTF-8.
    #[error("the document is not valid UTF-8")]
    Utf8,
    /// No byte order mark.
    #[error("the document must not start with a byte order mark")]
    ByteOrderMark,
    /// Must not be blank.
    #[error("the document is empty")]
    Empty,
    /// The top level must be an object.
    #[error("a document must be a JSON object")]
    NotAnObject,
    /// No text after the object.
    #[error("unexpected text after the end of the document")]
    TrailingText,
    /// The text must be complete.
    #[error("unexpected end of the document")]
    UnexpectedEnd,
    /// A JSON value is required here.
    #[error("expected a JSON value")]
    Value,
    /// A member name is required here.
    #[error("expected a field name in double quotes")]
    Name,
    /// A colon is required here.
    #[error("expected a colon")]
    Colon,
    /// A comma or the end of the container is required here.
    #[error("expected a comma or the end of the object or array")]
    Comma,
    /// Numbers must follow the JSON grammar.
    #[error("invalid number")]
    Number,
    /// Numbers must fit into a double.
    #[error("the number is out of range")]
    NumberRange,
    /// No unescaped control characters in strings.
    #[error("control characters in strings must be escaped")]
    ControlCharacter,
    /// Only escapes that JSON defines.
    #[error("invalid escape sequence")]
    Escape,
    /// No incomplete surrogate pairs.
    #[error("unpaired surrogate in a Unicode escape")]
    LoneSurrogate,
    /// No duplicate names in an object, compared after decoding escapes.
    #[error("duplicate field name")]
    DuplicateName,
}

impl Rule {
    /// Returns whether the rule is a limit rather than a part of the JSON syntax.
    #[must_use]
    pub fn is_limit(self) -> bool {
        matches!(self, Self::Size | Self::Members | Self::NameLength)
    }
}

/// Checks that `bytes` are a valid document.
///
/// # Errors
/// If the document is invalid, returns the first rule that it violates. Duplicate names are detected at the end of
/// their object.
pub fn validate(bytes: &[u8]) -> Result<(), InvalidJson> {
    let result = Parser::new(bytes, limits::DOCUMENT_DEPTH_MAX).and_then(Parser::document);
    result.map_err(|violation| locate(bytes, violation))
}

/// Checks that `bytes` are one JSON value of any type, within the limits of a document.
///
/// # Errors
/// Same as for [`validate`].
pub fn validate_value(bytes: &[u8]) -> Result<(), InvalidJson> {
    validate_wrapped(bytes, 0)
}

/// Like [`validate_value`], but the outer `wrapper_depth` levels do not count towards the depth limit.
pub(crate) fn validate_wrapped(bytes: &[u8], wrapper_depth: usize) -> Result<(), InvalidJson> {
    let parser = Parser::new(bytes, limits::DOCUMENT_DEPTH_MAX + wrapper_depth);
    parser.and_then(Parser::root).map_err(|violation| locate(bytes, violation))
}

/// Returns the decoded content of a validated value, or `None` if it is not a string.
pub(crate) fn unquote(value: &[u8]) -> Option<Cow<'_, [u8]>> {
    decode(value.strip_prefix(b"\"")?.strip_suffix(b"\"")?).ok()
}

fn locate(bytes: &[u8], Violation { offset, rule }: Violation) -> InvalidJson {
    let (line, column) = line_and_column(bytes, offset);
    InvalidJson { line, column, offset, rule }
}

fn line_and_column(bytes: &[u8], offset: usize) -> (usize, usize) {
    bytes.iter().take(offset).fold((1, 1), |(line, column), byte| match *byte {
        b'\n' => (line + 1, 1),
        0x80..=0xbf => (line, column), // A UTF-8 continuation byte.
        _ => (line, column + 1),
    })
}

fn check_size_and_encoding(bytes: &[u8]) -> Step {
    let invalid = |offset, rule| Err(Violation { offset, rule });
    if bytes.len() > limits::DOCUMENT_BYTES_MAX {
        return invalid(limits::DOCUMENT_BYTES_MAX, Rule::Size);
    }
    if bytes.starts_with(b"\xef\xbb\xbf") {
        return invalid(0, Rule::ByteOrderMark);
    }
    if let Err(error) = std::str::from_utf8(bytes) {
        return invalid(error.valid_up_to(), Rule::Utf8);
    }
    Ok(())
}

/// A violated rule and its byte offset.
struct Violation {
    offset: usize,
    rule: Rule,
}

/// A container that is not closed yet.
struct Open {
    object: bool,
    /// Index of its first name in `Parser::names`.
    names_from: usize,
}

/// A decoded member name and its offset.
struct Name<'a> {
    text: Cow<'a, [u8]>,
    offset: usize,
}

struct Parser<'a> {
    bytes: &'a [u8],
    at: usize,
    open: Vec<Open>,
    names: Vec<Name<'a>>,
    members: usize,
    depth_max: usize,
}

type Step<T = ()> = Result<T, Violation>;

impl<'a> Parser<'a> {
    fn new(bytes: &'a [u8], depth_max: usize) -> Step<Self> {
        check_size_and_encoding(bytes)?;
        let names = Vec::with_capacity((bytes.len() / 16).min(SORTED_NAMES_MAX));
        Ok(Self { bytes, at: 0, open: Vec::new(), names, members: 0, depth_max })
    }

    fn document(mut self) -> Step {
        self.blanks();
        match self.peek() {
            None => self.fail(Rule::Empty),
            Some(b'{') => self.root(),
            Some(_) => self.fail(Rule::NotAnObject),
        }
    }

    /// Reads the top-level value and checks that nothing follows it.
    fn root(mut self) -> Step {
        self.blanks();
        if self.peek().is_none() {
            return self.fail(Rule::Value);
        }
        let mut first = self.value()?; // Whether the innermost container is still empty.
        while let Some(open) = self.open.last() {
            let object = open.object;
            self.blanks();
            let end = if object { b'}' } else { b']' };
            if self.peek() == Some(end) {
                self.leave()?;
                first = false;
                continue;
            }
            if !first {
                self.expect(b',', Rule::Comma)?;
                self.blanks();
            }
            self.members += 1;
            if self.members > limits::DOCUMENT_MEMBERS_MAX {
                return self.fail(Rule::Members);
            }
            if object {
                self.name()?;
            }
            first = self.value()?;
        }
        self.blanks();
        if self.at < self.bytes.len() { self.fail(Rule::TrailingText) } else { Ok(()) }
    }

    /// Reads a scalar or enters a container. Returns true if it entered a container.
    fn value(&mut self) -> Step<bool> {
        match self.peek() {
            Some(b'{') => self.enter(true).map(|()| true),
            Some(b'[') => self.enter(false).map(|()| true),
            Some(b'"') => self.string().map(|_| false),
            Some(b'-' | b'0'..=b'9') => self.number().map(|()| false),
            Some(b't') => self.word(b"true").map(|()| false),
            Some(b'f') => self.word(b"false").map(|()| false),
            Some(b'n') => self.word(b"null").map(|()| false),
            Some(_) => self.fail(Rule::Value),
            None => self.fail(Rule::UnexpectedEnd),
        }
    }

    fn enter(&mut self, object: bool) -> Step {
        if self.open.len() == self.depth_max {
            return self.fail(Rule::Depth);
        }
        self.at += 1;
        self.open.push(Open { object, names_from: self.names.len() });
        Ok(())
    }

    /// Leaves the innermost container. This is never reached after a trailing comma: after a comma, `root` reads
    /// the next name or value, which fails.
    fn leave(&mut self) -> Step {
        self.at += 1;
        if let Some(open) = self.open.pop() {
            let names = self.names.get_mut(open.names_from..).unwrap_or_default();
            if let Some(offset) = first_duplicate(names) {
                return Err(Violation { offset, rule: Rule::DuplicateName });
            }
            self.names.truncate(open.names_from);
        }
        Ok(())
    }

    fn name(&mut self) -> Step {
        let offset = self.at;
        match self.peek() {
            Some(b'"') => {}
            Some(_) => return self.fail(Rule::Name),
            None => return self.fail(Rule::UnexpectedEnd),
        }
        let text = decode(self.string()?)?;
        if text.len() > limits::MEMBER_NAME_BYTES_MAX {
            return Err(Violation { offset, rule: Rule::NameLength });
        }
        self.names.push(Name { text, offset });
        self.blanks();
        self.expect(b':', Rule::Colon)?;
        self.blanks();
        Ok(())
    }

    /// Reads a string and returns the bytes between its quotes, escapes included.
    fn string(&mut self) -> Step<&'a [u8]> {
        self.at += 1;
        let from = self.at;
        loop {
            while self.peek().is_some_and(|byte| byte >= 0x20 && byte != b'"' && byte != b'\\') {
                self.at += 1;
            }
            match self.peek() {
                Some(b'"') => break,
                Some(b'\\') => self.at = escape(self.bytes, self.at)?.1,
                Some(_) => return self.fail(Rule::ControlCharacter),
                None => return self.fail(Rule::UnexpectedEnd),
            }
        }
        let raw = self.bytes.get(from..self.at).unwrap_or_default();
        self.at += 1;
        Ok(raw)
    }

    /// Reads a number: `-? (0 | [1-9][0-9]*) (. [0-9]+)? ([eE] [+-]? [0-9]+)?`.
    fn number(&mut self) -> Step {
        let start = self.at;
        self.skip(|byte| byte == b'-');
        match self.peek() {
            Some(b'0') => self.at += 1,
            _ => self.digits()?,
        }
        if self.skip(|byte| byte == b'.') {
            self.digits()?;
        }
        let exponent = self.skip(|byte| matches!(byte, b'e' | b'E'));
        if exponent {
            self.skip(|byte| matches!(byte, b'+' | b'-'));
            self.digits()?;
        }
        if self.peek().is_some_and(|byte| byte.is_ascii_digit()) {
            return self.fail(Rule::Number); // A leading zero, such as 01.
        }
        let text = self.bytes.get(start..self.at).unwrap_or_default();
        // Numbers of up to 308 characters without an exponent are always in range.
        let finite = (!exponent && text.len() <= 308) || fits_double(Number::new(text));
        if finite { Ok(()) } else { Err(Violation { offset: start, rule: Rule::NumberRange }) }
    }

    fn digits(&mut self) -> Step {
        match self.peek() {
            Some(b'0'..=b'9') => {}
            Some(_) => return self.fail(Rule::Number),
            None => return self.fail(Rule::UnexpectedEnd),
        }
        while self.skip(|byte| byte.is_ascii_digit()) {}
        Ok(())
    }

    fn word(&mut self, word: &[u8]) -> Step {
        if !self.bytes.get(self.at..).is_some_and(|rest| rest.starts_with(word)) {
            return self.fail(Rule::Value);
        }
        self.at += word.len();
        Ok(())
    }

    fn blanks(&mut self) {
        while self.skip(|byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r')) {}
    }

    fn expect(&mut self, byte: u8, rule: Rule) -> Step {
        match self.peek() {
            Some(next) if next == byte => {
                self.at += 1;
                Ok(())
            }
            Some(_) => self.fail(rule),
            None => self.fail(Rule::UnexpectedEnd),
        }
    }

    fn skip(&mut self, wanted: impl Fn(u8) -> bool) -> bool {
        let found = self.peek().is_some_and(wanted);
        self.at += usize::from(found);
        found
    }

    fn peek(&self) -> Option<u8> {
        self.bytes.get(self.at).copied()
    }

    fn fail<T>(&self, rule: Rule) -> Step<T> {
        Err(Violation { offset: self.at, rule })
    }
}

/// Returns the offset of the first name that repeats an earlier one.
#[allow(clippy::disallowed_types)] // The set is never iterated, so its order cannot matter.
fn first_duplicate(names: &mut [Name<'_>]) -> Option<usize> {
    if names.len() > SORTED_NAMES_MAX {
        let mut seen = std::collections::HashSet::with_capacity(names.len());
        return names.iter().find(|&name| !seen.insert(&*name.text)).map(|name| name.offset);
    }
    // Comparing the lengths first saves most comparisons of text.
    names.sort_unstable_by(|a, b| {
        (a.text.len(), &a.text, a.offset).cmp(&(b.text.len(), &b.text, b.offset))
    });
    let twice = names.windows(2).filter(|pair| pair[0].text == pair[1].text);
    twice.map(|pair| pair[1].offset).min()
}

/// Compares digits, because parsing a short number that lies halfway between two doubles can take many microseconds.
fn fits_double(number: Number<'_>) -> bool {
    let overflow = OVERFLOW_DIGITS.bytes().map(|digit| digit - b'0');
    let magnitude = i64::from(number.exponent()).cmp(&(OVERFLOW_DIGITS.len() as i64));
    magnitude.then_with(|| number.digits().cmp(overflow)).is_lt()
}

/// Decodes the escape at `at`. Returns its character and the offset after it.
fn escape(bytes: &[u8], at: usize) -> Step<(char, usize)> {
    let fail = |offset, rule| Err(Violation { offset, rule });
    let Some(letter) = bytes.get(at + 1) else { return fail(at + 1, Rule::UnexpectedEnd) };
    let character = match letter {
        b'"' | b'\\' | b'/' => char::from(*letter),
        b'b' => '\u{8}',
        b'f' => '\u{c}',
        b'n' => '\n',
        b'r' => '\r',
        b't' => '\t',
        b'u' => return unicode_escape(bytes, at),
        _ => return fail(at, Rule::Escape),
    };
    Ok((character, at + 2))
}

/// Decodes `\uXXXX`, or a surrogate pair.
fn unicode_escape(bytes: &[u8], at: usize) -> Step<(char, usize)> {
    let lone = Violation { offset: at, rule: Rule::LoneSurrogate };
    let high = hex4(bytes, at + 2)?;
    if let Some(character) = char::from_u32(high) {
        return Ok((character, at + 6));
    }
    let pair = bytes.get(at + 6..at + 8) == Some(br"\u");
    if high >= 0xdc00 || !pair {
        return Err(lone);
    }
    let low = hex4(bytes, at + 8)?;
    if !(0xdc00..0xe000).contains(&low) {
        return Err(lone);
    }
    let code = 0x10000 + ((high - 0xd800) << 10) + (low - 0xdc00);
    char::from_u32(code).map(|character| (character, at + 12)).ok_or(lone)
}

fn hex4(bytes: &[u8], at: usize) -> Step<u32> {
    let mut code = 0;
    for offset in at..at + 4 {
        let Some(byte) = bytes.get(offset) else {
            return Err(Violation { offset, rule: Rule::UnexpectedEnd });
        };
        let digit = char::from(*byte).to_digit(16);
        let digit = digit.ok_or(Violation { offset, rule: Rule::Escape })?;
        code = code * 16 + digit;
    }
    Ok(code)
}

/// Decodes the escapes of a string that `Parser::string` has validated.
fn decode(raw: &[u8]) -> Step<Cow<'_, [u8]>> {
    if !raw.contains(&b'\\') {
        return Ok(Cow::Borrowed(raw));
    }
    let mut text = Vec::with_capacity(raw.len());
    let mut at = 0;
    while let Some(byte) = raw.get(at) {
        if *byte == b'\\' {
            let (character, next) = escape(raw, at)?;
            text.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
            at = next;
        } else {
            text.push(*byte);
            at += 1;
        }
    }
    Ok(Cow::Owned(text))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]

    use proptest::prelude::*;

    use super::*;

    fn check(text: impl AsRef<[u8]>, expected: Result<(), (usize, Rule)>) {
        let text = text.as_ref();
        let shown = String::from_utf8_lossy(&text[..text.len().min(60)]).into_owned();
        let got = validate(text).map_err(|e| (e.offset, e.rule));
        assert_eq!(got, expected, "{shown}");
        if expected.is_ok() {
            assert!(serde_json::from_slice::<serde_json::Value>(text).is_ok(), "{shown}");
        }
    }

    #[test]
    fn accepts_objects_and_reports_the_offset_of_errors() {
        for text in [
            "{}",
            " {\n\t} \r\n",
            r#"{"a":1}"#,
            r#"{"a":[],"b":{},"c":[{},[1,2,{"a":null}]],"A":true,"d":false}"#,
            // Numbers are stored as text, so digits beyond the precision of a double are valid.
            r#"{"a":12345678901234567890123,"b":0.1000000000000000055511151231257827,"c":-0}"#,
            r#"{"a":1e308,"b":1e-400,"c":0e0,"d":1E+2,"e":0.0}"#,
            r#"{"a":"\u0000\ud83d\ude00\"\\\/\b\f\n\r\t"}"#,
            // Names with a special meaning elsewhere are ordinary names here.
            r#"{"@metadata":1,"__proto__":2,"$type":3,"":4}"#,
            // The same name in different objects.
            r#"{"a":{"a":{"a":1}},"b":[{"a":1},{"a":1}]}"#,
            "{\"\u{7f}é\u{2028}\":\"\u{ffff}\"}",
        ] {
            check(text, Ok(()));
        }
        use Rule::*;
        for (text, offset, rule) in [
            ("", 0, Empty),
            ("  ", 2, Empty),
            ("null", 0, NotAnObject),
            ("1", 0, NotAnObject),
            ("[{}]", 0, NotAnObject),
            ("\"a\"", 0, NotAnObject),
            ("NaN", 0, NotAnObject),
            ("// c\n{}", 0, NotAnObject),
            ("\u{feff}{}", 0, ByteOrderMark),
            ("{} x", 3, TrailingText),
            ("{}{}", 2, TrailingText),
            ("{}\0", 2, TrailingText),
            ("{", 1, UnexpectedEnd),
            ("{\"a", 3, UnexpectedEnd),
            ("{\"a\"", 4, UnexpectedEnd),
            ("{\"a\":", 5, UnexpectedEnd),
            ("{\"a\":1", 6, UnexpectedEnd),
            ("{\"a\":-", 6, UnexpectedEnd),
            ("{\"a\":\"\\u12", 10, UnexpectedEnd),
            ("{\"a\":\"\\", 7, UnexpectedEnd),
            ("{a:1}", 1, Name),
            ("{'a':1}", 1, Name),
            ("{,}", 1, Name),
            ("{\"a\":1,}", 7, Name),
            ("{\"a\" 1}", 5, Colon),
            ("{\"a\":1 \"b\":2}", 7, Comma),
            ("{\"a\":[1 2]}", 8, Comma),
            ("{\"a\":[1}", 7, Comma),
            ("{\"a\":[1,]}", 8, Value),
            ("{\"a\":[,1]}", 6, Value),
            ("{\"a\":}", 5, Value),
            ("{\"a\":NaN}", 5, Value),
            ("{\"a\":Infinity}", 5, Value),
            ("{\"a\":-Infinity}", 6, Number),
            ("{\"a\":+1}", 5, Value),
            ("{\"a\":.5}", 5, Value),
            ("{\"a\":tru}", 5, Value),
            ("{\"a\":nul", 5, Value),
            ("{\"a\":/*c*/1}", 5, Value),
            ("{\"a\":01}", 6, Number),
            ("{\"a\":1.}", 7, Number),
            ("{\"a\":1e}", 7, Number),
            ("{\"a\":1e+}", 8, Number),
            ("{\"a\":0x10}", 6, Comma),
            ("{\"a\":1e400}", 5, NumberRange),
            ("{\"a\":-1e400}", 5, NumberRange),
            ("{\"a\":\"\u{1}\"}", 6, ControlCharacter),
            ("{\"a\":\"\n\"}", 6, ControlCharacter),
            ("{\"\t\":1}", 2, ControlCharacter),
            ("{\"a\":\"\\x41\"}", 6, Escape),
            ("{\"a\":\"\\u00g0\"}", 10, Escape),
            ("{\"a\":\"\\ud800\"}", 6, LoneSurrogate),
            ("{\"a\":\"\\udc00\"}", 6, LoneSurrogate),
            ("{\"a\":\"\\ud800\\ud800\"}", 6, LoneSurrogate),
            ("{\"a\":\"\\ud800x\"}", 6, LoneSurrogate),
            ("{\"a\":1,\"a\":1}", 7, DuplicateName),
            ("{\"a\":1,\"\\u0061\":1}", 7, DuplicateName),
            ("{\"\\u0061\":1,\"b\":2,\"a\":1}", 18, DuplicateName),
            ("{\"é\":1,\"\\u00e9\":1}", 8, DuplicateName),
            ("{\"\\ud83d\\ude00\":1,\"😀\":1}", 18, DuplicateName),
            ("{\"x\":[{\"a\":{},\"a\":{}}]}", 14, DuplicateName),
        ] {
            check(text, Err((offset, rule)));
        }
        check(b"{\"a\":\"\xff\"}", Err((6, Utf8)));
        check(b"{\"a\":\"\xed\xa0\x80\"}", Err((6, Utf8)));
        check(b"{\"a\":\"\xc0\x80\"}", Err((6, Utf8)));
    }

    #[test]
    fn values_can_have_any_type() {
        for text in ["null", " -1.5 ", "\"a\"", "[1,{}]", "{}"] {
            assert_eq!(validate_value(text.as_bytes()), Ok(()), "{text}");
        }
        for (text, offset) in [("", 0), ("a", 0), ("1 2", 2), ("[1,]", 3), ("[]]", 2)] {
            assert_eq!(validate_value(text.as_bytes()).unwrap_err().offset, offset, "{text}");
        }
    }

    #[test]
    fn errors_report_line_and_column() {
        for (text, expected) in [
            ("[]", "line 1, column 1 (byte 0): a document must be a JSON object"),
            ("{\n  \"a\" 1\n}", "line 2, column 7 (byte 8): expected a colon"),
            ("{\r\n  \"a\" 1\r\n}", "line 2, column 7 (byte 9): expected a colon"),
            ("{\"é😀\":x}", "line 1, column 7 (byte 10): expected a JSON value"),
            ("{\n\n", "line 3, column 1 (byte 3): unexpected end of the document"),
        ] {
            assert_eq!(validate(text.as_bytes()).unwrap_err().to_string(), expected, "{text:?}");
        }
    }

    #[test]
    fn enforces_limits_exactly() {
        let nested =
            |depth: usize| format!("{{\"a\":{}{}}}", "[".repeat(depth - 1), "]".repeat(depth - 1));
        check(nested(limits::DOCUMENT_DEPTH_MAX), Ok(()));
        let deep = 5 + limits::DOCUMENT_DEPTH_MAX - 1;
        check(nested(limits::DOCUMENT_DEPTH_MAX + 1), Err((deep, Rule::Depth)));
        check(nested(200_000), Err((deep, Rule::Depth)));

        let elements = |count: usize| format!("{{\"a\":[{}1]}}", "1,".repeat(count - 2));
        check(elements(limits::DOCUMENT_MEMBERS_MAX), Ok(()));
        let end = 6 + 2 * (limits::DOCUMENT_MEMBERS_MAX - 1);
        check(elements(limits::DOCUMENT_MEMBERS_MAX + 1), Err((end, Rule::Members)));

        let named = |length: usize| format!("{{\"{}\":1}}", "n".repeat(length));
        check(named(limits::MEMBER_NAME_BYTES_MAX), Ok(()));
        check(named(limits::MEMBER_NAME_BYTES_MAX + 1), Err((1, Rule::NameLength)));

        let sized = |size: usize| format!("{{\"a\":\"{}\"}}", "x".repeat(size - 8));
        check(sized(limits::DOCUMENT_BYTES_MAX), Ok(()));
        let too_large = Err((limits::DOCUMENT_BYTES_MAX, Rule::Size));
        check(sized(limits::DOCUMENT_BYTES_MAX + 1), too_large);
        check(format!("{{\"a\":{}}}", "9".repeat(308)), Ok(()));
        check(format!("{{\"a\":{}}}", "9".repeat(309)), Err((5, Rule::NumberRange)));
    }

    /// Generates text that is often, but not always, a valid document.
    fn nearly_json() -> impl Strategy<Value = String> {
        let name = prop_oneof!["[ab]", "\\\\u006[1-2]", "[a-b\\\\\"u]{0,3}"];
        let scalar = prop_oneof![
            Just("null".to_owned()),
            "-?[01]{1,3}(\\.[0-9]{0,2})?([eE][+-]?[0-9]{0,3})?",
            "\"[ -~\\\\u]{0,6}\"",
            "\"\\\\u[dD][8-9c-dC-D][0-9]{2}(\\\\u[dD][c-d][0-9]{2})?\"",
            "[tf][a-z]{3,4}",
        ];
        let value = scalar.prop_recursive(4, 24, 4, move |inner| {
            let member = (name.clone(), inner.clone()).prop_map(|(n, v)| format!("\"{n}\":{v}"));
            prop_oneof![
                prop::collection::vec(inner, 0..4).prop_map(|v| format!("[{}]", v.join(" , "))),
                prop::collection::vec(member, 0..4).prop_map(|v| format!("{{{}}}", v.join(","))),
            ]
        });
        (value, "[ ,}]{0,1}").prop_map(|(value, tail)| format!("{{\"top\":{value}}}{tail}"))
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(4_000))]

        #[test]
        fn agrees_with_an_independent_parser(text in nearly_json()) {
            let theirs = serde_json::from_str::<serde_json::Map<String, serde_json::Value>>(&text);
            match (validate(text.as_bytes()), theirs) {
                (Ok(()), theirs) => prop_assert!(theirs.is_ok(), "only we accept {text}"),
                (Err(e), Ok(_)) => {
                    prop_assert_eq!(e.rule, Rule::DuplicateName, "only we refuse {}", text);
                }
                (Err(e), Err(_)) => prop_assert!(e.offset <= text.len()),
            }
        }

        #[test]
        fn refuses_arbitrary_bytes_without_panic(bytes in prop::collection::vec(any::<u8>(), 0..64)) {
            if validate(&bytes).is_ok() {
                prop_assert!(serde_json::from_slice::<serde_json::Value>(&bytes).is_ok());
            }
        }
    }

    #[test]
    fn number_range_is_that_of_a_double() {
        let below = format!("{}1.9", &OVERFLOW_DIGITS[..308]);
        let others =
            "1.7976931348623158e308 -1.7976931348623159e308 0.001e311 0.002e311 0e999 1e-999 1e309";
        for text in others.split(' ').chain([OVERFLOW_DIGITS, below.as_str()]) {
            let is_finite = text.parse::<f64>().is_ok_and(f64::is_finite);
            assert_eq!(validate_value(text.as_bytes()).is_ok(), is_finite, "{text}");
        }
    }

    #[test]
    fn first_duplicate_is_reported_in_objects_of_any_width() {
        for width in [2, 2 * SORTED_NAMES_MAX] {
            let members = Vec::from_iter((0..width).map(|name| format!(r#""{name}":0"#))).join(",");
            let json = format!(r#"{{{members},"\u0031":0,"0":0}}"#);
            let found = validate(json.as_bytes()).map_err(|error| (error.offset, error.rule));
            assert_eq!(found, Err((members.len() + 2, Rule::DuplicateName)));
        }
    }
}
