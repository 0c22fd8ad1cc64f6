//! Reads the formats `jsonl` and `rookery`.

use std::collections::BTreeMap;

use rookery_base::jsonl::Line;
use rookery_proto::{
    document::v1::PutValue,
    log::v1::{
        BackupSequence, LinkAttachment, PutDocument, PutWithAttachments, document_write::Operation,
        import_item,
    },
};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::{
    Error, FORMAT_VERSION,
    batches::{Batcher, Item, check_attachment_size},
    definitions, first_member,
    input::Input,
    parse, parse_metadata,
    time::Time,
};
use crate::limits;

#[derive(Deserialize)]
struct Header {
    #[serde(rename = "@export")]
    format: String,
    version: u32,
}

#[derive(Deserialize)]
struct ClosingLine {
    documents: u64,
}

/// A line of `rookery`. It is followed by `bytes` raw bytes.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Record<'a> {
    kind: Kind,
    /// The ID of a document, the key of a value, the SHA-256 of content, a prefix of IDs, or a name.
    id: String,
    bytes: u64,
    #[serde(default)]
    collection: String,
    #[serde(default, rename = "@expires")]
    expires: Time,
    #[serde(default, rename = "@refresh")]
    refresh: Time,
    #[serde(borrow)]
    counters: Option<&'a RawValue>,
    #[serde(borrow)]
    attachments: Option<&'a RawValue>,
}

#[derive(Deserialize, Clone, Copy, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
enum Kind {
    Document,
    Content,
    Value,
    Setting,
    Sequence,
    Index,
}

#[derive(Deserialize)]
struct Attachment {
    name: String,
    content_type: String,
    bytes: u64,
    sha256: String,
}

/// Reads `jsonl` without a header and a closing line.
pub(super) fn read_plain(input: &mut Input<'_>, batcher: &mut Batcher<'_>) -> Result<(), Error> {
    while input.skip_whitespace()?.is_some() {
        add_line(batcher, input.position(), &input.line()?)?;
    }
    Ok(())
}

/// Reads a file that starts with a header line.
pub(super) fn read_export(input: &mut Input<'_>, batcher: &mut Batcher<'_>) -> Result<(), Error> {
    let header: Header = parse(&input.line()?).map_err(|why| Error::Malformed(0, why))?;
    if header.version != FORMAT_VERSION || !matches!(header.format.as_str(), "jsonl" | "rookery") {
        let why = "this release does not support the format or version in the header; upgrade the cluster";
        return Err(Error::Malformed(0, why.to_owned()));
    }
    let mut documents = 0;
    loop {
        input.skip_whitespace()?;
        let (position, line) = (input.position(), input.line()?);
        let malformed = |why| Error::Malformed(position, why);
        if matches!(first_member(&line), Some(b"@end")) {
            let expected = parse::<ClosingLine>(&line).map_err(malformed)?.documents;
            if expected != documents {
                if !batcher.options.partial {
                    return Err(Error::Miscounted { position, expected, found: documents });
                }
                batcher.report_truncation(format!(
                    "the closing line counts {expected} documents, but the file has {documents}"
                ));
            }
            return input.require_end();
        }
        if header.format == "jsonl" {
            documents += 1;
            add_line(batcher, position, &line)?;
        } else {
            let record: Record<'_> = parse(&line).map_err(malformed)?;
            documents += u64::from(record.kind == Kind::Document);
            add_record(input, batcher, position, &record)?;
        }
    }
}

fn add_line(batcher: &mut Batcher<'_>, position: u64, line: &[u8]) -> Result<(), Error> {
    let line: Line<Time, &RawValue> = match parse(line.trim_ascii_end()) {
        Ok(line) => line,
        Err(why) => return batcher.add(position, "", Err(why)),
    };
    let put = PutDocument {
        collection: line.collection,
        json: line.document.get().into(),
        expires_unix_ms: line.expires.0,
        refresh_unix_ms: line.refresh.0,
    };
    batcher.add(position, &line.id, Ok(vec![Operation::Put(put)]))
}

fn add_record(
    input: &mut Input<'_>,
    batcher: &mut Batcher<'_>,
    position: u64,
    record: &Record<'_>,
) -> Result<(), Error> {
    let item = match record.kind {
        Kind::Content => return batcher.add_content(input, &record.id, record.bytes),
        Kind::Document => document(batcher, record, read_json(input, record.bytes)?),
        Kind::Value => {
            let json = read_json(input, record.bytes)?;
            Ok(vec![Operation::PutValue(PutValue { json, expires_unix_ms: record.expires.0 })])
        }
        Kind::Setting => {
            batcher.begin_settings()?;
            let setting = definitions::parse_setting(&record.id, &read_json(input, record.bytes)?);
            return add_extra(batcher, position, record, setting);
        }
        Kind::Sequence => {
            let sequence = parse::<u64>(&read_json(input, record.bytes)?).map(|last| {
                import_item::Kind::Sequence(BackupSequence { prefix: record.id.clone(), last })
            });
            return add_extra(batcher, position, record, sequence);
        }
        Kind::Index => {
            let index = definitions::parse_index(&record.id, &read_json(input, record.bytes)?);
            return add_extra(batcher, position, record, index);
        }
    };
    batcher.add(position, &record.id, item)
}

fn add_extra(
    batcher: &mut Batcher<'_>,
    position: u64,
    record: &Record<'_>,
    parsed: Result<import_item::Kind, String>,
) -> Result<(), Error> {
    match parsed {
        Ok(kind) => batcher.add_extra(kind),
        Err(why) => batcher.add(position, &record.id, Err(why)),
    }
}

fn read_json(input: &mut Input<'_>, bytes: u64) -> Result<Vec<u8>, Error> {
    if bytes > limits::IMPORT_VALUE_BYTES_MAX as u64 {
        return Err(input.malformed(format!("a record of {bytes} bytes is too large")));
    }
    let mut json = Vec::new();
    input.raw(bytes, |piece| {
        json.extend_from_slice(piece);
        Ok(())
    })?;
    Ok(json)
}

fn document(batcher: &Batcher<'_>, record: &Record<'_>, json: Vec<u8>) -> Item {
    let put = Some(PutDocument {
        collection: Some(record.collection.clone()),
        json,
        expires_unix_ms: record.expires.0,
        refresh_unix_ms: record.refresh.0,
    });
    let mut attachments = Vec::new();
    for Attachment { name, content_type, bytes, sha256 } in
        parse_metadata::<Vec<Attachment>>(record.attachments)?
    {
        check_attachment_size(bytes)?;
        let content_id = batcher.content_id(&sha256);
        let sha256 =
            hex::decode(sha256).map_err(|_| "the SHA-256 of an attachment is malformed")?;
        attachments.push(LinkAttachment { name, content_type, content_id, sha256 });
    }
    let counters: BTreeMap<String, i64> = parse_metadata(record.counters)?;
    let mut operations =
        vec![Operation::PutWithAttachments(PutWithAttachments { put, attachments })];
    operations.extend(counters.into_iter().map(|(name, value)| batcher.set_counter(name, value)));
    Ok(operations)
}
