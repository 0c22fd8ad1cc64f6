//! The paths of columns, and their values in a row.
//!
//! A path is written as in a query, such as `address.city`. Values are shown as they are stored: a number with thirty
//! digits keeps all of them.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

use crate::{limits, schema};

/// Maximum length of a path in bytes.
const PATH_BYTES_MAX: usize = 256;
/// Maximum number of steps in a path. Each step scans a nested value again.
const STEPS_MAX: usize = 8;
/// Maximum size of an object whose fields the column chooser offers, in bytes.
const OFFERED_BYTES_MAX: usize = 4 * 1024;

/// The names that lead to a value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Path(Vec<String>);

impl Path {
    fn parse(text: &str) -> Self {
        Self(split(text, '.').map(unquote).collect())
    }

    pub(super) fn steps(&self) -> &[String] {
        &self.0
    }

    /// Returns the path as it must appear in a query.
    pub(super) fn quoted(&self) -> String {
        self.0.iter().map(|name| schema::quote(name)).collect::<Vec<_>>().join(".")
    }
}

/// Splits text at each separator outside backticks, and trims the parts.
fn split(text: &str, separator: char) -> impl Iterator<Item = &str> {
    let mut is_quoted = false;
    let separates = move |c: char| {
        is_quoted ^= c == '`';
        c == separator && !is_quoted
    };
    text.split(separates).map(str::trim)
}

/// Removes the backticks around a name.
pub(super) fn unquote(name: &str) -> String {
    let inner = name.strip_prefix('`').and_then(|rest| rest.strip_suffix('`'));
    inner.map_or_else(|| name.to_owned(), |inner| inner.replace("``", "`"))
}

/// Returns the distinct paths of a comma-separated list.
pub(super) fn chosen(list: &str) -> Vec<Path> {
    let texts = split(list, ',').filter(|text| (1..=PATH_BYTES_MAX).contains(&text.len()));
    let mut paths = Vec::new();
    for path in texts.take(limits::QUERY_COLUMNS_MAX).map(Path::parse) {
        if path.0.len() <= STEPS_MAX && !paths.contains(&path) {
            paths.push(path);
        }
    }
    paths
}

/// Returns the columns of a request as a comma-separated list. The chooser sends one field for each of them instead of
/// `list`, with names that sort in the order of the columns.
pub(crate) fn checked(list: &str, fields: &BTreeMap<String, String>) -> String {
    let checked = fields.iter().filter(|(name, _)| name.starts_with("column"));
    let lists: Vec<&str> = checked.map(|(_, path)| path.as_str()).chain([list]).collect();
    chosen(&lists.join(",")).iter().map(Path::quoted).collect::<Vec<_>>().join(",")
}

/// Returns the paths of the first fields of a row, and of the fields directly below them.
pub(super) fn paths(row: &OrderedFields<'_>) -> Vec<Path> {
    let (mut paths, mut nested) = (Vec::new(), Vec::new());
    for (name, value) in row.0.iter().take(limits::QUERY_COLUMNS_MAX) {
        let json = value.get();
        if name.len() > PATH_BYTES_MAX {
            continue;
        }
        paths.push(Path(vec![name.clone()]));
        if json.starts_with('{')
            && json.len() <= OFFERED_BYTES_MAX
            && nested.len() < limits::QUERY_COLUMNS_MAX
            && let Ok(members) = serde_json::from_str::<OrderedFields<'_>>(json)
        {
            nested
                .extend(members.0.into_iter().map(|(member, _)| Path(vec![name.clone(), member])));
        }
    }
    nested.truncate(limits::QUERY_COLUMNS_MAX);
    paths.append(&mut nested);
    paths
}

type Fields<'a> = BTreeMap<String, &'a RawValue>;

/// The values of a row. Each object is parsed at most once.
pub(super) struct Values<'a> {
    top: Fields<'a>,
    /// The nested objects that were parsed, by their address. `None` if the row is too large to parse them.
    nested: Option<BTreeMap<usize, Fields<'a>>>,
}

impl<'a> Values<'a> {
    pub(super) fn new(row: OrderedFields<'a>, row_bytes: usize) -> Self {
        let nested = (row_bytes <= limits::STUDIO_EDITED_BYTES_MAX).then(BTreeMap::new);
        Self { top: row.0.into_iter().collect(), nested }
    }

    pub(super) fn get(&mut self, path: &Path) -> Option<&'a RawValue> {
        let (first, rest) = path.0.split_first()?;
        let mut value: &'a RawValue = self.top.get(first).copied()?;
        for name in rest {
            let json: &'a str = value.get();
            let entry = self.nested.as_mut()?.entry(json.as_ptr().addr());
            let fields = entry.or_insert_with(|| serde_json::from_str(json).unwrap_or_default());
            value = fields.get(name).copied()?;
        }
        Some(value)
    }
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

/// Formats a JSON value for display: strings are unquoted, and other values are shown as JSON.
pub(crate) fn shown(json: &str) -> String {
    match json.starts_with('"') {
        true => serde_json::from_str::<String>(json).unwrap_or_else(|_| json.to_owned()),
        false => json.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn cell(json: &str, path: &str) -> String {
        let mut values = Values::new(serde_json::from_str(json).unwrap(), json.len());
        values.get(&Path::parse(path)).map(|value| shown(value.get())).unwrap_or_default()
    }

    #[test]
    fn cell_shows_the_value_at_its_path() {
        let document = r#"{"name":"Ann","n":12345678901234567890123,"address":{"city":"Åbo","a.b":1},"a.b":2,
            "tags":["x"],"nothing":null,"escaped":"a\u202eb\n","ad\u0064ress2":true,"`":0}"#;
        for (path, expected) in [
            ("name", "Ann"),
            ("n", "12345678901234567890123"),
            ("address.city", "Åbo"),
            ("address.`a.b`", "1"),
            ("`a.b`", "2"),
            ("````", "0"),
            ("address", r#"{"city":"Åbo","a.b":1}"#),
            ("tags.0", ""),
            ("nothing", "null"),
            ("escaped", "a\u{202e}b\n"),
            ("address2", "true"),
            ("address.", ""),
            ("name.x", ""),
            ("`", "0"),
        ] {
            assert_eq!(cell(document, path), expected, "{path}");
        }
        let padding = "x".repeat(limits::STUDIO_EDITED_BYTES_MAX);
        let large = format!(r#"{{"a":{{"b":1}},"c":2,"d":"{padding}"}}"#);
        assert_eq!([cell(&large, "a.b"), cell(&large, "c")], ["", "2"]);
    }

    #[test]
    fn chosen_columns_are_normalized_and_bounded() {
        let none = BTreeMap::new();
        assert_eq!(checked(" , ,", &none), "");
        assert_eq!(checked("name, a.`b,c` ,name,first name", &none), "name,a.`b,c`,`first name`");
        assert_eq!(checked(&"x".repeat(PATH_BYTES_MAX + 1), &none), "");
        assert_eq!(checked(&["a"; STEPS_MAX + 1].join("."), &none), "");
        let many: Vec<String> = (0..99).map(|n| format!("c{n}")).collect();
        assert_eq!(chosen(&many.join(",")).len(), limits::QUERY_COLUMNS_MAX);
        let fields = [("column010", "a"), ("column002", "z"), ("other", "x")];
        let fields = fields.map(|(name, path)| (name.to_owned(), path.to_owned()));
        assert_eq!(checked("", &BTreeMap::from(fields)), "z,a");
    }
}
