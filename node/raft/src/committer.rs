//! Writes the logs of several groups: one thread, one write and one fsync for all currently queued jobs (group commit).
//!
//! ```text
//! group 2  append, vote ─┐
//! group 7  append ───────┼─> bounded queue ─> committer ─> one batch, synced ─> sentinel ─> responses, in order
//! group 9  purge ────────┘
//! ```
//!
//! 1. The committer takes the first job and any others already queued, up to a limit. It never waits for a timer: a
//!    single append is written immediately, and appends that arrive during an fsync share the next one.
//! 2. Before a log is truncated, the sentinel records its new length durably.
//! 3. All changes go into one batch, which is synced if any job requires it. A truncation begins a new batch.
//! 4. The sentinel records the new end of each log.
//! 5. The jobs are acknowledged in order. If there are several appends to one log, the acknowledgement of the last one
//!    covers all of them.
//!
//! The first error is fatal: nothing is written after it, every waiting or later job fails, and the node stops. A retry
//! would not be safe, because an fsync that succeeds after a failed one does not prove that the data is on disk.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
    thread::{self, JoinHandle},
    time::Instant,
};

use parking_lot::Mutex;
use rookery_base::fault_point;
use rookery_proto::log::v1::SentinelGroup;
use rookery_state::storage::{self, Batch, Change, Durability, Store};
use rookery_storage::Sentinel;
use tokio::sync::{
    OwnedSemaphorePermit, Semaphore,
    mpsc::{self, error::TryRecvError},
};

use crate::limits;

/// Records the length of each log, so that a log that was shortened while the node was stopped is detected.
pub trait Watermarks: Send + 'static {
    /// Records that these logs will be truncated to the given length. Returns when this record is durable.
    ///
    /// # Errors
    /// Fails if the lengths cannot be written. The node must then stop.
    fn before_cut(&mut self, groups: Vec<SentinelGroup>) -> storage::Result<()>;

    /// Records that these logs are synced up to the given length.
    ///
    /// # Errors
    /// Fails if the lengths cannot be written. The node must then stop.
    fn synced(&mut self, groups: Vec<SentinelGroup>) -> storage::Result<()>;
}

impl Watermarks for Arc<Sentinel> {
    fn before_cut(&mut self, groups: Vec<SentinelGroup>) -> storage::Result<()> {
        self.record_durably(groups)
    }

    fn synced(&mut self, groups: Vec<SentinelGroup>) -> storage::Result<()> {
        self.record(groups)
    }
}

/// The effect of a job on the length of its log.
#[derive(Debug)]
pub(crate) enum Mark {
    /// The sentinel does not need to record anything for this job.
    None,
    /// The job saves this vote and leaves the log's length unchanged.
    Voted(SentinelGroup),
    /// Once the job is synced, the log ends here.
    Appended(SentinelGroup),
    /// The log is truncated to end here.
    Cut(SentinelGroup),
}

type Completion = Box<dyn FnOnce(io::Result<()>) + Send>;

/// Changes to the log of one group.
pub(crate) struct Job {
    pub(crate) changes: Vec<Change>,
    pub(crate) durability: Durability,
    pub(crate) mark: Mark,
    /// Called from the committer's thread once the changes have been written with the requested durability, or the
    /// write has failed.
    pub(crate) done: Completion,
    /// Whether to skip `done` if a later append to the same log succeeds in the same write. openraft treats the last
    /// position as covering all earlier ones, and sending two notifications back to back delays both by a millisecond.
    pub(crate) implied_by_later: bool,
}

impl Job {
    /// Returns the group whose log the job appends to.
    fn appends_to(&self) -> Option<u64> {
        match &self.mark {
            Mark::Appended(end) => Some(end.group),
            Mark::None | Mark::Voted(_) | Mark::Cut(_) => None,
        }
    }
}

struct QueuedJob {
    job: Job,
    bytes: usize,
    room: OwnedSemaphorePermit,
}

/// The only writer of its logs. Its thread exits when the last handle is dropped.
pub struct Committer {
    queue: Option<mpsc::Sender<QueuedJob>>,
    /// Free space in the queue, in KiB.
    room: Arc<Semaphore>,
    failure: Arc<OnceLock<String>>,
    /// When the current write began; `None` while idle.
    writing: Arc<Mutex<Option<Instant>>>,
    /// Bytes of recent entries that the logs keep in memory.
    cached_bytes: AtomicUsize,
    thread: Option<JoinHandle<()>>,
}

const KIB: usize = 1024;
const QUEUE_KIB_MAX: usize = limits::COMMIT_QUEUE_BYTES_MAX / KIB;

impl Committer {
    /// Starts the thread. `on_fatal` is called at most once, from that thread. The process must then exit.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn start(
        store: Arc<dyn Store>,
        watermarks: impl Watermarks,
        on_fatal: impl FnOnce(String) + Send + 'static,
    ) -> io::Result<Arc<Self>> {
        let (queue, jobs) = mpsc::channel(limits::COMMIT_QUEUE_JOBS_MAX);
        let failure = Arc::new(OnceLock::new());
        let mut writer = Writer {
            store,
            watermarks: Box::new(watermarks),
            alarm: Alarm { failure: Arc::clone(&failure), on_fatal: Some(Box::new(on_fatal)) },
            writing: Arc::default(),
        };
        let writing = Arc::clone(&writer.writing);
        let thread =
            thread::Builder::new().name("committer".to_owned()).spawn(move || writer.run(jobs))?;
        Ok(Arc::new(Self {
            queue: Some(queue),
            room: Arc::new(Semaphore::new(QUEUE_KIB_MAX)),
            failure,
            writing,
            cached_bytes: AtomicUsize::new(0),
            thread: Some(thread),
        }))
    }

    /// Returns the error that stopped the committer, or `None` if there was none.
    #[must_use]
    pub fn failure(&self) -> Option<&str> {
        self.failure.get().map(String::as_str)
    }

    /// Returns when the current write began, or `None` if no write is in progress.
    #[must_use]
    pub fn writing_since(&self) -> Option<Instant> {
        *self.writing.lock()
    }

    /// Returns the number of queued jobs, for metrics.
    #[must_use]
    pub fn queued(&self) -> usize {
        self.queue.as_ref().map_or(0, |queue| queue.max_capacity() - queue.capacity())
    }

    /// Queues a job behind all earlier ones. Waits while the queue is full.
    pub(crate) async fn submit(&self, job: Job) -> io::Result<()> {
        let bytes = job.changes.iter().map(bytes_of).sum::<usize>();
        let kib = (bytes / KIB + 1).min(QUEUE_KIB_MAX);
        let kib = u32::try_from(kib).unwrap_or(u32::MAX);
        let stopped =
            || io::Error::other(self.failure().unwrap_or("the Raft log writer has stopped"));
        let room = Arc::clone(&self.room).acquire_many_owned(kib).await.map_err(|_| stopped())?;
        let queue = self.queue.as_ref().ok_or_else(stopped)?;
        queue.send(QueuedJob { job, bytes, room }).await.map_err(|_| stopped())
    }

    /// Waits until everything that was queued before this call is written.
    pub async fn drained(&self) -> io::Result<()> {
        let (written, heard) = tokio::sync::oneshot::channel();
        let done: Completion = Box::new(move |result| drop(written.send(result))); // The caller may have given up.
        let (changes, mark) = (Vec::new(), Mark::None);
        let durability = Durability::Buffered;
        self.submit(Job { changes, durability, mark, done, implied_by_later: false }).await?;
        heard.await.map_err(|_| io::Error::other("the Raft log writer has stopped"))?
    }

    pub(crate) fn cached_bytes(&self) -> &AtomicUsize {
        &self.cached_bytes
    }

    /// Returns whether the logs keep more in memory than [`limits::LOG_CACHE_BYTES_MAX`].
    pub(crate) fn cache_is_full(&self) -> bool {
        self.cached_bytes.load(Ordering::Relaxed) > limits::LOG_CACHE_BYTES_MAX
    }
}

impl Drop for Committer {
    fn drop(&mut self) {
        self.queue = None;
        // The committer's own thread may drop the last handle, together with a log. A thread cannot join itself.
        if let Some(thread) = self.thread.take()
            && thread.thread().id() != thread::current().id()
        {
            // If the thread panicked, `Alarm` has already reported it.
            let _ = thread.join();
        }
    }
}

fn bytes_of(change: &Change) -> usize {
    match change {
        Change::Put(_, key, value) => key.len() + value.len(),
        Change::Delete(_, key) => key.len(),
        Change::DeleteRange(_, from, to) => from.len() + to.as_ref().map_or(0, Vec::len),
    }
}

/// A guard that reports the committer's first error or panic as fatal. After that, no write can be acknowledged.
struct Alarm {
    failure: Arc<OnceLock<String>>,
    on_fatal: Option<Box<dyn FnOnce(String) + Send>>,
}

impl Alarm {
    fn raise(&mut self, why: String) {
        if self.failure.set(why.clone()).is_ok()
            && let Some(on_fatal) = self.on_fatal.take()
        {
            on_fatal(why);
        }
    }
}

impl Drop for Alarm {
    fn drop(&mut self) {
        if thread::panicking() {
            self.raise("the Raft log writer panicked".to_owned());
        }
    }
}

struct Writer {
    store: Arc<dyn Store>,
    watermarks: Box<dyn Watermarks>,
    alarm: Alarm,
    writing: Arc<Mutex<Option<Instant>>>,
}

impl Writer {
    fn run(&mut self, mut jobs: mpsc::Receiver<QueuedJob>) {
        while let Some(first) = jobs.blocking_recv() {
            let mut run = vec![first];
            drain(&mut jobs, &mut run);
            let (jobs, rooms): (Vec<_>, Vec<_>) =
                run.into_iter().map(|queued| (queued.job, queued.room)).unzip();
            *self.writing.lock() = Some(Instant::now());
            self.commit(jobs);
            *self.writing.lock() = None;
            drop(rooms);
        }
    }

    fn commit(&mut self, mut jobs: Vec<Job>) {
        while !jobs.is_empty() {
            // A truncation begins a new write: earlier appends must be on disk before the sentinel records the
            // truncation.
            let cut = jobs.iter().skip(1).position(|job| matches!(job.mark, Mark::Cut(_)));
            let later = cut.map(|at| jobs.split_off(at + 1)).unwrap_or_default();
            self.commit_together(std::mem::replace(&mut jobs, later));
        }
    }

    fn commit_together(&mut self, jobs: Vec<Job>) {
        let implied = implied(&jobs);
        let (writes, dones): (Vec<_>, Vec<_>) =
            jobs.into_iter().map(|job| ((job.changes, job.durability, job.mark), job.done)).unzip();
        if self.alarm.failure.get().is_none()
            && let Err(error) = self.write(writes)
        {
            self.alarm.raise(error.to_string());
        }
        for (done, is_implied) in dones.into_iter().zip(implied) {
            let result = self.result();
            if result.is_err() || !is_implied {
                done(result);
            }
        }
    }

    fn result(&self) -> io::Result<()> {
        self.alarm.failure.get().map_or(Ok(()), |why| Err(io::Error::other(why.clone())))
    }

    /// Writes the changes as one batch and updates the sentinel (steps 2 to 4 of the module documentation).
    fn write(&mut self, writes: Vec<(Vec<Change>, Durability, Mark)>) -> storage::Result<()> {
        let mut batch = Batch::default();
        let mut together = Durability::Buffered;
        let mut cuts = Vec::new();
        let mut ends = BTreeMap::new();
        let mut appended = false;
        for (changes, durability, mark) in writes {
            batch.changes.extend(changes);
            if durability == Durability::Synced {
                together = Durability::Synced;
            }
            match mark {
                Mark::None => {}
                Mark::Voted(end) => drop(ends.insert(end.group, end)),
                Mark::Appended(end) => {
                    appended = true;
                    ends.insert(end.group, end);
                }
                Mark::Cut(end) => {
                    cuts.push(end);
                    ends.insert(end.group, end);
                }
            }
        }
        if !cuts.is_empty() {
            self.watermarks.before_cut(cuts)?;
        }
        self.store.write(batch, together)?;
        if appended {
            fault_point!("log-append-after").map_err(storage::Error::file)?;
        }
        if !ends.is_empty() {
            self.watermarks.synced(ends.into_values().collect())?;
        }
        Ok(())
    }
}

/// Returns, for each job, whether a later job's acknowledgement covers it.
fn implied(jobs: &[Job]) -> Vec<bool> {
    let mut later = BTreeSet::new();
    let is_implied = |job: &Job| {
        job.appends_to().is_some_and(|group| !later.insert(group) && job.implied_by_later)
    };
    let mut implied: Vec<_> = jobs.iter().rev().map(is_implied).collect();
    implied.reverse();
    implied
}

/// Adds jobs that are already queued, up to the limits for one write.
fn drain(jobs: &mut mpsc::Receiver<QueuedJob>, run: &mut Vec<QueuedJob>) {
    let mut bytes = run.iter().map(|queued| queued.bytes).sum::<usize>();
    while run.len() < limits::COMMIT_QUEUE_JOBS_MAX && bytes < limits::COMMIT_BYTES_MAX {
        match jobs.try_recv() {
            Ok(queued) => {
                bytes += queued.bytes;
                run.push(queued);
            }
            Err(TryRecvError::Empty | TryRecvError::Disconnected) => return,
        }
    }
}
