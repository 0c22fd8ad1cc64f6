//! Scans a collection in rounds of IDs, with the help of idle cores (ADR 63).
//!
//! The thread of the query visits the documents of a round from its start. Helper threads work from its end, and mark the
//! documents that fail the condition. The thread of the query skips those.
//!
//! **Invariant:** helpers only save work. They produce no rows and no errors, and may stop at any time.

use std::{
    iter,
    ops::Range,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    thread,
    time::Instant,
};

use rookery_database::StoredDocument;
use rookery_proto::document::v1::QueryDocumentsResponse;
use rookery_state::storage::KeyOrder;

use super::{BREAK, CONTINUE, Flow, Records, Source, Visitor, id_after};
use crate::{
    Error, Result, Snapshot,
    evaluate::Scope,
    limits,
    meter::{Host, Meter, QueryBudget},
    syntax::Query,
};

/// The number of consecutive IDs that a helper claims at a time.
const BLOCK_IDS: usize = 128;
/// The value of [`Round::position`] after the round has ended.
const ENDED: usize = usize::MAX;

/// Consecutive IDs of the collection, and the progress of the threads that read their documents.
#[derive(Default)]
struct Round {
    /// All IDs, without separators.
    text: String,
    candidates: Vec<Candidate>,
    /// The start of the block that the thread of the query has reached.
    position: AtomicUsize,
    /// The number of IDs at the end that helpers have claimed.
    claimed: AtomicUsize,
}

struct Candidate {
    /// The place of the ID in [`Round::text`].
    id: Range<usize>,
    /// Whether a helper has read the document, and it fails the condition.
    is_rejected: AtomicBool,
}

impl Source<'_> {
    /// Visits the documents in ascending ranges of a collection list. The first rounds are small, because many queries
    /// need only a few rows.
    pub(super) fn by_rounds(
        &self,
        prefix: &[u8],
        ranges: &[Range<Vec<u8>>],
        visit: &mut Visitor<'_>,
    ) -> Result<()> {
        let (mut round, mut ids_max) = (Round::default(), limits::SCAN_ROUND_IDS_MIN);
        self.scan(ranges, |key, _| {
            round.push(id_after(prefix, key)?);
            if round.candidates.len() < ids_max && round.text.len() < limits::SCAN_ROUND_BYTES_MAX {
                return CONTINUE;
            }
            ids_max = (2 * ids_max).min(limits::SCAN_ROUND_IDS_MAX);
            let flow = self.run_round(&round, visit);
            round.clear();
            flow
        })?;
        // If the visitor has ended the scan, this round is empty.
        self.run_round(&round, visit).map(drop)
    }

    fn run_round(&self, round: &Round, visit: &mut Visitor<'_>) -> Flow {
        if !self.is_worth_helping(round) {
            return self.visit_round(round, visit);
        }
        let (snapshot, query, budget) = (self.snapshot, self.query, self.meter.budget);
        thread::scope(|scope| {
            let turns = iter::from_fn(|| self.meter.host.spare_turn());
            for turn in turns.take(limits::SCAN_HELPERS_MAX) {
                let help = move || {
                    let _turn = turn.on_this_thread();
                    let until = Instant::now() + limits::QUERY_TIME_SLICE;
                    // The thread of the query meets a real error again, at its place in the order of the rows.
                    drop(Helper { round, until }.run(snapshot, query, budget));
                };
                // If no thread can be started, the round only takes longer.
                drop(
                    thread::Builder::new().name("scan-helper".to_owned()).spawn_scoped(scope, help),
                );
            }
            let flow = self.visit_round(round, visit);
            round.position.store(ENDED, Relaxed);
            flow
        })
    }

    /// Matches are read twice, so they must be rare. An unfinished diagnosis must see every document.
    fn is_worth_helping(&self, round: &Round) -> bool {
        let reads_min = self.match_count.get() * limits::SCAN_HELPED_READS_PER_MATCH_MIN;
        round.candidates.len() >= limits::SCAN_HELPED_IDS_MIN
            && self.meter.documents_read.get() >= reads_min
            && self.diagnosis.borrow().is_satisfied()
    }

    fn visit_round(&self, round: &Round, visit: &mut Visitor<'_>) -> Flow {
        let mut records = Records::new(self.snapshot, KeyOrder::Ascending);
        for (position, candidate) in round.candidates.iter().enumerate() {
            if position.is_multiple_of(BLOCK_IDS) {
                round.position.store(position, Relaxed);
            }
            // The visitor enforces the limit on reads, so it must see the document that reaches the limit.
            if candidate.is_rejected.load(Relaxed) && self.meter.has_reads_left() {
                self.meter.documents_read.update(|count| count + 1);
                self.meter.spend(0)?;
            } else if self.propose(&mut records, round.id(candidate), visit)?.is_break() {
                return BREAK;
            }
        }
        CONTINUE
    }
}

impl Round {
    fn push(&mut self, id: &str) {
        let start = self.text.len();
        self.text.push_str(id);
        let candidate =
            Candidate { id: start..self.text.len(), is_rejected: AtomicBool::new(false) };
        self.candidates.push(candidate);
    }

    fn clear(&mut self) {
        self.text.clear();
        self.candidates.clear();
        *self.position.get_mut() = 0;
        *self.claimed.get_mut() = 0;
    }

    fn id(&self, candidate: &Candidate) -> &str {
        &self.text[candidate.id.clone()]
    }

    /// Claims the last block that no thread has reached yet.
    fn claim(&self) -> Option<&[Candidate]> {
        let end = self.candidates.len().saturating_sub(self.claimed.fetch_add(BLOCK_IDS, Relaxed));
        let start = end.saturating_sub(BLOCK_IDS);
        (start > self.position.load(Relaxed)).then(|| &self.candidates[start..end])
    }
}

/// A thread that helps with one round, for at most one time slice.
struct Helper<'a> {
    round: &'a Round,
    until: Instant,
}

impl Helper<'_> {
    fn run(&self, snapshot: &Snapshot, query: &Query, budget: QueryBudget) -> Result<()> {
        let meter = Meter::new(self, budget);
        while let Some(block) = self.round.claim() {
            let mut records = Records::new(snapshot, KeyOrder::Ascending);
            for candidate in block {
                let id = self.round.id(candidate);
                let Some(record) = records.get(&meter, id)? else { continue };
                let document = StoredDocument::parse(snapshot.space, id, record)?;
                let is_match = Scope::document(&meter, document).passes(query.filter.as_ref())?;
                candidate.is_rejected.store(!is_match, Relaxed);
            }
        }
        Ok(())
    }
}

impl Host for Helper<'_> {
    fn checkpoint(&self, _: usize) -> Result<()> {
        let is_needed = self.round.position.load(Relaxed) != ENDED && Instant::now() < self.until;
        if is_needed { Ok(()) } else { Err(Error::Interrupted) }
    }

    fn send(&self, _: QueryDocumentsResponse) -> Result<()> {
        Err(Error::Interrupted)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::cell::Cell;

    use futures::FutureExt as _;
    use rookery_base::cpu::{Account, Owner, Turn};
    use rookery_proto::document::v1::QueryDocumentsRequest;

    use super::*;
    use crate::{
        Request,
        execute::Execution,
        testing::{Database, budget, message, reader},
    };

    /// Returns documents with IDs that sort like their number `n`. Each hundredth has `"r":0`.
    fn numbered(count: usize) -> Database {
        let mut database = Database::default();
        for n in 0..count {
            database.put("C", &format!("{n:04}"), &format!(r#"{{"n":{n},"r":{}}}"#, n % 100));
        }
        database
    }

    /// A host that offers helpers, or none.
    struct Cores {
        has_spare: bool,
        requests: Cell<usize>,
    }

    impl Host for Cores {
        fn checkpoint(&self, _: usize) -> Result<()> {
            Ok(())
        }

        fn send(&self, _: QueryDocumentsResponse) -> Result<()> {
            Err(Error::Interrupted)
        }

        fn spare_turn(&self) -> Option<Turn> {
            self.requests.update(|count| count + 1);
            let turn = || Account::of(Owner::Anonymous).turn().now_or_never();
            self.has_spare.then(turn).flatten()
        }
    }

    #[test]
    fn helper_rejects_from_the_end_until_it_meets_the_query() {
        let database = numbered(600);
        let request = Request::new(message("from C where r = 0"), reader()).unwrap();
        let kept = |position: usize, until: Instant| {
            let mut round = Round { position: AtomicUsize::new(position), ..Round::default() };
            (0..601).for_each(|n| round.push(&format!("{n:04}")));
            let helper = Helper { round: &round, until };
            drop(helper.run(&database.snapshot(), &request.query, budget()));
            Vec::from_iter(
                (0..601).filter(|n: &usize| !round.candidates[*n].is_rejected.load(Relaxed)),
            )
        };
        // It takes the blocks from 473 and from 345. The document 600 does not exist.
        let later = Instant::now() + limits::DEADLINE_MAX;
        assert_eq!(kept(256, later), Vec::from_iter((0..345).chain([400, 500, 600])));
        assert_eq!(kept(ENDED, later).len(), 601);
        assert!(kept(0, Instant::now()).len() > 601 - BLOCK_IDS, "its time slice has ended");
    }

    #[test]
    fn rows_reads_and_limits_are_the_same_with_helpers() {
        let database = numbered(2_600);
        for (clauses, page_size, reads_max, expected_rows, is_helped) in [
            ("where r = 0", 0, 9_000, Some(26), true),
            ("where r = 0 limit 15", 0, 9_000, Some(15), true),
            ("where r = 0", 18, 9_000, Some(18), true),
            ("where r = 0", 100, 1_950, Some(20), true),
            ("where r = 0 order by n desc", 0, 9_000, Some(26), true),
            ("where r = 0 select count(), sum(n)", 0, 2_600, Some(1), true),
            ("where r = 0 select count()", 0, 2_599, None, true),
            ("where r < 50 select count()", 0, 9_000, Some(1), false),
            ("where misspelt = 0", 0, 9_000, Some(0), false),
        ] {
            let run = |has_spare: bool| {
                let message =
                    QueryDocumentsRequest { page_size, ..message(&format!("from C {clauses}")) };
                let request = Request::new(message, reader()).unwrap();
                let budget = QueryBudget { reads_max, ..budget() };
                let execution = Execution::new(request, database.snapshot(), budget).unwrap();
                let host = Cores { has_spare, requests: Cell::new(0) };
                let rows = execution.run(&host).ok().map(|response| response.rows);
                assert_eq!(host.requests.get() > 0, is_helped, "{clauses}");
                (rows, execution.work.get().documents_read)
            };
            let alone = run(false);
            assert_eq!(alone.0.as_ref().map(Vec::len), expected_rows, "{clauses}");
            assert_eq!(run(true), alone, "{clauses}");
        }
    }
}
