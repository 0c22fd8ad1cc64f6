//! Finds characters that make displayed text misleading, and encodes text for URLs.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// Percent-encodes all characters except the unreserved ones (RFC 3986, section 2.3).
#[must_use]
pub fn percent_encode(text: &str) -> String {
    const ENCODED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, ENCODED).to_string()
}

/// Returns whether a string contains an invisible character, or one that changes how its neighbours are displayed.
#[must_use]
pub fn is_misleading(text: &str) -> bool {
    text.chars().any(is_dangerous)
}

/// Returns whether a character is a control character, invisible, or changes how its neighbours are displayed.
#[must_use]
pub fn is_dangerous(c: char) -> bool {
    c.is_control()
        || is_invisible(c)
        || matches!(c, '\u{e000}'..='\u{f8ff}' | '\u{e1000}'..='\u{10ffff}') // Private use, or unassigned.
}

/// Returns whether a character has no glyph, or changes the order of its neighbours. Excludes control characters.
///
/// The audit log escapes these characters in replicated records, so a change needs a new command version.
#[must_use]
pub fn is_invisible(c: char) -> bool {
    matches!(c,
        '\u{ad}'                    // soft hyphen
        | '\u{34f}'                 // combining grapheme joiner
        | '\u{61c}'                 // Arabic letter mark
        | '\u{115f}'..='\u{1160}'   // Hangul fillers
        | '\u{17b4}'..='\u{17b5}'   // Khmer inherent vowels
        | '\u{180b}'..='\u{180f}'   // Mongolian selectors
        | '\u{200b}'..='\u{200f}'   // zero width, direction marks
        | '\u{2028}'..='\u{202e}'   // line and paragraph separators, bidi embeddings
        | '\u{2060}'..='\u{206f}'   // invisible operators, bidi isolates
        | '\u{3164}' | '\u{ffa0}'   // Hangul fillers
        | '\u{fe00}'..='\u{fe0f}'   // variation selectors
        | '\u{feff}'                // byte order mark
        | '\u{fff0}'..='\u{fffb}'   // specials
        | '\u{1bca0}'..='\u{1bca3}' // shorthand format controls
        | '\u{1d173}'..='\u{1d17a}' // musical format controls
        | '\u{e0000}'..='\u{e0fff}' // tags, variation selectors
    )
}
