//! Stores and deletes documents, and updates all records that depend on them.

use prost::Message as _;
use rookery_proto::log::v1::{AttachmentRecord, DocumentRecord, DocumentWrite};
use rookery_state::results::{Error, Stop};

use super::{
    Size, attachments, changes,
    conflicts::{self, Stamp},
    context::Context,
    counters, due, history, indexes,
    position::Position,
    records::{self, Prefix},
    sizes::metadata_bytes,
};
use crate::limits;

/// The current version of a document.
pub(super) struct StoredDocument {
    pub record: DocumentRecord,
    /// The encoded record, which is needed to update the state hash.
    bytes: Vec<u8>,
}

impl StoredDocument {
    pub(super) fn position(&self) -> Position {
        Position::from(&self.record)
    }
}

/// The parts of a document that a client controls.
pub(super) struct Content {
    pub collection: String,
    pub json: Vec<u8>,
    pub expires_unix_ms: i64,
    pub refresh_unix_ms: i64,
    /// `None` keeps the attachments of the previous version.
    pub attachments: Option<Vec<AttachmentRecord>>,
}

impl Content {
    /// Creates content that expires after the lifetime of its collection, if the collection has one.
    pub(super) fn new(context: &Context<'_, '_>, collection: String, json: Vec<u8>) -> Self {
        let lifetime_ms = context.settings.lifetime_ms(&collection);
        let expires_unix_ms = lifetime_ms.map_or(0, |ms| context.now.saturating_add(ms));
        Self { collection, json, expires_unix_ms, refresh_unix_ms: 0, attachments: None }
    }

    pub(super) fn equals(&self, record: &DocumentRecord) -> bool {
        self.collection == record.collection
            && self.expires_unix_ms == record.expires_unix_ms
            && self.refresh_unix_ms == record.refresh_unix_ms
            && self.json == record.json
            && self.attachments.as_ref().is_none_or(|all| *all == record.attachments)
    }
}

/// Saves the lookups of documents and tombstones for a large batch whose IDs lie in an unused range, as in most loads.
pub(super) fn prepare_batch(
    context: &mut Context<'_, '_>,
    writes: &[DocumentWrite],
) -> Result<(), Error> {
    let ids = || writes.iter().map(|write| write.id.as_str());
    if writes.len() >= limits::PREPARED_WRITES_MIN
        && let Some((first, last)) = ids().min().zip(ids().max())
    {
        for prefix in [Prefix::Document, Prefix::Tombstone] {
            context.state.prepare_lookups(prefix.key(first), prefix.key(last))?;
        }
    }
    Ok(())
}

fn load(context: &mut Context<'_, '_>, id: &str) -> Result<Option<StoredDocument>, Error> {
    let Some(bytes) = context.state.get(&records::document_key(id))? else { return Ok(None) };
    Ok(Some(StoredDocument { record: records::decode(&bytes)?, bytes }))
}

fn is_expired(context: &Context<'_, '_>, document: &StoredDocument) -> bool {
    has_expired(context, document.record.expires_unix_ms)
}

/// Returns whether a document with this expiry time counts as deleted.
pub(super) fn has_expired(context: &Context<'_, '_>, expires_unix_ms: i64) -> bool {
    context.settings.documents_expire() && context.has_passed(expires_unix_ms)
}

/// Reads a document for a write. An expired document is deleted first, so that preconditions treat it as missing.
pub(super) fn load_unexpired(
    context: &mut Context<'_, '_>,
    id: &str,
) -> Result<Option<StoredDocument>, Stop> {
    match load(context, id)? {
        Some(document) if is_expired(context, &document) => {
            delete_expired(context, id, document).map(|()| None)
        }
        document => Ok(document),
    }
}

/// Like [`load_unexpired`], but returns only the position and caches it.
pub(super) fn current_position(
    context: &mut Context<'_, '_>,
    id: &str,
) -> Result<Option<Position>, Stop> {
    if let Some(position) = context.document_positions.get(id) {
        return Ok(*position);
    }
    let position = load_unexpired(context, id)?.as_ref().map(StoredDocument::position);
    context.document_positions.insert(id.to_owned(), position);
    Ok(position)
}

/// Returns the position of a document unless it has expired. Changes nothing.
pub(super) fn peek_position(
    context: &mut Context<'_, '_>,
    id: &str,
) -> Result<Option<Position>, Error> {
    Ok(load(context, id)?.filter(|it| !is_expired(context, it)).map(|it| it.position()))
}

/// Stores a new version of a document and returns its position.
pub(super) fn store(
    context: &mut Context<'_, '_>,
    id: &str,
    old: Option<StoredDocument>,
    content: Content,
) -> Result<Position, Stop> {
    let stamp = Stamp::local(context, id, old.as_ref().map(|old| &old.record))?;
    store_with_stamp(context, id, old, content, stamp)
}

/// Like [`store`], for a version that results from a merge or resolves a conflict.
pub(super) fn store_with_stamp(
    context: &mut Context<'_, '_>,
    id: &str,
    old: Option<StoredDocument>,
    content: Content,
    stamp: Stamp,
) -> Result<Position, Stop> {
    let Content { collection, json, expires_unix_ms, refresh_unix_ms, attachments } = content;
    let old_record = old.as_ref().map(|old| &old.record);
    let absent_since_unix_ms = match old_record {
        Some(old) => old.absent_since_unix_ms,
        None => history::absent_since(context, id)?,
    };
    let position = changes::record_put(context, id, old_record, &collection)?;
    let record = DocumentRecord {
        collection,
        json,
        revision: position.index,
        ordinal: position.ordinal,
        modified_unix_ms: stamp.modified_unix_ms,
        stored_unix_ms: (stamp.modified_unix_ms != context.now).then_some(context.now),
        absent_since_unix_ms,
        vector: stamp.vector,
        conflicted: stamp.conflicted,
        created_unix_ms: old_record.map_or(context.now, |old| old.created_unix_ms),
        expires_unix_ms,
        refresh_unix_ms,
        author: context.author.clone(),
        attachments: attachments
            .or_else(|| Some(old_record?.attachments.clone()))
            .unwrap_or_default(),
    };
    replace(context, id, old.as_ref(), Some(&record))?;
    match old {
        Some(old) => history::record_overwrite(context, id, old.record)?,
        None => history::record_creation(context, id)?,
    }
    Ok(position)
}

/// Deletes a document and its counters.
pub(super) fn delete(
    context: &mut Context<'_, '_>,
    id: &str,
    old: StoredDocument,
    author: Vec<u8>,
) -> Result<(), Stop> {
    let stamp = Stamp::local(context, id, Some(&old.record))?;
    delete_with_stamp(context, id, old, author, stamp)
}

/// Like [`delete`], for an expired document. The deletion has no author.
fn delete_expired(
    context: &mut Context<'_, '_>,
    id: &str,
    old: StoredDocument,
) -> Result<(), Stop> {
    let stamp = Stamp::expiry(context, id, &old.record)?;
    delete_with_stamp(context, id, old, Vec::new(), stamp)
}

/// Like [`delete`], for a deletion that results from a merge or resolves a conflict.
pub(super) fn delete_with_stamp(
    context: &mut Context<'_, '_>,
    id: &str,
    old: StoredDocument,
    author: Vec<u8>,
    stamp: Stamp,
) -> Result<(), Stop> {
    let position = changes::record_deletion(context, id, &old.record, stamp)?;
    replace(context, id, Some(&old), None)?;
    counters::delete_all(context, id)?;
    history::record_deletion(context, id, old.record, position, author)
}

/// Replaces the stamp of a document whose content stays the same. The feed reports the change, but no revision is kept.
pub(super) fn restamp(
    context: &mut Context<'_, '_>,
    id: &str,
    old: &StoredDocument,
    stamp: Stamp,
) -> Result<(), Stop> {
    let Position { index: revision, ordinal } =
        changes::record_put(context, id, Some(&old.record), &old.record.collection)?;
    let Stamp { modified_unix_ms, vector, conflicted } = stamp;
    let record = DocumentRecord {
        revision,
        ordinal,
        modified_unix_ms,
        stored_unix_ms: Some(history::stored_unix_ms(&old.record))
            .filter(|it| *it != modified_unix_ms),
        vector,
        conflicted,
        ..old.record.clone()
    };
    replace(context, id, Some(old), Some(&record))
}

/// Stores a document from a backup. It gets a new position, and keeps all other metadata. No revision is kept.
///
/// `is_new` must be true only if the ID has neither a document nor a tombstone. It saves the lookups of both.
pub(super) fn restore(
    context: &mut Context<'_, '_>,
    id: &str,
    record: &DocumentRecord,
    is_new: bool,
) -> Result<(), Stop> {
    attachments::require(context, &record.attachments)?;
    let old = if is_new { None } else { load(context, id)? };
    if old.is_none() {
        history::record_creation(context, id)?;
    }
    let old_record = old.as_ref().map(|old| &old.record);
    let Position { index: revision, ordinal } = match is_new {
        true => changes::record_first_put(context, id, &record.collection)?,
        false => changes::record_put(context, id, old_record, &record.collection)?,
    };
    replace(
        context,
        id,
        old.as_ref(),
        Some(&DocumentRecord { revision, ordinal, ..record.clone() }),
    )
}

/// Like [`restore`], for a deletion.
pub(super) fn restore_deletion(
    context: &mut Context<'_, '_>,
    id: &str,
    collection: &str,
    stamp: Stamp,
) -> Result<(), Stop> {
    let Some(old) = load(context, id)? else {
        return Ok(changes::replace_tombstone(context, id, collection, stamp)?);
    };
    changes::record_deletion(context, id, &old.record, stamp)?;
    replace(context, id, Some(&old), None)?;
    Ok(counters::delete_all(context, id)?)
}

/// Records that an imported document has had this content since `unix_ms`, so that a revert to a later time keeps it.
/// Returns false if the document is missing or has other content.
pub(super) fn backdate(
    context: &mut Context<'_, '_>,
    id: &str,
    json: &[u8],
    unix_ms: i64,
) -> Result<bool, Error> {
    let Some(old) = load(context, id)?.filter(|it| it.record.json == json) else {
        return Ok(false);
    };
    let stored_unix_ms = Some(unix_ms).filter(|it| *it != old.record.modified_unix_ms);
    let new = DocumentRecord { stored_unix_ms, ..old.record }.encode_to_vec();
    context.state.replace(&records::document_key(id), Some(old.bytes.as_slice()), Some(new));
    Ok(true)
}

/// Processes a document from the due list: deletes it if it has expired, and refreshes it otherwise. Returns the cost
/// in bytes.
pub(super) fn expire_or_refresh(context: &mut Context<'_, '_>, id: &str) -> Result<usize, Stop> {
    let old = load(context, id)?.ok_or_else(|| records::missing("document"))?;
    let bytes = old.record.json.len() + attachments::work_bytes(&old.record.attachments);
    if is_expired(context, &old) {
        delete_expired(context, id, old)?;
    } else {
        let Position { index, ordinal } =
            changes::record_put(context, id, Some(&old.record), &old.record.collection)?;
        let record = DocumentRecord {
            revision: index,
            ordinal,
            refresh_unix_ms: 0,
            vector: conflicts::refreshed_vector(context, &old.record),
            ..old.record.clone()
        };
        replace(context, id, Some(&old), Some(&record))?;
    }
    Ok(bytes)
}

/// Replaces the document record, and updates indexes, reference counts, the due list and the sizes.
fn replace(
    context: &mut Context<'_, '_>,
    id: &str,
    old: Option<&StoredDocument>,
    new: Option<&DocumentRecord>,
) -> Result<(), Stop> {
    context.document_positions.remove(id);
    indexes::update(context, id, old.map(|old| &old.record), new)?;
    attachments::update(
        context,
        old.map(|old| old.record.attachments.as_slice()).unwrap_or_default(),
        new.map(|new| new.attachments.as_slice()).unwrap_or_default(),
    )?;
    let Context { state, sizes, .. } = context;
    let old_bytes = old.map(|old| old.bytes.as_slice());
    state.replace(&records::document_key(id), old_bytes, new.map(DocumentRecord::encode_to_vec));
    let old = old.map(|old| &old.record);
    if let Some(old) = old {
        sizes.collection(&old.collection).remove(Size::of_one(old.json.len() as u64))?;
        sizes.others.remove(metadata_size(id, old))?;
    }
    if let Some(new) = new {
        sizes.collection(&new.collection).add(Size::of_one(new.json.len() as u64))?;
        sizes.others.add(metadata_size(id, new))?;
    }
    // An absent document has no collection and no times, like the default record.
    let absent = DocumentRecord::default();
    let (old, new) = (old.unwrap_or(&absent), new.unwrap_or(&absent));
    if old.collection != new.collection {
        if !old.collection.is_empty() {
            state.replace(&records::collection_key(&old.collection, id), Some(&[]), None);
        }
        if !new.collection.is_empty() {
            state.replace(&records::collection_key(&new.collection, id), None, Some(Vec::new()));
        }
    }
    due::Kind::Expiry.reschedule(
        state,
        id,
        due::time(old.expires_unix_ms),
        due::time(new.expires_unix_ms),
    )?;
    due::Kind::Refresh.reschedule(
        state,
        id,
        due::time(old.refresh_unix_ms),
        due::time(new.refresh_unix_ms),
    )?;
    Ok(())
}

fn metadata_size(id: &str, record: &DocumentRecord) -> Size {
    Size { documents: 0, bytes: metadata_bytes(id, &record.collection, &record.vector) }
}
