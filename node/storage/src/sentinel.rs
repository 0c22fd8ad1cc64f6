//! The sentinel: small files that record the minimum length of each group's Raft log, as of its last sync.
//!
//! If a write-ahead log was truncated at a record boundary, deleted, or replaced by an older copy, it looks intact. The
//! sentinel detects this. It is stored separately and contains the last log ID and the vote of each group. A node
//! refuses to start if a log is shorter or a vote is older than recorded.
//!
//! There are four slots. Each is a file `length (4, big endian) ‖ sealed Sentinel`. The valid slot with the highest
//! sequence number is the current record. `record` overwrites the oldest slot, except the last durable one and the one
//! that is being synced, and does not wait for the disk. A thread syncs the newest slot within
//! [`limits::SENTINEL_SYNC_DELAY`]. This has three consequences:
//! - After `kill -9` nothing is lost, because the writes are in the page cache.
//! - After a power cut, the sentinel may lack the most recent batches, going back at most this delay plus the duration
//!   of one sync. It is never ahead of the log, and at least the last durable slot is intact.
//! - Before a log is shortened on purpose (after a conflict, or because its group is removed), the caller must record
//!   this with `record_durably` or `forget`. Otherwise the node refuses to start after a crash.
//!
//! The sentinel also contains the last audit log checkpoint and the keyring revision. At startup, the consensus module
//! compares the checkpoint with the audit log's hash chain. A keyring with a lower revision is refused, because it is
//! an older copy.
//!
//! The sentinel cannot detect that the whole data folder, including the sentinel, was replaced by an older copy. The
//! other nodes detect this using the folder age, which the sentinel stores (`consensus/peers/folder_age.rs`).

use std::{
    collections::BTreeMap,
    fs::{File, OpenOptions},
    io::{self, Read},
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::Arc,
    thread::{self, JoinHandle},
    time::Instant,
};

mod reseal;

use parking_lot::{Condvar, Mutex};
use prost::Message;
use rookery_base::{
    fault_point,
    names::{GroupId, Incarnation, NodeId},
};
use rookery_crypto::{
    Keyring, Place, Purpose, SENTINEL_FOLDER, STORE_FOLDER, make_private_folder, replace_file,
};
use rookery_proto::log::v1::{
    self as proto, AuditCheckpoint, FolderAge, LogId, SentinelGroup, Vote,
};
use rookery_state::storage::{Error, Result};

use super::{counts, errors::from_crypto, rocks::write_failure};
use crate::limits;

/// The sequence number of the first record in a new data folder. A higher number shows that the node has stored data.
pub(crate) const FIRST_SEQUENCE: u64 = 1;

const SLOTS: usize = 4;

/// The sentinel of a data folder.
pub struct Sentinel {
    shared: Arc<Shared>,
    syncer: Option<JoinHandle<()>>,
}

struct Shared {
    folder: PathBuf,
    slots: [File; SLOTS],
    keyring: Arc<Keyring>,
    state: Mutex<State>,
    /// Notified when a slot is written, becomes durable or fails, and when the sentinel closes.
    changed: Condvar,
}

type OnFailure = Box<dyn FnOnce(&str) + Send>;

struct State {
    sequence: u64,
    node_id: u64,
    incarnation: Vec<u8>,
    groups: BTreeMap<u64, SentinelGroup>,
    audit_checkpoint: Option<AuditCheckpoint>,
    age: FolderAge,
    refused: String,
    /// True if logs have grown since the last call to [`Sentinel::tick`].
    grown: bool,
    /// The sequence number of the record in each slot, or 0 if the slot is empty.
    written: [u64; SLOTS],
    durable: usize,
    syncing: Option<usize>,
    /// True if a caller is waiting for the newest slot to become durable.
    urgent: bool,
    /// True if the sync thread has nothing to sync and is waiting for the next write.
    idle: bool,
    /// The first failure. After it, nothing more is written.
    failure: Option<String>,
    on_failure: Option<OnFailure>,
    closing: bool,
}

impl Sentinel {
    /// Opens a data folder's sentinel. Also returns its newest record, or `None` if the node has not recorded anything
    /// yet.
    ///
    /// The caller must compare the node ID and the incarnation in the record with those in the store, and call
    /// [`Sentinel::check`] for each group on disk. It must refuse to start if the sentinel contains a group that is not
    /// on disk.
    ///
    /// # Errors
    /// [`Error::Folder`] if there is a store without a sentinel, no slot authenticates, or the keyring is an older
    /// copy; [`Error::Engine`] if a file operation fails.
    pub fn open(folder: &Path, keyring: &Arc<Keyring>) -> Result<(Self, Option<proto::Sentinel>)> {
        if newest(folder, keyring)?.is_none() {
            let store = folder.join(STORE_FOLDER);
            let lived = store.try_exists().map_err(|error| failed("access", &store, &error))?;
            if lived {
                return Err(Error::Folder(format!(
                    "cannot check the log in {} for truncation: the log integrity files are missing. Restore the \
                     `{SENTINEL_FOLDER}` folder from a copy, or delete the whole data folder and rejoin the cluster",
                    folder.display()
                )));
            }
            create(folder, keyring)?;
        }
        let mut slots = Vec::with_capacity(SLOTS);
        let mut written = [0; SLOTS];
        let mut newest: Option<proto::Sentinel> = None;
        for (slot, sequence) in written.iter_mut().enumerate() {
            let path = slot_path(folder, slot);
            let file = OpenOptions::new()
                .read(true)
                .write(true)
                .create(true)
                .truncate(false)
                .mode(0o600)
                .open(&path)
                .map_err(|error| failed("open", &path, &error))?;
            if let Some(record) = read_slot(&file, slot, keyring)? {
                *sequence = record.sequence;
                newest = newest.filter(|newest| newest.sequence > record.sequence).or(Some(record));
            }
            slots.push(file);
        }
        let newest = newest.ok_or_else(|| damaged(folder))?;
        reseal::check_keyring(folder, keyring, newest.keyring_revision)?;
        let slots = slots
            .try_into()
            .map_err(|_| Error::Engine("expected four log integrity files".to_owned()))?;
        let shared = Arc::new(Shared {
            folder: folder.to_owned(),
            slots,
            keyring: Arc::clone(keyring),
            state: Mutex::new(State::new(&newest, written)),
            changed: Condvar::new(),
        });
        // Writes by the previous process may not have reached the disk yet.
        shared.sync_newest()?;
        rookery_crypto::sync_folder(&folder.join(SENTINEL_FOLDER)).map_err(from_crypto)?;
        let syncer = thread::Builder::new()
            .name("sentinel".to_owned())
            .spawn({
                let shared = Arc::clone(&shared);
                move || shared.sync_until_closed()
            })
            .map_err(|error| {
                Error::Engine(format!(
                    "cannot start the thread that syncs the log integrity files: {error}"
                ))
            })?;
        let recorded = (newest.sequence > FIRST_SEQUENCE).then_some(newest);
        Ok((Self { shared, syncer: Some(syncer) }, recorded))
    }

    /// Sets the callback for the first failed write or sync of a slot. It is called once, on another thread, or
    /// immediately if a failure has already occurred. The process must then exit: once a sync has failed, a later
    /// successful sync does not prove that all data is on disk.
    pub fn on_failure(&self, callback: impl FnOnce(&str) + Send + 'static) {
        let mut state = self.shared.state.lock();
        match state.failure.clone() {
            Some(why) => {
                drop(state);
                callback(&why);
            }
            None => state.on_failure = Some(Box::new(callback)),
        }
    }

    /// Returns true if a write or a sync has failed.
    #[must_use]
    pub fn failed(&self) -> bool {
        self.shared.state.lock().failure.is_some()
    }

    /// Records the identity of the node. The change is durable on return.
    ///
    /// # Errors
    /// [`Error::Engine`] if the sentinel cannot be written. All later writes then fail too.
    pub fn identify(&self, node: NodeId, incarnation: Incarnation) -> Result<()> {
        self.shared.change_durably(|state| {
            state.node_id = node.0;
            state.incarnation = incarnation.as_bytes().to_vec();
        })
    }

    /// Records the folder age at node startup, for rollback detection. The change is durable on return.
    ///
    /// # Errors
    /// [`Error::Engine`] if the sentinel cannot be written. All later writes then fail too.
    pub fn begin_session(&self, age: FolderAge) -> Result<()> {
        self.shared.change_durably(|state| state.age = age)
    }

    /// Advances the folder age by incrementing the current session's tick counter, if any Raft log has grown since the
    /// last call. Returns the new folder age, or `None` if it is unchanged. The change is durable on return.
    ///
    /// # Errors
    /// [`Error::Engine`] if the sentinel cannot be written. All later writes then fail too.
    pub fn tick(&self) -> Result<Option<FolderAge>> {
        if !self.shared.state.lock().grown {
            return Ok(None);
        }
        let mut age = None;
        self.shared.change_durably(|state| {
            state.grown = false;
            if let Some(session) = state.age.sessions.last_mut() {
                session.ticks += 1;
            }
            age = Some(state.age.clone());
        })?;
        Ok(age)
    }

    /// Records that this folder must not be used any more, and the reason. The change is durable on return.
    ///
    /// # Errors
    /// [`Error::Engine`] if the sentinel cannot be written. All later writes then fail too.
    pub fn refuse(&self, why: &str) -> Result<()> {
        self.shared.change_durably(|state| state.refused = why.to_owned())
    }

    /// Records the last applied audit log checkpoint. The change is durable on return.
    ///
    /// # Errors
    /// [`Error::Engine`] if the sentinel cannot be written. All later writes then fail too.
    pub fn note_audit(&self, checkpoint: &AuditCheckpoint) -> Result<()> {
        self.shared.change_durably(|state| state.audit_checkpoint = Some(checkpoint.clone()))
    }

    /// Records the last log IDs and votes of the groups that a synced batch has changed. Does not wait for the disk.
    ///
    /// # Errors
    /// [`Error::Engine`] if the sentinel cannot be written. All later writes then fail too.
    pub fn record(&self, groups: impl IntoIterator<Item = SentinelGroup>) -> Result<()> {
        let mut state = self.shared.state.lock();
        state.update(groups);
        state.grown = true;
        self.shared.write(&mut state).map(drop)
    }

    /// Same as [`Sentinel::record`], but the change is durable on return. Before a log is truncated, call this with its
    /// new last log ID.
    ///
    /// # Errors
    /// [`Error::Engine`] if the sentinel cannot be written. All later writes then fail too.
    pub fn record_durably(&self, groups: impl IntoIterator<Item = SentinelGroup>) -> Result<()> {
        self.shared.change_durably(|state| state.update(groups))
    }

    /// Removes a group from the sentinel. The change is durable on return. Call it before the group's data is deleted.
    ///
    /// # Errors
    /// [`Error::Engine`] if the sentinel cannot be written. All later writes then fail too.
    pub fn forget(&self, group: GroupId) -> Result<()> {
        self.shared.change_durably(|state| {
            state.groups.remove(&group.0);
        })
    }

    /// Checks at startup that a group's log and vote are not behind what the sentinel recorded.
    ///
    /// # Errors
    /// [`Error::Folder`] if the log is shorter or the vote is older than what was synced.
    pub fn check(
        &self,
        group: GroupId,
        last_log_id: Option<&LogId>,
        vote: Option<&Vote>,
    ) -> Result<()> {
        let state = self.shared.state.lock();
        state.groups.get(&group.0).map_or(Ok(()), |expected| check(expected, last_log_id, vote))
    }
}

impl Drop for Sentinel {
    fn drop(&mut self) {
        self.shared.state.lock().closing = true;
        self.shared.changed.notify_all();
        if let Some(syncer) = self.syncer.take() {
            // If the thread panicked, the panic has already been reported.
            let _ = syncer.join();
        }
    }
}

impl State {
    fn new(newest: &proto::Sentinel, written: [u64; SLOTS]) -> Self {
        Self {
            sequence: newest.sequence,
            node_id: newest.node_id,
            incarnation: newest.incarnation.clone(),
            groups: newest.groups.iter().map(|group| (group.group, *group)).collect(),
            audit_checkpoint: newest.audit_checkpoint.clone(),
            age: newest.age.clone().unwrap_or_default(),
            refused: newest.refused.clone(),
            grown: false,
            written,
            durable: slot_of(&written),
            syncing: None,
            urgent: false,
            idle: false,
            failure: None,
            on_failure: None,
            closing: false,
        }
    }

    fn update(&mut self, groups: impl IntoIterator<Item = SentinelGroup>) {
        for group in groups {
            self.groups.insert(group.group, group);
        }
    }

    fn record(&self) -> proto::Sentinel {
        proto::Sentinel {
            sequence: self.sequence,
            node_id: self.node_id,
            incarnation: self.incarnation.clone(),
            groups: self.groups.values().copied().collect(),
            audit_checkpoint: self.audit_checkpoint.clone(),
            age: (!self.age.sessions.is_empty()).then(|| self.age.clone()),
            refused: self.refused.clone(),
            ..proto::Sentinel::default()
        }
    }

    /// Returns the oldest slot that may be overwritten.
    fn free_slot(&self) -> usize {
        let taken = |slot: &usize| *slot == self.durable || Some(*slot) == self.syncing;
        (0..SLOTS)
            .filter(|slot| !taken(slot))
            .min_by_key(|slot| self.written[*slot])
            .expect("two of the four slots are free")
    }

    fn is_durable(&self, sequence: u64) -> bool {
        self.written[self.durable] >= sequence
    }

    fn check_working(&self) -> Result<()> {
        match &self.failure {
            Some(why) => Err(Error::Engine(why.clone())),
            None => Ok(()),
        }
    }
}

/// Returns the slot with the highest sequence number.
fn slot_of(written: &[u64; SLOTS]) -> usize {
    (0..SLOTS).max_by_key(|slot| written[*slot]).unwrap_or_default()
}

impl Shared {
    /// Writes the state to a free slot. Returns the sequence number of this record.
    fn write(&self, state: &mut State) -> Result<u64> {
        state.check_working()?;
        state.sequence += 1;
        let slot = state.free_slot();
        let keyring_revision = self.keyring.keys().revision();
        let record = proto::Sentinel { keyring_revision, ..state.record() };
        let bytes = seal_slot(&record, slot, &self.keyring)?;
        let written = fault_point!("sentinel-write-before")
            .and_then(|()| self.slots[slot].write_all_at(&bytes, 0))
            .and_then(|()| fault_point!("sentinel-write-after"));
        if let Err(error) = written {
            return Err(Self::fail(state, &write_failure(&slot_path(&self.folder, slot), &error)));
        }
        state.written[slot] = state.sequence;
        if state.idle || state.urgent {
            self.changed.notify_all();
        }
        Ok(state.sequence)
    }

    fn change_durably(&self, change: impl FnOnce(&mut State)) -> Result<()> {
        let mut state = self.state.lock();
        change(&mut state);
        state.urgent = true;
        let sequence = self.write(&mut state)?;
        while !state.is_durable(sequence) {
            state.check_working()?;
            self.changed.wait(&mut state);
        }
        Ok(())
    }

    fn fail(state: &mut State, why: &str) -> Error {
        if state.failure.is_none() {
            state.failure = Some(why.to_owned());
            if let Some(callback) = state.on_failure.take() {
                let why = why.to_owned();
                // Runs on its own thread, because the callback may block or call the sentinel.
                thread::spawn(move || callback(&why));
            }
        }
        Error::Engine(why.to_owned())
    }

    /// Syncs the newest slot and marks it as the durable one.
    fn sync_newest(&self) -> Result<()> {
        let slot = {
            let mut state = self.state.lock();
            let slot = slot_of(&state.written);
            state.syncing = Some(slot);
            slot
        };
        counts::SENTINEL_SYNCS.add();
        let result = self.slots[slot].sync_data();
        let mut state = self.state.lock();
        state.syncing = None;
        let result = match result {
            Ok(()) => {
                state.durable = slot;
                Ok(())
            }
            Err(error) => {
                let why = write_failure(&slot_path(&self.folder, slot), &error);
                Err(Self::fail(&mut state, &why))
            }
        };
        self.changed.notify_all();
        result
    }

    /// Waits until the newest slot must be synced. Returns false if the sentinel is closing and everything is durable.
    fn wait_until_due(&self) -> bool {
        let mut state = self.state.lock();
        while state.is_durable(state.sequence) {
            if state.closing {
                return false;
            }
            state.idle = true;
            self.changed.wait(&mut state);
            state.idle = false;
        }
        let due = Instant::now() + limits::SENTINEL_SYNC_DELAY;
        while !state.urgent && !state.closing {
            if self.changed.wait_until(&mut state, due).timed_out() {
                break;
            }
        }
        state.urgent = false;
        true
    }

    fn sync_until_closed(&self) {
        loop {
            if !self.wait_until_due() {
                return;
            }
            // The failure is recorded in the state. Callers get the error from there.
            if self.sync_newest().is_err() {
                return;
            }
        }
    }
}

/// Creates the first slot of a new data folder.
pub(crate) fn create(folder: &Path, keyring: &Keyring) -> Result<()> {
    make_private_folder(&folder.join(SENTINEL_FOLDER)).map_err(from_crypto)?;
    let first = proto::Sentinel { sequence: FIRST_SEQUENCE, ..proto::Sentinel::default() };
    replace_file(&slot_path(folder, 0), &seal_slot(&first, 0, keyring)?).map_err(from_crypto)
}

/// Returns the newest record of a data folder's sentinel, or `None` if there is no sentinel.
pub(crate) fn newest(folder: &Path, keyring: &Keyring) -> Result<Option<proto::Sentinel>> {
    let mut newest: Option<proto::Sentinel> = None;
    let mut found = false;
    for slot in 0..SLOTS {
        let path = slot_path(folder, slot);
        let file = match File::open(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(failed("open", &path, &error)),
        };
        found = true;
        if let Some(record) = read_slot(&file, slot, keyring)?
            && newest.as_ref().is_none_or(|newest| newest.sequence < record.sequence)
        {
            newest = Some(record);
        }
    }
    if found && newest.is_none() {
        return Err(damaged(folder));
    }
    Ok(newest)
}

/// Checks that the sentinel is authentic, and that the keyring is not an older copy. Changes nothing.
pub(crate) fn verify(folder: &Path, keyring: &Keyring) -> Result<()> {
    match newest(folder, keyring)? {
        Some(newest) => reseal::check_keyring(folder, keyring, newest.keyring_revision),
        None => Err(Error::Folder(format!(
            "the log integrity files are missing from `{SENTINEL_FOLDER}/`"
        ))),
    }
}

fn slot_path(folder: &Path, slot: usize) -> PathBuf {
    folder.join(SENTINEL_FOLDER).join(format!("slot{slot}"))
}

fn damaged(folder: &Path) -> Error {
    Error::Folder(format!(
        "the log integrity files in {} were changed or damaged. Restore them from a copy, or delete the \
         whole data folder and rejoin the cluster",
        folder.join(SENTINEL_FOLDER).display()
    ))
}

fn failed(what: &str, path: &Path, error: &io::Error) -> Error {
    Error::Engine(format!("cannot {what} {}: {error}", path.display()))
}

fn place(slot: &[u8; 1]) -> Place<'_> {
    Place { purpose: Purpose::Sentinel, group: GroupId::CLUSTER, table: 0, key: slot }
}

fn slot_name(slot: usize) -> [u8; 1] {
    [u8::try_from(slot).unwrap_or(u8::MAX)]
}

fn seal_slot(record: &proto::Sentinel, slot: usize, keyring: &Keyring) -> Result<Vec<u8>> {
    let sealed = keyring
        .keys()
        .seal(&place(&slot_name(slot)), &record.encode_to_vec())
        .map_err(from_crypto)?;
    let len = u32::try_from(sealed.len())
        .ok()
        .filter(|_| sealed.len() <= limits::SENTINEL_BYTES_MAX)
        .ok_or_else(|| {
            Error::Engine(format!(
                "too many Raft groups on this node: the log integrity file would exceed {} bytes",
                limits::SENTINEL_BYTES_MAX
            ))
        })?;
    Ok([len.to_be_bytes().as_slice(), &sealed].concat())
}

/// Returns the record in a slot, or `None` if the slot is empty, incomplete or not authentic. The caller then uses the
/// other slots.
fn read_slot(file: &File, slot: usize, keyring: &Keyring) -> Result<Option<proto::Sentinel>> {
    let mut bytes = Vec::new();
    let bytes_max = limits::SENTINEL_BYTES_MAX as u64 + 4;
    file.take(bytes_max).read_to_end(&mut bytes).map_err(|error| {
        Error::Engine(format!(
            "cannot read the log integrity file {SENTINEL_FOLDER}/slot{slot}: {error}"
        ))
    })?;
    let Some((len, rest)) = bytes.split_first_chunk::<4>() else { return Ok(None) };
    let len = usize::try_from(u32::from_be_bytes(*len)).unwrap_or(usize::MAX);
    let Some(sealed) = rest.get(..len) else { return Ok(None) };
    let opened = match keyring.keys().open(&place(&slot_name(slot)), sealed) {
        Ok(opened) => opened,
        Err(rookery_crypto::Error::NotAuthentic(_)) => return Ok(None),
        Err(error) => return Err(from_crypto(error)),
    };
    Ok(proto::Sentinel::decode(opened.as_slice()).ok())
}

fn check(expected: &SentinelGroup, last_log_id: Option<&LogId>, vote: Option<&Vote>) -> Result<()> {
    let group = expected.group;
    let position = |id: Option<&LogId>| id.map(|id| (id.term, id.index));
    let (was, is) = (position(expected.last_log_id.as_ref()), position(last_log_id));
    if is < was {
        return refuse(group, &format!("ends at {}, but was synced up to {}", show(is), show(was)));
    }
    let Some(was) = &expected.vote else { return Ok(()) };
    // Within a term, the vote may change from a candidate to the elected leader, but a committed vote must stay
    // committed.
    let newer = vote.is_some_and(|is| {
        let taken_back = is.node_id == was.node_id && was.committed && !is.committed;
        is.term > was.term || (is.term == was.term && !taken_back)
    });
    if newer {
        return Ok(());
    }
    let is =
        vote.map_or_else(|| "no vote".to_owned(), |vote| format!("a vote in term {}", vote.term));
    refuse(group, &format!("has {is}, but a vote in term {} was synced", was.term))
}

fn show(position: Option<(u64, u64)>) -> String {
    position.map_or_else(
        || "its start (no entries)".to_owned(),
        |(term, index)| format!("index {index} in term {term}"),
    )
}

fn refuse(group: u64, why: &str) -> Result<()> {
    Err(Error::Folder(format!(
        "the log of group {group} {why}: it was truncated, damaged, or replaced by an older copy. This node cannot \
         safely use it: delete the whole data folder and rejoin the cluster"
    )))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]
    use std::{fs, sync::mpsc, time::Duration};

    use rookery_crypto::MasterKey;

    use super::*;

    fn data() -> (tempfile::TempDir, PathBuf, Arc<Keyring>) {
        let parent = tempfile::tempdir().unwrap();
        let folder = parent.path().join("data");
        let keyring = Keyring::open(&folder, &MasterKey::random().unwrap()).unwrap();
        (parent, folder, keyring)
    }

    fn group(group: u64, term: u64, index: u64, vote: Option<(u64, u64, bool)>) -> SentinelGroup {
        SentinelGroup {
            group,
            last_log_id: Some(LogId { term, node_id: 1, index }),
            vote: vote.map(|(term, node_id, committed)| Vote { term, node_id, committed }),
        }
    }

    #[test]
    fn a_shorter_log_or_an_older_vote_is_refused() {
        let expected = group(7, 3, 10, Some((3, 1, true)));
        let vote = Some((3, 1, true));
        for (log, vote, refused) in [
            (Some((3, 10)), vote, None),
            (Some((3, 11)), vote, None),
            (Some((4, 2)), vote, None),
            (Some((3, 10)), Some((4, 2, false)), None),
            (Some((3, 10)), Some((3, 2, false)), None),
            (Some((3, 9)), vote, Some("index 9 in term 3")),
            (Some((2, 99)), vote, Some("index 99 in term 2")),
            (None, vote, Some("no entries")),
            (Some((3, 10)), None, Some("has no vote")),
            (Some((3, 10)), Some((2, 1, true)), Some("in term 2")),
            (Some((3, 10)), Some((3, 1, false)), Some("in term 3")),
        ] {
            let log = log.map(|(term, index)| LogId { term, node_id: 1, index });
            let found = group(7, 0, 0, vote).vote;
            match (check(&expected, log.as_ref(), found.as_ref()), refused) {
                (Ok(()), None) => {}
                (Err(error), Some(part)) => assert!(error.to_string().contains(part), "{error}"),
                (result, _) => panic!("{log:?} {vote:?}: {result:?}"),
            }
        }
    }

    #[test]
    fn recorded_groups_persist_and_forgotten_groups_do_not() {
        let (_parent, folder, keyring) = data();
        let (sentinel, recorded) = Sentinel::open(&folder, &keyring).unwrap();
        assert_eq!(recorded, None);
        sentinel.identify(NodeId(3), Incarnation::from_bytes(&[7; 16]).unwrap()).unwrap();
        for index in 1..=50 {
            sentinel.record([group(1, 1, index, None), group(2, 1, 2 * index, None)]).unwrap();
        }
        sentinel.record_durably([group(2, 1, 5, None)]).unwrap();
        sentinel.record([group(4, 1, 1, None)]).unwrap();
        sentinel.forget(GroupId(4)).unwrap();
        drop(sentinel);
        let (sentinel, recorded) = Sentinel::open(&folder, &keyring).unwrap();
        let recorded = recorded.unwrap();
        assert_eq!((recorded.node_id, recorded.incarnation), (3, vec![7; 16]));
        assert_eq!(recorded.groups, [group(1, 1, 50, None), group(2, 1, 5, None)]);
        let log = |index| LogId { term: 1, node_id: 1, index };
        assert!(sentinel.check(GroupId(1), Some(&log(49)), None).is_err());
        sentinel.check(GroupId(1), Some(&log(50)), None).unwrap();
        sentinel.check(GroupId(4), None, None).unwrap();
        assert!(!sentinel.failed());
    }

    #[test]
    fn last_audit_checkpoint_persists() {
        let (_folder, path, keyring) = data();
        let (sentinel, _) = Sentinel::open(&path, &keyring).unwrap();
        let checkpoint = AuditCheckpoint { sequence: 7, hash: vec![3; 32], ..Default::default() };
        sentinel.note_audit(&checkpoint).unwrap();
        sentinel.record([group(1, 2, 3, None)]).unwrap();
        drop(sentinel);
        let (_, recorded) = Sentinel::open(&path, &keyring).unwrap();
        assert_eq!(recorded.unwrap().audit_checkpoint, Some(checkpoint));
    }

    #[test]
    fn torn_slot_falls_back_to_the_previous_one() {
        let (_parent, folder, keyring) = data();
        let (sentinel, _) = Sentinel::open(&folder, &keyring).unwrap();
        for index in 1..=20 {
            sentinel.record_durably([group(1, 1, index, None)]).unwrap();
        }
        drop(sentinel);
        let index = |slot| {
            let file = File::open(slot_path(&folder, slot)).unwrap();
            let record = read_slot(&file, slot, &keyring).unwrap();
            record.map(|record| record.groups[0].last_log_id.unwrap().index)
        };
        let newest = (0..SLOTS).max_by_key(|slot| index(*slot)).unwrap();
        let whole = fs::read(slot_path(&folder, newest)).unwrap();
        for torn in [&whole[..whole.len() - 1], &whole[..3], &[], &vec![0; whole.len()]] {
            fs::write(slot_path(&folder, newest), torn).unwrap();
            let (_, recorded) = Sentinel::open(&folder, &keyring).unwrap();
            assert_eq!(recorded.unwrap().groups, [group(1, 1, 19, None)]);
        }
        for slot in 0..SLOTS {
            let path = slot_path(&folder, slot);
            let mut bytes = fs::read(&path).unwrap();
            if let Some(byte) = bytes.last_mut() {
                *byte ^= 1;
            }
            fs::write(&path, bytes).unwrap();
        }
        assert!(Sentinel::open(&folder, &keyring).is_err());
    }

    #[test]
    fn moved_slot_does_not_open() {
        let (_parent, folder, keyring) = data();
        create(&folder, &keyring).unwrap();
        fs::copy(slot_path(&folder, 0), slot_path(&folder, 1)).unwrap();
        let copy = File::open(slot_path(&folder, 1)).unwrap();
        assert_eq!(read_slot(&copy, 1, &keyring).unwrap(), None);
        assert_eq!(read_slot(&copy, 0, &keyring).unwrap(), None, "read to its end already");
    }

    #[test]
    fn a_store_without_its_sentinel_is_refused() {
        let (_parent, folder, keyring) = data();
        fs::create_dir(folder.join(STORE_FOLDER)).unwrap();
        let Err(error) = Sentinel::open(&folder, &keyring) else { panic!("opened") };
        assert!(
            error.to_string().contains("for truncation: the log integrity files are missing"),
            "{error}"
        );
    }

    #[test]
    fn failure_is_permanent_and_reported_once() {
        let (_parent, folder, keyring) = data();
        let (sentinel, _) = Sentinel::open(&folder, &keyring).unwrap();
        let (sender, receiver) = mpsc::channel();
        sentinel.on_failure(move |why| sender.send(why.to_owned()).unwrap());
        let _ = Shared::fail(&mut sentinel.shared.state.lock(), "injected");
        assert_eq!(receiver.recv_timeout(Duration::from_secs(5)).unwrap(), "injected");
        assert!(sentinel.failed());
        for result in
            [sentinel.record([]), sentinel.record_durably([]), sentinel.forget(GroupId(1))]
        {
            assert!(matches!(result, Err(Error::Engine(why)) if why == "injected"));
        }
    }
}
