//! Reads the files of other programs, whose objects or rows have no envelope with an ID and a collection.

mod couchdb;
mod csv;
mod extended;
mod json;
#[cfg(test)]
mod tests;
mod text;

use std::collections::BTreeMap;

use rookery_base::names::{CollectionName, DocumentId};
use rookery_proto::{
    exchange::v1::{ImportFormat, ImportLayout, ImportMapping},
    log::v1::{PutDocument, document_write::Operation},
};

pub(super) use self::{
    csv::{is_table, read as read_table},
    json::read as read_json,
};
use super::{Error, batches::Batcher, shorten};
use crate::limits;

/// The value of `id_field` that generates all IDs.
const GENERATED_IDS: &str = "-";

/// Gives documents their ID and collection, and records how the file was read.
pub(super) struct Mapper<'a> {
    mapping: &'a ImportMapping,
    /// The start of generated and numeric IDs, such as `orders/`.
    prefix: String,
    layout: ImportLayout,
    /// How often each warning applies.
    warnings: BTreeMap<String, u64>,
}

impl<'a> Mapper<'a> {
    pub(super) fn new(mapping: &'a ImportMapping) -> Result<Self, Error> {
        if ImportFormat::try_from(mapping.format).is_err() {
            return Err(unsuitable("this release does not know the format; upgrade the cluster"));
        }
        if mapping.id_field.len() > limits::IMPORT_ID_FIELD_BYTES_MAX {
            return Err(unsuitable("the name of the ID field is too long"));
        }
        let collection = match mapping.collection.as_str() {
            "" => collection_of(&mapping.file_name),
            name => name.to_owned(),
        };
        CollectionName::parse(&collection).map_err(|why| Error::Unsuitable(why.to_string()))?;
        let prefix = match collection.as_str() {
            "" => "documents/".to_owned(),
            name => name.to_lowercase() + "/",
        };
        let layout = ImportLayout { collection, ..ImportLayout::default() };
        Ok(Self { mapping, prefix, layout, warnings: BTreeMap::new() })
    }

    /// Returns whether every object is a document, whatever its members are called.
    pub(super) fn is_plain_json(&self) -> bool {
        self.mapping.format() == ImportFormat::Json
    }

    /// Refuses options that a file with its own IDs and collections would ignore.
    pub(super) fn require_no_options(&self) -> Result<(), Error> {
        let ImportMapping { collection, id_field, types, .. } = self.mapping;
        if collection.is_empty() && id_field.is_empty() && types.is_empty() {
            return Ok(());
        }
        Err(unsuitable(
            "this file has its own IDs and collections; omit --collection, --id-field and --types, or use \
             --format json to import its objects as they are",
        ))
    }

    /// Reports the warnings. Returns how the file was read, unless it was an export or a dump.
    pub(super) fn finish(self, batcher: &mut Batcher<'_>) -> Option<ImportLayout> {
        for (text, count) in self.warnings {
            batcher.warn(format!("{text} (count: {count})"));
        }
        Some(self.layout).filter(|layout| !layout.format.is_empty())
    }

    /// Adds a document in compact JSON.
    fn add(&mut self, batcher: &mut Batcher<'_>, position: u64, json: String) -> Result<(), Error> {
        let id = self.id(&json);
        self.add_as(batcher, position, id, json)
    }

    fn add_as(
        &self,
        batcher: &mut Batcher<'_>,
        position: u64,
        id: Result<String, String>,
        json: String,
    ) -> Result<(), Error> {
        match id {
            Ok(id) => batcher.add(position, &id, Ok(vec![Operation::Put(self.put(json))])),
            Err(why) => batcher.add(position, "", Err(why)),
        }
    }

    fn put(&self, json: String) -> PutDocument {
        let collection = Some(self.layout.collection.clone());
        PutDocument { collection, json: json.into_bytes(), ..PutDocument::default() }
    }

    /// Returns the ID of a document, or the prefix for a generated one.
    fn id(&mut self, json: &str) -> Result<String, String> {
        let mapping = self.mapping;
        match mapping.id_field.as_str() {
            GENERATED_IDS => Ok(self.prefix.clone()),
            "" => {
                // A field `id` is often not unique, so it counts only if it looks like `orders/1`.
                let is_path = |value: &&str| value.starts_with('"') && value.contains('/');
                let value =
                    text::member(json, "_id").or_else(|| text::member(json, "id").filter(is_path));
                let Some(value) = value else { return Ok(self.prefix.clone()) };
                Ok(self.id_from(value).unwrap_or_else(|| {
                    self.warn("documents got a generated ID, because their own is invalid", 1);
                    self.prefix.clone()
                }))
            }
            field => {
                let value = text::member(json, field)
                    .or_else(|| field.split('.').try_fold(json, text::member))
                    .ok_or_else(|| format!("it has no field \"{}\"", shorten(field)))?;
                self.id_from(value).ok_or_else(|| format!("{} cannot be an ID", shorten(value)))
            }
        }
    }

    /// Takes a string as it is. Other values get the prefix, because each table or collection has its own number 1.
    fn id_from(&self, value: &str) -> Option<String> {
        let id = match text::string(value) {
            Some(id) => id.into_owned(),
            None if value == "null" => return None,
            None => format!("{}{value}", self.prefix),
        };
        (DocumentId::parse(&id).is_ok() && !id.ends_with('/')).then_some(id)
    }

    fn warn(&mut self, text: &str, count: u64) {
        if let Some(total) = self.warnings.get_mut(text) {
            *total += count;
        } else if count > 0 && self.warnings.len() < limits::IMPORT_PROBLEMS_MAX {
            self.warnings.insert(text.to_owned(), count);
        }
    }
}

/// Derives a name that queries need not quote: `dumps/order-lines.csv.gz` becomes `order_lines`.
fn collection_of(file_name: &str) -> String {
    let mut name = file_name.rsplit(['/', '\\']).next().unwrap_or_default();
    for compression in [".gz", ".zst", ".zstd"] {
        name = name.strip_suffix(compression).unwrap_or(name);
    }
    let stem = name.rsplit_once('.').map_or(name, |(stem, _)| stem);
    let letters =
        stem.char_indices().take_while(|(at, c)| at + c.len_utf8() <= limits::COLLECTION_BYTES_MAX);
    letters.map(|(_, c)| if c.is_alphanumeric() { c } else { '_' }).collect()
}

fn unsuitable(why: &str) -> Error {
    Error::Unsuitable(why.to_owned())
}
