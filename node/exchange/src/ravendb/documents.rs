//! Converts the documents of a dump, their attachments and their revisions.

use std::collections::BTreeMap;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use rookery_database::limits::ATTACHMENTS_MAX;
use rookery_proto::log::v1::{
    ImportedVersion, LinkAttachment, PutDocument, PutWithAttachments, document_write::Operation,
    import_item::Kind,
};
use serde::{Deserialize, de::IgnoredAny};
use serde_json::value::RawValue;
use sha2::{Digest as _, Sha256};

use super::{
    Dump,
    text::{find_string, lower_case},
};
use crate::{
    Error,
    batches::{check_attachment_size, extras::check_operation},
    limits, parse, parse_metadata, shorten,
    time::Time,
};

/// The documents in which RavenDB 3 keeps its configuration. Some of them contain passwords.
const CONFIGURATION_PREFIXES: [&str; 5] = [
    "Raven/ApiKeys/",
    "Raven/Backup/",
    "Raven/Replication/",
    "Raven/SqlReplication/",
    "Raven/Versioning/",
];

/// The members whose names start with `Raven-` are those of RavenDB 3.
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
    #[serde(rename = "@counters")]
    counters: Option<IgnoredAny>,
    #[serde(rename = "@flags")]
    flags: String,
    #[serde(rename = "@change-vector")]
    change_vector: Option<String>,
    #[serde(rename = "@last-modified")]
    modified: Option<String>,
    #[serde(rename = "Raven-Entity-Name")]
    legacy_collection: Option<String>,
    #[serde(rename = "Raven-Expiration-Date")]
    legacy_expires: Time,
    #[serde(rename = "Raven-Last-Modified")]
    legacy_modified: Option<String>,
    #[serde(rename = "Raven-Document-Revision")]
    legacy_revision: Option<Box<RawValue>>,
    #[serde(rename = "Raven-Document-Revision-Status")]
    legacy_status: Option<String>,
    #[serde(rename = "Raven-Delete-Marker")]
    legacy_deletion: Option<Box<RawValue>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Attachment {
    name: String,
    hash: String,
    content_type: Option<String>,
    #[serde(default)]
    size: u64,
    remote_parameters: Option<RemoteParameters>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RemoteParameters {
    flags: Option<String>,
}

/// An attachment of RavenDB 3, which belongs to no document.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct LegacyAttachment<'a> {
    key: String,
    /// In Base64.
    data: String,
    #[serde(borrow)]
    metadata: Option<&'a RawValue>,
}

/// The numbers that RavenDB 3 has reserved for clients that generate IDs.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Hilo {
    max: u64,
}

impl Dump<'_, '_> {
    pub(super) fn add_document(
        &mut self,
        position: u64,
        id: &str,
        element: &[u8],
        raw_metadata: &RawValue,
    ) -> Result<(), Error> {
        let (json, metadata) = match self.split(element, raw_metadata) {
            Ok(parts) => parts,
            Err(why) => return self.batcher.add(position, id, Err(why)),
        };
        if metadata.collection.is_none() {
            if let Some(reason) = why_not_data(id, &metadata) {
                self.batcher.omit("Docs", id, reason);
                return Ok(());
            }
            if metadata.legacy_status.as_deref() == Some("Historical")
                && let Some((id, number)) = id.rsplit_once("/revisions/")
            {
                return self.add_version(id, number, json, &metadata);
            }
            if let Some(name) = id.strip_prefix("Raven/Hilo/")
                && let Ok(Hilo { max }) = parse(&json)
            {
                self.add_sequence(name, max)?;
            }
        }
        self.remember(id, &metadata);
        self.count_dropped_metadata(id, raw_metadata);
        let put = Some(PutDocument {
            collection: Some(self.collection(&metadata)),
            json,
            expires_unix_ms: metadata.expires.0.max(metadata.legacy_expires.0),
            refresh_unix_ms: metadata.refresh.0,
        });
        let attachments = self.link(id, &metadata.attachments);
        let operation = Operation::PutWithAttachments(PutWithAttachments { put, attachments });
        self.batcher.add(position, id, Ok(vec![operation]))
    }

    pub(super) fn add_revision(
        &mut self,
        id: &str,
        element: &[u8],
        raw_metadata: &RawValue,
    ) -> Result<(), Error> {
        match self.split(element, raw_metadata) {
            Ok((json, metadata)) => {
                let tag = metadata.change_vector.as_deref().unwrap_or_default();
                self.add_version(id, tag, json, &metadata)
            }
            Err(why) => {
                self.batcher.omit("revisions", id, &why);
                Ok(())
            }
        }
    }

    /// Stores an attachment of RavenDB 3 as later versions do: in a document `files/KEY`.
    pub(super) fn add_legacy_attachment(
        &mut self,
        position: u64,
        json: &[u8],
    ) -> Result<(), Error> {
        let parsed = parse::<LegacyAttachment<'_>>(json).and_then(|attachment| {
            let data = STANDARD.decode(&attachment.data).map_err(|_| "the data is not Base64")?;
            Ok((attachment.key, attachment.metadata, data))
        });
        let (name, metadata, data) = match parsed {
            Ok(parts) => parts,
            Err(why) => {
                self.batcher.omit("attachments", &find_string(json, "Key"), &why);
                return Ok(());
            }
        };
        let (id, json) = (format!("files/{name}"), metadata.map_or("{}", RawValue::get));
        let hash = hex::encode(Sha256::digest(&data));
        self.batcher.add_decoded_content(&hash, &data)?;
        let content_type = Some(find_string(json.as_bytes(), "Content-Type"));
        let attachment = Attachment { name, hash, content_type, size: 0, remote_parameters: None };
        let attachments = self.link(&id, &[attachment]);
        let put = Some(PutDocument { json: json.into(), ..PutDocument::default() });
        let operation = Operation::PutWithAttachments(PutWithAttachments { put, attachments });
        self.batcher.add(position, &id, Ok(vec![operation]))
    }

    pub(super) fn warn_of_dropped_metadata(&mut self) {
        if let Some((count, example)) = self.dropped_metadata.take() {
            self.batcher.warn(format!(
                "{count} of the documents had members of the application in their @metadata, such as {example}. \
                 These were dropped. To keep them, import the file again and keep the metadata"
            ));
        }
    }

    /// Returns the JSON to store, and the metadata.
    fn split(&self, element: &[u8], metadata: &RawValue) -> Result<(Vec<u8>, Metadata), String> {
        let metadata = metadata.get();
        if metadata.len() > limits::IMPORT_DUMP_METADATA_BYTES_MAX {
            let max = limits::IMPORT_DUMP_METADATA_BYTES_MAX;
            return Err(format!("the metadata is larger than {max} bytes"));
        }
        let json = if self.batcher.options.keep_metadata {
            element.to_vec()
        } else {
            without_metadata(element, metadata).ok_or("a document must be a JSON object")?
        };
        Ok((json, parse(metadata.as_bytes())?))
    }

    /// `tag` identifies the version among those of its document.
    fn add_version(
        &mut self,
        id: &str,
        tag: &str,
        json: Vec<u8>,
        metadata: &Metadata,
    ) -> Result<(), Error> {
        let id = self.ids.restore(id).to_owned();
        let is_deletion = metadata.flags.contains("DeleteRevision");
        let modified = metadata.modified.as_deref().or(metadata.legacy_modified.as_deref());
        self.revisions = self.revisions.saturating_add(1);
        let version = ImportedVersion {
            number: self.revisions,
            collection: self.collection(metadata),
            json: if is_deletion { Vec::new() } else { json },
            attachments: if is_deletion {
                Vec::new()
            } else {
                self.link(&id, &metadata.attachments)
            },
            modified_unix_ms: modified.and_then(Time::parse).unwrap_or_default().0,
            current: self.current_versions.remove(&fingerprint(&id, tag)),
            id,
        };
        self.batcher.add_extra(Kind::Version(version))
    }

    /// Keeps what the counters, revisions and identity of a document need.
    fn remember(&mut self, id: &str, metadata: &Metadata) {
        let tag = if metadata.flags.contains("HasRevisions") {
            metadata.change_vector.as_deref()
        } else {
            metadata.legacy_revision.as_deref().map(RawValue::get)
        };
        if let Some(tag) = tag
            && self.current_versions.len() < limits::IMPORT_CURRENT_VERSIONS_MAX
        {
            self.current_versions.insert(fingerprint(id, tag));
        }
        if tag.is_some() || metadata.counters.is_some() {
            self.ids.insert_if_mixed(id);
        }
        let prefix = id.trim_end_matches(|letter: char| letter.is_ascii_digit());
        if prefix.ends_with('/') {
            self.prefixes.insert_if_mixed(prefix);
        }
    }

    fn count_dropped_metadata(&mut self, id: &str, metadata: &RawValue) {
        if self.batcher.options.keep_metadata {
            return;
        }
        let members: BTreeMap<String, IgnoredAny> =
            parse_metadata(Some(metadata)).unwrap_or_default();
        // Clients keep the name of their class in members such as `Raven-Clr-Type`.
        let is_from_server = |name: &str| {
            name.starts_with('@')
                || name == "Last-Modified"
                || (name.starts_with("Raven-") && !name.ends_with("-Type"))
        };
        if let Some(name) = members.keys().find(|name| !is_from_server(name)) {
            let example = || (0, format!("\"{}\" in \"{}\"", shorten(name), shorten(id)));
            self.dropped_metadata.get_or_insert_with(example).0 += 1;
        }
    }

    /// Returns the collection in its first spelling. RavenDB ignores the case of collections, and Rookery does not.
    fn collection(&mut self, metadata: &Metadata) -> String {
        let name = metadata.collection.as_deref().or(metadata.legacy_collection.as_deref());
        let name = name.filter(|name| *name != "@empty").unwrap_or_default();
        self.collections.insert(name);
        let first = self.collections.restore(name).to_owned();
        if first != name {
            let (name, first) = (shorten(name), shorten(&first));
            self.batcher.warn(format!(
                "the collection \"{first}\" is also spelled \"{name}\"; all its documents are now in \"{first}\""
            ));
        }
        first
    }

    /// Returns the attachments that the document can have, and lists the others.
    fn link(&mut self, id: &str, attachments: &[Attachment]) -> Vec<LinkAttachment> {
        let mut links = Vec::new();
        for attachment in attachments {
            let link = LinkAttachment {
                name: attachment.name.clone(),
                content_type: attachment.content_type.clone().unwrap_or_default(),
                content_id: self.batcher.content_id(&attachment.hash),
                sha256: Vec::new(),
            };
            match check_link(attachment, &link, links.len()) {
                Ok(()) => links.push(link),
                Err(why) => {
                    let name: String = link.name.chars().take(100).collect();
                    self.batcher.omit("attachments", id, &format!("\"{name}\": {why}"));
                }
            }
        }
        links
    }
}

fn check_link(
    attachment: &Attachment,
    link: &LinkAttachment,
    earlier: usize,
) -> Result<(), String> {
    let flags = attachment.remote_parameters.as_ref().and_then(|it| it.flags.as_deref());
    if flags == Some("Remote") {
        return Err("the content is in remote storage, and not in the dump".to_owned());
    }
    if earlier == ATTACHMENTS_MAX {
        return Err(format!("a document can have at most {ATTACHMENTS_MAX} attachments"));
    }
    check_attachment_size(attachment.size)?;
    // The ID is checked with the document.
    check_operation("document", Operation::LinkAttachment(link.clone()))
}

/// Returns why a document of RavenDB 3 is not imported.
fn why_not_data(id: &str, metadata: &Metadata) -> Option<&'static str> {
    if metadata.legacy_deletion.as_ref().is_some_and(|it| it.get() != "false") {
        return Some("it marks a deleted document");
    }
    let is_configuration = CONFIGURATION_PREFIXES.iter().any(|prefix| id.starts_with(prefix));
    is_configuration.then_some("it configures RavenDB")
}

fn fingerprint(id: &str, tag: &str) -> u128 {
    let hash = Sha256::new().chain_update(lower_case(id)).chain_update([0_u8]).chain_update(tag);
    hash.finalize().into_iter().take(16).fold(0_u128, |sum, byte| (sum << 8) | u128::from(byte))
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
