//! Full-text analysis. Queries use the same code whether or not they use an index.
//!
//! Text is decomposed (NFKD), stripped of accents, composed (NFC) and converted to lower case. A term is then a run of
//! letters, marks and digits. In scripts without spaces, each character is a term.
//!
//! **Invariant:** the output never changes, because index entries are replicated state. Only the characters of a fixed
//! table reach the Unicode libraries, and Unicode keeps their normal forms and case pairs stable.

use rookery_json::characters::{is_unspaced, is_word, lower_char};
use unicode_normalization::{UnicodeNormalization as _, char::decompose_compatible};

use crate::limits;

/// A term of a search text.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SearchTerm {
    /// The analysed term.
    pub text: String,
    /// Whether the term has a trailing `*`, which makes it a prefix search.
    pub is_prefix: bool,
}

/// Returns whether `test` holds for some term of a text, and stops at the first such term.
pub fn any(text: &str, mut test: impl FnMut(&str) -> bool) -> bool {
    analyse(text, &mut |term, _| test(term))
}

/// Returns how many characters the analysis of a text has to normalise. One character can decompose into 18.
pub(super) fn normalised_characters(text: &str) -> usize {
    let mut count = 0;
    for character in text.chars().filter(|character| !character.is_ascii()) {
        decompose_compatible(known(character), |_| count += 1);
    }
    count
}

/// Returns the terms of a search text in their order, including repeated ones.
#[must_use]
pub fn search_terms(text: &str) -> Vec<SearchTerm> {
    let mut terms = Vec::new();
    analyse(text, &mut |term, is_prefix| {
        terms.push(SearchTerm { text: term.to_owned(), is_prefix });
        false
    });
    terms
}

/// Receives a term and whether `*` follows it. Returns true to stop.
type Visitor<'a> = dyn FnMut(&str, bool) -> bool + 'a;

/// Normalises only the runs of characters that are not ASCII. Without accents, ASCII never combines with its neighbours.
fn analyse(text: &str, visit: &mut Visitor<'_>) -> bool {
    let mut splitter =
        Splitter { term: String::new(), term_chars: 0, before_term: ' ', previous: ' ', visit };
    let mut rest = text;
    while !rest.is_empty() {
        let (ascii, other) = split_where(rest, |byte| !byte.is_ascii());
        let (other, following) = split_where(other, |byte| byte.is_ascii());
        if ascii.bytes().any(|byte| splitter.push(char::from(byte.to_ascii_lowercase())))
            || (!other.is_empty() && normalise(other).any(|character| splitter.push(character)))
        {
            return true;
        }
        rest = following;
    }
    splitter.push(' ')
}

fn split_where(text: &str, is_end: impl Fn(u8) -> bool) -> (&str, &str) {
    text.split_at(text.bytes().position(is_end).unwrap_or(text.len()))
}

fn normalise(text: &str) -> impl Iterator<Item = char> {
    let decomposed = text.chars().map(known).nfkd();
    let unaccented = decomposed.filter(|character| !('\u{300}'..='\u{36f}').contains(character));
    unaccented.nfc().flat_map(lower_char)
}

/// Replaces a character that is not ASCII with a separator, unless it is in the fixed table.
fn known(character: char) -> char {
    match character {
        '\u{2019}' => '\'',
        _ if is_word(character) => character,
        _ => ' ',
    }
}

/// Collects normalised characters into terms.
struct Splitter<'v, 'a> {
    term: String,
    term_chars: usize,
    before_term: char,
    previous: char,
    visit: &'v mut Visitor<'a>,
}

impl Splitter<'_, '_> {
    /// Adds a character. Returns true if it ends a term at which the visitor stops.
    fn push(&mut self, character: char) -> bool {
        let is_in_term = is_word(character);
        if self.term_chars > 0
            && (!is_in_term || is_unspaced(character) || is_unspaced(self.previous))
        {
            let is_possessive = self.before_term == '\'' && self.term == "s";
            if !is_possessive && (self.visit)(&self.term, character == '*') {
                return true;
            }
            self.term.clear();
            self.term_chars = 0;
        }
        if self.term_chars == 0 {
            self.before_term = self.previous;
        }
        if is_in_term && self.term_chars < limits::TERM_CHARS_MAX {
            self.term.push(character);
            self.term_chars += 1;
        }
        self.previous = character;
        false
    }
}
