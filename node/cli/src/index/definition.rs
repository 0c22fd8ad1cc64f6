//! Index definitions as command-line options, as JSON, and as a short description.

use clap::Args;
use rookery_client::proto::index::v1::{IndexDefinition, IndexField};
use serde::Deserialize;
use serde_json::{Value, json};

#[derive(Debug, Args)]
pub(super) struct DefinitionArgs {
    /// Index name, such as Orders/ByCountry
    #[arg(required_unless_present = "definition")]
    name: Option<String>,
    /// Collection to index
    #[arg(long, required_unless_present = "definition")]
    collection: Option<String>,
    /// Index the values of this field (repeatable; the order matters)
    #[arg(long, value_name = "PATH", required_unless_present_any = ["text", "group_by", "definition"])]
    field: Vec<String>,
    /// Add a full-text field for search(), placed after the other fields
    #[arg(long, value_name = "PATH")]
    text: Option<String>,
    /// Require the combination of field values to be unique
    #[arg(long)]
    unique: bool,
    /// Keep a count for each value of this field (repeatable)
    #[arg(long, value_name = "PATH", conflicts_with_all = ["field", "text", "unique"])]
    group_by: Vec<String>,
    /// Also keep the sum of this field for each group (repeatable)
    #[arg(long, value_name = "PATH", requires = "group_by")]
    sum: Vec<String>,
    /// Full definition, as printed by `doc query --explain` or `index list -o json`; the NAME argument replaces the
    /// name in the JSON
    #[arg(long, value_name = "JSON", value_parser = from_json)]
    #[arg(conflicts_with_all = ["collection", "field", "text", "unique", "group_by", "sum"])]
    definition: Option<IndexDefinition>,
}

impl DefinitionArgs {
    pub(super) fn into_definition(self) -> IndexDefinition {
        if let Some(definition) = self.definition {
            return IndexDefinition { name: self.name.unwrap_or(definition.name), ..definition };
        }
        let fields = self.field.into_iter().map(|path| IndexField { path, text: false });
        IndexDefinition {
            name: self.name.unwrap_or_default(),
            collection: self.collection.unwrap_or_default(),
            fields: fields.chain(self.text.map(|path| IndexField { path, text: true })).collect(),
            group_by: self.group_by,
            sum: self.sum,
            unique: self.unique,
        }
    }
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct JsonDefinition {
    name: String,
    collection: String,
    fields: Vec<JsonField>,
    group_by: Vec<String>,
    sum: Vec<String>,
    unique: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with a path")]
struct JsonField {
    path: String,
    #[serde(default)]
    text: bool,
}

fn from_json(json: &str) -> serde_json::Result<IndexDefinition> {
    let JsonDefinition { name, collection, fields, group_by, sum, unique } =
        serde_json::from_str(json)?;
    let fields = fields.into_iter().map(|JsonField { path, text }| IndexField { path, text });
    Ok(IndexDefinition { name, collection, fields: fields.collect(), group_by, sum, unique })
}

pub(super) fn to_json(definition: &IndexDefinition) -> Value {
    let field = |field: &IndexField| json!({"path": field.path, "text": field.text});
    json!({
        "name": definition.name,
        "collection": definition.collection,
        "fields": definition.fields.iter().map(field).collect::<Value>(),
        "group_by": definition.group_by,
        "sum": definition.sum,
        "unique": definition.unique,
    })
}

/// Returns a description such as `unique lower(Email)` or `group by Company, sum(Freight)`.
pub(super) fn describe(definition: &IndexDefinition) -> String {
    let fields =
        definition.fields.iter().map(
            |IndexField { path, text }| {
                if *text { format!("{path} (text)") } else { path.clone() }
            },
        );
    let sums = definition.sum.iter().map(|path| format!("sum({path})"));
    let parts: Vec<String> = fields.chain(definition.group_by.clone()).chain(sums).collect();
    let unique = if definition.unique { "unique " } else { "" };
    let group_by = if definition.group_by.is_empty() { "" } else { "group by " };
    format!("{unique}{group_by}{}", parts.join(", "))
}
