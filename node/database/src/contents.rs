//! Reads all documents and values of a database from one view of the store, for an export.

use std::{collections::BTreeMap, ops::ControlFlow, sync::Arc};

use prost::Message;
use rookery_proto::log::v1::{DocumentRecord, ValueRecord};
use rookery_state::storage::{Read, Space};

use super::{
    Error, attachments, counters,
    records::{self, Keyspace, Prefix, Records as _},
};
use crate::limits;

/// A cursor over the documents of a database, and one over its values.
pub struct Contents {
    read: Arc<dyn Read>,
    space: Space,
    last_id: String,
    last_key: String,
}

impl Contents {
    /// Starts reading the database in `space`.
    pub fn new(read: Arc<dyn Read>, space: Space) -> Self {
        Self { read, space, last_id: String::new(), last_key: String::new() }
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
