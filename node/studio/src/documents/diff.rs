//! A line diff of two texts, with limits on the work and on the output.

use similar::{Algorithm, DiffTag};

use crate::{
    invisible_characters::{self, Piece},
    limits,
};

/// Number of unchanged lines shown before and after each change.
const CONTEXT: usize = 3;

/// The changed lines with their context.
#[derive(Default)]
pub(super) struct Diff {
    pub lines: Vec<Line>,
    pub added: usize,
    pub removed: usize,
    /// Whether the end of the diff was omitted.
    pub is_truncated: bool,
}

/// A line of a diff.
pub(super) struct Line {
    /// `+` if the line was added, `-` if it was removed, otherwise a space.
    pub sign: char,
    /// The line number in the old text for a removed line, otherwise in the new text.
    pub number: usize,
    pub text: Vec<Piece>,
    /// Number of unchanged lines omitted before this one.
    pub skipped: usize,
}

impl Diff {
    /// Compares two texts.
    pub(super) fn between(old: &str, new: &str) -> Self {
        let [old, new] = [old, new].map(|text| text.lines().collect::<Vec<_>>());
        let edits = edits(&old, &new);
        let count = |sign| edits.iter().filter(|edit| edit.0 == sign).count();
        let mut diff = Self { added: count('+'), removed: count('-'), ..Self::default() };
        let (mut old_number, mut new_number, mut skipped) = (0, 0, 0);
        let mut chars_left = limits::STUDIO_DIFF_CHARS_MAX;
        for (index, &(sign, text)) in edits.iter().enumerate() {
            old_number += usize::from(sign != '+');
            new_number += usize::from(sign != '-');
            let nearby = index.saturating_sub(CONTEXT)..edits.len().min(index + CONTEXT + 1);
            if edits[nearby].iter().all(|edit| edit.0 == ' ') {
                skipped += 1;
                continue;
            }
            if chars_left == 0 || diff.lines.len() == limits::STUDIO_DIFF_LINES_MAX {
                diff.is_truncated = true;
                break;
            }
            diff.lines.push(Line {
                sign,
                number: if sign == '-' { old_number } else { new_number },
                text: invisible_characters::pieces(text, chars_left),
                skipped: std::mem::take(&mut skipped),
            });
            chars_left = chars_left.saturating_sub(text.chars().count());
        }
        diff
    }
}

/// Returns all lines of both texts, each with its sign.
fn edits<'a>(old: &[&'a str], new: &[&'a str]) -> Vec<(char, &'a str)> {
    let start = old.iter().zip(new).take_while(|(a, b)| a == b).count();
    let from_end = old[start..].iter().rev().zip(new[start..].iter().rev());
    let end = from_end.take_while(|(a, b)| a == b).count();
    let changed = align(&old[start..old.len() - end], &new[start..new.len() - end]);
    signed(' ', &old[..start]).chain(changed).chain(signed(' ', &old[old.len() - end..])).collect()
}

/// Compares the changed region. The work is quadratic in the worst case, so a large region counts as replaced.
fn align<'a>(old: &[&'a str], new: &[&'a str]) -> Vec<(char, &'a str)> {
    if old.len() + new.len() > limits::STUDIO_DIFF_COMPARED_LINES_MAX {
        return signed('-', old).chain(signed('+', new)).collect();
    }
    let mut edits = Vec::new();
    for operation in similar::capture_diff_slices(Algorithm::Myers, old, new) {
        let (tag, old_range, new_range) = operation.as_tag_tuple();
        if tag == DiffTag::Equal {
            edits.extend(signed(' ', &new[new_range]));
        } else {
            edits.extend(signed('-', &old[old_range]).chain(signed('+', &new[new_range])));
        }
    }
    edits
}

fn signed<'a>(sign: char, lines: &[&'a str]) -> impl Iterator<Item = (char, &'a str)> {
    lines.iter().map(move |line| (sign, *line))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_shown_with_context() {
        let lines = |letters: &str| letters.chars().flat_map(|c| [c, '\n']).collect::<String>();
        for (old, new, expected) in [
            ("abc", "abc", ""),
            ("", "ab", "+1a+2b"),
            ("aa", "a", " 1a-2a"),
            ("abcd", "xbdy", "-1a+1x 2b-3c 3d+4y"),
            ("abcdefghijk", "abcdeXghijk", ".. 3c 4d 5e-6f+6X 7g 8h 9i"),
        ] {
            let show = |line: &Line| {
                let gap = ".".repeat(line.skipped);
                format!("{gap}{}{}{}", line.sign, line.number, line.text[0].text)
            };
            let diff = Diff::between(&lines(old), &lines(new));
            assert_eq!(diff.lines.iter().map(show).collect::<String>(), expected);
        }
    }

    #[test]
    fn large_diffs_are_truncated() {
        let diff = Diff::between(&"a\n".repeat(100_000), &"b\n".repeat(100_000));
        assert_eq!((diff.added, diff.removed), (100_000, 100_000));
        assert_eq!((diff.lines.len(), diff.is_truncated), (limits::STUDIO_DIFF_LINES_MAX, true));
        let diff = Diff::between(&"a".repeat(limits::STUDIO_DIFF_CHARS_MAX), "b");
        assert_eq!((diff.lines.len(), diff.is_truncated), (1, true));
    }
}
