//! Computes a document's entries for one index.

use std::collections::BTreeSet;

use rookery_json::{cost::spend, paths::Value};

use super::{
    Index, IndexedField, Layout,
    groups::{self, Groups},
    keys,
    source::{Source, component_cost},
    terms,
};
use crate::limits;

/// The room that a new key has for each of its components.
const COMPONENT_BYTES_TYPICAL: usize = 32;

/// Everything that an index stores for one version of a document.
#[derive(Default)]
pub(super) struct Entries {
    /// The complete keys of the entries, sorted.
    pub keys: Vec<Vec<u8>>,
    pub groups: Groups,
    /// The cost of computing the entries and of removing them from the index.
    pub cost: usize,
}

impl Entries {
    /// Computes the entries. Returns `None` if the budget is too small; otherwise the result does not depend on it.
    pub(super) fn new(
        index: &Index,
        id: &str,
        source: &Source<'_>,
        budget: &mut usize,
    ) -> Option<Self> {
        let may_be_large = match &index.layout {
            Layout::Fields { fields, .. } => fields.iter().any(IndexedField::is_multivalued),
            Layout::Groups(_) => true,
        };
        let granted = if may_be_large { limits::INDEX_DOCUMENT_COST_MAX } else { *budget };
        let mut left = granted;
        let entries = match &index.layout {
            Layout::Fields { fields, .. } => {
                entry_keys(index.entry_prefix(), fields, id, source, &mut left)
                    .map(|keys| Self { keys, ..Self::default() })
            }
            Layout::Groups(grouping) => groups::of_document(grouping, source, &mut left)
                .map(|groups| Self { groups, ..Self::default() }),
        };
        let spent = granted - left;
        if spend(budget, spent).is_none() {
            *budget = 0;
            return None;
        }
        let entries = entries.or_else(|| {
            let marker = [index.large_prefix().as_slice(), id.as_bytes()].concat();
            may_be_large.then(|| Self { keys: vec![marker], ..Self::default() })
        })?;
        Some(Self { cost: spent + entries.removal_cost(), ..entries })
    }

    fn removal_cost(&self) -> usize {
        let byte = limits::COST_WRITTEN_BYTE + limits::COST_INDEX_KEY_BYTE;
        let key = |key: &Vec<u8>| limits::COST_WRITTEN_RECORD + key.len() * byte;
        let groups = self.groups.iter().map(|(key, group)| group.update_cost(key));
        self.keys.iter().map(key).chain(groups).sum()
    }

    /// Returns the key prefix that must be unique, or `None` if the index is not unique or the document is exempt.
    pub(super) fn unique_prefix(&self, index: &Index, id: &str) -> Option<&[u8]> {
        let Layout::Fields { unique: true, .. } = index.layout else { return None };
        let prefix = self.keys.first()?.strip_suffix(id.as_bytes())?;
        let components = prefix.strip_prefix(index.entry_prefix().as_slice())?;
        components.iter().any(|byte| *byte != keys::NULL).then_some(prefix)
    }
}

/// Returns the sorted keys of a document, or `None` if there are too many or the budget is exhausted. `key` is their
/// common prefix.
fn entry_keys(
    mut key: Vec<u8>,
    fields: &[IndexedField],
    id: &str,
    source: &Source<'_>,
    budget: &mut usize,
) -> Option<Vec<Vec<u8>>> {
    key.reserve(fields.len() * COMPONENT_BYTES_TYPICAL + id.len());
    let mut multivalued = None;
    for indexed in fields {
        if indexed.is_multivalued() {
            multivalued = Some((key.len(), distinct_components(indexed, source, budget)?));
        } else {
            source.each(&indexed.field.path, budget, |value, budget| {
                push_component(&mut key, indexed, value, budget)
            })?;
        }
    }
    key.extend_from_slice(id.as_bytes());
    let Some((offset, components)) = multivalued else { return Some(vec![key]) };
    let bytes: usize = components.iter().map(|component| key.len() + component.len()).sum();
    let (before, after) = key.split_at(offset);
    (bytes <= limits::INDEX_DOCUMENT_BYTES_MAX).then(|| {
        components.iter().map(|component| [before, component.as_slice(), after].concat()).collect()
    })
}

/// Returns the components of an array or text field, or `None` if there are too many or the budget is exhausted.
fn distinct_components(
    indexed: &IndexedField,
    source: &Source<'_>,
    budget: &mut usize,
) -> Option<BTreeSet<Vec<u8>>> {
    let mut components = BTreeSet::new();
    source.each(&indexed.field.path, budget, |value, budget| {
        if indexed.text {
            return add_terms(&mut components, value, budget);
        }
        let mut component = Vec::new();
        push_component(&mut component, indexed, value, budget)?;
        components.insert(component);
        (components.len() <= limits::INDEX_DOCUMENT_VALUES_MAX).then_some(())
    })?;
    if components.is_empty() {
        // Queries on the other fields of the index must still find the document.
        components.insert(vec![keys::NO_VALUES]);
    }
    Some(components)
}

fn push_component(
    key: &mut Vec<u8>,
    indexed: &IndexedField,
    value: Value<'_>,
    budget: &mut usize,
) -> Option<()> {
    spend(budget, component_cost(&indexed.field, value.kind(), value.extent()))?;
    indexed.field.convert(value, |value| keys::push(key, value));
    Some(())
}

fn add_terms(
    components: &mut BTreeSet<Vec<u8>>,
    value: Value<'_>,
    budget: &mut usize,
) -> Option<()> {
    spend(budget, limits::COST_INDEX_VALUE + value.raw().len() * limits::COST_TEXT_BYTE)?;
    let text = value.as_str().unwrap_or_default();
    spend(budget, terms::normalised_characters(&text) * limits::COST_TEXT_CHARACTER)?;
    let is_large = terms::any(&text, |term| {
        components.insert(keys::string(term.as_bytes()));
        components.len() > limits::INDEX_DOCUMENT_TERMS_MAX
            || spend(budget, limits::COST_INDEX_VALUE).is_none()
    });
    (!is_large).then_some(())
}
