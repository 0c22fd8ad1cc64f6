//! Escapes and truncates untrusted text, so that it cannot affect terminals, web pages or line-based parsers.

use std::fmt::Write as _;

use rookery_base::text::is_invisible;
use sha2::{Digest as _, Sha256};

use crate::limits;

/// Escapes `text` and truncates it to [`limits::AUDIT_TEXT_CHARS_MAX`] characters.
///
/// Control and format characters (line breaks, ANSI escapes, bidirectional marks, invisible characters), `<`, `>`, `&`
/// and the backslash become `\u{…}`. Truncated text ends with its length and digest, to distinguish it from other
/// strings with the same prefix.
#[must_use]
pub fn escaped(text: &str) -> String {
    escaped_within(text, limits::AUDIT_TEXT_CHARS_MAX)
}

/// Like [`escaped`], but truncates to `chars_max` characters.
#[must_use]
pub fn escaped_within(text: &str, chars_max: usize) -> String {
    let mut escaped = String::with_capacity(text.len().min(chars_max));
    let mut chars = 0;
    for c in text.chars() {
        let before = escaped.len();
        if is_plain(c) {
            escaped.push(c);
        } else {
            let _ = write!(escaped, "\\u{{{:x}}}", u32::from(c)); // Writing to a string cannot fail.
        }
        chars += escaped[before..].chars().count();
        if chars > chars_max {
            escaped.truncate(before);
            let digest = Sha256::digest(text);
            let _ = write!(escaped, "… ({} bytes, {})", text.len(), hex::encode(&digest[..8]));
            break;
        }
    }
    escaped
}

fn is_plain(c: char) -> bool {
    if c.is_ascii() {
        return !c.is_ascii_control() && !matches!(c, '<' | '>' | '&' | '\\');
    }
    !c.is_control() && !is_invisible(c) && !is_visible_format(c)
}

/// Returns whether a character is a Unicode format character (Cf) that has a glyph or lays out other glyphs.
fn is_visible_format(c: char) -> bool {
    matches!(c,
        '\u{600}'..='\u{605}' | '\u{6dd}' | '\u{70f}' | '\u{890}'..='\u{891}' | '\u{8e2}' | '\u{110bd}' | '\u{110cd}'
        | '\u{13430}'..='\u{1343f}')
}
