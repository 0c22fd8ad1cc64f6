//! Collects the fields of sampled documents: their types, their frequency and their values.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

use crate::{
    limits, schema,
    table::columns::{self, OrderedFields},
};

/// Maximum number of bars in a chart.
const BARS_MAX: usize = 6;
/// Maximum nesting depth. Each level scans its value again.
const DEPTH_MAX: usize = 6;
/// Maximum number of fields of one object, or elements of one array, that are read.
const CHILDREN_MAX: usize = 200;
/// Maximum size of a value in a chart, in bytes.
const VALUE_BYTES_MAX: usize = 200;

/// The fields of a sample, in the order of their first appearance.
#[derive(Default)]
pub(super) struct Sample {
    pub documents: u64,
    pub fields: Vec<Field>,
    /// Whether some fields or array elements were left out because of a limit.
    pub is_partial: bool,
    /// The number of values that were read, including nested ones.
    pub values: usize,
    positions: BTreeMap<String, usize>,
}

/// What the sample has at one path.
#[derive(Default)]
pub(super) struct Field {
    /// The path in the query language.
    pub path: String,
    /// The number of documents that have the field.
    pub documents: u64,
    /// The number of values of each type.
    pub types: BTreeMap<&'static str, u64>,
    /// The number of the last document that had the field.
    last_document: u64,
    /// How often each short scalar occurs, by its JSON.
    values: BTreeMap<String, u64>,
    /// How often arrays have each length.
    lengths: BTreeMap<String, u64>,
}

/// A chart of the values of a field.
pub(super) struct Chart {
    pub caption: String,
    pub bars: Vec<Bar>,
}

/// A value or a range of values.
pub(super) struct Bar {
    pub label: String,
    pub count: u64,
    /// The condition that finds the documents with these values.
    pub condition: String,
}

impl Sample {
    pub(super) fn add(&mut self, json: &str) {
        self.documents += 1;
        self.add_members("", json, 0);
    }

    fn add_members(&mut self, prefix: &str, json: &str, depth: usize) {
        let Ok(OrderedFields(members)) = serde_json::from_str(json) else { return };
        self.is_partial |= members.len() > CHILDREN_MAX;
        for (name, value) in members.iter().take(CHILDREN_MAX) {
            self.add_value(&format!("{prefix}{}", schema::quote(name)), value.get(), depth + 1);
        }
    }

    fn add_value(&mut self, path: &str, json: &str, depth: usize) {
        self.values += 1;
        let document = self.documents;
        let Some(field) = self.field(path, depth) else {
            self.is_partial = true;
            return;
        };
        field.documents += u64::from(field.last_document != document);
        field.last_document = document;
        *field.types.entry(type_name(json)).or_default() += 1;
        if json.starts_with('{') {
            self.add_members(&format!("{path}."), json, depth);
        } else if json.starts_with('[') {
            let elements: Vec<&RawValue> = serde_json::from_str(json).unwrap_or_default();
            *field.lengths.entry(elements.len().to_string()).or_default() += 1;
            self.is_partial |= elements.len() > CHILDREN_MAX;
            let path = format!("{path}[]");
            for element in elements.iter().take(CHILDREN_MAX) {
                self.add_value(&path, element.get(), depth + 1);
            }
        } else if json.len() <= VALUE_BYTES_MAX {
            *field.values.entry(json.to_owned()).or_default() += 1;
        }
    }

    /// Returns the field at a path. Adds it if it is new and within the limits.
    fn field(&mut self, path: &str, depth: usize) -> Option<&mut Field> {
        if !self.positions.contains_key(path) {
            if self.fields.len() >= limits::STUDIO_SCHEMA_FIELDS_MAX
                || depth > DEPTH_MAX
                || path.len() > limits::INDEX_PATH_BYTES_MAX
            {
                return None;
            }
            self.positions.insert(path.to_owned(), self.fields.len());
            self.fields.push(Field { path: path.to_owned(), ..Field::default() });
        }
        self.fields.get_mut(*self.positions.get(path)?)
    }
}

fn type_name(json: &str) -> &'static str {
    match json.as_bytes().first() {
        Some(b'"') => "string",
        Some(b'{') => "object",
        Some(b'[') => "array",
        Some(b'n') => "null",
        Some(b't' | b'f') => "boolean",
        _ => "number",
    }
}

impl Field {
    /// Returns the chart that suits the values: all of a few values, ranges of numbers, periods of dates, or else the
    /// most frequent values.
    pub(super) fn chart(&self) -> Chart {
        let (operand, values, noun) = match self.values.is_empty() {
            true => (format!("length({})", self.path), &self.lengths, "length"),
            false => (self.path.clone(), &self.values, "value"),
        };
        let mut caption = crate::words::several(values.len() as u64, &format!("different {noun}"));
        let has_many = values.len() > BARS_MAX;
        let grouped = || ranges(&operand, values).or_else(|| periods(&operand, values));
        if let Some(mut bars) = has_many.then(grouped).flatten() {
            bars.extend(values.get("null").map(|count| value_bar(&operand, "null", *count)));
            return Chart { caption, bars };
        }
        if has_many {
            caption.push_str(", the most frequent:");
        }
        let mut frequent: Vec<(&String, &u64)> = values.iter().collect();
        frequent.sort_by_key(|(_, count)| std::cmp::Reverse(**count));
        let frequent = frequent.into_iter().take(BARS_MAX);
        Chart {
            caption,
            bars: frequent.map(|(json, count)| value_bar(&operand, json, *count)).collect(),
        }
    }
}

fn value_bar(operand: &str, json: &str, count: u64) -> Bar {
    // A missing field equals null too.
    let exists = if json == "null" { format!(" and exists({operand})") } else { String::new() };
    // A string keeps its quotes if it could be mistaken for another type, or is blank.
    let text = columns::shown(json);
    let is_ambiguous = text.trim().is_empty() || serde_json::from_str::<&RawValue>(&text).is_ok();
    let label = if is_ambiguous { json.to_owned() } else { text };
    Bar { label, count, condition: format!("{operand} = {json}{exists}") }
}

fn without_null(values: &BTreeMap<String, u64>) -> impl Iterator<Item = (&str, u64)> {
    values.iter().map(|(json, count)| (json.as_str(), *count)).filter(|(json, _)| *json != "null")
}

/// Divides numbers into ranges of equal width. Each range is named by its smallest and largest number as stored, so
/// that rounding cannot affect its condition. Returns `None` if there are other types.
fn ranges(operand: &str, values: &BTreeMap<String, u64>) -> Option<Vec<Bar>> {
    let mut numbers: Vec<(f64, &str, u64)> = Vec::new();
    for (json, count) in without_null(values) {
        numbers.push((json.parse().ok()?, json, count));
    }
    numbers.sort_by(|a, b| a.0.total_cmp(&b.0));
    let (least, greatest) = (numbers.first()?.0, numbers.last()?.0);
    let width = (greatest - least) / BARS_MAX as f64;
    let range_of = |number: f64| (((number - least) / width) as usize).min(BARS_MAX - 1);
    let mut bars = Vec::new();
    for range in numbers.chunk_by(|a, b| range_of(a.0) == range_of(b.0)) {
        let (low, high) = (range.first()?.1, range.last()?.1);
        let count: u64 = range.iter().map(|(_, _, count)| count).sum();
        let condition = format!("{operand} between {low} and {high}");
        bars.push(match range.len() {
            1 => value_bar(operand, low, count),
            _ => Bar { label: format!("{low} to {high}"), count, condition },
        });
    }
    Some(bars)
}

/// Groups ISO 8601 dates by day, month, year or decade: the shortest period that fits into a chart. Returns `None` if
/// there are other values.
fn periods(operand: &str, values: &BTreeMap<String, u64>) -> Option<Vec<Bar>> {
    let mut days: Vec<(&str, u64)> = Vec::new();
    for (json, count) in without_null(values) {
        let day = json.strip_prefix('"')?.get(..10)?;
        let shape = day.bytes().map(|byte| if byte.is_ascii_digit() { b'0' } else { byte });
        if !shape.eq(*b"0000-00-00") {
            return None;
        }
        days.push((day, count));
    }
    [(10, ""), (7, ""), (4, ""), (3, "0s")].into_iter().find_map(|(length, suffix)| {
        let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
        for (day, count) in &days {
            *counts.entry(&day[..length]).or_default() += count;
        }
        let bar = |(period, count): (&str, u64)| Bar {
            label: format!("{period}{suffix}"),
            count,
            condition: format!("startsWith({operand}, \"{period}\")"),
        };
        (counts.len() <= BARS_MAX).then(|| counts.into_iter().map(bar).collect())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(documents: &[String]) -> Sample {
        let mut sample = Sample::default();
        documents.iter().for_each(|json| sample.add(json));
        sample
    }

    #[test]
    fn fields_are_counted_by_document_and_types_by_value() {
        let documents = [r#"{"a":1,"Order":[{"b":"x"},{"b":null}]}"#, r#"{"a":"1"}"#];
        let sample = sample(&documents.map(str::to_owned));
        let describe = |it: &Field| format!("{} {} {:?}", it.path, it.documents, it.types);
        let expected = [
            r#"a 2 {"number": 1, "string": 1}"#,
            r#"`Order` 1 {"array": 1}"#,
            r#"`Order`[] 1 {"object": 2}"#,
            r#"`Order`[].b 1 {"null": 1, "string": 1}"#,
        ];
        assert_eq!(sample.fields.iter().map(describe).collect::<Vec<_>>(), expected);
        assert!(!sample.is_partial);
    }

    #[test]
    fn each_bar_has_the_condition_for_its_values() {
        for (values, expected) in [
            (r#""1" 1 1"#, &["1: 2: a = 1", r#""1": 1: a = "1""#][..]),
            ("9007199254740993", &["9007199254740993: 1: a = 9007199254740993"]),
            ("[] [] [1]", &["0: 2: length(a) = 0", "1: 1: length(a) = 1"]),
            (
                "0.10 1 2 3 9 60 null",
                &[
                    "0.10 to 9: 5: a between 0.10 and 9",
                    "60: 1: a = 60",
                    "null: 1: a = null and exists(a)",
                ],
            ),
            (
                r#""1997-01-01" "1997-02-01" "1997-03-01" "1997-04-01" "1997-05-01" "1997-06-01" "1998-01-01T10:00""#,
                &[r#"1997: 6: startsWith(a, "1997")"#, r#"1998: 1: startsWith(a, "1998")"#],
            ),
        ] {
            let documents: Vec<_> = values.split(' ').map(|it| format!("{{\"a\":{it}}}")).collect();
            let bars = sample(&documents).fields[0].chart().bars;
            let describe = |bar: &Bar| format!("{}: {}: {}", bar.label, bar.count, bar.condition);
            assert_eq!(bars.iter().map(describe).collect::<Vec<_>>(), expected);
        }
    }

    #[test]
    fn depth_and_number_of_fields_are_bounded() {
        let deep = sample(&[format!("{}1{}", "{\"a\":".repeat(64), "}".repeat(64))]);
        assert_eq!((deep.fields.len(), deep.is_partial), (DEPTH_MAX, true));
        let many: Vec<_> = (0..1_000).map(|n| format!("{{\"f{n}\":1}}")).collect();
        let many = sample(&many);
        assert_eq!((many.fields.len(), many.is_partial), (limits::STUDIO_SCHEMA_FIELDS_MAX, true));
    }
}
