//! Validates and parses index definitions.

use rookery_json::paths::{Conversion, Field, Path};
use rookery_proto::{index::v1::IndexDefinition, log::v1::Refusal};

use crate::{
    check::{self, invalid},
    limits,
};

/// What an index stores.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Layout {
    /// Entries that map values to documents.
    Fields {
        /// The components of each key. At most one of them is multivalued.
        fields: Vec<IndexedField>,
        /// Whether the index enforces a unique constraint.
        unique: bool,
    },
    /// A count and sums for each group.
    Groups(Grouping),
}

/// A field of an index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IndexedField {
    /// The source of the values. A text field has no conversion, and its terms are in lower case anyway.
    pub field: Field,
    /// Whether this is a full-text field, which indexes terms instead of whole values.
    pub text: bool,
}

impl IndexedField {
    /// Returns whether a document can have several entries for this field.
    #[must_use]
    pub fn is_multivalued(&self) -> bool {
        self.text || self.field.path.has_array()
    }
}

/// The keys and sums of an aggregate index. All paths are relative to the document root.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Grouping {
    /// The keys.
    pub keys: Vec<Field>,
    /// The paths whose numbers are added up.
    pub sums: Vec<Path>,
    /// The [`Path::array`] that all keys with `[]` share. Its elements are grouped instead of documents. Paths under
    /// this array refer to the current element. Other paths refer to the document, and count once per element.
    pub array: Option<Path>,
}

impl Layout {
    /// Validates a definition and parses its paths.
    ///
    /// # Errors
    /// Returns a refusal that names the invalid field, such as `definition.fields[1].path`.
    pub fn parse(definition: &IndexDefinition) -> Result<Self, Refusal> {
        parse(definition).map_err(|refusal| Refusal {
            field: format!("definition.{}", refusal.field),
            ..refusal
        })
    }
}

pub(super) fn check_name(name: &str) -> Result<(), Refusal> {
    if name == "-" {
        return Err(invalid(
            "name",
            "the name `-` means \"no index\" in a query; choose another name",
        ));
    }
    check::name("name", "index name", name, limits::INDEX_NAME_BYTES_MAX)
}

fn parse(definition: &IndexDefinition) -> Result<Layout, Refusal> {
    check_name(&definition.name)?;
    if matches!(definition.collection.as_str(), "" | "@all_docs") {
        return Err(invalid("collection", "an index covers one collection; specify its name"));
    }
    check::collection(&definition.collection)?;
    match (definition.fields.is_empty(), definition.group_by.is_empty()) {
        (false, true) => parse_fields(definition),
        (true, false) => parse_grouping(definition).map(Layout::Groups),
        (true, true) => {
            Err(invalid("fields", "the index has no fields; set `fields` or `group_by`"))
        }
        (false, false) => Err(invalid(
            "group_by",
            "`fields` and `group_by` cannot be combined; create two indexes",
        )),
    }
}

fn parse_fields(definition: &IndexDefinition) -> Result<Layout, Refusal> {
    if !definition.sum.is_empty() {
        return Err(invalid("sum", "`sum` requires `group_by` instead of `fields`"));
    }
    let paths = definition.fields.iter().map(|field| &field.path);
    let parsed = parse_list("fields", ".path", paths, limits::INDEX_FIELDS_MAX)?;
    let mut fields: Vec<IndexedField> = Vec::with_capacity(parsed.len());
    for (index, (mut field, source)) in parsed.into_iter().zip(&definition.fields).enumerate() {
        if source.text && field.conversion.take().is_some_and(|it| it != Conversion::Lower) {
            let why = "a text field indexes the words of a path; remove the function";
            return Err(invalid(&format!("fields[{index}].path"), why));
        }
        let field = IndexedField { field, text: source.text };
        if field.is_multivalued() && definition.unique {
            return Err(invalid(
                "unique",
                "a unique index cannot have a field with `[]` or `text`",
            ));
        }
        if field.is_multivalued() && fields.iter().any(IndexedField::is_multivalued) {
            let why =
                "only one field of an index can have `[]` or `text`; create an index for each";
            return Err(invalid(&format!("fields[{index}].path"), why));
        }
        fields.push(field);
    }
    Ok(Layout::Fields { fields, unique: definition.unique })
}

fn parse_grouping(definition: &IndexDefinition) -> Result<Grouping, Refusal> {
    if definition.unique {
        return Err(invalid("unique", "an index with `group_by` cannot be unique"));
    }
    let keys =
        parse_list("group_by", "", definition.group_by.iter(), limits::INDEX_GROUP_KEYS_MAX)?;
    let array = keys.iter().find_map(|key| key.path.array());
    if let Some(index) =
        keys.iter().position(|key| key.path.has_array() && key.path.array() != array)
    {
        let why = "all keys with `[]` must belong to the same array";
        return Err(invalid(&format!("group_by[{index}]"), why));
    }
    let sums = parse_list("sum", "", definition.sum.iter(), limits::INDEX_SUMS_MAX)?;
    if let Some(index) = sums.iter().position(|sum| sum.conversion.is_some()) {
        return Err(invalid(
            &format!("sum[{index}]"),
            "only stored numbers are added up; remove the function",
        ));
    }
    Ok(Grouping { keys, sums: sums.into_iter().map(|sum| sum.path).collect(), array })
}

/// Parses distinct paths. Errors name the field `<list>[<index>]<suffix>`.
fn parse_list<'a>(
    list: &str,
    suffix: &str,
    paths: impl ExactSizeIterator<Item = &'a String>,
    count_max: usize,
) -> Result<Vec<Field>, Refusal> {
    if paths.len() > count_max {
        return Err(invalid(list, format!("`{list}` can have at most {count_max} paths")));
    }
    let mut fields = Vec::with_capacity(paths.len());
    for (index, path) in paths.enumerate() {
        let refuse = |why: String| invalid(&format!("{list}[{index}]{suffix}"), why);
        if path.len() > limits::INDEX_PATH_BYTES_MAX {
            let max = limits::INDEX_PATH_BYTES_MAX;
            return Err(refuse(format!("the path must not be longer than {max} bytes")));
        }
        let field = Field::parse(path).map_err(|error| refuse(error.to_string()))?;
        if fields.contains(&field) {
            return Err(refuse("the path is listed more than once".to_owned()));
        }
        fields.push(field);
    }
    Ok(fields)
}
