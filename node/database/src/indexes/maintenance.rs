//! Updates the indexes when a document changes, and enforces unique indexes.

use std::{
    collections::BTreeMap,
    ops::{Bound, ControlFlow},
    rc::Rc,
};

use rookery_proto::{
    Reason,
    log::v1::{DocumentRecord, Refusal},
    refusal::{refusal, with},
};
use rookery_state::{
    results::{Error, Stop},
    storage::Overlay,
};

use super::{
    Group, Index, accounting::SizeChange, catalog, entries::Entries, keys, source::Source,
};
use crate::{
    check::over_limit,
    context::Context,
    cost, limits,
    records::{self, Prefix},
};

/// The index state of one log entry.
#[derive(Default)]
pub(crate) struct Maintenance {
    /// The parsed indexes of the collections that the entry has written to.
    by_collection: BTreeMap<String, Rc<[Index]>>,
    claims: Vec<Claim>,
}

impl Maintenance {
    /// Forgets the claims of writes that have been checked or rolled back.
    pub(crate) fn without_claims(self) -> Self {
        Self { claims: Vec::new(), ..self }
    }
}

/// The values that a document claims in a unique index. Claims are checked at the end of the batch, so that documents
/// can swap their values.
struct Claim {
    index_name: String,
    id: String,
    prefix: Vec<u8>,
}

/// Replaces the entries of a document's old version with those of its new version.
pub(crate) fn update(
    context: &mut Context<'_, '_>,
    id: &str,
    old: Option<&DocumentRecord>,
    new: Option<&DocumentRecord>,
) -> Result<(), Stop> {
    if !context.settings.0.has_indexes {
        return Ok(());
    }
    if let (Some(old), Some(new)) = (old, new)
        && old.collection == new.collection
    {
        return update_collection(context, &new.collection, id, Some(&old.json), Some(&new.json));
    }
    if let Some(old) = old {
        update_collection(context, &old.collection, id, Some(&old.json), None)?;
    }
    new.map_or(Ok(()), |new| update_collection(context, &new.collection, id, None, Some(&new.json)))
}

fn update_collection(
    context: &mut Context<'_, '_>,
    collection: &str,
    id: &str,
    old: Option<&[u8]>,
    new: Option<&[u8]>,
) -> Result<(), Stop> {
    if collection.is_empty() || old == new {
        return Ok(());
    }
    let indexes = active_indexes(context, collection)?;
    if indexes.is_empty() {
        return Ok(());
    }
    let new = new.map(|json| new_entries(context, &indexes, id, json)).transpose()?;
    let mut new = new.into_iter().flatten();
    let old = old.map(|json| read_source(context, json)).transpose()?;
    for index in indexes.iter() {
        let new = new.next().unwrap_or_default();
        let unique_prefix = new.unique_prefix(index, id);
        // A build has not yet checked the cost of a document after its cursor, so a deletion must not compute its entries.
        let old = match old.as_ref().filter(|_| index.covers(id) || unique_prefix.is_some()) {
            Some(old) => context
                .metered(usize::MAX, |budget| Entries::new(index, id, old, budget))
                .ok_or_else(cost::exceeded)?,
            None => Entries::default(),
        };
        if let Some(prefix) = unique_prefix.filter(|_| old.keys != new.keys) {
            let claim = Claim {
                index_name: index.name.clone(),
                id: id.to_owned(),
                prefix: prefix.to_vec(),
            };
            context.indexes.claims.push(claim);
        }
        if index.covers(id) {
            write_difference(context, index, id, &old, &new)?;
        }
    }
    Ok(())
}

/// Computes the entries of a new version for each index. Refuses a document that would be too expensive to delete.
fn new_entries(
    context: &mut Context<'_, '_>,
    indexes: &[Index],
    id: &str,
    json: &[u8],
) -> Result<Vec<Entries>, Refusal> {
    let source = read_source(context, json)?;
    let mut allowance = limits::DOCUMENT_INDEXES_COST_MAX.saturating_sub(source.cost);
    let entries = indexes.iter().map(|index| {
        entries_within(context, index, id, &source, &mut allowance)?.ok_or_else(|| {
            let why = format!(
                "indexing this document needs too much processing, and the index `{}` exceeds the limit; make the \
                 indexed values smaller, split the document, or delete an index of its collection",
                index.name
            );
            with(over_limit("", why), "index", &index.name)
        })
    });
    entries.collect()
}

/// Locates the members of a document, and charges for it.
pub(super) fn read_source<'a>(
    context: &mut Context<'_, '_>,
    json: &'a [u8],
) -> Result<Source<'a>, Refusal> {
    let source = Source::new(json);
    context.charge(source.cost).map(|()| source)
}

/// Computes entries, and subtracts [`Entries::cost`] from the document's `allowance`. Returns `None` if that is too small.
pub(super) fn entries_within(
    context: &mut Context<'_, '_>,
    index: &Index,
    id: &str,
    source: &Source<'_>,
    allowance: &mut usize,
) -> Result<Option<Entries>, Refusal> {
    let is_budget_smaller = context.budget() < *allowance;
    match context.metered(*allowance, |budget| Entries::new(index, id, source, budget)) {
        Some(entries) => Ok(rookery_json::cost::spend(allowance, entries.cost).map(|()| entries)),
        None if is_budget_smaller => Err(cost::exceeded()),
        None => Ok(None),
    }
}

pub(super) fn active_indexes(
    context: &mut Context<'_, '_>,
    collection: &str,
) -> Result<Rc<[Index]>, Error> {
    if let Some(indexes) = context.indexes.by_collection.get(collection) {
        return Ok(Rc::clone(indexes));
    }
    let record = context.state.get_cached(&Prefix::Indexes.key(collection))?;
    let mut indexes = catalog::parse(record.as_deref())?;
    indexes.retain(|index| catalog::is_active(index.state));
    let indexes: Rc<[Index]> = indexes.into();
    context.indexes.by_collection.insert(collection.to_owned(), Rc::clone(&indexes));
    Ok(indexes)
}

/// Writes only what differs. `old` must be exactly what the index contains for the document.
pub(super) fn write_difference(
    context: &mut Context<'_, '_>,
    index: &Index,
    id: &str,
    old: &Entries,
    new: &Entries,
) -> Result<(), Stop> {
    let mut size = SizeChange::default();
    let value = u16::try_from(id.len()).map_err(|error| Error::corrupt("ID", error))?.to_be_bytes();
    for key in old.keys.iter().filter(|key| new.keys.binary_search(key).is_err()) {
        context.count(key.len() * limits::COST_INDEX_KEY_BYTE);
        context.state.replace(key, Some(value.as_slice()), None);
        size.record(key, Some(value.as_slice()), None);
    }
    for key in new.keys.iter().filter(|key| old.keys.binary_search(key).is_err()) {
        context.count(key.len() * limits::COST_INDEX_KEY_BYTE);
        context.state.replace(key, None, Some(value.to_vec()));
        size.record(key, None, Some(value.as_slice()));
    }
    let added = new.groups.iter().filter(|(components, _)| !old.groups.contains_key(*components));
    for (components, group) in old.groups.iter().chain(added) {
        context.charge(group.arithmetic_cost())?;
        let (old, new) = (old.groups.get(components), new.groups.get(components));
        if old != new {
            let key = [index.group_prefix().as_slice(), components.as_slice()].concat();
            update_group(context.state, &key, old, new, &mut size)?;
        }
    }
    size.apply(context)?;
    Ok(context.check_cost()?)
}

/// Replaces a document's contribution to a group, and deletes the group if it is empty.
fn update_group(
    state: &mut Overlay<'_>,
    key: &[u8],
    old: Option<&Group>,
    new: Option<&Group>,
    size: &mut SizeChange,
) -> Result<(), Error> {
    let stored = state.get(key)?;
    let mut group = stored.as_deref().map(Group::decode).transpose()?;
    if let Some(old) = old {
        let subtracted = group.as_mut().and_then(|group| group.subtract(old));
        subtracted.ok_or_else(|| Error::corrupt("index group", "it lacks one of its documents"))?;
    }
    if let (Some(group), Some(new)) = (&mut group, new) {
        group.merge(new);
    }
    let value = group.or_else(|| new.cloned()).filter(|group| group.count > 0).map(Group::encode);
    size.record(key, stored.as_deref(), value.as_deref());
    state.replace(key, stored.as_deref(), value);
    Ok(())
}

/// Refuses a batch whose final state violates a unique index.
pub(crate) fn check_unique(context: &Context<'_, '_>) -> Result<(), Stop> {
    for Claim { index_name, id, prefix } in &context.indexes.claims {
        context.check_cost()?;
        // The other ID is not a secret, because write access to a database includes read access.
        if let Some(other_id) = find_duplicate(context.state, prefix, id)? {
            let message = format!(
                "the documents `{id}` and `{other_id}` would have the same values in the unique index `{index_name}`; \
                 change one of them"
            );
            let refusal = with(refusal(Reason::UniqueViolation, message), "index", index_name);
            return Err(
                with(with(refusal, "document_id", id), "other_document_id", other_id).into()
            );
        }
    }
    Ok(())
}

/// Returns a document other than `id` that has an entry with these components.
pub(super) fn find_duplicate(
    state: &Overlay<'_>,
    prefix: &[u8],
    id: &str,
) -> Result<Option<String>, Error> {
    let end = keys::after(prefix);
    let mut other_id = None;
    state.scan(prefix, Bound::Excluded(end.as_slice()), &mut |key, _| {
        other_id =
            key.strip_prefix(prefix).filter(|other| *other != id.as_bytes()).map(records::text);
        if other_id.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    other_id.transpose()
}
