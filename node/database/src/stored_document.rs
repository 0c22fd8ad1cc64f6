//! Reads the collection and the JSON of a document's record without copying them.

use rookery_base::names::DatabaseId;
use rookery_proto::document::v1::Document;
use rookery_state::{results::Error, storage::Space};

use crate::records;

/// The protobuf tags of the first two fields of `DocumentRecord`. Fields are encoded in the order of their numbers.
const COLLECTION_TAG: u8 = 0x0a;
const JSON_TAG: u8 = 0x12;

/// A document inside its record. Its metadata is decoded only on request.
#[derive(Clone, Copy)]
pub struct StoredDocument<'a> {
    /// The ID.
    pub id: &'a str,
    /// The name of the collection, or empty.
    pub collection: &'a str,
    /// The content.
    pub json: &'a [u8],
    database: DatabaseId,
    /// The remaining fields of the record.
    metadata: &'a [u8],
}

impl<'a> StoredDocument<'a> {
    /// Locates the parts of a record.
    ///
    /// # Errors
    /// [`Error::Corrupt`] if the record is malformed.
    pub fn parse(space: Space, id: &'a str, record: &'a [u8]) -> Result<Self, Error> {
        let parse = || {
            let (collection, rest) = split_field(record, COLLECTION_TAG)?;
            let (json, metadata) = split_field(rest, JSON_TAG)?;
            let collection = str::from_utf8(collection).ok()?;
            let database = records::database_of(space);
            (!json.is_empty()).then_some(Self { id, collection, json, database, metadata })
        };
        parse().ok_or_else(|| Error::corrupt("document", "the record is malformed"))
    }

    /// Returns the document that clients see.
    ///
    /// # Errors
    /// Same as for [`Self::parse`].
    pub fn to_document(self) -> Result<Document, Error> {
        self.with_json(self.json.to_vec())
    }

    /// Like [`Self::to_document`], but with another content, such as selected columns.
    ///
    /// # Errors
    /// Same as for [`Self::parse`].
    pub fn with_json(self, json: Vec<u8>) -> Result<Document, Error> {
        let metadata = records::decode(self.metadata)?;
        let document = records::document(self.database, self.id.to_owned(), metadata);
        Ok(Document { collection: self.collection.to_owned(), json, ..document })
    }
}

/// Returns the content of the first field and the bytes after it. If the tag differs, the field is absent and empty.
fn split_field(bytes: &[u8], tag: u8) -> Option<(&[u8], &[u8])> {
    let Some(mut rest) = bytes.strip_prefix(&[tag]) else { return Some((&bytes[..0], bytes)) };
    let length = prost::decode_length_delimiter(&mut rest).ok()?;
    rest.split_at_checked(length)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use prost::Message as _;
    use rookery_proto::log::v1::DocumentRecord;
    use rookery_state::results::testing::space;

    use super::*;

    #[test]
    fn agrees_with_the_protobuf_decoder() {
        for (collection, length) in [("", 0), ("Orders", 0), ("Orders", 200), ("é", 20_000)] {
            let json = format!(r#"{{"a":"{}"}}"#, "x".repeat(length));
            let record = DocumentRecord {
                collection: collection.to_owned(),
                json: json.clone().into(),
                revision: 300,
                conflicted: true,
                ..DocumentRecord::default()
            };
            let bytes = record.encode_to_vec();
            let stored = StoredDocument::parse(space(1), "id", &bytes).unwrap();
            assert_eq!((stored.collection, stored.json), (collection, json.as_bytes()));
            let expected = records::document(DatabaseId(1), "id".to_owned(), record);
            assert_eq!(stored.to_document().unwrap(), expected);
            for end in 0..json.len() {
                assert!(StoredDocument::parse(space(1), "id", &bytes[..end]).is_err(), "{end}");
            }
        }
    }
}
