//! Groups what a file has besides documents, and lists what cannot be imported.

use std::mem;

use prost::Message as _;
use rookery_base::names::DatabaseId;
use rookery_proto::{
    exchange::v1::Omission,
    log::v1::{
        DatabaseCommand, ImportBatch, ImportItem, database_command::Command,
        document_write::Operation, import_item::Kind,
    },
};

use super::{Batcher, validate};
use crate::{Error, Step, limits, shorten};

/// The items that wait for their batch.
#[derive(Default)]
pub(super) struct Extras {
    items: Vec<ImportItem>,
    bytes: usize,
    has_begun_settings: bool,
}

/// Lists something that is not imported, unless the list has it already or is full.
pub fn list_omission(list: &mut Vec<Omission>, kind: &str, id: &str, reason: &str) {
    if list.len() < limits::IMPORT_OMISSIONS_MAX {
        let omission = Omission { kind: shorten(kind), id: shorten(id), reason: shorten(reason) };
        if !list.contains(&omission) {
            list.push(omission);
        }
    }
}

/// Returns the name under which items of this kind are counted.
#[must_use]
pub fn plural_of(kind: &Kind) -> &'static str {
    match kind {
        Kind::Expiration(_)
        | Kind::RevisionRules(_)
        | Kind::TombstoneRetention(_)
        | Kind::ConflictRules(_) => "settings",
        Kind::Sequence(_) => "sequences",
        Kind::Index(_) => "indexes",
        Kind::Version(_) => "revisions",
    }
}

/// Returns the ID, prefix or name of an item.
#[must_use]
pub fn name_of(kind: &Kind) -> &str {
    match kind {
        Kind::Expiration(_) => "expiration",
        Kind::RevisionRules(_) => "revisions",
        Kind::TombstoneRetention(_) => "tombstones",
        Kind::ConflictRules(_) => "conflicts",
        Kind::Sequence(sequence) => &sequence.prefix,
        Kind::Index(index) => index.definition.as_ref().map_or("", |it| it.name.as_str()),
        Kind::Version(version) => &version.id,
    }
}

impl Batcher<'_> {
    /// Announces settings. Call this before the first document, even if they are added later.
    pub(crate) fn begin_settings(&mut self) -> Result<(), Error> {
        if mem::replace(&mut self.extras.has_begun_settings, true) {
            return Ok(());
        }
        self.sink.send(Step::BeginSettings)
    }

    /// Adds an item, or lists it if it is invalid.
    pub(crate) fn add_extra(&mut self, kind: Kind) -> Result<(), Error> {
        let item = ImportItem { kind: Some(kind.clone()) };
        let bytes = item.encoded_len();
        if let Err(why) = check(item) {
            self.omit(plural_of(&kind), name_of(&kind), &why);
            return Ok(());
        }
        let Extras { items, bytes: earlier_bytes, .. } = &self.extras;
        let earlier = items.first().and_then(|item| item.kind.as_ref());
        if earlier.map(mem::discriminant) != Some(mem::discriminant(&kind))
            || items.len() == limits::IMPORT_BATCH_ITEMS_MAX
            || earlier_bytes + bytes > limits::BATCH_BYTES_MAX
            || self.batch.content_bytes > limits::IMPORT_BATCH_CONTENT_BYTES_MAX
        {
            self.flush_extras()?;
        }
        // Settings must take effect before the documents that follow them.
        let can_wait = matches!(kind, Kind::Sequence(_) | Kind::Version(_));
        self.extras.items.push(ImportItem { kind: Some(kind) });
        self.extras.bytes += bytes;
        if can_wait { Ok(()) } else { self.flush_extras() }
    }

    /// Sends the waiting items, after the documents that precede them.
    pub(crate) fn flush_extras(&mut self) -> Result<(), Error> {
        if self.extras.items.is_empty() {
            return Ok(());
        }
        self.flush()?;
        self.extras.bytes = 0;
        self.sink.send(Step::Items(mem::take(&mut self.extras.items)))
    }

    /// Uploads attachment content that the file does not have as raw bytes.
    pub(crate) fn add_decoded_content(&mut self, hash: &str, bytes: &[u8]) -> Result<(), Error> {
        self.batch.content_bytes += bytes.len() as u64;
        let content_id = self.content_id(hash);
        self.sink.send(Step::BeginContent(content_id))?;
        for piece in bytes.chunks(limits::ATTACHMENT_CHUNK_BYTES) {
            self.sink.send(Step::Content(piece.to_vec()))?;
        }
        self.sink.send(Step::EndContent)
    }

    /// Counts and lists something that is not imported.
    pub(crate) fn omit(&mut self, kind: &str, id: &str, reason: &str) {
        self.skip(kind);
        list_omission(&mut self.report.omissions, kind, id, reason);
    }

    pub(crate) fn warn(&mut self, warning: String) {
        let warnings = &mut self.report.warnings;
        if warnings.len() < limits::IMPORT_PROBLEMS_MAX && !warnings.contains(&warning) {
            warnings.push(warning);
        }
    }

    /// Records that the file ends too early. The warning is added even if the list is full.
    pub(crate) fn report_truncation(&mut self, warning: String) {
        self.report.is_truncated = true;
        self.report.warnings.insert(0, warning);
    }
}

/// Applies the rules of ordinary writes to one operation.
pub(crate) fn check_operation(id: &str, operation: Operation) -> Result<(), String> {
    validate(id, vec![operation]).map(drop)
}

fn check(item: ImportItem) -> Result<(), String> {
    let local_source = rookery_database::source_id("", DatabaseId(0));
    let command = Some(Command::ImportBatch(ImportBatch { items: vec![item], local_source }));
    rookery_database::check(&DatabaseCommand { writes: Vec::new(), command })
        .map_err(|refusal| refusal.message)
}
