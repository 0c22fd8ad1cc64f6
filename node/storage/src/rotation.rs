//! The background thread for key rotations. It reseals records with the new key, one group at a time, in small steps
//! with a delay between them.
//!
//! The thread does not store its progress on disk. The keyring shows which rotations are incomplete (groups with two
//! keys), and each record contains the version of its key. After a restart, the thread reads all records again and
//! skips those that already use the new key.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use parking_lot::{Condvar, Mutex};
use rookery_base::names::GroupId;
use rookery_state::storage::{Error, Result, Store as _};

use super::{OldKeyUsage, Rocks, Step, Walk};

/// After each step, the thread sleeps for this multiple of the step's duration. This leaves most disk and CPU time for
/// other work.
const REST_FACTOR: u32 = 3;
const REST_MIN: Duration = Duration::from_millis(1);
/// Maximum delay after a step. Also the polling interval while waiting for earlier readers to finish.
const REST_MAX: Duration = Duration::from_millis(500);

/// The key that a rotation replaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// The data key of a group.
    Group(GroupId),
    /// The key that encrypts the storage engine's files.
    Files,
}

/// The phase of a rotation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Phase {
    /// Waiting for another rotation to complete.
    Queued,
    /// Records are being resealed, or files rewritten.
    Resealing,
    /// No record uses the older key any more. Holds the number of readers that must finish before the key is destroyed.
    Waiting(usize),
    /// Holds the number of files that can only be rewritten at the next startup, after which the older key is
    /// destroyed.
    NextStart(u64),
    /// The older key has been destroyed.
    Done,
    /// Stopped with this error message, e.g. because a record failed authentication or the storage failed. The older
    /// key is kept.
    Stopped(String),
}

/// The progress of a rotation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Progress {
    /// The current phase.
    pub phase: Phase,
    /// Number of records that used an older key when this process started or resumed the rotation.
    pub records: u64,
    /// Number of records that this process has resealed since then.
    pub resealed: u64,
}

/// A callback that reseals data stored outside the tables but encrypted with the node's own data key.
pub(crate) type ResealCallback = Box<dyn Fn() -> Result<()> + Send + Sync>;

/// Rotates keys in the background. Dropping this value stops the background thread.
pub struct Rotation {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

struct Shared {
    store: Arc<Rocks>,
    /// For the cluster group: reseals the sentinel, the sealing key and the node's certificates.
    others: ResealCallback,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    queue: VecDeque<Subject>,
    progress: BTreeMap<Subject, Progress>,
    /// True while files are being rewritten. This can take a long time, so it is cancelled on shutdown.
    rewriting: bool,
    closing: bool,
}

impl Rotation {
    /// Starts the thread, which first resumes any rotations interrupted by a shutdown or crash.
    ///
    /// # Errors
    /// [`Error::Engine`] if the thread cannot be started.
    pub fn start(store: Arc<Rocks>, others: ResealCallback) -> Result<Self> {
        let mut state = State::default();
        for group in store.rotating() {
            tracing::info!(%group, "resuming a data key rotation");
            state.enqueue(Subject::Group(group));
        }
        if store.file_key_versions().len() > 1 {
            state.enqueue(Subject::Files);
        }
        let (state, changed) = (Mutex::new(state), Condvar::new());
        let shared = Arc::new(Shared { store, others, state, changed });
        let working = Arc::clone(&shared);
        let thread = thread::Builder::new()
            .name("rotation".to_owned())
            .spawn(move || working.run())
            .map_err(|error| {
                Error::Engine(format!("cannot start the key rotation thread: {error}"))
            })?;
        Ok(Self { shared, thread: Some(thread) })
    }

    /// Creates a new key, which all later writes use, and starts replacing the older key. If an earlier rotation of the
    /// same key is not complete, returns false and creates no key. If that rotation has stopped with an error, it is
    /// retried.
    ///
    /// # Errors
    /// [`Error::NoKey`] if the group has no data key; [`Error::Folder`] if the keyring cannot be written.
    pub fn rotate(&self, subject: Subject) -> Result<bool> {
        let mut state = self.shared.state.lock();
        let store = &self.shared.store;
        let keys = match subject {
            Subject::Group(group) if !store.has_key(group) => return Err(Error::NoKey(group)),
            Subject::Group(group) => usize::from(store.rotating().contains(&group)) + 1,
            Subject::Files => store.file_key_versions().len(),
        };
        if keys > 1 {
            // Retries the earlier rotation if it has stopped with an error.
            let stopped = |it: &Progress| matches!(it.phase, Phase::Stopped(_));
            if state.progress.get(&subject).is_some_and(stopped) {
                state.enqueue(subject);
                self.shared.changed.notify_all();
            }
            return Ok(false);
        }
        match subject {
            Subject::Group(group) => store.rotate_key(group)?,
            Subject::Files => store.rotate_file_key()?,
        }
        state.enqueue(subject);
        self.shared.changed.notify_all();
        Ok(true)
    }

    /// Returns the progress of all rotations since this process started.
    #[must_use]
    pub fn progress(&self) -> BTreeMap<Subject, Progress> {
        self.shared.state.lock().progress.clone()
    }
}

impl Drop for Rotation {
    fn drop(&mut self) {
        let rewriting = {
            let mut state = self.shared.state.lock();
            state.closing = true;
            state.rewriting
        };
        self.shared.changed.notify_all();
        if rewriting {
            self.shared.store.stop_compactions();
        }
        if let Some(thread) = self.thread.take() {
            // If the thread panicked, the panic has already been reported.
            let _ = thread.join();
        }
    }
}

impl State {
    fn enqueue(&mut self, subject: Subject) {
        self.queue.push_back(subject);
        let queued = Progress { phase: Phase::Queued, records: 0, resealed: 0 };
        self.progress.insert(subject, queued);
    }
}

/// Why a rotation stopped early: shutdown or an error.
enum Interruption {
    Closing,
    Failed(Error),
}

impl From<Error> for Interruption {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

impl Shared {
    fn run(&self) {
        while let Some(subject) = self.next() {
            let ended = match subject {
                Subject::Group(group) => self.reseal(group),
                Subject::Files => self.rewrite_files(),
            };
            let phase = match ended {
                Ok(phase) => phase,
                Err(Interruption::Closing) => return,
                // The group and all its keys were deleted in the meantime.
                Err(Interruption::Failed(Error::NoKey(_))) => Phase::Done,
                Err(Interruption::Failed(error)) => {
                    tracing::error!(?subject, %error, "key rotation stopped; keeping the old key");
                    Phase::Stopped(error.to_string())
                }
            };
            if phase == Phase::Done {
                tracing::info!(?subject, "key rotation completed; the old key was destroyed");
            }
            self.tell(subject, |progress| progress.phase = phase.clone());
        }
    }

    /// Waits for the next rotation. Returns `None` if the thread must exit.
    fn next(&self) -> Option<Subject> {
        let mut state = self.state.lock();
        while !state.closing {
            if let Some(subject) = state.queue.pop_front() {
                return Some(subject);
            }
            self.changed.wait(&mut state);
        }
        None
    }

    fn reseal(&self, group: GroupId) -> std::result::Result<Phase, Interruption> {
        let subject = Subject::Group(group);
        let mut first = true;
        let unused = loop {
            match self.store.older_records(group)? {
                OldKeyUsage::ByNone(unused) => break unused,
                OldKeyUsage::By(records) if first => self.tell(subject, |progress| {
                    *progress = Progress { phase: Phase::Resealing, records, resealed: 0 };
                }),
                OldKeyUsage::By(_) => {}
            }
            first = false;
            self.walk(group)?;
        };
        if group == GroupId::CLUSTER {
            (self.others)()?;
        }
        loop {
            let readers = self.store.destroy_older_keys(&unused)?;
            if readers == 0 {
                return Ok(Phase::Done);
            }
            self.tell(subject, |progress| progress.phase = Phase::Waiting(readers));
            self.rest(REST_MAX)?;
        }
    }

    /// Reads all records of a group once, and reseals those that use an older key.
    fn walk(&self, group: GroupId) -> std::result::Result<(), Interruption> {
        let mut walk = Walk::default();
        loop {
            let began = Instant::now();
            match self.store.reseal_step(group, &mut walk)? {
                Step::Finished => return Ok(()),
                Step::Busy => {}
                Step::Walked { resealed } => self.tell(Subject::Group(group), |progress| {
                    progress.resealed += resealed as u64;
                }),
            }
            self.rest((began.elapsed() * REST_FACTOR).clamp(REST_MIN, REST_MAX))?;
        }
    }

    fn rewrite_files(&self) -> std::result::Result<Phase, Interruption> {
        self.tell(Subject::Files, |progress| progress.phase = Phase::Resealing);
        if self.store.retire_file_keys()? > 0 {
            {
                let mut state = self.state.lock();
                if state.closing {
                    return Err(Interruption::Closing);
                }
                state.rewriting = true;
            }
            let rewritten = self.store.rewrite_files();
            let mut state = self.state.lock();
            state.rewriting = false;
            if state.closing {
                return Err(Interruption::Closing);
            }
            drop(state);
            rewritten?;
        }
        Ok(match self.store.retire_file_keys()? {
            0 => Phase::Done,
            files => Phase::NextStart(files),
        })
    }

    fn tell(&self, subject: Subject, change: impl FnOnce(&mut Progress)) {
        if let Some(progress) = self.state.lock().progress.get_mut(&subject) {
            change(progress);
        }
    }

    /// Sleeps for `time`, but returns an error immediately if the thread must exit.
    fn rest(&self, time: Duration) -> std::result::Result<(), Interruption> {
        let until = Instant::now() + time;
        let mut state = self.state.lock();
        while !state.closing {
            if self.changed.wait_until(&mut state, until).timed_out() {
                return Ok(());
            }
        }
        Err(Interruption::Closing)
    }
}

#[cfg(test)]
mod tests;
