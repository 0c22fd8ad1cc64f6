//! A parsed and validated query. Its parameters have been replaced by their values.

use std::{borrow::Cow, cmp::Ordering, collections::BTreeMap};

use rookery_database::indexes::terms::SearchTerm;
use rookery_json::paths::{Field, Kind, Number, Path, Step, Value, write_string};

#[derive(Debug, Default)]
pub(super) struct Query {
    /// `None` for `@all_docs`.
    pub collection: Option<String>,
    pub filter: Option<Condition>,
    /// Set if the query has `group by` or selects aggregates.
    pub grouping: Option<Grouping>,
    pub order: Order,
    /// Empty if whole documents are returned.
    pub columns: Vec<Column>,
    pub includes: Vec<Path>,
    pub limit: Option<usize>,
    pub offset: usize,
    /// Paths whose members the query reads. If one of them holds an array, the user has probably forgotten `[]`.
    /// The value is true if a member is `Count` or `Length`, which in RQL is the length of an array.
    pub objects: BTreeMap<Path, bool>,
}

/// A source of values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Operand {
    Field(Field),
    Id,
    /// An index into [`Grouping::outputs`].
    Group(usize),
}

impl Operand {
    pub(crate) fn field(&self) -> Option<&Field> {
        if let Self::Field(field) = self { Some(field) } else { None }
    }

    pub(crate) fn has_array(&self) -> bool {
        self.field().is_some_and(|field| field.path.has_array())
    }

    /// Returns the default name of a column or a group key.
    pub(crate) fn name(&self) -> &str {
        self.field().map_or("Id", |field| last_name(&field.path))
    }
}

impl From<Path> for Operand {
    fn from(path: Path) -> Self {
        Self::Field(Field { path, conversion: None })
    }
}

pub(super) fn last_name(path: &Path) -> &str {
    let name = path.steps.iter().rev().find_map(|step| match step {
        Step::Member(name) => Some(name.as_str()),
        Step::Elements | Step::Position(_) => None,
    });
    name.unwrap_or_default()
}

#[derive(Debug)]
pub(super) enum Condition {
    /// True if empty.
    And(Vec<Condition>),
    /// False if empty.
    Or(Vec<Condition>),
    Not(Box<Condition>),
    /// Some value of the operand passes the test.
    Test(Operand, Test),
    /// Each constant equals some value of the operand. The constants are sorted and distinct.
    AllIn(Operand, Vec<Constant>),
    /// The comparison holds for some pair of values.
    Pair(Operand, Comparison, Operand),
    /// Some element satisfies the condition, whose paths are relative to the element.
    Any(Path, Box<Condition>),
    Search(Search),
}

/// A predicate on a single value.
#[derive(Debug)]
pub(super) enum Test {
    /// Also represents `=`. The constants are sorted and distinct.
    In(Vec<Constant>),
    /// At least one bound is set. Both are strings, or both are numbers.
    Range {
        low: Option<Endpoint>,
        high: Option<Endpoint>,
    },
    StartsWith(Vec<u8>),
    EndsWith(Vec<u8>),
    Exists,
}

#[derive(Debug)]
pub(super) struct Endpoint {
    pub constant: Constant,
    pub inclusive: bool,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Comparison {
    Equal,
    Less { inclusive: bool },
    Greater { inclusive: bool },
}

#[derive(Debug)]
pub(super) struct Search {
    pub path: Path,
    /// The terms of each word. Neither the list nor a word is empty.
    pub words: Vec<Vec<SearchTerm>>,
    pub needs_all: bool,
}

/// A value that is decoded for comparisons with constants. For arrays and objects, only the type is kept.
#[derive(Debug, Clone)]
pub(super) struct Scalar<'a> {
    pub kind: Kind,
    /// The content of a string, or the JSON of a number.
    pub bytes: Cow<'a, [u8]>,
}

/// A string, a number, a boolean or null.
pub(super) type Constant = Scalar<'static>;

impl<'a> Scalar<'a> {
    pub(crate) fn of(value: Value<'a>) -> Self {
        let kind = value.kind();
        let bytes =
            if kind == Kind::Number { Some(Cow::Borrowed(value.raw())) } else { value.as_bytes() };
        Self { kind, bytes: bytes.unwrap_or_default() }
    }

    /// Copies the value. Strips insignificant digits from numbers to bound the cost of comparisons.
    pub(crate) fn into_constant(self) -> Constant {
        let bytes = if self.kind == Kind::Number {
            Number::new(&self.bytes).to_string().into_bytes()
        } else {
            self.bytes.into_owned()
        };
        Scalar { kind: self.kind, bytes: Cow::Owned(bytes) }
    }

    /// Compares by type, then by value.
    pub(crate) fn compare(&self, other: &Scalar<'_>) -> Ordering {
        self.kind.cmp(&other.kind).then_with(|| {
            if self.kind == Kind::Number {
                Number::new(&self.bytes).compare(&Number::new(&other.bytes))
            } else {
                self.bytes[..].cmp(&other.bytes[..])
            }
        })
    }

    /// Returns the JSON of a constant.
    pub(crate) fn to_json(&self) -> Vec<u8> {
        match self.kind {
            Kind::String => json_string(&self.bytes),
            Kind::Number => self.bytes.to_vec(),
            Kind::False => b"false".to_vec(),
            Kind::True => b"true".to_vec(),
            Kind::Null | Kind::Array | Kind::Object => b"null".to_vec(),
        }
    }
}

pub(super) fn json_string(text: &[u8]) -> Vec<u8> {
    let mut json = Vec::with_capacity(text.len() + 2);
    write_string(&mut json, text);
    json
}

#[derive(Debug, Default)]
pub(super) struct Order {
    /// The fields before `id()`. IDs are unique, so later fields have no effect.
    pub fields: Vec<Sort>,
    /// Whether the tie-breaker (the ID or the group keys) sorts in descending order.
    pub ties_descending: bool,
}

#[derive(Debug)]
pub(super) struct Sort {
    pub operand: Operand,
    pub descending: bool,
    pub nulls_last: bool,
}

#[derive(Debug)]
pub(super) struct Column {
    pub name: String,
    pub operand: Operand,
}

#[derive(Debug, Default)]
pub(super) struct Grouping {
    /// The distinct `group by` keys. Empty if all documents form one group.
    pub keys: Vec<Operand>,
    /// The array whose elements are grouped instead of documents.
    pub array: Option<Path>,
    /// The paths of `sum` and `avg`.
    pub sums: Vec<Path>,
    /// The paths of `min` (`Less`) and `max` (`Greater`).
    pub extremes: Vec<(Path, Ordering)>,
    /// The distinct values that the rest of the query reads from a group.
    pub outputs: Vec<GroupValue>,
    /// The `where` clause after `group by`, like `HAVING` in SQL.
    pub filter: Option<Condition>,
}

/// A value of a group. The numbers are indexes into the lists of [`Grouping`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum GroupValue {
    Key(usize),
    /// An object that contains all group keys.
    AllKeys,
    Count,
    Sum(usize),
    Average(usize),
    Extreme(usize),
}
