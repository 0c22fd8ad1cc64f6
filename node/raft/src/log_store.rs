//! The log of one group: entries, vote and purge position, written by the node's [`Committer`].
//!
//! Keys in `Table::Raft` under the group, generation 0. Values are `rookery.log.v1` messages:
//!
//! | key | value | synced |
//! | --- | --- | --- |
//! | 1 | `Vote` | yes, before `save_vote` returns |
//! | 3 | `LogId`, the last purged entry | no |
//! | 16 ‖ last index (8, big endian) | consecutive `Entry` messages, each after its length | yes, before the append is acknowledged |
//!
//! The small entries of one append share a record (ADR 64). Its key has the last index, so a seek finds any entry. The
//! first record may begin with entries that are already purged.
//!
//! Entries have the highest keys, so the last record in the keyspace has the last entry. An entry is readable as soon as
//! `append` returns. The newest entries, and all that are not written yet, are kept in memory ([`Tail`]). Replication
//! reads them from memory, and does not need to decrypt entries from the disk.

use std::{
    collections::VecDeque,
    fmt::Debug,
    io,
    ops::{Bound, ControlFlow, RangeBounds},
    sync::{Arc, atomic::Ordering},
};

use futures::{Stream, stream};
use openraft::{
    LogState, OptionalSend, RaftLogReader,
    storage::{IOFlushed, RaftLogStorage},
};
use parking_lot::Mutex;
use prost::Message;
use rookery_base::{fault_point, names::GroupId};
use rookery_proto::log::v1 as log;
use rookery_state::storage::{Batch, Change, Durability, Read, Space, Store, Table};
use tokio::sync::oneshot;

use super::committer::{Committer, Job, Mark};
use crate::{
    limits,
    types::{
        Entry, LogId, Types, Vote, entry_from, entry_to, log_id_from, log_id_to, vote_from, vote_to,
    },
};

const VOTE: &[u8] = &[1];
const PURGED: &[u8] = &[3];
const ENTRY: u8 = 16;

/// Maximum number of attempts for a read that races with a log truncation.
const READ_ATTEMPTS_MAX: usize = 16;

/// openraft's write handle for one group's log.
#[derive(Clone)]
pub struct LogStore {
    log: Arc<Log>,
}

/// openraft's read handle for one group's log.
#[derive(Clone)]
pub struct LogReader {
    log: Arc<Log>,
}

struct Log {
    group: GroupId,
    store: Arc<dyn Store>,
    committer: Arc<Committer>,
    tail: Mutex<Tail>,
}

/// The parts of a log that are kept in memory.
#[derive(Default)]
struct Tail {
    vote: Option<Vote>,
    purged: Option<LogId>,
    /// No entry below this index exists.
    first: u64,
    /// The last entry, or the last purged one if there are no entries.
    last: Option<LogId>,
    /// The newest entries, contiguous up to the end of the log.
    recent: VecDeque<Recent>,
    recent_bytes: usize,
    /// All entries below this index can be read from the store.
    written: u64,
    /// Number of times the log has been truncated.
    cuts: u64,
}

#[derive(Clone)]
struct Recent {
    entry: Entry,
    bytes: usize,
    /// The index of the first entry in the same record.
    record_from: u64,
}

impl LogStore {
    /// Opens the log of a group. The log of a new group is empty. The group must already have its data key.
    ///
    /// # Errors
    /// Fails if the store cannot be read, or with `InvalidData` if a record is malformed.
    pub fn open(
        store: Arc<dyn Store>,
        group: GroupId,
        committer: Arc<Committer>,
    ) -> io::Result<Self> {
        let tail = read_tail(&*store, group)?;
        let log = Log { group, store, committer, tail: Mutex::new(tail) };
        Ok(Self { log: Arc::new(log) })
    }

    /// Returns the log's last position and vote, for [`storage::Sentinel::check`].
    #[must_use]
    pub fn position(&self) -> log::SentinelGroup {
        self.log.tail.lock().position(self.log.group)
    }
}

pub(crate) fn space(group: GroupId) -> Space {
    Space { table: Table::Raft, group, generation: 0 }
}

pub(crate) fn entry_key(index: u64) -> Vec<u8> {
    [[ENTRY].as_slice(), &index.to_be_bytes()].concat()
}

/// Returns the index encoded in an entry key, or `None` for other keys.
fn index_of(key: &[u8]) -> Option<u64> {
    key.strip_prefix(&[ENTRY])?.try_into().ok().map(u64::from_be_bytes)
}

fn malformed(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the Raft log is damaged: {what}"))
}

fn read_message<M: Message + Default>(
    read: &dyn Read,
    group: GroupId,
    key: &[u8],
    what: &str,
) -> io::Result<Option<M>> {
    let bytes = read.get(space(group), key)?;
    bytes.map(|bytes| M::decode(bytes.as_slice()).map_err(|_| malformed(what))).transpose()
}

/// Reads an entry from the store. Returns `None` if its record was purged or is not written yet.
pub fn stored_entry(read: &dyn Read, group: GroupId, index: u64) -> io::Result<Option<log::Entry>> {
    let record = next_record(read, group, index)?;
    Ok(record.iter().find(|it| it.entry.log_id.index == index).map(|it| entry_to(&it.entry)))
}

/// Returns the last position and the vote of a log that is not open.
pub(crate) fn stored_position(read: &dyn Read, group: GroupId) -> io::Result<log::SentinelGroup> {
    Ok(read_tail(read, group)?.position(group))
}

/// Adds the changes that empty a log that is not open, as if all entries up to `start` had been purged.
pub(crate) fn restart(batch: &mut Batch, group: GroupId, start: log::LogId) {
    let vote = log::Vote { term: start.term, node_id: start.node_id, committed: true };
    batch.delete_range(space(group), entry_key(0), None);
    batch.put(space(group), PURGED, start.encode_to_vec());
    batch.put(space(group), VOTE, vote.encode_to_vec());
}

fn read_tail(read: &dyn Read, group: GroupId) -> io::Result<Tail> {
    let vote = read_message::<log::Vote>(read, group, VOTE, "vote")?;
    let purged = read_message::<log::LogId>(read, group, PURGED, "purged position")?;
    let purged = purged.as_ref().map(log_id_from);
    let last = match read.last(space(group))? {
        Some((key, value)) if key.first() == Some(&ENTRY) => {
            decode_record(&key, value)?.last().map(|last| last.entry.log_id)
        }
        Some(_) | None => None,
    };
    let last = last.max(purged);
    let record = next_record(read, group, 0)?;
    let first = match (record.first(), purged) {
        (None, _) => next_index(last),
        (Some(first), None) => first.record_from,
        (Some(_), Some(_))
            if record.iter().any(|it| it.entry.log_id.index == next_index(purged)) =>
        {
            next_index(purged)
        }
        (Some(_), Some(_)) => {
            return Err(malformed("the first entry does not follow the last purged entry"));
        }
    };
    Ok(Tail {
        vote: vote.as_ref().map(vote_from),
        purged,
        first,
        last,
        written: next_index(last),
        ..Tail::default()
    })
}

/// Returns the entries of the first record that ends at `index` or later. Empty if the log ends earlier.
fn next_record(read: &dyn Read, group: GroupId, index: u64) -> io::Result<Vec<Recent>> {
    let mut record = Ok(Vec::new());
    read.scan(space(group), &entry_key(index), Bound::Unbounded, &mut |key, value| {
        record = decode_record(key, value);
        ControlFlow::Break(())
    })?;
    record
}

/// Returns the entries of a record: at least one, with consecutive indexes up to that of the key.
fn decode_record(key: &[u8], value: Vec<u8>) -> io::Result<Vec<Recent>> {
    let last = index_of(key).ok_or_else(|| malformed("invalid entry key"))?;
    // Decoded from `Bytes`, so that the commands are slices of the value and not copies.
    let mut rest = bytes::Bytes::from(value);
    let mut entries: Vec<Recent> = Vec::new();
    while !rest.is_empty() {
        let message = log::Entry::decode_length_delimited(&mut rest)
            .map_err(|_| malformed("invalid entry"))?;
        let bytes = message.encoded_len();
        let entry = entry_from(message)?;
        let record_from = entries.first().map_or(entry.log_id.index, |first| first.record_from);
        if record_from.checked_add(entries.len() as u64) != Some(entry.log_id.index) {
            return Err(malformed("the entries of a record are not consecutive"));
        }
        entries.push(Recent { entry, bytes, record_from });
    }
    if entries.last().map(|it| it.entry.log_id.index) != Some(last) {
        return Err(malformed("an entry is stored at the wrong index"));
    }
    Ok(entries)
}

fn add_to_record(record: &mut Vec<u8>, message: &log::Entry, bytes: usize) -> io::Result<()> {
    record.reserve(prost::length_delimiter_len(bytes) + bytes);
    message.encode_length_delimited(record).map_err(io::Error::other)
}

fn next_index(last: Option<LogId>) -> u64 {
    last.map_or(0, |last| last.index.saturating_add(1))
}

impl Tail {
    fn position(&self, group: GroupId) -> log::SentinelGroup {
        log::SentinelGroup {
            group: group.0,
            last_log_id: self.last.as_ref().map(log_id_to),
            vote: self.vote.as_ref().map(vote_to),
        }
    }

    /// Returns the first index that is in memory.
    fn recent_from(&self) -> u64 {
        self.recent.front().map_or(next_index(self.last), |recent| recent.entry.log_id.index)
    }

    /// Removes entries from memory, oldest first, while `unwanted` returns true. Returns how many bytes were freed.
    fn forget_oldest(&mut self, unwanted: impl Fn(&Self, u64) -> bool) -> usize {
        let before = self.recent_bytes;
        while let Some(oldest) = self.recent.front()
            && unwanted(self, oldest.entry.log_id.index)
            && let Some(oldest) = self.recent.pop_front()
        {
            self.recent_bytes -= oldest.bytes;
        }
        before - self.recent_bytes
    }

    /// Removes the entries with index `from` and higher from memory. Returns how many bytes were freed.
    fn forget_newest(&mut self, from: u64) -> usize {
        let before = self.recent_bytes;
        while self.recent.back().is_some_and(|newest| newest.entry.log_id.index >= from)
            && let Some(newest) = self.recent.pop_back()
        {
            self.recent_bytes -= newest.bytes;
        }
        before - self.recent_bytes
    }
}

/// A part of the log: the entries that are in memory, and the range to read from the store.
struct Part {
    /// The range to read from the store.
    stored: std::ops::Range<u64>,
    recent: Vec<Recent>,
    cuts: u64,
}

impl Log {
    /// Returns consecutive entries from `range` until `bytes_max` is reached. Returns at least one entry if any exist.
    fn entries(&self, range: &std::ops::Range<u64>, bytes_max: usize) -> io::Result<Vec<Entry>> {
        for _ in 0..READ_ATTEMPTS_MAX {
            let part = self.part(range, bytes_max);
            let (mut entries, mut bytes) = self.stored(&part.stored, bytes_max)?;
            if self.changed_since(&part) {
                continue;
            }
            let whole = part.stored.start.saturating_add(entries.len() as u64) == part.stored.end;
            if !whole && bytes < bytes_max {
                return Err(malformed("an entry is missing"));
            }
            for recent in part.recent {
                if !entries.is_empty() && bytes >= bytes_max {
                    break;
                }
                bytes += recent.bytes;
                entries.push(recent.entry);
            }
            return Ok(entries);
        }
        Err(io::Error::other("the log was truncated repeatedly during the read"))
    }

    fn part(&self, range: &std::ops::Range<u64>, bytes_max: usize) -> Part {
        let tail = self.tail.lock();
        let from = range.start.max(tail.first);
        let to = range.end.min(next_index(tail.last)).max(from);
        let split = tail.recent_from().clamp(from, to);
        let mut bytes = 0;
        let skip = usize::try_from(split - tail.recent_from().min(split)).unwrap_or(usize::MAX);
        let take = usize::try_from(to - split).unwrap_or(usize::MAX);
        let recent = tail.recent.iter().skip(skip).take(take).take_while(|recent| {
            let wanted = bytes < bytes_max;
            bytes += recent.bytes;
            wanted
        });
        Part { stored: from..split, recent: recent.cloned().collect(), cuts: tail.cuts }
    }

    /// Returns whether any stored entries in `part` may have been deleted or replaced since `part` was created.
    fn changed_since(&self, part: &Part) -> bool {
        let tail = self.tail.lock();
        tail.cuts != part.cuts || tail.first > part.stored.start && !part.stored.is_empty()
    }

    /// Reads entries from the store until one is missing or `bytes_max` is reached.
    fn stored(
        &self,
        range: &std::ops::Range<u64>,
        bytes_max: usize,
    ) -> io::Result<(Vec<Entry>, usize)> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        if range.is_empty() {
            return Ok((entries, bytes));
        }
        let mut failure = None;
        let mut expected = range.start;
        let from = entry_key(range.start);
        self.store.scan(space(self.group), &from, Bound::Unbounded, &mut |key, value| {
            let record = match decode_record(key, value) {
                Ok(record) => record,
                Err(error) => {
                    failure = Some(error);
                    return ControlFlow::Break(());
                }
            };
            for stored in record.into_iter().filter(|it| it.entry.log_id.index >= range.start) {
                if stored.entry.log_id.index != expected {
                    return ControlFlow::Break(());
                }
                bytes += stored.bytes;
                entries.push(stored.entry);
                expected += 1;
                if expected == range.end || bytes >= bytes_max {
                    return ControlFlow::Break(());
                }
            }
            ControlFlow::Continue(())
        })?;
        failure.map_or(Ok((entries, bytes)), Err)
    }

    /// Returns the changes that delete the entries from `next` on. The earlier entries of the same record get a new one.
    fn truncation(&self, next: u64) -> io::Result<Batch> {
        let record_from = |it: &Recent| (it.entry.log_id.index == next).then_some(it.record_from);
        let mut from = self.tail.lock().recent.iter().find_map(record_from);
        // An entry leaves the memory only after it is written.
        if from.is_none() {
            from = next_record(&*self.store, self.group, next)?.iter().find_map(record_from);
        }
        let mut record = Vec::new();
        for entry in self.entries(&(from.unwrap_or(next)..next), usize::MAX)? {
            let message = entry_to(&entry);
            add_to_record(&mut record, &message, message.encoded_len())?;
        }
        let mut batch = Batch::default();
        batch.delete_range(space(self.group), entry_key(next), None);
        if !record.is_empty() {
            batch.put(space(self.group), entry_key(next - 1), record);
        }
        Ok(batch)
    }

    /// Adds entries to memory. Returns the changes for the committer, the new end of the log, and the next index.
    fn take(
        &self,
        entries: impl IntoIterator<Item = Entry>,
    ) -> io::Result<(Vec<Change>, log::SentinelGroup, u64)> {
        let mut batch = Batch::default();
        let mut taken = VecDeque::new();
        let mut tail = self.tail.lock();
        let mut last = tail.last;
        let (mut record, mut record_from) = (Vec::new(), 0);
        for entry in entries {
            let index = entry.log_id.index;
            if last.is_some_and(|last| last.index.checked_add(1) != Some(index)) {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidInput,
                    format!("entry {index} would leave a gap in the log or overwrite an entry"),
                ));
            }
            let message = entry_to(&entry);
            let bytes = message.encoded_len();
            if !record.is_empty() && record.len() + bytes > limits::LOG_RECORD_BYTES_MAX {
                batch.put(space(self.group), entry_key(index - 1), std::mem::take(&mut record));
            }
            if record.is_empty() {
                record_from = index;
            }
            add_to_record(&mut record, &message, bytes)?;
            last = Some(entry.log_id);
            taken.push_back(Recent { entry, bytes, record_from });
        }
        if let Some(newest) = taken.back() {
            batch.put(space(self.group), entry_key(newest.entry.log_id.index), record);
        }
        let bytes = taken.iter().map(|recent| recent.bytes).sum::<usize>();
        if tail.last.is_none()
            && let Some(first) = taken.front()
        {
            tail.first = first.entry.log_id.index;
            tail.written = tail.first;
        }
        tail.last = last;
        tail.recent.append(&mut taken);
        tail.recent_bytes += bytes;
        self.committer.cached_bytes().fetch_add(bytes, Ordering::Relaxed);
        Ok((batch.changes, tail.position(self.group), next_index(last)))
    }

    /// Records that all entries below index `next` are in the store, so that they can be evicted from memory.
    fn written(&self, next: u64) {
        let mut tail = self.tail.lock();
        // The log may have been truncated in the meantime. Entries that were appended after that are not written yet.
        tail.written = tail.written.max(next).min(next_index(tail.last));
        let full = self.committer.cache_is_full();
        let freed = tail.forget_oldest(|tail, oldest| {
            oldest < tail.written && (full || tail.recent_bytes > limits::LOG_CACHE_GROUP_BYTES_MAX)
        });
        self.freed(freed);
    }

    fn freed(&self, bytes: usize) {
        self.committer.cached_bytes().fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Submits a job and waits until it is written.
    async fn commit(&self, changes: Vec<Change>, mark: Mark) -> io::Result<()> {
        let (done, written) = oneshot::channel();
        // The receiver is gone if the group was shut down.
        let done = Box::new(move |result| drop(done.send(result)));
        let durability = Durability::Synced;
        self.committer
            .submit(Job { changes, durability, mark, done, implied_by_later: false })
            .await?;
        written.await.map_err(|_| io::Error::other("the Raft log writer has stopped"))?
    }

    /// Submits a job without waiting for it. A failure stops the node.
    async fn note(&self, batch: Batch) -> io::Result<()> {
        let job = Job {
            changes: batch.changes,
            durability: Durability::Buffered,
            mark: Mark::None,
            done: Box::new(drop),
            implied_by_later: false,
        };
        self.committer.submit(job).await
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        let bytes = self.tail.get_mut().recent_bytes;
        self.freed(bytes);
    }
}

fn half_open(range: &impl RangeBounds<u64>) -> std::ops::Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    start..end
}

impl RaftLogReader<Types> for LogReader {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<Entry>>
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        self.log.entries(&half_open(&range), usize::MAX)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.log.tail.lock().vote)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.log.entries(&(start..end), limits::APPEND_BYTES_MAX)
    }

    /// Streams committed entries to the state machine, keeping only a bounded number in memory.
    async fn entries_stream<R>(
        &mut self,
        range: R,
    ) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let rest = half_open(&range);
        let state = (Arc::clone(&self.log), rest, VecDeque::new());
        Box::pin(stream::try_unfold(state, |(log, mut rest, mut ready)| async move {
            if ready.is_empty() && !rest.is_empty() {
                ready = VecDeque::from(log.entries(&rest, limits::APPLY_BYTES_MAX)?);
            }
            let Some(entry): Option<Entry> = ready.pop_front() else { return Ok(None) };
            rest.start = entry.log_id.index.saturating_add(1);
            Ok(Some((entry, (log, rest, ready))))
        }))
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let tail = self.log.tail.lock();
        Ok(LogState { last_purged_log_id: tail.purged, last_log_id: tail.last })
    }

    async fn get_log_reader(&mut self) -> LogReader {
        LogReader { log: Arc::clone(&self.log) }
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let mut batch = Batch::default();
        batch.put(space(self.log.group), VOTE, vote_to(vote).encode_to_vec());
        let position = {
            let mut tail = self.log.tail.lock();
            tail.vote = Some(*vote);
            tail.position(self.log.group)
        };
        fault_point!("vote-save-before")?;
        self.log.commit(batch.changes, Mark::Voted(position)).await?;
        fault_point!("vote-save-after")
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        fault_point!("log-append-before")?;
        let (changes, position, next) = self.log.take(entries)?;
        let log = Arc::downgrade(&self.log);
        // Only `Notify` callbacks may be skipped. Any other callback has its own receiver and must be invoked.
        let implied_by_later = matches!(callback, IOFlushed::Notify(_));
        let done = Box::new(move |result: io::Result<()>| {
            if result.is_ok()
                && let Some(log) = log.upgrade()
            {
                log.written(next);
            }
            let result = result.and_then(|()| fault_point!("flush-callback-before"));
            callback.io_completed(result);
            if let Err(error) = fault_point!("flush-callback-after") {
                tracing::warn!(%error, "nothing can fail after the callback");
            }
        });
        let mark = Mark::Appended(position);
        let job = Job { changes, durability: Durability::Synced, mark, done, implied_by_later };
        self.log.committer.submit(job).await
    }

    /// The deletion is atomic, so that a crash leaves the log either unchanged or truncated, but never with a gap.
    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> io::Result<()> {
        let next = next_index(last_log_id);
        let batch = self.log.truncation(next)?;
        let position = {
            let mut tail = self.log.tail.lock();
            let next = next.max(tail.first);
            if next >= next_index(tail.last) {
                return Ok(());
            }
            tail.last = last_log_id.max(tail.purged);
            tail.cuts += 1;
            let freed = tail.forget_newest(next);
            self.log.freed(freed);
            tail.position(self.log.group)
        };
        self.log.commit(batch.changes, Mark::Cut(position)).await?;
        let mut tail = self.log.tail.lock();
        tail.written = tail.written.min(next);
        Ok(())
    }

    /// The deletion is not synced. If purged entries come back after a crash, they are purged again.
    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        let next = next_index(Some(log_id));
        {
            let mut tail = self.log.tail.lock();
            if tail.purged >= Some(log_id) {
                return Ok(());
            }
            tail.purged = Some(log_id);
            tail.last = tail.last.max(Some(log_id));
            tail.first = tail.first.max(next);
            tail.written = tail.written.max(next);
            let freed = tail.forget_oldest(|_, oldest| oldest < next);
            self.log.freed(freed);
        }
        let mut batch = Batch::default();
        batch.put(space(self.log.group), PURGED, log_id_to(&log_id).encode_to_vec());
        batch.delete_range(space(self.log.group), entry_key(0), Some(entry_key(next)));
        fault_point!("purge-before")?;
        self.log.note(batch).await?;
        fault_point!("purge-after")
    }
}
