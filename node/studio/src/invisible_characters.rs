//! Prepares document text and names for display. Characters that are invisible, or change how their neighbours are
//! shown, are made visible and marked as not being part of the text.
//!
//! Escaping keeps text from becoming markup. It does not prevent `U+202E` from reversing the rest of a line. Therefore
//! such a character never reaches a page as text. Its code point is shown in its place, in a [`Piece`] of its own that
//! a template marks. The only exception is the document editor, which must contain the original text. The page lists
//! the hidden characters below it.

use rookery_base::text::is_misleading;

/// A text segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Piece {
    /// The text to show.
    pub text: String,
    /// Whether this segment is a placeholder, such as `U+202E`, for an invisible character.
    pub is_invisible: bool,
}

/// Splits text into pieces, truncating it to `chars_max` characters.
#[must_use]
pub(crate) fn pieces(text: &str, chars_max: usize) -> Vec<Piece> {
    let mut out = Vec::new();
    let mut plain = String::new();
    for (place, c) in text.chars().enumerate() {
        if place == chars_max {
            plain.push('…');
            break;
        }
        if !is_odd(c) {
            plain.push(c);
            continue;
        }
        if !plain.is_empty() {
            out.push(Piece { text: std::mem::take(&mut plain), is_invisible: false });
        }
        out.push(Piece { text: code(c), is_invisible: true });
    }
    if !plain.is_empty() {
        out.push(Piece { text: plain, is_invisible: false });
    }
    out
}

/// Like [`pieces`], but returns a single string for titles and attributes. Invisible characters appear as code points,
/// such as `⟨U+202E⟩`.
#[must_use]
pub(crate) fn plain(text: &str, chars_max: usize) -> String {
    let show = |piece: Piece| match piece.is_invisible {
        true => format!("⟨{}⟩", piece.text),
        false => piece.text,
    };
    pieces(text, chars_max).into_iter().map(show).collect()
}

/// The position of an invisible character.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct InvisibleCharacter {
    /// The line, starting at 1.
    pub line: usize,
    /// The column in characters, starting at 1.
    pub column: usize,
    /// The code point, such as `U+202E`.
    pub code: String,
}

/// Returns up to `most` invisible characters from the text, and whether there are more.
#[must_use]
pub(crate) fn hidden(text: &str, most: usize) -> (Vec<InvisibleCharacter>, bool) {
    let mut found = Vec::new();
    for (line, content) in (1..).zip(text.split('\n')) {
        for (column, c) in (1..).zip(content.chars()) {
            if !is_odd(c) || c == '\r' {
                continue;
            }
            if found.len() == most {
                return (found, true);
            }
            found.push(InvisibleCharacter { line, column, code: code(c) });
        }
    }
    (found, false)
}

/// Returns whether a character must be marked. Line endings and tabs in a document are exempt.
fn is_odd(c: char) -> bool {
    !matches!(c, '\n' | '\t') && is_misleading(c.encode_utf8(&mut [0; 4]))
}

fn code(c: char) -> String {
    format!("U+{:04X}", u32::from(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invisible_characters_are_shown_as_code_points() {
        for (text, expected) in [
            ("plain", "plain"),
            ("", ""),
            ("<b>\"'&", "<b>\"'&"), // Templates escape markup.
            ("a\u{202e}b", "a⟨U+202E⟩b"),
            ("\u{0}\u{1b}[31m", "⟨U+0000⟩⟨U+001B⟩[31m"),
            ("a\r\nb\tc", "a⟨U+000D⟩\nb\tc"),
            ("\u{feff}\u{200b}\u{2066}x\u{2069}", "⟨U+FEFF⟩⟨U+200B⟩⟨U+2066⟩x⟨U+2069⟩"),
            ("עברית é 😀", "עברית é 😀"),
            ("\u{e0041}", "⟨U+E0041⟩"),
            ("twelve chars", "twelve cha…"),
        ] {
            assert_eq!(plain(text, 10), expected, "{text:?}");
            assert!(
                pieces(text, 10)
                    .iter()
                    .all(|it| !is_misleading(&it.text.replace(['\n', '\t'], "")))
            );
        }
        // Text that only looks like a marker is left alone.
        assert_eq!(pieces("⟨U+202E⟩", 99).iter().filter(|piece| piece.is_invisible).count(), 0);
        assert_eq!(pieces("a\u{202e}", 99).iter().filter(|piece| piece.is_invisible).count(), 1);
    }

    #[test]
    fn hidden_characters_are_found_by_line_and_column() {
        let text = "{\r\n  \"a\u{202e}\": \"\u{200b}\"}";
        let (found, more) = hidden(text, 9);
        let found: Vec<_> = found.iter().map(|it| (it.line, it.column, it.code.as_str())).collect();
        assert_eq!(found, [(2, 5, "U+202E"), (2, 10, "U+200B")]);
        assert!(!more);
        assert_eq!(hidden(&"\u{200b}".repeat(5), 2).0.len(), 2);
        assert!(hidden(&"\u{200b}".repeat(5), 2).1);
    }
}
