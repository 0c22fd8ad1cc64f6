//! The syntax tree of a generated query.

use super::json::Json;

/// The source that selects all collections.
pub(super) const ALL_DOCUMENTS: &str = "@all_docs";

#[derive(Debug, Default)]
pub(super) struct Query {
    pub collection: String,
    pub filter: Option<Condition>,
    /// The `group by` keys, or `None` if the query has no groups. If the list is empty, all documents form one group.
    pub keys: Option<Vec<Field>>,
    pub group_filter: Option<Condition>,
    pub order: Vec<Sort>,
    /// Named `c0`, `c1` and so on.
    pub columns: Vec<Field>,
    pub include: Vec<Path>,
    pub limit: Option<usize>,
    pub offset: usize,
}

impl Query {
    /// Returns the path of the elements that are grouped, if a key has `[]`.
    pub(super) fn grouped_array(&self) -> Option<&[Step]> {
        self.keys.iter().flatten().find_map(Field::array)
    }

    pub(super) fn breaks_ties_descending(&self) -> bool {
        self.order.last().is_some_and(|sort| sort.descending)
    }
}

pub(super) type Path = Vec<Step>;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step {
    Member(String),
    Elements,
    Position(usize),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Field {
    Plain(Path),
    Lower(Path),
    Length(Path),
    Date(Path),
    Id,
    Count,
    Aggregate(Function, Path),
}

impl Field {
    pub(super) fn path(&self) -> &[Step] {
        match self {
            Self::Plain(path)
            | Self::Lower(path)
            | Self::Length(path)
            | Self::Date(path)
            | Self::Aggregate(_, path) => path,
            Self::Id | Self::Count => &[],
        }
    }

    /// Returns the path up to and including its first `[]`.
    pub(super) fn array(&self) -> Option<&[Step]> {
        let end = self.path().iter().position(|step| *step == Step::Elements)?;
        Some(&self.path()[..=end])
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Function {
    Sum,
    Avg,
    Min,
    Max,
}

#[derive(Debug)]
pub(super) struct Sort {
    pub field: Field,
    pub descending: bool,
    pub nulls_last: Option<bool>,
}

#[derive(Debug)]
pub(super) enum Condition {
    Literal(bool),
    Not(Box<Self>),
    And(Vec<Self>),
    Or(Vec<Self>),
    Compare(Field, Operator, Json),
    CompareFields(Field, Operator, Field),
    Between(Field, Json, Json),
    In(Field, Vec<Json>),
    AllIn(Field, Vec<Json>),
    Exists(Path),
    StartsWith(Field, String),
    EndsWith(Field, String),
    Search { path: Path, words: Vec<String>, all: bool },
    Any(Path, Box<Self>),
}

/// `!=` is the negation of `Equal`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Operator {
    Equal,
    Less,
    AtMost,
    Greater,
    AtLeast,
}

impl Operator {
    pub(super) fn symbol(self) -> &'static str {
        match self {
            Self::Equal => "=",
            Self::Less => "<",
            Self::AtMost => "<=",
            Self::Greater => ">",
            Self::AtLeast => ">=",
        }
    }
}

/// Formats the items and joins them.
pub(super) fn join<T>(
    items: impl IntoIterator<Item = T>,
    separator: &str,
    format: impl FnMut(T) -> String,
) -> String {
    items.into_iter().map(format).collect::<Vec<_>>().join(separator)
}
