//! The file formats of export and import (docs/export-import.md). This crate opens no files or connections.
//!
//! [`read`] turns a file into batches of writes, and [`Exporter`] turns a view of a database into a file. Their memory
//! use does not depend on the size of the file.
//!
//! **Invariant:** the batches depend only on the bytes of the file and the options. Resuming an import relies on this.

#![forbid(unsafe_code)]

mod batches;
mod definitions;
mod encodings;
mod export;
#[cfg(any(test, feature = "testing"))]
pub mod fuzzing;
mod input;
mod items;
pub mod limits;
mod lines;
mod ordinary;
mod ravendb;
#[cfg(test)]
mod tests;
mod time;

use std::{collections::BTreeMap, fmt::Display, io::Read};

use rookery_proto::{
    exchange::v1::{ImportLayout, ImportMapping, Omission},
    log::v1::{DocumentWrite, ImportItem},
};
use serde::Deserialize;
use serde_json::value::RawValue;

use self::{batches::Batcher, input::Input, ordinary::Mapper};
pub use self::{
    batches::extras::{list_omission, name_of, plural_of},
    export::Exporter,
    items::ItemBuilder,
};

/// The version in the header line of an export.
const FORMAT_VERSION: u32 = 1;
/// The number of bytes from which the format is detected.
const DETECTION_BYTES: usize = 64;

/// How to read a file.
#[derive(Debug, Clone, Copy, Default)]
pub struct Options {
    /// Whether to accept a truncated file.
    pub partial: bool,
    /// Whether to leave out invalid documents instead of failing.
    pub skip_invalid: bool,
    /// Whether documents from RavenDB keep their `@metadata` member.
    pub keep_metadata: bool,
    /// Whether existing counters keep their values.
    pub keep_counters: bool,
}

/// One step of an import. Steps must be performed in order.
#[derive(Debug, PartialEq)]
pub enum Step {
    /// Starts the upload of an attachment with this content ID.
    BeginContent(Vec<u8>),
    /// The next bytes of the attachment.
    Content(Vec<u8>),
    /// Completes the upload.
    EndContent,
    /// Valid writes, to be committed atomically.
    Batch(Vec<DocumentWrite>),
    /// Announces that the file has settings. They apply only if the database has no documents at this point.
    BeginSettings,
    /// Valid settings, sequences, indexes or old versions, all of one kind.
    Items(Vec<ImportItem>),
}

/// The receiver of a file's content.
pub trait Sink {
    /// Returns the content ID for an attachment that the file identifies by `hash`.
    fn content_id(&self, hash: &str) -> Vec<u8>;

    /// Accepts the next step.
    ///
    /// # Errors
    /// [`Error::Stopped`] if the import has ended.
    fn send(&mut self, step: Step) -> Result<(), Error>;
}

/// What the reader left out.
#[derive(Debug, Default, PartialEq)]
pub struct Report {
    /// How the file was read, unless it is an export or a dump.
    pub layout: Option<ImportLayout>,
    /// The number of items of each kind.
    pub skipped: BTreeMap<String, u64>,
    /// Descriptions of the first invalid documents.
    pub problems: Vec<String>,
    /// The first other things that were left out.
    pub omissions: Vec<Omission>,
    /// What else differs from the file.
    pub warnings: Vec<String>,
    /// Whether the file was accepted only because of [`Options::partial`].
    pub is_truncated: bool,
}

/// Why a file cannot be imported. Byte positions refer to the decompressed file.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The structure of the file is broken at this position.
    #[error("the file is malformed at byte {0}: {1}")]
    Malformed(u64, String),
    /// The file ends too early, at this position.
    #[error(
        "the file is truncated at byte {0}; export it again, or use --partial to import what it contains"
    )]
    Truncated(u64),
    /// The closing line counts another number of documents than the file has.
    #[error(
        "the file is malformed at byte {position}: the closing line counts {expected} documents, but the file has \
         {found}; use --partial if you edited it"
    )]
    Miscounted {
        /// The position of the closing line.
        position: u64,
        /// The number in the closing line.
        expected: u64,
        /// The number of documents in the file.
        found: u64,
    },
    /// One document is invalid.
    #[error("{0}; correct it, or use --skip-invalid to leave it out")]
    Invalid(String),
    /// The options do not suit the file.
    #[error("{0}")]
    Unsuitable(String),
    /// The sink accepts no more steps.
    #[error("the import has stopped")]
    Stopped,
}

impl Error {
    /// Returns whether [`Options::partial`] would avoid this error.
    #[must_use]
    pub fn is_incomplete(&self) -> bool {
        matches!(self, Self::Truncated(_) | Self::Miscounted { .. })
    }
}

/// Reads a file in any supported format and compression.
///
/// # Errors
/// Fails at the first problem. The batch that was being filled is not sent, so a corrected file can resume the import.
pub fn read(
    file: impl Read,
    options: Options,
    mapping: &ImportMapping,
    sink: &mut dyn Sink,
) -> Result<Report, Error> {
    let mut mapper = Mapper::new(mapping)?;
    let mut batcher = Batcher::new(options, sink);
    match read_items(&mut Input::decompressing(file)?, &mut batcher, &mut mapper) {
        Err(Error::Truncated(position)) if options.partial => batcher.report_truncation(format!(
            "the file is truncated at byte {position}; whatever followed is missing"
        )),
        result => result?,
    }
    let layout = mapper.finish(&mut batcher);
    Ok(Report { layout, ..batcher.finish()? })
}

fn read_items(
    input: &mut Input<'_>,
    batcher: &mut Batcher<'_>,
    mapper: &mut Mapper<'_>,
) -> Result<(), Error> {
    input.read_byte_order_mark()?;
    if ordinary::is_table(input, mapper)? {
        return ordinary::read_table(input, batcher, mapper);
    }
    if input.skip_whitespace()?.is_none() {
        return Err(input.malformed("the file is empty"));
    }
    match first_member(input.peek(DETECTION_BYTES)?) {
        _ if mapper.is_plain_json() => ordinary::read_json(input, batcher, mapper),
        Some(b"BuildVersion" | b"DatabaseRecord" | b"Docs" | b"Indexes") => {
            mapper.require_no_options()?;
            ravendb::read(input, batcher)
        }
        Some(b"@export") => {
            mapper.require_no_options()?;
            lines::read_export(input, batcher)
        }
        Some(_) | None => ordinary::read_json(input, batcher, mapper),
    }
}

/// Returns the name of the first member if the bytes start like a JSON object.
fn first_member(start: &[u8]) -> Option<&[u8]> {
    let name = start.strip_prefix(b"{")?.trim_ascii_start().strip_prefix(b"\"")?;
    name.split(|byte| *byte == b'"').next()
}

/// Parses JSON into a type without lists or maps. Use [`parse_metadata`] for other types.
fn parse<'a, T: Deserialize<'a>>(json: &'a [u8]) -> Result<T, String> {
    serde_json::from_slice(json).map_err(|error| {
        // The line number is relative to this value and would mislead.
        shorten(error).replace(" at line 1 column ", " at column ")
    })
}

/// Parses optional metadata. Its size is limited first, because decoded lists and maps are larger than their JSON.
fn parse_metadata<'a, T: Deserialize<'a> + Default>(
    json: Option<&'a RawValue>,
) -> Result<T, String> {
    let Some(json) = json.map(RawValue::get) else { return Ok(T::default()) };
    if json.len() > limits::IMPORT_METADATA_BYTES_MAX {
        return Err(format!(
            "the metadata is larger than {} bytes",
            limits::IMPORT_METADATA_BYTES_MAX
        ));
    }
    parse(json.as_bytes())
}

/// Makes text from the file safe to include in a message.
fn shorten(text: impl Display) -> String {
    let printable =
        |letter: char| if letter.is_control() { char::REPLACEMENT_CHARACTER } else { letter };
    text.to_string().chars().take(limits::IMPORT_PROBLEM_CHARS_MAX).map(printable).collect()
}
