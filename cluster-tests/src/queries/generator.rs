//! Generates indexes and queries from the paths and values of the documents.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use rand::{RngExt as _, rngs::StdRng};
use rookery_proto::index::v1::{IndexDefinition, IndexField};

use super::{
    data::{self, Document, LARGE, MIXED, pick},
    json::{Json, Value},
    reference::{convert, walk},
    text,
    tree::*,
};
use crate::indexes;

/// Each source with its share of the queries and its number of indexes. Large sources are slow, and get a small share.
const SOURCES: &[(&str, usize, usize)] = &[
    (MIXED, 56, 20),
    (LARGE, 4, 4),
    ("Orders", 6, 3),
    ("Companies", 10, 4),
    ("Products", 12, 4),
    ("Suppliers", 6, 3),
    ("Employees", 5, 4),
    (ALL_DOCUMENTS, 1, 0),
];
const RANGES: [Operator; 4] =
    [Operator::Less, Operator::AtMost, Operator::Greater, Operator::AtLeast];

/// Returns random indexes and `count` queries, about half of which fit one of the indexes.
pub(super) fn generate(
    rng: &mut StdRng,
    documents: &[Document],
    count: usize,
) -> Result<(Vec<IndexDefinition>, Vec<Query>)> {
    let spare = (0..100).map(|_| Json::parse(&data::scalar(rng))).collect::<Result<Vec<_>>>()?;
    let (mut sources, mut lottery, mut definitions) = (Vec::new(), Vec::new(), Vec::new());
    for &(name, share, index_count) in SOURCES {
        let Some(source) = Source::new(name, documents) else { continue };
        let mut generator = Generator::new(rng, &source, &spare);
        let shapes: Vec<_> = (0..index_count).map(|number| generator.shape(number)).collect();
        definitions
            .extend(shapes.iter().enumerate().map(|(number, it)| it.definition(name, number)));
        lottery.extend(std::iter::repeat_n(sources.len(), share));
        sources.push((source, shapes));
    }
    let queries = (0..count).map(|_| {
        let (source, shapes) = &sources[pick(rng, &lottery)];
        let shape = shapes.get(rng.random_range(0..=2 * shapes.len()));
        Generator::new(rng, source, &spare).query(shape)
    });
    Ok((definitions, queries.collect()))
}

/// A collection, and the values at each of its paths.
struct Source<'a> {
    name: &'a str,
    documents: Vec<&'a Document>,
    values: BTreeMap<Path, Vec<Json>>,
    /// Paths with long values that share a prefix. The sort order of such values is unspecified.
    unsortable: BTreeSet<Path>,
}

impl<'a> Source<'a> {
    fn new(name: &'a str, all: &'a [Document]) -> Option<Self> {
        let documents: Vec<_> =
            all.iter().filter(|it| name == ALL_DOCUMENTS || it.collection == name).collect();
        let mut values = BTreeMap::new();
        for document in &documents {
            collect(&document.json, &mut Vec::new(), &mut values);
        }
        values.remove(&Path::new())?;
        values.insert(vec![Step::Member("Tags".into()), Step::Member("Absent".into())], Vec::new());
        let unsortable = values.iter().filter(|(_, values)| start_alike(values));
        let unsortable = unsortable.map(|(path, _)| path.clone()).collect();
        Some(Self { name, documents, values, unsortable })
    }
}

fn collect(json: &Json, path: &mut Path, values: &mut BTreeMap<Path, Vec<Json>>) {
    values.entry(path.clone()).or_default().push(json.clone());
    let mut children: Vec<_> = json.elements().iter().map(|it| (Step::Elements, it)).collect();
    if let Value::Object(members) = json.value() {
        children.extend(members.iter().map(|(name, it)| (Step::Member(name.clone()), it)));
    }
    for (step, child) in children {
        path.push(step);
        collect(child, path, values);
        path.pop();
    }
}

fn start_alike(values: &[Json]) -> bool {
    let mut by_start = BTreeMap::new();
    values.iter().any(|value| {
        let start = value.text().as_bytes().get(..200);
        start.and_then(|start| by_start.insert(start, value)).is_some_and(|other| other != value)
    })
}

fn arrays_in(path: &[Step]) -> usize {
    path.iter().filter(|step| **step == Step::Elements).count()
}

/// What an index contains.
enum Shape {
    Fields(Vec<Field>),
    Text(Path),
    Groups(Vec<Field>, Path),
}

impl Shape {
    fn definition(&self, collection: &str, number: usize) -> IndexDefinition {
        let mut index = indexes::definition(&format!("{collection}/{number}"), collection, &[]);
        match self {
            Self::Fields(fields) => {
                index.fields = fields
                    .iter()
                    .map(|it| IndexField { path: text::field(it), text: false })
                    .collect();
            }
            Self::Text(path) => {
                index.fields.push(IndexField { path: text::path(path), text: true })
            }
            Self::Groups(keys, sum) => {
                index.group_by = keys.iter().map(text::field).collect();
                index.sum.push(text::path(sum));
            }
        }
        index
    }
}

struct Generator<'a> {
    rng: &'a mut StdRng,
    source: &'a Source<'a>,
    /// Constants that do not come from the documents.
    spare: &'a [Json],
    /// Most constants of a query come from this document, so that its predicates can all be true at once.
    example: &'a Document,
    /// The path of the enclosing `any`.
    scope: Path,
}

impl<'a> Generator<'a> {
    fn new(rng: &'a mut StdRng, source: &'a Source<'a>, spare: &'a [Json]) -> Self {
        let example = pick(rng, &source.documents);
        Self { rng, source, spare, example, scope: Vec::new() }
    }

    fn chance(&mut self, probability: f64) -> bool {
        self.rng.random_bool(probability)
    }

    fn several<T>(&mut self, min: usize, max: usize, make: impl Fn(&mut Self) -> T) -> Vec<T> {
        (0..self.rng.random_range(min..=max)).map(|_| make(self)).collect()
    }

    fn shape(&mut self, number: usize) -> Shape {
        match number {
            1 | 6 | 11 => Shape::Groups(self.keys(), self.number_path()),
            2 => Shape::Fields(vec![Field::Plain(self.path(|path, _| arrays_in(path) > 0))]),
            3 => Shape::Text(self.path(|_, values| {
                values.iter().filter_map(Json::as_str).any(|it| it.contains(", "))
            })),
            4 => Shape::Fields(vec![Field::Plain(vec![Step::Member("Long".into())])]),
            _ => {
                let fields = self.several(1, 3, Self::field);
                Shape::Fields(compatible(fields, |a, b| a.array().and(b.array()).is_none()))
            }
        }
    }

    fn query(&mut self, shape: Option<&Shape>) -> Query {
        let mut query = Query { collection: self.source.name.into(), ..Query::default() };
        match shape {
            Some(Shape::Fields(fields)) => self.fit_index(&mut query, fields),
            Some(Shape::Text(path)) => query.filter = Some(self.search(path.clone())),
            Some(Shape::Groups(keys, sum)) => {
                let function = pick(self.rng, &[Function::Sum, Function::Avg]);
                self.group(&mut query, keys.clone(), vec![Field::Aggregate(function, sum.clone())]);
            }
            None => {
                query.filter = self.chance(0.9).then(|| self.condition(3));
                query.order = self.several(0, 2, Self::document_sort);
            }
        }
        if query.keys.is_none() && self.chance(0.2) {
            let keys = if self.chance(0.7) { self.keys() } else { Vec::new() };
            let aggregates = self.several(0, 3, Self::aggregate);
            self.group(&mut query, keys, aggregates);
        }
        if query.keys.is_none() {
            query.columns = self.several(0, 3, Self::field_or_id);
            let has_links = |values: &[Json]| {
                values
                    .iter()
                    .filter_map(Json::as_str)
                    .any(|it| it.contains('/') && !it.contains(' '))
            };
            query.include =
                Vec::from_iter(self.chance(0.15).then(|| self.path(|_, values| has_links(values))));
        }
        query.limit = self.chance(0.4).then(|| self.rng.random_range(0..25));
        query.offset = if self.chance(0.15) { self.rng.random_range(1..6) } else { 0 };
        query
    }

    /// Adds equality predicates on some leading index fields and any predicate on the next one. Often sorts by the
    /// remaining fields.
    fn fit_index(&mut self, query: &mut Query, fields: &[Field]) {
        let (fixed, rest) = fields.split_at(self.rng.random_range(0..fields.len()));
        let mut tests: Vec<_> = fixed.iter().map(|field| self.equality(field.clone())).collect();
        let next = &rest[0];
        let member = next.array().map(|array| (array, &next.path()[array.len()..]));
        match member {
            Some((array, member @ [Step::Member(_), ..])) if self.chance(0.4) => {
                self.scope = array.to_vec();
                let inner = self.several(1, 2, |this| this.test(Field::Plain(member.to_vec())));
                tests.push(Condition::Any(
                    std::mem::take(&mut self.scope),
                    Condition::And(inner).into(),
                ));
            }
            _ if self.chance(0.08) => {
                tests.push(Condition::Not(Condition::Exists(next.path().to_vec()).into()))
            }
            _ if self.chance(0.85) => {
                tests.extend(self.several(1, 2, |this| this.test(next.clone())))
            }
            _ => {}
        }
        tests.extend(self.chance(0.25).then(|| self.condition(1)));
        query.filter = (!tests.is_empty()).then_some(Condition::And(tests));
        let is_sortable =
            |it: &Field| it.array().is_none() && !self.source.unsortable.contains(it.path());
        if rest.iter().all(is_sortable) && self.chance(0.7) {
            let descending = self.chance(0.5);
            for field in rest {
                let descending = descending != self.chance(0.1);
                query.order.push(Sort { descending, ..self.sort(field.clone()) });
            }
        }
    }

    fn group(&mut self, query: &mut Query, keys: Vec<Field>, aggregates: Vec<Field>) {
        let mut fields = [keys.clone(), aggregates, vec![Field::Count]].concat();
        query.order.clear();
        if !keys.is_empty() {
            let tested = pick(self.rng, &fields);
            query.group_filter = self.chance(0.3).then(|| self.test(tested));
            let sorted = self.several(0, 2, |this| pick(this.rng, &fields));
            query.order = sorted.into_iter().map(|field| self.sort(field)).collect();
            if self.chance(0.2) {
                fields.remove(self.rng.random_range(0..fields.len()));
            }
        }
        (query.keys, query.columns) = (Some(keys), fields);
    }

    fn keys(&mut self) -> Vec<Field> {
        let keys = self.several(1, 2, |this| this.sortable_field(1));
        compatible(keys, |a, b| a.array().zip(b.array()).is_none_or(|(a, b)| a == b))
    }

    fn aggregate(&mut self) -> Field {
        match pick(self.rng, &[Function::Sum, Function::Avg, Function::Min, Function::Max]) {
            function @ (Function::Sum | Function::Avg) => {
                Field::Aggregate(function, self.number_path())
            }
            function @ (Function::Min | Function::Max) => {
                Field::Aggregate(function, self.sortable_field(2).path().to_vec())
            }
        }
    }

    fn document_sort(&mut self) -> Sort {
        let field = if self.chance(0.1) { Field::Id } else { self.sortable_field(0) };
        self.sort(field)
    }

    fn sort(&mut self, field: Field) -> Sort {
        let nulls_last = self.chance(0.2).then(|| self.chance(0.5));
        Sort { field, descending: self.chance(0.5), nulls_last }
    }

    /// Returns a random path in the current scope that satisfies `test`. Falls back to a nonexistent path.
    fn path(&mut self, test: impl Fn(&[Step], &[Json]) -> bool) -> Path {
        let allows_containers = self.chance(0.3);
        let paths = self.source.values.iter().filter_map(|(path, values)| {
            let path = path.strip_prefix(self.scope.as_slice())?;
            let is_allowed = allows_containers || values.iter().take(20).all(Json::is_scalar);
            (is_allowed && matches!(path, [Step::Member(_), ..]) && test(path, values))
                .then_some(path)
        });
        match paths.collect::<Vec<_>>().as_slice() {
            [] => vec![Step::Member("Absent".into())],
            paths => pick(self.rng, paths).to_vec(),
        }
    }

    fn number_path(&mut self) -> Path {
        self.path(|_, values| values.iter().any(|value| value.as_number().is_some()))
    }

    fn field_where(&mut self, test: impl Fn(&[Step]) -> bool) -> Field {
        let mut path = self.path(|path, _| test(path));
        let is_time = matches!(path.last(), Some(Step::Member(name)) if name.ends_with("At"));
        let array = path.iter().rposition(|step| *step == Step::Elements);
        match (self.rng.random_range(0..10), array) {
            (0, _) => Field::Lower(path),
            (1, Some(end)) if test(&path[..end]) => Field::Length(path[..end].to_vec()),
            (2 | 3, Some(step)) => {
                path[step] = Step::Position(self.rng.random_range(0..3));
                Field::Plain(path)
            }
            (4..9, _) if is_time => Field::Date(path),
            _ => Field::Plain(path),
        }
    }

    fn field(&mut self) -> Field {
        self.field_where(|_| true)
    }

    fn field_or_id(&mut self) -> Field {
        if self.scope.is_empty() && self.chance(0.1) { Field::Id } else { self.field() }
    }

    fn sortable_field(&mut self, arrays_max: usize) -> Field {
        let source = self.source;
        self.field_where(|path| arrays_in(path) <= arrays_max && !source.unsortable.contains(path))
    }

    fn condition(&mut self, depth: usize) -> Condition {
        let field = self.field_or_id();
        let first = if depth == 0 { 20 } else { 0 };
        match self.rng.random_range(first..50) {
            0..7 => Condition::And(self.several(2, 3, |this| this.condition(depth - 1))),
            7..13 => Condition::Or(self.several(2, 3, |this| this.condition(depth - 1))),
            13..17 => Condition::Not(self.condition(depth - 1).into()),
            17..20 => self.any(depth - 1),
            20 => Condition::Literal(self.chance(0.5)),
            21..24 => Condition::Exists(self.path(|_, _| true)),
            24 if field != Field::Id => self.search(field.path().to_vec()),
            25..28 => {
                let operator =
                    if self.chance(0.4) { Operator::Equal } else { pick(self.rng, &RANGES) };
                let other = self.field_where(|path| path != field.path());
                Condition::CompareFields(field, operator, other)
            }
            _ => self.test(field),
        }
    }

    fn any(&mut self, depth: usize) -> Condition {
        let member = self.field_where(|path| arrays_in(&path[..path.len() - 1]) > 0);
        let Some(array) = member.array() else { return self.condition(depth) };
        let outer = self.scope.len();
        self.scope.extend_from_slice(array);
        let inner = self.condition(depth);
        self.scope.truncate(outer);
        Condition::Any(array.to_vec(), inner.into())
    }

    fn equality(&mut self, field: Field) -> Condition {
        let value = self.constant(&field);
        Condition::Compare(field, Operator::Equal, value)
    }

    /// Returns a predicate that compares a field with constants.
    fn test(&mut self, field: Field) -> Condition {
        let (a, b) = (self.constant(&field), self.random_constant(&field));
        let parts = a.as_str().map(|text| self.split(text));
        match (self.rng.random_range(0..16), parts) {
            (0..5, _) if b.is_comparable_to(&b) => {
                Condition::Compare(field, pick(self.rng, &RANGES), b)
            }
            (5..8, _) if a.is_comparable_to(&b) => {
                let (low, high) = if a < b || self.chance(0.1) { (a, b) } else { (b, a) };
                Condition::Between(field, low, high)
            }
            (8 | 9, Some((start, _))) => Condition::StartsWith(field, start),
            (10, Some((_, end))) => Condition::EndsWith(field, end),
            (11 | 12, _) => Condition::In(
                field.clone(),
                self.several(0, 5, |this| this.random_constant(&field)),
            ),
            (13, _) => {
                Condition::AllIn(field.clone(), self.several(0, 2, |this| this.constant(&field)))
            }
            (14, _) => Condition::Not(self.equality(field).into()),
            _ => self.equality(field),
        }
    }

    /// Splits a string at a random character, often near its end.
    fn split(&mut self, text: &str) -> (String, String) {
        let length = text.chars().count();
        let first = if self.chance(0.5) { length.saturating_sub(2) } else { 0 };
        let at = self.rng.random_range(first..=length);
        (text.chars().take(at).collect(), text.chars().skip(at).collect())
    }

    fn search(&mut self, path: Path) -> Condition {
        let words = self.several(1, 3, |this| {
            let value = this.constant(&Field::Plain(path.clone()));
            let words = value.as_str().unwrap_or_default().split(|c: char| !c.is_alphanumeric());
            let words: Vec<_> = words.filter(|word| !word.is_empty()).collect();
            let word = if words.is_empty() { "a" } else { pick(this.rng, &words) };
            match this.rng.random_range(0..4) {
                0 => word.chars().take(3).chain(['*']).collect(),
                1 => word.to_uppercase(),
                _ => word.to_owned(),
            }
        });
        Condition::Search { path, words, all: self.chance(0.5) }
    }

    fn constant(&mut self, field: &Field) -> Json {
        self.constant_from(self.example, field)
    }

    fn random_constant(&mut self, field: &Field) -> Json {
        let document = pick(self.rng, &self.source.documents);
        self.constant_from(document, field)
    }

    /// Returns a constant that is taken from the document's field 90% of the time.
    fn constant_from(&mut self, document: &Document, field: &Field) -> Json {
        let found = walk(&document.json, &[self.scope.as_slice(), field.path()].concat());
        let found = found.into_iter().map(|value| convert(field, value?));
        let found = found.map(|value| value.unwrap_or_else(Json::null)).filter(Json::is_scalar);
        let candidates: Vec<Json> = match field {
            Field::Id => vec![Json::string(&document.id)],
            Field::Count => (1..5).map(Json::count).collect(),
            Field::Plain(_)
            | Field::Lower(_)
            | Field::Length(_)
            | Field::Date(_)
            | Field::Aggregate(..) => found.collect(),
        };
        let uses_spare = candidates.is_empty() || self.chance(0.1);
        pick(self.rng, if uses_spare { self.spare } else { &candidates })
    }
}

/// Drops each field that repeats a path or cannot be combined with an earlier field.
fn compatible(fields: Vec<Field>, can_combine: impl Fn(&Field, &Field) -> bool) -> Vec<Field> {
    let mut kept: Vec<Field> = Vec::new();
    for field in fields {
        if kept.iter().all(|other| other.path() != field.path() && can_combine(other, &field)) {
            kept.push(field);
        }
    }
    kept
}
