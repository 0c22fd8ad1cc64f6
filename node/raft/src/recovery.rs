//! The replicas of a stopped node, for the recovery from a lost majority (ADR 48).
//!
//! A node cannot know which of its last entries were committed. Each of them may have been acknowledged, so all of them
//! are applied.

use std::io;

use openraft::EntryPayload;
use prost::Message as _;
use rookery_base::names::{GroupId, NodeId};
use rookery_proto::log::v1::{self as log, entry::Payload};
use rookery_state::storage::{Batch, Overlay, Read, Space, Table};

use crate::{
    applied::{self, AppliedRecord},
    limits, log_store,
    state_machine::{Machine, apply_command},
    types::{
        LogId, Member, Membership, StoredMembership, entry_from, log_id_from, member_to,
        membership_from,
    },
};

/// A replica after the last entry of its log. The changes of the entries that it had not applied are only in memory.
pub struct StoppedReplica<'a> {
    /// The state.
    pub state: Overlay<'a>,
    /// The end of the stored log, and the vote.
    pub position: log::SentinelGroup,
    /// The last entry; `None` if the replica never received one.
    pub last: Option<LogId>,
    /// The last membership.
    pub membership: Membership,
    /// The time of the last command, or 0 if the log no longer contains it.
    pub last_command_unix_ms: i64,
}

impl<'a> StoppedReplica<'a> {
    /// Loads the state of a group into `machine`, and applies the rest of its log. Writes nothing.
    ///
    /// # Errors
    /// Fails if the store cannot be read, the log is damaged, or an entry is from a newer version.
    pub fn replay(read: &'a dyn Read, group: GroupId, machine: &dyn Machine) -> io::Result<Self> {
        let (generation, record) = applied::read_record(read, group)?;
        let space = Space { table: Table::State, group, generation };
        machine.reload(read, space)?;
        let position = log_store::stored_position(read, group)?;
        let mut state = Overlay::new(read, space, record.hash);
        let (mut last, mut membership) = (record.log_id, record.membership.membership().clone());
        let next = |last: Option<LogId>| last.map_or(0, |last| last.index.saturating_add(1));
        let end = position.last_log_id.map_or(0, |last| last.index.saturating_add(1));
        for index in next(last)..end {
            let missing = || io::Error::other(format!("group {group} lacks log entry {index}"));
            let entry = log_store::stored_entry(read, group, index)?.ok_or_else(missing)?;
            let entry = entry_from(entry)?;
            if Some(entry.log_id) < last {
                break; // An installed snapshot from a later term has replaced these entries.
            }
            match entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(command) => {
                    apply_command(machine, group, index, &command, &mut state, &mut None)?;
                }
                EntryPayload::Membership(new) => membership = new,
            }
            last = Some(entry.log_id);
        }
        machine.publish();
        let last_command_unix_ms = last_command_time(read, group, next(last))?;
        Ok(Self { state, position, last, membership, last_command_unix_ms })
    }

    /// Returns the position at which the log can start again on `node`. Its index is far ahead, so that no revision or
    /// etag of a lost entry is ever assigned again.
    #[must_use]
    pub fn next_start(&self, node: NodeId) -> log::LogId {
        let (term, index) = self.last.map_or((0, 0), |last| (last.leader_id.term, last.index));
        let voted = self.position.vote.map_or(0, |vote| vote.term);
        log::LogId {
            term: term.max(voted).saturating_add(1),
            node_id: node.0,
            index: index.saturating_add(limits::RECOVERY_INDEX_GAP),
        }
    }

    /// Adds the changes that make this replica the only member of its group. Its state becomes a snapshot at `start`,
    /// which is the result of [`Self::next_start`].
    ///
    /// # Errors
    /// Fails if openraft refuses the membership.
    pub fn restart(self, batch: &mut Batch, start: log::LogId, member: &Member) -> io::Result<()> {
        let alone = membership_from(&log::Membership {
            configurations: vec![log::VoterSet { node_ids: vec![start.node_id] }],
            nodes: vec![member_to(start.node_id, member)],
        })?;
        let (log_id, space) = (Some(log_id_from(&start)), self.state.space());
        let membership = StoredMembership::new(log_id, alone);
        let record = AppliedRecord { log_id, membership, hash: self.state.hash() };
        batch.changes.extend(self.state.into_batch().changes);
        applied::put_record(batch, space.group, space.generation, &record);
        log_store::restart(batch, space.group, start);
        Ok(())
    }
}

/// Returns the time of the last command before the index `end`, or 0 if it was purged.
fn last_command_time(read: &dyn Read, group: GroupId, end: u64) -> io::Result<i64> {
    for index in (0..end).rev() {
        let Some(entry) = log_store::stored_entry(read, group, index)? else { break };
        if let Some(Payload::Command(bytes)) = entry.payload {
            return Ok(log::Command::decode(bytes).map_or(0, |command| command.at_unix_ms));
        }
    }
    Ok(0)
}

#[cfg(test)]
mod tests {
    use std::{
        ops::{Bound, ControlFlow},
        sync::Arc,
    };

    use rookery_crypto::{Keyring, MasterKey};
    use rookery_state::storage::{Durability, StateHash, Store as _};
    use rookery_storage::Rocks;

    use super::*;
    use crate::tests::RecordingMachine;

    const GROUP: GroupId = GroupId(7);
    const STATE: Space = Space { table: Table::State, group: GROUP, generation: 0 };

    /// Returns a store whose log has the commands 0 to 3 from term 2. The commands 0 and 1 are applied.
    fn half_applied(folder: &std::path::Path) -> Arc<Rocks> {
        let folder = folder.join("data");
        let keyring = Keyring::open(&folder, &MasterKey::random().unwrap()).unwrap();
        let store = Rocks::open(&folder, keyring).unwrap();
        store.create_key(GROUP).unwrap();
        let log_id = |index| log::LogId { term: 2, node_id: 3, index };
        let mut state = Overlay::new(&*store, STATE, Default::default());
        for index in 0..2_u64 {
            state.put(&index.to_be_bytes(), b"applied".to_vec()).unwrap();
        }
        let record = AppliedRecord {
            log_id: Some(log_id_from(&log_id(1))),
            hash: state.hash(),
            ..AppliedRecord::default()
        };
        let mut batch = state.into_batch();
        applied::put_record(&mut batch, GROUP, 0, &record);
        for index in 0..4 {
            let request_id = b"replayed".to_vec();
            let command =
                log::Command { version: 1, request_id, at_unix_ms: 99, ..Default::default() };
            let payload = Some(Payload::Command(command.encode_to_vec().into()));
            let entry = log::Entry { log_id: Some(log_id(index)), payload };
            batch.put(
                log_store::space(GROUP),
                log_store::entry_key(index),
                entry.encode_length_delimited_to_vec(),
            );
        }
        store.write(batch, Durability::Synced).unwrap();
        store
    }

    fn values(read: &dyn Read) -> Vec<String> {
        let mut values = Vec::new();
        let mut visit = |_: &[u8], value: Vec<u8>| {
            values.push(String::from_utf8(value).unwrap());
            ControlFlow::Continue(())
        };
        read.scan(STATE, &[], Bound::Unbounded, &mut visit).unwrap();
        values
    }

    #[test]
    fn entries_that_were_not_applied_are_visible_but_not_written() {
        let folder = tempfile::tempdir().unwrap();
        let store = half_applied(folder.path());
        let replica = StoppedReplica::replay(&*store, GROUP, &RecordingMachine).unwrap();
        assert_eq!((replica.last.unwrap().index, replica.last_command_unix_ms), (3, 99));
        let view = replica.state.into_view(store.clone());
        assert_eq!(values(&*view), ["applied", "applied", "replayed", "replayed"]);
        assert_eq!(view.get(STATE, &3_u64.to_be_bytes()).unwrap().unwrap(), b"replayed");
        assert_eq!(values(&*store), ["applied", "applied"]);
    }

    #[test]
    fn restarted_replica_keeps_all_entries_and_is_the_only_voter() {
        let folder = tempfile::tempdir().unwrap();
        let store = half_applied(folder.path());
        let replica = StoppedReplica::replay(&*store, GROUP, &RecordingMachine).unwrap();
        let (start, mut batch) = (replica.next_start(NodeId(1)), Batch::default());
        assert_eq!((start.term, start.index), (3, 3 + limits::RECOVERY_INDEX_GAP));
        replica.restart(&mut batch, start, &Member::default()).unwrap();
        store.write(batch, Durability::Synced).unwrap();

        assert_eq!(values(&*store), ["applied", "applied", "replayed", "replayed"]);
        let replica = StoppedReplica::replay(&*store, GROUP, &RecordingMachine).unwrap();
        assert_eq!(replica.last, Some(log_id_from(&start)));
        assert_eq!(replica.position.last_log_id, Some(start));
        assert_eq!(replica.membership.voter_ids().collect::<Vec<_>>(), [1]);
        let mut hash = StateHash::default();
        (0_u64..)
            .zip(values(&*store))
            .for_each(|(key, it)| hash.add(&key.to_be_bytes(), it.as_bytes()));
        assert_eq!(replica.state.hash(), hash);
    }
}
