//! The query planner. There are no statistics, so the same indexes always give the same plan.

mod bounds;
mod suggestion;

use std::{cmp::Reverse, ops::Range};

use rookery_database::indexes::{self, Index, IndexedField, Layout};
use rookery_json::paths::Field;
use rookery_proto::{Reason, index::v1::IndexState, refusal::refusal_at};

use self::bounds::Bounds;
pub(super) use self::bounds::{intersect, under};
use super::{
    Result, Snapshot,
    parser::quote,
    syntax::{GroupValue, Grouping, Query},
};

/// Key ranges that are sorted, disjoint and not empty.
pub(super) type Ranges = Vec<Range<Vec<u8>>>;

pub(super) struct Plan {
    pub access: Access,
    /// The definition of a better index as JSON.
    pub suggestion: Option<String>,
    pub notes: Vec<String>,
}

pub(super) enum Access {
    /// Reads the number of documents from the size record.
    Count,
    /// Reads the groups of an aggregate index, and its large documents.
    Groups(GroupScan),
    /// Reads documents by ID. The IDs are sorted.
    Ids(Vec<String>),
    /// Scans ranges of IDs, or all IDs.
    Scan(Option<Ranges>),
    Index(IndexScan),
}

pub(super) struct GroupScan {
    pub index: Index,
    /// For each key of the query, its position in the index.
    pub keys: Vec<usize>,
    /// For each sum of the query, its position in the index.
    pub sums: Vec<usize>,
}

pub(super) struct IndexScan {
    pub index: Index,
    pub ranges: Ranges,
    /// The key prefix before the `order by` fields and the ID. Set only if the index provides the sort order.
    pub order_prefix: Option<Vec<u8>>,
    /// Whether a document can have several entries, or be a large document.
    pub is_multivalued: bool,
    /// The IDs to scan if the index matches too many documents.
    pub id_ranges: Option<Ranges>,
    fit: Fit,
}

/// How well an index fits a query. Higher is better; the default value means that the index does not help.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Fit {
    fixed_fields: usize,
    has_range: bool,
    gives_order: bool,
}

/// The index that a request asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IndexChoice<'a> {
    /// The planner chooses.
    Automatic,
    /// No index is used.
    None,
    /// The index with this name.
    Named(&'a str),
}

impl<'a> IndexChoice<'a> {
    /// Parses the `index` field of a request.
    pub(crate) fn parse(field: &'a str) -> Self {
        match field {
            "" => Self::Automatic,
            "-" => Self::None,
            name => Self::Named(name),
        }
    }

    /// Returns the value for the `index` field of a request.
    pub(crate) fn as_str(self) -> &'a str {
        match self {
            Self::Automatic => "",
            Self::None => "-",
            Self::Named(name) => name,
        }
    }
}

impl Plan {
    /// Plans a query.
    pub(crate) fn new(query: &Query, choice: IndexChoice<'_>, snapshot: &Snapshot) -> Result<Self> {
        let planner = Planner { query, bounds: Bounds::of(query.filter.as_ref()) };
        let mut notes = Vec::new();
        if let IndexChoice::Named(requested) = choice {
            let index = requested_index(query, requested, snapshot)?;
            if let Some(access) = planner.group_scan(&index).or_else(|| planner.index_scan(&index))
            {
                return Ok(Self { access, suggestion: None, notes });
            }
            notes.push(format!(
                "the aggregate index {} cannot answer this query and was not used",
                quote(requested)
            ));
        }
        if let Some(access) = planner.direct_access() {
            return Ok(Self { access, suggestion: None, notes });
        }
        let indexes = match &query.collection {
            Some(collection) => {
                indexes::of_collection(&*snapshot.read, snapshot.space, collection)?
            }
            None => Vec::new(),
        };
        let best = planner.best_index(&indexes);
        let suggestion = suggestion::suggest(&planner, best.as_ref(), &indexes, &mut notes);
        let id_ranges = planner.bounds.id_ranges();
        let is_plain_list =
            query.filter.is_none() && query.grouping.is_none() && query.order.fields.is_empty();
        if best.is_none() && id_ranges.is_none() && !is_plain_list {
            notes.push("no index fits: the collection was scanned".to_owned());
        }
        let access =
            best.filter(|_| choice == IndexChoice::Automatic).unwrap_or(Access::Scan(id_ranges));
        Ok(Self { access, suggestion, notes })
    }
}

impl Access {
    pub(crate) fn index(&self) -> Option<&Index> {
        match self {
            Self::Groups(GroupScan { index, .. }) | Self::Index(IndexScan { index, .. }) => {
                Some(index)
            }
            Self::Count | Self::Ids(_) | Self::Scan(_) => None,
        }
    }

    /// Returns whether documents arrive in result order, so that they need no sorting.
    pub(crate) fn streams(&self, query: &Query) -> bool {
        let gives_order = matches!(self, Self::Index(scan) if scan.fit.gives_order);
        query.grouping.is_none() && (gives_order || query.order.fields.is_empty())
    }

    pub(crate) fn describe(&self, query: &Query) -> String {
        let source = query.collection.as_deref().unwrap_or("@all_docs");
        let read = match self {
            Self::Count => return format!("read the document count of {source}"),
            Self::Groups(scan) => format!("read the groups of index {}", scan.index.name),
            Self::Ids(ids) => format!("look up {} by ID", counted(ids.len(), "document")),
            Self::Scan(None) => format!("scan {source}"),
            Self::Scan(Some(ranges)) => {
                format!("scan {source} ({} of IDs)", counted(ranges.len(), "range"))
            }
            Self::Index(scan) => scan.describe(),
        };
        let streams = self.streams(query);
        let sorts_ids = streams && matches!(self, Self::Index(scan) if !scan.fit.gives_order);
        let steps = [
            (sorts_ids, "; sort the IDs in memory"),
            (streams && !sorts_ids && query.order.ties_descending, " backwards"),
            (query.grouping.is_some() && !matches!(self, Self::Groups(_)), "; group in memory"),
            (!streams && !query.order.fields.is_empty(), "; sort in memory"),
        ];
        steps.into_iter().filter(|(applies, _)| *applies).fold(read, |text, (_, step)| text + step)
    }
}

impl IndexScan {
    fn describe(&self) -> String {
        let mut fields = fields_of(&self.index).unwrap_or_default().iter().map(|it| &it.field);
        let mut bounds: Vec<_> = fields
            .by_ref()
            .take(self.fit.fixed_fields)
            .map(|field| format!("{field} fixed"))
            .collect();
        if let Some(field) = fields.next().filter(|_| self.fit.has_range) {
            bounds.push(format!("{} of {field}", counted(self.ranges.len(), "range")));
        }
        let bounds = if bounds.is_empty() { "all entries".to_owned() } else { bounds.join(", ") };
        format!("scan index {} ({bounds})", self.index.name)
    }
}

struct Planner<'q> {
    query: &'q Query,
    bounds: Bounds<'q>,
}

impl<'q> Planner<'q> {
    /// Returns an access path that no index can improve on.
    fn direct_access(&self) -> Option<Access> {
        let only_counts = |it: &Grouping| it.keys.is_empty() && it.outputs == [GroupValue::Count];
        if self.storable_grouping().is_some_and(only_counts) {
            return Some(Access::Count);
        }
        self.bounds.ids().map(Access::Ids)
    }

    fn best_index(&self, indexes: &[Index]) -> Option<Access> {
        let ready = || indexes.iter().filter(|index| index.state == IndexState::Ready);
        ready().find_map(|index| self.group_scan(index)).or_else(|| {
            let ranked = ready().filter_map(|index| {
                let fields = fields_of(index)?;
                let fit = self.fit(fields);
                (fit > Fit::default()).then_some(((fit, Reverse((fields.len(), index.id))), index))
            });
            self.index_scan(ranked.max_by_key(|(rank, _)| *rank)?.1)
        })
    }

    /// Returns the grouping if it can be computed from the counts and sums of an aggregate index.
    fn storable_grouping(&self) -> Option<&'q Grouping> {
        self.query
            .grouping
            .as_ref()
            .filter(|it| self.query.filter.is_none() && it.extremes.is_empty())
    }

    fn group_scan(&self, index: &Index) -> Option<Access> {
        let Layout::Groups(stored) = &index.layout else { return None };
        let wanted = self.storable_grouping().filter(|it| it.keys.len() == stored.keys.len())?;
        let keys =
            wanted.keys.iter().map(|key| stored.keys.iter().position(|it| Some(it) == key.field()));
        let sums = wanted.sums.iter().map(|sum| stored.sums.iter().position(|it| it == sum));
        Some(Access::Groups(GroupScan {
            keys: keys.collect::<Option<_>>()?,
            sums: sums.collect::<Option<_>>()?,
            index: index.clone(),
        }))
    }

    fn index_scan(&self, index: &Index) -> Option<Access> {
        let fields = fields_of(index)?;
        let fit = self.fit(fields);
        let fixed: Vec<_> =
            fields.iter().map_while(|field| self.bounds.fixed_component(field)).collect();
        let prefix = |count: usize| [index.entry_prefix(), fixed[..count].concat()].concat();
        let id_ranges = self.bounds.id_ranges();
        let ranges = match (fields.get(fixed.len()), &id_ranges) {
            // In a key, the ID follows the last field.
            (None, Some(ids)) => ids.clone(),
            (field, _) => self.bounds.ranges(field),
        };
        Some(Access::Index(IndexScan {
            index: index.clone(),
            ranges: with_prefix(&prefix(fixed.len()), &ranges),
            order_prefix: fit
                .gives_order
                .then(|| prefix(fields.len() - self.query.order.fields.len())),
            is_multivalued: fields.iter().any(IndexedField::is_multivalued),
            id_ranges,
            fit,
        }))
    }

    fn fit(&self, fields: &[IndexedField]) -> Fit {
        let fixed_fields = fields.iter().take_while(|field| self.bounds.is_fixed(field)).count();
        let has_range = fields.get(fixed_fields).is_some_and(|field| self.bounds.is_bounded(field));
        // The index must end with the `order by` fields, and all fields before them must be fixed by equality
        // predicates.
        let gives_order = !fields.iter().any(IndexedField::is_multivalued)
            && self.indexable_order().is_some_and(|order| {
                let start = fields.len().saturating_sub(order.len());
                start <= fixed_fields && fields[start..].iter().map(|it| &it.field).eq(order)
            });
        Fit { fixed_fields, has_range, gives_order }
    }

    /// Returns the `order by` fields if a scan in one direction can produce their order.
    fn indexable_order(&self) -> Option<Vec<&'q Field>> {
        if self.query.grouping.is_some() {
            return None;
        }
        let descending = self.query.order.ties_descending;
        let fields = self.query.order.fields.iter().map(|sort| {
            sort.operand
                .field()
                .filter(|_| sort.descending == descending && sort.nulls_last == descending)
        });
        fields.collect()
    }
}

fn requested_index(query: &Query, name: &str, snapshot: &Snapshot) -> Result<Index> {
    let (reason, problem) = match indexes::find(&*snapshot.read, snapshot.space, name)? {
        None => (Reason::NotFound, "does not exist; check the name"),
        Some(index) if Some(&index.collection) != query.collection.as_ref() => (
            Reason::InvalidArgument,
            "does not cover the collection of this query; name another index",
        ),
        Some(index) if index.state != IndexState::Ready => {
            (Reason::IndexNotReady, "is not ready; check its state")
        }
        Some(index) => return Ok(index),
    };
    let why = format!("the index {} {problem}, or let the planner choose", quote(name));
    Err(refusal_at(reason, "index", why).into())
}

fn fields_of(index: &Index) -> Option<&[IndexedField]> {
    match &index.layout {
        Layout::Fields { fields, .. } => Some(fields.as_slice()),
        Layout::Groups(_) => None,
    }
}

pub(super) fn with_prefix(prefix: &[u8], ranges: &[Range<Vec<u8>>]) -> Ranges {
    let key = |rest: &[u8]| [prefix, rest].concat();
    ranges.iter().map(|range| key(&range.start)..key(&range.end)).collect()
}

fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
