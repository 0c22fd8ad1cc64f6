//! Works on JSON as text, so that numbers keep their digits and members their order.

use std::{borrow::Cow, iter};

use serde::Deserialize as _;
use serde_json::value::RawValue;

use crate::parse;

/// Checks the syntax of a value, and removes the whitespace between its tokens.
pub(super) fn compact(json: &[u8]) -> Result<String, String> {
    compact_with(json, |_| None)
}

/// Like [`compact`]. Also replaces each object for which `convert` returns a value, the innermost first.
pub(super) fn compact_with(
    json: &[u8],
    convert: fn(&str) -> Option<String>,
) -> Result<String, String> {
    let json = parse::<&RawValue>(json)?.get();
    let (mut result, mut object_starts) = (String::with_capacity(json.len()), Vec::new());
    let (mut is_in_string, mut is_escaped) = (false, false);
    for c in json.chars() {
        if !is_in_string && c.is_ascii_whitespace() {
            continue;
        }
        result.push(c);
        match c {
            _ if is_escaped => is_escaped = false,
            '"' => is_in_string = !is_in_string,
            _ if is_in_string => is_escaped = c == '\\',
            // The document is too deep to be stored, so its objects need not be found.
            '{' if object_starts.len() > 2 * rookery_json::limits::DOCUMENT_DEPTH_MAX => {
                object_starts.clear();
            }
            '{' => object_starts.push(result.len() - 1),
            '}' => {
                if let Some(start) = object_starts.pop()
                    && let Some(value) = convert(&result[start..])
                {
                    result.truncate(start);
                    result.push_str(&value);
                }
            }
            _ => {}
        }
    }
    Ok(result)
}

/// Returns the JSON of each name and value of a compact object. Other values have no members.
pub(super) fn members(object: &str) -> impl Iterator<Item = (&str, &str)> {
    let mut rest = object.strip_prefix('{').unwrap_or_default();
    iter::from_fn(move || {
        let (name, after_name) = split_value(rest)?;
        let (value, after_value) = split_value(after_name)?;
        rest = after_value;
        Some((name, value))
    })
}

/// Returns the first value, and the text after the symbol that follows it.
fn split_value(json: &str) -> Option<(&str, &str)> {
    if json.is_empty() {
        return None;
    }
    let value = <&RawValue>::deserialize(&mut serde_json::Deserializer::from_str(json)).ok()?.get();
    Some((value, json.get(value.len() + 1..)?))
}

/// Returns the JSON of a member of a compact object.
pub(super) fn member<'a>(object: &'a str, name: &str) -> Option<&'a str> {
    let mut members = members(object);
    members.find(|(key, _)| string(key).is_some_and(|key| key == name)).map(|(_, value)| value)
}

/// Decodes a value if it is a string.
pub(super) fn string(json: &str) -> Option<Cow<'_, str>> {
    let content = json.strip_prefix('"')?.strip_suffix('"')?;
    if content.contains('\\') {
        return serde_json::from_str::<String>(json).ok().map(Cow::Owned);
    }
    Some(Cow::Borrowed(content))
}

/// Encodes a string.
pub(super) fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// Returns whether a document can hold this text as a number.
pub(super) fn is_number(text: &str) -> bool {
    text.starts_with(|c: char| c == '-' || c.is_ascii_digit())
        && text.ends_with(|c: char| c.is_ascii_digit())
        && rookery_json::validate_value(text.as_bytes()).is_ok()
}
