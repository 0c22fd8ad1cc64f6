//! Stores request results to make requests idempotent. Also defines the parts of a log entry that all state machines
//! share: author, time, refusals.
//!
//! A client that receives no response retries with the same request ID. Only the first entry with this ID is applied.
//! Its result, even a refusal, is kept and returned for all later entries with the same ID. The result is stored with a
//! digest of the author and the command: if a request ID is reused for a different command, that command is refused
//! instead of getting the wrong result.
//!
//! The refusal of a bulk batch is not kept. Otherwise a load that filled its database could not be resumed for a day.
//! `requires_split` describes the exception.
//!
//! A result is kept for an hour if the command wrote one document, and for 24 hours otherwise. Retention is measured by
//! the leaders' wall clocks, which may jump, so every result is also kept for a minimum number of entries. Otherwise a
//! delayed duplicate of a request could be applied again and restore a permission that was revoked in the meantime.
//!
//! The results of a database have a size limit ([`bytes_max`]). At that limit the oldest ones are evicted early, but
//! never while their call can still be in progress. If all are that recent, commands of clients are refused for a moment.
//!
//! | key | value |
//! | --- | --- |
//! | `70` request ID (16 bytes) | `KeptResult` |
//! | `71` log time (8 bytes, sign flipped, big endian) request ID | empty; finds the oldest results for pruning |
//! | `72` request ID, if it is a version 7 UUID | `KeptResult` |
//! | `73` | the counted size of all results (8 bytes), then the key at which the pruning of `72` continues |
//! | `74` | the key at which the pruning of `71` continues |
//!
//! Version 7 UUIDs sort by time. If a result expires about an hour after the timestamp in its ID, as nearly all results
//! of single writes do, it needs no time key (`71`) and is pruned in ID order. The cursor (`73`) skips each of the
//! remaining results in `72` only once, so they cannot block pruning.
//!
//! **Invariant:** only the entry's timestamp is used, never a local clock. All replicas therefore delete the same
//! results at the same entry.

mod pruning;

use std::time::Duration;

use prost::Message as _;
use rookery_base::names::{RequestId, Thumbprint, Timestamp};
use rookery_proto::{
    Reason,
    log::v1::{
        Applied, BulkBatch, Command, DatabaseCommand, DocumentResult, DocumentWrite, KeptResult,
        PreviousBatch, Refusal, applied, command, database_command,
    },
    refusal::{refusal, refusal_at, with},
};
use sha2::{Digest as _, Sha256};

use self::pruning::{Ledger, add_time_key, make_room, prune};
pub use self::pruning::{bytes_max, counted_bytes};
use crate::{
    limits,
    storage::{self, Overlay, Read, Space},
};

/// The command version that every build supports.
pub const FIRST_COMMAND_VERSION: u32 = 1;
/// The highest command version that this build supports.
pub const COMMAND_VERSION: u32 = 1;

/// Returns whether this build can apply entries with this command version.
#[must_use]
pub fn is_supported(version: u32) -> bool {
    (FIRST_COMMAND_VERSION..=COMMAND_VERSION).contains(&version)
}

const RESULT: u8 = 0x70;
const RESULT_BY_TIME: u8 = 0x71;
const ORDERED_RESULT: u8 = 0x72;
/// Marks a digest that covers a [`content_hash`] instead of an encoded command.
const BULK_DIGEST: u8 = 3;

/// Why an entry could not be applied. The cause is this node's disk or software version. The node must stop; otherwise
/// its state would diverge from the other replicas. Client errors are returned as a `Refusal` instead.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The storage failed.
    #[error(transparent)]
    Storage(#[from] storage::Error),
    /// A record is authentic but does not match its key or format.
    #[error("cannot process the stored {what}: {why}")]
    Corrupt {
        /// The kind of record.
        what: &'static str,
        /// The cause, without the content of the record.
        why: String,
    },
    /// The entry was written by a newer build.
    #[error(
        "log entry {index} has version {version}, but this build supports version {COMMAND_VERSION}; install the \
         same release as the other nodes, then restart this node"
    )]
    UnknownVersion {
        /// The log index.
        index: u64,
        /// The version of the entry.
        version: u32,
    },
    /// The entry contains a command, or a part of one, that this build does not know.
    #[error(
        "log entry {index} contains a {what} that this build does not support; install the same release as the \
         other nodes, then restart this node"
    )]
    UnknownCommand {
        /// The log index.
        index: u64,
        /// The part that was expected.
        what: &'static str,
    },
}

impl Error {
    /// Returns the error for a malformed record.
    pub fn corrupt(what: &'static str, why: impl ToString) -> Self {
        Self::Corrupt { what, why: why.to_string() }
    }
}

/// Why a command was not applied.
#[derive(Debug)]
pub enum Stop {
    /// The command was refused; the refusal is the reply.
    Refused(Refusal),
    /// The node must stop.
    Failed(Error),
}

impl From<Refusal> for Stop {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl<E: Into<Error>> From<E> for Stop {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

/// The author of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Author<'a> {
    /// The holder of a certificate.
    Certificate(Thumbprint),
    /// The node itself. The string says why it issued the command.
    Node(&'a str),
}

/// The parsed envelope of a command.
#[derive(Debug, Clone, Copy)]
pub struct Entry<'a> {
    /// Position in the group's log.
    pub index: u64,
    /// The leader's wall-clock time when it received the command. This is the only time source used during apply.
    pub at: Timestamp,
    /// The author of the entry.
    pub author: Author<'a>,
    /// The cluster's command version when the leader accepted the command.
    pub version: u32,
}

/// Applies a command only once for each request ID, and stores the result.
///
/// 1. An unknown version of `Command` stops the node.
/// 2. A malformed envelope is refused.
/// 3. If the request ID has a stored result, that result is returned. If it belongs to a different command, the new
///    command is refused.
/// 4. If the results are at their size limit, old ones are evicted. If that fails, a client's command is refused.
/// 5. `apply` runs. It must not write anything if it refuses.
/// 6. The result is stored.
/// 7. Old results are pruned.
///
/// `revision` is the registry revision to report if the command is refused. On success, `apply` returns the new
/// revision. `results_bytes_max` is the size limit of the results; 0 means no limit.
pub fn once(
    index: u64,
    command: &Command,
    state: &mut Overlay<'_>,
    revision: u64,
    results_bytes_max: u64,
    apply: impl FnOnce(&Entry<'_>, &mut Overlay<'_>) -> Result<(applied::Outcome, u64), Stop>,
) -> Result<Applied, Error> {
    if !is_supported(command.version) {
        return Err(Error::UnknownVersion { index, version: command.version });
    }
    let answer =
        |outcome, registry_revision| Applied { index, registry_revision, outcome: Some(outcome) };
    let (entry, request_id) = match envelope(index, command) {
        Ok(parsed) => parsed,
        Err(refusal) => return Ok(answer(applied::Outcome::Refusal(refusal), revision)),
    };
    let digest = digest(index, command)?;
    let key = result_key(request_id.as_bytes());
    let old = state.get(&key)?.as_deref().map(decode).transpose()?;
    match find(old.as_ref(), &digest, &entry, writes_of(command))? {
        Lookup::Nothing => {}
        Lookup::Kept(applied) => return Ok(*applied),
        Lookup::OtherCommand => {
            let refusal = refusal_at(
                Reason::RequestIdReused,
                "request_id",
                "this request ID was already used for a different command; use a new ID",
            );
            return Ok(answer(applied::Outcome::Refusal(refusal), revision));
        }
    }
    if !make_room(state, entry.at, results_bytes_max)?
        && matches!(entry.author, Author::Certificate(_))
    {
        return Ok(answer(applied::Outcome::Refusal(too_many_results()), revision));
    }
    let (outcome, revision) = match apply(&entry, state) {
        Ok(applied) => applied,
        Err(Stop::Refused(refusal)) => (applied::Outcome::Refusal(refusal), revision),
        Err(Stop::Failed(error)) => return Err(error),
    };
    let applied = answer(outcome, revision);
    if matches!(&applied.outcome, Some(applied::Outcome::Refusal(it)) if !requires_split(it))
        && matches!(&command.command, Some(command::Command::Database(it)) if is_bulk(it))
    {
        return Ok(applied);
    }
    let mut stored = applied.clone();
    let kept = KeptResult {
        expires_unix_ms: entry.at.0.saturating_add(kept_ms(command)),
        omits_ids: omit_ids(results_of(&mut stored), writes_of(command)),
        applied: Some(stored),
        digest: digest.to_vec(),
        is_kept_for_a_day: kept_ms(command) > millis(limits::WRITE_RESULT_KEPT),
    };
    keep(state, request_id, old.is_some(), &kept)?;
    prune(state, index, entry.at)?;
    Ok(applied)
}

fn too_many_results() -> Refusal {
    let why = "the database is receiving more writes than it can remember for retries within its size limit; slow \
               down, or ask an Operator to raise the limit";
    with(refusal(Reason::DatabaseFull, why), "retry_after_ms", 1_000)
}

fn writes_of(command: &Command) -> &[DocumentWrite] {
    match &command.command {
        Some(command::Command::Database(database)) => &database.writes,
        Some(command::Command::Cluster(_)) | None => &[],
    }
}

fn results_of(applied: &mut Applied) -> &mut [DocumentResult] {
    match &mut applied.outcome {
        Some(applied::Outcome::Database(outcome)) => &mut outcome.results,
        Some(applied::Outcome::Refusal(_) | applied::Outcome::Cluster(_)) | None => &mut [],
    }
}

/// Removes the ID of each write from its result, which leaves only generated numbers. Returns whether it did.
fn omit_ids(results: &mut [DocumentResult], writes: &[DocumentWrite]) -> bool {
    if results.is_empty() || !results.iter().zip(writes).all(|(it, of)| it.id.starts_with(&of.id)) {
        return false;
    }
    for (result, write) in results.iter_mut().zip(writes) {
        result.id.replace_range(..write.id.len(), "");
    }
    true
}

fn envelope(index: u64, command: &Command) -> Result<(Entry<'_>, RequestId), Refusal> {
    let invalid = |field, message: String| refusal_at(Reason::InvalidArgument, field, message);
    let request_id = RequestId::from_bytes(&command.request_id)
        .map_err(|e| invalid("request_id", e.to_string()))?;
    let author = match (command.author.is_empty(), command.internal_reason.is_empty()) {
        (false, true) => Author::Certificate(
            Thumbprint::from_bytes(&command.author)
                .map_err(|e| invalid("author", e.to_string()))?,
        ),
        (true, false) => Author::Node(&command.internal_reason),
        (true, true) | (false, false) => {
            return Err(invalid("author", "a log entry must have exactly one author".to_owned()));
        }
    };
    Ok((
        Entry { index, at: Timestamp(command.at_unix_ms), author, version: command.version },
        request_id,
    ))
}

/// Returns the SHA-256 digest of the author and command.
fn digest(index: u64, command: &Command) -> Result<[u8; 32], Error> {
    let (kind, body) = match &command.command {
        Some(command::Command::Cluster(cluster)) => (1u8, cluster.encode_to_vec()),
        Some(command::Command::Database(DatabaseCommand {
            writes,
            command: Some(database_command::Command::BulkBatch(batch)),
        })) if writes.is_empty() => (BULK_DIGEST, content_hash(batch).to_vec()),
        Some(command::Command::Database(database)) => (2u8, database.encode_to_vec()),
        None => return Err(Error::UnknownCommand { index, what: "command" }),
    };
    Ok(digest_with_author(command, kind, &body))
}

fn digest_with_author(command: &Command, kind: u8, body: &[u8]) -> [u8; 32] {
    let mut hasher = Sha256::new();
    for part in [command.author.as_slice(), command.internal_reason.as_bytes()] {
        hasher.update((part.len() as u64).to_be_bytes());
        hasher.update(part);
    }
    hasher.update([kind]);
    hasher.update(body);
    hasher.finalize().into()
}

/// Returns the hash of a bulk batch without its field `after`, which can differ between attempts.
#[must_use]
pub fn content_hash(batch: &BulkBatch) -> [u8; 32] {
    let BulkBatch { writes, on_existing, after: _ } = batch;
    let (mut hasher, mut buffer) = (Sha256::new(), Vec::<u8>::new());
    hasher.update(on_existing.to_be_bytes());
    for write in writes {
        buffer.clear();
        let _ = write.encode_length_delimited(&mut buffer); // A vector always has room.
        hasher.update(&buffer);
    }
    hasher.finalize().into()
}

/// Returns whether the author of `command` has had this batch applied as a whole, and its result is still kept.
///
/// # Errors
/// Fails if the result cannot be read.
pub fn is_applied(
    state: &Overlay<'_>,
    command: &Command,
    batch: &PreviousBatch,
) -> Result<bool, Error> {
    let Some(record) = state.get(&result_key(&batch.request_id))? else { return Ok(false) };
    let kept = decode(&record)?;
    let outcome = kept.applied.and_then(|applied| applied.outcome);
    Ok(matches!(outcome, Some(applied::Outcome::Database(_)))
        && kept.expires_unix_ms >= command.at_unix_ms
        && kept.digest == digest_with_author(command, BULK_DIGEST, &batch.content_hash))
}

/// Returns whether a result is stored for a request ID. The next command with this ID would receive that result.
///
/// # Errors
/// [`Error::Storage`] if the store cannot be read.
pub fn is_kept(read: &dyn Read, space: Space, id: RequestId) -> Result<bool, Error> {
    Ok(read.get(space, &result_key(id.as_bytes()))?.is_some())
}

/// Returns whether a command is a batch of a bulk insert or an import.
pub fn is_bulk(command: &DatabaseCommand) -> bool {
    matches!(
        command.command,
        Some(database_command::Command::BulkBatch(_) | database_command::Command::ImportBatch(_))
    )
}

/// Returns whether a refused bulk batch must be sent in parts. Such a refusal is kept, so that a retry can never apply
/// the whole batch in addition to its parts.
pub fn requires_split(refusal: &Refusal) -> bool {
    refusal.reason == Reason::LimitExceeded
}

/// Returns the unexpired result of a request ID, if it belongs to this author and command.
///
/// # Errors
/// Fails if the result cannot be read.
pub fn kept(
    read: &dyn Read,
    space: Space,
    id: &[u8],
    author: Thumbprint,
    command: &DatabaseCommand,
    now: Timestamp,
) -> Result<Option<Applied>, Error> {
    let Some(bytes) = read.get(space, &result_key(id))? else { return Ok(None) };
    let kept = decode(&bytes)?;
    let command = Command {
        author: author.as_bytes().to_vec(),
        command: Some(command::Command::Database(command.clone())),
        ..Command::default()
    };
    let is_valid = kept.expires_unix_ms >= now.0 && kept.digest == digest(0, &command)?;
    Ok(kept.applied.filter(|_| is_valid))
}

/// Returns the stored result for a request ID, which may lack the IDs of documents.
///
/// # Errors
/// Fails if the record cannot be read.
pub fn stored_result(read: &dyn Read, space: Space, id: &[u8]) -> Result<Option<Applied>, Error> {
    let Some(bytes) = read.get(space, &result_key(id))? else { return Ok(None) };
    Ok(decode(&bytes)?.applied)
}

enum Lookup {
    Nothing,
    Kept(Box<Applied>),
    OtherCommand,
}

fn find(
    kept: Option<&KeptResult>,
    digest: &[u8; 32],
    entry: &Entry<'_>,
    writes: &[DocumentWrite],
) -> Result<Lookup, Error> {
    let Some(kept) = kept else { return Ok(Lookup::Nothing) };
    if is_past(kept, entry.index, entry.at) {
        return Ok(Lookup::Nothing); // An expired result is ignored, whether it was already pruned or not.
    }
    if kept.digest != digest {
        return Ok(Lookup::OtherCommand);
    }
    let empty = || Error::corrupt("request result", "the record is empty");
    let mut applied = kept.applied.clone().ok_or_else(empty)?;
    if kept.omits_ids {
        for (result, write) in results_of(&mut applied).iter_mut().zip(writes) {
            result.id.insert_str(0, &write.id);
        }
    }
    Ok(Lookup::Kept(Box::new(applied)))
}

/// Returns whether a result can be discarded: it has expired, and enough entries have followed it.
fn is_past(kept: &KeptResult, index: u64, now: Timestamp) -> bool {
    let kept_at = kept.applied.as_ref().map_or(0, |applied| applied.index);
    let is_behind = kept_at.saturating_add(limits::REQUEST_RESULT_KEPT_ENTRIES) <= index;
    is_behind && kept.expires_unix_ms < now.0
}

fn decode(bytes: &[u8]) -> Result<KeptResult, Error> {
    KeptResult::decode(bytes).map_err(|e| Error::corrupt("request result", e))
}

/// Returns how long the result of a command is kept, in milliseconds.
fn kept_ms(command: &Command) -> i64 {
    let is_frequent = matches!(
        &command.command,
        Some(command::Command::Database(database)) if database.writes.len() == 1
            || matches!(database.command, Some(database_command::Command::RunDue(_) | database_command::Command::StepOperation(_) | database_command::Command::ReportOperation(_)))
            || database.command.as_ref().is_some_and(is_from_worker)
    );
    let kept = if is_frequent { limits::WRITE_RESULT_KEPT } else { limits::REQUEST_RESULT_KEPT };
    millis(kept)
}

/// Returns whether a node sends this command for a subscription worker. Only that node knows the request ID.
fn is_from_worker(command: &database_command::Command) -> bool {
    use rookery_proto::log::v1::subscription_command::Action::{Acknowledge, Open, Renew};
    let database_command::Command::Subscription(command) = command else { return false };
    matches!(command.action, Some(Open(_) | Acknowledge(_) | Renew(_)))
}

fn millis(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}

/// Returns the timestamp of a version 7 UUID (RFC 9562, section 5.7), or `None` for any other ID.
fn id_time(id: &[u8]) -> Option<i64> {
    let (time, rest) = id.split_first_chunk::<6>()?;
    (rest.first()? >> 4 == 7)
        .then(|| time.iter().fold(0, |sum, byte| (sum << 8) | i64::from(*byte)))
}

/// Returns whether a result needs a time key because its ID does not indicate when it expires.
fn has_time_key(id: &[u8], kept: &KeptResult) -> bool {
    kept.is_kept_for_a_day
        || id_time(id).is_none_or(|time| {
            let skew_ms = kept.expires_unix_ms.abs_diff(time + millis(limits::WRITE_RESULT_KEPT));
            Duration::from_millis(skew_ms) > limits::REQUEST_ID_SKEW_MAX
        })
}

/// Stores a result. If `had_result`, it replaces one that has expired.
fn keep(
    state: &mut Overlay<'_>,
    id: RequestId,
    had_result: bool,
    kept: &KeptResult,
) -> Result<(), Error> {
    let (id, mut ledger) = (id.as_bytes(), Ledger::load(state)?);
    let (key, value) = (result_key(id), kept.encode_to_vec());
    if had_result && let Some(expired) = state.get(&key)? {
        ledger.discard(state, id, &expired)?;
    }
    ledger.add(&value);
    state.replace(&key, None, Some(value));
    if has_time_key(id, kept) {
        add_time_key(state, time_key(kept.expires_unix_ms, id))?;
    } else {
        ledger.rewind_to(key);
    }
    ledger.save(state)
}

fn result_key(id: &[u8]) -> Vec<u8> {
    let kind = if id_time(id).is_some() { ORDERED_RESULT } else { RESULT };
    [&[kind], id].concat()
}

fn time_key(expires_unix_ms: i64, id: &[u8]) -> Vec<u8> {
    // Flipping the sign bit makes the byte order match chronological order, even before 1970.
    let ordered = expires_unix_ms.cast_unsigned() ^ (1 << 63);
    [&[RESULT_BY_TIME], ordered.to_be_bytes().as_slice(), id].concat()
}

#[cfg(test)]
mod tests;

#[cfg(any(test, feature = "testing"))]
pub mod testing {
    //! An in-memory store with a single keyspace, for state machine tests.
    #![allow(clippy::unwrap_used, clippy::panic, missing_docs)]

    use std::{
        collections::BTreeMap,
        ops::{Bound, ControlFlow},
    };

    use rookery_base::names::GroupId;

    use super::*;
    use crate::storage::{Batch, Change, Read, Space, StateHash, Table};

    pub fn space(group: u64) -> Space {
        Space { table: Table::State, group: GroupId(group), generation: 1 }
    }

    /// The records of one keyspace and their hash.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct Memory {
        pub records: BTreeMap<Vec<u8>, Vec<u8>>,
        pub hash: StateHash,
    }

    impl Memory {
        /// Runs `apply` on an overlay and writes its changes.
        pub fn batch<T>(&mut self, group: u64, apply: impl FnOnce(&mut Overlay<'_>) -> T) -> T {
            let mut overlay = Overlay::new(&*self, space(group), self.hash);
            let answer = apply(&mut overlay);
            let hash = overlay.hash();
            let batch = overlay.into_batch();
            self.write(batch);
            self.hash = hash;
            answer
        }

        fn write(&mut self, batch: Batch) {
            for change in batch.changes {
                match change {
                    Change::Put(_, key, value) => drop(self.records.insert(key, value)),
                    Change::Delete(_, key) => drop(self.records.remove(&key)),
                    Change::DeleteRange(..) => panic!("an overlay never deletes ranges"),
                }
            }
        }

        /// Computes the hash of the records from scratch.
        pub fn rehash(&self) -> StateHash {
            let mut hash = StateHash::default();
            for (key, value) in &self.records {
                hash.add(key, value);
            }
            hash
        }
    }

    impl Read for Memory {
        fn get(&self, _: Space, key: &[u8]) -> storage::Result<Option<Vec<u8>>> {
            Ok(self.records.get(key).cloned())
        }

        fn scan(
            &self,
            _: Space,
            from: &[u8],
            to: Bound<&[u8]>,
            visit: &mut dyn FnMut(&[u8], Vec<u8>) -> ControlFlow<()>,
        ) -> storage::Result<()> {
            for (key, value) in self.records.range::<[u8], _>((Bound::Included(from), to)) {
                if visit(key, value.clone()).is_break() {
                    break;
                }
            }
            Ok(())
        }

        fn is_vacant(&self, _: Space, from: &[u8], to: &[u8]) -> storage::Result<bool> {
            let range = (Bound::Included(from), Bound::Excluded(to));
            Ok(to <= from || self.records.range::<[u8], _>(range).next().is_none())
        }

        fn last(&self, _: Space) -> storage::Result<Option<(Vec<u8>, Vec<u8>)>> {
            Ok(self.records.last_key_value().map(|(key, value)| (key.clone(), value.clone())))
        }
    }

    pub fn request_id(number: u64) -> Vec<u8> {
        [[0; 8], number.to_be_bytes()].concat()
    }

    /// Returns the reason and the field of a refusal; `None` if the command was applied.
    pub fn refused(applied: &Applied) -> Option<(&str, &str)> {
        match applied.outcome.as_ref().unwrap() {
            applied::Outcome::Refusal(refusal) => Some((&refusal.reason, &refusal.field)),
            applied::Outcome::Cluster(_) | applied::Outcome::Database(_) => None,
        }
    }
}
