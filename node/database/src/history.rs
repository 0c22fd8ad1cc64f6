//! The histories of documents: old versions and deletion markers.
//!
//! The entries of a history are numbered consecutively, so both ends are found without a scan. An entry is removed in two
//! steps. Trimming hides it from readers and reads only its metadata. The due list then deletes its records. The cost
//! of a write therefore does not depend on the size of the history.
//!
//! **Invariant:** a version is removed only as the rule of its own collection allows. Otherwise any writer could erase a
//! history by moving the document to another collection.

use std::cmp::Ordering;

use prost::Message as _;
use rookery_authz::DatabaseOperation;
use rookery_proto::{
    Reason,
    log::v1::{
        BackupVersion, DatabaseOutcome, DeleteRevisions, DocumentRecord, HistoryRecord,
        ImportedVersion, Refusal, VersionRecord,
    },
    refusal::refusal,
};
use rookery_state::results::{Error, Stop};

use super::{
    Size, attachments, changes, check,
    commands::Command,
    context::Context,
    documents,
    due::{self, ItemBudget},
    position::Position,
    records::{self, Prefix, Records},
    settings,
};
use crate::limits;

const METADATA: u8 = 0;
const JSON: u8 = 1;

/// Keeps the replaced version of a document, if its collection has a revision rule.
pub(super) fn record_overwrite(
    context: &mut Context<'_, '_>,
    id: &str,
    old: DocumentRecord,
) -> Result<(), Stop> {
    if context.settings.revision_rule(&old.collection).is_none() {
        return Ok(());
    }
    let mut history = History::load(context, id)?;
    history.push_version(context, old)?;
    Ok(history.trim_and_save(context)?)
}

/// Records that a deleted document was re-created. The new document continues the old history.
pub(super) fn record_creation(context: &mut Context<'_, '_>, id: &str) -> Result<(), Error> {
    if !context.settings.may_have_histories() {
        return Ok(());
    }
    let mut history = History::load(context, id)?;
    if history.head.deleted_unix_ms.take().is_some() {
        history.trim_and_save(context)?;
    }
    Ok(())
}

/// Keeps the last version of a deleted document and a deletion marker, or purges the history, as the rule requires.
pub(super) fn record_deletion(
    context: &mut Context<'_, '_>,
    id: &str,
    old: DocumentRecord,
    position: Position,
    author: Vec<u8>,
) -> Result<(), Stop> {
    if !context.settings.may_have_histories() {
        return Ok(());
    }
    let mut history = History::load(context, id)?;
    history.head.deleted_unix_ms = Some(context.now);
    match context.settings.revision_rule(&old.collection) {
        None => {}
        Some(rule)
            if rule.purge_on_delete
                && !context.keeps_histories
                && history.is_all_from(&old.collection) =>
        {
            history.hide_all(context)?;
        }
        // A rule must not purge versions that were kept under the rule of another collection.
        Some(rule) if rule.purge_on_delete && !context.keeps_histories => {}
        Some(_) => {
            let marker = VersionRecord {
                collection: old.collection.clone(),
                revision: position.index,
                ordinal: position.ordinal,
                stored_unix_ms: context.now,
                replaced_unix_ms: context.now,
                author,
                deleted: true,
                ..VersionRecord::default()
            };
            history.push_version(context, old)?;
            history.push(context, marker);
        }
    }
    Ok(history.trim_and_save(context)?)
}

/// Trims a history and deletes its hidden entries, as far as the budget allows.
pub(super) fn clean_up(
    context: &mut Context<'_, '_>,
    id: &str,
    budget: &mut ItemBudget,
) -> Result<(), Error> {
    let mut history = History::load(context, id)?;
    let next_trim = history.trim(context, budget)?;
    while history.head.first_stored < history.head.first_kept && !budget.is_exhausted() {
        let json_key = key(id, history.head.first_stored, JSON);
        let json = context.state.get(&json_key)?;
        context.state.replace(&json_key, json.as_deref(), None);
        let metadata_key = key(id, history.head.first_stored, METADATA);
        let metadata = context.state.get(&metadata_key)?;
        context.state.replace(&metadata_key, metadata.as_deref(), None);
        let version: VersionRecord = records::parse(&metadata.unwrap_or_default())?;
        attachments::release(context, &version.attachments)?;
        if !version.deleted {
            context.sizes.garbage.remove(Size::with_id(id, version.bytes))?;
        }
        history.head.first_stored += 1;
        budget.spend(
            json.map_or(0, |json| json.len()) + attachments::work_bytes(&version.attachments),
        );
    }
    budget.spend(0);
    history.save(context, next_trim)
}

impl Command for DeleteRevisions {
    fn operation(&self) -> Option<DatabaseOperation> {
        Some(DatabaseOperation::DeleteRevisions)
    }

    fn check(&self) -> Result<(), Refusal> {
        check::document_id("id", &self.id).map(drop)
    }

    fn apply(&self, context: &mut Context<'_, '_>) -> Result<DatabaseOutcome, Stop> {
        let deleted_versions = clear(context, &self.id)?;
        if deleted_versions > 0 {
            context.settings.0.revisions_erased_index = context.index;
            context.settings.save(context.state)?;
        }
        Ok(DatabaseOutcome { deleted_versions, ..DatabaseOutcome::default() })
    }
}

/// Removes all entries of a history, and returns the number of its versions.
pub(super) fn clear(context: &mut Context<'_, '_>, id: &str) -> Result<u32, Error> {
    let mut history = History::load(context, id)?;
    let versions = history.head.versions;
    history.hide_all(context)?;
    history.save(context, None).map(|()| versions)
}

/// Appends an entry from a backup. It gets a new position, and keeps all other metadata.
pub(super) fn restore(context: &mut Context<'_, '_>, version: &BackupVersion) -> Result<(), Stop> {
    let Position { index: revision, ordinal } = context.next_position();
    let bytes = version.json.len() as u64;
    let entry =
        VersionRecord { revision, ordinal, bytes, ..version.record.clone().unwrap_or_default() };
    attachments::require(context, &entry.attachments)?;
    let mut history = History::load(context, &version.id)?;
    history.head.deleted_unix_ms = version.deleted_unix_ms;
    if entry.deleted {
        history.push(context, entry);
    } else {
        history.push_with_json(context, entry, version.json.clone())?;
    }
    Ok(history.trim_and_save(context)?)
}

/// Appends an entry from an imported file. Returns false if it is left out, or displaces an older one.
///
/// A file has its histories after its documents. Imported entries have the log index 0, so that their positions still
/// precede that of the document. They can therefore follow only other imported entries.
pub(super) fn import(
    context: &mut Context<'_, '_>,
    version: &ImportedVersion,
) -> Result<bool, Stop> {
    let id = version.id.as_str();
    let mut history = History::load(context, id)?;
    let mut stored_unix_ms = version.modified_unix_ms.min(context.now);
    if history.head.first_stored < history.head.next {
        let newest = entry(context.state, id, history.head.next - 1)?;
        if newest.revision != 0 || newest.ordinal >= version.number {
            return Ok(false);
        }
        // A revert searches the history by time.
        stored_unix_ms = stored_unix_ms.max(newest.stored_unix_ms);
    }
    if version.current && documents::backdate(context, id, &version.json, stored_unix_ms)? {
        return Ok(true);
    }
    let links = version.attachments.iter().map(|link| attachments::resolve(context, link));
    let mut attachments = links.collect::<Result<Vec<_>, _>>()?;
    attachments.sort_by(|a, b| a.name.cmp(&b.name));
    let record = VersionRecord {
        collection: version.collection.clone(),
        ordinal: version.number,
        stored_unix_ms,
        // The age of an imported version counts from now.
        replaced_unix_ms: context.now,
        author: context.author.clone(),
        deleted: version.json.is_empty(),
        bytes: version.json.len() as u64,
        attachments,
        ..VersionRecord::default()
    };
    let exists = context.state.get(&records::document_key(id))?.is_some();
    history.head.deleted_unix_ms = (!exists).then_some(stored_unix_ms);
    if record.deleted {
        history.push(context, record);
    } else {
        history.push_with_json(context, record, version.json.clone())?;
    }
    let rule = context.settings.revision_rule(&version.collection);
    let has_room = rule.is_none_or(|rule| history.head.versions <= rule.versions_max);
    history.trim_and_save(context)?;
    Ok(has_room)
}

/// A history that is being changed.
struct History<'a> {
    id: &'a str,
    head: HistoryRecord,
}

impl<'a> History<'a> {
    fn load(context: &Context<'_, '_>, id: &'a str) -> Result<Self, Error> {
        Ok(Self { id, head: head(context.state, id)? })
    }

    /// Returns whether all kept versions belong to this collection.
    fn is_all_from(&self, collection: &str) -> bool {
        self.head.collection == collection && self.head.first_of_collection <= self.head.first_kept
    }

    fn push_version(
        &mut self,
        context: &mut Context<'_, '_>,
        document: DocumentRecord,
    ) -> Result<(), Stop> {
        let version = VersionRecord { replaced_unix_ms: context.now, ..metadata(&document) };
        self.push_with_json(context, version, document.json)
    }

    fn push_with_json(
        &mut self,
        context: &mut Context<'_, '_>,
        version: VersionRecord,
        json: Vec<u8>,
    ) -> Result<(), Stop> {
        context.sizes.others.add(Size::with_id(self.id, version.bytes))?;
        attachments::retain(context, &version.attachments)?;
        context.state.replace(&key(self.id, self.head.next, JSON), None, Some(json));
        self.head.versions += 1;
        self.head.bytes += version.bytes;
        self.push(context, version);
        Ok(())
    }

    fn push(&mut self, context: &mut Context<'_, '_>, entry: VersionRecord) {
        context.count(limits::COST_HISTORY_ENTRY);
        context.state.replace(
            &key(self.id, self.head.next, METADATA),
            None,
            Some(entry.encode_to_vec()),
        );
        if self.head.collection != entry.collection {
            self.head.first_of_collection = self.head.next;
        }
        self.head.next += 1;
        self.head.collection = entry.collection;
    }

    fn hide_all(&mut self, context: &mut Context<'_, '_>) -> Result<(), Error> {
        let head = &mut self.head;
        let documents = u64::from(head.versions);
        let bytes = head.bytes + documents * Size::with_id(self.id, 0).bytes;
        context.sizes.hide(Size { documents, bytes })?;
        (head.first_kept, head.versions, head.bytes) = (head.next, 0, 0);
        Ok(())
    }

    /// Hides the oldest entries while they exceed the limits of their rules. Returns when the next one must be hidden.
    fn trim(
        &mut self,
        context: &mut Context<'_, '_>,
        budget: &mut ItemBudget,
    ) -> Result<Option<i64>, Error> {
        let head = &mut self.head;
        while head.first_kept < head.next {
            let oldest = entry(context.state, self.id, head.first_kept)?;
            // A deletion marker is useless without the version before it.
            if oldest.deleted {
                head.first_kept += 1;
                continue;
            }
            let Some(rule) = context.settings.revision_rule(&oldest.collection) else { break };
            let deadline = if head.versions > rule.versions_max {
                context.now
            } else if rule.age_max_seconds != 0 {
                oldest.replaced_unix_ms.saturating_add(settings::millis(rule.age_max_seconds))
            } else {
                break;
            };
            if deadline > context.now || budget.is_exhausted() {
                return Ok(Some(deadline));
            }
            budget.spend(0);
            head.first_kept += 1;
            head.versions = head.versions.saturating_sub(1);
            head.bytes = head.bytes.saturating_sub(oldest.bytes);
            context.sizes.hide(Size::with_id(self.id, oldest.bytes))?;
        }
        Ok(None)
    }

    fn trim_and_save(mut self, context: &mut Context<'_, '_>) -> Result<(), Error> {
        let next_trim = self.trim(context, &mut ItemBudget::new(limits::TRIMMED_PER_WRITE_MAX))?;
        self.save(context, next_trim)
    }

    /// Stores the head, or deletes it if the history is empty, and schedules the remaining work.
    fn save(self, context: &mut Context<'_, '_>, next_trim: Option<i64>) -> Result<(), Error> {
        let Self { id, head } = self;
        let due_unix_ms = if head.first_stored < head.first_kept {
            // Keep the existing due time if it is earlier, so that frequent writes cannot postpone the deletion.
            Some(head.due_unix_ms.unwrap_or(context.now).min(context.now))
        } else {
            next_trim
        };
        due::Kind::History.reschedule(context.state, id, head.due_unix_ms, due_unix_ms)?;
        let key = Prefix::History.key(id);
        if head.first_stored == head.next {
            context.state.delete(&key)?;
        } else {
            context.state.put(&key, HistoryRecord { due_unix_ms, ..head }.encode_to_vec())?;
        }
        Ok(())
    }
}

/// Returns the head record of a document's history, or an empty record if the document has no history.
pub(super) fn head(state: &impl Records, id: &str) -> Result<HistoryRecord, Error> {
    Ok(state.record(&Prefix::History.key(id))?.unwrap_or_default())
}

pub(super) fn entry(state: &impl Records, id: &str, number: u64) -> Result<VersionRecord, Error> {
    state.record(&key(id, number, METADATA))?.ok_or_else(|| records::missing("revision"))
}

/// Adds the JSON to the entry with this number. It is empty for a deletion marker.
pub(super) fn with_json(
    state: &impl Records,
    id: &str,
    number: u64,
    entry: VersionRecord,
) -> Result<(VersionRecord, Vec<u8>), Error> {
    if entry.deleted {
        return Ok((entry, Vec::new()));
    }
    let json = state.bytes(&key(id, number, JSON))?;
    Ok((entry, json.ok_or_else(|| records::missing("revision"))?))
}

/// Finds the entry with this etag by binary search, and returns it with its JSON.
pub(super) fn find(
    state: &impl Records,
    id: &str,
    etag: &str,
) -> Result<(VersionRecord, Vec<u8>), Stop> {
    let not_found = || refusal(Reason::NotFound, "the document has no revision with this etag");
    let wanted = Position::from_etag(state.database(), etag).ok_or_else(not_found)?;
    let HistoryRecord { first_kept: mut low, next: mut high, .. } = head(state, id)?;
    while low < high {
        let middle = low.midpoint(high);
        let entry = entry(state, id, middle)?;
        match Position::from(&entry).cmp(&wanted) {
            Ordering::Less => low = middle + 1,
            Ordering::Greater => high = middle,
            Ordering::Equal => return Ok(with_json(state, id, middle, entry)?),
        }
    }
    Err(not_found().into())
}

/// Returns the refusal for a call that needs a version but was given the etag of a deletion marker.
pub(super) fn not_a_version(field: &str) -> Refusal {
    check::invalid(
        field,
        "this revision marks a deletion and has no content; use the revision before it",
    )
}

/// Builds the metadata of a history entry from a document record.
pub(super) fn metadata(document: &DocumentRecord) -> VersionRecord {
    VersionRecord {
        collection: document.collection.clone(),
        revision: document.revision,
        ordinal: document.ordinal,
        stored_unix_ms: stored_unix_ms(document),
        replaced_unix_ms: 0,
        author: document.author.clone(),
        deleted: false,
        bytes: document.json.len() as u64,
        attachments: document.attachments.clone(),
        created_unix_ms: document.created_unix_ms,
        absent_since_unix_ms: document.absent_since_unix_ms,
        expires_unix_ms: document.expires_unix_ms,
    }
}

/// Returns the time of the log entry that stored this version. No client can choose it.
pub(super) fn stored_unix_ms(document: &DocumentRecord) -> i64 {
    document.stored_unix_ms.unwrap_or(document.modified_unix_ms)
}

/// Returns the time since which a missing document has certainly not existed, or `None` if no revert will need it.
pub(super) fn absent_since(context: &mut Context<'_, '_>, id: &str) -> Result<Option<i64>, Error> {
    if !context.settings.may_have_histories() {
        return Ok(None);
    }
    match head(context.state, id)?.deleted_unix_ms {
        Some(deleted) => Ok(Some(deleted)),
        None => changes::latest_possible_deletion(context, id).map(Some),
    }
}

fn key(id: &str, number: u64, part: u8) -> Vec<u8> {
    let length = u16::try_from(id.len()).unwrap_or(u16::MAX).to_be_bytes();
    [&[Prefix::Version as u8], length.as_slice(), id.as_bytes(), &number.to_be_bytes(), &[part]]
        .concat()
}
