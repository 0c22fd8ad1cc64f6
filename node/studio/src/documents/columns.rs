//! Columns and cell values for the document table.
//!
//! A column is a path: `name`, or `address.city` for a nested field. Values are shown as they are stored: a number with
//! thirty digits keeps all of them.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

use crate::limits;

/// Maximum number of default columns.
const DEFAULT_MAX: usize = 5;
/// Maximum number of columns that a user may choose.
pub(crate) const CHOSEN_MAX: usize = 15;
/// Maximum length of a column's path in bytes.
const PATH_BYTES_MAX: usize = 256;

type Fields<'a> = BTreeMap<String, &'a RawValue>;

/// Returns the requested columns from a comma-separated list, which may be empty.
#[must_use]
pub(crate) fn chosen(request: &str) -> Vec<String> {
    let mut columns: Vec<String> = Vec::new();
    for name in request.split(',').map(str::trim) {
        let fits = !name.is_empty() && name.len() <= PATH_BYTES_MAX;
        if fits && columns.len() < CHOSEN_MAX && !columns.iter().any(|it| it == name) {
            columns.push(name.to_owned());
        }
    }
    columns
}

/// Returns the most common fields among the documents on a page. Skips objects, arrays and names that a path cannot
/// express. Ties are broken by order of appearance.
#[must_use]
pub(crate) fn of_documents<'a>(documents: impl Iterator<Item = &'a [u8]>) -> Vec<String> {
    let mut counts: Vec<(String, usize)> = Vec::new();
    let mut places: BTreeMap<String, usize> = BTreeMap::new();
    for document in documents {
        for name in scalars(document) {
            let place = *places.entry(name.clone()).or_insert_with(|| {
                counts.push((name, 0));
                counts.len() - 1
            });
            if let Some((_, count)) = counts.get_mut(place) {
                *count += 1;
            }
        }
    }
    counts.sort_by_key(|(_, count)| std::cmp::Reverse(*count)); // Stable: equal counts keep their order.
    counts.into_iter().take(DEFAULT_MAX).map(|(name, _)| name).collect()
}

/// Maximum number of fields per document that are considered for columns. A document can have up to 100,000 fields.
const NAMES_OF_ONE_MAX: usize = 64;

/// Returns the names of a document's scalar fields, in order.
fn scalars(document: &[u8]) -> Vec<String> {
    let Ok(fields) = serde_json::from_slice::<OrderedFields<'_>>(document) else {
        return Vec::new();
    };
    let fits = |name: &str| !name.is_empty() && name.len() <= 64 && !name.contains([',', '.']);
    let plain = |value: &RawValue| !value.get().starts_with(['{', '[']);
    let named = fields.0.into_iter().filter(|(name, value)| fits(name) && plain(value));
    named.map(|(name, _)| name).take(NAMES_OF_ONE_MAX).collect()
}

/// The fields of an object in their original order.
pub(crate) struct OrderedFields<'a>(pub Vec<(String, &'a RawValue)>);

impl<'de: 'a, 'a> serde::Deserialize<'de> for OrderedFields<'a> {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Visitor;
        impl<'de> serde::de::Visitor<'de> for Visitor {
            type Value = Vec<(String, &'de RawValue)>;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<M: serde::de::MapAccess<'de>>(
                self,
                mut map: M,
            ) -> Result<Self::Value, M::Error> {
                let mut fields = Vec::new();
                while let Some((name, value)) = map.next_entry::<String, &RawValue>()? {
                    fields.push((name, value));
                }
                Ok(fields)
            }
        }
        deserializer.deserialize_map(Visitor).map(Self)
    }
}

/// Maximum number of path segments.
const PARTS_MAX: usize = 8;

/// Returns the value at each path in a document, formatted for a table cell; empty if the path does not exist.
///
/// A field whose name matches the whole path takes precedence, even if the name contains dots. Otherwise the part
/// before the first dot is a field, and the rest is looked up in its value. Each object is parsed at most once.
#[must_use]
pub(crate) fn cells(document: &[u8], paths: &[String]) -> Vec<String> {
    // Limit both document size and path depth: each path segment scans a nested value again.
    let text = std::str::from_utf8(document).ok();
    let text = text.filter(|text| text.len() <= limits::STUDIO_EDITED_BYTES_MAX);
    let mut objects = BTreeMap::new();
    let cell = |path: &String| {
        let text = text.filter(|_| path.split('.').count() <= PARTS_MAX)?;
        find(&mut objects, text, path).map(|value| shown(value.get()))
    };
    paths.iter().map(cell).map(Option::unwrap_or_default).collect()
}

/// `objects` holds the objects that were already parsed, by their address in the document.
fn find<'a>(
    objects: &mut BTreeMap<usize, Fields<'a>>,
    object: &'a str,
    path: &str,
) -> Option<&'a RawValue> {
    let parse = || serde_json::from_str(object).unwrap_or_default();
    let fields = objects.entry(object.as_ptr().addr()).or_insert_with(parse);
    if let Some(value) = fields.get(path) {
        return Some(*value);
    }
    let (name, rest) = path.split_once('.')?;
    let nested: &'a RawValue = fields.get(name)?;
    find(objects, nested.get(), rest)
}

/// Formats a JSON value for display: strings are unquoted, and other values are shown as JSON.
pub(crate) fn shown(json: &str) -> String {
    match json.starts_with('"') {
        true => serde_json::from_str::<String>(json).unwrap_or_else(|_| json.to_owned()),
        false => json.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cell(document: &[u8], path: &str) -> String {
        cells(document, &["address.city".to_owned(), path.to_owned()]).remove(1)
    }

    #[test]
    fn cell_shows_the_value_at_its_path() {
        let document = r#"{"name":"Ann","n":12345678901234567890123,"address":{"city":"Åbo","a.b":1},"a.b":2,
            "tags":["x"],"nothing":null,"escaped":"a\u202eb\n","ad\u0064ress2":true,"":0}"#;
        for (path, expected) in [
            ("name", "Ann"),
            ("n", "12345678901234567890123"),
            ("address.city", "Åbo"),
            ("address.a.b", "1"),
            ("a.b", "2"),
            ("address", r#"{"city":"Åbo","a.b":1}"#),
            ("tags", r#"["x"]"#),
            ("tags.0", ""),
            ("nothing", "null"),
            ("escaped", "a\u{202e}b\n"),
            ("address2", "true"),
            ("address.", ""),
            (".", ""),
            ("name.x", ""),
            ("missing", ""),
            ("", "0"),
        ] {
            assert_eq!(cell(document.as_bytes(), path), expected, "{path}");
        }
        for broken in [&b"[1]"[..], b"", b"{", b"\xff"] {
            assert_eq!(cell(broken, "name"), "");
            assert_eq!(of_documents([broken].into_iter()), [""; 0]);
        }
        let deep = format!("{}1{}", "{\"a\":".repeat(64), "}".repeat(64));
        assert_eq!(cell(deep.as_bytes(), &["a"; 64].join(".")), "", "too many parts");
        assert!(cell(deep.as_bytes(), &["a"; PARTS_MAX].join(".")).starts_with("{\"a\":"));
        let large = format!("{{\"a\":\"{}\"}}", "x".repeat(limits::STUDIO_EDITED_BYTES_MAX));
        assert_eq!(cell(large.as_bytes(), "a"), "", "too large to be read for a table");
    }

    #[test]
    fn columns_default_to_the_most_common_fields() {
        for (request, expected) in
            [("", &[][..]), (" , ,", &[]), ("name, address.city ,name", &["name", "address.city"])]
        {
            assert_eq!(chosen(request), expected, "{request}");
        }
        let many: Vec<String> = (0..99).map(|n| format!("c{n}")).collect();
        assert_eq!(chosen(&many.join(",")).len(), CHOSEN_MAX);
        assert_eq!(chosen(&"x".repeat(PATH_BYTES_MAX + 1)), [""; 0]);

        let documents = [
            r#"{"z":1,"name":"a","address":{"city":"b"},"tags":[1],"a,b":1,"a.b":1}"#,
            r#"{"name":"b","rare":1,"z":2,"e":1,"f":1}"#,
            r#"{"name":"c"}"#,
        ];
        let found = of_documents(documents.iter().map(|it| it.as_bytes()));
        assert_eq!(found, ["name", "z", "rare", "e", "f"]);
        let wide: Vec<String> = (0..1_000).map(|n| format!("\"f{n}\":{n}")).collect();
        let wide = format!("{{{}}}", wide.join(","));
        assert_eq!(of_documents([wide.as_bytes()].into_iter()).len(), DEFAULT_MAX);
    }
}
