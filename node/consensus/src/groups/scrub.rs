//! Detects a state that differs from what its log produced. If an attacker replaces a value with an older value of the
//! same key, the older value still decrypts. Per-record authentication cannot detect this change, but a hash over all
//! records can.
//!
//! After startup, and then once per interval, each group's state is read from one view of the store and hashed again.
//! The same view contains the hash that was stored with the last write. If the two differ, the node stops: it may
//! already have returned incorrect results, and must get its state from the other nodes.
//!
//! The node also stops if a record cannot be decrypted. That means something other than this node has changed the
//! store, and may also have replaced other records with older versions.

use std::{
    ops::{Bound, ControlFlow},
    sync::Arc,
    time::Duration,
};

use rookery_raft::{applied::GroupState, state_machine::MachineError};
use rookery_state::storage::StateHash;

use crate::{Groups, limits};

/// The result of checking a state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Finding {
    /// The stored hash matches the records. Contains the number of records.
    Whole(u64),
    /// The records differ from what the log produced up to this index.
    Other(u64),
}

impl Groups {
    /// Checks the states of all groups periodically. Runs until the node stops.
    pub(crate) async fn scrub(&self) {
        loop {
            tokio::time::sleep(limits::SCRUB_PAUSE).await;
            for group in self.all() {
                self.scrub_group(&group.state).await;
                tokio::time::sleep(limits::SCRUB_PAUSE).await;
            }
            tokio::time::sleep(limits::SCRUB_INTERVAL).await;
        }
    }

    async fn scrub_group(&self, state: &Arc<GroupState>) {
        let group = state.group();
        let looked = {
            let state = Arc::clone(state);
            tokio::task::spawn_blocking(move || verify_state(&state))
        };
        let found = match looked.await {
            Ok(found) => found,
            Err(error) => {
                return tracing::error!(%group, %error, "background integrity check aborted");
            }
        };
        if let Ok(Finding::Whole(records)) = &found {
            tracing::debug!(%group, records, "state scrub passed");
        }
        // If the group was deleted in the meantime, its state does not matter.
        if let Some(why) = fatal(&found)
            && !state.is_retired()
        {
            (self.local.on_fatal)(format!("the state of group {group} cannot be trusted: {why}"));
        }
    }
}

/// Returns why the node must stop after a check, or `None` if the state is correct.
fn fatal(found: &Result<Finding, MachineError>) -> Option<String> {
    const WHAT_TO_DO: &str = "The store was modified externally or the disk is damaged: delete the whole data folder \
                              and rejoin the cluster";
    match found {
        Ok(Finding::Whole(_)) => None,
        Ok(Finding::Other(index)) => Some(format!(
            "the records do not match the stored state hash at log index {index}. {WHAT_TO_DO}"
        )),
        Err(error) => Some(format!("{error}. {WHAT_TO_DO}")),
    }
}

/// Hashes a group's entire state from a single view and compares the result with the stored hash. Blocks the thread,
/// and sleeps periodically so that other tasks can use the disk.
pub(crate) fn verify_state(state: &GroupState) -> Result<Finding, MachineError> {
    let (view, space, kept) = state.view_with_record()?;
    let mut hash = StateHash::default();
    let mut records = 0_u64;
    view.scan(space, b"", Bound::Unbounded, &mut |key, value| {
        hash.add(key, &value);
        records += 1;
        if records.is_multiple_of(limits::SCRUB_PIECE_RECORDS) {
            std::thread::sleep(Duration::from_millis(1));
        }
        ControlFlow::Continue(())
    })?;
    Ok(match hash == kept.hash {
        true => Finding::Whole(records),
        false => Finding::Other(kept.state().index),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use rookery_base::names::GroupId;
    use rookery_crypto::{Keyring, MasterKey};
    use rookery_raft::applied::AppliedRecord;
    use rookery_state::storage::{Batch, Durability, Overlay, Store};
    use rookery_storage::Rocks;

    use super::*;

    const GROUP: GroupId = GroupId(7);

    /// Opens a new store that has a data key for [`GROUP`].
    fn open_store(parent: &tempfile::TempDir) -> Arc<dyn Store> {
        let folder = parent.path().join("data");
        let keyring = Keyring::open(&folder, &MasterKey::random().unwrap()).unwrap();
        let store = Rocks::open(&folder, keyring).unwrap();
        store.create_key(GROUP).unwrap();
        store
    }

    /// Writes a record and the resulting hash, like the state machine.
    fn apply(state: &GroupState, applied: &mut AppliedRecord, key: &[u8], value: &[u8]) {
        let store = Arc::clone(state.store());
        let mut overlay = Overlay::new(&*store, state.space(), applied.hash);
        overlay.put(key, value.to_vec()).unwrap();
        applied.hash = overlay.hash();
        state.advance(overlay.into_batch(), applied).unwrap();
    }

    #[test]
    fn undecryptable_record_is_fatal() {
        let parent = tempfile::tempdir().unwrap();
        let store = open_store(&parent);
        let state = GroupState::open(store.clone(), GROUP).unwrap();
        let mut applied = AppliedRecord::default();
        apply(&state, &mut applied, b"key", b"value");
        assert_eq!(fatal(&verify_state(&state)), None);
        // Without the group's key, none of its records decrypts.
        store.destroy_key(GROUP).unwrap();
        let why = fatal(&verify_state(&state)).unwrap();
        assert!(why.contains("delete the whole data folder"), "{why}");
    }

    #[test]
    fn rolled_back_value_is_detected() {
        let parent = tempfile::tempdir().unwrap();
        let store = open_store(&parent);
        let state = GroupState::open(store.clone(), GROUP).unwrap();
        let mut applied = AppliedRecord::default();
        assert_eq!(verify_state(&state).unwrap(), Finding::Whole(0));
        for (key, value) in [(b"right", b"admin"), (b"other", b"value"), (b"right", b"nobdy")] {
            apply(&state, &mut applied, key, value);
        }
        assert_eq!(verify_state(&state).unwrap(), Finding::Whole(2));
        let put = |key: &[u8], value: &[u8]| {
            let mut batch = Batch::default();
            batch.put(state.space(), key, value);
            store.write(batch, Durability::Buffered).unwrap();
        };
        // Changes that an attacker could make to an offline store. All of these records still decrypt.
        let edits: [(&[u8], &[u8], &[u8]); 2] =
            [(b"right", b"admin", b"nobdy"), (b"other", b"", b"value")];
        for (key, edited, good) in edits {
            put(key, edited);
            assert_eq!(verify_state(&state).unwrap(), Finding::Other(0));
            put(key, good);
            assert_eq!(verify_state(&state).unwrap(), Finding::Whole(2));
        }
        let mut batch = Batch::default();
        batch.delete(state.space(), b"other");
        store.write(batch, Durability::Buffered).unwrap();
        assert_eq!(verify_state(&state).unwrap(), Finding::Other(0), "a missing record");
    }
}
