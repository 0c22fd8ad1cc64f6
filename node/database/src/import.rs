//! Stores what an imported file has besides documents: settings, sequences, indexes and old versions.
//!
//! **Invariant:** an item needs the permission of the command that would create it, and never replaces what the
//! database already has.

use std::mem::discriminant;

use rookery_authz::DatabaseOperation;
use rookery_proto::{
    Reason,
    index::v1::IndexAction,
    log::v1::{
        BackupIndex, DatabaseOutcome, DocumentWrite, ImportBatch, ImportItem, ImportedVersion,
        PutDocument, PutIndex, PutWithAttachments, Refusal, ReserveIdentifiers, SetConflictRules,
        SetIndexState, SettingsRecord, import_item::Kind,
    },
};
use rookery_state::results::{FIRST_COMMAND_VERSION, Stop};

use super::{
    bulk::set_bit,
    check::{self, invalid, over_limit},
    commands::Command,
    context::Context,
    history, identifiers, settings, sizes,
    writes::Write,
};
use crate::limits;

impl Command for ImportBatch {
    fn operation(&self) -> Option<DatabaseOperation> {
        match self.items.first().and_then(|item| item.kind.as_ref()) {
            Some(Kind::Expiration(command)) => command.operation(),
            Some(Kind::RevisionRules(command)) => command.operation(),
            Some(Kind::TombstoneRetention(command)) => command.operation(),
            Some(Kind::ConflictRules(command)) => command.operation(),
            Some(Kind::Sequence(_)) => Some(DatabaseOperation::TakeIdentity),
            Some(Kind::Index(_)) => Some(DatabaseOperation::PutIndex),
            // A writer must not be able to forge a history.
            Some(Kind::Version(_)) => Some(DatabaseOperation::ConfigureRevisions),
            None => Some(DatabaseOperation::BatchWrite),
        }
    }

    fn since(&self) -> u32 {
        self.items.iter().map(item_since).max().unwrap_or(FIRST_COMMAND_VERSION)
    }

    fn input_cost(&self) -> usize {
        let cost = |item: &ImportItem| {
            limits::COST_WRITE
                + prost::Message::encoded_len(item) * limits::COST_INPUT_BYTE
                + rookery_json::cost::of_validation(json_of(item))
        };
        self.items.iter().take(limits::RESTORE_ITEMS_MAX).map(cost).sum()
    }

    fn check(&self) -> Result<(), Refusal> {
        if self.items.len() > limits::RESTORE_ITEMS_MAX {
            return Err(over_limit("items", "the batch has too many items"));
        }
        // Only the first item is authorized.
        let kind = |item: &ImportItem| item.kind.as_ref().map(discriminant);
        if self.items.iter().any(|item| Some(kind(item)) != self.items.first().map(kind)) {
            return Err(invalid("items", "the items of a batch must be of one kind"));
        }
        self.items.iter().try_for_each(|item| check_item(item, &self.local_source))
    }

    fn apply(&self, context: &mut Context<'_, '_>) -> Result<DatabaseOutcome, Stop> {
        let mut outcome = DatabaseOutcome::default();
        if self.items.is_empty() {
            let size = sizes::size(context.state.get(sizes::DOCUMENTS)?.as_deref())?;
            outcome.skipped = u32::from(size.documents > 0);
        }
        for (index, item) in self.items.iter().enumerate() {
            if !apply_item(context, item, &self.local_source)? {
                set_bit(&mut outcome.skipped_bits, index);
            }
            context.check_cost()?;
        }
        Ok(outcome)
    }
}

/// Returns the command version that an item needs.
pub(super) fn item_since(item: &ImportItem) -> u32 {
    match &item.kind {
        Some(Kind::Expiration(command)) => command.since(),
        Some(Kind::RevisionRules(command)) => command.since(),
        Some(Kind::TombstoneRetention(command)) => command.since(),
        Some(Kind::ConflictRules(command)) => command.since(),
        Some(Kind::Index(index)) => create_index(index).since(),
        Some(Kind::Sequence(_) | Kind::Version(_)) | None => FIRST_COMMAND_VERSION,
    }
}

pub(super) fn json_of(item: &ImportItem) -> &[u8] {
    if let Some(Kind::Version(version)) = &item.kind { &version.json } else { &[] }
}

fn kind_of(item: &ImportItem) -> Result<&Kind, Refusal> {
    item.kind.as_ref().ok_or_else(|| invalid("items", "the item is empty, or from a newer release"))
}

pub(super) fn check_item(item: &ImportItem, local_source: &str) -> Result<(), Refusal> {
    match kind_of(item)? {
        Kind::Expiration(command) => command.check(),
        Kind::RevisionRules(command) => command.check(),
        Kind::TombstoneRetention(command) => command.check(),
        Kind::ConflictRules(command) => {
            SetConflictRules { local_source: local_source.to_owned(), ..command.clone() }.check()
        }
        Kind::Sequence(sequence) if sequence.last == 0 => {
            Err(invalid("last", "the last number must be at least 1"))
        }
        Kind::Sequence(sequence) => {
            ReserveIdentifiers { prefix: sequence.prefix.clone(), count: 1 }.check()
        }
        Kind::Index(index) => create_index(index).check(),
        Kind::Version(version) => check_version(version),
    }
}

/// Applies the rules for documents.
fn check_version(version: &ImportedVersion) -> Result<(), Refusal> {
    check::document_id("id", &version.id)?;
    check::time("modified_unix_ms", version.modified_unix_ms)?;
    if version.json.is_empty() && version.attachments.is_empty() {
        return check::collection(&version.collection);
    }
    let put = PutDocument {
        collection: Some(version.collection.clone()),
        json: version.json.clone(),
        ..PutDocument::default()
    };
    let write = PutWithAttachments { put: Some(put), attachments: version.attachments.clone() };
    Write::check(&write, &DocumentWrite::default())
}

/// Stores an item. Returns false if it is left out.
pub(super) fn apply_item(
    context: &mut Context<'_, '_>,
    item: &ImportItem,
    local_source: &str,
) -> Result<bool, Stop> {
    let own = &context.settings.0;
    match kind_of(item)? {
        Kind::Expiration(command) => {
            // Lifetimes arrive after the documents, which would otherwise get expiry times.
            let disabled = command.settings.as_ref().is_some_and(|it| it.disabled);
            let own = own.expiration.as_ref();
            let is_unset = own.is_none_or(|it| it.lives.is_empty() && it.disabled == disabled);
            set(context, is_unset, |it| it.expiration.clone_from(&command.settings))
        }
        // Rules could trim the histories that the database already has.
        Kind::RevisionRules(command) => {
            let is_unset = !own.may_have_histories;
            set(context, is_unset, |it| {
                it.revision_rules.clone_from(&command.rules);
                it.may_have_histories = !command.rules.is_empty();
            })
        }
        Kind::TombstoneRetention(command) => {
            let is_unset = own.tombstones_kept_seconds == 0;
            set(context, is_unset, |it| {
                it.tombstones_kept_seconds = command.seconds;
                it.prune_early = command.prune_early.unwrap_or(it.prune_early);
            })
        }
        Kind::ConflictRules(command) => {
            let is_unset = own.conflict_rules.is_empty();
            set(context, is_unset, |it| {
                it.conflict_rules.clone_from(&command.rules);
                local_source.clone_into(&mut it.source);
            })
        }
        Kind::Sequence(sequence) => {
            identifiers::advance(context, &sequence.prefix, sequence.last)?;
            Ok(true)
        }
        Kind::Index(index) => add_index(context, index),
        Kind::Version(version) => {
            // The change feed does not report imported versions, so the next backup must be a full one.
            if own.revisions_erased_index != context.index {
                context.settings.0.revisions_erased_index = context.index;
                context.settings.0.may_have_histories = true;
                context.settings.save(context.state)?;
            }
            history::import(context, version)
        }
    }
}

fn set(
    context: &mut Context<'_, '_>,
    is_unset: bool,
    change: impl FnOnce(&mut SettingsRecord),
) -> Result<bool, Stop> {
    if is_unset {
        settings::update(context, "", change)?;
    }
    Ok(is_unset)
}

/// Returns a command that is refused, before any change, if the name is taken.
fn create_index(index: &BackupIndex) -> PutIndex {
    PutIndex { definition: index.definition.clone(), expected_revision: Some(0) }
}

fn add_index(context: &mut Context<'_, '_>, index: &BackupIndex) -> Result<bool, Stop> {
    match create_index(index).apply(context) {
        Err(Stop::Refused(refusal)) if refusal.reason == Reason::Concurrency => return Ok(false),
        result => result?,
    };
    if let Some(definition) = index.definition.as_ref().filter(|_| index.disabled) {
        let name = definition.name.clone();
        SetIndexState { name, action: IndexAction::Disable.into() }.apply(context)?;
    }
    Ok(true)
}
