//! Fair turns for heavy work.
//!
//! The owner with the least recent processor time goes first. It waits only for the turns of owners that have used no
//! more than it has. A modest owner therefore starts at once beside long turns of greedy ones, and the operating system
//! divides the cores between them. Greedy owners together run no more turns than there are cores.

use std::{
    sync::{Arc, LazyLock},
    time::Instant,
};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::Account;
use crate::{limits, os};

static SCHEDULER: LazyLock<Arc<Scheduler>> = LazyLock::new(|| Scheduler::new(super::cores()));

/// The permission to use one core. Dropping it lets the next owner run.
#[must_use]
pub struct Turn {
    scheduler: Arc<Scheduler>,
    account: Arc<Account>,
    /// The start of the turn on the clock of the thread that does the work.
    began: Option<std::time::Duration>,
    permit: Option<OwnedSemaphorePermit>,
}

impl Account {
    /// Waits for this owner's next turn. Do not call it inside [`metered`](super::metered) for the same account, because
    /// each would wait for the other.
    pub async fn turn(self: Arc<Self>) -> Turn {
        SCHEDULER.turn(self).await
    }

    /// Returns one more turn if a core is free now. It may exceed this owner's share of the cores only while all other
    /// owners are idle (ADR 63).
    pub fn spare_turn(self: &Arc<Self>) -> Option<Turn> {
        SCHEDULER.spare_turn(self, || self.is_alone())
    }
}

impl Turn {
    /// Runs `work` without blocking the runtime, and charges the owner for it. `work` may drop the turn early.
    pub fn run<T>(self, work: impl FnOnce(Self) -> T) -> T {
        super::blocking(|| work(self.on_this_thread()))
    }

    /// Charges the owner for the current thread's processor time from now on. Drop the turn on the same thread.
    pub fn on_this_thread(mut self) -> Self {
        self.began = Some(os::thread_time());
        self
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        if let Some(began) = self.began {
            self.account.charge(os::thread_time().saturating_sub(began));
        }
        self.scheduler.dispatch(|state| {
            let own = state.running.iter().position(|other| Arc::ptr_eq(other, &self.account));
            drop(own.map(|position| state.running.swap_remove(position)));
        });
    }
}

struct Scheduler {
    cores: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    running: Vec<Arc<Account>>,
    /// In arrival order. Each account queues its further requests itself.
    waiting: Vec<(Arc<Account>, oneshot::Sender<Turn>)>,
}

impl Scheduler {
    fn new(cores: usize) -> Arc<Self> {
        Arc::new(Self { cores, state: Mutex::default() })
    }

    async fn turn(self: &Arc<Self>, account: Arc<Account>) -> Turn {
        let permit = account.turns.clone().acquire_owned().await.ok(); // It is never closed.
        loop {
            let (sender, receiver) = oneshot::channel();
            self.dispatch(|state| state.waiting.push((account.clone(), sender)));
            if let Ok(mut turn) = receiver.await {
                turn.permit = permit;
                return turn;
            }
        }
    }

    fn spare_turn(
        self: &Arc<Self>,
        account: &Arc<Account>,
        is_alone: impl FnOnce() -> bool,
    ) -> Option<Turn> {
        let permit = account.turns.clone().try_acquire_owned().ok();
        if permit.is_none() && !is_alone() {
            return None;
        }
        let mut state = self.state.lock();
        if !state.waiting.is_empty() || state.running.len() >= self.cores {
            return None;
        }
        state.running.push(account.clone());
        Some(Turn { scheduler: self.clone(), account: account.clone(), began: None, permit })
    }

    /// Changes the state, then starts all turns that may run.
    fn dispatch(self: &Arc<Self>, change: impl FnOnce(&mut State)) {
        let started: Vec<_> = {
            let mut state = self.state.lock();
            change(&mut state);
            state.waiting.retain(|(_, sender)| !sender.is_closed());
            std::iter::from_fn(|| state.start_next(self.cores)).collect()
        };
        for (account, sender) in started {
            // If the receiver is gone, dropping the turn dispatches again. The lock must be free by then.
            drop(sender.send(Turn { scheduler: self.clone(), account, began: None, permit: None }));
        }
    }
}

impl State {
    fn start_next(&mut self, cores: usize) -> Option<(Arc<Account>, oneshot::Sender<Turn>)> {
        if self.waiting.is_empty() || self.running.len() >= cores * limits::TURNS_PER_CORE_MAX {
            return None;
        }
        let now = Instant::now();
        let usages = self.waiting.iter().map(|(account, _)| account.usage(now));
        let (usage, position) = usages.zip(0..).min()?;
        if self.running.iter().filter(|other| other.usage(now) <= usage).count() >= cores {
            return None;
        }
        let (account, sender) = self.waiting.remove(position);
        self.running.push(account.clone());
        Some((account, sender))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::FutureExt as _;

    use super::*;

    fn account(used_seconds: u64) -> Arc<Account> {
        let account = Account::new(1);
        account.charge(Duration::from_secs(used_seconds));
        account
    }

    #[test]
    fn modest_owner_does_not_wait_for_greedy_ones() {
        let scheduler = Scheduler::new(2);
        let start = |used_seconds| scheduler.turn(account(used_seconds)).now_or_never();
        let greedy = [start(100), start(200), start(300)];
        assert_eq!(greedy.each_ref().map(Option::is_some), [true, true, false]);
        assert!(start(1).is_some());
        drop(greedy);
        let state = scheduler.state.lock();
        assert_eq!((state.running.len(), state.waiting.len()), (0, 0));
    }

    #[test]
    fn owner_with_the_least_usage_goes_first() {
        let scheduler = Scheduler::new(1);
        let running = scheduler.turn(account(0)).now_or_never();
        let mut waiting = [300, 100, 200].map(|used| Box::pin(scheduler.turn(account(used))));
        let mut poll = || waiting.each_mut().map(|turn| turn.now_or_never());
        assert!(poll().iter().all(Option::is_none));
        drop(running);
        assert_eq!(poll().each_ref().map(Option::is_some), [false, true, false]);
    }

    #[test]
    fn one_owner_cannot_take_all_cores_and_threads_are_bounded() {
        let (scheduler, greedy) = (Scheduler::new(2), account(0));
        let own = [(); 2].map(|()| scheduler.turn(greedy.clone()).now_or_never());
        assert_eq!(own.each_ref().map(Option::is_some), [true, false]);
        drop(own);
        let ever_more_modest = (1..100).rev().map(|used| account(100 * used));
        let turns: Vec<_> =
            ever_more_modest.filter_map(|it| scheduler.turn(it).now_or_never()).collect();
        assert_eq!(turns.len(), 2 * limits::TURNS_PER_CORE_MAX);
    }

    #[test]
    fn spare_turn_needs_a_free_core_and_delays_no_modest_owner() {
        let (scheduler, greedy) = (Scheduler::new(2), account(100));
        let own = scheduler.turn(greedy.clone()).now_or_never().unwrap();
        assert!(scheduler.spare_turn(&greedy, || false).is_none(), "others are active");
        let spare = scheduler.spare_turn(&greedy, || true).unwrap();
        assert!(scheduler.spare_turn(&greedy, || true).is_none(), "no core is free");
        assert!(scheduler.turn(account(1)).now_or_never().is_some());
        drop((own, spare));
        assert!(scheduler.spare_turn(&greedy, || false).is_some(), "it is within the share");
        assert!(scheduler.state.lock().running.is_empty());
    }

    #[test]
    fn turn_is_charged_in_processor_time() {
        let (scheduler, owner) = (Scheduler::new(1), account(0));
        let turn = || scheduler.turn(owner.clone()).now_or_never().unwrap();
        let time = Duration::from_millis(50);
        turn().run(|_turn| std::thread::sleep(time));
        assert!(owner.usage(Instant::now()) < time / 2, "waiting is free");
        turn().run(|_turn| {
            let end = os::thread_time() + time;
            while os::thread_time() < end {}
        });
        assert!(owner.usage(Instant::now()) > time / 2);
    }
}
