//! The content of attachments: chunks, reference counts and removal.
//!
//! An upload stores its chunks under a content ID. Its last chunk completes the content, which a write can then link to
//! a document (`writes`). A stored chunk never changes.
//!
//! **Invariant:** the reference count equals the number of `AttachmentRecord`s in documents, old versions and conflicts.
//! Content without references is in the due list, and only the due list deletes chunks. A count may therefore drop to
//! zero and rise again within one entry.
//!
//! An upload keeps its content for an hour, like a reference. `LinkAttachment` ends the upload. `PutWithAttachments` does
//! not, because later documents of an import may share the content.

mod writes;

use prost::Message;
use rookery_authz::DatabaseOperation;
use rookery_proto::{
    Reason,
    document::v1::Attachment,
    log::v1::{
        AttachmentRecord, ContentRecord, DatabaseOutcome, DiscardUpload, DocumentWrite,
        LinkAttachment, Refusal, StoreChunk,
    },
    refusal::{refusal, refusal_at},
};
use rookery_state::results::{Error, Stop};

pub(super) use self::writes::check_name;
use super::{
    Size,
    check::{invalid, over_limit},
    commands::Command,
    context::Context,
    due::{self, ItemBudget},
    records::{self, Prefix, Records},
    writes::Write as _,
};
use crate::limits;

/// The key prefix of `ContentRecord`s. They are stored apart from the chunks, so that counting files reads no content.
pub(super) const HEADS: [u8; 2] = [Prefix::Attachment as u8, 0];
const CHUNKS: [u8; 2] = [Prefix::Attachment as u8, 1];
pub(super) const CONTENT_ID_BYTES: usize = 16;
const SHA256_BYTES: usize = 32;

/// Counts the references of a record that is being stored.
pub(super) fn retain(context: &mut Context<'_, '_>, all: &[AttachmentRecord]) -> Result<(), Error> {
    all.iter().try_for_each(|attachment| count(context, attachment, 1))
}

/// Drops the references of a record that is being deleted.
pub(super) fn release(
    context: &mut Context<'_, '_>,
    all: &[AttachmentRecord],
) -> Result<(), Error> {
    all.iter().try_for_each(|attachment| count(context, attachment, -1))
}

/// Updates the reference counts for a record whose attachments change from `old` to `new`.
pub(super) fn update(
    context: &mut Context<'_, '_>,
    old: &[AttachmentRecord],
    new: &[AttachmentRecord],
) -> Result<(), Error> {
    context.count((old.len() + new.len()) * limits::COST_ATTACHMENT);
    if old == new {
        return Ok(());
    }
    new.iter().filter(|it| !old.contains(it)).try_for_each(|it| count(context, it, 1))?;
    old.iter().filter(|it| !new.contains(it)).try_for_each(|it| count(context, it, -1))
}

fn count(
    context: &mut Context<'_, '_>,
    attachment: &AttachmentRecord,
    change: i64,
) -> Result<(), Error> {
    // Every old version repeats the names, so they count towards the size limit.
    let size = Size { documents: 0, bytes: attachment.encoded_len() as u64 };
    if change > 0 {
        context.sizes.others.add(size)?;
    } else {
        context.sizes.others.remove(size)?;
    }
    let id = &attachment.content_id;
    let old = head(context.state, id)?.ok_or_else(|| records::missing("attachment"))?;
    let references = old
        .references
        .checked_add_signed(change)
        .ok_or_else(|| Error::corrupt("attachment", "the reference count is out of range"))?;
    let discarded = references == 0 && old.upload_until_unix_ms <= context.now;
    let due_unix_ms = (references == 0).then_some(context.now.max(old.upload_until_unix_ms));
    let new = ContentRecord { references, due_unix_ms, discarded, ..old.clone() };
    save(context, id, Some(&old), Some(&new))
}

/// Returns a reference to a complete upload. It is counted when the document is stored.
pub(super) fn resolve(
    context: &mut Context<'_, '_>,
    link: &LinkAttachment,
) -> Result<AttachmentRecord, Stop> {
    let LinkAttachment { name, content_type, content_id, sha256: expected } = link.clone();
    let ContentRecord { bytes, sha256, .. } = head(context.state, &content_id)?.unwrap_or_default();
    if sha256.is_empty() {
        return Err(incomplete().into());
    }
    if !expected.is_empty() && expected != sha256 {
        let why = "the content of the attachment does not have the expected SHA-256";
        return Err(refusal(Reason::AttachmentMismatch, why).into());
    }
    Ok(AttachmentRecord { name, content_type, content_id, sha256, bytes })
}

/// Validates the references of a record from a backup.
pub(super) fn check_references(all: &[AttachmentRecord]) -> Result<(), Refusal> {
    if all.len() > limits::ATTACHMENTS_MAX || !all.is_sorted_by(|a, b| a.name < b.name) {
        return Err(invalid("attachments", "the list of attachments is malformed"));
    }
    all.iter().try_for_each(|it| link_to(it).check(&DocumentWrite::default()))
}

/// Refuses references from a backup that do not match the stored content.
pub(super) fn require(context: &mut Context<'_, '_>, all: &[AttachmentRecord]) -> Result<(), Stop> {
    for attachment in all {
        if resolve(context, &link_to(attachment))? != *attachment {
            return Err(incomplete().into());
        }
    }
    Ok(())
}

fn link_to(attachment: &AttachmentRecord) -> LinkAttachment {
    let AttachmentRecord { name, content_type, content_id, sha256, .. } = attachment.clone();
    LinkAttachment { name, content_type, content_id, sha256 }
}

/// Deletes the chunks of content from the due list, last one first, as far as the budget allows.
pub(super) fn clean_up(
    context: &mut Context<'_, '_>,
    id: &[u8],
    budget: &mut ItemBudget,
) -> Result<(), Error> {
    let old = head(context.state, id)?.ok_or_else(|| records::missing("attachment"))?;
    let mut new = ContentRecord { sha256: Vec::new(), discarded: true, ..old };
    while new.chunks_end > 0 && !budget.is_exhausted() {
        new.chunks_end -= 1;
        let key = chunk_key(id, new.chunks_end);
        // An interrupted upload can have gaps.
        let chunk = context.state.get(&key)?;
        context.state.replace(&key, chunk.as_deref(), None);
        let bytes = chunk.map_or(0, |chunk| chunk.len());
        new.bytes = new.bytes.saturating_sub(bytes as u64);
        budget.spend(bytes);
    }
    save(context, id, Some(&old), (new.chunks_end > 0).then_some(&new))
}

impl Command for StoreChunk {
    fn operation(&self) -> Option<DatabaseOperation> {
        Some(DatabaseOperation::WriteAttachment)
    }

    fn check(&self) -> Result<(), Refusal> {
        check_content(&self.content_id, &self.sha256)?;
        let shortest = if self.sha256.is_empty() {
            limits::ATTACHMENT_CHUNK_BYTES
        } else {
            usize::from(self.number > 0)
        };
        if !(shortest..=limits::ATTACHMENT_CHUNK_BYTES).contains(&self.data.len()) {
            return Err(invalid("chunk", "the chunk has the wrong size"));
        }
        check_attachment_size("chunk", end_offset(self))
    }

    fn apply(&self, context: &mut Context<'_, '_>) -> Result<DatabaseOutcome, Stop> {
        let old = head(context.state, &self.content_id)?;
        let mut new = old.clone().unwrap_or_default();
        let key = chunk_key(&self.content_id, self.number);
        match context.state.get(&key)? {
            Some(stored) if stored == self.data => {}
            None if new.sha256.is_empty() => {
                context.state.replace(&key, None, Some(self.data.clone()));
                new.bytes += self.data.len() as u64;
                new.chunks_end = new.chunks_end.max(self.number + 1);
            }
            Some(_) | None => return Err(different_file().into()),
        }
        if !self.sha256.is_empty() {
            let has_other_hash = !new.sha256.is_empty() && new.sha256 != self.sha256;
            if has_other_hash || new.chunks_end != self.number + 1 {
                return Err(different_file().into());
            }
            if new.bytes != end_offset(self) {
                return Err(incomplete().into());
            }
            if new.sha256.is_empty() {
                (new.sha256, new.revision) = (self.sha256.clone(), context.index);
            }
        }
        new.upload_until_unix_ms = context.now.saturating_add(limits::UPLOAD_KEPT_MS);
        if new.references == 0 {
            new.discarded = false;
            new.due_unix_ms = Some(new.upload_until_unix_ms);
        }
        save(context, &self.content_id, old.as_ref(), Some(&new))?;
        Ok(DatabaseOutcome::default())
    }
}

impl Command for DiscardUpload {
    fn operation(&self) -> Option<DatabaseOperation> {
        Some(DatabaseOperation::WriteAttachment)
    }

    fn check(&self) -> Result<(), Refusal> {
        check_content(&self.content_id, &[])
    }

    fn apply(&self, context: &mut Context<'_, '_>) -> Result<DatabaseOutcome, Stop> {
        end_upload(context, &self.content_id)?;
        Ok(DatabaseOutcome::default())
    }
}

/// Ends an upload. Its content is discarded unless something refers to it.
pub(super) fn end_upload(context: &mut Context<'_, '_>, id: &[u8]) -> Result<(), Error> {
    let Some(old) = head(context.state, id)? else { return Ok(()) };
    let discarded = old.references == 0;
    let due_unix_ms = discarded.then_some(context.now);
    let new = ContentRecord { upload_until_unix_ms: 0, due_unix_ms, discarded, ..old.clone() };
    save(context, id, Some(&old), Some(&new))
}

/// Replaces a `ContentRecord`, and updates the size of the database and the due list.
fn save(
    context: &mut Context<'_, '_>,
    id: &[u8],
    old: Option<&ContentRecord>,
    new: Option<&ContentRecord>,
) -> Result<(), Error> {
    let sizes = &mut context.sizes;
    for (discarded, total) in [(false, &mut sizes.others), (true, &mut sizes.garbage)] {
        let size = |head: Option<&ContentRecord>| {
            let head = head.filter(|it| it.discarded == discarded);
            head.map(|it| Size::of_one(it.bytes)).unwrap_or_default()
        };
        total.remove(size(old))?;
        total.add(size(new))?;
    }
    let old_bytes = old.map(Message::encode_to_vec);
    context.state.replace(&head_key(id), old_bytes.as_deref(), new.map(Message::encode_to_vec));
    let due = |head: Option<&ContentRecord>| head?.due_unix_ms;
    due::Kind::Attachment.reschedule(context.state, id, due(old), due(new))
}

/// Reads a chunk of content that has a reference.
pub(super) fn chunk(state: &impl Records, id: &[u8], number: u32) -> Result<Vec<u8>, Error> {
    state.bytes(&chunk_key(id, number))?.ok_or_else(|| records::missing("attachment"))
}

/// Converts references to the descriptions that clients see.
pub(super) fn describe(all: Vec<AttachmentRecord>) -> Vec<Attachment> {
    all.into_iter().map(description).collect()
}

pub(super) fn description(record: AttachmentRecord) -> Attachment {
    let AttachmentRecord { name, content_type, sha256, bytes, .. } = record;
    Attachment { name, content_type, bytes, sha256: hex::encode(sha256) }
}

/// Returns the size that these descriptions add to a response.
pub(crate) fn attachments_bytes(all: &[Attachment]) -> usize {
    all.iter().map(Message::encoded_len).sum()
}

/// Returns the cost of updating the reference counts of these attachments, for a [`ItemBudget`].
pub(super) fn work_bytes(all: &[AttachmentRecord]) -> usize {
    all.len() * limits::ATTACHMENT_WORK_BYTES
}

/// Refuses a file that is too large.
pub fn check_attachment_size(field: &str, bytes: u64) -> Result<(), Refusal> {
    let max = limits::ATTACHMENT_BYTES_MAX;
    if bytes > max {
        let why = format!("an attachment must not be larger than {max} bytes; split the file");
        return Err(over_limit(field, why));
    }
    Ok(())
}

fn check_content(id: &[u8], sha256: &[u8]) -> Result<(), Refusal> {
    if id.len() != CONTENT_ID_BYTES {
        return Err(invalid("content_id", "the content ID is malformed"));
    }
    if ![0, SHA256_BYTES].contains(&sha256.len()) {
        return Err(invalid("sha256", "a SHA-256 must have 64 hexadecimal digits"));
    }
    Ok(())
}

fn incomplete() -> Refusal {
    let why = "the content of the attachment is missing or incomplete; upload it again";
    refusal(Reason::AttachmentMismatch, why)
}

fn different_file() -> Refusal {
    let why = "this request ID was already used for a different file; use a new ID";
    refusal_at(Reason::RequestIdReused, "request_id", why)
}

fn end_offset(chunk: &StoreChunk) -> u64 {
    u64::from(chunk.number) * limits::ATTACHMENT_CHUNK_BYTES as u64 + chunk.data.len() as u64
}

fn head(state: &impl Records, id: &[u8]) -> Result<Option<ContentRecord>, Error> {
    state.record(&head_key(id))
}

fn head_key(id: &[u8]) -> Vec<u8> {
    [HEADS.as_slice(), id].concat()
}

fn chunk_key(id: &[u8], number: u32) -> Vec<u8> {
    [CHUNKS.as_slice(), id, &number.to_be_bytes()].concat()
}
