//! Removes the differences in spelling that a search ignores: case, accents, and variants of letters and digits.
//!
//! The rules follow the normalisation in Lucene's analysers. The language of a text is unknown, so each script has one
//! set of rules. Changing them requires a new command version.

use std::iter;

use rookery_json::characters::{is_word, lower_char};
use unicode_normalization::{UnicodeNormalization as _, char::decompose_compatible};

const NON_JOINER: char = '\u{200c}';

/// Returns the folded characters of a text that has no ASCII.
pub(super) fn fold(text: &str) -> impl Iterator<Item = char> {
    let mut previous = ' ';
    let decomposed = text.chars().map(known).nfkd();
    let unaccented = decomposed
        .filter_map(move |character| strip(std::mem::replace(&mut previous, character), character));
    let mut composed = unaccented.nfc().peekable();
    let characters = iter::from_fn(move || {
        let character = composed.next()?;
        // Hindi writes a nasal either as NA with a virama, or as an anusvara.
        let is_nasal = character == '\u{928}' && composed.next_if_eq(&'\u{94d}').is_some();
        Some(if is_nasal { '\u{902}' } else { character })
    });
    characters.flat_map(lower_char).flat_map(|character| {
        let letters = replacement(character);
        let other = letters.is_none().then(|| ascii_digit(character).unwrap_or(character));
        letters.unwrap_or_default().chars().chain(other)
    })
}

/// Returns how many characters the analysis of a text has to normalise. One character can decompose into 18.
pub(in crate::indexes) fn normalised_characters(text: &str) -> usize {
    let mut count = 0;
    for character in text.chars().filter(|character| !character.is_ascii()) {
        decompose_compatible(known(character), |_| count += 1);
    }
    count
}

/// Replaces a character that is not ASCII with a separator, unless it is in the fixed table or can occur inside a word.
fn known(character: char) -> char {
    match character {
        '\u{2019}' => '\'',
        '\u{ad}' | NON_JOINER | '\u{200d}' | '\u{2060}' => character,
        _ if is_word(character) => character,
        _ => ' ',
    }
}

/// Removes accents and invisible characters from decomposed text.
fn strip(previous: char, character: char) -> Option<char> {
    match (previous, character) {
        // The Cyrillic й, ў, ї, ѓ and ќ are letters of their own.
        ('и' | 'И' | 'у' | 'У', '\u{306}')
        | ('і' | 'І', '\u{308}')
        | ('г' | 'Г' | 'к' | 'К', '\u{301}') => Some(character),
        // The iota subscript is a whole letter in upper case.
        (_, '\u{345}') => Some('ι'),
        // The non-joiner selects a glyph in Indic scripts, but separates the parts of a Persian word.
        ('\u{900}'..='\u{dff}', NON_JOINER) => None,
        (_, NON_JOINER) => Some(' '),
        _ => (!is_ignored(character)).then_some(character),
    }
}

fn is_ignored(character: char) -> bool {
    matches!(
        character,
        // Accents.
        '\u{300}'..='\u{36f}' | '\u{483}'..='\u{489}' | '\u{1ab0}'..='\u{1aff}'
        | '\u{1dc0}'..='\u{1dff}' | '\u{20d0}'..='\u{20ff}' | '\u{fe20}'..='\u{fe2f}'
        // The soft hyphen, joiners and variation selectors.
        | '\u{ad}' | '\u{200d}' | '\u{2060}'
        | '\u{180b}'..='\u{180f}' | '\u{fe00}'..='\u{fe0f}' | '\u{e0100}'..='\u{e01ef}'
    )
}

/// Returns the letters that replace a composed character in lower case, or `None` if it stays.
fn replacement(character: char) -> Option<&'static str> {
    Some(match character {
        // Latin letters that have no decomposition.
        'ə' | 'ᴀ' | 'ᶏ' | 'ⱥ' => "a",
        'ꜳ' => "aa",
        'æ' | 'ᴁ' => "ae",
        'ꜵ' => "ao",
        'ꜷ' => "au",
        'ꜹ' | 'ꜻ' => "av",
        'ꜽ' => "ay",
        'ƀ' | 'ƃ' | 'ɓ' | 'ʙ' | 'ᴃ' | 'ᵬ' | 'ᶀ' => "b",
        'ƈ' | 'ȼ' | 'ɕ' | 'ᴄ' | 'ꞓ' => "c",
        'ð' | 'đ' | 'ƌ' | 'ȡ' | 'ɖ' | 'ɗ' | 'ᴅ' | 'ᴆ' | 'ᵭ' | 'ᶁ' | 'ᶑ' | 'ꝱ' | 'ꝺ' => {
            "d"
        }
        'ȸ' => "db",
        'ʣ' | 'ʥ' => "dz",
        'ǝ' | 'ɇ' | 'ɛ' | 'ᴇ' | 'ᶒ' | 'ᶓ' | 'ⱸ' => "e",
        'ƒ' | 'ᵮ' | 'ᶂ' | 'ꜰ' | 'ꝼ' => "f",
        'ǥ' | 'ɠ' | 'ɡ' | 'ɢ' | 'ʛ' | 'ᶃ' | 'ꞡ' => "g",
        'ħ' | 'ɦ' | 'ɧ' | 'ʜ' | 'ⱨ' => "h",
        'ƕ' => "hv",
        'ı' | 'ɨ' | 'ɪ' | 'ᵻ' | 'ᶖ' => "i",
        'ȷ' | 'ɉ' | 'ɟ' | 'ʝ' | 'ᴊ' => "j",
        'ƙ' | 'ᴋ' | 'ᶄ' | 'ⱪ' | 'ꝁ' | 'ꝃ' | 'ꝅ' | 'ꞣ' => "k",
        'ł' | 'ƚ' | 'ȴ' | 'ɫ' | 'ɬ' | 'ɭ' | 'ʟ' | 'ᴌ' | 'ᶅ' | 'ⱡ' | 'ꝇ' | 'ꝉ' | 'ꝲ' => {
            "l"
        }
        'ỻ' => "ll",
        'ʪ' => "ls",
        'ʫ' => "lz",
        'ɯ' | 'ɱ' | 'ᴍ' | 'ᵯ' | 'ᶆ' | 'ꝳ' => "m",
        'ŋ' | 'ƞ' | 'ȵ' | 'ɲ' | 'ɳ' | 'ɴ' | 'ᵰ' | 'ᶇ' | 'ꝴ' | 'ꞑ' | 'ꞥ' => "n",
        'ø' | 'ɔ' | 'ɵ' | 'ᴏ' | 'ⱺ' | 'ꝋ' | 'ꝍ' => "o",
        'œ' | 'ɶ' => "oe",
        'ƣ' => "oi",
        'ꝏ' => "oo",
        'ƥ' | 'ᴘ' | 'ᵱ' | 'ᵽ' | 'ᶈ' | 'ꝑ' | 'ꝓ' | 'ꝕ' => "p",
        'ĸ' | 'ʠ' | 'ꝗ' | 'ꝙ' => "q",
        'ȹ' => "qp",
        'ɍ' | 'ɼ' | 'ɽ' | 'ɾ' | 'ʀ' | 'ᵲ' | 'ᵳ' | 'ᶉ' | 'ꝵ' | 'ꝶ' | 'ꞧ' => "r",
        'ȿ' | 'ʂ' | 'ᵴ' | 'ᶊ' | 'ẜ' | 'ẝ' | 'ꜱ' | 'ꞩ' => "s",
        'ß' => "ss",
        'ŧ' | 'ƫ' | 'ƭ' | 'ȶ' | 'ʈ' | 'ᴛ' | 'ᵵ' | 'ⱦ' | 'ꝷ' | 'ꞇ' => "t",
        'þ' | 'ᵺ' | 'ꝥ' | 'ꝧ' => "th",
        'ʦ' => "ts",
        'ʉ' | 'ᴜ' | 'ᵾ' | 'ᶙ' => "u",
        'ᵫ' => "ue",
        'ʋ' | 'ʌ' | 'ᴠ' | 'ᶌ' | 'ỽ' | 'ⱱ' | 'ⱴ' | 'ꝟ' => "v",
        'ꝡ' => "vy",
        'ƿ' | 'ᴡ' | 'ⱳ' => "w",
        'ᶍ' => "x",
        'ƴ' | 'ɏ' | 'ʏ' | 'ỿ' => "y",
        'ƶ' | 'ȝ' | 'ȥ' | 'ɀ' | 'ʐ' | 'ʑ' | 'ᴢ' | 'ᵶ' | 'ᶎ' | 'ⱬ' => "z",
        // Ukrainian uses this letter and the apostrophe interchangeably.
        '\u{2bc}' => "'",
        // Case folding, where it differs from decomposing and converting to lower case.
        '\u{3c2}' => "\u{3c3}",
        '\u{1c80}' => "\u{432}",
        '\u{1c81}' => "\u{434}",
        '\u{1c82}' => "\u{43e}",
        '\u{1c83}' => "\u{441}",
        '\u{1c84}' | '\u{1c85}' => "\u{442}",
        '\u{1c86}' => "\u{44a}",
        '\u{1c87}' => "\u{463}",
        '\u{1c88}' => "\u{a64b}",
        // Arabic and Persian: forms of alef, yeh, heh and kaf.
        '\u{622}' | '\u{623}' | '\u{625}' | '\u{671}' => "\u{627}",
        '\u{6a9}' => "\u{643}",
        '\u{629}' | '\u{6c0}' | '\u{6c1}' => "\u{647}",
        '\u{649}' | '\u{6cc}' | '\u{6d2}' => "\u{64a}",
        // Devanagari: chandrabindu, letters with a nukta, and long or foreign vowels.
        '\u{901}' => "\u{902}",
        '\u{906}' | '\u{972}' => "\u{905}",
        '\u{908}' => "\u{907}",
        '\u{90a}' => "\u{909}",
        '\u{960}' => "\u{90b}",
        '\u{961}' => "\u{90c}",
        '\u{90d}' | '\u{90e}' | '\u{910}' => "\u{90f}",
        '\u{911}' | '\u{912}' | '\u{914}' => "\u{913}",
        '\u{929}' => "\u{928}",
        '\u{931}' => "\u{930}",
        '\u{934}' => "\u{933}",
        '\u{940}' => "\u{93f}",
        '\u{942}' => "\u{941}",
        '\u{944}' => "\u{943}",
        '\u{945}' | '\u{946}' | '\u{948}' => "\u{947}",
        '\u{949}' | '\u{94a}' | '\u{94c}' => "\u{94b}",
        '\u{963}' => "\u{962}",
        // Bengali: long vowels, and consonants that sound alike.
        '\u{999}' => "\u{982}",
        '\u{9ce}' => "\u{9a4}",
        '\u{9a3}' => "\u{9a8}",
        '\u{9b6}' | '\u{9b7}' => "\u{9b8}",
        '\u{9c0}' => "\u{9bf}",
        '\u{9c2}' => "\u{9c1}",
        // Telugu: chandrabindu and long vowels.
        '\u{c00}' | '\u{c01}' => "\u{c02}",
        '\u{c06}' => "\u{c05}",
        '\u{c08}' => "\u{c07}",
        '\u{c0a}' => "\u{c09}",
        '\u{c10}' => "\u{c0f}",
        '\u{c14}' => "\u{c13}",
        '\u{c40}' => "\u{c3f}",
        '\u{c42}' => "\u{c41}",
        '\u{c47}' => "\u{c46}",
        '\u{c4b}' => "\u{c4a}",
        // The optional vowels and reading marks of Hebrew and Arabic, and the tatweel.
        '\u{591}'..='\u{5c7}'
        | '\u{610}'..='\u{61a}'
        | '\u{640}'
        | '\u{64b}'..='\u{65f}'
        | '\u{670}'
        | '\u{6d6}'..='\u{6dc}'
        | '\u{6df}'..='\u{6e4}'
        | '\u{6e7}'..='\u{6e8}'
        | '\u{6ea}'..='\u{6ed}' => "",
        // The nukta and virama of Devanagari, the Bengali chandrabindu, and the Telugu visarga.
        '\u{93c}' | '\u{94d}' | '\u{981}' | '\u{c03}' => "",
        _ => return None,
    })
}

/// Converts a decimal digit of another script.
fn ascii_digit(character: char) -> Option<char> {
    let code = u32::from(character);
    let zero = DIGIT_ZEROS[..DIGIT_ZEROS.partition_point(|zero| *zero <= code)].last()?;
    char::from_digit(code - zero, 10)
}

/// The first of each run of ten decimal digits in Unicode 14.0, except for those that decompose into ASCII.
static DIGIT_ZEROS: &[u32] = &[
    0x660, 0x6f0, 0x7c0, 0x966, 0x9e6, 0xa66, 0xae6, 0xb66, 0xbe6, 0xc66, 0xce6, 0xd66, 0xde6,
    0xe50, 0xed0, 0xf20, 0x1040, 0x1090, 0x17e0, 0x1810, 0x1946, 0x19d0, 0x1a80, 0x1a90, 0x1b50,
    0x1bb0, 0x1c40, 0x1c50, 0xa620, 0xa8d0, 0xa900, 0xa9d0, 0xa9f0, 0xaa50, 0xabf0, 0x104a0,
    0x10d30, 0x11066, 0x110f0, 0x11136, 0x111d0, 0x112f0, 0x11450, 0x114d0, 0x11650, 0x116c0,
    0x11730, 0x118e0, 0x11950, 0x11c50, 0x11d50, 0x11da0, 0x16a60, 0x16ac0, 0x16b50, 0x1e140,
    0x1e2f0, 0x1e950,
];
