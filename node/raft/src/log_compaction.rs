//! Decides which log entries are purged: those that a snapshot covers, except entries that a follower still needs to
//! catch up.
//!
//! By default, openraft purges up to the newest snapshot minus a fixed number of entries. If many writes arrive while a
//! follower is receiving a snapshot, the entries after the snapshot are already purged when it is installed. The
//! follower then needs the next snapshot, and so on. It could not serve fresh reads until the writes pause. Therefore
//! the leader keeps entries for every responsive follower that is lagging, and this task tells openraft what to purge.
//!
//! Every node, whatever its role, also keeps recent entries for a certain time (`hold`), because any node can become
//! the next leader. If a follower purged immediately and then became the leader, it would have to send a whole snapshot
//! to a node that restarted at the same time, even after a very short downtime.
//!
//! A follower that is receiving a snapshot counts as responsive, no matter how long the transfer takes or how busy the
//! follower is. This continues until [`limits::SNAPSHOT_GRACE`] after the transfer, because the follower then needs the
//! entries that were written during the transfer.
//!
//! Each limit on the number of entries has a matching size limit, and whichever is reached first applies. Let S be
//! `raft.snapshot_after_mib`. A snapshot is taken when the log has grown by S MiB. Of the entries that the snapshot
//! covers, the last S/2 MiB are always kept, and up to 2 × S MiB are held temporarily. For a smaller database, S is its
//! size, but at least [`limits::SMALL_DATABASE_LOG_MIB`]: sending its state is cheaper than sending a longer log.
//!
//! **Invariant:** at most [`limits::LOG_ENTRIES_HELD_MAX`] entries that a snapshot covers are kept. More are kept only
//! while a follower is receiving a snapshot, and only as long as the free disk space is at least
//! [`limits::LOG_HELD_ROOM_MIN`] and at least twice the minimum required for ordinary writes. No entries are kept for a
//! follower that has not responded for longer than `hold`: it gets a snapshot when it returns.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use openraft::{async_runtime::WatchReceiver as _, errors::Fatal};
use parking_lot::Mutex;
use rookery_storage::Room;

use crate::{
    applied::GroupState, handle::Raft, limits, log_sizes::LogSizes, state_size::StateSize, types,
};

/// Interval between checks.
const LOOK: Duration = Duration::from_millis(200);
/// Minimum number of entries to purge at a time, unless they are large. This avoids a deletion on every write.
const BATCH: u64 = 256;

/// The purge policy of a group.
#[derive(Debug, Clone, Copy)]
pub struct Policy {
    /// Number of entries that are always kept even though the snapshot covers them.
    pub kept: u64,
    /// Log growth that triggers a snapshot, in MiB.
    pub snapshot_after_mib: usize,
    /// How long an entry is kept after a snapshot covers it. Entries are kept for a follower only if it responded
    /// within this time.
    pub hold: Duration,
}

/// The followers of a group that are receiving a snapshot, or received one recently.
#[derive(Debug, Clone, Default)]
pub struct SnapshotTransfers {
    /// When a node received its last snapshot; `None` while one is being sent.
    taken: Arc<Mutex<BTreeMap<u64, Option<Instant>>>>,
}

/// A snapshot that is being sent to a node. If this value is dropped without a call to [`Self::taken`], the transfer
/// has failed, and no more entries are kept for the node.
#[derive(Debug)]
pub(crate) struct Transfer<'a> {
    all: &'a SnapshotTransfers,
    node: u64,
    taken: Option<Instant>,
}

impl SnapshotTransfers {
    /// Records that a snapshot is being sent to the connected node `node`. openraft sends a node one snapshot at a
    /// time.
    pub(crate) fn begin(&self, node: u64) -> Transfer<'_> {
        self.taken.lock().insert(node, None);
        Transfer { all: self, node, taken: None }
    }

    /// Returns whether entries are kept for `node` because of a snapshot.
    fn needs_entries(&self, node: u64, now: Instant) -> bool {
        self.taken.lock().get(&node).is_some_and(|taken| {
            taken.is_none_or(|taken| now.duration_since(taken) <= limits::SNAPSHOT_GRACE)
        })
    }
}

impl Transfer<'_> {
    /// Records that the node has received the snapshot.
    pub(crate) fn taken(mut self) {
        self.taken = Some(Instant::now());
    }
}

impl Drop for Transfer<'_> {
    fn drop(&mut self) {
        let mut all = self.all.taken.lock();
        match self.taken {
            Some(_) => all.insert(self.node, self.taken),
            None => all.remove(&self.node),
        };
    }
}

/// Recent snapshots, used to determine which entries a snapshot has covered for at least [`Policy::hold`].
#[derive(Debug, Default)]
struct SnapshotHistory {
    /// When each snapshot was first seen, and its last entry. The oldest comes first.
    snapshots: VecDeque<(Instant, u64)>,
    /// The last entry that a snapshot has covered for at least [`Policy::hold`].
    aged: u64,
}

impl SnapshotHistory {
    /// Returns whether a snapshot is younger than [`Policy::hold`].
    fn is_holding(&self) -> bool {
        self.snapshots.back().is_some_and(|(_, newest)| *newest > self.aged)
    }

    /// Records the newest snapshot.
    fn note(&mut self, now: Instant, snapshot: u64, hold: Duration) {
        if self.snapshots.back().is_none_or(|(_, newest)| *newest < snapshot) {
            self.snapshots.push_back((now, snapshot));
        }
        while let Some((seen, index)) = self.snapshots.front().copied()
            && now.duration_since(seen) >= hold
        {
            self.aged = index;
            self.snapshots.pop_front();
        }
    }
}

/// The log of a group, from openraft's metrics.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Log {
    /// The last entry of the newest snapshot.
    snapshot: u64,
    /// The last entry that a snapshot has covered for at least [`Policy::hold`].
    aged: u64,
    /// The last purged entry.
    purged: u64,
    /// The last entry that each responsive follower is known to have.
    matched: Vec<u64>,
    /// Maximum number of entries that are kept even though the snapshot covers them.
    held_max: u64,
}

impl Log {
    /// Returns the last entry that may be purged now, or `None` if too little can be purged.
    fn upto(&self, kept: u64, sizes: &LogSizes) -> Option<u64> {
        let free = self.snapshot.saturating_sub(kept);
        let needed = self.matched.iter().copied().min().unwrap_or(u64::MAX);
        let bound = self.snapshot.saturating_sub(self.held_max);
        let upto = free.min(self.aged).min(needed).max(bound.min(free));
        let frees_a_mib = sizes.mib_after(upto) < sizes.mib_after(self.purged);
        (frees_a_mib || upto >= self.purged + BATCH).then_some(upto)
    }
}

/// Purges the log of a group until openraft has stopped. Holds only the openraft handle and no reference to the group's
/// state, so that the group can be deleted.
pub async fn keep_purged(
    raft: Raft,
    configured: Policy,
    mut state: StateSize,
    sizes: Arc<Mutex<LogSizes>>,
    sent: SnapshotTransfers,
    room: Arc<Room>,
) {
    let mut changes = raft.metrics();
    let mut seen = SnapshotHistory::default();
    loop {
        tokio::time::sleep(LOOK).await;
        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return },
            // The metrics of an idle group do not change when the hold time ends.
            () = tokio::time::sleep(configured.hold), if seen.is_holding() => {}
            () = tokio::time::sleep(limits::STATE_SIZE_INTERVAL), if state.is_outdated() => {}
        }
        let state_mib = state.mib().max(limits::SMALL_DATABASE_LOG_MIB);
        let snapshot_after_mib = configured.snapshot_after_mib.min(state_mib);
        let policy = Policy { snapshot_after_mib, ..configured };
        let log = {
            let metrics = changes.borrow_watched();
            if metrics.running_state.is_err() {
                return;
            }
            let now = Instant::now();
            // Only the leader has these metrics. Other nodes do not keep entries for followers.
            let answers = |node: &u64| {
                types::answered_within(&metrics, *node, policy.hold)
                    || sent.needs_entries(*node, now)
            };
            let followers = || metrics.replication.iter().flatten();
            // While a follower is receiving a snapshot, keep all entries after the snapshot, as long as there is enough
            // free disk space.
            let whole = followers().any(|(node, _)| sent.needs_entries(*node, now))
                && room.free_bytes() >= limits::LOG_HELD_ROOM_MIN.max(2 * room.needed_bytes());
            let matched = followers().filter(|(node, _)| answers(node));
            let snapshot = metrics.snapshot.as_ref().map_or(0, |log_id| log_id.index);
            seen.note(now, snapshot, policy.hold);
            let held = sizes.lock().entries_within(snapshot, 2 * policy.snapshot_after_mib);
            Log {
                snapshot,
                aged: seen.aged,
                purged: metrics.purged.as_ref().map_or(0, |log_id| log_id.index),
                matched: matched.map(|(_, at)| at.as_ref().map_or(0, |at| at.index)).collect(),
                held_max: if whole { u64::MAX } else { held.min(limits::LOG_ENTRIES_HELD_MAX) },
            }
        };
        if compact(&raft, &log, policy, &sizes).await.is_err() {
            return; // openraft has stopped.
        }
    }
}

/// Purges all entries up to `index` that no responsive follower needs, for a manual compaction.
pub async fn purge_now(
    raft: &Raft,
    state: &GroupState,
    transfers: &SnapshotTransfers,
    index: u64,
    hold: Duration,
) -> Option<()> {
    let mut applied = state.subscribe();
    applied.wait_for(|state| state.index >= index).await.ok()?;
    let wait = raft.wait(None);
    let metrics = || raft.metrics().borrow_watched().clone();
    // A trigger is ignored while an earlier snapshot is being built.
    while metrics().snapshot.is_none_or(|last| last.index < index) {
        raft.trigger().snapshot().await.ok()?;
        tokio::time::sleep(LOOK).await;
    }
    let metrics = metrics();
    let followers = metrics.replication.iter().flatten().filter(|(node, _)| {
        types::answered_within(&metrics, **node, hold)
            || transfers.needs_entries(**node, Instant::now())
    });
    let upto = followers.map(|(_, at)| at.as_ref().map_or(0, |at| at.index)).fold(index, u64::min);
    raft.trigger().purge_log(upto).await.ok()?;
    let purged = wait.metrics(|it| it.purged.is_some_and(|last| last.index >= upto), "purge");
    purged.await.ok().map(drop)
}

/// Takes a snapshot if the log has grown enough, and purges the entries that are no longer needed.
async fn compact(
    raft: &Raft,
    log: &Log,
    policy: Policy,
    sizes: &Mutex<LogSizes>,
) -> Result<(), Fatal<types::Types>> {
    let (new_mib, upto) = {
        let mut sizes = sizes.lock();
        sizes.forget(log.purged);
        let kept = sizes.known_entries_within(log.snapshot, policy.snapshot_after_mib / 2);
        (sizes.mib_after(log.snapshot), log.upto(kept.min(policy.kept), &sizes))
    };
    if new_mib >= policy.snapshot_after_mib {
        raft.trigger().snapshot().await?;
    }
    if let Some(upto) = upto {
        raft.trigger().purge_log(upto).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_retained_for_responsive_followers_for_a_limited_time() {
        let check = |snapshot, purged, matched: &[u64], upto| {
            let held_max = limits::LOG_ENTRIES_HELD_MAX;
            let log = Log { snapshot, aged: snapshot, purged, matched: matched.to_vec(), held_max };
            assert_eq!(log.upto(25, &LogSizes::new(0)), upto, "{log:?}");
        };
        check(1000, 0, &[], Some(975)); // A follower, or a leader with no responsive followers.
        check(1000, 0, &[1000, 1000], Some(975));
        check(1000, 0, &[1000, 600], Some(600));
        check(1000, 974, &[1000, 1000], None);
        check(1000, 800, &[1000, 1000], None); // Too few entries to be worth the work.
        check(1000, 700, &[1000, 40], None); // A follower receiving a snapshot needs the remaining entries.
        check(10, 0, &[], None);
        let far = limits::LOG_ENTRIES_HELD_MAX * 2;
        check(far, 0, &[far, 0], Some(limits::LOG_ENTRIES_HELD_MAX));
        let sent =
            Log { snapshot: far, aged: far, matched: vec![far, 0], held_max: u64::MAX, purged: 0 };
        assert_eq!(sent.upto(25, &LogSizes::new(0)), None, "a follower that is sent a snapshot");
    }

    #[test]
    fn entries_are_retained_while_a_snapshot_recipient_catches_up() {
        let sent = SnapshotTransfers::default();
        let later = |time| Instant::now() + time;
        let needs = |node, now| sent.needs_entries(node, now);
        assert!(!needs(2, Instant::now()));
        let transfer = sent.begin(2);
        assert!(needs(2, later(limits::SNAPSHOT_GRACE * 100)));
        assert!(!needs(3, Instant::now()));
        transfer.taken();
        assert!(needs(2, later(limits::SNAPSHOT_GRACE / 2)));
        assert!(!needs(2, later(limits::SNAPSHOT_GRACE * 2)));
        let again = sent.begin(2);
        assert!(needs(2, later(limits::SNAPSHOT_GRACE * 2)));
        drop(again); // The transfer failed: no entries are kept for a node that is gone.
        assert!(!needs(2, Instant::now()));
    }

    #[test]
    fn recent_entries_are_retained_regardless_of_the_leader() {
        let (start, hold) = (Instant::now(), Duration::from_secs(30));
        let mut seen = SnapshotHistory::default();
        let mut check = |seconds, snapshot, upto| {
            seen.note(start + Duration::from_secs(seconds), snapshot, hold);
            let held_max = limits::LOG_ENTRIES_HELD_MAX;
            let log = Log { snapshot, aged: seen.aged, purged: 0, matched: Vec::new(), held_max };
            assert_eq!(
                log.upto(25, &LogSizes::new(0)),
                upto,
                "after {seconds} s: {log:?} {seen:?}"
            );
        };
        check(0, 1000, None); // After startup, no snapshot is old enough.
        check(10, 2000, None);
        check(29, 3000, None);
        check(30, 3000, Some(1000));
        check(40, 3000, Some(2000));
        check(59, 3000, Some(2975));
        check(60, 3000, Some(2975));
        check(61, limits::LOG_ENTRIES_HELD_MAX + 5000, Some(5000)); // The limit applies however new the entries are.
    }
}
