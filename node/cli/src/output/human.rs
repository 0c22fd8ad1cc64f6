//! Formats values for people. The name of a field selects its notation, so that all commands agree.

use std::{borrow::Cow, fmt::Write as _};

use rookery_base::text::is_dangerous;
use serde_json::Value;

use super::cell;

/// The digits of a short thumbprint. Commands accept them in place of the whole thumbprint.
const SHORT_DIGITS: usize = 12;
const THUMBPRINT_DIGITS: usize = 64;

/// Fields that hold a size in bytes, besides those that end in `_bytes`.
const SIZES: &[&str] = &["bytes", "size", "size_max", "results_size", "results_max"];
/// Fields that can hold thumbprints.
const THUMBPRINTS: &[&str] = &[
    "thumbprint",
    "thumbprints",
    "admin_thumbprint",
    "author",
    "created_by",
    "started_by",
    "added",
    "removed",
];

/// Returns the text of a field in a table. Wide tables have whole thumbprints.
pub(super) fn text(field: &str, value: &Value, is_wide: bool) -> String {
    if field == "size_max" && value.is_null() {
        return "none".to_owned();
    }
    let is_size = field.ends_with("_bytes") || SIZES.contains(&field);
    match value.as_u64() {
        Some(bytes) if is_size => size(bytes),
        _ if !is_wide && THUMBPRINTS.contains(&field) => short_thumbprints(value),
        _ => cell(value),
    }
}

/// Returns the name of a field in a table. Sizes have their unit in the value.
pub(super) fn label(field: &str) -> &str {
    field.strip_suffix("_bytes").unwrap_or(field)
}

fn short_thumbprints(value: &Value) -> String {
    if let Some(values) = value.as_array() {
        return values.iter().map(short_thumbprints).collect::<Vec<_>>().join(",");
    }
    let mut text = cell(value);
    if text.len() == THUMBPRINT_DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        text.truncate(SHORT_DIGITS);
    }
    text
}

/// Formats a size in binary units with at most one decimal: `89 B`, `1.1 KiB`, `10 GiB`.
pub(crate) fn size(bytes: u64) -> String {
    let (mut tenths, mut unit) = (u128::from(bytes) * 10, "B");
    for (larger, shift) in [("KiB", 10), ("MiB", 20), ("GiB", 30), ("TiB", 40)] {
        if tenths >= 10 * 1024 {
            (tenths, unit) = ((u128::from(bytes) * 10 + (1_u128 << (shift - 1))) >> shift, larger);
        }
    }
    match tenths % 10 {
        0 => format!("{} {unit}", tenths / 10),
        decimal => format!("{}.{decimal} {unit}", tenths / 10),
    }
}

/// Formats a number with its noun: `1 node`, `3 nodes`.
pub(crate) fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Escapes the characters that could control a terminal or mislead its reader, other than line feeds and tabs.
///
/// The escapes are those of JSON, so JSON keeps its meaning. A carriage return can only be white space there.
pub(crate) fn escaped(text: &str) -> Cow<'_, str> {
    let needs_escape = |c: char| is_dangerous(c) && !matches!(c, '\n' | '\t');
    if !text.contains(needs_escape) {
        return Cow::Borrowed(text);
    }
    let mut result = String::new();
    for c in text.chars().filter(|c| *c != '\r') {
        if !needs_escape(c) {
            result.push(c);
            continue;
        }
        for unit in c.encode_utf16(&mut [0; 2]) {
            let _ = write!(result, "\\u{unit:04x}"); // Writing to a string cannot fail.
        }
    }
    Cow::Owned(result)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn sizes_have_binary_units_and_at_most_one_decimal() {
        for (bytes, expected) in [
            (0, "0 B"),
            (1023, "1023 B"),
            (1024, "1 KiB"),
            (1113, "1.1 KiB"),
            ((1 << 20) - 1, "1 MiB"),
            (10 << 30, "10 GiB"),
            (u64::MAX, "16777216 TiB"),
        ] {
            assert_eq!(size(bytes), expected);
        }
    }

    #[test]
    fn escaped_json_has_the_same_value() {
        let json = "{\r\n\t\"a\": \"é\u{9b}2J\u{202e}\u{e0041}\"}";
        let safe = escaped(json);
        assert_eq!(safe, "{\n\t\"a\": \"é\\u009b2J\\u202e\\udb40\\udc41\"}");
        let parse = |text: &str| serde_json::from_str::<Value>(text).unwrap();
        assert_eq!(parse(&safe), parse(json));
    }
}
