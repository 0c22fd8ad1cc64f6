//! Decides where and when queries run, so that expensive ones do not delay other calls.
//!
//! 1. A query first runs inline, in the task of its call. Most indexed queries finish there, without a queue or a thread
//!    switch.
//! 2. If it takes too long, it waits for a slot and restarts on a worker thread, with the same snapshot. One certificate
//!    can use only a share of the slots and of the queue.
//! 3. A worker runs in short turns of its certificate (`cpu`). A long scan also uses idle cores (`source/rounds.rs`).
//! 4. A worker keeps each message until the client asks for it. If the client is slow and another query is waiting for a
//!    slot, the worker aborts its query.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use futures::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use parking_lot::Mutex;
use rookery_base::{
    cpu::{Account, Turn},
    names::Thumbprint,
};
use rookery_proto::{
    Reason,
    document::v1::QueryDocumentsResponse,
    log::v1::Refusal,
    refusal::{refusal, with},
};
use rookery_state::results::Stop;
use tokio::{
    runtime::Handle,
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot},
    task::spawn_blocking,
    time::{timeout, timeout_at},
};

use super::{
    Error, Request, Result, Snapshot,
    execute::Execution,
    meter::{Host, QueryBudget},
    slow::SlowQueries,
};
use crate::limits;

/// A request for the next message.
type Demand = oneshot::Sender<QueryDocumentsResponse>;

/// The queries of one node.
pub struct Scheduler {
    node: Quota,
    certificates: Mutex<BTreeMap<Option<Thumbprint>, Weak<Quota>>>,
    /// The number of queries that have a per-certificate slot and are waiting for a node-wide slot.
    waiting: AtomicUsize,
    stall_max: Duration,
    slow: SlowQueries,
}

struct Quota {
    /// Permits for running and waiting queries.
    admitted: Arc<Semaphore>,
    running: Arc<Semaphore>,
}

impl Quota {
    fn new(admitted: usize, running: usize) -> Self {
        Self {
            admitted: Arc::new(Semaphore::new(admitted)),
            running: Arc::new(Semaphore::new(running)),
        }
    }
}

/// A query's place in the queue, and later its slot.
struct Ticket {
    permits: Vec<OwnedSemaphorePermit>,
    certificate: Arc<Quota>,
    account: Arc<Account>,
    owner: Option<Thumbprint>,
}

impl Default for Scheduler {
    fn default() -> Self {
        Self {
            node: Quota::new(limits::QUERIES_ADMITTED_MAX, limits::QUERIES_RUNNING_MAX),
            certificates: Mutex::default(),
            waiting: AtomicUsize::new(0),
            stall_max: limits::QUERY_STALL_MAX,
            slow: SlowQueries::default(),
        }
    }
}

impl Scheduler {
    /// Creates a scheduler that logs the queries that take at least `slow_query`. Zero disables that log.
    #[must_use]
    pub fn new(slow_query: Duration) -> Self {
        Self { slow: SlowQueries::new(slow_query), ..Self::default() }
    }

    /// Starts a query for the certificate `owner`, and returns its messages. Dropping the stream cancels the query.
    ///
    /// # Errors
    /// Fails if the requested index cannot be used, if the queue is full, or if the query fails immediately.
    pub fn start(
        self: &Arc<Self>,
        request: Request,
        snapshot: Snapshot,
        owner: Option<Thumbprint>,
        deadline: Instant,
    ) -> Result<BoxStream<'static, Result<QueryDocumentsResponse, Stop>>, Stop> {
        let budget = QueryBudget { reads_max: request.reads_max, ..QueryBudget::until(deadline) };
        let execution = Execution::new(request, snapshot, budget).map_err(Error::into_stop)?;
        let result =
            execution.run(&Inline { until: Instant::now() + limits::QUERY_INLINE_TIME_MAX });
        if !matches!(result, Err(Error::Interrupted)) {
            self.slow.note(&execution, owner, result.as_ref().err(), Duration::ZERO);
            let message = result.map_err(Error::into_stop)?;
            return Ok(stream::iter([Ok(message)]).boxed());
        }
        let ticket = self.admit(owner)?;
        let (demands, receiver) = mpsc::channel::<Demand>(1);
        let (alive, cancelled) = oneshot::channel();
        // A separate task keeps the queue moving even if the stream is not polled.
        let task = tokio::spawn(self.clone().run(execution, ticket, receiver, cancelled));
        let messages = stream::try_unfold(Some((demands, task, alive)), |state| async move {
            let Some((demands, mut task, alive)) = state else { return Ok(None) };
            let (demand, reply) = oneshot::channel::<QueryDocumentsResponse>();
            drop(demands.try_send(demand)); // If the query has failed, its task has the error.
            tokio::select! {
                biased;
                Ok(message) = reply => {
                    let rest = message.summary.is_none().then_some((demands, task, alive));
                    Ok(Some((message, rest)))
                }
                Ok(Err(error)) = &mut task => Err(error),
                else => Err(Error::Interrupted),
            }
        });
        Ok(messages.map_err(Error::into_stop).boxed())
    }

    fn admit(&self, owner: Option<Thumbprint>) -> Result<Ticket, Refusal> {
        let mut certificates = self.certificates.lock();
        certificates.retain(|_, quota| quota.strong_count() > 0);
        let certificate = certificates.get(&owner).and_then(Weak::upgrade).unwrap_or_else(|| {
            let admitted = limits::QUERIES_ADMITTED_PER_CERTIFICATE_MAX;
            Arc::new(Quota::new(admitted, limits::QUERIES_RUNNING_PER_CERTIFICATE_MAX))
        });
        certificates.insert(owner, Arc::downgrade(&certificate));
        let enter = |quota: &Quota| quota.admitted.clone().try_acquire_owned().map_err(|_| busy());
        let permits = vec![enter(&certificate)?, enter(&self.node)?];
        Ok(Ticket { permits, certificate, account: Account::of(owner.into()), owner })
    }

    async fn wait_for_slot(&self, ticket: &mut Ticket) {
        // The semaphores are never closed.
        let own = ticket.certificate.running.clone().acquire_owned().await;
        let _waiting = Waiting::new(&self.waiting);
        let shared = self.node.running.clone().acquire_owned().await;
        ticket.permits.extend([own, shared].into_iter().flatten());
    }

    async fn run(
        self: Arc<Self>,
        execution: Execution,
        mut ticket: Ticket,
        demands: mpsc::Receiver<Demand>,
        cancelled: oneshot::Receiver<()>,
    ) -> Result<()> {
        let budget = execution.budget;
        tokio::select! {
            waited = timeout_at(budget.page_deadline.into(), self.wait_for_slot(&mut ticket)) => {
                waited.map_err(|_| busy())?;
            }
            _ = cancelled => return Err(Error::Interrupted),
        }
        let worker = Worker {
            scheduler: self,
            runtime: Handle::current(),
            budget,
            demands: RefCell::new(demands),
            turn: RefCell::new(None),
            stalled: Cell::new(Duration::ZERO),
            ticket,
        };
        let thread = spawn_blocking(move || {
            let result = execution.run(&worker);
            let (owner, stalled) = (worker.ticket.owner, worker.stalled.get());
            worker.scheduler.slow.note(&execution, owner, result.as_ref().err(), stalled);
            worker.send(result?)
        });
        thread.await.unwrap_or(Err(Error::Interrupted))
    }

    fn is_slot_needed(&self) -> bool {
        self.waiting.load(Ordering::Relaxed) > 0 && self.node.running.available_permits() == 0
    }
}

/// A guard that counts one query as waiting.
struct Waiting<'a>(&'a AtomicUsize);

impl<'a> Waiting<'a> {
    fn new(count: &'a AtomicUsize) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        Self(count)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Runs a query on a thread of the async runtime. The query must not block that thread.
struct Inline {
    until: Instant,
}

impl Host for Inline {
    fn checkpoint(&self, bytes: usize) -> Result<()> {
        let is_cheap = bytes < limits::QUERY_INLINE_STEP_BYTES_MAX && Instant::now() < self.until;
        if is_cheap { Ok(()) } else { Err(Error::Interrupted) }
    }

    fn send(&self, _: QueryDocumentsResponse) -> Result<()> {
        Err(Error::Interrupted)
    }
}

/// Runs a query on a blocking thread.
struct Worker {
    scheduler: Arc<Scheduler>,
    runtime: Handle,
    budget: QueryBudget,
    demands: RefCell<mpsc::Receiver<Demand>>,
    /// The permit to use a core, and the end of the time slice.
    turn: RefCell<Option<(Turn, Instant)>>,
    /// The total time spent waiting for the client.
    stalled: Cell<Duration>,
    ticket: Ticket,
}

impl Host for Worker {
    fn checkpoint(&self, _: usize) -> Result<()> {
        if self.demands.borrow().is_closed() {
            return Err(Error::Interrupted);
        }
        let mut turn = self.turn.borrow_mut();
        if turn.as_ref().is_none_or(|(_, until)| Instant::now() >= *until) {
            *turn = None;
            let next = self.runtime.block_on(self.ticket.account.clone().turn());
            *turn = Some((next.on_this_thread(), Instant::now() + limits::QUERY_TIME_SLICE));
        }
        Ok(())
    }

    fn spare_turn(&self) -> Option<Turn> {
        // Otherwise a helper could take the core that this thread is about to need.
        let has_own_turn = self.turn.borrow().is_some();
        if has_own_turn { self.ticket.account.spare_turn() } else { None }
    }

    fn send(&self, message: QueryDocumentsResponse) -> Result<()> {
        *self.turn.borrow_mut() = None;
        let mut demands = self.demands.borrow_mut();
        loop {
            let since = Instant::now();
            let demand =
                self.runtime.block_on(timeout(limits::QUERY_STALL_CHECK_INTERVAL, demands.recv()));
            self.stalled.update(|total| total + since.elapsed());
            if let Ok(demand) = demand {
                return demand
                    .and_then(|demand| demand.send(message).ok())
                    .ok_or(Error::Interrupted);
            }
            self.budget.check_deadline()?;
            if self.stalled.get() >= self.scheduler.stall_max && self.scheduler.is_slot_needed() {
                let why = "the query was aborted because its rows were read too slowly while other queries were \
                           waiting; read them faster, or request smaller pages";
                return Err(retryable(refusal(Reason::LimitExceeded, why)).into());
            }
        }
    }
}

/// Returns the error for a query that the node has no capacity for.
#[must_use]
pub fn busy() -> Refusal {
    let why = "this node is running too many queries, in total or for this certificate; retry in a moment";
    retryable(refusal(Reason::LimitExceeded, why))
}

pub(super) fn retryable(refusal: Refusal) -> Refusal {
    with(refusal, "retry_after_ms", limits::QUERY_RETRY_DELAY.as_millis())
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;
    use crate::testing::{Database, message, reader};

    type Messages = BoxStream<'static, Result<QueryDocumentsResponse, Stop>>;

    fn start(scheduler: &Arc<Scheduler>, database: &Database, text: &str) -> Messages {
        let request = Request::new(message(text), reader()).unwrap();
        scheduler
            .start(request, database.snapshot(), None, Instant::now() + limits::DEADLINE_MAX)
            .unwrap()
    }

    async fn next(messages: &mut Messages) -> Result<QueryDocumentsResponse, Stop> {
        timeout(Duration::from_secs(20), messages.next()).await.unwrap().unwrap()
    }

    fn with_one_slot(stall_max: Duration) -> Arc<Scheduler> {
        Arc::new(Scheduler { node: Quota::new(3, 1), stall_max, ..Scheduler::default() })
    }

    #[test]
    fn one_certificate_cannot_take_all_slots_or_the_whole_queue() {
        let scheduler = Scheduler::default();
        let fill = |name: &[u8], attempts: usize| {
            let owner = Some(Thumbprint::of(name));
            let mut tickets: Vec<_> =
                (0..attempts).filter_map(|_| scheduler.admit(owner).ok()).collect();
            let running = tickets
                .iter_mut()
                .filter_map(|it| scheduler.wait_for_slot(it).now_or_never())
                .count();
            ((tickets.len(), running), tickets)
        };
        let (a, b, c) = (fill(b"a", 100), fill(b"b", 10), fill(b"c", 100));
        assert_eq!([a.0, b.0, c.0], [(64, 4), (10, 4), (64, 4)]);
        drop((a, b, c));
        assert_eq!(fill(b"c", 100).0, (64, 4));
        assert_eq!(scheduler.certificates.lock().len(), 1);
    }

    #[tokio::test]
    async fn slow_reader_loses_its_slot_to_a_waiting_query() {
        let json = format!(r#"{{"a":"{}"}}"#, "x".repeat(600_000));
        let database = Database::with(&[&json, &json]);
        let scheduler = with_one_slot(Duration::ZERO);
        let mut slow = start(&scheduler, &database, "from C");
        assert_eq!(next(&mut slow).await.unwrap().rows.len(), 1);
        let mut other = start(&scheduler, &database, "from C limit 1");
        assert!(next(&mut other).await.unwrap().summary.is_some());
        assert!(
            matches!(next(&mut slow).await, Err(Stop::Refused(it)) if it.message.contains("too slowly"))
        );
    }

    #[tokio::test]
    async fn expensive_query_lets_cheap_ones_pass_and_stops_when_dropped() {
        let json = format!(r#"{{"a":[{}1]}}"#, "111,".repeat(90_000));
        let database = Database::with(&[&json, "{}"]);
        let scheduler = with_one_slot(Duration::MAX);
        let expensive = start(&scheduler, &database, "from C where a[] < a[].b");
        while scheduler.node.running.available_permits() > 0 {
            tokio::task::yield_now().await;
        }
        let cheap = start(&scheduler, &database, "from C where id() = '2'").next().now_or_never();
        assert_eq!(cheap.unwrap().unwrap().unwrap().rows.len(), 1);
        let mut waiting = start(&scheduler, &database, "from C");
        drop(expensive);
        assert_eq!(next(&mut waiting).await.unwrap().rows.len(), 2);
    }
}
