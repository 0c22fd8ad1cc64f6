//! Reads the rows of CouchDB's `_all_docs`.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use rookery_database::limits::ATTACHMENTS_MAX;
use rookery_proto::log::v1::{LinkAttachment, PutWithAttachments, document_write::Operation};
use sha2::{Digest as _, Sha256};

use super::{
    Mapper,
    text::{member, members, string},
    unsuitable,
};
use crate::{Error, batches::Batcher};

struct Attachment {
    name: String,
    content_type: String,
    content: Vec<u8>,
}

/// Adds the document of a row in compact JSON.
pub(super) fn add_row(
    batcher: &mut Batcher<'_>,
    mapper: &mut Mapper<'_>,
    position: u64,
    row: &str,
) -> Result<(), Error> {
    let document = match (member(row, "doc"), member(row, "error")) {
        (Some("null"), _) => {
            batcher.skip("deleted");
            return Ok(());
        }
        (Some(document), _) if document.starts_with('{') => document,
        (Some(_), _) | (None, Some(_)) => {
            return batcher.add(position, "", Err(format!("the row has no document: {row}")));
        }
        (None, None) => {
            return Err(unsuitable(
                "the rows have no documents; request _all_docs from CouchDB again, with include_docs=true",
            ));
        }
    };
    if let Some(id) =
        member(document, "_id").and_then(string).filter(|id| id.starts_with("_design/"))
    {
        batcher.omit("DesignDocuments", &id, "Rookery runs no views; define an index instead");
        return Ok(());
    }
    let id = match mapper.id(document) {
        Ok(id) => id,
        Err(why) => return batcher.add(position, "", Err(why)),
    };
    let Some(files) = attachments(member(document, "_attachments").unwrap_or_default()) else {
        let warning = "documents keep the field _attachments, because they have too many attachments or the file \
                       lacks their content; request it with attachments=true";
        mapper.warn(warning, 1);
        return mapper.add_as(batcher, position, Ok(id), without(document, &["\"_rev\""]));
    };
    let json = without(document, &["\"_rev\"", "\"_attachments\""]);
    if files.is_empty() {
        return mapper.add_as(batcher, position, Ok(id), json);
    }
    let mut attachments = Vec::new();
    for Attachment { name, content_type, content } in files {
        let sha256 = Sha256::digest(&content).to_vec();
        let hash = hex::encode(&sha256);
        batcher.add_decoded_content(&hash, &content)?;
        let content_id = batcher.content_id(&hash);
        attachments.push(LinkAttachment { name, content_type, content_id, sha256 });
    }
    let put = PutWithAttachments { put: Some(mapper.put(json)), attachments };
    batcher.add(position, &id, Ok(vec![Operation::PutWithAttachments(put)]))
}

/// Decodes the value of `_attachments`. Returns `None` unless all of them can be imported.
fn attachments(json: &str) -> Option<Vec<Attachment>> {
    if members(json).count() > ATTACHMENTS_MAX {
        return None;
    }
    let decode = |(name, file): (&str, &str)| {
        Some(Attachment {
            name: string(name)?.into_owned(),
            content_type: string(member(file, "content_type")?)?.into_owned(),
            content: BASE64_STANDARD.decode(string(member(file, "data")?)?.as_bytes()).ok()?,
        })
    };
    members(json).map(decode).collect()
}

/// Removes the members with these quoted names.
fn without(object: &str, names: &[&str]) -> String {
    let mut json = String::from("{");
    for (name, value) in members(object).filter(|(name, _)| !names.contains(name)) {
        json.extend([if json.len() > 1 { "," } else { "" }, name, ":", value]);
    }
    json + "}"
}
