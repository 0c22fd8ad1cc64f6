//! Full-text analysis and lowercasing. Queries use the same code whether or not they use an index.
//!
//! Text is decomposed (NFKD), stripped of accents, composed (NFC) and converted to lower case. A term is then a run of
//! letters, marks and digits. In scripts without spaces, each character is a term.
//!
//! **Invariant:** the output never changes, because index entries are replicated state. Only the characters of a fixed
//! table reach the Unicode libraries, and Unicode keeps their normal forms and case pairs stable.

use unicode_normalization::UnicodeNormalization as _;

use super::characters::{is_unspaced, is_word};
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

/// Converts each character to lower case, independent of language and context.
#[must_use]
pub fn lower(text: &str) -> String {
    if text.is_ascii() {
        text.to_ascii_lowercase()
    } else {
        text.chars().flat_map(lower_char).collect()
    }
}

fn lower_char(character: char) -> impl Iterator<Item = char> {
    // A later version of Unicode can give an existing letter a new lower-case mapping.
    let is_stable = is_word(character) && character.to_lowercase().all(is_word);
    character.to_lowercase().filter(move |_| is_stable).chain((!is_stable).then_some(character))
}

/// Receives a term and whether `*` follows it. Returns true to stop.
type Visitor<'a> = dyn FnMut(&str, bool) -> bool + 'a;

fn analyse(text: &str, visit: &mut Visitor<'_>) -> bool {
    if text.is_ascii() {
        return split(text.bytes().map(|byte| char::from(byte.to_ascii_lowercase())), visit);
    }
    let known = text.chars().map(|character| match character {
        '\u{2019}' => '\'',
        _ if character.is_ascii() || is_word(character) => character,
        _ => ' ',
    });
    let unaccented = known.nfkd().filter(|character| !('\u{300}'..='\u{36f}').contains(character));
    split(unaccented.nfc().flat_map(lower_char), visit)
}

fn split(characters: impl Iterator<Item = char>, visit: &mut Visitor<'_>) -> bool {
    let mut term = String::new();
    let mut term_chars = 0;
    let (mut before_term, mut previous) = (' ', ' ');
    for character in characters.chain([' ']) {
        let is_in_term = is_word(character);
        if term_chars > 0 && (!is_in_term || is_unspaced(character) || is_unspaced(previous)) {
            let is_possessive = before_term == '\'' && term == "s";
            if !is_possessive && visit(&term, character == '*') {
                return true;
            }
            term.clear();
            term_chars = 0;
        }
        if term_chars == 0 {
            before_term = previous;
        }
        if is_in_term && term_chars < limits::TERM_CHARS_MAX {
            term.push(character);
            term_chars += 1;
        }
        previous = character;
    }
    false
}
