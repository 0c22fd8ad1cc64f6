//! Detects a data folder that was rolled back: replaced by an older copy of itself, store and sentinel together.
//!
//! The node itself cannot detect this, because the copy is consistent. Only other nodes can know that the node kept
//! running after the copy was made, so they remember the age of the folder ([ADR
//! 18](../../../docs/adr/0018-folders-that-were-rolled-back.md)):
//!
//! 1. Each time a node starts, it begins a session, which has a random ID and a number. The session has a tick counter,
//!    which increases every second while the Raft logs grow. The session and its counter are saved durably in the
//!    sentinel before they are sent to another node.
//! 2. A node sends its newest sessions in every Hello, and after each tick.
//! 3. Peers save the newest session and tick of each folder durably.
//! 4. A folder that does not contain the remembered session, or has fewer ticks in it, is an older copy. The peer
//!    accepts nothing from such a node: no vote, no acknowledgement, no entry. The refusal contains the remembered
//!    session.
//! 5. If the refusal contains a session that is missing from the node's own folder, the node stops. Its sentinel saves
//!    the reason, so that the node also refuses to start again, because restarts never make such a folder valid.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use parking_lot::Mutex;
use prost::Message as _;
use rookery_base::names::{Incarnation, NodeId};
use rookery_proto::log::v1::{FolderAge, FolderSession, SeenFolder};
use rookery_state::storage::{self, Batch, ControlFlow, Durability, Read, Store};
use tokio::sync::Notify;

use crate::{identity::NODE_SPACE, limits};

const SEEN: &[u8] = b"seen/";

/// The newest known session of another node's data folder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KnownFolder {
    incarnation: Vec<u8>,
    /// The session number.
    number: u64,
    session: FolderSession,
}

impl KnownFolder {
    /// Returns the newest session in `age`, or `None` if it has no sessions.
    fn of(incarnation: &[u8], age: &FolderAge) -> Option<Self> {
        let session = age.sessions.last()?.clone();
        let number = age.first_number.checked_add(age.sessions.len() as u64 - 1)?;
        Some(Self { incarnation: incarnation.to_vec(), number, session })
    }

    /// Returns whether `age` contains this session with the same or a higher tick count. If not, the folder was rolled
    /// back.
    fn is_known_to(&self, age: &FolderAge) -> bool {
        let Some(at) = self.number.checked_sub(age.first_number) else {
            return true; // The session predates all reported ones, so the check is inconclusive.
        };
        let at = usize::try_from(at).unwrap_or(usize::MAX);
        age.sessions.get(at).is_some_and(|reported| {
            reported.id == self.session.id && reported.ticks >= self.session.ticks
        })
    }

    fn is_newer_than(&self, other: &Self) -> bool {
        (self.number, self.session.ticks) > (other.number, other.session.ticks)
    }

    fn encode(&self) -> Vec<u8> {
        let record = SeenFolder {
            incarnation: self.incarnation.clone(),
            number: self.number,
            session: Some(self.session.clone()),
        };
        record.encode_to_vec()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let record = SeenFolder::decode(bytes).ok()?;
        let (incarnation, number) = (record.incarnation, record.number);
        Some(Self { incarnation, number, session: record.session? })
    }
}

impl std::fmt::Display for KnownFolder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "start {} at tick {}", self.number, self.session.ticks)
    }
}

/// This node's folder age and the last known folder ages of its peers, used to detect rollbacks.
pub struct Ages {
    own: Mutex<FolderAge>,
    seen: Mutex<BTreeMap<NodeId, KnownFolder>>,
    /// The peers whose folder ages have changed but are not persisted yet.
    changed: Mutex<BTreeSet<NodeId>>,
    /// Notified when there are folder ages to persist.
    pub wanted: Notify,
    on_rolled_back: Box<dyn Fn(String) + Send + Sync>,
}

impl std::fmt::Debug for Ages {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Ages").field("seen", &self.seen.lock().len()).finish_non_exhaustive()
    }
}

impl Ages {
    /// Loads the peers' saved folder ages. `on_rolled_back` is called if a peer proves that this node's own folder is
    /// an older copy.
    ///
    /// # Errors
    /// Fails if the store cannot be accessed or a record is malformed.
    pub fn load(
        read: &dyn Read,
        own: FolderAge,
        on_rolled_back: impl Fn(String) + Send + Sync + 'static,
    ) -> storage::Result<Self> {
        let mut seen = BTreeMap::new();
        let mut damaged = false;
        let end = [SEEN, &[0xff; 9]].concat();
        read.scan(NODE_SPACE, SEEN, std::ops::Bound::Excluded(&end), &mut |key, value| {
            let id = key.strip_prefix(SEEN).and_then(|id| id.try_into().ok());
            match id.zip(KnownFolder::decode(&value)) {
                Some((id, found)) => drop(seen.insert(NodeId(u64::from_be_bytes(id)), found)),
                None => damaged = true,
            }
            ControlFlow::Continue(())
        })?;
        if damaged {
            let why = "the locally stored information about another node's data folder is damaged"
                .to_owned();
            return Err(storage::Error::Folder(why));
        }
        Ok(Self {
            own: Mutex::new(own),
            seen: Mutex::new(seen),
            changed: Mutex::default(),
            wanted: Notify::new(),
            on_rolled_back: Box::new(on_rolled_back),
        })
    }

    /// Creates an instance for a new data folder that no peer has seen. Used by tests in other modules.
    #[must_use]
    pub fn fresh() -> Arc<Self> {
        Arc::new(Self {
            own: Mutex::new(FolderAge::default()),
            seen: Mutex::default(),
            changed: Mutex::default(),
            wanted: Notify::new(),
            on_rolled_back: Box::new(|_| {}),
        })
    }

    /// Returns the folder age that this node reports to its peers.
    #[must_use]
    pub fn own(&self) -> FolderAge {
        self.own.lock().clone()
    }

    /// Sets this node's folder age. The caller must first persist it in the sentinel.
    pub fn grow(&self, age: FolderAge) {
        *self.own.lock() = age;
    }

    /// Checks a peer's reported folder age for a rollback, and remembers it (steps 3 and 4).
    ///
    /// # Errors
    /// Returns the peer's last known session if its folder was rolled back.
    pub fn hear(
        &self,
        node: NodeId,
        incarnation: &[u8],
        age: Option<&FolderAge>,
    ) -> Result<(), KnownFolder> {
        let Some(reported) = age.and_then(|age| KnownFolder::of(incarnation, age)) else {
            return Ok(());
        };
        let mut seen = self.seen.lock();
        let known = seen.get(&node).filter(|known| known.incarnation == incarnation);
        if let (Some(known), Some(age)) = (known, age) {
            if !known.is_known_to(age) {
                return Err(known.clone());
            }
            if !reported.is_newer_than(known) {
                return Ok(());
            }
        }
        seen.insert(node, reported);
        drop(seen);
        self.changed.lock().insert(node);
        self.wanted.notify_one();
        Ok(())
    }

    /// Handles a report from peer `by` that this node's data folder was rolled back. `seen` is the last session that
    /// the peer knows of. The report is ignored if the folder contains that session.
    pub fn accused(&self, by: NodeId, seen: &[u8], own: Incarnation) {
        let Some(seen) = KnownFolder::decode(seen) else { return };
        if seen.incarnation != own.as_bytes() || seen.is_known_to(&self.own.lock()) {
            return;
        }
        (self.on_rolled_back)(format!(
            "this data folder was rolled back to an older copy: node {by} has seen a newer state of it ({seen}). A \
             node that lost acknowledged writes must not vote or hold replicas. Remove it (`rookery cluster \
             remove`), delete the data folder, and rejoin with a join token"
        ));
    }

    /// Encodes a peer's last known session, which is sent with the refusal as proof of the rollback.
    #[must_use]
    pub fn proof(seen: &KnownFolder) -> Vec<u8> {
        seen.encode()
    }

    /// Persists the folder ages that have changed. Blocks the thread.
    ///
    /// # Errors
    /// Fails if the store cannot be written.
    pub fn write(&self, store: &dyn Store) -> storage::Result<()> {
        let changed = std::mem::take(&mut *self.changed.lock());
        let mut batch = Batch::default();
        {
            let seen = self.seen.lock();
            for node in changed {
                if let Some(seen) = seen.get(&node) {
                    let key = [SEEN, &node.0.to_be_bytes()].concat();
                    batch.put(NODE_SPACE, key, seen.encode());
                }
            }
        }
        if batch.changes.is_empty() { Ok(()) } else { store.write(batch, Durability::Synced) }
    }
}

/// Adds a session to a folder age, dropping the oldest sessions if the limit is exceeded.
#[must_use]
pub fn next_session(mut age: FolderAge, id: [u8; 16]) -> FolderAge {
    age.sessions.push(FolderSession { id: id.to_vec(), ticks: 0 });
    while age.sessions.len() > limits::FOLDER_SESSIONS_TOLD {
        age.sessions.remove(0);
        age.first_number += 1;
    }
    age
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const FOLDER: [u8; 16] = [7; 16];

    fn session(age: FolderAge, id: u8) -> FolderAge {
        next_session(age, [id; 16])
    }

    fn ticked(mut age: FolderAge, ticks: u64) -> FolderAge {
        age.sessions.last_mut().unwrap().ticks = ticks;
        age
    }

    /// Reports a sequence of folder ages to a peer, and checks which one it refuses.
    fn check(ages: &[&FolderAge], refused_at: Option<usize>) {
        let peer = Ages::fresh();
        let refused = ages.iter().position(|age| peer.hear(NodeId(2), &FOLDER, Some(age)).is_err());
        assert_eq!(refused, refused_at, "{ages:?}");
    }

    #[test]
    fn an_older_copy_is_refused_and_a_restart_is_not() {
        let first = session(FolderAge::default(), 1);
        let grown = ticked(first.clone(), 5);
        let second = session(grown.clone(), 2);
        check(&[&first, &grown, &grown, &second, &ticked(second.clone(), 1)], None);
        // Start from a copy taken during the first session, after the peer has seen the second session. The copy begins
        // a second session of its own, which differs from the original's.
        let copy = session(grown.clone(), 9);
        check(&[&first, &second, &copy], Some(2));
        // Restarting the copy more times makes no difference.
        let often = (10..20).fold(copy, session);
        check(&[&first, &second, &often], Some(2));
        // Restart from a copy taken partway through the last session that the peer saw.
        let earlier = session(ticked(first.clone(), 3), 9);
        check(&[&first, &grown, &earlier], Some(2));
        // A data folder stays valid even if peers missed many of the node's restarts.
        check(&[&first, &(20..40).fold(grown, session)], None);
    }

    #[test]
    fn different_folder_with_the_same_node_id_is_tracked_separately() {
        let peer = Ages::fresh();
        let old = session(session(FolderAge::default(), 1), 2);
        peer.hear(NodeId(2), &FOLDER, Some(&old)).unwrap();
        let new = session(FolderAge::default(), 3);
        peer.hear(NodeId(2), &[8; 16], Some(&new)).unwrap();
    }

    #[test]
    fn folder_reports_a_bounded_number_of_sessions() {
        let old = session(FolderAge::default(), 1);
        let long = (0..200).fold(old.clone(), session);
        assert_eq!(long.sessions.len(), limits::FOLDER_SESSIONS_TOLD);
        check(&[&old, &long], None);
    }

    #[test]
    fn rollback_claim_is_accepted_only_if_the_folder_cannot_refute_it() {
        let reported = Arc::new(Mutex::new(Vec::new()));
        let own = session(session(FolderAge::default(), 1), 2);
        let mut ages = Ages::fresh();
        let heard = reported.clone();
        let inner = Arc::get_mut(&mut ages).unwrap();
        inner.own = Mutex::new(own.clone());
        inner.on_rolled_back = Box::new(move |why| heard.lock().push(why));
        let incarnation = Incarnation::from_bytes(&FOLDER).unwrap();
        let accuse = |age: &FolderAge| {
            let proof = Ages::proof(&KnownFolder::of(&FOLDER, age).unwrap());
            ages.accused(NodeId(3), &proof, incarnation);
        };
        accuse(&own);
        accuse(&session(FolderAge::default(), 1));
        ages.accused(NodeId(3), b"no proof", incarnation);
        assert!(reported.lock().is_empty());
        accuse(&session(own.clone(), 3));
        assert_eq!(reported.lock().len(), 1);
        assert!(
            reported.lock()[0].contains("node 3 has seen a newer state of it (start 2"),
            "{:?}",
            reported.lock()
        );
    }
}
