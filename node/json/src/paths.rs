//! Paths into documents, and the values that they yield. Queries and indexes share this code, so they always agree.
//!
//! Nothing is parsed in advance: a [`Value`] points into the stored JSON, and a [`Number`] into its digits.

mod decimal;
mod number;
mod syntax;
mod value;

pub(crate) use self::value::string_end;
pub use self::{
    decimal::{Decimal, Sum},
    number::Number,
    syntax::{InvalidPath, is_name_part, is_name_start, is_reserved},
    value::{Extent, Kind, Value, write_string},
};
use crate::characters;

/// One step of a path.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// `.Name`: the member with this name, which may be missing.
    Member(String),
    /// `[]`: each element of an array.
    Elements,
}

/// A path such as `Lines[].Product`. `Display` writes it as in a query.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Path {
    /// The steps. An empty path yields the root value.
    pub steps: Vec<Step>,
}

impl Path {
    /// Returns whether `test` holds for some value of the path, and stops at the first such value. Missing values are
    /// tested too.
    pub fn any<'a>(&self, root: Value<'a>, mut test: impl FnMut(Value<'a>) -> bool) -> bool {
        any(&self.steps, root, &mut test)
    }

    /// Like [`Path::any`], for a caller that has already taken the first step to `start`.
    pub fn any_from<'a>(&self, start: Value<'a>, mut test: impl FnMut(Value<'a>) -> bool) -> bool {
        any(self.steps.get(1..).unwrap_or_default(), start, &mut test)
    }

    /// Visits all values of the path in document order, including missing ones.
    pub fn for_each<'a>(&self, root: Value<'a>, mut visit: impl FnMut(Value<'a>)) {
        self.any(root, |value| {
            visit(value);
            false
        });
    }

    /// Returns the first value, which is the only one if the path has no `[]`.
    #[must_use]
    pub fn first<'a>(&self, root: Value<'a>) -> Value<'a> {
        let mut first = Value::MISSING;
        self.any(root, |value| {
            first = value;
            true
        });
        first
    }

    /// Returns whether the path contains `[]`.
    #[must_use]
    pub fn has_array(&self) -> bool {
        self.steps.contains(&Step::Elements)
    }

    /// Returns the path up to and including its last `[]`.
    #[must_use]
    pub fn array(&self) -> Option<Self> {
        let last = self.steps.iter().rposition(|step| *step == Step::Elements)?;
        Some(Self { steps: self.steps[..=last].to_vec() })
    }

    /// Returns the rest of the path if it starts with `prefix`.
    #[must_use]
    pub fn strip_prefix(&self, prefix: &Self) -> Option<Self> {
        Some(Self { steps: self.steps.strip_prefix(prefix.steps.as_slice())?.to_vec() })
    }
}

/// Recurses only into arrays that exist, so the depth limit of documents bounds the stack.
fn any<'a>(steps: &[Step], mut value: Value<'a>, test: &mut dyn FnMut(Value<'a>) -> bool) -> bool {
    for (index, step) in steps.iter().enumerate() {
        match step {
            Step::Member(_) if value.is_missing() => {}
            Step::Member(name) => value = value.member(name),
            Step::Elements => {
                return value.elements().any(|element| any(&steps[index + 1..], element, test));
            }
        }
    }
    test(value)
}

/// A path, or `lower(path)`. `Display` writes it as in a query.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Field {
    /// The path.
    pub path: Path,
    /// Whether strings are converted to lower case. Other values, including arrays of strings, stay as they are.
    pub lower: bool,
}

impl Field {
    /// Like [`Path::any`], but applies `lower`.
    pub fn any(&self, root: Value<'_>, mut test: impl FnMut(Value<'_>) -> bool) -> bool {
        self.path.any(root, |value| self.convert(value, &mut test))
    }

    /// Passes the first value to `read`, after applying `lower`.
    pub fn with_first<T>(&self, root: Value<'_>, read: impl FnOnce(Value<'_>) -> T) -> T {
        self.convert(self.path.first(root), read)
    }

    /// Passes a value of the path to `read`, after applying `lower`.
    pub fn convert<T>(&self, value: Value<'_>, read: impl FnOnce(Value<'_>) -> T) -> T {
        if self.lower
            && let Some(text) = value.as_str()
        {
            let mut json = Vec::with_capacity(text.len() + 2);
            write_string(&mut json, characters::lower(&text).as_bytes());
            return read(Value::new(&json));
        }
        read(value)
    }
}

#[cfg(test)]
mod tests;
