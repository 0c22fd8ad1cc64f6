//! Escapes text from certificates, so that terminals, logs and pages can display it safely.

use rookery_base::text::is_dangerous;

/// Maximum number of characters to display; longer text is truncated.
const SHOWN_CHARS_MAX: usize = 512;

/// Escapes untrusted text for display. Characters that could move the cursor, change colours, start a new line, hide
/// text or change the reading direction become `\u{…}`, and a backslash becomes `\\`. The text is truncated to 512
/// characters. This function does not escape HTML.
#[must_use]
pub fn escape(text: &str) -> String {
    let mut shown = String::with_capacity(text.len().min(4 * SHOWN_CHARS_MAX));
    for (place, c) in text.chars().enumerate() {
        if place == SHOWN_CHARS_MAX {
            shown.push('…');
            break;
        }
        push_escaped(&mut shown, c);
    }
    shown
}

/// Appends one character, escaped if necessary.
pub(super) fn push_escaped(shown: &mut String, c: char) {
    if c == '\\' {
        shown.push_str("\\\\");
    } else if is_dangerous(c) {
        shown.extend(c.escape_unicode());
    } else {
        shown.push(c);
    }
}
