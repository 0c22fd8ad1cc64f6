//! Stores the items of a backup in a new database.
//!
//! Anyone with a key can prepare a backup, so its items are validated like the writes of a client. They pass through the
//! same functions, which rebuild all derived records.
//!
//! **Invariant:** each item leaves a valid state, whatever came before it. A wrong order is refused or loses data of the
//! new database, but cannot stop a node.

use rookery_authz::DatabaseOperation;
use rookery_proto::{
    document::v1::VectorPart,
    index::v1::IndexAction,
    log::v1::{
        BackupDeletion, BackupDocument, BackupIndex, BackupItem, BackupLoser, BackupSettings,
        BackupSubscription, BackupVersion, CreateSubscription, DatabaseOutcome, DocumentWrite,
        PutIndex, Refusal, ReserveIdentifiers, RestoreBatch, SetConflictRules, SetExpiration,
        SetIndexState, SetRevisionRules, SetTombstoneRetention, SettingsRecord,
        SubscriptionCommand, UpdateSubscription, backup_item::Item, document_write::Operation,
        subscription_command::Action,
    },
};
use rookery_state::results::{FIRST_COMMAND_VERSION, Stop};

use super::{
    attachments, changes,
    check::{self, invalid, over_limit},
    commands::Command,
    conflicts::{self, Stamp, losers, vector},
    context::Context,
    documents, history, identifiers, import, indexes,
    records::{self, Prefix},
    settings, writes,
};
use crate::limits;

impl Command for RestoreBatch {
    fn operation(&self) -> Option<DatabaseOperation> {
        None
    }

    fn since(&self) -> u32 {
        let items = self.items.iter().filter_map(|it| it.item.as_ref());
        items.map(item_since).max().unwrap_or(FIRST_COMMAND_VERSION)
    }

    fn input_cost(&self) -> usize {
        let items = self.items.iter().filter_map(|it| it.item.as_ref());
        let cost = |item| limits::COST_WRITE + rookery_json::cost::of_validation(json_of(item));
        // See `apply` for a single item.
        if self.items.len() == 1 {
            0
        } else {
            items.take(limits::RESTORE_ITEMS_MAX).map(cost).sum()
        }
    }

    fn check(&self) -> Result<(), Refusal> {
        if self.items.len() > limits::RESTORE_ITEMS_MAX {
            return Err(over_limit("items", "the batch has too many items"));
        }
        // An entry caches the index catalog and defers its sizes, so it must not change both documents and indexes.
        let kind = |it: &BackupItem| it.item.as_ref().map(std::mem::discriminant);
        if self.items.iter().any(|it| Some(kind(it)) != self.items.first().map(kind)) {
            return Err(invalid("items", "the items of a batch must be of one kind"));
        }
        self.items.iter().try_for_each(|it| check_item(present(&it.item)?, &self.local_source))
    }

    fn apply(&self, context: &mut Context<'_, '_>) -> Result<DatabaseOutcome, Stop> {
        // Whatever the original database has stored must be restorable. The size of an item bounds its cost.
        if self.items.len() <= 1 {
            context.lift_cost_limit();
        }
        if self.items.is_empty() {
            indexes::run_step(context, true)?;
        }
        // The documents of a full backup are sorted by ID, so cursors replace two point lookups for each.
        let (mut stored, mut deleted) = (context.state.ascending(), context.state.ascending());
        let mut skipped = 0;
        for item in &self.items {
            let (item, mut is_new) = (present(&item.item)?, false);
            if let Item::Document(BackupDocument { id, .. }) = item {
                is_new = stored(context.state, &records::document_key(id))?.is_none()
                    && deleted(context.state, &Prefix::Tombstone.key(id))?.is_none();
            }
            skipped += u32::from(!apply_item(context, item, &self.local_source, is_new)?);
            context.check_cost()?;
        }
        indexes::check_unique(context)?;
        let has_index_work = context.settings.0.has_index_work;
        Ok(DatabaseOutcome { has_index_work, skipped, ..DatabaseOutcome::default() })
    }
}

/// Returns the command version that an item needs.
fn item_since(item: &Item) -> u32 {
    match item {
        Item::Chunk(chunk) => chunk.since(),
        Item::Write(write) => writes::since(write),
        Item::Source(source) => source.since(),
        Item::Index(index) => put_index(index).since(),
        Item::Imported(item) => import::item_since(item),
        Item::Settings(_)
        | Item::ReplacedHistory(_)
        | Item::Version(_)
        | Item::Document(_)
        | Item::Deletion(_)
        | Item::Loser(_)
        | Item::Sequence(_)
        | Item::Subscription(_) => FIRST_COMMAND_VERSION,
    }
}

fn json_of(item: &Item) -> &[u8] {
    match item {
        Item::Document(BackupDocument { record: Some(record), .. }) => &record.json,
        Item::Version(version) => &version.json,
        Item::Imported(item) => import::json_of(item),
        Item::Loser(BackupLoser { record: Some(record), .. }) => {
            record.version.as_ref().map_or(&[], |version| &version.json)
        }
        Item::Write(DocumentWrite { operation: Some(Operation::PutValue(put)), .. }) => &put.json,
        Item::Settings(_)
        | Item::Chunk(_)
        | Item::ReplacedHistory(_)
        | Item::Document(_)
        | Item::Deletion(_)
        | Item::Loser(_)
        | Item::Write(_)
        | Item::Sequence(_)
        | Item::Source(_)
        | Item::Subscription(_)
        | Item::Index(_) => &[],
    }
}

fn check_item(item: &Item, local_source: &str) -> Result<(), Refusal> {
    match item {
        Item::Settings(settings) => check_settings(settings, local_source),
        Item::Chunk(chunk) => chunk.check(),
        Item::ReplacedHistory(id) => check::document_id("id", id).map(drop),
        Item::Version(version) => check_version(version),
        Item::Document(document) => check_document(document),
        Item::Deletion(BackupDeletion { id, record }) => {
            let record = present(record)?;
            check_names(id, &record.collection, &[])?;
            check_times([Some(record.deleted_unix_ms), record.modified_unix_ms])?;
            check_vector(&record.vector)
        }
        Item::Loser(loser) => {
            let record = present(&loser.record)?;
            let version = present(&record.version)?;
            conflicts::check_version(version)?;
            check_times([Some(loser.lost_unix_ms), Some(version.modified_unix_ms)])?;
            attachments::check_references(&record.attachments)
        }
        Item::Write(write) => match (&write.operation, &write.condition) {
            (Some(Operation::SetCounter(_) | Operation::PutValue(_)), None) => {
                writes::check_write(write).map(drop)
            }
            _ => Err(invalid("write", "a backup cannot contain this kind of write")),
        },
        Item::Sequence(sequence) => {
            let count = u32::from(sequence.last > 0);
            ReserveIdentifiers { prefix: sequence.prefix.clone(), count }.check()
        }
        Item::Source(source) => source.check(),
        Item::Subscription(subscription) => {
            subscription_commands(subscription).iter().try_for_each(Command::check)
        }
        Item::Index(index) => put_index(index).check(),
        Item::Imported(item) => import::check_item(item, local_source),
    }
}

fn check_settings(settings: &BackupSettings, local_source: &str) -> Result<(), Refusal> {
    let record = present(&settings.record)?;
    check_times([Some(settings.pruned_unix_ms)])?;
    SetRevisionRules { rules: record.revision_rules.clone(), ..Default::default() }.check()?;
    let expiration = record.expiration.clone().unwrap_or_default();
    SetExpiration { settings: Some(expiration), ..Default::default() }.check()?;
    if record.tombstones_kept_seconds != 0 {
        let seconds = record.tombstones_kept_seconds;
        SetTombstoneRetention { seconds, ..Default::default() }.check()?;
    }
    let (rules, local_source) = (record.conflict_rules.clone(), local_source.to_owned());
    SetConflictRules { rules, local_source, ..Default::default() }.check()
}

fn check_document(document: &BackupDocument) -> Result<(), Refusal> {
    let record = present(&document.record)?;
    check_names(&document.id, &record.collection, &record.author)?;
    check_times([Some(record.modified_unix_ms), Some(record.created_unix_ms)])?;
    check_times([record.stored_unix_ms, record.absent_since_unix_ms])?;
    check::time("expires_unix_ms", record.expires_unix_ms)?;
    check::time("refresh_unix_ms", record.refresh_unix_ms)?;
    check_vector(&record.vector)?;
    attachments::check_references(&record.attachments)?;
    check::document("json", &record.json)
}

fn check_version(version: &BackupVersion) -> Result<(), Refusal> {
    let record = present(&version.record)?;
    check_names(&version.id, &record.collection, &record.author)?;
    check_times(
        [record.stored_unix_ms, record.replaced_unix_ms, record.created_unix_ms].map(Some),
    )?;
    check_times([version.deleted_unix_ms, record.absent_since_unix_ms])?;
    check::time("expires_unix_ms", record.expires_unix_ms)?;
    attachments::check_references(&record.attachments)?;
    match (record.deleted, version.json.is_empty() && record.attachments.is_empty()) {
        (false, _) => check::document("json", &version.json),
        (true, false) => Err(invalid("json", "a deletion must not have content")),
        (true, true) => Ok(()),
    }
}

fn check_names(id: &str, collection: &str, author: &[u8]) -> Result<(), Refusal> {
    check::document_id("id", id)?;
    if ![0, 32].contains(&author.len()) {
        return Err(invalid("author", "the thumbprint is malformed"));
    }
    check::collection(collection)
}

fn check_times(times: impl IntoIterator<Item = Option<i64>>) -> Result<(), Refusal> {
    if times.into_iter().flatten().all(|time| (0..=limits::RESTORED_UNIX_MS_MAX).contains(&time)) {
        return Ok(());
    }
    Err(invalid("time", "a time is out of range"))
}

fn check_vector(parts: &[VectorPart]) -> Result<(), Refusal> {
    if !parts.is_sorted_by_key(|part| &part.source) {
        return Err(invalid("vector", "the vector is not sorted"));
    }
    if parts.is_empty() { Ok(()) } else { vector::check(parts) }
}

fn present<T>(field: &Option<T>) -> Result<&T, Refusal> {
    field.as_ref().ok_or_else(|| invalid("item", "the item is incomplete, or from a newer release"))
}

/// Stores an item. Returns false if it is left out.
fn apply_item(
    context: &mut Context<'_, '_>,
    item: &Item,
    local_source: &str,
    is_new: bool,
) -> Result<bool, Stop> {
    match item {
        Item::Settings(settings) => {
            changes::restore_pruned_time(context, settings.pruned_unix_ms)?;
            let record = present(&settings.record)?;
            settings::update(context, "", |own| copy_settings(record, own, local_source))?;
        }
        // The due list does not run during a restore, so content stays until a later item refers to it.
        Item::Chunk(chunk) => {
            chunk.apply(context)?;
            if !chunk.sha256.is_empty() {
                attachments::end_upload(context, &chunk.content_id)?;
            }
        }
        Item::ReplacedHistory(id) => drop(history::clear(context, id)?),
        Item::Version(_) if !context.settings.may_have_histories() => {
            return Err(invalid("version", "the settings do not allow revisions").into());
        }
        Item::Version(version) => history::restore(context, version)?,
        Item::Document(BackupDocument { id, record }) => {
            documents::restore(context, id, present(record)?, is_new)?;
        }
        Item::Deletion(BackupDeletion { id, record }) => {
            let record = present(record)?;
            let modified_unix_ms = conflicts::deletion_time(record);
            let stamp =
                Stamp { modified_unix_ms, vector: record.vector.clone(), conflicted: false };
            documents::restore_deletion(context, id, &record.collection, stamp)?;
        }
        Item::Loser(loser) => losers::restore(context, loser)?,
        Item::Write(write) => {
            return Ok(!writes::known(context.index, write)?.apply(write, context)?.unchanged);
        }
        Item::Sequence(it) => identifiers::restore(context, &it.prefix, it.last)?,
        Item::Source(source) => drop(source.apply(context)?),
        Item::Subscription(subscription) => {
            for command in subscription_commands(subscription) {
                command.apply(context)?;
            }
        }
        Item::Index(index) => restore_index(context, index)?,
        Item::Imported(item) => return import::apply_item(context, item, local_source),
    }
    Ok(true)
}

fn copy_settings(from: &SettingsRecord, to: &mut SettingsRecord, local_source: &str) {
    to.revision_rules.clone_from(&from.revision_rules);
    to.expiration.clone_from(&from.expiration);
    to.conflict_rules.clone_from(&from.conflict_rules);
    to.tombstones_kept_seconds = from.tombstones_kept_seconds;
    to.prune_early = from.prune_early;
    to.may_have_histories |= from.may_have_histories || !from.revision_rules.is_empty();
    if !from.source.is_empty() {
        local_source.clone_into(&mut to.source);
    }
}

fn restore_index(context: &mut Context<'_, '_>, index: &BackupIndex) -> Result<(), Stop> {
    put_index(index).apply(context)?;
    if index.disabled {
        let name = present(&index.definition)?.name.clone();
        SetIndexState { name, action: IndexAction::Disable.into() }.apply(context)?;
    }
    Ok(())
}

fn put_index(index: &BackupIndex) -> PutIndex {
    PutIndex { definition: index.definition.clone(), expected_revision: None }
}

/// Returns the commands that create a disabled subscription at the start of the feed. Its worker would otherwise get all
/// documents again before an Admin has decided that it should.
fn subscription_commands(subscription: &BackupSubscription) -> [SubscriptionCommand; 2] {
    let query = subscription.query.clone();
    let create = CreateSubscription { query, after: String::new(), from_start: true };
    let disable = UpdateSubscription { query: None, disabled: Some(true) };
    [Action::Create(create), Action::Update(disable)]
        .map(|action| SubscriptionCommand { name: subscription.name.clone(), action: Some(action) })
}
