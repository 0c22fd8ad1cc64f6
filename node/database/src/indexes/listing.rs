//! Lists the indexes with their state, progress and size.

use std::ops::ControlFlow;

use rookery_proto::{
    index::v1::{self as api, IndexState, ListIndexesRequest, ListIndexesResponse},
    log::v1::{IndexRecord, Refusal},
};
use rookery_state::results::{Error, Stop};

use super::{
    Index,
    catalog::{self, Catalog, name_of},
    definition::check_name,
    split_entry,
};
use crate::{
    limits,
    records::{Keyspace, Records as _},
    requests::{ReadRequest, Reader, View},
};

impl ReadRequest for ListIndexesRequest {
    /// The name of the index, or `None` for all indexes.
    type Query = Option<String>;
    type Response = ListIndexesResponse;

    fn stale_ok(&self) -> bool {
        self.stale_ok
    }

    fn query(&self, _: Reader) -> Result<Self::Query, Refusal> {
        if self.name.is_empty() {
            return Ok(None);
        }
        check_name(&self.name).map(|()| Some(self.name.clone()))
    }

    fn answer(name: &Self::Query, _: Reader, view: &View<'_>) -> Result<Self::Response, Stop> {
        let state = Keyspace { read: view.read, space: view.space };
        let is_wanted = |candidate: &str| name.as_deref().is_none_or(|name| name == candidate);
        let catalog = Catalog::load(&state)?;
        let mut indexes = Vec::new();
        for record in catalog.indexes.values().filter(|record| is_wanted(name_of(record))) {
            let mut older = catalog.indexes.range(..record.id);
            let replacement = older.any(|(_, other)| name_of(other) == name_of(record));
            indexes.push(api::Index { replacement, ..describe(&state, record, name.is_some())? });
        }
        for removal in catalog::removals(&state, limits::INDEXES_MAX)? {
            let definition = removal.definition;
            if definition.as_ref().is_some_and(|definition| is_wanted(&definition.name)) {
                let state = IndexState::Removing.into();
                indexes.push(api::Index { definition, state, ..api::Index::default() });
            }
        }
        if name.is_some() && indexes.is_empty() {
            return Err(catalog::not_found().into());
        }
        indexes.sort_by_cached_key(|index| index.definition.as_ref().map(|it| it.name.clone()));
        Ok(ListIndexesResponse { indexes, position: Some(view.position) })
    }
}

fn describe(
    state: &Keyspace<'_>,
    record: &IndexRecord,
    count_entries: bool,
) -> Result<api::Index, Error> {
    let index = Index::parse(record.clone())?;
    let documents = catalog::document_count(state, record)?;
    // Writes do not update the progress, so it is an estimate if the collection changes during the build.
    let documents_indexed = if index.state == IndexState::Ready {
        documents
    } else {
        record.documents.min(documents.saturating_sub(1))
    };
    let mut listed = api::Index {
        definition: record.definition.clone(),
        state: record.state,
        revision: record.revision,
        documents_indexed,
        documents_left: documents - documents_indexed,
        duplicates: record.duplicates.clone(),
        expensive_document_id: record.expensive_document_id.clone(),
        ..api::Index::default()
    };
    if !catalog::is_active(index.state) {
        return Ok(listed);
    }
    let mut is_complete = state.each(&index.large_prefix(), &[], |key, value| {
        if listed.large_document_ids.len() < limits::INDEX_EXAMPLES_MAX {
            listed.large_document_ids.push(split_entry(key, &value)?.1.to_owned());
        }
        Ok(increment(&mut listed.large_documents, limits::INDEX_COUNTED_LARGE_MAX))
    })?;
    if count_entries {
        let mut bytes = 0;
        for prefix in [index.entry_prefix(), index.group_prefix()] {
            is_complete &= state.each(&prefix, &[], |key, value| {
                bytes += key.len() + value.len();
                if bytes > limits::INDEX_COUNTED_BYTES_MAX {
                    return Ok(ControlFlow::Break(()));
                }
                Ok(increment(&mut listed.entries, limits::INDEX_COUNTED_ENTRIES_MAX))
            })?;
        }
    }
    Ok(api::Index { counts_truncated: !is_complete, ..listed })
}

fn increment(count: &mut u64, max: u64) -> ControlFlow<()> {
    if *count == max {
        return ControlFlow::Break(());
    }
    *count += 1;
    ControlFlow::Continue(())
}
