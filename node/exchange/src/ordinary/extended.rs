//! Converts the wrappers of MongoDB's Extended JSON, canonical or relaxed, into values that queries can compare.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use jiff::{SignedDuration, Timestamp, civil::DateTime, tz::Offset};

use super::text::{is_number, member, members, quoted, string};

/// No wrapper that is converted is longer. Without this limit, nested objects would be parsed once for each level.
const WRAPPER_BYTES_MAX: usize = 128;
const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

/// Returns the plain value of a compact object, if it is a wrapper and JSON can hold its value.
pub(super) fn convert(object: &str) -> Option<String> {
    if !object.starts_with("{\"$") || object.len() > WRAPPER_BYTES_MAX {
        return None;
    }
    // The legacy form of binary data has two members.
    if let Some(subtype) = member(object, "$type").filter(|_| members(object).count() == 2) {
        return uuid(member(object, "$binary")?, subtype);
    }
    let mut members = members(object);
    let (Some((name, value)), None) = (members.next(), members.next()) else { return None };
    match &*string(name)? {
        "$oid" | "$uuid" => value.starts_with('"').then(|| value.to_owned()),
        "$numberInt" | "$numberLong" | "$numberDouble" | "$numberDecimal" => {
            let number = string(value).map_or_else(|| value.to_owned(), String::from);
            is_number(&number).then_some(number)
        }
        "$date" => date(value),
        "$binary" => uuid(member(value, "base64")?, member(value, "subType")?),
        _ => None,
    }
}

/// Wraps the words for non-finite numbers, which Python writes although JSON does not allow them.
pub(super) fn wrap_non_finite(json: &[u8]) -> Vec<u8> {
    let (mut result, mut rest, mut is_in_string) = (Vec::new(), json, false);
    while let Some(&byte) = rest.first() {
        let mut words = ["NaN", "Infinity", "-Infinity"].into_iter();
        let word = words.find(|word| !is_in_string && rest.starts_with(word.as_bytes()));
        let length = word.map_or(if byte == b'\\' { 2 } else { 1 }, str::len);
        let (token, after) = rest.split_at(length.min(rest.len()));
        match word {
            Some(word) => result.extend(format!("{{\"$numberDouble\":\"{word}\"}}").bytes()),
            None => result.extend_from_slice(token),
        }
        is_in_string ^= byte == b'"';
        rest = after;
    }
    result
}

/// Returns whether a converted document still has the wrapper of a number or a date.
pub(super) fn has_unconverted(json: &str) -> bool {
    json.contains("{\"$number") || json.contains("{\"$date\":")
}

/// Returns a time in UTC with three decimal places, so that the order of the strings is that of the times.
fn date(value: &str) -> Option<String> {
    // `Timestamp` ends before 9999-12-31, which applications use for "never".
    let time: DateTime = match string(value) {
        Some(text) => match text.strip_suffix('Z') {
            Some(utc) => utc.parse().ok()?,
            None => Offset::UTC.to_datetime(text.parse::<Timestamp>().ok()?),
        },
        None => EPOCH.checked_add(SignedDuration::from_millis(value.parse().ok()?)).ok()?,
    };
    let digits: usize = if time.subsec_nanosecond() % 1_000_000 == 0 { 3 } else { 9 };
    (time.year() >= 0).then(|| format!("\"{time:.digits$}Z\""))
}

/// Returns the usual text of a UUID, which is binary data of subtype 4.
fn uuid(base64: &str, subtype: &str) -> Option<String> {
    if !matches!(subtype, "\"04\"" | "\"4\"") {
        return None;
    }
    let bytes = BASE64_STANDARD.decode(string(base64)?.as_bytes()).ok()?;
    let hex = hex::encode(<[u8; 16]>::try_from(bytes).ok()?);
    Some(quoted(&[&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")))
}
