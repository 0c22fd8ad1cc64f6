//! Computes a document's entries for one index.

use std::collections::BTreeSet;

use super::{
    Index, IndexedField, Layout,
    groups::{self, Groups},
    keys,
    maintenance::Work,
    terms,
};
use crate::{database::paths::Value, limits};

/// Everything that an index stores for one version of a document.
#[derive(Default)]
pub(super) struct Entries {
    /// The complete keys of the entries, sorted.
    pub keys: Vec<Vec<u8>>,
    pub groups: Groups,
}

impl Entries {
    /// Computes the entries, and charges the scan to `work`.
    pub(super) fn new(index: &Index, id: &str, json: &[u8], work: &mut Work) -> Self {
        let document = Value::new(json);
        let entries = match &index.layout {
            Layout::Fields { fields, .. } => {
                work.count_scan(json.len(), fields.len());
                entry_keys(index.entry_prefix(), fields, id, document, work)
                    .map(|keys| Self { keys, ..Self::default() })
            }
            Layout::Groups(grouping) => {
                work.count_scan(json.len(), grouping.keys.len() + grouping.sums.len());
                groups::of_document(grouping, document, work)
                    .map(|groups| Self { groups, ..Self::default() })
            }
        };
        entries.unwrap_or_else(|| {
            let marker = [index.large_prefix().as_slice(), id.as_bytes()].concat();
            Self { keys: vec![marker], ..Self::default() }
        })
    }

    /// Returns the key prefix that must be unique, or `None` if the index is not unique or the document is exempt.
    pub(super) fn unique_prefix(&self, index: &Index, id: &str) -> Option<&[u8]> {
        let Layout::Fields { unique: true, .. } = index.layout else { return None };
        let prefix = self.keys.first()?.strip_suffix(id.as_bytes())?;
        let components = prefix.strip_prefix(index.entry_prefix().as_slice())?;
        components.iter().any(|byte| *byte != keys::NULL).then_some(prefix)
    }
}

/// Returns the sorted keys of a document, or `None` if it is a large document. `key` is their common prefix.
fn entry_keys(
    mut key: Vec<u8>,
    fields: &[IndexedField],
    id: &str,
    document: Value<'_>,
    work: &mut Work,
) -> Option<Vec<Vec<u8>>> {
    let mut multivalued = None;
    for indexed in fields {
        if indexed.is_multivalued() {
            multivalued = Some((key.len(), distinct_components(indexed, document, work)?));
        } else {
            indexed.field.with_first(document, |value| keys::push(&mut key, value));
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

/// Returns the components of an array or text field, or `None` if there are too many.
fn distinct_components(
    indexed: &IndexedField,
    document: Value<'_>,
    work: &mut Work,
) -> Option<BTreeSet<Vec<u8>>> {
    let mut components = BTreeSet::new();
    let is_large = indexed.field.any(document, |value| {
        work.count_visits(1);
        if !indexed.text {
            components.insert(keys::component(value));
            return components.len() > limits::INDEX_DOCUMENT_VALUES_MAX;
        }
        terms::any(&value.as_str().unwrap_or_default(), |term| {
            work.count_visits(1);
            components.insert(keys::string(term.as_bytes()));
            components.len() > limits::INDEX_DOCUMENT_TERMS_MAX
        })
    });
    if components.is_empty() {
        // Queries on the other fields of the index must still find the document.
        components.insert(vec![keys::NO_VALUES]);
    }
    (!is_large).then_some(components)
}
