//! The escaper for untrusted text. Characters that are invisible, or change the direction of the text around them, are
//! shown as their code points.
//!
//! A name may contain U+202E, after which browsers render text from right to left, or U+200B, which is invisible:
//! `alice` and `al\u{200b}ice` would look the same next to two thumbprints (Unicode TR 36, TR 39; CVE-2021-42574).
//! Every `{{ … }}` in every template uses this escaper (`askama.toml`), so no page can forget it.
//!
//! Forms must send text back unchanged. Therefore field values, and text to edit or copy, use `|e("value")`, which
//! escapes HTML and changes nothing else. A test checks this for all templates.

use std::fmt;

use askama::filters::{Escaper, Html};
use rookery_base::text::is_invisible;

/// Escapes HTML and writes hidden characters as `‹U+202E›`.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Visible;

impl Escaper for Visible {
    fn write_escaped_str<W: fmt::Write>(&self, mut dest: W, text: &str) -> fmt::Result {
        let (mut from, mut before) = (0, ' ');
        for (at, letter) in text.char_indices() {
            if hides(letter, before) {
                Html.write_escaped_str(&mut dest, &text[from..at])?;
                write!(dest, "\u{2039}U+{:04X}\u{203a}", u32::from(letter))?;
                from = at + letter.len_utf8();
            }
            before = letter;
        }
        Html.write_escaped_str(dest, &text[from..])
    }
}

/// Returns whether a character is invisible, or changes the order of visible ones.
fn hides(letter: char, before: char) -> bool {
    match letter {
        '\t' | '\n' | '\r' => false,
        // Many writing systems and emoji need joiners and variation selectors. After an ASCII character, they only make
        // different names look the same.
        '\u{200c}' | '\u{200d}' | '\u{fe00}'..='\u{fe0f}' => before.is_ascii(),
        _ => letter.is_control() || is_invisible(letter),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::{fs, path::Path};

    use super::*;

    #[test]
    fn invisible_and_bidi_characters_are_escaped() {
        let check = |text: &str, expected: &str| {
            let mut out = String::new();
            Visible.write_escaped_str(&mut out, text).unwrap();
            assert_eq!(out, expected, "{text:?}");
        };
        check("alice", "alice");
        check("Zoë ü 漢字 \n\t", "Zoë ü 漢字 \n\t");
        check("<b>&\"'", "&#60;b&#62;&#38;&#34;&#39;");
        check("a\u{202e}b", "a‹U+202E›b");
        check("\u{2066}<i>\u{2069}", "‹U+2066›&#60;i&#62;‹U+2069›");
        check("al\u{200b}ice\0\u{7f}\u{85}", "al‹U+200B›ice‹U+0000›‹U+007F›‹U+0085›");
        check("a\u{200d}b", "a‹U+200D›b");
        check(
            "\u{1f469}\u{200d}\u{1f4bb} \u{2764}\u{fe0f}",
            "\u{1f469}\u{200d}\u{1f4bb} \u{2764}\u{fe0f}",
        );
        check("\u{feff}\u{e0041}", "‹U+FEFF›‹U+E0041›");
        check("\u{202e}", "‹U+202E›");
        check("", "");
    }

    /// Attributes whose values are sent back to the server or copied to the clipboard.
    const KEPT: [&str; 3] = ["value", "name", "data-copy"];

    #[test]
    fn form_values_are_not_rewritten() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/templates");
        let (mut seen, mut problems) = (0, Vec::new());
        for (name, text) in templates(&folder) {
            for (place, expression) in kept(&text) {
                seen += 1;
                if !expression.ends_with("|e(\"value\")") {
                    problems.push(format!("{name}: {place}: {{{{ {expression} }}}}"));
                }
            }
        }
        assert!(seen > 40, "only {seen} places were found");
        assert!(problems.is_empty(), "these need |e(\"value\"):\n{}", problems.join("\n"));
        let found = kept(
            "<input value=\"{% if x %}{{ a|e(\"value\") }}{% endif %}{{ b }}\"><p>{{ c }}</p>",
        );
        assert_eq!(found.len(), 2);
    }

    fn templates(folder: &Path) -> Vec<(String, String)> {
        let mut found = Vec::new();
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                found.extend(templates(&path));
            } else {
                found.push((path.display().to_string(), fs::read_to_string(&path).unwrap()));
            }
        }
        found
    }

    /// Returns the expressions in the `KEPT` attributes and in text areas.
    fn kept(text: &str) -> Vec<(String, String)> {
        let (plain, expressions) = without_expressions(text);
        let mut places = Vec::new();
        let pieces: Vec<&str> = plain.split('"').collect();
        for pair in pieces.windows(2) {
            let attribute = pair[0].rsplit([' ', '\n']).next().unwrap_or_default();
            if attribute.strip_suffix('=').is_some_and(|name| KEPT.contains(&name)) {
                places.push((attribute.to_owned(), pair[1].to_owned()));
            }
        }
        for area in plain.split("<textarea").skip(1) {
            let inner = area.split("</textarea>").next().unwrap_or_default();
            let inner = inner.split_once('>').map_or("", |(_, inner)| inner);
            places.push(("textarea".to_owned(), inner.to_owned()));
        }
        let mut found = Vec::new();
        for (place, inner) in places {
            for number in inner.split('\u{1}').skip(1).filter_map(|rest| rest.split('\u{2}').next())
            {
                found.push((place.clone(), expressions[number.parse::<usize>().unwrap()].clone()));
            }
        }
        found
    }

    /// Replaces each `{{ … }}` with its index between two control characters, and removes `{% … %}` and `{# … #}`.
    fn without_expressions(text: &str) -> (String, Vec<String>) {
        let (mut plain, mut expressions, mut rest) = (String::new(), Vec::new(), text);
        while let Some(at) = ["{{", "{%", "{#"].iter().filter_map(|open| rest.find(open)).min() {
            let close = match &rest[at..at + 2] {
                "{{" => "}}",
                "{%" => "%}",
                _ => "#}",
            };
            let end = at + rest[at..].find(close).unwrap();
            plain.push_str(&rest[..at]);
            if close == "}}" {
                plain.push_str(&format!("\u{1}{}\u{2}", expressions.len()));
                expressions.push(rest[at + 2..end].trim().to_owned());
            }
            rest = &rest[end + 2..];
        }
        plain.push_str(rest);
        (plain, expressions)
    }
}
