//! Splits the text of a query into tokens.

use rookery_json::paths::{is_name_part, is_name_start};

#[derive(Debug)]
pub(super) struct Token<'a> {
    pub kind: TokenKind,
    /// The token as written, including quotes.
    pub text: &'a str,
    pub offset: usize,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum TokenKind {
    /// A keyword, or an unquoted name.
    Word,
    QuotedName(String),
    String(String),
    Number,
    Parameter(String),
    /// An operator, or any other character.
    Symbol,
    End,
    /// Malformed text. The parser reports the error only on reaching this token, so that earlier errors come first.
    Invalid(&'static str),
}

/// An offset and a message.
type Malformed = (usize, &'static str);

/// Returns the tokens of a query. The last one is `End` or `Invalid`.
pub(super) fn tokenize(text: &str) -> Vec<Token<'_>> {
    let mut lexer = Lexer { text, rest: text };
    let mut tokens = Vec::new();
    loop {
        let invalid =
            |(offset, why): Malformed| Token { kind: TokenKind::Invalid(why), text: "", offset };
        let token = lexer.token().unwrap_or_else(invalid);
        let is_last = matches!(token.kind, TokenKind::End | TokenKind::Invalid(_));
        tokens.push(token);
        if is_last {
            return tokens;
        }
    }
}

/// Returns a valid query without its comments, and with one space for each run of blanks.
#[must_use]
pub fn without_padding(text: &str) -> String {
    let (mut result, mut end) = (String::new(), 0);
    for token in tokenize(text).iter().filter(|token| !token.text.is_empty()) {
        if token.offset > end && !result.is_empty() {
            result.push(' ');
        }
        result.push_str(token.text);
        end = token.offset + token.text.len();
    }
    result
}

struct Lexer<'a> {
    text: &'a str,
    rest: &'a str,
}

impl<'a> Lexer<'a> {
    fn token(&mut self) -> Result<Token<'a>, Malformed> {
        self.skip_blanks()?;
        let offset = self.offset();
        let kind = match self.take() {
            None => TokenKind::End,
            Some(quote @ ('\'' | '"')) => TokenKind::String(self.string(offset, quote)?),
            Some('`') => TokenKind::QuotedName(self.quoted_name(offset)?),
            Some('$') => TokenKind::Parameter(self.parameter(offset)?),
            Some('-' | '0'..='9') => self.number(offset)?,
            Some(first) if is_name_start(first) => {
                self.word(offset);
                TokenKind::Word
            }
            Some(_) => {
                let pair = self.text.get(offset..offset + 2);
                if matches!(pair, Some("==" | "!=" | "<>" | "<=" | ">=" | "&&" | "||")) {
                    self.take();
                }
                TokenKind::Symbol
            }
        };
        Ok(Token { kind, text: self.since(offset), offset })
    }

    /// Skips whitespace and comments.
    fn skip_blanks(&mut self) -> Result<(), Malformed> {
        loop {
            self.rest = self.rest.trim_ascii_start();
            if self.rest.starts_with("//") {
                self.rest = self.rest.split_once('\n').map_or("", |(_, rest)| rest);
            } else if let Some(comment) = self.rest.strip_prefix("/*") {
                let unclosed = (self.offset(), "unterminated comment; close it with `*/`");
                self.rest = comment.split_once("*/").ok_or(unclosed)?.1;
            } else {
                return Ok(());
            }
        }
    }

    fn word(&mut self, start: usize) -> &'a str {
        self.rest = self.rest.trim_start_matches(is_name_part);
        self.since(start)
    }

    fn quoted_name(&mut self, start: usize) -> Result<String, Malformed> {
        let mut name = String::new();
        loop {
            let character =
                self.take().ok_or((start, "unterminated quoted name; close it with a backtick"))?;
            if character == '`' && !self.accept('`') {
                return Ok(name);
            }
            name.push(character);
        }
    }

    fn parameter(&mut self, start: usize) -> Result<String, Malformed> {
        match self.take() {
            Some('`') => self.quoted_name(start + 1),
            Some(first) if is_name_start(first) => Ok(self.word(start + 1).to_owned()),
            _ => Err((start, "expected a name after `$`, such as `$country`")),
        }
    }

    fn number(&mut self, start: usize) -> Result<TokenKind, Malformed> {
        let is_part = |character: char| character.is_ascii_digit() || ".eE+-".contains(character);
        self.rest = self.rest.trim_start_matches(is_part);
        let why =
            "the number is malformed or too large; write it as in JSON, such as 12, -0.5 or 1e6";
        rookery_json::validate_value(self.since(start).as_bytes()).map_err(|_| (start, why))?;
        Ok(TokenKind::Number)
    }

    fn string(&mut self, start: usize, quote: char) -> Result<String, Malformed> {
        const BAD_ESCAPE: &str =
            r"invalid escape sequence; use a JSON escape, such as `\\` for a backslash";
        let mut content = String::new();
        loop {
            let offset = self.offset();
            let character =
                self.take().ok_or((start, "unterminated string; add the closing quote"))?;
            if character == quote && !self.accept(quote) {
                return Ok(content);
            }
            content.push(match character {
                '\\' if !self.rest.is_empty() => self.escape().ok_or((offset, BAD_ESCAPE))?,
                '\0'..='\x1f' => {
                    return Err((
                        offset,
                        r"the string contains a control character; use an escape such as `\n`",
                    ));
                }
                other => other,
            });
        }
    }

    fn escape(&mut self) -> Option<char> {
        match self.take()? {
            literal @ ('"' | '\'' | '\\' | '/') => Some(literal),
            'b' => Some('\x08'),
            'f' => Some('\x0c'),
            'n' => Some('\n'),
            'r' => Some('\r'),
            't' => Some('\t'),
            'u' => {
                let first = self.code_unit()?;
                char::from_u32(first.into()).or_else(|| {
                    self.rest = self.rest.strip_prefix("\\u")?;
                    char::decode_utf16([first, self.code_unit()?]).next()?.ok()
                })
            }
            _ => None,
        }
    }

    fn code_unit(&mut self) -> Option<u16> {
        (0..4).try_fold(0_u16, |unit, _| Some(unit * 16 + self.take()?.to_digit(16)? as u16))
    }

    fn take(&mut self) -> Option<char> {
        let mut characters = self.rest.chars();
        let first = characters.next();
        self.rest = characters.as_str();
        first
    }

    fn accept(&mut self, character: char) -> bool {
        self.rest.starts_with(character) && self.take().is_some()
    }

    fn offset(&self) -> usize {
        self.text.len() - self.rest.len()
    }

    fn since(&self, start: usize) -> &'a str {
        &self.text[start..self.offset()]
    }
}
