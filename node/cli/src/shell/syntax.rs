//! Splits the input of the shell into statements and words. The node parses queries; this only finds their ends.

use crate::{CommandError, Result};

/// Returns the first word of a statement in lower case. It has the same length as in the statement.
pub(super) fn first_word(statement: &str) -> String {
    let mut words = statement.split(|c: char| c.is_whitespace() || c == ';');
    words.next().unwrap_or_default().to_ascii_lowercase()
}

pub(super) fn is_query(statement: &str) -> bool {
    matches!(first_word(statement).as_str(), "from" | "explain")
}

/// Returns whether Enter runs the input. Enter on an empty line always does.
pub(super) fn is_complete(input: &str) -> bool {
    let last = split(input).pop().unwrap_or_default();
    input.ends_with('\n') || (!is_query(last) && scan(last, false).is_closed)
}

/// Returns the statements without their semicolons. Pasted input can have several.
pub(super) fn statements(input: &str) -> Vec<&str> {
    split(input).into_iter().map(str::trim_end).filter(|it| !it.is_empty()).collect()
}

/// Splits at semicolons, and after the line of a command. The last part has no such end, and can be empty.
pub(super) fn split(input: &str) -> Vec<&str> {
    let (mut parts, mut rest) = (Vec::new(), input);
    loop {
        rest = rest.trim_start();
        if rest.starts_with("//") {
            rest = rest.split_once('\n').map_or("", |(_, next)| next);
            continue;
        }
        let is_query = is_query(rest);
        let mut outside = scan(rest, is_query).outside.into_iter();
        let Some((end, _)) = outside.find(|(_, c)| *c == ';' || (*c == '\n' && !is_query)) else {
            parts.push(rest);
            return parts;
        };
        parts.push(&rest[..end]);
        rest = &rest[end + 1..];
    }
}

/// Returns the arguments of a command. A JSON object or array is one argument, and needs no quotes.
pub(super) fn words(text: &str) -> Result<Vec<String>> {
    let Scan { outside, is_closed } = scan(text, false);
    if !is_closed {
        return Err(CommandError::usage("a quote or a bracket is not closed"));
    }
    let spaces = outside.into_iter().filter(|(_, c)| c.is_whitespace()).map(|(offset, _)| offset);
    let (mut words, mut start) = (Vec::new(), 0);
    for end in spaces.chain([text.len()]) {
        let word = text[start..end].trim_start();
        start = end;
        if word.starts_with('"') {
            let malformed =
                |e: serde_json::Error| CommandError::usage(format!("{word} is malformed: {e}"));
            words.push(serde_json::from_str::<String>(word).map_err(malformed)?);
        } else if !word.is_empty() {
            let unquoted = word.strip_prefix('\'').and_then(|rest| rest.strip_suffix('\''));
            words.push(unquoted.unwrap_or(word).to_owned());
        }
    }
    Ok(words)
}

struct Scan {
    /// The characters outside quotes, the comments of a query and the JSON of a command, with their offsets.
    outside: Vec<(usize, char)>,
    is_closed: bool,
}

fn scan(text: &str, is_query: bool) -> Scan {
    let (mut outside, mut offset, mut depth) = (Vec::new(), 0, 0_usize);
    // The text that ends the current quote or comment.
    let mut closer: Option<&str> = None;
    while let Some(c) = text[offset..].chars().next() {
        let (rest, mut length) = (&text[offset..], c.len_utf8());
        match (closer, c) {
            (Some(end), _) if rest.starts_with(end) => (closer, length) = (None, end.len()),
            (Some("\"" | "'"), '\\') => {
                length += rest[1..].chars().next().map_or(0, char::len_utf8)
            }
            (Some(_), _) => {}
            (None, '"' | '\'' | '`') => closer = Some(&rest[..1]),
            (None, '/') if is_query && rest.starts_with("//") => closer = Some("\n"),
            (None, '/') if is_query && rest.starts_with("/*") => (closer, length) = (Some("*/"), 2),
            (None, '{' | '[') if !is_query => depth += 1,
            (None, '}' | ']') if depth > 0 => depth -= 1,
            (None, _) if depth == 0 => outside.push((offset, c)),
            (None, _) => {}
        }
        offset += length;
    }
    Scan { outside, is_closed: closer.is_none() && depth == 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queries_end_at_a_semicolon_and_commands_at_the_end_of_their_line() {
        let check = |input: &str, complete: bool, expected: &[&str]| {
            assert_eq!(is_complete(input), complete, "{input}");
            assert_eq!(statements(input), expected, "{input}");
        };
        check("", true, &[]);
        check("FROM A", false, &["FROM A"]);
        check("from A\n", true, &["from A"]);
        check("from A\nlimit 1; // é", true, &["from A\nlimit 1"]);
        check(
            r#"from `;` where a = "\";" /*;*/ //;"#,
            false,
            &[r#"from `;` where a = "\";" /*;*/ //;"#],
        );
        check("get a//b\nget é;from A;", true, &["get a//b", "get é", "from A"]);
        check("put a {\"b\":\n\"}\"", false, &["put a {\"b\":\n\"}\""]);
        check("put a {\n}", true, &["put a {\n}"]);
        check("get '\\", false, &["get '\\"]);
    }

    #[test]
    fn json_and_quoted_text_are_single_words() {
        let found = words(r#"'a b'  { "n": [1.10, " }"] } --collection "" "c\"d""#).unwrap();
        assert_eq!(found, ["a b", r#"{ "n": [1.10, " }"] }"#, "--collection", "", "c\"d"]);
        for malformed in ["{", "'a", "\"a\"b"] {
            assert!(words(malformed).is_err(), "{malformed}");
        }
    }
}
