//! Explains why a condition or a sum finds nothing, by comparing what it needs with what the documents contain.

use std::collections::BTreeSet;

use rookery_json::paths::{Conversion, Field, Kind, Path, Step, date_of};

use super::{
    Result,
    evaluate::Scope,
    parser::{describe, quote},
    syntax::{Condition, Constant, Operand, Query, Test},
};
use crate::limits;

/// The needs of a query that no document has met so far.
#[derive(Default)]
pub(super) struct Diagnosis {
    needs: Vec<Need>,
    /// The number of documents that were searched for these needs.
    pub examined: u64,
    /// The paths that are compared with a date in a way that gives a wrong result for the times of that day.
    days: Vec<Path>,
    day_note: Option<String>,
}

/// A path, and the types of value that the query can use there.
struct Need {
    path: Path,
    /// Empty if any type will do.
    expected: BTreeSet<Kind>,
    found: BTreeSet<Kind>,
}

/// The reason why a part of a query cannot find anything.
pub(super) struct Finding {
    pub note: String,
    /// Whether the field is missing, as opposed to having another type.
    pub is_missing: bool,
}

impl Diagnosis {
    pub(super) fn of(query: &Query) -> Self {
        let mut diagnosis = Self::default();
        if let Some(filter) = &query.filter {
            diagnosis.collect(filter, &Path::default());
        }
        for path in query.grouping.iter().flat_map(|grouping| &grouping.sums) {
            diagnosis.require(&Path::default(), path, [Kind::Number].into());
        }
        diagnosis
    }

    /// Collects the first needs of a condition whose paths are relative to `base`.
    fn collect(&mut self, condition: &Condition, base: &Path) {
        if self.needs.len() >= limits::QUERY_HINT_PATHS_MAX {
            return;
        }
        match condition {
            Condition::And(parts) | Condition::Or(parts) => {
                parts.iter().for_each(|part| self.collect(part, base));
            }
            Condition::Test(operand, test) => {
                self.require_operand(base, operand, accepted_kinds(test));
                if let Operand::Field(Field { path, conversion: None }) = operand
                    && cuts_day(test)
                {
                    self.days.push(base.join(path));
                }
            }
            Condition::AllIn(operand, constants) => {
                self.require_operand(base, operand, kinds_of(constants));
            }
            Condition::Pair(left, _, right) => {
                self.require_operand(base, left, BTreeSet::new());
                self.require_operand(base, right, BTreeSet::new());
            }
            Condition::Any(path, inner) => {
                self.require(base, path, BTreeSet::new());
                self.collect(inner, &base.join(path));
            }
            Condition::Search(search) => self.require(base, &search.path, [Kind::String].into()),
            Condition::Not(_) => {}
        }
    }

    fn require_operand(&mut self, base: &Path, operand: &Operand, kinds: BTreeSet<Kind>) {
        let Some(field) = operand.field() else { return };
        let expected = match field.conversion {
            None | Some(Conversion::Lower) => kinds,
            Some(Conversion::Length) => [Kind::Array].into(),
            Some(Conversion::Date) => [Kind::String].into(),
        };
        self.require(base, &field.path, expected);
    }

    /// Adds a need. If the path reads elements, the need for its first array precedes it.
    fn require(&mut self, base: &Path, path: &Path, expected: BTreeSet<Kind>) {
        let names = path.steps.iter().take_while(|step| matches!(step, Step::Member(_)));
        let array = Path { steps: names.cloned().collect() };
        let array = (array != *path).then(|| (&array, BTreeSet::from([Kind::Array])));
        for (path, expected) in array.into_iter().chain([(path, expected)]) {
            if self.needs.len() < limits::QUERY_HINT_PATHS_MAX {
                self.needs.push(Need { path: base.join(path), expected, found: BTreeSet::new() });
            }
        }
    }

    /// Returns whether each need has been met by some document.
    pub(super) fn is_satisfied(&self) -> bool {
        self.needs.is_empty()
    }

    /// Forgets the needs that a document meets.
    pub(super) fn examine(&mut self, document: Scope<'_>) -> Result<()> {
        for index in (0..self.needs.len()).rev() {
            let Need { path, expected, found } = &mut self.needs[index];
            let is_met = document.any_at(path, |value| {
                if value.is_missing() {
                    return Ok(false);
                }
                let kind = merge_booleans(value.kind());
                found.insert(kind);
                Ok(expected.is_empty() || expected.contains(&kind))
            })?;
            if is_met {
                self.needs.remove(index);
            }
        }
        self.examined += 1;
        Ok(())
    }

    /// Describes the first need that is not met. `subject` names the examined documents, such as "no document".
    pub(super) fn finding(&self, subject: &str) -> Option<Finding> {
        let Need { path, expected, found } = self.needs.first()?;
        let field = quote(&path.to_string());
        if found.is_empty() {
            let note = format!("{subject} has the field {field}; names are case-sensitive");
            return Some(Finding { note, is_missing: true });
        }
        let advice = if found.contains(&Kind::Array) {
            format!("write {} to read its elements", quote(&format!("{path}[]")))
        } else {
            "types are never converted".to_owned()
        };
        let [expected, found] = [expected, found]
            .map(|kinds| kinds.iter().copied().map(describe).collect::<Vec<_>>().join(" or "));
        let note = format!("{subject} has {expected} in the field {field}, only {found}; {advice}");
        Some(Finding { note, is_missing: false })
    }

    /// Checks a document for a time where the query expects a date.
    pub(super) fn check_for_times(&mut self, document: Scope<'_>) -> Result<()> {
        let is_time = |text: &[u8]| date_of(text).is_some_and(|date| date != text);
        for path in &self.days {
            if self.day_note.is_none()
                && document
                    .any_at(path, |value| Ok(value.as_bytes().is_some_and(|it| is_time(&it))))?
            {
                let (field, date) = (quote(&path.to_string()), quote(&format!("date({path})")));
                self.day_note = Some(format!(
                    "{field} has times, which are greater than their date; write {date} to compare whole days"
                ));
            }
        }
        Ok(())
    }

    pub(super) fn day_note(&self) -> Option<String> {
        self.day_note.clone()
    }
}

/// Returns the types of the values that can pass a test, or an empty set if the type does not matter.
fn accepted_kinds(test: &Test) -> BTreeSet<Kind> {
    match test {
        Test::In(constants) => kinds_of(constants),
        Test::Range { low, high } => low.iter().chain(high).map(|end| end.constant.kind).collect(),
        Test::StartsWith(_) | Test::EndsWith(_) => [Kind::String].into(),
        Test::Exists => BTreeSet::new(),
    }
}

/// A comparison with null suits a field of any type.
fn kinds_of(constants: &[Constant]) -> BTreeSet<Kind> {
    let kinds: BTreeSet<_> = constants.iter().map(|it| merge_booleans(it.kind)).collect();
    if kinds.contains(&Kind::Null) { BTreeSet::new() } else { kinds }
}

fn merge_booleans(kind: Kind) -> Kind {
    if kind == Kind::True { Kind::False } else { kind }
}

/// Returns whether a test treats a date differently from the times of that day. `>=` and `<` do not.
fn cuts_day(test: &Test) -> bool {
    let is_date = |constant: &Constant| date_of(&constant.bytes) == Some(&constant.bytes[..]);
    match test {
        Test::In(constants) => constants.iter().any(is_date),
        Test::Range { low, high } => {
            low.as_ref().is_some_and(|low| !low.inclusive && is_date(&low.constant))
                || high.as_ref().is_some_and(|high| high.inclusive && is_date(&high.constant))
        }
        Test::StartsWith(_) | Test::EndsWith(_) | Test::Exists => false,
    }
}
