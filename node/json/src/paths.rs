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
    /// `[2]`: the element at this position, counted from 0. It may be missing.
    Position(u32),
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

    /// Returns this path followed by `rest`.
    #[must_use]
    pub fn join(&self, rest: &Self) -> Self {
        Self { steps: [self.steps.as_slice(), rest.steps.as_slice()].concat() }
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
            Step::Position(position) => {
                value = value.elements().nth(*position as usize).unwrap_or(Value::MISSING);
            }
            Step::Elements => {
                return value.elements().any(|element| any(&steps[index + 1..], element, test));
            }
        }
    }
    test(value)
}

/// A function that converts each value of a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Conversion {
    /// Converts a string to lower case. Other values, including arrays of strings, stay as they are.
    Lower,
    /// Counts the elements of an array. Other values become missing.
    Length,
    /// Keeps the part of a string that [`date_of`] returns. Other values become missing.
    Date,
}

impl Conversion {
    /// Returns the function with this case-insensitive name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        let mut all = [Self::Lower, Self::Length, Self::Date].into_iter();
        all.find(|conversion| conversion.name().eq_ignore_ascii_case(name))
    }

    fn name(self) -> &'static str {
        match self {
            Self::Lower => "lower",
            Self::Length => "length",
            Self::Date => "date",
        }
    }
}

/// Returns the date `YYYY-MM-DD` at the start of a text, if the text ends there or continues with `T` or a space.
#[must_use]
pub fn date_of(text: &[u8]) -> Option<&[u8]> {
    const PATTERN: &[u8] = b"0000-00-00";
    let (date, time) = text.split_at_checked(PATTERN.len())?;
    let shape = date.iter().map(|byte| if byte.is_ascii_digit() { b'0' } else { *byte });
    (shape.eq(PATTERN.iter().copied()) && matches!(time, [] | [b'T' | b' ', ..])).then_some(date)
}

/// A path, or a function of it such as `lower(path)`. `Display` writes it as in a query.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Field {
    /// The path.
    pub path: Path,
    /// The function that is applied to its values.
    pub conversion: Option<Conversion>,
}

impl Field {
    /// Like [`Path::any`], but applies the conversion.
    pub fn any(&self, root: Value<'_>, mut test: impl FnMut(Value<'_>) -> bool) -> bool {
        self.path.any(root, |value| self.convert(value, &mut test))
    }

    /// Passes the first value to `read`, after applying the conversion.
    pub fn with_first<T>(&self, root: Value<'_>, read: impl FnOnce(Value<'_>) -> T) -> T {
        self.convert(self.path.first(root), read)
    }

    /// Passes a value of the path to `read`, after applying the conversion.
    pub fn convert<T>(&self, value: Value<'_>, read: impl FnOnce(Value<'_>) -> T) -> T {
        // Empty JSON is a missing value.
        let mut json = Vec::new();
        match self.conversion {
            None => return read(value),
            Some(Conversion::Lower) => {
                let Some(text) = value.as_str() else { return read(value) };
                json.reserve(text.len() + 2);
                write_string(&mut json, characters::lower(&text).as_bytes());
            }
            Some(Conversion::Length) => {
                if value.kind() == Kind::Array {
                    json = value.elements().count().to_string().into_bytes();
                }
            }
            Some(Conversion::Date) => {
                if let Some(date) = value.as_bytes().as_deref().and_then(date_of) {
                    write_string(&mut json, date);
                }
            }
        }
        read(Value::new(&json))
    }
}

#[cfg(test)]
mod tests;
