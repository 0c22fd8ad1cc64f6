//! Measures the work, reads and memory of one query, and enforces their limits.
//!
//! **Invariant:** every loop whose length depends on the data calls [`Meter::spend`]. The work between two calls is about
//! one pass over a document at most, so a query can be stopped even inside an expensive document.

use std::{cell::Cell, time::Instant};

use rookery_base::cpu::Turn;
use rookery_proto::{Reason, document::v1::QueryDocumentsResponse, refusal::refusal};

use super::{Error, Result, deadline_exceeded};
use crate::limits;

/// The fixed cost of any step, expressed as the equivalent number of JSON bytes scanned.
const STEP_BYTES: usize = 32;
/// The estimated overhead of a `Vec` or `String` in a collection: its header, spare capacity and allocator data.
pub(super) const ALLOCATION_BYTES: usize = 48;

/// The thread that runs a query. Its first two methods can block, or stop the query with an error.
pub(super) trait Host {
    /// Called regularly. `bytes` is the work since the last call, including the step that is about to start.
    fn checkpoint(&self, bytes: usize) -> Result<()>;

    /// Passes a message to the client.
    fn send(&self, message: QueryDocumentsResponse) -> Result<()>;

    /// Returns the permission to run a helper thread, if a core is idle.
    fn spare_turn(&self) -> Option<Turn> {
        None
    }
}

/// The resources that a query may use.
#[derive(Debug, Clone, Copy)]
pub(super) struct QueryBudget {
    pub started: Instant,
    /// The soft deadline at which a streaming query ends its page early.
    pub page_deadline: Instant,
    pub deadline: Instant,
    pub reads_max: u64,
    pub memory_bytes_max: usize,
    pub ids_max: usize,
}

impl QueryBudget {
    pub(crate) fn until(deadline: Instant) -> Self {
        let started = Instant::now();
        let time = deadline.saturating_duration_since(started);
        Self {
            started,
            page_deadline: started + time * limits::QUERY_PAGE_TIME_PERCENT / 100,
            deadline,
            reads_max: limits::QUERY_READS_MAX,
            memory_bytes_max: limits::QUERY_MEMORY_BYTES_MAX,
            ids_max: limits::QUERY_IDS_MAX,
        }
    }

    pub(crate) fn check_deadline(&self) -> Result<()> {
        if Instant::now() < self.deadline {
            Ok(())
        } else {
            Err(Error::TooExpensive(Box::new(deadline_exceeded())))
        }
    }
}

pub(super) struct Meter<'a> {
    pub host: &'a dyn Host,
    pub budget: QueryBudget,
    pub entries_read: Cell<u64>,
    pub documents_read: Cell<u64>,
    pub peak_memory_bytes: Cell<usize>,
    memory_bytes: Cell<usize>,
    unchecked_bytes: Cell<usize>,
}

impl<'a> Meter<'a> {
    pub(crate) fn new(host: &'a dyn Host, budget: QueryBudget) -> Self {
        Self {
            host,
            budget,
            entries_read: Cell::new(0),
            documents_read: Cell::new(0),
            peak_memory_bytes: Cell::new(0),
            memory_bytes: Cell::new(0),
            unchecked_bytes: Cell::new(0),
        }
    }

    /// Charges in advance for a step that processes up to `bytes` bytes.
    pub(crate) fn spend(&self, bytes: usize) -> Result<()> {
        let unchecked = (self.unchecked_bytes.get() + STEP_BYTES).saturating_add(bytes);
        if unchecked < limits::QUERY_CHECK_BYTES {
            self.unchecked_bytes.set(unchecked);
            return Ok(());
        }
        self.unchecked_bytes.set(0);
        self.host.checkpoint(unchecked)?;
        self.budget.check_deadline()
    }

    /// Returns whether a streaming query should end its page.
    pub(crate) fn is_page_due(&self) -> bool {
        self.reads() >= self.budget.reads_max || Instant::now() >= self.budget.page_deadline
    }

    /// Returns whether one more read stays below the limit.
    pub(crate) fn has_reads_left(&self) -> bool {
        self.reads() + 1 < self.budget.reads_max
    }

    /// Enforces the read limit for a query that cannot end its page early.
    pub(crate) fn check_reads(&self) -> Result<()> {
        let max = self.budget.reads_max;
        if self.reads() <= max {
            return Ok(());
        }
        let why = format!(
            "the query reads more than {max} documents and index entries to sort or group them; add an index or \
             narrow the condition"
        );
        Err(Error::TooExpensive(Box::new(refusal(Reason::LimitExceeded, why))))
    }

    pub(crate) fn allocate(&self, bytes: usize) -> Result<()> {
        let total = self.memory_bytes.get() + bytes;
        self.memory_bytes.set(total);
        self.peak_memory_bytes.update(|peak| peak.max(total));
        if total <= self.budget.memory_bytes_max {
            return Ok(());
        }
        let why = format!(
            "the query needs more than {} MiB of memory; add an index, narrow the condition, or request fewer rows",
            self.budget.memory_bytes_max / (1024 * 1024)
        );
        Err(Error::TooExpensive(Box::new(refusal(Reason::LimitExceeded, why))))
    }

    pub(crate) fn release(&self, bytes: usize) {
        self.memory_bytes.update(|total| total.saturating_sub(bytes));
    }

    fn reads(&self) -> u64 {
        self.entries_read.get() + self.documents_read.get()
    }
}
