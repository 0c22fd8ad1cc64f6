//! The reference evaluator. It tests every document, and favours simplicity over speed.

use std::{
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet},
};

use num_bigint::BigInt;
use unicode_normalization::UnicodeNormalization as _;

use super::{
    data::Document,
    json::{Json, Value},
    tree::*,
};

const TERM_CHARS_MAX: usize = 50;

/// The result of a query.
#[derive(Debug, Default)]
pub(super) struct Answer {
    /// The ID and the JSON of each row. Groups have an empty ID.
    pub rows: Vec<(String, String)>,
    pub included: BTreeSet<String>,
}

/// A document, or one of its array elements if the query groups elements.
#[derive(Clone, Copy)]
struct Item<'a> {
    id: &'a str,
    root: &'a Json,
    element: Option<(&'a [Step], &'a Json)>,
}

/// The items of a group, or a single document.
type Row<'a> = Vec<Item<'a>>;

/// Evaluates a query. The documents must be sorted by ID.
pub(super) fn evaluate(query: &Query, documents: &[Document]) -> Answer {
    let items = documents
        .iter()
        .filter(|it| query.collection == ALL_DOCUMENTS || it.collection == query.collection)
        .map(|it| Item { id: &it.id, root: &it.json, element: None })
        .filter(|item| query.filter.as_ref().is_none_or(|filter| holds(filter, &[*item])));
    let mut rows: Vec<Row<'_>> = match &query.keys {
        None => items.map(|item| vec![item]).collect(),
        Some(keys) if keys.is_empty() => vec![items.collect()],
        Some(keys) => group(items, keys, query.grouped_array()),
    };
    rows.retain(|row| query.group_filter.as_ref().is_none_or(|filter| holds(filter, row)));
    let mut answer = Answer::default();
    for row in sort(query, rows).iter().skip(query.offset).take(query.limit.unwrap_or(usize::MAX)) {
        let id = if query.keys.is_some() { "" } else { row[0].id };
        answer.rows.push((id.to_owned(), project(query, row)));
        let links = query.include.iter().flat_map(|path| row[0].at(path)).flatten();
        let exists = |id: &&str| documents.binary_search_by_key(id, |it| it.id.as_str()).is_ok();
        answer.included.extend(links.filter_map(Json::as_str).filter(exists).map(String::from));
    }
    answer
}

/// Returns the groups, sorted by their keys.
fn group<'a>(
    documents: impl Iterator<Item = Item<'a>>,
    keys: &[Field],
    array: Option<&'a [Step]>,
) -> Vec<Row<'a>> {
    let mut groups: BTreeMap<Vec<Json>, Row<'a>> = BTreeMap::new();
    for document in documents {
        let elements = match array {
            None => vec![None],
            Some(path) => document.at(path).into_iter().map(|it| Some(path).zip(it)).collect(),
        };
        for element in elements {
            let item = Item { element, ..document };
            let key = keys.iter().flat_map(|key| values(key, &[item])).collect();
            groups.entry(key).or_default().push(item);
        }
    }
    groups.into_values().collect()
}

/// The sort is stable, so the initial order by ID or keys breaks ties.
fn sort<'a>(query: &Query, mut rows: Vec<Row<'a>>) -> Vec<Row<'a>> {
    if query.breaks_ties_descending() {
        rows.reverse();
    }
    for sort in query.order.iter().rev() {
        let mut keyed: Vec<_> =
            rows.into_iter().map(|row| (values(&sort.field, &row).remove(0), row)).collect();
        keyed.sort_by(|(a, _), (b, _)| {
            let nulls = sort
                .nulls_last
                .map_or(Ordering::Equal, |last| (a.is_null() == last).cmp(&(b.is_null() == last)));
            nulls.then(if sort.descending { b.cmp(a) } else { a.cmp(b) })
        });
        rows = keyed.into_iter().map(|(_, row)| row).collect();
    }
    rows
}

fn project(query: &Query, row: &[Item<'_>]) -> String {
    if query.columns.is_empty() {
        return row[0].root.text().to_owned();
    }
    let columns = query.columns.iter().enumerate().filter_map(|(number, field)| {
        let mut present = resolve(field, row).into_iter().flatten();
        let text = if query.keys.is_some() {
            present.next().unwrap_or_else(Json::null).text().to_owned()
        } else if field.array().is_some() {
            format!("[{}]", join(present, ",", |value| value.text().to_owned()))
        } else {
            present.next()?.text().to_owned()
        };
        Some(format!("\"c{number}\":{text}"))
    });
    format!("{{{}}}", columns.collect::<Vec<_>>().join(","))
}

impl<'a> Item<'a> {
    fn at(&self, path: &[Step]) -> Vec<Option<&'a Json>> {
        match self.element {
            Some((array, element)) if path.starts_with(array) => {
                walk(element, &path[array.len()..])
            }
            _ => walk(self.root, path),
        }
    }
}

/// Returns the values at a path. `None` is a missing value.
pub(super) fn walk<'a>(root: &'a Json, path: &[Step]) -> Vec<Option<&'a Json>> {
    path.iter().fold(vec![Some(root)], |values, step| match step {
        Step::Member(name) => values.into_iter().map(|value| value?.member(name)).collect(),
        Step::Elements => values.into_iter().flatten().flat_map(Json::elements).map(Some).collect(),
        Step::Position(at) => values.into_iter().map(|value| value?.elements().get(*at)).collect(),
    })
}

fn resolve(field: &Field, row: &[Item<'_>]) -> Vec<Option<Json>> {
    match field {
        Field::Plain(path) | Field::Lower(path) | Field::Length(path) | Field::Date(path) => {
            row[0].at(path).into_iter().map(|value| convert(field, value?)).collect()
        }
        Field::Id => vec![Some(Json::string(row[0].id))],
        Field::Count => vec![Some(Json::count(row.len()))],
        Field::Aggregate(function, path) => {
            let all =
                row.iter().flat_map(|item| item.at(path)).flatten().filter(|it| !it.is_null());
            let numbers: Vec<&BigInt> = all.clone().filter_map(Json::as_number).collect();
            let sum: BigInt = numbers.iter().copied().sum();
            vec![match function {
                Function::Sum => Some(Json::number(sum)),
                Function::Avg => (!numbers.is_empty()).then(|| Json::average(&sum, numbers.len())),
                Function::Min => all.min().cloned(),
                Function::Max => all.max().cloned(),
            }]
        }
    }
}

/// Same as [`resolve`], with null for missing values.
fn values(field: &Field, row: &[Item<'_>]) -> Vec<Json> {
    resolve(field, row).into_iter().map(|value| value.unwrap_or_else(Json::null)).collect()
}

/// Applies the function of a field to one value of its path.
pub(super) fn convert(field: &Field, value: &Json) -> Option<Json> {
    match field {
        Field::Lower(_) => Some(lower(value)),
        Field::Length(_) => {
            matches!(value.value(), Value::Array(_)).then(|| Json::count(value.elements().len()))
        }
        Field::Date(_) => {
            let date = value.as_str()?.split(['T', ' ']).next()?;
            let has_only_digits = date.chars().all(|c| c == '-' || c.is_ascii_digit());
            (has_only_digits && date.split('-').map(str::len).eq([4, 2, 2]))
                .then(|| Json::string(date))
        }
        Field::Plain(_) | Field::Id | Field::Count | Field::Aggregate(..) => Some(value.clone()),
    }
}

pub(super) fn lower(value: &Json) -> Json {
    let Some(text) = value.as_str() else { return value.clone() };
    Json::string(&text.to_lowercase())
}

fn holds(condition: &Condition, row: &[Item<'_>]) -> bool {
    let some = |field: &Field, test: &dyn Fn(&Json) -> bool| values(field, row).iter().any(test);
    match condition {
        Condition::Literal(value) => *value,
        Condition::Not(inner) => !holds(inner, row),
        Condition::And(parts) => parts.iter().all(|part| holds(part, row)),
        Condition::Or(parts) => parts.iter().any(|part| holds(part, row)),
        Condition::Compare(field, operator, b) => some(field, &|a| compare(a, *operator, b)),
        Condition::CompareFields(left, operator, right) => {
            some(left, &|a| some(right, &|b| compare(a, *operator, b)))
        }
        Condition::Between(field, low, high) => some(field, &|it| {
            compare(it, Operator::AtLeast, low) && compare(it, Operator::AtMost, high)
        }),
        Condition::In(field, list) => some(field, &|it| list.contains(it)),
        Condition::AllIn(field, list) => list.iter().all(|it| values(field, row).contains(it)),
        Condition::Exists(path) => row[0].at(path).iter().any(Option::is_some),
        Condition::StartsWith(field, start) => {
            some(field, &|it| it.as_str().is_some_and(|text| text.starts_with(start)))
        }
        Condition::EndsWith(field, end) => {
            some(field, &|it| it.as_str().is_some_and(|text| text.ends_with(end)))
        }
        Condition::Search { path, words, all } => {
            let strings = row[0].at(path).into_iter().flatten().filter_map(Json::as_str);
            search(&strings.flat_map(terms).collect::<Vec<_>>(), words, *all)
        }
        Condition::Any(path, inner) => row[0]
            .at(path)
            .into_iter()
            .flatten()
            .any(|root| holds(inner, &[Item { root, ..row[0] }])),
    }
}

fn compare(a: &Json, operator: Operator, b: &Json) -> bool {
    match operator {
        Operator::Equal => a == b,
        _ if !a.is_comparable_to(b) => false,
        Operator::Less => a < b,
        Operator::AtMost => a <= b,
        Operator::Greater => a > b,
        Operator::AtLeast => a >= b,
    }
}

fn search(present: &[String], words: &[String], all: bool) -> bool {
    let mut found = Vec::new();
    for word in words {
        for (from_end, term) in terms(word).iter().rev().enumerate() {
            let is_prefix = from_end == 0 && word.ends_with('*');
            let characters: Vec<char> = term.chars().collect();
            found.push(if term.starts_with(is_unspaced) {
                let mut parts = characters.windows(characters.len().min(2)).map(String::from_iter);
                parts.all(|part| present.iter().any(|it| it.contains(&part)))
            } else {
                present.iter().any(|it| it == term || (is_prefix && it.starts_with(term)))
            });
        }
    }
    if all { !found.contains(&false) } else { found.contains(&true) }
}

fn is_unspaced(character: char) -> bool {
    matches!(character, '\u{3041}'..='\u{3096}' | '\u{4e00}'..='\u{9fff}')
}

/// Splits a text into words, and keeps runs of Han and Hiragana whole. Covers only the letters of the test data.
fn terms(text: &str) -> Vec<String> {
    let mut spaced = String::new();
    let without_accents = text.nfkd().filter(|c| !('\u{300}'..='\u{36f}').contains(c));
    for character in without_accents.flat_map(char::to_uppercase).flat_map(char::to_lowercase) {
        if is_unspaced(character) != spaced.ends_with(is_unspaced) {
            spaced.push(' ');
        }
        match character {
            'æ' => spaced.push_str("ae"),
            'ł' => spaced.push('l'),
            'ø' => spaced.push('o'),
            '\'' => spaced.push_str(" '"),
            _ if character.is_alphanumeric() => spaced.push(character),
            _ => spaced.push(' '),
        }
    }
    let words = spaced.split(' ').filter(|word| !matches!(*word, "" | "'" | "'s"));
    words.map(|word| word.trim_start_matches('\'').chars().take(TERM_CHARS_MAX).collect()).collect()
}
