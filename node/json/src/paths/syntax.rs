//! Parses and prints the paths of index definitions, which are written as in a query.
//!
//! Definitions are stored as text, so a path that is valid must stay valid.

use std::fmt;

use super::{Conversion, Field, Path, Step};

const RESERVED: [&str; 22] = [
    "from",
    "where",
    "group",
    "order",
    "select",
    "include",
    "limit",
    "offset",
    "as",
    "and",
    "or",
    "not",
    "in",
    "all",
    "between",
    "asc",
    "ascending",
    "desc",
    "descending",
    "true",
    "false",
    "null",
];

/// Returns whether a word is reserved. A reserved word needs backticks at the start of a path.
#[must_use]
pub fn is_reserved(word: &str) -> bool {
    RESERVED.iter().any(|reserved| reserved.eq_ignore_ascii_case(word))
}

/// Returns whether an unquoted name can start with this character.
#[must_use]
pub fn is_name_start(character: char) -> bool {
    character == '@' || (is_name_part(character) && !character.is_ascii_digit())
}

/// Returns whether an unquoted name can continue with this character.
#[must_use]
pub fn is_name_part(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_' || !character.is_ascii()
}

/// A syntax error in a path.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the path is malformed at byte {offset}: expected {expected}")]
pub struct InvalidPath {
    /// Offset of the error, in bytes.
    pub offset: usize,
    /// What the parser expected at this offset.
    pub expected: &'static str,
}

impl Field {
    /// Parses a path, or a function of it. Inside backticks, a doubled backtick represents a literal backtick.
    ///
    /// # Errors
    /// Returns the first syntax error.
    pub fn parse(text: &str) -> Result<Self, InvalidPath> {
        let (conversion, argument) = text
            .split_once('(')
            .and_then(|(name, argument)| Some((Conversion::named(name.trim_ascii())?, argument)))
            .unzip();
        let mut parser = Parser { length: text.len(), rest: "" };
        parser.advance_to(argument.unwrap_or(text));
        let path = parser.path()?;
        if argument.is_some() && !parser.accept(')') {
            return Err(parser.error("`)`"));
        }
        if !parser.rest.is_empty() {
            return Err(
                parser.error("the end of the path; put names with special characters in backticks")
            );
        }
        Ok(Self { path, conversion })
    }
}

struct Parser<'a> {
    length: usize,
    /// The unread text, without leading whitespace.
    rest: &'a str,
}

impl<'a> Parser<'a> {
    fn path(&mut self) -> Result<Path, InvalidPath> {
        if is_reserved(plain_name(self.rest)) {
            return Err(self.error("a field name; put reserved words in backticks"));
        }
        let mut steps = Vec::new();
        loop {
            steps.push(Step::Member(self.name()?));
            while self.accept('[') {
                steps.push(self.position().map_or(Step::Elements, Step::Position));
                if !self.accept(']') {
                    return Err(self.error("`]`"));
                }
            }
            if !self.accept('.') {
                return Ok(Path { steps });
            }
        }
    }

    fn position(&mut self) -> Option<u32> {
        let rest = self.rest.trim_start_matches(|character: char| character.is_ascii_digit());
        let position = self.rest[..self.rest.len() - rest.len()].parse().ok()?;
        self.advance_to(rest);
        Some(position)
    }

    fn name(&mut self) -> Result<String, InvalidPath> {
        let mut rest = self.rest;
        let mut parts = Vec::new();
        while let Some(quoted) = rest.strip_prefix('`') {
            let (part, after) = quoted
                .split_once('`')
                .ok_or_else(|| self.error("a name with a closing backtick"))?;
            parts.push(part);
            rest = after;
        }
        if !parts.is_empty() {
            self.advance_to(rest);
            return Ok(parts.join("`"));
        }
        let name = plain_name(rest);
        if name.is_empty() {
            return Err(self.error("a field name"));
        }
        self.advance_to(&rest[name.len()..]);
        Ok(name.to_owned())
    }

    fn accept(&mut self, character: char) -> bool {
        let Some(rest) = self.rest.strip_prefix(character) else { return false };
        self.advance_to(rest);
        true
    }

    fn advance_to(&mut self, rest: &'a str) {
        self.rest = rest.trim_ascii_start();
    }

    fn error(&self, expected: &'static str) -> InvalidPath {
        InvalidPath { offset: self.length - self.rest.len(), expected }
    }
}

/// Returns the longest prefix of `text` that is a valid unquoted name.
fn plain_name(text: &str) -> &str {
    let rest =
        text.strip_prefix(is_name_start).map_or(text, |it| it.trim_start_matches(is_name_part));
    &text[..text.len() - rest.len()]
}

impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, step) in self.steps.iter().enumerate() {
            let dot = if index == 0 { "" } else { "." };
            let needs_backticks = |name: &str| {
                name.is_empty() || plain_name(name) != name || (index == 0 && is_reserved(name))
            };
            match step {
                Step::Member(name) if needs_backticks(name) => {
                    write!(f, "{dot}`{}`", name.replace('`', "``"))?;
                }
                Step::Member(name) => write!(f, "{dot}{name}")?,
                Step::Elements => f.write_str("[]")?,
                Step::Position(position) => write!(f, "[{position}]")?,
            }
        }
        Ok(())
    }
}

impl fmt::Display for Field {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.conversion {
            Some(conversion) => write!(f, "{}({})", conversion.name(), self.path),
            None => write!(f, "{}", self.path),
        }
    }
}
