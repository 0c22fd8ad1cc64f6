//! Applies committed entries of one group to its state.
//!
//! Entries are applied in runs of limited size and time. Each run of a database is heavy work (`cpu`). The machine
//! applies a run to an overlay in memory, then:
//! 1. in a database group, the proposers get their responses;
//! 2. one batch writes the changes, the new position, the membership and the state hash;
//! 3. the machine publishes its changes, and tasks that wait for an index are notified;
//! 4. in the cluster group, the proposers get their responses, now that their changes are in effect.
//!
//! It is safe to respond before the write: the entry is synced on a majority, so it cannot be lost, and a read that
//! begins after the response waits for step 3.
//!
//! The batch does not need a sync. After a power failure, the store contains a prefix of the write sequence. If the
//! last batches are lost, their entries are applied again: these were synced before, and are only purged after the
//! batch that applies them.

use std::{
    io,
    panic::{self, AssertUnwindSafe},
    sync::Arc,
    time::{Duration, Instant},
};

use futures::{FutureExt, Stream, StreamExt};
use openraft::{
    EntryPayload, OptionalSend, RaftSnapshotBuilder,
    storage::{ApplyResponder, EntryResponder, RaftStateMachine},
};
use parking_lot::Mutex;
use prost::Message;
use rookery_base::{
    cpu::{Account, Owner, Turn},
    fault_point,
    names::{GroupId, Thumbprint},
    os,
};
use rookery_proto::{Reason, log::v1 as log};
use rookery_state::{
    results::{self, COMMAND_VERSION},
    storage::{self, Batch, Overlay, Read, Space},
};

use super::{
    applied::{AppliedRecord, GroupState},
    log_sizes::LogSizes,
    snapshot::{self, Snapshot, SnapshotData, SnapshotSource},
};
use crate::{
    limits,
    types::{CommandBytes, Entry, LogId, Outcome, SnapshotMeta, StoredMembership, Types},
};

/// Why a state machine cannot continue. A refused command produces a reply, never an error.
#[derive(Debug, thiserror::Error)]
pub enum MachineError {
    /// The storage failed, or contains data that cannot be authenticated.
    #[error(transparent)]
    Storage(#[from] storage::Error),
    /// The entry cannot be decoded: a newer version wrote it, or it is damaged.
    #[error("log entry {index} cannot be applied: {why}")]
    Entry {
        /// Log index.
        index: u64,
        /// What is wrong with the entry.
        why: String,
    },
    /// The applied state record cannot be decoded.
    #[error("the applied-state record of group {group} {why}")]
    Record {
        /// The group.
        group: GroupId,
        /// What is wrong with the record, phrased to complete the error message.
        why: &'static str,
    },
}

impl From<MachineError> for io::Error {
    fn from(error: MachineError) -> Self {
        match &error {
            MachineError::Storage(_) => Self::other(error),
            MachineError::Entry { .. } | MachineError::Record { .. } => {
                Self::new(io::ErrorKind::InvalidData, error)
            }
        }
    }
}

/// The deterministic part of a group: applies commands to its state.
pub trait Machine: Send + Sync + 'static {
    /// Applies one command. A refusal is also returned as `Applied`.
    ///
    /// # Errors
    /// Fails if the command cannot be processed, for example after a storage error. The group must then stop on this
    /// node.
    fn apply(
        &self,
        index: u64,
        command: &log::Command,
        state: &mut Overlay<'_>,
    ) -> Result<log::Applied, MachineError>;

    /// Makes the effects of applied entries visible. Called after their batch is written.
    fn publish(&self);

    /// Loads the state at group startup and after a snapshot is installed.
    ///
    /// # Errors
    /// Fails if the state cannot be loaded. The group must then stop on this node.
    fn reload(&self, read: &dyn Read, space: Space) -> Result<(), MachineError>;

    /// Returns whether a small put can currently write far more than its own size.
    fn amplifies_puts(&self) -> bool {
        false
    }
}

/// A group's openraft state machine.
pub struct StateMachine {
    machine: Arc<dyn Machine>,
    state: Arc<GroupState>,
    applied: AppliedRecord,
    log_sizes: Arc<Mutex<LogSizes>>,
    /// `None` for the cluster group, which never waits for a turn.
    account: Option<Arc<Account>>,
    /// The changes of the last run, if they did not fit on the disk.
    postponed: Option<Batch>,
    cache: storage::Cache,
}

impl StateMachine {
    /// Creates a state machine that continues from the current state of the group. `machine` must have loaded the same
    /// state.
    ///
    /// # Errors
    /// Fails if the store cannot be accessed or a record is malformed.
    pub fn new(state: Arc<GroupState>, machine: Arc<dyn Machine>) -> Result<Self, MachineError> {
        let applied = state.record()?;
        let log_sizes = Arc::new(Mutex::new(LogSizes::new(applied.state().index)));
        let account = state.group().database().map(|id| Account::of(Owner::Database(id)));
        Ok(Self {
            machine,
            state,
            applied,
            log_sizes,
            account,
            postponed: None,
            cache: storage::Cache::default(),
        })
    }

    /// Returns the sizes of the applied entries, for log compaction.
    pub fn log_sizes(&self) -> Arc<Mutex<LogSizes>> {
        self.log_sizes.clone()
    }

    /// Applies a batch of entries: steps 1 to 4 of the module documentation. Stops early at the limits on written bytes
    /// and time, and leaves the remaining entries in `run`.
    fn apply_run(
        &mut self,
        run: &mut std::vec::IntoIter<EntryResponder<Types>>,
        turn: Option<Turn>,
    ) -> Result<(), MachineError> {
        if self.state.is_retired() {
            run.for_each(drop); // The replica is about to be destroyed.
            return Ok(());
        }
        fault_point!("apply-before").map_err(storage::Error::file)?;
        let store = Arc::clone(self.state.store());
        let mut overlay = Overlay::new(&*store, self.state.space(), self.applied.hash)
            .with_cache(std::mem::take(&mut self.cache));
        let mut membership = None;
        let mut log_id = self.applied.log_id;
        let mut replies = Vec::with_capacity(run.len());
        let mut clock = RunClock::start();
        for (entry, responder) in run {
            let mut author = None;
            self.log_sizes.lock().add(entry.log_id.index, command_bytes(&entry));
            let outcome = match entry.payload {
                EntryPayload::Blank => Outcome::default(),
                EntryPayload::Normal(command) => {
                    let (group, index) = (self.state.group(), entry.log_id.index);
                    apply_command(
                        &*self.machine,
                        group,
                        index,
                        &command,
                        &mut overlay,
                        &mut author,
                    )?
                }
                EntryPayload::Membership(new) => {
                    membership = Some(StoredMembership::new(Some(entry.log_id), new));
                    Outcome::default()
                }
            };
            log_id = Some(entry.log_id);
            replies.push((responder, outcome));
            let cost = clock.end_entry();
            if let Some(author) =
                author.filter(|_| turn.is_some() && cost >= limits::CHARGED_TIME_MIN)
            {
                Account::of(Owner::Certificate(author)).charge_entry(cost);
            }
            if overlay.written_bytes() >= limits::APPLY_WRITTEN_BYTES_MAX
                || clock.total() >= limits::APPLY_TIME_MAX
            {
                break;
            }
        }
        // A small write mostly waits for the disk, and must not occupy a core meanwhile.
        let _turn = turn.filter(|_| overlay.written_bytes() > limits::LIGHT_MESSAGE_BYTES_MAX);
        self.applied.hash = overlay.hash();
        self.applied.log_id = log_id;
        if let Some(membership) = membership {
            self.applied.membership = membership;
        }
        self.state.note_answered(self.applied.state().index);
        if self.state.group() != GroupId::CLUSTER {
            answer(std::mem::take(&mut replies));
        }
        self.cache = overlay.take_cache();
        let changes = overlay.into_batch();
        let Some(_claim) = self.state.claim_space(&changes)? else {
            self.postponed = Some(changes);
            return Ok(());
        };
        self.write(changes)?;
        self.machine.publish();
        self.state.publish(&self.applied);
        answer(replies);
        fault_point!("apply-after").map_err(storage::Error::file)?;
        Ok(())
    }

    /// Completes a run whose changes did not fit on the disk, as soon as they do.
    async fn write_postponed(&mut self) -> Result<(), storage::Error> {
        let Some(changes) = self.postponed.take() else { return Ok(()) };
        tracing::warn!(group = %self.state.group(), "the disk is full; this replica waits for free space");
        while !self.state.is_retired() {
            if let Some(_claim) = self.state.claim_space(&changes)? {
                self.write(changes)?;
                self.machine.publish();
                self.state.publish(&self.applied);
                break;
            }
            tokio::time::sleep(limits::ROOM_RETRY_INTERVAL).await;
        }
        Ok(())
    }

    fn write(&self, changes: Batch) -> Result<(), storage::Error> {
        let registry = self.state.group() == GroupId::CLUSTER;
        if registry {
            fault_point!("registry-write-before").map_err(storage::Error::file)?;
        }
        self.state.advance(changes, &self.applied)?;
        if registry {
            fault_point!("registry-write-after").map_err(storage::Error::file)?;
        }
        Ok(())
    }

    /// Returns a snapshot of the current state.
    ///
    /// The state itself is the snapshot, so it is always the newest one. It is still correct to purge the log up to the
    /// position of the last snapshot that was *built*. The state covers at least that position, and was written to the
    /// same write-ahead log before the purge. A follower that needs purged entries gets the state at a later position.
    fn snapshot(&self) -> Snapshot {
        let (view, space) = self.state.view();
        let source = SnapshotSource::new(view, space, self.applied.clone());
        Snapshot { meta: self.applied.meta(), snapshot: SnapshotData::Outgoing(source) }
    }

    fn install(&mut self, data: SnapshotData) -> Result<(), snapshot::Error> {
        let staged = match data {
            SnapshotData::Incoming(staged) => staged,
            SnapshotData::Outgoing(source) => snapshot::copy(source, &self.state)?,
        };
        self.cache = storage::Cache::default();
        self.applied = staged.install(&self.state)?;
        Ok(())
    }
}

/// Measures the processor time of a run of entries. That takes a system call, so it is done only when enough wall time
/// has passed for an entry to be charged.
struct RunClock {
    began: Duration,
    reading: Duration,
    read_at: Instant,
    entry_began: Instant,
}

impl RunClock {
    fn start() -> Self {
        let (began, now) = (os::thread_time(), Instant::now());
        Self { began, reading: began, read_at: now, entry_began: now }
    }

    /// Returns the processor time of the entry that has just ended, or zero if it is too short to be charged.
    fn end_entry(&mut self) -> Duration {
        let now = Instant::now();
        let wall_time = now - std::mem::replace(&mut self.entry_began, now);
        if now - self.read_at < limits::CHARGED_TIME_MIN {
            return Duration::ZERO;
        }
        self.read_at = now;
        let before = std::mem::replace(&mut self.reading, os::thread_time());
        self.reading.saturating_sub(before).min(wall_time)
    }

    fn total(&self) -> Duration {
        self.reading.saturating_sub(self.began)
    }
}

/// Decodes and applies a command, and sets `author` to its author.
pub(crate) fn apply_command(
    machine: &dyn Machine,
    group: GroupId,
    index: u64,
    command: &CommandBytes,
    overlay: &mut Overlay<'_>,
    author: &mut Option<Thumbprint>,
) -> Result<Outcome, MachineError> {
    let Ok(command) = log::Command::decode(command.0.clone()) else {
        return Ok(poison(group, index, "it is not a valid command"));
    };
    *author = Thumbprint::from_bytes(&command.author).ok();
    if !results::is_supported(command.version) {
        let why = format!(
            "it has version {}, but this node supports up to version {COMMAND_VERSION}; install the Rookery \
             version that the other nodes run",
            command.version
        );
        return Err(MachineError::Entry { index, why });
    }
    overlay.mark();
    let applying = AssertUnwindSafe(|| machine.apply(index, &command, overlay));
    if let Ok(applied) = panic::catch_unwind(applying) {
        return Ok(Outcome(Some(Box::new(applied?))));
    }
    overlay.undo();
    Ok(poison(group, index, "the state machine panicked"))
}

/// Returns the refusal for an entry that cannot be applied. All nodes refuse such an entry and change nothing,
/// because they have the same entry and run the same code. If the nodes stopped instead, they would stop again
/// after every restart.
fn poison(group: GroupId, index: u64, why: &str) -> Outcome {
    tracing::error!(%group, index, why, "cannot apply a log entry; every node rejects it");
    let refusal = log::Refusal {
        reason: Reason::EntryRefused.to_string(),
        message: "The entry could not be applied; nothing was changed.".to_owned(),
        ..log::Refusal::default()
    };
    let outcome = Some(log::applied::Outcome::Refusal(refusal));
    Outcome(Some(Box::new(log::Applied { index, registry_revision: 0, outcome })))
}

fn answer(replies: Vec<(Option<ApplyResponder<Types>>, Outcome)>) {
    for (responder, outcome) in replies {
        if let Some(responder) = responder {
            responder.send(outcome);
        }
    }
}

/// Waits for the next entry, and returns it with all others that are ready, up to the batch size limit. The result is
/// empty at the end of the stream.
async fn next_run<S>(entries: &mut S) -> io::Result<Vec<EntryResponder<Types>>>
where
    S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin,
{
    let mut run = Vec::new();
    let mut bytes = 0;
    let mut next = entries.next().await;
    while let Some(entry) = next {
        let entry = entry?;
        bytes += command_bytes(&entry.0);
        run.push(entry);
        if run.len() >= limits::APPLY_ENTRIES_MAX || bytes >= limits::APPLY_BYTES_MAX {
            break;
        }
        next = entries.next().now_or_never().flatten();
    }
    Ok(run)
}

fn command_bytes(entry: &Entry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(command) => command.0.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.applied.log_id, self.applied.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        loop {
            let run = next_run(&mut entries).await?;
            if run.is_empty() {
                return Ok(());
            }
            let mut run = run.into_iter();
            while !run.as_slice().is_empty() {
                if let Some(account) = self.account.clone() {
                    account.turn().await.run(|turn| self.apply_run(&mut run, Some(turn)))?;
                } else {
                    self.apply_run(&mut run, None)?;
                }
                self.write_postponed().await?;
                if !run.as_slice().is_empty() {
                    tokio::task::yield_now().await;
                }
            }
        }
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder { snapshot: Some(self.snapshot()) }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotData,
    ) -> io::Result<()> {
        let carried = match &snapshot {
            SnapshotData::Incoming(staged) => staged.meta(),
            SnapshotData::Outgoing(source) => source.meta(),
        };
        if carried != *meta {
            return Err(snapshot::Error::Refused("does not match its metadata").into());
        }
        // Installation does a synced write, which blocks other tasks. This is acceptable because it is rare.
        self.install(snapshot)?;
        self.state.read(|read, space| self.machine.reload(read, space))?;
        self.machine.publish();
        self.state.publish(&self.applied);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.applied.log_id.map(|_| self.snapshot()))
    }
}

/// A snapshot builder that holds a view of the state as of the builder's creation.
pub struct SnapshotBuilder {
    snapshot: Option<Snapshot>,
}

impl RaftSnapshotBuilder<Types> for SnapshotBuilder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        fault_point!("snapshot-build-before")?;
        let built = self.snapshot.take();
        fault_point!("snapshot-build-after")?;
        built.ok_or_else(|| io::Error::other("this snapshot has already been built"))
    }
}
