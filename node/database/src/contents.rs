//! Reads the content and the definitions of a database from one view of the store, for an export.

use std::{collections::BTreeMap, ops::ControlFlow, sync::Arc};

use prost::Message;
use rookery_proto::{
    index::v1::IndexState,
    log::v1::{
        BackupIndex, DocumentRecord, IndexRecord, IndexesRecord, SettingsRecord, ValueRecord,
    },
};
use rookery_state::storage::{Read, Space};

use super::{
    Error, attachments, counters,
    records::{self, Keyspace, Prefix, Records as _},
    settings::Settings,
};
use crate::limits;

/// Cursors over the documents, the values and the sequences of a database.
pub struct Contents {
    read: Arc<dyn Read>,
    space: Space,
    last_id: String,
    last_key: String,
    last_prefix: String,
}

impl Contents {
    /// Starts reading the database in `space`.
    pub fn new(read: Arc<dyn Read>, space: Space) -> Self {
        Self {
            read,
            space,
            last_id: String::new(),
            last_key: String::new(),
            last_prefix: String::new(),
        }
    }

    /// Continues the documents after this ID.
    pub fn skip_to(&mut self, id: &str) {
        id.clone_into(&mut self.last_id);
    }

    /// Returns the next documents in ID order, or an empty list at the end.
    pub fn next_documents(&mut self) -> Result<Vec<(String, DocumentRecord)>, Error> {
        next_page(
            &Keyspace { read: &*self.read, space: self.space },
            Prefix::Document,
            &mut self.last_id,
        )
    }

    /// Returns the next values in key order, or an empty list at the end.
    pub fn next_values(&mut self) -> Result<Vec<(String, ValueRecord)>, Error> {
        next_page(
            &Keyspace { read: &*self.read, space: self.space },
            Prefix::Value,
            &mut self.last_key,
        )
    }

    /// Returns the next ID prefixes in order, each with its last number, or an empty list at the end.
    pub fn next_sequences(&mut self) -> Result<Vec<(String, u64)>, Error> {
        next_page(
            &Keyspace { read: &*self.read, space: self.space },
            Prefix::LastNumber,
            &mut self.last_prefix,
        )
    }

    /// Returns the settings.
    pub fn settings(&self) -> Result<SettingsRecord, Error> {
        Ok(Settings::load(&Keyspace { read: &*self.read, space: self.space })?.0)
    }

    /// Returns the indexes in the order of their names. A replacement that is not ready is left out.
    pub fn indexes(&self) -> Result<Vec<BackupIndex>, Error> {
        let mut all: Vec<IndexRecord> = Vec::new();
        let state = Keyspace { read: &*self.read, space: self.space };
        state.each(&Prefix::Indexes.key(""), &[], |_, record| {
            all.extend(records::parse::<IndexesRecord>(&record)?.indexes);
            Ok(ControlFlow::Continue(()))
        })?;
        all.sort_by_key(|index| index.id);
        let mut by_name = BTreeMap::new();
        for index in all {
            let name = index.definition.as_ref().map(|it| it.name.clone());
            let disabled = index.state() == IndexState::Disabled;
            by_name.entry(name).or_insert(BackupIndex { definition: index.definition, disabled });
        }
        Ok(by_name.into_values().collect())
    }

    /// Returns the counters of a document.
    pub fn counters(&self, id: &str) -> Result<BTreeMap<String, i64>, Error> {
        counters::load(&Keyspace { read: &*self.read, space: self.space }, id)
    }

    /// Returns one chunk of an attachment's content.
    pub fn chunk(&self, content_id: &[u8], number: u32) -> Result<Vec<u8>, Error> {
        attachments::chunk(&Keyspace { read: &*self.read, space: self.space }, content_id, number)
    }
}

fn next_page<M: Message + Default>(
    state: &Keyspace<'_>,
    prefix: Prefix,
    last: &mut String,
) -> Result<Vec<(String, M)>, Error> {
    let (mut page, mut bytes) = (Vec::new(), 0);
    // Appending a zero byte gives the first key after the last one.
    state.each(&prefix.key(""), &prefix.key(format!("{last}\0")), |key, record| {
        page.push((records::name_in(key)?, records::parse(&record)?));
        bytes += record.len();
        let is_full =
            bytes >= limits::EXPORT_MESSAGE_BYTES_MAX || page.len() == limits::PAGE_SIZE_MAX;
        Ok(if is_full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    if let Some((name, _)) = page.last() {
        last.clone_from(name);
    }
    Ok(page)
}
