//! Read operations: get a document, list documents, and list collections with their sizes.

use std::ops::{Bound, ControlFlow};

use rookery_base::names::{CollectionName, DocumentId};
use rookery_proto::document::v1::Document;
use rookery_state::storage::{Read, Space};

use crate::{
    Error, Size, StoredDocument, limits,
    records::{self, text},
    sizes,
};

/// Returns a document; `None` if it does not exist.
///
/// # Errors
/// [`Error::Storage`] if the record cannot be read or authenticated, [`Error::Corrupt`] if it is malformed.
pub fn get(read: &dyn Read, space: Space, id: &DocumentId) -> Result<Option<Document>, Error> {
    let Some(bytes) = read.get(space, &records::document_key(id.as_str()))? else {
        return Ok(None);
    };
    StoredDocument::parse(space, id.as_str(), &bytes)?.to_document().map(Some)
}

/// Returns a collection's document count and total document size.
pub fn size_of_collection(read: &dyn Read, space: Space, name: &str) -> Result<Size, Error> {
    sizes::size(read.get(space, &records::collection_size_key(name))?.as_deref())
}

/// Returns a database's document count and total document size.
///
/// # Errors
/// Same as for [`get`].
pub fn size(read: &dyn Read, space: Space) -> Result<Size, Error> {
    sizes::size(read.get(space, sizes::DOCUMENTS)?.as_deref())
}

/// A page of collections, sorted bytewise by name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Collections {
    /// Name and size of each collection that has documents. Documents without a collection are counted under the empty
    /// name.
    pub sizes: Vec<(String, Size)>,
    /// The name after which the next page starts; `None` on the last page.
    pub next_after: Option<String>,
}

/// Returns a page of at most `limits::PAGE_SIZE_MAX` collections after the name `after`.
///
/// # Errors
/// Same as for [`get`].
pub fn collections(
    read: &dyn Read,
    space: Space,
    after: Option<&CollectionName>,
    page_size: usize,
) -> Result<Collections, Error> {
    let from = match after {
        // Appending a zero byte gives the first key after this name.
        Some(after) => [records::collection_size_key(after.as_str()).as_slice(), &[0]].concat(),
        None => records::collection_size_key(""),
    };
    let to = [records::COLLECTION_SIZE + 1];
    let most = page_or_default(page_size);
    let mut found = Vec::new();
    read.scan(space, &from, Bound::Excluded(&to), &mut |key, value| {
        found.push((key.get(1..).unwrap_or_default().to_vec(), value));
        if found.len() <= most { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    let more = found.len() > most;
    found.truncate(most);
    let sizes = found
        .into_iter()
        .map(|(name, record)| Ok((text(&name)?, Size::decode(&record)?)))
        .collect::<Result<Vec<_>, Error>>()?;
    let next_after = sizes.last().filter(|_| more).map(|(name, _)| name.clone());
    Ok(Collections { sizes, next_after })
}

/// The filters and start position for listing documents.
#[derive(Debug, Clone, Default)]
pub struct ListQuery {
    /// Only IDs with this prefix; empty for all.
    pub prefix: String,
    /// Only documents in this collection.
    pub collection: Option<CollectionName>,
    /// Only IDs after this one in byte order.
    pub after: Option<DocumentId>,
    /// Maximum number of documents; 0 for `limits::PAGE_SIZE_DEFAULT`, capped at `limits::PAGE_SIZE_MAX`.
    pub page_size: usize,
    /// Whether to leave `json` empty.
    pub ids_only: bool,
}

impl ListQuery {
    fn page_size(&self) -> usize {
        page_or_default(self.page_size)
    }
}

fn page_or_default(request: usize) -> usize {
    match request {
        0 => limits::PAGE_SIZE_DEFAULT,
        size => size.min(limits::PAGE_SIZE_MAX),
    }
}

/// A page of documents, sorted bytewise by ID.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Page {
    /// The documents.
    pub documents: Vec<Document>,
    /// The ID after which the next page starts; `None` on the last page.
    pub next_after: Option<String>,
}

/// Returns a page of documents. `read` should be a consistent view. Otherwise documents that are deleted during the
/// read may be missing.
///
/// A page ends when it is full, or when the next document would take it over `limits::PAGE_BYTES_MAX` bytes of IDs,
/// collections and JSON. JSON counts even if `ids_only` omits it. A page always contains at least one document if any
/// is left.
///
/// # Errors
/// Same as for [`get`].
pub fn list(read: &dyn Read, space: Space, query: &ListQuery) -> Result<Page, Error> {
    let mut page = PageBuilder { page: Page::default(), bytes: 0, query };
    match &query.collection {
        None => list_all(read, space, query, &mut page)?,
        Some(collection) => list_collection(read, space, query, collection, &mut page)?,
    }
    Ok(page.page)
}

fn list_all(
    read: &dyn Read,
    space: Space,
    query: &ListQuery,
    page: &mut PageBuilder<'_>,
) -> Result<(), Error> {
    let mut failed = None;
    let range = Range::new(&[records::DOCUMENT], query);
    read.scan(space, &range.from, range.to(), &mut |key, value| match add_document(
        key, &value, space, page,
    ) {
        Ok(flow) => flow,
        Err(error) => {
            failed = Some(error);
            ControlFlow::Break(())
        }
    })?;
    failed.map_or(Ok(()), Err)
}

fn add_document(
    key: &[u8],
    value: &[u8],
    space: Space,
    page: &mut PageBuilder<'_>,
) -> Result<ControlFlow<()>, Error> {
    let id = text(key.get(1..).unwrap_or_default())?;
    let record = records::decode(value)?;
    Ok(page.add(records::document(records::database_of(space), id, record)))
}

/// Finds the IDs in the index, then checks each document: without a consistent view, it may have left the collection in
/// the meantime.
fn list_collection(
    read: &dyn Read,
    space: Space,
    query: &ListQuery,
    collection: &CollectionName,
    page: &mut PageBuilder<'_>,
) -> Result<(), Error> {
    let prefix = records::collection_prefix(collection.as_str());
    let range = Range::new(&prefix, query);
    let wanted = query.page_size() + 1;
    let mut ids = Vec::with_capacity(wanted);
    read.scan(space, &range.from, range.to(), &mut |key, _| {
        ids.push(key.get(prefix.len()..).unwrap_or_default().to_vec());
        if ids.len() < wanted { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    let more = ids.len() == wanted;
    let mut last = None;
    for id in ids {
        let id = text(&id)?;
        last = Some(id.clone());
        let Some(bytes) = read.get(space, &records::document_key(&id))? else { continue };
        let record = records::decode(&bytes)?;
        if record.collection == collection.as_str()
            && page.add(records::document(records::database_of(space), id, record)).is_break()
        {
            return Ok(());
        }
    }
    // Some IDs may have been skipped, so continue after the last one that was read.
    page.page.next_after = last.filter(|_| more);
    Ok(())
}

/// A page that is being filled.
struct PageBuilder<'q> {
    page: Page,
    bytes: usize,
    query: &'q ListQuery,
}

impl PageBuilder<'_> {
    /// Adds a document, or ends the page if the document does not fit.
    fn add(&mut self, mut document: Document) -> ControlFlow<()> {
        let bytes = document.id.len()
            + document.collection.len()
            + document.json.len()
            + super::attachments_bytes(&document.attachments);
        if self.query.ids_only {
            document.json = Vec::new(); // The JSON still counts, because it had to be read.
        }
        let full = self.page.documents.len() == self.query.page_size()
            || self.bytes + bytes > limits::PAGE_BYTES_MAX;
        if let Some(last) = self.page.documents.last().filter(|_| full) {
            self.page.next_after = Some(last.id.clone());
            return ControlFlow::Break(());
        }
        self.bytes += bytes;
        self.page.documents.push(document);
        ControlFlow::Continue(())
    }
}

/// The key range of a query. `after` can only narrow it.
struct Range {
    from: Vec<u8>,
    to: Option<Vec<u8>>,
}

impl Range {
    fn new(table: &[u8], query: &ListQuery) -> Self {
        let prefix = [table, query.prefix.as_bytes()].concat();
        let to = records::after_prefix(&prefix);
        let after = query.after.as_ref().map(|after| {
            // Appending a zero byte gives the first key after this ID.
            [table, after.as_str().as_bytes(), &[0]].concat()
        });
        let from = after.into_iter().chain([prefix]).max().unwrap_or_default();
        Self { from, to }
    }

    fn to(&self) -> Bound<&[u8]> {
        self.to.as_deref().map_or(Bound::Unbounded, Bound::Excluded)
    }
}
