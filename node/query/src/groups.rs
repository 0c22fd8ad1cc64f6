//! Computes groups from documents or from an aggregate index, then filters and sorts them.

use std::{
    cmp::Ordering,
    collections::{BTreeMap, btree_map::Entry},
};

use rookery_database::indexes::{self, keys};
use rookery_json::paths::{Field, Kind, Path, Sum, Value};
use rookery_state::results;

use super::{
    Result,
    evaluate::{Scope, start_member},
    meter::{ALLOCATION_BYTES, Meter},
    plan::{Access, GroupScan},
    sorting::Sorter,
    source::{BREAK, CONTINUE, Source},
    syntax::{GroupValue, Grouping, Operand, Query},
};

/// Turns the documents of a query into one row for each group.
pub(super) struct Aggregator<'a> {
    meter: &'a Meter<'a>,
    query: &'a Query,
    grouping: &'a Grouping,
    /// Unfinished groups, indexed by their encoded keys.
    groups: BTreeMap<Vec<u8>, Group>,
    rows: Sorter<'a, Box<[u8]>>,
}

struct Group {
    /// The JSON of each key.
    keys: Vec<Vec<u8>>,
    count: u64,
    sums: Vec<Sum>,
    extremes: Vec<Option<Encoded>>,
}

/// A value as a key component and as canonical JSON.
#[derive(Clone, Default)]
struct Encoded {
    component: Vec<u8>,
    json: Vec<u8>,
}

/// What one document or element adds to its group.
struct Contribution<'d> {
    keys: Vec<Encoded>,
    sums: Vec<Sum>,
    /// The candidates for `min` and `max`, each with its key component.
    extremes: Vec<Option<(Vec<u8>, Value<'d>)>>,
}

/// The inputs of a [`Contribution`] that share one source, either the document or the array element. Each input is
/// stored with its position.
struct Inputs {
    keys: Vec<(usize, Operand)>,
    sums: Vec<(usize, Path)>,
    extremes: Vec<(usize, Path, Ordering)>,
}

impl<'a> Aggregator<'a> {
    pub(crate) fn new(
        meter: &'a Meter<'a>,
        query: &'a Query,
        grouping: &'a Grouping,
        rows_max: usize,
    ) -> Self {
        Self { meter, query, grouping, groups: BTreeMap::new(), rows: Sorter::new(meter, rows_max) }
    }

    /// Returns the JSON of the first rows.
    pub(crate) fn run(
        mut self,
        source: &Source<'_>,
        access: &Access,
    ) -> Result<Sorter<'a, Box<[u8]>>> {
        if self.grouping.keys.is_empty() {
            let count = if matches!(access, Access::Count) { source.size()?.documents } else { 0 };
            let group = Group { count, ..Group::new(self.grouping, Vec::new()) };
            self.meter.allocate(group.bytes())?;
            self.groups.insert(Vec::new(), group);
        }
        self.add_documents(source)?;
        if let Access::Groups(scan) = access {
            let is_in_order = self.query.order.fields.is_empty() && scan.keys.is_sorted();
            source.groups(&scan.index, |stored| {
                self.add_stored(scan, &stored)?;
                if is_in_order && self.rows.is_full() { BREAK } else { CONTINUE }
            })?;
        }
        while let Some((key, group)) = self.groups.pop_first() {
            self.meter.release(key.len() + group.bytes());
            self.finish(&key, &group)?;
        }
        Ok(self.rows)
    }

    fn add_documents(&mut self, source: &Source<'_>) -> Result<()> {
        let (meter, grouping) = (self.meter, self.grouping);
        let (of_document, of_element) = (Inputs::new(grouping, false), Inputs::new(grouping, true));
        source.matches(|document| {
            let scope = Scope::document(meter, document);
            let mut contribution = Contribution {
                keys: vec![Encoded::default(); grouping.keys.len()],
                sums: vec![Sum::default(); grouping.sums.len()],
                extremes: vec![None; grouping.extremes.len()],
            };
            of_document.read(scope, &mut contribution)?;
            let Some(array) = &grouping.array else { return self.add(&contribution) };
            scope.for_each(array, |element| {
                of_element.read(scope.element(element), &mut contribution)?;
                self.add(&contribution)
            })
        })
    }

    fn add(&mut self, contribution: &Contribution<'_>) -> Result<()> {
        let meter = self.meter;
        let components: Vec<&[u8]> =
            contribution.keys.iter().map(|key| key.component.as_slice()).collect();
        let group = match self.groups.entry(components.concat()) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let group = Group::new(
                    self.grouping,
                    contribution.keys.iter().map(|key| key.json.clone()).collect(),
                );
                meter.spend(group.bytes())?;
                meter.allocate(entry.key().len() + group.bytes())?;
                entry.insert(group)
            }
        };
        group.count += 1;
        for (sum, addend) in group.sums.iter_mut().zip(&contribution.sums) {
            meter.spend(sum.total.heap_bytes())?;
            meter.release(sum.total.heap_bytes());
            sum.merge(addend);
            meter.allocate(sum.total.heap_bytes())?;
        }
        let candidates = contribution.extremes.iter().zip(&self.grouping.extremes);
        for (best, (candidate, (_, side))) in group.extremes.iter_mut().zip(candidates) {
            meter.spend(0)?;
            if let Some((component, value)) = candidate
                && best.as_ref().is_none_or(|best| best.component.cmp(component) == side.reverse())
            {
                meter.spend(value.raw().len())?;
                meter.release(best.as_ref().map_or(0, Encoded::bytes));
                meter.allocate(best.insert(Encoded::of(*value)).bytes())?;
            }
        }
        Ok(())
    }

    /// Finishes a group of an aggregate index, after adding the large documents that belong to it.
    fn add_stored(&mut self, scan: &GroupScan, stored: &indexes::Group) -> Result<()> {
        let (keys, sums) = (pick(&stored.keys, &scan.keys)?, pick(&stored.sums, &scan.sums)?);
        let mut group = Group { keys, count: stored.count, sums, extremes: Vec::new() };
        let mut key = Vec::new();
        group.keys.iter().for_each(|json| keys::push(&mut key, Value::new(json)));
        if let Some(large) = self.groups.remove(&key) {
            self.meter.release(key.len() + large.bytes());
            group.count += large.count;
            group.sums.iter_mut().zip(&large.sums).for_each(|(sum, addend)| sum.merge(addend));
        }
        self.finish(&key, &group)
    }

    fn finish(&mut self, key: &[u8], group: &Group) -> Result<()> {
        self.meter.spend(group.bytes())?;
        let (query, grouping) = (self.query, self.grouping);
        let outputs: Vec<_> =
            grouping.outputs.iter().map(|value| group.output(grouping, *value)).collect();
        let scope = Scope::group(self.meter, &outputs);
        if !scope.passes(grouping.filter.as_ref())? {
            return Ok(());
        }
        let sort_key = query.order.key(&query.order.components(scope)?, key);
        self.rows.offer(sort_key, || scope.select(&query.columns).map(Vec::into_boxed_slice))
    }
}

impl Group {
    fn new(grouping: &Grouping, keys: Vec<Vec<u8>>) -> Self {
        let sums = vec![Sum::default(); grouping.sums.len()];
        Self { keys, count: 0, sums, extremes: vec![None; grouping.extremes.len()] }
    }

    /// Estimates the memory that the group uses.
    fn bytes(&self) -> usize {
        let allocations = 4 + self.keys.len() + 2 * (self.sums.len() + self.extremes.len());
        allocations * ALLOCATION_BYTES
            + self.keys.iter().map(Vec::len).sum::<usize>()
            + self.sums.iter().map(|sum| sum.total.heap_bytes()).sum::<usize>()
            + self.extremes.iter().flatten().map(Encoded::bytes).sum::<usize>()
    }

    fn output(&self, grouping: &Grouping, value: GroupValue) -> Vec<u8> {
        let null = || b"null".to_vec();
        match value {
            GroupValue::Key(index) => self.keys[index].clone(),
            GroupValue::AllKeys => self.key_object(&grouping.keys),
            GroupValue::Count => self.count.to_string().into_bytes(),
            GroupValue::Sum(index) => self.sums[index].total.to_string().into_bytes(),
            GroupValue::Average(index) => self.sums[index]
                .average()
                .map_or_else(null, |average| average.to_string().into_bytes()),
            GroupValue::Extreme(index) => {
                self.extremes[index].as_ref().map_or_else(null, |it| it.json.clone())
            }
        }
    }

    /// Builds a JSON object from the keys. Uses their default column names, or full paths if two names collide.
    fn key_object(&self, operands: &[Operand]) -> Vec<u8> {
        let mut object = vec![b'{'];
        for (operand, json) in operands.iter().zip(&self.keys) {
            if operands.iter().any(|other| other != operand && other.name() == operand.name()) {
                start_member(
                    &mut object,
                    &operand.field().map_or_else(|| "id()".to_owned(), ToString::to_string),
                );
            } else {
                start_member(&mut object, operand.name());
            }
            object.extend_from_slice(json);
        }
        object.push(b'}');
        object
    }
}

impl Encoded {
    fn of(value: Value<'_>) -> Self {
        Self { component: keys::component(value), json: value.to_canonical() }
    }

    fn bytes(&self) -> usize {
        self.component.capacity() + self.json.capacity()
    }
}

impl Inputs {
    fn new(grouping: &Grouping, of_element: bool) -> Self {
        let select = |path: &Path| {
            let relative = grouping.array.as_ref().and_then(|array| path.strip_prefix(array));
            if of_element { relative } else { relative.is_none().then(|| path.clone()) }
        };
        let key = |operand: &Operand| match operand.field() {
            Some(field) => select(&field.path)
                .map(|path| Operand::Field(Field { path, conversion: field.conversion })),
            None => (!of_element).then(|| operand.clone()),
        };
        let extremes = grouping.extremes.iter().enumerate();
        Self {
            keys: grouping
                .keys
                .iter()
                .enumerate()
                .filter_map(|(index, it)| Some((index, key(it)?)))
                .collect(),
            sums: grouping
                .sums
                .iter()
                .enumerate()
                .filter_map(|(index, it)| Some((index, select(it)?)))
                .collect(),
            extremes: extremes
                .filter_map(|(index, (path, side))| Some((index, select(path)?, *side)))
                .collect(),
        }
    }

    fn read<'d>(&self, scope: Scope<'d>, contribution: &mut Contribution<'d>) -> Result<()> {
        for (index, operand) in &self.keys {
            contribution.keys[*index] = scope.read(operand, Encoded::of)?;
        }
        for (index, path) in &self.sums {
            let mut sum = Sum::default();
            scope.for_each(path, |value| {
                if let Some(number) = value.as_number() {
                    sum.add(number);
                }
                Ok(())
            })?;
            contribution.sums[*index] = sum;
        }
        for (index, path, side) in &self.extremes {
            let mut best: Option<(Vec<u8>, Value<'d>)> = None;
            scope.for_each(path, |value| {
                let component = keys::component(value);
                if value.kind() != Kind::Null
                    && best.as_ref().is_none_or(|best| component.cmp(&best.0) == *side)
                {
                    best = Some((component, value));
                }
                Ok(())
            })?;
            contribution.extremes[*index] = best;
        }
        Ok(())
    }
}

fn pick<T: Clone>(stored: &[T], positions: &[usize]) -> Result<Vec<T>> {
    let picked: Option<Vec<T>> =
        positions.iter().map(|position| stored.get(*position).cloned()).collect();
    picked.ok_or_else(|| {
        results::Error::corrupt("index group", "it does not match its definition").into()
    })
}
