//! The form fields that say how the objects or rows of an imported file become documents.

use rookery_proto::exchange::v1::{ImportColumn, ImportFormat, ImportMapping};

use crate::outcome::FormError;

/// The fields of `import-mapping.html`.
pub(super) const FIELDS: [&str; 4] = ["collection", "id_field", "types", "format"];

/// The options of the command line that the messages of an import name, and their labels in the forms.
const LABELS: &[(&str, &str)] = &[
    ("--on-existing skip", "“Keep the existing document”"),
    ("--on-existing overwrite", "“Overwrite it”"),
    ("--skip-invalid", "“Skip invalid documents”"),
    ("--partial", "“Accept an incomplete export”"),
    ("--collection", "“Collection”"),
    ("--id-field", "“ID field”"),
    ("--types", "“Column types”"),
    ("--format json", "the format “JSON without conversions”"),
    ("--format plain-tsv", "the format “TSV without quotes”"),
    ("`", "\""),
];

/// Reads the fields. The node checks their values.
pub(super) fn parse(field: impl Fn(&str) -> String) -> ImportMapping {
    let format = match field("format").as_str() {
        "json" => ImportFormat::Json,
        "csv" => ImportFormat::Csv,
        "plain-tsv" => ImportFormat::PlainTsv,
        _ => ImportFormat::Unspecified,
    };
    let column = |text: &str| {
        let (name, kind) = text.rsplit_once('=').unwrap_or((text, ""));
        ImportColumn { name: name.trim().to_owned(), kind: kind.trim().to_owned() }
    };
    let types = field("types");
    let types = types.split(',').filter(|text| !text.trim().is_empty());
    ImportMapping {
        format: format.into(),
        collection: field("collection").trim().to_owned(),
        id_field: field("id_field").trim().to_owned(),
        types: types.take(crate::limits::STUDIO_IMPORT_TYPES_MAX).map(column).collect(),
        ..ImportMapping::default()
    }
}

/// Rewrites a message of an import in the terms of the forms.
pub(crate) fn with_labels(message: &str) -> String {
    LABELS.iter().fold(message.to_owned(), |text, (option, label)| text.replace(*option, label))
}

/// Applies [`with_labels`] to an error.
pub(super) fn error(mut error: FormError) -> FormError {
    error.why = with_labels(&error.why);
    error
}
