//! Reads the `.ravendbdump` files of RavenDB 4 and later.
//!
//! A dump is one JSON object with a member for each section. It is not valid JSON, because raw bytes follow the headers
//! of attachments and time series segments. Each distinct attachment appears once, before the first document that has
//! it. Only documents, attachments and counters are imported: other sections could define tasks or grant access.

use std::collections::BTreeMap;

use rookery_proto::log::v1::{
    LinkAttachment, PutDocument, PutWithAttachments, document_write::Operation,
};
use serde::{Deserialize, de::IgnoredAny};
use serde_json::value::RawValue;

use super::{
    Error,
    batches::{Batcher, Item, check_attachment_size},
    input::Input,
    parse, parse_metadata,
    time::Time,
};
use crate::limits;

#[derive(Deserialize)]
struct Element<'a> {
    #[serde(borrow, rename = "@metadata")]
    metadata: &'a RawValue,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct Identity {
    #[serde(rename = "@id")]
    id: String,
    #[serde(rename = "@export-type")]
    export_type: String,
    #[serde(rename = "@counters")]
    counters: Option<IgnoredAny>,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct Metadata {
    #[serde(rename = "@collection")]
    collection: Option<String>,
    #[serde(rename = "@expires")]
    expires: Time,
    #[serde(rename = "@refresh")]
    refresh: Time,
    #[serde(rename = "@attachments")]
    attachments: Vec<Attachment>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Attachment {
    name: String,
    hash: String,
    content_type: Option<String>,
    #[serde(default)]
    size: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ContentHeader {
    hash: String,
    size: u64,
}

#[derive(Deserialize)]
struct SegmentHeader {
    #[serde(default, rename = "@raven-blob-size")]
    size: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct CounterGroup<'a> {
    doc_id: String,
    #[serde(borrow)]
    values: &'a RawValue,
}

#[derive(Deserialize, Default)]
struct Counters {
    /// For each counter, an array with a value and an etag per node. A deleted counter has a string instead.
    #[serde(rename = "@vals")]
    values: BTreeMap<String, Box<RawValue>>,
    /// The original spelling of each lower-case name.
    #[serde(default, rename = "@names")]
    names: BTreeMap<String, String>,
}

/// The IDs of documents that have counters, by their lower-case form, which is all that the counter section contains.
#[derive(Default)]
struct OriginalIds {
    ids: BTreeMap<String, String>,
    bytes: usize,
}

impl OriginalIds {
    const ENTRY_OVERHEAD_BYTES: usize = 96;

    fn insert(&mut self, id: &str) {
        let lower = lower_case(id);
        let bytes = self.bytes + id.len() + lower.len() + Self::ENTRY_OVERHEAD_BYTES;
        if lower != id && bytes <= limits::IMPORT_ORIGINAL_IDS_BYTES_MAX {
            self.ids.insert(lower, id.to_owned());
            self.bytes = bytes;
        }
    }

    fn restore<'a>(&'a self, id: &'a str) -> &'a str {
        self.ids.get(&lower_case(id)).map_or(id, String::as_str)
    }
}

/// Converts each character by itself, as RavenDB does. `str::to_lowercase` treats a final sigma differently.
fn lower_case(id: &str) -> String {
    id.chars().flat_map(char::to_lowercase).collect()
}

pub(super) fn read(input: &mut Input<'_>, batcher: &mut Batcher<'_>) -> Result<(), Error> {
    let mut ids = OriginalIds::default();
    input.require(b'{')?;
    read_list(input, b'}', |input| {
        let section: String = parse(&input.value()?).map_err(|why| input.malformed(why))?;
        input.require(b':')?;
        if input.accept(b'[')? {
            return read_list(input, b']', |input| {
                read_element(input, batcher, &mut ids, &section)
            });
        }
        match section.as_str() {
            "Docs" => return Err(input.malformed("expected `[`")),
            "BuildVersion" => {}
            _ => batcher.skip(&section),
        }
        input.value().map(drop)
    })?;
    input.require_end()
}

/// Reads comma-separated items and the closing bracket.
fn read_list(
    input: &mut Input<'_>,
    bracket: u8,
    mut read_item: impl FnMut(&mut Input<'_>) -> Result<(), Error>,
) -> Result<(), Error> {
    if input.accept(bracket)? {
        return Ok(());
    }
    loop {
        read_item(input)?;
        if !input.accept(b',')? {
            return input.require(bracket);
        }
    }
}

fn read_element(
    input: &mut Input<'_>,
    batcher: &mut Batcher<'_>,
    ids: &mut OriginalIds,
    section: &str,
) -> Result<(), Error> {
    let (position, json) = (input.position(), input.value()?);
    let malformed = |why| Error::Malformed(position, why);
    match (section, identify(&json)) {
        (_, Ok((identity, _))) if identity.export_type == "Attachment" => {
            let ContentHeader { hash, size } = parse(&json).map_err(malformed)?;
            if section == "Docs" {
                batcher.add_content(input, &hash, size)
            } else {
                input.raw(size, |_| Ok(()))
            }
        }
        ("Docs", Ok((identity, metadata))) => {
            if identity.counters.is_some() {
                ids.insert(&identity.id);
            }
            let item = document(batcher, &json, metadata);
            batcher.add(position, &identity.id, item)
        }
        ("Docs", Err(why)) => batcher.add(position, "", Err(why)),
        ("CounterGroups", _) => match parse::<CounterGroup<'_>>(&json) {
            Ok(group) => match counters(batcher, group.values) {
                Ok(operations) if operations.is_empty() => Ok(()),
                item => batcher.add(position, ids.restore(&group.doc_id), item),
            },
            Err(why) => batcher.add(position, "", Err(why)),
        },
        ("TimeSeries", _) => {
            batcher.skip(section);
            input.raw(parse::<SegmentHeader>(&json).map_err(malformed)?.size, |_| Ok(()))
        }
        _ => {
            batcher.skip(section);
            Ok(())
        }
    }
}

/// Returns what an element is, and its metadata.
fn identify(json: &[u8]) -> Result<(Identity, &RawValue), String> {
    let Element { metadata } = parse(json)?;
    Ok((parse(metadata.get().as_bytes())?, metadata))
}

fn document(batcher: &Batcher<'_>, json: &[u8], raw_metadata: &RawValue) -> Item {
    let metadata: Metadata = parse_metadata(Some(raw_metadata))?;
    let json = if batcher.options.keep_metadata {
        json.to_vec()
    } else {
        without_metadata(json, raw_metadata.get()).ok_or("a document must be a JSON object")?
    };
    let put = Some(PutDocument {
        collection: Some(metadata.collection.filter(|name| name != "@empty").unwrap_or_default()),
        json,
        expires_unix_ms: metadata.expires.0,
        refresh_unix_ms: metadata.refresh.0,
    });
    let mut attachments = Vec::new();
    for attachment in metadata.attachments {
        check_attachment_size(attachment.size)?;
        attachments.push(LinkAttachment {
            name: attachment.name,
            content_type: attachment.content_type.unwrap_or_default(),
            content_id: batcher.content_id(&attachment.hash),
            sha256: Vec::new(),
        });
    }
    Ok(vec![Operation::PutWithAttachments(PutWithAttachments { put, attachments })])
}

/// Removes the member whose value is `metadata`, a slice of `json`. The other members keep their bytes.
fn without_metadata(json: &[u8], metadata: &str) -> Option<Vec<u8>> {
    let offset = metadata.as_ptr().addr().checked_sub(json.as_ptr().addr())?;
    // The name has no quote inside, so the last two quotes before the value enclose it.
    let before = json.get(..offset)?.rsplitn(3, |byte| *byte == b'"').nth(2)?;
    let after = json.get(offset + metadata.len()..)?;
    Some(match before.trim_ascii_end().strip_suffix(b",") {
        Some(before) => [before, after].concat(),
        None => [before, after.trim_ascii_start().strip_prefix(b",").unwrap_or(after)].concat(),
    })
}

fn counters(batcher: &Batcher<'_>, json: &RawValue) -> Item {
    let Counters { values, mut names } = parse_metadata(Some(json))?;
    let mut operations = Vec::new();
    for (name, parts) in values.into_iter().filter(|(_, parts)| !parts.get().starts_with('"')) {
        let parts: Vec<i64> = parse_metadata(Some(&*parts))?;
        let total = parts.into_iter().step_by(2).try_fold(0, i64::checked_add);
        let total = total.ok_or("a counter overflows a signed 64-bit integer")?;
        operations.push(batcher.set_counter(names.remove(&name).unwrap_or(name), total));
    }
    Ok(operations)
}
