//! The stored definitions and states of all indexes.
//!
//! The indexes of a collection share one record, so that a write needs one lookup.
//!
//! **Invariant:** a name belongs to one index, or to a ready index and a newer replacement that is not ready.

use std::{collections::BTreeMap, ops::ControlFlow};

use prost::Message as _;
use rookery_proto::{
    Reason,
    index::v1::{IndexDefinition, IndexState},
    log::v1::{IndexRecord, IndexRemovalRecord, IndexesRecord, Refusal},
    refusal::refusal_at,
};
use rookery_state::{results::Error, storage::Overlay};

use super::Index;
use crate::{
    context::Context,
    records::{self, Prefix, Records},
    sizes,
};

/// A working copy of all indexes. [`Catalog::save`] writes the changes.
pub(super) struct Catalog {
    /// The indexes by ID, which is their order of creation.
    pub indexes: BTreeMap<u32, IndexRecord>,
    /// The keys of the records that were loaded.
    keys: Vec<Vec<u8>>,
}

impl Catalog {
    pub(super) fn load(state: &impl Records) -> Result<Self, Error> {
        let mut catalog = Self { indexes: BTreeMap::new(), keys: Vec::new() };
        state.each(&[Prefix::Indexes as u8], &[], |key, value| {
            let IndexesRecord { indexes } = records::parse(&value)?;
            catalog.indexes.extend(indexes.into_iter().map(|index| (index.id, index)));
            catalog.keys.push(key.to_vec());
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(catalog)
    }

    /// Returns the index with this name, followed by its replacement if it has one.
    pub(super) fn named(&self, name: &str) -> Vec<IndexRecord> {
        self.indexes.values().filter(|index| name_of(index) == name).cloned().collect()
    }

    /// Returns the most recent index with this name.
    pub(super) fn latest(&self, name: &str) -> Result<IndexRecord, Refusal> {
        self.named(name).pop().ok_or_else(not_found)
    }

    /// Removes the indexes with this name that match `filter`, and schedules the removal of their entries.
    pub(super) fn retire(
        &mut self,
        state: &mut Overlay<'_>,
        name: &str,
        filter: impl Fn(&IndexRecord) -> bool,
    ) -> Result<(), Error> {
        for index in self.named(name).into_iter().filter(filter) {
            self.indexes.remove(&index.id);
            schedule_removal(state, &index, index.definition.clone())?;
        }
        Ok(())
    }

    /// Marks an index as ready, and retires the one that it replaces.
    pub(super) fn finish(
        &mut self,
        state: &mut Overlay<'_>,
        index: IndexRecord,
    ) -> Result<(), Error> {
        self.retire(state, name_of(&index), |other| other.id != index.id)?;
        self.end_build(index, IndexState::Ready);
        Ok(())
    }

    /// Marks an index as disabled or failed, and schedules the removal of its entries.
    pub(super) fn deactivate(
        &mut self,
        state: &mut Overlay<'_>,
        index: IndexRecord,
        new_state: IndexState,
    ) -> Result<(), Error> {
        schedule_removal(state, &index, None)?;
        self.end_build(index, new_state);
        Ok(())
    }

    fn end_build(&mut self, index: IndexRecord, state: IndexState) {
        let index =
            IndexRecord { state: state.into(), cursor: String::new(), documents: 0, ..index };
        self.indexes.insert(index.id, index);
    }

    /// Writes the records that have changed, and the summary in the settings.
    pub(super) fn save(self, context: &mut Context<'_, '_>) -> Result<(), Error> {
        let is_building = self.indexes.values().any(|index| index.state() == IndexState::Building);
        context.settings.0.has_index_work = is_building || !removals(context.state, 1)?.is_empty();
        context.settings.0.has_indexes =
            self.indexes.values().any(|index| is_active(index.state()));
        let mut by_key: BTreeMap<Vec<u8>, IndexesRecord> =
            self.keys.into_iter().map(|key| (key, IndexesRecord::default())).collect();
        for index in self.indexes.into_values() {
            by_key
                .entry(Prefix::Indexes.key(collection_of(&index)))
                .or_default()
                .indexes
                .push(index);
        }
        for (key, record) in by_key {
            let old = context.state.get(&key)?;
            let new = (!record.indexes.is_empty()).then(|| record.encode_to_vec());
            if old != new {
                context.state.replace(&key, old.as_deref(), new);
            }
        }
        context.settings.save(context.state)
    }
}

/// Parses the record of a collection.
pub(super) fn parse(record: Option<&[u8]>) -> Result<Vec<Index>, Error> {
    let IndexesRecord { indexes } = records::parse(record.unwrap_or_default())?;
    indexes.into_iter().map(Index::parse).collect()
}

/// Returns whether writes maintain an index in this state.
pub(super) fn is_active(state: IndexState) -> bool {
    matches!(state, IndexState::Building | IndexState::Stopped | IndexState::Ready)
}

pub(super) fn name_of(index: &IndexRecord) -> &str {
    index.definition.as_ref().map_or("", |definition| &definition.name)
}

fn collection_of(index: &IndexRecord) -> &str {
    index.definition.as_ref().map_or("", |definition| &definition.collection)
}

/// Returns the number of documents in the collection of an index.
pub(super) fn document_count(state: &impl Records, index: &IndexRecord) -> Result<u64, Error> {
    let record = state.bytes(&records::collection_size_key(collection_of(index)))?;
    Ok(sizes::size(record.as_deref())?.documents)
}

pub(super) fn not_found() -> Refusal {
    refusal_at(Reason::NotFound, "name", "no index with this name exists in the database")
}

/// Returns the first `count_max` pending removals.
pub(super) fn removals(
    state: &impl Records,
    count_max: usize,
) -> Result<Vec<IndexRemovalRecord>, Error> {
    let mut found = Vec::new();
    state.each(&[Prefix::IndexRemoval as u8], &[], |_, value| {
        found.push(records::parse(&value)?);
        Ok(if found.len() < count_max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    Ok(found)
}

fn schedule_removal(
    state: &mut Overlay<'_>,
    index: &IndexRecord,
    definition: Option<IndexDefinition>,
) -> Result<(), Error> {
    let may_have_entries = index.state() == IndexState::Ready || !index.cursor.is_empty();
    if may_have_entries && document_count(state, index)? > 0 {
        let removal = IndexRemovalRecord { id: index.id, definition, cursor: Vec::new() };
        state.put(&Prefix::IndexRemoval.key(index.id.to_be_bytes()), removal.encode_to_vec())?;
    }
    Ok(())
}
