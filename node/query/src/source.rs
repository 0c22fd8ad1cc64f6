//! Reads the candidate documents of a plan.

mod rounds;

use std::{
    cell::{Cell, OnceCell, RefCell},
    collections::BTreeSet,
    ops::{Bound, ControlFlow, Range},
};

use rookery_database::{
    Size, StoredDocument,
    indexes::{self, Group, Index, keys},
};
use rookery_json::{characters, paths::Kind};
use rookery_state::storage::{Cursor, KeyOrder};

use super::{
    Request, Result, Snapshot,
    diagnosis::{Diagnosis, Finding},
    evaluate::Scope,
    meter::{ALLOCATION_BYTES, Meter},
    parser::quote,
    plan::{Access, IndexScan, Ranges, intersect, under, with_prefix},
    request::Bookmark,
    syntax::Query,
};
use crate::limits;

/// The fixed cost of finding and decrypting a record, expressed as the equivalent number of JSON bytes scanned.
const READ_BYTES: usize = 1024;

/// Whether to continue a scan.
pub(super) type Flow = Result<ControlFlow<()>>;
pub(super) const CONTINUE: Flow = Ok(ControlFlow::Continue(()));
pub(super) const BREAK: Flow = Ok(ControlFlow::Break(()));

type Visitor<'v> = dyn FnMut(StoredDocument<'_>) -> Flow + 'v;

/// Looks up the records of documents.
struct Records<'a> {
    cursor: Box<dyn Cursor + 'a>,
    /// The prefix of all documents, followed by the last ID.
    key: Vec<u8>,
    prefix_bytes: usize,
}

impl<'a> Records<'a> {
    fn new(snapshot: &'a Snapshot, order: KeyOrder) -> Self {
        let key = rookery_database::document_key("");
        Self { cursor: snapshot.read.cursor(snapshot.space, order), prefix_bytes: key.len(), key }
    }

    /// Returns the record of a document, and charges for it.
    fn get(&mut self, meter: &Meter<'_>, id: &str) -> Result<Option<&[u8]>> {
        self.key.truncate(self.prefix_bytes);
        self.key.extend_from_slice(id.as_bytes());
        let record = self.cursor.get(&self.key)?;
        meter.spend(READ_BYTES + record.map_or(0, <[u8]>::len))?;
        Ok(record)
    }
}

pub(super) struct Source<'a> {
    snapshot: &'a Snapshot,
    meter: &'a Meter<'a>,
    query: &'a Query,
    access: &'a Access,
    /// Where to resume. This field and `descending` are set only for streaming queries.
    resume: Option<&'a Bookmark>,
    descending: bool,
    /// Whether the index yielded too many IDs, so that the collection was scanned instead.
    pub has_abandoned_index: Cell<bool>,
    array_note: OnceCell<String>,
    /// Empty after the first page.
    diagnosis: RefCell<Diagnosis>,
    match_count: Cell<u64>,
}

impl<'a> Source<'a> {
    pub(crate) fn new(
        snapshot: &'a Snapshot,
        meter: &'a Meter<'a>,
        request: &'a Request,
        access: &'a Access,
    ) -> Self {
        let query = &request.query;
        let streams = access.streams(query);
        let is_diagnosed = request.resume.is_none() && !request.message.plan_only;
        let diagnosis = if is_diagnosed { Diagnosis::of(query) } else { Diagnosis::default() };
        Self {
            snapshot,
            meter,
            query,
            access,
            resume: request.resume.as_ref().filter(|_| streams),
            descending: streams && query.order.ties_descending,
            has_abandoned_index: Cell::new(false),
            array_note: OnceCell::new(),
            diagnosis: RefCell::new(diagnosis),
            match_count: Cell::new(0),
        }
    }

    /// Visits each candidate document once, but may skip those that do not match. If the query streams, candidates
    /// arrive in result order, starting after the previous page.
    pub(crate) fn candidates(
        &self,
        mut visit: impl FnMut(StoredDocument<'_>) -> Flow,
    ) -> Result<()> {
        let visit: &mut Visitor<'_> = &mut |document: StoredDocument<'_>| {
            let scope = Scope::document(self.meter, document);
            if self.meter.documents_read.get() <= limits::QUERY_HINT_SAMPLES_MAX as u64 {
                self.check_sample(scope)?;
            }
            if matches!(self.access, Access::Scan(None)) {
                self.diagnosis.borrow_mut().examine(scope)?;
            }
            visit(document)
        };
        match self.access {
            Access::Count => Ok(()),
            Access::Groups(scan) => self.by_entries(&[under(scan.index.large_prefix())], visit),
            Access::Ids(ids) => self.by_ids(ids.iter(), visit),
            Access::Scan(ranges) => self.by_scan(ranges.as_ref(), visit),
            Access::Index(scan) => self.by_index(scan, visit),
        }
    }

    /// Visits all documents that satisfy the condition, for sorting or grouping.
    pub(crate) fn matches(
        &self,
        mut visit: impl FnMut(StoredDocument<'_>) -> Result<()>,
    ) -> Result<()> {
        if matches!(self.access, Access::Scan(None)) {
            // Charge for the whole scan up front, so that a large scan moves to a worker thread before any work is
            // wasted.
            self.meter.spend(usize::try_from(self.size()?.bytes).unwrap_or(usize::MAX))?;
        }
        self.candidates(|document| {
            self.meter.check_reads()?;
            if self.is_match(document)? {
                visit(document)?;
            }
            CONTINUE
        })
    }

    /// Tests the condition of the query on a candidate.
    pub(crate) fn is_match(&self, document: StoredDocument<'_>) -> Result<bool> {
        let is_match = Scope::document(self.meter, document).passes(self.query.filter.as_ref())?;
        self.match_count.update(|count| count + u64::from(is_match));
        Ok(is_match)
    }

    /// Visits the groups of an aggregate index in key order.
    pub(crate) fn groups(&self, index: &Index, mut visit: impl FnMut(Group) -> Flow) -> Result<()> {
        self.scan(&[under(index.group_prefix())], |_, value| {
            self.meter.entries_read.update(|count| count + 1);
            self.meter.check_reads()?;
            visit(Group::decode(value)?)
        })
    }

    /// Reads the record of a document in any collection.
    pub(crate) fn record(&self, id: &str) -> Result<Option<Vec<u8>>> {
        let record =
            self.snapshot.read.get(self.snapshot.space, &rookery_database::document_key(id))?;
        self.meter.spend(READ_BYTES + record.as_ref().map_or(0, Vec::len))?;
        Ok(record)
    }

    /// Returns the document in a record, and counts it as read.
    pub(crate) fn decode<'r>(&self, id: &'r str, record: &'r [u8]) -> Result<StoredDocument<'r>> {
        self.meter.documents_read.update(|count| count + 1);
        Ok(StoredDocument::parse(self.snapshot.space, id, record)?)
    }

    /// Returns the size of the collection.
    pub(crate) fn size(&self) -> Result<Size> {
        let (read, space) = (&*self.snapshot.read, self.snapshot.space);
        Ok(match &self.query.collection {
            Some(name) => rookery_database::size_of_collection(read, space, name)?,
            None => rookery_database::size(read, space)?,
        })
    }

    /// Returns the hints for the user that were gathered while reading.
    pub(crate) fn notes(&self) -> Result<Vec<String>> {
        let mut notes = Vec::from_iter(self.array_note.get().cloned());
        notes.extend(self.diagnosis.borrow().day_note());
        if let Some(index) = self.access.index().filter(|_| self.has_abandoned_index.get()) {
            let name = quote(&index.name);
            notes.push(format!(
                "the index {name} matches too many documents: the collection was scanned"
            ));
        }
        let has_read =
            self.meter.documents_read.get() > 0 && !matches!(self.access, Access::Ids(_));
        if let Some(name) = &self.query.collection
            && !has_read
            && self.size()?.documents == 0
        {
            let hint = self
                .find_similar_collection(name)?
                .map(|other| format!("; names are case-sensitive, did you mean `{other}`?"));
            notes.push(format!(
                "the collection `{name}` has no documents{}",
                hint.unwrap_or_default()
            ));
        }
        Ok(notes)
    }

    /// Looks for a field that the documents lack, or have with another type. A scan must have examined all documents.
    /// An index does not show why it has no match, so the first documents of the collection are read instead.
    pub(crate) fn diagnose(&self) -> Result<Option<Finding>> {
        let is_sampled = matches!(self.access, Access::Index(_))
            && self.match_count.get() == 0
            && self.query.limit != Some(0);
        if is_sampled && !self.diagnosis.borrow().is_satisfied() {
            self.read_sample()?;
        }
        let diagnosis = self.diagnosis.borrow();
        // A forgotten `[]` has a more helpful note.
        if diagnosis.examined == 0 || diagnosis.is_satisfied() || self.array_note.get().is_some() {
            return Ok(None);
        }
        if diagnosis.examined == self.size()?.documents {
            return Ok(diagnosis.finding("no document"));
        }
        let subject = format!("no document in a sample of {}", diagnosis.examined);
        Ok(diagnosis.finding(&subject).filter(|_| is_sampled))
    }

    /// Usually ends at the first document, because it meets all needs of the query.
    fn read_sample(&self) -> Result<()> {
        let mut bytes = 0;
        self.by_scan(None, &mut |document: StoredDocument<'_>| {
            let scope = Scope::document(self.meter, document);
            self.check_sample(scope)?;
            let mut diagnosis = self.diagnosis.borrow_mut();
            diagnosis.examine(scope)?;
            bytes += document.json.len();
            let is_enough = diagnosis.examined >= limits::QUERY_HINT_SAMPLES_MAX as u64
                || bytes >= limits::QUERY_HINT_BYTES_MAX;
            if is_enough || diagnosis.is_satisfied() { BREAK } else { CONTINUE }
        })
    }

    /// Looks for a collection whose name differs only in case. It reads at most one page of names.
    fn find_similar_collection(&self, name: &str) -> Result<Option<String>> {
        let prefix = rookery_database::collection_size_key("");
        let lower = characters::lower(name);
        let (mut similar, mut count) = (None, 0);
        self.scan(&[under(prefix.clone())], |key, _| {
            let other = str::from_utf8(&key[prefix.len()..])
                .map_err(|why| rookery_database::Error::corrupt("key", why))?;
            if characters::lower(other) == lower {
                similar = Some(other.to_owned());
                return BREAK;
            }
            count += 1;
            if count < limits::PAGE_SIZE_MAX { CONTINUE } else { BREAK }
        })?;
        Ok(similar)
    }

    fn by_index(&self, scan: &IndexScan, visit: &mut Visitor<'_>) -> Result<()> {
        if let Some(prefix) = &scan.order_prefix {
            return self.by_entries(&self.remaining(prefix, &scan.ranges), visit);
        }
        if !scan.is_multivalued && !self.access.streams(self.query) {
            return self.by_entries(&scan.ranges, visit);
        }
        let mut ranges = scan.ranges.clone();
        if scan.is_multivalued {
            ranges.insert(0, under(scan.index.large_prefix()));
        }
        match self.collect_ids(&ranges)? {
            Some(ids) => self.by_ids(ids.iter(), visit),
            None => self.by_scan(scan.id_ranges.as_ref(), visit),
        }
    }

    /// Visits the document of each index entry.
    fn by_entries(&self, ranges: &[Range<Vec<u8>>], visit: &mut Visitor<'_>) -> Result<()> {
        let mut records = Records::new(self.snapshot, KeyOrder::Scattered);
        self.entries(ranges, |id| self.propose(&mut records, id, visit))
    }

    /// Returns the distinct IDs in ranges of an index, or `None` if there are too many.
    fn collect_ids(&self, ranges: &Ranges) -> Result<Option<BTreeSet<String>>> {
        let budget = &self.meter.budget;
        let (mut ids, mut bytes) = (BTreeSet::new(), 0);
        self.entries(ranges, |id| {
            if self.is_remaining(id) && ids.insert(id.to_owned()) {
                bytes += id.len() + ALLOCATION_BYTES;
            }
            // Half of each budget is left for the documents.
            let is_too_many = ids.len() > budget.ids_max
                || bytes > budget.memory_bytes_max / 2
                || self.meter.entries_read.get() > budget.reads_max / 2;
            self.has_abandoned_index.set(is_too_many);
            if is_too_many { BREAK } else { CONTINUE }
        })?;
        if self.has_abandoned_index.get() {
            return Ok(None);
        }
        self.meter.allocate(bytes)?;
        Ok(Some(ids))
    }

    fn by_ids<'i>(
        &self,
        mut ids: impl DoubleEndedIterator<Item = &'i String>,
        visit: &mut Visitor<'_>,
    ) -> Result<()> {
        let mut records = Records::new(self.snapshot, KeyOrder::Scattered);
        while let Some(id) = if self.descending { ids.next_back() } else { ids.next() } {
            if self.is_remaining(id) && self.propose(&mut records, id, visit)?.is_break() {
                break;
            }
        }
        Ok(())
    }

    fn by_scan(&self, ids: Option<&Ranges>, visit: &mut Visitor<'_>) -> Result<()> {
        let collection = self.query.collection.as_deref();
        let prefix = collection.map_or_else(
            || rookery_database::document_key(""),
            rookery_database::collection_prefix,
        );
        let all = [under(Vec::new())];
        let ranges = with_prefix(&prefix, ids.map_or(&all[..], Vec::as_slice));
        let ranges = self.remaining(&prefix, &ranges);
        if collection.is_none() {
            return self
                .scan(&ranges, |key, value| visit(self.decode(id_after(&prefix, key)?, value)?));
        }
        if !self.descending {
            return self.by_rounds(&prefix, &ranges, visit);
        }
        let mut records = Records::new(self.snapshot, KeyOrder::Scattered);
        self.scan(&ranges, |key, _| self.propose(&mut records, id_after(&prefix, key)?, visit))
    }

    /// Visits a document if it exists and belongs to the collection.
    fn propose(&self, records: &mut Records<'_>, id: &str, visit: &mut Visitor<'_>) -> Flow {
        let Some(record) = records.get(self.meter, id)? else { return CONTINUE };
        let document = self.decode(id, record)?;
        let collection = self.query.collection.as_deref();
        if collection.is_none_or(|name| name == document.collection) {
            visit(document)
        } else {
            CONTINUE
        }
    }

    /// Returns whether an ID comes after the previous page, for a query in ID order.
    fn is_remaining(&self, id: &str) -> bool {
        self.resume.is_none_or(|last| {
            if self.descending { id < last.id.as_str() } else { id > last.id.as_str() }
        })
    }

    /// Narrows the ranges to exclude previous pages. A forged page token can only narrow the ranges.
    fn remaining(&self, prefix: &[u8], ranges: &Ranges) -> Ranges {
        let Some(last) = self.resume else { return ranges.clone() };
        let mut key = [prefix, last.components.concat().as_slice(), last.id.as_bytes()].concat();
        let rest = if self.descending {
            Vec::new()..key
        } else {
            key.push(0);
            key..keys::after(&[])
        };
        intersect(ranges, &[rest])
    }

    /// Visits the document ID of each index entry.
    fn entries(
        &self,
        ranges: &[Range<Vec<u8>>],
        mut visit: impl FnMut(&str) -> Flow,
    ) -> Result<()> {
        self.scan(ranges, |key, value| {
            self.meter.entries_read.update(|count| count + 1);
            visit(indexes::split_entry(key, value)?.1)
        })
    }

    fn scan(
        &self,
        ranges: &[Range<Vec<u8>>],
        mut visit: impl FnMut(&[u8], &[u8]) -> Flow,
    ) -> Result<()> {
        let (read, space) = (&*self.snapshot.read, self.snapshot.space);
        let mut ranges = ranges.iter();
        while let Some(range) = if self.descending { ranges.next_back() } else { ranges.next() } {
            self.meter.spend(READ_BYTES)?;
            let mut flow = CONTINUE;
            let mut step = |key: &[u8], value: &[u8]| {
                flow = self.meter.spend(READ_BYTES + value.len()).and_then(|()| visit(key, value));
                *flow.as_ref().unwrap_or(&ControlFlow::Break(()))
            };
            if self.descending {
                read.scan_descending(space, &range.start, &range.end, &mut |key, value| {
                    step(key, &value)
                })?;
            } else {
                let end = Bound::Excluded(range.end.as_slice());
                read.scan_borrowed(space, &range.start, end, &mut step)?;
            }
            if flow?.is_break() {
                break;
            }
        }
        Ok(())
    }

    /// Checks one of the first documents for an array where the query expects an object, and for a time where it
    /// expects a date.
    fn check_sample(&self, document: Scope<'_>) -> Result<()> {
        for (path, is_length) in &self.query.objects {
            if document.any_at(path, |value| Ok(value.kind() == Kind::Array))? {
                self.array_note.get_or_init(|| {
                    let (array, elements) = (quote(&path.to_string()), quote(&format!("{path}[]")));
                    let length = is_length.then(|| {
                        format!(", or {} to count them", quote(&format!("length({path})")))
                    });
                    let length = length.unwrap_or_default();
                    format!("{array} is an array; write {elements} to read its elements{length}")
                });
            }
        }
        self.diagnosis.borrow_mut().check_for_times(document)
    }
}

/// Returns the document ID in a key that starts with `prefix`.
fn id_after<'k>(prefix: &[u8], key: &'k [u8]) -> Result<&'k str> {
    let id = str::from_utf8(&key[prefix.len()..]);
    Ok(id.map_err(|why| rookery_database::Error::corrupt("key", why))?)
}
