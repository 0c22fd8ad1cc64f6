//! Strict revocation: how long this node's certificate registry stays fresh, and how long a leader waits for other
//! nodes' registries before it acknowledges a revocation.
//!
//! A revocation is acknowledged only when no node can authorize calls with the older registry any more (compare leases
//! in the Raft thesis, section 6.4.1; here the writer waits instead of the reader). L is the lease duration,
//! `authorization.freshness_ms`.
//!
//! 1. A node reads its boot clock `t0` and asks the cluster leader for a commit index.
//! 2. The leader receives the request at `received` on its own boot clock. It records a promise: that node's registry
//!    may be fresh until `received + L`.
//! 3. Only **after** that does the leader confirm its leadership with a quorum. It returns its commit index and the
//!    cluster time.
//! 4. The node waits until it has applied that index. Its registry is fresh until `t0 + L`.
//! 5. After a leader has applied a revocation, it asks every other node to confirm that it has also applied the
//!    revocation. If a node does not respond, the leader waits until its last promise to that node has expired, plus a
//!    margin for clock drift.
//! 6. A new leader does not know its predecessor's promises. It assumes that all of them expire `L` after its own
//!    election.
//!
//! `tests/revocation_model.rs` is a model checker that explores these steps exhaustively. To test the checker
//! itself, bugs are deliberately added to the steps, and it must detect each of them.
//!
//! `t0` is earlier than `received`, so a node's freshness always expires before the leader's promise does.
//!
//! **Invariant:** the promise of step 2 is recorded before the commit index of step 3 is read. Otherwise a revocation
//! could be committed between the two, and be acknowledged without waiting for the node that got the older index.

pub(crate) mod cluster_time;
mod renewal;
mod revocation;

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use rookery_authz::TaskRight;
use rookery_base::names::{DatabaseId, NodeId, Thumbprint, Timestamp};
use rookery_cluster::Registry;
use rookery_proto::Reason;
use rookery_storage::Level;
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};

use crate::{DiskSpace, Error, Groups, LocalNode, Peers, State, limits};

/// A fresh registry and the current time, for authorizing a call.
pub struct Fresh {
    /// The registry.
    pub registry: Arc<Registry>,
    /// The cluster time, as announced by the leader.
    pub at: Timestamp,
}

impl Fresh {
    /// Decides whether an operation of this kind may continue in the name of `author`. If that certificate has expired,
    /// a renewed one is sufficient.
    ///
    /// # Errors
    /// The denial that a call would get.
    pub fn decide_task(
        &self,
        author: Thumbprint,
        kind: &str,
        database: DatabaseId,
    ) -> Result<(), Error> {
        let right = TaskRight::named(kind)
            .ok_or_else(|| Error::refused(Reason::InvalidArgument, "unknown kind of operation"))?;
        Ok(self.registry.decide_task(author, right, database, self.at)?)
    }
}

/// Keeps the registry fresh, grants leases as the leader, and computes the cluster time.
pub struct Freshness {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) groups: Arc<Groups>,
    pub(crate) disk_space: Arc<DiskSpace>,
    pub(crate) promises: Promises,
    /// The clocks of the members, from which the leader computes the cluster time.
    pub(crate) cluster_time: cluster_time::ClusterTime,
    /// The timestamp of the last entry, in milliseconds since the Unix epoch.
    last_stamp: AtomicI64,
}

impl Freshness {
    pub(crate) fn new(peers: &Arc<Peers>, disk_space: &Arc<DiskSpace>) -> Arc<Self> {
        Arc::new(Self {
            local: disk_space.local.clone(),
            peers: peers.clone(),
            groups: disk_space.groups.clone(),
            disk_space: disk_space.clone(),
            promises: Default::default(),
            cluster_time: Default::default(),
            last_stamp: Default::default(),
        })
    }

    /// Returns the registry for authorizing a call. It is at least as new as every acknowledged revocation.
    ///
    /// # Errors
    /// [`Error::NotMember`] if this node does not belong to a cluster; [`Error::Stale`] or [`Error::StaleOnFullDisk`]
    /// if the registry was not confirmed in time.
    pub async fn fresh(&self, deadline: Instant) -> Result<Fresh, Error> {
        if let State::Passive(why) = &*self.local.state.borrow() {
            return Err(Error::NotMember(why.clone()));
        }
        // Futures that are rarely awaited are boxed, here and below, so that they do not enlarge every call's future.
        if self.local.lease_duration().is_zero() {
            Box::pin(self.renew_freshness()).await?;
            return Ok(self.fresh_now());
        }
        if !self.local.is_fresh() {
            Box::pin(self.wait_fresh(deadline)).await?;
        }
        Ok(self.fresh_now())
    }

    /// **Invariant:** check freshness before loading the registry, so that the loaded registry is at least as new as
    /// the one that was checked.
    fn fresh_now(&self) -> Fresh {
        let registry = self.local.cluster.registry();
        Fresh { registry, at: self.local.lease.leader_wall(self.local.clock.boot()) }
    }

    async fn wait_fresh(&self, deadline: Instant) -> Result<(), Error> {
        let mut renewals = self.local.lease.subscribe();
        let deadline = deadline.min(Instant::now() + limits::FRESHNESS_WAIT);
        self.local.lease.wanted.notify_one();
        let waited = async {
            while !self.local.is_fresh() {
                if renewals.changed().await.is_err() {
                    return;
                }
            }
        };
        tokio::time::timeout_at(deadline, waited).await.map_err(|_| match self.local.room.level() {
            Level::None => Error::StaleOnFullDisk,
            Level::Low | Level::Enough => Error::Stale,
        })
    }
}

/// The freshness of this node's registry.
#[derive(Debug)]
pub(crate) struct Lease {
    /// When the registry becomes stale, in nanoseconds on the boot clock.
    until: AtomicU64,
    /// When the lease from the leader's last response expires, in nanoseconds on the boot clock, or 0 before the first
    /// request. Updated even if this node has not yet applied the index in that response.
    answered_until: AtomicU64,
    /// The cluster time minus this node's boot clock, in milliseconds.
    wall_offset: AtomicI64,
    /// The most recent leader lease duration that differed from this node's own, in nanoseconds. Stored so that each
    /// mismatch is logged only once.
    other_lease: AtomicU64,
    changed: watch::Sender<()>,
    /// Notified when a call waits for a fresh registry.
    pub wanted: Notify,
}

impl Default for Lease {
    fn default() -> Self {
        Self {
            until: AtomicU64::new(0),
            answered_until: AtomicU64::new(0),
            wall_offset: AtomicI64::new(0),
            other_lease: AtomicU64::new(0),
            changed: watch::Sender::new(()),
            wanted: Notify::new(),
        }
    }
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

fn millis(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}

impl Lease {
    /// Marks the registry as fresh until `t0 + lease` (step 4 in the module documentation). `leader_wall` is the
    /// approximate cluster time at `now`.
    pub(crate) fn renew(
        &self,
        t0: Duration,
        lease: Duration,
        leader_wall: Timestamp,
        now: Duration,
    ) {
        self.wall_offset.store(leader_wall.0.saturating_sub(millis(now)), Ordering::Relaxed);
        self.until.fetch_max(nanos(t0 + lease), Ordering::Release);
        self.changed.send_replace(());
    }

    /// Returns the effective lease duration: the shorter of this node's configured duration and the one that the leader
    /// promised.
    pub(crate) fn agreed_lease(&self, own: Duration, promised: Duration) -> Duration {
        if own != promised
            && self.other_lease.swap(nanos(promised), Ordering::Relaxed) != nanos(promised)
        {
            tracing::warn!(
                own_ms = own.as_millis(),
                leader_ms = promised.as_millis(),
                "authorization.freshness_ms differs from the leader's; using the lower value. Set the same value on \
                 all nodes"
            );
        }
        own.min(promised)
    }

    /// Marks the registry as stale immediately, because the node was removed.
    pub(crate) fn end(&self) {
        self.until.store(0, Ordering::Release);
    }

    /// Returns whether the registry is fresh at `now` on the boot clock.
    pub(crate) fn is_fresh(&self, now: Duration) -> bool {
        nanos(now) < self.until.load(Ordering::Acquire)
    }

    /// Returns how long the registry has been stale at `now`, or zero if it is fresh.
    pub(crate) fn stale_for(&self, now: Duration) -> Duration {
        now.saturating_sub(Duration::from_nanos(self.until.load(Ordering::Acquire)))
    }

    /// Records that the leader responded to the request sent at `t0`. Error responses also count.
    pub(crate) fn answered(&self, t0: Duration, lease: Duration) {
        self.answered_until.fetch_max(nanos(t0 + lease), Ordering::Relaxed);
    }

    /// Returns how long ago the lease from the leader's last response expired, or zero if it is still valid. Unlike
    /// [`Lease::stale_for`], this does not include the time that this node needs to apply missed entries.
    pub(crate) fn unanswered_for(&self, now: Duration) -> Duration {
        let first = self.answered_until.compare_exchange(
            0,
            nanos(now),
            Ordering::Relaxed,
            Ordering::Relaxed,
        );
        now.saturating_sub(Duration::from_nanos(first.err().unwrap_or(nanos(now))))
    }

    /// Returns this node's estimate of the cluster time, which determines whether certificates and tokens have expired.
    pub(crate) fn leader_wall(&self, now: Duration) -> Timestamp {
        Timestamp(self.wall_offset.load(Ordering::Relaxed).saturating_add(millis(now)))
    }

    /// Returns a watch channel that is updated with every renewal.
    pub(crate) fn subscribe(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }
}

/// The freshness leases that this node, as leader, has promised to other nodes (step 2).
#[derive(Debug, Default)]
pub(crate) struct Promises {
    state: Mutex<PromiseState>,
}

#[derive(Debug, Default)]
struct PromiseState {
    /// The term that the promises belong to.
    term: u64,
    /// When this node first noticed that it was the leader for that term.
    since: Duration,
    until: BTreeMap<NodeId, Duration>,
}

impl Promises {
    /// Records `now` as the start of this node's leadership in `term`. Has no effect if that term or a later one is
    /// already recorded.
    pub(crate) fn lead(&self, term: u64, now: Duration) {
        let mut state = self.state.lock();
        if state.term < term {
            *state = PromiseState { term, since: now, until: BTreeMap::new() };
        }
    }

    /// Records a lease granted to `node`, which may treat its registry as fresh until `received + lease`.
    pub(crate) fn promise(&self, node: NodeId, received: Duration, lease: Duration) {
        let mut state = self.state.lock();
        let until = state.until.entry(node).or_default();
        *until = (*until).max(received + lease);
    }

    /// Returns when this node first noticed that it was the leader for its term.
    pub(crate) fn led_since(&self) -> Duration {
        self.state.lock().since
    }

    /// Returns the time by which every lease granted to `node`, by this or any earlier leader, will have expired even
    /// with clock drift.
    pub(crate) fn over(&self, node: NodeId, lease: Duration) -> Duration {
        let state = self.state.lock();
        let own = state.until.get(&node).copied().unwrap_or_default();
        own.max(state.since + lease) + margin(lease)
    }
}

/// Returns how much longer a lease may last on another node, because of clock drift.
fn margin(lease: Duration) -> Duration {
    limits::DRIFT_MARGIN.max(lease / limits::DRIFT_SHARE)
}

#[cfg(test)]
mod tests {
    use super::*;

    const L: Duration = Duration::from_secs(1);

    fn at(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn freshness_expires_one_lease_after_the_request() {
        let freshness = Lease::default();
        assert!(!freshness.is_fresh(at(0)));
        freshness.renew(at(5_000), L, Timestamp(1_000_000), at(5_200));
        assert!(freshness.is_fresh(at(5_999)));
        assert!(!freshness.is_fresh(at(6_000)));
        assert_eq!(freshness.stale_for(at(5_999)), Duration::ZERO);
        assert_eq!(freshness.stale_for(at(6_500)), at(500));
        assert_eq!(freshness.leader_wall(at(5_700)), Timestamp(1_000_500));
        // An older response that arrives out of order does not shorten the lease.
        freshness.renew(at(4_000), L, Timestamp(1_000_000), at(5_200));
        assert!(freshness.is_fresh(at(5_999)));
    }

    #[test]
    fn late_responses_are_ignored() {
        let freshness = Lease::default();
        assert_eq!(freshness.unanswered_for(at(90_000)), Duration::ZERO, "no request was sent yet");
        assert_eq!(freshness.unanswered_for(at(90_500)), at(500));
        freshness.answered(at(90_500), L);
        assert_eq!(freshness.unanswered_for(at(91_500)), Duration::ZERO);
        freshness.answered(at(91_500), L); // Arrives at 93_000.
        assert_eq!(freshness.unanswered_for(at(93_000)), at(500));
    }

    #[test]
    fn promise_outlasts_the_freshness_it_grants() {
        let promises = Promises::default();
        promises.lead(3, at(0));
        let (requested_at, received) = (at(10_000), at(10_030));
        promises.promise(NodeId(2), received, L);
        assert!(promises.over(NodeId(2), L) >= received + L + limits::DRIFT_MARGIN);
        assert!(promises.over(NodeId(2), L) > requested_at + L);
    }

    #[test]
    fn new_leader_waits_a_full_lease_for_all_nodes() {
        let promises = Promises::default();
        promises.lead(7, at(20_000));
        assert_eq!(promises.over(NodeId(9), L), at(21_050));
        promises.lead(7, at(50_000));
        assert_eq!(promises.over(NodeId(9), L), at(21_050), "the same term is noticed once");
        promises.lead(8, at(50_000));
        assert_eq!(promises.over(NodeId(9), L), at(51_050));
        promises.lead(7, at(60_000));
        assert_eq!(promises.over(NodeId(9), L), at(51_050), "an earlier term is over");
    }

    #[test]
    fn shorter_of_two_leases_applies() {
        let freshness = Lease::default();
        assert_eq!(freshness.agreed_lease(L, at(400)), at(400));
        assert_eq!(freshness.agreed_lease(L, at(5_000)), L);
        assert_eq!(freshness.agreed_lease(L, L), L);
    }

    #[test]
    fn a_long_lease_has_a_wider_margin() {
        assert_eq!(margin(L), limits::DRIFT_MARGIN);
        assert_eq!(margin(Duration::from_secs(60)), at(600));
    }
}
