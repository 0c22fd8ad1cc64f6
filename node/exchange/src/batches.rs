//! Validates the items of a file and groups them into batches.

pub(super) mod extras;

use std::{collections::BTreeSet, mem};

use prost::Message as _;
use rookery_proto::log::v1::{
    DatabaseCommand, DocumentWrite, SetCounter, document_write::Operation,
};

use super::{Error, Options, Report, Sink, Step, input::Input, shorten};
use crate::limits;

/// The writes for one document or value, or the reason why it is invalid.
pub(super) type Item = Result<Vec<Operation>, String>;

pub(super) struct Batcher<'a> {
    pub options: Options,
    sink: &'a mut dyn Sink,
    batch: Batch,
    extras: extras::Extras,
    report: Report,
}

#[derive(Default)]
struct Batch {
    writes: Vec<DocumentWrite>,
    ids: BTreeSet<String>,
    items: usize,
    bytes: usize,
    content_bytes: u64,
    attachments: usize,
}

impl<'a> Batcher<'a> {
    pub(super) fn new(options: Options, sink: &'a mut dyn Sink) -> Self {
        Self {
            options,
            sink,
            batch: Batch::default(),
            extras: <_>::default(),
            report: Report::default(),
        }
    }

    /// Adds the item that starts at `position`. Its writes stay in one batch. `id` is empty if it is unknown.
    pub(super) fn add(&mut self, position: u64, id: &str, item: Item) -> Result<(), Error> {
        let command = match item.and_then(|operations| validate(id, operations)) {
            Ok(command) => command,
            Err(why) => return self.reject(position, id, &why),
        };
        let (bytes, batch) = (command.encoded_len(), &self.batch);
        let is_full = batch.items == limits::IMPORT_BATCH_ITEMS_MAX
            || batch.bytes + bytes > limits::BATCH_BYTES_MAX
            || batch.writes.len() + command.writes.len() > limits::BATCH_WRITES_MAX
            || batch.attachments >= limits::IMPORT_BATCH_ATTACHMENTS_MAX
            || batch.content_bytes > limits::IMPORT_BATCH_CONTENT_BYTES_MAX;
        // A repeated ID starts a new batch, which then finds an existing document.
        let is_generated = id.ends_with('/')
            && matches!(
                command.writes.as_slice(),
                [DocumentWrite { operation: Some(Operation::Put(_)), .. }]
            );
        if is_full || (!is_generated && batch.ids.contains(id)) {
            self.flush()?;
        }
        self.batch.ids.insert(id.to_owned());
        self.batch.items += 1;
        self.batch.bytes += bytes;
        for write in &command.writes {
            if let Some(Operation::PutWithAttachments(put)) = &write.operation {
                self.batch.attachments += put.attachments.len();
            }
        }
        self.batch.writes.extend(command.writes);
        Ok(())
    }

    /// Uploads the next `bytes` bytes of the file as the attachment content with this hash.
    pub(super) fn add_content(
        &mut self,
        input: &mut Input<'_>,
        hash: &str,
        bytes: u64,
    ) -> Result<(), Error> {
        if check_attachment_size(bytes).is_err() {
            // It is reported with the document that refers to it.
            return input.raw(bytes, |_| Ok(()));
        }
        self.batch.content_bytes += bytes;
        let content_id = self.content_id(hash);
        self.sink.send(Step::BeginContent(content_id))?;
        input.raw(bytes, |piece| self.sink.send(Step::Content(piece.to_vec())))?;
        self.sink.send(Step::EndContent)
    }

    pub(super) fn content_id(&self, hash: &str) -> Vec<u8> {
        self.sink.content_id(hash)
    }

    pub(super) fn set_counter(&self, name: String, value: i64) -> Operation {
        Operation::SetCounter(SetCounter { name, value, keep_existing: self.options.keep_counters })
    }

    /// Counts an item that is not imported. `kind` comes from the file.
    pub(super) fn skip(&mut self, kind: &str) {
        let skipped = &mut self.report.skipped;
        let is_name = (1..=limits::IMPORT_SKIPPED_KIND_BYTES_MAX).contains(&kind.len())
            && kind.bytes().all(|byte| byte.is_ascii_alphanumeric());
        let has_room =
            skipped.len() < limits::IMPORT_SKIPPED_KINDS_MAX || skipped.contains_key(kind);
        let kind = if is_name && has_room { kind } else { "other" };
        *skipped.entry(kind.to_owned()).or_default() += 1;
    }

    pub(super) fn finish(mut self) -> Result<Report, Error> {
        self.flush()?;
        self.flush_extras()?;
        Ok(self.report)
    }

    fn reject(&mut self, position: u64, id: &str, why: &str) -> Result<(), Error> {
        let subject =
            if id.is_empty() { "the item".to_owned() } else { format!("\"{}\"", shorten(id)) };
        let problem = format!("{subject} at byte {position} is invalid: {}", shorten(why));
        if !self.options.skip_invalid {
            return Err(Error::Invalid(problem));
        }
        *self.report.skipped.entry("invalid".to_owned()).or_default() += 1;
        if self.report.problems.len() < limits::IMPORT_PROBLEMS_MAX {
            self.report.problems.push(problem);
        } else {
            extras::list_omission(&mut self.report.omissions, "invalid", id, why);
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<(), Error> {
        let writes = mem::take(&mut self.batch).writes;
        if writes.is_empty() { Ok(()) } else { self.sink.send(Step::Batch(writes)) }
    }
}

/// Applies the rules of ordinary writes.
fn validate(id: &str, operations: Vec<Operation>) -> Result<DatabaseCommand, String> {
    // These two limits come first, because each write gets a copy of the ID.
    if id.len() > limits::DOCUMENT_ID_BYTES_MAX {
        return Err(format!("the ID is longer than {} bytes", limits::DOCUMENT_ID_BYTES_MAX));
    }
    if operations.iter().filter(|it| matches!(it, Operation::SetCounter(_))).count()
        > limits::COUNTERS_MAX
    {
        return Err(format!("it has more than {} counters", limits::COUNTERS_MAX));
    }
    let write = |operation| DocumentWrite {
        id: id.to_owned(),
        condition: None,
        operation: Some(operation),
    };
    let command =
        DatabaseCommand { writes: operations.into_iter().map(write).collect(), command: None };
    rookery_database::check(&command).map_err(|refusal| refusal.message)?;
    Ok(command)
}

pub(super) fn check_attachment_size(bytes: u64) -> Result<(), String> {
    if bytes > limits::ATTACHMENT_BYTES_MAX {
        return Err(format!("an attachment is larger than {} bytes", limits::ATTACHMENT_BYTES_MAX));
    }
    Ok(())
}
