//! The recent processor time of each certificate and database.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::{
    limits,
    names::{DatabaseId, Thumbprint},
};

static ACCOUNTS: Mutex<BTreeMap<Owner, Arc<Account>>> = Mutex::new(BTreeMap::new());

/// Unused accounts are removed whenever the number of accounts reaches a multiple of this value.
const PRUNE_EVERY: usize = 64;

/// The holder of a share of the processor time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Owner {
    /// A registered certificate.
    Certificate(Thumbprint),
    /// A database, for applying its log.
    Database(DatabaseId),
    /// All callers without a registered certificate. Anyone can create more certificates, so they get one share.
    Anonymous,
}

impl From<Option<Thumbprint>> for Owner {
    fn from(certificate: Option<Thumbprint>) -> Self {
        certificate.map_or(Self::Anonymous, Self::Certificate)
    }
}

/// What one owner has recently used on this node.
#[derive(Debug)]
pub struct Account {
    usage: Mutex<Decaying>,
    /// The cost of the most expensive recent log entry.
    entry_cost: Mutex<Decaying>,
    /// Limits the concurrent turns, and queues the others in arrival order.
    pub(super) turns: Arc<Semaphore>,
    /// The number of calls that run on the shared runtime.
    pub(super) light_calls: AtomicUsize,
    /// The moving average of one step of these calls, in nanoseconds.
    pub(super) step_ns: AtomicU64,
    /// Whether such a step has run since [`Account::is_active`] last looked. Light steps are not charged.
    pub(super) has_light_step: AtomicBool,
}

impl Account {
    /// Returns the account of an owner.
    #[must_use]
    pub fn of(owner: Owner) -> Arc<Self> {
        let mut accounts = ACCOUNTS.lock();
        if let Some(account) = accounts.get(&owner) {
            return account.clone();
        }
        if accounts.len().is_multiple_of(PRUNE_EVERY) {
            let now = Instant::now();
            accounts.retain(|_, account| {
                Arc::strong_count(account) > 1 || account.usage(now) >= limits::CHARGED_TIME_MIN
            });
        }
        let turns = (super::cores() * limits::OWNER_CORES_PERCENT / 100).max(1);
        accounts.entry(owner).or_insert_with(|| Self::new(turns)).clone()
    }

    pub(super) fn new(turns_max: usize) -> Arc<Self> {
        let zero = Decaying { value: Duration::ZERO, at: Instant::now() };
        Arc::new(Self {
            usage: Mutex::new(zero),
            entry_cost: Mutex::new(zero),
            turns: Arc::new(Semaphore::new(turns_max)),
            light_calls: AtomicUsize::new(0),
            step_ns: AtomicU64::new(0),
            has_light_step: AtomicBool::new(false),
        })
    }

    /// Charges the author of a log entry for applying it, whether the command succeeded or was refused.
    pub fn charge_entry(&self, time: Duration) {
        self.charge(time);
        self.entry_cost.lock().update(|cost| cost.max(time));
    }

    /// Returns the processor time of this owner's most expensive recent log entry.
    #[must_use]
    pub fn entry_cost(&self) -> Duration {
        self.entry_cost.lock().get(Instant::now())
    }

    pub(super) fn charge(&self, time: Duration) {
        self.usage.lock().update(|usage| usage.saturating_add(time));
    }

    /// Returns whether all other owners are idle.
    pub(super) fn is_alone(self: &Arc<Self>) -> bool {
        let (accounts, now) = (ACCOUNTS.lock(), Instant::now());
        // Visits all accounts, so that their old light steps expire together.
        let active =
            accounts.values().filter(|other| !Arc::ptr_eq(other, self) && other.is_active(now));
        active.count() == 0
    }

    fn is_active(&self, now: Instant) -> bool {
        if self.has_light_step.swap(false, Ordering::Relaxed) {
            self.charge(Duration::ZERO);
        }
        now.saturating_duration_since(self.usage.lock().at) < limits::SPARE_CORES_IDLE_MIN
    }

    pub(super) fn usage(&self, now: Instant) -> Duration {
        self.usage.lock().get(now)
    }
}

/// A duration that halves every [`limits::USAGE_HALF_LIFE`].
#[derive(Debug, Clone, Copy)]
struct Decaying {
    value: Duration,
    at: Instant,
}

impl Decaying {
    fn get(&self, now: Instant) -> Duration {
        let age = now.saturating_duration_since(self.at);
        self.value.mul_f64((-age.div_duration_f64(limits::USAGE_HALF_LIFE)).exp2())
    }

    fn update(&mut self, change: impl FnOnce(Duration) -> Duration) {
        let now = Instant::now();
        *self = Self { value: change(self.get(now)), at: now };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owner_is_active_after_a_charge_or_a_light_step() {
        let account = Account::new(1);
        let idle_ago = Instant::now() - 2 * limits::SPARE_CORES_IDLE_MIN;
        let activities: [fn(&Account); 2] = [
            |it| it.charge(Duration::from_millis(1)),
            |it| it.has_light_step.store(true, Ordering::Relaxed),
        ];
        for activity in activities {
            account.usage.lock().at = idle_ago;
            let now = Instant::now();
            assert!(!account.is_active(now));
            activity(&account);
            assert!(account.is_active(now) && account.is_active(now));
        }
    }

    #[test]
    fn usage_halves_with_time() {
        let (at, value) = (Instant::now(), Duration::from_secs(8));
        let after = |halves: u32| Decaying { value, at }.get(at + halves * limits::USAGE_HALF_LIFE);
        assert_eq!([0, 1, 3, 10_000].map(|halves| after(halves).as_secs()), [8, 4, 1, 0]);
    }

    #[test]
    fn reconnecting_does_not_clear_an_account_but_unused_ones_are_removed() {
        let owner = |number: usize| Owner::Certificate(Thumbprint::of(&number.to_be_bytes()));
        Account::of(owner(0)).charge_entry(Duration::from_secs(3600));
        for number in 1..10 * PRUNE_EVERY {
            drop(Account::of(owner(number)));
        }
        assert!(Account::of(owner(0)).entry_cost() > Duration::from_secs(1));
        assert!(!ACCOUNTS.lock().contains_key(&owner(1)));
    }
}
