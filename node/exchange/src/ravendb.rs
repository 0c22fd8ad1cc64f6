//! Reads the `.ravendbdump` files of RavenDB 3 to 7.
//!
//! A dump is one JSON object with a member for each section. It is not valid JSON, because raw bytes follow the headers
//! of attachments and time series segments. Each distinct attachment appears once, before the first document that has
//! it. Sections that could define tasks or grant access are listed, but never imported.

mod counters;
mod documents;
mod settings;
mod text;

use std::{borrow::Cow, collections::BTreeSet};

use rookery_proto::{
    document::v1::{PutValue, RevisionRule},
    log::v1::{BackupSequence, document_write::Operation, import_item::Kind},
};
use serde::Deserialize;
use serde_json::value::RawValue;

use self::text::{Spellings, escape_control_characters, find_string};
use super::{
    Error,
    batches::{Batcher, extras::check_operation},
    input::Input,
    parse,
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

/// An identity or a compare-exchange value.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct KeyValue<'a> {
    key: String,
    #[serde(borrow)]
    value: &'a RawValue,
}

impl KeyValue<'_> {
    /// Returns the JSON of the value. Most versions wrap it in a string.
    fn json(&self) -> Cow<'_, str> {
        let json = self.value.get();
        serde_json::from_str::<String>(json).map_or(Cow::Borrowed(json), Cow::Owned)
    }
}

#[derive(Deserialize)]
struct StoredValue<'a> {
    #[serde(borrow, rename = "Object")]
    object: Option<&'a RawValue>,
    #[serde(rename = "@metadata")]
    metadata: Option<ValueMetadata>,
}

#[derive(Deserialize)]
struct ValueMetadata {
    #[serde(default, rename = "@expires")]
    expires: Time,
}

/// What later parts of a dump need to know about earlier ones.
struct Dump<'a, 's> {
    batcher: &'a mut Batcher<'s>,
    /// The mixed-case IDs of documents that have counters or revisions.
    ids: Spellings,
    /// The mixed-case prefixes of IDs that end in a number.
    prefixes: Spellings,
    collections: Spellings,
    /// Identifies the revisions that equal their document. RavenDB keeps the current version as a revision too.
    current_versions: BTreeSet<u128>,
    revisions: u32,
    /// They wait for the documents, which tell how their collections are spelled.
    revision_rules: Vec<RevisionRule>,
    counter_totals: counters::Totals,
    /// The number of documents that lose members of their metadata, and one of these members.
    dropped_metadata: Option<(u64, String)>,
}

pub(super) fn read(input: &mut Input<'_>, batcher: &mut Batcher<'_>) -> Result<(), Error> {
    let mut dump = Dump {
        batcher,
        ids: Spellings::new(limits::IMPORT_ORIGINAL_IDS_BYTES_MAX),
        prefixes: Spellings::new(limits::IMPORT_SPELLINGS_BYTES_MAX),
        collections: Spellings::new(limits::IMPORT_SPELLINGS_BYTES_MAX),
        current_versions: BTreeSet::new(),
        revisions: 0,
        revision_rules: Vec::new(),
        counter_totals: counters::Totals::default(),
        dropped_metadata: None,
    };
    input.require(b'{')?;
    let result = read_members(input, |input, section| dump.read_section(input, section));
    dump.warn_of_dropped_metadata();
    result?;
    dump.end_section()?;
    input.require_end_of_content()
}

/// Reads the members of an object and its closing bracket. `read_value` gets the name of each.
fn read_members(
    input: &mut Input<'_>,
    mut read_value: impl FnMut(&mut Input<'_>, &str) -> Result<(), Error>,
) -> Result<(), Error> {
    read_list(input, b'}', |input| {
        let name: String = parse(&input.value()?).map_err(|why| input.malformed(why))?;
        input.require(b':')?;
        read_value(input, &name)
    })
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

impl Dump<'_, '_> {
    fn read_section(&mut self, input: &mut Input<'_>, section: &str) -> Result<(), Error> {
        if input.accept(b'[')? {
            read_list(input, b']', |input| self.read_element(input, section))?;
            return self.end_section();
        }
        if section == "DatabaseRecord" && input.accept(b'{')? {
            return read_members(input, |input, name| self.add_setting(name, &input.value()?));
        }
        match section {
            "Docs" => return Err(input.malformed("expected `[`")),
            "BuildVersion" => {}
            _ => self.batcher.skip(section),
        }
        input.value().map(drop)
    }

    fn end_section(&mut self) -> Result<(), Error> {
        self.add_revision_rules()?;
        self.add_counter_totals()?;
        self.batcher.flush_extras()
    }

    fn read_element(&mut self, input: &mut Input<'_>, section: &str) -> Result<(), Error> {
        let (position, json) = (input.position(), escape_control_characters(input.value()?));
        let malformed = |why| Error::Malformed(position, why);
        match (section, identify(&json)) {
            (_, Ok((identity, _))) if identity.export_type == "Attachment" => {
                let ContentHeader { hash, size } = parse(&json).map_err(malformed)?;
                if matches!(section, "Docs" | "RevisionDocuments") {
                    self.batcher.add_content(input, &hash, size)
                } else {
                    input.raw(size, |_| Ok(()))
                }
            }
            ("Docs", Ok((identity, metadata))) => {
                self.add_document(position, &identity.id, &json, metadata)
            }
            ("Docs", Err(why)) => self.batcher.add(position, &find_string(&json, "@id"), Err(why)),
            ("RevisionDocuments", Ok((identity, metadata))) => {
                self.add_revision(&identity.id, &json, metadata)
            }
            ("RevisionDocuments", Err(why)) => {
                self.batcher.omit("revisions", &find_string(&json, "@id"), &why);
                Ok(())
            }
            ("Attachments", _) => self.add_legacy_attachment(position, &json),
            ("CounterGroups", _) => self.add_counter_group(position, &json),
            ("Counters", _) => {
                self.add_counter_part(&json);
                Ok(())
            }
            ("Identities", _) => self.add_identity(&json),
            ("CompareExchange" | "CmpXchg", _) => self.add_value(position, &json),
            ("TimeSeries", _) => {
                self.omit_element(section, &json);
                input.raw(parse::<SegmentHeader>(&json).map_err(malformed)?.size, |_| Ok(()))
            }
            _ => {
                self.omit_element(section, &json);
                Ok(())
            }
        }
    }

    fn omit_element(&mut self, section: &str, json: &[u8]) {
        let reason = match section {
            "Indexes" | "Transformers" => {
                "Rookery runs no C# or JavaScript; define an index instead"
            }
            "TimeSeries" | "TimeSeriesDeletedRanges" => "Rookery has no time series",
            "Conflicts" => "resolve the conflict in RavenDB, and export again",
            "Subscriptions" => "an import creates no subscriptions",
            _ => "Rookery does not import this section",
        };
        let members = ["DocId", "SubscriptionName", "Name", "name", "Key"];
        let members = if section == "Conflicts" { &["Id"][..] } else { &members[..] };
        let id = members.iter().map(|member| find_string(json, member)).find(|id| !id.is_empty());
        self.batcher.omit(section, &id.unwrap_or_default(), reason);
    }

    fn add_identity(&mut self, json: &[u8]) -> Result<(), Error> {
        let parsed = parse::<KeyValue<'_>>(json).and_then(|identity| {
            let last: u64 = parse(identity.json().as_bytes())?;
            Ok((last, identity.key))
        });
        match parsed {
            // RavenDB 3 numbers its own objects in the same way.
            Ok((_, key)) if key.starts_with("Raven/") || key == "IndexId" => Ok(()),
            Ok((last, key)) => self.add_sequence(key.trim_end_matches(['|', '/']), last),
            Err(why) => {
                self.batcher.omit("sequences", &find_string(json, "Key"), &why);
                Ok(())
            }
        }
    }

    /// Continues the numbers below `name`, also in the spelling that the documents use.
    fn add_sequence(&mut self, name: &str, last: u64) -> Result<(), Error> {
        let prefix = format!("{name}/");
        let spellings = BTreeSet::from([self.prefixes.restore(&prefix).to_owned(), prefix]);
        for prefix in spellings.into_iter().filter(|_| last > 0) {
            self.batcher.add_extra(Kind::Sequence(BackupSequence { prefix, last }))?;
        }
        Ok(())
    }

    fn add_value(&mut self, position: u64, json: &[u8]) -> Result<(), Error> {
        match value(json) {
            Ok((key, operation)) => {
                let warning = "a dump has the keys of compare-exchange values in lower case, and here they are \
                               case-sensitive; convert the keys in your application";
                self.batcher.warn(warning.to_owned());
                self.batcher.add(position, &key, Ok(vec![operation]))
            }
            Err(why) => {
                self.batcher.omit("values", &find_string(json, "Key"), &why);
                Ok(())
            }
        }
    }
}

/// Returns what an element is, and its metadata.
fn identify(json: &[u8]) -> Result<(Identity, &RawValue), String> {
    let Element { metadata } = parse(json)?;
    Ok((parse(metadata.get().as_bytes())?, metadata))
}

/// Returns the key of a compare-exchange value, and its write.
fn value(json: &[u8]) -> Result<(String, Operation), String> {
    let element: KeyValue<'_> = parse(json)?;
    let json = escape_control_characters(element.json().into_owned().into_bytes());
    let StoredValue { object, metadata } = parse(&json)?;
    let operation = Operation::PutValue(PutValue {
        json: object.map_or("null", RawValue::get).into(),
        expires_unix_ms: metadata.map_or(0, |it| it.expires.0),
    });
    check_operation(&element.key, operation.clone())?;
    Ok((element.key, operation))
}
