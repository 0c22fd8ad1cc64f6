//! Full-text analysis. Queries use the same code whether or not they use an index.
//!
//! Text is decomposed (NFKD), stripped of accents, composed (NFC) and folded. A term is then a run of letters, marks
//! and digits. In scripts without spaces, each character starts a term, which includes the next character of the run
//! if there is one. `東京都` thus has the terms `東京`, `京都` and `都`.
//!
//! **Invariant:** the output never changes, because index entries are replicated state. Only the characters of a fixed
//! table reach the Unicode libraries, and Unicode keeps their normal forms and case pairs stable. All other rules are
//! listed in `folding`.

mod folding;

use rookery_json::characters::{is_unspaced, is_word};

pub(super) use self::folding::normalised_characters;
use crate::limits;

/// A term of a search text.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SearchTerm {
    /// The analysed term.
    pub text: String,
    /// Whether it matches all terms that start with it.
    pub is_prefix: bool,
}

impl SearchTerm {
    /// Returns whether a term of a document matches.
    #[must_use]
    pub fn matches(&self, term: &str) -> bool {
        if self.is_prefix { term.starts_with(&self.text) } else { term == self.text }
    }
}

/// Returns whether `test` holds for some term of a text, and stops at the first such term.
pub fn any(text: &str, mut test: impl FnMut(&str) -> bool) -> bool {
    analyse(text, &mut |term, _| test(term))
}

/// Returns the words of a search text in their order, including repeated ones. A document has a word if it has all of
/// its terms. Only a word in a script without spaces has more than one.
#[must_use]
pub fn search_words(text: &str) -> Vec<Vec<SearchTerm>> {
    let (mut words, mut word) = (Vec::new(), Vec::new());
    analyse(text, &mut |term, kind| {
        // The last character of a run is already part of a bigram, unless it is the only one.
        if kind != TermKind::EndOfRun || word.is_empty() {
            let is_prefix = matches!(kind, TermKind::BeforeAsterisk | TermKind::EndOfRun);
            word.push(SearchTerm { text: term.to_owned(), is_prefix });
        }
        if kind != TermKind::Bigram {
            words.push(std::mem::take(&mut word));
        }
        false
    });
    words
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum TermKind {
    Word,
    /// A word that is followed by `*`.
    BeforeAsterisk,
    /// Two adjacent characters of a script without spaces.
    Bigram,
    /// The last character of a run in such a script.
    EndOfRun,
}

/// Receives a term. Returns true to stop.
type Visitor<'a> = dyn FnMut(&str, TermKind) -> bool + 'a;

/// Normalises only the runs of characters that are not ASCII. Without accents, ASCII never combines with its neighbours.
fn analyse(text: &str, visit: &mut Visitor<'_>) -> bool {
    let mut splitter =
        Splitter { term: String::new(), term_chars: 0, before_term: ' ', previous: ' ', visit };
    let mut rest = text;
    while !rest.is_empty() {
        let (ascii, other) = split_where(rest, |byte| !byte.is_ascii());
        let (other, following) = split_where(other, |byte| byte.is_ascii());
        if ascii.bytes().any(|byte| splitter.push(char::from(byte.to_ascii_lowercase())))
            || (!other.is_empty() && folding::fold(other).any(|character| splitter.push(character)))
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
            let kind = match (is_unspaced(self.previous), is_in_term && is_unspaced(character)) {
                (true, true) => TermKind::Bigram,
                (true, false) => TermKind::EndOfRun,
                (false, _) if character == '*' => TermKind::BeforeAsterisk,
                (false, _) => TermKind::Word,
            };
            self.term.extend((kind == TermKind::Bigram).then_some(character));
            if !is_possessive && (self.visit)(&self.term, kind) {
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
