//! Builds and removes indexes in bounded steps, one for each `RunDue` entry.
//!
//! The cursors are replicated state, so a new leader simply continues. Removals come before builds, so that repeated
//! resets cannot pile up unused entries.

use std::ops::ControlFlow;

use prost::Message as _;
use rookery_proto::{
    index::v1::{Duplicate, IndexState},
    log::v1::{IndexRecord, IndexRemovalRecord},
};
use rookery_state::{
    results::{Error, Stop},
    storage::Overlay,
};

use super::{
    Index,
    accounting::{self, SizeChange},
    catalog::{self, Catalog},
    entries::Entries,
    maintenance::{active_indexes, entries_within, find_duplicate, read_source, write_difference},
};
use crate::{
    StoredDocument,
    context::Context,
    cost, limits,
    records::{self, Prefix, Records as _},
};

/// Continues the oldest removal or build. The log entry must not change documents afterwards, because it may have cached
/// the old cursors.
pub(crate) fn run_step(context: &mut Context<'_, '_>, is_idle: bool) -> Result<(), Stop> {
    if !context.settings.0.has_index_work {
        return Ok(());
    }
    let mut catalog = Catalog::load(context.state)?;
    let building =
        catalog.indexes.values().find(|index| index.state() == IndexState::Building).cloned();
    if let Some(removal) = catalog::removals(context.state, 1)?.pop() {
        remove_entries(context.state, removal)?.apply(context)?;
    } else if let Some(mut index) = building {
        if accounting::is_out_of_space(context)? {
            index.set_state(IndexState::Stopped);
            catalog.indexes.insert(index.id, index);
        } else if !back_fill(context, &mut index, is_idle)? {
            catalog.indexes.insert(index.id, index);
        } else if index.duplicates.is_empty() && index.expensive_document_id.is_empty() {
            catalog.finish(context.state, index)?;
        } else {
            catalog.deactivate(context.state, index, IndexState::Failed)?;
        }
    }
    Ok(catalog.save(context)?)
}

/// Returns whether the next step removes entries.
pub(crate) fn is_removing(state: &impl records::Records) -> Result<bool, Error> {
    Ok(!catalog::removals(state, 1)?.is_empty())
}

/// Indexes the next documents after the cursor. Returns true if the build has ended.
fn back_fill(
    context: &mut Context<'_, '_>,
    record: &mut IndexRecord,
    is_idle: bool,
) -> Result<bool, Stop> {
    let index = Index::parse(record.clone())?;
    let factor = if is_idle { limits::INDEX_IDLE_STEP_FACTOR } else { 1 };
    let (ids, is_last_step) =
        next_ids(context.state, &index, factor * limits::INDEX_STEP_DOCUMENTS_MAX)?;
    let (cost_max, mut json_bytes) = (context.cost() + limits::STEP_COST_MAX, 0);
    let mut lookup = context.state.ascending();
    let mut key = records::document_key("");
    let prefix_bytes = key.len();
    for id in ids {
        if context.cost() >= cost_max || json_bytes >= factor * limits::INDEX_STEP_JSON_BYTES_MAX {
            return Ok(false);
        }
        key.truncate(prefix_bytes);
        key.extend_from_slice(id.as_bytes());
        let stored = lookup(context.state, &key)?.ok_or_else(|| records::missing("document"))?;
        let document = StoredDocument::parse(context.state.space(), &id, &stored)?;
        json_bytes += document.json.len();
        let Some(entries) = affordable_entries(context, &index, &id, document.json)? else {
            record.expensive_document_id = id;
            return Ok(true);
        };
        if let Some(prefix) = entries.unique_prefix(&index, &id)
            && let Some(first_id) = find_duplicate(context.state, prefix, &id)?
        {
            record.duplicates.push(Duplicate { first_id, second_id: id.clone() });
        }
        write_difference(context, &index, &id, &Entries::default(), &entries)?;
        record.cursor = id;
        record.documents += 1;
        if record.duplicates.len() >= limits::INDEX_EXAMPLES_MAX {
            return Ok(true);
        }
    }
    Ok(is_last_step)
}

/// Returns a document's entries in a new index, or `None` if they would make the document too expensive to delete.
fn affordable_entries(
    context: &mut Context<'_, '_>,
    index: &Index,
    id: &str,
    json: &[u8],
) -> Result<Option<Entries>, Stop> {
    let source = read_source(context, json)?;
    let mut allowance = limits::DOCUMENT_BUILD_COST_MAX.saturating_sub(source.cost);
    let entries = entries_within(context, index, id, &source, &mut allowance)?;
    if entries.as_ref().is_some_and(|it| it.cost > limits::DOCUMENT_BUILD_UNCHECKED_COST_MAX) {
        let others = active_indexes(context, &index.collection)?;
        for other in others.iter().filter(|other| other.id != index.id && other.covers(id)) {
            if entries_within(context, other, id, &source, &mut allowance)?.is_none() {
                return Ok(None);
            }
        }
    }
    Ok(entries)
}

/// Returns the IDs for one step, and whether they are the last ones of the collection.
fn next_ids(
    state: &Overlay<'_>,
    index: &Index,
    count_max: usize,
) -> Result<(Vec<String>, bool), Error> {
    let prefix = records::collection_prefix(&index.collection);
    let after_cursor = [prefix.as_slice(), index.cursor.as_bytes(), &[0]].concat();
    let mut ids = Vec::new();
    let is_at_end = state.each(&prefix, &after_cursor, |key, _| {
        if ids.len() == count_max {
            return Ok(ControlFlow::Break(()));
        }
        ids.push(records::text(key.get(prefix.len()..).unwrap_or_default())?);
        Ok(ControlFlow::Continue(()))
    })?;
    Ok((ids, is_at_end))
}

/// Removes the next batch of entries and groups. A range deletion is not possible, because each record must be removed
/// from the state hash.
fn remove_entries(
    state: &mut Overlay<'_>,
    removal: IndexRemovalRecord,
) -> Result<SizeChange, Error> {
    let id = removal.id.to_be_bytes();
    let mut spent = 0;
    let mut found = Vec::new();
    let mut next_key = None;
    for table in [Prefix::IndexEntry, Prefix::IndexGroup] {
        state.each(&table.key(id), &removal.cursor, |key, value| {
            if spent >= limits::STEP_COST_MAX {
                next_key.get_or_insert_with(|| key.to_vec());
                return Ok(ControlFlow::Break(()));
            }
            spent += cost::of_rewrite(key.len() + value.len());
            found.push((key.to_vec(), value));
            Ok(ControlFlow::Continue(()))
        })?;
    }
    let mut size = SizeChange::default();
    for (key, value) in found {
        size.record(&key, Some(value.as_slice()), None);
        state.replace(&key, Some(value.as_slice()), None);
    }
    let key = Prefix::IndexRemoval.key(id);
    if let Some(cursor) = next_key {
        state.put(&key, IndexRemovalRecord { cursor, ..removal }.encode_to_vec())?;
    } else {
        state.delete(&key)?;
    }
    Ok(size)
}
