//! The groups of an aggregate index, and what one document contributes to them.

use std::collections::BTreeMap;

use prost::Message as _;
use rookery_proto::log::v1::{GroupRecord, SumRecord};

use super::{Grouping, keys, maintenance::Work};
use crate::{
    database::{
        paths::{Field, Number, Path, Sum, Value},
        records,
    },
    limits,
    results::Error,
};

/// A group of an aggregate index. Large documents are not included.
#[derive(Debug, Clone, PartialEq)]
pub struct Group {
    /// The value of each key, as [`Value::to_canonical`] writes it.
    pub keys: Vec<Vec<u8>>,
    /// The number of documents or elements.
    pub count: u64,
    /// One sum for each path of [`Grouping::sums`].
    pub sums: Vec<Sum>,
}

impl Group {
    /// Decodes a stored group.
    ///
    /// # Errors
    /// [`Error::Corrupt`] if the record is malformed.
    pub fn decode(bytes: &[u8]) -> Result<Self, Error> {
        let GroupRecord { keys, count, sums } = records::parse(bytes)?;
        let sum = |sum: &SumRecord| Sum {
            total: Number::new(sum.total.as_bytes()).into(),
            count: sum.count,
        };
        Ok(Self { keys, count, sums: sums.iter().map(sum).collect() })
    }

    pub(super) fn encode(self) -> Vec<u8> {
        let sum = |sum: &Sum| SumRecord { total: sum.total.to_string(), count: sum.count };
        let sums = self.sums.iter().map(sum).collect();
        GroupRecord { keys: self.keys, count: self.count, sums }.encode_to_vec()
    }

    pub(super) fn merge(&mut self, other: &Self) {
        self.count += other.count;
        self.sums.iter_mut().zip(&other.sums).for_each(|(sum, other)| sum.merge(other));
    }

    /// Reverts [`Group::merge`]. Returns `None` if a count would become negative.
    pub(super) fn subtract(&mut self, other: &Self) -> Option<()> {
        self.count = self.count.checked_sub(other.count)?;
        self.sums.iter_mut().zip(&other.sums).try_for_each(|(sum, other)| sum.subtract(other))
    }
}

/// A map from encoded group keys to groups.
pub(super) type Groups = BTreeMap<Vec<u8>, Group>;

/// Returns what a document adds to each group, or `None` if it is a large document. Long keys and extreme numbers also
/// make a document count as large. This keeps every group record small.
pub(super) fn of_document(
    grouping: &Grouping,
    document: Value<'_>,
    work: &mut Work,
) -> Option<Groups> {
    let sources = Sources::new(grouping, document, work)?;
    let mut groups = Groups::new();
    let mut bytes = 0;
    let whole_document = Path::default();
    let is_large = grouping.array.as_ref().unwrap_or(&whole_document).any(document, |element| {
        let Some((components, group)) = sources.read(element, work) else { return true };
        if let Some(existing) = groups.get_mut(&components) {
            existing.merge(&group);
        } else {
            bytes += components.len() + group.keys.iter().map(Vec::len).sum::<usize>();
            groups.insert(components, group);
        }
        groups.len() > limits::INDEX_DOCUMENT_VALUES_MAX || bytes > limits::INDEX_DOCUMENT_BYTES_MAX
    });
    (!is_large).then_some(groups)
}

/// Where a key or a sum comes from.
enum Source<P, T> {
    /// A path relative to the grouped element.
    Element(P),
    /// A result for the whole document, which is computed only once.
    Document(T),
}

#[derive(Clone)]
struct Key {
    component: Vec<u8>,
    json: Vec<u8>,
}

struct Sources {
    keys: Vec<Source<Field, Key>>,
    sums: Vec<Source<Path, Sum>>,
}

impl Sources {
    fn new(grouping: &Grouping, document: Value<'_>, work: &mut Work) -> Option<Self> {
        let relative = |path: &Path| path.strip_prefix(grouping.array.as_ref()?);
        let keys = grouping.keys.iter().map(|field| match relative(&field.path) {
            Some(path) => Some(Source::Element(Field { path, lower: field.lower })),
            None => read_key(field, document).map(Source::Document),
        });
        let sums = grouping.sums.iter().map(|path| match relative(path) {
            Some(path) => Some(Source::Element(path)),
            None => read_sum(path, document, work).map(Source::Document),
        });
        Some(Self { keys: keys.collect::<Option<_>>()?, sums: sums.collect::<Option<_>>()? })
    }

    /// Returns the components and the group of a single element.
    fn read(&self, element: Value<'_>, work: &mut Work) -> Option<(Vec<u8>, Group)> {
        work.count_visits(self.keys.len() + self.sums.len());
        let mut components = Vec::new();
        let mut group = Group { keys: Vec::new(), count: 1, sums: Vec::new() };
        for source in &self.keys {
            let key = match source {
                Source::Element(field) => read_key(field, element)?,
                Source::Document(key) => key.clone(),
            };
            components.extend(key.component);
            group.keys.push(key.json);
        }
        for source in &self.sums {
            group.sums.push(match source {
                Source::Element(path) => read_sum(path, element, work)?,
                Source::Document(sum) => sum.clone(),
            });
        }
        Some((components, group))
    }
}

fn read_key(field: &Field, root: Value<'_>) -> Option<Key> {
    field.with_first(root, |value| {
        let component = keys::component(value);
        (!keys::is_truncated(&component)).then(|| Key { component, json: value.to_canonical() })
    })
}

fn read_sum(path: &Path, root: Value<'_>, work: &mut Work) -> Option<Sum> {
    let visits_per_value = usize::from(path.has_array());
    let mut sum = Sum::default();
    let is_extreme = path.any(root, |value| {
        work.count_visits(visits_per_value);
        let Some(number) = value.as_number() else { return false };
        sum.add(number);
        number.exponent().max(number.decimals()) > limits::INDEX_SUM_DIGITS_MAX
    });
    (!is_extreme).then_some(sum)
}
