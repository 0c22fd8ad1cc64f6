//! Evaluates conditions and columns on a document, an array element or a group.

use std::{cmp::Ordering, collections::BTreeSet};

use rookery_database::{StoredDocument, indexes::terms};
use rookery_json::paths::{Path, Value, write_string};
use rookery_proto::{Reason, refusal::refusal};

use super::{
    Result,
    meter::Meter,
    syntax::{
        Column, Comparison, Condition, Constant, Endpoint, Operand, Scalar, Search, Test,
        json_string,
    },
};
use crate::limits;

/// The context in which operands are evaluated.
#[derive(Clone, Copy)]
pub(super) struct Scope<'a> {
    meter: &'a Meter<'a>,
    id: &'a str,
    /// The document or element that paths are relative to.
    json: &'a [u8],
    /// The JSON of a group's outputs.
    group: &'a [Vec<u8>],
}

impl<'a> Scope<'a> {
    pub(crate) fn new(meter: &'a Meter<'a>, id: &'a str, json: &'a [u8]) -> Self {
        Self { meter, id, json, group: &[] }
    }

    pub(crate) fn document(meter: &'a Meter<'a>, document: StoredDocument<'a>) -> Self {
        Self::new(meter, document.id, document.json)
    }

    pub(crate) fn group(meter: &'a Meter<'a>, outputs: &'a [Vec<u8>]) -> Self {
        Self { meter, id: "", json: &[], group: outputs }
    }

    pub(crate) fn element(self, element: Value<'a>) -> Self {
        Self { json: element.raw(), ..self }
    }

    pub(crate) fn passes(self, filter: Option<&Condition>) -> Result<bool> {
        filter.map_or(Ok(true), |condition| self.satisfies(condition))
    }

    fn satisfies(self, condition: &Condition) -> Result<bool> {
        match condition {
            Condition::And(parts) => Ok(!self.has_part(parts, false)?),
            Condition::Or(parts) => self.has_part(parts, true),
            Condition::Not(inner) => Ok(!self.satisfies(inner)?),
            Condition::Test(operand, test) => {
                self.any(operand, |value| Ok(passes_test(value, test)))
            }
            Condition::AllIn(operand, constants) => {
                let mut found = BTreeSet::<usize>::new();
                let has_all = self.any(operand, |value| {
                    found.extend(position_in(constants, value));
                    Ok(found.len() == constants.len())
                })?;
                Ok(has_all || constants.is_empty())
            }
            Condition::Pair(left, comparison, right) => self.any(left, |left| {
                let left_bytes = left.raw().len();
                self.any(right, |right| {
                    self.meter.spend(left_bytes)?;
                    Ok(compare(left, *comparison, right))
                })
            }),
            Condition::Any(path, inner) => {
                self.any_at(path, |element| self.element(element).satisfies(inner))
            }
            Condition::Search(search) => self.search(search),
        }
    }

    /// Returns whether any of the conditions evaluates to `outcome`.
    fn has_part(self, parts: &[Condition], outcome: bool) -> Result<bool> {
        self.meter.spend(0)?;
        for part in parts {
            if self.satisfies(part)? == outcome {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn search(self, search: &Search) -> Result<bool> {
        let words = search.words.iter().enumerate();
        let mut missing: Vec<_> =
            words.flat_map(|(word, terms)| terms.iter().map(move |term| (word, term))).collect();
        self.meter.spend(missing.len())?;
        let mut terms_left: Vec<usize> = search.words.iter().map(Vec::len).collect();
        let mut has_word = false;
        self.any_at(&search.path, |value| {
            let mut outcome = Ok(false);
            terms::any(&value.as_str().unwrap_or_default(), |term| {
                missing.retain(|(word, wanted)| {
                    let is_found = wanted.matches(term);
                    if is_found {
                        terms_left[*word] -= 1;
                        has_word |= terms_left[*word] == 0;
                    }
                    !is_found
                });
                let is_match = if search.needs_all { missing.is_empty() } else { has_word };
                outcome = self.meter.spend(missing.len() * term.len()).map(|()| is_match);
                !matches!(outcome, Ok(false))
            });
            outcome
        })
    }

    /// Returns the columns as a JSON object.
    pub(crate) fn select(self, columns: &[Column]) -> Result<Vec<u8>> {
        let mut row = vec![b'{'];
        for Column { name, operand } in columns {
            self.meter.spend(name.len())?;
            let is_array = operand.has_array();
            if is_array {
                start_member(&mut row, name);
                row.push(b'[');
            }
            self.any(operand, |value| {
                if !value.is_missing() {
                    if is_array {
                        start_item(&mut row)
                    } else {
                        start_member(&mut row, name)
                    }
                    row.extend_from_slice(value.raw());
                }
                Ok(false)
            })?;
            row.extend(is_array.then_some(b']'));
            if row.len() > limits::QUERY_ROW_BYTES_MAX {
                let why = format!(
                    "a row is larger than {} bytes; select fewer columns",
                    limits::QUERY_ROW_BYTES_MAX
                );
                return Err(refusal(Reason::LimitExceeded, why).into());
            }
        }
        row.push(b'}');
        Ok(row)
    }

    /// Passes the value of a single-valued operand to `read`.
    pub(crate) fn read<T>(self, operand: &Operand, read: impl FnOnce(Value<'_>) -> T) -> Result<T> {
        match operand {
            Operand::Field(field) => {
                self.meter.spend(self.json.len())?;
                Ok(field.with_first(Value::new(self.json), read))
            }
            Operand::Id => {
                self.meter.spend(self.id.len())?;
                Ok(read(Value::new(&json_string(self.id.as_bytes()))))
            }
            Operand::Group(index) => {
                let json = self.group.get(*index).map_or(&[][..], Vec::as_slice);
                self.meter.spend(json.len())?;
                Ok(read(Value::new(json)))
            }
        }
    }

    /// Returns whether `test` holds for some value of an operand.
    fn any(
        self,
        operand: &Operand,
        mut test: impl FnMut(Value<'_>) -> Result<bool>,
    ) -> Result<bool> {
        let Operand::Field(field) = operand else { return self.read(operand, test)? };
        self.meter.spend(self.json.len())?;
        let mut outcome = Ok(false);
        field.any(Value::new(self.json), |value| {
            outcome = self.meter.spend(0).and_then(|()| test(value));
            !matches!(outcome, Ok(false))
        });
        outcome
    }

    /// Returns whether `test` holds for some value of a path. Unlike in `any`, `test` may keep the values.
    pub(crate) fn any_at(
        self,
        path: &Path,
        mut test: impl FnMut(Value<'a>) -> Result<bool>,
    ) -> Result<bool> {
        self.meter.spend(self.json.len())?;
        let mut outcome = Ok(false);
        path.any(Value::new(self.json), |value| {
            outcome = self.meter.spend(0).and_then(|()| test(value));
            !matches!(outcome, Ok(false))
        });
        outcome
    }

    pub(crate) fn for_each(
        self,
        path: &Path,
        mut visit: impl FnMut(Value<'a>) -> Result<()>,
    ) -> Result<()> {
        self.any_at(path, |value| visit(value).map(|()| false)).map(drop)
    }
}

fn passes_test(value: Value<'_>, test: &Test) -> bool {
    match test {
        Test::In(constants) => position_in(constants, value).is_some(),
        Test::Range { low, high } => {
            let value = Scalar::of(value);
            let is_within = |end: &Endpoint, side| {
                value.kind == end.constant.kind
                    && is_on_side(value.compare(&end.constant), side, end.inclusive)
            };
            low.as_ref().is_none_or(|low| is_within(low, Ordering::Greater))
                && high.as_ref().is_none_or(|high| is_within(high, Ordering::Less))
        }
        Test::StartsWith(prefix) => value.as_bytes().is_some_and(|text| text.starts_with(prefix)),
        Test::EndsWith(suffix) => value.as_bytes().is_some_and(|text| text.ends_with(suffix)),
        Test::Exists => !value.is_missing(),
    }
}

fn position_in(constants: &[Constant], value: Value<'_>) -> Option<usize> {
    let value = Scalar::of(value);
    constants.binary_search_by(|constant| constant.compare(&value)).ok()
}

fn compare(left: Value<'_>, comparison: Comparison, right: Value<'_>) -> bool {
    let (side, inclusive) = match comparison {
        Comparison::Equal => return left.equals(right),
        Comparison::Less { inclusive } => (Ordering::Less, inclusive),
        Comparison::Greater { inclusive } => (Ordering::Greater, inclusive),
    };
    left.compare(right).is_some_and(|ordering| is_on_side(ordering, side, inclusive))
}

fn is_on_side(ordering: Ordering, side: Ordering, inclusive: bool) -> bool {
    ordering == side || (inclusive && ordering.is_eq())
}

/// Appends a member name to an unfinished JSON object.
pub(super) fn start_member(json: &mut Vec<u8>, name: &str) {
    start_item(json);
    write_string(json, name.as_bytes());
    json.push(b':');
}

fn start_item(json: &mut Vec<u8>) {
    if !matches!(json.last(), Some(b'{' | b'[')) {
        json.push(b',');
    }
}
