//! Derives key ranges from the predicates that every matching document must satisfy.

use std::{ops::Range, slice};

use rookery_database::indexes::{IndexedField, keys, terms::SearchTerm};
use rookery_json::paths::{Field, Kind, Path, Value};

use super::Ranges;
use crate::{
    limits,
    syntax::{Condition, Constant, Endpoint, Operand, Search, Test},
};

/// The bounds that a condition places on fields and IDs.
#[derive(Default)]
pub(super) struct Bounds<'q> {
    fields: Vec<FieldBound<'q>>,
    ids: Vec<Bound<'q>>,
    subjects: usize,
}

struct FieldBound<'q> {
    /// The bounded field. Its path is relative to the document root.
    field: IndexedField,
    /// Bounds with the same subject apply to the same value. Bounds with different subjects can be satisfied by
    /// different elements or terms, so they must not be intersected.
    subject: usize,
    bound: Bound<'q>,
}

#[derive(Clone, Copy)]
enum Bound<'q> {
    Missing,
    In(&'q [Constant]),
    Between(Option<&'q Endpoint>, Option<&'q Endpoint>),
    Prefix(&'q [u8]),
    Terms(&'q Search),
}

impl<'q> Bounds<'q> {
    pub(super) fn of(filter: Option<&'q Condition>) -> Self {
        let mut bounds = Self::default();
        if let Some(condition) = filter {
            bounds.collect(condition, &Path::default(), 0);
        }
        bounds
    }

    /// Collects the bounds of a condition whose paths are relative to `base`.
    fn collect(&mut self, condition: &'q Condition, base: &Path, subject: usize) {
        match condition {
            Condition::And(parts) => {
                parts.iter().for_each(|part| self.collect(part, base, subject))
            }
            Condition::Any(path, inner) => {
                let (array, element) = (base.join(path), self.new_subject());
                // Skip paths that are too long to be indexed, because copying them for each predicate would be
                // expensive.
                if array.to_string().len() <= limits::INDEX_PATH_BYTES_MAX {
                    self.collect(inner, &array, element);
                }
            }
            Condition::Test(operand, test) => {
                let bound = match test {
                    Test::In(constants) => Bound::In(constants),
                    Test::Range { low, high } => Bound::Between(low.as_ref(), high.as_ref()),
                    Test::StartsWith(prefix) => Bound::Prefix(prefix),
                    Test::EndsWith(_) | Test::Exists => return,
                };
                self.add(base, operand, subject, bound);
            }
            Condition::AllIn(operand, constants) => {
                if let Some(first) = constants.first() {
                    self.add(base, operand, subject, Bound::In(slice::from_ref(first)));
                }
            }
            Condition::Search(search) => {
                self.add(base, &search.path.clone().into(), subject, Bound::Terms(search))
            }
            Condition::Not(inner) => {
                if let Condition::Test(operand, Test::Exists) = &**inner
                    && !operand.has_array()
                    && !base.has_array()
                {
                    self.add(base, operand, subject, Bound::Missing);
                }
            }
            Condition::Or(_) | Condition::Pair(..) => {}
        }
    }

    fn add(&mut self, base: &Path, operand: &Operand, subject: usize, bound: Bound<'q>) {
        let Some(Field { path, conversion }) = operand.field() else { return self.ids.push(bound) };
        let text = matches!(bound, Bound::Terms(_));
        let subject = if text || path.has_array() { self.new_subject() } else { subject };
        let field =
            IndexedField { field: Field { path: base.join(path), conversion: *conversion }, text };
        self.fields.push(FieldBound { field, subject, bound });
    }

    fn new_subject(&mut self) -> usize {
        self.subjects += 1;
        self.subjects
    }

    /// Returns the field of each bound, in the order of the query.
    pub(super) fn fields(&self) -> impl Iterator<Item = &IndexedField> {
        self.fields.iter().map(|it| &it.field)
    }

    pub(super) fn is_bounded(&self, field: &IndexedField) -> bool {
        self.fields().any(|bounded| bounded == field)
    }

    pub(super) fn is_fixed(&self, field: &IndexedField) -> bool {
        self.fixing(field).is_some()
    }

    pub(super) fn fixed_component(&self, field: &IndexedField) -> Option<Vec<u8>> {
        Some(self.fixing(field)?.component_ranges().pop()?.start)
    }

    fn fixing(&self, field: &IndexedField) -> Option<Bound<'q>> {
        let mut bounds = self.fields.iter().filter(|it| it.field == *field).map(|it| it.bound);
        bounds.find(|bound| matches!(bound, Bound::Missing | Bound::In([_])))
    }

    /// Returns the ranges to scan after the fixed fields. `next` is the field that follows them, if there is one.
    pub(super) fn ranges(&self, next: Option<&IndexedField>) -> Ranges {
        let mut bounds = self.fields.iter().filter(|it| Some(&it.field) == next).peekable();
        let subject = bounds.peek().map(|first| first.subject);
        let ranges =
            bounds.filter(|it| Some(it.subject) == subject).map(|it| it.bound.component_ranges());
        intersect_all(ranges).unwrap_or_else(|| one(vec![keys::NO_VALUES]..keys::after(&[])))
    }

    /// Returns the IDs in ascending order, if a predicate lists them explicitly.
    pub(super) fn ids(&self) -> Option<Vec<String>> {
        let lists = self
            .ids
            .iter()
            .filter_map(|bound| if let Bound::In(list) = bound { Some(*list) } else { None });
        let strings =
            lists.min_by_key(|list| list.len())?.iter().filter(|it| it.kind == Kind::String);
        Some(strings.map(|id| String::from_utf8_lossy(&id.bytes).into_owned()).collect())
    }

    pub(super) fn id_ranges(&self) -> Option<Ranges> {
        intersect_all(self.ids.iter().filter_map(|bound| bound.id_ranges()))
    }
}

impl Bound<'_> {
    fn component_ranges(self) -> Ranges {
        match self {
            Self::Missing => one(under(vec![keys::NULL])),
            Self::In(constants) => union(
                constants
                    .iter()
                    .map(|it| under(keys::component(Value::new(&it.to_json()))))
                    .collect(),
            ),
            Self::Between(low, high) => {
                let is_string = low.or(high).is_some_and(|end| end.constant.kind == Kind::String);
                let of_type = if is_string {
                    keys::STRING..keys::NEGATIVE
                } else {
                    keys::NEGATIVE..keys::FALSE
                };
                let start = low
                    .map(|it| keys::lower_bound(Value::new(&it.constant.to_json()), it.inclusive));
                let end = high
                    .map(|it| keys::upper_bound(Value::new(&it.constant.to_json()), it.inclusive));
                one(start.unwrap_or_else(|| vec![of_type.start])
                    ..end.unwrap_or_else(|| vec![of_type.end]))
            }
            Self::Prefix(prefix) => one(keys::string_prefix(prefix)),
            Self::Terms(search) if search.needs_all => {
                longest_range(search.words.iter().flatten()).into_iter().collect()
            }
            Self::Terms(search) => {
                union(search.words.iter().filter_map(|word| longest_range(word.iter())).collect())
            }
        }
    }

    fn id_ranges(self) -> Option<Ranges> {
        // Appending a zero byte gives the first key after an ID.
        let key = |end: &Endpoint, is_after: bool| -> Vec<u8> {
            end.constant.bytes.iter().copied().chain(is_after.then_some(0)).collect()
        };
        match self {
            Self::Between(low, high) if low.or(high)?.constant.kind != Kind::String => {
                Some(Vec::new())
            }
            Self::Between(low, high) => {
                let start = low.map_or_else(Vec::new, |low| key(low, !low.inclusive));
                Some(one(
                    start..high.map_or_else(|| keys::after(&[]), |high| key(high, high.inclusive))
                ))
            }
            Self::Prefix(prefix) => Some(one(under(prefix.to_vec()))),
            Self::Missing | Self::In(_) | Self::Terms(_) => None,
        }
    }
}

/// Returns the range to scan for documents that have all these terms. The longest term is probably the rarest.
fn longest_range<'t>(terms: impl Iterator<Item = &'t SearchTerm>) -> Option<Range<Vec<u8>>> {
    let term = terms.max_by_key(|term| term.text.chars().count())?;
    let text = term.text.as_bytes();
    Some(if term.is_prefix { keys::string_prefix(text) } else { under(keys::string(text)) })
}

/// Returns the range of keys that consist of `start` followed by components or UTF-8 text.
pub(crate) fn under(start: Vec<u8>) -> Range<Vec<u8>> {
    Range { end: keys::after(&start), start }
}

fn one(range: Range<Vec<u8>>) -> Ranges {
    (!range.is_empty()).then_some(range).into_iter().collect()
}

fn union(mut ranges: Ranges) -> Ranges {
    ranges.sort_by(|a, b| a.start.cmp(&b.start));
    ranges.dedup_by(|next, kept| {
        let overlaps = next.start <= kept.end;
        if overlaps && next.end > kept.end {
            kept.end = std::mem::take(&mut next.end);
        }
        overlaps
    });
    ranges
}

/// Intersects the shortest lists first, which keeps the intermediate results small.
fn intersect_all(lists: impl Iterator<Item = Ranges>) -> Option<Ranges> {
    let mut lists: Vec<_> = lists.collect();
    lists
        .sort_by_key(|ranges| ranges.iter().map(|it| it.start.len() + it.end.len()).sum::<usize>());
    lists.into_iter().reduce(|left, right| intersect(&left, &right))
}

pub(crate) fn intersect(mut left: &[Range<Vec<u8>>], mut right: &[Range<Vec<u8>>]) -> Ranges {
    let mut common = Vec::new();
    while let (Some(a), Some(b)) = (left.first(), right.first()) {
        let (start, end) = (std::cmp::max(&a.start, &b.start), std::cmp::min(&a.end, &b.end));
        if start < end {
            common.push(start.clone()..end.clone());
        }
        if a.end < b.end {
            left = &left[1..];
        } else {
            right = &right[1..];
        }
    }
    common
}
