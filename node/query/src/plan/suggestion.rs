//! Suggests an index that the planner would prefer to all existing ones.

use rookery_database::indexes::{Index, IndexedField, Layout};
use rookery_json::paths::Field;
use rookery_proto::index::v1::{IndexDefinition, IndexField};
use serde_json::json;

use super::{Access, Fit, Planner};
use crate::{limits, parser::quote, syntax::last_name};

/// Leaves room for the number that makes a name unique.
const NAME_BYTES_MAX: usize = limits::INDEX_NAME_BYTES_MAX - 3;

/// Returns a definition as JSON. If that index exists but is not ready, adds a note instead.
pub(super) fn suggest(
    planner: &Planner<'_>,
    best: Option<&Access>,
    existing: &[Index],
    notes: &mut Vec<String>,
) -> Option<String> {
    let collection = planner.query.collection.as_ref()?;
    let mut definition = match best {
        None => aggregate_index(planner).or_else(|| field_index(planner, Fit::default()))?,
        Some(Access::Index(scan)) if !is_unique_lookup(&scan.index, scan.fit) => {
            field_index(planner, scan.fit)?
        }
        Some(_) => return None,
    };
    definition.name = unused_name(&format!("{collection}/{}", definition.name), existing)?;
    definition.collection.clone_from(collection);
    let layout = Layout::parse(&definition).ok()?;
    if let Some(index) = existing.iter().find(|index| index.layout == layout) {
        notes.push(format!("the index {} would fit, but it is not ready", quote(&index.name)));
        return None;
    }
    Some(to_json(&definition))
}

fn is_unique_lookup(index: &Index, fit: Fit) -> bool {
    matches!(&index.layout, Layout::Fields { fields, unique: true } if fields.len() == fit.fixed_fields)
}

fn aggregate_index(planner: &Planner<'_>) -> Option<IndexDefinition> {
    let grouping = planner.storable_grouping().filter(|it| !it.keys.is_empty())?;
    let keys: Vec<&Field> = grouping.keys.iter().map(|key| key.field()).collect::<Option<_>>()?;
    Some(IndexDefinition {
        name: format!("TotalsBy{}", joined_names(keys.iter().copied())),
        group_by: keys.iter().map(ToString::to_string).collect(),
        sum: grouping.sums.iter().map(ToString::to_string).collect(),
        ..IndexDefinition::default()
    })
}

/// Lists the fixed fields, followed by a field with a range or by the `order by` fields, whichever fits better.
fn field_index(planner: &Planner<'_>, current: Fit) -> Option<IndexDefinition> {
    let bounds = &planner.bounds;
    let mut fixed = Vec::new();
    for field in bounds.fields() {
        if can_append(&fixed, field) && bounds.is_fixed(field) {
            fixed.push(field.clone());
        }
    }
    let mut ranged = fixed.clone();
    ranged.extend(bounds.fields().find(|field| can_append(&fixed, field)).cloned());
    let mut ordered = fixed;
    for field in planner.indexable_order().unwrap_or_default() {
        let field = IndexedField { field: field.clone(), text: false };
        if can_append(&ordered, &field) {
            ordered.push(field);
        }
    }
    let fields = if planner.fit(&ordered) > planner.fit(&ranged) { ordered } else { ranged };
    (!fields.is_empty() && planner.fit(&fields) > current).then(|| IndexDefinition {
        name: format!("By{}", joined_names(fields.iter().map(|it| &it.field))),
        fields: fields
            .iter()
            .map(|it| IndexField { path: it.field.to_string(), text: it.text })
            .collect(),
        ..IndexDefinition::default()
    })
}

fn can_append(fields: &[IndexedField], next: &IndexedField) -> bool {
    let conflicts = |it: &IndexedField| {
        it.field == next.field || (it.is_multivalued() && next.is_multivalued())
    };
    fields.len() < limits::INDEX_FIELDS_MAX && !fields.iter().any(conflicts)
}

fn joined_names<'a>(fields: impl Iterator<Item = &'a Field>) -> String {
    let names = fields.map(|field| {
        let mut letters = last_name(&field.path).chars().filter(|it| it.is_alphanumeric());
        let initial = letters.next().map(|it| it.to_ascii_uppercase());
        initial.into_iter().chain(letters).collect::<String>()
    });
    names.collect::<Vec<_>>().join("And")
}

/// Avoids the names of existing indexes, because creating the suggested index would replace an index with the same
/// name.
fn unused_name(name: &str, existing: &[Index]) -> Option<String> {
    let name = (0..=NAME_BYTES_MAX).rev().find_map(|end| name.get(..end))?;
    let numbered = (2..=existing.len() + 1).map(|number| format!("{name}{number}"));
    std::iter::once(name.to_owned())
        .chain(numbered)
        .find(|name| existing.iter().all(|index| index.name != *name))
}

fn to_json(definition: &IndexDefinition) -> String {
    let mut json = json!({ "name": definition.name, "collection": definition.collection });
    let field = |it: &IndexField| {
        if it.text { json!({ "path": it.path, "text": true }) } else { json!({ "path": it.path }) }
    };
    if definition.fields.is_empty() {
        json["group_by"] = json!(definition.group_by);
    } else {
        json["fields"] = definition.fields.iter().map(field).collect();
    }
    if !definition.sum.is_empty() {
        json["sum"] = json!(definition.sum);
    }
    json.to_string()
}
