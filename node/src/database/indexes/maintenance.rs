//! Updates the indexes when a document changes, and enforces unique indexes.

use std::{
    collections::BTreeMap,
    ops::{Bound, ControlFlow},
    rc::Rc,
};

use rookery_proto::{
    index::v1::IndexState,
    log::v1::{DocumentRecord, Refusal},
};

use super::{Group, Index, accounting::SizeChange, catalog, entries::Entries, keys};
use crate::{
    database::{
        check::over_limit,
        context::Context,
        records::{self, Prefix},
    },
    limits,
    results::{Error, Stop, refusal, with},
    storage::Overlay,
};

/// The index work of one log entry.
#[derive(Default)]
pub(in crate::database) struct Maintenance {
    /// The parsed indexes of the collections that the entry has written to.
    by_collection: BTreeMap<String, Rc<[Index]>>,
    claims: Vec<Claim>,
    pub work: Work,
}

impl Maintenance {
    /// Forgets the claims of writes that have been checked or rolled back.
    pub fn without_claims(self) -> Self {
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

/// The number and size of the entries and groups that were changed, and the cost of computing them.
#[derive(Default)]
pub(in crate::database) struct Work {
    pub(super) entries: usize,
    bytes: usize,
    pub(super) scan_bytes: usize,
}

impl Work {
    pub(super) fn count(&mut self, bytes: usize) {
        self.entries += 1;
        self.bytes += bytes;
    }

    /// Charges the worst case, in which each path scans all of the JSON.
    pub(super) fn count_scan(&mut self, json_bytes: usize, paths: usize) {
        self.scan_bytes = self.scan_bytes.saturating_add(json_bytes.saturating_mul(paths));
    }

    /// Charges for array elements or terms, which take time even if they add no entry.
    pub(super) fn count_visits(&mut self, visits: usize) {
        self.scan_bytes = self.scan_bytes.saturating_add(visits * limits::INDEX_VISIT_BYTES);
    }

    /// Returns whether background work must continue in another log entry.
    pub fn fills_step(&self) -> bool {
        self.entries >= limits::INDEX_STEP_ENTRIES_MAX
            || self.bytes >= limits::INDEX_STEP_BYTES_MAX
            || self.scan_bytes >= limits::INDEX_STEP_SCAN_BYTES_MAX
    }

    /// Refuses a batch that exceeds the limits on index work.
    pub fn check_batch(&self) -> Result<(), Refusal> {
        let (entries_max, bytes_max) =
            (limits::INDEX_BATCH_ENTRIES_MAX, limits::INDEX_BATCH_BYTES_MAX);
        if self.entries <= entries_max && self.bytes <= bytes_max {
            return self.check_scan();
        }
        let why = format!(
            "a batch can change at most {entries_max} index entries with a total of {bytes_max} bytes; split the batch"
        );
        Err(over_limit("writes", why))
    }

    fn check_scan(&self) -> Result<(), Refusal> {
        let max = limits::INDEX_BATCH_SCAN_BYTES_MAX;
        if self.scan_bytes <= max {
            return Ok(());
        }
        let why = format!(
            "a batch can scan at most {max} bytes to update indexes, and each indexed path scans the document again; \
             split the batch"
        );
        Err(over_limit("writes", why))
    }
}

/// Replaces the entries of a document's old version with those of its new version.
pub(in crate::database) fn update(
    context: &mut Context<'_, '_>,
    id: &str,
    old: Option<&DocumentRecord>,
    new: Option<&DocumentRecord>,
) -> Result<(), Error> {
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
) -> Result<(), Error> {
    if collection.is_empty() || old == new {
        return Ok(());
    }
    for index in active_indexes(context, collection)?.iter() {
        let work = &mut context.indexes.work;
        let old = old.map(|json| Entries::new(index, id, json, work)).unwrap_or_default();
        let new = new.map(|json| Entries::new(index, id, json, work)).unwrap_or_default();
        if let Some(prefix) = new.unique_prefix(index, id).filter(|_| old.keys != new.keys) {
            let claim = Claim {
                index_name: index.name.clone(),
                id: id.to_owned(),
                prefix: prefix.to_vec(),
            };
            context.indexes.claims.push(claim);
        }
        if index.state == IndexState::Ready || id <= index.cursor.as_str() {
            write_difference(context.state, index, id, &old, &new, &mut context.indexes.work)?
                .apply(context, index.id)?;
        }
    }
    Ok(())
}

fn active_indexes(context: &mut Context<'_, '_>, collection: &str) -> Result<Rc<[Index]>, Error> {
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
    state: &mut Overlay<'_>,
    index: &Index,
    id: &str,
    old: &Entries,
    new: &Entries,
    work: &mut Work,
) -> Result<SizeChange, Error> {
    let mut size = SizeChange::default();
    let value = u16::try_from(id.len()).map_err(|error| Error::corrupt("ID", error))?.to_be_bytes();
    for key in old.keys.iter().filter(|key| new.keys.binary_search(key).is_err()) {
        state.replace(key, Some(value.as_slice()), None);
        size.record(key, Some(value.as_slice()), None);
        work.count(key.len());
    }
    for key in new.keys.iter().filter(|key| old.keys.binary_search(key).is_err()) {
        state.replace(key, None, Some(value.to_vec()));
        size.record(key, None, Some(value.as_slice()));
        work.count(key.len());
    }
    let added = new.groups.keys().filter(|components| !old.groups.contains_key(*components));
    for components in old.groups.keys().chain(added) {
        let (old, new) = (old.groups.get(components), new.groups.get(components));
        if old != new {
            let key = [index.group_prefix().as_slice(), components.as_slice()].concat();
            work.count(update_group(state, &key, old, new, &mut size)?);
        }
    }
    Ok(size)
}

/// Replaces a document's contribution to a group, and deletes the group if it is empty. Returns the bytes written.
fn update_group(
    state: &mut Overlay<'_>,
    key: &[u8],
    old: Option<&Group>,
    new: Option<&Group>,
    size: &mut SizeChange,
) -> Result<usize, Error> {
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
    let bytes = key.len() + value.as_ref().map_or(0, Vec::len);
    size.record(key, stored.as_deref(), value.as_deref());
    state.replace(key, stored.as_deref(), value);
    Ok(bytes)
}

/// Refuses a batch whose final state violates a unique index.
pub(in crate::database) fn check_unique(context: &Context<'_, '_>) -> Result<(), Stop> {
    for Claim { index_name, id, prefix } in &context.indexes.claims {
        // The other ID is not a secret, because write access to a database includes read access.
        if let Some(other_id) = find_duplicate(context.state, prefix, id)? {
            let message = format!(
                "the documents `{id}` and `{other_id}` would have the same values in the unique index `{index_name}`; \
                 change one of them"
            );
            let refusal = with(refusal("UNIQUE_VIOLATION", message), "index", index_name);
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
