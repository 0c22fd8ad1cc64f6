//! The groups of an aggregate index, and what one document contributes to them.

use std::collections::BTreeMap;

use prost::Message as _;
use rookery_json::{
    cost::spend,
    paths::{Field, Number, Path, Sum, Value},
};
use rookery_proto::log::v1::{GroupRecord, SumRecord};
use rookery_state::results::Error;

use super::{
    Grouping, keys,
    source::{Source, component_cost},
};
use crate::{cost, limits, records};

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

    /// Returns the cost of the arithmetic that adds this group to a stored one, or subtracts it.
    pub(super) fn arithmetic_cost(&self) -> usize {
        (1 + self.sums.len()) * limits::COST_GROUP_UPDATE
    }

    /// Like [`Group::arithmetic_cost`], but includes reading and writing the stored group.
    pub(super) fn update_cost(&self, components: &[u8]) -> usize {
        let sum_bytes = 2 * limits::INDEX_SUM_DIGITS_MAX.unsigned_abs() as usize;
        let bytes = components.len() + self.key_bytes() + self.sums.len() * sum_bytes;
        self.arithmetic_cost() + limits::COST_LOOKUP + cost::of_rewrite(bytes)
    }

    fn key_bytes(&self) -> usize {
        self.keys.iter().map(Vec::len).sum()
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
    source: &Source<'_>,
    budget: &mut usize,
) -> Option<Groups> {
    let origins = Origins::new(grouping, source, budget)?;
    let mut groups = Groups::new();
    let mut bytes = 0;
    let mut add = |element: Value<'_>, budget: &mut usize| {
        let (components, group) = origins.read(element, budget)?;
        if let Some(existing) = groups.get_mut(&components) {
            existing.merge(&group);
        } else {
            bytes += components.len() + group.key_bytes();
            groups.insert(components, group);
        }
        let fits = groups.len() <= limits::INDEX_DOCUMENT_VALUES_MAX
            && bytes <= limits::INDEX_DOCUMENT_BYTES_MAX;
        fits.then_some(())
    };
    match &grouping.array {
        Some(array) => source.each(array, budget, add)?,
        // Without an array, no key or sum is read from an element.
        None => add(Value::MISSING, budget)?,
    }
    Some(groups)
}

/// Where a key or a sum comes from.
enum Origin<P, T> {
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

struct Origins {
    keys: Vec<Origin<Field, Key>>,
    sums: Vec<Origin<Path, Sum>>,
}

impl Origins {
    /// Reads the keys and sums of the whole document, and charges for the passes over the elements.
    fn new(grouping: &Grouping, source: &Source<'_>, budget: &mut usize) -> Option<Self> {
        let relative = |path: &Path| path.strip_prefix(grouping.array.as_ref()?);
        let mut origins = Self { keys: Vec::new(), sums: Vec::new() };
        for field in &grouping.keys {
            if let Some(path) = relative(&field.path) {
                source.start(&field.path, budget)?;
                origins.keys.push(Origin::Element(Field { path, conversion: field.conversion }));
            } else {
                // A key outside the array has exactly one value.
                source.each(&field.path, budget, |value, budget| {
                    origins.keys.push(Origin::Document(read_key(field, value, budget)?));
                    Some(())
                })?;
            }
        }
        for path in &grouping.sums {
            if let Some(relative) = relative(path) {
                source.start(path, budget)?;
                origins.sums.push(Origin::Element(relative));
            } else {
                let mut sum = Sum::default();
                source.each(path, budget, |value, budget| add_number(&mut sum, value, budget))?;
                origins.sums.push(Origin::Document(sum));
            }
        }
        Some(origins)
    }

    /// Returns the components and the group of a single element.
    fn read(&self, element: Value<'_>, budget: &mut usize) -> Option<(Vec<u8>, Group)> {
        spend(budget, (self.keys.len() + self.sums.len()) * limits::COST_GROUP_VALUE)?;
        let mut components = Vec::new();
        let mut group = Group { keys: Vec::new(), count: 1, sums: Vec::new() };
        for origin in &self.keys {
            let key = match origin {
                Origin::Element(field) => read_key(field, field.path.first(element), budget)?,
                Origin::Document(key) => key.clone(),
            };
            components.extend(key.component);
            group.keys.push(key.json);
        }
        for origin in &self.sums {
            group.sums.push(match origin {
                Origin::Element(path) => {
                    let mut sum = Sum::default();
                    let has_failed =
                        path.any(element, |value| add_number(&mut sum, value, budget).is_none());
                    (!has_failed).then_some(sum)?
                }
                Origin::Document(sum) => sum.clone(),
            });
        }
        Some((components, group))
    }
}

fn read_key(field: &Field, value: Value<'_>, budget: &mut usize) -> Option<Key> {
    let extent = value.extent();
    // The canonical form takes a pass for each level of nesting.
    let passes = extent.depth * rookery_json::cost::of_pass(extent);
    spend(budget, 2 * component_cost(field, value.kind(), extent) + passes)?;
    field.convert(value, |value| {
        let component = keys::component(value);
        (!keys::is_truncated(&component)).then(|| Key { component, json: value.to_canonical() })
    })
}

/// Adds a value if it is a number. Returns `None` for an extreme number, or if the budget is exhausted.
fn add_number(sum: &mut Sum, value: Value<'_>, budget: &mut usize) -> Option<()> {
    let Some(number) = value.as_number() else { return Some(()) };
    spend(budget, limits::COST_GROUP_VALUE)?;
    let is_extreme = number.exponent().max(number.decimals()) > limits::INDEX_SUM_DIGITS_MAX;
    (!is_extreme).then(|| sum.add(number))
}
