//! Indexes: their definitions, their entries, and the steps that build and remove them.
//!
//! Entries are ordinary records, written in the same log entry as their document (`maintenance`). They depend only on
//! the definition and the document (`entries`, `groups`), so no reverse mapping is stored. `RunDue` entries build and
//! remove indexes in bounded steps (`steps`). This module does not choose or scan indexes for queries.
//!
//! A *large document* has too many values or too much text for an index. It gets one marker entry instead, and every
//! query that uses the index must also read the document.
//!
//! **Invariant:** removing a document's entries from all indexes has a bounded cost, so a deletion is never refused. A
//! write is refused, or a build fails, if it would break this.
//!
//! **Invariant:** a ready index has exactly the entries of all documents in its collection. An unfinished one has exactly
//! those of the documents up to its cursor. Writes rely on this to update the state hash without reading entries.

mod accounting;
mod catalog;
mod commands;
mod definition;
mod entries;
mod groups;
pub mod keys;
mod listing;
mod maintenance;
mod source;
mod steps;
pub mod terms;

use rookery_proto::{index::v1::IndexState, log::v1::IndexRecord};
use rookery_state::{
    results::Error,
    storage::{Read, Space},
};

pub use self::{
    definition::{Grouping, IndexedField, Layout},
    groups::Group,
};
pub(super) use self::{
    maintenance::{Maintenance, check_unique, update},
    steps::{is_removing, run_step},
};
use super::records::{self, Keyspace, Prefix};

/// An index with its parsed definition.
#[derive(Debug, Clone)]
pub struct Index {
    /// The ID used in the keys of this index's entries. Each build gets a higher ID than all earlier ones.
    pub id: u32,
    /// The index name. A ready index and its replacement have the same name.
    pub name: String,
    /// The collection that the index covers.
    pub collection: String,
    /// Queries may use the index only if this is [`IndexState::Ready`].
    pub state: IndexState,
    /// What the index stores.
    pub layout: Layout,
    /// The ID of the last document that the back-fill has indexed.
    cursor: String,
}

impl Index {
    fn parse(record: IndexRecord) -> Result<Self, Error> {
        let state = record.state();
        let definition = record.definition.ok_or_else(|| records::missing("index definition"))?;
        let layout = Layout::parse(&definition)
            .map_err(|refusal| Error::corrupt("index definition", refusal.message))?;
        let (name, collection) = (definition.name, definition.collection);
        Ok(Self { id: record.id, name, collection, state, layout, cursor: record.cursor })
    }

    /// Returns whether the index, which must be active, contains the entries of this document.
    fn covers(&self, id: &str) -> bool {
        self.state == IndexState::Ready || id <= self.cursor.as_str()
    }

    /// Returns the prefix of all entry keys. It is followed by one component per field, then the document ID.
    #[must_use]
    pub fn entry_prefix(&self) -> Vec<u8> {
        Prefix::IndexEntry.key(self.id.to_be_bytes())
    }

    /// Returns the key prefix of large-document markers in either layout. It is followed by the document ID.
    #[must_use]
    pub fn large_prefix(&self) -> Vec<u8> {
        let mut prefix = self.entry_prefix();
        prefix.push(keys::LARGE);
        prefix
    }

    /// Returns the key prefix of all groups. It is followed by one component per `group by` key. [`Group::decode`]
    /// reads the values.
    #[must_use]
    pub fn group_prefix(&self) -> Vec<u8> {
        Prefix::IndexGroup.key(self.id.to_be_bytes())
    }
}

/// Returns the indexes of a collection in any state, oldest first.
///
/// # Errors
/// Fails if a record cannot be read.
pub fn of_collection(read: &dyn Read, space: Space, collection: &str) -> Result<Vec<Index>, Error> {
    catalog::parse(read.get(space, &Prefix::Indexes.key(collection))?.as_deref())
}

/// Returns the index with this name. If a replacement is being built, returns the ready index.
///
/// # Errors
/// Fails if a record cannot be read.
pub fn find(read: &dyn Read, space: Space, name: &str) -> Result<Option<Index>, Error> {
    let catalog = catalog::Catalog::load(&Keyspace { read, space })?;
    catalog.named(name).into_iter().next().map(Index::parse).transpose()
}

/// Splits the key of an entry into the part before the document ID, and the ID.
///
/// # Errors
/// [`Error::Corrupt`] if the entry is malformed.
pub fn split_entry<'k>(key: &'k [u8], value: &[u8]) -> Result<(&'k [u8], &'k str), Error> {
    let split = || {
        let id_bytes = usize::from(u16::from_be_bytes(value.try_into().ok()?));
        let (start, id) = key.split_at(key.len().checked_sub(id_bytes)?);
        Some((start, str::from_utf8(id).ok()?))
    };
    split().ok_or_else(|| Error::corrupt("index entry", "the document ID is malformed"))
}

#[cfg(test)]
mod tests;
