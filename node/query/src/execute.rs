//! Runs a plan and produces one page of rows.

use std::cell::Cell;

use rookery_database::{StoredDocument, requests::Reader};
use rookery_proto::document::v1::{Document, QueryDocumentsResponse, QuerySummary};

use super::{
    Error, Request, Result, Snapshot,
    evaluate::Scope,
    groups::Aggregator,
    meter::{Host, Meter, QueryBudget},
    output::Output,
    plan::{Access, IndexChoice, Plan},
    request::Bookmark,
    sorting::Sorter,
    source::{BREAK, CONTINUE, Source},
    syntax::{Grouping, Query},
};
use crate::limits;

/// A planned query. Running it has no side effects, so it can be restarted until it has sent a message.
pub(super) struct Execution {
    request: Request,
    snapshot: Snapshot,
    plan: Plan,
    pub budget: QueryBudget,
    /// The work of the last run, even if it has failed.
    pub work: Cell<Work>,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Work {
    pub entries_read: u64,
    pub documents_read: u64,
    pub rows: u64,
    has_abandoned_index: bool,
}

impl Execution {
    pub(crate) fn new(request: Request, snapshot: Snapshot, budget: QueryBudget) -> Result<Self> {
        let plan =
            Plan::new(&request.query, IndexChoice::parse(&request.message.index), &snapshot)?;
        Ok(Self { request, snapshot, plan, budget, work: Cell::default() })
    }

    pub(crate) fn reader(&self) -> Reader {
        self.request.reader
    }

    /// Describes how the last run has read the documents.
    pub(crate) fn describe_plan(&self) -> String {
        self.access().describe(&self.request.query)
    }

    fn access(&self) -> &Access {
        static FULL_SCAN: Access = Access::Scan(None);
        if self.work.get().has_abandoned_index { &FULL_SCAN } else { &self.plan.access }
    }

    /// Runs the query. Returns the last message, and sends all earlier ones through the host.
    pub(crate) fn run(&self, host: &dyn Host) -> Result<QueryDocumentsResponse> {
        let Self { request, snapshot, plan, budget, work } = self;
        let meter = Meter::new(host, *budget);
        let source = Source::new(snapshot, &meter, request, &plan.access);
        let mut page = Page::new(request, &meter, &source);
        let filled = if request.message.plan_only { Ok(None) } else { page.fill(&plan.access) };
        work.set(Work {
            entries_read: meter.entries_read.get(),
            documents_read: meter.documents_read.get(),
            rows: page.output.row_count(),
            has_abandoned_index: source.has_abandoned_index.get(),
        });
        let next = filled.map_err(|error| self.add_suggestion(error))?;
        let finding = source.diagnose()?;
        let is_misspelt = finding.as_ref().is_some_and(|finding| finding.is_missing);
        let suggestion = plan.suggestion.clone().filter(|_| !is_misspelt);
        let mut notes = [plan.notes.clone(), source.notes()?].concat();
        notes.extend(finding.map(|finding| finding.note));
        Ok(page.output.finish(QuerySummary {
            next_page_token: next
                .map_or_else(String::new, |bookmark| request.encode_token(&bookmark)),
            position: Some(snapshot.position),
            index: self.access().index().map_or_else(String::new, |index| index.name.clone()),
            plan: self.describe_plan(),
            // These describe the plan, so they leave out the sample of the diagnosis.
            entries_read: work.get().entries_read,
            documents_read: work.get().documents_read,
            memory_bytes: meter.peak_memory_bytes.get() as u64,
            suggested_index: suggestion.unwrap_or_default(),
            notes,
            micros: u64::try_from(budget.started.elapsed().as_micros()).unwrap_or(u64::MAX),
            ..QuerySummary::default()
        }))
    }

    /// Adds the suggested index to an error that recommends one, because a failed query has no summary.
    fn add_suggestion(&self, error: Error) -> Error {
        match (error, &self.plan.suggestion) {
            (Error::TooExpensive(mut refusal), Some(suggestion)) => {
                refusal.message =
                    format!("{}. This index would help: {suggestion}", refusal.message);
                Error::TooExpensive(refusal)
            }
            (error, _) => error,
        }
    }
}

/// The last document that a page has examined.
#[derive(Default)]
struct LastDocument {
    id: String,
    /// Empty if the query is sorted by ID.
    json: Vec<u8>,
}

/// A page that is being filled. Rows are numbered from 0 across all pages, including those that `offset` skips.
struct Page<'a> {
    query: &'a Query,
    resume: Option<&'a Bookmark>,
    meter: &'a Meter<'a>,
    source: &'a Source<'a>,
    output: Output<'a>,
    /// False if the client has requested all rows. The page then never ends early.
    is_paged: bool,
    next_row: usize,
    /// The number of the first row after this page.
    page_end: usize,
    /// The number of the first row beyond `limit`.
    query_end: usize,
}

impl<'a> Page<'a> {
    fn new(request: &'a Request, meter: &'a Meter<'a>, source: &'a Source<'a>) -> Self {
        let (query, resume) = (&request.query, request.resume.as_ref());
        let next_row =
            resume.map_or(0, |bookmark| usize::try_from(bookmark.rows).unwrap_or(usize::MAX));
        let is_paged = request.message.page_size > 0;
        let size = if is_paged { request.message.page_size as usize } else { usize::MAX };
        let page_end = next_row.max(query.offset).saturating_add(size);
        let query_end = query.offset.saturating_add(query.limit.unwrap_or(usize::MAX));
        Self {
            query,
            resume,
            meter,
            source,
            output: Output::new(meter),
            is_paged,
            next_row,
            page_end,
            query_end,
        }
    }

    /// Produces the rows. Returns where the next page starts, unless this is the last one.
    fn fill(&mut self, access: &Access) -> Result<Option<Bookmark>> {
        let query = self.query;
        match &query.grouping {
            _ if self.next_row.max(query.offset) >= self.query_end => Ok(None),
            Some(grouping) => self.group(grouping, access),
            None if access.streams(query) => self.stream(),
            None => self.sort(),
        }
    }

    /// Streams the rows. When the page is full, looks ahead for another match, so that the last page has no token. The
    /// bookmark is the last document that was examined, so the next page repeats no work and even an empty page makes
    /// progress.
    fn stream(&mut self) -> Result<Option<Bookmark>> {
        let source = self.source;
        let (mut last, mut has_more) = (None, false);
        source.candidates(|document| {
            has_more = self.is_paged && last.is_some() && self.meter.is_page_due();
            if !has_more && source.is_match(document)? {
                has_more = self.is_full();
                if !has_more {
                    self.add(document)?;
                }
            }
            if has_more || self.next_row >= self.query_end {
                return BREAK;
            }
            self.remember(&mut last, document);
            CONTINUE
        })?;
        self.bookmark(last.filter(|_| has_more))
    }

    fn sort(&mut self) -> Result<Option<Bookmark>> {
        let (meter, query) = (self.meter, self.query);
        let order = &query.order;
        let previous = self.resume.map(|last| order.key(&last.components, last.id.as_bytes()));
        let mut ids = Sorter::<String>::new(meter, self.rows_needed() - self.next_row);
        self.source.matches(|document| {
            let key = order
                .key(&order.components(Scope::document(meter, document))?, document.id.as_bytes());
            if previous.as_ref().is_some_and(|previous| key <= *previous) {
                return Ok(());
            }
            ids.offer(key, || Ok(document.id.to_owned()))
        })?;
        let skipped = query.offset.saturating_sub(self.next_row);
        self.next_row += skipped;
        let mut last = None;
        for id in ids.into_sorted().skip(skipped) {
            if self.is_full() {
                return self.bookmark(last);
            }
            if let Some(record) = self.source.record(&id)? {
                let document = self.source.decode(&id, &record)?;
                self.add(document)?;
                self.remember(&mut last, document);
            }
        }
        Ok(None)
    }

    fn group(&mut self, grouping: &'a Grouping, access: &Access) -> Result<Option<Bookmark>> {
        let rows = Aggregator::new(self.meter, self.query, grouping, self.rows_needed())
            .run(self.source, access)?;
        self.next_row = self.next_row.max(self.query.offset);
        for json in rows.into_sorted().skip(self.next_row) {
            if self.is_full() {
                return Ok(Some(Bookmark { rows: self.next_row as u64, ..Bookmark::default() }));
            }
            self.output.add_row(Document { json: json.into_vec(), ..Document::default() })?;
            self.next_row += 1;
        }
        Ok(None)
    }

    fn add(&mut self, document: StoredDocument<'_>) -> Result<()> {
        if self.next_row >= self.query.offset {
            self.output.add_document(self.query, self.source, document)?;
        }
        self.next_row += 1;
        Ok(())
    }

    fn is_full(&self) -> bool {
        self.next_row >= self.page_end
            || (self.is_paged && self.output.included_count() >= limits::QUERY_PAGE_INCLUDED_MAX)
    }

    /// Returns the number of rows up to the end of this page, plus one extra row to detect whether another page
    /// follows.
    fn rows_needed(&self) -> usize {
        self.page_end.saturating_add(1).min(self.query_end)
    }

    /// Copies what the bookmark needs, in case the page ends after this document.
    fn remember(&self, last: &mut Option<LastDocument>, document: StoredDocument<'_>) {
        if !self.is_paged {
            return;
        }
        let last = last.get_or_insert_default();
        document.id.clone_into(&mut last.id);
        if !self.query.order.fields.is_empty() {
            document.json.clone_into(&mut last.json);
        }
    }

    fn bookmark(&self, last: Option<LastDocument>) -> Result<Option<Bookmark>> {
        let Some(last) = last else { return Ok(None) };
        let components =
            self.query.order.components(Scope::new(self.meter, &last.id, &last.json))?;
        Ok(Some(Bookmark { components, id: last.id, rows: self.next_row as u64 }))
    }
}
