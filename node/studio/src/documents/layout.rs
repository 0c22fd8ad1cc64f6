//! Pretty-prints and minifies JSON text. Only the whitespace between tokens changes. Strings and numbers stay the same
//! byte for byte, which parsing and serializing would not guarantee.

use serde_json::value::RawValue;

/// One level of indentation.
const INDENT: &str = "  ";

/// Returns whether the text is on one line, as is typical of machine-generated JSON.
#[must_use]
pub(crate) fn is_one_line(json: &[u8]) -> bool {
    !json.trim_ascii().contains(&b'\n')
}

/// Returns the text with each member on its own line. Returns `None` if it is not valid JSON, or would be longer than
/// `bytes_max`.
#[must_use]
pub(crate) fn spread(json: &str, bytes_max: usize) -> Option<String> {
    let mut out = String::with_capacity(json.len().saturating_mul(2).min(bytes_max));
    let mut depth = 0usize;
    let mut tokens = Tokens::of(json)?.peekable();
    while let Some(token) = tokens.next() {
        match token {
            "{" | "[" => {
                out.push_str(token);
                if matches!(tokens.peek(), Some(&("}" | "]"))) {
                    out.push_str(tokens.next().unwrap_or_default());
                } else {
                    depth += 1;
                    line(&mut out, depth);
                }
            }
            "}" | "]" => {
                depth = depth.saturating_sub(1);
                line(&mut out, depth);
                out.push_str(token);
            }
            "," => {
                out.push_str(token);
                line(&mut out, depth);
            }
            ":" => out.push_str(": "),
            value => out.push_str(value),
        }
        if out.len() > bytes_max {
            return None;
        }
    }
    Some(out)
}

/// Returns a document for display, with each member on its own line. A large one is truncated instead.
#[must_use]
pub(crate) fn preview(json: &[u8]) -> String {
    let bytes_max = crate::limits::STUDIO_PREVIEW_BYTES_MAX;
    if json.len() > bytes_max {
        return format!("{}… (truncated)", String::from_utf8_lossy(&json[..bytes_max]));
    }
    let text = String::from_utf8_lossy(json);
    spread(&text, 4 * bytes_max).unwrap_or_else(|| text.into_owned())
}

/// Converts a byte offset in `json` to a line and column (1-based) in `shown`, which is the same text with more
/// whitespace between tokens.
#[must_use]
pub(crate) fn place(json: &[u8], offset: usize, shown: &str) -> (usize, usize) {
    let json = String::from_utf8_lossy(json);
    let mut stored = json.char_indices().peekable();
    let (mut line, mut column) = (1, 1);
    for letter in shown.chars() {
        if let Some((at, _)) = stored.next_if(|(_, it)| *it == letter)
            && at >= offset
        {
            break;
        }
        (line, column) = if letter == '\n' { (line + 1, 1) } else { (line, column + 1) };
    }
    (line, column)
}

/// Returns the text without whitespace between its tokens, or `None` if it is not valid JSON.
#[must_use]
pub(crate) fn on_one_line(json: &str) -> Option<String> {
    Some(Tokens::of(json)?.collect())
}

/// Returns the strings that are values and not field names, in order. Invalid JSON has no values.
pub(super) fn string_values(json: &str) -> impl Iterator<Item = String> {
    let mut tokens = Tokens::of(json).into_iter().flatten().peekable();
    std::iter::from_fn(move || {
        loop {
            let token = tokens.next()?;
            if token.starts_with('"') && tokens.peek() != Some(&":") {
                return Some(serde_json::from_str::<String>(token).unwrap_or_default());
            }
        }
    })
}

fn line(out: &mut String, depth: usize) {
    out.push('\n');
    for _ in 0..depth {
        out.push_str(INDENT);
    }
}

/// The tokens of a JSON text (RFC 8259, section 2). Strings include their quotes.
struct Tokens<'a> {
    rest: &'a str,
}

impl<'a> Tokens<'a> {
    /// Creates the iterator. Returns `None` if the text is not valid JSON, because removing whitespace could then merge
    /// tokens.
    fn of(json: &'a str) -> Option<Self> {
        let whole: &RawValue = serde_json::from_str(json).ok()?;
        Some(Self { rest: whole.get() })
    }
}

impl<'a> Iterator for Tokens<'a> {
    type Item = &'a str;

    fn next(&mut self) -> Option<&'a str> {
        self.rest = self.rest.trim_ascii_start();
        let length = match *self.rest.as_bytes().first()? {
            b'{' | b'}' | b'[' | b']' | b',' | b':' => 1,
            b'"' => {
                let mut escaped = false;
                let end = self.rest.bytes().skip(1).position(|byte| {
                    let ends = byte == b'"' && !escaped;
                    escaped = byte == b'\\' && !escaped;
                    ends
                });
                end.map_or(self.rest.len(), |end| end + 2)
            }
            _ => {
                let ends = |c: char| c.is_ascii_whitespace() || matches!(c, ',' | ':' | ']' | '}');
                self.rest.find(ends).unwrap_or(self.rest.len())
            }
        };
        let (token, rest) = self.rest.split_at(length);
        self.rest = rest;
        Some(token)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pretty_printing_round_trips_byte_for_byte() {
        let check = |json: &str, expected: &str| {
            let spread = spread(json, 1000).unwrap();
            assert_eq!(spread, expected);
            assert_eq!(on_one_line(&spread).unwrap(), json);
        };
        check("{}", "{}");
        check("7", "7");
        check(r#"{"a":1.10e+2}"#, "{\n  \"a\": 1.10e+2\n}");
        check(
            r#"{"a":[],"b":[1,{"c":null}],"d":"\\\" : , } ü"}"#,
            "{\n  \"a\": [],\n  \"b\": [\n    1,\n    {\n      \"c\": null\n    }\n  ],\n  \"d\": \"\\\\\\\" : , } ü\"\n}",
        );
        check(
            r#"{"n":123456789012345678901234567890}"#,
            "{\n  \"n\": 123456789012345678901234567890\n}",
        );
    }

    #[test]
    fn a_byte_is_found_in_the_text_that_is_shown() {
        let json = r#"{"ü":[1,"a b"],"a":2,"a":3}"#;
        let shown = spread(json, 1000).unwrap();
        for (part, expected) in [("{", (1, 1)), ("1", (3, 5)), ("b\"]", (4, 8)), ("3", (7, 8))] {
            let offset = json.rfind(part).unwrap();
            assert_eq!(place(json.as_bytes(), offset, &shown), expected, "{part}");
        }
        assert_eq!(place(b"{\n  a: 1", 4, "{\n  a: 1"), (2, 3));
        assert_eq!(place(b"{\"a\"", 4, "{\"a\""), (1, 5));
    }

    #[test]
    fn invalid_or_oversized_json_is_not_reformatted() {
        assert_eq!(on_one_line("{\"a\": 1 2}"), None);
        assert_eq!(on_one_line("tr ue"), None);
        assert_eq!(spread("{\"a\":", 1000), None);
        let deep = format!("{}1{}", "[".repeat(100), "]".repeat(100));
        assert_eq!(spread(&deep, 1000), None);
        assert!(spread(&deep, 100_000).is_some());
        assert!(is_one_line(b"{\"a\":1}\n") && !is_one_line(b"{\n}"));
    }

    #[test]
    fn escaped_quotes_and_backslashes_do_not_end_a_string() {
        for json in [r#"["\\","a"]"#, r#"["\"","b"]"#, r#"["\\\"",":"]"#, r#"["\u0022",1]"#] {
            assert_eq!(on_one_line(&spread(json, 1000).unwrap()).unwrap(), json);
        }
    }
}
