//! Reads the items of a backup from one view of the store. `restore` turns them into records again.
//!
//! Derived records are left out: sizes, the change list, the due list and index entries. So are operations, and the
//! positions of subscriptions, which mean nothing in another database.
//!
//! **Invariant:** an item refers only to items before it. Histories precede their documents, so that a restored history
//! has lower positions than its document.

use std::{
    collections::VecDeque,
    ops::{ControlFlow, Range},
    sync::Arc,
};

use rookery_proto::{
    document::v1::{ChangeKind, PutValue, VectorPart},
    index::v1::IndexState,
    log::v1::{
        AcceptSource, AttachmentRecord, BackupDeletion, BackupDocument, BackupIndex, BackupItem,
        BackupLoser, BackupSequence, BackupSettings, BackupSubscription, BackupVersion,
        ChangeRecord, ConflictRecord, ContentRecord, CountersRecord, DeletionRecord,
        DocumentRecord, DocumentWrite, HistoryRecord, IndexesRecord, SetCounter, SourceRecord,
        StoreChunk, SubscriptionRecord, ValueRecord, backup_item::Item, document_write::Operation,
    },
};
use rookery_state::storage::{Read, Space};
use sha2::{Digest as _, Sha256};

use super::{
    Error, attachments, changes,
    conflicts::{losers, vector},
    history, indexes,
    position::Position,
    records::{self, Keyspace, Prefix, Records as _, name_in, parse},
    settings::Settings,
};
use crate::limits;

/// Returns whether an incremental backup can contain everything that has changed after the log index `since`.
///
/// # Errors
/// Fails if a record cannot be read.
pub fn can_continue(read: &dyn Read, space: Space, since: u64) -> Result<bool, Error> {
    let state = Keyspace { read, space };
    Ok(changes::pruned_position(&state)? <= Position::end_of(since)
        && Settings::load(&state)?.0.revisions_erased_index <= since)
}

/// Returns whether every backup has all items of this kind. A restore takes them from its last file only.
#[must_use]
pub fn is_in_every_backup(item: &Item) -> bool {
    match item {
        Item::Settings(_)
        | Item::Chunk(_)
        | Item::ReplacedHistory(_)
        | Item::Version(_)
        | Item::Document(_)
        | Item::Imported(_)
        | Item::Deletion(_) => false,
        Item::Loser(_)
        | Item::Write(_)
        | Item::Sequence(_)
        | Item::Source(_)
        | Item::Subscription(_)
        | Item::Index(_) => true,
    }
}

/// One scan of the view.
#[derive(Clone, Copy, PartialEq)]
enum Section {
    Contents,
    Histories,
    Documents,
    Deletions,
    ChangedHistories,
    ChangedDocuments,
    ChangedDeletions,
    Conflicts,
    Counters,
    Values,
    Sequences,
    Sources,
    Subscriptions,
    Indexes,
}

impl Section {
    fn prefix(self) -> Vec<u8> {
        let prefix = match self {
            Self::Contents => return attachments::HEADS.to_vec(),
            Self::Histories => Prefix::History,
            Self::Documents => Prefix::Document,
            Self::Deletions => Prefix::Tombstone,
            Self::ChangedHistories | Self::ChangedDocuments | Self::ChangedDeletions => {
                Prefix::Change
            }
            Self::Conflicts => Prefix::Conflict,
            Self::Counters => Prefix::Counters,
            Self::Values => Prefix::Value,
            Self::Sequences => Prefix::LastNumber,
            Self::Sources => Prefix::Source,
            Self::Subscriptions => Prefix::Subscription,
            Self::Indexes => Prefix::Indexes,
        };
        prefix.key("")
    }
}

/// Items that a scan has found, but that need further reads of unknown size.
enum Pending {
    Ready(Box<Item>),
    Chunks { id: Vec<u8>, sha256: Vec<u8>, numbers: Range<u32> },
    Versions { id: String, deleted_unix_ms: Option<i64>, numbers: Range<u64> },
    Losers { id: String, head: ConflictRecord },
    Document(String),
}

/// A cursor over the items of a backup.
pub struct Items {
    read: Arc<dyn Read>,
    space: Space,
    /// The log index of the previous backup; 0 in a full backup.
    since: u64,
    /// The ID of the database in version vectors; empty if it does not use merges.
    source: String,
    sections: VecDeque<Section>,
    /// The key at which the scan of the first section continues.
    from: Vec<u8>,
    pending: VecDeque<Pending>,
}

impl Items {
    /// Starts a full backup, or an incremental one with the changes after the log index `since` (see [`can_continue`]).
    ///
    /// # Errors
    /// Fails if a record cannot be read.
    pub fn new(read: Arc<dyn Read>, space: Space, since: Option<u64>) -> Result<Self, Error> {
        use Section as S;
        let state = Keyspace { read: &*read, space };
        let settings = Settings::load(&state)?;
        let mut sections = VecDeque::from(match since {
            None => [S::Contents, S::Histories, S::Documents, S::Deletions],
            Some(_) => [S::Contents, S::ChangedHistories, S::ChangedDocuments, S::ChangedDeletions],
        });
        sections.retain(|it| *it != S::ChangedHistories || settings.may_have_histories());
        sections.extend([S::Conflicts, S::Counters, S::Values, S::Sequences]);
        sections.extend([S::Sources, S::Subscriptions, S::Indexes]);
        let source = settings.0.source.clone();
        let pruned_unix_ms = changes::stored_pruned_time(&state)?;
        let first = Item::Settings(BackupSettings { record: Some(settings.0), pruned_unix_ms });
        let pending = VecDeque::from([Pending::Ready(first.into())]);
        let since = since.unwrap_or(0);
        Ok(Self { read, space, since, source, sections, from: Vec::new(), pending })
    }

    /// Does a bounded amount of work. Returns the items that it found, which may be none, or `None` at the end.
    ///
    /// # Errors
    /// Fails if a record cannot be read.
    pub fn step(&mut self) -> Result<Option<Vec<BackupItem>>, Error> {
        if self.pending.is_empty() {
            let Some(section) = self.sections.front() else { return Ok(None) };
            self.scan(*section)?;
        }
        let (mut items, mut bytes) = (Vec::new(), 0);
        while bytes < limits::BACKUP_STEP_BYTES_MAX
            && items.len() < limits::BACKUP_STEP_RECORDS_MAX
            && let Some(pending) = self.pending.pop_front()
        {
            if let Some(item) = self.next_of(pending)? {
                bytes += item.encoded_len();
                items.push(BackupItem { item: Some(item) });
            }
        }
        Ok(Some(items))
    }

    fn scan(&mut self, section: Section) -> Result<(), Error> {
        let (read, prefix) = (self.read.clone(), section.prefix());
        let mut from = std::mem::take(&mut self.from);
        if from.is_empty() && prefix == [Prefix::Change as u8] {
            from = changes::key_after(Position::end_of(self.since));
        }
        let state = Keyspace { read: &*read, space: self.space };
        let (mut count, mut bytes) = (0, 0);
        let is_done = state.each(&prefix, &from, |key, value| {
            self.found(&state, section, key, &value)?;
            (count, bytes) = (count + 1, bytes + value.len());
            if count < limits::BACKUP_STEP_RECORDS_MAX && bytes < limits::BACKUP_STEP_BYTES_MAX {
                return Ok(ControlFlow::Continue(()));
            }
            self.from = [key, &[0]].concat();
            Ok(ControlFlow::Break(()))
        })?;
        if is_done {
            self.sections.pop_front();
        }
        Ok(())
    }

    /// Queues the items for a record that a scan has found.
    fn found(
        &mut self,
        state: &Keyspace<'_>,
        section: Section,
        key: &[u8],
        value: &[u8],
    ) -> Result<(), Error> {
        match section {
            // Content without references is included: a write may link it before the next backup.
            Section::Contents => {
                let ContentRecord { sha256, chunks_end, revision, .. } = parse(value)?;
                if !sha256.is_empty() && revision > self.since {
                    let id = key.get(attachments::HEADS.len()..).unwrap_or_default().to_vec();
                    self.pending.push_back(Pending::Chunks { id, sha256, numbers: 0..chunks_end });
                }
            }
            Section::Histories => self.push_history(name_in(key)?, &parse(value)?),
            Section::Documents => self.push(self.document(name_in(key)?, parse(value)?)),
            Section::Deletions => self.push(self.deletion(name_in(key)?, parse(value)?)),
            Section::ChangedHistories | Section::ChangedDocuments | Section::ChangedDeletions => {
                let ChangeRecord { id, .. } = parse(value)?;
                self.found_change(state, section, changes::parse_key(key)?.1, id)?;
            }
            Section::Conflicts => {
                self.pending.push_back(Pending::Losers { id: name_in(key)?, head: parse(value)? });
            }
            Section::Counters => {
                for (name, value) in parse::<CountersRecord>(value)?.counters {
                    let set = SetCounter { name, value, keep_existing: false };
                    self.push(write(name_in(key)?, Operation::SetCounter(set)));
                }
            }
            Section::Values => {
                let ValueRecord { json, expires_unix_ms, .. } = parse(value)?;
                let put = PutValue { json, expires_unix_ms };
                self.push(write(name_in(key)?, Operation::PutValue(put)));
            }
            Section::Sequences => {
                let sequence = BackupSequence { prefix: name_in(key)?, last: parse(value)? };
                self.push(Item::Sequence(sequence));
            }
            Section::Sources => {
                for thumbprint in parse::<SourceRecord>(value)?.thumbprints {
                    let source = name_in(key)?;
                    self.push(Item::Source(AcceptSource { source, thumbprint, revoke: false }));
                }
            }
            Section::Subscriptions => {
                let SubscriptionRecord { query, .. } = parse(value)?;
                self.push(Item::Subscription(BackupSubscription { name: name_in(key)?, query }));
            }
            Section::Indexes => self.found_indexes(state, parse(value)?)?,
        }
        Ok(())
    }

    fn found_change(
        &mut self,
        state: &Keyspace<'_>,
        section: Section,
        kind: ChangeKind,
        id: String,
    ) -> Result<(), Error> {
        match (section, kind) {
            (Section::ChangedHistories, ChangeKind::Put | ChangeKind::Deleted) => {
                let head = history::head(state, &id)?;
                self.push(Item::ReplacedHistory(id.clone()));
                self.push_history(id, &head);
            }
            (Section::ChangedDocuments, ChangeKind::Put) => {
                self.pending.push_back(Pending::Document(id));
            }
            (Section::ChangedDeletions, ChangeKind::Deleted) => {
                let record = state.record(&Prefix::Tombstone.key(&id))?;
                self.push(self.deletion(id, record.ok_or_else(|| records::missing("tombstone"))?));
            }
            _ => {}
        }
        Ok(())
    }

    /// Queues the indexes of a collection. A replacement that is not ready is left out, because it could still fail.
    fn found_indexes(&mut self, state: &Keyspace<'_>, record: IndexesRecord) -> Result<(), Error> {
        for index in record.indexes {
            let name = index.definition.as_ref().map_or("", |it| &it.name);
            if indexes::find(state.read, state.space, name)?.is_some_and(|it| it.id == index.id) {
                let disabled = index.state() == IndexState::Disabled;
                self.push(Item::Index(BackupIndex { definition: index.definition, disabled }));
            }
        }
        Ok(())
    }

    /// Reads the first item of `pending`, and queues the rest again.
    fn next_of(&mut self, pending: Pending) -> Result<Option<Item>, Error> {
        let state = Keyspace { read: &*self.read, space: self.space };
        Ok(Some(match pending {
            Pending::Ready(item) => *item,
            Pending::Document(id) => {
                let record = state.record(&records::document_key(&id))?;
                self.document(id, record.ok_or_else(|| records::missing("document"))?)
            }
            Pending::Chunks { id, sha256, mut numbers } => {
                let Some(number) = numbers.next() else { return Ok(None) };
                let chunk = StoreChunk {
                    content_id: content_id(&id, &sha256),
                    number,
                    data: attachments::chunk(&state, &id, number)?,
                    sha256: if numbers.is_empty() { sha256.clone() } else { Vec::new() },
                };
                self.pending.push_front(Pending::Chunks { id, sha256, numbers });
                Item::Chunk(chunk)
            }
            Pending::Versions { id, deleted_unix_ms, mut numbers } => {
                let Some(number) = numbers.next() else { return Ok(None) };
                let entry = history::entry(&state, &id, number)?;
                let (mut record, json) = history::with_json(&state, &id, number, entry)?;
                rename_contents(&mut record.attachments);
                let version =
                    BackupVersion { id: id.clone(), record: Some(record), json, deleted_unix_ms };
                self.pending.push_front(Pending::Versions { id, deleted_unix_ms, numbers });
                Item::Version(version)
            }
            Pending::Losers { head, .. } if head.lost_unix_ms.is_empty() => return Ok(None),
            Pending::Losers { id, mut head } => {
                head.discarded += 1;
                let record = losers::find(&state, &id, head.discarded)?;
                let mut record = record.ok_or_else(|| records::missing("losing version"))?;
                rename_contents(&mut record.attachments);
                let (lost_unix_ms, open) = (head.lost_unix_ms.remove(0), head.open);
                self.pending.push_front(Pending::Losers { id, head });
                Item::Loser(BackupLoser { record: Some(record), lost_unix_ms, open })
            }
        }))
    }

    fn push(&mut self, item: Item) {
        self.pending.push_back(Pending::Ready(item.into()));
    }

    fn push_history(&mut self, id: String, head: &HistoryRecord) {
        let (deleted_unix_ms, numbers) = (head.deleted_unix_ms, head.first_kept..head.next);
        self.pending.push_back(Pending::Versions { id, deleted_unix_ms, numbers });
    }

    fn document(&self, id: String, mut record: DocumentRecord) -> Item {
        rename_contents(&mut record.attachments);
        self.complete_vector(&mut record.vector, record.revision);
        Item::Document(BackupDocument { id, record: Some(record) })
    }

    fn deletion(&self, id: String, mut record: DeletionRecord) -> Item {
        self.complete_vector(&mut record.vector, record.revision);
        Item::Deletion(BackupDeletion { id, record: Some(record) })
    }

    /// Writes out a vector that is derived from the revision, so that other databases recognize the restored version.
    fn complete_vector(&self, stored: &mut Vec<VectorPart>, revision: u64) {
        if !self.source.is_empty() {
            *stored = vector::or_derived(stored, &self.source, revision);
        }
    }
}

fn write(id: String, operation: Operation) -> Item {
    Item::Write(DocumentWrite { id, condition: None, operation: Some(operation) })
}

fn rename_contents(attachments: &mut [AttachmentRecord]) {
    for attachment in attachments {
        attachment.content_id = content_id(&attachment.content_id, &attachment.sha256);
    }
}

/// Returns the ID of content in backups. A stored ID can be used again for another file once the first one is deleted,
/// and one chain could contain both.
fn content_id(stored: &[u8], sha256: &[u8]) -> Vec<u8> {
    let hash = Sha256::new().chain_update(stored).chain_update(sha256).finalize();
    hash[..attachments::CONTENT_ID_BYTES].to_vec()
}
