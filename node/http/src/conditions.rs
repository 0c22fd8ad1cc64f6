//! Entity tags, conditional reads and ranges (RFC 9110, sections 13 and 14).

use std::ops::Range;

use http::{HeaderMap, HeaderName, HeaderValue, header};
use rookery_edge::convert::Answer;
use rookery_proto::Reason;
use tonic::Code;

use crate::problem::Problem;

/// Sets the header `ETag`.
pub(crate) fn set_etag(headers: &mut HeaderMap, etag: &str) {
    if let Ok(value) = HeaderValue::from_str(&["\"", etag, "\""].concat()) {
        headers.insert(header::ETAG, value);
    }
}

/// Returns the content of one strong entity tag.
pub(crate) fn unquote(tag: &str) -> Option<&str> {
    let etag = tag.strip_prefix('"')?.strip_suffix('"')?;
    (!etag.is_empty() && !etag.contains('"')).then_some(etag)
}

/// Tests the conditions of a read. Returns whether the client already has the version with this etag.
pub(crate) fn is_unmodified(headers: &HeaderMap, etag: &str) -> Result<bool, Problem> {
    let is_current = |tag: &str| tag == "*" || unquote(tag) == Some(etag);
    if headers.contains_key(header::IF_MATCH) && !tags(headers, header::IF_MATCH).any(is_current) {
        let message = "The current etag is not the one in If-Match. Read the current version without this header.";
        let answer =
            Answer::new(Code::Aborted, Reason::Concurrency, message).with("current_etag", etag);
        return Err(Problem::conditional(answer.status()));
    }
    Ok(tags(headers, header::IF_NONE_MATCH).any(|tag| is_current(tag.trim_start_matches("W/"))))
}

fn tags(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    let lists = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    lists.flat_map(|list| list.split(',')).map(str::trim)
}

/// Returns the requested part of a file, which is empty if it lies outside the file. Returns `None` for the whole file:
/// a server may ignore several ranges and malformed ones.
pub(crate) fn range(headers: &HeaderMap, etag: &str, size: u64) -> Option<Range<u64>> {
    if let Some(tag) = headers.get(header::IF_RANGE)
        && unquote(tag.to_str().ok()?) != Some(etag)
    {
        return None;
    }
    let range = headers.get(header::RANGE)?.to_str().ok()?.strip_prefix("bytes=")?;
    let number = |text: &str| text.parse::<u64>().ok();
    match range.split_once('-')? {
        ("", suffix) => Some(size.saturating_sub(number(suffix)?)..size),
        (first, "") => Some(number(first)?..size),
        (first, last) => {
            let (first, last) = (number(first)?, number(last)?);
            (first <= last).then_some(first..last.saturating_add(1).min(size))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(lines: &'static str) -> HeaderMap {
        let pairs = lines.lines().filter_map(|line| line.split_once(": "));
        pairs
            .map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)))
            .collect()
    }

    #[test]
    fn reads_compare_their_etag_with_lists() {
        for (lines, expected) in [
            ("", Some(false)),
            ("if-none-match: \"a\"", Some(true)),
            ("if-none-match: \"b\", W/\"a\"", Some(true)),
            ("if-none-match: *", Some(true)),
            ("if-none-match: \"b\"", Some(false)),
            ("if-match: \"b\"\nif-match: \"a\"", Some(false)),
            ("if-match: W/\"a\"", None),
            ("if-match: \"b\"\nif-none-match: \"a\"", None),
        ] {
            assert_eq!(is_unmodified(&headers(lines), "a").ok(), expected, "{lines}");
        }
    }

    #[test]
    fn ranges_are_cut_to_the_file() {
        for (lines, expected) in [
            ("range: bytes=2-4", Some((2, 5))),
            ("range: bytes=2-", Some((2, 10))),
            ("range: bytes=-3", Some((7, 10))),
            ("range: bytes=-30", Some((0, 10))),
            ("range: bytes=9-18446744073709551615", Some((9, 10))),
            ("range: bytes=10-", Some((10, 10))),
            ("range: bytes=20-30", Some((20, 10))),
            ("range: bytes=-0", Some((10, 10))),
            ("range: bytes=2-4\nif-range: \"a\"", Some((2, 5))),
            ("range: bytes=2-4\nif-range: \"b\"", None),
            ("range: bytes=4-2", None),
            ("range: bytes=0-1,3-4", None),
            ("range: bytes=-", None),
            ("range: lines=1-2", None),
        ] {
            let found = range(&headers(lines), "a", 10);
            assert_eq!(found.map(|it| (it.start, it.end)), expected, "{lines}");
        }
    }
}
